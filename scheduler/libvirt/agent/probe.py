"""What a machine would offer as a host: `python -m scheduler.libvirt.agent.probe URI HYPERVISOR [CPU_MODEL]`.
Each may be empty.

It prints JSON, or ends with one line on what is wrong. It changes nothing, and is a program so that it can run as the
agent's user. The exit status is 3 if libvirt fails, and 1 for a refusal.
"""

from __future__ import annotations

import json
import sys
from contextlib import closing
from dataclasses import asdict
from typing import Any

import libvirt

from scheduler.drivers.hypervisor import Refused
from scheduler.libvirt.agent.cpu import setting_problem
from scheduler.libvirt.agent.machine import default_uri, read_machine


def probe(uri: str, hypervisor: str, cpu_model: str = "") -> dict[str, Any]:
    """Connect to libvirt, and return the machine's hypervisor, version, QEMU account and CPU.

    Raises libvirt's errors, Refused.
    """
    with closing(libvirt.open(uri)) as connection:
        machine = read_machine(connection, hypervisor)
        offer = machine.cpu_offer
        if problem := setting_problem(cpu_model, offer):
            raise Refused(problem)
        return {
            "hypervisor": machine.hypervisor,
            "version": machine.version,
            "qemu": machine.qemu_ids,
            "cpu": asdict(offer.cpu) if offer else None,
        }


if __name__ == "__main__":
    libvirt.registerErrorHandler(lambda *_: None, None)
    wanted_uri = sys.argv[1] or default_uri()
    try:
        print(json.dumps(probe(wanted_uri, *sys.argv[2:])))
    except libvirt.libvirtError as error:
        print(f"libvirt does not answer at {wanted_uri}: {' '.join(str(error).split())}", file=sys.stderr)
        sys.exit(3)
    except Refused as error:
        sys.exit(str(error))

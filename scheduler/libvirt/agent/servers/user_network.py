"""QEMU's user-mode network, for a host without root: each NIC has a network of its own, and a forwarded SSH port.

libvirt's `<interface type='user'>` can neither forward a port nor close the way out, so these NICs are arguments of QEMU.
They cannot be added to a running guest. The kernel chooses a free port, and QEMU is asked for it.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Final

import libvirt
import libvirt_qemu

from scheduler.drivers.hypervisor import WrongState
from scheduler.libvirt.agent.connection import Domain
from scheduler.libvirt.model import USER_NETWORK, Nic, Vm

_FORWARD: Final = re.compile(r"\(user(\d+)\):[^(]*?TCP\[HOST_FORWARD\]\s+\d+\s+127\.0\.0\.1\s+(\d+)\s")


def require_pluggable(vm: Vm, nic: Nic) -> None:
    """A check for a VM that runs. Raises WrongState."""
    if nic.bridge == USER_NETWORK:
        raise WrongState(
            f"stop server {vm.name} first: a NIC on {USER_NETWORK} cannot be added or removed while it runs"
        )


def parse_forwards(usernet: str) -> dict[int, int]:
    """The port of each NIC by its position, from QEMU's `info usernet`."""
    return {int(position): int(port) for position, port in _FORWARD.findall(usernet)}


def ssh_ports(domain: Domain, vm: Vm) -> tuple[tuple[str, int], ...]:
    """Return each NIC's MAC and its SSH port on the host's loopback. Blocks."""
    if any(nic.bridge == USER_NETWORK for nic in vm.nics):
        with suppress(libvirt.libvirtError):
            if domain.controlInfo()[0] != libvirt.VIR_DOMAIN_CONTROL_JOB:  # or this would wait for the job
                human = libvirt_qemu.VIR_DOMAIN_QEMU_MONITOR_COMMAND_HMP
                ports = parse_forwards(libvirt_qemu.qemuMonitorCommand(domain, "info usernet", human))
                return tuple((nic.mac, ports[nic.position]) for nic in vm.nics if nic.position in ports)
    return ()

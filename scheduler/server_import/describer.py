"""Reads the description of a member's file in a sandbox, for the controller.

Problem: expat, zlib and zstd are written in C, and the controller's user can read the cluster key.

Idea: this module, run as a process, gives up its rights as the host's `worker` does, and only then reads the
file's beginning. It answers in JSON, because a pickle would run what a captured process sends.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import asdict
from typing import Final

from scheduler.server_import.machine import BadFile, Disk, Machine, Nic
from scheduler.server_import.reading import HEAD_BYTES, describe_packed
from scheduler.server_import.worker import confine

CPU_S_MAX: Final = 30
_MODULE: Final = "scheduler.server_import.describer"


def describe_confined(head: bytes, packed: Sequence[str] = ()) -> Machine:
    """Run `describe_packed` in the sandbox. It blocks, so call it through `run_parser`. Raises BadFile."""
    question = json.dumps(list(packed)).encode() + b"\n" + head[:HEAD_BYTES]
    done = subprocess.run([sys.executable, "-P", "-m", _MODULE], input=question, stdout=subprocess.PIPE, check=False)
    if done.returncode:
        raise BadFile("its description could not be read within the limits of time and memory; export the VM again")
    answer = json.loads(done.stdout)
    if "damage" in answer:
        raise BadFile(answer["damage"])
    lists = {
        "disks": tuple(Disk(**each) for each in answer["disks"]),
        "nics": tuple(Nic(**each) for each in answer["nics"]),
        "firmware_state": tuple(answer["firmware_state"]),
        "notes": tuple(answer["notes"]),
    }
    return Machine(**(answer | lists))


def main() -> None:
    confine(CPU_S_MAX)
    packed = json.loads(sys.stdin.buffer.readline())
    try:
        answer = asdict(describe_packed(sys.stdin.buffer.read(), packed))
    except BadFile as error:
        answer = {"damage": str(error)}
    print(json.dumps(answer))


if __name__ == "__main__":
    main()

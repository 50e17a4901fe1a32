"""Which version of QEMU's machine a VM runs on. Pure.

Problem: `pc` and `q35` mean QEMU's newest machine, so an upgrade of QEMU would change what guests see.

Idea: a VM's record pins a version. A new VM gets the newest that all hosts have, so it can move to each while it runs.

Rejected: refusing to boot where QEMU lacks a version that nobody asked for. That would block failovers to a host with an
older QEMU. Such a host boots its own newest machine, and the pin stays.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from xml.etree.ElementTree import fromstring

from scheduler.libvirt.model import Vm
from scheduler.records.hardware import VERSIONED_MACHINE, chipset_of


def listed_in(capabilities: str) -> tuple[str, ...]:
    """Return the versioned machine types in libvirt's capabilities, as `HostFacts.machine_types` has them.

    What `pc` and `q35` stand for comes first.
    """
    machines = fromstring(capabilities).findall("guest/arch[@name='x86_64']/machine")
    defaults = {each.get("canonical") for each in machines if each.text in ("pc", "q35")}

    def rank(name: str) -> tuple[bool, list[int], str]:
        return name in defaults, [int(number) for number in re.findall(r"\d+", name)[1:]], name

    names = {each.text for each in machines if each.text and VERSIONED_MACHINE.fullmatch(each.text)}
    return tuple(sorted(names, key=rank, reverse=True))


def newest(chipset: str, hosts: Iterable[Sequence[str]]) -> str:
    """The newest version that all hosts have, of those that list any. Empty if there is none."""
    first, *others = [each for each in hosts if each] or [()]
    return next((name for name in first if chipset_of(name) == chipset and all(name in o for o in others)), "")


def pinned(vm: Vm) -> str:
    """Return the versioned machine type that the VM is pinned to.

    Empty if it has none yet, or if other firmware has given it another chipset since.
    """
    names = (vm.hardware.machine_type, vm.machine)
    return next((name for name in names if VERSIONED_MACHINE.fullmatch(name) and chipset_of(name) == vm.chipset), "")


def to_boot(vm: Vm, offered: Sequence[str]) -> str:
    """The machine for a start on a host that has these."""
    name = pinned(vm)
    return name if name and name in (*offered, vm.hardware.machine_type) else vm.chipset


def allows_io_thread(machine: str) -> bool:
    """Whether every QEMU that has this machine can receive disks in an I/O thread.

    QEMU 7.2.22 aborts in `nbd_blockdev_client_closed` when a migration has copied such a disk. QEMU 9 closes NBD clients
    in its main thread.
    """
    version = re.match(r"pc-\w+-(\d+)\.", machine)
    return version is not None and int(version[1]) >= 9

"""Calls that take over foreign domains and disks, and give ours away."""

from __future__ import annotations

from dataclasses import dataclass

from scheduler.drivers.hypervisor import Adoption
from scheduler.libvirt.wire import Call


@dataclass(frozen=True)
class AdoptVm(Call[None]):
    """Make a foreign domain a server's; see `Hypervisor.adopt_server`.

    The caller has checked that no other host has the server or one of the disk ids.
    """

    owner: str
    adoption: Adoption


@dataclass(frozen=True)
class AdoptDisk(Call[None]):
    """Give a foreign disk an owner and an id; see `Hypervisor.adopt_disk`.

    The caller has checked that no other host has the disk id.
    """

    owner: str
    uuid: str
    disk_id: str


@dataclass(frozen=True)
class DisownVm(Call[None]):
    """Define a persistent domain for the VM, and remove its record. Its disks are disowned afterwards."""

    server_id: str


@dataclass(frozen=True)
class DisownDisk(Call[None]):
    """Give a disk up, so that it is nobody's. Its data stays."""

    sr: str
    disk_id: str

"""Calls that change a VM's virtual hardware and its CDs. An agent that lacks them refuses them."""

from __future__ import annotations

from dataclasses import dataclass

from scheduler.libvirt.model import Slot
from scheduler.libvirt.wire import Call
from scheduler.records.hardware import VirtualHardware


@dataclass(frozen=True)
class SetHardware(Call[None]):
    """Set these fields of a halted `Vm`. An adopted VM whose hardware changes loses its own devices."""

    server_id: str
    hardware: VirtualHardware
    machine: str
    fast_io: bool
    drop_tpm: bool = False


@dataclass(frozen=True)
class InsertCd(Call[None]):
    """Insert a CD; see `HardwareVerbs.insert_cd`. Without a CD, only check the drive; see `HardwareVerbs.check_drive`."""

    server_id: str
    drivers: bool
    cd: Slot | None = None


@dataclass(frozen=True)
class UpdateCertificates(Call[tuple[str, ...]]):
    """Update a server's Secure Boot certificates; see `HardwareVerbs.update_secure_boot`."""

    server_id: str

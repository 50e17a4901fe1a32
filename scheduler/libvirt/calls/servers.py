"""Calls that build, switch, change and destroy a VM. Each goes to the VM's home host."""

from __future__ import annotations

from dataclasses import dataclass

from scheduler.drivers.cpus import Cpu
from scheduler.drivers.hypervisor import PowerAction
from scheduler.drivers.traits import DiskLimits
from scheduler.libvirt.model import Vm
from scheduler.libvirt.wire import Call
from scheduler.records.types import Firmware


@dataclass(frozen=True)
class BeginVm(Call[bool]):
    """Record an unfinished VM, in the place of an earlier unfinished one. False if a finished one is there."""

    changes = False  # FinishVm follows, and nobody needs the report before that

    vm: Vm


@dataclass(frozen=True)
class FinishVm(Call[None]):
    """Take its disks, which exist by now, and mark it as finished. Raises Superseded if it is another VM by now."""

    server_id: str
    uuid: str


@dataclass(frozen=True)
class DestroyVm(Call[None]):
    """Cut its power, delete it with the own disks that this host holds, and release its volumes.

    With `uuid`, only that VM, and only while it is halted.
    """

    server_id: str
    uuid: str = ""
    only_unfinished: bool = False


@dataclass(frozen=True)
class Power(Call[None]):
    """Change a server's power state; see `Hypervisor.power`. The guest has `wait_s` to shut down or reboot."""

    cancellable = True

    server_id: str
    action: PowerAction
    wait_s: float
    common_cpu: Cpu | None = None
    """For a start: the best CPU that this host and its like can all run."""


@dataclass(frozen=True)
class Rename(Call[None]):
    """See `Hypervisor.set_name`."""

    server_id: str
    name: str


@dataclass(frozen=True)
class Attach(Call[None]):
    """See `Hypervisor.attach_disk`."""

    server_id: str
    sr: str
    disk_id: str
    read_only: bool = False


@dataclass(frozen=True)
class Detach(Call[None]):
    """Detach a disk from a server; see `Hypervisor.detach_disk`. The guest has `wait_s` to release the disk."""

    server_id: str
    sr: str
    disk_id: str
    wait_s: float


@dataclass(frozen=True)
class SetLimits(Call[None]):
    """Record a disk's limits, and apply them if it is in use."""

    sr: str
    disk_id: str
    limits: DiskLimits


@dataclass(frozen=True)
class Resize(Call[None]):
    """See `ChangeVerbs.resize`."""

    server_id: str
    memory_bytes: int
    vcpu_count: int


@dataclass(frozen=True)
class CheckFirmware(Call[None]):
    """Check that the host has the firmware. Raises NextHost if it lacks it."""

    changes = False

    firmware: Firmware


@dataclass(frozen=True)
class SetFirmware(Call[None]):
    """Set a halted VM's firmware. `nvram` is as in `VmReport`; None keeps the variables unless the firmware changes."""

    server_id: str
    firmware: Firmware
    nvram: bytes | None = None


@dataclass(frozen=True)
class RemoveOwnDisk(Call[None]):
    """See `ChangeVerbs.remove_disk`."""

    server_id: str
    sr: str
    disk_id: str


@dataclass(frozen=True)
class ReplaceDisk(Call[None]):
    """Replace a disk by another; see `Storage.replace`. Raises WrongState unless the VM that has the disk is halted."""

    sr: str
    disk_id: str
    by_disk_id: str
    epoch: int = 0
    """The epoch for the new disk, where the old one is on other storage."""


@dataclass(frozen=True)
class BootFrom(Call[None]):
    """See `ChangeVerbs.boot_from`."""

    server_id: str
    disk_id: str
    sr: str
    cd_id: str = ""
    cd_sr: str = ""
    cd_first: bool = False
    rescue: bool = False

"""What differs between kinds of pool, as each pool reports it: limits, overheads and device names.

The defaults are those of an XCP-ng pool, so a driver that was written before traits existed stays valid.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

from scheduler.drivers.limits import VHD_BYTES_MAX

_BUSES: Final = {"xvd": "xen", "vd": "virtio", "sd": "scsi"}


@dataclass(frozen=True, slots=True)
class Traits:
    kind: str = "XenServer"
    """The hypervisor's name in OpenStack's API."""
    disk_prefix: str = "xvd"
    """How a guest's names for its disks begin."""
    overhead_mib: int = 8
    """The memory that a VM takes of its host beyond its own, at least."""
    storage_moves_max: int = 3
    """Migrations with disks that the pool is given at a time when hosts are emptied or levelled."""
    grows_attached_disks: bool = False
    """Whether a disk can grow while its server runs."""
    hypervisor: str = "xen"
    """What runs the guests of hosts that do not say: `kvm`, `xen` or `emulation`."""
    disk_bytes_max: int = VHD_BYTES_MAX
    """The largest disk. More than `DISK_BYTES_MAX` has no effect."""
    disks_max: int = 255
    """Disks and volumes in one server, without its config drive and CD."""
    makes_vlans: bool = True
    """Whether `Networking.create_vlan` works."""
    moves_cds: bool = False
    """Whether a server keeps its CD when its disks move to other storage."""
    driver: str = "xenapi"
    """The driver's name in OpenStack's API."""

    @property
    def disk_bus(self) -> str:
        """Return OpenStack's name for the bus of the pool's disks, or "" if it is unknown."""
        return _BUSES.get(self.disk_prefix, "")

    @property
    def migrates_live(self) -> bool:
        """Whether a running server can move."""
        return self.kind != "Xen"

    @property
    def root_device(self) -> str:
        return f"/dev/{self.disk_prefix}a"

    def on(self, hypervisor: str) -> Traits:
        """The traits of one host, by its `HostFacts.hypervisor`. A pool may mix Xen with others."""
        if hypervisor == "xen" and self.disk_prefix != "xvd":
            return replace(self, hypervisor=hypervisor, kind="Xen", disk_prefix="xvd")
        return replace(self, hypervisor=hypervisor) if hypervisor else self


def place_by_name(device: str) -> list[str]:
    """Return the bus, address and path of a disk whose name fixes them, or else three empty strings.

    A name does so on Xen, where disks have no serial number.
    """
    if len(device) != 4 or not device.startswith("xvd"):
        return ["", "", ""]
    return ["xen", f"00{ord(device[3]) - ord('a'):02d}00", f"/dev/{device}"]


@dataclass(frozen=True, slots=True)
class DiskLimits:
    """How fast a guest may use a disk, reads and writes together. 0 is no limit."""

    iops: int = 0
    bytes_per_s: int = 0


NO_LIMITS: Final = DiskLimits()

"""What differs between kinds of pool, as each pool reports it: limits, overheads and device names.

The defaults are those of an XCP-ng pool, so a driver that was written before traits existed stays valid.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Traits:
    """Of one pool."""

    kind: str = "XenServer"
    """The hypervisor's name in OpenStack's API."""
    disk_prefix: str = "xvd"
    """How a guest's names for its disks begin."""
    overhead_mib: int = 8
    """The memory that a VM takes of its host beyond its own, at least."""
    storage_moves_max: int = 3
    """Migrations with disks that one host runs at a time."""
    grows_attached_disks: bool = False
    """Whether a disk can grow while its server runs."""


@dataclass(frozen=True, slots=True)
class DiskLimits:
    """How fast a guest may use a disk, reads and writes together. 0 is no limit."""

    iops: int = 0
    bytes_per_s: int = 0

"""The sizes in which disks are tracked and compared. They are part of the format; only the simulator uses smaller ones."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from scheduler.libvirt.tracking import SLICES_PER_BLOCK

SECTOR_BYTES: Final = 512


@dataclass(frozen=True, slots=True)
class Geometry:
    """Each size is a multiple of the one before."""

    grain_bytes: int = 4 << 10
    """What one stored checksum covers. It is a block of the file system, so shorter runs of zeros save no space."""
    block_bytes: int = 64 << 10
    """What one digest covers, when copies without checksums are compared."""
    page_bytes: int = 2 << 20
    """What one page of a layer's map covers, and one step of a repair or merge. It is also the block of a backup."""
    region_bytes: int = 64 << 20
    """What one stamp covers. Smaller regions cost more syncs, and larger ones more reading after a crash."""

    @property
    def slice_bytes(self) -> int:
        """The finest part of a page whose changes are tracked for backups."""
        return self.page_bytes // SLICES_PER_BLOCK

"""A host's drive in memory, with a page cache.

- After a power cut each sector has its synced value, or any that it has had since. A file that was never synced may be gone,
  and one that has grown may have its old size.
- A failed sync writes some sectors, and leaves the others in the cache as if they were written.
- A drive shares its room with others. Without room it refuses new sectors and files, also in the middle of a write.
- A bad sector cannot be read, or written in part, until all of it is written again.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random

from scheduler.libvirt.ring_disks.geometry import SECTOR_BYTES

ZEROS = bytes(SECTOR_BYTES)
DRIVE_BYTES = 8 << 20
"""Far more than the disks of a run need, so only a fault fills a drive."""


def failure(number: int) -> OSError:
    """As the kernel reports it."""
    return OSError(number, os.strerror(number))


@dataclass(eq=False)
class File:
    """Sectors are kept by their numbers. A missing one, or None, is a hole."""

    cached: dict[int, bytes] = field(default_factory=dict)
    durable: dict[int, bytes] = field(default_factory=dict)
    dirty: dict[int, list[bytes | None]] = field(default_factory=dict)
    size: int = 0
    durable_size: int | None = None
    """None while its name is not durable."""
    bad: set[int] = field(default_factory=set)

    def put(self, sector: int, value: bytes | None) -> None:
        """Into the cache."""
        self.bad.discard(sector)
        self.dirty.setdefault(sector, []).append(value)
        _set(self.cached, sector, value)

    def patch(self, sector: int, start: int, part: bytes) -> None:
        """Write part of a sector into the cache. Raises EIO if the rest cannot be read."""
        if sector in self.bad:
            raise failure(errno.EIO)
        old = self.cached.get(sector, ZEROS)
        self.put(sector, old[:start] + part + old[start + len(part) :])

    def write_back(self, choose: Callable[[list[bytes | None]], bytes | None]) -> None:
        """Each dirty sector gets one of its values on the disk; the first is the one that it has there."""
        for sector, values in self.dirty.items():
            _set(self.durable, sector, choose([self.durable.get(sector), *values]))
        self.dirty = {}

    def sync(self) -> None:
        """Make its sectors, its size and its name durable."""
        for sector, values in self.dirty.items():
            _set(self.durable, sector, values[-1])
        self.dirty = {}
        self.durable_size = self.size

    def lose_power(self, random: Random) -> bool:
        """Whether the file is still there."""
        self.write_back(random.choice((random.choice, random.choice, lambda values: values[0])))
        if self.durable_size is None and random.random() < 0.5:
            return False
        size = self.size = self.durable_size = random.choice((self.size, self.size, self.durable_size or 0))
        self.durable = {
            sector: value[: size - sector * SECTOR_BYTES].ljust(SECTOR_BYTES, b"\0")
            for sector, value in self.durable.items()
            if sector * SECTOR_BYTES < size
        }
        self.cached = dict(self.durable)
        self.bad &= self.cached.keys()
        return True


def _set(sectors: dict[int, bytes], sector: int, value: bytes | None) -> None:
    if value is None:
        sectors.pop(sector, None)
    else:
        sectors[sector] = value


@dataclass(eq=False)
class CopyFolder:
    """The files of one copy."""

    inodes: str
    """Stands for the numbers of its files."""
    files: dict[str, File]
    changed: int = 0
    """Stands for its marker's time of change."""

    @property
    def identity(self) -> str:
        """See `Files.identity`."""
        return f"{self.changed} {self.inodes}"

    @property
    def layers(self) -> dict[str, File]:
        """The data and map files, without their checksums."""
        return {name: file for name, file in self.files.items() if name.endswith((".data", ".map"))}

    @property
    def used_bytes(self) -> int:
        """The space that its files take."""
        return SECTOR_BYTES * sum([len(file.cached) for file in self.files.values()])


class Drive:
    """A file system with a storage directory. `lost_cache` is called when writes that were not synced may be gone."""

    def __init__(self, random: Random, lost_cache: Callable[[], None]) -> None:
        self.random = random
        self.lost_cache = lost_cache
        self.copies: dict[str, CopyFolder] = {}
        self.others_bytes = 0
        """What the host's other services take."""
        self.ballast_bytes = 0
        self.is_mounted = True
        self.failing_share = 0.0
        """The share of syncs that fail."""

    @property
    def free_bytes(self) -> int:
        """What is left of DRIVE_BYTES."""
        used_bytes = sum([copy.used_bytes for copy in self.copies.values()])
        return max(0, DRIVE_BYTES - self.others_bytes - self.ballast_bytes - used_bytes)

    def require_room(self, size_bytes: int = SECTOR_BYTES) -> None:
        """Raise ENOSPC unless that much is free."""
        if self.free_bytes < size_bytes:
            raise failure(errno.ENOSPC)

    def lose_power(self) -> None:
        """See the module."""
        for copy in self.copies.values():
            copy.files = {name: file for name, file in copy.files.items() if file.lose_power(self.random)}
        self.lost_cache()

    def backup(self) -> dict[str, CopyFolder]:
        """As a tool that copies files makes it."""
        return {
            group: self.folder_of(
                {name: File(dict(f.cached), dict(f.cached), {}, f.size, f.size) for name, f in copy.files.items()}
            )
            for group, copy in self.copies.items()
        }

    def folder_of(self, files: dict[str, File]) -> CopyFolder:
        """With a new identity."""
        return CopyFolder(f"{self.random.getrandbits(64):x}", files, self.random.getrandbits(32))

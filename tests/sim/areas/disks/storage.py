"""A host's drive in memory, with a page cache.

- After a power cut each sector has its synced value, or any that it has had since. A file that was never synced may be gone,
  and one that has grown may have its old size.
- A failed sync writes some sectors, and leaves the others in the cache as if they were written.
- A drive shares its room with others. Without room it refuses new sectors and files, also in the middle of a write.
- A bad sector cannot be read, or written in part, until all of it is written again.
- A sync can take time: a fixed part, and a seek for each write. The disks of a run are too small for scattered writes, so
  each write counts as one to another place.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from random import Random

from scheduler.drivers.replication import reserve_bytes
from scheduler.libvirt.ring_disks.geometry import SECTOR_BYTES

ZEROS = bytes(SECTOR_BYTES)
ROT = b"rot!"
"""A rotten sector is full of this. No guest writes it."""
DRIVE_BYTES = 8 << 20
"""Far more than the disks of a run need, so only a fault fills a drive."""
RESERVE_BYTES = reserve_bytes(DRIVE_BYTES)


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
    damaged: set[int] = field(default_factory=set)
    """The sectors that a fault has harmed, until a whole new value is durable."""
    rewritten: set[int] = field(default_factory=set)
    """Those of them that have a whole new value in the cache."""
    seek_count: int = 0
    """How many writes wait for the device."""

    def put(self, sector: int, value: bytes | None) -> None:
        """Write a whole sector into the cache."""
        if sector in self.damaged:
            self.bad.discard(sector)
            self.rewritten.add(sector)
        self._change(sector, value)

    def _change(self, sector: int, value: bytes | None) -> None:
        self.dirty.setdefault(sector, []).append(value)
        _set(self.cached, sector, value)

    def patch(self, sector: int, start: int, part: bytes) -> None:
        """Write part of a sector into the cache. Raises EIO if the rest cannot be read."""
        if sector in self.bad:
            raise failure(errno.EIO)
        old = self.cached.get(sector, ZEROS)
        self._change(sector, old[:start] + part + old[start + len(part) :])

    def write_back(self, choose: Callable[[list[bytes | None]], bytes | None]) -> None:
        """Each dirty sector gets one of its values on the disk; the first is the one that it has there."""
        for sector, values in self.dirty.items():
            _set(self.durable, sector, choose([self.durable.get(sector), *values]))
        self.dirty = {}
        self.rewritten = set()

    def spoil(self, sector: int, value: bytes | None) -> None:
        """Change a sector behind the service's back, in the cache and on the disk."""
        _set(self.cached, sector, value)
        _set(self.durable, sector, value)
        self.dirty.pop(sector, None)
        self.damaged.add(sector)
        self.rewritten.discard(sector)

    def copied(self) -> File:
        """Return what a tool that copies files makes of it. It skips bad sectors."""
        sectors = {sector: value for sector, value in self.cached.items() if sector not in self.bad}
        return File(sectors, dict(sectors), size=self.size, durable_size=self.size, damaged=set(self.damaged))

    def sync(self) -> None:
        """Make its sectors, its size and its name durable."""
        for sector, values in self.dirty.items():
            _set(self.durable, sector, values[-1])
        self.dirty = {}
        self.durable_size = self.size
        self.damaged -= self.rewritten
        self.rewritten = set()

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
    life: object = field(default_factory=object)
    """Is replaced whenever the copy has a right to forget its promises."""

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
    """A file system with a storage directory."""

    def __init__(self, random: Random, now_s: Callable[[], float], lost_cache: Callable[[], None]) -> None:
        """`lost_cache` is called when writes that were not synced may be gone."""
        self.random = random
        self._now_s = now_s
        self.lost_cache = lost_cache
        self.got_rot: Callable[[str, int], None] = lambda name, sector: None
        """Is called when the service writes a rotten sector to a file."""
        self.copies: dict[str, CopyFolder] = {}
        self.others_bytes = 0
        """What the host's other services take."""
        self.ballast_bytes = 0
        self.is_mounted = True
        self.failing_share = 0.0
        """The share of syncs that fail."""
        self.sync_s = 0.0
        self.seek_s = 0.0
        self.busy_until_s = 0.0
        """A sync takes effect at once, but the service goes on only then."""
        self.is_unchecked = False
        """Whether an operator has changed the directory since the service last listed it."""

    def take_time(self, file: File) -> None:
        """Keep the drive busy for as long as that file's changes need."""
        if took_s := self.sync_s * bool(file.dirty) + self.seek_s * file.seek_count:
            self.busy_until_s = max(self.busy_until_s, self._now_s()) + took_s
        file.seek_count = 0

    @property
    def free_bytes(self) -> int:
        """What is left of DRIVE_BYTES."""
        used_bytes = sum([copy.used_bytes for copy in self.copies.values()])
        return max(0, DRIVE_BYTES - self.others_bytes - self.ballast_bytes - used_bytes)

    @contextmanager
    def filled(self, left_bytes: int) -> Iterator[None]:
        """Let others take all free space but so much, and give it back afterwards."""
        taken_bytes = max(0, self.free_bytes - left_bytes)
        self.others_bytes += taken_bytes
        try:
            yield
        finally:
            self.others_bytes -= taken_bytes

    def require_room(self, size_bytes: int = SECTOR_BYTES) -> None:
        """Raise ENOSPC unless that much is free."""
        if self.free_bytes < size_bytes:
            raise failure(errno.ENOSPC)

    def lose_power(self) -> None:
        """See the module."""
        self.busy_until_s = 0.0
        for copy in self.copies.values():
            copy.files = {name: file for name, file in copy.files.items() if file.lose_power(self.random)}
        self.lost_cache()

    def backup(self) -> dict[str, CopyFolder]:
        """As a tool that copies files makes it."""
        return {
            group: self.folder_of({name: file.copied() for name, file in copy.files.items()})
            for group, copy in self.copies.items()
        }

    def folder_of(self, files: dict[str, File]) -> CopyFolder:
        """With a new identity."""
        return CopyFolder(f"{self.random.getrandbits(64):x}", files, self.random.getrandbits(32))

"""A host's storage directory in memory, with a page cache.

- After a power cut each sector has its synced value, or any that it has had since. A file that was never synced may be gone,
  and one that has grown may have its old size.
- A failed sync writes some sectors, and leaves the others in the cache as if they were written.
- A full disk refuses new sectors and files, also in the middle of a write.
- A bad sector cannot be read, or written in part, until all of it is written again.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random

from scheduler.libvirt.ring_disks import header, stamps
from scheduler.libvirt.ring_disks.geometry import SECTOR_BYTES
from scheduler.libvirt.ring_disks.spans import Buffer, Span, Spans

ZEROS = bytes(SECTOR_BYTES)


def failure(number: int) -> OSError:
    """As the kernel reports it."""
    return OSError(number, os.strerror(number))


@dataclass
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

    def write_back(self, choose: Callable[[list[bytes | None]], bytes | None]) -> None:
        """Each dirty sector gets one of its values on the disk; the first is the one that it has there."""
        for sector, values in self.dirty.items():
            _set(self.durable, sector, choose([self.durable.get(sector), *values]))
        self.dirty = {}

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


@dataclass
class CopyFolder:
    """The files of one copy."""

    identity: str
    files: dict[str, File]

    @property
    def layers(self) -> dict[str, File]:
        """The data and map files."""
        return {name: file for name, file in self.files.items() if name[0].isdecimal()}


class Directory:
    """It outlasts processes and boots. `lost_cache` is called when writes that were not synced may be gone."""

    def __init__(self, random: Random, lost_cache: Callable[[], None]) -> None:
        self.random, self.lost_cache = random, lost_cache
        self.copies: dict[str, CopyFolder] = {}
        self.is_mounted = True
        self.is_full = False
        self.fails_syncs = False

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
        return CopyFolder(f"{self.random.getrandbits(64):x}", files)


class SimFolder:
    """A `Folder`, for one process. `step` is called around each change, and raises if the process is dead."""

    def __init__(self, directory: Directory, step: Callable[[], None]) -> None:
        self._directory, self._step = directory, step

    def check(self) -> None:
        if not self._directory.is_mounted:
            raise failure(errno.ENOENT)

    def groups(self) -> list[str]:
        return list(self._directory.copies)

    def open(self, group: str) -> SimFiles:
        directory = self._directory
        self._step()
        if group not in directory.copies:
            if directory.is_full:
                raise failure(errno.ENOSPC)
            names = (*header.NAMES, stamps.NAME)
            directory.copies[group] = directory.folder_of({name: File(durable_size=0) for name in names})
        return SimFiles(directory, directory.copies[group], self._step)

    def remove(self, group: str) -> None:
        self._step()
        del self._directory.copies[group]


class SimFiles:
    """`Files`."""

    def __init__(self, directory: Directory, copy: CopyFolder, step: Callable[[], None]) -> None:
        self._directory, self._copy, self._step = directory, copy, step

    def sizes(self) -> dict[str, int]:
        return {name: file.size for name, file in self._copy.files.items()}

    def read(self, name: str, offset: int, length: int) -> bytes:
        if (file := self._copy.files.get(name)) is None:
            return bytes(length)
        sectors = range(offset // SECTOR_BYTES, -(-(offset + length) // SECTOR_BYTES))
        if any(sector in sectors for sector in file.bad):
            raise failure(errno.EIO)
        start = offset % SECTOR_BYTES
        return b"".join([file.cached.get(sector, ZEROS) for sector in sectors])[start : start + length]

    def prefetch(self, name: str, offset: int, length: int) -> None:
        pass

    def write(self, name: str, offset: int, data: Buffer) -> None:
        self._step()
        is_full, data = self._directory.is_full, bytes(data)
        if (file := self._copy.files.get(name)) is None:
            if is_full:
                raise failure(errno.ENOSPC)
            file = self._copy.files[name] = File()
        at = 0
        while at < len(data):
            sector, start = divmod(offset + at, SECTOR_BYTES)
            if is_full and sector not in file.cached:
                raise failure(errno.ENOSPC)
            part = data[at : at + SECTOR_BYTES - start]
            _patch(file, sector, start, part)
            at += len(part)
            file.size = max(file.size, offset + at)
            if at == SECTOR_BYTES:
                self._step()

    def zero(self, name: str, offset: int, length: int) -> None:
        self._step()
        if (file := self._copy.files.get(name)) is None:
            return
        for sector in sorted(file.cached):
            start, end = (min(max(at - sector * SECTOR_BYTES, 0), SECTOR_BYTES) for at in (offset, offset + length))
            if end - start == SECTOR_BYTES:
                file.put(sector, None)
            elif start < end:
                _patch(file, sector, start, bytes(end - start))

    def extents(self, name: str, start: int, end: int, count_max: int) -> list[Span]:
        found = Spans()
        if (file := self._copy.files.get(name)) is not None:
            for sector in file.cached:
                found.add(max(start, sector * SECTOR_BYTES), min(end, file.size, (sector + 1) * SECTOR_BYTES))
        return list(found)[:count_max]

    def sync(self, name: str) -> None:
        self._step()
        directory = self._directory
        if (file := self._copy.files.get(name)) is None:
            return
        if directory.fails_syncs and file.dirty and directory.random.random() < 0.5:
            file.write_back(directory.random.choice)
            directory.lost_cache()
            raise failure(errno.EIO)
        file.write_back(lambda values: values[-1])
        file.durable_size = file.size
        self._step()

    def drop_cache(self) -> None:
        for file in self._copy.files.values():
            clean = {sector: value for sector, value in file.durable.items() if sector not in file.dirty}
            file.cached = clean | {sector: value for sector, value in file.cached.items() if sector in file.dirty}

    def remove(self, name: str) -> None:
        self._step()
        self._copy.files.pop(name, None)
        self._step()

    def identity(self) -> str:
        return self._copy.identity

    def used_bytes(self) -> int:
        return SECTOR_BYTES * sum(len(file.cached) for file in self._copy.files.values())

    def close(self) -> None:
        pass


def _patch(file: File, sector: int, start: int, part: bytes) -> None:
    if len(part) < SECTOR_BYTES:
        if sector in file.bad:
            raise failure(errno.EIO)
        old = file.cached.get(sector, ZEROS)
        part = old[:start] + part + old[start + len(part) :]
    file.put(sector, part)

"""The product's `Folder` and `Files` on a simulated drive.

A path is looked up anew in each call. Open files keep leading to their folder, also when the path no longer does.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Sequence
from contextlib import suppress

from scheduler.libvirt.ring_disks import header, stamps
from scheduler.libvirt.ring_disks.geometry import SECTOR_BYTES
from scheduler.libvirt.ring_disks.spans import Buffer, Span, Spans
from tests.sim.areas.disks.storage import DRIVE_BYTES, ROT, ZEROS, CopyFolder, Drive, File, failure


class SimFolder:
    """A `Folder`, for one process. `step` is called around each change, and raises if the process is dead."""

    def __init__(self, drive: Drive, step: Callable[[], None]) -> None:
        self._drive = drive
        self._step = step

    def check(self) -> None:
        if not self._drive.is_mounted:
            raise failure(errno.ENOENT)

    def groups(self) -> list[str]:
        if not self._drive.is_mounted:
            return []
        self._drive.is_unchecked = False
        return list(self._drive.copies)

    def open(self, group: str) -> SimFiles:
        drive = self._drive
        self._step()
        self.check()
        if group not in drive.copies:
            drive.require_room()
            names = (*header.NAMES, stamps.NAME)
            drive.copies[group] = drive.folder_of({name: File(durable_size=0) for name in names})
        return SimFiles(drive, group, self._step)

    def remove(self, group: str) -> None:
        self._step()
        self.check()
        if self._drive.copies.pop(group, None) is None:
            raise failure(errno.ENOENT)

    def space(self) -> tuple[int, int]:
        self.check()
        return self._drive.free_bytes, DRIVE_BYTES

    def keep_ballast(self, size_bytes: int) -> None:
        self.check()
        if self._drive.ballast_bytes < size_bytes:
            self._step()
            self._drive.require_room(size_bytes - self._drive.ballast_bytes)
            self._drive.ballast_bytes = size_bytes

    def drop_ballast(self) -> bool:
        if not self._drive.is_mounted or not self._drive.ballast_bytes:
            return False
        self._step()
        self._drive.ballast_bytes = 0
        return True


class SimFiles:
    """`Files`."""

    def __init__(self, drive: Drive, group: str, step: Callable[[], None]) -> None:
        self._drive = drive
        self._group = group
        self._step = step
        self.folder = drive.copies[group]
        self._is_open = True

    def _at_path(self) -> CopyFolder:
        """Return the folder that the path leads to now."""
        if not self._drive.is_mounted or self._group not in self._drive.copies:
            raise failure(errno.ENOENT)
        return self._drive.copies[self._group]

    def _is_at_path(self) -> bool:
        return self._drive.is_mounted and self._drive.copies.get(self._group) is self.folder

    def _require_path(self) -> None:
        if not self._is_at_path():
            raise failure(errno.ESTALE)

    def _files(self) -> dict[str, File]:
        """Open the folder again if it was closed, and return its files."""
        if not self._is_open:
            self._require_path()
            self._is_open = True
        return self.folder.files

    def _created(self, name: str) -> File:
        files = self._files()
        if name not in files:
            self._drive.require_room()
            files[name] = File()
        return files[name]

    def sizes(self) -> dict[str, int]:
        return {name: file.size for name, file in self._at_path().files.items()}

    def read(self, name: str, offset: int, length: int) -> bytes:
        if (file := self._files().get(name)) is None:
            return bytes(length)
        sectors = range(offset // SECTOR_BYTES, -(-(offset + length) // SECTOR_BYTES))
        if not file.bad.isdisjoint(sectors):
            raise failure(errno.EIO)
        start = offset % SECTOR_BYTES
        cached = file.cached
        return b"".join([cached.get(sector, ZEROS) for sector in sectors])[start : start + length]

    def read_many(self, reads: Sequence[tuple[str, int, int]]) -> list[bytes]:
        results: list[bytes] = []
        with suppress(OSError):
            results.extend(self.read(*read) for read in reads)
        return results

    def write_many(self, writes: Sequence[tuple[str, int, Buffer]]) -> int:
        count = 0
        with suppress(OSError):
            for write in writes:
                self.write(*write)
                count += 1
        return count

    def prefetch(self, name: str, offset: int, length: int) -> None:
        pass

    def write(self, name: str, offset: int, data: Buffer) -> None:
        self._step()
        file = self._created(name)
        data = bytes(data)
        if not self._is_at_path():
            self._drive.lost_cache()
        if name.endswith(".data"):
            file.seek_count += 1
        if ROT in data and name.endswith((".data", ".map")):
            self._drive.got_rot(name, (offset + data.index(ROT)) // SECTOR_BYTES)
        at = 0
        while at < len(data):
            sector, start = divmod(offset + at, SECTOR_BYTES)
            if self._drive.others_bytes and sector not in file.cached:
                self._drive.require_room()
            part = data[at : at + SECTOR_BYTES - start]
            if len(part) == SECTOR_BYTES:
                file.put(sector, part)
            else:
                file.patch(sector, start, part)
            at += len(part)
            if offset + at > file.size:
                file.size = offset + at
            if at == SECTOR_BYTES:
                self._step()

    def zero(self, name: str, offset: int, length: int) -> None:
        self._step()
        if (file := self._files().get(name)) is None:
            return
        if not self._is_at_path():
            self._drive.lost_cache()
        for sector in sorted(file.cached.keys() | file.damaged):
            start = max(offset - sector * SECTOR_BYTES, 0)
            end = min(offset + length - sector * SECTOR_BYTES, SECTOR_BYTES)
            if end - start == SECTOR_BYTES:
                file.put(sector, None)
            elif start < end and sector in file.cached:
                file.patch(sector, start, bytes(end - start))

    def grow(self, name: str, size_bytes: int) -> None:
        self._step()
        file = self._created(name)
        file.size = max(file.size, size_bytes)

    def extents(self, name: str, start: int, end: int, count_max: int) -> list[Span]:
        found = Spans()
        if (file := self._files().get(name)) is not None:
            for sector in file.cached:
                if start // SECTOR_BYTES <= sector <= end // SECTOR_BYTES:
                    found.add(max(start, sector * SECTOR_BYTES), min(end, file.size, (sector + 1) * SECTOR_BYTES))
        return list(found)[:count_max]

    def sync(self, name: str) -> None:
        self._step()
        if (file := self._files().get(name)) is not None:
            self._sync(file)
        self._require_path()

    def _sync(self, file: File) -> None:
        drive = self._drive
        if drive.failing_share and file.dirty and drive.random.random() < drive.failing_share:
            file.write_back(drive.random.choice)
            drive.lost_cache()
            raise failure(errno.EIO)
        drive.take_time(file)
        file.sync()
        self._step()

    def sync_concurrently(self, name: str) -> None:
        self._step()
        if (file := self._at_path().files.get(name)) is None:
            raise failure(errno.ENOENT)
        self._sync(file)

    def drop_cache(self) -> None:
        for file in self.folder.files.values():
            clean = {sector: value for sector, value in file.durable.items() if sector not in file.dirty}
            file.cached = clean | {sector: value for sector, value in file.cached.items() if sector in file.dirty}

    def remove(self, name: str) -> None:
        self._step()
        self._files().pop(name, None)
        self._step()

    def identity(self) -> str:
        self._require_path()
        return self.folder.identity

    def used_bytes(self) -> int:
        return self._at_path().used_bytes

    def close(self) -> None:
        self._is_open = False

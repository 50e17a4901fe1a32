"""Copies in a real storage directory: `ring/ID/` has the header, the stamps, and the data, map and checksums of each layer.

Problem: a directory can be unmounted, restored or swapped under a running host. Its copies must then look neither empty
nor current.

Idea: data goes through the page cache, and a flush is `fdatasync`. A directory is known by its label, a copy's files by
their inodes, and a restore by the time of change of a marker file. loading.py judges what that shows.

Invariants:
- `check` raises unless the directory has this store's label.
- `sync` raises ESTALE if the path no longer leads to the file that was written.
- The copies on a drive lose their vote if the host remembers another drive in its place.
- A copy's folder is renamed durably before it is deleted. So a crash leaves it whole, or gone.
"""

from __future__ import annotations

import ctypes
import errno
import os
import re
import shutil
import threading
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from scheduler.drivers.hypervisor import Refused
from scheduler.libvirt.agent.files import read_record, sync, write_record
from scheduler.libvirt.agent.storage.label import LABEL, Label
from scheduler.libvirt.calls.ring import FOLDER
from scheduler.libvirt.ring_disks import batch_io, header, loading, stamps, write_list
from scheduler.libvirt.ring_disks.checked_files import SUMS_SUFFIX, file_number
from scheduler.libvirt.ring_disks.spans import Buffer, Span
from storage_node.linux import read_cached

_GROUP: Final = re.compile(r"[0-9a-f]{32}")
_MARKER: Final = "marker"
"""It is never written. No tool that copies or restores it can keep its time of change."""
_BALLAST: Final = "ballast"
_REMOVED: Final = ".removed"
_PUNCH_HOLE: Final = 3
"""FALLOC_FL_PUNCH_HOLE and FALLOC_FL_KEEP_SIZE."""
_START_WRITING: Final = 2
"""SYNC_FILE_RANGE_WRITE."""
_UNFLUSHED: Final = SUMS_SUFFIX, write_list.NAME
"""A flush does not wait for the files whose names end so."""
_EAGER_BYTES: Final = 256 << 10
"""Writes of this size go to the device at once, so that it works while the next ones arrive."""
_FEW_WRITES: Final = 4
"""So do writes of a guest that flushes after so few, as a database does."""
_PIECE_BYTES: Final = 64 << 10
"""Linux caches a write in folios of its size. A later small write, and its sync, take time for each block of the folio."""
_NOT_OPEN: Final = -1
_SAMPLE_EVERY: Final = 16
_COLD_FOR: Final = 1024
"""After one sample was not in the page cache, so many reads are prefetched."""
_ZEROS_BYTES: Final = 1 << 20
_libc: Final = ctypes.CDLL(None, use_errno=True)
_libc.fallocate.argtypes = ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64
_libc.sync_file_range.argtypes = ctypes.c_int, ctypes.c_int64, ctypes.c_int64, ctypes.c_uint


def _inode(about: os.stat_result) -> tuple[int, int]:
    """Return the device and the inode number, which together identify a file."""
    return about.st_dev, about.st_ino


def _is_cached(descriptor: int, offset: int) -> bool:
    """Tell whether a byte can be read without waiting. False also if the file system cannot say."""
    try:
        read_cached(descriptor, bytearray(1), offset)
    except OSError:
        return False
    return True


def _write_pieces(descriptor: int, offset: int, data: Buffer) -> int:
    """Write data in pieces until one fails, and return the bytes of those before it. Raises nothing."""
    view = memoryview(data)
    starts = range(0, len(view), _PIECE_BYTES)
    count = batch_io.write_all([(descriptor, offset + at, view[at : at + _PIECE_BYTES]) for at in starts])
    return min(count * _PIECE_BYTES, len(view))


def _replaced() -> OSError:
    """Return the ESTALE error for a copy whose path leads to other files than before."""
    return OSError(errno.ESTALE, "its files were replaced, or its directory is not mounted")


class CopyFiles:
    """A copy's `Files` in a real folder. They are opened through one descriptor of it, so all belong to the same one."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._folder_inode = _inode(path.stat())
        self._folder: int | None = None
        self._descriptors: dict[str, int] = {}
        self._places: dict[str, tuple[str, tuple[int, int]]] = {}
        """The path and inode of each open file."""
        self._inodes: dict[str, int] = {}
        """Of every file that it has seen, so that it notices a replacement while the file is closed."""
        self._are_names_synced = False
        self._syncs_often = False
        self._write_count = 0
        """Since the last sync."""
        self._prefetch_count = 0
        self._cold_until = 0
        """Up to this `_prefetch_count`, every read is prefetched."""

    def _open_folder(self) -> int:
        """Return the folder's descriptor, opening it if needed. Raises ESTALE if the path leads to another folder by now."""
        if self._folder is None:
            folder = os.open(self._path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
            if _inode(os.fstat(folder)) != self._folder_inode:
                os.close(folder)
                raise _replaced()
            self._folder = folder
        return self._folder

    def _open(self, name: str) -> int | None:
        """Return a file's descriptor, or None if it is missing."""
        descriptor = self._descriptors.get(name)
        if descriptor is not None:
            return descriptor
        folder = self._open_folder()
        try:
            return self._remember(name, os.open(name, os.O_RDWR | os.O_CLOEXEC, dir_fd=folder))
        except FileNotFoundError:
            self._require_at(str(self._path), self._folder_inode)  # a missing folder is an error, not an empty file
            return None

    def _create(self, name: str) -> int:
        """Return a file's descriptor. A missing file is created."""
        descriptor = self._open(name)
        if descriptor is not None:
            return descriptor
        self._are_names_synced = False
        flags = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC
        return self._remember(name, os.open(name, flags, 0o600, dir_fd=self._open_folder()))

    def _remember(self, name: str, descriptor: int) -> int:
        """Keep a newly opened file's descriptor, and return it. Close it and raise ESTALE if the file was replaced."""
        try:
            about = os.fstat(descriptor)
            self._require_known(name, about)
        except OSError:
            os.close(descriptor)
            raise
        self._descriptors[name] = descriptor
        self._places[name] = str(self._path / name), _inode(about)
        return descriptor

    def _require_known(self, name: str, about: os.stat_result) -> None:
        """Raise ESTALE if a name had another inode when it was first seen."""
        if self._inodes.setdefault(name, about.st_ino) != about.st_ino:
            raise _replaced()

    @staticmethod
    def _require_at(path: str, inode: tuple[int, int]) -> None:
        """Raise ESTALE unless a path still leads to that inode."""
        try:
            is_there = _inode(os.stat(path)) == inode
        except FileNotFoundError:
            is_there = False
        if not is_there:
            raise _replaced()

    def sizes(self) -> dict[str, int]:
        """Return the sizes of all files, by name. Raises ESTALE if a layer's file was replaced by another."""
        with os.scandir(self._path) as found:
            files = {each.name: each.stat() for each in found}
        for name, about in files.items():
            if file_number(name) is not None:
                self._require_known(name, about)
        return {name: about.st_size for name, about in files.items()}

    def read(self, name: str, offset: int, length: int) -> bytes:
        """Return a range of a file. What is missing reads as zeros."""
        descriptor = self._open(name)
        if descriptor is None:
            return bytes(length)
        data = os.pread(descriptor, length, offset)
        # A read is also short when it meets a bad block. Only the next one tells that from the end of the file.
        while len(data) < length:
            more = os.pread(descriptor, length - len(data), offset + len(data))
            if not more:
                break
            data += more
        return data.ljust(length, b"\0")

    def read_many(self, reads: Sequence[tuple[str, int, int]]) -> list[bytes]:
        """Return the first ranges that lie within open files; see `Files.read_many`."""
        descriptors = self._descriptors
        return batch_io.read_all([(descriptors.get(name, _NOT_OPEN), offset, length) for name, offset, length in reads])

    def prefetch(self, name: str, offset: int, length: int) -> None:
        """Have the kernel begin to read a range. While samples show that the data is cached, it saves the system call."""
        self._prefetch_count += 1
        is_sample = self._prefetch_count % _SAMPLE_EVERY == 1
        if not is_sample and self._prefetch_count > self._cold_until:
            return
        with suppress(OSError):
            descriptor = self._open(name)
            if descriptor is None:
                return
            if is_sample and not _is_cached(descriptor, offset):
                self._cold_until = self._prefetch_count + _COLD_FOR
            os.posix_fadvise(descriptor, offset, length, os.POSIX_FADV_WILLNEED)

    def write(self, name: str, offset: int, data: Buffer) -> None:
        """Write to the page cache. Start the device at once for a large write, or if a flush is likely to follow soon."""
        descriptor = self._descriptors.get(name) or self._create(name)
        done = (
            os.pwrite(descriptor, data, offset)
            if len(data) <= _PIECE_BYTES
            else _write_pieces(descriptor, offset, data)
        )
        while done < len(data):
            done += os.pwrite(descriptor, memoryview(data)[done:], offset + done)
        if name.endswith(_UNFLUSHED):
            return
        self._write_count += 1
        expects_flush = self._syncs_often and self._write_count <= _FEW_WRITES
        if done >= _EAGER_BYTES or (done and expects_flush):
            _libc.sync_file_range(descriptor, offset, done, _START_WRITING)

    def write_many(self, writes: Sequence[tuple[str, int, Buffer]]) -> int:
        """Write to the page cache of open files; see `Files.write_many`. It leaves to `write` what a flush may follow."""
        if self._syncs_often and self._write_count + len(writes) <= 2 * _FEW_WRITES:
            return 0
        descriptors = self._descriptors
        count = batch_io.write_all([(descriptors.get(name, _NOT_OPEN), offset, data) for name, offset, data in writes])
        self._write_count += count // 2  # every other one has checksums
        return count

    def zero(self, name: str, offset: int, length: int) -> None:
        """Punch a hole into a file. Where the file system cannot make holes, zeros are written."""
        descriptor = self._open(name)
        if descriptor is None:
            return
        if _libc.fallocate(descriptor, _PUNCH_HOLE, offset, length) == 0:
            return
        number = ctypes.get_errno()
        if number != errno.EOPNOTSUPP:
            raise OSError(number, os.strerror(number))
        for start, end in self.extents(name, offset, offset + length, length):
            for at in range(start, end, _ZEROS_BYTES):
                self.write(name, at, bytes(min(_ZEROS_BYTES, end - at)))

    def grow(self, name: str, size_bytes: int) -> None:
        """Create a file or extend it with a hole, unless it has that size already."""
        descriptor = self._create(name)
        if os.fstat(descriptor).st_size < size_bytes:
            os.ftruncate(descriptor, size_bytes)

    def extents(self, name: str, start: int, end: int, count_max: int) -> list[Span]:
        """Return the first `count_max` parts of a range that are not holes."""
        descriptor = self._open(name)
        if descriptor is None:
            return []
        found: list[Span] = []
        at = start
        try:
            while len(found) < count_max:
                data_start = os.lseek(descriptor, at, os.SEEK_DATA)
                if data_start >= end:
                    break
                at = min(end, os.lseek(descriptor, data_start, os.SEEK_HOLE))
                found.append((data_start, at))
        except OSError as error:
            if error.errno != errno.ENXIO:  # no data follows
                raise
        return found

    def sync(self, name: str) -> None:
        """Make a file's data and the names of new files durable. Raises ESTALE if its path leads to another file."""
        descriptor = self._open(name)
        if descriptor is not None:
            os.fdatasync(descriptor)
            self._require_at(*self._places[name])
        self._syncs_often = self._write_count <= _FEW_WRITES
        self._write_count = 0
        if not self._are_names_synced:
            os.fsync(self._open_folder())
            self._are_names_synced = True

    def sync_concurrently(self, name: str) -> None:
        """Sync a file through a descriptor of its own; see `Files.sync_concurrently`.

        Linux reports an earlier error to a new descriptor too, unless another has seen it.
        """
        with (self._path / name).open("rb", buffering=0) as file:
            os.fdatasync(file.fileno())
        if not self._are_names_synced:
            sync(self._path)

    def drop_cache(self) -> None:
        """Drop all files from the page cache, so that reads show what is really on the disk. Raises nothing."""
        with suppress(OSError):
            for name in self.sizes():
                descriptor = self._open(name)
                if descriptor is not None:
                    os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)

    def remove(self, name: str) -> None:
        """Remove a file durably. The last close frees the blocks, which can take seconds, so another thread does it."""
        descriptor = self._open(name)
        if descriptor is not None:
            os.unlink(name, dir_fd=self._open_folder())
            del self._descriptors[name], self._inodes[name]
            threading.Thread(target=os.close, args=(descriptor,), daemon=True).start()
        os.fsync(self._open_folder())

    def identity(self) -> str:
        """Return a text that changes when the files are restored: the marker's time of change, and some inodes.

        Those are the headers' and the stamps'. A tool that restores only changed files gives them other inodes.
        """
        self._require_at(str(self._path), self._folder_inode)
        inodes = [(self._path / name).stat().st_ino for name in (*header.NAMES, stamps.NAME)]
        return f"{(self._path / _MARKER).stat().st_ctime_ns} {inodes}"

    def used_bytes(self) -> int:
        """Return the space that the files physically take."""
        with os.scandir(self._path) as found:
            return sum(each.stat().st_blocks * 512 for each in found)

    def close(self) -> None:
        """Close all descriptors. Later calls open them again."""
        while self._descriptors:
            with suppress(OSError):
                os.close(self._descriptors.popitem()[1])
        self._places.clear()
        if self._folder is not None:
            os.close(self._folder)
            self._folder = None


@dataclass(frozen=True)
class Drive:
    """What a host remembers of the drive that it has last seen under a storage directory."""

    labelled_ns: int


class StoreFolder:
    """The copies in one real storage directory; a `Folder`.

    `path` is the directory with the uuid `sr`, and `own` the disk service's own folder.
    """

    def __init__(self, own: Path, sr: str, path: str) -> None:
        self._sr = sr
        self._directory = Path(path)
        self._path = Path(path, FOLDER)
        self._drive_file = own / f"drive-{sr}"

    def _recognize_drive(self) -> None:
        """Take the vote from the copies on a drive that is back after another one has had its place.

        They have missed that one's promises. Both drives have the same label, but it was written at different times.
        """
        drive = Drive((self._directory / LABEL).stat().st_mtime_ns)
        try:
            known = read_record(self._drive_file, Drive)
        except Refused:
            known = None
        if known != drive:
            self._note_drive(drive, is_other=known is not None)

    def _note_drive(self, drive: Drive, *, is_other: bool) -> None:
        """Remember the drive that is there now. If the host has known another, its copies first lose their vote."""
        if is_other:
            for group in self._names():
                with closing(CopyFiles(self._path / group)) as files:
                    loading.mark_restored(files)
            write_record(self._drive_file, drive)
        else:
            with suppress(OSError):  # a full host must still read its copies
                write_record(self._drive_file, drive)

    def _names(self) -> list[str]:
        """Return the names of the copies' folders, which are the ids of their sets."""
        try:
            names = os.listdir(self._path)
        except FileNotFoundError:
            return []
        return [name for name in names if _GROUP.fullmatch(name)]

    def check(self) -> None:
        """Raise OSError unless the directory has this store's label. An unmounted one must never look empty."""
        try:
            label = read_record(self._directory / LABEL, Label)
        except Refused as error:
            raise OSError(errno.EIO, str(error)) from error
        if label is None or label.uuid != self._sr:
            raise OSError(errno.ENOENT, f"{self._directory} is not that storage directory; is it mounted?")

    def groups(self) -> list[str]:
        """Return the ids of the sets that have a copy here. It also notices a changed drive, and finishes removals."""
        self._recognize_drive()
        for removed in self._path.glob(f"*{_REMOVED}"):
            shutil.rmtree(removed, ignore_errors=True)
        return self._names()

    def open(self, group: str) -> CopyFiles:
        """Return the files of a set's copy. A missing folder is created, with empty headers and stamps."""
        if not _GROUP.fullmatch(group):
            raise OSError(errno.EINVAL, "that is not the id of a replica set")
        self._recognize_drive()
        path = self._path / group
        for folder in (self._path, path):
            if not folder.exists():
                folder.mkdir(0o700)
                sync(folder.parent)
        for name in (_MARKER, *header.NAMES, stamps.NAME):
            if not (path / name).exists():
                (path / name).touch(0o600)
        return CopyFiles(path)

    def remove(self, group: str) -> None:
        """Delete a set's copy: rename its folder durably, and leave the rest to a thread."""
        removed = (self._path / group).rename(self._path / f"{group}.{os.urandom(4).hex()}{_REMOVED}")
        sync(self._path)
        threading.Thread(target=shutil.rmtree, args=(removed, True), daemon=True).start()

    def space(self) -> tuple[int, int]:
        """Return the free and the total bytes of the file system."""
        about = os.statvfs(self._directory)
        return about.f_bavail * about.f_frsize, about.f_blocks * about.f_frsize

    def keep_ballast(self, size_bytes: int) -> None:
        """Write a file of that size, which a full store can delete, unless it is there already.

        It is random, so that nothing compresses it. A store without copies has none.
        """
        path = self._path / _BALLAST
        if not self._path.exists():
            return
        if not path.exists() or path.stat().st_size < size_bytes:
            path.write_bytes(os.urandom(size_bytes))

    def drop_ballast(self) -> bool:
        """Delete the file of ballast, to free its space. Return False if there was none."""
        try:
            (self._path / _BALLAST).unlink()
        except FileNotFoundError:
            return False
        sync(self._path)  # some file systems use freed blocks only after a commit
        return True

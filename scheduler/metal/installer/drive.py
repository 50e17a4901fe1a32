"""A disk that is open for writing.

Problem: a bad disk can accept a write and return something else. The page cache would hide that.

Idea: bypass the page cache. So memory stays bounded, progress is true, and the comparison is with what the disk returns.

Invariants:
- All data that is written is read back and compared. Of a zeroed range, `zero` checks only the beginning.
- `opened` leaves the disk read-only in the kernel, also after an error. A block that ends well has synced it.
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from scheduler.formats.installer_protocol import Disk
from scheduler.metal.installer.work import MIB, InstallError

SECTOR_BYTES: Final = 512
BUFFER_BYTES: Final = 4 * MIB
ZERO_STEP_BYTES: Final = 256 * MIB
"""A hard disk zeroes this in about two seconds. An order can stop between steps."""
ZEROS: Final = bytes(BUFFER_BYTES)
"""`ZEROS.startswith(view)` is memcmp. Comparing views with `==` is a hundred times slower."""
_PAGE_BYTES: Final = 4096
_BLKROSET: Final = 0x125D
_BLKSSZGET: Final = 0x1268
_KEEP_SIZE: Final = 0x01
_PUNCH_HOLE: Final = 0x02
_ZERO_RANGE: Final = 0x10
_fallocate: Final = ctypes.CDLL(None, use_errno=True).fallocate
_fallocate.argtypes = (ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64)


class Buffer:
    """Memory that is aligned for direct I/O."""

    def __init__(self) -> None:
        self._whole = bytearray(BUFFER_BYTES + _PAGE_BYTES)
        self._start = -ctypes.addressof(ctypes.c_char.from_buffer(self._whole)) % _PAGE_BYTES
        self.view = memoryview(self._whole)[self._start : self._start + BUFFER_BYTES]

    def starts_with(self, data: memoryview) -> bool:
        return self._whole.startswith(data, self._start)


def set_read_only(path: str, is_read_only: bool) -> None:
    """Set or clear the kernel's read-only flag of a disk, which also holds for its partitions. A plain file has none."""
    if Path(path).is_block_device():
        with open(path, "rb", buffering=0) as file:
            fcntl.ioctl(file, _BLKROSET, struct.pack("i", is_read_only))


def sector_bytes(path: str) -> int:
    """Return the logical sector size of a disk; 512 for a plain file."""
    if not Path(path).is_block_device():
        return SECTOR_BYTES
    with open(path, "rb", buffering=0) as file:
        return int(struct.unpack("i", fcntl.ioctl(file, _BLKSSZGET, bytes(4)))[0])


@contextmanager
def opened(disk: Disk) -> Iterator[Drive]:
    """Open a disk for direct writing, and sync it at the end. It is writable only in this block, for other programs too."""
    set_read_only(disk.name, False)
    try:
        descriptor = os.open(disk.name, os.O_RDWR | os.O_DIRECT)
        try:
            yield Drive(disk, descriptor)
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
    except OSError as error:
        raise InstallError(f"the disk {disk.serial} can't be written: {error.strerror or error}") from None
    finally:
        set_read_only(disk.name, True)


class Drive:
    """An open disk. Offsets and lengths are whole sectors. One thread at a time may use it.

    The methods raise OSError and InstallError.
    """

    def __init__(self, disk: Disk, descriptor: int) -> None:
        self.disk = disk
        self._descriptor = descriptor
        self._scratch = Buffer()

    def write(self, at: int, view: memoryview) -> None:
        """Write `view`, which is part of a Buffer, at an offset. Then read it back and compare."""
        if os.pwrite(self._descriptor, view, at) != len(view):
            raise OSError(errno.ENOSPC, "it has taken only a part of the data")
        self._compare(at, view)

    def put(self, at: int, data: bytes) -> None:
        """Write any bytes at an offset and verify them, as `write` does. They are filled up with zeros to a whole sector."""
        buffer = Buffer()
        for start in range(0, len(data), BUFFER_BYTES):
            piece = data[start : start + BUFFER_BYTES]
            piece += bytes(-len(piece) % SECTOR_BYTES)
            buffer.view[: len(piece)] = piece
            self.write(at + start, buffer.view[: len(piece)])

    def zero(self, at: int, size_bytes: int) -> None:
        """Make a range read as zeros, and check its beginning.

        A plain discard would not do: a disk may ignore it. Punching a hole frees the blocks only where the disk promises
        zeros. Other disks get a command that zeroes a range, or else zeros from the kernel.
        """
        for mode in (_PUNCH_HOLE, _ZERO_RANGE):
            if _fallocate(self._descriptor, mode | _KEEP_SIZE, at, size_bytes) == 0:
                break
        else:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        self.check_zeros(at, min(size_bytes, _PAGE_BYTES))

    def check_zeros(self, at: int, size_bytes: int) -> None:
        """Read a whole range, and raise InstallError unless it is all zeros."""
        for start in range(at, at + size_bytes, BUFFER_BYTES):
            self._compare(start, memoryview(ZEROS)[: at + size_bytes - start])

    def sync(self) -> None:
        os.fsync(self._descriptor)

    def _compare(self, at: int, expected: memoryview) -> None:
        """Read from the disk at an offset, and raise InstallError unless it has the expected bytes."""
        count = os.preadv(self._descriptor, [self._scratch.view[: len(expected)]], at)
        if count != len(expected) or not self._scratch.starts_with(expected):
            raise InstallError(
                f"the disk {self.disk.serial} does not return what was written near byte {at}; replace it"
            )

"""Blobs: large objects, a file each, with a checksum for every chunk.

Problem: an object of gigabytes must be taken in while it arrives, be durable before the log names it, be readable from any
byte without reading the rest, and never show a wrong byte.

Idea: the data stands from the file's first byte, so ranges are plain preads; behind it a table with the xxh3_64 of each
256 KiB chunk, then a footer. The log record that names the blob holds the checksum of table and footer, so every
byte is covered. A reader reads whole chunks and verifies them before it returns a byte of them.

    data | xxh3_64 of each chunk, 8 bytes each | magic 8, chunk size 4, reserved 4, size 8, blob id 16, table checksum 8

A file is written in incoming/, renamed to blobs/<2 hex>/<id>, and synced with its directory, all before the log names it.
Files that the log does not name are removed after the opening of a device. A small object never becomes a file:
while all fits the log, it stays in memory.

Data is collected in a buffer and written with O_DIRECT, which takes a quarter of the processor time that filling the page
cache does. Only the file's last partial page goes through the cache (docs/decisions/uploads-bypass-the-page-cache.md).

Rejected: a checksum tree (a range of one chunk then still takes the path of the tree; the table of 5 GiB is 160 KiB),
checksums between the chunks (ranges then cross them).
"""

from __future__ import annotations

import contextlib
import errno
from collections.abc import Callable
from struct import Struct
from typing import NamedTuple, NoReturn, Protocol

from xxhash import xxh3_64_intdigest

from storage_node.device.files.buffers import BufferPool
from storage_node.device.files.disk import DIRECT_ALIGNMENT_BYTES, READ, WRITE_NEW, Disk, write_all
from storage_node.device.files.log import PlaceGone
from storage_node.errors import CorruptData, DeviceFull
from storage_node.wire.operations import ObjectEntry

CHUNK_BYTES = 256 * 1024
READ_BYTES_MAX = 1024 * 1024
"""Most bytes that one ObjectReader.read gives."""
BLOB_ID_BYTES = 16
BLOB_BYTES_MAX = 1 << 43
MAGIC = b"RINGBLB\x01"
FOOTER = Struct("<8sIIQ16s")
FOOTER_BYTES = FOOTER.size + 8
FALLOCATE_FIRST_BYTES = 1024 * 1024
"""Reserved at first; the file doubles, up to steps of the setting `fallocate_bytes`."""
WRITEBACK_BYTES = 8 * 1024 * 1024
"""Without direct I/O, the kernel is asked to begin writing whenever this much more has come."""
_NO_BUFFER = memoryview(b"")


def blob_path(root: str, blob_id: bytes) -> str:
    """Return the path of a blob, below the device's blobs directory."""
    name = blob_id.hex()
    return f"{root}/{name[:2]}/{name}"


def chunk_count(size: int) -> int:
    """Chunks of an object of `size` bytes."""
    return -(-size // CHUNK_BYTES)


class ObjectReader(Protocol):
    """One version of one object, open for reading. Stays readable while it is open, even when overwritten."""

    entry: ObjectEntry

    def read(self, start: int, stop: int) -> bytes | memoryview:
        """Bytes start <= i < stop (at most READ_BYTES_MAX of them, all inside the object), verified.

        Cheapest where start is a multiple of CHUNK_BYTES. Raises CorruptData. May block on the disk.
        """
        ...

    def try_read(self, start: int, stop: int) -> bytes | memoryview | None:
        """The same from the page cache alone; None: it would block, call read() in a thread."""
        ...

    def close(self) -> None:
        """Closing twice is harmless."""
        ...


class InlineReader:
    """An object that was a log record: its data is already here, and verified."""

    __slots__ = ("_data", "entry")

    def __init__(self, entry: ObjectEntry, data: bytes | memoryview) -> None:
        self.entry = entry
        self._data = data

    def read(self, start: int, stop: int) -> bytes | memoryview:
        """See ObjectReader."""
        _check_range(start, stop, len(self._data))
        return self._data if stop - start == len(self._data) else memoryview(self._data)[start:stop]

    def try_read(self, start: int, stop: int) -> bytes | memoryview | None:
        """See ObjectReader."""
        return self.read(start, stop)

    def close(self) -> None:
        """See ObjectReader."""


class BlobReader:
    """An object that is a file."""

    def __init__(
        self,
        disk: Disk,
        path: str,
        blob_id: bytes,
        checksum: int,
        entry: ObjectEntry,
        on_rot: Callable[[OSError | None], None] = lambda _: None,
        *,
        direct: bool = False,
    ) -> None:
        """Open and verify the table; `on_rot` hears of bytes that turn out wrong later (and of the error, if they can't
        be read), in the thread that reads. `direct` reads past the page cache.

        Raises PlaceGone (no such file), CorruptData, OSError.
        """
        self.entry = entry
        self._on_rot = on_rot
        self._disk = disk
        self._direct = direct
        self._size = entry.size_bytes
        self._fd = -1
        try:
            self._fd = disk.open(path, READ)
        except FileNotFoundError:
            raise PlaceGone(path) from None
        try:
            self._table = self._read_table(blob_id, checksum)
        except BaseException:
            self.close()
            raise

    def _read_table(self, blob_id: bytes, checksum: int) -> memoryview:
        table_bytes = 8 * chunk_count(self._size)
        tail = self._disk.pread(self._fd, table_bytes + FOOTER_BYTES, self._size)
        if len(tail) != table_bytes + FOOTER_BYTES or self._disk.size(self._fd) != self._size + len(tail):
            raise CorruptData(
                f"blob {blob_id.hex()}: the file's length does not match its {self._size} bytes and table"
            )
        if xxh3_64_intdigest(tail[:-8]) != checksum or int.from_bytes(tail[-8:], "little") != checksum:
            raise CorruptData(f"blob {blob_id.hex()}: the table's checksum is wrong")
        magic, chunk_bytes, _, size, stated = FOOTER.unpack_from(tail, table_bytes)
        if (magic, chunk_bytes, size, stated) != (MAGIC, CHUNK_BYTES, self._size, blob_id):
            raise CorruptData(f"blob {blob_id.hex()}: the footer is another blob's")
        return memoryview(tail[:table_bytes]).cast("Q")

    def _window(self, start: int, stop: int) -> tuple[int, int]:
        _check_range(start, stop, self._size)
        low = start - start % CHUNK_BYTES
        return low, min(self._size, -(-stop // CHUNK_BYTES) * CHUNK_BYTES)

    def _verify(self, data: bytes | bytearray | memoryview, low: int, start: int, stop: int) -> bytes | memoryview:
        view = memoryview(data)
        first = low // CHUNK_BYTES
        for at in range(0, len(data), CHUNK_BYTES):
            chunk = first + at // CHUNK_BYTES
            if xxh3_64_intdigest(view[at : at + CHUNK_BYTES]) != self._table[chunk]:
                self._on_rot(None)
                raise CorruptData(f"chunk {chunk} of a blob of {self._size} bytes has a wrong checksum")
        if start == low and stop - low == len(data):
            return data if isinstance(data, bytes) else view
        return view[start - low : stop - low]

    def read(self, start: int, stop: int) -> bytes | memoryview:
        """See ObjectReader."""
        low, high = self._window(start, stop)
        try:
            data = (self._disk.pread_direct if self._direct else self._disk.pread)(self._fd, high - low, low)
        except OSError as error:
            self._on_rot(error)
            raise CorruptData(f"bytes {low}..{high} of a blob can't be read: {error}") from error
        if len(data) != high - low:
            self._on_rot(None)
            raise CorruptData(f"bytes {low}..{high} of a blob: the file ends at {low + len(data)}")
        return self._verify(data, low, start, stop)

    def try_read(self, start: int, stop: int) -> bytes | memoryview | None:
        """See ObjectReader."""
        low, high = self._window(start, stop)
        if self._direct:
            return None
        buffer = bytearray(high - low)
        if self._disk.pread_cached(self._fd, buffer, low) != len(buffer):
            return None
        return self._verify(buffer, low, start, stop)

    def close(self) -> None:
        """See ObjectReader."""
        if self._fd >= 0:
            self._disk.close(self._fd)
            self._fd = -1


def _check_range(start: int, stop: int, size: int) -> None:
    if not (0 <= start <= stop <= size and stop - start <= READ_BYTES_MAX):
        raise ValueError(f"bytes {start}..{stop} of an object of {size}: outside it, or more than {READ_BYTES_MAX}")


class BlobWriter:
    """An object's data on its way in, of a length that need not be known.

    Not thread-safe, but may move between threads between calls: `write` and `finish` may wait for the disk.
    """

    def __init__(
        self,
        disk: Disk,
        incoming: str,
        blobs: str,
        blob_id: bytes,
        inline_bytes_max: int,
        fallocate_bytes: int,
        make_room: Callable[[int, int], None],
        on_failure: Callable[[OSError, int], NoReturn],
        *,
        buffers: BufferPool | None = None,
        direct: bool = True,
    ) -> None:
        """`make_room(bytes, held_bytes)` raises DeviceFull or DeviceFenced when the device must not grow by that.

        Both it and `on_failure` are told how many bytes of the disk are held already. `buffers` must have room for
        `inline_bytes_max`. `direct`: bypass the page cache where the file system can.
        """
        self.size_bytes = 0
        self.blob_id = blob_id
        self.table_checksum = 0
        self._disk = disk
        self._incoming = incoming
        self._blobs = blobs
        self._inline_bytes_max = inline_bytes_max
        self._fallocate_bytes = fallocate_bytes
        self._check_room = make_room
        self._on_failure = on_failure
        self._direct = direct
        self._buffers = buffers or BufferPool(inline_bytes_max)
        self._buffer = self._buffers.take()
        self._space: memoryview | None = None
        self._buffered = 0
        self._written = 0
        self._data = b""
        self._fd = -1
        self._path = ""
        self._reserved = 0
        self._flushed = 0
        self._table: list[bytes] = []
        self._state = "open"

    @property
    def in_memory(self) -> bool:
        """Whether all of it fits the log. Then finish() does no I/O and needs no thread."""
        return not self._path

    @property
    def finished(self) -> bool:
        """finish() has returned, and nothing has used the writer up yet."""
        return self._state == "finished"

    def fits(self, length: int) -> bool:
        """Whether the buffer has room for so many bytes: write() then at most creates the file and reserves room."""
        return self._buffered + length <= len(self._buffer)

    def space(self, length: int) -> memoryview | None:
        """Return a view for the next bytes, if they fit the buffer. Fill it and write this very view: it is not copied."""
        self._space = self._buffer[self._buffered : self._buffered + length] if self.fits(length) else None
        return self._space

    def try_write(self, data: bytes | bytearray | memoryview) -> bool:
        """Take the next bytes if that needs no system call. False: none were taken, call write()."""
        size_bytes, end = self.size_bytes + len(data), self._buffered + len(data)
        if end > len(self._buffer) or size_bytes > (self._reserved or self._inline_bytes_max) or self._state != "open":
            return False
        if data is not self._space:
            self._buffer[self._buffered : end] = data
        self._space = None
        self.size_bytes = size_bytes
        self._buffered = end
        return True

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Take the next bytes. Raises DeviceFull, DeviceFenced; the writer can then only be aborted."""
        if self._state != "open":
            raise ValueError(f"write to a {self._state} BlobWriter")
        if self.size_bytes + len(data) > BLOB_BYTES_MAX:
            raise DeviceFull(f"an object of more than {BLOB_BYTES_MAX} bytes")
        rest = data if isinstance(data, memoryview) else memoryview(data)
        try:
            self._reserve(self.size_bytes + len(rest))
            while not self.try_write(rest):
                room = len(self._buffer) - self._buffered
                self.try_write(rest[:room])
                rest = rest[room:]
                self._flush()
        except OSError as error:
            self._on_failure(error, self._reserved)

    def _flush(self) -> memoryview:
        """Checksum the buffer and write its whole pages. Returns the rest, which only the last buffer has."""
        data = self._buffer[: self._buffered]
        for at in range(0, len(data), CHUNK_BYTES):
            self._table.append(xxh3_64_intdigest(data[at : at + CHUNK_BYTES]).to_bytes(8, "little"))
        aligned = len(data) - len(data) % DIRECT_ALIGNMENT_BYTES
        if aligned:
            self._write_pages(data[:aligned])
        self._written += aligned
        self._buffered = 0
        return data[aligned:]

    def _reserve(self, end: int) -> None:
        """See that there is a file with room up to `end`, unless that fits the log."""
        if end <= (self._reserved or self._inline_bytes_max):
            return
        if not self._path:
            self._check_room(self._inline_bytes_max, 0)
            path = f"{self._incoming}/{self.blob_id.hex()}"
            self._fd = self._disk.open(path, WRITE_NEW)
            self._path = path
        # A small file is not given what it would have to give back: that costs as much as writing half of it.
        step = max(min(self._fallocate_bytes, max(self._reserved, FALLOCATE_FIRST_BYTES)), end - self._reserved)
        self._check_room(step, self._reserved)
        self._disk.fallocate(self._fd, self._reserved, step)
        self._reserved += step

    def _write_pages(self, data: memoryview) -> None:
        if self._direct:
            try:
                if not self._written:
                    self._disk.set_direct(self._fd, True)
                write_all(self._disk, self._fd, [data], self._written)
                return
            except OSError as error:
                # No direct I/O here, or the unaligned rest of a short write: neither is a fault of the disk.
                if error.errno != errno.EINVAL:
                    raise
            self._end_direct()
        write_all(self._disk, self._fd, [data], self._written)
        end = self._written + len(data)
        if end - self._flushed >= WRITEBACK_BYTES:
            self._disk.start_writeback(self._fd, self._flushed, end - self._flushed)
            self._flushed = end

    def _end_direct(self) -> None:
        if self._direct:
            self._direct = False
            self._disk.set_direct(self._fd, False)

    def finish(self) -> None:
        """Put what was written on stable storage, under its final name. Blocks on fdatasync: run it in a thread.

        After it the writer goes into a PutBlob, or `abort`. Small totals stay in memory: `finish` is then quick.
        Raises DeviceFull, DeviceFenced.
        """
        if self._state != "open":
            raise ValueError(f"finish of a {self._state} BlobWriter")
        if self.in_memory:
            self._data = bytes(self._buffer[: self._buffered])
        else:
            try:
                self._finish_file()
            except OSError as error:
                self._on_failure(error, self._reserved)
        self._release_buffer()
        self._state = "finished"

    def _finish_file(self) -> None:
        disk = self._disk
        rest = self._flush()
        tail = b"".join(self._table) + FOOTER.pack(MAGIC, CHUNK_BYTES, 0, self.size_bytes, self.blob_id)
        self.table_checksum = xxh3_64_intdigest(tail)
        tail += self.table_checksum.to_bytes(8, "little")
        self._end_direct()
        write_all(disk, self._fd, [rest, tail], self._written)
        if self._reserved > self.size_bytes + len(tail):
            disk.ftruncate(self._fd, self.size_bytes + len(tail))
        target = blob_path(self._blobs, self.blob_id)
        disk.rename(self._path, target)  # first, so that both syncs share one commit of the file system's journal
        self._path = target
        disk.fdatasync(self._fd)
        disk.sync_directory(target.rpartition("/")[0])
        fd, self._fd = self._fd, -1
        disk.close(fd)

    def _release_buffer(self) -> None:
        buffer = self._buffer
        self._buffer = _NO_BUFFER
        self._space = None
        if buffer is not _NO_BUFFER:
            self._buffers.give_back(buffer)

    def take_data(self) -> bytes:
        """The whole data of a finished writer that is in memory."""
        assert self._state == "finished"
        assert not self._path
        return self._data

    def used(self) -> None:
        """The log names the blob now (or holds the data): nothing is left to abort."""
        self._state = "used"
        self._data = b""

    def abort(self) -> None:
        """Throw it away; does nothing after a PutBlob has taken it. Idempotent."""
        if self._state in ("used", "aborted"):
            return
        self._state = "aborted"
        self._data = b""
        self._release_buffer()
        if self._fd >= 0:
            self._disk.close(self._fd)
            self._fd = -1
        if self._path:
            # What can't be removed now is removed at the next opening, or reported by check().
            with contextlib.suppress(OSError):
                self._disk.unlink(self._path)


class PutBlob(NamedTuple):
    """Store an object whose data is a finished BlobWriter. -> Written; the writer is used up whatever the answer is."""

    hash: bytes
    key: bytes
    timestamp: int
    meta: bytes
    writer: BlobWriter
    manifest: bool = False
    lock: int | None = None
    meta_timestamp: int = 0

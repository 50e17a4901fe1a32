"""Reading a file front to back without copying it, and the form in which its disks' data comes out.

Problem: an upload cannot seek, and every copy of its bytes costs as much as writing them.

Idea: a reader hands out views of the chunks as they arrived. A format yields batches: functions that do the expensive part,
such as inflating, so that threads can run them in any order.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Final, TypeAlias

from scheduler.server_import.machine import BadFile, damaged
from scheduler.zstd import zstd

CHUNK_BYTES: Final = 1 << 20
GZIP: Final = b"\x1f\x8b"
ZSTD: Final = (b"\x28\xb5\x2f\xfd", b"\x50\x2a\x4d\x18")
"""The second is the skippable frame with which pzstd begins."""

Piece: TypeAlias = bytes | memoryview


@dataclass(slots=True)
class Extent:
    """Consecutive bytes of the disk with that key."""

    key: str
    offset: int
    size_bytes: int
    pieces: list[Piece]


Batch: TypeAlias = Callable[[], list[Extent]]
"""Returns a few MiB. Raises BadFile."""


def extend(extents: list[Extent], key: str, offset: int, pieces: list[Piece]) -> None:
    """Add data to the last extent if it follows that, else as a new one."""
    if not extents or (extents[-1].key, extents[-1].offset + extents[-1].size_bytes) != (key, offset):
        extents.append(Extent(key, offset, 0, []))
    extents[-1].size_bytes += sum(map(len, pieces))
    extents[-1].pieces += pieces


class CutShort(BadFile):
    """The caller's: the file ends before its content does."""

    def __init__(self, name: str) -> None:
        super().__init__(f"{name} is cut short; copy or export it again")


class Reader:
    """`name` is what errors call the file. Methods that take a size raise CutShort, except `peek` and `read`."""

    def __init__(self, chunks: Iterable[Piece], name: str) -> None:
        self.name = name
        self.position = 0
        self._chunks = filter(len, chunks)
        self._held = memoryview(b"")

    def read(self, bytes_max: int) -> memoryview:
        """What is at hand; empty at the end."""
        held = self._held or memoryview(next(self._chunks, b""))
        piece, self._held = held[:bytes_max], held[bytes_max:]
        self.position += len(piece)
        return piece

    def peek(self, size_bytes: int) -> bytes:
        """The next bytes, which stay unread; fewer at the end."""
        while len(self._held) < size_bytes and (chunk := next(self._chunks, b"")):
            self._held = memoryview(b"".join((self._held, chunk)) if self._held else chunk)
        return bytes(self._held[:size_bytes])

    def pieces(self, size_bytes: int) -> Iterator[Piece]:
        """Exactly that many bytes, as they arrive."""
        while size_bytes > 0:
            if not (piece := self.read(size_bytes)):
                raise CutShort(self.name)
            size_bytes -= len(piece)
            yield piece

    def take(self, size_bytes: int) -> Piece:
        """Exactly that many bytes, in one piece."""
        return self.read(size_bytes) if len(self._held) >= size_bytes else b"".join(self.pieces(size_bytes))

    def skip_to(self, position: int) -> None:
        """Raises BadFile if that lies behind."""
        if position < self.position:
            raise damaged(f"parts of {self.name} overlap")
        for _ in self.pieces(position - self.position):
            pass

    def put_back(self, data: bytes) -> None:
        """Make the bytes that were read last unread."""
        self._held = memoryview(data + self._held)
        self.position -= len(data)

    def drain(self) -> None:
        """Read to the end, where checksums are verified."""
        while self.read(CHUNK_BYTES):
            pass


def uncompressed(file: Reader) -> Reader:
    """The content of a gzip or Zstandard file; any other file as it is."""
    magic = file.peek(4)
    if not magic.startswith((GZIP, *ZSTD)):
        return file
    return Reader(_decompress(file, _gunzip if magic.startswith(GZIP) else _unzstd), file.name)


def _decompress(file: Reader, method: Callable[[Reader], Iterator[bytes]]) -> Iterator[bytes]:
    try:
        while file.peek(1):  # parallel compressors write several frames
            yield from method(file)
    except (zlib.error, zstd.ZstdError) as error:
        raise damaged(f"{file.name} cannot be decompressed ({error})") from None


def _gunzip(file: Reader) -> Iterator[bytes]:
    frame = zlib.decompressobj(zlib.MAX_WBITS + 16)
    while not frame.eof:
        yield frame.decompress(frame.unconsumed_tail or next(file.pieces(CHUNK_BYTES // 8)), CHUNK_BYTES)
    file.put_back(frame.unused_data)


def _unzstd(file: Reader) -> Iterator[bytes]:
    frame = zstd.ZstdDecompressor()
    while not frame.eof:
        yield frame.decompress(next(file.pieces(CHUNK_BYTES // 4)) if frame.needs_input else b"", CHUNK_BYTES)
    file.put_back(frame.unused_data)

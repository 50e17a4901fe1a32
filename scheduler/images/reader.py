"""Reading a file front to back without copying it, and decompressing it.

Problem: an upload cannot seek, and every copy of its bytes costs as much as writing them.

Idea: a reader hands out views of the chunks as they arrived.

Rejected: the standard library's compressed files. That of gzip refuses a trailer, and those of xz and bzip2 take a damaged
frame for one.
"""

from __future__ import annotations

import bz2
import lzma
import zlib
from collections.abc import Iterable, Iterator
from typing import Final, TypeAlias

from scheduler.formats.zstd import zstd
from scheduler.images.formats import MAGICS, BadFile, damaged

CHUNK_BYTES: Final = 1 << 20
TRAILER_BYTES_MAX: Final = 1 << 20
"""After the last frame, such as OpenWrt's signature. More is probably a frame whose beginning is damaged."""
MAGIC_BYTES: Final = 6

Piece: TypeAlias = bytes | memoryview


class CutShort(BadFile):
    """The caller's: the file ends before its content does."""

    def __init__(self, name: str) -> None:
        super().__init__(f"{name} is cut short; copy or export it again")


class BadFrame(Exception):
    """The caller's: compressed data is damaged. The message is the decompressor's."""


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
        piece = held[:bytes_max]
        self._held = held[bytes_max:]
        self.position += len(piece)
        return piece

    def peek(self, size_bytes: int) -> bytes:
        """The next bytes, which stay unread; fewer at the end."""
        while len(self._held) < size_bytes and (chunk := next(self._chunks, b"")):
            self._held = memoryview(b"".join((self._held, chunk)) if self._held else chunk)
        return bytes(self._held[:size_bytes])

    def pieces(self, size_bytes: int) -> Iterator[Piece]:
        """Yield exactly that many bytes, as they arrive. Raises CutShort."""
        while size_bytes > 0:
            if not (piece := self.read(size_bytes)):
                raise CutShort(self.name)
            size_bytes -= len(piece)
            yield piece

    def take(self, size_bytes: int) -> Piece:
        """Read exactly that many bytes, in one piece. Raises CutShort."""
        return self.read(size_bytes) if len(self._held) >= size_bytes else b"".join(self.pieces(size_bytes))

    def skip_to(self, position: int) -> None:
        """Read and drop all bytes before `position`. Raises BadFile if the reader is already past it."""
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


def decompress(file: Reader, compression: str, window_log_max: int) -> Iterator[bytes]:
    """The content of all frames, for parallel compressors write several. Raises BadFrame, CutShort, BadFile.

    Zeros between frames are padding. A trailer stays unread.
    """
    magics = MAGICS[compression]
    while (start := file.peek(MAGIC_BYTES)).startswith(magics):
        yield from _gunzip(file) if compression == "gzip" else _expand(file, compression, window_log_max)
        while file.peek(1) == b"\0":
            file.put_back(bytes(file.read(CHUNK_BYTES)).lstrip(b"\0"))
    if start and any(magic.startswith(start) for magic in magics):
        raise CutShort(file.name)
    if len(file.peek(TRAILER_BYTES_MAX + 1)) > TRAILER_BYTES_MAX:
        raise BadFrame(f"more than {TRAILER_BYTES_MAX >> 20} MiB of other data follows at byte {file.position:,}")


def _gunzip(file: Reader) -> Iterator[bytes]:
    frame = zlib.decompressobj(zlib.MAX_WBITS + 16)
    while not frame.eof:
        try:
            yield frame.decompress(frame.unconsumed_tail or next(file.pieces(CHUNK_BYTES // 8)), CHUNK_BYTES)
        except zlib.error as error:
            raise BadFrame(error) from None
    file.put_back(frame.unused_data)


def _expand(file: Reader, compression: str, window_log_max: int) -> Iterator[bytes]:
    frame: zstd.ZstdDecompressor | bz2.BZ2Decompressor | lzma.LZMADecompressor
    if compression == "zstd":
        frame = zstd.ZstdDecompressor(options={zstd.DecompressionParameter.window_log_max: window_log_max})
    else:
        frame = bz2.BZ2Decompressor() if compression == "bzip2" else lzma.LZMADecompressor()
    while not frame.eof:
        given = next(file.pieces(CHUNK_BYTES // 4)) if frame.needs_input else b""
        try:
            yield frame.decompress(given, CHUNK_BYTES)
        except (OSError, lzma.LZMAError, zstd.ZstdError) as error:
            if _needs_more_memory(error):
                raise BadFile(f"{file.name} takes too much memory to decompress here; decompress it first") from None
            raise BadFrame(error) from None
    file.put_back(frame.unused_data)


def _needs_more_memory(error: Exception) -> bool:
    """Return whether a decompressor has refused a frame for the memory that it needs. It says so only in words."""
    return "memory" in str(error)

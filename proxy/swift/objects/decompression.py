"""A compressed body, expanded a bounded piece at a time.

Problem: a kilobyte of bzip2 can hold gigabytes, and expanding one of its blocks takes tens of milliseconds.

Idea: each step gives `STEP_BYTES` at most. A step of gzip takes about a millisecond, and other tasks run between steps;
those of bzip2 run in threads, of which archives get only a few.

Invariants: memory does not depend on the body. Streams that follow each other, as pbzip2 and bgzip write them, count as one.
"""

from __future__ import annotations

import bz2
import zlib
from typing import Final

import trio

from proxy.http.multipart import Pieces

STEP_BYTES: Final = 256 * 1024
_INPUT_BYTES: Final = 64 * 1024
"""Given to the decompressor at once: it copies what it leaves unused."""
_STREAM_BYTES_MIN: Final = 4096
_SHORT_STREAM_COUNT_MAX: Final = 1000
"""Beginning a stream costs time, so beyond this many they must have `_STREAM_BYTES_MIN` on average."""
_THREADS_MAX: Final = 2
_THREADS: Final[trio.lowlevel.RunVar[trio.CapacityLimiter]] = trio.lowlevel.RunVar("bzip2 threads")
_MAGIC: Final = {"gzip": b"\x1f\x8b", "bzip2": b"BZh"}


class BadArchive(Exception):
    """An archive that is damaged, or beyond a limit. The client's fault; the message is for it."""


class Expanded:
    """The bytes that a body in the `compression` gzip or bzip2 stands for."""

    def __init__(self, body: Pieces, compression: str) -> None:
        self._body = body
        self._compression = compression
        self._input = bytearray()
        self._stream: bz2.BZ2Decompressor | zlib._Decompress | None = None
        self._stream_count = self._expanded_bytes = 0
        self._hungry = False
        """The stream gives nothing more without input."""

    async def read(self) -> bytes:
        """The next piece; b"" where the body ends, or goes on with something else. Raises BadArchive."""
        while self._stream is not None or await self._begin():
            if self._hungry and not await self._fill(1):
                break
            try:
                piece = await self._step()
            except (OSError, zlib.error):
                raise BadArchive("invalid compressed data") from None
            if piece:
                self._expanded_bytes += len(piece)
                return piece
        return b""

    async def _begin(self) -> bool:
        """Whether another stream follows."""
        magic = _MAGIC[self._compression]
        await self._fill(len(magic))
        if not self._input.startswith(magic):
            if self._stream_count:
                return False
            if self._compression == "gzip":
                raise BadArchive("not a gzip file")
            raise BadArchive("invalid compressed data" if self._input else "empty file")
        self._stream = zlib.decompressobj(16 + zlib.MAX_WBITS) if self._compression == "gzip" else bz2.BZ2Decompressor()
        self._hungry = True
        self._stream_count += 1
        if self._stream_count > _SHORT_STREAM_COUNT_MAX + self._expanded_bytes // _STREAM_BYTES_MIN:
            raise BadArchive(f"too many short {self._compression} streams")
        return True

    async def _step(self) -> bytes:
        stream = self._stream
        assert stream is not None
        given = self._input[:_INPUT_BYTES] if self._hungry or self._compression == "gzip" else b""
        del self._input[: len(given)]
        if isinstance(stream, bz2.BZ2Decompressor):
            piece = await trio.to_thread.run_sync(stream.decompress, given, STEP_BYTES, limiter=_threads())
            self._hungry = stream.needs_input
            left = b""
        else:
            await trio.lowlevel.checkpoint()
            piece = stream.decompress(given, STEP_BYTES)
            self._hungry = len(piece) < STEP_BYTES
            left = stream.unconsumed_tail
        if stream.eof:
            self._stream = None
            left = stream.unused_data
        self._input[:0] = left
        return piece

    async def _fill(self, size_bytes: int) -> bool:
        while len(self._input) < size_bytes and (piece := await self._body.read()):
            self._input += piece
        return len(self._input) >= size_bytes


def _threads() -> trio.CapacityLimiter:
    try:
        return _THREADS.get()
    except LookupError:
        _THREADS.set(trio.CapacityLimiter(_THREADS_MAX))
        return _THREADS.get()

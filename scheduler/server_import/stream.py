"""The form in which the data of an export's disks comes out.

A format yields batches: functions that do the expensive part, such as inflating, so that threads can run them in any order.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final, TypeAlias

from scheduler.images.formats import MAGICS, compression_of
from scheduler.images.reader import MAGIC_BYTES, BadFrame, Piece, Reader, decompress
from scheduler.server_import.machine import damaged

_WINDOW_LOG_MAX: Final = 29
"""An import's process has 1 GiB of memory, and zstd holds its window there."""
_ZSTD_CHECKSUM_FLAG: Final = 4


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


def has_checksum(file: Reader) -> bool:
    """Tell whether the file is compressed with a checksum of its content. For Zstandard that is optional (RFC 8878)."""
    start = file.peek(MAGIC_BYTES)
    if start.startswith(MAGICS["zstd"][0]):
        return any(flags & _ZSTD_CHECKSUM_FLAG for flags in start[4:5])
    return compression_of(start) == "gzip"


def uncompressed(file: Reader) -> Reader:
    """The content of a gzip or Zstandard file; any other file as it is."""
    compression = compression_of(file.peek(MAGIC_BYTES))
    return Reader(_content(file, compression), file.name) if compression in ("gzip", "zstd") else file


def _content(file: Reader, compression: str) -> Iterator[bytes]:
    try:
        yield from decompress(file, compression, _WINDOW_LOG_MAX)
    except BadFrame as error:
        raise damaged(f"{file.name} cannot be decompressed ({error})") from None

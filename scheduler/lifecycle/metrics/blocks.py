"""The stored form of points: one object for all series in a window of time. Pure.

Problem: an object for each series means thousands of writes a minute. But one server's graph must not read all others.

Idea: a block is split into pages by the first byte of the keys. One series takes two range reads: the header, then a page.

    header   magic, version, number of pages; the end of each page, counted from the header's end; checksum
    page     points, transposed so that equal bytes lie together, compressed with zstd; checksum

Numbers are little-endian, and checksums are XXH3-64.
"""

from __future__ import annotations

import struct
from itertools import accumulate, pairwise
from typing import Final

import numpy as np
from xxhash import xxh3_64_digest

from scheduler.errors import SchedulerError
from scheduler.formats.zstd import zstd
from scheduler.lifecycle.metrics.points import POINT, Points

MAGIC: Final = b"RSMETRIC"
VERSION: Final = 1
PAGE_POINTS: Final = 512
"""About 10 KiB when compressed. Pages grow once a block has PAGES_MAX of them."""
PAGES_MAX: Final = 256
_START: Final = struct.Struct("<8sHH")
_CHECKSUM_BYTES: Final = 8
HEADER_BYTES_MAX: Final = _START.size + 4 * PAGES_MAX + _CHECKSUM_BYTES


class UnreadableBlock(SchedulerError):
    """The object is damaged, or a later release wrote it. Leave it as it is."""


def pack(points: Points) -> bytes:
    """The block for a `union`."""
    count = min(len(points) // PAGE_POINTS + 1, PAGES_MAX)
    rows = points.view(np.uint8).reshape(-1, POINT.itemsize)
    borders = np.searchsorted(rows[:, 0].astype(int) * count // PAGES_MAX, range(1, count))
    pages = [_with_checksum(zstd.compress(each.T.tobytes())) for each in np.split(rows, borders)]
    header = _START.pack(MAGIC, VERSION, count) + struct.pack(f"<{count}I", *accumulate(map(len, pages)))
    return b"".join([_with_checksum(header), *pages])


def unpack(block: bytes) -> Points:
    """Check and decode a whole block. Raises UnreadableBlock, as the functions below do."""
    return np.concatenate([unpack_page(block[start:stop]) for start, stop in _page_ranges(block)])


def page_range(header: bytes, key: bytes) -> tuple[int, int]:
    """Return where the page with this series starts and stops, from the block's first HEADER_BYTES_MAX bytes."""
    ranges = _page_ranges(header)
    return ranges[key[0] * len(ranges) // PAGES_MAX]


def unpack_page(page: bytes) -> Points:
    columns = np.frombuffer(zstd.decompress(_checked(page)), np.uint8).reshape(POINT.itemsize, -1)
    return np.frombuffer(columns.T.tobytes(), POINT)


def _page_ranges(header: bytes) -> list[tuple[int, int]]:
    if len(header) < _START.size or not header.startswith(MAGIC):
        raise UnreadableBlock("it is not a block of metrics")
    _, version, count = _START.unpack_from(header)
    if version != VERSION:
        raise UnreadableBlock(f"it has version {version}, and this release reads version {VERSION}")
    size = _START.size + 4 * count + _CHECKSUM_BYTES
    ends = struct.unpack_from(f"<{count}I", _checked(header[:size]), _START.size)
    return list(pairwise(size + end for end in (0, *ends)))


def _with_checksum(data: bytes) -> bytes:
    return data + xxh3_64_digest(data)


def _checked(stored: bytes) -> bytes:
    data = stored[:-_CHECKSUM_BYTES]
    if xxh3_64_digest(data) != stored[-_CHECKSUM_BYTES:]:
        raise UnreadableBlock("its checksum is wrong")
    return data

"""Ranges of bytes, each as its start and its end. Pure."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from typing import TypeAlias

Span: TypeAlias = tuple[int, int]
Buffer: TypeAlias = bytes | bytearray | memoryview


class Spans:
    """A set of byte offsets, kept as sorted ranges."""

    def __init__(self) -> None:
        self._edges: list[int] = []
        """Start, end, start, end: ascending."""

    def __iter__(self) -> Iterator[Span]:
        return zip(self._edges[::2], self._edges[1::2], strict=True)

    def add(self, start: int, end: int) -> None:
        """Add a range to the set. Touching ranges become one."""
        if start >= end:
            return
        low = bisect_left(self._edges, start)
        high = bisect_right(self._edges, end)
        # An even index lies outside all ranges.
        edges = []
        if low % 2 == 0:
            edges.append(start)
        if high % 2 == 0:
            edges.append(end)
        self._edges[low:high] = edges

    def gaps(self, start: int, end: int) -> list[Span]:
        """Return the parts of a range that are not in the set."""
        if start >= end:
            return []
        low = bisect_right(self._edges, start)
        high = bisect_left(self._edges, end)
        edges = self._edges[low:high]
        if low % 2 == 0:
            edges.insert(0, start)
        if high % 2 == 0:
            edges.append(end)
        return list(zip(edges[::2], edges[1::2], strict=True))

    def gaps_in(self, spans: Iterable[Span]) -> list[Span]:
        """Return the parts of these ranges that are not in the set."""
        found: list[Span] = []
        for start, end in spans:
            found += self.gaps(start, end)
        return found


def overlaps(spans: Iterable[Span], start: int, end: int) -> list[Span]:
    """Return the parts of these ranges that lie between `start` and `end`."""
    cut = [(max(low, start), min(high, end)) for low, high in spans]
    return [(low, high) for low, high in cut if low < high]


def data_runs(data: bytes, start: int, end: int, grain_bytes: int) -> list[tuple[int, int, bool]]:
    """Split `data[start:end]` into runs of grains with only zeros, and of other grains.

    Return each run's start and end, and whether it has anything but zeros.
    """
    zeros = bytes(grain_bytes)
    runs: list[tuple[int, int, bool]] = []
    while start < end:
        stop = min(start - start % grain_bytes + grain_bytes, end)
        has_data = not data.startswith(zeros[: stop - start], start)
        if runs and runs[-1][2] == has_data:
            runs[-1] = runs[-1][0], stop, has_data
        else:
            runs.append((start, stop, has_data))
        start = stop
    return runs


def bit_runs(bits: int) -> Iterator[Span]:
    """Yield each run of set bits, from the lowest, as the index of its first bit and of the one after its last."""
    while bits:
        lowest = bits & -bits
        carried = bits + lowest
        yield lowest.bit_length() - 1, (carried & -carried).bit_length() - 1
        bits &= carried

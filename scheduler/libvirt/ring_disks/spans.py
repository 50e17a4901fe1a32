"""Ranges of bytes, each as its start and its end. Pure."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from typing import TypeAlias

Span: TypeAlias = tuple[int, int]
Buffer: TypeAlias = bytes | bytearray | memoryview


class Spans:
    """A set of bytes."""

    def __init__(self) -> None:
        self._edges: list[int] = []
        """Start, end, start, end: ascending."""

    def __iter__(self) -> Iterator[Span]:
        return zip(self._edges[::2], self._edges[1::2], strict=True)

    def add(self, start: int, end: int) -> None:
        """Touching ranges become one."""
        if start < end:
            low, high = bisect_left(self._edges, start), bisect_right(self._edges, end)
            self._edges[low:high] = [start] * (low % 2 == 0) + [end] * (high % 2 == 0)

    def gaps(self, start: int, end: int) -> list[Span]:
        """The parts of a range that are not in the set."""
        low, high = bisect_right(self._edges, start), bisect_left(self._edges, end)
        edges = [start] * (low % 2 == 0) + self._edges[low:high] + [end] * (high % 2 == 0)
        return list(zip(edges[::2], edges[1::2], strict=True)) if start < end else []


def data_runs(data: bytes, start: int, end: int, grain_bytes: int) -> list[tuple[int, int, bool]]:
    """`data[start:end]` as runs, each with whether it has anything but zeros."""
    zeros = bytes(grain_bytes)
    runs: list[tuple[int, int, bool]] = []
    while start < end:
        stop = min(start - start % grain_bytes + grain_bytes, end)
        has_data = not data.startswith(zeros[: stop - start], start)
        runs.append((runs.pop()[0] if runs and runs[-1][2] == has_data else start, stop, has_data))
        start = stop
    return runs


def bit_runs(bits: int) -> Iterator[Span]:
    """The runs of set bits, from the lowest."""
    while bits:
        lowest = bits & -bits
        carried = bits + lowest
        yield lowest.bit_length() - 1, (carried & -carried).bit_length() - 1
        bits &= carried

"""The recent averages of many series at one resolution. Pure.

Problem: alarms read thousands of series without waiting, and a new controller loads a day of all of them.

Idea: fixed slots that are reused in a circle, as in RRDtool. All series share one array, so blocks are copied at once.

Invariants: the size depends only on the number of series. A slot without a sample is NaN.
"""

from __future__ import annotations

import math
from collections.abc import Sequence, Set
from typing import Final

import numpy as np

from scheduler.lifecycle.metrics.points import POINT, Points
from scheduler.lifecycle.metrics.retention import Tier

_GROWTH_ROWS: Final = 16
_SPARE_SLOTS: Final = 6
"""Beyond the retention: a graph's last step may be empty still, and one step has up to three slots."""


class Ring:
    def __init__(self, tier: Tier, width: int) -> None:
        self.step_s = tier.step_s
        self._count = tier.keep_s // tier.step_s + _SPARE_SLOTS
        self._width = width
        self._rows: dict[bytes, int] = {}
        self._free: list[int] = []
        self._values = np.empty((0, self._count, width), np.float32)
        self._newest = 0
        self._weights: dict[int, list[int]] = {}
        """By row: how many samples each value of the newest slot is the average of."""

    def __len__(self) -> int:
        return len(self._rows)

    def move_to(self, now_s: float) -> None:
        """Make that time's slot the newest, also if the clock went back. The other methods work from there."""
        slot = int(now_s // self.step_s)
        if slot != self._newest:
            low, high = sorted((self._newest, slot))
            self._values[:, np.arange(max(low, high - self._count) + 1, high + 1) % self._count] = np.nan
            self._newest = slot
            self._weights = {}

    def add(self, key: bytes, sample: Sequence[float | None]) -> None:
        row, place = self._row(key), self._newest % self._count
        means, weights = self._values[row, place].tolist(), self._weights.setdefault(row, [0] * self._width)
        for index, value in enumerate(sample):
            if value is not None:
                weight = weights[index]
                means[index] = (means[index] * weight + value) / (weight + 1) if weight else value
                weights[index] += 1
        self._values[row, place] = means

    def last(self, key: bytes, column: int, count: int) -> list[float]:
        """One value in the last slots, oldest first. The newest slot counts once it has a sample."""
        if (row := self._rows.get(key)) is None:
            return [math.nan] * count
        end, kept = self._newest + (row in self._weights), min(count, self._count - 1)
        values: list[float] = self._values[row, :, column][np.arange(end - kept, end) % self._count].tolist()
        return [math.nan] * (count - kept) + values

    def points(self, start_s: int, end_s: int, key: bytes | None = None) -> Points:
        """What it has of that time, for one series or all."""
        if key is None:
            keys = list(self._rows)
        else:
            keys = [key] if key in self._rows else []
        rows = np.array([self._rows[each] for each in keys], int)
        slots = np.arange(self._newest - self._count, self._newest) + 1
        slots = slots[(slots * self.step_s >= start_s) & (slots * self.step_s < end_s)]
        values = self._values[np.ix_(rows, slots % self._count)]
        series, times = np.nonzero(~np.isnan(values).all(axis=2))
        points = np.empty(len(series), POINT)
        points["key"], points["start_s"] = np.array(keys, POINT["key"])[series], slots[times] * self.step_s
        points["measured_s"], points["values"] = self.step_s, np.nan
        points["values"][:, : self._width] = values[series, times]
        return points

    def fill(self, points: Points, sample_s: float) -> None:
        """Fill gaps with stored points of the same resolution. The newest slot goes on from the more complete one."""
        ages = self._newest - points["start_s"] // self.step_s
        points = points[(ages >= 0) & (ages < self._count)]
        rows = np.array([self._row(key) for key in points["key"].tolist()], int)
        places = rows, points["start_s"] // self.step_s % self._count
        own = self._values[places]
        self._values[places] = np.where(np.isnan(own), points["values"][:, : self._width], own)
        for point in points[points["start_s"] // self.step_s == self._newest]:
            row, weight = self._rows[point["key"]], int(point["measured_s"] // sample_s)
            weights = self._weights.setdefault(row, [0] * self._width)
            for index, value in enumerate(point["values"][: self._width]):
                if weight > weights[index] and not math.isnan(value):
                    self._values[row, self._newest % self._count, index], weights[index] = value, weight

    def expire(self, in_use: Set[bytes]) -> None:
        """Free the rows of other series, if they have only gaps."""
        for key in self._rows.keys() - in_use:
            if np.isnan(self._values[self._rows[key]]).all():
                self._free.append(self._rows.pop(key))

    def _row(self, key: bytes) -> int:
        if key not in self._rows:
            if not self._free:
                size = len(self._values)
                more = np.full((max(_GROWTH_ROWS, size // 8), self._count, self._width), np.nan, np.float32)
                self._values = np.concatenate([self._values, more])
                self._free = list(range(size, len(self._values)))
            self._rows[key] = self._free.pop()
        return self._rows[key]

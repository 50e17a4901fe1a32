"""When the first disk will be full, from samples of the room that was left. Pure.

Problem: room also jumps when disks are added or removed. A line through all samples would take a new disk for a week of
deletions, and forecast nothing until that week has passed.

Idea: each sample names the layout that it was taken in. One slope is fitted by least squares, with a separate intercept
for each layout. The room of now, divided by that slope, is the time left.

Rejected: the growth of objects' sizes (it misses logs, indexes and other programs' files on the same disks).

Invariant: a change of layout alone never changes the rate.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from itertools import groupby
from statistics import fmean
from typing import Final

from ringstead_common.duration_text import forecast_duration

HOUR_S: Final = 3600
DAY_S: Final = 24 * HOUR_S
WINDOW_S: Final = 7 * DAY_S
"""A week, so that weekly backups and their deletion both count."""
OBSERVED_S_MIN: Final = 6 * HOUR_S
HORIZON_S: Final = 3650 * DAY_S
"""Slower growth than this is noise."""
SOON_S: Final = 30 * DAY_S
"""About the time that it takes to buy disks and move data onto them."""


@dataclass(frozen=True, slots=True)
class Sample:
    """The room that was left at one time."""

    time_s: float
    room_bytes: int
    layout: str
    """Equal for samples with the same ring and the same sizes of disks."""


@dataclass(frozen=True, slots=True)
class Forecast:
    """What happens if the disks keep filling as they did."""

    bytes_per_day: float
    """In bytes that clients write; negative while room is being freed."""
    full_in_s: float | None
    """None: not within ten years."""
    observed_s: float
    """How much time the samples cover."""

    @property
    def soon(self) -> bool:
        """Whether it is time to add disks."""
        return self.full_in_s is not None and self.full_in_s < SOON_S

    def __str__(self) -> str:
        if self.full_in_s is None:
            return "the disks are not filling up"
        if self.full_in_s == 0:
            return "the first disk is full"
        return f"the first disk will be full in about {forecast_duration(self.full_in_s)}"


def forecast(samples: Iterable[Sample], room_bytes: int, now_s: float) -> Forecast | None:
    """The forecast for a cluster that has `room_bytes` left; None if the last week's samples cover too little time."""
    recent = sorted((one for one in samples if -HOUR_S <= now_s - one.time_s <= WINDOW_S), key=lambda one: one.time_s)
    covariance = variance = observed_s = 0.0
    for _, group in groupby(recent, key=lambda one: one.layout):
        run = list(group)
        mean_s, mean_bytes = fmean(one.time_s for one in run), fmean(one.room_bytes for one in run)
        covariance += sum((one.time_s - mean_s) * (mean_bytes - one.room_bytes) for one in run)
        variance += sum((one.time_s - mean_s) ** 2 for one in run)
        observed_s += run[-1].time_s - run[0].time_s
    if observed_s < OBSERVED_S_MIN:
        return None
    bytes_per_s = covariance / variance
    if room_bytes == 0:
        return Forecast(bytes_per_s * DAY_S, 0.0, observed_s)
    fills = bytes_per_s * HORIZON_S > room_bytes
    return Forecast(bytes_per_s * DAY_S, room_bytes / bytes_per_s if fills else None, observed_s)


rough_duration = forecast_duration
"""Its name in earlier releases."""

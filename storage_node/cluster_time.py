"""What time it is in a cluster whose clocks may be wrong.

Problem: a machine's clock can be wrong by years. If it stamps writes, they lie in the future or look old. If it decides
what is old enough to delete, fresh data is deleted.

Idea: each process reads the wall clock of every machine that has devices (wire/clock_readings.py), and keeps each reading
as an offset from its own monotonic clock. A jump of its own wall clock therefore changes no reading. Two times follow:

- `now_us` is for stamps and dates. It is the machine's own clock while that agrees with the median of the machines, and the
  median otherwise. It is always known: without a majority, the last median runs on by the monotonic clock.
- `reached_us` is for deleting by age. The clocks of more than half of all machines have passed it. It is 0 while too few
  machines answer, so that nothing is old enough.

An even number of clocks has two middle values. The time then stays where it was, if that lies between them. So two machines
that agreed ignore a jump of either clock.

Rejected: setting the system clock (that is NTP's job, and needs root); an average (one clock pulls it without limit); the
newest timestamp seen (one clock decides it). See docs/decisions/a-majority-tells-the-time.md.

Invariant: while fewer than half of the clocks are wrong, `reached_us` is never later than every right clock.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection
from dataclasses import dataclass
from operator import attrgetter
from typing import Final, NamedTuple

from storage_node.timestamp import FUTURE_US, Clock, wall_clock_us

TOLERANCE_US: Final = 2_000_000
"""A clock that is this close to the cluster's time is used as it is. NTP keeps clocks a thousand times closer."""
FRESH_US: Final = 35_000_000
"""How long a reading counts: two rounds may be lost."""
ROUND_TRIP_US_MAX: Final = 2_000_000
"""A reading that took longer is too vague, and is dropped."""


def monotonic_clock_us() -> int:
    """Microseconds of a clock that nobody sets, and that runs on while the machine is suspended."""
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1000


class _Reading(NamedTuple):
    """One machine's wall clock, minus this process's monotonic clock."""

    offset_us: int
    """The best guess: the clock was read half-way through the round trip."""
    offset_us_min: int
    """Certain: the clock was read before the answer came."""
    taken_us: int
    """By the monotonic clock."""


_OFFSET_US_MIN: Callable[[_Reading], int] = attrgetter("offset_us_min")


@dataclass(frozen=True, slots=True)
class ClockReport:
    """What one process knows of the cluster's clocks."""

    offsets_s: dict[str, float]
    """How far each machine that answers is ahead of the cluster's time. Negative if it is behind."""
    machine_count: int
    """Machines that have devices, whether or not they answer."""


class LocalTime:
    """This process's own clock, trusted. It stands in where no clocks are compared: in tests and tools."""

    def __init__(self, wall_us: Callable[[], int] = wall_clock_us) -> None:
        self._wall_us = wall_us

    def now_us(self) -> int:
        """The best guess of the time, in microseconds since 1970."""
        return self._wall_us()

    def shared_us(self) -> int:
        """The time that all machines agree on as closely as possible, for doing things in step."""
        return self._wall_us()

    def reached_us(self) -> int:
        """The time by which data may be deleted, in microseconds since 1970. 0 if it is not known."""
        return self._wall_us()

    def agreed_us(self) -> int | None:
        """`now_us` if the clocks of a majority agree with it, else None."""
        return self._wall_us()

    def report(self) -> ClockReport:
        """The offsets of the machines' clocks."""
        return ClockReport({}, 0)


class MajorityTime(LocalTime):
    """The time of a majority of the machines. Any thread may ask it; one thread gives it readings."""

    def __init__(
        self, wall_us: Callable[[], int] = wall_clock_us, monotonic_us: Callable[[], int] = monotonic_clock_us
    ) -> None:
        super().__init__(wall_us)
        self.monotonic_us = monotonic_us
        self._machine_count = 0
        self._readings: dict[str, _Reading] = {}
        """Replaced on each change, so that other threads can walk it."""
        self._offset_us: int | None = None
        """The cluster's time minus the monotonic clock. None before the first readings."""
        self._had_majority = False

    def now_us(self) -> int:
        """This machine's clock if it agrees with the cluster's time, else the cluster's time."""
        own_us = self._wall_us()
        if self._offset_us is None:
            return own_us
        cluster_us = self.monotonic_us() + self._offset_us
        return own_us if -TOLERANCE_US <= own_us - cluster_us <= TOLERANCE_US else cluster_us

    def shared_us(self) -> int:
        """The cluster's time, even if this machine's clock is within the tolerance."""
        return self._wall_us() if self._offset_us is None else self.monotonic_us() + self._offset_us

    def reached_us(self) -> int:
        """The latest time that the clocks of more than half of the machines have passed. 0 if too few answer."""
        offsets_us, majority = sorted(map(_OFFSET_US_MIN, self._fresh().values())), self._majority
        return max(0, self.monotonic_us() + offsets_us[-majority]) if len(offsets_us) >= majority else 0

    def agreed_us(self) -> int | None:
        """`now_us` if the clocks of a majority agree with it, else None."""
        agreeing = sum(abs(offset_s) * 1e6 <= TOLERANCE_US for offset_s in self.report().offsets_s.values())
        return self.now_us() if agreeing >= self._majority else None

    def report(self) -> ClockReport:
        """The offsets of the machines that answer."""
        base_us = self._offset_us or 0
        offsets_s = {machine: (reading.offset_us - base_us) / 1e6 for machine, reading in self._fresh().items()}
        return ClockReport(offsets_s, self._machine_count)

    def own_offset_us(self) -> int:
        """This machine's wall clock minus its monotonic clock. It changes when the wall clock is set."""
        return self._wall_us() - self.monotonic_us()

    def note(self, machine: str, wall_us: int, asked_us: int) -> bool:
        """Take a machine's answer to a question asked at `asked_us` (monotonic). False if it is of no use."""
        now_us = self.monotonic_us()
        if wall_us <= 0 or now_us - asked_us > ROUND_TRIP_US_MAX:
            return False
        reading = _Reading(wall_us - (asked_us + now_us) // 2, wall_us - now_us, now_us)
        self._readings = {**self._readings, machine: reading}
        return True

    def conclude(self, machines: Collection[str]) -> None:
        """End a round of readings: `machines` are all that have a vote. Moves the cluster's time to their median."""
        self._readings = {machine: reading for machine, reading in self._readings.items() if machine in machines}
        self._machine_count = len(machines)
        offsets_us = sorted(reading.offset_us for reading in self._fresh().values())
        has_majority = len(offsets_us) >= self._majority
        if not has_majority:
            if self._had_majority:
                return
            offsets_us = sorted([*offsets_us, self.own_offset_us()])  # one other clock alone must not outvote this one
        low_us, high_us = offsets_us[(len(offsets_us) - 1) // 2], offsets_us[len(offsets_us) // 2]
        before_us = self._offset_us if self._had_majority and self._offset_us is not None else self.own_offset_us()
        self._offset_us = min(max(before_us, low_us), high_us)
        self._had_majority = has_majority

    @property
    def _majority(self) -> int:
        return self._machine_count // 2 + 1

    def _fresh(self) -> dict[str, _Reading]:
        if not self._machine_count:
            return {}
        since_us = self.monotonic_us() - FRESH_US
        return {machine: reading for machine, reading in self._readings.items() if reading.taken_us >= since_us}


class MajorityClock(Clock):
    """A `Clock` that stamps by the majority's time. The `Cluster` that is given it supplies the readings."""

    __slots__ = ("time",)

    def __init__(
        self,
        writer: int,
        wall_us: Callable[[], int] = wall_clock_us,
        monotonic_us: Callable[[], int] = monotonic_clock_us,
    ) -> None:
        self.time = MajorityTime(wall_us, monotonic_us)
        super().__init__(writer, self.time.now_us)

    def _tick(self) -> int:
        """Follow the majority's time back as well: a cluster whose clocks were set right must stop stamping the future."""
        now_us = self._now_us()
        if self._last_us > now_us + FUTURE_US:
            self._highest_us = max(self._highest_us, self._last_us)
            self._last_us = self._observed_us
        self._last_us = now_us if now_us > self._last_us else self._last_us + 1
        return self._last_us

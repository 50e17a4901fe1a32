"""Hybrid logical clock timestamps.

Problem: replicas decide by timestamp which of two writes is the newer, and wall clocks of different machines disagree by
minutes. A later write of a machine whose clock is behind must not lose to an earlier one of a machine that is ahead.

Idea (Kulkarni et al., "Logical Physical Clocks", 2014): a timestamp is the wall clock, unless something later has been
seen, in which case it is that plus the smallest step. A writer that learns that its timestamp was too old observes the
newer one and stamps again (`Outcome.NEWER`), so no acknowledged write is hidden by an earlier one.

One wrong clock must not move all others into the future. So a timestamp more than PULL_US_MAX ahead counts only for the
name that has it: later writes of that name follow it step by step, and all other names keep to the clock.

A timestamp is one unsigned 64-bit integer, so that it compares, packs and sorts as such:

    bits 63..12  microseconds since 1970-01-01 UTC (good until 2112)
    bits 11..0   the writer's number, so that two writers never make the same timestamp

Rejected: floats (Swift's X-Timestamp; they round), a separate logical counter (stepping the microsecond does the same),
vector clocks (the store is last-writer-wins; nobody would merge the branches).
"""

from __future__ import annotations

import time
from collections.abc import Callable

WRITER_BITS = 12
WRITER_COUNT = 1 << WRITER_BITS
TIMESTAMP_MAX = (1 << 64) - 1
PULL_US_MAX = 5_000_000
"""How far a timestamp of one name can move the timestamps of other names ahead of the clock."""
FUTURE_US = 10_000_000
"""A timestamp further ahead than this was made by a wrong clock, or follows one that was."""
NAMES_AHEAD_MAX = 4096
"""Names in the future that a clock remembers. The devices remind it of one that it has forgotten."""


class Clock:
    """Makes timestamps that are later than all that it made or observed for the same name.

    `now_us` gives the wall clock in microseconds; the simulator passes its own. `writer` is this process's number in the
    cluster, 0..4095; two processes that write must not share one.
    """

    __slots__ = ("_highest_us", "_last_us", "_now_us", "_observed_us", "ahead_us", "writer")

    def __init__(self, writer: int, now_us: Callable[[], int] | None = None) -> None:
        if not 0 <= writer < WRITER_COUNT:
            raise ValueError(f"writer {writer} is outside 0..{WRITER_COUNT - 1}")
        self.writer = writer
        self._now_us = now_us or wall_clock_us
        self._last_us = self._highest_us = 0
        self._observed_us = 0
        """The latest that was observed without a name."""
        self.ahead_us: dict[bytes, int] = {}
        """The latest timestamps of names that are in the future, the least recently used first."""

    def now_us(self) -> int:
        """The time by which it stamps, in microseconds."""
        return self._now_us()

    @property
    def latest(self) -> int:
        """No timestamp that it has made is later than this."""
        return from_microseconds(max(self._last_us, self._highest_us), self.writer)

    def stamp(self, name: bytes = b"", group: bytes = b"") -> int:
        """A timestamp later than all that was observed without a name, for `name`, or for its `group` of names."""
        us = self._tick()
        if self.ahead_us:
            group_us = self.ahead_us.pop(group, 0)
            if group_us >= us:
                us = self.ahead_us[group] = group_us + 1
            us = max(us, self.ahead_us.pop(name, 0) + 1)
            if us > self._last_us:
                self._keep_ahead(name, us)
        return us << WRITER_BITS | self.writer

    def observe(self, timestamp: int, name: bytes = b"") -> None:
        """Take note of another's timestamp: what is stamped for `name` from now on is later.

        Without a name that holds for everything, however far ahead the timestamp is. So give the name.
        """
        seen_us = timestamp >> WRITER_BITS
        if not name:
            self._observed_us = max(self._observed_us, seen_us)
        elif seen_us > self._last_us and seen_us > self._now_us() + PULL_US_MAX:
            self._keep_ahead(name, max(seen_us, self.ahead_us.pop(name, 0)))
            return
        if seen_us > self._last_us:
            self._last_us = seen_us

    def _tick(self) -> int:
        now_us = self._now_us()
        self._last_us = now_us if now_us > self._last_us else self._last_us + 1
        return self._last_us

    def _keep_ahead(self, name: bytes, us: int) -> None:
        self.ahead_us[name] = us
        self._highest_us = max(self._highest_us, us)
        if len(self.ahead_us) > NAMES_AHEAD_MAX:
            del self.ahead_us[next(iter(self.ahead_us))]


def wall_clock_us() -> int:
    """The wall clock, in microseconds since 1970-01-01 UTC."""
    return time.time_ns() // 1000


def microseconds(timestamp: int) -> int:
    """Microseconds since 1970-01-01 UTC of a timestamp."""
    return timestamp >> WRITER_BITS


def from_microseconds(us: int, writer: int = 0) -> int:
    """The timestamp of a moment, as `writer` would have made it."""
    return us << WRITER_BITS | writer

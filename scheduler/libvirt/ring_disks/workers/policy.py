"""Which sets get a worker, and which give theirs up. Pure.

Problem: a handover holds a guest's requests for a moment, and a worker takes memory. So a set must not bounce.

Idea: a set is lent after some seconds of much work, and taken back only after a long time of little. Between these two
rates, it stays where it is.

Invariants:
- There are never more workers than `Limits.worker_count_max`, counting those that are starting or ending.
- A set whose workers keep dying stays in the service.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from typing import Final

from ringstead_common.waiting import backoff_s

BUSY_S: Final = 1.5
"""For how long a set must be busy. A shorter burst is over before its worker has started."""
QUIET_SHARE: Final = 0.1
"""A set is quiet below this share of the rate that makes it busy."""
DISPLACES_AT: Final = 4.0
"""With all workers taken, a set gets that of another which has done so many times less of late."""
DEATHS_MAX: Final = 3
FORGIVEN_S: Final = 3600.0
"""The death of a worker that has lived so long counts as the first."""
_AVERAGE_S: Final = 20.0
_AFTER_DEATH_S: Final = 2.0
_AFTER_FAILURE_S: Final = 10.0, 600.0


@dataclass(frozen=True)
class Limits:
    """A host's settings for workers."""

    busy_per_s: float
    """In units of `work_of`."""
    quiet_s: float
    worker_count_max: int


@dataclass(frozen=True)
class Load:
    """What a set has done of late on this host, in whichever process."""

    average_per_s: float = 0.0
    busy_s: float = 0.0
    """For how long it has been busy without a break."""
    quiet_s: float = 0.0

    def after(self, work: int, elapsed_s: float, limits: Limits) -> Load:
        """Return the load after that much work in that time."""
        per_s = work / elapsed_s
        weight = min(1.0, elapsed_s / _AVERAGE_S)
        return Load(
            average_per_s=self.average_per_s + weight * (per_s - self.average_per_s),
            busy_s=self.busy_s + elapsed_s if per_s >= limits.busy_per_s else 0.0,
            quiet_s=self.quiet_s + elapsed_s if per_s < limits.busy_per_s * QUIET_SHARE else 0.0,
        )


@dataclass(frozen=True)
class Setbacks:
    """How a set's last loans have ended badly, and until when it gets no worker."""

    death_count: int = 0
    failure_count: int = 0
    until_s: float = 0.0

    def after_death(self, now_s: float, lived_s: float) -> Setbacks:
        """Return the setbacks after a worker has died with the set, which has cost its guest a pause."""
        count = 1 if lived_s >= FORGIVEN_S else self.death_count + 1
        return Setbacks(count, 0, math.inf if count >= DEATHS_MAX else now_s + count * _AFTER_DEATH_S)

    def after_failure(self, now_s: float) -> Setbacks:
        """Return the setbacks after a worker has not started, or has not got the set."""
        count = self.failure_count + 1
        return replace(self, failure_count=count, until_s=now_s + backoff_s(count, *_AFTER_FAILURE_S))


@dataclass(frozen=True)
class Plan:
    """The sets that are to move now."""

    lend: tuple[str, ...] = ()
    take_back: tuple[str, ...] = ()


def plan(loads: Mapping[str, Load], lent: Collection[str], movable: Collection[str], limits: Limits) -> Plan:
    """Return which of the `movable` sets are to move. `lent` has all that have a worker, and `loads` has those too."""

    def average(group: str) -> tuple[float, str]:
        return loads[group].average_per_s, group

    busy = [group for group in movable if group not in lent and loads[group].busy_s >= BUSY_S]
    busy.sort(key=average, reverse=True)
    free_count = max(0, limits.worker_count_max - len(lent))
    returnable = sorted((group for group in lent if group in movable), key=average)
    take_back = [group for group in returnable if loads[group].quiet_s >= limits.quiet_s]
    waiting = busy[free_count:]
    if waiting and returnable and not take_back:
        weakest = returnable[0]
        if loads[waiting[0]].average_per_s > DISPLACES_AT * loads[weakest].average_per_s:
            take_back = [weakest]
    return Plan(tuple(busy[:free_count]), tuple(take_back))

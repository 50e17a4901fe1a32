"""When a condition becomes an alert, when the alert is updated, and when it ends. Pure.

Problem: a restart looks like a failure for a minute, and a loose cable like a hundred failures.

Idea: each change has a timer. An alert's opening timer runs while the condition is seen and runs back slowly while it is
not, so a condition that flaps opens one alert. The end needs an unbroken quiet time, which doubles whenever the condition
returns within a day. The time before an update doubles too.

Rejected: a limit on messages per hour. It would hold back the one that matters.

Invariant: only time in which a condition is known to be absent counts towards its end.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Final

from proxy.monitoring.health.forecast import DAY_S, HOUR_S
from ringstead.alerts.ledger import Alert, Ledger
from ringstead.alerts.settings import AlertSettings
from ringstead_common.waiting import backoff_s

OF_A_KIND_MAX: Final = 100
"""Unfinished alerts. Further ones wait, so that a thousand failed backups can't crowd out a dead disk."""
QUIET_S_MAX: Final = 4 * HOUR_S
DECAY: Final = 0.25
"""How fast a timer runs back. A condition that is present for more than a fifth of the time opens an alert."""

_FIGURE: Final = re.compile(r"(?<![\w.-])\d[\d.,]*")


@dataclass(frozen=True)
class Condition:
    key: str
    level: int
    text: str
    remedy: str
    hold_s: float
    """How long it must last before a person is told."""
    names_its_time: bool = False
    """Other figures in its text mean that it has happened again."""


@dataclass(frozen=True)
class Observation:
    conditions: Sequence[Condition]
    knows: Callable[[str], bool]
    """Whether a condition with that key would have been seen."""
    outage: str = ""
    """Why the cluster can't be said to serve requests; empty if it can."""


class Debouncer:
    """The timers of one process. Losing them only delays a change."""

    def __init__(self) -> None:
        self._progress: dict[str, float] = {}
        """By key. Above 1, an alert opens or is updated."""
        self._quiet_s: dict[str, float] = {}
        """By the id of an open alert."""

    @property
    def is_idle(self) -> bool:
        """Whether no timer runs."""
        return not self._progress and not self._quiet_s

    def raised(
        self, ledger: Ledger, seen: Observation, settings: AlertSettings, elapsed_s: float, now_s: float
    ) -> list[Alert]:
        """Advance the timers of the conditions by `elapsed_s`, and return the alerts that open or are updated now."""
        destinations = settings.destinations
        delay_s = settings.delay_s
        history: dict[str, list[Alert]] = defaultdict(list)
        for alert in ledger.alerts.values():
            history[alert.key].append(alert)
        counts = Counter(_kind(one.key) for one in ledger.alerts.values() if not one.is_finished(destinations))
        before = self._progress
        decay = DECAY * elapsed_s / delay_s
        self._progress = {key: progress - decay for key, progress in before.items() if progress > decay}
        changed = []
        for one in seen.conditions:
            current = next((alert for alert in history[one.key] if alert.is_open), None)
            hold_s = _hold_s(one, current, delay_s)
            if hold_s is None:
                continue
            if hold_s:
                progress = before.get(one.key, 0) + elapsed_s / hold_s
                if progress <= 1:
                    self._progress[one.key] = progress
                    continue
            self._progress.pop(one.key, None)
            if current is not None:
                revision = current.revision + 1
                changed.append(replace(current, level=one.level, text=one.text, remedy=one.remedy, revision=revision))
            elif counts[_kind(one.key)] < OF_A_KIND_MAX:
                counts[_kind(one.key)] += 1
                number = 1 + max([ledger.floor, *(alert.number for alert in history[one.key])])
                changed.append(Alert(one.key, number, one.level, one.text, one.remedy, now_s))
        return changed

    def ended(
        self, ledger: Ledger, seen: Observation, settings: AlertSettings, elapsed_s: float, now_s: float
    ) -> list[Alert]:
        """Advance the quiet times of open alerts whose conditions are gone, and return those that end now."""
        present = {one.key for one in seen.conditions}
        gone = [one for one in ledger.alerts.values() if one.is_open and one.key not in present and seen.knows(one.key)]
        self._quiet_s = {one.id: self._quiet_s.get(one.id, 0) + elapsed_s for one in gone}
        returns = Counter(one.key for one in ledger.alerts.values() if not one.is_open)
        owed = dict.fromkeys(settings.destinations, 0)
        return [
            replace(one, ended_s=now_s, revision=one.revision + 1, confirmed={**owed, **one.confirmed})
            for one in gone
            if self._quiet_s[one.id] > backoff_s(returns[one.key] + 1, settings.delay_s, QUIET_S_MAX)
        ]


def _hold_s(condition: Condition, current: Alert | None, delay_s: float) -> float | None:
    """Return how long a condition must last before it opens an alert or updates `current`; None if it is no news.

    Figures change all the time, and are no news. Other words mean that more or less is affected.
    """
    if current is None or condition.level > current.level:
        return condition.hold_s
    if condition.names_its_time:
        is_alike = condition.text == current.text
    else:
        is_alike = _FIGURE.sub("", condition.text) == _FIGURE.sub("", current.text)
    if condition.level == current.level and is_alike:
        return None
    return max(condition.hold_s, backoff_s(current.revision + 1, delay_s, DAY_S))


def _kind(key: str) -> str:
    """Return the kind in a condition's key, which is `kind:subject`."""
    return key.partition(":")[0]

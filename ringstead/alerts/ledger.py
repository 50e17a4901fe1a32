"""The cluster's alerts, and which destination has confirmed which of them. Pure.

Problem: alerts matter most when the store is full or has no majority. Nodes then work alone, and must agree afterwards.

Idea: an alert is named by its condition and a number that follows from the ledger. Nodes that start from the same ledger
therefore give an outage the same id, and their changes can be merged. There is no queue: a destination is owed whatever
is newer than the revision that it has confirmed.

Invariants:
- An alert that has ended never opens again. A condition that returns gets a higher number.
- An alert is forgotten only after every destination has confirmed its end.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from proxy.monitoring.health.forecast import DAY_S

KEPT_S: Final = DAY_S
"""How long an alert is remembered after its end, to recognize a condition that flaps."""


@dataclass(frozen=True)
class Alert:
    """One occurrence of a condition."""

    key: str
    """The finding's `kind:subject`."""
    number: int
    level: int
    text: str
    remedy: str
    started_s: float
    ended_s: float | None = None
    revision: int = 1
    """Grows with each update, and with the end."""
    confirmed: Mapping[str, int] = field(default_factory=dict)
    """The revision that each destination has. The end is owed only to those that are named here."""

    @property
    def id(self) -> str:
        """The id is the same in every message about this alert."""
        return f"{self.key}#{self.number}"

    @property
    def is_open(self) -> bool:
        return self.ended_s is None

    def is_owed_to(self, destination: str) -> bool:
        """Whether that destination lacks the present revision."""
        return self.confirmed.get(destination, 0 if self.is_open else self.revision) < self.revision

    def is_finished(self, destinations: Collection[str]) -> bool:
        """Whether it has ended, and all of these know that."""
        return not self.is_open and not any(map(self.is_owed_to, destinations))

    def confirmed_by(self, destination: str, sent: Alert) -> Alert:
        """Return the alert after `destination` has taken `sent`. It may have changed while that was on its way."""
        if sent.is_open and self.is_finished([destination]):  # another node's end has overtaken it
            return replace(self, revision=self.revision + 1)
        revision = self.revision if _stage(sent) == _stage(self) else min(sent.revision, self.revision - 1)
        revision = max(revision, self.confirmed.get(destination, 0))
        return replace(self, confirmed={**self.confirmed, destination: revision})


@dataclass(frozen=True)
class Ledger:
    """What the nodes share, or the changes that one node has yet to share."""

    alerts: Mapping[str, Alert] = field(default_factory=dict)
    """By id."""
    problems: Mapping[str, str] = field(default_factory=dict)
    """Why the last delivery to a destination failed, or why a heartbeat has stopped; empty after a success."""
    floor: int = 0
    """No forgotten alert had a higher number."""
    sender: str = ""
    """The process that watches the cluster."""
    heartbeat_s: float = 0.0
    """Its time in its last round, which renews its claim. The heartbeat that goes to a URL is another thing."""

    @classmethod
    def new(cls, now_s: float) -> Ledger:
        """An empty one. Its numbers start at the time, so a restored cluster does not repeat ids."""
        return cls(floor=int(now_s), heartbeat_s=now_s)

    @classmethod
    def of(cls, plain: Mapping[str, Any]) -> Ledger:
        return replace(cls(**plain), alerts={name: Alert(**one) for name, one in plain["alerts"].items()})

    def with_alerts(self, alerts: Iterable[Alert]) -> Ledger:
        """Return the ledger with these alerts added. They replace those with the same ids."""
        return replace(self, alerts={**self.alerts, **{alert.id: alert for alert in alerts}})

    def merged(self, own: Ledger) -> Ledger:
        """The shared ledger with one node's changes."""
        alerts = (_merged(self.alerts.get(name, alert), alert) for name, alert in own.alerts.items())
        return replace(self.with_alerts(alerts), problems={**self.problems, **own.problems})

    def without(self, stored: Ledger) -> Ledger:
        """Return those of a node's changes that are not in `stored`, which the store has taken."""
        return Ledger(
            {name: alert for name, alert in self.alerts.items() if stored.alerts.get(name) != alert},
            {name: text for name, text in self.problems.items() if stored.problems.get(name) != text},
        )

    def owed_to(self, destination: str) -> list[Alert]:
        """What waits for a destination: open alerts first, and of those the worst."""
        owed = (alert for alert in self.alerts.values() if alert.is_owed_to(destination))
        return sorted(owed, key=lambda alert: (not alert.is_open, -alert.level, alert.id))

    def pruned(self, destinations: Collection[str], now_s: float) -> Ledger:
        """The ledger without what was finished long ago."""
        old = {
            name: alert.number
            for name, alert in self.alerts.items()
            if alert.is_finished(destinations) and abs(now_s - (alert.ended_s or 0)) > KEPT_S
        }
        return replace(
            self,
            alerts={name: alert for name, alert in self.alerts.items() if name not in old},
            problems={name: text for name, text in self.problems.items() if text and name in destinations},
            floor=max([self.floor, *old.values()]),
        )


def _stage(alert: Alert) -> tuple[bool, int, int]:
    """Return a key that orders the versions of one alert: by whether it has ended, then by revision and level."""
    return not alert.is_open, alert.revision, alert.level


def _merged(shared: Alert, own: Alert) -> Alert:
    """Return the newer of two versions of an alert, with the confirmations of both.

    A confirmation of the older version does not count for the newer one.
    """
    older, newer = sorted((shared, own), key=_stage)
    revision = newer.revision
    if own.is_open and not shared.is_open:
        revision += 1  # this node may have announced it after its end was sent, so the end is sent again
    credit_max = revision if _stage(older) == _stage(newer) else revision - 1
    confirmed = {
        name: max(newer.confirmed.get(name, 0), min(older.confirmed.get(name, 0), credit_max))
        for name in {**older.confirmed, **newer.confirmed}
    }
    return replace(newer, revision=revision, confirmed=confirmed)

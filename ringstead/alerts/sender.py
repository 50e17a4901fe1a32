"""One node's part in sending alerts. The store, the disk, the network and the time are behind `Surroundings`.

Problem: one node should watch the cluster, but no election works when the store is full or has no majority.

Idea: the sender writes a heartbeat into the ledger. A node that has seen no new heartbeat for a while becomes a sender,
whether or not it can write its own. It keeps its changes in a file until the store takes them. Two senders cause
duplicates and nothing worse, so nobody is fenced. See docs/decisions/alerts-need-no-majority.md.

Invariants:
- An alert is recorded before it is sent, wherever that is possible, and confirmed only after its delivery.
- No failure to read or write keeps an alert from being sent.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any, Final, Protocol

import trio

from proxy.store.model import StoreError
from ringstead.alerts.debounce import Debouncer, Observation
from ringstead.alerts.ledger import Alert, Ledger
from ringstead.alerts.settings import AlertSettings, Destination

TAKEOVER_ROUNDS: Final = 2.5
TAKEOVER_S_MIN: Final = 10.0
RETRY_ROUNDS_MAX: Final = 10
ALONE_MAX: Final = 3
"""How many of the nodes that reach each other send while the ledger can't be written."""
BATCH_MAX: Final = 25
"""Alerts in one message. A destination gets one message a round."""
TIMERS_KEPT_S: Final = 600.0


@dataclass(frozen=True)
class Known:
    """What a node knows, and keeps across restarts."""

    settings: AlertSettings = field(default_factory=AlertSettings)
    shared: Ledger = field(default_factory=Ledger)
    """As last read."""
    own: Ledger = field(default_factory=Ledger)
    """The changes that the store has not taken yet."""

    @classmethod
    def of(cls, plain: Mapping[str, Any]) -> Known:
        return cls(AlertSettings.of(plain["settings"]), Ledger.of(plain["shared"]), Ledger.of(plain["own"]))

    @property
    def ledger(self) -> Ledger:
        return self.shared.merged(self.own)


class Records(Protocol):
    """What the nodes share. Every method raises StoreError."""

    async def settings(self) -> AlertSettings:
        """The settings as a majority has them."""

    async def ledger(self) -> Ledger:
        """The ledger as a majority has it."""

    async def change_ledger(self, change: Callable[[Ledger], Ledger]) -> Ledger:
        """Store the change by compare-and-swap."""


class Surroundings(Protocol):
    """The rest of what a sender needs. No method raises."""

    def now_s(self) -> float:
        """The time of day."""

    def rank(self) -> int:
        """How many of the nodes that answer come before this one."""

    async def save(self, known: Known) -> None:
        """Keep it on this machine, if there is room."""

    async def observe(self, settings: AlertSettings) -> Observation:
        """Look at the cluster."""

    async def deliver(self, settings: AlertSettings, destination: Destination, alerts: Sequence[Alert]) -> str:
        """Send one message. Returns why it was not confirmed, or an empty string."""


class AlertSender:
    """`name` is unique to this start of the process, so one that keeps crashing does not remain the sender."""

    def __init__(self, name: str, known: Known, records: Records, surroundings: Surroundings) -> None:
        self.known = known
        self._name = name
        self._records = records
        self._surroundings = surroundings
        self._debouncer = Debouncer()
        self._heard_s = trio.current_time()
        self._observed_s = -math.inf
        self._skips_round = False
        """While all is well, every other round does not look at the cluster. That is most of an idle node's cost."""
        self._retries: dict[Destination, tuple[int, float]] = {}
        """After a failure: the length of the pause in rounds, and its end."""

    async def run_round(self) -> None:
        """Read what is shared, watch the cluster if that falls to this node, and deliver what is owed."""
        with suppress(StoreError):
            self.known = replace(self.known, settings=await self._records.settings())
        if not self.known.settings.targets:
            self.known = Known()
            await self._surroundings.save(self.known)
            return
        with suppress(StoreError):
            self._adopt(await self._records.ledger())
        if is_sender := await self._claim():
            await self._observe()
        await self._record()
        ledger = self.known.ledger
        async with trio.open_nursery() as nursery:
            for name, destination in self.known.settings.destinations.items():
                if is_sender or ledger.problems.get(name):  # another node may have a route that the sender lacks
                    nursery.start_soon(self._deliver, destination, ledger.owed_to(name)[:BATCH_MAX])
        if self.known.ledger != ledger:
            await self._record()

    def _adopt(self, shared: Ledger) -> None:
        if _heartbeat(shared) != _heartbeat(self.known.shared):
            self._heard_s = trio.current_time()
        self.known = replace(self.known, shared=shared)

    async def _claim(self) -> bool:
        """Whether this node is a sender in this round."""
        seen, settings, now_s = self.known.shared, self.known.settings, self._surroundings.now_s()
        takeover_s = max(TAKEOVER_S_MIN, TAKEOVER_ROUNDS * settings.round_s)
        if seen.sender not in ("", self._name) and trio.current_time() - self._heard_s < takeover_s:
            return False

        def claim(shared: Ledger) -> Ledger:
            if shared.sender and _heartbeat(shared) != _heartbeat(seen):
                return shared
            return replace(shared.pruned(settings.destinations, now_s), sender=self._name, heartbeat_s=now_s)

        try:
            self._adopt(await self._records.change_ledger(claim))
        except StoreError:
            self.known = replace(self.known, own=replace(self.known.own, heartbeat_s=now_s))
            return seen.sender == self._name or self._surroundings.rank() < ALONE_MAX
        return self.known.shared.sender == self._name

    async def _observe(self) -> None:
        if self._skips_round:
            self._skips_round, self._observed_s = False, self._observed_s + self.known.settings.round_s
            return
        settings = self.known.settings
        seen, now_s = await self._surroundings.observe(settings), self._surroundings.now_s()
        elapsed_s, self._observed_s = trio.current_time() - self._observed_s, trio.current_time()
        if elapsed_s > TIMERS_KEPT_S:
            self._debouncer, elapsed_s = Debouncer(), 0.0
        facts = self.known.ledger, seen, settings, min(max(0, elapsed_s), 2 * settings.round_s), now_s
        changed = self._debouncer.ended(*facts)
        if now_s >= settings.muted_until_s:
            changed += self._debouncer.raised(*facts)
        self.known = replace(self.known, own=self.known.own.with_alerts(changed))
        self._skips_round = self._debouncer.is_idle and not seen.conditions

    async def _record(self) -> None:
        own = self.known.own
        if own.alerts or own.problems:
            with suppress(StoreError):
                self._adopt(await self._records.change_ledger(lambda shared: shared.merged(own)))
                self.known = replace(self.known, own=Ledger())
        await self._surroundings.save(self.known)

    async def _deliver(self, destination: Destination, alerts: Sequence[Alert]) -> None:
        name, settings = destination.name, self.known.settings
        pause_rounds, retry_s = self._retries.get(destination, (0, -math.inf))
        if not alerts or (trio.current_time() < retry_s and self.known.ledger.problems.get(name)):
            return
        problem = await self._surroundings.deliver(settings, destination, _told(alerts, name))
        own, ledger = self.known.own, self.known.ledger
        if problem:
            pause_s = pause_rounds * settings.round_s
            self._retries[destination] = min(RETRY_ROUNDS_MAX, 2 * pause_rounds + 1), trio.current_time() + pause_s
        else:
            self._retries.pop(destination, None)
            own = own.with_alerts(ledger.alerts[alert.id].confirmed_by(name) for alert in alerts)
        self.known = replace(self.known, own=replace(own, problems={**own.problems, name: problem}))


def _told(alerts: Sequence[Alert], destination: str) -> list[Alert]:
    """An alert that ended before it could be delivered is told twice: its beginning, then its end."""
    told = []
    for alert in alerts:
        if not alert.is_open and not alert.confirmed[destination]:
            told.append(replace(alert, ended_s=None, revision=alert.revision - 1))
        told.append(alert)
    return told


def _heartbeat(ledger: Ledger) -> tuple[str, float]:
    return ledger.sender, ledger.heartbeat_s

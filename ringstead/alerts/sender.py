"""One node's part in sending alerts. The store, the disk, the network and the time are behind `Surroundings`.

Problem: one node should watch the cluster, but no election works when the store is full or has no majority.

Idea: the sender renews a claim in the ledger. A node that has seen no renewal for a while becomes a sender,
whether or not it can write its own. It keeps its changes in a file until the store takes them. Two senders cause
duplicates and nothing worse, so nobody is fenced. See docs/decisions/alerts-need-no-majority.md.

Invariants:
- An alert is recorded before it is sent, wherever that is possible, and confirmed only after its delivery.
- No failure to read or write keeps an alert from being sent.
- A delivery may outlast many rounds. It holds up neither them nor another destination.
- The heartbeat needs a claim that a majority has stored, so a node that is cut off does not vouch for the cluster.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any, Final, Protocol

import trio

from proxy.store.model import StoreError
from ringstead.alerts.debounce import Debouncer, Observation
from ringstead.alerts.ledger import Alert, Ledger
from ringstead.alerts.messages import Message
from ringstead.alerts.outcome import Outcome
from ringstead.alerts.retries import Retries
from ringstead.alerts.settings import AlertSettings, Destination

TAKEOVER_ROUNDS: Final = 2.5
TAKEOVER_S_MIN: Final = 10.0
ALONE_MAX: Final = 3
"""How many of the nodes that reach each other send while the ledger can't be written."""
BATCH_MAX: Final = 25
"""The alerts that a destination gets in a round, in as few messages as it allows."""
MESSAGE_GAP_S: Final = 1.0
"""Between the messages to one destination. Slack and Google Chat take one a second."""
REFUSALS_MAX: Final = 3
"""A round ends for a destination that has refused this many single alerts."""
HEARTBEAT_S: Final = 60.0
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

    def wanted_by(self, destination: Destination) -> list[Alert]:
        """Return what a destination is owed, and all open alerts if it needs them repeated."""
        ledger = self.ledger
        wanted = {alert.id: alert for alert in ledger.owed_to(destination.name)}
        if destination.target.form.repeats:
            wanted |= {name: alert for name, alert in ledger.alerts.items() if alert.is_open}
        return list(wanted.values())

    @property
    def undelivered(self) -> dict[str, str]:
        """The problem of each destination that alerts wait for."""
        problems = self.ledger.problems
        destinations = self.settings.destinations.items()
        return {name: problems[name] for name, one in destinations if problems.get(name) and self.wanted_by(one)}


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

    async def deliver(self, settings: AlertSettings, destination: Destination, alerts: Sequence[Alert]) -> Outcome:
        """Send one message, or call a heartbeat's URL."""


class AlertSender:
    """One node's rounds: it watches the cluster while it has the claim, and delivers the alerts that are owed.

    `name` is unique to this start of the process, so one that keeps crashing does not remain the sender.
    """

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
        self._outage = ""
        """As last observed."""
        self._is_alone = False
        """The store has not taken this round's claim."""
        self._ledger_lock = trio.Lock()
        """Held from a request to the store until its answer is adopted, so that no older answer replaces a newer one."""
        self._busy: set[Destination] = set()
        self._retries: dict[Destination, Retries] = {}
        self._called_s: dict[Destination, float] = {}
        """When each heartbeat was last called."""

    async def run_round(self, on_sending: Callable[[], None] = lambda: None) -> None:
        """Read what is shared, watch the cluster if that falls to this node, and deliver what is owed.

        It calls `on_sending` when only deliveries are left. From then on, the next round may begin.
        """
        with suppress(StoreError):
            settings = await self._records.settings()
            self.known = replace(self.known, settings=settings)
        async with self._ledger_lock:
            if not self.known.settings.targets:
                self.known = Known()
                await self._surroundings.save(self.known)
                return
            with suppress(StoreError):
                self._adopt(await self._records.ledger())
            is_sender = await self._claim()
        if is_sender:
            await self._observe()
        await self._record()
        async with trio.open_nursery() as nursery:
            for name, destination in self.known.settings.destinations.items():
                # Another node may have a route that the sender lacks.
                if is_sender or self.known.ledger.problems.get(name):
                    nursery.start_soon(self._deliver, destination, is_sender)
            if is_sender or self._is_alone:
                for destination in self.known.settings.heartbeats.values():
                    nursery.start_soon(self._beat, destination)
            on_sending()

    def _adopt(self, shared: Ledger) -> None:
        """Take this as the shared ledger, and note the time if it shows a renewed claim."""
        if _renewal(shared) != _renewal(self.known.shared):
            self._heard_s = trio.current_time()
        self.known = replace(self.known, shared=shared)

    async def _claim(self) -> bool:
        """Renew the claim, or take over one that has run out. Return whether this node is a sender in this round."""
        seen, settings, now_s = self.known.shared, self.known.settings, self._surroundings.now_s()
        self._is_alone = False
        takeover_s = max(TAKEOVER_S_MIN, TAKEOVER_ROUNDS * settings.round_s)
        if seen.sender not in ("", self._name) and trio.current_time() - self._heard_s < takeover_s:
            return False

        names = {*settings.destinations, *settings.heartbeats}

        def claim(shared: Ledger) -> Ledger:
            if shared.sender and _renewal(shared) != _renewal(seen):
                return shared
            return replace(shared.pruned(names, now_s), sender=self._name, heartbeat_s=now_s)

        try:
            self._adopt(await self._records.change_ledger(claim))
        except StoreError:
            self._is_alone = True
            self.known = replace(self.known, own=replace(self.known.own, heartbeat_s=now_s))
            return seen.sender == self._name or self._surroundings.rank() < ALONE_MAX
        return self.known.shared.sender == self._name

    async def _observe(self) -> None:
        """Look at the cluster, unless this round is skipped, and note the alerts that open, change or end."""
        settings = self.known.settings
        if self._skips_round:
            self._skips_round = False
            self._observed_s += settings.round_s
            return
        seen = await self._surroundings.observe(settings)
        now_s = self._surroundings.now_s()
        self._outage = seen.outage
        elapsed_s = trio.current_time() - self._observed_s
        self._observed_s = trio.current_time()
        if elapsed_s > TIMERS_KEPT_S:
            self._debouncer = Debouncer()
            elapsed_s = 0.0
        elapsed_s = min(max(0, elapsed_s), 2 * settings.round_s)
        ledger = self.known.ledger
        changed = self._debouncer.ended(ledger, seen, settings, elapsed_s, now_s)
        if now_s >= settings.muted_until_s:
            changed += self._debouncer.raised(ledger, seen, settings, elapsed_s, now_s)
        self.known = replace(self.known, own=self.known.own.with_alerts(changed))
        self._skips_round = self._debouncer.is_idle and not seen.conditions

    async def _record(self) -> None:
        """Merge this node's changes into the stored ledger if possible, and save what it knows on this machine."""
        async with self._ledger_lock:
            own = self.known.own
            if own.alerts or own.problems:
                with suppress(StoreError):
                    self._adopt(await self._records.change_ledger(lambda shared: shared.merged(own)))
                    self.known = replace(self.known, own=self.known.own.without(own))
            await self._surroundings.save(self.known)

    async def _record_since(self, own: Ledger) -> None:
        """Record later changes, unless a waiting task will: behind a hanging store, a long queue would delay the rounds."""
        if self.known.own != own and not self._ledger_lock.statistics().tasks_waiting:
            await self._record()

    async def _deliver(self, destination: Destination, is_sender: bool) -> None:
        """Send a destination what it is owed, unless a delivery to it runs or is paused, and record the result."""
        if destination in self._busy:
            return
        retries = self._retries.setdefault(destination, Retries())
        has_failed = bool(self.known.ledger.problems.get(destination.name))
        is_paused = has_failed and trio.current_time() < retries.retry_s
        batches = retries.batches(self.known.wanted_by(destination), is_paused=is_paused, is_sender=is_sender)
        if not batches:
            return
        if not destination.target.form.repeats:
            batches = [batch[:BATCH_MAX] for batch in batches]
        own = self.known.own
        self._busy.add(destination)
        try:
            failure = await self._send_in_parts(destination, batches, retries)
        finally:
            self._busy.remove(destination)
        if failure is not None:
            retries.note_failure(failure, self.known.settings.round_s, trio.current_time())
            self._note_problem(destination, failure.problem)
        elif not is_paused:
            del self._retries[destination]
            self._note_problem(destination, "")
        await self._record_since(own)

    async def _send_in_parts(
        self, destination: Destination, batches: list[list[Alert]], retries: Retries
    ) -> Outcome | None:
        """Send the batches, and halve each that is too long or is refused. Returns the last failure, if one remains."""
        settings, parts = self.known.settings, deque(batches)
        failure, refusal_count, next_s = None, 0, -math.inf
        while parts and refusal_count < REFUSALS_MAX and self._is_current(destination):
            part = parts.popleft()
            told = _told(part, destination.name)
            # This process's name is longer than the node's address, which the real message has.
            if len(part) == 1 or destination.target.form.fits(Message(settings.cluster_name, self._name, told)):
                await trio.sleep_until(next_s)
                outcome = await self._surroundings.deliver(settings, destination, told)
                next_s = trio.current_time() + MESSAGE_GAP_S
                if not outcome.problem:
                    self._confirm(destination, part)
                    continue
                if not outcome.blames_message:
                    return outcome
                if len(part) == 1:
                    retries.note_refusal(part[0])
                    failure, refusal_count = outcome, refusal_count + 1
                    continue
            middle = len(part) // 2
            parts.extendleft((part[middle:], part[:middle]))
        return failure

    async def _beat(self, destination: Destination) -> None:
        """Call a heartbeat's URL if that is due, and if the cluster can serve and alert."""
        settings, own = self.known.settings, self.known.own
        due_s = self._called_s.get(destination, -math.inf) + HEARTBEAT_S - settings.round_s / 2
        if reason := self._why_no_heartbeat():
            self._called_s.pop(destination, None)
            self._note_problem(destination, reason)
        elif trio.current_time() >= due_s:
            self._called_s[destination] = trio.current_time()
            outcome = await self._surroundings.deliver(settings, destination, ())
            self._note_problem(destination, self._why_no_heartbeat() or outcome.problem)
        await self._record_since(own)

    def _why_no_heartbeat(self) -> str:
        """Return why the heartbeat must not vouch for the cluster now; empty if it may."""
        if self._is_alone:
            return "the store takes no writes"
        if self._outage:
            return self._outage
        destinations = self.known.settings.destinations
        if destinations and self.known.undelivered.keys() == destinations.keys():
            return "alerts wait, and no target takes them"
        return ""

    def _is_current(self, destination: Destination) -> bool:
        """Return whether its target has been neither removed nor replaced."""
        return self.known.settings.targets.get(destination.target.name) == destination.target

    def _confirm(self, destination: Destination, sent: Sequence[Alert]) -> None:
        """Note in this node's changes that the destination has taken these alerts."""
        present = self.known.ledger.alerts
        confirmed = [present[one.id].confirmed_by(destination.name, one) for one in sent if one.id in present]
        changed = [alert for alert in confirmed if alert != present[alert.id]]
        self.known = replace(self.known, own=self.known.own.with_alerts(changed))

    def _note_problem(self, destination: Destination, problem: str) -> None:
        name, own = destination.name, self.known.own
        if self._is_current(destination) and self.known.ledger.problems.get(name, "") != problem:
            self.known = replace(self.known, own=replace(own, problems={**own.problems, name: problem}))


def _told(alerts: Sequence[Alert], destination: str) -> list[Alert]:
    """Return the alerts to send. One that ended before it could be delivered is told twice: its beginning, then its end."""
    told = []
    for alert in alerts:
        if not alert.is_open and not alert.confirmed[destination]:
            told.append(replace(alert, ended_s=None, revision=alert.revision - 1))
        told.append(alert)
    return told


def _renewal(ledger: Ledger) -> tuple[str, float]:
    """Return what changes each time that the sender's claim is renewed."""
    return ledger.sender, ledger.heartbeat_s

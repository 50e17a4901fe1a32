"""The periodic job that evaluates all alarms.

Problem: on PostgreSQL several controllers are active, and each measures for itself. Two of them would act twice, and
contradict each other while one has a gap.

Idea: one controller holds a lease. It decides from memory, and writes only the alarms that change or act. After
controllers have died it takes the alarms one by one, and disables one that they keep dying in (`scheduler.leases.standing`).

Invariants:
- A decision is committed only under the lease, and only if the alarm is still as it was read.
- An alarm that fails, or a project with expensive alarms, holds up no other.
- Without enabled alarms nothing is written.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import structlog
import trio
from sqlalchemy import Connection, select
from sqlalchemy.exc import DBAPIError

from scheduler.alarms.decisions import Decision
from scheduler.alarms.event_alarms import decide_events
from scheduler.alarms.event_types import Event
from scheduler.alarms.events import take_events
from scheduler.alarms.firing import Firing
from scheduler.alarms.history import add_entry
from scheduler.alarms.meters import slot_s
from scheduler.alarms.observer import Observer
from scheduler.alarms.time_constraints import is_within
from scheduler.leases.attempts import CAUSE, HELD
from scheduler.leases.lease import ALARMS
from scheduler.leases.standing import MustBeHeld, NotNow, StandingLease
from scheduler.lifecycle.controller import Controller
from scheduler.records import store
from scheduler.records.applications.alarms import EVENT, NO_DATA, TRANSITION, AlarmRecord
from scheduler.records.types import ServerRecord
from scheduler.sql.statements import stored_rows
from scheduler.transactions.operations import TransactionContext

log = structlog.get_logger("scheduler.alarms")

ROUND_S: Final = 15.0
"""As often as servers are sampled. Only every second round is full, and has the rules with periods of a minute or more."""
REPEAT_S_MAX: Final = 60.0
"""Actions repeat once a period, but at least as often as in Aodh."""
GAP_S_MAX: Final = 60.0
"""For so long an alarm without data keeps its state, and does nothing. Migrations and restarts cause such gaps."""
SLOTS_MAX: Final = 300_000
"""The samples that one project's alarms read in a round: a day of 1,000 servers. Beyond that its alarms take turns."""
SLOTS_PER_SERVER: Final = 10
"""Looking a server up costs about as much as reading so many samples."""
SLOTS_PER_TIME_CONSTRAINT: Final = 100
SLOTS_PER_ACTION: Final = 600
SLOTS_PER_PAUSE: Final = 2000
"""After so many samples other tasks get their turn."""
BATCH_MAX: Final = 20
"""The decisions in one transaction, for which requests wait."""
TURN_WAIT_S: Final = 1.0
"""A suspect whose turn does not come so soon is left to the next round."""
LOCK: Final = "alarm evaluator"
"""The name of a lock, and the id of the lease's row."""
_TABLE: Final = store.TABLES[AlarmRecord]
_VERSIONS: Final = select(*_TABLE.c["id", "revision", "updated_s", "acted_s"]).where(_TABLE.c.enabled)


@dataclass
class _Round:
    """The decisions of one round that have yet to be written. `spent` has each project's cost, `slot_count` all reading."""

    observer: Observer
    now_s: float
    decided: list[tuple[AlarmRecord, Decision]] = field(default_factory=list)
    spent: Counter[str] = field(default_factory=Counter)
    slot_count: int = 0


class Evaluator:
    """`on_commit` is called after alarms may have acted."""

    def __init__(self, controller: Controller, firing: Firing, on_commit: Callable[[], None]) -> None:
        self._controller = controller
        self._tools = controller.tools
        self._firing = firing
        self._on_commit = on_commit
        self._lease = StandingLease(ALARMS, LOCK, controller.name, controller.tools)
        self._gap_began_s: dict[str, float] = {}
        self._alarms: dict[str, AlarmRecord] = {}
        """The enabled ones. Those that have waited longest for their turn come first."""
        self._is_full = False
        self._observers: dict[bool, Observer] = {}
        """That of the last full round, and of the last other one."""
        self._errors: list[Exception] = []

    async def run(self) -> None:
        await self._tools.jobs.repeat("alarms", self.run_once, ROUND_S)

    async def run_once(self) -> None:
        self._errors, self._is_full = [], not self._is_full
        servers = await self._controller.read(self._begin)
        if servers is None or await self._lease.keep() is None:
            self._observers.clear()
            return
        self._observers[self._is_full] = Observer(self._controller, servers, self._observers.get(self._is_full))
        decided = await self._decide_all(self._observers[self._is_full])
        await self._commit_all(decided)
        event_alarms = [each for each in self._alarms.values() if each.type == EVENT]
        if event_alarms and await self._rehearse_all(event_alarms) and await self._controller.request(self._on_events):
            self._on_commit()
        if self._errors:
            raise self._errors[0]

    @contextmanager
    def _isolated(self, alarm: AlarmRecord) -> Iterator[None]:
        """Keep an alarm's error until the end of the round, where it makes the job fail."""
        try:
            yield
        except DBAPIError:
            raise
        except Exception as error:
            error.add_note(f"alarm {alarm.id}")
            self._errors.append(error)

    def _begin(self, connection: Connection) -> list[ServerRecord] | None:
        """Returns all servers, or None if there is nothing to evaluate."""
        self._read_alarms(connection)
        if not self._alarms:
            return None
        return [each.record for each in self._controller.servers.read(connection)]

    def _read_alarms(self, connection: Connection) -> None:
        versions = {row[0]: row for row in stored_rows(connection, _VERSIONS, {})}
        kept = {k: a for k, a in self._alarms.items() if versions.get(k) == (k, a.revision, a.updated_s, a.acted_s)}
        self._gap_began_s = {key: each for key, each in self._gap_began_s.items() if key in kept}
        changed = store.find_all(connection, AlarmRecord, sorted(versions.keys() - kept.keys()))
        self._alarms = kept | {each.id: each for each in changed if each.enabled}

    def _has_lease(self, connection: Connection) -> bool:
        store.lock_name(connection, LOCK)
        return self._lease.lease is not None and self._lease.lease.is_held(connection)

    async def _attempt(self, alarm: AlarmRecord, step: Callable[[], Awaitable[object]]) -> bool:
        """Run a step of one alarm, or hold the alarm. False if its turn has not come."""
        await self._lease.keep()  # a careful round can be long
        try:
            async with self._lease.step(alarm.id, repr(alarm.updated_s), TURN_WAIT_S):
                with self._isolated(alarm):
                    await step()
        except MustBeHeld:
            await self._controller.request(partial(self._hold, alarm))
        except NotNow:
            return False
        return True

    def _hold(self, alarm: AlarmRecord, transaction: TransactionContext) -> None:
        connection = transaction.connection
        if not self._has_lease(connection) or store.find(connection, AlarmRecord, alarm.id, lock=True) != alarm:
            return
        log.warning("an alarm is held", alarm=alarm.id, reason=CAUSE)
        reason = f"{HELD}. Enable the alarm to go on, or delete it"
        changes = {"state": NO_DATA, "reason": reason, "state_s": transaction.now_s, "updated_s": transaction.now_s}
        store.change(connection, AlarmRecord, alarm.id, enabled=False, **changes)
        add_entry(transaction, alarm, TRANSITION, {"state": NO_DATA, "transition_reason": reason})

    async def _decide_all(self, observer: Observer) -> list[tuple[AlarmRecord, Decision]]:
        """The decisions that have yet to be written."""
        work, paused_at = _Round(observer, self._tools.now_s()), 0
        for alarm in list(self._alarms.values()):
            can_wait = not self._is_full and alarm.rule.metric and alarm.rule.granularity >= 60
            if alarm.type == EVENT or can_wait or work.spent[alarm.project] >= SLOTS_MAX:
                continue
            self._alarms[alarm.id] = self._alarms.pop(alarm.id)
            if self._lease.is_careful:
                await self._attempt(alarm, partial(self._decide_and_commit, work, alarm))
            else:
                with self._isolated(alarm):
                    await self._decide(work, alarm)
            if work.slot_count - paused_at >= SLOTS_PER_PAUSE or alarm.rule.query:
                paused_at = work.slot_count
                await trio.lowlevel.checkpoint()
        return work.decided

    async def _decide(self, work: _Round, alarm: AlarmRecord) -> None:
        server_count, window_s = 1, alarm.rule.window_s
        try:
            if is_within(alarm.time_constraints, work.now_s):
                decision = await work.observer.decide(alarm)
                server_count = decision.data.get("servers", 1)
                if self._acts(alarm, decision, work.now_s) or _has_new_reason(alarm, decision):
                    urls = self._firing.urls(alarm, decision.state or alarm.state)
                    work.spent[alarm.project] += SLOTS_PER_ACTION * len(urls)
                    work.decided.append((alarm, decision))
        finally:
            cost = server_count * (SLOTS_PER_SERVER + window_s // slot_s(window_s))
            cost += SLOTS_PER_TIME_CONSTRAINT * len(alarm.time_constraints)
            work.spent[alarm.project] += cost
            work.slot_count += cost

    async def _decide_and_commit(self, work: _Round, alarm: AlarmRecord) -> None:
        await self._decide(work, alarm)
        decided, work.decided = work.decided, []
        await self._commit_all(decided)

    def _is_short_gap(self, alarm: AlarmRecord, decision: Decision) -> bool:
        if decision.state != NO_DATA or alarm.state == NO_DATA:
            self._gap_began_s.pop(alarm.id, None)
            return False
        return trio.current_time() - self._gap_began_s.setdefault(alarm.id, trio.current_time()) < GAP_S_MAX

    def _acts(self, alarm: AlarmRecord, decision: Decision, now_s: float) -> bool:
        if self._is_short_gap(alarm, decision):
            return False
        if decision.state != alarm.state:
            return decision.state is not None
        is_due = abs(now_s - alarm.acted_s) >= min(alarm.rule.granularity, REPEAT_S_MAX)
        return (
            alarm.repeat_actions and is_due and alarm.state != NO_DATA and bool(self._firing.urls(alarm, alarm.state))
        )

    async def _commit_all(self, decided: Sequence[tuple[AlarmRecord, Decision]]) -> None:
        for first in range(0, len(decided), BATCH_MAX):
            await self._controller.request(partial(self._commit, decided[first : first + BATCH_MAX]))
            self._on_commit()

    def _commit(self, decided: Sequence[tuple[AlarmRecord, Decision]], transaction: TransactionContext) -> None:
        connection = transaction.connection
        if not self._has_lease(connection):
            return
        for alarm, decision in decided:
            if store.find(connection, AlarmRecord, alarm.id, lock=True) != alarm:
                continue
            with self._isolated(alarm), connection.begin_nested():
                if _has_new_reason(alarm, decision):
                    store.change(connection, AlarmRecord, alarm.id, reason=decision.reason)
                else:
                    self._firing.fire(transaction, alarm, decision)

    async def _rehearse_all(self, alarms: Sequence[AlarmRecord]) -> bool:
        """Tell whether the event alarms may fire. They share one transaction, so a careful round first tries each alone."""
        if not self._lease.is_careful:
            return True
        for alarm in alarms:
            if not await self._attempt(alarm, partial(self._controller.request, partial(self._rehearse, alarm))):
                return False
        return True

    def _rehearse(self, alarm: AlarmRecord, transaction: TransactionContext) -> None:
        if self._has_lease(transaction.connection):
            with transaction.connection.begin_nested() as savepoint:
                self._take_events(transaction, [alarm])
                savepoint.rollback()

    def _on_events(self, transaction: TransactionContext) -> bool:
        """Fire the alarms that new events match. Returns whether there were events."""
        if not self._has_lease(transaction.connection):
            return False
        self._read_alarms(transaction.connection)  # an alarm that was created meanwhile must not miss its first events
        return self._take_events(transaction, self._alarms.values())

    def _take_events(self, transaction: TransactionContext, enabled: Iterable[AlarmRecord]) -> bool:
        connection = transaction.connection
        alarms, events = defaultdict[str, list[AlarmRecord]](list), defaultdict[str, list[Event]](list)
        for alarm in enabled:
            if alarm.type == EVENT:
                alarms[alarm.project].append(alarm)
        servers = (each.record for each in self._controller.servers.read(connection))
        watched = {each.id: each for each in servers if each.project in alarms}
        since_s = min((each.watching_s for own in alarms.values() for each in own), default=transaction.now_s)
        image_projects = list(alarms) if self._tools.has_format_5() else []
        for event in take_events(connection, watched, since_s, transaction.now_s, image_projects):
            events[event.project].append(event)
        for project, own in events.items():
            self._fire_events(transaction, alarms[project], own)
        return bool(events)

    def _fire_events(self, transaction: TransactionContext, alarms: list[AlarmRecord], events: list[Event]) -> None:
        connection = transaction.connection
        for alarm_id, decisions in decide_events(alarms, events).items():
            alarm = store.find(connection, AlarmRecord, alarm_id, lock=True)
            if alarm is not None:
                with self._isolated(alarm), connection.begin_nested():
                    for decision in decisions:
                        alarm = self._firing.fire(transaction, alarm, decision)


def _has_new_reason(alarm: AlarmRecord, decision: Decision) -> bool:
    """Data is still missing, for another cause. That is shown, but runs no action."""
    return alarm.state == decision.state == NO_DATA and alarm.reason != decision.reason

"""The periodic job that evaluates all alarms.

Problem: on PostgreSQL several controllers are active, and each measures for itself. Two of them would act twice, and
contradict each other while one has a gap.

Idea: one controller holds a lease. It decides from memory, and writes only the alarms that change or act.

Invariants:
- A decision is committed only by the lease's owner, and only if the alarm is still as it was read.
- An alarm that fails, or a project with expensive alarms, holds up no other.
- Without enabled alarms nothing is written.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Final

import trio
from sqlalchemy import Connection, select
from sqlalchemy.exc import DBAPIError

from scheduler.alarms.decisions import Decision
from scheduler.alarms.event_alarms import decide_events
from scheduler.alarms.event_types import Event
from scheduler.alarms.events import take_events
from scheduler.alarms.firing import Firing
from scheduler.alarms.meters import slot_s
from scheduler.alarms.observer import Observer
from scheduler.alarms.time_constraints import is_within
from scheduler.lifecycle.controller import Controller
from scheduler.records import store
from scheduler.records.alarms import EVENT, NO_DATA, AlarmLeaseRecord, AlarmRecord
from scheduler.records.types import ServerRecord
from scheduler.sql.statements import stored_rows
from scheduler.transactions.operations import TransactionContext

ROUND_S: Final = 15.0
"""As often as servers are sampled. Only every second round is full, and has the rules with periods of a minute or more."""
LEASE_S: Final = 60.0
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
LOCK: Final = "alarm evaluator"
_TABLE: Final = store.TABLES[AlarmRecord]
_VERSIONS: Final = select(*_TABLE.c["id", "revision", "updated_s", "acted_s"]).where(_TABLE.c.enabled)


class Evaluator:
    """`on_commit` is called after alarms may have acted."""

    def __init__(self, controller: Controller, firing: Firing, on_commit: Callable[[], None]) -> None:
        self._controller = controller
        self._tools = controller.tools
        self._firing = firing
        self._on_commit = on_commit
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
        if servers is None:
            self._observers.clear()
            return
        self._observers[self._is_full] = Observer(self._controller, servers, self._observers.get(self._is_full))
        decided = await self._decide_all(self._observers[self._is_full])
        for first in range(0, len(decided), BATCH_MAX):
            await self._controller.request(partial(self._commit, decided[first : first + BATCH_MAX]))
            self._on_commit()
        wants_events = any(each.type == EVENT for each in self._alarms.values())
        if wants_events and await self._controller.request(self._on_events):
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
        """Returns all servers, or None if this controller has nothing to evaluate."""
        self._read_alarms(connection)
        if not self._alarms or not self._take_lease(connection):
            return None
        return [each.record for each in self._controller.servers.read(connection)]

    def _read_alarms(self, connection: Connection) -> None:
        versions = {row[0]: row for row in stored_rows(connection, _VERSIONS, {})}
        kept = {k: a for k, a in self._alarms.items() if versions.get(k) == (k, a.revision, a.updated_s, a.acted_s)}
        self._gap_began_s = {key: each for key, each in self._gap_began_s.items() if key in kept}
        changed = store.find_all(connection, AlarmRecord, sorted(versions.keys() - kept.keys()))
        self._alarms = kept | {each.id: each for each in changed if each.enabled}

    def _take_lease(self, connection: Connection) -> bool:
        now_s = self._tools.lease_clock(connection) if self._tools.lease_clock else self._tools.now_s()
        lease = _locked_lease(connection)
        is_ours, left_s = lease.owner == self._controller.name, lease.until_s - now_s
        if (LEASE_S / 2 if is_ours else 0) < left_s <= LEASE_S:  # a longer one is from a clock that was wrong
            return is_ours
        store.remove(connection, AlarmLeaseRecord, LOCK)
        store.add(connection, AlarmLeaseRecord(LOCK, self._controller.name, now_s + LEASE_S))
        return True

    async def _decide_all(self, observer: Observer) -> list[tuple[AlarmRecord, Decision]]:
        """The decisions that have to be written."""
        now_s, decided, spent, since_pause = self._tools.now_s(), [], Counter[str](), 0
        for alarm in list(self._alarms.values()):
            can_wait = not self._is_full and alarm.rule.metric and alarm.rule.granularity >= 60
            if alarm.type == EVENT or can_wait or spent[alarm.project] >= SLOTS_MAX:
                continue
            self._alarms[alarm.id] = self._alarms.pop(alarm.id)
            server_count, window_s = 1, alarm.rule.window_s
            with self._isolated(alarm):
                if is_within(alarm.time_constraints, now_s):
                    decision = await observer.decide(alarm)
                    server_count = decision.data.get("servers", 1)
                    if self._acts(alarm, decision, now_s) or _has_new_reason(alarm, decision):
                        urls = self._firing.urls(alarm, decision.state or alarm.state)
                        spent[alarm.project] += SLOTS_PER_ACTION * len(urls)
                        decided.append((alarm, decision))
            cost = server_count * (SLOTS_PER_SERVER + window_s // slot_s(window_s))
            cost += SLOTS_PER_TIME_CONSTRAINT * len(alarm.time_constraints)
            spent[alarm.project] += cost
            if (since_pause := since_pause + cost) >= SLOTS_PER_PAUSE or alarm.rule.query:
                since_pause = 0
                await trio.lowlevel.checkpoint()
        return decided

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

    def _commit(self, decided: Sequence[tuple[AlarmRecord, Decision]], transaction: TransactionContext) -> None:
        connection = transaction.connection
        if _locked_lease(connection).owner != self._controller.name:
            return
        for alarm, decision in decided:
            if store.find(connection, AlarmRecord, alarm.id, lock=True) != alarm:
                continue
            with self._isolated(alarm), connection.begin_nested():
                if _has_new_reason(alarm, decision):
                    store.change(connection, AlarmRecord, alarm.id, reason=decision.reason)
                else:
                    self._firing.fire(transaction, alarm, decision)

    def _on_events(self, transaction: TransactionContext) -> bool:
        """Fire the alarms that new events match. Returns whether there were events."""
        connection = transaction.connection
        if _locked_lease(connection).owner != self._controller.name:
            return False
        self._read_alarms(connection)  # an alarm that was created meanwhile must not miss its first events
        alarms, events = defaultdict[str, list[AlarmRecord]](list), defaultdict[str, list[Event]](list)
        for alarm in self._alarms.values():
            if alarm.type == EVENT:
                alarms[alarm.project].append(alarm)
        servers = (each.record for each in self._controller.servers.read(connection))
        watched = {each.id: each for each in servers if each.project in alarms}
        since_s = min((each.watching_s for own in alarms.values() for each in own), default=transaction.now_s)
        for event in take_events(connection, watched, since_s, transaction.now_s):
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


def _locked_lease(connection: Connection) -> AlarmLeaseRecord:
    store.lock_name(connection, LOCK)
    return store.find(connection, AlarmLeaseRecord, LOCK) or AlarmLeaseRecord(LOCK, "", 0.0)


def _has_new_reason(alarm: AlarmRecord, decision: Decision) -> bool:
    """Data is still missing, for another cause. That is shown, but runs no action."""
    return alarm.state == decision.state == NO_DATA and alarm.reason != decision.reason

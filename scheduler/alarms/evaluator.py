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
    """The state of one round of evaluation. Costs are in slots: one is the work of reading one sample."""

    observer: Observer
    now_s: float
    decided: list[tuple[AlarmRecord, Decision]] = field(default_factory=list)
    """The decisions that have yet to be written."""
    spent: Counter[str] = field(default_factory=Counter)
    """By project: the cost of its alarms and their actions so far."""
    slot_count: int = 0
    """The cost of all evaluations so far, without their actions."""


class Evaluator:
    """Evaluates all enabled alarms in rounds, while it has the lease. `on_commit` is called after alarms may have acted."""

    def __init__(self, controller: Controller, firing: Firing, on_commit: Callable[[], None]) -> None:
        self._controller = controller
        self._tools = controller.tools
        self._firing = firing
        self._on_commit = on_commit
        self._lease = StandingLease(ALARMS, LOCK, controller.name, controller.tools)
        self._gap_began_s: dict[str, float] = {}
        """By id of an alarm that still has a state: since when its data has been missing, on trio's clock."""
        self._alarms: dict[str, AlarmRecord] = {}
        """The enabled ones. Those that have waited longest for their turn come first."""
        self._is_full = False
        self._observers: dict[bool, Observer] = {}
        """That of the last full round, and of the last other one."""
        self._errors: list[Exception] = []

    async def run(self) -> None:
        """Evaluate the alarms every ROUND_S, until cancelled."""
        await self._tools.jobs.repeat("alarms", self.run_once, ROUND_S)

    async def run_once(self) -> None:
        """Run one round: decide and commit the threshold and member-health alarms, then fire event alarms.

        It does nothing without enabled alarms or without the lease. An alarm's error is raised when the others are done.
        """
        self._errors = []
        self._is_full = not self._is_full
        servers = await self._controller.read(self._read_alarms_and_servers)
        if servers is None or await self._lease.keep() is None:
            self._observers.clear()
            return
        observer = Observer(self._controller, servers, previous=self._observers.get(self._is_full))
        self._observers[self._is_full] = observer
        decided = await self._decide_all(observer)
        await self._commit_all(decided)

        event_alarms = [each for each in self._alarms.values() if each.type == EVENT]
        if event_alarms and await self._rehearse_all(event_alarms):
            had_events = await self._controller.request(self._fire_event_alarms)
            if had_events:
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

    def _read_alarms_and_servers(self, connection: Connection) -> list[ServerRecord] | None:
        """Refresh the enabled alarms in memory, and return all servers. Return None if no alarm is enabled."""
        self._read_alarms(connection)
        if not self._alarms:
            return None
        return [each.record for each in self._controller.servers.read(connection)]

    def _read_alarms(self, connection: Connection) -> None:
        """Bring the enabled alarms in memory up to date. Only those that have changed are read in full."""
        versions = {row[0]: row for row in stored_rows(connection, _VERSIONS, {})}
        unchanged = {
            key: alarm
            for key, alarm in self._alarms.items()
            if versions.get(key) == (key, alarm.revision, alarm.updated_s, alarm.acted_s)
        }
        self._gap_began_s = {key: began_s for key, began_s in self._gap_began_s.items() if key in unchanged}
        changed = store.find_all(connection, AlarmRecord, sorted(versions.keys() - unchanged.keys()))
        self._alarms = unchanged | {alarm.id: alarm for alarm in changed if alarm.enabled}

    def _has_lease(self, connection: Connection) -> bool:
        """Take the evaluator's lock for this transaction, and return whether this controller still holds the lease."""
        store.lock_name(connection, LOCK)
        return self._lease.lease is not None and self._lease.lease.is_held(connection)

    async def _attempt(self, alarm: AlarmRecord, step: Callable[[], Awaitable[object]]) -> bool:
        """Run a step of one alarm as a recorded attempt, so that a controller's death in it counts against that alarm.

        An alarm with too many deaths is disabled instead. Returns False if its turn has not come.
        """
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
        """Disable an alarm in which controllers keep dying, and say so in its state and history.

        Nothing happens if the lease is lost, or the alarm has changed since it was read.
        """
        connection = transaction.connection
        if not self._has_lease(connection) or store.find(connection, AlarmRecord, alarm.id, lock=True) != alarm:
            return
        log.warning("an alarm is held", alarm=alarm.id, reason=CAUSE)
        reason = f"{HELD}. Enable the alarm to go on, or delete it"
        changes = {"state": NO_DATA, "reason": reason, "state_s": transaction.now_s, "updated_s": transaction.now_s}
        store.change(connection, AlarmRecord, alarm.id, enabled=False, **changes)
        add_entry(transaction, alarm, TRANSITION, {"state": NO_DATA, "transition_reason": reason})

    async def _decide_all(self, observer: Observer) -> list[tuple[AlarmRecord, Decision]]:
        """Decide the threshold and member-health alarms whose turn it is. Return the decisions that have yet to be written.

        In a careful round, each decision is written at once instead.
        """
        this_round = _Round(observer, self._tools.now_s())
        paused_at = 0
        for alarm in list(self._alarms.values()):
            if not self._has_turn(this_round, alarm):
                continue
            self._alarms[alarm.id] = self._alarms.pop(alarm.id)  # to the end of the line
            if self._lease.is_careful:
                await self._attempt(alarm, partial(self._decide_and_commit, this_round, alarm))
            else:
                with self._isolated(alarm):
                    await self._decide(this_round, alarm)
            if this_round.slot_count - paused_at >= SLOTS_PER_PAUSE or alarm.rule.query:
                paused_at = this_round.slot_count
                await trio.lowlevel.checkpoint()
        return this_round.decided

    def _has_turn(self, this_round: _Round, alarm: AlarmRecord) -> bool:
        """Return whether to decide the alarm in this round.

        Event alarms are decided apart. Long periods wait for a full round, and a project's alarms stop at SLOTS_MAX.
        """
        if alarm.type == EVENT:
            return False
        has_long_periods = bool(alarm.rule.metric) and alarm.rule.granularity >= 60
        if has_long_periods and not self._is_full:
            return False
        return this_round.spent[alarm.project] < SLOTS_MAX

    async def _decide(self, this_round: _Round, alarm: AlarmRecord) -> None:
        """Evaluate one alarm, if its time constraints allow it, and charge the cost to its project.

        The decision is added to the round's if the alarm must act, or show a new reason.
        """
        server_count = 1
        try:
            if is_within(alarm.time_constraints, this_round.now_s):
                decision = await this_round.observer.decide(alarm)
                server_count = decision.data.get("servers", 1)
                if self._must_fire(alarm, decision, this_round.now_s) or _has_new_reason(alarm, decision):
                    urls = self._firing.urls(alarm, decision.state or alarm.state)
                    this_round.spent[alarm.project] += SLOTS_PER_ACTION * len(urls)
                    this_round.decided.append((alarm, decision))
        finally:
            window_s = alarm.rule.window_s
            cost = server_count * (SLOTS_PER_SERVER + window_s // slot_s(window_s))
            cost += SLOTS_PER_TIME_CONSTRAINT * len(alarm.time_constraints)
            this_round.spent[alarm.project] += cost
            this_round.slot_count += cost

    async def _decide_and_commit(self, this_round: _Round, alarm: AlarmRecord) -> None:
        """Evaluate one alarm, and write its decision at once."""
        await self._decide(this_round, alarm)
        decided = this_round.decided
        this_round.decided = []
        await self._commit_all(decided)

    def _is_short_gap(self, alarm: AlarmRecord, decision: Decision) -> bool:
        """Return whether an alarm that has a state has lacked data for less than GAP_S_MAX. It notes when a gap begins."""
        if decision.state != NO_DATA or alarm.state == NO_DATA:
            self._gap_began_s.pop(alarm.id, None)
            return False
        now_s = trio.current_time()
        began_s = self._gap_began_s.setdefault(alarm.id, now_s)
        return now_s - began_s < GAP_S_MAX

    def _must_fire(self, alarm: AlarmRecord, decision: Decision, now_s: float) -> bool:
        """Return whether the alarm must fire: its state changes, or its actions are due to be repeated.

        It does not fire during a short gap in its data.
        """
        if self._is_short_gap(alarm, decision):
            return False
        if decision.state != alarm.state:
            return decision.state is not None
        if not alarm.repeat_actions or alarm.state == NO_DATA:
            return False
        is_due = abs(now_s - alarm.acted_s) >= min(alarm.rule.granularity, REPEAT_S_MAX)
        return is_due and bool(self._firing.urls(alarm, alarm.state))

    async def _commit_all(self, decided: Sequence[tuple[AlarmRecord, Decision]]) -> None:
        """Write the decisions, BATCH_MAX in each transaction."""
        for first in range(0, len(decided), BATCH_MAX):
            await self._controller.request(partial(self._commit, decided[first : first + BATCH_MAX]))
            self._on_commit()

    def _commit(self, decided: Sequence[tuple[AlarmRecord, Decision]], transaction: TransactionContext) -> None:
        """Fire the alarms as decided, or only store their new reasons, if this controller still has the lease.

        An alarm that has changed since it was read is skipped. An alarm's error undoes only its own writes.
        """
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
        """In a careful round, try each event alarm alone and roll that back. Return whether they may now fire.

        They fire in one shared transaction, in which a death could not be blamed on any one of them.
        """
        if not self._lease.is_careful:
            return True
        for alarm in alarms:
            rehearse = partial(self._rehearse, alarm)
            had_turn = await self._attempt(alarm, partial(self._controller.request, rehearse))
            if not had_turn:
                return False
        return True

    def _rehearse(self, alarm: AlarmRecord, transaction: TransactionContext) -> None:
        """Fire one event alarm for the new events and roll that back, only to see whether the controller survives it."""
        if self._has_lease(transaction.connection):
            with transaction.connection.begin_nested() as savepoint:
                self._take_events(transaction, [alarm])
                savepoint.rollback()

    def _fire_event_alarms(self, transaction: TransactionContext) -> bool:
        """Fire the alarms that new events match. Returns whether there were events."""
        if not self._has_lease(transaction.connection):
            return False
        self._read_alarms(transaction.connection)  # an alarm that was created meanwhile must not miss its first events
        return self._take_events(transaction, self._alarms.values())

    def _take_events(self, transaction: TransactionContext, enabled: Iterable[AlarmRecord]) -> bool:
        """Take the new events, and fire those event alarms among `enabled` that match. Return whether there were events."""
        connection = transaction.connection
        event_alarms = [alarm for alarm in enabled if alarm.type == EVENT]
        alarms_by_project = defaultdict[str, list[AlarmRecord]](list)
        for alarm in event_alarms:
            alarms_by_project[alarm.project].append(alarm)
        servers = (each.record for each in self._controller.servers.read(connection))
        watched = {server.id: server for server in servers if server.project in alarms_by_project}
        since_s = min((alarm.watching_s for alarm in event_alarms), default=transaction.now_s)
        image_projects = list(alarms_by_project) if self._tools.has_format_5() else []

        events_by_project = defaultdict[str, list[Event]](list)
        for event in take_events(connection, watched, since_s, transaction.now_s, image_projects):
            events_by_project[event.project].append(event)
        for project, events in events_by_project.items():
            self._fire_in_project(transaction, alarms_by_project[project], events)
        return bool(events_by_project)

    def _fire_in_project(self, transaction: TransactionContext, alarms: list[AlarmRecord], events: list[Event]) -> None:
        """Fire one project's event alarms for its events. An alarm's error undoes only its own writes."""
        connection = transaction.connection
        for alarm_id, decisions in decide_events(alarms, events).items():
            alarm = store.find(connection, AlarmRecord, alarm_id, lock=True)
            if alarm is not None:
                with self._isolated(alarm), connection.begin_nested():
                    for decision in decisions:
                        alarm = self._firing.fire(transaction, alarm, decision)


def _has_new_reason(alarm: AlarmRecord, decision: Decision) -> bool:
    """Return whether data is still missing, but for another cause. That is shown, but runs no action."""
    return alarm.state == decision.state == NO_DATA and alarm.reason != decision.reason

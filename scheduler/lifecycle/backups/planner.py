"""The planner: starts the backups, test restores and prunes that schedules make due.

A round takes the wishes that are due from the `agenda`, and starts those for which `slots` has room. It runs when a task on
backups has ended, and when the next wish is due. Every controller runs a planner. A round is one transaction under one
lock, so two never start the same backup, or take the same slot.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from functools import cache, partial
from typing import TYPE_CHECKING, Final

import trio
from sqlalchemy import Connection, select

from old_imports import renamed_in
from scheduler.backups import policy
from scheduler.drivers.table import is_own_nodes
from scheduler.lifecycle.backups import operations, slots, usage
from scheduler.lifecycle.backups.agenda import Agenda, Wish, Work
from scheduler.lifecycle.backups.counting import keep_counting
from scheduler.lifecycle.backups.leftovers import keep_sweeping
from scheduler.lifecycle.backups.leftovers import sweep as sweep
from scheduler.lifecycle.backups.operations import Source, check_queue_of, queue_of, source_of_queue
from scheduler.lifecycle.backups.slots import Slots, Transfer
from scheduler.records import store
from scheduler.records.caches.server_cache import ServerCache
from scheduler.records.tables import BACKUPS, TASK_BACKUP, TASK_ROUTINE, TASKS
from scheduler.records.types import ServerRecord, TaskRecord, TaskState, VolumeRecord
from scheduler.records.volume.backups import BackupRecord, BackupState, ScheduleRecord
from scheduler.sql import statements
from scheduler.tasks import tasks
from scheduler.tasks.task_data.backups import Planned
from scheduler.tasks.task_data.common import Uses
from scheduler.tasks.tools import Tools
from scheduler.transactions.operations import TransactionContext

if TYPE_CHECKING:  # it loads every action, and actions import this package
    from scheduler.tasks.executor import Executor

ROUND_S: Final = 10.0
"""How often the planner reads which servers and volumes the schedules cover."""
WAITING_S: Final = 1.0
"""Between two rounds while a wish waits: no event tells of another controller's tasks, or of a raised quota."""
PAUSE_S_MIN: Final = 0.05
LOOKS_MAX: Final = 50
"""In one round, which keeps other transactions waiting."""
ROUTINE_KEPT_S: Final = 600.0
"""Alarms and clients have this long to see that a routine task has ended."""
_TRANSFERS: Final = ("backup", "snapshot-backup", "backup-test")
_OPEN: Final = select(TASKS.c.id).where(TASKS.c.state == TaskState.OPEN.value, tasks.IS_OF_BACKUPS)


class Planner:
    """Runs the backup schedules of one controller. It wakes the `executor`, and is woken by it."""

    def __init__(self, tools: Tools, servers: ServerCache | None = None, executor: Executor | None = None) -> None:
        self._tools = tools
        self._servers = servers or ServerCache()
        self._executor = executor
        self._agenda = Agenda()
        self._survey_at = -math.inf
        self._woken = trio.Event()
        self._backup_ended = trio.Event()

    def reread_schedules(self) -> None:
        """Have a changed schedule take effect at once."""
        self._survey_at = -math.inf
        self._woken.set()

    async def run(self, may_expire: Callable[[], bool] = lambda: True) -> None:
        """Run the schedules until cancelled.

        Retention waits until `may_expire`, and for a time that a majority of the machines agrees on.
        """
        run_once = partial(self._run_once, may_expire)
        await self._tools.jobs.repeat("backup-schedules", run_once, ROUND_S, wake=self._until_woken)

    async def _run_once(self, may_expire: Callable[[], bool]) -> float:
        """Run one round, and return the pause until the next."""
        tools = self._tools
        self._woken = trio.Event()
        if self._executor is not None:
            self._backup_ended = self._executor.next_backup_end()
        if must_survey := trio.current_time() >= self._survey_at:
            self._survey_at = trio.current_time() + ROUND_S
        expire, is_upgraded = may_expire() and tools.is_time_agreed(), tools.has_format_5()
        direct = {key for key, link in tools.pools.links.items() if is_upgraded and is_own_nodes(link.record.url)}

        def one_round(connection: Connection) -> _Round:
            if must_survey:
                self._survey(connection)
            done = _Round(TransactionContext(connection, tools.now_s(), tools.new_id), self._agenda, direct)
            done.run(expire=expire, looks_max=LOOKS_MAX)
            return done

        try:
            done = await tools.database.transact(one_round)
        except Exception:
            self._agenda = Agenda()
            self._survey_at = -math.inf
            raise
        if done.has_started and self._executor is not None:
            self._executor.wake()
        pause_s = min(done.next_s - tools.now_s(), self._survey_at - trio.current_time())
        return max(PAUSE_S_MIN, min(pause_s, WAITING_S if done.has_waiting else ROUND_S))

    def _survey(self, connection: Connection) -> None:
        schedules = store.all_of(connection, ScheduleRecord, paused=False)
        servers = [each.record for each in self._servers.read(connection)] if schedules else []
        self._agenda.survey(connection, schedules, servers)

    async def _until_woken(self) -> None:
        await trio.sleep(PAUSE_S_MIN)
        async with trio.open_nursery() as nursery:

            async def wait_for(event: trio.Event) -> None:
                await event.wait()
                nursery.cancel_scope.cancel()

            nursery.start_soon(wait_for, self._woken)
            nursery.start_soon(wait_for, self._backup_ended)


async def run_planner(
    tools: Tools, may_expire: Callable[[], bool] = lambda: True, planner: Planner | None = None
) -> None:
    """Run a planner and the other jobs on backups until cancelled."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(keep_sweeping, tools)
        nursery.start_soon(keep_counting, tools)
        await (planner or Planner(tools)).run(may_expire)


def plan(transaction: TransactionContext, *, expire: bool = True) -> None:
    """Run one round that remembers nothing, and so reads all records. It takes all data to pass through the controller."""
    connection, agenda = transaction.connection, Agenda()
    schedules = store.all_of(connection, ScheduleRecord, paused=False)
    agenda.survey(connection, schedules, store.all_of(connection, ServerRecord))
    _Round(transaction, agenda, set()).run(expire=expire)


def start_first_backups(transaction: TransactionContext, schedule: ScheduleRecord) -> None:
    """Start as many backups of a new schedule as have a slot. The controller's planner starts the others."""
    connection, agenda = transaction.connection, Agenda()
    servers = store.all_of(connection, ServerRecord, project=schedule.project)
    agenda.survey(connection, [] if schedule.paused else [schedule], servers)
    agenda.look_where_due(connection, transaction.now_s, LOOKS_MAX)
    _Round(transaction, agenda, set()).start(each for each in agenda.due(transaction.now_s) if each.work is Work.BACKUP)


def by_source(backups: Iterable[BackupRecord]) -> dict[str, list[BackupRecord]]:
    """Group backups by the id of their server or volume."""
    found = defaultdict(list)
    for backup in backups:
        found[backup.source_id].append(backup)
    return dict(found)


class _Round:
    """One transaction of the planner. `direct` has the ids of the pools whose hosts move the data themselves."""

    def __init__(self, transaction: TransactionContext, agenda: Agenda, direct: set[str]) -> None:
        self.has_started = False
        self.has_waiting = False
        self.next_s = math.inf
        self._transaction = transaction
        self._connection = connection = transaction.connection
        self._now_s = transaction.now_s
        self._agenda = agenda
        self._direct = direct
        self._quota_problem = cache(partial(usage.quota_problem, connection))
        self._stored_source = cache(partial(_find_source, connection))
        store.lock_name(connection, "backup planner")
        numbers = [number for (number,) in statements.stored_rows(connection, _OPEN, {})]
        self._open_tasks = store.find_all(connection, TaskRecord, numbers)
        self._busy: set[str] = set()
        self._slots = Slots()
        self._prune_count = 0
        self._test_counts: Counter[str] = Counter()
        self._asked_counts: Counter[str] = Counter()
        for task in sorted(self._open_tasks, key=lambda each: each.id):
            self._count(task)

    def run(self, *, expire: bool, looks_max: int | None = None) -> None:
        """Bring the agenda up to date, and start what is due."""
        agenda, connection, now_s = self._agenda, self._connection, self._now_s
        agenda.follow_tasks(connection, self._open_tasks)
        agenda.review_all(connection, now_s, may_expire=expire)
        agenda.look_where_due(connection, now_s, looks_max)
        self.start(agenda.due(now_s))
        self.next_s = agenda.next_s(now_s)

    def start(self, wishes: Iterable[Wish]) -> None:
        """Start the tasks of those wishes that may begin now."""
        for wish in wishes:
            if not self._may_start(wish):
                self.has_waiting = True
                continue
            self._agenda.drop(wish, self._now_s)
            if (task := self._submit(wish)) is None:
                self._agenda.look_later(wish.source_id, self._now_s + WAITING_S)
            else:
                self._count(task)
                self.has_started = True

    def _count(self, task: TaskRecord) -> None:
        """Note what an open task occupies. One that waits behind another of its source takes no slot."""
        self._test_counts[task.project] += task.kind == "backup-test"
        if task.subject in self._busy:
            return
        self._busy.add(task.subject)
        is_waiting = task.not_before_s > self._now_s
        self._prune_count += task.kind == "backup-prune" and not is_waiting
        if task.kind not in _TRANSFERS or not self._takes_slot(task):
            return
        if (source := self._source(source_of_queue(task.subject))) is not None:
            is_short = Planned.of(task.data).is_short and self._now_s - task.created_s < slots.SHORT_S_MAX
            transfer = self._transfer(source, is_test=task.kind == "backup-test", is_short=is_short)
            self._slots.take(transfer._replace(is_waiting=is_waiting))

    def _takes_slot(self, task: TaskRecord) -> bool:
        """Tell whether a transfer is counted. Of the backups that a project has asked for by hand, only a few are."""
        if task.kind == "backup-test" or Planned.of(task.data).is_short:
            return True
        backup = store.find(self._connection, BackupRecord, Uses.of(task.data).backup)
        if backup is not None and backup.schedule_id:
            return True
        self._asked_counts[task.project] += 1
        return self._asked_counts[task.project] <= slots.ASKED_COUNTED_MAX

    def _source(self, source_id: str) -> Source | None:
        return self._agenda.sources.get(source_id) or self._stored_source(source_id)

    def _transfer(self, source: Source, *, is_test: bool, is_short: bool) -> Transfer:
        holder = source
        if isinstance(source, VolumeRecord) and source.server_id:
            holder = self._source(source.server_id) or source
        host = holder.host_id if isinstance(holder, ServerRecord) else holder.sr_id
        return Transfer(host, passes_controller=is_test or source.pool_id not in self._direct, is_long=not is_short)

    def _may_start(self, wish: Wish) -> bool:
        queue = check_queue_of(wish.source_id) if wish.work is Work.TEST else queue_of(wish.source_id)
        if queue in self._busy:
            return False
        if wish.work is Work.PRUNE:
            return self._prune_count < slots.PRUNES_MAX
        source = self._agenda.sources.get(wish.source_id)
        if source is None:
            return False
        if not self._slots.has_room(self._transfer(source, is_test=wish.work is Work.TEST, is_short=wish.is_short)):
            return False
        if wish.work is Work.TEST:
            return self._test_counts[source.project] < operations.TESTS_MAX
        if self._quota_problem(source.project):
            return False
        # A backup waits for its source's other tasks, and would keep a slot meanwhile.
        return not wish.is_short or tasks.open_task(self._connection, source.id) is None

    def _submit(self, wish: Wish) -> TaskRecord | None:
        """Submit a wish's task, unless the records no longer ask for it."""
        backups = store.all_of(self._connection, BackupRecord, source_id=wish.source_id)
        if wish.work is Work.PRUNE:
            return self._prune(wish.source_id, backups)
        schedule = store.find(self._connection, ScheduleRecord, wish.schedule_id, lock=True)
        source = self._stored_source(wish.source_id)
        if schedule is None or schedule.paused or source is None or not _still_covers(schedule, source):
            return None
        own = [each for each in backups if each.schedule_id == schedule.id]
        if wish.work is Work.TEST:
            backup = policy.to_test(schedule, own, self._now_s)
            if backup is None:
                return None
            _, task = operations.verify_backup(
                self._transaction, backup.id, backup.project, restore=True, is_planned=True
            )
            return task
        if not policy.is_due(schedule, own, self._now_s):
            return None
        return operations.create_backup(
            self._transaction,
            source,
            lock_s=schedule.lock_s,
            schedule_id=schedule.id,
            freeze=policy.freezes(schedule, own, self._now_s),
            routine=policy.is_frequent(schedule),
            is_short=wish.is_short,
        )[1]

    def _prune(self, source_id: str, backups: Sequence[BackupRecord]) -> TaskRecord | None:
        if policy.prune_due_s((), backups, self._now_s) > self._now_s:
            return None
        _forget_routine_tasks(self._connection, source_id, self._now_s - ROUTINE_KEPT_S)
        is_routine = any(map(policy.is_frequent, self._agenda.covering.get(source_id, ())))
        return operations.prune(self._transaction, backups[0], is_planned=True, routine=is_routine)


def _find_source(connection: Connection, source_id: str) -> Source | None:
    return store.find(connection, ServerRecord, source_id) or store.find(connection, VolumeRecord, source_id)


def _still_covers(schedule: ScheduleRecord, source: Source) -> bool:
    """Whether a source that the last survey has found is still to be backed up."""
    is_tagged = isinstance(source, ServerRecord) and not set(schedule.tags).isdisjoint(source.tags)
    is_named = source.id in schedule.servers or source.id in schedule.volumes
    return (is_tagged or is_named) and operations.has_disks(source)


def _forget_routine_tasks(connection: Connection, source_id: str, before_s: float) -> None:
    """Remove a source's routine tasks that ended before that time, except those that tell the order of its backups."""
    marked = (BackupState.DELETING.value, BackupState.DELETED.value)
    kept = select(BACKUPS.c.id).where(BACKUPS.c.source_id == source_id, BACKUPS.c.state.not_in(marked))
    old = TASKS.delete().where(
        TASKS.c.subject == queue_of(source_id),
        TASKS.c.state != TaskState.OPEN.value,
        TASKS.c.finished_s < before_s,
        TASK_ROUTINE.is_not(None),
        TASK_BACKUP.is_(None) | TASK_BACKUP.not_in(kept),
    )
    connection.execute(old)


__getattr__ = renamed_in(__name__)

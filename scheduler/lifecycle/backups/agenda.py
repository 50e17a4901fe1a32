"""What each source of backups needs next, and from when on.

Problem: a slot should be used as soon as it is free, so the planner has several rounds a second. There can be a hundred
thousand backups, and a round can't read them.

Idea: a *look* at a source reads its backups, applies retention, and leaves its *wishes* in memory: a backup, a test or a
prune, each with a time. A source is looked at again when one of its tasks has ended, when its schedules have changed or one
of its locks has ended, and otherwise every ten minutes.

Rejected: storing each source's next run. It would be wrong after a restore of the database, a change by an earlier release,
or a jump of the clock.

Invariant: memory only says where to look. Whatever is started or deleted is decided from the records in that transaction.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Sequence
from enum import IntEnum
from typing import Final, NamedTuple

from sqlalchemy import Connection, bindparam, select

from scheduler.backups import policy
from scheduler.lifecycle.backups import operations, usage
from scheduler.lifecycle.backups.operations import Source, queue_of, source_of_queue
from scheduler.lifecycle.backups.schedules import sources_by_schedule
from scheduler.records import store
from scheduler.records.tables import BACKUPS, TASK_BACKUP, TASKS
from scheduler.records.types import ServerRecord, TaskRecord
from scheduler.records.volume.backups import BackupRecord, BackupState, ScheduleRecord
from scheduler.sql import statements
from scheduler.tasks import tasks

ALL_AGAIN_S: Final = 600.0
"""Finds what no task has announced, such as a backup that the store's audit has marked as damaged."""
REST_S: Final = 10.0
"""Between the starts of two prunes or tests of a source, so that one which keeps failing does not spin."""
_AT_ONCE: Final = -math.inf
_ORDER: Final = select(TASK_BACKUP, TASKS.c.id).where(TASKS.c.subject == bindparam("subject"), TASKS.c.kind == "backup")
_LATER_TASKS: Final = select(TASKS.c.id, TASKS.c.subject).where(TASKS.c.id > bindparam("task_id"))


class Work(IntEnum):
    """In the order in which wishes are served. After its backups, a source that is always due would never be pruned."""

    PRUNE = 0
    BACKUP = 1
    TEST = 2


class Wish(NamedTuple):
    """Work that a source needs from `due_s` on. Among wishes for the same work, the lowest `last_s` goes first."""

    work: Work
    last_s: float
    source_id: str
    due_s: float
    schedule_id: str = ""
    is_short: bool = False


class Agenda:
    """The wishes of all sources. It must be dropped if a transaction that used it fails."""

    def __init__(self) -> None:
        self.sources: dict[str, Source] = {}
        """Those that a schedule covers and that have disks, as of the last survey."""
        self.covering: dict[str, list[ScheduleRecord]] = {}
        """Their schedules, by the source's id."""
        self._schedules: dict[str, ScheduleRecord] = {}
        self._wishes: dict[str, list[Wish]] = {}
        self._look_s: dict[str, float] = {}
        self._begun_s: dict[tuple[Work, str], float] = {}
        self._all_s = math.inf
        self._may_expire = False
        self._open_sources: dict[int, str] = {}
        self._last_task_id: int | None = None

    def survey(
        self, connection: Connection, schedules: Sequence[ScheduleRecord], servers: Iterable[ServerRecord]
    ) -> None:
        """Find what these schedules cover, and have those sources looked at for which that has changed."""
        covered = sources_by_schedule(connection, schedules, servers)
        covering = defaultdict(list)
        self.sources = {}
        for schedule in schedules:
            for source in filter(operations.has_disks, covered[schedule.id]):
                self.sources[source.id] = source
                covering[source.id].append(schedule)
        changed = {key for key in {*covering, *self.covering} if covering.get(key) != self.covering.get(key)}
        if schedule_ids := [each.id for each in schedules if self._schedules.get(each.id) != each]:
            changed.update(_sources_with_backups(connection, schedule_ids))
        self._look_s |= dict.fromkeys(sorted(changed), _AT_ONCE)
        self.covering = dict(covering)
        self._schedules = {each.id: each for each in schedules}

    def follow_tasks(self, connection: Connection, open_tasks: Sequence[TaskRecord]) -> None:
        """Have those sources looked at whose tasks have ended since the last call."""
        if self._last_task_id is None:
            self._last_task_id = tasks.last_id(connection)
        known = self._open_sources
        for number, subject in statements.stored_rows(connection, _LATER_TASKS, {"task_id": self._last_task_id}):
            self._last_task_id = max(self._last_task_id, number)
            if subject.startswith(tasks.BACKUP_QUEUES):
                known[number] = source_of_queue(subject)
        self._open_sources = {task.id: source_of_queue(task.subject) for task in open_tasks}
        for number, source_id in known.items():
            if number not in self._open_sources:
                self._look_s[source_id] = _AT_ONCE

    def review_all(self, connection: Connection, now_s: float, *, may_expire: bool) -> None:
        """Have all sources looked at if it is time, if the clock has gone back, or if retention was just allowed."""
        is_recent = self._all_s <= now_s < self._all_s + ALL_AGAIN_S
        if not is_recent or (may_expire and not self._may_expire):
            self._all_s = now_s
            self._begun_s = {}
            with_backups = connection.scalars(select(BACKUPS.c.source_id).distinct()).all()
            for source_id in sorted({*with_backups, *self.sources}):
                self.look_later(source_id, now_s)
        self._may_expire = may_expire

    def look_later(self, source_id: str, look_s: float) -> None:
        """Have a source looked at by that time."""
        self._look_s[source_id] = min(look_s, self._look_s.get(source_id, look_s))

    def look_where_due(self, connection: Connection, now_s: float, count_max: int | None = None) -> None:
        """Look at the sources that wait for it, the most urgent first."""
        due = sorted((look_s, key) for key, look_s in self._look_s.items() if look_s <= now_s)
        for _, source_id in due[:count_max]:
            self.look(connection, source_id, now_s)

    def look(self, connection: Connection, source_id: str, now_s: float) -> None:
        """Mark the source's expired backups for deletion, and note its wishes."""
        backups = store.all_of(connection, BackupRecord, source_id=source_id)
        if self._may_expire and self._expire(connection, backups, now_s):
            backups = store.all_of(connection, BackupRecord, source_id=source_id)
        schedules = self.covering.get(source_id, [])
        wishes = [wish for each in schedules for wish in _wishes_of(each, source_id, backups, now_s)]
        if backups:
            needs_room = bool(schedules) and bool(usage.quota_problem(connection, backups[0].project))
            prune_s = policy.prune_due_s(() if needs_room else schedules, backups, now_s)
            wishes.append(Wish(Work.PRUNE, 0.0, source_id, prune_s))
        self._wishes[source_id] = [self._rested(each) for each in wishes if each.due_s < math.inf]
        if not self._wishes[source_id]:
            del self._wishes[source_id]
        self._look_s.pop(source_id, None)
        lock_ends_s = [each.locked_until_s for each in backups if each.schedule_id and each.locked_until_s > now_s]
        if lock_ends_s:
            self._look_s[source_id] = min(lock_ends_s)

    def due(self, now_s: float) -> list[Wish]:
        """Return the wishes whose time has come, in the order in which they are served."""
        return sorted(wish for wishes in self._wishes.values() for wish in wishes if wish.due_s <= now_s)

    def drop(self, wish: Wish, now_s: float) -> None:
        """Forget a wish whose task begins. The end of that task brings the next look."""
        if wish.work is not Work.BACKUP:
            self._begun_s[wish.work, wish.source_id] = now_s
        self._wishes[wish.source_id] = [each for each in self._wishes.get(wish.source_id, ()) if each != wish]

    def next_s(self, now_s: float) -> float:
        """Return when the next look is due, or the next wish that is not due yet."""
        wishes_s = (wish.due_s for wishes in self._wishes.values() for wish in wishes if wish.due_s > now_s)
        return min((*wishes_s, *self._look_s.values()), default=math.inf)

    def _rested(self, wish: Wish) -> Wish:
        begun_s = self._begun_s.get((wish.work, wish.source_id), -math.inf)
        return wish._replace(due_s=max(wish.due_s, begun_s + REST_S))

    def _expire(self, connection: Connection, backups: list[BackupRecord], now_s: float) -> bool:
        """Apply the retention of each schedule that has made some of a source's backups. Return whether any was marked."""
        has_marked = False
        for schedule_id in sorted({each.schedule_id for each in backups} & self._schedules.keys()):
            own = [each for each in backups if each.schedule_id == schedule_id]
            if not policy.expired(self._schedules[schedule_id], own, now_s):
                continue
            schedule = store.find(connection, ScheduleRecord, schedule_id, lock=True)
            if schedule is None or schedule.paused:
                continue
            order = dict(statements.stored_rows(connection, _ORDER, {"subject": queue_of(own[0].source_id)}))
            for backup in policy.expired(schedule, own, now_s, order):
                has_marked |= operations.mark_for_deletion(connection, backup)
        return has_marked


def _wishes_of(schedule: ScheduleRecord, source_id: str, backups: list[BackupRecord], now_s: float) -> list[Wish]:
    """Return a schedule's wishes for a source, given all backups of that source."""
    own = [each for each in backups if each.schedule_id == schedule.id]
    made_s = max((each.created_s for each in own if each.state is not BackupState.DELETED), default=0.0)
    tested_s = max((each.tested_s for each in own), default=0.0)
    backup_s = max(now_s, policy.backup_due_s(schedule, own, now_s))
    is_short = policy.is_short(schedule, backups, backup_s)
    return [
        Wish(Work.BACKUP, made_s, source_id, backup_s, schedule.id, is_short),
        Wish(Work.TEST, tested_s, source_id, policy.restore_due_s(schedule, own, now_s), schedule.id),
    ]


def _sources_with_backups(connection: Connection, schedule_ids: Sequence[str]) -> Iterable[str]:
    query = select(BACKUPS.c.source_id).distinct()
    if len(schedule_ids) <= statements.IDS_MAX:
        query = query.where(BACKUPS.c.schedule_id.in_(schedule_ids))
    return connection.scalars(query).all()

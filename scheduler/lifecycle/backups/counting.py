"""Counts the objects of backups in the store, and samples each project's total for usage reports.

Problem: tasks don't know every change of a source's figure (`usage`). Earlier releases keep none, a scan or a recovery
brings backups of unknown size, and a restored database has old figures.

Idea: list the objects of each source that was never counted, and of every other once a week, one source at a time. A count
beside a task would have that task's bytes twice or not at all, so it is repeated later. Short backups are let pass: a
frequent schedule may leave no gap, and they add little.

A sample holds until its project's next one. So an outage leaves no gap, and an unchanged total adds no row.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from functools import partial
from itertools import pairwise
from typing import Final

from sqlalchemy import Connection, func, select

from scheduler.backups import policy
from scheduler.backups.store import BackupStore
from scheduler.lifecycle.backups import usage
from scheduler.lifecycle.backups.operations import backup_store, queue_of
from scheduler.records import store
from scheduler.records.tables import BACKUP_USAGE, BACKUPS, TASKS
from scheduler.records.types import TaskState
from scheduler.records.volume.backups import BackupSampleRecord, BackupUsageRecord
from scheduler.tasks import tasks
from scheduler.tasks.task_data.backups import Planned
from scheduler.tasks.tools import Tools

COUNT_S: Final = 60.0
RECOUNT_S: Final = 7 * policy.DAY_S
RECOUNT_BEFORE_UPGRADE_S: Final = policy.DAY_S
"""Until `upgrade finish`, a controller of release 0.4 may have made and deleted backups."""
SOURCES_MAX: Final = 20
"""In one round."""
STEP_PAUSE_S: Final = 1.0
SAMPLE_S: Final = 3600.0
_FOLDERS: Final = ("blocks", "data", "manifests")
_SAMPLES: Final = store.TABLES[BackupSampleRecord]


async def keep_counting(tools: Tools) -> None:
    """Count and sample until cancelled."""

    async def run_once() -> float | None:
        try:
            has_more = await count_sources(tools)
        finally:
            if tools.is_time_agreed():
                await tools.database.transact(lambda connection: sample(connection, tools.now_s(), tools.new_id))
        return STEP_PAUSE_S if has_more else None

    await tools.jobs.repeat("backup-sizes", run_once, COUNT_S)


async def count_sources(tools: Tools) -> bool:
    """Count some of the sources that are due, and return whether more may be. Raises TryAgain."""
    age_s_max = RECOUNT_S if tools.has_format_5() else RECOUNT_BEFORE_UPGRADE_S
    due = await tools.database.transact(lambda connection: _due(connection, tools.now_s(), age_s_max))
    counted_count = 0
    for source_id in due:
        task_id = await tools.database.transact(partial(_begin_count, source_id=source_id))
        if task_id is None:
            continue
        stored_bytes = await _stored_bytes(backup_store(tools), source_id)
        finish = partial(_finish_count, source_id=source_id, task_id=task_id, stored_bytes=stored_bytes)
        counted_count += await tools.database.transact(partial(finish, now_s=tools.now_s()))
        if counted_count == SOURCES_MAX:
            return True
    return False


def _due(connection: Connection, now_s: float, age_s_max: float) -> list[str]:
    """Return the ids of the sources to count, first those without a figure. Forget the figures of those without backups."""
    with_backups = set(connection.scalars(select(BACKUPS.c.source_id).distinct()))
    counted_s = {each.id: each.counted_s for each in store.all_of(connection, BackupUsageRecord)}
    for source_id in counted_s.keys() - with_backups:
        has_backups = select(BACKUPS.c.id).where(BACKUPS.c.source_id == source_id).exists()
        connection.execute(BACKUP_USAGE.delete().where(BACKUP_USAGE.c.id == source_id, ~has_backups))
    times = sorted((counted_s.get(key, -1.0), key) for key in with_backups)
    return [key for time_s, key in times if now_s - time_s >= age_s_max or policy.is_future(time_s, now_s)]


def _begin_count(connection: Connection, source_id: str) -> int | None:
    """Return the number of the newest task, or None if the source can't be counted now."""
    task_id = tasks.last_id(connection)
    return None if _is_disturbed(connection, source_id, task_id) else task_id


def _finish_count(connection: Connection, source_id: str, task_id: int, stored_bytes: int, now_s: float) -> bool:
    """Record a count that began after this task, unless it was disturbed. Return whether it was recorded."""
    project = connection.scalar(select(BACKUPS.c.project).where(BACKUPS.c.source_id == source_id).limit(1))
    if project is None or _is_disturbed(connection, source_id, task_id):
        return False
    usage.set_stored(connection, source_id, project, stored_bytes)
    return store.change(connection, BackupUsageRecord, source_id, counted_s=now_s)


def _is_disturbed(connection: Connection, source_id: str, task_id: int) -> bool:
    """Whether a task that may change the source's size much is open, or is newer than that number."""
    is_recent = (TASKS.c.state == TaskState.OPEN.value) | (TASKS.c.id > task_id)
    found = connection.scalars(select(TASKS.c.data).where(TASKS.c.subject == queue_of(source_id), is_recent))
    return not all(Planned.of(data).is_short for data in found.all())


async def _stored_bytes(objects: BackupStore, source_id: str) -> int:
    total_bytes = 0
    for folder in _FOLDERS:
        sizes = await objects.sizes(f"{folder}/{source_id}/")
        total_bytes += sum(sizes.values())
    return total_bytes


def sample(connection: Connection, now_s: float, new_id: Callable[[], str]) -> None:
    """Record the totals that have changed, at most once an hour. A project's first bytes and its last count at once."""
    store.lock_name(connection, _SAMPLES.name)
    query = select(BACKUP_USAGE.c.project, func.sum(BACKUP_USAGE.c.stored_bytes)).group_by(BACKUP_USAGE.c.project)
    totals = {project: int(total) for project, total in connection.execute(query)}
    latest = {each.owner: each for each in _latest_samples(connection, now_s)}
    for project in sorted({*totals, *latest}):
        total_bytes, last = totals.get(project, 0), latest.get(project)
        last_bytes = last.stored_bytes if last else 0
        age_s = now_s - last.start_s if last else SAMPLE_S
        is_due = age_s >= SAMPLE_S or (age_s > 0 and 0 in (total_bytes, last_bytes))
        if total_bytes != last_bytes and is_due:
            store.add(connection, BackupSampleRecord(new_id(), project, now_s, total_bytes))


def gib_hours(connection: Connection, start_s: float, end_s: float, project: str = "") -> dict[str, float]:
    """Return the GiB-hours of backups in a period: of one project, or of all. Projects without any are left out."""
    if not project.isprintable():  # PostgreSQL refuses NUL
        return {}
    query = select(_SAMPLES.c.owner, _SAMPLES.c.start_s, _SAMPLES.c.stored_bytes)
    query = query.where(_SAMPLES.c.start_s > start_s, _SAMPLES.c.start_s < end_s).order_by(_SAMPLES.c.start_s)
    steps: dict[str, list[tuple[float, int]]] = defaultdict(list)
    for each in _latest_samples(connection, start_s, project) if start_s < end_s else ():
        steps[each.owner].append((start_s, each.stored_bytes))
    for owner, time_s, stored_bytes in connection.execute(
        query.where(_SAMPLES.c.owner == project) if project else query
    ):
        steps[owner].append((time_s, stored_bytes))
    found = {}
    for owner, own in steps.items():
        pairs = pairwise([*own, (end_s, 0)])
        if byte_seconds := sum(stored_bytes * (until_s - from_s) for (from_s, stored_bytes), (until_s, _) in pairs):
            found[owner] = byte_seconds / 3600 / (1 << 30)
    return found


def _latest_samples(connection: Connection, at_s: float, project: str = "") -> list[BackupSampleRecord]:
    """Return the sample that held at that time: of one project, or of each."""
    latest = select(_SAMPLES.c.owner, func.max(_SAMPLES.c.start_s).label("start_s")).where(_SAMPLES.c.start_s <= at_s)
    times = (latest.where(_SAMPLES.c.owner == project) if project else latest).group_by(_SAMPLES.c.owner).subquery()
    query = select(_SAMPLES).join(times, (_SAMPLES.c.owner == times.c.owner) & (_SAMPLES.c.start_s == times.c.start_s))
    return [store.from_row(BackupSampleRecord, row) for row in connection.execute(query)]

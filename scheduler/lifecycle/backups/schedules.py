"""Backup schedules: checked and stored, and which servers and volumes each one covers."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Final

from sqlalchemy import Connection

from scheduler.backups.policy import DAY_S, is_future
from scheduler.errors import RequestError
from scheduler.lifecycle.backups.operations import Source, check_lock, has_disks
from scheduler.records import store
from scheduler.records.types import ServerRecord, VolumeRecord
from scheduler.records.volume.backups import ScheduleRecord
from scheduler.transactions import references
from scheduler.transactions.database_parts import all_parts
from scheduler.transactions.new_records import add_record
from scheduler.transactions.operations import TransactionContext, check_name

KEEP_MAX: Final = 1000
SOURCES_MAX: Final = 1000
INTERVAL_S_MIN: Final = 60
INTERVAL_S_MAX: Final = 366 * DAY_S


@dataclass(frozen=True)
class ScheduleSettings:
    """The settings of a `ScheduleRecord` in a request, with names for servers and volumes.

    What is None keeps its value, or has the default.
    """

    servers: tuple[str, ...] | None = None
    volumes: tuple[str, ...] | None = None
    tags: tuple[str, ...] | None = None
    every_s: int | None = None
    at_s: int | None = None
    keep_last: int | None = None
    keep_daily: int | None = None
    keep_weekly: int | None = None
    keep_monthly: int | None = None
    lock_s: int | None = None
    test_every_s: int | None = None
    paused: bool | None = None
    keep_hourly: int | None = None


def create_schedule(
    transaction: TransactionContext, name: str, project: str, wanted: ScheduleSettings, *, id_: str = ""
) -> ScheduleRecord:
    """Check and record a new backup schedule. Raises RequestError, NoSuchRecord, NameTaken."""
    blank = ScheduleRecord(id_, check_name("backup schedule", name), check_name("project", project))
    return add_record(transaction, _changed(transaction, blank, wanted))


def set_schedule(transaction: TransactionContext, name: str, project: str, wanted: ScheduleSettings) -> ScheduleRecord:
    """Change a backup schedule, and return it. Raises RequestError, NoSuchRecord."""
    before = references.owned(transaction.connection, ScheduleRecord, name, project, lock=True)
    schedule = _changed(transaction, before, wanted)
    store.change(transaction.connection, ScheduleRecord, schedule.id, **asdict(schedule))
    return schedule


def _changed(transaction: TransactionContext, schedule: ScheduleRecord, wanted: ScheduleSettings) -> ScheduleRecord:
    connection = transaction.connection
    after = replace(schedule, **{name: value for name, value in asdict(wanted).items() if value is not None})
    check_schedule(after)
    if wanted.servers is not None:
        ids = {references.owned(connection, ServerRecord, name, schedule.project).id for name in wanted.servers}
        after = replace(after, servers=tuple(sorted(ids)))
    if wanted.volumes is not None:
        ids = {references.owned(connection, VolumeRecord, name, schedule.project).id for name in wanted.volumes}
        after = replace(after, volumes=tuple(sorted(ids)))
    return replace(after, changed_s=transaction.now_s)


def check_schedule(schedule: ScheduleRecord) -> None:
    """Raise RequestError unless the schedule's sources, intervals, counts and lock are within their limits."""
    if not 1 <= len(schedule.servers) + len(schedule.volumes) + len(schedule.tags) <= SOURCES_MAX:
        raise RequestError(
            f"a backup schedule needs at least one server, volume or tag, and takes {SOURCES_MAX} at most"
        )
    for tag in schedule.tags:
        if "," in check_name("tag", tag):
            raise RequestError(f"no server can have the tag {tag!r}, since it holds a comma; name each tag by itself")
    for interval_s in (schedule.every_s, schedule.test_every_s or INTERVAL_S_MIN):
        if not INTERVAL_S_MIN <= interval_s <= INTERVAL_S_MAX:
            raise RequestError(
                f"an interval of {interval_s} seconds is outside 1 minute..{INTERVAL_S_MAX // DAY_S} days"
            )
    if not 0 <= schedule.at_s < DAY_S:
        raise RequestError("the time of day is outside 00:00..23:59")
    counts = (
        schedule.keep_last,
        schedule.keep_hourly,
        schedule.keep_daily,
        schedule.keep_weekly,
        schedule.keep_monthly,
    )
    if schedule.keep_last < 1 or not all(0 <= count <= KEEP_MAX for count in counts):
        raise RequestError(f"a schedule keeps at least the last backup, and 0..{KEEP_MAX} by each rule")
    check_lock(schedule.lock_s)


def covered_since(source: Source, covering: Iterable[ScheduleRecord], now_s: float) -> dict[str, float]:
    """Return, by each schedule's id, a time by which it had begun to cover the source. Empty if that has no disks.

    The true time is not stored, and may be earlier: any change of a schedule may have added the source, and any change of
    a server its tag. A time in the future, from a wrong clock, does not count.
    """
    found = {}
    for schedule in covering if has_disks(source) else ():
        is_named = source.id in schedule.servers or source.id in schedule.volumes
        tagged_s = 0.0 if is_named else source.updated_s
        times_s = (0.0, schedule.changed_s, source.created_s, tagged_s)
        found[schedule.id] = max(each for each in times_s if not is_future(each, now_s))
    return found


def sources_of(connection: Connection, schedule: ScheduleRecord) -> list[Source]:
    """Return the servers and volumes that a schedule covers."""
    servers = store.all_of(connection, ServerRecord, project=schedule.project)
    return sources_by_schedule(connection, [schedule], servers)[schedule.id]


def sources_by_schedule(
    connection: Connection, schedules: Sequence[ScheduleRecord], servers: Iterable[ServerRecord]
) -> dict[str, list[Source]]:
    """Return what each schedule covers, by its id: those of `servers`, and then volumes, each sorted by name.

    Tags do not match the servers of database instances, which have backups of their own.
    """
    part_ids = {part.id for part in all_parts(connection)} if any(each.tags for each in schedules) else set()
    tagged: dict[tuple[str, str], list[str]] = defaultdict(list)
    sources: dict[str, Source] = {}
    for server in servers:
        sources[server.id] = server
        for tag in () if server.id in part_ids else server.tags:
            tagged[server.project, tag].append(server.id)
    volume_ids = {key for each in schedules for key in each.volumes}
    sources |= {each.id: each for each in store.find_all(connection, VolumeRecord, volume_ids)}
    found = {}
    for schedule in schedules:
        ids = {*schedule.servers, *schedule.volumes}.union(*(tagged[schedule.project, tag] for tag in schedule.tags))
        own = (sources[key] for key in ids if key in sources and sources[key].project == schedule.project)
        found[schedule.id] = sorted(own, key=lambda each: (isinstance(each, VolumeRecord), each.name))
    return found

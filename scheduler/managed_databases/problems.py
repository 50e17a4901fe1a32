"""What is wrong with an instance, for `database show`, `status` and alerts. Pure.

The archive is judged by what the store has, not by what the guest says.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Final

from ringstead_common.duration_text import rounded_duration
from scheduler.answers.databases import DatabaseProblem
from scheduler.leases.attempts import HELD
from scheduler.managed_databases.guest_protocol import Phase
from scheduler.records.applications.databases import DatabaseRecord, DatabaseState, RepositoryRecord

DOWN_AFTER_S: Final = 120.0
"""Longer than a restart or a failover."""
REPORT_AGE_S_MAX: Final = 300.0
STUCK_AFTER_S: Final = 900.0
ARCHIVE_LAG_S_MAX: Final = 300.0
"""The guest archives every minute, and the controller looks as often."""
FIRST_BACKUP_S_MAX: Final = 6 * 3600.0
HOLE_NEWS_S: Final = 86400.0
"""A hole in the restorable range is a problem for so long. Nothing mends it, so afterwards it is only shown."""
FULL_SHARE: Final = 0.85


def is_healthy(record: DatabaseRecord, now_s: float) -> bool:
    """Tell whether the guest has lately reported that PostgreSQL serves clients."""
    return record.report.phase == Phase.RUNNING and now_s - record.report.at_s < REPORT_AGE_S_MAX


def is_held(record: DatabaseRecord) -> bool:
    """Tell whether controllers leave an instance alone until its next request, because they kept dying in its work.

    The stored record has no field for that. Its fault begins with HELD, which is thus a part of the stored format.
    """
    return record.fault.startswith(HELD)


def used_share(record: DatabaseRecord) -> float:
    """Return how full the instance's disk is, from 0 to 1. It is 0 if the guest has not told."""
    report = record.report
    if not report.capacity_bytes:
        return 0.0
    return min(1.0, report.used_bytes / report.capacity_bytes)


def problems_of(record: DatabaseRecord, repository: RepositoryRecord | None, now_s: float) -> Iterator[DatabaseProblem]:
    """Yield what is wrong with an instance: a stuck change, an outage, its backups, its disk or its last test restore."""
    if is_held(record):
        yield DatabaseProblem("stuck", record.fault)
        return
    report = record.report
    is_changing = record.state is not DatabaseState.ERROR and record.applied_generation != record.generation
    if is_changing and record.fault and now_s - record.changed_s > STUCK_AFTER_S:
        yield DatabaseProblem("stuck", f"its last change can't be finished: {record.fault}")
    if not record.has_data or record.state in (DatabaseState.DELETING, DatabaseState.ERROR):
        return
    if is_healthy(record, now_s):
        yield from _backup_problems(record, repository.latest_s if repository else 0.0, now_s)
    elif report.phase == Phase.RUNNING:
        unseen = rounded_duration(now_s - report.at_s, down=True)
        yield DatabaseProblem("down", f"no controller has looked at it for {unseen}; see its log")
    elif now_s - report.since_s > DOWN_AFTER_S:
        reason = report.error or f"it is {report.phase}"
        advice = "see `ringstead database log`, or restart it"
        outage = rounded_duration(now_s - report.since_s, down=True)
        yield DatabaseProblem("down", f"it has been down for {outage}: {reason}; {advice}")
    share = used_share(record)
    if share >= FULL_SHARE:
        percent = int(share * 100)
        yield DatabaseProblem("disk", f"its disk is {percent} % full; grow it with `ringstead database resize`")
    if record.last_test.at_s and not record.last_test.passed:
        result = "could not run" if record.last_test.passed is None else "failed"
        advice = "`ringstead database test` tries again"
        yield DatabaseProblem("test", f"its last test restore {result}: {record.last_test.text}; {advice}")


def _backup_problems(record: DatabaseRecord, latest_s: float, now_s: float) -> Iterator[DatabaseProblem]:
    """Yield what is wrong with a running instance's archive and backups. `latest_s` is its newest restorable moment."""
    report = record.report
    running_s = now_s - report.since_s
    if not latest_s:
        error = report.archive_error or report.backup_error
        patience_s = ARCHIVE_LAG_S_MAX if error else FIRST_BACKUP_S_MAX
        if running_s > patience_s:
            yield DatabaseProblem("archive", f"it has no backup yet: {error or 'the first one has not ended'}")
        return
    lag_s = now_s - latest_s
    if min(lag_s, running_s * 2) > ARCHIVE_LAG_S_MAX:  # after an outage it has some time to catch up
        lag = rounded_duration(lag_s, down=True)
        reason = report.archive_error or "check that the object store takes writes"
        yield DatabaseProblem("archive", f"the last {lag} are not archived, and fill its disk: {reason}")
    hole = report.holes[-1] if report.holes else None
    if hole and now_s - hole.last_s < HOLE_NEWS_S:
        span = f"from {_utc_text(hole.first_s)} to {_utc_text(hole.last_s)}"
        advice = "a new base backup has repaired the later ones; check who or what has changed its bucket or clock"
        yield DatabaseProblem("backup", f"the moments {span} can't be restored, because {hole.reason}; {advice}")
    last_backup_s = max((each.ended_s for each in report.base_backups), default=report.since_s)
    age_s = now_s - last_backup_s
    if age_s > (2 * record.backup_every_hours + 1) * 3600:
        age = rounded_duration(age_s, down=True)
        reason = report.backup_error or "try `ringstead database backup create`"
        yield DatabaseProblem("backup", f"it has had no base backup for {age}: {reason}")


def _utc_text(time_s: float) -> str:
    return time.strftime("%F %T UTC", time.gmtime(time_s))

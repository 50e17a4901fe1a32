"""When a schedule makes, tests and deletes backups. Pure.

Problem: controllers are restarted, run side by side and are down for days. A stored "next run" would be missed or
taken twice.

Idea: no state but the backups themselves. Time is cut into intervals, and a source is due while the present interval has
no good backup. After an outage it gets one backup, not one for each missed interval.

Invariants:
- Retention counts good backups and never their age, so failures or an outage delete nothing.
- Locked backups are kept, and so are the last good ones: both by date and in the order in which they were made.
- A backup that is dated in the future counts for nothing, and is kept. Either its date or the present clock is wrong.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from itertools import groupby, islice
from typing import Final

from scheduler.records.volume.backups import BackupRecord, BackupState, ScheduleRecord

DAY_S: Final = 86400
RETRY_S: Final = 900
"""How long after a failed backup the next one is tried, unless a quarter of the interval is shorter."""
FREQUENT_S: Final = 900
"""A schedule with a shorter interval is frequent. It prunes a source's expired backups about this often."""
SHORT_BYTES_MAX: Final = 1 << 30
"""A backup that reads more is a long transfer."""
TEST_RETRY_S: Final = 6 * 3600
INCREMENTS_MAX: Final = 29
"""In format 1 the whole disk is then read again, so that a change which a pool failed to track does not stay out."""
SKEW_S_MAX: Final = 300
"""A date that is further ahead than this is in the future."""
_FIRST_SUNDAY_S: Final = 3 * DAY_S
_LOCK_STEP_S_MAX: Final = 7 * DAY_S


def interval_start_s(schedule: ScheduleRecord, now_s: float) -> float:
    """Return when the present interval began. Weeks begin on Sunday."""
    return now_s - (now_s - _FIRST_SUNDAY_S - schedule.at_s) % schedule.every_s


def is_future(time_s: float, now_s: float) -> bool:
    """Whether a time that was noted earlier cannot be right."""
    return time_s > now_s + SKEW_S_MAX


def good(backups: Iterable[BackupRecord], now_s: float = math.inf) -> list[BackupRecord]:
    """The backups that are verified and not dated in the future, the newest first."""
    found = (each for each in backups if each.state is BackupState.AVAILABLE and not is_future(each.created_s, now_s))
    return sorted(found, key=lambda each: each.created_s, reverse=True)


def is_frequent(schedule: ScheduleRecord) -> bool:
    return schedule.every_s < FREQUENT_S


def is_due(schedule: ScheduleRecord, backups: Sequence[BackupRecord], now_s: float) -> bool:
    """Whether a source needs a backup now. `backups`, here and below, are this schedule's of this source."""
    return backup_due_s(schedule, backups, now_s) <= now_s


def backup_due_s(schedule: ScheduleRecord, backups: Sequence[BackupRecord], now_s: float) -> float:
    """Return from when on the source needs its next backup."""
    start_s = interval_start_s(schedule, now_s)
    next_start_s = start_s + schedule.every_s
    present = [each for each in backups if start_s <= each.created_s and not is_future(each.created_s, now_s)]
    if good(present):
        return next_start_s
    retry_s = min(RETRY_S, schedule.every_s / 4)
    return min(next_start_s, max((each.created_s + retry_s for each in present), default=start_s))


def freezes(schedule: ScheduleRecord, backups: Sequence[BackupRecord], now_s: float) -> bool:
    """Whether a backup that starts now freezes the guest's file systems.

    A freeze stalls the guest's writes. So a frequent schedule freezes only for its first backup, and for each day's
    last, which is the one that retention keeps longest. If that interval is missed, the next backup makes up for it.
    """
    if not is_frequent(schedule):
        return True
    midnight_s = now_s // DAY_S * DAY_S
    todays_last_s = interval_start_s(schedule, midnight_s + DAY_S - 1)
    since_s = todays_last_s if todays_last_s <= now_s else interval_start_s(schedule, midnight_s - 1)
    return not any(since_s <= each.created_s and not is_future(each.created_s, now_s) for each in backups)


def is_short(schedule: ScheduleRecord, of_source: Sequence[BackupRecord], now_s: float) -> bool:
    """Whether a source's next backup is likely to copy little, given its backups of all schedules.

    One large backup may have been the first. Two in a row show that the disks are busy, or that nothing tracks them.
    """
    latest = good(of_source, now_s)[:2]
    if not latest or (len(latest) == 2 and min(each.read_bytes for each in latest) > SHORT_BYTES_MAX):
        return False
    return is_frequent(schedule) or now_s - latest[0].created_s < FREQUENT_S


def to_test(schedule: ScheduleRecord, backups: Sequence[BackupRecord], now_s: float) -> BackupRecord | None:
    """The backup that needs a test restore now."""
    return good(backups, now_s)[0] if restore_due_s(schedule, backups, now_s) <= now_s else None


def restore_due_s(schedule: ScheduleRecord, backups: Sequence[BackupRecord], now_s: float) -> float:
    """Return from when on the source needs its next test restore. That is never while it has no good backup."""
    if not schedule.test_every_s or not good(backups, now_s):
        return math.inf
    tests = [each for each in backups if each.tested_s and not is_future(each.tested_s, now_s)]
    if not tests:
        return 0.0
    last = max(tests, key=lambda each: each.tested_s)
    return last.tested_s + (min(TEST_RETRY_S, schedule.test_every_s) if last.test_fault else schedule.test_every_s)


def prune_due_s(schedules: Sequence[ScheduleRecord], of_source: Sequence[BackupRecord], now_s: float) -> float:
    """Return from when on a source needs a prune, given the schedules that cover it and all its backups.

    A prune reads all of the source's manifests, and holds up its backups. So under a frequent schedule it waits for
    the backups that expire in FREQUENT_S, or until no backup has been made, or a debt has waited, for that long.
    """
    marked_count = sum(each.state is BackupState.DELETING for each in of_source)
    debts_s = [each.blocks_locked_until_s for each in of_source if each.state is BackupState.DELETED]
    due_s = 0.0 if marked_count else min(debts_s, default=math.inf)
    every_s = min((each.every_s for each in schedules), default=FREQUENT_S)
    if every_s >= FREQUENT_S or marked_count * every_s >= FREQUENT_S:
        return due_s
    made_s = (each.created_s for each in of_source if not is_future(each.created_s, now_s))
    quiet_s = max(made_s, default=0.0) + FREQUENT_S
    overdue_s = min(debts_s, default=math.inf) + FREQUENT_S
    return max(due_s, min(quiet_s, overdue_s))


def expired(
    schedule: ScheduleRecord, backups: Sequence[BackupRecord], now_s: float, order: Mapping[str, int] | None = None
) -> list[BackupRecord]:
    """Return the backups that no rule keeps. The last one that passed a test is kept too: it is known to restore. So is
    the last one that was tested, whose record tells `status` the result and the schedule when the next test is due.

    `order` numbers the ids of backups as they were made, as far as that is known. It depends on no clock.
    """
    usable, numbers, last_count = good(backups, now_s), order or {}, max(1, schedule.keep_last)
    if not usable:
        return []
    numbered = sorted((each for each in good(backups) if each.id in numbers), key=lambda each: numbers[each.id])
    kept = usable[:last_count] + numbered[-last_count:]
    rules = (
        (schedule.keep_hourly, _hour_of),
        (schedule.keep_daily, _day_of),
        (schedule.keep_weekly, _week_of),
        (schedule.keep_monthly, _month_of),
    )
    for count, period_of in rules:
        periods = groupby(usable, key=period_of)
        kept += [next(of_period) for _, of_period in islice(periods, count)]
    if schedule.test_every_s:
        tested = sorted((each for each in usable if each.tested_s), key=lambda each: each.tested_s)
        passed = [each for each in tested if not each.test_fault]
        kept += passed[-1:] + tested[-1:]
    ids = {each.id for each in kept}
    before_s = {
        BackupState.AVAILABLE: now_s + SKEW_S_MAX,
        BackupState.FAILED: usable[0].created_s,
        BackupState.DAMAGED: min(each.created_s for each in kept),  # its other disks may still be needed
    }
    return [
        each
        for each in backups
        if each.id not in ids and each.created_s < before_s.get(each.state, 0) and each.locked_until_s <= now_s
    ]


def _hour_of(backup: BackupRecord) -> float:
    return backup.created_s // 3600


def _day_of(backup: BackupRecord) -> float:
    return backup.created_s // DAY_S


def _week_of(backup: BackupRecord) -> float:
    """Return the number of its ISO week since 1970. Those begin on Monday."""
    return (backup.created_s - _FIRST_SUNDAY_S - DAY_S) // (7 * DAY_S)


def _month_of(backup: BackupRecord) -> float:
    date = datetime.fromtimestamp(backup.created_s, UTC)
    return 12 * date.year + date.month


def blocks_locked_until_s(created_s: float, lock_s: int) -> float:
    """The end of a backup's lock, rounded up by a week at most: the locks of blocks that many backups share are then
    extended once a week, and not by every backup."""
    step_s = min(lock_s, _LOCK_STEP_S_MAX)
    return float(math.ceil((created_s + lock_s) / step_s) * step_s)


def is_late(schedule: ScheduleRecord, since_s: float, now_s: float) -> bool:
    """Whether a schedule that has made no backup of a source since then is more than one interval behind."""
    return now_s - since_s > 2 * schedule.every_s


def problem(
    schedules: Sequence[ScheduleRecord],
    backups: Sequence[BackupRecord],
    now_s: float,
    covered_s: Mapping[str, float] | None = None,
) -> str:
    """Return what an operator has to look at, given all schedules and backups of a source; empty if nothing.

    `covered_s` says by their ids since when the schedules cover the source. Without it, no first backup is late.
    """
    ended = [each for each in backups if each.state in (BackupState.AVAILABLE, BackupState.DAMAGED, BackupState.FAILED)]
    future = [each for each in good(ended) if is_future(each.created_s, now_s)]
    ended = [each for each in ended if not is_future(each.created_s, now_s)]
    wrong_date = f"backup {future[0].name} is dated in the future; check the clocks, or delete it" if future else ""
    missing_first = _missing_first(schedules, ended, now_s, covered_s or {})
    if not ended:
        return wrong_date or missing_first
    last, tested = max(ended, key=lambda each: each.created_s), max(ended, key=lambda each: each.tested_s)
    if last.state is not BackupState.AVAILABLE:
        return f"backup {last.name}: {last.state.value}: {last.fault}"
    if tested.test_fault:
        return f"the test restore of {tested.name} failed: {tested.test_fault}"
    for schedule in schedules:
        # Beside another schedule it has other locks or another retention, so only its own backups count.
        own = [each for each in ended if each.schedule_id == schedule.id] if len(schedules) > 1 else []
        newest = max(own, key=lambda each: each.created_s, default=last)
        if newest.state is not BackupState.AVAILABLE:
            return f"backup {newest.name}: {newest.state.value}: {newest.fault}"
        if is_late(schedule, newest.created_s, now_s):
            return f"schedule {schedule.name} is more than one interval behind"
    return wrong_date or missing_first


def _missing_first(
    schedules: Sequence[ScheduleRecord], ended: Sequence[BackupRecord], now_s: float, covered_s: Mapping[str, float]
) -> str:
    """Return the words for a schedule whose first backup is late. For a source's only schedule, any backup will do."""
    for schedule in schedules:
        has_one = any(each.schedule_id == schedule.id or len(schedules) == 1 for each in ended)
        if not has_one and is_late(schedule, covered_s.get(schedule.id, now_s), now_s):
            return f"schedule {schedule.name} is more than one interval behind with its first backup"
    return ""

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
from typing import Final

from scheduler.records.volume.backups import BackupRecord, BackupState, ScheduleRecord

DAY_S: Final = 86400
RETRY_S: Final = 900
"""How long after a failed backup the next one is tried."""
TEST_RETRY_S: Final = 6 * 3600
INCREMENTS_MAX: Final = 29
"""Then the whole disk is read again, so that a change which a pool failed to track does not stay out for ever."""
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


def is_due(schedule: ScheduleRecord, backups: Sequence[BackupRecord], now_s: float) -> bool:
    """Whether a source needs a backup now. `backups`, here and below, are this schedule's of this source."""
    start_s = interval_start_s(schedule, now_s)
    present = [each for each in backups if start_s <= each.created_s and not is_future(each.created_s, now_s)]
    return not good(present) and all(now_s - each.created_s >= RETRY_S for each in present)


def to_test(schedule: ScheduleRecord, backups: Sequence[BackupRecord], now_s: float) -> BackupRecord | None:
    """The backup that needs a test restore now."""
    if not schedule.test_every_s or not (candidates := good(backups, now_s)):
        return None
    tests = [each for each in backups if not is_future(each.tested_s, now_s)]
    if not tests:
        return candidates[0]
    last = max(tests, key=lambda each: each.tested_s)
    wait_s = min(TEST_RETRY_S, schedule.test_every_s) if last.test_fault else schedule.test_every_s
    return candidates[0] if now_s - last.tested_s >= wait_s else None


def expired(
    schedule: ScheduleRecord, backups: Sequence[BackupRecord], now_s: float, order: Mapping[str, int] | None = None
) -> list[BackupRecord]:
    """Return the backups that no rule keeps. The one that was tested last is kept too: it is known to restore.

    `order` numbers the ids of backups as they were made, as far as that is known. It depends on no clock.
    """
    usable, numbers, last_count = good(backups, now_s), order or {}, max(1, schedule.keep_last)
    if not usable:
        return []
    numbered = sorted((each for each in good(backups) if each.id in numbers), key=lambda each: numbers[each.id])
    kept = usable[:last_count] + numbered[-last_count:]
    for count, period in ((schedule.keep_daily, "%F"), (schedule.keep_weekly, "%G%V"), (schedule.keep_monthly, "%Y%m")):
        newest: dict[str, BackupRecord] = {}
        for each in usable:
            newest.setdefault(datetime.fromtimestamp(each.created_s, UTC).strftime(period), each)
        kept += list(newest.values())[:count]
    if schedule.test_every_s and (passed := [each for each in usable if each.tested_s and not each.test_fault]):
        kept.append(max(passed, key=lambda each: each.tested_s))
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


def blocks_locked_until_s(created_s: float, lock_s: int) -> float:
    """The end of a backup's lock, rounded up by a week at most: the locks of blocks that many backups share are then
    extended once a week, and not by every backup."""
    step_s = min(lock_s, _LOCK_STEP_S_MAX)
    return float(math.ceil((created_s + lock_s) / step_s) * step_s)


def problem(schedules: Sequence[ScheduleRecord], backups: Sequence[BackupRecord], now_s: float) -> str:
    """What an operator has to look at, given all schedules and backups of a source; empty if nothing."""
    ended = [each for each in backups if each.state in (BackupState.AVAILABLE, BackupState.DAMAGED, BackupState.FAILED)]
    future = [each for each in good(ended) if is_future(each.created_s, now_s)]
    ended = [each for each in ended if not is_future(each.created_s, now_s)]
    wrong_date = f"backup {future[0].name} is dated in the future; check the clocks, or delete it" if future else ""
    if not ended:
        return wrong_date
    last, tested = max(ended, key=lambda each: each.created_s), max(ended, key=lambda each: each.tested_s)
    if last.state is not BackupState.AVAILABLE:
        return f"backup {last.name}: {last.state.value}: {last.fault}"
    if tested.test_fault:
        return f"the test restore of {tested.name} failed: {tested.test_fault}"
    late = [each.name for each in schedules if now_s - last.created_s > 2 * each.every_s]
    return f"schedule {late[0]} is more than one interval behind" if late else wrong_date

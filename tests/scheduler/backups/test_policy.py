"""What schedules keep, and when they are due."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime

from hypothesis import given, settings
from hypothesis import strategies as st

from scheduler.backups.policy import DAY_S, expired, good, interval_start_s, is_due, problem, to_test
from scheduler.records.volume.backups import BackupRecord, BackupState, ScheduleRecord, SourceKind

NEW_YEAR_S = datetime(2025, 1, 1, tzinfo=UTC).timestamp()
SCHEDULE = ScheduleRecord("s", "s", "demo", keep_last=2, keep_daily=3, keep_weekly=2, keep_monthly=3)


def made(day: int, state: BackupState = BackupState.AVAILABLE, lock_days: int = 0) -> BackupRecord:
    """A backup that is called after its date."""
    at_s = NEW_YEAR_S + day * DAY_S
    name = f"{datetime.fromtimestamp(at_s, UTC):%m-%d}"
    return BackupRecord(
        name, name, "demo", SourceKind.SERVER, "w", "web", state, at_s, locked_until_s=at_s + lock_days * DAY_S
    )


def test_days_weeks_and_months() -> None:
    """Pruned every day, a hundred days leave the last days, the last Sunday and the months' ends."""
    kept: list[BackupRecord] = []
    for day in range(100):
        kept.append(made(day))
        kept = [each for each in kept if each not in expired(SCHEDULE, kept, kept[-1].created_s)]
    assert [each.name for each in kept] == ["02-28", "03-31", "04-06", "04-08", "04-09", "04-10"]


@settings(derandomize=True, max_examples=50, deadline=None)
@given(st.dictionaries(st.integers(0, 99), st.tuples(st.sampled_from(BackupState), st.integers(0, 50))))
def test_what_never_expires(history: dict[int, tuple[BackupState, int]]) -> None:
    """The newest good backups, locked ones and unfinished ones stay, and pruning twice removes no more."""
    backups, now_s = [made(day, *rest) for day, rest in history.items()], NEW_YEAR_S + 100 * DAY_S
    gone = expired(SCHEDULE, backups, now_s)
    assert not any(b in good(backups)[:2] or b.locked_until_s > now_s or b.state is BackupState.CREATING for b in gone)
    assert expired(SCHEDULE, [each for each in backups if each not in gone], now_s) == []


def test_intervals() -> None:
    """Weeks begin on Sunday at the given time, and a backup from a wrong clock's future does not count."""
    weekly = replace(SCHEDULE, every_s=7 * DAY_S, at_s=7200)
    assert f"{datetime.fromtimestamp(interval_start_s(weekly, NEW_YEAR_S), UTC):%F %R}" == "2024-12-29 02:00"
    assert [is_due(weekly, [made(day)], NEW_YEAR_S) for day in (-3, -2, 300)] == [True, False, True]


def test_a_backup_from_the_future_counts_for_nothing() -> None:
    """It is kept and reported, displaces no other, and delays neither backups nor tests."""
    schedule, now_s = ScheduleRecord("s", "s", "demo", keep_last=1), NEW_YEAR_S + 2 * DAY_S
    backups = [made(0), made(1), replace(made(3), tested_s=NEW_YEAR_S + 3 * DAY_S, locked_until_s=0)]
    assert expired(schedule, backups, now_s) == [made(0)]
    assert is_due(schedule, backups, now_s)
    assert to_test(schedule, backups, now_s) == made(1)
    assert "01-04 is dated in the future" in problem([schedule], backups, now_s)


def test_the_backup_that_was_made_last_is_kept_whatever_its_date() -> None:
    """Its clock was behind, or the date of an older one has come meanwhile."""
    schedule, backups = ScheduleRecord("s", "s", "demo", keep_last=1), [made(5), made(6), made(0)]
    order = {each.id: number for number, each in enumerate(backups)}
    assert expired(schedule, backups, NEW_YEAR_S + 7 * DAY_S, order) == [made(5)]

"""What schedules keep, and when they are due."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime

from hypothesis import given, settings
from hypothesis import strategies as st

from scheduler.backups.policy import (
    DAY_S,
    backup_due_s,
    expired,
    freezes,
    good,
    interval_start_s,
    is_due,
    is_short,
    problem,
    prune_due_s,
    to_test,
)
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


def test_minutes_thin_out_to_hours_and_days() -> None:
    """Pruned after each backup, 50 hours leave the last ones, and the ends of the last hours and days."""
    schedule = ScheduleRecord("s", "s", "demo", every_s=600, keep_last=2, keep_hourly=3, keep_daily=3)
    kept: list[BackupRecord] = []
    for at_s in range(0, 50 * 3600, 600):
        name = f"{datetime.fromtimestamp(NEW_YEAR_S + at_s, UTC):%d %R}"
        kept.append(replace(made(0), id=name, created_s=NEW_YEAR_S + at_s))
        gone = expired(schedule, kept, kept[-1].created_s)
        kept = [each for each in kept if each not in gone]
    assert [each.id for each in kept] == ["01 23:50", "02 23:50", "03 00:50", "03 01:40", "03 01:50"]


@settings(derandomize=True, max_examples=50, deadline=None)
@given(st.sets(st.integers(0, 800 * 24), min_size=1, max_size=40))
def test_periods_are_those_of_the_calendar(hours: set[int]) -> None:
    """Each rule keeps the last backup of its newest periods, as `strftime` names them."""
    backups = [replace(made(0), id=str(hour), created_s=NEW_YEAR_S + 3600 * hour) for hour in sorted(hours)]
    for rule, period in (("hourly", "%F %H"), ("daily", "%F"), ("weekly", "%G%V"), ("monthly", "%Y%m")):
        schedule = ScheduleRecord("s", "s", "demo", keep_last=1, **{f"keep_{rule}": 20})
        last = {datetime.fromtimestamp(each.created_s, UTC).strftime(period): each for each in backups}
        gone = expired(schedule, backups, NEW_YEAR_S + 900 * DAY_S)
        assert [each for each in backups if each not in gone] == list(last.values())[-20:]


def test_a_retry_waits_a_quarter_of_the_interval_and_at_most_15_minutes() -> None:
    """The next interval does not wait for it."""
    failed = made(0, BackupState.FAILED)
    waits_s = [backup_due_s(replace(SCHEDULE, every_s=s), [failed], NEW_YEAR_S) - NEW_YEAR_S for s in (60, 3600, DAY_S)]
    assert waits_s == [15, 900, 900]
    late = replace(failed, created_s=NEW_YEAR_S + 55)
    assert backup_due_s(replace(SCHEDULE, every_s=60), [late], NEW_YEAR_S + 56) == NEW_YEAR_S + 60


def test_a_missed_freeze_is_made_up_for() -> None:
    """The controller was down in the day's last minute."""
    often, before = replace(SCHEDULE, every_s=60), replace(made(0), created_s=NEW_YEAR_S - 100)
    assert freezes(often, [before], NEW_YEAR_S + 300)
    assert not freezes(often, [before, replace(before, created_s=NEW_YEAR_S + 300)], NEW_YEAR_S + 360)


def test_backups_that_keep_reading_much_are_long() -> None:
    """One large backup is not enough: it may have been the first."""
    often, now_s = replace(SCHEDULE, every_s=60), NEW_YEAR_S + 2 * DAY_S
    large = [replace(made(day), read_bytes=5 << 30) for day in (0, 1)]
    found = [is_short(often, backups, now_s) for backups in ([], large[:1], large, [*large, made(2)])]
    assert found == [False, True, False, True]
    assert [is_short(SCHEDULE, [made(day)], now_s) for day in (1, 2)] == [False, True]


def test_frequent_backups_do_not_put_a_debt_off_for_ever() -> None:
    """Nothing expires, so no prune would come for another reason."""
    debt = replace(made(0, BackupState.DELETED), blocks_locked_until_s=NEW_YEAR_S)
    now_s = NEW_YEAR_S + DAY_S
    assert prune_due_s([replace(SCHEDULE, every_s=60)], [debt, made(1)], now_s) <= now_s

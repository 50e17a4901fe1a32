"""One rule for the leases of all four kinds of work, on SQLite and PostgreSQL."""

from __future__ import annotations

import pytest
from sqlalchemy import Engine

from ringstead.control_data.held_tasks import with_leases_ended
from scheduler.leases import attempts, handover
from scheduler.leases.lease import ALARMS, LEASE_KINDS, STACK, TASK, Lease, LeaseKind
from scheduler.records import store
from scheduler.records.applications.alarms import AlarmLeaseRecord
from scheduler.records.applications.stacks import StackRecord
from scheduler.records.infrastructure.attempts import AttemptRecord
from scheduler.records.types import TaskRecord, TaskState
from scheduler.tasks import holds, tasks
from tests.scheduler.lifecycle.world import World
from tests.scheduler.records.conftest import engine

__all__ = ["engine"]

NOW_S, YEAR_S = 1.8e9, 3e7
each_kind = pytest.mark.parametrize("kind", LEASE_KINDS, ids=lambda kind: kind.name)


class Row:
    """One piece of work."""

    def __init__(self, engine: Engine, kind: LeaseKind) -> None:
        self.engine, self.kind, self.key = engine, kind, "it"
        if kind is TASK:
            self.key = self.do(tasks.submit, "build", "s", "demo", {}, NOW_S).id
        elif kind is STACK:
            self.do(store.add, StackRecord("it", "it", "demo", NOW_S, is_due=True))
        else:
            self.do(store.add, kind.record("it", "", 0.0, 0))

    def do(self, work, *arguments, **more):
        with self.engine.begin() as connection:
            return work(connection, *arguments, **more)

    def take(self, name: str, now_s: float = NOW_S) -> Lease | None:
        if not self.do(self.kind.take, self.key, name, now_s, 20.0):
            return None
        return self.kind.of(self.do(store.get, self.kind.record, self.key))

    def deaths_found_by(self, name: str, now_s: float = NOW_S, request: str = "") -> int:
        return self.do(attempts.begin, self.take(name, now_s), request).death_count


@each_kind
@pytest.mark.parametrize("skew_s", [-YEAR_S, YEAR_S])
def test_a_wrong_clock_blocks_no_work_and_lets_no_two_write(engine, kind, skew_s):
    """A lease that was dated a year wrong is free, and its holder's writes are refused from then on."""
    row = Row(engine, kind)
    wrong = row.take("one", NOW_S + skew_s)
    right = row.take("two")
    assert row.take("three", NOW_S + 19) is None
    assert (row.do(wrong.is_held), row.do(wrong.renew, NOW_S), row.do(wrong.give_back)) == (False, False, False)
    assert row.do(right.is_held, shared=True)
    assert row.do(right.give_back)
    assert not row.do(right.is_held)
    assert row.take("three")


@each_kind
def test_a_takeover_ends_the_lease_and_keeps_the_count(kind):
    """The standby goes on at once, with its copy of the database."""
    world = World()
    row = Row(world.engine, kind)
    assert row.deaths_found_by("one") == 0
    world.go_back(with_leases_ended(world.save()))
    assert row.deaths_found_by("two") == 1


@each_kind
def test_only_deaths_count(engine, kind):
    """Clean stops, a lease that ran out in a live process, and holders of release 0.4 don't."""
    row = Row(engine, kind)
    assert row.deaths_found_by("one") == 0
    row.do(handover.after_clean_stop, "one")
    assert row.deaths_found_by("two") == 0
    assert row.deaths_found_by("two", NOW_S + 21) == 0
    row.do(handover.after_clean_stop, "two")
    assert row.take("earlier release")
    assert row.deaths_found_by("one", NOW_S + 21) == 0
    row.do(handover.after_crash, "one")
    assert row.deaths_found_by("one") == 1
    assert row.deaths_found_by("two", NOW_S + 21) == 2
    assert row.deaths_found_by("one", NOW_S + 42, "another request") == 0


def test_release_0_4_can_take_the_alarms_lease(engine):
    """It writes a new row without a fence, so the fence alone would repeat."""
    row = Row(engine, ALARMS)
    ours = row.take("one")
    row.do(store.remove, AlarmLeaseRecord, "it")
    row.do(
        lambda connection: connection.execute(ALARMS.table.insert().values(id="it", owner="old", until_s=NOW_S + 60))
    )
    assert row.take("two") is None
    assert row.take("two", NOW_S + 61).fence == ours.fence
    assert not row.do(ours.is_held)


def test_the_counts_of_ended_work_are_removed(engine):
    """Release 0.4 ends a task without removing its count."""
    rows = [Row(engine, kind) for kind in (TASK, TASK, STACK)]
    for row in rows:
        row.deaths_found_by("one")
    row.do(store.change, TaskRecord, rows[0].key, state=TaskState.DONE)
    row.do(handover.forget_ended)
    assert [each.id for each in row.do(store.all_of, AttemptRecord)] == ["stack/it", f"task/{rows[1].key}"]


def test_a_task_that_is_held_after_it_was_found_due_is_not_taken(engine, monkeypatch):
    """With PostgreSQL, another controller can take and hold it between the two statements."""
    row, take = Row(engine, TASK), TASK.take

    def hold_and_take(connection, *arguments):
        store.change(connection, TaskRecord, row.key, not_before_s=holds.NEVER_S)
        return take(connection, *arguments)

    monkeypatch.setattr(TASK, "take", hold_and_take)
    assert row.do(tasks.take, "one", NOW_S, 20.0) is None
    assert row.do(store.get, TaskRecord, row.key).lease_owner == ""

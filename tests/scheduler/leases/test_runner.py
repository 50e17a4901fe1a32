"""The runner of an engine, on a virtual clock."""

from __future__ import annotations

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from scheduler.leases.runner import Runner
from scheduler.tasks.periodic import PeriodicJobs

EVERY_S = 10.0


async def _nothing() -> None:
    pass


@pytest.fixture
async def runner(nursery: trio.Nursery) -> Runner[str]:
    started = Runner[str](PeriodicJobs())
    nursery.start_soon(started.run, "things", _nothing, EVERY_S)
    await wait_all_tasks_blocked()
    return started


async def test_a_wake_up_ends_the_pause_even_if_it_comes_during_a_poll(autojump_clock):
    runner = Runner[str](PeriodicJobs())
    polled_s = []

    async def poll() -> None:
        polled_s.append(trio.current_time())
        if len(polled_s) == 2:
            runner.wake()

    with trio.move_on_after(2.5 * EVERY_S):
        await runner.run("things", poll, EVERY_S)
    assert polled_s == [0, EVERY_S, EVERY_S, 2 * EVERY_S]


async def test_a_worker_is_listed_until_its_work_ends(runner):
    done = trio.Event()
    runner.start_worker("a", "worker", done.wait)
    assert runner.workers == {"a": "worker"}
    done.set()
    await wait_all_tasks_blocked()
    assert runner.workers == {}


async def test_a_cancelled_worker_does_not_remove_its_successor(runner):
    ended = []

    async def work() -> None:
        try:
            await trio.sleep_forever()
        finally:
            ended.append(True)

    runner.start_task(work)
    runner.start_worker("a", "first", work)
    runner.cancel_all()
    runner.start_worker("a", "second", work)
    await wait_all_tasks_blocked()
    assert len(ended) == 2
    assert runner.workers == {"a": "second"}

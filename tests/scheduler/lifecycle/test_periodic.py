"""The runner of periodic jobs, and what `status` makes of its records."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import asdict
from functools import partial

import pytest
import trio
from sqlalchemy.exc import OperationalError
from trio.testing import MockClock

from ringstead.health.findings import job_findings
from scheduler.drivers.hypervisor import Unreachable
from scheduler.tasks.periodic import FAILING_AFTER_S, STUCK_AFTER_S, JobStatus, PeriodicJobs


@asynccontextmanager
async def running(results: list, **options) -> AsyncIterator[tuple[PeriodicJobs, list[float]]]:
    """A job whose rounds take a second and end with these results, and then hang; and the times at which they began."""
    jobs, began = PeriodicJobs(), []

    async def run_once() -> float | None:
        began.append(trio.current_time())
        await trio.sleep(1 if results else float("inf"))
        if isinstance(result := results.pop(0), Exception):
            raise result
        return result

    async with trio.open_nursery() as nursery:
        nursery.start_soon(partial(jobs.repeat, "sweep", run_once, 10, **options))
        yield jobs, began
        nursery.cancel_scope.cancel()
    assert not jobs.statuses()


def findings(jobs: PeriodicJobs) -> list[str]:
    return [each.text for each in job_findings(map(asdict, jobs.statuses()))]


async def test_a_defect_is_reported_until_a_round_succeeds(autojump_clock: MockClock) -> None:
    """An expected error beside it does not hide it, and neither does a skipped round."""
    error = ExceptionGroup("", [Unreachable("away"), KeyError("x")])
    async with running([error, None], is_due=iter([True, False, True]).__next__) as (jobs, _):
        await trio.sleep(15)
        assert findings(jobs) == ["the controller's job sweep fails (KeyError: 'x')"]
        await trio.sleep(10)
        assert jobs.statuses() == [JobStatus("sweep", "ok", "", 3, 1, None)]


async def test_an_outage_is_reported_if_it_lasts(autojump_clock: MockClock) -> None:
    """The report has no parameters of the statement."""
    async with running([OperationalError("UPDATE", ["secret"], OSError("locked"))] * 9) as (jobs, _):
        await trio.sleep(FAILING_AFTER_S)
        assert (jobs.statuses()[0].state, findings(jobs)) == ("retrying", [])
        await trio.sleep(2)
        assert findings(jobs) == ["the controller's job sweep fails (locked)"]


async def test_a_round_that_hangs_is_reported(autojump_clock: MockClock) -> None:
    """No second round starts beside it, and the report ends when the job is no longer wanted."""
    wanted = [True]
    async with running([], is_wanted=lambda: bool(wanted)) as (jobs, began):
        await trio.sleep(STUCK_AFTER_S + 1)
        assert (began, findings(jobs)) == ([0], ["the controller's job sweep has been stuck for 10 minutes"])
        wanted.clear()
        assert not findings(jobs)


@pytest.mark.parametrize(
    ("options", "times"),
    [
        ({}, [0, 11, 15, 26, 37]),
        ({"pause_first": True, "retry_s": 2}, [10, 21, 25, 28, 39]),
        ({"wake": trio.lowlevel.checkpoint}, [0, 1, 2, 13, 24]),
    ],
)
async def test_pauses(autojump_clock: MockClock, options: dict, times: list[float]) -> None:
    """A round may choose its pause, and no wake-up shortens the pause after an error."""
    async with running([None, 3, Unreachable("away"), KeyError()], **options) as (_, began):
        await trio.sleep(100)
    assert began == times

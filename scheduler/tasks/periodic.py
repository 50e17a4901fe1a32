"""Runs the controller's periodic jobs, and records how each one is doing.

Problem: an error in one background loop must not end the controller. But a loop that only logs its errors can fail or hang
for weeks while `status` is green.

Idea: a job is a function that does one round. The runner repeats it, catches its errors and keeps the last result. An
unexpected error is reported at once. An outage of a pool or the database is reported if it lasts.

Rejected: cancelling a round that seems stuck, which may be powering a host off. Running the controller's lease and journal
here: their errors must end the process (`ringstead.services.controller.failover`).

Invariants: the rounds of a job never overlap. A pause follows each failed round, whatever wakes the job.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final, Literal

import structlog
import trio
from sqlalchemy.exc import DBAPIError
from sqlalchemy.exc import TimeoutError as NoFreeConnection

from scheduler.drivers.hypervisor import HypervisorError
from scheduler.errors import SchedulerError

log = structlog.get_logger("scheduler.jobs")

FAILING_AFTER_S: Final = 60.0
"""Longer than a restart of the database or a change of a pool's master."""
STUCK_AFTER_S: Final = 600.0
"""A round may wait for several calls that time out after two minutes each."""
ERROR_CHARS_MAX: Final = 300
_EXPECTED: Final = (DBAPIError, NoFreeConnection, SchedulerError, HypervisorError, OSError)


@dataclass(frozen=True)
class JobStatus:
    """A job as `status --json` shows it. It has ages instead of times, because the clocks of nodes differ."""

    name: str
    state: Literal["ok", "retrying", "failing", "stuck"]
    error: str
    """Why the last round failed; empty if it did not."""
    success_age_s: float | None
    duration_s: float | None
    """How long the last round took."""
    running_s: float | None
    """How long the current round has taken; None between rounds."""


@dataclass(eq=False)
class _PeriodicJob:
    name: str
    is_wanted: Callable[[], bool]
    began_s: float | None = None
    succeeded_s: float | None = None
    duration_s: float | None = None
    error: str = ""
    is_defect: bool = False
    failing_since_s: float = 0.0

    def succeed(self, now_s: float) -> None:
        if self.error:
            log.info("a periodic job works again", job=self.name)
        self.succeeded_s = now_s
        self.error = ""

    def fail(self, error: Exception, now_s: float) -> None:
        cause = _cause(error)
        text = describe(cause)
        self.is_defect = not isinstance(cause, _EXPECTED)
        if text != self.error and self.is_defect:
            log.exception("a periodic job failed unexpectedly", job=self.name)
        elif text != self.error:
            log.warning("a periodic job has to wait", job=self.name, reason=text)
        if not self.error:
            self.failing_since_s = now_s
        self.error = text

    def status(self, now_s: float) -> JobStatus:
        running_s = None if self.began_s is None else now_s - self.began_s
        is_stuck = running_s is not None and running_s >= STUCK_AFTER_S
        is_serious = self.is_defect or now_s - self.failing_since_s >= FAILING_AFTER_S
        return JobStatus(
            self.name,
            "stuck" if is_stuck else "ok" if not self.error else "failing" if is_serious else "retrying",
            self.error,
            None if self.succeeded_s is None else now_s - self.succeeded_s,
            self.duration_s,
            running_s,
        )


class PeriodicJobs:
    def __init__(self) -> None:
        self._jobs: list[_PeriodicJob] = []

    def statuses(self) -> list[JobStatus]:
        """The jobs that run now, sorted by name."""
        now_s = trio.current_time()
        return sorted((job.status(now_s) for job in self._jobs if job.is_wanted()), key=lambda job: job.name)

    async def repeat(
        self,
        name: str,
        run_once: Callable[[], Awaitable[float | None]],
        every_s: float,
        *,
        pause_first: bool = False,
        retry_s: float | None = None,
        wake: Callable[[], Awaitable[object]] = trio.sleep_forever,
        is_due: Callable[[], bool] = lambda: True,
        is_wanted: Callable[[], bool] = lambda: True,
    ) -> None:
        """Run rounds until cancelled, or until the job is no longer wanted.

        every_s   the pause after a round, unless the round returns another
        retry_s   the pause after an expected error, if it differs
        wake      ends the pause by returning
        is_due    False skips a round, and the last result stands
        """
        self._jobs.append(job := _PeriodicJob(name, is_wanted))
        try:
            if pause_first:
                await trio.sleep(every_s)
            while is_wanted():
                pause_s = await _run_round(job, run_once, is_due)
                if job.error and not job.is_defect:
                    pause_s = retry_s
                with trio.move_on_after(every_s if pause_s is None else pause_s):
                    await (trio.sleep_forever if job.error else wake)()
        finally:
            self._jobs.remove(job)


async def _run_round(
    job: _PeriodicJob, run_once: Callable[[], Awaitable[float | None]], is_due: Callable[[], bool]
) -> float | None:
    began_s, pause_s = trio.current_time(), None
    try:
        if not is_due():
            return None
        job.began_s = began_s
        pause_s = await run_once()
        job.succeed(trio.current_time())
    except Exception as error:
        job.fail(error, trio.current_time())
    job.began_s = None
    job.duration_s = trio.current_time() - began_s
    return pause_s


def _cause(error: Exception) -> Exception:
    """The error that stands for a group: an unexpected one, if there is any."""
    if isinstance(error, ExceptionGroup):
        return min(map(_cause, error.exceptions), key=lambda each: isinstance(each, _EXPECTED))
    return error


def describe(error: Exception) -> str:
    """An error in one line, without the parameters of SQL statements: alerts carry it out of the cluster."""
    line = str(getattr(error, "orig", error)).strip().partition("\n")[0]
    kind = "" if line and isinstance(error, _EXPECTED) else type(error).__name__
    return ": ".join(filter(None, (*getattr(error, "__notes__", ()), kind, line)))[:ERROR_CHARS_MAX]

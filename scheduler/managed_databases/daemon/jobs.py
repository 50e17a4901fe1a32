"""Work that takes longer than a call. Each job has a thread, and is remembered until the daemon ends."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace
from threading import Condition, Thread
from typing import Final

from scheduler.managed_databases.daemon.errors import GuestError
from scheduler.managed_databases.guest_protocol import Job

RUNNING_COUNT_MAX: Final = 16
ENDED_COUNT_MAX: Final = 32


class Jobs:
    """The running jobs, and the latest that have ended. `changed` is notified whenever a job's state changes."""

    def __init__(self, changed: Condition) -> None:
        self._changed = changed
        self._jobs: dict[str, Job] = {}
        self._progress: dict[str, tuple[str, Callable[[], int]]] = {}

    def latest(self) -> tuple[Job, ...]:
        """Return all remembered jobs with their progress. The one that changed last comes last."""
        with self._changed:
            return tuple(self._with_progress(job) for job in self._jobs.values())

    def wait(self, job_id: str, wait_s: float) -> Job:
        """Return a job once it has ended, or after `wait_s`. Its state is `unknown` if there is no such job."""
        unknown = Job(job_id, "unknown")
        with self._changed:
            self._changed.wait_for(lambda: self._jobs.get(job_id, unknown).state != "running", wait_s)
            return self._with_progress(self._jobs.get(job_id, unknown))

    def show_progress(self, job_id: str, text: str, done_bytes: Callable[[], int]) -> None:
        """Note what a running job does. That is cheap, and wakes nobody."""
        self._progress[job_id] = (text, done_bytes)

    def _with_progress(self, job: Job) -> Job:
        """Return the job with the text and byte count that it has last shown, if any."""
        if job.id not in self._progress:
            return job
        text, done_bytes = self._progress[job.id]
        return replace(job, text=text, done_bytes=done_bytes())

    def start(self, job_id: str, work: Callable[[], Job]) -> None:
        """Run `work` in a new thread, unless a job of this id is running or done. A failed one starts again.

        Raises GuestError for a bad id, or if too many jobs are running.
        """
        if not re.fullmatch(r"\w[\w.:-]{0,127}", job_id, re.ASCII):
            raise GuestError(f"{job_id!r} can't be the id of a job", "invalid")
        with self._changed:
            if job_id in self._jobs and self._jobs[job_id].state != "failed":
                return
            running = [job for job in self._jobs.values() if job.state == "running"]
            if len(running) >= RUNNING_COUNT_MAX:
                raise GuestError(f"{RUNNING_COUNT_MAX} jobs are running already")
            self._put(Job(job_id, "running"))
        Thread(target=self._run, args=(job_id, work), daemon=True).start()

    def _run(self, job_id: str, work: Callable[[], Job]) -> None:
        """Do the work, and record its result or its failure."""
        try:
            self._put(work())
        except Exception as error:  # whatever it is, the job must end
            self._put(Job(job_id, "failed", str(error)))

    def _put(self, job: Job) -> None:
        """Record a job's new state, forget the oldest ended jobs, and wake those who wait."""
        with self._changed:
            self._jobs.pop(job.id, None)
            self._progress.pop(job.id, None)
            self._jobs[job.id] = job
            ended = [each for each in self._jobs.values() if each.state != "running"]
            for old in ended[:-ENDED_COUNT_MAX]:
                del self._jobs[old.id]
            self._changed.notify_all()

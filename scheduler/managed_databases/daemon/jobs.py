"""Work that takes longer than a call. Each job has a thread, and is remembered until the daemon ends."""

from __future__ import annotations

import re
from collections.abc import Callable
from threading import Condition, Thread
from typing import Final

from scheduler.managed_databases.daemon.errors import GuestError
from scheduler.managed_databases.guest_protocol import Job

RUNNING_COUNT_MAX: Final = 16
ENDED_COUNT_MAX: Final = 32


class Jobs:
    def __init__(self, changed: Condition) -> None:
        self._changed = changed
        self._jobs: dict[str, Job] = {}

    def latest(self) -> tuple[Job, ...]:
        with self._changed:
            return tuple(self._jobs.values())

    def start(self, job_id: str, work: Callable[[], Job]) -> None:
        if not re.fullmatch(r"\w[\w.:-]{0,127}", job_id, re.ASCII):
            raise GuestError(f"{job_id!r} can't be the id of a job", "invalid")
        with self._changed:
            if job_id in self._jobs and self._jobs[job_id].state != "failed":
                return
            if sum(job.state == "running" for job in self._jobs.values()) >= RUNNING_COUNT_MAX:
                raise GuestError(f"{RUNNING_COUNT_MAX} jobs are running already")
            self._put(Job(job_id, "running"))
        Thread(target=self._run, args=(job_id, work), daemon=True).start()

    def _run(self, job_id: str, work: Callable[[], Job]) -> None:
        try:
            self._put(work())
        except Exception as error:  # whatever it is, the job must end
            self._put(Job(job_id, "failed", str(error)))

    def _put(self, job: Job) -> None:
        with self._changed:
            self._jobs.pop(job.id, None)
            self._jobs[job.id] = job
            for old in [each for each in self._jobs.values() if each.state != "running"][:-ENDED_COUNT_MAX]:
                del self._jobs[old.id]
            self._changed.notify_all()

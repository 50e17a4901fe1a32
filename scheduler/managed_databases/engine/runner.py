"""Holds the lease, and keeps a worker running for each instance.

Invariant: a cloud without instances and repositories writes nothing, and takes no lease.
"""

from __future__ import annotations

from functools import partial
from typing import Final

import trio
from sqlalchemy import Connection, select

from scheduler.errors import ErrorKind, SchedulerError, ServiceError
from scheduler.leases.lease import DATABASES, Lease
from scheduler.leases.standing import StandingLease
from scheduler.managed_databases.engine import backups
from scheduler.managed_databases.engine.step import Ask, LeaseHolder
from scheduler.managed_databases.engine.worker import OnStatus, Worker
from scheduler.managed_databases.repositories import Repositories
from scheduler.records import store
from scheduler.records.databases import DatabaseRecord, RepositoryRecord
from scheduler.records.secrets import PoolSecrets
from scheduler.tasks.tools import Tools

POLL_S: Final = 2.0
"""For the work that other controllers have accepted."""
REPOSITORIES_S: Final = 300.0
LEASE_KEY: Final = "databases"
_CHANGES: Final = select(*store.TABLES[DatabaseRecord].c["id", "generation", "test_asked_s"])


def _read_work(connection: Connection) -> tuple[dict[str, object], bool]:
    """For each instance a value that changes with every request for it; and whether there is any work."""
    rows = connection.execute(_CHANGES).all()
    waiting = backups.waiting_backups(connection) if rows else []
    marks: dict[str, object] = {row.id: (*row, [b.id for b in waiting if b.instance_id == row.id]) for row in rows}
    return marks, bool(rows or store.count_of(connection, RepositoryRecord))


def _require(lease: Lease, connection: Connection) -> None:
    """Begins each transaction of the holder, also those of its requests to the cloud."""
    if not lease.is_held(connection, shared=True):
        raise ServiceError(ErrorKind.UNAVAILABLE, "another controller has taken over the databases")


class DatabaseRunner:
    """The managed databases of one controller. `name` is the controller's."""

    def __init__(self, name: str, tools: Tools, secrets: PoolSecrets, ask: Ask) -> None:
        self._tools, self._secrets, self._ask = tools, secrets, ask
        self.repositories: Repositories | None = None
        """Without it there are no databases."""
        self.on_status: OnStatus = lambda *_: None
        self._woken = trio.Event()
        self._lease = StandingLease(DATABASES, LEASE_KEY, name, tools)
        self._holder: tuple[LeaseHolder, trio.Nursery] | None = None
        self._workers: dict[str, tuple[Worker, object]] = {}

    def wake(self) -> None:
        """Call it after a commit that has left work."""
        self._woken.set()

    async def run(self) -> None:
        """Until cancelled."""
        async with trio.open_nursery() as nursery:
            poll = partial(self._poll, nursery)
            await self._tools.jobs.repeat("databases", poll, POLL_S, wake=lambda: self._woken.wait())

    async def _poll(self, outer: trio.Nursery) -> None:
        self._woken = trio.Event()
        marks, has_work = await self._tools.database.read_cached(_read_work)
        if not has_work or self.repositories is None:
            return
        await self._hold_lease(outer, self.repositories)
        if self._holder is None:
            return
        holder, nursery = self._holder
        for key, mark in marks.items():
            if key not in self._workers:
                worker = Worker(holder, self._lease, key, lambda *news: self.on_status(*news))
                nursery.start_soon(self._work, self._workers, key, worker)
            elif (worker := self._workers[key][0]) and mark != self._workers[key][1]:
                worker.wake()
            self._workers[key] = worker, mark
        for worker, _ in self._workers.values():
            if worker.error is not None:
                raise RuntimeError("a pass over an instance failed") from worker.error

    @staticmethod
    async def _work(workers: dict[str, tuple[Worker, object]], key: str, worker: Worker) -> None:
        await worker.run()
        del workers[key]

    async def _hold_lease(self, outer: trio.Nursery, repositories: Repositories) -> None:
        before = self._lease.lease
        if (lease := await self._lease.keep()) is before:
            return
        if self._holder is not None:
            self._holder[1].cancel_scope.cancel()
        self._holder, self._workers = None, {}
        if lease is not None:
            holder = LeaseHolder(self._tools, self._secrets, repositories, self._ask, partial(_require, lease))
            self._holder = holder, await outer.start(self._serve, holder)

    async def _serve(self, holder: LeaseHolder, task_status: trio.TaskStatus[trio.Nursery]) -> None:
        async def maintain() -> None:
            try:
                await backups.maintain_repositories(holder)
            except ServiceError as error:
                raise SchedulerError(str(error)) from error

        async with trio.open_nursery() as nursery:
            task_status.started(nursery)
            await self._tools.jobs.repeat("database backups", maintain, REPOSITORIES_S)

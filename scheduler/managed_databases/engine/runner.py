"""Holds the one lease for all databases, and keeps a worker running for each instance.

Invariants:
- A cloud without instances and repositories writes nothing, and takes no lease.
- The workers of one taking of the lease are cancelled when its loss is noticed. A new taking gets new ones.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from sqlalchemy import Connection, select

from scheduler.errors import ErrorKind, SchedulerError, ServiceError
from scheduler.leases.lease import DATABASES, Lease
from scheduler.leases.runner import Runner
from scheduler.leases.standing import StandingLease
from scheduler.managed_databases.engine import backups
from scheduler.managed_databases.engine.step import Ask, LeaseHolder
from scheduler.managed_databases.engine.worker import OnStatus, Worker
from scheduler.managed_databases.repositories import Repositories
from scheduler.records import store
from scheduler.records.applications.databases import DatabaseRecord, RepositoryRecord
from scheduler.records.key_marks import accepted_mark
from scheduler.records.secrets import PoolSecrets
from scheduler.tasks.tools import Tools

POLL_S: Final = 2.0
"""How soon a controller finds the work that another one has accepted."""
REPOSITORIES_S: Final = 300.0
LEASE_KEY: Final = "databases"
_CHANGES: Final = select(*store.TABLES[DatabaseRecord].c["id", "generation", "test_asked_s"])


def _read_work(connection: Connection) -> tuple[dict[str, object], bool]:
    """Return each instance's revision, and whether the cloud has any instance or repository.

    A revision is a value that changes with every request for the instance.
    """
    rows = connection.execute(_CHANGES).all()
    if not rows:
        return {}, store.count_of(connection, RepositoryRecord) > 0
    waiting = backups.waiting_backups(connection)
    revisions: dict[str, object] = {}
    for row in rows:
        backup_ids = [backup.id for backup in waiting if backup.instance_id == row.id]
        revisions[row.id] = (*row, backup_ids)
    return revisions, True


def _require_lease(lease: Lease, connection: Connection) -> None:
    """Raise ServiceError if the lease is lost. It begins each transaction of the holder, also those of its requests."""
    if not lease.is_held(connection, shared=True):
        raise ServiceError(ErrorKind.UNAVAILABLE, "another controller has taken over the databases")


class DatabaseRunner:
    """The engine of managed databases in one controller. `name` is the controller's."""

    def __init__(self, name: str, tools: Tools, secrets: PoolSecrets, ask: Ask) -> None:
        self._tools = tools
        self._secrets = secrets
        self._ask = ask
        self.repositories: Repositories | None = None
        """Without it there are no databases."""
        self.on_status: OnStatus = lambda *_: None
        self._runner: Runner[Worker] = Runner(tools.jobs)
        self._lease = StandingLease(DATABASES, LEASE_KEY, name, tools)
        self._holder: LeaseHolder | None = None

    def wake(self) -> None:
        """Look for work at once. Call it after a commit that has left some."""
        self._runner.wake()

    async def run(self) -> None:
        """Work on all instances whenever this controller has the lease, until cancelled."""
        await self._runner.run("databases", self._poll, POLL_S)

    async def _poll(self) -> None:
        """Keep the lease, start the missing workers, and wake those that have a new request or new keys to deliver.

        Raises RuntimeError if a worker's last pass has met a defect, so that `status` shows it.
        """
        revisions, has_work = await self._tools.database.read_cached(_read_work)
        if not has_work or self.repositories is None:
            return
        await self._hold_lease(self.repositories)
        if self._holder is None:
            return
        key_mark = accepted_mark(self._secrets.keys())
        for instance_id, requests in revisions.items():
            revision = (requests, key_mark)
            worker = self._runner.workers.get(instance_id)
            if worker is None:
                worker = Worker(self._holder, self._lease, instance_id, revision, lambda *news: self.on_status(*news))
                self._runner.start_worker(instance_id, worker, worker.run)
            else:
                worker.wake_if_changed(revision)
        for worker in self._runner.workers.values():
            if worker.error is not None:
                raise RuntimeError("a pass over an instance failed") from worker.error

    async def _hold_lease(self, repositories: Repositories) -> None:
        """Renew or take the lease. Cancel the work of a lost one, and start the upkeep of repositories under a new one."""
        before = self._lease.lease
        lease = await self._lease.keep()
        if lease is before:
            return
        self._runner.cancel_all()
        self._holder = None
        if lease is not None:
            self._holder = LeaseHolder(
                self._tools, self._secrets, repositories, self._ask, partial(_require_lease, lease)
            )
            self._runner.start_task(partial(self._maintain_repositories, self._holder))

    async def _maintain_repositories(self, holder: LeaseHolder) -> None:
        """Look after the repositories without an instance, as a periodic job, until cancelled."""

        async def maintain() -> None:
            try:
                await backups.maintain_repositories(holder)
            except ServiceError as error:
                raise SchedulerError(str(error)) from error

        await self._tools.jobs.repeat("database backups", maintain, REPOSITORIES_S)

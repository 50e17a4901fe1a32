"""What the controller starts with. A cloud without databases loads nothing else of this package, nor the store's APIs."""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING, Any, Final

from sqlalchemy import Connection

from proxy.sites.service import Sites
from proxy.store.model import StoreError
from ringstead.services.controller.buckets.service import StoreBuckets
from scheduler.errors import SchedulerError
from scheduler.records import store
from scheduler.records.applications.databases import RepositoryRecord
from scheduler.tasks.tools import Tools

if TYPE_CHECKING:
    from scheduler.managed_databases.repositories import Repositories

REPLICATION_S: Final = 60.0


class LateRepositories:
    """`StoreRepositories`, loaded at its first use."""

    def __init__(self, buckets: StoreBuckets) -> None:
        self._buckets = buckets

    @cached_property
    def _loaded(self) -> Repositories:
        from ringstead.services.controller.repositories.service import StoreRepositories

        return StoreRepositories(self._buckets)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loaded, name)


def _projects(connection: Connection) -> list[str]:
    """Return the projects that have a repository of their own, sorted."""
    return sorted({each.project for each in store.all_of(connection, RepositoryRecord) if not each.is_replica})


async def run_replication(tools: Tools, sites: Sites) -> None:
    """Replicate the repositories of all projects that ask for it, every REPLICATION_S, until cancelled."""

    async def run_round() -> None:
        if projects := await tools.database.read_cached(_projects):
            from ringstead.services.controller.repositories.replication import replicate

            try:
                problems = await replicate(sites, projects)
            except StoreError as error:
                problems = [str(error)]
            if problems:
                raise SchedulerError(problems[0])

    await tools.jobs.repeat("database replication", run_round, REPLICATION_S)

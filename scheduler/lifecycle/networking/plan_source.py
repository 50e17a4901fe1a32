"""The database, as the source of the plan that libvirt hosts carry out."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace

from sqlalchemy.exc import DBAPIError

from scheduler.database import Database
from scheduler.drivers.fabric import BuiltPlan
from scheduler.drivers.hypervisor import TryAgain
from scheduler.drivers.network_plan import Cluster, Group, Peer
from scheduler.lifecycle.networking.fabric import bridges_of
from scheduler.lifecycle.pools import PoolLink
from scheduler.networks.plan.build import build_plan
from scheduler.networks.plan.groups import group_part
from scheduler.networks.plan.records import PlanRecords, Site, read_records
from scheduler.networks.plan.refusals import Refusals
from scheduler.records import store
from scheduler.records.networks import RuleRecord


@contextmanager
def _database_errors() -> Iterator[None]:
    try:
        yield
    except DBAPIError as error:
        raise TryAgain(f"the database cannot be read: {error.orig}") from error


@dataclass
class RecordedPlan:
    """A `PlanSource`. `settings` is the plan's cluster without its hosts."""

    database: Database
    link: PoolLink
    settings: Cluster
    _last: tuple[PlanRecords, Site, BuiltPlan] | None = None

    async def whole(self, hosts: Sequence[Peer]) -> BuiltPlan:
        """Built anew only if something has changed. Before the pool's bridges are known, it would lack their networks."""
        if self.link.inventory is None:
            self.link.inventory = await self.link.hypervisor.inventory()
        site = Site(replace(self.settings, hosts=tuple(hosts)), bridges_of(self.link))
        with _database_errors():
            records = await self.database.read_cached(read_records)
        if self._last is not None and self._last[:2] == (records, site):
            built = self._last[2]
        else:
            built = await self.database.block(lambda: build_plan(records, site))
        self._last = records, site, built
        return built

    async def group(self, group_id: str) -> Group:
        """With one query."""
        with _database_errors():
            rules = await self.database.transact(lambda c: store.all_of(c, RuleRecord, group_id=group_id))
        return group_part(group_id, rules, Refusals())

"""The database, as the source of the plan that libvirt hosts carry out."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial

from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError

from scheduler.drivers.fabric import BuiltPlan
from scheduler.drivers.hypervisor import TryAgain
from scheduler.drivers.network_plan import Cluster, Group, Peer
from scheduler.networks.operations.fabric import bridges_of
from scheduler.networks.plan.build import build_plan, rebuild_plan
from scheduler.networks.plan.groups import group_part
from scheduler.networks.plan.reader import PlanReader
from scheduler.networks.plan.records import PlanRecords, PlanSettings
from scheduler.networks.plan.refusals import Refusals
from scheduler.pools.links import PoolLink
from scheduler.records import store
from scheduler.records.network.balancers import CertificateRecord
from scheduler.records.network.networks import RuleRecord
from scheduler.records.secrets import PoolSecrets, SecretUnreadable
from scheduler.records.types import HostRecord
from scheduler.sql.database import Database


@contextmanager
def _database_errors() -> Iterator[None]:
    try:
        yield
    except DBAPIError as error:
        raise TryAgain(f"the database cannot be read: {error.orig}") from error


def _disabled_hosts(connection: Connection) -> frozenset[str]:
    return frozenset(each.id for each in store.all_of(connection, HostRecord) if each.maintenance or not each.enabled)


def _certificate_records(connection: Connection, ids: frozenset[str]) -> list[CertificateRecord]:
    return store.find_all(connection, CertificateRecord, ids)


@dataclass
class RecordedPlan:
    """A `PlanSource`. `settings` is the plan's cluster without its hosts."""

    database: Database
    link: PoolLink
    settings: Cluster
    secrets: PoolSecrets | None = None
    _reader: PlanReader = field(default_factory=PlanReader, repr=False)
    _last: tuple[PlanRecords, PlanSettings, BuiltPlan] | None = None
    _decrypted: dict[CertificateRecord, str] = field(default_factory=dict, repr=False)
    """By record, because a new certificate may have the id of a deleted one."""

    async def whole(self, hosts: Sequence[Peer]) -> BuiltPlan:
        """Return the whole plan, which is built anew only if something has changed.

        The pool's bridges are read first if they are not known, or the plan would lack their networks.
        """
        if self.link.inventory is None:
            self.link.inventory = await self.link.hypervisor.inventory()
        with _database_errors():
            disabled = await self.database.read_cached(_disabled_hosts)
            peers = tuple(replace(each, draining=True) if each.id in disabled else each for each in hosts)
            site = PlanSettings(replace(self.settings, hosts=peers), bridges_of(self.link))
            records = await self.database.read_cached(self._reader.read)
            site = replace(site, certificates=await self._certificates(records))
        if self._last is not None and self._last[:2] == (records, site):
            built = self._last[2]
        elif self._last is not None:
            built = await self.database.block(partial(rebuild_plan, records, site, *self._last))
        else:
            built = await self.database.block(lambda: build_plan(records, site))
        self._last = records, site, built
        return built

    async def _certificates(self, records: PlanRecords) -> dict[str, str]:
        """Each is decrypted once. One that can't be is left out."""
        used = {key for each in records.balancers.values() for one in each.listeners for key, _ in one.certificates}
        found: dict[CertificateRecord, str] = {}
        if used and self.secrets is not None:
            for each in await self.database.read_cached(_certificate_records, frozenset(used)):
                decrypt = partial(self.secrets.open_certificate, certificate_id=each.id)
                with suppress(SecretUnreadable):
                    found[each] = self._decrypted.get(each, "") or await self.database.transact(decrypt)
        self._decrypted = found
        return {each.id: pem for each, pem in found.items()}

    async def group(self, group_id: str) -> Group:
        """Read a group with one query."""
        with _database_errors():
            rules = await self.database.transact(lambda c: store.all_of(c, RuleRecord, group_id=group_id))
        return group_part(group_id, rules, Refusals())

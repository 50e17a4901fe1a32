"""Xen pools, the networks in them, and whether all in them is as it is recorded.

A pool is connected to before it is recorded: a wrong password, a certificate that nobody vouches for, a host that does not
answer or speaks nonsense is the answer to `AddPool`, and nothing else notices.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import ClassVar, Final

import trio
from sqlalchemy import Connection

from scheduler.drivers.hypervisor import PoolInventory, Unreachable
from scheduler.errors import RequestError
from scheduler.lifecycle.observed import repair
from scheduler.lifecycle.observed.reconcile import Difference, Foreign, foreign
from scheduler.lifecycle.operations import InUse, TransactionContext, check_name
from scheduler.lifecycle.pools import PoolLink
from scheduler.lifecycle.requests import parse_zone
from scheduler.placement.resources import zone_name
from scheduler.records import store
from scheduler.records.types import HostRecord, PoolRecord, ServerRecord, SrRecord, VolumeRecord
from scheduler.service.service import Context, Request

PROBE_TIMEOUT_S: Final = 25.0


@dataclass(frozen=True, slots=True)
class PoolDetails:
    """A pool as it was last seen: `inventory` is None until it was, `problem` says why it cannot be used now."""

    record: PoolRecord
    connected: bool
    problem: str
    inventory: PoolInventory | None

    @classmethod
    def of(cls, record: PoolRecord, link: PoolLink | None) -> PoolDetails:
        """From its connection, if there is one."""
        if link is None:
            return cls(record, connected=False, problem="", inventory=None)
        return cls(record, connected=True, problem=link.problem, inventory=link.inventory)

    @property
    def name(self) -> str:
        """What people call it."""
        return self.record.name

    @property
    def zone(self) -> str:
        """Its availability zone, `r1z2`."""
        return zone_name((self.record.region, self.record.zone))


@dataclass(frozen=True)
class AddPool(Request[PoolDetails]):
    """Connect to a pool, look at it, and only then record it. `verify` is how its certificate is checked."""

    action: ClassVar[str] = "pool.create"
    name: str
    url: str
    user: str
    password: str = field(repr=False)
    zone: str = ""
    verify: str = "system"

    async def perform(self, context: Context) -> PoolDetails:
        controller = context.controller
        zone = parse_zone(self.zone)
        if zone is None:
            raise RequestError("a pool is in an availability zone: --zone z2")
        record = PoolRecord(
            controller.tools.new_id(),
            check_name("pool", self.name),
            self.url,
            check_name("user", self.user),
            self.verify,
            *zone,
            controller.tools.now_s(),
        )
        return await self._add(context, record)

    async def _add(self, context: Context, record: PoolRecord) -> PoolDetails:
        controller = context.controller
        if await controller.read(lambda c: store.count_of(c, PoolRecord, name=record.name)):
            raise store.NameTaken(f"there is a pool {record.name!r} already")
        uuid = await self._probe(context, record)
        for link in controller.tools.pools.links.values():
            if link.inventory is not None and link.inventory.pool == uuid:
                raise InUse(f"that is pool {link.record.name}, which is there already")

        def work(transaction: TransactionContext) -> None:
            store.add(transaction.connection, record)
            context.secrets.seal(transaction.connection, record.id, self.password)

        await controller.request(work)
        await controller.sync_pools()
        await controller.refresher.look()
        return PoolDetails.of(record, controller.tools.pools.links.get(record.id))

    async def _probe(self, context: Context, record: PoolRecord) -> str:
        """The pool's uuid, as it says itself."""
        try:
            hypervisor = context.connect(record, self.password)
        except ValueError as error:
            raise RequestError(str(error)) from error
        try:
            with trio.fail_after(PROBE_TIMEOUT_S):
                return (await hypervisor.inventory(fresh=True)).pool
        except trio.TooSlowError:
            raise Unreachable(f"{record.url} does not answer within {PROBE_TIMEOUT_S:g} s") from None
        finally:
            with trio.CancelScope(shield=True), trio.move_on_after(5):
                await hypervisor.close()


@dataclass(frozen=True)
class ListPools(Request[tuple[PoolDetails, ...]]):
    """All."""

    action: ClassVar[str] = "pool.list"

    async def perform(self, context: Context) -> tuple[PoolDetails, ...]:
        return context.visible("pool", await all_pools(context))


async def all_pools(context: Context) -> list[PoolDetails]:
    """Every pool, whoever asks."""
    links = context.controller.tools.pools.links
    records = await context.controller.read(lambda c: store.all_of(c, PoolRecord))
    return [PoolDetails.of(record, links.get(record.id)) for record in records]


@dataclass(frozen=True)
class SetPool(Request[PoolDetails]):
    """Say what networks of other names elsewhere are called there; an empty name takes that back."""

    action: ClassVar[str] = "pool.set"
    name: str
    networks: Mapping[str, str]

    async def perform(self, context: Context) -> PoolDetails:
        links = context.controller.tools.pools.links

        def work(transaction: TransactionContext) -> PoolRecord:
            pool = store.named(transaction.connection, PoolRecord, self.name, lock=True)
            link = links.get(pool.id)
            networks_there = link.inventory.networks if link and link.inventory else ()
            there = {network.name for network in networks_there}
            uuids = {network.uuid for network in networks_there}
            for called in self.networks.values():
                if called and there and called not in there | uuids:
                    raise RequestError(f"pool {pool.name} has no network {called!r}; it has {', '.join(sorted(there))}")
            networks = {name: called for name, called in {**pool.networks, **self.networks}.items() if called}
            store.change(transaction.connection, PoolRecord, pool.id, networks=networks)
            return replace(pool, networks=networks)

        pool = await context.controller.request(work)
        link = links.get(pool.id)
        if link is not None:
            link.record = pool  # the connection stays as it is
        return PoolDetails.of(pool, link)


@dataclass(frozen=True)
class RemovePool(Request[PoolDetails]):
    """One that holds nothing of ours. What runs there is not touched."""

    action: ClassVar[str] = "pool.delete"
    name: str

    async def perform(self, context: Context) -> PoolDetails:
        controller = context.controller

        def work(transaction: TransactionContext) -> tuple[PoolRecord, list[str]]:
            pool = self._removable(transaction)
            resources = _resources_of(transaction.connection, pool.id)
            for resource in resources:
                store.remove(transaction.connection, HostRecord, resource)
                store.remove(transaction.connection, SrRecord, resource)
            store.remove(transaction.connection, PoolRecord, pool.id)
            context.secrets.forget(transaction.connection, pool.id)
            return pool, resources

        pool = await controller.request(self._removable)
        claims = await controller.tools.database.block(lambda: list(controller.tools.claims.all()))
        places = set(await controller.read(lambda c: _resources_of(c, pool.id)))
        if any(claim.host is not None and claim.host.host_id in places for claim in claims):
            raise InUse(f"pool {pool.name} has claims on it; `ringstead reconcile` says whose")
        pool, resources = await controller.request(work)
        await controller.unlink(pool.id)
        await controller.tools.database.block(lambda: controller.tools.claims.remove(resources))
        await controller.refresher.settle()
        return PoolDetails.of(pool, None)

    def _removable(self, transaction: TransactionContext) -> PoolRecord:
        """The pool, if nothing of ours is in it. InUse."""
        pool = store.named(transaction.connection, PoolRecord, self.name, lock=True)
        servers = store.count_of(transaction.connection, ServerRecord, pool_id=pool.id)
        volumes = store.count_of(transaction.connection, VolumeRecord, pool_id=pool.id)
        if servers or volumes:
            raise InUse(f"pool {pool.name} has {servers} servers and {volumes} volumes; drain or delete them first")
        return pool


def _resources_of(connection: Connection, pool_id: str) -> list[str]:
    """Ids of the hosts and SRs of a pool."""
    hosts = store.all_of(connection, HostRecord, pool_id=pool_id)
    return [host.id for host in hosts] + [sr.id for sr in store.all_of(connection, SrRecord, pool_id=pool_id)]


# -------------------------------------------------------------------------------------------------------------- networks


@dataclass(frozen=True, slots=True)
class NetworkDetails:
    """A network that servers can be on, and the pools that have it, under this name or as their `networks` call it."""

    name: str
    pools: tuple[str, ...]
    zones: tuple[str, ...]


@dataclass(frozen=True)
class ListPoolNetworks(Request[tuple[NetworkDetails, ...]]):
    """Every name that a new server's network can have."""

    action: ClassVar[str] = "pool-network.list"

    async def perform(self, context: Context) -> tuple[NetworkDetails, ...]:
        having: dict[str, list[PoolDetails]] = {}
        for pool in await all_pools(context):
            there = {network.name for network in pool.inventory.networks} if pool.inventory is not None else set()
            uuids = {network.uuid for network in pool.inventory.networks} if pool.inventory is not None else set()
            there |= {name for name, called in pool.record.networks.items() if called in there | uuids}
            for name in there:
                having.setdefault(name, []).append(pool)
        found = [
            NetworkDetails(name, tuple(pool.name for pool in pools), tuple(sorted({pool.zone for pool in pools})))
            for name, pools in sorted(having.items())
        ]
        return context.visible("network", found)


# ------------------------------------------------------------------------------------------------------------ reconciler


@dataclass(frozen=True, slots=True)
class Finding:
    """Something that does not fit; `pool` is the pool's name. `repaired` is False where nobody tried, and `obstacle` says
    why a repair failed."""

    difference: Difference
    pool: str
    repaired: bool
    obstacle: str


@dataclass(frozen=True, slots=True)
class Reconciled:
    """What does not fit, the pools that did not answer, and what in the pools is not this cluster's."""

    findings: tuple[Finding, ...]
    silent_pools: tuple[str, ...]
    foreign: tuple[Foreign, ...]


@dataclass(frozen=True)
class Reconcile(Request[Reconciled]):
    """Compare records and claims with what the pools hold; with `fix` repair what can be repaired."""

    action: ClassVar[str] = "pool.reconcile"
    fix: bool = False

    async def perform(self, context: Context) -> Reconciled:
        tools = context.controller.tools
        found, picture = await repair.compare_all(tools)
        silent = tuple(link.record.name for link in tools.pools.links.values() if link.problem)
        results = dict(await repair.repair(tools, found)) if self.fix else {}
        names = {pool_id: link.record.name for pool_id, link in tools.pools.links.items()}
        findings = [
            Finding(each, names.get(each.pool, each.pool), each in results and not results[each], results.get(each, ""))
            for each in found
        ]
        others = [replace(each, pool=names.get(each.pool, each.pool)) for each in foreign(picture)]
        return Reconciled(tuple(findings), silent, tuple(others))

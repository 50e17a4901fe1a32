"""Pools, the networks in them, and whether all in them is as it is recorded.

A pool is connected to before it is recorded: a wrong password, a certificate that nobody vouches for, a host that does not
answer or speaks nonsense is the answer to `AddPool`, and nothing else notices. The same holds for a change of its login.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

import trio
from sqlalchemy import Connection

from scheduler.answers.pools import Finding, NetworkDetails, PoolDetails, Reconciled
from scheduler.drivers.access import KnownHosts, access_verbs, parse_fingerprint, without_label
from scheduler.drivers.hypervisor import PoolInventory, Unreachable
from scheduler.drivers.table import is_own_nodes
from scheduler.errors import RequestError
from scheduler.lifecycle.failover.fencing import forget_bmc
from scheduler.lifecycle.observed import repair
from scheduler.lifecycle.observed.reconcile import foreign
from scheduler.networks.operations.plain_bridges import check_mappable
from scheduler.pools import known_hosts
from scheduler.pools.placement_requests import parse_zone
from scheduler.pools.zones import forget_zones
from scheduler.records import store
from scheduler.records.infrastructure.host_failures import HostFailuresRecord
from scheduler.records.infrastructure.pool_notes import forget_notes
from scheduler.records.secrets import PoolSecrets, login_stamp
from scheduler.records.types import HostRecord, PoolRecord, ServerRecord, SnapshotRecord, SrRecord, VolumeRecord
from scheduler.requests.pools import AddPool, ListPoolNetworks, ListPools, Reconcile, RemovePool, SetPool
from scheduler.service.repeats import repeatable
from scheduler.service.service import Context, handles
from scheduler.transactions.operations import InUse, TransactionContext, check_name

PROBE_TIMEOUT_S: Final = 25.0
BY_CLUSTER_KEY: Final = "cluster-key"
"""`PoolRecord.verify` of a pool of the cluster's own nodes."""


async def _linked(context: Context, record: PoolRecord) -> PoolDetails:
    await context.controller.sync_pools()
    await context.controller.refresher.poll()
    return PoolDetails.of(record, context.pools.links.get(record.id))


@handles(AddPool)
@repeatable(PoolRecord, wait=_linked)
async def add_pool(request: AddPool, context: Context) -> PoolDetails:
    controller = context.controller
    name = check_name("pool", request.name)
    record = PoolRecord(
        request.id or controller.tools.new_id(), name, request.url, *_login_and_zone(request), controller.tools.now_s()
    )
    return await connect_and_record(request, context, record)


def _login_and_zone(request: AddPool) -> tuple[str, str, int, int]:
    """Check the request, and return its user, `verify`, region and zone as they are recorded."""
    zone = parse_zone(request.zone)
    if not is_own_nodes(request.url):
        if zone is None:
            raise RequestError("a pool needs an availability zone: --zone z2")
        return check_name("user", request.user), _checked_verify(request.verify), *zone
    if zone is not None:
        raise RequestError(f"{request.url} takes no zone: each host is in the zone of its node")
    if request.user or request.password or request.verify != "system":
        raise _no_login(request.url)
    return "", BY_CLUSTER_KEY, 0, 0


async def connect_and_record(request: AddPool, context: Context, record: PoolRecord) -> PoolDetails:
    controller = context.controller
    if await controller.read(lambda c: store.count_of(c, PoolRecord, name=record.name)):
        raise store.NameTaken(f"there is a pool {record.name!r} already")
    inventory, known = await _probe(context, record, request.password, KnownHosts())
    _refuse_other_pools(context, record, inventory)

    def work(transaction: TransactionContext) -> None:
        store.add(transaction.connection, record)
        context.secrets.seal(transaction.connection, record.id, request.password)
        known_hosts.save(transaction.connection, context.secrets, record.id, known)

    await context.request(work)
    return await _linked(context, record)


def _no_login(url: str) -> RequestError:
    return RequestError(f"{url} takes no user, password or certificate: its hosts prove the cluster key")


def _checked_verify(verify: str) -> str:
    """Check a pool's `verify` setting, and return it as it is stored: fingerprints without openssl's labels.

    One option may hold several lines. Raises RequestError.
    """
    kind, _, value = verify.partition(":")
    if kind != "pin":
        return verify
    pins = [line for pin in value.split(",") for line in pin.strip().splitlines() or [""]]
    try:
        for pin in pins:
            parse_fingerprint(pin)
    except ValueError as error:
        raise RequestError(str(error)) from None
    return f"pin:{','.join(map(without_label, pins))}"


async def _probe(
    context: Context, record: PoolRecord, password: str, known: KnownHosts
) -> tuple[PoolInventory, KnownHosts]:
    """Log in with a connection of its own, which starts from `known`; what the pool holds, and what is known then."""
    try:
        hypervisor = context.connect(record, password)
    except ValueError as error:
        raise RequestError(str(error)) from error
    if access := access_verbs(hypervisor):
        access.remember(known)
    try:
        with trio.fail_after(PROBE_TIMEOUT_S):
            inventory = await hypervisor.inventory(fresh=True)
    except trio.TooSlowError:
        raise Unreachable(f"{record.url} does not answer within {PROBE_TIMEOUT_S:g} s") from None
    finally:
        with trio.CancelScope(shield=True), trio.move_on_after(5):
            await hypervisor.close()
    return inventory, access.known if access else KnownHosts(inventory.pool)


def _refuse_other_pools(context: Context, record: PoolRecord, found: PoolInventory) -> None:
    """Raise InUse if the pool that answered is recorded under another name."""
    for link in context.pools.links.values():
        uuid = link.known.pool if link.inventory is None else link.inventory.pool
        if link.record.id != record.id and uuid == found.pool:
            raise InUse(f"that is pool {link.record.name}, which already exists")


@handles(ListPools)
async def list_pools(request: ListPools, context: Context) -> tuple[PoolDetails, ...]:
    return context.visible("pool", await all_pools(context))


async def all_pools(context: Context) -> list[PoolDetails]:
    """Every pool, whoever asks."""
    links = context.pools.links
    records = await context.read(lambda c: store.all_of(c, PoolRecord))
    return [PoolDetails.of(record, links.get(record.id)) for record in records]


@handles(SetPool)
async def set_pool(request: SetPool, context: Context) -> PoolDetails:
    controller = context.controller
    links = controller.tools.pools.links
    changes_login = (request.url, request.user, request.password, request.verify) != (None,) * 4
    login = await _tried_login(request, context) if changes_login else None

    def work(transaction: TransactionContext) -> PoolRecord:
        pool = store.named(transaction.connection, PoolRecord, request.name, lock=True)
        if login is not None:
            login.save(transaction.connection, context.secrets)
        link = links.get(pool.id)
        _check_networks(request, pool, link.inventory if link else None)
        check_mappable(transaction.connection, pool, [name for name, called in request.networks.items() if called])
        networks = {name: called for name, called in {**pool.networks, **request.networks}.items() if called}
        store.change(transaction.connection, PoolRecord, pool.id, networks=networks)
        return replace(login.record if login else pool, networks=networks)

    pool = await controller.request(work)
    if login is not None:
        await controller.sync_pools()
        await controller.refresher.poll(fresh=True)
    elif link := links.get(pool.id):
        link.record = replace(link.record, networks=pool.networks)  # the connection stays as it is
    return PoolDetails.of(pool, links.get(pool.id))


def _check_networks(request: SetPool, pool: PoolRecord, inventory: PoolInventory | None) -> None:
    networks_there = inventory.networks if inventory else ()
    there = {network.name for network in networks_there}
    uuids = {network.uuid for network in networks_there}
    for called in request.networks.values():
        if called and there and called not in there | uuids:
            raise RequestError(f"pool {pool.name} has no network {called!r}; it has {', '.join(sorted(there))}")


async def _tried_login(request: SetPool, context: Context) -> _Login:
    """The login with the changes, once the pool has accepted it."""
    await context.controller.sync_pools()  # stores what was learned a moment ago
    old = await context.read(lambda connection: _stored_login(request, connection, context.secrets))
    record = replace(
        old.record,
        url=old.record.url if request.url is None else request.url,
        user=old.record.user if request.user is None else check_name("user", request.user),
        verify=old.record.verify if request.verify is None else _checked_verify(request.verify),
    )
    if _is_plain(record.url) and record.verify != "off" and not _is_plain(old.record.url):
        raise RequestError(f"{record.url} would get the password in plain text; use https://, or add --insecure")
    known = old.known if request.verify is None else old.known.without_trust()
    known = known if request.url is None else known.without_addresses()  # the URL itself has to work
    found, known = await _probe(context, record, old.password, known)
    _refuse_other_pools(context, record, found)
    if not await _is_same_pool(context, old, found):
        raise RequestError(f"{record.url} is another pool than {record.name}; `ringstead pool add` adds it")
    return replace(old, record=record, known=known)


def _stored_login(request: SetPool, connection: Connection, secrets: PoolSecrets) -> _Login:
    """Read a pool's stored login, with the request's password if it has one: the old one may be unreadable."""
    pool = store.named(connection, PoolRecord, request.name, lock=True)
    if is_own_nodes(pool.url):
        raise _no_login(pool.url) if request.url is None else RequestError(f"the URL of {pool.url} cannot change")
    if request.url is not None and is_own_nodes(request.url):
        raise RequestError(f"{request.url} is another pool than {pool.name}; `ringstead pool add` adds it")
    password = secrets.open(connection, pool.id) if request.password is None else request.password
    return _Login(pool, password, known_hosts.load(connection, secrets, pool.id), login_stamp(connection, pool.id))


@dataclass(frozen=True, slots=True)
class _Login:
    """All that a pool is reached with. `stamp` is of the stored login that it was derived from."""

    record: PoolRecord
    password: str = field(repr=False)
    known: KnownHosts
    stamp: bytes

    def save(self, connection: Connection, secrets: PoolSecrets) -> None:
        """Store it. The password is sealed anew in any case: its stamp tells all controllers of the change. InUse."""
        pool = self.record
        if login_stamp(connection, pool.id) != self.stamp:
            raise InUse(f"the login of pool {pool.name} was changed meanwhile; run the command again")
        store.change(connection, PoolRecord, pool.id, url=pool.url, user=pool.user, verify=pool.verify)
        secrets.seal(connection, pool.id, self.password)
        known_hosts.save(connection, secrets, pool.id, self.known)


def _is_plain(url: str) -> bool:
    return url.strip().lower().startswith("http:")


async def _is_same_pool(context: Context, old: _Login, found: PoolInventory) -> bool:
    """Return whether `found` is the recorded pool.

    Its uuid decides. Where an earlier version added the pool and it has not answered since, its hosts do.
    """
    if old.known.pool:
        return old.known.pool == found.pool
    hosts = await context.read(lambda c: store.all_of(c, HostRecord, pool_id=old.record.id))
    return not hosts or not {host.id for host in hosts}.isdisjoint(host.uuid for host in found.hosts)


@handles(RemovePool)
async def remove_pool(request: RemovePool, context: Context) -> PoolDetails:
    controller = context.controller

    def work(transaction: TransactionContext) -> tuple[PoolRecord, list[str]]:
        pool = _removable(request, transaction)
        resources = _resources_of(transaction.connection, pool.id)
        for resource in resources:
            store.remove(transaction.connection, HostRecord, resource)
            forget_bmc(transaction.connection, context.secrets, resource)
            store.remove(transaction.connection, HostFailuresRecord, resource)
            store.remove(transaction.connection, SrRecord, resource)
        store.remove(transaction.connection, PoolRecord, pool.id)
        forget_zones(transaction.connection, pool.id)
        forget_notes(transaction.connection, pool.id)
        context.secrets.forget(transaction.connection, pool.id)
        return pool, resources

    pool = await controller.request(partial(_removable, request))
    claims = await controller.tools.database.block(lambda: list(controller.tools.claims.all()))
    places = set(await controller.read(lambda c: _resources_of(c, pool.id)))
    if any(claim.host is not None and claim.host.host_id in places for claim in claims):
        raise InUse(f"pool {pool.name} has claims on it; `ringstead reconcile` says whose")
    pool, resources = await controller.request(work)
    await controller.unlink(pool.id)
    await controller.tools.database.block(lambda: controller.tools.claims.remove(resources))
    await controller.refresher.settle()
    return PoolDetails.of(pool, None)


def _removable(request: RemovePool, transaction: TransactionContext) -> PoolRecord:
    """The pool, if nothing of ours is in it. InUse."""
    pool = store.named(transaction.connection, PoolRecord, request.name, lock=True)
    servers = store.count_of(transaction.connection, ServerRecord, pool_id=pool.id)
    volumes = store.count_of(transaction.connection, VolumeRecord, pool_id=pool.id)
    if servers or volumes:
        raise InUse(f"pool {pool.name} has {servers} servers and {volumes} volumes; drain or delete them first")
    snapshots = store.all_of(transaction.connection, SnapshotRecord, pool_id=pool.id)
    if left := store.find_all(transaction.connection, VolumeRecord, {each.volume_id for each in snapshots}):
        raise InUse(
            f"pool {pool.name} has snapshots of volume {left[0].name} in project {left[0].project}; delete them, or move"
            " that volume to other storage, which takes them along"
        )
    return pool


def _resources_of(connection: Connection, pool_id: str) -> list[str]:
    """Return the ids of the hosts and SRs of a pool."""
    hosts = store.all_of(connection, HostRecord, pool_id=pool_id)
    return [host.id for host in hosts] + [sr.id for sr in store.all_of(connection, SrRecord, pool_id=pool_id)]


# -------------------------------------------------------------------------------------------------------------- networks


@handles(ListPoolNetworks)
async def list_pool_networks(request: ListPoolNetworks, context: Context) -> tuple[NetworkDetails, ...]:
    having: dict[str, list[PoolDetails]] = {}
    for pool in await all_pools(context):
        there = {network.name for network in pool.inventory.networks} if pool.inventory is not None else set()
        uuids = {network.uuid for network in pool.inventory.networks} if pool.inventory is not None else set()
        there |= {name for name, called in pool.record.networks.items() if called in there | uuids}
        for name in there:
            having.setdefault(name, []).append(pool)
    found = []
    for name, pools in sorted(having.items()):
        zones = {zone for pool in pools for zone in pool.zones}
        found.append(NetworkDetails(name, tuple(pool.name for pool in pools), tuple(sorted(zones))))
    return context.visible("network", found)


# ------------------------------------------------------------------------------------------------------------ reconciler


@handles(Reconcile)
async def reconcile(request: Reconcile, context: Context) -> Reconciled:
    tools = context.tools
    found, state = await repair.compare_all(tools)
    silent = tuple(link.record.name for link in tools.pools.links.values() if link.problem)
    results = dict(await repair.repair(tools, found)) if request.fix else {}
    names = {pool_id: link.record.name for pool_id, link in tools.pools.links.items()}
    findings = [
        Finding(each, names.get(each.pool, each.pool), each in results and not results[each], results.get(each, ""))
        for each in found
    ]
    others = [replace(each, pool=names.get(each.pool, each.pool)) for each in foreign(state)]
    return Reconciled(tuple(findings), silent, tuple(others))

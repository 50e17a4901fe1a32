"""How safe disks are, as answers show it. `scheduler.pools.safety` judges them."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from functools import partial

import trio
from sqlalchemy import Connection, select

from scheduler.lifecycle.ring_upkeep.lost_sectors import newest_backup
from scheduler.pools.safety.disks import NOT_REPORTED, DiskSafety, Safety
from scheduler.pools.safety.growth import keeps_verdict
from scheduler.pools.safety.lost import LOSSES_MAX, LostData, Owner, lost_bytes, lost_data, lost_troubles
from scheduler.pools.safety.pool import PoolDisks
from scheduler.pools.safety.ring import JudgedRing, Loss, RingHealth, Trouble, loss_of, ring_disks, ring_health
from scheduler.pools.safety.stores import bad_block_troubles
from scheduler.pools.safety.words import NAMES_MAX
from scheduler.records import store
from scheduler.records.tables import SERVERS, SNAPSHOTS, VOLUMES
from scheduler.records.types import ServerRecord, VolumeRecord
from scheduler.records.volume.backups import BackupRecord
from scheduler.requests.storage import ShowRingHealth
from scheduler.service.service import Context, handles


class SafetyView:
    """The verdicts for one answer. Only callers who may see hosts get their names."""

    def __init__(self, context: Context) -> None:
        links = context.pools.links
        self._pools = {key: disks for key, link in links.items() if (disks := link.disks())}
        self._sees_hosts = context.sees("host", "")

    def of_volume(self, volume: VolumeRecord) -> DiskSafety | None:
        """Return how safe a volume's disk is, or None until it has one."""
        if not volume.sr_id:
            return None
        pool = self._pools.get(volume.pool_id)
        return self._shown(pool.of_volume(volume.id, volume.sr_id)) if pool else NOT_REPORTED

    def of_server(self, server: ServerRecord) -> tuple[DiskSafety, ...]:
        """The safety of a server's disks and volumes."""
        pool = self._pools.get(server.pool_id)
        return tuple(map(self._shown, pool.of_server(server.id))) if pool else ()

    def _shown(self, safety: DiskSafety) -> DiskSafety:
        return safety if self._sees_hosts else safety.without_hosts()


@handles(ShowRingHealth)
async def show_ring_health(request: ShowRingHealth, context: Context) -> RingHealth | None:
    found = await _ring(context)
    if found is None:
        return None
    health, links = found.health, context.pools.links.values()
    remedy = "the controller keeps trying; see `ringstead volume ring show`"
    failed = (
        Trouble(Safety.SAFE, each, remedy, each.partition(":")[0])
        for link in links
        for each in link.ring_problems[:NAMES_MAX]
    )
    now_s, losses = context.tools.now_s(), found.losses
    owners = await context.read(lambda c: _owners(c, losses[:LOSSES_MAX], now_s)) if losses else {}
    troubles = (*lost_troubles(losses, owners), *health.troubles, *bad_block_troubles(health.stores, now_s), *failed)
    return replace(health, troubles=troubles, lost_bytes=lost_bytes(losses))


def _owners(connection: Connection, losses: Sequence[LostData], now_s: float) -> dict[str, Owner]:
    """Find each disk's server or volume and its newest backup, by disk id."""
    found = {}
    for loss in losses:
        volume = store.find(connection, VolumeRecord, loss.owner_id)
        if record := volume or store.find(connection, ServerRecord, loss.owner_id):
            backups = store.all_of(connection, BackupRecord, project=record.project)
            backup = newest_backup(backups, loss.disk.disk_id, now_s)
            found[loss.disk.disk_id] = Owner(record.name, record.project, backup)
    return found


async def ring_without(context: Context, hosts: Collection[str]) -> Loss | None:
    """Return what the ring's disks would suffer without the hosts of these names.

    It is None without a ring, and for callers who may not see all projects' disks.
    """
    found = await _ring(context) if context.is_operator else None
    return loss_of(found.pool, found.disks, hosts) if found else None


async def _ring(context: Context) -> JudgedRing | None:
    """Return the verdict on the ring's disks, or None without a ring.

    It is judged again only when the inventory or a name has changed: metrics and every node's alerts keep asking.
    """
    for link in list(context.pools.links.values()):
        async with link.judging_ring:
            if (pool := link.disks()) and pool.ring:
                names, known = await context.tools.database.read_cached(_names), link.judged_ring
                if known is None or known.names != names or not _still_holds(known, pool):
                    # Among thousands of servers it would hold the loop for a second.
                    known = await context.tools.database.block(partial(_judge, pool, names, trio.current_time()))
                    link.judged_ring = known
                return known
    return None


def _judge(pool: PoolDisks, names: Mapping[str, str], now_s: float) -> JudgedRing:
    disks = ring_disks(pool, names)
    return JudgedRing(pool, names, disks, ring_health(pool, disks, names), lost_data(pool, names), now_s)


def _still_holds(known: JudgedRing, pool: PoolDisks) -> bool:
    if known.pool is pool:
        return True
    age_s = trio.current_time() - known.judged_s
    return known.pool.problem == pool.problem and keeps_verdict(known.pool.inventory, pool.inventory, age_s)


def _names(connection: Connection) -> dict[str, str]:
    queries = (select(table.c.id, table.c.name) for table in (SERVERS, VOLUMES, SNAPSHOTS))
    return {key: name for query in queries for key, name in connection.execute(query)}

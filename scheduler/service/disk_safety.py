"""How safe disks are, as answers show it. `scheduler.pools.safety` judges them."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

import trio
from sqlalchemy import Connection, select

from scheduler.drivers.hypervisor import HypervisorError
from scheduler.drivers.replication import RING_SR
from scheduler.lifecycle.ring_upkeep.lost_sectors import newest_backup
from scheduler.pools.safety.disks import NOT_REPORTED, DiskSafety, Safety
from scheduler.pools.safety.encryption import Encrypted
from scheduler.pools.safety.growth import keeps_verdict
from scheduler.pools.safety.lost import LOSSES_MAX, LostData, Owner, lost_bytes, lost_data, lost_troubles
from scheduler.pools.safety.pool import PoolDisks
from scheduler.pools.safety.ring import JudgedRing, Loss, RingHealth, Trouble, loss_of, ring_disks, ring_health
from scheduler.pools.safety.stores import bad_block_troubles
from scheduler.pools.safety.words import NAMES_MAX
from scheduler.records import store
from scheduler.records.tables import SERVERS, SNAPSHOTS, VOLUMES
from scheduler.records.types import ServerRecord, SnapshotRecord, VolumeRecord
from scheduler.records.volume.backups import BackupRecord
from scheduler.requests.storage import ShowRingHealth
from scheduler.service.service import Context, handles

POLL_S_MAX: Final = 1.0


class SafetyView:
    """The verdicts for one answer. Only callers who may see hosts get their names."""

    def __init__(self, context: Context) -> None:
        links = context.pools.links
        self._pools = {key: disks for key, link in links.items() if (disks := link.disks())}
        self._sees_hosts = context.sees("host", "")
        self._encrypts_backups = context.tools.encrypts_backups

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

    def plain_snapshot_ids(self, volume: VolumeRecord, snapshots: Iterable[SnapshotRecord]) -> tuple[str, ...]:
        """Return those of a reported volume's snapshots that have plain data. After a move each has a key of its own."""
        pool = self._pools[volume.pool_id]
        plain = (Encrypted.NO, Encrypted.CONVERTING)
        return tuple(each.id for each in snapshots if pool.of_disk(each.id).encrypted in plain)

    async def plain_parts(self, owner: ServerRecord | VolumeRecord, disks: Sequence[DiskSafety]) -> tuple[str, ...]:
        """Name what is not encrypted of a server or volume that has a disk with a key. `disks` are its verdicts."""
        pool = self._pools.get(owner.pool_id)
        if pool is None or all(disk.encrypted in (Encrypted.NO, Encrypted.UNKNOWN) for disk in disks):
            return ()
        parts = [f"disk {disk.name}" for disk in disks if disk.encrypted is Encrypted.NO]
        if pool.has_plain_snapshots(owner.id):
            parts.append("some snapshots")
        if files := pool.plain_files(owner.id):
            parts.append(f"on its host, until it is stopped and started: {', '.join(files)}")
        if self._encrypts_backups and await self._encrypts_backups() is False:
            parts.append("backups, until `ringstead backup encrypt`")
        return tuple(parts)

    def _shown(self, safety: DiskSafety) -> DiskSafety:
        return safety if self._sees_hosts else safety.without_hosts()


async def view_of_volumes(context: Context, volumes: Iterable[VolumeRecord]) -> SafetyView:
    """Return verdicts that cover these volumes, even if one on the ring is newer than the last poll of its pool.

    Clients read once whether a new volume is encrypted, and remember it.
    """
    view = SafetyView(context)
    on_ring = (volume for volume in volumes if volume.sr_id == RING_SR)
    unknown = next((volume for volume in on_ring if view.of_volume(volume) is NOT_REPORTED), None)
    if unknown is None or unknown.pool_id not in context.pools.links:
        return view
    with suppress(HypervisorError), trio.move_on_after(POLL_S_MAX):
        await context.pools.poll(unknown.pool_id)
    return SafetyView(context)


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

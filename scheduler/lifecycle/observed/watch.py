"""Updates the records of servers and volumes from each new inventory of the pools.

Problem: servers have to be known again after an upgrade, pools change them without us, and after a power failure nobody
has asked for them to be started.

Idea: the inventories that placement needs anyway hold all of it, so no further calls to the pools are needed. What it finds
is decided by pure functions (`adoption`, `changes`) and written here. Servers that return are started by tasks, in their
order (`actions.servers.await_turn`).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeAlias

import structlog
import trio
from sqlalchemy import Connection

from scheduler.drivers.device_places import places_in
from scheduler.drivers.hypervisor import Adoption, HypervisorError, PoolInventory
from scheduler.drivers.imports import ImportState
from scheduler.errors import ClaimStateError, Conflict, SchedulerError
from scheduler.lifecycle.observed.adoption import Ambiguous, DiskAdoption, Identities, adoptions
from scheduler.lifecycle.observed.attention import ALL_EVERY_S, Comparison, narrowed
from scheduler.lifecycle.observed.changes import (
    ServerChange,
    booted,
    returns,
    server_changes,
    snapshots_beside_volumes,
    snapshots_that_came_along,
    volume_changes,
)
from scheduler.lifecycle.observed.missing import Missing, find_missing, show_missing
from scheduler.lifecycle.observed.recorded import RecordReader, Records, identities
from scheduler.lifecycle.observed.repair import claim_where_it_is
from scheduler.lifecycle.observed.waiting import stalls_in
from scheduler.lifecycle.servers import import_operations
from scheduler.lifecycle.servers.offloading import claim_host
from scheduler.records import store
from scheduler.records.caches.server_cache import ServerCache
from scheduler.records.types import HostRecord, ServerRecord, ServerState, SnapshotRecord, VolumeRecord
from scheduler.tasks import tasks
from scheduler.tasks.task_data.servers import RestartData
from scheduler.tasks.tools import Tools

Change: TypeAlias = tuple[type[Any], str, dict[str, Any]]
"""Kind and id of a record, and its new values."""

log = structlog.get_logger("scheduler.watch")


REBOOT_S: Final = 60.0
"""How long after a host's boot was noticed its pool may take to call the VMs halted that ran there."""


class Watcher:
    def __init__(self, tools: Tools, servers: ServerCache | None = None) -> None:
        self._reader = RecordReader(servers or ServerCache())
        self._tools = tools
        self._unclear: set[str] = set()
        self._seen: dict[str, tuple[ServerRecord, ServerChange]] = {}
        """What differed at the last poll."""
        self._seen_volumes: dict[str, tuple[VolumeRecord, str]] = {}
        self._missing = Missing()
        self._unclaimed: set[str] = set()
        self._booted: dict[str, float] = {}
        """When the boot of a host was noticed whose servers have not all been dealt with."""
        self._compared: Comparison | None = None
        """All records and inventories at the last poll, if that ended well and left nothing to adopt."""
        self._all_due_s = 0.0
        self._uncopied: set[str] = set()
        """The owners whose claims differed from their copies."""

    async def poll(self) -> None:
        """Take in what the last poll of the pools has shown."""
        tools = self._tools
        records = await tools.database.read_cached(self._reader.read)
        known = identities(tools, records)
        whole = Comparison(records, known.pools)
        part = self._narrow(whole)
        records = part.records
        known = Identities(part.pools, known.silent, records.servers, records.volumes, records.snapshots)
        found, unclear = adoptions(known)
        for pool_id, adoption in found:
            await self._adopt(pool_id, adoption)
        self._complain(unclear)
        changes = list(new_uuids(records, known.pools.values()))
        changes += _new_device_places(records, known.pools)
        came = snapshots_that_came_along(records.snapshots, records.servers, known.pools)
        idle = (volume for volume in records.volumes if volume.id not in records.busy)
        came |= snapshots_beside_volumes(records.snapshots, idle, known.pools)
        changes += [(SnapshotRecord, snapshot, {"pool_id": pool_id}) for snapshot, pool_id in came.items()]
        if changes:
            await tools.database.transact(lambda c: _write(c, changes))
        self._note_missing(records, known.pools)
        await self._follow(records, known.pools)
        await self._follow_volumes(records, known.pools)
        await self._follow_offloaded(records)
        await self.follow_copies(known.pools)
        await self._follow_imports(records, known.pools)
        self._compared = None if found else whole

    def _narrow(self, whole: Comparison) -> Comparison:
        """Return what this poll has to look at."""
        before = self._compared
        self._compared = None
        if before is None or trio.current_time() >= self._all_due_s:
            self._all_due_s = trio.current_time() + ALL_EVERY_S
            return whole
        open_ids = {key for key, _ in self._missing.vms | self._missing.disks}
        for link in self._tools.pools.links.values():
            open_ids.update(link.stalls, link.missing, link.missing_disks)
        open_ids.update(self._seen, self._seen_volumes, self._unclear, self._unclaimed, self._uncopied)
        return narrowed(whole, before, open_ids)

    async def _follow_imports(self, records: Records, pools: Mapping[str, PoolInventory]) -> None:
        """Finish those whose sender has gone after its last byte, or which a restored database shows as unfinished."""
        waiting = {server.id for server in records.servers if server.options.importing} - records.busy
        for vm in (vm for inventory in pools.values() for vm in inventory.vms) if waiting else ():
            if vm.server_id in waiting and (state := ImportState(vm.import_state)).is_done:
                await self._tools.database.transact(
                    partial(import_operations.finish, server_id=vm.server_id, state=state)
                )

    async def follow_copies(self, pools: Mapping[str, PoolInventory]) -> None:
        """Claim the stores in which the copies of disks on the ring are, and an incoming one's."""
        claimed = self._tools.chooser.claimed_copies()
        self._uncopied = set()
        for disk in (disk for inventory in pools.values() for disk in inventory.disks) if claimed else ():
            if disk.stores and not disk.unfinished and claimed.get(disk.disk_id, disk.stores) != disk.stores:
                owner, copies = disk.server_id or disk.disk_id, {disk.disk_id: disk.stores}
                self._uncopied.add(owner)
                with suppress(ClaimStateError, Conflict):  # it is being moved or deleted; the next poll tries again
                    await self._tools.database.block(partial(self._tools.claims.set_copies, owner, copies))

    async def _follow_offloaded(self, records: Records) -> None:
        """Claim for offloaded servers that others have started. A failure is logged once, and the reconciler shows it."""
        before = self._unclaimed
        self._unclaimed = set()
        for server in records.servers:
            if server.offloaded and not server.is_offloaded and server.id not in records.busy:
                try:
                    await claim_host(self._tools, server)
                except SchedulerError as error:
                    self._unclaimed.add(server.id)
                    if server.id not in before:
                        log.warning("a server that others started has no claim", server=server.name, reason=str(error))

    def _note_missing(self, records: Records, pools: Mapping[str, PoolInventory]) -> None:
        """Note which servers and volumes had no VM or disk at two polls in a row."""
        before = self._missing
        self._missing = find_missing(records.servers, records.volumes, pools, records.busy)
        show_missing(self._tools.pools.links, self._missing, before)

    async def _follow(self, records: Records, pools: Mapping[str, PoolInventory]) -> None:
        """Record what two polls in a row have shown, and have those servers started that return."""
        now_s = self._tools.now_s()
        boots = booted(records.hosts, pools)
        new = {host.id for host in records.hosts if not host.booted_s}
        self._booted = {host: min(self._booted.get(host, now_s), now_s) for host in boots}
        servers = {server.id: server for server in records.servers}
        before = self._seen
        found = server_changes(records.servers, pools, records.busy)
        self._seen = {key: (servers[key], change) for key, change in found.items()}
        stalled = self._note_stalls(servers, pools, boots.keys() - new)
        for key, (server, change) in sorted(self._seen.items(), key=lambda each: each[1][0].start_order):
            if before.get(key) == (server, change) and key not in stalled:
                await self._record(server, change, boots.keys() - new)
        waiting = {server.host_id for server, _ in self._seen.values()}
        done = {
            host: boot
            for host, boot in boots.items()
            if host in new or (host not in waiting and now_s - self._booted[host] > REBOOT_S)
        }
        if done:
            changes: list[Change] = [(HostRecord, host, {"booted_s": boot}) for host, boot in done.items()]
            await self._tools.database.transact(lambda c: _write(c, changes))

    def _note_stalls(
        self, servers: Mapping[str, ServerRecord], pools: Mapping[str, PoolInventory], rebooted: Collection[str]
    ) -> set[str]:
        """Returns the servers that must not be started yet."""
        returning = {key for key, (server, change) in self._seen.items() if returns(server, change, rebooted)}
        up_for_s = {host: self._tools.now_s() - self._booted[host] for host in rebooted}
        links = self._tools.pools.links
        for pool_id, link in links.items():
            link.stalls = stalls_in(pools[pool_id], servers, returning, up_for_s) if pool_id in pools else {}
        return {key for link in links.values() for key in link.stalls if key in returning}

    async def _follow_volumes(self, records: Records, pools: Mapping[str, PoolInventory]) -> None:
        """Record and claim where volumes lie that others have moved, if two polls in a row have shown it."""
        volumes = {volume.id: volume for volume in records.volumes}
        before = self._seen_volumes
        found = volume_changes(records.volumes, pools, records.busy)
        self._seen_volumes = {key: (volumes[key], sr_id) for key, sr_id in found.items()}
        for key, (volume, sr_id) in self._seen_volumes.items():
            if before.get(key) == (volume, sr_id):
                log.info("a volume was moved by others", volume=volume.name, sr=sr_id)
                await self._claim(key, volume.name)

    async def _record(self, server: ServerRecord, change: ServerChange, rebooted: Collection[str]) -> None:
        tools = self._tools

        def record(connection: Connection) -> bool:
            if store.find(connection, ServerRecord, server.id, lock=True) != server:
                return False
            if tasks.open_task(connection, server.id) is not None:
                return False
            changes = {"state": change.state, "pool_id": change.pool_id, "host_id": change.host_id}
            shelved = server.is_offloaded and change.state is ServerState.STOPPED
            store.change(connection, ServerRecord, server.id, **changes, shelved=shelved, updated_s=tools.now_s())
            if returns(server, change, rebooted):
                data = RestartData(order=server.start_order)
                tasks.submit(connection, "restart", server.id, server.project, data, tools.now_s())
            return True

        if not await tools.database.transact(record):
            return
        log.info("a server was changed by others", server=server.name, state=change.state.value, host=change.host_id)
        if change.has_moved(server):
            await self._claim(server.id, server.name)

    async def _claim(self, subject: str, name: str) -> None:
        try:
            await claim_where_it_is(self._tools, subject, fresh=False)
        except SchedulerError as error:  # the reconciler says so until it is repaired
            log.warning("what others have moved holds no claim there", name=name, reason=str(error))

    async def _adopt(self, pool_id: str, adoption: Adoption | DiskAdoption) -> None:
        hypervisor = self._tools.pools.hypervisor(pool_id)
        try:
            if isinstance(adoption, Adoption):
                await hypervisor.adopt_server(adoption)
                log.info("a server's VM was identified", server=adoption.server_id, vm=adoption.vm)
            else:
                await hypervisor.adopt_disk(adoption.disk, adoption.disk_id)
                log.info("a disk was identified", disk_id=adoption.disk_id, disk=adoption.disk)
        except (HypervisorError, SchedulerError) as error:
            log.warning("what an earlier version made could not be identified", reason=str(error))

    def _complain(self, unclear: Iterable[Ambiguous]) -> None:
        """Complain once about each unclear item."""
        now = {each.id: each for each in unclear}
        for key in now.keys() - self._unclear:
            where = ", ".join(f"{uuid} ({name})" for _, uuid, name in now[key].claimants)
            log.warning("several objects claim to be the same; nothing is changed", name=now[key].name, claimants=where)
        self._unclear = set(now)


def _write(connection: Connection, changes: Iterable[Change]) -> None:
    for kind, record_id, values in changes:
        store.change(connection, kind, record_id, **values)


def _new_device_places(records: Records, pools: Mapping[str, PoolInventory]) -> Iterable[Change]:
    """The changes for the servers whose tagged devices are not where their records say."""
    tagged = {server.id: server for server in records.servers if server.device_tags}
    for pool_id, inventory in pools.items() if tagged else ():
        for vm in inventory.vms:
            server = tagged.get(vm.server_id)
            if server is None or server.pool_id != pool_id or vm.snapshot_id:
                continue
            if (places := places_in(vm, server.device_tags)) != server.device_places:
                yield ServerRecord, server.id, {"device_places": places}


def new_uuids(records: Records, pools: Iterable[PoolInventory]) -> Iterable[Change]:
    """Yield the kind, id and change of each record that has another UUID than its VM or disk."""
    pools = list(pools)
    vms = {vm.server_id: vm.uuid for each in pools for vm in each.vms if not vm.snapshot_id and not vm.unfinished}
    disks = {disk.disk_id: disk.uuid for each in pools for disk in each.disks if not disk.unfinished}
    for server in records.servers:
        if vms.get(server.id, server.vm_uuid) != server.vm_uuid:
            yield ServerRecord, server.id, {"vm_uuid": vms[server.id]}
    for volume in records.volumes:
        if disks.get(volume.id, volume.disk_uuid) != volume.disk_uuid:
            yield VolumeRecord, volume.id, {"disk_uuid": disks[volume.id]}
    for snapshot in records.snapshots:
        if disks.get(snapshot.id, snapshot.disk_uuid) != snapshot.disk_uuid:
            yield SnapshotRecord, snapshot.id, {"disk_uuid": disks[snapshot.id]}

"""Takes the state that the reconciler compares, and repairs differences.

Records and claims are read before the pools and again after them. What changed in between is being worked on, and is left
alone: half of it would be seen before the change and half after it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Final

import structlog
import trio
from sqlalchemy import Connection, select

from scheduler.claims.check import with_copies
from scheduler.drivers.capabilities import scratch_server_id
from scheduler.drivers.hypervisor import HypervisorError
from scheduler.drivers.replication import RING_SR
from scheduler.errors import SchedulerError
from scheduler.lifecycle.observed.adoption import adoptions
from scheduler.lifecycle.observed.changes import STATES, home
from scheduler.lifecycle.observed.reconcile import (
    LOST,
    CloudState,
    Difference,
    DifferenceKind,
    Remedy,
    differences,
    vms_of_servers,
)
from scheduler.lifecycle.observed.recorded import identities, read_records
from scheduler.lifecycle.servers.offloading import claim_host
from scheduler.placement.claim import Batch, Claim, DiskShare, HostShare, Role
from scheduler.pools.placement_requests import membership_of, memory_claim_mib
from scheduler.records import store, tables
from scheduler.records.types import (
    GroupRecord,
    ServerRecord,
    ServerState,
    SnapshotRecord,
    TaskState,
    VolumeRecord,
    VolumeState,
)
from scheduler.tasks.task_data.common import Uses
from scheduler.tasks.task_data.servers import DeleteData
from scheduler.tasks.tools import Tools

log = structlog.get_logger("scheduler.reconcile")

PAUSE_S: Final = 1.0
"""Between the two polls that a difference must be seen in."""
POLL_TIMEOUT_S: Final = 60.0


async def read_state(tools: Tools, *, fresh: bool = True) -> CloudState:
    """Read the records, the claims and the pools' inventories.

    Without `fresh`, the inventories are as the pools told last, and no pool that does not answer is waited for.
    """
    before = await tools.database.transact(_read)
    claims_before = await tools.database.block(lambda: tuple(tools.claims.all()))
    found, silent = {}, set()
    for pool_id in list(tools.pools.links):
        if not fresh and tools.pools.links[pool_id].problem:
            silent.add(pool_id)
            continue
        try:
            with trio.fail_after(POLL_TIMEOUT_S):
                found[pool_id] = await tools.pools.poll(pool_id, fresh=fresh)
        except (HypervisorError, trio.TooSlowError):
            silent.add(pool_id)
    claims = await tools.database.block(lambda: tuple(tools.claims.all()))
    servers, volumes, busy, snapshots = await tools.database.transact(_read)
    history = await tools.database.transact(_history)
    records = await tools.database.transact(read_records)
    changed = {
        *_changed(before[0], servers),
        *_changed(before[1], volumes),
        *(claim.owner for claim in set(claims).symmetric_difference(claims_before)),
    }
    inventories = [link.inventory for link in tools.pools.links.values() if link.inventory is not None]
    pool_ids = [pool_id for pool_id, link in tools.pools.links.items() if link.inventory is not None]
    return CloudState(
        found,
        frozenset(silent),
        servers,
        volumes,
        claims,
        frozenset(busy | before[2] | changed),
        frozenset(snapshots | before[3]),
        {host.uuid: pool for pool, seen in zip(pool_ids, inventories, strict=True) for host in seen.hosts},
        {sr.uuid: pool for pool, seen in zip(pool_ids, inventories, strict=True) for sr in seen.srs},
        tuple(adoptions(identities(tools, records))[1]),
        *history,
    )


def _history(connection: Connection) -> tuple[frozenset[str], frozenset[str], frozenset[str]]:
    """What tasks were ever about; the VMs that were removed with their servers; what was deleted."""
    tasks = tables.TASKS.c
    worked_on = frozenset(connection.execute(select(tasks.subject).distinct()).scalars())
    of_snapshots = select(tasks.data).where(
        (tasks.kind == "capture") | ((tasks.kind == "snapshot-delete") & (tasks.state == TaskState.DONE.value))
    )
    worked_on |= {uses.snapshot or uses.frozen for uses in map(Uses.of, connection.scalars(of_snapshots))} - {""}
    query = select(tasks.subject, tasks.data).where(
        tasks.kind.in_(("delete", "volume-delete")), tasks.state == TaskState.DONE.value
    )
    ended = connection.execute(query).all()
    removed = frozenset(DeleteData.of(data).vm for _, data in ended) - {""}
    return worked_on, removed, frozenset(subject for subject, _ in ended)


def _changed(before: Mapping[str, object], after: Mapping[str, object]) -> set[str]:
    return {key for key in {*before, *after} if before.get(key) != after.get(key)}


def _read(
    connection: Connection,
) -> tuple[dict[str, ServerRecord], dict[str, VolumeRecord], set[str], set[str]]:
    servers = {server.id: server for server in store.all_of(connection, ServerRecord)}
    volumes = {volume.id: volume for volume in store.all_of(connection, VolumeRecord)}
    query = select(tables.TASKS.c.subject, tables.TASKS.c.data).where(tables.TASKS.c.state == TaskState.OPEN.value)
    busy: set[str] = set()
    snapshots = {snapshot.id for snapshot in store.all_of(connection, SnapshotRecord)}
    for subject, data in connection.execute(query):
        uses = Uses.of(data)
        busy |= {subject, uses.server, uses.scratch and scratch_server_id(uses.scratch)}
        snapshots |= {uses.snapshot, uses.frozen}
    busy.discard("")
    return servers, volumes, busy, snapshots


async def compare(tools: Tools, *, pause_s: float = PAUSE_S) -> list[Difference]:
    """The differences that two polls, some time apart, have in common."""
    return (await compare_all(tools, pause_s=pause_s))[0]


async def compare_all(tools: Tools, *, pause_s: float = PAUSE_S) -> tuple[list[Difference], CloudState]:
    """Return the differences that two looks agree on, like `compare`, and the state that was taken last."""
    state = await read_state(tools)
    first = {difference.key for difference in differences(state)}
    if not first:
        return [], state
    await trio.sleep(pause_s)
    state = await read_state(tools)
    return [difference for difference in differences(state) if difference.key in first], state


async def repair(tools: Tools, found: Iterable[Difference]) -> list[tuple[Difference, str]]:
    """Repair what can be repaired; each difference with what became of it: empty if it is repaired, else why not."""
    results: list[tuple[Difference, str]] = []
    for difference in found:
        if difference.remedy is Remedy.LOOK:
            results.append((difference, "left for an operator to decide"))
            continue
        try:
            await _repair(tools, difference)
        except (HypervisorError, SchedulerError) as error:
            log.warning("a difference could not be repaired", kind=difference.kind.value, reason=str(error))
            results.append((difference, str(error)))
        else:
            log.info("repaired", kind=difference.kind.value, subject=difference.subject, remedy=difference.remedy.value)
            results.append((difference, ""))
    return results


mend = repair
"""Its name in earlier versions."""


async def _repair(tools: Tools, difference: Difference) -> None:
    remedy, subject = difference.remedy, difference.subject
    if remedy is Remedy.DESTROY_VM:
        await tools.pools.hypervisor(difference.pool).destroy_server(subject)
    elif remedy is Remedy.REMOVE_VM:
        await tools.pools.hypervisor(difference.pool).remove_vm(difference.uuid)
    elif remedy is Remedy.DELETE_DISK:
        await tools.pools.hypervisor(difference.pool).remove_disk(difference.uuid)
    elif remedy is Remedy.RELEASE_CLAIM:
        await _release(tools, subject)
    elif remedy is Remedy.MARK_LOST:
        await tools.database.transact(lambda c: _mark_lost(c, difference))
    elif remedy is Remedy.ADOPT_STATE:
        await _adopt(tools, difference)
    elif remedy is Remedy.CLAIM_THERE:
        await claim_where_it_is(tools, difference.subject)


async def _release(tools: Tools, owner: str) -> None:
    """All of it where there is no owner; the target alone where there is one that no task moves."""
    claims = await tools.database.block(lambda: tools.claims.of(owner))
    server = await tools.database.transact(lambda c: store.find(c, ServerRecord, owner))
    volume = await tools.database.transact(lambda c: store.find(c, VolumeRecord, owner))
    record = server or volume
    alive = record is not None and record.state not in (ServerState.ERROR, VolumeState.ERROR)
    if alive and any(claim.role is Role.TARGET for claim in claims):
        await tools.database.block(lambda: tools.claims.abort_move([owner]))
    elif not alive:
        await tools.database.block(lambda: tools.claims.release([owner]))


def _mark_lost(connection: Connection, difference: Difference) -> None:
    fault = LOST + difference.text
    if difference.kind is DifferenceKind.SERVER_WITHOUT_VM:
        store.change(connection, ServerRecord, difference.subject, state=ServerState.ERROR, fault=fault)
    else:
        store.change(connection, VolumeRecord, difference.subject, state=VolumeState.ERROR, fault=fault)


async def _adopt(tools: Tools, difference: Difference) -> None:
    """Record the power state, or what a volume is in, as the pool has it."""
    inventory = await tools.pools.poll(difference.pool, fresh=True)

    def adopt(connection: Connection) -> None:
        if difference.kind is DifferenceKind.POWER:
            for vm in inventory.vms:
                if vm.server_id == difference.subject and not vm.snapshot_id and not vm.unfinished:
                    store.change(connection, ServerRecord, vm.server_id, state=STATES[vm.power], fault="")
            return
        places = {
            attached.disk_id: (vm.server_id, attached.device)
            for vm in inventory.vms
            if vm.server_id and not vm.snapshot_id
            for attached in vm.disks
        }
        server_id, device = places.get(difference.subject, ("", ""))
        state = VolumeState.IN_USE if server_id else VolumeState.AVAILABLE
        store.change(
            connection,
            VolumeRecord,
            difference.subject,
            server_id=server_id,
            device=device,
            state=state,
            delete_with_server=False,
            blank=False,
        )

    await tools.database.transact(adopt)


async def claim_where_it_is(tools: Tools, subject: str, *, fresh: bool = True) -> None:
    """Claim for a server or volume what it really takes, in the place of what it claims now.

    A conflict (the place is full, or a group's policy is broken there) is reported and nothing is changed: what was claimed
    stays claimed, so that no third party is given it.
    """
    state = await read_state(tools, fresh=fresh)
    await _claim_place(tools, state, subject)
    server = state.servers.get(subject)
    was_offloaded = any(claim.owner == subject and claim.is_empty for claim in state.claims)
    if server and (was_offloaded or server.offloaded) and not server.is_offloaded and subject not in state.busy:
        await claim_host(tools, server)


async def _claim_place(tools: Tools, state: CloudState, subject: str) -> None:
    claims = await tools.database.block(lambda: tools.claims.of(subject))
    held = next((claim for claim in claims if claim.role is Role.HELD), None)
    wanted = await _claim_of(tools, state, subject, held)
    if wanted is not None and held is not None:
        # A disk's claim grows before its record does: what is held says how large it is.
        sizes = {disk.disk_id: disk.size_bytes for disk in held.disks}
        disks = tuple(replace(disk, size_bytes=sizes.get(disk.disk_id, disk.size_bytes)) for disk in wanted.disks)
        wanted = replace(wanted, disks=disks)
    if wanted is None:
        return
    copies = {disk.disk_id: disk.copies for disk in wanted.disks}
    if held is not None and len(claims) == 1 and with_copies(held, copies) != held:
        (held,) = (await tools.database.block(lambda: tools.claims.set_copies(subject, copies))).claims
    if wanted == held:
        await _note_place(tools, state, wanted)
        return
    key = f"reconcile.{subject}.{int(tools.now_s() * 1000)}.{tools.new_id()}"
    if held is None:
        await tools.database.block(lambda: tools.claims.commit(Batch(key, (wanted,))))
        await _note_place(tools, state, wanted)
        return
    if any(claim.role is Role.TARGET for claim in claims):
        await tools.database.block(lambda: tools.claims.abort_move([subject]))
    # A disk that has stayed on the ring must not need its room in three stores a second time.
    staying = {disk.disk_id for disk in held.disks if disk.sr_id == RING_SR}
    moved = tuple(disk for disk in wanted.disks if disk.sr_id != RING_SR or disk.disk_id not in staying)
    target = Claim(wanted.owner, wanted.project, wanted.host, moved, wanted.membership, Role.TARGET)
    await tools.database.block(lambda: tools.claims.commit(Batch(key, (target,))))
    await tools.database.block(lambda: tools.claims.finish_move([subject]))
    await _note_place(tools, state, wanted)


async def _claim_of(tools: Tools, state: CloudState, subject: str, held: Claim | None) -> Claim | None:
    lies = {disk.disk_id: disk for seen in state.pools.values() for disk in seen.disks if disk.disk_id}
    volume = state.volumes.get(subject)
    if volume is not None:
        if subject not in lies:
            return None
        disk = DiskShare(subject, lies[subject].sr, volume.size_bytes, lies[subject].stores)
        return Claim(subject, volume.project, None, (disk,))
    server = state.servers.get(subject)
    places = vms_of_servers(state).get(subject, [])
    if server is None or len(places) != 1:
        return None
    _, inventory, vm = places[0]
    claimed = "" if held is None or held.host is None else held.host.host_id
    host = vm.host or home(inventory, server, claimed)
    if not host:
        return None
    group = None
    if server.group_id:
        group = await tools.database.transact(lambda c: store.find(c, GroupRecord, server.group_id))
    member = membership_of(server, group)
    root = None if server.boots_from_volume else lies.get(server.disk_id)
    disks = () if root is None else (DiskShare(server.disk_id, root.sr, server.disk_bytes, root.stores),)
    known = [DiskShare(kind.of(server.disk_id), "", size_bytes) for kind, size_bytes in server.flavor_disks.items()]
    further = [
        each for each in (held.disks if held else known) if each.disk_id != server.disk_id and each.disk_id in lies
    ]
    moved = [replace(each, sr_id=lies[each.disk_id].sr, copies=lies[each.disk_id].stores) for each in further]
    share = HostShare(host, memory_claim_mib(server.memory_mib, server.vcpus), server.vcpus)
    if held.is_empty if held else server.is_offloaded:  # a move keeps a claim's size
        share = HostShare(host, 0, 0)
    return Claim(server.id, server.project, share, (*disks, *moved), member)


async def _note_place(tools: Tools, state: CloudState, claim: Claim) -> None:
    def note(connection: Connection) -> None:
        if claim.host is not None:
            host = claim.host.host_id
            pool = state.pool_of_host.get(host, "")
            store.change(connection, ServerRecord, claim.owner, host_id=host, pool_id=pool)
        elif claim.disks:
            sr = claim.disks[0].sr_id
            pool = state.pool_of_sr.get(sr, "")
            store.change(connection, VolumeRecord, claim.owner, sr_id=sr, pool_id=pool)

    await tools.database.transact(note)

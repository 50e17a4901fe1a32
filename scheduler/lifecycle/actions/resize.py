"""Actions that give a server another size.

Problem: until a resize is over the server may end up with either size, and its host may have no room for the new one.

Idea: the larger of both is claimed before the server is touched, and the claim is cut to the real size at the end. If the
host cannot take it, the server first moves, as it is and running, to a host of its zone or pool that can.

Disks grow last, because that alone cannot be undone.
"""

from __future__ import annotations

import contextlib
from dataclasses import replace
from typing import Final

from scheduler.drivers.changes import change_verbs
from scheduler.drivers.hypervisor import Gone, HypervisorError, NextHost, NextSr, PowerAction, Refused, WrongState
from scheduler.errors import Conflict
from scheduler.lifecycle.actions.changes import start_if_it_ran
from scheduler.lifecycle.actions.drive import refresh_after_move
from scheduler.lifecycle.actions.move import abort_move, claim_target, move_server, settle_move
from scheduler.lifecycle.actions.server_power import switch
from scheduler.lifecycle.actions.servers import apply_size, has_traits, read_server
from scheduler.lifecycle.actions.unshelve import claim_again
from scheduler.lifecycle.actions.volumes import require_disk_size
from scheduler.lifecycle.backups.description import vm_of
from scheduler.lifecycle.servers import flavor_disks
from scheduler.placement import reasons
from scheduler.placement.claim import DiskShare, Size
from scheduler.placement.reserve import overheads_of
from scheduler.pools.links import MIB
from scheduler.pools.placement_requests import memory_claim_mib, move_request_of
from scheduler.records import store
from scheduler.records.disk_ids import FlavorDisk
from scheduler.records.types import ServerRecord, ServerState, TaskData, TaskRecord
from scheduler.tasks.machine import DONE, FAILED, Event, claiming, step, until_done
from scheduler.tasks.task_data.servers import MoveData, ResizeData
from scheduler.tasks.task_kinds import TaskKind
from scheduler.tasks.tools import CAPACITY, Job, Outcome


async def _before_and_after(job: Job) -> tuple[ServerRecord, ServerRecord]:
    server, _, _ = await read_server(job)
    return server, replace(server, **job.data(ResizeData).wanted)


def _size(*servers: ServerRecord) -> Size:
    root = servers[0].disk_id
    extra = {kind.of(root): max(each.flavor_disks.get(kind, 0) for each in servers) for kind in FlavorDisk}
    return Size(
        max(memory_claim_mib(each.memory_mib, each.vcpus) for each in servers),
        max(each.vcpus for each in servers),
        {root: max(each.disk_bytes for each in servers), **extra},
    )


async def _new_disks(job: Job, server: ServerRecord, wanted: ServerRecord) -> tuple[DiskShare, ...]:
    """The disks that only the new flavor has. They come to lie beside the disk that the server boots from."""
    if not (sizes := {kind: size for kind, size in wanted.flavor_disks.items() if kind not in server.flavor_disks}):
        return ()
    held, _ = await job.holds(server.disk_id if server.boots_from_volume else server.id)
    root = next((share for share in held.disks if share.disk_id == server.disk_id), None) if held else None
    if root is None:
        raise Refused(f"the root disk of server {server.name} has no claim; `ringstead reconcile` says why")
    return tuple(replace(root, disk_id=kind.of(server.disk_id), size_bytes=size) for kind, size in sizes.items())


def _other_swap(server: ServerRecord, wanted: ServerRecord) -> list[FlavorDisk]:
    """Return the swap disk if it has to be replaced.

    A swap disk of another size is made anew, because its header has the size.
    """
    return [FlavorDisk.SWAP] if server.options.swap_bytes != wanted.options.swap_bytes else []


async def _claim(job: Job, size: Size) -> None:
    await job.tools.database.block(lambda: job.tools.claims.resize(job.task.subject, size, guard=job.fenced))


async def claim_size(job: Job) -> Outcome:
    """Claim the new size on the server's host. The outcome is NEXT if the server has to move first."""
    if job.data(ResizeData).unshelves:
        return await claim_again(job)
    server, wanted = await _before_and_after(job)
    change_verbs(job.tools.pools.hypervisor(server.pool_id))
    added = await _new_disks(job, server, wanted)
    held, _ = await job.holds(server.id)
    grown = {key: size for key, size in _size(wanted).disk_bytes.items() if size > _size(server).disk_bytes[key]}
    for share in (*(held.disks if held else ()), *added):
        require_disk_size(job, share.sr_id, grown.get(share.disk_id, 0))
    host = job.tools.pools.host(server.host_id)
    is_other = (wanted.flavor, wanted.flavor_id, wanted.vcpus) != (server.flavor, server.flavor_id, server.vcpus)
    if is_other and (wanted.vcpus > host.vcpu_count or not await has_traits(job, host, wanted)):
        return await _elsewhere(job, wanted, f"host {host.name} lacks processors or traits for flavor {wanted.flavor}")
    size = replace(_size(server, wanted), added=added)
    if domains := job.tools.chooser.reserve_around(host.uuid):
        size = replace(size, domains=domains, overheads=overheads_of(job.tools.chooser.hosts()))
    try:
        await _claim(job, size)
    except Conflict as error:
        if error.kind == reasons.CONTENDED:
            raise
        if error.resource == host.uuid:
            return await _elsewhere(job, wanted, str(error).replace(host.uuid, host.name))
        return Outcome(Event.NO_ROOM, str(error), TaskData(lacks=CAPACITY))
    return Outcome()


async def _elsewhere(job: Job, wanted: ServerRecord, why: str) -> Outcome:
    """The hosts that could take it at its new size, for `move.claim_target`. It moves once at most."""
    _, volumes, group = await read_server(job)
    held, _ = await job.holds(wanted.id)
    if held is None:
        raise Refused(f"server {wanted.name} has no claim; `ringstead reconcile` says why")
    lying = {volume.id: (volume, volume.sr_id) for volume in volumes}
    pools = job.tools.pools
    here = pools.zone_of_host(wanted.host_id)
    # A zone may have a single host. A server that asked for no zone may go anywhere in a pool that spans zones.
    near = [] if wanted.zone else [*pools.hosts_in(here), *(host.uuid for host in pools.seen(wanted.pool_id).hosts)]
    request = move_request_of(wanted, held, lying, group, to_hosts=near, to_zone=None if near else here)
    found = (await job.tools.database.block(lambda: job.tools.chooser.explain(request))).placement
    if found is None or job.data(ResizeData).to_hosts is not None:
        searched = "zone or pool" if near else "zone"
        return Outcome(
            Event.NO_ROOM, f"{why}, and no other host of its {searched} can take it", TaskData(lacks=CAPACITY)
        )
    return Outcome(
        Event.NEXT, why, MoveData(to_hosts=tuple(each.host_id for each in (found.chosen, *found.alternates)))
    )


async def stop_for_resize(job: Job) -> Outcome:
    """Ask the guest to shut down, unless it has its size already."""
    server, wanted = await _before_and_after(job)
    if _size(server) == _size(wanted):
        return Outcome()
    await switch(job, server, PowerAction.SHUT_DOWN)
    data = job.data(ResizeData)
    if FlavorDisk.EPHEMERAL in wanted.flavor_disks.keys() - server.flavor_disks.keys():
        pool = await job.tools.pools.poll(server.pool_id, fresh=True)
        present = {each.disk_id for each in pool.disks}  # not those on storage that is away
        present |= {each.disk_id for each in vm_of(server, pool).disks}
        data = replace(data, adds_ephemeral=FlavorDisk.EPHEMERAL.of(server.disk_id) not in present)
    return Outcome(data=data, changes=[lambda c: store.change(c, ServerRecord, server.id, state=ServerState.STOPPED)])


async def resize_server(job: Job) -> Outcome:
    """Give the VM its new size, and record it."""
    server, wanted = await _before_and_after(job)
    if not job.data(ResizeData).unshelves:
        await apply_size(job, wanted, erase=_other_swap(server, wanted))
    elif job.data(ResizeData).to_hosts:
        await refresh_after_move(job, server)
    return Outcome(changes=[lambda c: store.change(c, ServerRecord, server.id, **job.data(ResizeData).wanted)])


async def restore_size(job: Job) -> Outcome:
    """Give the VM the memory, vCPUs and flavor's disks that it had."""
    server, wanted = await _before_and_after(job)
    with contextlib.suppress(Gone):
        verbs = change_verbs(job.tools.pools.hypervisor(server.pool_id))
        await verbs.resize(server.id, server.memory_mib * MIB, server.vcpus)
    with contextlib.suppress(Gone, NextHost, NextSr, Refused, WrongState):  # the rollback must end, even without swap
        data = job.data(ResizeData)  # a task that was held may have ended once, and the guest may have used the disk
        added = [FlavorDisk.EPHEMERAL] if data.adds_ephemeral and not data.was_held else []
        await flavor_disks.provide(job, server, erase={*added, *_other_swap(server, wanted)})
    return Outcome()


async def trim_claim(job: Job) -> Outcome:
    """Claim no more than the recorded size."""
    server, _, _ = await read_server(job)
    await _claim(job, _size(server))
    return Outcome()


async def release_size(job: Job) -> Outcome:
    """Give up the new size's claim. An ephemeral disk that the rollback has spared stays claimed, as the server's own."""
    server, wanted = await _before_and_after(job)
    spared_bytes = await _spared_disk_bytes(job, server, wanted)
    if not spared_bytes:
        return await trim_claim(job)
    options = replace(server.options, ephemeral_bytes=spared_bytes)
    await _claim(job, _size(replace(server, options=options)))
    return Outcome(changes=[lambda c: store.change(c, ServerRecord, server.id, options=options)])


async def _spared_disk_bytes(job: Job, server: ServerRecord, wanted: ServerRecord) -> int:
    """Find the size of the ephemeral disk that only the new flavor has, up to what is claimed; 0 if there is none."""
    if FlavorDisk.EPHEMERAL not in wanted.flavor_disks.keys() - server.flavor_disks.keys():
        return 0
    disk_id, claimed_bytes = FlavorDisk.EPHEMERAL.of(server.disk_id), wanted.options.ephemeral_bytes
    pools = job.tools.pools
    try:
        pool = await pools.poll(server.pool_id, fresh=True)
    except HypervisorError:  # the rollback must end; only a task that was held spares a disk of its own
        link = pools.links.get(server.pool_id)
        if not job.task.data.was_held or link is None or link.inventory is None:
            return 0
        pool = link.inventory
    for disk in pool.disks:
        if disk.disk_id == disk_id and not disk.unfinished:
            return min(disk.size_bytes, claimed_bytes)
    attached = {each.disk_id for vm in pool.vms if vm.server_id == server.id for each in vm.disks}
    return claimed_bytes if disk_id in attached else 0  # its storage is away


def _describe(task: TaskRecord) -> str:
    return "unshelve server" if ResizeData.of(task.data).unshelves else ""


KINDS: Final = (
    TaskKind(
        "resize",
        "resize server",
        ResizeData,
        destructive=True,
        describe=_describe,
        blocks_failover=lambda task: task.stage in ("claim", "target", "move", "settle", "back"),
        delays_start=True,
    ).with_stages(
        claim=claiming(claim_size, "reserving capacity", "stop").after(Event.NEXT, "target"),
        target=step(claim_target, "choosing a host", "move", attempts_max=8, changes_pool=False),
        move=step(move_server, "moving to the new host", "settle", "back", attempts_max=20),
        settle=until_done(settle_move, "finishing the move", "claim", changes_pool=False),
        back=until_done(abort_move, "rolling back", FAILED, changes_pool=False).after(Event.ARRIVED, "settle"),
        stop=step(stop_for_resize, "stopping the server", "resize", "release", attempts_max=2),
        resize=step(resize_server, "applying the size", "trim", "undo", attempts_max=None),
        trim=until_done(trim_claim, "freeing capacity", "start", changes_pool=False),
        start=step(start_if_it_ran, "restoring the power state", DONE),
        undo=until_done(restore_size, "rolling back", "release"),
        release=until_done(release_size, "freeing capacity", "restart", changes_pool=False),
        restart=step(start_if_it_ran, "restoring the power state", FAILED),
    ),
)

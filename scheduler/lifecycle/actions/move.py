"""Actions that move a server: with its memory, with its disks, between pools, or away from a host that is dead.

Problem: during a move a server could be in either of two places, and a controller that comes upon the task later must not
guess. Releasing the target while the server runs there, or the source while it still does, books a host twice.

Idea: for as long as the move lasts both are claimed (`Role.TARGET` beside `Role.HELD`). Whichever way it ends, the pools are
asked where the server is before one of the two is let go.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Final

from sqlalchemy import Connection

from scheduler.drivers.changes import change_verbs
from scheduler.drivers.fencing import fencing_verbs
from scheduler.drivers.hypervisor import (
    Gone,
    HypervisorError,
    Migration,
    PoolInventory,
    PowerAction,
    Refused,
    VmFacts,
    WrongState,
)
from scheduler.drivers.replication import RING_SR
from scheduler.drivers.stalls import Ending
from scheduler.errors import NoValidHost
from scheduler.lifecycle.actions.networks import enforce_after_move, match_nics, unfit_for
from scheduler.lifecycle.actions.servers import read_server
from scheduler.lifecycle.observed.changes import STATES
from scheduler.lifecycle.servers.cpu_limits import cpu_obstacles
from scheduler.networks.operations.hosts import hosts_in, require_one
from scheduler.placement import reasons
from scheduler.placement.claim import Role
from scheduler.placement.request import ServerRequest
from scheduler.placement.resources import Zone
from scheduler.pools.links import Pools
from scheduler.pools.links import networks_between as networks_between
from scheduler.pools.placement_requests import converted, move_request_of, parse_zone, type_on
from scheduler.pools.safety.encryption import plain_move_notices
from scheduler.pools.zones import RecordedZones
from scheduler.records import store
from scheduler.records.disk_ids import Companion
from scheduler.records.types import ServerRecord, ServerState, SnapshotRecord, VolumeRecord
from scheduler.tasks import tasks
from scheduler.tasks.machine import DECIDE, DONE, MOVE_ROUNDS_MAX, Event, Go, claiming, on_host, step, until_done
from scheduler.tasks.task_data.servers import MoveData
from scheduler.tasks.task_kinds import TaskKind, always
from scheduler.tasks.tools import Job, Outcome

ARRIVAL_POLLS: Final = 5
"""How often the new pool is looked at, ever more slowly, before a move is over without the server having been seen there."""
OTHER_KIND: Final = "a server cannot migrate to another kind of pool; back it up, and restore the backup there"


async def claim_target(job: Job) -> Outcome:
    """Choose where it goes and claim that, too, unless that was done already."""
    server, volumes, group = await read_server(job)
    held, target = await job.holds(server.id)
    if held is None or held.host is None:
        raise Refused(f"server {server.name} has no claim to move; `ringstead reconcile` says why")
    if target is None:
        data = job.data(MoveData)
        if data.copy_disks and await job.tools.database.transact(lambda c: _is_growing(c, volumes)):
            return Outcome(Event.AGAIN, f"a volume of server {server.name} is being extended")
        lying = {}
        for volume in volumes:
            holds, _ = await job.holds(volume.id)
            if holds is not None:
                there = holds.disks[0]
                lying[volume.id] = (replace(volume, size_bytes=there.size_bytes), there.sr_id)
        to_zone = parse_zone(data.to_zone)
        unfit = (await unfit_for(job.tools, [server.id]))[server.id]
        strangers = job.tools.pools.hosts_of_other_drivers(job.tools.pools.pool_of_host(held.host.host_id))
        unfit = {**unfit, **dict.fromkeys(strangers, OTHER_KIND)}
        if job.task.kind == "migrate" and cpu_obstacles(job.tools.pools.links, [server.id]):
            await job.tools.pools.poll(server.pool_id)  # it may just have been restarted, with another CPU
            for host_id, why in cpu_obstacles(job.tools.pools.links, [server.id]).get(server.id, {}).items():
                unfit.setdefault(host_id, f"{why}; stop server {server.name}, then move it")
        require_one(data.to_hosts or hosts_in(job.tools.pools, to_zone), unfit)
        cut_off = await _cut_off(job, server, held.host.host_id, data.to_hosts or (), to_zone)
        request = move_request_of(
            server,
            held,
            lying,
            group,
            to_hosts=data.to_hosts or (),
            to_zone=to_zone,
            excluded={*data.excluded, *cut_off, *unfit},
            copy_disks=data.copy_disks,
            here=job.tools.pools.zone_of_host(held.host.host_id),
            any_zone=data.any_zone,
            forced=_is_forced(job),
        )
        if data.to_storage:
            request = converted(request, data.to_storage, _disks_to_convert(job, request))
        try:
            await job.tools.database.block(
                lambda: job.tools.chooser.book(request, job.claim_key, Role.TARGET, guard=job.fenced)
            )
        except NoValidHost as error:
            if not data.to_storage or not (hint := _conversion_hint(request, error, volumes)):
                raise
            raise NoValidHost(f"{error}; {hint}", error.counts) from None
        _, target = await job.holds(server.id)
    if target is None or target.host is None:
        return Outcome(Event.AGAIN, "the claim was released by somebody else")
    pools = job.tools.pools
    return Outcome(
        data=MoveData(
            host=target.host.host_id,
            pool=pools.pool_of_host(target.host.host_id),
            from_host=held.host.host_id,
            from_pool=pools.pool_of_host(held.host.host_id),
        )
    )


def _is_forced(job: Job) -> bool:
    return job.task.kind == "evacuate" or job.data(MoveData).forced


def _conversion_hint(request: ServerRequest, error: NoValidHost, volumes: Iterable[VolumeRecord]) -> str:
    """Why no host can take a conversion, where the counts do not say it; or else nothing."""
    if reasons.SR_SPACE not in error.counts:
        hint = "a conversion moves the server to another host, so name another zone with --zone"
        return "" if request.zone is None else hint
    typed = {disk.disk_id for disk in request.disks if disk.converts and disk.volume_type}
    names = ", ".join(f"{volume.name} ({volume.type})" for volume in volumes if volume.id in typed)
    return names and f"the new storage must also match the type of each volume: {names}"


def _disks_to_convert(job: Job, request: ServerRequest) -> list[str]:
    """The named volume; or else the server's own disks, and its volumes that are local or on the ring."""
    if only := job.data(MoveData).only_volume:
        return [only]
    shared = {sr.sr_id for sr in job.tools.chooser.srs() if sr.shared} - {RING_SR}
    return [disk.disk_id for disk in request.disks if not disk.volume or disk.sr_id not in shared]


def _is_growing(connection: Connection, volumes: Iterable[VolumeRecord]) -> bool:
    """A target that was claimed meanwhile would have the volume's old size."""
    return any(task and task.kind == "extend" for task in (tasks.open_task(connection, each.id) for each in volumes))


async def _cut_off(
    job: Job, server: ServerRecord, host_id: str, to_hosts: Iterable[str], to_zone: Zone | None
) -> Iterable[str]:
    """The hosts that lack a network of the server. Refused, naming the network, if that is all hosts that it may go to."""
    pools = job.tools.pools
    pool_id = pools.pool_of_host(host_id)
    inventory = await pools.poll(pool_id)
    vm = next((vm for vm in inventory.vms if vm.server_id == server.id and not vm.snapshot_id), None)
    if vm is None:
        return ()
    cut_off = pools.cut_off(pool_id, vm)
    asked = set(to_hosts)
    if not asked and to_zone is not None:
        asked = set(pools.hosts_in(to_zone))
    if asked and asked <= cut_off.keys():
        host = min(asked)
        link, network = pools.links[pools.pool_of_host(host)], cut_off[host]
        pool, known = link.record.name, () if link.inventory is None else link.inventory.networks
        if len(same := [each.uuid for each in known if each.name == network]) > 1:
            raise Refused(
                f"server {server.name} is on network {network!r}, and pool {pool} has {len(same)} of that name "
                f"({', '.join(same)}); say which: ringstead pool set {pool} --network {shlex.quote(network)}=UUID"
            )
        raise Refused(
            f"server {server.name} is on network {network!r}, which pool {pool} does not have; if it has another name "
            f"there, say so: ringstead pool set {pool} --network {shlex.quote(network)}=NAME"
        )
    return cut_off


async def move_server(job: Job) -> Outcome:
    """Move it, with the disks whose SR changes."""
    server, volumes, _ = await read_server(job)
    data = job.data(MoveData)
    place = await locate(job, server.id)
    if place is None:
        raise Gone(f"server {server.name} is in none of the pools of its move")
    pool_id, inventory, vm = place
    moving = await disks_to_move(job, server, volumes, inventory, vm)
    if pool_id == data.pool and not moving and (vm.host or vm.home) in ("", data.host):
        return Outcome(data=MoveData(power=None if _has_failed(server, vm) else vm.power))
    if (job.task.round or job.task.attempt) and _has_failed(server, vm):
        raise WrongState(f"server {server.name} has failed during its move")
    ticket = None
    networks: dict[str, str] = {}
    if moving or pool_id != data.pool:
        ticket = await job.tools.pools.hypervisor(data.pool).prepare_receive(data.host)
    if pool_id != data.pool:
        networks = job.tools.pools.networks_between(pool_id, data.pool)
    migration = Migration(data.host, moving, networks, ticket, await _copies_of(job, server, volumes, moving))
    ejects = server.iso and ticket is not None and not inventory.traits.moves_cds
    notices = await _leave_iso(job, server, pool_id) if ejects else ()
    leaving = (disk for disk in inventory.disks if disk.has_key and moving.get(disk.disk_id, RING_SR) != RING_SR)
    notices += plain_move_notices(disk.name for disk in leaving)
    notices += await job.tools.pools.hypervisor(pool_id).migrate(server.id, migration, job.progress)
    return Outcome(data=replace(MoveData(power=vm.power), notices=notices))


def _has_failed(server: ServerRecord, vm: VmFacts) -> bool:
    """Return whether a server that should run has crashed.

    Its record must then stay active, so that it is started again after the move.
    """
    return server.state is ServerState.ACTIVE and not vm.host and vm.ending is Ending.FAILURE


async def _copies_of(
    job: Job, server: ServerRecord, volumes: Iterable[VolumeRecord], moving: Mapping[str, str]
) -> dict[str, tuple[str, ...]]:
    """The claimed stores of the disks that come to the ring. One without a claim lies beside the root disk."""
    if not (arriving := [disk_id for disk_id, sr_id in moving.items() if sr_id == RING_SR]):
        return {}
    owners = (server.id, *(volume.id for volume in volumes))
    claims = [claim for owner in owners for claim in await job.holds(owner) if claim is not None]
    copies = {share.disk_id: share.copies_for_new_disk for claim in claims for share in claim.disks}
    return {disk_id: copies.get(disk_id, copies.get(server.disk_id, ())) for disk_id in arriving}


async def _leave_iso(job: Job, server: ServerRecord, pool_id: str) -> tuple[str, ...]:
    """A move with disks ejects CDs (`xapi_vm_migrate.ml`, `find_cds_to_eject`), and would leave their copies behind."""
    if server.rescue_image:
        raise Refused(f"server {server.name} runs from a rescue CD, which cannot move; unrescue it first")
    await change_verbs(job.tools.pools.hypervisor(pool_id)).remove_disk(server.id, Companion.ISO.of(server.disk_id))
    await job.tools.database.transact(lambda c: store.change(c, ServerRecord, server.id, iso=""))
    return (f"ISO {server.iso} was ejected: a CD does not move to other storage",)


async def locate(job: Job, server_id: str) -> tuple[str, PoolInventory, VmFacts] | None:
    """The pool that the server is in now, of the two of its move; the target is asked first."""
    data = job.task.data
    for pool_id in dict.fromkeys((data.pool, data.from_pool)):
        inventory = await job.tools.pools.poll(pool_id, fresh=True)
        for vm in inventory.vms:
            if vm.server_id == server_id and not vm.snapshot_id and not vm.unfinished:
                return pool_id, inventory, vm
    return None


async def disks_to_move(
    job: Job, server: ServerRecord, volumes: list[VolumeRecord], inventory: PoolInventory, vm: VmFacts
) -> dict[str, str]:
    """Return, by disk id, the new SR of each disk that does not lie where the targets' claims have it."""
    wanted: dict[str, str] = {}
    for owner in (server.id, *(volume.id for volume in volumes)):
        held, target = await job.holds(owner)
        claim = target or held
        for share in claim.disks if claim is not None else ():
            wanted[share.disk_id] = share.sr_id
    lies = {disk.disk_id: disk.sr for disk in inventory.disks}
    for disk in inventory.disks:
        # Own disks without a claim, such as the config drive, stay beside the root disk.
        if disk.disk_id and disk.server_id == server.id and disk.sr == lies.get(server.disk_id):
            wanted.setdefault(disk.disk_id, wanted.get(server.disk_id, disk.sr))
    return {
        attached.disk_id: wanted[attached.disk_id]
        for attached in vm.disks
        if attached.disk_id in wanted and lies.get(attached.disk_id) != wanted[attached.disk_id]
    }


def _way_back(server: ServerRecord, host_id: str, zone: str, *, forced: bool, temporary: bool) -> dict[str, object]:
    """Return the new `home_host` and `left_zone` of a server that has arrived on this host, in this zone.

    `forced`: its host has failed or is being emptied. Any other move ends the wish to return to a host.
    `temporary`: its host is emptied for maintenance.

    The record changes in the transaction that ends the move, so no crash leaves a server away without its way back.
    Not every server outside its zone returns: an operator may have moved it there on purpose.
    """
    home = server.home_host or (server.host_id if temporary else "")
    is_outside_zone = server.zone not in ("", zone)
    returns_to_zone = server.left_zone or (forced and server.may_leave_zone)
    return {
        "home_host": home if forced and home != host_id else "",
        "left_zone": is_outside_zone and returns_to_zone,
    }


async def settle_move(job: Job) -> Outcome:
    """Finish a move in the claims and records: the server holds its target from now on."""
    server, volumes, _ = await read_server(job)
    if not await _has_arrived(job) and job.task.attempt < ARRIVAL_POLLS:
        return Outcome(Event.AGAIN, f"server {server.name} is still arriving in its pool")
    warning = await enforce_after_move(job)
    owners = [server.id, *[volume.id for volume in volumes if (await job.holds(volume.id))[0] is not None]]
    settled = await job.tools.database.block(lambda: job.tools.claims.finish_move(owners, guard=job.fenced))
    data = job.data(MoveData)
    places = {claim.owner: claim.disks[0].sr_id for claim in settled.claims if claim.host is None and claim.disks}
    changes: dict[str, object] = {"host_id": data.host, "pool_id": data.pool, "fault": ""}
    if data.to_zone and server.zone:
        changes["zone"] = data.to_zone
    if data.power is not None and not server.options.importing:
        changes["state"] = STATES[data.power]
    if data.to_storage and not data.only_volume:
        changes["options"] = replace(server.options, storage=data.to_storage)

    def note(connection: Connection) -> None:
        zone = server.zone if data.to_zone else RecordedZones(connection, data.host).of_host(data.pool, data.host)
        away = _way_back(server, data.host, zone, forced=_is_forced(job), temporary=data.temporary)
        store.change(connection, ServerRecord, server.id, **changes, **away)
        for snapshot in store.all_of(connection, SnapshotRecord, server_id=server.id):
            store.change(connection, SnapshotRecord, snapshot.id, pool_id=data.pool)
        for volume_id, sr_id in places.items():
            store.change(connection, VolumeRecord, volume_id, sr_id=sr_id, pool_id=data.pool)
        for volume in volumes:
            if data.only_volume in ("", volume.id) and type_on(data.to_storage, volume.type) != volume.type:
                store.change(connection, VolumeRecord, volume.id, type="", type_id="")

    return Outcome(data=warning, changes=[note])


async def _has_arrived(job: Job) -> bool:
    """Whether its new pool knows it as the server, so that the next order finds it: a poll lets in who has come from another
    pool. A pool that is silent now is not waited for: the move is over all the same."""
    data = job.task.data
    try:
        inventory = await job.tools.pools.poll(data.pool, fresh=data.pool != data.from_pool)
    except HypervisorError:
        return True
    return any(vm.server_id == job.task.subject and not vm.snapshot_id for vm in inventory.vms)


async def abort_move(job: Job) -> Outcome:
    """Let go of the target, unless the server turns out to be there."""
    server, volumes, _ = await read_server(job)
    place = await locate(job, server.id)
    if place is not None:
        pool_id, inventory, vm = place
        data = job.task.data
        there = pool_id == data.pool and (pool_id != data.from_pool or (vm.host or vm.home) == data.host)
        if there and not await disks_to_move(job, server, volumes, inventory, vm):
            arrived = MoveData(power=None if _has_failed(server, vm) else vm.power)
            if job.task.kind == "evacuate" and server.state is ServerState.ACTIVE and not vm.host:
                arrived = replace(
                    arrived, notices=(f"server {server.name} has a new host, but did not start: {data.reason}",)
                )
            return Outcome(Event.ARRIVED, data=arrived)
    owners = [server.id, *(volume.id for volume in volumes)]
    await job.tools.database.block(lambda: job.tools.claims.abort_move(owners, guard=job.fenced))
    return Outcome()


def needs_fence(pools: Pools, host_id: str) -> bool:
    """Whether a host is silent and may still run its servers."""
    host = pools.host(host_id)
    return bool(fencing_verbs(pools.hypervisor(pools.pool_of_host(host_id)))) and not host.live and not host.fenced


def servers_on_ring(pools: Pools, host_id: str) -> set[str]:
    """The servers in a host's pool that have all their disks on the ring. They can leave a silent host without a fence."""
    inventory = pools.seen(pools.pool_of_host(host_id))
    on_ring = {disk.uuid for disk in inventory.disks if disk.replication is not None}
    vms = (vm for vm in inventory.vms if vm.server_id and not vm.snapshot_id and not vm.unfinished)
    return {vm.server_id for vm in vms if vm.disks and all(each.disk in on_ring for each in vm.disks)}


def fence_advice(name: str) -> str:
    """Why servers stay on a silent host, and what to do."""
    return (
        f"host {name} does not answer, but its servers may still run; `ringstead host fence {name}` "
        "cuts its power and restarts them elsewhere"
    )


def require_fenced(pools: Pools, host_id: str, server_ids: Iterable[str] = ()) -> None:
    """Raise WrongState if a silent host may still run its servers, unless one of `server_ids` is on the ring."""
    if needs_fence(pools, host_id) and servers_on_ring(pools, host_id).isdisjoint(server_ids):
        raise WrongState(fence_advice(pools.host(host_id).name))


async def declare_dead(job: Job) -> Outcome:
    """The host that it was on counts as dead, so that it may run elsewhere."""
    data = job.data(MoveData)
    pools = job.tools.pools
    if fencing_verbs(pools.hypervisor(data.from_pool)) is None:
        await pools.hypervisor(data.from_pool).declare_dead(data.from_host)
    else:  # only fencing declares such a host dead; the takeover is refused if it has returned
        await pools.poll(data.from_pool, fresh=True)
        require_fenced(pools, data.from_host, [job.task.subject])
    return Outcome()


async def restart_server(job: Job) -> Outcome:
    """Start it where it goes, if it ran."""
    server, _, _ = await read_server(job)
    data = job.task.data
    if data.pool != data.from_pool:
        raise Refused("a server whose host is dead can only be started in the same pool: its disks are there")
    hypervisor = job.tools.pools.hypervisor(data.pool)
    verbs = fencing_verbs(hypervisor)
    taken = await verbs.take_over(server.id, data.host) if verbs else None
    if server.state in (ServerState.STOPPED, ServerState.SUSPENDED) or server.options.importing:
        return Outcome(data=MoveData(power=taken.power)) if taken else Outcome()
    await match_nics(job.tools, server.id, data.pool)
    vm = await hypervisor.power(server.id, PowerAction.START, data.host)
    return Outcome(data=MoveData(power=vm.power))


KINDS: Final = (
    TaskKind(
        "migrate", "migrate server", MoveData, destructive=True, rounds_max=MOVE_ROUNDS_MAX, blocks_failover=always
    ).with_stages(
        claim=claiming(claim_target, "choosing a host", "move"),
        move=on_host(move_server, "moving to the new host", "settle", "back", attempts_max=20),
        settle=until_done(settle_move, "finishing the move", DONE, changes_pool=False),
        back=until_done(abort_move, "rolling back", DECIDE, changes_pool=False).after(Event.ARRIVED, "settle"),
    ),
    TaskKind(
        "evacuate",
        "evacuate server",
        MoveData,
        destructive=True,
        rounds_max=MOVE_ROUNDS_MAX,
        blocks_failover=always,
        is_recovery=True,
    ).with_stages(
        claim=claiming(claim_target, "choosing a host", "fence"),
        fence=step(
            declare_dead, "marking the old host as dead", "restart", Go("back", again=False), exhausted=Event.NEXT
        ),
        restart=on_host(restart_server, "recovering on the new host", "settle", "back"),
        settle=until_done(settle_move, "finishing the move", DONE, changes_pool=False),
        back=until_done(abort_move, "rolling back", DECIDE, changes_pool=False).after(Event.ARRIVED, "settle"),
    ),
)

"""The first stage of a `resize` task that brings back an offloaded server. See `scheduler.lifecycle.servers.offloading`."""

from __future__ import annotations

from collections.abc import Sequence

from scheduler.drivers.hypervisor import Refused
from scheduler.errors import Conflict
from scheduler.formats.public_names import zone_label
from scheduler.lifecycle.actions.networks import unfit_for
from scheduler.lifecycle.actions.servers import has_traits, read_server
from scheduler.lifecycle.servers.offloading import check_quota, claim_host
from scheduler.placement import reasons
from scheduler.placement.claim import Claim
from scheduler.pools.placement_requests import move_request_of, parse_zone
from scheduler.records import store
from scheduler.records.types import GroupRecord, ServerRecord, TaskData, VolumeRecord
from scheduler.tasks.machine import Event
from scheduler.tasks.task_data.servers import MoveData
from scheduler.tasks.tools import CAPACITY, Job, Outcome


async def claim_again(job: Job) -> Outcome:
    """Claim the server's memory and vCPUs on its host again.

    The outcome is NEXT if it has to move first. It moves once at most.
    """
    server, volumes, group = await read_server(job)
    held, _ = await job.holds(server.id)
    if held is None or held.host is None:
        raise Refused(f"server {server.name} has no claim; `ringstead reconcile` says why")
    data, pools = job.data(MoveData), job.tools.pools
    host, zone = pools.host(held.host.host_id), parse_zone(data.to_zone)
    if zone not in (None, pools.zone_of_host(host.uuid)):
        why = f"host {host.name} is not in zone {zone_label(data.to_zone)}"
    elif not await has_traits(job, host, server):
        why = f"host {host.name} lacks traits or aggregates that the server needs"
    else:
        try:
            await claim_host(job.tools, server, job.fenced, keeps_room=True)
        except Conflict as error:
            if error.kind == reasons.CONTENDED:
                raise
            if error.kind == reasons.RESERVE:
                return Outcome(Event.NO_ROOM, str(error), TaskData(lacks=CAPACITY))
            why = str(error).replace(host.uuid, host.name)
        else:
            asked = data.to_zone or server.zone
            return Outcome(changes=[lambda c: store.change(c, ServerRecord, server.id, zone=asked)])
    if held.is_empty:  # moving an empty claim needs no quota, so the disks would be copied in vain
        await check_quota(job.tools, server)
    if not host.live:
        return Outcome(Event.NO_ROOM, f"{why}; its host is down, and must return or be evacuated first")
    if data.to_hosts is None and (found := await _host_with_room(job, server, held, volumes, group)):
        return Outcome(Event.NEXT, why, MoveData(to_hosts=(found,)))
    return Outcome(Event.NO_ROOM, f"{why}, and no other host can take it", TaskData(lacks=CAPACITY))


async def _host_with_room(
    job: Job, server: ServerRecord, held: Claim, volumes: Sequence[VolumeRecord], group: GroupRecord | None
) -> str:
    """The best one for the server at its full size; empty if there is none."""
    pools, lying = job.tools.pools, {volume.id: (volume, volume.sr_id) for volume in volumes}
    vm = await pools.hypervisor(server.pool_id).find_server(server.id)
    excluded = {*(await unfit_for(job.tools, [server.id]))[server.id], *pools.hosts_of_other_drivers(server.pool_id)}
    excluded |= {*(pools.cut_off(server.pool_id, vm) if vm else ())}
    zone = parse_zone(job.data(MoveData).to_zone or server.zone)
    request = move_request_of(server, held, lying, group, to_zone=zone, excluded=excluded, any_zone=True, whole=True)
    found = (await job.tools.database.block(lambda: job.tools.chooser.explain(request))).placement
    return "" if found is None else found.chosen.host_id

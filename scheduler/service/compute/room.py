"""Whether many servers and volumes would fit together, within quotas and on the hosts. Nothing is written.

Each distinct need goes through the checks of the real request, and becomes a request for placement. What a plan deletes
is not subtracted, because a stack deletes last.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from sqlalchemy import Connection

from ringstead_common.messages import short
from scheduler.claims.check import grown, resized
from scheduler.drivers.limits import check_disk_bytes
from scheduler.errors import NoValidHost, NoValidSr, RequestError
from scheduler.lifecycle.servers.change_operations import check_rebuild, size_of_flavor
from scheduler.lifecycle.servers.creation_operations import new_server, new_volume
from scheduler.lifecycle.servers.needs import Need, Shortage
from scheduler.lifecycle.servers.new_server import BlockDevice, NewServer
from scheduler.placement import reasons
from scheduler.placement.claim import Claim, Size
from scheduler.placement.request import Policy, ServerRequest, VolumeRequest
from scheduler.placement.trial import Growth, Trial
from scheduler.pools.placement_requests import memory_claim_mib, move_request_of, request_of, volume_request_of
from scheduler.records import store
from scheduler.records.mapping.declaration import Quota
from scheduler.records.quotas.quota_table import CLAIMED, COUNTED
from scheduler.records.types import GroupRecord, ServerRecord, VolumeRecord
from scheduler.requests.servers import CheckNeed, CheckRoom
from scheduler.service.compute.servers import checked_server, offering_hosts
from scheduler.service.service import Context, handles
from scheduler.transactions import quotas, references
from scheduler.transactions.operations import TransactionContext, WrongStateForThis, check_name, check_zone, ready_image

NEEDS_MAX: Final = 20_000
Wanted = ServerRequest | VolumeRequest | Growth


@handles(CheckNeed)
async def check_need(request: CheckNeed, context: Context) -> None:
    await _wanted(context, check_name("project", request.project), request.need)


@handles(CheckRoom)
async def check_room(request: CheckRoom, context: Context) -> tuple[Shortage, ...]:
    project = check_name("project", request.project)
    if len(request.needs) > NEEDS_MAX:
        raise RequestError(f"one check takes at most {NEEDS_MAX:,} servers and volumes")
    if unknown := request.counts.keys() - COUNTED.keys():
        raise RequestError(f"there is no quota {short(min(unknown))!r}; there are {', '.join(COUNTED)}")
    distinct = {need: await _wanted(context, project, need) for need in dict.fromkeys(request.needs)}
    found = await context.read(lambda connection: list(_over_counted(connection, request)))
    if wanted := [distinct[need] for need in request.needs]:
        found += await context.tools.database.block(
            lambda: [*_over_claimed(context, project, wanted), *_unplaced(context.controller.chooser.trial(), wanted)]
        )
    return tuple(found)


async def _wanted(context: Context, project: str, need: Need) -> Wanted:
    if need.server:
        return await _resized_server(context, project, need)
    if need.flavor:
        return await _new_server(context, project, need)
    if len(need.block_devices) != 1:
        raise RequestError("name a flavor for a server, or one block device for a volume")
    (device,) = need.block_devices
    volume = await context.request(partial(_volume, project=project, device=device, zone=need.zone))
    if not device.volume:
        return volume_request_of(replace(volume, name="of this size"))
    held = await _held(context, volume)
    return Growth(held, grown(held, volume.id, check_disk_bytes(device.size_bytes)))


def _volume(transaction: TransactionContext, project: str, device: BlockDevice, zone: str = "") -> VolumeRecord:
    if device.volume:
        return references.owned(transaction.connection, VolumeRecord, device.volume, project)
    return replace(new_volume(transaction, "planned", project, device), zone=check_zone(transaction, zone))


async def _new_server(context: Context, project: str, need: Need) -> ServerRequest:
    if need.planned_group and need.policy not in {each.value for each in Policy}:
        raise RequestError(f"{short(need.policy)!r} is not a policy of server groups")
    shared = ("image", "zone", "group", "cards", "security_groups", "storage", "same_host_as", "different_host_from")
    fields = {key: getattr(need, key) for key in shared}
    wanted = NewServer("planned", project, need.flavor, disk_bytes=need.disk_bytes, no_network=True, **fields)
    hosts, _ = await offering_hosts(context, await checked_server(context, wanted))

    def read(transaction: TransactionContext) -> ServerRequest:
        for name in need.security_groups:
            references.find_security_group(transaction.connection, name, project)
        volumes = [(device, _volume(transaction, project, device)) for device in need.block_devices]
        boot = next((volume for device, volume in volumes if device.boot), None)
        if need.planned_root:
            boot = _volume(transaction, project, BlockDevice(size_bytes=1 << 30))
        server = new_server(transaction, wanted, boot)
        group = store.find(transaction.connection, GroupRecord, server.group_id)
        if need.planned_group:
            group = GroupRecord(f"planned {need.planned_group}", "", project, need.policy)
        # A volume that has no zone of its own can be moved to its server.
        binding = [
            each for device, each in volumes if not device.volume or each.zone or (device.boot and not need.zone)
        ]
        return request_of(replace(server, name=f"of flavor {server.flavor}"), binding, group, hosts=hosts)

    return await context.request(read)


async def _resized_server(context: Context, project: str, need: Need) -> Growth:
    def read(transaction: TransactionContext) -> tuple[ServerRecord, list[VolumeRecord], GroupRecord | None]:
        connection = transaction.connection
        server = references.owned(connection, ServerRecord, need.server, project)
        if need.flavor:
            server = replace(server, **size_of_flavor(transaction, server, need.flavor))
        if need.image:
            check_rebuild(transaction, server, ready_image(connection, need.image, project))
        volumes = store.all_of(connection, VolumeRecord, server_id=server.id)
        return server, volumes, store.find(connection, GroupRecord, server.group_id)

    server, volumes, group = await context.request(read)
    held, pools = await _held(context, server), context.pools
    assert held.host is not None
    memory_mib = max(held.host.memory_mib, memory_claim_mib(server.memory_mib, server.vcpus))
    extra = {kind.of(server.disk_id): size_bytes for kind, size_bytes in server.flavor_disks.items()}
    added = tuple(replace(root, disk_id=key) for key in extra for root in held.disks if root.disk_id == server.disk_id)
    sizes = {server.disk_id: need.disk_bytes or server.disk_bytes, **extra}
    size = Size(memory_mib, max(held.host.vcpus, server.vcpus), sizes, added=added)
    near = pools.hosts_in(pools.zone_of_host(server.host_id))
    near = near if server.zone else [*near, *(host.uuid for host in pools.seen(server.pool_id).hosts)]
    lying, after = {volume.id: (volume, volume.sr_id) for volume in volumes}, resized(held, size)
    return Growth(held, after, move_request_of(server, after, lying, group, to_hosts=near))


async def _held(context: Context, record: ServerRecord | VolumeRecord) -> Claim:
    for claim in await context.tools.database.block(lambda: context.tools.claims.of(record.id)):
        return claim
    raise WrongStateForThis(
        f"{store.NOUNS[type(record)]} {record.name} is {record.state.value}, so it can't be changed"
    )


def _over_counted(connection: Connection, request: CheckRoom) -> Iterator[Shortage]:
    own = quotas.limits_of(connection, request.project)
    for name, added in request.counts.items():
        if added > 0 and (limit := quotas.limit_in_force(connection, name, own.get(name))) is not None:
            used = quotas.count_in_force(connection, request.project, name, own.get(name))
            if used + added > limit:
                yield Shortage(_quota_text(COUNTED[name], added, used, limit), quota=name, is_quota=True)


def _over_claimed(context: Context, project: str, wanted: Sequence[Wanted]) -> Iterator[Shortage]:
    limits, usage = context.tools.claims.quota(project)
    additions = [_addition(each) for each in wanted]
    for quota in CLAIMED:
        limit, used = getattr(limits, quota.name), getattr(usage, quota.name)
        amounts = [each.get(quota.name, 0) for each in additions]
        if limit is not None and any(amounts) and used + sum(amounts) > limit:
            text = _quota_text(quota, sum(amounts), used, limit)
            yield Shortage(text, amounts.index(max(amounts)), is_quota=True)


def _addition(wanted: Wanted) -> dict[str, int]:
    """Return what the request adds to its project's usage, by the names of claimed quotas."""
    if isinstance(wanted, VolumeRequest):
        return {"volumes": 1, "disk_bytes": wanted.disk.size_bytes}
    if isinstance(wanted, Growth):
        return _sizes(wanted.grown) - _sizes(wanted.held)
    new = [disk for disk in wanted.disks if disk.sr_id is None]
    disks = {"volumes": sum(disk.volume for disk in new), "disk_bytes": sum(disk.size_bytes for disk in new)}
    return {"servers": 1, "vcpus": wanted.flavor.vcpus, "memory_mib": wanted.flavor.memory_mib, **disks}


def _sizes(claim: Claim) -> Counter[str]:
    host = {"vcpus": claim.host.vcpus, "memory_mib": claim.host.memory_mib} if claim.host else {}
    return Counter(host | {"disk_bytes": sum(disk.size_bytes for disk in claim.disks)})


def _quota_text(quota: Quota, *amounts: int) -> str:
    added, used, limit = (f"{each * quota.unit_bytes >> 20:,} MiB" if quota.unit_bytes else each for each in amounts)
    return (
        f"the quota for {quota.words} is {limit}; the project has {used}, and this adds {added}: "
        "ask for less, or have the quota raised"
    )


def _unplaced(trial: Trial, wanted: Sequence[Wanted]) -> Iterator[Shortage]:
    refusals: dict[int, str] = {}
    causes: dict[str, list[int]] = {}
    for index, each in enumerate(wanted):
        try:
            if id(each) not in refusals:  # equal needs share a request, and room only shrinks
                trial.add(f"planned {index}", each)
                continue
        except (NoValidHost, NoValidSr) as error:
            refusals[id(each)] = str(error)
        causes.setdefault(refusals[id(each)], []).append(index)
    for text, (first, *more) in causes.items():
        yield Shortage(f"{text} (the same holds for {len(more):,} more)" if more else text, first)
    if not causes and not trial.keeps_reserve():
        last = max(index for index, each in enumerate(wanted) if not isinstance(each, VolumeRequest))
        yield Shortage(reasons.advice([reasons.RESERVE]), last)

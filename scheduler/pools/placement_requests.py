"""Records as placement asks for them: what a server needs, new, as it is, or moving.

Pure. A server's own disk and the volumes attached to it are one request, so that they fit together or not at all.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from types import MappingProxyType
from typing import Final

from ringstead_common.messages import short
from scheduler.drivers.overhead import qemu_growth_mib
from scheduler.drivers.replication import RING, RING_SR
from scheduler.errors import RequestError
from scheduler.placement.claim import Claim
from scheduler.placement.request import LOCAL, Disk, Flavor, Membership, Nearness, Policy, ServerRequest, VolumeRequest
from scheduler.placement.resources import Zone
from scheduler.records.disk_ids import data_disk_id
from scheduler.records.types import GroupRecord, ServerRecord, VolumeRecord

SERVER_OVERHEAD_MIB: Final = 8
"""A claim adds this to a server's memory, a MiB for each vCPU, and a hundredth for page tables. It is the same in every
pool, so that quotas and usage do not depend on the host. What a pool needs beyond it (`Traits.overhead_mib`) is
reserved on its hosts."""

_ZONE = re.compile(r"(?:r([0-9]{1,5}))?z([0-9]{1,5})")


def parse_zone(text: str) -> Zone | None:
    """Parse `r1z2`, or `z2` for region 1; None for an empty text. Raises RequestError."""
    if not text:
        return None
    match = _ZONE.fullmatch(text)
    if match is None:
        raise RequestError(f"{short(text)!r} is not a zone; a zone is written z2, or r1z2 with its region")
    return int(match[1] or 1), int(match[2])


def memory_claim_mib(memory_mib: int, vcpus: int) -> int:
    """What a server of that size takes of a host's memory."""
    return memory_mib + SERVER_OVERHEAD_MIB + vcpus + -(-memory_mib // 100)


def qemu_overhead_mib(server: ServerRecord) -> int:
    """Compute what a server takes on a QEMU host beyond its claim and `Host.extra_overhead_mib`."""
    growth_mib = qemu_growth_mib(server.memory_mib, server.vcpus, has_tpm=server.options.hardware.has_tpm)
    claimed_growth_mib = memory_claim_mib(server.memory_mib, server.vcpus) - server.memory_mib - SERVER_OVERHEAD_MIB
    return max(0, growth_mib - claimed_growth_mib)


def guest_memory_mib(claimed_mib: int, vcpus: int) -> int:
    """The inverse of `memory_claim_mib`; 0 for a claim without memory."""
    return max(0, claimed_mib - SERVER_OVERHEAD_MIB - vcpus) * 100 // 101


def request_of(
    server: ServerRecord,
    volumes: Collection[VolumeRecord],
    group: GroupRecord | None,
    *,
    excluded: Iterable[str] = (),
    hosts: Iterable[str] = (),
    copied: Mapping[str, str] = MappingProxyType({}),
) -> ServerRequest:
    """A server that is to be built; on one of `hosts` where any are named.

    A new volume without a type gets the server's kind of storage. `copied` has, by id, what else applies to copies.
    """
    storage = server.options.storage
    own = Disk(server.disk_id, server.disk_bytes, image_id=server.image_id or None, storage=storage)
    sizes = enumerate(server.options.data_disk_bytes, 1)
    further = [Disk(data_disk_id(server.disk_id, number), size, storage=storage) for number, size in sizes]
    there = [
        Disk(volume.id, volume.size_bytes, near=Nearness.HOST, volume=True, sr_id=volume.sr_id)
        if volume.sr_id
        else replace(
            volume_request_of(volume).disk,
            near=Nearness.HOST,
            storage=("" if volume.type else storage) or copied.get(volume.id, ""),
        )
        for volume in volumes
    ]
    boot = next((disk for disk in there if disk.disk_id == server.disk_id), own)
    has_ring_type = any(each.id == server.disk_id and each.type_id == RING_SR for each in volumes)
    if boot.sr_id == RING_SR or boot.storage == RING or has_ring_type:  # one disk off the ring prevents failover
        storage = storage or RING
    extra = [Disk(kind.of(server.disk_id), size, storage=storage) for kind, size in server.flavor_disks.items()]
    return _request(
        server,
        (*there, *extra) if server.boots_from_volume else (own, *extra, *further, *there),
        group,
        excluded=frozenset(excluded),
        hosts=frozenset(hosts),
        zone=parse_zone(server.zone),
    )


def move_request_of(
    server: ServerRecord,
    held: Claim,
    volumes: Mapping[str, tuple[VolumeRecord, str]],
    group: GroupRecord | None,
    *,
    to_hosts: Iterable[str] = (),
    to_zone: Zone | None = None,
    excluded: Iterable[str] = (),
    copy_disks: bool = True,
    here: Zone | None = None,
    any_zone: bool = False,
    whole: bool = False,
    forced: bool = False,
) -> ServerRequest:
    """A server that is somewhere and is to be elsewhere. `volumes`: those attached, each with the SR that it lies on.

    It stays in the zone that it was asked to be in, unless another host or zone is named, or `any_zone` is given, or it has
    left that zone already: `here` is where it is. An offloaded server asks for no memory and no vCPUs, unless `whole`.
    `forced`: its host has failed or is being emptied. A server that may leave its zone then only prefers it.
    """
    own = [
        Disk(
            share.disk_id,
            share.size_bytes,
            sr_id=share.sr_id,
            movable=copy_disks,
            image_id=server.image_id or None,
            storage=server.options.storage,
        )
        for share in held.disks
    ]
    there = [
        Disk(
            volume.id,
            volume.size_bytes,
            volume_type=volume.type if volume.type_id else None,
            near=Nearness.HOST,
            volume=True,
            sr_id=sr_id,
            movable=copy_disks,
        )
        for volume, sr_id in volumes.values()
    ]
    away_from = {*excluded, *((held.host.host_id,) if held.host is not None else ())}
    request = _request(
        server,
        (*own, *there),
        group,
        excluded=frozenset(away_from),
        hosts=frozenset(to_hosts),
        zone=to_zone or (None if any_zone or to_hosts or parse_zone(server.zone) != here else here),
    )
    if forced and server.zone and (server.may_leave_zone or server.left_zone) and not (to_zone or request.host_ids):
        request = replace(request, zone=parse_zone(server.zone), leaves_zone=True)
    if held.is_empty and not whole:
        return replace(request, flavor=Flavor(server.flavor, 0, 0, is_empty=True))
    return request


def converted(request: ServerRequest, storage: str, disk_ids: Collection[str]) -> ServerRequest:
    """The same move, in which these disks come to that kind of storage."""
    disks = (
        replace(disk, storage=storage, converts=True, volume_type=type_on(storage, disk.volume_type or "") or None)
        if disk.disk_id in disk_ids
        else disk
        for disk in request.disks
    )
    return replace(request, disks=tuple(disks))


def type_on(storage: str, volume_type: str) -> str:
    """A volume's type after its conversion to that kind of storage: the type `ring` does not leave the ring."""
    return "" if (storage, volume_type) == (LOCAL, RING) else volume_type


def volume_request_of(
    volume: VolumeRecord, host_id: str = "", excluded: Iterable[str] = (), storage: str = ""
) -> VolumeRequest:
    """A volume that is to be made, on none of the SRs `excluded`; on one that `host_id` reaches, where a host is named."""
    disk = Disk(
        volume.id,
        volume.size_bytes,
        volume_type=volume.type or None,
        near=Nearness.ANYWHERE,
        volume=True,
        image_id=volume.image_id or None,
        storage=storage,
        name=volume.name,
    )
    return VolumeRequest(disk, volume.project, parse_zone(volume.zone), host_id or None, frozenset(excluded))


def membership_of(server: ServerRecord, group: GroupRecord | None) -> Membership | None:
    """The server's part in its server group, or else among the servers that it is spread with."""
    if group is not None:
        return Membership(group.id, Policy(group.policy), server.member_index)
    return Membership(server.options.spread_group, Policy.SOFT_ANTI_AFFINITY) if server.options.spread_group else None


def _request(
    server: ServerRecord,
    disks: tuple[Disk, ...],
    group: GroupRecord | None,
    *,
    excluded: frozenset[str],
    hosts: frozenset[str] = frozenset(),
    zone: Zone | None = None,
) -> ServerRequest:
    options = server.options
    claim_mib = memory_claim_mib(server.memory_mib, server.vcpus)
    return ServerRequest(
        server.id,
        server.project,
        Flavor(server.flavor, claim_mib, server.vcpus),
        zone=zone,
        membership=membership_of(server, group),
        same_host_as=options.same_host_as,
        different_host_from=options.different_host_from,
        required_traits=frozenset(options.required_traits),
        forbidden_traits=frozenset(options.forbidden_traits),
        required_tags=frozenset(options.required_tags),
        disks=disks,
        image_id=server.image_id or None,
        host_ids=hosts,
        excluded_host_ids=excluded,
        name=server.name,
        qemu_overhead_mib=qemu_overhead_mib(server),
    )

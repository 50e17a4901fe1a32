"""Which disks go on the ring, and which stores get their copies.

Problem: a disk on the ring takes its size in three stores, and must survive the loss of any zone. Hosts are down now and
then, and disks must still be created.

Idea: the ring is one SR without room of its own. Stores are chosen one at a time, each in a further zone. The best store
answers, is on a host that is in service, is in a further region, has the server's other disks, is on the server's
host, and has most room, in that order. One of the three may be away; the disk service fills it when it returns.

A disk that names no storage goes on the ring only if that is the cluster's default. If the ring is then full, the request
is refused: a silent fall back to one host's disk would lose the data with that host.

Rejected: the object ring's own replicas of the disk's id. They ignore free space, and the server's host.

Invariants: a disk's stores are in distinct zones, and a majority of them is open.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from types import MappingProxyType
from typing import Final

from scheduler.drivers.replication import COPIES, RING, RING_SR
from scheduler.errors import NoValidSr
from scheduler.placement import reasons
from scheduler.placement.inventory import Inventory
from scheduler.placement.placement import DiskPlacement
from scheduler.placement.request import Disk

MAJORITY: Final = COPIES // 2 + 1
_NOTHING_TAKEN: Final[Mapping[str, int]] = MappingProxyType({})


def needs_ring(disk: Disk) -> bool:
    """Whether no other storage will do: the disk asks for the ring, or is there and asks for nothing else."""
    return disk.storage == RING if disk.storage else disk.sr_id == RING_SR


def wants_ring(inventory: Inventory, disk: Disk) -> bool:
    """Whether a disk that is new or must move goes on the ring: also by the cluster's default, or by its volume type."""
    ring = inventory.ring
    if ring is None or disk.storage or disk.sr_id is not None:
        return needs_ring(disk)
    if disk.volume_type is None:
        return ring.is_default
    offering = [sr for sr in inventory.srs if disk.volume_type in sr.volume_types]
    return ring in offering and (ring.is_default or len(offering) == 1)


def goes_on_ring(inventory: Inventory, host_index: int, disk: Disk) -> bool:
    """Return whether a disk goes on the ring on this host; see `wants_ring`.

    The default does not apply to hosts that can never use the ring, such as Xen's.
    """
    if not wants_ring(inventory, disk):
        return False
    in_reach = (inventory.srs[index] for index in inventory.in_reach(host_index))
    return needs_ring(disk) or any(sr.is_store or sr.sr_id == RING_SR for sr in in_reach)


def assign_copies(
    inventory: Inventory,
    disks: Sequence[Disk],
    host_id: str | None = None,
    beside: Collection[str] = (),
    taken: Mapping[str, int] = _NOTHING_TAKEN,
) -> list[DiskPlacement]:
    """Choose the stores for each disk: the same for all if they fit together.

    Raises NoValidSr with the reason and a remedy.

    `beside` are the stores of the server's other disks, and `taken` the bytes by SR that its disks off the ring need.
    """
    for disk in disks:
        _check_ring(inventory, disk, host_id)
    try:
        stores = _stores(inventory, sum(disk.size_bytes for disk in disks), host_id, beside, taken)
    except NoValidSr:
        if len(disks) == 1:
            raise
    else:
        return [DiskPlacement(disk.disk_id, RING_SR, disk.sr_id, stores) for disk in disks]
    placed, used = [], Counter(taken)
    for disk in sorted(disks, key=lambda disk: -disk.size_bytes):
        stores = _stores(inventory, disk.size_bytes, host_id, beside, used)
        used.update(dict.fromkeys(stores, disk.size_bytes))
        beside = beside or stores
        placed.append(DiskPlacement(disk.disk_id, RING_SR, disk.sr_id, stores))
    return placed


def place_copy(
    inventory: Inventory,
    size_bytes: int,
    kept: Collection[str],
    *,
    excluded: Collection[str] = (),
    host_id: str | None = None,
    beside: Collection[str] = (),
    taken: Mapping[str, int] = _NOTHING_TAKEN,
) -> str:
    """The best store for a copy that replaces another. NoValidSr with the reason if there is none.

    It answers, its host is in service, and it shares no zone with the stores `kept`. `host_id` is the host of the
    disk's server, `beside` are stores to prefer, and `taken` the bytes by SR that are promised but not claimed yet.
    """
    chosen = [inventory.sr_index[sr_id] for sr_id in kept if sr_id in inventory.sr_index]
    usable = [
        index
        for index in _in_further_zones(inventory, inventory.stores, chosen)
        if inventory.srs[index].sr_id not in excluded
        and inventory.sr_is_open(index)
        and not _is_closed(inventory, index)
    ]
    if not usable:
        message = "no other host can take the copy: it needs one in service outside the zones of the other copies"
        raise NoValidSr(message, {reasons.ZONE: len(inventory.stores)})
    fitting = _with_room(inventory, usable, size_bytes, taken)
    if not fitting:
        message = f"no other host has {_mib(size_bytes)} MiB free for the copy outside the zones of the other copies"
        raise NoValidSr(message, {reasons.SR_SPACE: len(usable)})
    return inventory.srs[_best(inventory, fitting, chosen, host_id, beside, taken)].sr_id


def _check_ring(inventory: Inventory, disk: Disk, host_id: str | None) -> None:
    ring = inventory.ring
    if ring is None:
        raise NoValidSr("this cluster has no storage `ring`; choose another one with --storage", {reasons.SR_TYPE: 1})
    if not inventory.sr_is_open(inventory.sr_index[RING_SR]):
        raise NoValidSr("the ring takes no new disks now; `ringstead status` says why", {reasons.CLOSED: 1})
    if host_id is not None and host_id not in ring.host_ids:
        raise NoValidSr("the host does not reach the ring, which needs QEMU and a disk service", {reasons.SR_TYPE: 1})
    if disk.volume_type is not None and disk.volume_type not in ring.volume_types:
        message = f"volume type {disk.volume_type} does not include the ring; choose another type or storage"
        raise NoValidSr(message, {reasons.SR_TYPE: 1})
    if ring.disk_bytes_max is not None and disk.size_bytes > ring.disk_bytes_max:
        raise NoValidSr(f"a disk on the ring has at most {ring.disk_bytes_max >> 30} GiB", {reasons.SR_SPACE: 1})


def _stores(
    inventory: Inventory, size_bytes: int, host_id: str | None, beside: Collection[str], taken: Mapping[str, int]
) -> tuple[str, ...]:
    fitting = _with_room(inventory, inventory.stores, size_bytes, taken)
    chosen: list[int] = []
    while len(chosen) < COPIES and (left := _in_further_zones(inventory, fitting, chosen)):
        chosen.append(_best(inventory, left, chosen, host_id, beside, taken))
    if len(chosen) < COPIES:
        raise NoValidSr(
            f"the ring needs {_mib(size_bytes)} MiB free in each of {COPIES} zones, and has that in {len(chosen)}; "
            "ask for less, delete disks, add a host or a directory with the tag `ring`, or use `--storage local`",
            {reasons.SR_SPACE: 1},
        )
    if (answering := sum(map(inventory.sr_is_open, chosen))) < MAJORITY:
        raise NoValidSr(
            f"a new disk on the ring needs hosts with room that answer in {MAJORITY} zones, and has them in "
            f"{answering}; bring a host back",
            {reasons.NOT_LIVE: 1},
        )
    return tuple(sorted(inventory.srs[index].sr_id for index in chosen))


def _best(
    inventory: Inventory,
    stores: Sequence[int],
    chosen: Sequence[int],
    host_id: str | None,
    beside: Collection[str],
    taken: Mapping[str, int],
) -> int:
    regions = {inventory.srs[index].device.region for index in chosen}

    def order(index: int) -> tuple[int, ...]:
        sr = inventory.srs[index]
        return (
            not inventory.sr_is_open(index),
            _is_closed(inventory, index),
            sr.device.region in regions,
            sr.sr_id not in beside,
            host_id not in sr.host_ids,
            -_free(inventory, index, taken),
        )

    return min(stores, key=order)


def _in_further_zones(inventory: Inventory, stores: Sequence[int], chosen: Sequence[int]) -> list[int]:
    zones = {inventory.srs[index].zone for index in chosen}
    return [index for index in stores if inventory.srs[index].zone not in zones]


def _with_room(inventory: Inventory, stores: Sequence[int], size_bytes: int, taken: Mapping[str, int]) -> list[int]:
    return [index for index in stores if _free(inventory, index, taken) >= size_bytes]


def _free(inventory: Inventory, index: int, taken: Mapping[str, int]) -> int:
    return int(inventory.sr_free[index]) - taken.get(inventory.srs[index].sr_id, 0)


def _is_closed(inventory: Inventory, index: int) -> bool:
    """Whether the store's host is disabled, or is being emptied."""
    hosts = (inventory.hosts[host] for host in inventory.reached_by(index))
    return any(host.maintenance or not host.enabled for host in hosts)


def _mib(size_bytes: int) -> int:
    return -(-size_bytes >> 20)

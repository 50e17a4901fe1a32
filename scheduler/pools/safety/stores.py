"""How the ring's stores stand: their bad blocks, their speed and their room. Pure.

Problem: a disk heals its bad blocks and goes on without a slow copy, so a dying drive could stay unnoticed. And the
copies of a disk are equal, so their stores fill up at the same moment.

Idea: what the copies report is summed up by store, which is the drive that an operator can act on. The warning about space
comes while a store still has about as much room as the disks with snapshots can take.

Rejected: warning when all disks together could exceed the room. That is always so where thin storage is overbooked.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from scheduler.drivers.capabilities import is_temporary
from scheduler.drivers.replication import CopyFacts, reserve_bytes
from scheduler.pools.safety.disks import Safety, Trouble
from scheduler.pools.safety.pool import PoolDisks
from scheduler.pools.safety.replica_sets import ReplicaSet
from scheduler.pools.safety.words import amount, counted, listed, named, utc_minute

BAD_BLOCKS_SHOWN_S: Final = 86400.0
"""How long a store counts as troubled after its last bad block."""
LOW_SHARE: Final = 0.05
"""A store with less room than this share of its size is nearly full, also without snapshots."""
NAMED_MAX: Final = 3
"""How many servers and volumes a remedy names."""
FULL: Final = "full"
"""The subject of the trouble that says that writes wait."""
_GROW: Final = "add a directory with the tag `ring`"


@dataclass(frozen=True, slots=True)
class StoreHealth:
    """One storage directory that has copies, or may get some."""

    host: str
    storage: str
    room_bytes: int = 0
    """What guests may still write. The reserve is not part of it."""
    needed_bytes: int = 0
    """The room below which the operator is warned."""
    bad_block_count: int = 0
    """In the copies that it has now."""
    bad_block_s: float = 0.0
    slow_copy_count: int = 0

    @property
    def title(self) -> str:
        """Such as `nvme-1 on n1`."""
        return f"{self.storage} on {self.host}" if self.host else self.storage


def store_health(pool: PoolDisks) -> dict[str, StoreHealth]:
    """Sum up the copies of each store, by its uuid. A directory that no host reaches is left out."""
    copies: dict[str, list[CopyFacts]] = defaultdict(list)
    growth, growth_with_snapshots = defaultdict[str, int](int), defaultdict[str, int](int)
    for each in pool.replica_sets:
        assert each.disk.replication is not None
        growth_bytes = each.growth_bytes
        for copy in filter(None, (*each.disk.replication.copies, each.disk.replication.incoming)):
            copies[copy.sr].append(copy)
            growth[copy.sr] += growth_bytes
            if each.snapshots:
                growth_with_snapshots[copy.sr] += growth_bytes
    found = {}
    for sr in pool.inventory.srs:
        host = pool.hosts.get(min(sr.hosts, default=""))
        if host is None or not (sr.is_store or sr.uuid in copies):
            continue
        own = copies[sr.uuid]
        low_bytes = min(growth[sr.uuid], int(LOW_SHARE * sr.size_bytes))
        found[sr.uuid] = StoreHealth(
            host.name,
            sr.name,
            room_bytes=max(0, sr.size_bytes - sr.used_bytes - reserve_bytes(sr.size_bytes)),
            needed_bytes=max(low_bytes, growth_with_snapshots[sr.uuid]),
            bad_block_count=sum(copy.bad_block_count for copy in own),
            bad_block_s=max((copy.bad_block_s for copy in own), default=0.0),
            slow_copy_count=sum(copy.is_slow for copy in own),
        )
    return found


def bad_block_troubles(stores: Collection[StoreHealth], now_s: float) -> Iterator[Trouble]:
    """Name each store in which a bad block was found lately."""
    for store in stores:
        if store.bad_block_count and abs(now_s - store.bad_block_s) < BAD_BLOCKS_SHOWN_S:
            count = counted(store.bad_block_count, "bad block was", "bad blocks were")
            text = f"{count} found in {store.title}, the last at {utc_minute(store.bad_block_s)}"
            remedy = "check that drive; if more follow, see `ringstead volume storage replace --help` (shown for a day)"
            yield Trouble(Safety.SAFE, text, remedy, f"bad-blocks/{store.storage}")


def slow_troubles(stores: Collection[StoreHealth]) -> Iterator[Trouble]:
    """Name each store whose copies are left out. The disks that lack a copy there have their own line."""
    for store in stores:
        if store.slow_copy_count:
            count = counted(store.slow_copy_count, "copy", "copies")
            text = f"{store.title} is too slow, so guests go on without {count} there"
            remedy = "check its drive and its network; a copy that stays slow is replaced if another host can take it"
            yield Trouble(Safety.SAFE, text, remedy, f"slow/{store.storage}")


def space_troubles(pool: PoolDisks, stores: Mapping[str, StoreHealth], names: Mapping[str, str]) -> Iterator[Trouble]:
    """Say that the ring is full, or else that it can become so, and what to delete."""
    waiting = [each for each in pool.replica_sets if pool.of_disk(each.disk.disk_id).waits_for_room]
    short = {sr: store for sr, store in stores.items() if store.room_bytes < store.needed_bytes}
    if waiting:
        copies = (copy for each in waiting if each.disk.replication for copy in each.disk.replication.copies)
        full = {copy.sr for copy in copies if copy.is_full}
        where = listed(sorted(stores[sr].storage for sr in full if sr in stores))
        disks = counted(len(waiting), "disk", "disks")
        text = f"the ring is full ({where}), so writes to {disks} wait; reads and deletions work"
        yield Trouble(Safety.STALLED, text, _what_to_delete(pool, full, names), FULL)
    elif short:
        sr, worst = max(short.items(), key=lambda each: each[1].needed_bytes - each[1].room_bytes)
        growth_bytes = sum(each.growth_bytes for each in pool.replica_sets if sr in each.disk.stores)
        text = (
            f"the ring can fill up: {worst.storage} has {amount(worst.room_bytes)} left, "
            f"and its disks can grow by {amount(growth_bytes)}"
        )
        if others := sorted(store.storage for store in short.values() if store is not worst):
            text += f" (also short: {listed(others)})"
        yield Trouble(Safety.SAFE, text, _what_to_delete(pool, short, names), "space")


def _what_to_delete(pool: PoolDisks, stores: Collection[str], names: Mapping[str, str]) -> str:
    """Name the largest servers and volumes with snapshots in these stores, or without any snapshot the largest ones."""
    titles: dict[str, str] = {}
    used_bytes = Counter[str]()
    snapshots: dict[str, set[str]] = defaultdict(set)
    for each in pool.replica_sets:
        if any(sr in stores for sr in each.disk.stores):
            titles[each.owner_id] = pool.title(each.disk, names)
            used_bytes[each.owner_id] += each.used_bytes
            snapshots[each.owner_id].update(_snapshot_names(pool, each, names))
    largest = sorted(titles, key=lambda owner: (-used_bytes[owner], titles[owner]))
    if with_snapshots := [owner for owner in largest if snapshots[owner]]:
        choices = [
            f"{named('snapshot', sorted(snapshots[owner]))} of {titles[owner]} ({amount(used_bytes[owner])} with its disks)"
            for owner in with_snapshots[:NAMED_MAX]
        ]
        return f"delete {', or '.join(choices)}, or {_GROW}"
    choices = [f"{titles[owner]} ({amount(used_bytes[owner])})" for owner in largest[:NAMED_MAX]]
    return f"free space on the file system, {_GROW}, or delete disks such as {listed(choices, 'or')}"


def _snapshot_names(pool: PoolDisks, each: ReplicaSet, names: Mapping[str, str]) -> Sequence[str]:
    """List the snapshots that a user can delete. That of a running backup goes by itself."""
    return [pool.snapshot_name(disk, names) for disk in each.snapshots if not is_temporary(disk.disk_id)]

"""All disks on the ring in a few lines: what is wrong, what to do, and what a host's loss would mean. Pure.

`RingHealth` travels from the controller to other nodes. So it grows with the hosts, and not with the disks.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Final

from scheduler.drivers.hypervisor import PowerState
from scheduler.drivers.origins import FetchFacts
from scheduler.drivers.replication import COPIES, COPY_KEYS, LACKS_KEY
from scheduler.pools.safety.disks import (
    AWAY,
    BEHIND,
    CURRENT,
    FAILED,
    UNKNOWN,
    Copy,
    DiskSafety,
    Safety,
    current_without,
    majority,
    members,
)
from scheduler.pools.safety.disks import Trouble as Trouble
from scheduler.pools.safety.encryption import Encrypted
from scheduler.pools.safety.lost import LostData
from scheduler.pools.safety.pool import PoolDisks
from scheduler.pools.safety.stores import StoreHealth, slow_troubles, space_troubles, store_health
from scheduler.pools.safety.words import counted, listed, unverified_text

RECOVER: Final = "ringstead volume ring recover"
RING_STATES: Final = (Safety.SAFE, Safety.FETCHING, Safety.DEGRADED, Safety.STALLED, Safety.DAMAGED, Safety.UNKNOWN)


@dataclass(frozen=True, slots=True)
class RingDisk:
    """`title` is `server web` or `volume data`. `guest` names the server that runs with it, on the host `guest_host`."""

    title: str
    safety: DiskSafety
    guest: str = ""
    guest_host: str = ""


@dataclass(frozen=True, slots=True)
class Loss:
    """What the ring's disks would do without some hosts. It is not `harmless` if one would stall, or may."""

    harmless: bool
    lines: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class RingHealth:
    known: bool
    """False if no host that answers can list them all."""
    disks: Mapping[str, int] = field(default_factory=dict)
    """How many are in each state of `Safety`."""
    troubles: tuple[Trouble, ...] = ()
    failed: Mapping[str, int] = field(default_factory=dict)
    """The number of failed copies, by host."""
    repairs: int = 0
    """Copies that are behind, or are being filled."""
    progress: float = 1.0
    """Their average, 0..1."""
    stops: Mapping[str, Loss] = field(default_factory=dict)
    """By a machine's address: what follows if its disk service stops. The empty one stands for unknown machines."""
    stores: tuple[StoreHealth, ...] = ()
    full: int = 0
    """The number of disks whose writes wait for room."""
    lost_bytes: Mapping[str, int] = field(default_factory=dict)
    """The listed ranges that no copy has intact, of each `disk` and `snapshot`."""
    without_checksums: int = 0
    """The number of disks that don't have all their checksums yet."""
    unverified_block_count: int = 0
    encryption: Mapping[str, int] = field(default_factory=dict)
    """How many disks are in each state of `Encrypted`, by their last reports."""
    master_ids: tuple[str, ...] = ()
    """The master keys without which some disk or snapshot cannot be read."""

    @property
    def encrypted_count(self) -> int:
        """How many disks have a key."""
        return self.encryption.get(Encrypted.YES, 0) + self.encryption.get(Encrypted.CONVERTING, 0)

    @property
    def encryption_text(self) -> str:
        """Such as `9 encrypted, 1 being encrypted, 2 not encrypted`. Empty if no disk has a key."""
        if not self.encrypted_count:
            return ""
        words = {Encrypted.YES: "encrypted", Encrypted.CONVERTING: "being encrypted", Encrypted.NO: "not encrypted"}
        return ", ".join(f"{count:,} {text}" for state, text in words.items() if (count := self.encryption.get(state)))

    @property
    def text(self) -> str:
        """Such as `9 safe, 3 degraded; repairing 3 copies, 40% done`."""
        counts = ", ".join(f"{count:,} {state}" for state, count in self.disks.items() if count)
        copies = "1 copy" if self.repairs == 1 else f"{self.repairs:,} copies"
        repair = f"; repairing {copies}, {percent(self.progress)} done" if self.repairs else ""
        full = f"; {self.full:,} cannot be written" if self.full else ""
        return (counts or ("none" if self.known else "unknown")) + full + repair

    @property
    def checksums_text(self) -> str:
        """Such as `2 disks have no checksums yet`. Empty if every block is verified."""
        parts = []
        if self.without_checksums:
            parts.append(f"{counted(self.without_checksums, 'disk has', 'disks have')} no checksums yet")
        if self.unverified_block_count:
            parts.append(unverified_text(self.unverified_block_count))
        return "; ".join(parts)


@dataclass(frozen=True, slots=True)
class JudgedRing:
    """The results of `ring_disks` and `ring_health` for this pool and these names."""

    pool: PoolDisks
    names: Mapping[str, str]
    disks: Sequence[RingDisk]
    health: RingHealth
    losses: Sequence[LostData] = ()
    judged_s: float = 0.0
    """By trio's clock."""


def ring_disks(pool: PoolDisks, names: Mapping[str, str]) -> list[RingDisk]:
    """Return each disk on the ring with its title, its safety and its running guest.

    `names` has those of servers and volumes by id; a pool keeps the name that a disk was made with.
    """
    found = []
    for disk, vm in pool.on_ring():
        kind = "server" if disk.server_id else "snapshot" if disk.snapshot_of else "volume"
        title = f"{kind} {names.get(disk.server_id or disk.disk_id, disk.name)}"
        guest = ("", "")
        if vm and vm.power is PowerState.RUNNING and vm.host in pool.hosts:
            guest = (names.get(vm.server_id, vm.name), pool.hosts[vm.host].name)
        found.append(RingDisk(title, pool.of_disk(disk.disk_id), *guest))
    return found


def ring_health(
    pool: PoolDisks, disks: Sequence[RingDisk], names: Mapping[str, str] = MappingProxyType({})
) -> RingHealth:
    """Judge a pool that has the ring. The caller adds lost sectors and bad blocks, which need the records and the time."""
    assert pool.ring is not None
    counts = Counter(disk.safety.state for disk in disks)
    by_state = {state.value: counts[state] for state in RING_STATES}
    encrypted = Counter(disk.safety.encrypted for disk in disks)
    encryption = {state.value: encrypted[state] for state in (Encrypted.NO, Encrypted.CONVERTING, Encrypted.YES)}
    if pool.is_stale:
        troubles = [each for each in _troubles(disks) if each.state is not Safety.UNKNOWN]
        if counts[Safety.UNKNOWN] or not disks:
            text = f"the state of the ring disks is unknown ({next(iter(pool.ring.problems), 'no host reports them')})"
            troubles.append(Trouble(Safety.UNKNOWN, text, "see `ringstead host list`"))
        return RingHealth(False, by_state, tuple(troubles), encryption=encryption, master_ids=pool.master_ids)
    copies = [copy for disk in disks for copy in disk.safety.copies]
    repairs = [copy.progress or 0.0 for copy in copies if copy.state == BEHIND]
    unusable = [_unusable(problem) for problem in pool.ring.problems]
    stores = store_health(pool)
    of_stores = (*space_troubles(pool, stores, names), *_failures(disks), *slow_troubles(stores.values()))
    unusable += _away_directories(pool, copies)
    if unlisted := pool.ring.unlisted:
        text = f"the list of ring disks may be incomplete, so servers can't be deleted ({unlisted})"
        unusable.append(Trouble(Safety.UNKNOWN, text, "bring one of them back", "list"))
    return RingHealth(
        not unlisted,
        by_state,
        (*_troubles(disks), *of_stores, *unusable),
        {host.name: 0 for host in pool.hosts.values()} | Counter(copy.host for copy in copies if copy.state == FAILED),
        len(repairs),
        sum(repairs) / len(repairs) if repairs else 1.0,
        _stops(pool, disks),
        stores=tuple(stores.values()),
        full=sum(disk.safety.waits_for_room for disk in disks),
        without_checksums=sum(not disk.safety.has_checksums for disk in disks),
        unverified_block_count=sum(disk.safety.unverified_block_count for disk in disks),
        encryption=encryption,
        master_ids=pool.master_ids,
    )


def _unusable(problem: str) -> Trouble:
    """Return the trouble of a host that cannot use the ring."""
    remedy = "its guests on the ring may be paused, so run `ringstead status` there"
    if LACKS_KEY in problem:
        remedy = COPY_KEYS
    return Trouble(Safety.SAFE, f"the ring cannot be used by {problem}", remedy, problem.partition(":")[0])


def loss_of(pool: PoolDisks, disks: Sequence[RingDisk], hosts: Collection[str]) -> Loss:
    """Return what the ring's disks would suffer without the hosts of these names.

    Copies that are missing already count too.
    """
    if pool.is_stale:
        return Loss(False, ("the state of the ring disks is unknown",))
    gone: list[RingDisk] = []
    stalled: list[RingDisk] = []
    kept = []
    outcomes: dict[int, tuple[int, int, bool]] = {}  # many disks share one tuple of copies
    for disk in disks:
        copies = disk.safety.copies
        if id(copies) not in outcomes:
            is_touched = any(copy.host in hosts for copy in members(copies))
            outcomes[id(copies)] = current_without(copies, hosts), majority(copies), is_touched
        left, needed, is_touched = outcomes[id(copies)]
        if left < needed:
            (stalled if left else gone).append(disk)
        elif is_touched:
            kept.append(left)
    lines = [
        f"{_disks(len(group))} would have {what}: {_titles(group)}"
        for group, what in ((gone, "no current copy"), (stalled, "no majority of current copies, so guests would wait"))
        if group
    ]
    if kept:
        lines.append(f"{_disks(len(kept), 'keeps', 'keep')} {min(kept)} of {COPIES} copies")
    return Loss(not gone and not stalled, tuple(lines))


def percent(share: float) -> str:
    """Write a share as a percentage, rounded down, so that only what is done shows as 100%."""
    return f"{int(share * 100)}%"


def _stops(pool: PoolDisks, disks: Sequence[RingDisk]) -> dict[str, Loss]:
    """A copy that is behind is needed too, because its repair may be what restores a majority."""
    addresses = {host.name: host.address for host in pool.hosts.values()}
    held: dict[str, list[RingDisk]] = defaultdict(list)
    guests: dict[str, set[str]] = defaultdict(set)
    holders: dict[int, set[str]] = {}  # many disks share one tuple of copies
    for disk in disks:
        copies = disk.safety.copies
        if id(copies) not in holders:
            working = (copy.host for copy in members(copies) if copy.state in (CURRENT, BEHIND, UNKNOWN))
            holders[id(copies)] = {addresses.get(host, "") for host in working}
        for address in holders[id(copies)]:
            held[address].append(disk)
        if disk.guest:
            guests[addresses[disk.guest_host]].add(disk.guest)
    stops = {}
    for address in {*addresses.values(), *held}:
        loss = loss_of(pool, held[address], {name for name in addresses if addresses[name] == address})
        if loss.harmless and (names := sorted(guests[address])):
            who = f"server {names[0]} pauses" if len(names) == 1 else f"servers {listed(names)} pause"
            loss = Loss(True, (*loss.lines, f"{who} until this node's disk service is back"))
        stops[address] = loss
    return stops


def _troubles(disks: Sequence[RingDisk]) -> Iterator[Trouble]:
    def those(state: Safety) -> list[RingDisk]:
        return [disk for disk in disks if disk.safety.state is state]

    if found := those(Safety.STALLED):
        text = f"{_disks(len(found), 'has', 'have')} no majority of current copies, so guests wait ({_titles(found)})"
        yield Trouble(
            Safety.STALLED, text, f"{_remedy(found)}; if two copies are lost for good, see `{RECOVER} --help`"
        )
    if found := [disk for disk in disks if disk.safety.damage]:
        text = f"a scrub could not repair the disk of {_titles(found)} ({found[0].safety.damage})"
        yield Trouble(Safety.DAMAGED, text, "check the data in the guest, or restore a backup")
    if found := those(Safety.UNKNOWN):
        text = f"the state of {_disks(len(found))} is unknown, because too few hosts answer ({_titles(found)})"
        yield Trouble(Safety.UNKNOWN, text, _remedy(found))
    if found := those(Safety.DEGRADED):
        fewest = min(current_without(disk.safety.copies, ()) for disk in found)
        needed = listed(_hosts(_members(found), CURRENT), "or")
        text = (
            f"{_disks(len(found), 'has', 'have')} {fewest} of {COPIES} copies ({_titles(found)}): do not stop {needed}"
        )
        yield Trouble(Safety.DEGRADED, text, _remedy(found))
    if fetches := [disk.safety.fetch for disk in disks if disk.safety.fetch]:
        yield _fetching([disk for disk in disks if disk.safety.fetch], fetches)


def _fetching(disks: Sequence[RingDisk], fetches: Sequence[FetchFacts]) -> Trouble:
    """Return the trouble of the disks that have started from a backup, and still need it."""
    done = percent(sum(fetch.progress for fetch in fetches) / len(fetches))
    text = f"{_disks(len(disks), 'still needs its', 'still need their')} backup, {done} fetched ({_titles(disks)})"
    remedy = "keep the object store running until that is done"
    if problem := next((fetch.problem for fetch in fetches if fetch.problem), ""):
        remedy = f"guests wait for blocks that they lack until the backup can be read: {problem}"
    elif any(fetch.is_paused for fetch in fetches):
        remedy = "the fetch is paused; run `ringstead volume ring set --resume-fetch`"
    return Trouble(Safety.FETCHING, text, remedy)


def _failures(disks: Sequence[RingDisk]) -> Iterator[Trouble]:
    """One for each directory. The disks that lack a copy there have their own line."""
    failed: dict[str, list[Copy]] = defaultdict(list)
    for copy in (copy for disk in disks for copy in disk.safety.copies if copy.state == FAILED):
        failed[copy.storage or "a storage directory"].append(copy)
    for storage, copies in sorted(failed.items()):
        count = "1 copy has" if len(copies) == 1 else f"{len(copies):,} copies have"
        why = f" ({copies[0].problem})" if copies[0].problem else ""
        yield Trouble(Safety.SAFE, f"{count} failed in {storage}{why}", "make room there, or check its drive", storage)


def _away_directories(pool: PoolDisks, copies: Iterable[Copy]) -> Iterator[Trouble]:
    """Name each directory of the ring that its own host cannot use. The disks that lack a copy have their own line."""
    with_copies = {copy.storage for copy in copies}
    for sr in pool.inventory.srs:
        if sr.problems and not sr.shared and (sr.is_store or sr.name in with_copies):
            remedy = f"mount its drive; or mount a new one, and run `ringstead volume storage replace {sr.name} --wait`"
            yield Trouble(Safety.SAFE, f"storage {sr.name} is away ({sr.problems[0]})", remedy, f"{sr.name} away")


def _remedy(disks: Sequence[RingDisk]) -> str:
    """The remedy for disks in one state. An unknown copy of a stalled disk may be the one that still works."""
    copies, steps = _members(disks), []
    absent = (AWAY,) if disks[0].safety.state is Safety.STALLED else (AWAY, UNKNOWN)
    if any(copy.state in absent for copy in copies):
        steps.append(f"bring back {listed(_hosts(copies, *absent)) or 'the hosts that are down'}")
    if failed := _hosts(copies, FAILED):
        steps.append(f"repair the storage of {listed(failed)}")
    if slow := _hosts((copy for copy in copies if copy.is_slow), BEHIND):
        steps.append(f"find out why {listed(slow)} {'is' if len(slow) == 1 else 'are'} slow")
    repaired = [copy for disk in disks for copy in disk.safety.copies if copy.state == BEHIND and not copy.is_slow]
    if steps and disks[0].safety.state is Safety.STALLED:  # a copy without a vote is repaired only beside two others
        repaired = [copy for copy in repaired if copy.progress is not None]
    if behind := [copy.progress or 0.0 for copy in repaired]:
        steps.append(f"wait for the repair ({percent(sum(behind) / len(behind))} done)")
    return ", or ".join(steps) or "add a host in a further zone"


def _members(disks: Iterable[RingDisk]) -> list[Copy]:
    return members(copy for disk in disks for copy in disk.safety.copies)


def _hosts(copies: Iterable[Copy], *states: str) -> list[str]:
    """A directory that no host can use stands for its host."""
    return sorted({copy.host or copy.storage for copy in copies if copy.state in states} - {""})


def _disks(count: int, singular: str = "", plural: str = "") -> str:
    return (f"1 ring disk {singular}" if count == 1 else f"{count:,} ring disks {plural}").rstrip()


def _titles(disks: Iterable[RingDisk]) -> str:
    return listed(list(dict.fromkeys(disk.title for disk in disks)))

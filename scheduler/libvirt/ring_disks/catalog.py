"""All replica sets, as the hosts' listings show them, and the work that they need. Pure.

A listing can be out of date, and a record can be on one copy only. So the catalog only proposes: each change is checked
again under an epoch, and a copy is removed only by `may_remove`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace

from scheduler.drivers.hypervisor import NextSr
from scheduler.drivers.replication import COPIES, CopyFacts, CopyState, LostRange, Replication
from scheduler.libvirt.calls.ring import UNLISTED, RingConfig, Store, listing_problem
from scheduler.libvirt.model import Disk
from scheduler.libvirt.ring_disks.layout import LayoutEntry
from scheduler.libvirt.ring_disks.quorum import choose_source, newest
from scheduler.libvirt.ring_disks.record import BadBlocks, Record, Status
from scheduler.libvirt.ring_disks.spans import Spans


@dataclass(frozen=True, slots=True)
class Work:
    """A writer that a host runs."""

    group: str
    progress: tuple[tuple[str, float], ...] = ()
    problem: str = ""
    slow: tuple[str, ...] = ()
    """The stores whose copies it has left out for being slow."""


@dataclass(frozen=True, slots=True)
class Listing:
    """All that one host has. Its records lack their tracking, which can be large."""

    host: str
    run: int
    """Random for each start of the service."""
    generation: int
    stores: tuple[str, ...] = ()
    """Those that it can read."""
    problems: tuple[tuple[str, str], ...] = ()
    """The others, each with the reason."""
    copies: tuple[Status, ...] = ()
    writers: tuple[Work, ...] = ()
    unchanged: tuple[str, ...] = ()
    """On the wire: the `copy_key` of each further copy, which is as in the listing that the caller has."""
    full: tuple[str, ...] = ()
    """The stores that have only their reserve left."""

    def completed(self, earlier: Listing | None) -> Listing:
        """With the unchanged copies from that listing."""
        known = {copy_key(status): status for status in earlier.copies} if earlier else {}
        return replace(self, copies=(*self.copies, *(known[key] for key in self.unchanged)), unchanged=())


def copy_key(status: Status) -> str:
    return f"{status.store}/{status.group}"


def brief(status: Status) -> Status:
    """The status, shortened for a listing."""
    if (record := status.record) is None or not any(entry.tracking for entry in record.layout.entries):
        return status
    entries = tuple(replace(entry, tracking=None) for entry in record.layout.entries)
    return replace(status, record=replace(record, layout=replace(record.layout, entries=entries)))


@dataclass(frozen=True)
class Group:
    """The state of one replica set."""

    id: str
    record: Record
    joined: int
    has_quorum: bool
    answers: Mapping[str, Status]
    """By store, for all stores that answer: also those without a copy."""
    writer: str = ""
    """The host whose writer has a promise, if any."""
    work: Work | None = None

    def is_current(self, store: str) -> bool:
        """Whether that store answers with a copy that has every flushed write."""
        status = self.answers.get(store)
        return status is not None and status.votes and status.joined == self.joined and not status.problem

    @property
    def needs_election(self) -> bool:
        """Whether a writer could bring the copies that answer up to date. It is meant for a set without one."""
        found = [self.answers[store] for store in self.record.stores if store in self.answers]
        if self.record.is_deleted:
            return any(each.needs_tombstone for each in found)
        if len(self.record.members) > COPIES or self.record.incoming in self.answers:
            return True
        return (
            not all(self.is_current(each.store) for each in found) or len({(s.stamp_sum, s.record) for s in found}) > 1
        )

    @property
    def has_checksums(self) -> bool:
        """Whether every block of the current copies has a checksum."""
        current = [self.answers[store] for store in self.record.members if self.is_current(store)]
        return self.record.checksums and all(each.has_checksums for each in current)

    @property
    def can_get_checksums(self) -> bool:
        """Whether it lacks some, and all members are there to be compared."""
        is_complete = all(map(self.is_current, self.record.members))
        return is_complete and not self.has_checksums and not self.record.is_deleted

    def is_due(self, every_s: float, now_s: float) -> bool:
        """Whether to scrub it. A time in the future, from a wrong clock, counts as long ago."""
        last_s = self.record.scrubbed_s or self.record.created_s
        return 0 < every_s < abs(now_s - last_s) and all(map(self.is_current, self.record.members))


@dataclass(frozen=True)
class Catalog:
    """`problem` says why sets may be missing."""

    groups: Mapping[str, Group] = field(default_factory=dict)
    entries: Mapping[str, tuple[Group, LayoutEntry]] = field(default_factory=dict)
    """By disk id."""
    problem: str = "this host has not been told about the ring yet"
    store_problems: Mapping[str, str] = field(default_factory=dict)
    answering: frozenset[str] = frozenset()
    """Stores."""
    full: frozenset[str] = frozenset()
    """The stores that have only their reserve left."""

    def find(self, disk_id: str) -> tuple[Group, LayoutEntry] | None:
        """Raises NextSr where a majority does not say."""
        found = self.entries.get(disk_id)
        if found is None and self.problem:
            raise NextSr(f"storage ring: {self.problem}", UNLISTED)
        if found is not None and not found[0].has_quorum:
            raise NextSr(f"too few copies of disk {found[1].disk.name} answer; `ringstead status` says which")
        return found

    def disk(self, group: Group, entry: LayoutEntry) -> Disk:
        """With its copies, for reports. The disk counts for the space of its snapshots."""
        record = group.record
        members = (store for store in record.members if store != record.incoming)
        incoming = self._copy(group, record.incoming) if record.incoming else None
        copies = tuple(self._copy(group, store) for store in members)
        replication = Replication(
            group.id,
            copies,
            incoming,
            record.outgoing,
            record.damage,
            record.scrubbed_s,
            lost_ranges(record, entry),
            group.has_checksums,
            record.unverified_count,
        )
        first = min(record.layout.entries, key=lambda each: (bool(each.disk.snapshot_of), each.layer))
        used_bytes = max(copy.used_bytes for copy in copies) if entry == first else 0
        return replace(entry.disk, replication=replication, used_bytes=used_bytes)

    def _copy(self, group: Group, store: str) -> CopyFacts:
        bad = next((each for each in group.record.bad_blocks if each.store == store), BadBlocks(store, 0, 0.0))
        facts = self._state(group, store)
        return replace(facts, is_full=store in self.full, bad_block_count=bad.count, bad_block_s=bad.found_s)

    def _state(self, group: Group, store: str) -> CopyFacts:
        if (status := group.answers.get(store)) is None:
            return CopyFacts(store, CopyState.AWAY, problem=self.store_problems.get(store, ""))
        if status.problem:
            return CopyFacts(store, CopyState.FAILED, problem=status.problem, used_bytes=status.used_bytes)
        if group.is_current(store):
            return CopyFacts(store, CopyState.CURRENT, used_bytes=status.used_bytes)
        work = group.work or Work(group.id)
        progress = dict(work.progress).get(store)
        return CopyFacts(store, CopyState.BEHIND, progress, work.problem, status.used_bytes, is_slow=store in work.slow)


def lost_ranges(record: Record, entry: LayoutEntry) -> tuple[LostRange, ...]:
    """Return what one disk or snapshot of a set has lost."""
    lost = Spans()
    for loss in (each for each in record.lost if entry.disk.uuid in each.disks):
        lost.add(loss.start, min(loss.end, entry.disk.size_bytes))
    return tuple(LostRange(start, end - start) for start, end in lost)


def catalog_of(config: RingConfig, listings: Iterable[Listing]) -> Catalog:
    """From the listings of the hosts that answer."""
    by_host = {listing.host: listing for listing in listings}
    answering = frozenset(store for listing in by_host.values() for store in listing.stores)
    works = {(host, work.group): work for host, listing in by_host.items() for work in listing.writers}
    copies: defaultdict[str, dict[str, Status]] = defaultdict(dict)
    for status in (status for listing in by_host.values() for status in listing.copies):
        copies[status.group][status.store] = status
    groups = {}
    for group, found in sorted(copies.items()):
        source = choose_source(list(found.values()))
        if (best := source or newest(found.values())) is None or (record := best.record) is None:
            continue
        empty = {store: Status(store, group) for store in (*record.stores, *record.former) if store in answering}
        # A host that answers knows best whether it still runs a writer.
        running = (
            each for each in found.values() if (each.writer, group) in works or each.writer not in ("", *by_host)
        )
        writer = max(((each.promised, each.writer) for each in running), default=(0, ""))[1]
        groups[group] = Group(
            group, record, best.joined, bool(source), empty | found, writer, works.get((writer, group))
        )
    entries = [(group, entry) for group in groups.values() for entry in group.record.layout.entries]
    entries.sort(key=lambda pair: _claim(*pair))
    return Catalog(
        groups,
        {entry.disk.disk_id: (group, entry) for group, entry in entries},
        listing_problem(config.stores, answering),
        {store: problem for listing in by_host.values() for store, problem in listing.problems},
        answering,
        frozenset(store for listing in by_host.values() for store in listing.full),
    )


def _claim(group: Group, entry: LayoutEntry) -> tuple[bool, int, bool, bool]:
    """Return how good a set's claim to a disk's id is. Two creations can meet, but at most one is ever finished."""
    is_confirmed = group.record.layout.serial > 0
    return not entry.disk.unfinished, entry.disk.epoch, is_confirmed, group.has_quorum


def choose_stores(config: RingConfig, catalog: Catalog, host: str) -> tuple[str, ...]:
    """Stores for a disk that the controller has not placed: answering, this host's, least used. Raises NextSr."""
    taken: defaultdict[str, int] = defaultdict(int)
    for group in catalog.groups.values():
        for store in group.record.stores:
            taken[store] += max((entry.disk.size_bytes for entry in group.record.layout.entries), default=0)

    def rank(store: Store) -> tuple[bool, bool, bool, int, str]:
        return store.sr not in catalog.answering, not store.accepts, store.host != host, taken[store.sr], store.sr

    by_zone = {store.zone: store for store in sorted(config.stores, key=rank, reverse=True)}
    return checked_stores(config, tuple(store.sr for store in sorted(by_zone.values(), key=rank)[:COPIES]))


def checked_stores(config: RingConfig, stores: tuple[str, ...]) -> tuple[str, ...]:
    """Raises NextSr unless they are known, and in three zones."""
    zones = {store.zone for store in config.stores if store.sr in stores}
    if len(stores) != COPIES or len(zones) != COPIES:
        raise NextSr(f"a disk on the ring needs storage on hosts in {COPIES} zones; this host knows of {len(zones)}")
    return stores

"""All replica sets, as the hosts' listings show them, and the work that they need. Pure.

Problem: each host lists only its own copies. A listing can be out of date, and a record can be on one copy only.

Idea: the catalog only proposes. Each change is checked again under an epoch, and a disk's copy is removed only by
`may_remove`. A catalog is made from the one before. Only the sets whose copies or writers have changed are judged anew,
unless other hosts or stores answer than before.

Invariants:
- `find` never says that a disk is missing while too few stores answer to be sure. It raises instead.
- `find` returns no disk whose set lacks a majority.
- Where several sets have a disk's id, the same listings always give the same set. A finished disk goes first.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass, field, replace
from functools import cached_property

from scheduler.drivers.differences import differing
from scheduler.drivers.hypervisor import NextSr
from scheduler.drivers.origins import FetchFacts
from scheduler.drivers.replication import COPIES, CopyFacts, CopyState, DiskEncryption, LostRange, Replication
from scheduler.libvirt.calls.ring import UNLISTED, RingConfig, Store, listing_problem
from scheduler.libvirt.indexes import regrouped, updated
from scheduler.libvirt.model import Disk
from scheduler.libvirt.ring_disks.layout import LayoutEntry
from scheduler.libvirt.ring_disks.quorum import choose_source, newest
from scheduler.libvirt.ring_disks.record import BadBlocks, FetchState, Record, Status
from scheduler.libvirt.ring_disks.spans import Spans


@dataclass(frozen=True, slots=True)
class RunningWriter:
    """A writer that a host runs."""

    group: str
    progress: tuple[tuple[str, float], ...] = ()
    problem: str = ""
    slow: tuple[str, ...] = ()
    """The stores whose copies it has left out for being slow."""
    converted: float | None = None
    """How much of the layer that it is encrypting is done."""


@dataclass(frozen=True)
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
    writers: tuple[RunningWriter, ...] = ()
    unchanged: tuple[str, ...] = ()
    """On the wire: the `copy_key` of each further copy, which is as in the listing that the caller has."""
    full: tuple[str, ...] = ()
    """The stores that have only their reserve left."""
    is_change: bool = False
    """On the wire, in place of `unchanged`: all further copies are as in the caller's listing, except those in `removed`."""
    removed: tuple[str, ...] = ()

    def completed(self, earlier: Listing | None) -> Listing:
        """Return the whole listing, if this one came as a change: with the unchanged copies from the `earlier` one."""
        if not self.is_change and not self.unchanged:
            return self
        known = earlier.by_key if earlier else {}
        if not self.is_change:
            known = {key: known[key] for key in self.unchanged}
        changes: dict[str, Status | None] = dict.fromkeys(self.removed)
        changes.update({copy_key(each): each for each in self.copies})
        by_key = updated(known, changes)
        whole = replace(self, copies=tuple(by_key.values()), unchanged=(), is_change=False, removed=())
        vars(whole)["by_key"] = by_key
        return whole

    @cached_property
    def by_key(self) -> dict[str, Status]:
        """The listing's copies by `copy_key`. `completed` fills this in from the earlier listing's."""
        return {copy_key(status): status for status in self.copies}


def copy_key(status: Status) -> str:
    """Return the name of a copy in listings: its store and its set."""
    return f"{status.store}/{status.group}"


def without_tracking(status: Status) -> Status:
    """Return the status as it is listed: without the tracking of changed blocks, which can be large."""
    record = status.record
    if record is None or not any(entry.tracking for entry in record.layout.entries):
        return status
    entries = tuple(replace(entry, tracking=None) for entry in record.layout.entries)
    layout = replace(record.layout, entries=entries)
    return replace(status, record=replace(record, layout=layout))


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
    work: RunningWriter | None = None

    def is_current(self, store: str) -> bool:
        """Whether that store answers with a copy that has every flushed write."""
        status = self.answers.get(store)
        return status is not None and status.votes and status.joined == self.joined and not status.problem

    @cached_property
    def is_uniform(self) -> bool:
        """Whether the set lives, and exactly its stores answer, each with its record. Then no copy is to be removed."""
        record = self.record
        if not record.version or record.is_deleted or self.answers.keys() != set(record.stores):
            return False
        return all(each.record == record for each in self.answers.values())

    @cached_property
    def has_leftovers(self) -> bool:
        """Whether it has layers to merge or to drop."""
        return bool(self.record.layout.merges() or self.record.layout.spare)

    @cached_property
    def needs_election(self) -> bool:
        """Whether a writer could bring the copies that answer up to date. It is meant for a set without one."""
        found = [self.answers[store] for store in self.record.stores if store in self.answers]
        if self.record.is_deleted:
            # A former member's copy goes only after an epoch that it has not promised, and the tombstones wait for it.
            former = [self.answers[store] for store in self.record.former if store in self.answers]
            found += [each for each in former if each.promised >= self.joined]
            return any(each.needs_tombstone for each in found)
        if len(self.record.members) > COPIES or self.record.incoming in self.answers:
            return True
        if not all(self.is_current(each.store) for each in found):
            return True
        states = {(each.stamp_sum, each.record) for each in found}
        return len(states) > 1

    @property
    def has_checksums(self) -> bool:
        """Whether every block of the current copies has a checksum."""
        current = [self.answers[store] for store in self.record.members if self.is_current(store)]
        return self.record.checksums and all(each.has_checksums for each in current)

    @cached_property
    def encryption(self) -> DiskEncryption | None:
        """How far the set is encrypted; None if it has no key. A copy that is behind or away may still have plain layers."""
        layout = self.record.layout
        if not layout.keys:
            return None
        records = [self.record, *(each.record for each in self.answers.values() if each.record is not None)]
        is_plain_away = any(
            store in self.record.stores and store not in self.answers for store in self.record.plain_stores
        )
        has_plain_data = is_plain_away or any(each.layout.has_plain_layers for each in records)
        progress = None if self.work is None else self.work.converted
        return DiskEncryption(layout.keys[-1].key.master_id, has_plain_data, layout.unconverted_count, progress)

    @cached_property
    def fetch(self) -> FetchFacts | None:
        """How far the set has fetched its origin; None if it needs none."""
        lazy = self.record.layout.lazy
        if lazy is None:
            return None
        state = self.record.fetch or FetchState()
        return FetchFacts(lazy.origin, state.fetched_bytes, state.left_bytes, state.is_paused, state.problem)

    @cached_property
    def can_get_checksums(self) -> bool:
        """Whether the set lacks some checksums, and all members are current, so that they can be compared."""
        is_complete = all(map(self.is_current, self.record.members))
        return is_complete and not self.has_checksums and not self.record.is_deleted

    def is_due(self, every_s: float, now_s: float) -> bool:
        """Tell whether a scrub is due: the last is more than `every_s` ago, and all members are current.

        A time in the future, from a wrong clock, counts as long ago. With `every_s` 0, none is ever due.
        """
        last_s = self.record.scrubbed_s or self.record.created_s
        return 0 < every_s < abs(now_s - last_s) and all(map(self.is_current, self.record.members))


@dataclass(frozen=True)
class Catalog:
    """All sets and disks, as one host sees them. `problem` says why sets may be missing."""

    groups: dict[str, Group] = field(default_factory=dict)
    entries: dict[str, tuple[Group, LayoutEntry]] = field(default_factory=dict)
    """By disk id."""
    problem: str = "this host has not been told about the ring yet"
    store_problems: Mapping[str, str] = field(default_factory=dict)
    answering: frozenset[str] = frozenset()
    """Stores."""
    full: frozenset[str] = frozenset()
    """The stores that have only their reserve left."""
    listings: Mapping[str, Listing] = field(default_factory=dict)
    """By host: what it was made from."""
    copies: dict[str, tuple[Status, ...]] = field(default_factory=dict)
    """By set."""
    claimants: dict[str, tuple[Group, ...]] = field(default_factory=dict)
    """By disk id: all sets that have such a disk."""

    def find(self, disk_id: str) -> tuple[Group, LayoutEntry] | None:
        """Return a disk's set and its entry there, or None if there is no such disk.

        Raises NextSr if too few stores answer to be sure of that, or if the set has no majority.
        """
        found = self.entries.get(disk_id)
        if found is None:
            if self.problem:
                raise NextSr(f"storage ring: {self.problem}", UNLISTED)
            return None
        group, entry = found
        if not group.has_quorum:
            raise NextSr(f"too few copies of disk {entry.disk.name} answer; `ringstead status` says which")
        return found

    def disk(self, group: Group, entry: LayoutEntry) -> Disk:
        """Return an entry's disk with the state of its copies, for reports. A disk counts for its snapshots' space."""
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
            group.encryption,
            group.fetch,
        )
        first = min(record.layout.entries, key=lambda each: (bool(each.disk.snapshot_of), each.layer))
        used_bytes = max(copy.used_bytes for copy in copies) if entry == first else 0
        return replace(entry.disk, replication=replication, used_bytes=used_bytes)

    def _copy(self, group: Group, store: str) -> CopyFacts:
        """Return the report on a set's copy in one store: its state, its bad blocks, and whether the store is full."""
        bad = next((each for each in group.record.bad_blocks if each.store == store), BadBlocks(store, 0, 0.0))
        facts = self._state(group, store)
        return replace(facts, is_full=store in self.full, bad_block_count=bad.count, bad_block_s=bad.found_s)

    def _state(self, group: Group, store: str) -> CopyFacts:
        """Return whether a set's copy in one store is away, failed, current or behind, with the progress of its repair."""
        status = group.answers.get(store)
        if status is None:
            return CopyFacts(store, CopyState.AWAY, problem=self.store_problems.get(store, ""))
        if status.problem:
            return CopyFacts(store, CopyState.FAILED, problem=status.problem, used_bytes=status.used_bytes)
        if group.is_current(store):
            return CopyFacts(store, CopyState.CURRENT, used_bytes=status.used_bytes)
        work = group.work or RunningWriter(group.id)
        progress = dict(work.progress).get(store)
        return CopyFacts(store, CopyState.BEHIND, progress, work.problem, status.used_bytes, is_slow=store in work.slow)


def lost_ranges(record: Record, entry: LayoutEntry) -> tuple[LostRange, ...]:
    """Return the ranges that one disk or snapshot of a set cannot read from any copy."""
    lost = Spans()
    for loss in record.lost:
        if entry.disk.uuid in loss.disks:
            lost.add(loss.start, min(loss.end, entry.disk.size_bytes))
    return tuple(LostRange(start, end - start) for start, end in lost)


def catalog_of(config: RingConfig, listings: Iterable[Listing], earlier: Catalog | None = None) -> Catalog:
    """Make the catalog from the listings of the hosts that answer. Unchanged sets stay the objects of `earlier`."""
    by_host = {listing.host: listing for listing in listings}
    answering: set[str] = set()
    full: set[str] = set()
    store_problems: dict[str, str] = {}
    for listing in by_host.values():
        answering.update(listing.stores)
        full.update(listing.full)
        store_problems.update(listing.problems)
    if earlier is None or earlier.answering != answering or earlier.listings.keys() != by_host.keys():
        earlier = Catalog()

    gone, come, touched = _differences(earlier.listings, by_host)
    copies = regrouped(earlier.copies, gone, come, lambda status: (status.group,))
    writers: dict[str, dict[str, RunningWriter]] = {}
    if touched:
        for host, listing in by_host.items():
            writers[host] = {writer.group: writer for writer in listing.writers}
    judged = {group: _group_of(copies.get(group, ()), answering, writers) for group in sorted(touched)}

    old_groups = [earlier.groups[group] for group in judged if group in earlier.groups]
    new_groups = [group for group in judged.values() if group is not None]
    claimants = regrouped(earlier.claimants, old_groups, new_groups, _disk_ids)
    entries: dict[str, tuple[Group, LayoutEntry] | None] = {}
    for group in (*old_groups, *new_groups):
        for disk_id in _disk_ids(group):
            entries[disk_id] = _best_claim(disk_id, claimants.get(disk_id, ()))
    answering_stores = frozenset(answering)
    return Catalog(
        groups=updated(earlier.groups, judged),
        entries=updated(earlier.entries, entries),
        problem=listing_problem(config.stores, answering_stores),
        store_problems=store_problems,
        answering=answering_stores,
        full=frozenset(full),
        listings=by_host,
        copies=copies,
        claimants=claimants,
    )


def _differences(
    before: Mapping[str, Listing], after: Mapping[str, Listing]
) -> tuple[list[Status], list[Status], set[str]]:
    """Return the statuses that have gone and come between two sets of listings, and the sets to judge anew."""
    gone: list[Status] = []
    come: list[Status] = []
    touched: set[str] = set()
    for host, listing in after.items():
        old = before.get(host) or Listing(host, 0, 0)
        if old is listing:
            continue
        removed, added = differing(old.copies, listing.copies)
        gone += removed
        come += added
        changed_writers = set(old.writers) ^ set(listing.writers)
        touched.update(writer.group for writer in changed_writers)
    touched.update(status.group for status in (*gone, *come))
    return gone, come, touched


def _group_of(
    copies: Iterable[Status], answering: Set[str], writers: Mapping[str, Mapping[str, RunningWriter]]
) -> Group | None:
    """Return a set's state, as its copies show it. None if none has a record. `writers` is by host, and then by set."""
    found = {status.store: status for status in sorted(copies, key=lambda status: status.store)}
    source = choose_source(list(found.values()))
    best = source or newest(found.values())
    if best is None or best.record is None:
        return None
    group = best.group
    record = best.record
    empty = {store: Status(store, group) for store in (*record.stores, *record.former) if store in answering}

    def runs_writer(host: str) -> bool:
        """A host that answers knows best whether it still runs a writer."""
        return host not in writers or group in writers[host]

    promises = [(each.promised, each.writer) for each in found.values() if each.writer and runs_writer(each.writer)]
    _, writer_host = max(promises, default=(0, ""))
    running = writers.get(writer_host, {}).get(group)
    return Group(group, record, best.joined, source is not None, empty | found, writer_host, running)


def _disk_ids(group: Group) -> Iterable[str]:
    """Return the ids of a set's disk and snapshots, each once."""
    return dict.fromkeys(entry.disk.disk_id for entry in group.record.layout.entries)


def _best_claim(disk_id: str, groups: Iterable[Group]) -> tuple[Group, LayoutEntry] | None:
    """Return the set and entry that count as the disk, where several sets have its id. None if none has."""
    pairs: list[tuple[Group, LayoutEntry]] = []
    for group in groups:
        pairs += [(group, entry) for entry in group.record.layout.entries if entry.disk.disk_id == disk_id]
    pairs.sort(key=lambda pair: (_claim(*pair), pair[0].id))
    return pairs[-1] if pairs else None


def _claim(group: Group, entry: LayoutEntry) -> tuple[bool, int, bool, bool]:
    """Return how good a set's claim to a disk's id is. Two creations can meet, but at most one is ever finished."""
    is_confirmed = group.record.layout.serial > 0
    return not entry.disk.unfinished, entry.disk.epoch, is_confirmed, group.has_quorum


def choose_stores(config: RingConfig, catalog: Catalog, host: str) -> tuple[str, ...]:
    """Choose stores in three zones for a disk that the controller has not placed. Raises NextSr.

    It prefers stores that answer, then those that accept new copies, then this host's, then the least used.
    """
    taken: defaultdict[str, int] = defaultdict(int)
    for group in catalog.groups.values():
        size_bytes = max((entry.disk.size_bytes for entry in group.record.layout.entries), default=0)
        for store in group.record.stores:
            taken[store] += size_bytes

    def rank(store: Store) -> tuple[bool, bool, bool, int, str]:
        """Return a store's sort key. The best store has the lowest."""
        return store.sr not in catalog.answering, not store.accepts, store.host != host, taken[store.sr], store.sr

    best_by_zone: dict[tuple[int, int], Store] = {}
    for candidate in sorted(config.stores, key=rank):
        best_by_zone.setdefault(candidate.zone, candidate)
    chosen = tuple(each.sr for each in best_by_zone.values())
    return checked_stores(config, chosen[:COPIES])


def checked_stores(config: RingConfig, stores: tuple[str, ...]) -> tuple[str, ...]:
    """Return these stores if they are three known ones in three zones. Otherwise raise NextSr."""
    zones = {store.zone for store in config.stores if store.sr in stores}
    if len(stores) != COPIES or len(zones) != COPIES:
        raise NextSr(f"a disk on the ring needs storage on hosts in {COPIES} zones; this host knows of {len(zones)}")
    return stores

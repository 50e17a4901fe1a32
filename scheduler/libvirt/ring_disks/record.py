"""The record that all copies of a replica set share, and what one copy says of itself. Plain values.

They are stored and sent, so a new field needs a default.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field, replace
from typing import Final

from scheduler.libvirt.omitted_fields import OMITTED_IF_DEFAULT
from scheduler.libvirt.ring_disks.layout import Layout

FULL: Final = "its file system is full"
"""One value of `Status.problem`."""


@dataclass(frozen=True, slots=True)
class WriteLock:
    """The right of one writer to change data. It has no timeout. `token` is random, and tells a host's writers apart."""

    host: str
    token: int


@dataclass(frozen=True, slots=True)
class Loss:
    """Sectors that no copy has intact."""

    file: int
    start: int
    end: int
    """Offsets on the disk, also if the file is the map that covers them."""
    disks: tuple[str, ...]
    """The uuids of the disk and the snapshots that read them."""


@dataclass(frozen=True, slots=True)
class BadBlocks:
    """How many damaged blocks one store's copy has had, and when the last was found."""

    store: str
    count: int
    found_s: float


@dataclass(frozen=True, slots=True)
class FetchState:
    """How far a lazy layer is filled. See `FetchFacts` for the fields that they share."""

    stored: tuple[tuple[int, int], ...] = ()
    """Ranges of the numbers of pages that are durable in the layer. It may have more."""
    fetched_bytes: int = 0
    left_bytes: int | None = None
    is_paused: bool = False
    problem: str = ""


@dataclass(frozen=True, slots=True)
class Record:
    """What the copies of a set agree on: its members, layout, write lock and damage.

    Stores are named by the uuid of their directory.
    """

    members: tuple[str, ...]
    version: int = 0
    layout: Layout = field(default_factory=Layout)
    tenure: WriteLock | None = None
    """See `write_lock`. Headers and messages have it under this name."""
    incoming: str = ""
    """A store whose copy is to take the place of the one in `outgoing`."""
    outgoing: str = ""
    former: tuple[str, ...] = ()
    """Stores that may still have an old copy. A deleted set's record is kept until they have seen it."""
    is_deleted: bool = False
    created_s: float = 0.0
    scrubbed_s: float = 0.0
    damage: str = ""
    checksums: bool = False
    """Whether the copies keep checksums. Only then are the following fields used, which earlier releases would drop."""
    lost: tuple[Loss, ...] = ()
    bad_blocks: tuple[BadBlocks, ...] = ()
    unverified_count: int = 0
    """How many blocks got a checksum that no second copy had confirmed."""
    plain_stores: tuple[str, ...] = field(default=(), metadata=OMITTED_IF_DEFAULT)
    """The stores that were not current when the last plain layer went, and have not been since."""
    fetch: FetchState | None = field(default=None, metadata=OMITTED_IF_DEFAULT)
    """The progress of the layout's lazy layer, once a writer has stored some."""
    list_id: int = field(default=0, metadata=OMITTED_IF_DEFAULT)
    """Names the moment up to which the layout's tracking is complete. The copies list later writes, unless it is 0."""

    @property
    def write_lock(self) -> WriteLock | None:
        """The lock of the only writer that may change data. None after a writer has ended in order."""
        return self.tenure

    def with_write_lock(self, write_lock: WriteLock | None) -> Record:
        """Return the record with that write lock, or with none."""
        return replace(self, tenure=write_lock)

    def with_list(self, list_id: int) -> Record:
        """Return the record from which on the copies list their writes, if its disk is tracked and has checksums."""
        return replace(self, list_id=list_id if self.checksums and self.layout.is_tracked else 0)

    def with_misread(self, pages: list[int]) -> Record:
        """Return the record after which no backup skips these pages, which an earlier one may have read wrong."""
        if self.write_lock is None:
            return replace(self, layout=self.layout.with_written(pages))
        # The lock's volume adds them. If that crashes first, the copies' lists would lack them.
        return replace(self, list_id=0)

    @property
    def stores(self) -> tuple[str, ...]:
        """All stores that are to have a copy: the members, and the incoming one."""
        if not self.incoming or self.incoming in self.members:
            return self.members
        return (*self.members, self.incoming)

    def with_stores(self, members: tuple[str, ...], incoming: str = "", outgoing: str = "") -> Record:
        """Return the record with these members and this replacement. The stores that leave are noted as former ones."""
        former = tuple(sorted({*self.former, *self.stores} - {*members, incoming}))
        return replace(self, members=members, incoming=incoming, outgoing=outgoing, former=former)

    def with_layout(self, layout: Layout, current: Collection[str]) -> Record:
        """Return the record with that layout. If that ends its plain layers, the copies that are not `current` keep them."""
        record = replace(self, layout=layout, fetch=self.fetch if layout.lazy else None)
        if not self.layout.has_plain_layers or layout.has_plain_layers:
            return record
        return replace(record, plain_stores=tuple(store for store in self.stores if store not in current))

    def with_caught_up(self, current: Collection[str]) -> Record:
        """Return the record in which only those of its stores count as plain that are still not `current`."""
        behind = [store for store in self.plain_stores if store in self.stores and store not in current]
        return replace(self, plain_stores=tuple(behind))

    def deleted(self) -> Record:
        """Return the tombstone of this record: it says that the set is deleted, and has no layers."""
        emptied = replace(self, layout=Layout(), tenure=None, fetch=None, list_id=0)
        return replace(emptied, is_deleted=True, damage="", lost=(), bad_blocks=())


@dataclass(frozen=True, slots=True)
class Status:
    """What one copy says of itself. A store that has no copy answers with the defaults."""

    store: str
    group: str
    """The id of the replica set."""
    promised: int = 0
    joined: int = 0
    record: Record | None = None
    is_restored: bool = False
    """Its files are not those that joined, so it may have forgotten anything."""
    is_intact: bool = False
    """It has lost no write since it joined, not even an unsynced one."""
    write_count: int = 0
    """How many writes it has applied since it joined. After a crash the count may be too low."""
    stamp_sum: int = 0
    """Differs between copies that may differ."""
    writer: str = ""
    """Uuid of the host whose connection has its promise."""
    problem: str = ""
    used_bytes: int = 0
    is_repairing: bool = False
    """That writer has asked for the promise only to look after the copies, so no guest's writer waits for it."""
    is_doubtful: bool = False
    """It counts as restored, but `chown` may be all that has happened. So comparing its checksums is enough."""
    has_checksums: bool = False
    """Whether all its regions are checked."""
    lacks_room: bool = False
    """It has refused a write, and its store is still full. Listings leave this out."""
    list_id: int = field(default=0, metadata=OMITTED_IF_DEFAULT)
    """The id of its `WriteList`, or 0 if it has none."""

    @property
    def needs_tombstone(self) -> bool:
        """Whether it would outlast its set's deletion.

        A new copy gets data before it gets a record, and one that has failed may have more than it shows.
        """
        if self.record is not None:
            return not self.record.is_deleted
        return bool(self.stamp_sum or self.writer or self.problem)

    @property
    def votes(self) -> bool:
        """Whether it counts towards the majority of an election."""
        return self.record is not None and not self.is_restored

"""Sends a pending entry together with each object, and the object's row after the client has its answer.

Problem: an object and then its row take two rounds of commits, and each row is an operation of its own.

Idea: in each turn of the event loop, a container gets at most one operation. It has the pending row with the entries of all
writes that are under way, and the rows of the writes that have ended since. So a row shares the sync of the next write.

The last write of a burst needs two more commits, for its row and to delete the pending row. So entries are used only while
writes to a container follow each other within BURST_GAP_S, and all its primaries are up.

Invariants:
- A write relies on its entry only if a majority of the primaries has that entry, and LEASE_S has not passed.
- Such an entry is in every later version of the pending row, until a majority of the primaries has the object's row.
- A row is sent only for an object that a majority has.
- A deletion's row is sent only while the container is confirmed to have no versions. A version may have an earlier
  timestamp, and the row would hide it. If that confirmation ends before the row is stored, the entry stays.
- After a failure no further write relies on that pending row. It is cleared like that of a dead process (reader.py).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from operator import attrgetter
from typing import Final, TypeAlias

import trio

from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.cache import remember
from proxy.store.data_format import has_format_4
from proxy.store.listings.pending.entries import LEASE_S, PendingEntry, pending_row, removal_of
from proxy.store.listings.pending.reader import PendingReader
from proxy.store.names import CONTAINER, ObjectName, container_key, internal
from proxy.store.replicas.cluster import Cluster
from proxy.store.replicas.quorum import ROW_SUCCESS, WriteResult, start_write, write
from storage_node.wire.codec import SINCE
from storage_node.wire.fields import ROW_PAYLOAD_BYTES_MAX
from storage_node.wire.operations import PENDING_PREFIX, PutRows, Row, Status

BURST_GAP_S = 0.05
"""A longer pause between two writes to a container ends a burst."""
ENTRIES_MAX: Final = 128
"""The entries of one pending row: a listing may have to ask for each entry's object. Further writes take two rounds."""
_ENTRY_BYTES: Final = 16
"""An upper bound of what msgpack adds to a name."""
_PAYLOAD_BYTES_MAX: Final = 4096
"""The size of an object's row, so that ENTRIES_MAX rows fit one frame."""
_PROTOCOL: Final = SINCE[PutRows]
_TAKES_WRITES: Final = attrgetter("client.takes_writes")
_STORED: Final = frozenset((Status.APPLIED,))
CachedSettings: TypeAlias = Callable[[str, bytes], ContainerSettings | None]
"""See `Containers.cached_settings`."""


class PendingWrites:
    """The pending rows of one process. `list_later` gets the key of an object whose row could not be written."""

    def __init__(
        self, cluster: Cluster, reader: PendingReader, list_later: Callable[[bytes], None], settings: CachedSettings
    ) -> None:
        self._cluster = cluster
        self._settings = settings
        self._reader = reader
        self._list_later = list_later
        self._writers: dict[tuple[str, bytes], _Writer] = {}
        self.enabled = False
        """Proxies set it. A command or a script would exit before the rows of its last writes are sent."""

    def begin(self, target: ObjectName) -> PendingWrite | None:
        """Begin an unconditional write to a container without versions. None: it has to take two rounds."""
        writer = self._writers.get(target[:2])
        return PendingWrite(writer, target.name) if writer is not None and writer.is_usable() else None

    def begin_deletion(self, target: ObjectName) -> PendingWrite | None:
        """`begin` for a deletion. Readers of release 0.3 would still list a prefix whose last object it has deleted."""
        writer = self._writers.get(target[:2])
        return self.begin(target) if writer is not None and writer.takes_deletions() else None

    def note_listed(self, target: ObjectName, timestamp: int) -> None:
        """A write has ended well in two rounds. It may be the first of a burst."""
        writer = self._writers.get(target[:2])
        if writer is None or writer.failed:
            if not self.enabled or internal(target.container):
                return
            writer = _Writer(self._cluster, self._reader, self._list_later, self._settings, target, timestamp)
            remember(self._writers, target[:2], writer)
        writer.active_s = self._cluster.monotonic()

    async def close(self) -> None:
        """Begin no more entries, and wait until the rows are written and the pending rows gone. An orderly stop calls it."""
        writers = self._writers
        self._writers = {}
        self.enabled = False
        for writer in writers.values():
            if writer.finished is not None:
                await writer.finished.wait()


class PendingWrite:
    """One write's entry. `close` must follow."""

    __slots__ = ("_began_s", "_entry", "_name", "_round", "_writer")

    def __init__(self, writer: _Writer, name: bytes) -> None:
        self._writer = writer
        self._name = name
        self._round: _Round | None = None

    def announce(self, timestamp: int) -> None:
        """The object is being sent with this timestamp. The entry of an earlier attempt is dropped."""
        self.close()
        self._entry = self._name, timestamp
        self._began_s = self._writer.monotonic()
        self._round = self._writer.add(self._entry)

    async def confirm(self, size_bytes: int, payload: bytes, deleted: bool = False) -> bool:
        """A majority of its primaries has the object. False: the entry does not count, and the caller writes the row."""
        round_, writer = self._round, self._writer
        now_s = writer.monotonic()
        if round_ is None or now_s - self._began_s > LEASE_S or len(payload) > _PAYLOAD_BYTES_MAX:
            return False
        if round_.stored is None:
            if round_.ended is None:
                round_.ended = trio.Event()
            with trio.move_on_after(LEASE_S, shield=True):
                await round_.ended.wait()
        if not round_.stored or writer.failed:
            return False
        self._round = None
        writer.active_s = now_s
        writer.confirmed.append(tuple.__new__(Row, (*self._entry, 0, deleted, 1, size_bytes, payload)))
        return True

    def close(self) -> None:
        """Drop the entry unless it was confirmed."""
        if self._round is not None:
            self._round = None
            self._writer.drop(self._entry)


class _Round:
    """One version of the pending row on its way to the devices."""

    stored: bool | None = None
    ended: trio.Event | None = None


class _Writer:
    def __init__(
        self,
        cluster: Cluster,
        reader: PendingReader,
        list_later: Callable[[bytes], None],
        settings: CachedSettings,
        first: ObjectName,
        timestamp: int,
    ) -> None:
        self._cluster = cluster
        self._settings = partial(settings, first.account, first.container)
        self._reader = reader
        self._list_later = list_later
        self._key = container_key(first.account, first.container)
        self._placement = cluster.place(self._key)
        self._ring_changes = cluster.changes
        # No other process has written this object with this timestamp.
        self._name = PENDING_PREFIX + timestamp.to_bytes(8, "big") + cluster.place(first.key).hash[:8]
        self._timestamp = self._version = self._entry_bytes = 0
        self._entries: dict[PendingEntry, None] = {}
        self._next: _Round | None = None
        self._running = self._deletions = False
        self.finished: trio.Event | None = None
        """Set when the latest burst has nothing left to send."""
        self.monotonic = cluster.monotonic
        self.confirmed: list[Row] = []
        """Rows that leave with the next operation."""
        self.active_s = 0.0
        self.failed = False

    def is_usable(self) -> bool:
        if self._next is not None:
            return True
        if self.failed or self.monotonic() - self.active_s > BURST_GAP_S:
            return False
        for replica in self._placement.primaries:
            if not replica.client.connected or replica.client.version < _PROTOCOL:
                self._follow_rings()
                return False
        return True

    def takes_deletions(self) -> bool:
        self._deletions = self._deletions or has_format_4(self._cluster)
        # On a full device, each pending row that is refused would leave a tombstone in the reserve.
        return self._deletions and all(map(_TAKES_WRITES, self._placement.primaries))

    def add(self, entry: PendingEntry) -> _Round | None:
        """Send the entry at the end of this turn. None if there is no room for it."""
        entry_bytes = self._entry_bytes + len(entry[0]) + _ENTRY_BYTES
        if len(self._entries) >= ENTRIES_MAX or entry_bytes > ROW_PAYLOAD_BYTES_MAX or entry in self._entries:
            return None
        self._entries[entry], self._entry_bytes = None, entry_bytes
        if entry[1] > self._timestamp:
            self._timestamp = entry[1]
        if self._next is None:
            self._next = _Round()
            self._cluster.call_later(self._send, first=True)
            if not self._running:
                self._running = True
                self.finished = trio.Event()
                self._cluster.start_soon(self._finish_burst, self.finished)
        return self._next

    def drop(self, entry: PendingEntry) -> None:
        del self._entries[entry]
        self._entry_bytes -= len(entry[0]) + _ENTRY_BYTES

    def _follow_rings(self) -> None:
        if self._ring_changes != self._cluster.changes:
            self._placement = self._cluster.place(self._key)
            self._ring_changes = self._cluster.changes

    def _may_hide_versions(self, rows: list[Row]) -> bool:
        """Whether one of these rows is a deletion's, and versioning may have begun."""
        if not self._deletions:
            return False
        settings = self._settings()
        return (settings is None or bool(settings.versioning)) and any(row.deleted for row in rows)

    def _send(self) -> None:
        """Send the confirmed rows, and the pending row if it has new entries."""
        round_, self._next = self._next, None
        confirmed, self.confirmed = self.confirmed, []
        if self._may_hide_versions(confirmed):
            self.failed = True  # their entries stay, and a reader asks the objects
            confirmed = [row for row in confirmed if not row.deleted]
            if round_ is None and not confirmed:
                return
        rows = tuple(confirmed)
        if round_ is not None:
            self._version += 1
            rows += (pending_row(self._name, self._timestamp, self._version, self._entries),)

        def ended(result: WriteResult) -> None:
            too_late = self._may_hide_versions(confirmed)  # the rows may have been under way for long
            self.failed |= result.degraded or too_late
            for row in confirmed:
                if result.degraded or (too_late and row.deleted):
                    self._list_later(self._key + b"/" + row.name)  # only in memory, so the entry stays
                else:
                    self.drop(row[:2])
            if round_ is not None:
                round_.stored = not result.degraded
                if round_.ended is not None:
                    round_.ended.set()

        self._follow_rings()
        operation = PutRows(CONTAINER, self._placement.hash, rows)
        start_write(self._cluster, self._placement, operation, ROW_SUCCESS if round_ is None else _STORED, ended)

    async def _finish_burst(self, finished: trio.Event) -> None:
        """Send the rows that no later write takes along, and delete the pending row once it has no entries."""
        while True:
            version = self._version
            await trio.sleep(BURST_GAP_S)
            if self._next is not None or self._version != version:
                continue
            if self.confirmed:
                self._send()
            elif self.failed or not self._entries:
                break
        self._running = False
        if self._entries:
            self._reader.clear_later(self._key)
        else:
            self._follow_rings()
            removal = removal_of(self._placement.hash, pending_row(self._name, self._timestamp, self._version, ()))
            await write(self._cluster, self._placement, removal, ROW_SUCCESS, use_handoffs=False)
        finished.set()

"""Finds out what a container's pending entries stand for, and clears the pending rows that their writers have left.

An entry is *resolved* by a row of its name that is at least as new, or else by asking the object's replicas. Reading needs
no write, so listings stay complete on full disks.

Invariants:
- An entry is ignored only if a majority of the object's primaries lacks its write, so that it was not acknowledged, or
  if it has become a null version that was deleted, and another version is left.
- A pending row is deleted only in the version that was read, and after a majority has the rows of its entries.
- If the container has versions once those rows are written, each name's current version is listed before that deletion.
- An entry without an object is dropped only if the object was still missing after its writer's lease had ended.
- A row is written only for an object that a majority has.
- A degraded read deletes nothing.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

import trio

from proxy.concurrency import for_each
from proxy.store.bucket_settings.settings import versioning_of
from proxy.store.entry import CorruptEntry, decode_text, object_info, payload_of
from proxy.store.listings.listing import rows_in, version_of
from proxy.store.listings.pending.entries import (
    LEASE_S,
    PendingEntry,
    corrected_totals,
    entries_of,
    has_pending,
    removal_of,
)
from proxy.store.model import InsufficientStorage, NoSuchContainer, StoreError, Unavailable
from proxy.store.names import CONTAINER, ObjectName, split_object_key
from proxy.store.replicas.cluster import Cluster, Placement
from proxy.store.replicas.newest_version import find_newest
from proxy.store.replicas.quorum import ROW_SUCCESS, read, write, write_together
from storage_node.wire.operations import (
    NAMED_ROWS_MAX,
    PENDING_PREFIX,
    Catalog,
    Found,
    FoundRows,
    GetObject,
    GetRows,
    ListRows,
    ObjectEntry,
    PutRow,
    Row,
)

LEASE_WAIT_S: Final = 1.5 * LEASE_S
"""Longer than the lease: the writer's monotonic clock may run slower than the reader's."""
_WIDTH: Final = 32


@dataclass(slots=True)
class Resolved:
    """What pending entries stand for."""

    rows: dict[bytes, Row] = field(default_factory=dict)
    """The newest row of each name, tombstones included."""
    catalogs: list[Catalog] = field(default_factory=list)
    """The container as each replica has it, with these rows in its totals."""
    doubtful: set[bytes] = field(default_factory=set)
    """Names whose write no majority is known to have or to lack. They are listed, but get no row yet."""
    degraded: bool = False


class PendingReader:
    """A reader for the containers of one cluster, by their keys. The async methods can raise Unavailable."""

    show_current: Callable[[ObjectName], Awaitable[bool]]
    """See current_rows.py, which imports this module. The store sets it."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._clearing: dict[bytes, bool] = {}
        """The containers that are being cleared, and whether another pass is wanted."""

    async def resolve(self, key: bytes, only: bytes | None = None) -> Resolved:
        """Resolve all entries, or those of one name. Read the container's rows afterwards: entries turn into rows."""
        pending, degraded = await self._pending_rows(key)
        entries = [entry for row in pending for entry in entries_of(row) if only in (None, entry[0])]
        if only is not None:
            entries.append((only, 0))  # reads its row even if its entry has just been removed
        resolved = await self._resolve(key, entries)
        resolved.degraded |= degraded
        self.clear_later(key)
        return resolved

    def clear_later(self, key: bytes) -> None:
        """`clear_abandoned` in the background. If that fails, the next reader starts it again."""

        async def clear() -> None:
            while self._clearing[key]:
                self._clearing[key] = False
                with suppress(StoreError):
                    await self.clear_abandoned(key)
            del self._clearing[key]

        if key not in self._clearing:
            self._cluster.start_soon(clear)
        self._clearing[key] = True

    def notice(self, key: bytes, catalogs: Iterable[Catalog]) -> None:
        """`clear_later` if one of these replicas has a pending row. An account's totals count rows only."""
        if has_pending(key, catalogs):
            self.clear_later(key)

    async def clear_abandoned(self, key: bytes) -> None:
        """Wait for a lease, and clear the pending rows that have not changed meanwhile."""
        before, _ = await self._pending_rows(key, everyone=True)
        if before:
            await trio.sleep(LEASE_WAIT_S)
            after, _ = await self._pending_rows(key, everyone=True)
            await self._clear(key, [row for row in after if row in before], lease_ended=True)

    async def clear_finished(self, key: bytes) -> None:
        """Clear the pending rows whose objects have all arrived."""
        pending, _ = await self._pending_rows(key, everyone=True)
        await self._clear(key, pending, lease_ended=False)

    async def _clear(self, key: bytes, pending: Iterable[Row], *, lease_ended: bool) -> None:
        for one in pending:
            entries = entries_of(one)
            resolved = await self._resolve(key, entries)
            if resolved.degraded or resolved.doubtful or (_unlisted(entries, resolved) and not lease_ended):
                continue
            placement = self._cluster.place(key)
            written = await self._write_rows(placement, resolved.rows.values())
            if written and await self._list_current_versions(key, entries, resolved):
                await write(self._cluster, placement, removal_of(placement.hash, one), ROW_SUCCESS, use_handoffs=False)

    async def _list_current_versions(self, key: bytes, entries: Iterable[PendingEntry], resolved: Resolved) -> bool:
        """Write rows that beat those of these entries, if versioning has begun. False: the entries must stay.

        A deletion's row may hide a version with an earlier timestamp. Without it, a late row may list the deleted object.
        """
        placement = self._cluster.place(key)
        pages, degraded = await self._ask(placement, GetRows(CONTAINER, placement.hash, key, ()))
        if degraded or not _has_versions(pages):
            return not degraded
        for name, timestamp in dict(sorted(entries)).items():
            target = ObjectName(*split_object_key(key + b"/" + name))
            self._cluster.observe(target.key, timestamp)  # the entry's own row may still be under way
            try:
                done = await self.show_current(target)
            except NoSuchContainer:
                break
            except InsufficientStorage:
                done = name not in resolved.rows  # no row hides anything, and an empty container must stay deletable
            except CorruptEntry:
                done = False
            if not done:
                return False
        return True

    async def _write_rows(self, placement: Placement, rows: Iterable[Row]) -> bool:
        """Whether a majority of the primaries has them all."""
        writes = [(placement, PutRow(CONTAINER, placement.hash, *row)) for row in rows]
        return not any(result.degraded for result in await write_together(self._cluster, writes, ROW_SUCCESS))

    async def _pending_rows(self, key: bytes, *, everyone: bool = False) -> tuple[Collection[Row], bool]:
        """Every version that a replica has, and whether too few answered."""
        placement = self._cluster.place(key)
        rows: dict[Row, None] = {}
        start, degraded = PENDING_PREFIX, False
        while start:
            question = ListRows(CONTAINER, placement.hash, key, start, prefix=PENDING_PREFIX)
            pages, too_few = await self._ask(placement, question, everyone=everyone)
            degraded |= too_few
            rows.update((row, None) for row in rows_in(pages) if not row.object_count)
            start = min((rows_in([page])[-1].name + b"\x00" for page in pages if page.truncated), default=b"")
        return rows, degraded

    async def _ask(
        self, placement: Placement, question: ListRows | GetRows, *, everyone: bool = False
    ) -> tuple[list[FoundRows], bool]:
        answers, degraded = await read(self._cluster, placement, lambda _: question, everyone=everyone)
        return [answer for _, answer in answers if isinstance(answer, FoundRows)], degraded

    async def _resolve(self, key: bytes, entries: Sequence[PendingEntry]) -> Resolved:
        placement = self._cluster.place(key)
        names = tuple(dict(entries))
        resolved = Resolved()
        # Backwards, so that `question` and `pages` end up as those of the first batch, which the totals use.
        for start in reversed(range(0, len(names) or 1, NAMED_ROWS_MAX)):
            question = GetRows(CONTAINER, placement.hash, key, names[start : start + NAMED_ROWS_MAX])
            pages, degraded = await self._ask(placement, question)
            resolved.degraded |= degraded or any(page.truncated for page in pages)
            rows = sorted(rows_in(pages), key=version_of)
            resolved.rows.update((row.name, row) for row in rows)

        async def ask_object(entry: PendingEntry) -> None:
            name, timestamp = entry
            try:
                found, on_majority, degraded = await self._written_since(key + b"/" + name, timestamp)
                # With versions a tombstone stands for the null version only.
                if found is not None and found.deleted and _has_versions(pages):
                    row = await self._row_without_versions(key, resolved.rows.get(name))
                else:
                    row = found and _row_of(name, found)
                if row is not None:
                    resolved.rows[name] = row
                    if not on_majority:
                        resolved.doubtful.add(name)
            except (Unavailable, CorruptEntry):
                degraded = True
            resolved.degraded |= degraded

        if earliest := dict(sorted(_unlisted(entries, resolved), reverse=True)):
            await for_each(earliest.items(), ask_object, 1 if self._cluster.all_local else min(_WIDTH, len(earliest)))
        # Totals need rows and catalog from one snapshot. Rows that one question can't hold are written instead.
        surplus = [
            resolved.rows[name]
            for name in names[NAMED_ROWS_MAX:]
            if name in resolved.rows and name not in resolved.doubtful
        ]
        if surplus and not resolved.degraded and await self._write_rows(placement, surplus):
            pages, resolved.degraded = await self._ask(placement, question)
        counted = {name: resolved.rows[name] for name in question.names if name in resolved.rows}
        resolved.catalogs = [
            corrected_totals(page.catalog, [row for row in rows_in([page]) if row.name in counted], counted)
            for page in pages
            if page.catalog
        ]
        return resolved

    async def _row_without_versions(self, key: bytes, listed: Row | None) -> Row | None:
        """What removes a row whose object has no version left. It beats no later row. Raises Unavailable."""
        if listed is None or listed.deleted:
            return None
        target = ObjectName(*split_object_key(key + b"/" + listed.name))
        newest = await find_newest(self._cluster, target, data=False)
        if newest.degraded:
            raise Unavailable("too few devices that should have this object's versions answer; retry")
        return None if newest.live else Row(listed.name, listed.timestamp, listed.sub_timestamp + 1, True, 1, 0, b"")

    async def _written_since(self, key: bytes, timestamp: int) -> tuple[ObjectEntry | None, bool, bool]:
        """Find the object's newest write from `timestamp` on that may have been acknowledged.

        Returns that write or None, whether a majority has it, and whether too few replicas answered.
        """
        placement = self._cluster.place(key)
        question = GetObject(placement.hash, key, False)
        filling = [replica for replica in placement.primaries if not replica.filled]
        for everyone in (False, True):
            answers, degraded = await read(self._cluster, placement, lambda _: question, everyone=everyone)
            held = {replica: answer.entry for replica, answer in answers if isinstance(answer, Found)}
            if len(set(held.values())) == 1:
                break
        filling += [replica for replica in held if not replica.filled]
        for entry in sorted((one for one in held.values() if one and one.timestamp >= timestamp), reverse=True):
            lacking = [replica for replica, one in held.items() if one is None or one.timestamp < entry.timestamp]
            if not placement.informed(lacking, filling):
                return entry, placement.suffices(one for one in held if one not in lacking), degraded
        return None, False, degraded


def _unlisted(entries: Iterable[PendingEntry], resolved: Resolved) -> list[PendingEntry]:
    rows = resolved.rows
    return [
        (name, timestamp) for name, timestamp in entries if timestamp > (rows[name].timestamp if name in rows else 0)
    ]


def _has_versions(pages: Iterable[FoundRows]) -> bool:
    items = (item for page in pages if page.catalog for item in page.catalog.meta.items())
    return bool(versioning_of({decode_text(name): decode_text(value) for name, (value, _) in items if value}))


def _row_of(name: bytes, entry: ObjectEntry) -> Row:
    if entry.deleted or (info := object_info(entry)).delete_marker:
        return Row(name, entry.timestamp, 0, True, 1, 0, b"")
    return Row(name, entry.timestamp, info.changed_timestamp, False, 1, info.size_bytes, payload_of(info))

"""Pending entries: how a container stores them, and what they change in its listing and totals. Pure.

A pending entry says that an object may have been written whose row is still to come. Each writing process keeps all its
entries for a container in one *pending row*. That row has a reserved name and counts no object. Devices hide it from
listings, and otherwise treat it like any row: it is replicated, and its container is not empty.

    name            PENDING_PREFIX, then 16 bytes that identify the writer
    timestamp       the latest of any entry that the row ever had
    sub_timestamp   counts the writer's versions in even numbers; a tombstone has the next odd one
    payload         msgpack: an array of [object name, timestamp]
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final, TypeAlias

import msgpack

from proxy.store.listings.listing import bounds_of, name_of, rolled_up, version_of
from proxy.store.model import ListQuery
from proxy.store.names import CONTAINER
from storage_node.wire.operations import Catalog, CommonPrefix, PutRow, Row

PendingEntry: TypeAlias = tuple[bytes, int]
"""An object's name and timestamp."""
LEASE_S: Final = 2.0
"""A write that takes longer must not rely on its entry, and writes its row before it is acknowledged."""

_pack = msgpack.Packer().pack


def pending_row(name: bytes, timestamp: int, version: int, entries: Iterable[PendingEntry]) -> Row:
    return Row(name, timestamp, 2 * version, False, 0, 0, _pack(tuple(entries)))


def entries_of(row: Row) -> Sequence[PendingEntry]:
    entries: Sequence[PendingEntry] = msgpack.unpackb(row.payload, use_list=False)
    return entries


def removal_of(container_hash: bytes, row: Row) -> PutRow:
    """Deletes this version of a pending row and earlier ones. Deleted containers accept it too."""
    return PutRow(CONTAINER, container_hash, row.name, row.timestamp, row.sub_timestamp + 1, True, 0, 0, b"", True)


def has_pending(key: bytes, catalogs: Iterable[Catalog]) -> bool:
    """Whether a replica of the container with this key has a pending row. Internal containers never do."""
    return any(one.row_count > one.object_count for one in catalogs) and b"/\x00" not in key


def covers(query: ListQuery, name: bytes) -> bool:
    """Whether the name lies within the query's prefix and markers."""
    bounds = bounds_of(query)
    return name.startswith(query.prefix) and bounds.start <= name and (bounds.end is None or name < bounds.end)


def corrected_totals(catalog: Catalog, stored: Collection[Row], rows: Mapping[bytes, Row]) -> Catalog:
    """One replica's catalog as if it had `rows`. `stored` are its own rows of these names, from the same snapshot."""
    added = [row.size_bytes for row in rows.values() if not row.deleted]
    replaced = [row.size_bytes for row in stored if not row.deleted]
    count = catalog.object_count + len(added) - len(replaced)
    size_bytes = catalog.size_bytes + sum(added) - sum(replaced)
    return catalog._replace(row_count=count, object_count=count, size_bytes=size_bytes)


def corrected_page(
    page: Sequence[Row | CommonPrefix], truncated: bool, rows: Iterable[Row], query: ListQuery
) -> Sequence[Row | CommonPrefix]:
    """A page as if the container had `rows`. It covers the same range of names, so its length may change."""
    rows = [row for row in rows if covers(query, row.name)]
    if truncated and page:
        last = name_of(page[-1])
        rows = [row for row in rows if (row.name >= last if query.reverse else row.name <= last)]
    if not rows:
        return page
    items = {name_of(item): item for item in page}
    for row in rows:
        prefix, listed = rolled_up(row.name, query.prefix, query.delimiter), items.get(row.name)
        if prefix is not None:
            if not row.deleted:
                items[prefix] = CommonPrefix(prefix)
        elif not isinstance(listed, Row) or version_of(row) > version_of(listed):
            items[row.name] = row
    ordered = (items[name] for name in sorted(items, reverse=query.reverse))
    return [item for item in ordered if not (isinstance(item, Row) and item.deleted)]

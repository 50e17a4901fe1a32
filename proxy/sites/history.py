"""Reads what the source and a link's ledger know of one key.

Listings and changes only name versions; each is then read from its own devices. A key can have thousands of versions, so
after a change only the newer ones are read, down to the first older one that was copied.

Invariant: everything is read from a majority, or Unavailable is raised.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final

from proxy.sites.plan import History
from proxy.store.listings.row_table import RowTable
from proxy.store.model import DeleteMarker, ListQuery, NoSuchObject, Unavailable
from proxy.store.names import ObjectName
from proxy.store.replicas.newest import find_version
from proxy.store.replicas.quorum import read
from proxy.store.sites.changes import Change, ChangeKind
from proxy.store.sites.ledger import Ledger, copy_in
from proxy.store.store import ObjectStore
from proxy.store.version_names import split_row, version_name, versions_container
from storage_node.timestamp import microseconds
from storage_node.wire.operations import Found, GetObject, Row

_PAGE_MAX: Final = 1000
HANDOFF_WAIT_US: Final = 86_400 * 1_000_000
"""After that a change is left to the comparison: its handoffs may be lost, or its tombstone reclaimed."""


async def read_history(
    store: ObjectStore, ledger: Ledger, target: ObjectName, changes: Sequence[Change] = (), *, whole: bool = False
) -> History:
    """All versions and copies; with `changes`, those that they can affect, unless `whole`."""
    floor = 0 if whole else min((change.written for change in changes), default=0)
    copies = map(copy_in, await _rows_down_to(ledger.copies, target.name, floor))
    history = History(copies={copy.version: copy for copy in copies})
    history.markers = {change.written for change in changes if change.delete_marker}
    versions = {0, *history.copies, *(change.version for change in changes)}
    if await store.containers.versioning(target):
        anchor = min((version for version in history.copies if 0 < version < floor), default=0)
        listing = RowTable(store.containers, versions_container(target.container), target.account)
        listed = (split_row(row.name)[1] for row in await _rows_down_to(listing, target.name, anchor))
        versions.update(version for version in listed if version >= anchor)
    for change in changes:
        if change.kind == ChangeKind.DELETED:
            history.deleted[change.version] = max(change.written, history.deleted.get(change.version, 0))
    await _look_up(store, target, versions, history)
    return history


async def read_changed(store: ObjectStore, ledger: Ledger, target: ObjectName, changes: Sequence[Change]) -> History:
    """Read only the versions that were created or updated, for a target that sorts them into their places itself."""
    history = History()
    for version in sorted({change.version for change in changes if change.kind == ChangeKind.UPDATED}):
        if (copy := await ledger.copy_of(target.name, version)) is not None:
            history.copies[version] = copy
    await _look_up(store, target, {change.version for change in changes}, history)
    history.deleted.clear()  # each deletion has a change of its own, for which more is read
    return history


async def is_on_primaries(store: ObjectStore, target: ObjectName, change: Change) -> bool:
    """Whether every read from a majority sees this change, or a later one."""
    state = change.on_handoffs
    if state is None or microseconds(max(state)) + HANDOFF_WAIT_US < store.now_us():
        return True
    key = (version_name(target, change.version) if change.version else target).key
    placement = store.cluster.place(key)
    answers, _ = await read(store.cluster, placement, lambda _: GetObject(placement.hash, key, False), everyone=True)
    return placement.suffices(
        replica for replica, found in answers if isinstance(found, Found) and found.entry and found.entry[:2] >= state
    )


async def _rows_down_to(table: RowTable, key: bytes, floor: int) -> list[Row]:
    """The rows of a key, the null version and then the newest first, up to and including the first below `floor`."""
    rows: list[Row] = []
    more = True
    while more:
        query = ListQuery(key + b"\x00", marker=rows[-1].name if rows else b"", limit=min(4 + 2 * len(rows), _PAGE_MAX))
        page, more = await table.confirmed_page(query)
        for row in page:
            rows.append(row)
            if 0 < split_row(row.name)[1] < floor:
                return rows
    return rows


async def _look_up(store: ObjectStore, target: ObjectName, versions: Iterable[int], history: History) -> None:
    for version in sorted(versions):
        stored = version_name(target, version) if version else target
        found = await find_version(store.cluster, stored.key, data=False)
        if found.degraded:
            raise Unavailable("too few devices that should have this object answer; retry")
        if found.live:
            with suppress(NoSuchObject):  # an earlier container of the name has left it
                try:
                    info = await store.reads.describe_version(target, found, by_id=True, raw_manifest=True)
                except DeleteMarker as marker:
                    info = marker.info
                if info.consistency.degraded:
                    raise Unavailable("too few devices that should know this container answer; retry")
                history.versions[version] = info
        elif found.entry is not None and version in history.copies:
            copy = history.copies[version]
            if version or found.entry.timestamp > copy.written:
                history.deleted[version] = max(copy.written, history.deleted.get(version, 0))

"""The row that lists an object whose container keeps versions: what it says is what the newest version says.

Problem: a write lists itself under its id's timestamp, newest wins, and nothing is lost. But when the newest version is
deleted the one before it is to be listed again, whose timestamp is older than that of the row that stands there.

Idea: such a row gets a timestamp of the present, and says beside it when the version was written. A write that happens at
the same time may be older than this row and find itself overtaken. Whoever overtakes or is overtaken looks again at what is
the newest, until two looks agree. So the last of them to look sees all of the others' versions. If one of them dies
first, the auditor finds the row (version_audit).

Invariant: a row is never made from memory, only from what a majority of the devices says is the newest version.
"""

from __future__ import annotations

from contextlib import suppress

from proxy.store.entry import object_info, payload_of
from proxy.store.listings.containers import Containers
from proxy.store.model import ListQuery, NoSuchContainer, ObjectInfo, Unavailable
from proxy.store.names import CONTAINER, ObjectName, container_key, internal
from proxy.store.replicas.newest import Version
from proxy.store.replicas.newest_version import find_newest, name_of
from proxy.store.replicas.quorum import write_newest
from proxy.store.version_names import is_version, null_row, position, versions_container
from storage_node.wire.operations import PutRow, Row, Status

_READS_MAX = 16


async def show_current(containers: Containers, target: ObjectName, unless_from: int = 0) -> bool:
    """List what is the newest version now, or nothing where that is a delete marker or none is left; whether it is done.

    It is not if too few devices answer, or the object changes all the time. `unless_from`: a newest version at or above that
    position is left to its writer, whose row beats the one that is there. Raises NoSuchContainer, Unavailable.
    """
    cluster = containers.cluster
    placement = cluster.place(container_key(target.account, target.container))
    shown: tuple[bytes, int, int] | None = None
    for _ in range(_READS_MAX):
        newest = await find_newest(cluster, target, data=False)
        entry = newest.entry
        state = _state(newest)
        if newest.degraded:
            return False
        if state == shown or _is_from(newest, unless_from):
            return True
        size_bytes, payload = _row_of(newest)
        if entry is not None:
            cluster.observe(target.key, max(entry.timestamp, entry.meta_timestamp))

        def make(stamp: int, size_bytes: int = size_bytes, payload: bytes = payload) -> PutRow:
            return PutRow(CONTAINER, placement.hash, target.name, stamp, 0, not payload, 1, size_bytes, payload)

        unless_from, result = await write_newest(
            cluster, placement, make, also_final=frozenset((Status.NO_CATALOG,)), key=target.key
        )
        if result.applied < placement.need:
            await containers.head_container(target.account, target.container, totals=False)
            raise Unavailable("too few replicas of this listing have its container; retry")
        if result.degraded:
            return False
        shown = state
    return False


async def listed_row(containers: Containers, target: ObjectName) -> tuple[Row | None, bool]:
    """The object's newest row in its container's listing, and whether the read was degraded. Raises Unavailable."""
    rows, degraded = await containers.rows_of(target)
    return max(rows, key=lambda row: (row.timestamp, row.sub_timestamp), default=None), degraded


async def has_later_row(containers: Containers, target: ObjectName, timestamp: int) -> bool:
    """Whether the object's row in its container's listing is known to be later than `timestamp`."""
    with suppress(Unavailable):
        row, _ = await listed_row(containers, target)
        return row is not None and row.timestamp > timestamp
    return False


async def is_only_listed_as_null(containers: Containers, target: ObjectName) -> bool:
    """Whether the container's own listing is known to show the object, and the listing of versions has no row of it.

    The row of a new version would then take the null version out of both.
    """
    with suppress(Unavailable, NoSuchContainer):
        row, _ = await listed_row(containers, target)
        if row is not None and not row.deleted:
            account, beside, prefix = null_row(target)
            return not (await containers.list_objects(account, beside, ListQuery(prefix, limit=1))).items
    return False


async def version_rows(containers: Containers, target: ObjectName) -> tuple[ObjectName, ...]:
    """The row that lists this version or null version among the versions; none in a container that never kept any.

    A missing listing is created, not skipped. The writer of the container's first version may be about to create it and
    to list the null version as it was before this change. The row of this change is newer and wins, in either order.
    """
    if is_version(target):
        return (target,)
    if internal(target.container):
        return ()
    if await containers.versioning(target):
        await ensure_version_listing(containers, target)
        return (null_row(target),)
    try:  # the cached settings may be older than the listing
        await containers.ensure_container(target.account, versions_container(target.container))
    except NoSuchContainer:
        return ()
    return (null_row(target),)


async def ensure_version_listing(containers: Containers, target: ObjectName) -> None:
    """Create the listing of versions for this object's container, unless it exists. Raises Unavailable."""
    beside = versions_container(target.container)
    try:
        await containers.ensure_container(target.account, beside)
    except NoSuchContainer:
        await containers.create_container(target.account, beside, {})


def version_payload(stored: ObjectName, info: ObjectInfo) -> bytes:
    """What the listing of versions says. A null version is sorted by its row's time, which new metadata must not move."""
    return payload_of(info, 0 if is_version(stored) or not info.changed_timestamp else info.timestamp)


def _is_from(newest: Version, least: int) -> bool:
    return newest.entry is not None and newest.live and 0 < least <= position(name_of(newest), newest.entry.timestamp)


def _state(newest: Version) -> tuple[bytes, int, int]:
    entry = newest.entry
    return (newest.key, entry.timestamp, entry.meta_timestamp) if entry is not None and newest.live else (b"", 0, 0)


def _row_of(newest: Version) -> tuple[int, bytes]:
    """Size and payload of the row; an empty payload where nothing is to be listed."""
    if newest.entry is None or not newest.live:
        return 0, b""
    info = object_info(newest.entry)
    if info.delete_marker:
        return 0, b""
    return info.size_bytes, payload_of(info, info.modified_timestamp)

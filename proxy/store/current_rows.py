"""The row that lists an object whose container keeps versions: what it says is what the newest version says.

Problem: a write lists itself under its own timestamp, newest wins, and nothing is lost. But when the newest version is
deleted the one before it is to be listed again, whose timestamp is older than that of the row that stands there.

Idea: such a row gets a timestamp of the present, and says beside it when the version was written. A write that happens at
the same time may be older than this row and find itself overtaken. Whoever overtakes or is overtaken looks again at what is
the newest, until two looks agree. So the last of them to look sees all of the others' versions.

Invariant: a row is never made from memory, only from what the devices say is the newest version.
"""

from __future__ import annotations

from proxy.store.containers import Containers
from proxy.store.entry import checksum_algorithm, object_info, row_payload
from proxy.store.model import IMPORTED, NoSuchContainer, Unavailable
from proxy.store.names import CONTAINER, ObjectName, container_key, internal
from proxy.store.replicas.newest import Version
from proxy.store.replicas.newest_version import find_newest
from proxy.store.replicas.quorum import write_newest
from proxy.store.version_names import is_version, null_row, versions_container
from storage_node.wire.operations import PutRow, Status

_LOOKS_MAX = 16


async def show_current(containers: Containers, target: ObjectName, deleted_timestamp: int = 0) -> None:
    """List what is the newest version now, or nothing where that is a delete marker or none is left.

    `deleted_timestamp`: only a version of that timestamp was deleted, so nothing changes where a later one is there. Raises
    NoSuchContainer, Unavailable.
    """
    cluster = containers.cluster
    placement = cluster.place(container_key(target.account, target.container))
    shown: tuple[bytes, int, int] | None = None
    for _ in range(_LOOKS_MAX):
        newest = await find_newest(cluster, target, data=False)
        entry = newest.entry
        state = _state(newest)
        if state == shown or _covers(newest, deleted_timestamp):
            return
        size_bytes, payload = _row_of(newest)
        if entry is not None:
            cluster.clock.observe(max(entry.timestamp, entry.meta_timestamp))

        def make(stamp: int, size_bytes: int = size_bytes, payload: bytes = payload) -> PutRow:
            return PutRow(CONTAINER, placement.hash, target.name, stamp, 0, not payload, 1, size_bytes, payload)

        _, result = await write_newest(cluster, placement, make, also_final=frozenset((Status.NO_CATALOG,)))
        if result.applied < placement.need:
            await containers.head_container(target.account, target.container)
            raise Unavailable("too few devices that should have this listing know its container; retry")
        shown, deleted_timestamp = state, 0
    raise Unavailable("the object is being written by others all the time; retry")


async def version_rows(containers: Containers, target: ObjectName) -> tuple[ObjectName, ...]:
    """The row in the listing of versions that is about this version or null version; none without such a listing."""
    if is_version(target):
        return (target,)
    if internal(target.container):
        return ()
    try:
        await containers.ensure_container(target.account, versions_container(target.container))
    except NoSuchContainer:
        return ()
    return (null_row(target),)


def _covers(newest: Version, deleted_timestamp: int) -> bool:
    """Whether the newest version is surely newer than a deleted one. Imported versions are stored in any order."""
    entry = newest.entry
    if entry is None or not newest.live or not 0 < deleted_timestamp < entry.timestamp:
        return False
    return IMPORTED not in object_info(entry).metadata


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
    modified = int(info.metadata.get(IMPORTED, 0)) or max(info.timestamp, info.meta_timestamp)
    return info.size_bytes, row_payload(info.etag, info.content_type, checksum_algorithm(info.metadata), modified)

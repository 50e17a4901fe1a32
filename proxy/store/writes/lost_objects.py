"""Finds a name that a listing shows although its object has no copy left, so that it can be deleted.

Problem: after the loss of all replicas only the row remains. A deletion finds no object, so the name would stay listed and
keep its container from being deleted.

Idea: a deletion that finds nothing looks at the row. If the row is live and the object is still missing afterwards, the
object gets a tombstone just after the row's timestamp. A copy that returns then stays deleted, and any later write wins.

Rejected: a tombstone for every deletion of a missing name. It would cost two syncs, and could remove a concurrent write
while the client is told that there was nothing to delete.

Invariant: a version that may have an object lock is deleted only if every device says that it has no copy.
"""

from __future__ import annotations

from proxy.store.entry import listed_objects
from proxy.store.listings.containers import Containers
from proxy.store.listings.current_rows import listed_row
from proxy.store.model import ObjectInfo
from proxy.store.names import ObjectName
from proxy.store.replicas.newest import find_certainly
from proxy.store.writes.part_owners import find_settled


async def find_lost(containers: Containers, stored: ObjectName, listed_as: ObjectName) -> ObjectInfo | None:
    """What the row `listed_as` says of an object without copies; None for any other object. Raises Unavailable."""
    row, degraded = await listed_row(containers, listed_as)
    if row is None or row.deleted or degraded:
        return None
    if containers.last_settings(stored).object_lock is None:
        found = await find_certainly(containers.cluster, stored.key)
    else:
        found = await find_settled(containers.cluster, stored.key, everywhere=True)
    if found.entry is not None and (found.live or found.entry.timestamp >= row.timestamp):
        return None
    (listed,) = listed_objects((row,))
    return ObjectInfo(row.timestamp, row.timestamp, listed.size_bytes, listed.etag, listed.content_type, {})

"""Covers an expired version with a delete marker that cannot hide a later write.

Problem: a lifecycle rule ends the current version by adding a delete marker. The majority that it asks may not know of a
later write, which handoffs have acknowledged. A marker stamped with the present would hide that write. Where versioning
is suspended, the marker would replace it.

Idea: as with the tombstone of an expired object (proxy.removal.expiry), the marker is stamped one step after the version
that it covers, so every later write wins. Its row in the container's listing is stamped one step after the row that it
removes. The marker still shows the present as its time, because the covered version's noncurrent days count from then.
Imported versions show a time of their own in the same way (`IMPORTED`), so earlier releases read the marker correctly.

Rejected: waiting until every device answers. Rules would stop with each failed disk, and a write could still come between
the last look and the marker.

Invariant: the marker sorts directly above the version that expired, and replaces nothing that was written later.
"""

from __future__ import annotations

from proxy.store.entry import listed_objects, object_info, pack_meta
from proxy.store.events.publisher import expiring
from proxy.store.listings.current_rows import listed_row, version_payload
from proxy.store.model import IMPORTED, MARKER_TYPE, Conditions, Metadata, Unavailable
from proxy.store.names import ObjectName
from proxy.store.replicas.newest import Version, find_certainly
from proxy.store.replicas.newest_version import name_of
from proxy.store.replicas.quorum import Confirm
from proxy.store.sites.changes import ChangeKind
from proxy.store.store import ObjectStore
from proxy.store.version_names import is_version, null_row, position, version_id, version_name
from storage_node.wire.operations import ObjectEntry, PutObject


async def cover_version(
    store: ObjectStore, target: ObjectName, expired: Version, confirm: Confirm, labels: Metadata | None = None
) -> None:
    """Put a delete marker directly above `expired`, the current version of `target`.

    `confirm` runs while the object is locked, and raises to keep it. Raises PreconditionFailed if the object has changed,
    and other StoreErrors. `labels` go into the marker's metadata.
    """
    entry = expired.entry
    assert entry is not None
    stored, timestamp = await _place(store, target, max(entry.timestamp, position(name_of(expired), entry.timestamp)))
    row, degraded = await listed_row(store.containers, target)
    if degraded:
        raise Unavailable("too few devices that should have this listing answer; retry")
    home = store.container_timestamp(stored.account, stored.container)
    noted = await store.leftover_segments.before_put(stored)
    hold = await store.hold(stored, Conditions(if_state=(entry.timestamp, entry.meta_timestamp)))
    try:
        await confirm()
    except BaseException:
        await hold.release()
        raise
    meta = pack_meta("", MARKER_TYPE, 0, {**(labels or {}), IMPORTED: str(hold.timestamp)}, home)
    placement = store.cluster.place(stored.key)
    result = await hold.commit(PutObject(placement.hash, stored.key, timestamp, meta, b"", False, hold.timestamp))
    marker = object_info(ObjectEntry(timestamp, timestamp, False, 0, meta), version_id=version_id(stored))
    payload = version_payload(stored, marker)
    await store.late_rows.write(stored if is_version(stored) else null_row(target), timestamp, 0, 0, payload)
    if row is None or row.deleted:
        await store.late_rows.write(target, timestamp, 0, 0, b"", deleted=True)
    elif listed_objects((row,))[0].timestamp <= max(entry.meta_timestamp, object_info(entry).modified_timestamp):
        await store.late_rows.write(target, max(timestamp, row.timestamp + 1), 0, 0, b"", deleted=True)
    await store.leftover_segments.after(stored.key, noted, result)
    await store.changes.add(target, marker, ChangeKind.CREATED)
    with expiring():
        await store.events.removed(target, hold.timestamp, version_id(stored), marker=True)


async def _place(store: ObjectStore, target: ObjectName, covered: int) -> tuple[ObjectName, int]:
    """The marker's name, and the first timestamp after `covered` that is free under that name.

    A client may have deleted an earlier marker to get the object back. Its tombstone would beat a marker of the same name.
    """
    timestamp = covered + 1
    if not is_version(await store.versions.place(target)):
        null = (await find_certainly(store.cluster, target.key)).entry
        if null is None or null.timestamp < timestamp:
            return target, timestamp
    while (await find_certainly(store.cluster, version_name(target, timestamp).key)).entry is not None:
        timestamp += 1
    return version_name(target, timestamp), timestamp

"""Finishes a write that only a minority of its replicas holds, so that a decision can rely on it.

Problem: an entry on one device may be a write that failed. A request or daemon that acts on it is wrong once that disk is
lost: it has refused a client, or removed a row, for something that never happened.

Idea: copy the entry to the other primaries first, with its own timestamps, as the replicator would. A failed write may
appear later, so that is always allowed. While replicas agree, nothing is written.

Invariants: a filling device is no source, because it may be a restored copy; a conflict with an object lock is left to the
replicator (replicator.copying.lock_conflicts).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from proxy.store.model import Unavailable
from proxy.store.replicas.cluster import Cluster, Placement, Replica
from proxy.store.replicas.quorum import WriteResult, shortage, write
from proxy.store.replicas.upload import Upload
from storage_node.device.writes.retention import refuses_copy, tombstone_copy
from storage_node.fragments import same_data
from storage_node.wire.client import BulkFailed, BulkRead, PutBlobHeader
from storage_node.wire.operations import SMALL_BYTES_MAX, ObjectEntry, PutObject, Status, UpdateObject, WriteOperation

_TAKEN: Final = frozenset((Status.APPLIED, Status.MISSING, Status.NEWER))
"""A lock or a later write looks like a copy that is there already. The caller's next read tells them apart."""


class NotReplicated(Unavailable):
    """The newest write or deletion of the object with this key has too few copies to rely on. Try again later."""

    def __init__(self, key: bytes) -> None:
        super().__init__("the object's latest change is not replicated yet; retry")
        self.key = key


def version_of(entry: ObjectEntry) -> tuple[int, bool, int]:
    """What decides which of two entries is the newer."""
    return entry.timestamp, entry.deleted, entry.meta_timestamp


def is_decided(placement: Placement, held: Mapping[Replica, ObjectEntry]) -> bool:
    """Whether a majority of the primaries holds the newest of these entries, or none of them is an object."""
    entries = set(held.values())
    if len(entries) == 1:
        return entries.pop().deleted or placement.suffices(held)
    if all(entry.deleted for entry in entries):
        return True
    newest = max(map(version_of, held.values()))
    return placement.suffices(replica for replica, entry in held.items() if version_of(entry) == newest)


async def write_back(cluster: Cluster, placement: Placement, key: bytes, held: Mapping[Replica, ObjectEntry]) -> None:
    """Try to give the primaries the newest of these entries. The caller reads again to see whether that has worked.

    Raises InsufficientStorage if full devices refuse it.
    """
    newest = max(held.values(), key=version_of)
    source = next((replica for replica, entry in held.items() if entry == newest and replica.filled), None)
    if source is None or any(refuses_copy(entry, newest, cluster.time.now_us()) for entry in held.values()):
        return
    hash_, (timestamp, meta_timestamp, deleted, size_bytes, meta, manifest) = placement.hash, newest

    def check_room(result: WriteResult) -> None:
        if Status.FULL in result.statuses and result.applied_primaries < placement.need:
            raise shortage((Status.FULL,), "", result.applied_primaries, placement.need)

    async def send(operation: WriteOperation) -> None:
        check_room(await write(cluster, placement, operation, _TAKEN, use_handoffs=False))

    if deleted:
        await send(tombstone_copy(hash_, key, newest))
        return
    if meta_timestamp > timestamp:
        await send(UpdateObject(hash_, key, timestamp, meta_timestamp, meta))
    if placement.suffices(replica for replica, entry in held.items() if same_data(entry, newest)):
        return
    reading = await source.client.open_read(hash_, key, timestamp)
    if not isinstance(reading, BulkRead):
        return
    body, upload = _Body(reading), Upload(cluster, placement)
    try:
        if not same_data(reading.entry, newest):
            return
        if size_bytes <= SMALL_BYTES_MAX:
            data = b""
            while piece := await body.read():
                data += piece
            await send(PutObject(hash_, key, timestamp, meta, data, manifest, None, meta_timestamp))
        else:
            await upload.open()
            await upload.send_stored(body)
            check_room(await upload.commit(PutBlobHeader(hash_, key, timestamp, meta, manifest, None, meta_timestamp)))
    except (BulkFailed, Unavailable):
        return
    finally:
        await reading.aclose()
        await upload.abort()


class _Body:
    """A replica's bytes as the body of an upload. Reading raises BulkFailed."""

    def __init__(self, reading: BulkRead) -> None:
        self._reading = reading
        self.length: int | None = reading.entry.size_bytes

    async def read(self) -> bytes:
        return bytes(await self._reading.read())

"""Converts the objects in the conversion queue, and finds those that are missing from it.

The sweep reads the index of this machine's devices. It looks at an object only on its first primary, so one node does that.

Invariant: a row is removed only after a majority has shown that its object needs nothing, or is gone.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from typing import Final

from proxy.concurrency import for_each
from proxy.conversion.progress import BucketConversions
from proxy.conversion.tally import Tally, confirm_policy
from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.bucket_settings.wanted_storage import missing_storage
from proxy.store.entry import CorruptEntry, object_info
from proxy.store.model import NoSuchContainer, ObjectInfo, StoreError, Unavailable
from proxy.store.names import ObjectName, split_object_key
from proxy.store.replicas.newest import find_version
from proxy.store.store import ObjectStore
from proxy.store.writes.transitions import Converted, TakeBytes
from storage_node.fragments import body_id_of
from storage_node.wire.operations import (
    SMALL_BYTES_MAX,
    FoundEntries,
    ListedEntry,
    ListEntries,
    ObjectEntry,
    Row,
    Space,
    Status,
)

PAGE: Final = 16
WIDTH: Final = 2
"""Objects of one shard that are converted at once."""
SWEEP_PAGE: Final = 500


class WaitingObjects:
    """The queue, as one node works on it."""

    def __init__(self, store: ObjectStore) -> None:
        self._store = store
        self._queue = store.conversion_queue
        self._markers: dict[int, bytes] = {}
        """Where each shard's last turn stopped. Objects that always fail can't keep later ones waiting."""

    async def convert_shard(self, shard: int, take: TakeBytes, tally: Tally) -> None:
        """Go through a shard, until its end or until a whole page fails. Raises Unavailable."""
        table = self._queue.shards[shard]

        async def settle(row: Row) -> None:
            await take(0)
            with tally.attempt():
                tally.add(await self._convert(ObjectName(*split_object_key(row.name)), take))
                await table.remove(row)

        while rows := await table.page(PAGE, self._markers.pop(shard, b"")):
            failed = tally.failed
            await for_each(rows, settle, WIDTH)
            if len(rows) < PAGE:
                return
            self._markers[shard] = rows[-1].name
            if tally.failed - failed == PAGE:
                return

    async def _convert(self, stored: ObjectName, take: TakeBytes) -> Converted:
        found = await find_version(self._store.cluster, stored.key, data=False, newest=True)
        if found.degraded:
            raise Unavailable("too few devices that should have this object answer; retry")
        if found.entry is None or found.entry.deleted:
            return Converted()
        info = object_info(found.entry)
        try:
            bucket = await self._queue.bucket_of(stored)
        except NoSuchContainer:
            return Converted()
        storage = missing_storage(info, bucket, manifest=found.entry.manifest)
        if storage is None:
            return Converted()

        def is_unchanged(now: ObjectInfo) -> bool:
            return now.timestamp == info.timestamp and replace(now.storage, body=None) == replace(
                info.storage, body=None
            )

        async def confirm() -> None:
            if bucket is not None:
                await confirm_policy(self._store, bucket)

        return await self._store.convert_version(stored, storage, applies=is_unchanged, confirm=confirm, take=take)

    async def sweep(self, conversions: BucketConversions, take_entries: Callable[[float], Awaitable[None]]) -> int:
        """Queue what this machine's devices hold in the wrong place; how many objects could not be judged or queued."""
        failed = 0
        for replica in list(self._store.cluster.replicas.values()):
            start = b""
            while (reader := replica.reader) is not None:
                page = reader.read(ListEntries(Space.OBJECT, start, None, SWEEP_PAGE))
                if not isinstance(page, FoundEntries) or page.status != Status.FOUND:
                    failed += 1
                    break
                await take_entries(len(page.entries))
                for listed in filter(_may_be_large, page.entries[:-1] if page.truncated else page.entries):
                    try:
                        if self._store.cluster.place(listed.key).primaries[0] is replica:
                            await self._queue_if_missing(listed, conversions)
                    except StoreError:
                        failed += 1
                if not page.truncated:
                    break
                start = page.entries[-1].hash
        return failed

    async def _queue_if_missing(self, listed: ListedEntry, conversions: BucketConversions) -> None:
        assert isinstance(listed.entry, ObjectEntry)
        with suppress(NoSuchContainer, CorruptEntry):
            info, manifest = object_info(listed.entry), listed.entry.manifest
            bucket: ContainerSettings | None = await self._queue.bucket_of(ObjectName(*split_object_key(listed.key)))
            if missing_storage(info, bucket, manifest=manifest) is None:
                return
            if bucket is None or not await conversions.is_under_way(bucket):  # which has its own rate and pause
                await self._queue.add(listed.key)


def _may_be_large(listed: ListedEntry) -> bool:
    entry = listed.entry
    if not isinstance(entry, ObjectEntry) or entry.deleted:
        return False
    return entry.manifest or entry.size_bytes > SMALL_BYTES_MAX or bool(body_id_of(entry.meta))

"""The converter's work on one node (a `replicator.daemons.converter.Conversions`).

A shard of the queue, and a bucket's conversion, belong to the node with their first device that can be reached. So one node
does each object, and another continues when that one is lost.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from proxy.conversion.bucket_pass import BucketPass
from proxy.conversion.progress import BucketConversions
from proxy.conversion.tally import Tally
from proxy.conversion.waiting import WaitingObjects
from proxy.store.entry import CorruptEntry
from proxy.store.listings.expiry_queue import lead_of
from proxy.store.model import StoreError
from proxy.store.names import container_key
from proxy.store.store import ObjectStore
from proxy.store.writes.transitions import TakeBytes
from storage_node.timestamp import microseconds

BUCKETS_MAX: Final = 4
"""That one node converts at once. Later ones wait."""
_SHARD: Final = "queue "


class ConversionWork:
    """Errors of the store become answers here, as the daemon expects."""

    def __init__(self, store: ObjectStore) -> None:
        self._store = store
        self._objects = WaitingObjects(store)
        self._buckets = BucketConversions(store)

    async def queued(self) -> Mapping[str, tuple[int, int]] | None:
        """See Conversions."""
        found = {}
        try:
            for shard, table in enumerate(self._store.conversion_queue.shards):
                if table.is_led_here() and (first := await table.page(1)):
                    found[f"{_SHARD}{shard}"] = max(1, await table.count()), microseconds(first[0].timestamp)
        except StoreError:
            return None
        return found

    async def buckets(self) -> Mapping[str, tuple[int, int]] | None:
        """See Conversions."""
        store = self._store
        try:
            ours = await self._buckets.unfinished(lambda *bucket: lead_of(store, container_key(*bucket)) is not None)
        except StoreError:
            return None
        due = [one for one in ours if not one.paused and one.progress.next_pass_us <= store.now_us()]
        return {
            f"{one.account}/{one.bucket}": (
                max(1, one.total_objects - one.progress.checked_objects),
                one.progress.updated_us or one.started_us,
            )
            for one in due[:BUCKETS_MAX]
        }

    async def convert(self, name: str, take: TakeBytes, note: Callable[[int], None]) -> str:
        """See Conversions."""
        account, slash, bucket = name.partition("/")
        tally = Tally(note)
        with tally.attempt():
            if not slash:
                await self._objects.convert_shard(int(name.removeprefix(_SHARD)), take, tally)
            elif (found := await self._buckets.reconcile(account, bucket.encode())) and not found[0].finished:
                return await BucketPass(self._store, self._buckets, *found, take, note).run()
        return tally.problem

    async def sweep(self, take_entries: Callable[[float], Awaitable[None]]) -> bool:
        """See Conversions."""
        try:
            table = await self._store.policies.table()
            if not table.policies and not table.deleted:
                return True
            await self._buckets.forget_deleted()
            return not await self._objects.sweep(self._buckets, take_entries)
        except (StoreError, CorruptEntry):
            return False

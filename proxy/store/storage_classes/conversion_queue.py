"""The queue of objects that were not stored where they belong.

A large object is stored replicated while a zone is down. And an upload that began before its bucket was converted ends under
the earlier policy. The writer notices both once the object is listed, and adds its key to one of a few tables.

That order closes the gap to a bucket's conversion, which begins to read the listing only after all cached settings have run
out: a writer either sees the new policy, or has listed its object in time.

A row is only a hint. The object says what is to be done, and a sweep finds those whose writer died before it added the row
(proxy.conversion.waiting).
"""

from __future__ import annotations

from typing import Final

import structlog

from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.bucket_settings.wanted_storage import missing_storage
from proxy.store.listings.containers import Containers
from proxy.store.listings.row_table import RowTable
from proxy.store.model import ObjectInfo, StoreError
from proxy.store.names import ObjectName, internal
from proxy.store.version_names import own_name

SHARD_COUNT: Final = 4
"""So many nodes can work on the queue at once. Each table costs one listing at every look, also where it does not exist."""

log = structlog.get_logger("proxy.store.conversion_queue")


class ConversionQueue:
    def __init__(self, containers: Containers) -> None:
        self._containers = containers
        self.shards = [RowTable(containers, b"\x00unconverted\x00%x" % shard) for shard in range(SHARD_COUNT)]

    async def add(self, key: bytes) -> None:
        """Queue the object, version or part with this key. Raises Unavailable, InsufficientStorage."""
        await self.shards[self._containers.cluster.ring.hash_key(key)[-1] % SHARD_COUNT].put(key, b"")

    async def bucket_of(self, stored: ObjectName) -> ContainerSettings | None:
        """The confirmed settings of an object's bucket; None for a part. Raises NoSuchContainer, Unavailable."""
        account, container, _ = own_name(stored)
        if internal(container):
            return None
        containers = self._containers
        return containers.cached_settings(account, container) or await containers.settings(account, container)

    async def after_write(self, stored: ObjectName, info: ObjectInfo) -> None:
        """Queue an object that was just listed, if it needs that. The write has succeeded, so this does not raise."""
        try:
            if missing_storage(info, await self.bucket_of(stored), manifest=info.manifest is not None) is not None:
                await self.add(stored.key)
        except StoreError as error:
            log.info("an object is left to the converter's sweep", reason=str(error))

"""The changes of the scheduler's database since its last copy in the store.

Problem: a commit should cost one write to a majority. That write must leave no tombstone, and a replaced controller that
still writes must not damage its successor's entries.

Idea: entries go to a fixed row of objects, which every journal uses again from the start. A journal's id is the timestamp
of a write of the head, so it is higher than that of every earlier journal, whatever the clocks say. All its entries have
that timestamp. Devices keep the highest timestamp, so they refuse or replace the entries of earlier journals.

Invariants:
- A journal writes each entry once, and only after the one before it is on a majority. After a failure it is given up.
- Handoffs take no part, and a degraded read fails.
"""

from __future__ import annotations

import hashlib
import zlib
from collections.abc import Awaitable, Callable
from typing import BinaryIO, Final

import msgpack
import trio

from proxy.store.encryption.sealing import Sealer
from proxy.store.entry import pack_meta
from proxy.store.model import Unavailable
from proxy.store.names import ObjectName
from proxy.store.records.stored import BYTES
from proxy.store.replicas.cluster import Cluster
from proxy.store.replicas.quorum import read, write
from ringstead.control_data.wal import Changes
from storage_node.wire.operations import SMALL_BYTES_MAX, Found, GetObject, PutObject

ENTRIES_MAX: Final = 512
"""A controller that takes over reads them one after the other."""
ENTRIES_PER_RENEWAL: Final = 32
PAGES_MAX: Final = 512
"""More would hardly fit into an entry, and compressing them would hold up the event loop."""


class Journal:
    """The entries in one cluster's store. `name_of` gives the object of each."""

    def __init__(self, cluster: Cluster, sealer: Sealer, name_of: Callable[[int], ObjectName]) -> None:
        self._cluster = cluster
        self._sealer = sealer
        self._name_of = name_of

    async def append(self, journal_id: int, index: int, changes: Changes) -> bool:
        """Whether a majority has the entry now. If not, the caller must begin a new journal."""
        if index >= ENTRIES_MAX or len(changes.pages) > PAGES_MAX:
            return False
        data = self._sealer.seal(zlib.compress(msgpack.packb(changes), 1), b"%d/%d" % (journal_id, index))
        if len(data) > SMALL_BYTES_MAX:
            return False
        placement = self._cluster.place(key := self._name_of(index).key)
        meta = pack_meta(hashlib.md5(data, usedforsecurity=False).hexdigest(), BYTES, len(data), {})
        entry = PutObject(placement.hash, key, journal_id, meta, data)
        return (await write(self._cluster, placement, entry, use_handoffs=False)).applied >= placement.need

    async def replay(
        self, journal_id: int, image: BinaryIO, renew: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        """Write the journal's changes to an image. Some may be missing if a later journal has begun. Raises StoreError.

        `renew` keeps the reader's lease meanwhile. Slow readers would otherwise take it from each other for ever.
        """
        for index in range(ENTRIES_MAX if journal_id else 0):
            if (changes := await self._entry(journal_id, index)) is None:
                break
            await trio.to_thread.run_sync(changes.write_to, image)
            if renew and (index + 1) % ENTRIES_PER_RENEWAL == 0:
                await renew()

    async def _entry(self, journal_id: int, index: int) -> Changes | None:
        placement = self._cluster.place(key := self._name_of(index).key)
        answers, degraded = await read(self._cluster, placement, lambda _: GetObject(placement.hash, key, True))
        held = [one for _, one in answers if isinstance(one, Found) and one.entry and one.entry.timestamp == journal_id]
        if data := next((one.data for one in held if one.data), None):
            packed = self._sealer.open(bytes(data), b"%d/%d" % (journal_id, index))
            return Changes(*msgpack.unpackb(zlib.decompress(packed)))
        if degraded or held:
            raise Unavailable("too few devices answer to read the last changes of the scheduler's database")
        return None

"""The setting that encrypts every new object of the cluster with SSE-S3, unless its request or bucket chooses a key.

Problem: every process that writes must obey it, also a command that runs for a second. One that can't learn it must not
store plain text. Yet a cluster that does not use it must keep taking writes while a majority of some devices is away.

Idea: the setting is on while a stored record exists. A process asks for it at its first write, and then every few seconds.
Turning it on is complete only when all primaries have the record. So one primary that has forgotten nothing can tell that
it is off.

Rejected: a setting of the services, which would have to be equal on every node; and a default in each bucket, which its
owner can remove, and which the store's own containers lack.

Invariants:
- A write is stored plain only if a primary said "off" at most `KNOWN_S` before, or `STALE_S` while none answers.
- It is turned on only with data format 5, because release 0.4 would ignore it.
"""

from __future__ import annotations

from typing import Final

from proxy.store.cache import Cache
from proxy.store.data_format import has_format_5
from proxy.store.model import EncryptionRefused, Unavailable
from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from proxy.store.records.stored import JSON, StoredRecords
from proxy.store.replicas.cluster import Cluster, Placement, Replica
from proxy.store.replicas.quorum import read
from storage_node.wire.operations import Found, GetObject, ObjectEntry

RECORD: Final = ObjectName(RESERVED_ACCOUNT, b"\x00default-encryption", b"all-objects")
KNOWN_S: Final = 5.0
"""How long a process uses what it has read."""
_CONTENT: Final = b'{"mode": "AES256"}'


class ClusterDefault:
    """One process's view of the setting."""

    def __init__(self, cluster: Cluster, records: StoredRecords) -> None:
        self._cluster = cluster
        self._records = records
        self._cache = Cache[bool](cluster.monotonic, KNOWN_S)
        self.off_until_s = 0.0
        """Before this time of `cluster.monotonic`, a write need not call `is_on`."""

    async def is_on(self) -> bool:
        """Whether new objects are encrypted, as of a few seconds ago. Raises Unavailable."""
        is_on = await self._cache.get("", self._load)
        self.off_until_s = 0.0 if is_on else self._cache.fresh_until_s("")
        return is_on

    async def stored(self) -> bool:
        """Whether it is on, with every acknowledged change. Raises Unavailable."""
        return (await self._records.read(RECORD)).data is not None

    def check_format(self) -> None:
        """Raise EncryptionRefused while a node may run a release that ignores the setting."""
        if not has_format_5(self._cluster):
            raise EncryptionRefused(
                "all objects can be encrypted once all nodes are upgraded (ringstead upgrade finish)"
            )

    async def change(self, is_on: bool) -> None:
        """Store the setting. After turning it on, see `lacking`. Raises EncryptionRefused, Unavailable."""
        if is_on:
            self.check_format()
        await self._records.change(RECORD, lambda _: _CONTENT if is_on else None, JSON)
        self._cache.forget("")
        self.off_until_s = 0.0

    async def lacking(self) -> list[Replica]:
        """Return the primaries that do not confirm that it is on. Raises Unavailable."""
        placement = self._cluster.place(RECORD.key)
        entries, _ = await self._ask(placement, everyone=True)
        return [replica for replica in placement.primaries if not _is_live(entries.get(replica))]

    async def _load(self, _: str) -> bool:
        """Ask a majority, or else whoever answers. A read of the record would also wait for all devices that lack it."""
        placement = self._cluster.place(RECORD.key)
        entries, degraded = await self._ask(placement, everyone=False)
        if not degraded:
            return _is_live(max(filter(None, entries.values()), key=lambda entry: entry.timestamp, default=None))
        if any(map(_is_live, entries.values())):
            return True
        if any(one in entries and one.filled and not one.old_copy for one in placement.primaries):
            return False
        raise Unavailable("no device answers that knows whether objects must be encrypted; retry")

    async def _ask(self, placement: Placement, *, everyone: bool) -> tuple[dict[Replica, ObjectEntry | None], bool]:
        """Return what each device that answers holds of the record, and whether they are too few."""
        question = GetObject(placement.hash, RECORD.key, False)
        answers, degraded = await read(self._cluster, placement, lambda _: question, everyone=everyone)
        return {replica: answer.entry for replica, answer in answers if isinstance(answer, Found)}, degraded


def _is_live(entry: ObjectEntry | None) -> bool:
    return entry is not None and not entry.deleted

"""The queue of a link: which objects have changed since they were copied.

Problem: a client must not wait for the other site, and its change must survive the proxy and an outage of days.

Idea: as with notifications, the change is in a row on a majority before the client is answered. The changes of one
turn of the event loop share a row, so a busy bucket pays for few rows. A change says only where to look;
what is sent is read from the object.

Rejected: writing the row after the answer. Each crash of a proxy would need a comparison of the whole bucket.

Invariant: every acknowledged change is queued for each link that was set `CACHE_S` before its commit.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from enum import IntEnum
from typing import Final, NamedTuple, TypeAlias

import msgpack
import trio

from proxy.store.listings.containers import Containers
from proxy.store.listings.row_table import RowTable
from proxy.store.model import ObjectInfo, StoreError, Unavailable
from proxy.store.names import ObjectName, internal
from proxy.store.replica_marks import (
    REPLICA_UPDATE,
    bucket_id,
    data_provenance,
    description_provenance,
    pack_provenance,
)
from proxy.store.version_names import own_name, parse_id

CHANGES_PER_ROW_MAX: Final = 50
"""With keys of 1,024 bytes they fit a row's 64 KiB."""
Stamps: TypeAlias = tuple[int, int]
"""The two timestamps of an entry."""


class ChangeKind(IntEnum):
    """What happened. The values are stored."""

    CREATED = 0
    UPDATED = 1
    DELETED = 2


class Change(NamedTuple):
    """One change of one version."""

    key: bytes
    version: int
    """The timestamp in its id; 0 for the null version."""
    written: int
    """The timestamp of its `data_provenance`, which tells null versions apart."""
    kind: int
    on_handoffs: Stamps | None = None
    """Set if too few primaries took it: what they will have, in data and metadata."""
    delete_marker: bool = False


def queue_of(containers: Containers, link_id: str) -> RowTable:
    """A link's rows, the oldest first. The size of each is its number of changes."""
    return RowTable(containers, b"\x00site-queue\x00" + link_id.encode())


def changes_in(payload: bytes) -> list[Change]:
    return [Change(*fields) for fields in msgpack.unpackb(payload, use_list=False)]


@dataclass
class _Batch:
    changes: list[Change] = field(default_factory=list)
    ended: trio.Event = field(default_factory=trio.Event)
    stored: bool = False


Begun: TypeAlias = Mapping[str, _Batch]
"""The rows that hold a change, by link."""
_NONE: Final[Begun] = {}


class ChangeLog:
    """Queues the changes of one process."""

    def __init__(self, containers: Containers) -> None:
        self._containers = containers
        self._open: dict[str, _Batch] = {}
        """By link, the row that still takes changes."""

    def begin(
        self,
        stored: ObjectName,
        info: ObjectInfo,
        kind: ChangeKind,
        begun: Begun = _NONE,
        *,
        on_handoffs: Stamps | None = None,
    ) -> Begun:
        """Start queueing a change that was committed, so that its row is written beside the listing's. `add` must follow."""
        links = self._containers.last_settings(stored).links
        if not links:
            return begun
        version, written = parse_id(info.version), data_provenance(info).timestamp
        change = Change(own_name(stored).name, version, written, kind, on_handoffs, info.delete_marker)
        return {
            link.id: begun.get(link.id) or self._append(link.id, change) for link in links if link.covers(change.key)
        }

    async def add(
        self,
        stored: ObjectName,
        info: ObjectInfo,
        kind: ChangeKind,
        begun: Begun = _NONE,
        *,
        on_handoffs: Stamps | None = None,
    ) -> None:
        """Queue a change that was committed and listed, if its bucket is replicated. Raises Unavailable."""
        account, container, _ = own_name(stored)
        settings = self._containers.cached_settings(account, container)
        if settings is not None and not settings.links:
            return
        if settings is None and not internal(container):
            with suppress(StoreError):  # the next comparison finds what a new link has missed
                await self._containers.settings(account, container)
        for batch in self.begin(stored, info, kind, begun, on_handoffs=on_handoffs).values():
            await batch.ended.wait()
            if not batch.stored:
                raise Unavailable("the change could not be queued for replication; retry")

    def with_description_time(self, stored: ObjectName, info: ObjectInfo) -> ObjectInfo:
        """Call this before changing metadata. Else a new lock or ACL would make old tags look new to other sites."""
        settings = self._containers.last_settings(stored)
        if not settings.links or REPLICA_UPDATE in info.metadata:
            return info
        here = bucket_id(settings.account, settings.container, settings.created)
        provenance = description_provenance(info)._replace(path=(here,))
        return replace(info, metadata={**info.metadata, REPLICA_UPDATE: pack_provenance(provenance)})

    def _append(self, link_id: str, change: Change) -> _Batch:
        batch = self._open.get(link_id)
        if batch is None or len(batch.changes) == CHANGES_PER_ROW_MAX:
            batch = self._open[link_id] = _Batch()
            self._containers.cluster.start_soon(self._write, link_id, batch)
        batch.changes.append(change)
        return batch

    async def _write(self, link_id: str, batch: _Batch) -> None:
        """Put a batch in the link's queue. It has a task of its own, so that a client that leaves fails no other."""
        self._open.pop(link_id, None)
        with suppress(StoreError):
            name = b"%016x" % self._containers.cluster.clock.stamp()
            await queue_of(self._containers, link_id).put(name, msgpack.packb(batch.changes), len(batch.changes))
            batch.stored = True
        batch.ended.set()

"""Copies new small objects to a Ringstead target in batches.

Problem: key by key, a small object costs a task, two reads, a signed request and a row of the ledger. That is more than its
upload cost, so a busy bucket's copies fall behind.

Idea: most changes create one version, and most existing keys have one. Such a key needs one PUT. A batch reads each of its
versions once, sends them in one request (proxy.s3.request.replica_batches), and records the copies in one write. It handles
only success. Every key that it can't read, that needs something else, or that the target refuses, is left to
`key_sync`, which finds the reason again and knows what to do about it.

Rejected: batching the requests below `key_sync`. That saves HTTP, but not the tasks, reads and rows.

Invariant: a key counts as copied only if `key_sync` would have sent the same PUT, the target has stored it, and the ledger
has its row.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from math import ceil
from typing import Final, TypeAlias

import trio

from proxy.concurrency import for_each
from proxy.s3.request.replica_batches import BATCH_BYTES_MAX, ENTRIES_MAX, Entry
from proxy.sites.errors import SiteError
from proxy.sites.history import read_history
from proxy.sites.plan import Item, came_from
from proxy.sites.ringstead_target import RingsteadTarget
from proxy.sites.target import copy_of
from proxy.sites.upload import Stored
from proxy.store.bucket_settings.site_rules import Link
from proxy.store.entry import CorruptEntry
from proxy.store.model import SYMLINK, StoreError
from proxy.store.replica_marks import data_provenance
from proxy.store.sites.changes import Change, ChangeKind
from proxy.store.sites.ledger import Copy, Ledger
from proxy.store.version_names import NULL, id_of

KEYS_MIN: Final = 2
OBJECT_BYTES_MAX: Final = 32 * 1024
"""Beyond this, the bytes cost more than the request. It limits a group's memory to 4 MiB."""
_READS_AT_ONCE: Final = 16


Versions: TypeAlias = Mapping[bytes, int | None]
"""The version to copy of each key. None: its only one, if it has one and no copy."""


def new_versions(changes: Mapping[bytes, Sequence[Change]]) -> Versions:
    """The keys for which nothing but one new version waits."""
    return {key: own[0].version for key, own in changes.items() if all(_creates(one, own[0].version) for one in own)}


def groups_of(versions: Versions) -> list[Versions]:
    """Split the versions into as few groups as possible, of equal size; into none if there are too few keys."""
    if len(versions) < KEYS_MIN:
        return []
    pairs, size = list(versions.items()), ceil(len(versions) / ceil(len(versions) / ENTRIES_MAX))
    return [dict(pairs[start : start + size]) for start in range(0, len(pairs), size)]


def _creates(change: Change, version: int) -> bool:
    is_plain = change.on_handoffs is None and not change.delete_marker
    return is_plain and change.kind == ChangeKind.CREATED and change.version == version


class Batches:
    """The batches of one link. `requests` limits how many are on their way."""

    def __init__(self, link: Link, ledger: Ledger, target: RingsteadTarget, requests: trio.CapacityLimiter) -> None:
        self._requests = requests
        self._link = link
        self._ledger = ledger
        self._target = target

    async def copy(self, versions: Versions) -> Collection[bytes]:
        """Copy one version of each key; the keys for which that is done. Raises RemoteError, StoreError."""
        target, items, entries = self._target, dict[bytes, Item](), list[Entry]()

        async def read(key: bytes) -> None:
            await target.uploader.back_off()
            try:
                found = await self._read(key, versions[key])
            except (SiteError, StoreError, CorruptEntry):
                return
            if found is not None:
                items[key] = found[0]
                entries.append(found[1])

        await for_each(versions, read, _READS_AT_ONCE)
        copies: dict[bytes, Copy] = {}
        for batch in _filled(entries):
            if (limit := target.uploader.limit) is not None:
                await limit.take(sum(len(entry.data) for entry in batch))
            async with self._requests:
                results = await target.client.send_batch(batch)
            now_us = target.store.now_us()
            for (key, _, _), (status, version_id, etag) in zip(batch, results, strict=True):
                if status == 200:
                    stored = Stored(version_id or NULL, etag.strip('"'))
                    copies[key] = copy_of(items[key], stored, current=True)._replace(sequence=now_us)
        await self._ledger.record_all(copies)
        return copies.keys()

    async def _read(self, key: bytes, version: int | None) -> tuple[Item, Entry] | None:
        """Read a version for a batch.

        Returns None unless a majority has answered, and it is a small, plain object that the target should get.
        """
        target = self._target
        if version is None:
            history = await read_history(target.store, self._ledger, target.name_of(key))
            if history.copies or len(history.versions) != 1:
                return None
            (version,) = history.versions
        opened = await target.store.open_object(
            *target.name_of(key), raw_manifest=True, version=id_of(version) if version else NULL
        )
        info = opened.info
        if opened.small is None or info.consistency.degraded or info.size_bytes > OBJECT_BYTES_MAX:
            return None
        if len(info.etag) != 32 or len(opened.small) != info.size_bytes or SYMLINK in info.metadata:
            return None
        if (rule := self._link.rule_for(key, info)) is None or came_from(target.state, info):
            return None
        item = Item(version, data_provenance(info).timestamp, info, rule, None)
        return item, target.entry(key, item, opened)


def _filled(entries: Sequence[Entry]) -> Iterator[Sequence[Entry]]:
    """The entries in as few batches as their bytes allow."""
    start = size_bytes = 0
    for index, entry in enumerate(entries):
        if size_bytes + entry.packed_bytes > BATCH_BYTES_MAX:
            yield entries[start:index]
            start, size_bytes = index, 0
        size_bytes += entry.packed_bytes
    if entries:
        yield entries[start:]

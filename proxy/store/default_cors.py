"""The cluster's CORS rule for containers that have none of their own.

Problem: MinIO allows every origin unless told otherwise, so applications that come from there never set rules. And every
read must know whether there is a default, because caches are told so (`Vary`).

Idea: one stored record. Each proxy reads it in the background, and requests look only at that copy.

Rejected: a setting of the proxies. It would have to be kept equal on every node, and a change would need restarts.

Invariants:
- No request waits for the record. While no majority confirms it, the last one that was read counts.
- The default never applies to a container whose own rules could not be read.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import Final

import trio

from proxy.store.bucket_settings.cors import Rules, pack_rules, parse_rules
from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.entry import CorruptEntry
from proxy.store.model import StoreError
from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from proxy.store.records.stored import JSON, StoredRecords
from storage_node.polling import next_poll

RECORD: Final = ObjectName(RESERVED_ACCOUNT, b"\x00default-cors", b"rules")
INTERVAL_S: Final = 2.0
"""Between two reads by a proxy."""
PATIENCE_S: Final = 1.0
"""The longest that a starting proxy waits for the record."""
_REQUEST_IDS: Final = ("x-amz-request-id", "x-amz-id-2", "X-Trans-Id", "X-Openstack-Request-Id")
"""Added to an answer after its headers have been exposed."""


class DefaultCors:
    """One process's view of the default. Pages that it allows may read every header of an answer."""

    def __init__(self, records: StoredRecords) -> None:
        self._records = records
        self.rules: Rules = ()
        """As they were last read."""

    def rules_for(self, settings: ContainerSettings) -> Rules:
        """The rules that count for a container. Settings without a creation time stand in for unknown ones."""
        return settings.cors or (self.rules if settings.created else ())

    async def read(self) -> Rules:
        """The default with every acknowledged change. Raises Unavailable."""
        return self._learn((await self._records.read(RECORD)).data)

    async def write(self, rules: Rules) -> Rules:
        """Replace the default; no rules turn it off. Raises Unavailable, InsufficientStorage."""
        return self._learn((await self._records.change(RECORD, lambda _: pack_rules(rules).encode(), JSON)).data)

    async def follow(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Keep `rules` current until cancelled."""
        with trio.move_on_after(PATIENCE_S), suppress(StoreError, CorruptEntry):
            await self.read()
        task_status.started()
        while True:
            await next_poll(INTERVAL_S)
            with suppress(StoreError, CorruptEntry):
                await self.read()

    def _learn(self, data: bytes | None) -> Rules:
        stored = parse_rules(data.decode(errors="replace")) if data else ()
        self.rules = tuple(replace(rule, exposed=_REQUEST_IDS, exposes_all=True) for rule in stored)
        return self.rules

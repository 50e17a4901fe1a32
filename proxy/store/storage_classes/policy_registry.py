"""The cluster's storage policies: one stored record, and each process's copy of it.

Problem: requests that choose a policy need the table, and so does the creation of every container, also in clusters that
have no policies. The record's devices may be away while those of the container are not.

Idea: an old table does no harm, because a policy never changes and grants no right. So requests use the last table that was
read for as long as the record can't be. A new container waits for the record only briefly. If this process has never read
it, the container gets the built-in policy, which is always safe.

Invariants:
- Only `stored` and the changes need a majority. `initial_metadata` never fails.
- A policy is created only while every device can store fragments, and only if the ring can place its layout.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import trio

from proxy.store.cache import Cache
from proxy.store.model import Metadata, NoSuchPolicy, PolicyRefused, StoreError, Unavailable
from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from proxy.store.policies.coding import obstacle
from proxy.store.policies.policy import STORAGE_POLICY, StoragePolicy, pack_policy
from proxy.store.records.stored import JSON, StoredRecords
from proxy.store.replicas.cluster import Cluster
from proxy.store.storage_classes.policy_table import PolicyTable, pack_table, unpack_table
from ring.layout_checks import check_layout
from ring.layouts import LayoutError
from storage_node.fragments import PROTOCOL_OF_FRAGMENTS

RECORD: Final = ObjectName(RESERVED_ACCOUNT, b"\x00storage-policies", b"table")
KNOWN_S: Final = 1.0
"""How long requests use a table before it is read again."""
PATIENCE_S: Final = 1.0
"""The longest that a new container, or a request that has an older table, waits for the record."""
AWAY_S: Final = 10.0
"""After waiting that long in vain, they do not ask again for this long."""


class PolicyRegistry:
    """The storage policies of one cluster. Changes raise Unavailable without a majority."""

    def __init__(self, cluster: Cluster, records: StoredRecords) -> None:
        self._cluster = cluster
        self._records = records
        self._cache = Cache[PolicyTable](cluster.monotonic, KNOWN_S)
        self._last: PolicyTable | None = None
        self._away_until_s = -math.inf

    async def table(self) -> PolicyTable:
        """The table of about a second ago, or an older one during an outage. Raises Unavailable if none was ever read."""
        return await self._cache.get("", self._load)

    async def stored(self) -> PolicyTable:
        """The table with every acknowledged change. Raises Unavailable."""
        self._last = table = unpack_table((await self._records.read(RECORD)).data)
        return table

    async def table_or_empty(self) -> PolicyTable:
        """`table` for callers that do without it rather than fail or wait."""
        with trio.move_on_after(2 * PATIENCE_S), suppress(StoreError):
            return await self.table()
        return PolicyTable()

    async def choose(self, look_up: Callable[[PolicyTable], StoragePolicy | None]) -> StoragePolicy | None:
        """The policy that `look_up` finds, also one that was created a moment ago. Raises NoSuchPolicy, Unavailable."""
        try:
            return look_up(await self.table())
        except NoSuchPolicy:
            self._cache.expire("")
            return look_up(await self.table())

    async def initial_metadata(self, metadata: Metadata) -> Metadata:
        """A new container's metadata with the default policy, unless its creator has chosen one."""
        if STORAGE_POLICY in metadata:
            return metadata
        table = await self._latest_within_patience()
        if table is None or table.default is None:
            return metadata
        return {**metadata, STORAGE_POLICY: pack_policy(table.default)}

    async def create(self, policy: StoragePolicy, storage_class: str = "", *, default: bool = False) -> PolicyTable:
        """Add a policy, and make it the default if asked. Raises PolicyRefused."""
        self._check_devices()
        if problem := obstacle(policy.layout):
            raise PolicyRefused(problem)
        try:
            check_layout(self._cluster.ring, policy.layout, zone_safe=policy.zone_safe)
        except LayoutError as error:
            raise PolicyRefused(str(error)) from error

        def add(table: PolicyTable) -> PolicyTable:
            table = table.with_policy(policy, storage_class)
            return table.with_default(policy.name) if default else table

        return await self._change(add)

    async def set_default(self, name: str) -> PolicyTable:
        """Choose the policy of buckets that are created from now on. Raises NoSuchPolicy."""
        return await self._change(lambda table: table.with_default(name))

    async def delete(self, name: str) -> PolicyTable:
        """Stop offering a policy. Buckets and objects that have it keep it. Raises NoSuchPolicy, PolicyRefused."""
        return await self._change(lambda table: table.without(name))

    async def _change(self, change: Callable[[PolicyTable], PolicyTable]) -> PolicyTable:
        record = await self._records.change(RECORD, lambda data: pack_table(change(unpack_table(data))), JSON)
        self._last = table = unpack_table(record.data)
        self._cache.forget("")
        return table

    async def _load(self, _: str) -> PolicyTable:
        if self._last is not None:
            return await self._latest_within_patience() or self._last
        return await self._read()

    async def _latest_within_patience(self) -> PolicyTable | None:
        if self._cluster.monotonic() >= self._away_until_s:
            with trio.move_on_after(PATIENCE_S) as waiting, suppress(StoreError):
                await self._read()
            if waiting.cancelled_caught:
                self._away_until_s = self._cluster.monotonic() + AWAY_S
        return self._last

    async def _read(self) -> PolicyTable:
        """The table by a majority, or else as any replica has it."""
        try:
            return await self.stored()
        except Unavailable:
            self._last = table = unpack_table((await self._records.read_degraded(RECORD)).data)
            return table

    def _check_devices(self) -> None:
        """A device that is down may run a release that would take a record with a body for an empty object."""
        for replica in self._cluster.replicas.values():
            name = f"{replica.device.node}/{replica.device.name}"
            if not replica.client.connected:
                raise PolicyRefused(
                    f"the device {name} is down; to create a policy, all devices must be up and confirm `ringstead "
                    "upgrade finish`"
                )
            if replica.client.version < PROTOCOL_OF_FRAGMENTS:
                raise PolicyRefused(
                    f"the device {name} can't store fragments yet; upgrade all nodes, then run `ringstead upgrade finish`"
                )

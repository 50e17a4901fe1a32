"""Admits writes against the quota of a bucket, a project, or a project's buckets of one storage policy.

Problem: counting usage for every write is too slow, and a count that is a second old lets a parallel upload pass the limit
by all that it sends in that second.

Idea: each process keeps a ledger for each quota: the last count, plus what it has admitted since. A write reserves its room
before its body is read. The ledger errs upwards, since it knows no deletions, so usage is counted again before a write is
refused.

Rejected: a counter that all proxies share. Every write would need a lock on it.

Invariant: one process never admits more than the quota. Several can, by what the others are receiving or stored since the
last count.
"""

from __future__ import annotations

from functools import reduce
from typing import Final

import trio

from proxy.store.bucket_settings.quota_limits import Quota
from proxy.store.listings.containers import Containers
from proxy.store.model import QuotaExceeded
from proxy.store.quotas.usage import Usage, bucket_usage, usage_by_bucket

FRESH_S: Final = 1.0
"""How long a count is used."""
BUCKETS_PER_S: Final = 50
"""The count of a project is kept a second longer for each so many buckets, because each costs three reads."""


class Ledger:
    """Usage under one quota, as this process knows it. Without a bucket, that of the account, or of its `policy`."""

    def __init__(self, containers: Containers, account: str, bucket: bytes, policy: str = "") -> None:
        self._containers = containers
        self._account = account
        self._bucket = bucket
        self._policy = policy
        self._counted = Usage()
        self._stored = Usage()
        """By this process, since the last count began."""
        self._reserved = Usage()
        self._counted_s = float("-inf")
        self._kept_s = 0
        self._counting = trio.Lock()

    async def reserve(self, quota: Quota, wanted: Usage) -> None:
        """Reserve room until `release`. Raises QuotaExceeded, Unavailable."""
        now_s = self._containers.cluster.monotonic()
        if now_s > self._counted_s + FRESH_S + self._kept_s or self._excess(quota, wanted):
            async with self._counting:
                if now_s >= self._counted_s + self._kept_s:
                    await self._count()
            if excess := self._excess(quota, wanted):
                holder = f"Under the storage policy {self._policy} the" if self._policy else "The"
                raise QuotaExceeded(
                    f"{holder} {'bucket' if self._bucket else 'project'} may hold {excess}. "
                    "Delete objects, old versions or unfinished uploads, or raise the quota.",
                    of_policy=bool(self._policy),
                )
        self._reserved = self._reserved.plus(wanted)

    def release(self, reserved: Usage) -> None:
        """End a reservation. It counts as stored until the next count, whatever became of the write."""
        self._reserved = self._reserved.plus(reserved, -1)
        self._stored = self._stored.plus(reserved)

    def _excess(self, quota: Quota, wanted: Usage) -> str:
        """Which limit the write would pass; empty if none."""
        used = self._counted.plus(self._stored).plus(self._reserved)
        for limit, held, more, unit in zip(quota, used, wanted, ("bytes", "objects"), strict=True):
            if limit is not None and more > 0 and held + more > limit:
                return f"{limit:,} {unit}; it holds {held:,}, and this adds {more:,}"
        return ""

    async def _count(self) -> None:
        begun_s, included = self._containers.cluster.monotonic(), self._stored
        if self._bucket:
            self._counted = await bucket_usage(self._containers, self._account, self._bucket)
        else:
            buckets = await usage_by_bucket(self._containers, self._account, self._policy)
            self._counted = reduce(Usage.plus, buckets.values(), Usage())
            self._kept_s = len(buckets) // BUCKETS_PER_S
        self._stored = self._stored.plus(included, -1)
        self._counted_s = begun_s

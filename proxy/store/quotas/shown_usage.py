"""What a project stores, for a page that asks every few seconds.

Problem: an exact count reads every bucket.

Idea: only a small project is counted. A large one has its account's totals, which lag by seconds. They leave older versions
out, so those are counted separately, and the more buckets there are, the less often.
"""

from __future__ import annotations

from typing import Final

from proxy.store.cache import remember
from proxy.store.listings.accounts import Accounts
from proxy.store.listings.containers import Containers
from proxy.store.model import NoSuchAccount
from proxy.store.quotas.usage import Usage, older_versions, usage_by_bucket

COUNTED_BUCKETS_MAX: Final = 10
KEPT_S_PER_BUCKET: Final = 0.3
"""With a request every three seconds, older versions then cost each request as much as ten buckets."""


class ShownUsage:
    def __init__(self, accounts: Accounts, containers: Containers) -> None:
        self._accounts = accounts
        self._containers = containers
        self._older: dict[tuple[str, int], tuple[float, Usage]] = {}
        """By account and its creation: when its older versions were counted, and what they held."""

    async def of(self, account: str) -> Usage:
        """Return the usage to show for an account. Raises Unavailable."""
        try:
            info = await self._accounts.head_account(account)
        except NoSuchAccount:
            return Usage()
        if info.container_count <= COUNTED_BUCKETS_MAX:
            buckets = (await usage_by_bucket(self._containers, account)).values()
            return Usage(sum(one.size_bytes for one in buckets), sum(one.object_count for one in buckets))
        key, now_s = (account, info.timestamp), self._containers.cluster.monotonic()
        older = self._older.get(key)
        if older is None or now_s > older[0] + info.container_count * KEPT_S_PER_BUCKET:
            older = now_s, await older_versions(self._containers, account)
            remember(self._older, key, older)
        return Usage(info.size_bytes, info.object_count).plus(older[1])

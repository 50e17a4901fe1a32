"""An account's totals by storage policy.

Problem: devices keep one sum for an account. Its parts by policy are in the account's rows, and reading all of those for
every HEAD would cost more with each container.

Idea: a cluster that never had a second policy needs no rows, because the sum is the one part. Otherwise the rows are added
up, and the result is kept for as long as the account's digest stays the same. An account with many containers keeps it for
some seconds even if the digest changes, so a busy one costs each proxy a bounded number of rows a second.

All that a container holds counts under the container's policy, also objects with an S3 storage class: listings keep one
total for a container.

Rejected: sums by policy on the devices. They would change the index's format, recovery and replication for three headers.

Invariant: the parts add up to totals that the account had. Nothing is decided by them; quotas count for themselves.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Final, NamedTuple

import trio

from proxy.store.cache import remember
from proxy.store.listings.accounts import UNFINISHED, Accounts
from proxy.store.listings.containers import Containers
from proxy.store.listings.row_table import RowTable
from proxy.store.model import AccountInfo, ListedContainer, ListQuery, StoreError
from proxy.store.storage_classes.policy_registry import PolicyRegistry
from proxy.store.storage_classes.policy_table import BUILT_IN, name_of

ROWS_PER_S: Final = 1000
"""The totals of an account that changes are kept for a second for each so many containers."""
_EMPTIED: Final = "sys:had-policy-"
"""Followed by a policy's name in lower case: an account's item that says that it had a container of that policy."""


class Totals(NamedTuple):
    """What an account holds under one policy."""

    container_count: int = 0
    object_count: int = 0
    size_bytes: int = 0


class _Count(NamedTuple):
    state: tuple[bytes, int]
    """`_state` of the account that was counted."""
    kept_until_s: float
    totals: Mapping[str, Totals]


class PolicyTotals:
    """The totals by policy of one cluster's accounts."""

    def __init__(self, accounts: Accounts, containers: Containers, policies: PolicyRegistry) -> None:
        self._accounts = accounts
        self._containers = containers
        self._policies = policies
        self._counts: dict[str, _Count] = {}
        self._counting: dict[str, trio.Lock] = {}
        self._noted: dict[tuple[str, str], None] = {}

    async def of(self, account: str, info: AccountInfo) -> dict[str, Totals]:
        """Return the totals of each policy that the account has or had a container of. Raises NoSuchAccount, Unavailable."""
        totals = {name: Totals() for item, name in info.metadata.items() if item.startswith(_EMPTIED)}
        if not info.container_count:
            return totals
        table = await self._policies.table()
        if not table.policies and not table.deleted:
            return {**totals, BUILT_IN: Totals(info.container_count, info.object_count, info.size_bytes)}
        if (lock := self._counting.get(account)) is None:
            remember(self._counting, account, lock := trio.Lock())
        async with lock:
            count = self._counts.get(account)
            now_s = self._containers.cluster.monotonic()
            if count is None or (count.state != _state(info) and now_s >= count.kept_until_s):
                remember(self._counts, account, count := await self._count(account))
        return {**totals, **count.totals}

    async def note_deletion(self, account: str, policy: str) -> None:
        """Keep a deleted container's policy listed, with zeros if it was the last. Never fails."""
        if (account, policy) not in self._noted:
            with suppress(StoreError):
                await self._accounts.update_account(account, {_EMPTIED + policy.lower(): policy})
                remember(self._noted, (account, policy), None)

    async def _count(self, account: str) -> _Count:
        page = await self._accounts.list_containers(account, ListQuery())
        info = page.account
        uploads = await RowTable(self._containers, UNFINISHED, account).all() if info.upload_bytes else ()
        upload_bytes = {row.name: row.size_bytes for row in uploads}
        totals: dict[str, Totals] = {}
        while True:
            listed = [item for item in page.items if isinstance(item, ListedContainer)]
            for one in listed:
                containers, objects, size_bytes = totals.get(name_of(one.policy), Totals())
                size_bytes += one.size_bytes + upload_bytes.get(one.name, 0)
                totals[name_of(one.policy)] = Totals(containers + 1, objects + one.object_count, size_bytes)
            if not page.truncated or not listed:
                break
            page = await self._accounts.list_containers(account, ListQuery(marker=listed[-1].name))
        kept_s = info.container_count // ROWS_PER_S
        return _Count(_state(info), self._containers.cluster.monotonic() + kept_s, totals)


def _state(info: AccountInfo) -> tuple[bytes, int]:
    return info.digest, info.upload_bytes

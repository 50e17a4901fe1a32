"""Accounts: their own state, and the listing of their containers.

Idea: an account is a catalog (proxy.store.listings.catalogs) that is created with its first container, and whose rows are
its containers.

Deleting an account only marks it: it and all that it holds are hidden at once, and the reaper
(proxy.removal.deleted_accounts) deletes it later. Its name is first written to an internal container, so that the reaper
finds every marked account.

What unfinished multipart uploads hold is not in the containers' totals. Whoever looks after them
(proxy.s3.objects.unfinished) keeps a row for each bucket in an internal container, whose totals are added to the
account's.

Whether an account is deleted, and its quota, are settings: a read from a majority confirms them for `CACHE_S`, as it does
those of a container (proxy.store.listings.containers).

Invariant: a proxy treats a deleted account as existing for `CACHE_S` at most, except for its owner's degraded reads.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import replace

from proxy.store.bucket_settings.quota_limits import ACCOUNT_QUOTA, Quota, policy_quotas_of, quota_of
from proxy.store.bucket_settings.quoted_etags import quotes_etags
from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.cache import remember
from proxy.store.listings.catalogs import Catalogs, is_live, items_of
from proxy.store.listings.containers import CACHE_S, HOME_CACHE_S, Containers
from proxy.store.model import (
    DEGRADED,
    AccountDeleted,
    AccountInfo,
    Consistency,
    ContainerListing,
    ListedContainer,
    ListedPrefix,
    ListQuery,
    Metadata,
    NoSuchAccount,
    NoSuchContainer,
    Unavailable,
)
from proxy.store.names import ACCOUNT, CONTAINER, RESERVED_ACCOUNT, account_key, container_key
from proxy.store.policies.policy import StoragePolicy, unpack_policy
from storage_node.timestamp import microseconds
from storage_node.wire.operations import Catalog, CommonPrefix, Row

DELETED = "sys:deleted"
"""The metadata item of an account that was deleted: when, in microseconds since 1970."""
ACCOUNT_ACL = "sys:account-acl"
"""The metadata item with an account's ACL (proxy.access.account_acl)."""
DELETED_ACCOUNTS = b"\x00graves"
"""The internal container of the reserved account whose rows are the names of deleted accounts, for the reaper."""
UNFINISHED = b"\x00unfinished"
"""The internal container of an account whose rows say what each bucket's unfinished uploads hold."""


class Accounts:
    def __init__(self, catalogs: Catalogs, containers: Containers) -> None:
        self._catalogs = catalogs
        self._containers = containers
        self._cluster = catalogs.cluster
        self._deleted_cache: dict[str, tuple[float, bool]] = {}
        """When the read began that confirmed each, and whether it was deleted."""
        self._had_acl: dict[str, bool] = {}
        self._unconfirmed: dict[str, float] = {}
        """Accounts whose devices gave no majority, and until when degraded reads don't ask them again."""
        self.quotas: dict[str, Quota] = {}
        """The quotas of the accounts that had one at their last `ensure_account`."""
        self.quoted_etags: dict[str, bool] = {}
        """The accounts' choices of quoted ETags, cached like `quotas`."""
        self.policy_quotas: dict[str, dict[str, Quota]] = {}
        """The cached quotas by storage policy (`policy_quotas_of`). Such an account is in `quotas` too."""
        self._cluster.cached_settings.caches.add(self)

    async def head_account(self, account: str) -> AccountInfo:
        """An account's totals and metadata. Raises NoSuchAccount, Unavailable."""
        catalog, consistency = await self._catalogs.find_catalog(ACCOUNT, account_key(account))
        return await self._with_uploads(account, _visible_account(account, catalog, consistency))

    async def _with_uploads(self, account: str, info: AccountInfo) -> AccountInfo:
        """The totals with those of the unfinished uploads."""
        try:
            catalog, _ = await self._catalogs.find_catalog(CONTAINER, container_key(account, UNFINISHED))
        except Unavailable:
            return replace(info, consistency=DEGRADED)
        if catalog is None or not is_live(catalog):
            return info
        size_bytes = info.size_bytes + catalog.size_bytes
        return replace(info, size_bytes=size_bytes, upload_count=catalog.object_count, upload_bytes=catalog.size_bytes)

    async def create_account(self, account: str, metadata: Metadata) -> bool:
        """Create an account, or merge metadata into it; True if it is new. Cheap when there is nothing to do.

        Raises AccountDeleted while what an earlier one held is not removed yet.
        """
        try:
            await self.head_account(account)
            new = False
        except AccountDeleted:
            raise
        except NoSuchAccount:
            new = True
        if new or metadata:
            put = self._catalogs.put_settings if metadata else self._catalogs.put_catalog
            await put(ACCOUNT, account_key(account), metadata, create=True)
            await self._changed(account)
        return new

    async def update_account(self, account: str, changes: Mapping[str, str]) -> None:
        """Merge metadata; an empty value removes its item. Raises NoSuchAccount, Unavailable."""
        await self.head_account(account)
        if not await self._catalogs.put_settings(ACCOUNT, account_key(account), changes, create=False):
            raise NoSuchAccount(f"account {account} does not exist")
        await self._changed(account)

    async def _changed(self, account: str) -> None:
        self._deleted_cache.pop(account, None)
        await self._catalogs.announce(account, b"")

    def expire(self, account: str) -> None:
        """Read an account's settings again next time. Degraded reads still know whether it was deleted."""
        if (seen := self._deleted_cache.get(account)) is not None:
            self._deleted_cache[account] = (-math.inf, seen[1])

    def drop(self, key: bytes) -> None:
        """Obey a recall: `expire` the account with this key; with b"", all."""
        for account in [key[1:].decode(errors="replace")] if key else list(self._deleted_cache):
            self.expire(account)

    async def ensure_account(self, account: str, *, stale: bool = False) -> None:
        """Raise AccountDeleted if the account was deleted more than a few seconds ago, Unavailable if no majority says.

        `stale`: without a majority the account is taken for what it was, and its devices are asked once a second.
        """
        began_s = self._cluster.monotonic()
        seen = self._deleted_cache.get(account)
        expired = seen is None or began_s > seen[0] + CACHE_S
        if expired and not (stale and began_s < self._unconfirmed.get(account, began_s)):
            try:
                seen = await self._confirm(account)
            except Unavailable:
                remember(self._unconfirmed, account, self._cluster.monotonic() + HOME_CACHE_S)
                if not stale:
                    raise
        if seen is not None and seen[1]:
            raise AccountDeleted(f"account {account} was deleted")

    async def _confirm(self, account: str) -> tuple[float, bool]:
        """Read an account's settings from a majority and cache them. Raises Unavailable."""
        reading = self._cluster.cached_settings.begin_read(account_key(account))
        metadata = await self.account_metadata(account) or {}
        remember(self._had_acl, account, ACCOUNT_ACL in metadata)
        seen = self._deleted_cache.get(account)
        if seen is None or seen[0] <= reading.began_s:
            self.quoted_etags.pop(account, None)
            if (quoted := quotes_etags(metadata)) is not None:
                self.quoted_etags[account] = quoted
            self.quotas.pop(account, None)
            self.policy_quotas.pop(account, None)
            if by_policy := policy_quotas_of(metadata):
                self.policy_quotas[account] = by_policy
            if (quota := quota_of(metadata, ACCOUNT_QUOTA)) is not None or by_policy:
                self.quotas[account] = quota or Quota()
            seen = reading.began_s, DELETED in metadata
            remember(self._deleted_cache, account, seen)
        return seen

    def live_settings(self, account: str, container: bytes) -> ContainerSettings | None:
        """The settings of a container, if it and its account were confirmed lately; else None. For the hot path."""
        now_s = self._cluster.monotonic()
        seen = self._deleted_cache.get(account)
        if seen is None or seen[1] or now_s > seen[0] + CACHE_S:
            return None
        return self._containers.cached_settings(account, container, now_s)

    async def delete_account(self, account: str) -> None:
        """Delete an account: it and all that it holds are hidden, and the reaper removes them. Raises NoSuchAccount.

        A row for the reaper comes first; where this process dies before the mark, the row means nothing.
        """
        await self.head_account(account)
        timestamp = self._cluster.clock.stamp()
        name = account.encode()
        try:
            await self._containers.put_row(RESERVED_ACCOUNT, DELETED_ACCOUNTS, name, timestamp, 0, 0, b"")
        except NoSuchContainer:
            await self._containers.create_container(RESERVED_ACCOUNT, DELETED_ACCOUNTS, {})
            await self._containers.put_row(RESERVED_ACCOUNT, DELETED_ACCOUNTS, name, timestamp, 0, 0, b"")
        changes = {DELETED: str(microseconds(timestamp))}
        if not await self._catalogs.put_settings(ACCOUNT, account_key(account), changes, create=False):
            raise NoSuchAccount(f"account {account} does not exist")
        await self._changed(account)

    async def account_metadata(self, account: str) -> Metadata | None:
        """An account's metadata, also of one that is marked as deleted; None where there is none. Raises Unavailable."""
        catalog = await self._catalogs.certain_catalog(ACCOUNT, account_key(account))
        return items_of(catalog) if catalog is not None and is_live(catalog) else None

    async def account_acl(self, account: str) -> str:
        """An account's ACL, read from a majority; "" if it has none, or was deleted. Raises Unavailable."""
        metadata = await self.account_metadata(account) or {}
        remember(self._had_acl, account, ACCOUNT_ACL in metadata)
        return "" if DELETED in metadata else metadata.get(ACCOUNT_ACL, "")

    def had_account_acl(self, account: str) -> bool:
        """Whether an account had an ACL when it was last read. A hint that saves reads, and never decides a right."""
        return self._had_acl.get(account, False)

    async def purge_account(self, account: str) -> bool:
        """Remove the record of a deleted account that is empty; False where something is left in it."""
        catalog = await self._catalogs.certain_catalog(ACCOUNT, account_key(account))
        if catalog is None or not is_live(catalog):
            return True
        if catalog.row_count or DELETED not in items_of(catalog):
            return False
        # An item later than the deletion would outlive it.
        changed = max(set_at for _, set_at in catalog.meta.values())
        self._cluster.observe(account_key(account), changed)

        async def confirm() -> None:
            items = await self.account_metadata(account)
            if items is not None and DELETED not in items:
                raise Unavailable("the account has been created again")

        key, created = account_key(account), catalog.created_timestamp
        gone = bool(await self._catalogs.delete_catalog(ACCOUNT, key, items_of(catalog), created, confirm, changed))
        self._deleted_cache.pop(account, None)
        return gone

    async def list_containers(self, account: str, query: ListQuery) -> ContainerListing:
        """A page of an account's containers. Raises NoSuchAccount."""
        key = account_key(account)
        catalog, consistency, rows, truncated = await self._catalogs.page_of(ACCOUNT, key, query)
        info = await self._with_uploads(account, _visible_account(account, catalog, consistency))
        items = tuple(
            ListedPrefix(row.prefix) if isinstance(row, CommonPrefix) else _listed_container(row) for row in rows
        )
        return ContainerListing(info, items, truncated)


def policy_of_row(row: Row) -> StoragePolicy | None:
    """A container's storage policy, as its row in its account has it."""
    return unpack_policy(bytes(row.payload).decode(errors="replace")) if row.payload else None


def _listed_container(row: Row) -> ListedContainer:
    return ListedContainer(row.name, row.timestamp, row.object_count, row.size_bytes, policy_of_row(row))


def _visible_account(account: str, catalog: Catalog | None, consistency: Consistency) -> AccountInfo:
    """What a client may see of an account. Raises NoSuchAccount, AccountDeleted."""
    if catalog is None or not is_live(catalog):
        if consistency.degraded:
            raise Unavailable("too few devices that should know this account answer; retry")
        raise NoSuchAccount(f"account {account} does not exist")
    info = _account_info(catalog, consistency)
    if DELETED in info.metadata:
        raise AccountDeleted(f"account {account} was deleted")
    return info


def _account_info(catalog: Catalog, consistency: Consistency) -> AccountInfo:
    return AccountInfo(
        catalog.created_timestamp,
        catalog.row_count,
        catalog.object_count,
        catalog.size_bytes,
        items_of(catalog),
        consistency,
        digest=catalog.digest,
    )

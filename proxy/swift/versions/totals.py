"""Bytes of older versions in a container's totals, and in its row of the account's listing.

Problem: the devices keep totals of the current objects, and of the listing of versions. Null versions can be in either or
in both, so neither the sum nor the larger one is always right. An account's rows know only the first.

Idea: a small container's versions are added up. For a large one the larger total is taken, as quotas do. An account's
listing asks its containers only if the account is marked as having versions, so that other accounts pay nothing.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import aclosing, suppress
from dataclasses import replace
from typing import Final

from proxy.concurrency import for_each
from proxy.store.bucket_settings.settings import ENABLED, SOURCE, SWIFT_VERSIONING, versioning_of
from proxy.store.model import (
    ContainerInfo,
    ContainerListing,
    ListedContainer,
    ListedPrefix,
    ListQuery,
    NoSuchContainer,
    Unavailable,
)
from proxy.store.store import ObjectStore
from proxy.store.version_names import versions_container
from proxy.swift.versions.history import History, Line

_COUNTED_ROWS_MAX: Final = 1_000
_COUNTED_ROWS_IN_LISTING_MAX: Final = 50
"""Less than for one container, because a page has thousands."""
_CONCURRENCY: Final = 8


async def with_bytes_of_versions(
    store: ObjectStore, account: str, container: bytes, info: ContainerInfo
) -> ContainerInfo:
    """The container's totals with the bytes of its older versions."""
    if not versioning_of(info.metadata):
        return info
    rows_max = 0 if SOURCE in info.metadata else _COUNTED_ROWS_MAX
    return replace(info, size_bytes=await _size_bytes(store, account, container, info, rows_max))


async def mark_account(store: ObjectStore, account: str) -> None:
    """Note that one of the account's containers keeps versions."""
    if SWIFT_VERSIONING not in (await store.head_account(account)).metadata:
        await store.update_account(account, {SWIFT_VERSIONING: ENABLED})


async def containers_with_versions(
    store: ObjectStore, account: str, listing: ContainerListing
) -> Sequence[ListedContainer | ListedPrefix]:
    """The rows of an account's page, with the bytes of older versions."""
    if SWIFT_VERSIONING not in listing.account.metadata:
        return listing.items
    items = list(listing.items)

    async def count(index: int) -> None:
        row = items[index]
        if isinstance(row, ListedContainer):
            with suppress(Unavailable):  # an account can be listed while one container's devices are away
                size_bytes = await _size_bytes(store, account, row.name, row, _COUNTED_ROWS_IN_LISTING_MAX)
                items[index] = replace(row, size_bytes=size_bytes)

    await for_each(range(len(items)), count, _CONCURRENCY)
    return items


async def _size_bytes(
    store: ObjectStore, account: str, container: bytes, current: ContainerInfo | ListedContainer, rows_max: int
) -> int:
    size_bytes = 0
    try:
        versions = await store.head_container(account, versions_container(container))
        if max(current.object_count, versions.object_count) > rows_max:
            return max(current.size_bytes, versions.size_bytes)
        async with aclosing(History(store, account, container).lines(ListQuery())) as lines:
            async for line in lines:
                assert isinstance(line, Line)
                size_bytes += line.stored.row.size_bytes
    except NoSuchContainer:
        return current.size_bytes
    return size_bytes

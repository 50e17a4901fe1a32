"""What a bucket or a project stores, as quotas count it: objects, their older versions and unfinished uploads.

The devices keep exact totals of each listing, so a bucket costs three reads. An account's own totals are not used: they lag
by seconds and leave older versions out.

A bucket with versions has two listings, and the larger total counts. That is exact if versioning was on from the start.
Otherwise it can be too low, by no more than the objects from before versioning that were never overwritten.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from proxy.store.listings.accounts import UNFINISHED, policy_of_row
from proxy.store.listings.catalogs import is_live
from proxy.store.listings.containers import Containers
from proxy.store.listings.row_table import RowTable
from proxy.store.model import ListQuery
from proxy.store.names import ACCOUNT, CONTAINER, account_key, container_key
from proxy.store.storage_classes.policy_table import name_of
from proxy.store.upload_names import part_prefix, parts_container, split_marker, uploads_container
from proxy.store.version_names import versions_container
from storage_node.wire.operations import Row

UPLOADS_LISTED_MAX: Final = 32
"""With more unfinished uploads than this, the aborter's count is used, which is up to ten seconds old."""


class Usage(NamedTuple):
    size_bytes: int = 0
    object_count: int = 0

    def plus(self, other: Usage, factor: int = 1) -> Usage:
        """The sum; with a factor of -1 the difference."""
        return Usage(self.size_bytes + factor * other.size_bytes, self.object_count + factor * other.object_count)


async def bucket_usage(containers: Containers, account: str, bucket: bytes) -> Usage:
    """What one bucket stores. Raises Unavailable."""
    current = await _totals(containers, account, bucket)
    versions = await _totals(containers, account, versions_container(bucket))
    return Usage(
        max(current.size_bytes, versions.size_bytes) + await _unfinished_bytes(containers, account, bucket),
        max(current.object_count, versions.object_count),
    )


async def usage_by_bucket(containers: Containers, account: str, policy: str = "") -> dict[bytes, Usage]:
    """What each bucket of a project stores, or each of the `policy` with that name in lower case. Raises Unavailable."""
    return {
        row.name: await bucket_usage(containers, account, row.name)
        for row in await _buckets(containers, account)
        if not policy or name_of(policy_of_row(row)).lower() == policy
    }


async def older_versions(containers: Containers, account: str) -> Usage:
    """What a project's buckets store beyond their current objects and unfinished uploads. Raises Unavailable."""
    older = Usage()
    for row in await _buckets(containers, account):
        if any(versions := await _totals(containers, account, versions_container(row.name))):
            more = versions.plus(await _totals(containers, account, row.name), -1)
            older = older.plus(Usage(max(0, more.size_bytes), max(0, more.object_count)))
    return older


async def _buckets(containers: Containers, account: str) -> list[Row]:
    found: list[Row] = []
    while rows := await containers.catalogs.list_rows(
        ACCOUNT, account_key(account), ListQuery(marker=found[-1].name if found else b"")
    ):
        found += rows
    return found


async def _totals(containers: Containers, account: str, container: bytes) -> Usage:
    catalog, _ = await containers.catalogs.find_totals(container_key(account, container))
    return Usage(catalog.size_bytes, catalog.row_count) if catalog is not None and is_live(catalog) else Usage()


async def _unfinished_bytes(containers: Containers, account: str, bucket: bytes) -> int:
    uploads = await RowTable(containers, uploads_container(bucket), account).page(UPLOADS_LISTED_MAX + 1)
    if len(uploads) > UPLOADS_LISTED_MAX:
        counted = await RowTable(containers, UNFINISHED, account).get(bucket)
        return counted.size_bytes if counted is not None else 0
    parts = container_key(account, parts_container(bucket))
    size_bytes = 0
    for upload in uploads:
        query = ListQuery(prefix=part_prefix(*split_marker(upload.name)))
        size_bytes += sum(part.size_bytes for part in await containers.catalogs.list_rows(CONTAINER, parts, query))
    return size_bytes

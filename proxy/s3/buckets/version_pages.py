"""Pages of a bucket's versions for lifecycle rules, each with what the page before it says of its first name.

A marker is the object's name and NUL. Inside a name a version's id follows, NUL, and the time that its row shows.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from proxy.store.bucket_settings.lifecycle import behind, next_prefix
from proxy.store.listings.containers import Containers
from proxy.store.listings.lifecycle_versions import complete_names
from proxy.store.listings.version_listing import ListedVersion, list_versions
from proxy.store.model import ListQuery
from storage_node.timestamp import microseconds


class VersionPage(NamedTuple):
    """Some versions. `behind`, `behind_us` and `open_end` are as `lifecycle_versions.due_versions` takes them."""

    items: Sequence[ListedVersion]
    behind: tuple[bytes, str]
    behind_us: int
    open_end: bool
    next_marker: bytes
    row_count: int
    degraded: bool


async def read_version_page(
    containers: Containers, account: str, bucket: bytes, prefixes: Sequence[bytes], marker: bytes, limit: int
) -> VersionPage | None:
    """The page behind `marker` under one of `prefixes`; None if there are no more. Raises NoSuchContainer, Unavailable."""
    name, _, rest = marker.partition(b"\x00")
    behind_id, _, behind_time = rest.partition(b"\x00")
    prefix = next_prefix(prefixes, name)
    if prefix is None:
        return None
    inside = name.startswith(prefix)
    query = ListQuery(prefix=prefix, marker=name if inside else b"", limit=limit)
    begun = (name, behind_id.decode()) if inside and behind_id else (b"", "")
    listing = await list_versions(containers, account, bucket, query, begun[1])
    items = [item for item in listing.items if isinstance(item, ListedVersion)]
    whole = complete_names(items, truncated=listing.truncated)
    open_end = listing.truncated and len(whole) == len(items)
    if open_end:
        last, version = listing.next_marker
        following = b"%b\x00%b\x00%d" % (last, version.encode(), microseconds(items[-1].row.timestamp))
    else:
        following = whole[-1].name + b"\x00" if listing.truncated else behind(prefix)
    degraded = listing.container.consistency.degraded
    return VersionPage(whole, begun, int(behind_time or 0), open_end, following, len(items), degraded)

"""Finds and deletes parts that no upload, no manifest and no note accounts for.

Problem: a part whose write failed can appear after its upload has ended. A proxy can die between a part and the look at its
upload. A write that handoffs took can replace a manifest that its proxy never saw. Nothing points to such parts.

Idea: the aborter goes through a bucket's parts, a page at a time, and compares them with the manifests of their key. That
only finds suspects. They are deleted on the proof of `proxy.store.writes.part_owners`, for which every device has to answer.

Invariant: a part's age, and whether its bucket exists, decide nothing.
"""

from __future__ import annotations

from itertools import groupby
from typing import Final, NamedTuple

from proxy.concurrency import for_each
from proxy.store.model import ListedObject, ListQuery, NoSuchContainer, Segment, Unavailable
from proxy.store.names import ObjectName
from proxy.store.replicas.newest import find_version
from proxy.store.store import ObjectStore
from proxy.store.upload_names import marker_key, parts_container, split_part
from proxy.store.writes.leftover_segments import Take

_PAGE: Final = 1000


class Swept(NamedTuple):
    next_marker: bytes
    """Where the next page begins; empty after the last."""
    complete: bool
    """False: some parts could not be judged, because devices are away."""


async def sweep_page(
    store: ObjectStore, account: str, bucket: bytes, marker: bytes, take: Take, width: int = 1
) -> Swept:
    """Delete the stray parts among the next ones behind `marker`, `width` at once. Raises StoreError."""
    container = parts_container(bucket)
    try:
        page = await store.list_objects(account, container, ListQuery(marker=marker, limit=_PAGE))
    except NoSuchContainer:
        return Swept(b"", complete=True)
    complete = not page.container.consistency.degraded
    rows = [row for row in page.items if isinstance(row, ListedObject)]
    for key, of_key in groupby(rows, lambda row: row.name.partition(b"\x00")[0]):
        await take()
        segments = [Segment(account, container, row.name, row.size_bytes, row.etag) for row in of_key]
        try:
            await _sweep_key(store, ObjectName(account, bucket, key), segments, take, width)
        except Unavailable:
            complete = False
    return Swept(page.next_marker if page.truncated else b"", complete)


async def _sweep_key(store: ObjectStore, target: ObjectName, segments: list[Segment], take: Take, width: int) -> None:
    leftovers = store.leftover_segments
    named = await leftovers.owners.in_use(target)
    suspects: dict[bytes, list[Segment]] = {}
    for segment in segments:
        if segment.name not in named and (part := split_part(segment.name)) is not None:
            suspects.setdefault(part.upload_id, []).append(segment)
    for upload_id, parts in suspects.items():
        if not (await find_version(store.cluster, marker_key(target, upload_id), data=False)).live:
            unused = await leftovers.owners.unused(target, parts, everywhere=True)
            await for_each(unused or (), lambda segment: leftovers.delete_segments((segment,), take), width)

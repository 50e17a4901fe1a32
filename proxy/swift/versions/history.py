"""A container's versions as Swift's clients see them, from the store's listing of versions.

Three things differ from what S3 shows:

- A marker that only says "no version is current" (proxy.store.unlinking) is left out.
- A copy that made an older version current again (restoring) is left out, and that version is the latest.
- A null version has an id once another version covers it. Swift would have copied it among the versions by then.
  While it is being moved to that id (restoring), and after a crash in that move, it is stored twice and shown once.

Invariant: memory is bounded by a page, however many versions a name has.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from proxy.store.listings.version_listing import PAGE, ListedVersion, list_versions
from proxy.store.model import UNLINKED, ListedPrefix, ListQuery, NoSuchObject, ObjectInfo, Unavailable
from proxy.store.names import ObjectName
from proxy.store.store import ObjectStore
from proxy.store.unlinking import may_be_placed, newest_version, stored_version
from proxy.store.version_names import NULL, parse_id
from proxy.swift.version_ids import coarse, null_position, origin_of

_PAGE_OF_ONE_NAME = 16


class Line(NamedTuple):
    """One version in Swift's listing."""

    stored: ListedVersion
    position: int
    """The timestamp that its id stands for; 0 for `null`."""
    latest: bool


def is_unlinking(version: ListedVersion) -> bool:
    """Whether this is a marker that Swift's clients are not shown."""
    return version.delete_marker and version.row.etag == UNLINKED


class History:
    """The versions of one container, for one request. `certain`: a degraded page raises Unavailable."""

    def __init__(self, store: ObjectStore, account: str, container: bytes, *, certain: bool = False) -> None:
        self._store = store
        self._place = account, container
        self._certain = certain
        self.degraded = False
        """Some page came from too few devices."""

    async def stored(
        self, query: ListQuery, version_marker: str = ""
    ) -> AsyncGenerator[ListedVersion | ListedPrefix, None]:
        """All that S3 lists behind the markers. `query.limit` is the size of the first page; later ones grow."""
        source = self._store.reads.source_of(ObjectName(*self._place, b""))
        page_of = partial(list_versions, self._store.containers) if source is None else source.list_versions
        query = ListQuery(query.prefix, query.delimiter, query.marker, limit=max(1, min(query.limit, PAGE)))
        while True:
            page = await page_of(*self._place, query, version_marker)
            self.degraded |= page.container.consistency.degraded
            if self.degraded and self._certain:
                raise Unavailable("too few devices that should list this container's versions answer; retry")
            for item in page.items:
                yield item
            if not page.truncated:
                return
            marker, version_marker = page.next_marker
            query = replace(query, marker=marker, limit=min(4 * query.limit, PAGE))

    async def of_name(self, name: bytes) -> AsyncGenerator[ListedVersion, None]:
        """All that S3 lists of one object, the newest first."""
        async with aclosing(self.stored(ListQuery(name, limit=_PAGE_OF_ONE_NAME))) as items:
            async for item in items:
                if not isinstance(item, ListedVersion) or item.name != name:
                    return
                yield item

    async def lines(self, query: ListQuery, version_marker: str = "") -> AsyncGenerator[Line | ListedPrefix, None]:
        """All that Swift lists behind the markers, by name, and of each name the newest first."""
        name, current, unlinked = b"", "", False
        shown = b"", 0
        async with aclosing(self.stored(query, version_marker)) as items:
            async for item in items:
                if isinstance(item, ListedPrefix):
                    yield item
                    continue
                origin = await self.origin(item)
                if item.name != name:
                    name, unlinked = item.name, item.latest and item.delete_marker
                    current = origin or item.version if item.latest else await self._current(name)
                if origin or is_unlinking(item):
                    continue
                # Without a current version Swift calls the newest marker the latest.
                latest = item.version == current or (unlinked and item.delete_marker)
                unlinked &= not item.delete_marker
                covered = item.version == NULL and not item.latest
                position = coarse(item.row.timestamp) if covered else parse_id(item.version)
                if shown != (name, position):
                    shown = name, position
                    yield Line(item, position, latest)

    async def origin(self, version: ListedVersion) -> str:
        """The store's id of the version that this one has restored, if that one is still there; else ""."""
        if version.delete_marker or not may_be_placed(parse_id(version.version)):
            return ""
        target = ObjectName(*self._place, version.name)
        info = await stored_version(self._store, target, version.version)
        origin = "" if info is None else origin_of(info)
        return origin if origin and await stored_version(self._store, target, origin) else ""

    async def _current(self, name: bytes) -> str:
        """The restored version, if any, for a page that begins among an object's versions."""
        try:
            return origin_of(await self._store.head_object(*self._place, name, raw_manifest=True))
        except NoSuchObject:
            return ""


def versions_of(store: ObjectStore, target: ObjectName) -> aclosing[AsyncGenerator[ListedVersion, None]]:
    """`History.of_name` for those who delete by it: a degraded listing raises Unavailable."""
    return aclosing(History(store, target.account, target.container, certain=True).of_name(target.name))


async def covered_null(store: ObjectStore, target: ObjectName, position: int) -> ObjectInfo | None:
    """The null version, if another covers it and Swift's id for it is this. Raises Unavailable."""
    null = await stored_version(store, target, NULL) if position == coarse(position) else None
    if null is None or null_position(null) != position:
        return None
    newest = await newest_version(store, target)
    return None if newest is None or newest.version == NULL else null

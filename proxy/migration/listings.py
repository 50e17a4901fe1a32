"""One listing of what is stored here and what only the source has.

Problem: backup tools and `sync --delete` act on listings. One that lacks what was not copied yet does harm.

Idea: three sorted streams are merged: the container, the source, and the whiteouts. What is stored here wins. A name with
a whiteout is in doubt and looked at more closely; every other costs nothing more.

Invariant: a page is complete or the request fails; without the source there is no listing.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import replace
from typing import Final, Generic, TypeVar

from proxy.migration.client import SourceClient
from proxy.migration.history import SourceRow, stamped
from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.entry import listed_metadata
from proxy.store.imported import is_stored, whiteout_name, whiteouts_container
from proxy.store.listings.version_listing import Item, ListedVersion, VersionListing, list_versions
from proxy.store.model import (
    MARKER_TYPE,
    ListedObject,
    ListedPrefix,
    ListQuery,
    NoSuchContainer,
    NoSuchObject,
    ObjectListing,
    SourceUnavailable,
)
from proxy.store.names import ObjectName
from proxy.store.store import ObjectStore
from proxy.store.version_names import parse_id
from storage_node.timestamp import from_microseconds

T = TypeVar("T", bound=ListedObject | ListedPrefix | ListedVersion | SourceRow)
_PAGE_MIN: Final = 100
_PAGE_MAX: Final = 1000
_UNKNOWN_TYPE: Final = "application/octet-stream"
"""S3's listings tell no content type."""


class _Cursor(Generic[T]):
    """A listing, name by name. `fetch` gives the next page, and whether more follow."""

    def __init__(self, fetch: Callable[[], Awaitable[tuple[Iterable[T], bool]]]) -> None:
        self._fetch = fetch
        self._items: deque[T] = deque()
        self._more = True

    async def peek(self) -> bytes | None:
        """The next name; None at the end."""
        while not self._items and self._more:
            items, self._more = await self._fetch()
            self._items.extend(items)
        return _name(self._items[0]) if self._items else None

    async def take(self, name: bytes) -> list[T]:
        """The next items, as far as they have this name."""
        items = []
        while await self.peek() == name:
            items.append(self._items.popleft())
        return items


class MergedListings:
    """The listings of one container that has a source. They raise SourceUnavailable, Unavailable."""

    def __init__(self, store: ObjectStore, settings: ContainerSettings, client: SourceClient) -> None:
        self._store = store
        self._place = settings.account, settings.container
        self._versioned = bool(settings.versioning)
        self._client = client

    async def objects(self, query: ListQuery) -> ObjectListing:
        """A page of objects."""
        if query.reverse:
            raise SourceUnavailable("a listing in reverse order has to wait until the migration is finished")
        here, there, whiteouts = self._stored(self._place[1], query), self._source(query, False), self._whiteouts(query)
        items: list[Item] = []
        while len(items) <= query.limit and (name := await _first(here.peek, there.peek, whiteouts.peek)):
            if query.end_marker and name >= query.end_marker:
                break
            stored, rows, doubts = await here.take(name), await there.take(name), await whiteouts.take(name)
            if stored or not doubts:
                items += stored or [row if isinstance(row, ListedPrefix) else _object(row) for row in rows]
            elif rows or self._versioned:  # with versions, deleting a marker uncovers what the source does not list
                items += await self._still_there(doubts[0])
        page = items[: query.limit]
        info = await self._store.head_container(*self._place)
        return ObjectListing(info, page, len(items) > len(page) > 0, _name(page[-1]) if page else b"")

    async def versions(self, query: ListQuery, version_marker: str) -> VersionListing:
        """A page of versions."""
        items: list[ListedVersion | ListedPrefix] = []
        if (before := parse_id(version_marker)) and query.marker.startswith(query.prefix):
            stored = await self._stored_versions(ListQuery(query.marker)).take(query.marker)
            begun = _merged(stored, await self.undeleted(await self._client.history(query.marker)))
            items += [item for item in begun if _time(item) < before]
        here, there, whiteouts = self._stored_versions(query), self._source(query, True), self._whiteouts(query)
        while len(items) <= query.limit and (name := await _first(here.peek, there.peek, whiteouts.peek)):
            stored, rows, doubts = await here.take(name), await there.take(name), await whiteouts.take(name)
            if ListedPrefix(name) not in (*stored[:1], *rows[:1]):
                history = stamped([row for row in rows if isinstance(row, SourceRow)])
                items += _merged(stored, await self.undeleted(history) if doubts else history)
            elif stored or not doubts or (await self.versions(ListQuery(name, limit=1), "")).items:
                items.append(ListedPrefix(name))
        info = await self._store.head_container(*self._place)
        return VersionListing(info, items[: query.limit], len(items) > query.limit > 0)

    async def count_missing(self, progress: Callable[[int], None]) -> int:
        """How many objects or versions only the source has. `progress` hears how many names were compared."""
        query = ListQuery()
        here = self._stored_versions(query)
        there, whiteouts = self._source(query, self._versioned), self._whiteouts(query)
        missing = compared = 0
        while name := await _first(here.peek, there.peek, whiteouts.peek):
            stored, rows, doubts = await here.take(name), await there.take(name), await whiteouts.take(name)
            if self._versioned:
                history = stamped([row for row in rows if isinstance(row, SourceRow)])
                missing += len(_merged(stored, await self.undeleted(history) if doubts else history)) - len(stored)
            else:
                missing += any(_outdated(stored[0], row) for row in rows) if stored else not doubts
            compared += 1
            progress(compared)
        return missing

    async def undeleted(self, history: list[SourceRow]) -> list[SourceRow]:
        """Return those versions of one key that no client has deleted."""
        if not history:
            return history
        containers, target = self._store.containers, ObjectName(*self._place, history[0].key.encode())
        if not await is_stored(containers, whiteout_name(target)):
            return history
        return [row for row in history if not await is_stored(containers, whiteout_name(target, row.new_id))]

    async def _still_there(self, doubt: Item) -> list[Item]:
        """What is listed for a name or prefix at which something was deleted."""
        if isinstance(doubt, ListedPrefix):
            return [doubt] if (await self.objects(ListQuery(doubt.prefix, limit=1))).items else []
        if not self._versioned:
            return []
        try:
            info = await self._store.head_object(*self._place, doubt.name, raw_manifest=True)
        except NoSuchObject:
            return []
        described = from_microseconds(info.modified_us), info.size_bytes, info.etag, info.content_type
        return [
            ListedObject(
                doubt.name, *described, storage_class=info.storage.storage_class, metadata=listed_metadata(info)
            )
        ]

    def _whiteouts(self, query: ListQuery) -> _Cursor[Item]:
        return self._stored(whiteouts_container(self._place[1]), query)

    def _stored(self, container: bytes, query: ListQuery) -> _Cursor[Item]:
        position = replace(query, limit=_page_size(query))

        async def fetch() -> tuple[Iterable[Item], bool]:
            nonlocal position
            try:
                page = await self._store.containers.list_objects(self._place[0], container, position)
            except NoSuchContainer as error:
                raise SourceUnavailable("the migration has just ended; retry") from error
            position = replace(position, marker=page.next_marker, limit=_PAGE_MAX)
            return [item for item in page.items if b"\x00" not in _name(item)], page.truncated

        return _Cursor(fetch)

    def _stored_versions(self, query: ListQuery) -> _Cursor[ListedVersion | ListedPrefix]:
        marker, version = query.marker, ""

        async def fetch() -> tuple[Iterable[ListedVersion | ListedPrefix], bool]:
            nonlocal marker, version
            position = replace(query, marker=marker, limit=_page_size(query))
            page = await list_versions(self._store.containers, *self._place, position, version)
            if page.truncated:
                marker, version = page.next_marker
            return page.items, page.truncated

        return _Cursor(fetch)

    def _source(self, query: ListQuery, versions: bool) -> _Cursor[SourceRow | ListedPrefix]:
        inside = query.marker.startswith(query.prefix)  # MinIO refuses a marker outside of the prefix
        asked = {"prefix": query.prefix, "delimiter": query.delimiter}
        asked["key-marker" if versions else "start-after"] = query.marker if inside else b""
        fixed = {name: value.decode(errors="ignore") for name, value in asked.items() if value}
        position: Mapping[str, str] = {"max-keys": str(_page_size(query))}

        async def fetch() -> tuple[Iterable[SourceRow | ListedPrefix], bool]:
            nonlocal position
            if not inside and query.marker > query.prefix:
                return (), False
            page = await self._client.page({**fixed, **position}, versions=versions)
            position = page.next_query
            items: list[SourceRow | ListedPrefix] = [
                *page.rows,
                *(ListedPrefix(text.encode()) for text in page.prefixes),
            ]
            wanted = (item for item in items if _name(item) > query.marker and _name(item).startswith(query.prefix))
            return sorted(wanted, key=_name), bool(position)

        return _Cursor(fetch)


async def _first(*peeks: Callable[[], Awaitable[bytes | None]]) -> bytes | None:
    return min([name for peek in peeks if (name := await peek()) is not None], default=None)


def _merged(stored: Iterable[ListedVersion | ListedPrefix], history: Iterable[SourceRow]) -> list[ListedVersion]:
    """The versions of one name on both servers, each once, the newest first."""
    by_id = {
        row.new_id: ListedVersion(_name(row), row.new_id, False, row.delete_marker, _object(row)) for row in history
    }
    by_id |= {item.version: item for item in stored if isinstance(item, ListedVersion)}
    return [
        replace(item, latest=not index) for index, item in enumerate(sorted(by_id.values(), key=_time, reverse=True))
    ]


def _outdated(stored: ListedVersion | ListedPrefix, row: SourceRow | ListedPrefix) -> bool:
    """Whether the source's object was overwritten after it was copied."""
    if isinstance(stored, ListedPrefix) or isinstance(row, ListedPrefix):
        return False
    return stored.row.etag != row.etag and stored.row.timestamp < from_microseconds(row.modified_us)


def _object(row: SourceRow) -> ListedObject:
    kind = MARKER_TYPE if row.delete_marker else _UNKNOWN_TYPE
    return ListedObject(_name(row), row.timestamp or from_microseconds(row.modified_us), row.size_bytes, row.etag, kind)


def _name(item: Item | ListedVersion | SourceRow) -> bytes:
    if isinstance(item, SourceRow):
        return item.key.encode()
    return item.prefix if isinstance(item, ListedPrefix) else item.name


def _time(item: ListedVersion) -> int:
    return parse_id(item.version) or item.row.timestamp


def _page_size(query: ListQuery) -> int:
    """Two more than the client wants tell whether the page is truncated and its last name complete."""
    return max(_PAGE_MIN, min(_PAGE_MAX, query.limit + 2))

"""A page of all versions in a container, by name, of each name the newest first.

Problem: what was stored while a container kept no versions is in its own listing alone, and null versions have a row without
an age. Both have their place among the others by the time at which they were written.

Idea: the container's listing and that of its versions are walked side by side, both in the order of names. A name that only
the first one has is a null version. A null version's row comes in front of its name's other versions; it is held back until
those that are newer have been given.

A page goes on behind a name and a timestamp: whether the version that it ended with is still there does not matter.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from typing import TypeAlias

from proxy.store.containers import Containers
from proxy.store.model import (
    MARKER_TYPE,
    ContainerInfo,
    ListedObject,
    ListedPrefix,
    ListQuery,
    NoSuchContainer,
    ObjectListing,
)
from proxy.store.version_names import NULL, id_of, parse_id, split_row, versions_container
from ring.versions import pack_age

PAGE = 1_000
Item: TypeAlias = ListedObject | ListedPrefix


@dataclass(frozen=True, slots=True)
class ListedVersion:
    """One version's line."""

    name: bytes
    version: str
    latest: bool
    delete_marker: bool
    row: ListedObject
    """What the row says of it; its name is another one."""


@dataclass(frozen=True, slots=True)
class VersionListing:
    """A page of versions."""

    container: ContainerInfo
    items: list[ListedVersion | ListedPrefix]
    truncated: bool

    @property
    def next_marker(self) -> tuple[bytes, str]:
        """The name and the id behind which the next page begins; no id behind a prefix."""
        last = self.items[-1]
        if isinstance(last, ListedPrefix):
            return last.prefix, ""
        return last.name, id_of(last.row.timestamp) if last.version == NULL else last.version


async def list_versions(
    containers: Containers, account: str, container: bytes, query: ListQuery, version_marker: str = ""
) -> VersionListing:
    """A page of versions behind `query.marker`, or behind that name's version of the id `version_marker`.

    Raises NoSuchContainer, Unavailable.
    """
    info = await containers.head_container(account, container)
    items: list[ListedVersion | ListedPrefix] = []
    async for item in _Walk(containers, account, container, query).run(parse_id(version_marker)):
        if len(items) == query.limit:
            return VersionListing(info, items, bool(items))
        items.append(item)
    return VersionListing(info, items, False)


class _Rows:
    """A listing, page by page, with a look at what comes next."""

    def __init__(self, fetch: Callable[[bytes], Awaitable[ObjectListing]], marker: bytes) -> None:
        self._fetch = fetch
        self._marker = marker
        self._items: list[Item] = []
        self._at = 0
        self._more = True

    async def peek(self) -> Item | None:
        """The next item; None at the end."""
        while self._at == len(self._items):
            if not self._more:
                return None
            try:
                page = await self._fetch(self._marker)
            except NoSuchContainer:
                self._more = False
                return None
            self._items, self._at = list(page.items), 0
            self._more, self._marker = page.truncated, page.next_marker
        return self._items[self._at]

    def skip(self) -> None:
        """Go on behind it."""
        self._at += 1


class _Walk:
    def __init__(self, containers: Containers, account: str, container: bytes, query: ListQuery) -> None:
        self._containers = containers
        self._account = account
        self._query = query
        self._beside = versions_container(container)
        self._container = container

    def _rows(self, container: bytes, marker: bytes) -> _Rows:
        query = self._query
        limit = min(PAGE, query.limit + 1)

        async def fetch(behind: bytes) -> ObjectListing:
            page = ListQuery(query.prefix, query.delimiter, behind, limit=limit)
            return await self._containers.list_objects(self._account, container, page)

        return _Rows(fetch, marker)

    async def run(self, version_marker: int) -> AsyncIterator[ListedVersion | ListedPrefix]:
        """Everything behind the markers."""
        marker, delimiter = self._query.marker, self._query.delimiter
        behind = marker
        held: ListedObject | None = None
        newest = 0
        if marker and version_marker:
            behind = marker + b"\x00" + pack_age(version_marker)
            held, newest = await self._begun(marker, version_marker)
        elif marker and not (delimiter and delimiter in marker[len(self._query.prefix) :]):
            behind = marker + b"\x00\xff"
        versions, own = self._rows(self._beside, behind), self._rows(self._container, marker)
        name = marker
        while True:
            version, current = await versions.peek(), await own.peek()
            if held is not None and (version is None or _name(version) != name or _time(version) < held.timestamp):
                yield _listed(name, 0, held, newest)
                held = None
                continue
            if version is None and current is None:
                return
            if version is None or (current is not None and _name(current) < _name(version)):
                assert current is not None
                own.skip()
                yield current if isinstance(current, ListedPrefix) else _listed(current.name, 0, current, 0)
                continue
            if current is not None and _name(current) == _name(version):
                own.skip()
            versions.skip()
            if isinstance(version, ListedPrefix):
                yield version
                continue
            found, timestamp = split_row(version.name)
            if found != name:
                name, newest = found, 0
            if not timestamp:
                held = version
                following = await versions.peek()
                if isinstance(following, ListedObject) and _name(following) == name:
                    newest = _time(following)
                newest = max(newest, version.timestamp)
                continue
            newest = newest or timestamp
            yield _listed(name, timestamp, version, newest)

    async def _begun(self, name: bytes, version_marker: int) -> tuple[ListedObject | None, int]:
        """Of a name whose versions were given in part: the row of a null version still to come, and the newest's time."""
        query = ListQuery(name + b"\x00", limit=2)
        try:
            rows = (await self._containers.list_objects(self._account, self._beside, query)).items
        except NoSuchContainer:
            return None, 0
        found = [row for row in rows if isinstance(row, ListedObject)]
        null = next((row for row in found if row.name == name + b"\x00" and row.timestamp < version_marker), None)
        return null, max((_time(row) for row in found), default=0)


def _name(item: Item) -> bytes:
    if isinstance(item, ListedPrefix):
        return item.prefix
    return item.name.partition(b"\x00")[0]


def _time(item: Item) -> int:
    """When a version was written. Its row's timestamp also moves with tags and locks."""
    return (split_row(item.name)[1] or item.timestamp) if isinstance(item, ListedObject) else 0


def _listed(name: bytes, timestamp: int, row: ListedObject, newest: int) -> ListedVersion:
    version = id_of(timestamp) if timestamp else NULL
    return ListedVersion(name, version, (timestamp or row.timestamp) >= newest, row.content_type == MARKER_TYPE, row)

"""A page of all versions in a container, by name, of each name the newest first.

Problem: what was stored while a container kept no versions is in its own listing alone, and null versions have a row without
an age. Both have their place among the others by the time at which they were written.

Idea: the container's listing and that of its versions are walked side by side, both in the order of names. A name that only
the first one has is a null version. A null version's row comes in front of its name's other versions; it is held back until
those that are newer have been given.

The two listings are neither written nor read at one moment. So a row that is young enough to be a version's is not taken
for a null version before the object itself says so.

A page goes on behind a name and a timestamp: whether the version that it ended with is still there does not matter.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from dataclasses import dataclass, replace
from typing import TypeAlias

from proxy.store.listings.containers import Containers
from proxy.store.model import (
    DEGRADED,
    MARKER_TYPE,
    ContainerInfo,
    ListedObject,
    ListedPrefix,
    ListQuery,
    NoSuchContainer,
    ObjectListing,
)
from proxy.store.names import ObjectName
from proxy.store.replicas.newest import find_version
from proxy.store.version_names import NULL, id_of, parse_id, split_row, versions_container
from ring.versions import pack_age
from storage_node.timestamp import TIMESTAMP_MAX, from_microseconds

PAGE = 1_000
_CLOCK_ERROR = from_microseconds(15 * 60 * 1_000_000)
"""What S3 allows between two clocks."""
Item: TypeAlias = ListedObject | ListedPrefix


@dataclass(frozen=True, slots=True)
class ListedVersion:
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
    walk = _Walk(containers, account, container, query, info.meta_timestamp)
    truncated = False
    async with aclosing(walk.run(await walk.position_of(version_marker))) as lines:
        async for item in lines:
            if len(items) == query.limit:
                truncated = bool(items)
                break
            items.append(item)
    return VersionListing(replace(info, consistency=DEGRADED) if walk.degraded else info, items, truncated)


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
            self._items = list(page.items)
            self._at = 0
            self._more = page.truncated
            self._marker = page.next_marker
        return self._items[self._at]

    def skip(self) -> None:
        self._at += 1


class _Walk:
    def __init__(self, containers: Containers, account: str, container: bytes, query: ListQuery, changed: int) -> None:
        """`changed`: the timestamp of the container's settings."""
        self._containers = containers
        self._account = account
        self._query = query
        self._beside = versions_container(container)
        self._container = container
        self._versions_from = changed - _CLOCK_ERROR
        """No version was written before. An estimate until the listing of versions has told its creation."""
        self.degraded = False
        """Some page came from too few devices."""

    async def _list(self, container: bytes, query: ListQuery) -> ObjectListing:
        listing = await self._containers.list_objects(self._account, container, query)
        self.degraded |= listing.container.consistency.degraded
        if container == self._beside:
            self._versions_from = listing.container.timestamp
        return listing

    async def _null_version(self, row: ListedObject) -> ListedVersion | None:
        """The null version of a name that only the container's own listing has."""
        if row.timestamp >= self._versions_from:
            key = ObjectName(self._account, self._container, row.name).key
            found = await find_version(self._containers.cluster, key, data=False)
            self.degraded |= found.degraded
            if found.entry is None or not found.live:
                return None
        return _listed(row.name, 0, row, 0)

    async def position_of(self, version_marker: str) -> int:
        """The timestamp that a marker stands for. If that is a null version which is gone, its name begins again."""
        if version_marker != NULL:
            return parse_id(version_marker)
        null, _ = await self._begun(self._query.marker, TIMESTAMP_MAX)
        return TIMESTAMP_MAX if null is None else null.timestamp

    def _rows(self, container: bytes, marker: bytes) -> _Rows:
        query = self._query
        limit = min(PAGE, query.limit + 1)

        async def fetch(behind: bytes) -> ObjectListing:
            page = ListQuery(query.prefix, query.delimiter, behind, limit=limit)
            return await self._list(container, page)

        return _Rows(fetch, marker)

    async def run(self, version_marker: int) -> AsyncGenerator[ListedVersion | ListedPrefix, None]:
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
            # In this order: a null version gets its row among the versions before it loses the other.
            current, version = await own.peek(), await versions.peek()
            if held is not None and (version is None or _name(version) != name or _time(version) < held.timestamp):
                yield _listed(name, 0, held, newest)
                held = None
                continue
            if version is None and current is None:
                return
            if version is None or (current is not None and _name(current) < _name(version)):
                assert current is not None
                own.skip()
                if line := current if isinstance(current, ListedPrefix) else await self._null_version(current):
                    yield line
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
        """The row of a null version still to come, and the newest's time, for a name that was listed in part."""
        query = ListQuery(name + b"\x00", limit=2)
        try:
            rows = (await self._list(self._beside, query)).items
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
    """Return when a version was written. Its row's timestamp also moves with new metadata."""
    return (split_row(item.name)[1] or item.timestamp) if isinstance(item, ListedObject) else 0


def _listed(name: bytes, timestamp: int, row: ListedObject, newest: int) -> ListedVersion:
    version = id_of(timestamp) if timestamp else NULL
    return ListedVersion(name, version, (timestamp or row.timestamp) >= newest, row.content_type == MARKER_TYPE, row)

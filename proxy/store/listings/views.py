"""A container that keeps versions, as it was at an earlier time.

Idea: of each name, the view has the newest version up to that time, unless that is a delete marker. The listing of versions
has each name's newest first, so one walk finds them, and it seeks past whatever it has decided.

A version's time is its id. That is chosen when its last byte has arrived or its upload is completed, and a replica keeps it.
A row's timestamp would not do: it moves with new metadata.

Invariants:
- Only a majority's rows count. A view raises Unavailable instead of leaving something out.
- A page reads no row twice.
- Null versions are left out. They are overwritten in place, so they have no history.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import replace
from typing import Final

from proxy.store.listings.containers import Containers
from proxy.store.listings.listing import rolled_up
from proxy.store.model import MARKER_TYPE, ListedObject, ListedPrefix, ListQuery, NoSuchContainer, Unavailable
from proxy.store.names import ObjectName
from proxy.store.version_names import split_row, versions_container
from ring.versions import pack_age
from storage_node.timestamp import TIMESTAMP_MAX, from_microseconds, microseconds

TIME_US_MAX: Final = microseconds(TIMESTAMP_MAX) - 1
PAGE_MAX: Final = 1_000
_FIRST_PAGE: Final = 2
"""After a seek, few rows are usually needed. Each further page is four times as long."""
_BEHIND: Final = b"\xff"
"""In no name and no age."""


async def history(
    containers: Containers,
    name: ObjectName,
    *,
    since_us: int = 0,
    until_us: int = TIME_US_MAX,
    oldest_first: bool = False,
) -> AsyncGenerator[ListedObject]:
    """An object's versions and delete markers between two times, inclusive. Each has its id as its timestamp."""
    newer, older = _row_at(name.name, until_us + 1), _row_at(name.name, since_us) + _BEHIND
    marker, end = (older, newer) if oldest_first else (newer, older)
    query = ListQuery(name.name + b"\x00", b"", marker, end, _FIRST_PAGE, oldest_first)
    while True:
        rows, truncated = await _rows(containers, name.account, name.container, query)
        for row in rows:
            yield row._replace(name=name.name, timestamp=split_row(row.name)[1])
        if not truncated:
            return
        query = replace(query, marker=rows[-1].name, limit=min(PAGE_MAX, 4 * query.limit))


async def version_at(containers: Containers, name: ObjectName, time_us: int) -> int:
    """The id of the version that was current then; 0 if the object did not exist."""
    async with aclosing(history(containers, name, until_us=time_us)) as versions:
        row = await anext(versions, None)
    return 0 if row is None or row.content_type == MARKER_TYPE else row.timestamp


async def list_at(
    containers: Containers, account: str, container: bytes, query: ListQuery, time_us: int
) -> tuple[list[ListedObject | ListedPrefix], bool]:
    """A page of the objects that were current then, and whether more follow."""
    items: list[ListedObject | ListedPrefix] = []
    common = rolled_up(query.marker, query.prefix, query.delimiter)
    # All rows up to this one are decided.
    passed = query.marker and (query.marker if common == query.marker else query.marker + b"\x00") + _BEHIND
    limit = _FIRST_PAGE
    while True:
        rows, truncated = await _rows(containers, account, container, ListQuery(query.prefix, b"", passed, limit=limit))
        for row in rows:
            if row.name <= passed:
                continue
            name, timestamp = split_row(row.name)
            if not timestamp or microseconds(timestamp) > time_us:
                passed = max(row.name, _row_at(name, time_us + 1))
                continue
            passed = name + b"\x00" + _BEHIND
            if row.content_type == MARKER_TYPE:
                continue
            if len(items) == query.limit:
                return items, bool(items)
            if (common := rolled_up(name, query.prefix, query.delimiter)) is None:
                items.append(row._replace(name=name, timestamp=timestamp))
            else:
                items.append(ListedPrefix(common))
                passed = common + _BEHIND
        if not truncated:
            return items, False
        limit = min(PAGE_MAX, 4 * limit)


def _row_at(name: bytes, time_us: int) -> bytes:
    """The rows of earlier versions sort behind this, and no others."""
    return name + b"\x00" + pack_age(from_microseconds(time_us))


async def _rows(
    containers: Containers, account: str, container: bytes, query: ListQuery
) -> tuple[list[ListedObject], bool]:
    try:
        page = await containers.list_objects(account, versions_container(container), query)
    except NoSuchContainer:  # it has had no version yet
        return [], False
    if page.container.consistency.degraded:
        raise Unavailable("too few devices answer for a complete listing; retry")
    return [item for item in page.items if isinstance(item, ListedObject)], page.truncated

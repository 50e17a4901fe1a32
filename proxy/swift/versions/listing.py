"""Listings of a container that keeps versions: `?versions`, and what the plain listing says of them.

The store lists versions forwards only. For `reverse` the two listings of rows tell how far back a page of names reaches;
that stretch is then read forwards and turned around. The name at its far end may have any number of versions, so these are
taken in stretches too.

Invariant: memory and the rows that are read are bounded by the page that was asked for, unless the container is migrating.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing, suppress
from dataclasses import replace
from typing import Any, Final

import orjson

from proxy.store.bucket_settings.settings import SOURCE
from proxy.store.listings.version_listing import PAGE, ListedVersion
from proxy.store.model import DEGRADED, ContainerInfo, ListedObject, ListedPrefix, ListQuery, NoSuchContainer
from proxy.store.reads.symlinks import EMPTY_ETAG
from proxy.store.store import ObjectStore
from proxy.store.version_names import NULL, id_of, parse_id, split_row, versions_container
from proxy.store.writes.archives import SWIFT_MARKER_TYPE
from proxy.swift.call import Call, Service
from proxy.swift.errors import SwiftError
from proxy.swift.listings import JSON, Item, accepted_format, chosen_format
from proxy.swift.object_rows import json_objects
from proxy.swift.paths import quote_name
from proxy.swift.version_ids import parse_version, shown_id
from proxy.swift.versions.history import History, Line, is_unlinking
from ring.versions import pack_age

_ID_CHARACTERS: Final = frozenset(b"0123456789.\x00")
"""Swift refuses these in a delimiter, because they occur in the names of its versions."""


async def versions_page(service: Service, call: Call, query: ListQuery) -> tuple[ContainerInfo, bytes]:
    """`?versions`: the container, and the page as JSON. Raises SwiftError 400 and 406, NoSuchContainer."""
    store = service.store
    info = await store.head_container(call.account, call.container)
    if (chosen_format(call) if call.parameters.get("format") else accepted_format(call, (JSON,))) != JSON:
        raise SwiftError(406)
    version_marker = _version_marker(call)
    if not _ID_CHARACTERS.isdisjoint(query.delimiter):
        raise SwiftError(400, "invalid delimiter param")
    history = History(store, call.account, call.container)
    if query.reverse and query.limit:
        walk = _backwards(store, call, history, query, version_marker, migrating=SOURCE in info.metadata)
    else:
        walk = history.lines(query, version_marker)
    rows: list[dict[str, Any]] = []
    async with aclosing(walk) as lines:
        async for line in lines:
            name, end = _name(line), query.end_marker
            if not query.limit or (end and (name <= end if query.reverse else name >= end)):
                break
            rows.append(_row(line))
            if len(rows) == query.limit:
                break
    return replace(info, consistency=DEGRADED) if history.degraded else info, orjson.dumps(rows)


def _version_marker(call: Call) -> str:
    """The parameter as the store's id; "" without one. Raises SwiftError 400."""
    given = call.parameters.get("version_marker")
    if given is None:
        return ""
    if "marker" not in call.parameters:
        raise SwiftError(400, "version_marker param requires marker")
    try:
        return NULL if given == NULL else id_of(parse_version(given))
    except ValueError:
        raise SwiftError(400, "invalid version_marker param") from None


async def _backwards(
    store: ObjectStore, call: Call, history: History, query: ListQuery, version_marker: str, *, migrating: bool
) -> AsyncGenerator[Line | ListedPrefix, None]:
    """Yield the versions by name from the last: of each name the null version first, then the others from the oldest."""

    def is_name(marker: bytes) -> bool:
        rolled_up = query.delimiter and query.delimiter in marker[len(query.prefix) :]
        return bool(marker) and marker.startswith(query.prefix) and not rolled_up

    async def reach_of_name(name: bytes, after: int) -> int:
        """The timestamp up to which a page of the name's versions reaches; 0 if they end before."""
        rows = ListQuery(name + b"\x00", marker=name + b"\x00" + pack_age(after) if after else b"", reverse=True)
        with suppress(NoSuchContainer):
            if not migrating:
                rows = replace(rows, limit=min(query.limit, PAGE))
                page = await store.containers.list_objects(call.account, versions_container(call.container), rows)
                return split_row(page.next_marker)[1] if page.truncated else 0
        return 0

    # As in Swift, the marker's own versions follow it even without a version_marker.
    upper, after, with_null = query.marker, parse_id(version_marker), False
    while True:
        if is_name(upper):
            if with_null and (null := await _first(history, upper, lambda _: True)) and not null.position:
                yield null
            while True:
                newest = await reach_of_name(upper, after)
                for line in await _versions_reversed(history, upper, after, newest, query.limit):
                    yield line
                if not (after := newest):
                    break
        lower = b"" if migrating else await _reach(store, call, replace(query, marker=upper))
        marker = lower if is_name(lower) else _just_before(lower)
        for item in await _stretch_reversed(history, replace(query, marker=marker), lower, upper):
            yield item
        if not lower:
            return
        upper, after, with_null = lower, 0, True


async def _first(history: History, name: bytes, wanted: Callable[[Line], bool]) -> Line | None:
    """The newest of an object's lines that is wanted."""
    async with aclosing(history.lines(ListQuery(name, limit=1))) as lines:
        async for line in lines:
            if not isinstance(line, Line) or _name(line) != name:
                break
            if wanted(line):
                return line
    return None


async def _versions_reversed(history: History, name: bytes, after: int, newest: int, limit: int) -> Sequence[Line]:
    """The `limit` oldest lines of an object that are later than `after`, and no later than `newest` unless that is 0."""
    found: deque[Line] = deque(maxlen=limit)
    query = ListQuery(name, marker=name if newest else b"", limit=limit + 1)
    async with aclosing(history.lines(query, id_of(newest + 1) if newest else "")) as lines:
        async for line in lines:
            if not isinstance(line, Line) or _name(line) != name or 0 < line.position <= after:
                break
            if line.position:
                found.appendleft(line)
    if newest and any(line.stored.delete_marker for line in found):
        # Without a current version the newest marker is the latest, and a walk that begins below the top can't tell.
        async with aclosing(history.of_name(name)) as versions:
            top = await anext(versions, None)
        if top and is_unlinking(top) and (latest := await _first(history, name, lambda one: one.stored.delete_marker)):
            return [latest if line.position == latest.position else line for line in found]
    return found


async def _reach(store: ObjectStore, call: Call, query: ListQuery) -> bytes:
    """The name down to which a page of rows reaches in both listings; b"" if both end before."""
    query = replace(query, end_marker=b"", limit=max(1, min(query.limit, PAGE)))
    lower = b""
    for container in (call.container, versions_container(call.container)):
        with suppress(NoSuchContainer):
            page = await store.containers.list_objects(call.account, container, query)
            if page.truncated:
                lower = max(lower, page.next_marker.partition(b"\x00")[0])
    return lower


async def _stretch_reversed(
    history: History, query: ListQuery, lower: bytes, upper: bytes
) -> deque[Line | ListedPrefix]:
    """The first `limit` lines, backwards, of the names behind the marker, from `lower` up to before `upper`."""
    found: deque[Line | ListedPrefix] = deque(maxlen=query.limit)
    null: Line | None = None
    async with aclosing(history.lines(query)) as lines:
        async for line in lines:
            if upper and _name(line) >= upper:
                break
            if null is not None and _name(null) != _name(line):
                found.appendleft(null)
                null = None
            if isinstance(line, Line) and not line.position:
                null = line
            elif _name(line) >= lower:
                found.appendleft(line)
    if null is not None:
        found.appendleft(null)
    return found


def _just_before(name: bytes) -> bytes:
    """A marker behind which `name` is the first possible one: no UTF-8 has the byte 0xff."""
    return name[:-1] + bytes((name[-1] - 1, 0xFF)) if name else b""


def _name(line: Line | ListedPrefix) -> bytes:
    return line.prefix if isinstance(line, ListedPrefix) else line.stored.name


def _row(line: Line | ListedPrefix) -> dict[str, Any]:
    if isinstance(line, ListedPrefix):
        return {"subdir": line.prefix.decode("utf-8", "replace")}
    listed = line.stored.row._replace(name=line.stored.name)
    if line.stored.delete_marker:
        listed = listed._replace(etag=EMPTY_ETAG, content_type=SWIFT_MARKER_TYPE)
    version_id = shown_id(line.position) if line.position else NULL
    return {**json_objects([listed])[0], "version_id": version_id, "is_latest": line.latest}


async def with_version_links(store: ObjectStore, call: Call, items: Sequence[Item]) -> bytes:
    """A plain page as JSON, in which each object names its current version, as Swift's links to them do."""
    history = History(store, call.account, call.container)
    current = await _current_versions(history, [item.name for item in items if isinstance(item, ListedObject)])
    rows: list[dict[str, Any]] = []
    for item in items:
        if not isinstance(item, ListedObject):
            assert isinstance(item, ListedPrefix)
            rows.append(_row(item))
            continue
        row: dict[str, Any] = json_objects([item])[0]
        if position := current.get(item.name):
            path = quote_name(b"/v1/%b/%b/%b" % (call.account.encode(), call.container, item.name))
            row |= {"symlink_path": f"{path}?version-id={shown_id(position)}", "version_symlink": True}
            row.pop("symlink_etag", None)
            row.pop("symlink_bytes", None)
        rows.append(row)
    return orjson.dumps(rows)


async def _current_versions(history: History, names: list[bytes]) -> dict[bytes, int]:
    """The positions of these objects' current versions. A long run of other rows is jumped over."""
    wanted = deque(sorted(names))
    found: dict[bytes, int] = {}
    while wanted:
        page_size, passed = min(2 * len(wanted), PAGE), 0
        async with aclosing(history.stored(ListQuery(marker=_just_before(wanted[0]), limit=page_size))) as versions:
            async for version in versions:
                assert isinstance(version, ListedVersion)
                passed += 1
                while wanted and wanted[0] <= version.name:
                    if wanted.popleft() == version.name:
                        found[version.name] = parse_id(await history.origin(version) or version.version)
                if not wanted or passed == page_size:
                    break
            else:
                break
    return found

"""One listing out of several replicas' rows.

Problem: a listing must contain what the client has written, so it is read from a majority of the catalog's replicas; but
to fetch, compare and roll up the rows of two replicas for every page costs more than twice the work, and nearly always
they are the same.

Idea: each replica keeps a digest over all rows of a catalog. One replica is asked for the page, the others of the
majority for their digests, each from one snapshot. Equal digests: equal rows, and the page is exact. Otherwise the live
rows of all are merged name by name. A name that each of them shows is there. Of one that some do not show, all are asked for
its row, tombstones included, and the newest version counts. So tombstones are read only where a name is in doubt, and what a
page costs does not depend on what was deleted before it. The roll-up at a delimiter is done here then, seeking past each
prefix that was rolled up.

A replica that was away while thousands of names were deleted shows them all until it is brought up to date. After
FRUITLESS_ROUNDS_MAX portions of such names the page is taken from a majority that agrees, if there is one.

Rejected: merging rolled-up pages (a prefix that one replica still lists may hold nothing but names deleted at another),
merging all rows with their tombstones (300 round trips behind 300,000 deleted names).

Invariants: names come in the order of their bytes (reversed if asked), each at most once; a page is cut only where
`truncated` says so; the merge never asks for a page beyond its horizon, the last name that every replica has told.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass

from proxy.store.model import ListQuery, Unavailable
from storage_node.wire.operations import Answer, CommonPrefix, FoundRows, ListRows, Row, Status

MERGE_CHUNK_ROWS = 1_000
FRUITLESS_ROUNDS_MAX = 4
ROLLED_UP_CHUNK_ROWS = 32
"""Asked for at first behind a common prefix: one name is enough to know the next."""
DOUBT_ROWS_MIN = 16


@dataclass(frozen=True, slots=True)
class Bounds:
    """A range of names, start <= name < end, as devices understand it."""

    start: bytes
    end: bytes | None


def bounds_of(query: ListQuery) -> Bounds:
    """The range that a query's markers mean.

    A marker that is itself a rolled-up prefix means: behind everything that the prefix covers.
    """
    low, high = (query.end_marker, query.marker) if query.reverse else (query.marker, query.end_marker)
    start = b""
    if low:
        start = low + b"\x00"
        if not query.reverse and rolled_up(low, query.prefix, query.delimiter) == low:
            start = successor(low) or low + b"\x00"
    return Bounds(max(start, query.prefix), high or None)


def rolled_up(name: bytes, prefix: bytes, delimiter: bytes) -> bytes | None:
    """The common prefix that `name` is listed under, or None if it is listed itself."""
    if not delimiter or not name.startswith(prefix):
        return None
    at = name.find(delimiter, len(prefix))
    return None if at < 0 else name[: at + len(delimiter)]


def successor(prefix: bytes) -> bytes | None:
    """The first name behind all names that begin with `prefix`; None if there is none."""
    stripped = prefix.rstrip(b"\xff")
    return stripped[:-1] + bytes((stripped[-1] + 1,)) if stripped else None


def page_request(space: int, name_hash: bytes, key: bytes, query: ListQuery, limit: int) -> ListRows:
    """The rows of one page from one replica, rolled up there."""
    bounds = bounds_of(query)
    return ListRows(
        space, name_hash, key, bounds.start, bounds.end, query.prefix, query.delimiter, limit, query.reverse, False
    )


Fetch = Callable[[ListRows], Awaitable[Sequence[FoundRows]]]
"""Asks every replica of the majority for the same rows."""


class Fruitless(Exception):
    """A replica shows one name after another that the others have as deleted."""


async def merged_page(
    fetch: Fetch,
    space: int,
    name_hash: bytes,
    key: bytes,
    query: ListQuery,
    limit: int,
    fruitless_rounds_max: int | None = None,
) -> tuple[list[Row | CommonPrefix], bool]:
    """A page merged from several replicas' rows: the items, and whether there are more behind them.

    Raises Fruitless after so many portions in a row without an item.
    """
    fruitless = 0
    bounds = bounds_of(query)
    start, end = bounds.start, bounds.end
    items: list[Row | CommonPrefix] = []
    count = ROLLED_UP_CHUNK_ROWS if query.delimiter else min(limit + 1, MERGE_CHUNK_ROWS)
    while True:
        request = ListRows(space, name_hash, key, start, end, query.prefix, b"", count, query.reverse, False)
        pages = await _found(fetch, request)
        skip_to: bytes | None = None
        certain = await _certain_rows(fetch, request, pages)
        fruitless = 0 if certain else fruitless + 1
        if fruitless_rounds_max is not None and fruitless > fruitless_rounds_max:
            raise Fruitless
        for row in certain:
            prefix = rolled_up(row.name, query.prefix, query.delimiter)
            if len(items) == limit:
                return items, True
            if prefix is None:
                items.append(row)
            else:
                items.append(CommonPrefix(prefix))
                skip_to = prefix
                break
        horizon = horizon_of(pages, query.reverse)
        if skip_to is not None:
            if query.reverse:
                end = skip_to
            else:
                after = successor(skip_to)
                if after is None:
                    return items, False
                start = after
        elif horizon is None:
            return items, False
        else:
            count = min(2 * count, MERGE_CHUNK_ROWS)
            if query.reverse:
                end = horizon
            else:
                start = horizon + b"\x00"


async def _found(fetch: Fetch, request: ListRows) -> list[FoundRows]:
    pages = [page for page in await fetch(request) if page.status == Status.FOUND]
    if not pages:
        raise Unavailable("no replica of the listing answers; retry")
    return pages


async def _certain_rows(fetch: Fetch, request: ListRows, pages: Sequence[FoundRows]) -> list[Row]:
    """The live rows up to the horizon of pages without tombstones, but for those that another replica has as deleted."""
    reverse = request.reverse
    rows = {row.name: row for row in merge_pages(pages, reverse)}
    everywhere = set(rows).intersection(
        *({item.name for item in page.items if isinstance(item, Row)} for page in pages)
    )
    doubtful = [name for name in rows if name not in everywhere]
    count = MERGE_CHUNK_ROWS
    while doubtful:
        low, high = (doubtful[-1], doubtful[0]) if reverse else (doubtful[0], doubtful[-1])
        count = min(count, 2 * len(doubtful) + DOUBT_ROWS_MIN)
        beside = await _found(fetch, request._replace(start=low, end=high + b"\x00", limit=count, deleted=True))
        for row in merge_pages(beside, reverse):
            held = rows.get(row.name)
            if held is not None and version_of(row) > version_of(held):
                rows[row.name] = row
        horizon = horizon_of(beside, reverse)
        left = [name for name in doubtful if horizon is not None and (name < horizon if reverse else name > horizon)]
        if 8 * (len(doubtful) - len(left)) < count:
            count = max(DOUBT_ROWS_MIN, count // 4)  # they stand far apart among tombstones
        doubtful = left
    return [row for row in rows.values() if not row.deleted]


def horizon_of(pages: Sequence[FoundRows], reverse: bool) -> bytes | None:
    """The last name up to which every replica has told what it has; None if all told all."""
    ends = [name_of(page.items[-1]) for page in pages if page.truncated and page.items]
    if not ends:
        return None
    return max(ends) if reverse else min(ends)


def merge_pages(pages: Sequence[FoundRows], reverse: bool) -> Iterator[Row]:
    """The newest version of each name up to the horizon, in order."""
    newest: dict[bytes, Row] = {}
    for page in pages:
        for item in page.items:
            if isinstance(item, Row):
                held = newest.get(item.name)
                if held is None or version_of(item) > version_of(held):
                    newest[item.name] = item
    horizon = horizon_of(pages, reverse)
    for name in sorted(newest, reverse=reverse):
        if horizon is not None and (name < horizon if reverse else name > horizon):
            return
        yield newest[name]


def rows_in(answers: Iterable[Answer]) -> list[Row]:
    """The rows of these answers, without common prefixes."""
    return [row for answer in answers if isinstance(answer, FoundRows) for row in answer.items if isinstance(row, Row)]


def version_of(row: Row) -> tuple[int, int, bool]:
    """What decides which of two rows of one name is the newer; of equal times the deletion."""
    return row.timestamp, row.sub_timestamp, row.deleted


def name_of(item: Row | CommonPrefix) -> bytes:
    return item.name if isinstance(item, Row) else item.prefix

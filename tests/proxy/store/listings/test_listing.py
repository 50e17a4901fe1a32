"""Listings merged from replicas, held against a sorted dictionary."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from proxy.store.listings.listing import bounds_of, merged_page, rolled_up, successor, version_of
from proxy.store.model import ListQuery
from proxy.store.names import container_key
from proxy.store.replicas.quorum import Gather
from storage_node.wire.operations import CommonPrefix, FoundRows, ListRows, Row, Status
from tests.support.small_cluster import small_cluster

EMPTY_ROW = b"\x93\xa1e\xa1t\xa0"
NAMES = st.text(alphabet="ab/\xff", min_size=1, max_size=5).map(lambda text: text.encode("latin-1"))
ROWS = st.lists(st.tuples(NAMES, st.integers(1, 4), st.booleans()), max_size=25)
QUERIES = st.builds(
    ListQuery,
    prefix=st.sampled_from([b"", b"a", b"a/", b"\xff"]),
    delimiter=st.sampled_from([b"", b"/", b"b"]),
    marker=st.one_of(st.just(b""), NAMES),
    end_marker=st.one_of(st.just(b""), NAMES),
    limit=st.integers(1, 6),
    reverse=st.booleans(),
)


def replica_of(rows: list[tuple[bytes, int, bool]]) -> dict[bytes, Row]:
    """A replica that saw these versions: the newest of each name."""
    held: dict[bytes, Row] = {}
    for name, timestamp, deleted in rows:
        row = Row(name, timestamp, 0, deleted, 1, 10, b"")
        if name not in held or version_of(row) > version_of(held[name]):
            held[name] = row
    return held


def answer(held: dict[bytes, Row], request: ListRows, chunk: int) -> FoundRows:
    """What a device that holds these rows says, a few at a time so that horizons matter."""
    names = sorted(
        (
            name
            for name in held
            if name >= request.start
            and (request.end is None or name < request.end)
            and name.startswith(request.prefix)
            and (request.deleted or not held[name].deleted)
        ),
        reverse=request.reverse,
    )
    taken = names[: min(request.limit, chunk)]
    return FoundRows(Status.FOUND, None, tuple(held[name] for name in taken), len(taken) < len(names))


def naive(held: dict[bytes, Row], query: ListQuery) -> tuple[list[bytes], bool]:
    """The whole listing, computed the plain way."""
    low, high = (query.end_marker, query.marker) if query.reverse else (query.marker, query.end_marker)
    skipped = low if not query.reverse and rolled_up(low, query.prefix, query.delimiter) == low else None
    shown: list[bytes] = []
    for name in sorted(held, reverse=query.reverse):
        if held[name].deleted or not name.startswith(query.prefix):
            continue
        if (low and name <= low) or (high and name >= high) or (skipped and name.startswith(skipped)):
            continue
        item = rolled_up(name, query.prefix, query.delimiter) or name
        if not shown or shown[-1] != item:
            shown.append(item)
    return shown[: query.limit], len(shown) > query.limit


@pytest.mark.slow
@given(st.lists(ROWS, min_size=1, max_size=3), QUERIES, st.integers(1, 7))
async def test_merged_listing_is_the_listing_of_the_newest_rows(
    replicas: list[list[tuple[bytes, int, bool]]], query: ListQuery, chunk: int
) -> None:
    """Whatever each replica missed, the merged page shows the newest version of each name, in order, and nothing else."""
    held = [replica_of(rows) for rows in replicas]
    everything = replica_of([row for rows in replicas for row in rows])

    async def fetch(request: ListRows) -> Sequence[FoundRows]:
        return [answer(rows, request, chunk) for rows in held]

    items, truncated = await merged_page(fetch, 1, b"h" * 16, b"/a/c", query, query.limit)
    shown = [item.prefix if isinstance(item, CommonPrefix) else item.name for item in items]
    assert (shown, truncated) == naive(everything, query)


@given(NAMES)
def test_successor_is_behind_all_that_begins_with_the_prefix(prefix: bytes) -> None:
    """Every name with the prefix sorts before its successor, and the successor does not have the prefix."""
    after = successor(prefix)
    if after is None:
        assert prefix == b"\xff" * len(prefix)
    else:
        assert prefix + b"\xff" * 8 < after
        assert not after.startswith(prefix)


def test_a_rolled_up_prefix_as_marker_skips_what_it_covers() -> None:
    """Continuing from a common prefix does not list the same prefix again."""
    assert bounds_of(ListQuery(marker=b"dir/", delimiter=b"/")).start == b"dir0"
    assert bounds_of(ListQuery(marker=b"dir/a", delimiter=b"/")).start == b"dir/a\x00"


@pytest.mark.parametrize("delimiter", [b"", b"/"])
async def test_a_merge_does_not_read_what_was_deleted(delimiter: bytes) -> None:
    """Behind 3,000 names that all replicas have as deleted, one that is on its way costs a few rows."""
    dead = [(b"k%04d" % number, 2, True) for number in range(3_000)]
    held = [replica_of([*dead, (b"z/1", 3, False), *more]) for more in ([], [(b"z/2", 4, False)], [(b"z/1", 5, True)])]
    read: list[int] = []

    async def fetch(request: ListRows) -> Sequence[FoundRows]:
        pages = [answer(rows, request, request.limit) for rows in held]
        read.append(sum(len(page.items) for page in pages))
        return pages

    items, truncated = await merged_page(fetch, 1, b"h" * 16, b"/a/c", ListQuery(delimiter=delimiter), 1)
    assert [item[0] for item in items] == [b"z/" if delimiter else b"z/2"]
    assert not truncated
    assert sum(read) < 20
    assert len(read) <= 3


async def test_a_replica_that_missed_deletions_does_not_hold_up_a_listing(monkeypatch: pytest.MonkeyPatch) -> None:
    """It shows a hundred names that are gone: after a few of them the others' word is taken."""
    async with small_cluster() as small:
        store, place = small.store, ("AUTH_a", b"c")
        await store.create_container(*place, {})
        names = [b"k%03d" % number for number in range(100)]

        async def put_all(names: list[bytes], timestamp: int, *, deleted: bool = False) -> None:
            async with trio.open_nursery() as nursery:
                for name in names:
                    row = partial(store.put_row, *place, name, timestamp, 0, 1, EMPTY_ROW, deleted=deleted)
                    nursery.start_soon(row)

        await put_all([*names, b"z"], small.cluster.clock.stamp())
        away = small.primaries(container_key(*place))[0]
        await away.stop()
        await small.until_connected(connected=False, nodes=[away])
        await put_all(names, small.cluster.clock.stamp(), deleted=True)
        await away.start()
        await small.until_connected(connected=True, nodes=[away])
        asked = [0]
        ask = Gather.ask

        def counted(self: Gather, *arguments: object) -> bool:
            asked[0] += 1
            return ask(self, *arguments)  # type: ignore[arg-type]

        monkeypatch.setattr(Gather, "ask", counted)
        page = await store.list_objects(*place, ListQuery(limit=1))
        assert [item.name for item in page.items] == [b"z"]  # type: ignore[union-attr]
        assert asked[0] <= 40


@pytest.mark.medium
async def test_a_page_in_parts_is_the_page(monkeypatch: pytest.MonkeyPatch) -> None:
    """Rolled up or backwards, it is taken three names at a time, and says the same as in one piece."""
    async with small_cluster() as small:
        store, place = small.store, ("AUTH_a", b"c")
        await store.create_container(*place, {})
        for name in [b"a", b"b/1", b"b/2", b"b0", b"c/1", b"d", b"e", b"f/", b"f/g/h", b"g", b"h", b"i/j", b"k"]:
            await store.put_row(*place, name, small.cluster.clock.stamp(), 0, 1, EMPTY_ROW)
        queries = [
            ListQuery(prefix=prefix, delimiter=delimiter, marker=marker, limit=limit, reverse=reverse)
            for prefix, marker in ((b"", b""), (b"", b"b/"), (b"f/", b""))
            for delimiter in (b"", b"/")
            for limit in (1, 5, 7, 9, 100)
            for reverse in (False, True)
        ]
        whole = [await store.list_objects(*place, query) for query in queries]
        monkeypatch.setattr("proxy.store.listings.catalogs.PART_ROWS", 3)
        for query, wanted in zip(queries, whole, strict=True):
            page = await store.list_objects(*place, query)
            assert (list(page.items), page.truncated) == (list(wanted.items), wanted.truncated), query

"""Corrected pages and totals, against a container that has all its rows."""

from __future__ import annotations

from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st

from proxy.store.listings.listing import name_of, version_of
from proxy.store.listings.pending.entries import corrected_page, corrected_totals, entries_of, pending_row, removal_of
from proxy.store.model import ListQuery
from storage_node.wire.operations import PENDING_PREFIX, Catalog, CommonPrefix, Row

NAMES = st.text("ab/", min_size=1, max_size=3).map(str.encode)
ROWS = st.lists(st.tuples(NAMES, st.integers(1, 4), st.booleans(), st.integers(0, 99)), max_size=12).map(
    lambda drawn: {name: Row(name, stamp, 0, deleted, 1, size, b"") for name, stamp, deleted, size in drawn}
)
QUERIES = st.builds(
    ListQuery,
    st.sampled_from((b"", b"a", b"a/")),
    st.sampled_from((b"", b"/", b"b/")),
    st.just(b"") | NAMES,
    st.just(b"") | NAMES,
    st.integers(1, 5),
    st.booleans(),
)


def naive_listing(rows: dict[bytes, Row], query: ListQuery) -> list[Row | CommonPrefix]:
    """All pages."""
    low, high = (query.end_marker, query.marker) if query.reverse else (query.marker, query.end_marker)
    items: list[Row | CommonPrefix] = []
    for name, row in sorted(rows.items(), reverse=query.reverse):
        if not row.deleted and name.startswith(query.prefix) and low < name < (high or b"z"):
            head, delimiter, _ = name.removeprefix(query.prefix).partition(query.delimiter or b"z")
            item = CommonPrefix(query.prefix + head + delimiter) if delimiter else row
            if item not in items and name_of(item) != query.marker:
                items.append(item)
    return items


@given(ROWS, ROWS, QUERIES)
def test_corrected_pages_add_up_to_the_whole_listing(stored, resolved, query) -> None:
    """Objects are exact. A common prefix may outlast a deletion that has no row yet, and so is not acknowledged."""
    items, part, truncated = [], query, True
    while truncated:
        rest = naive_listing(stored, part)
        page, truncated = rest[: query.limit], len(rest) > query.limit
        corrected = corrected_page(page, truncated, resolved.values(), part)
        items += corrected[: query.limit]
        truncated |= len(corrected) > query.limit
        if truncated:
            part = replace(query, marker=name_of((corrected[: query.limit] or page)[-1]))
    # A stored tombstone that is newer than a resolved row was written during the listing: either answer is right.
    live = [row for row in stored.values() if not row.deleted]
    newest = {row.name: row for row in sorted([*resolved.values(), *live], key=version_of)}
    either = naive_listing(stored, query) + naive_listing(resolved, query)
    expected = {*naive_listing(newest, query), *(item for item in either if isinstance(item, CommonPrefix))}
    assert items == sorted(expected, key=name_of, reverse=query.reverse)


def catalog_of(rows: dict[bytes, Row], pending_count: int = 0) -> Catalog:
    sizes = [row.size_bytes for row in rows.values() if not row.deleted]
    empty = Catalog._make([0] * len(Catalog._fields))
    return empty._replace(row_count=len(sizes) + pending_count, object_count=len(sizes), size_bytes=sum(sizes))


@given(ROWS, ROWS, st.integers(0, 3))
def test_corrected_totals_are_those_of_all_rows(stored, resolved, pending_count) -> None:
    """Overwrites and deletions count once, and pending rows do not count."""
    replaced = [row for name, row in stored.items() if name in resolved]
    assert corrected_totals(catalog_of(stored, pending_count), replaced, resolved) == catalog_of(stored | resolved)


def test_a_removal_lies_between_two_versions() -> None:
    """So a reader cannot delete entries that it has not seen."""
    first, second = (pending_row(PENDING_PREFIX, 7, version, [(b"a", 7)]) for version in (1, 2))
    assert entries_of(first) == ((b"a", 7),)
    assert version_of(first) < version_of(removal_of(bytes(16), first)) < version_of(second)

"""Which objects an import copies, keeps and deletes, decided from listings and notes."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ringstead.commands.imports.compare import Copied, KeyVerdict, Listed, decide, in_order, joined
from ringstead.errors import RingsteadError


def row(etag: str, modified_s: int = 1, size_bytes: int = 1) -> Listed:
    return Listed("key", etag, size_bytes, modified_s)


def note(source_etag: str, etag: str | None, modified_s: int = 1, complete: bool = True) -> Copied:
    return Copied("key", source_etag, modified_s, etag, complete)


@pytest.mark.parametrize(
    ("source", "here", "copied", "verdict"),
    [
        (row("a"), None, None, KeyVerdict.COPY),
        (row("a"), row("a", 9), None, KeyVerdict.SAME),  # copied with another program
        (row("a"), row("b", 9), None, KeyVerdict.CONFLICT),
        (row("a"), row("a", 9, 2), None, KeyVerdict.CONFLICT),
        (row("a"), row("a", 9), note("a", "a"), KeyVerdict.SAME),
        (row("a-2"), row("b-1", 9), note("a-2", "b-1"), KeyVerdict.SAME),  # in other parts
        (row("b", 2), row("a", 9), note("a", "a"), KeyVerdict.COPY),
        (row("a", 2), row("a", 9), note("a", "a"), KeyVerdict.COPY),  # the same bytes with other headers
        (row("a"), row("c", 9), note("a", "a"), KeyVerdict.KEPT),
        (row("a"), None, note("a", "a"), KeyVerdict.KEPT),
        (row("b", 2), None, note("a", "a"), KeyVerdict.COPY),
        (row("b", 2), row("c", 9), note("a", "a"), KeyVerdict.CONFLICT),
        (row("a"), None, note("a", None, complete=False), KeyVerdict.COPY),
        (row("a"), row("a", 9), note("a", None, complete=False), KeyVerdict.SAME),
        (row("b", 2), row("a", 9), note("b", "a", 2, complete=False), KeyVerdict.COPY),
        (row("b", 2), row("b", 9), note("b", "a", 2, complete=False), KeyVerdict.COPY),
        (row("b", 2), row("c", 9), note("b", "a", 2, complete=False), KeyVerdict.CONFLICT),
        (None, row("a", 9), note("a", "a"), KeyVerdict.GONE),
        (None, row("c", 9), note("a", "a"), KeyVerdict.OTHER),
        (None, row("c", 9), None, KeyVerdict.OTHER),
        (None, None, note("a", "a"), KeyVerdict.OTHER),
    ],
)
def test_what_to_do_with_an_object(
    source: Listed | None, here: Listed | None, copied: Copied | None, verdict: KeyVerdict
) -> None:
    """It is copied where the source has something new, unless a client has written to Ringstead."""
    assert decide(source, here, copied) is verdict
    if verdict in (KeyVerdict.KEPT, KeyVerdict.CONFLICT):
        assert decide(source, here, copied, overwrite=True) is KeyVerdict.COPY
    else:
        assert decide(source, here, copied, overwrite=True) is verdict


SIDES = st.dictionaries(st.text(max_size=2), st.integers(0, 3))


@pytest.mark.slow
@given(SIDES, SIDES, SIDES)
def test_streams_are_joined_by_key(source: dict[str, int], here: dict[str, int], copied: dict[str, int]) -> None:
    """Each key comes once, in order, with what each side has of it."""
    found = list(
        joined(
            (Listed(key, "s", size, 0) for key, size in sorted(source.items())),
            (Listed(key, "h", size, 0) for key, size in sorted(here.items())),
            (Copied(key, "c", size, None, True) for key, size in sorted(copied.items())),
        )
    )
    assert [next(side.key for side in sides if side) for sides in found] == sorted({*source, *here, *copied})
    for index, side in enumerate((source, here, copied)):
        assert [sides[index].key for sides in found if sides[index]] == sorted(side)  # type: ignore[union-attr]


def test_a_listing_out_of_order_is_refused() -> None:
    """Objects would be taken for missing."""
    rows = [Listed(key, "", 0, 0) for key in ("a", "c", "b")]
    with pytest.raises(RingsteadError, match="the source does not list"):
        list(in_order(rows, "the source"))

"""Swift's notation of version ids."""

from __future__ import annotations

from decimal import Decimal

from hypothesis import given
from hypothesis import strategies as st

from proxy.store.version_names import id_of
from proxy.swift.version_ids import coarse, parse_version, shown_id
from storage_node.timestamp import TIMESTAMP_MAX, from_microseconds

timestamps = st.integers(1 << 32, TIMESTAMP_MAX)


@given(timestamps, st.integers(1, 1 << 17), st.booleans())
def test_ids_name_one_timestamp_and_sort_by_age(timestamp: int, step: int, imported: bool) -> None:
    """In both APIs' forms, as text and as numbers."""
    later = timestamp
    earlier = coarse(later - step) if imported else later - step
    for one in (earlier, later):
        assert parse_version(shown_id(one)) == parse_version(id_of(one)) == one
    assert shown_id(earlier) < shown_id(later)
    assert Decimal(shown_id(earlier)) < Decimal(shown_id(later))


def test_an_id_of_swifts_stays_as_it_is() -> None:
    """Also where it ends in zeros."""
    assert shown_id(from_microseconds(1_700_000_000_123_450)) == "1700000000.12345"
    assert shown_id(from_microseconds(1_700_000_000_000_000)) == "1700000000.00000"

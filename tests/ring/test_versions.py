"""Versions of an object lie beside it, the newest first."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ring.builder.new_ring import build_ring
from ring.versions import SHARED_BYTES, hash_beside, pack_age, timestamp_of
from storage_node.wire import operations
from tests.ring.test_ring import devices

timestamps = st.integers(0, (1 << 64) - 1)


@given(timestamps, timestamps)
def test_newer_versions_sort_first(one: int, other: int) -> None:
    """An age sorts against its timestamp, comes back as that, and holds nothing that begins a character."""
    assert (pack_age(one) < pack_age(other)) == (one > other)
    assert timestamp_of(pack_age(one)) == one
    assert all(byte >> 6 == 2 for byte in pack_age(one))


@pytest.mark.parametrize("age", [b"", b"\x80" * 10, b"\x90" + b"\x80" * 10, b"\x80" * 10 + b"a"])
def test_what_is_no_age_is_refused(age: bytes) -> None:
    """Bytes that `pack_age` does not make have no timestamp."""
    with pytest.raises(ValueError, match="not a valid age"):
        timestamp_of(age)


def test_versions_lie_beside_their_object() -> None:
    """Object and versions share half of their hashes, the container of versions differs from its own in one bit."""
    ring = build_ring(devices(3), 8, 3, seed=7)
    own = ring.hash_key(b"/a/c/some/name")
    newer, older = (
        ring.hash_key(b"/a/\x00versions\x00c/some/name\x00" + pack_age(timestamp)) for timestamp in (8 << 40, 7 << 40)
    )
    assert own[:SHARED_BYTES] == newer[:SHARED_BYTES] == older[:SHARED_BYTES]
    assert newer < older
    container, beside = ring.hash_key(b"/a/c"), ring.hash_key(b"/a/\x00versions\x00c")
    assert int.from_bytes(container, "big") ^ int.from_bytes(beside, "big") == 1
    assert SHARED_BYTES == operations.SHARED_BYTES


def test_other_names_with_the_mark_are_placed_as_ever() -> None:
    """A note of ours may quote a version's key: its place is that of its own bytes."""
    ring = build_ring(devices(3), 8, 3, seed=7)
    quoting = b"/.ringstead/\x00leavings/1/a/\x00versions\x00c/name\x00" + pack_age(5)
    assert ring.hash_key(quoting) == hash_beside(quoting, ring.seed)
    assert ring.hash_key(quoting)[:SHARED_BYTES] != ring.hash_key(b"/a/c/name")[:SHARED_BYTES]

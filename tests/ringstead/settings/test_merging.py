"""Lists of nodes and generations of the cluster key end the same, in whatever order nodes exchange them."""

from __future__ import annotations

from typing import TypeVar

from hypothesis import given
from hypothesis import strategies as st

from ringstead.settings.key_generations import Generation, Generations, Stage
from ringstead.settings.node_list import Entry, NodeList

Mergeable = TypeVar("Mergeable", NodeList, Generations)
FIRST = Generations.of_key(bytes(32)).first
NUMBERS = {b"a" * 32: 2, b"b" * 32: 2, b"c" * 32: 3, b"d" * 32: 4}
"""The later keys. Two of them were made at once."""

_plain_entries = st.builds(Entry, st.integers(1, 3), st.sampled_from("abc"), st.booleans(), st.integers(0, 3))
entries = st.builds(Entry.merged, _plain_entries, _plain_entries)
lists = st.builds(NodeList, st.dictionaries(st.integers(1, 3), entries), st.booleans())


@st.composite
def generations(draw: st.DrawFn) -> Generations:
    """Return what one node may have: any of the keys, each at any stage."""
    later = []
    for key in sorted(draw(st.sets(st.sampled_from(sorted(NUMBERS))))):
        stage, grace_s = draw(st.sampled_from(Stage)), draw(st.integers(0, 3))
        is_active = stage >= Stage.ACTIVE
        active_s = draw(st.integers(1, 3)) if is_active else 0
        later.append(Generation(NUMBERS[key], key, stage, 1, grace_s, active_s, is_active and draw(st.booleans())))
    return Generations((FIRST, *later))


def check_laws(a: Mergeable, b: Mergeable, c: Mergeable) -> None:
    assert a.merged(b) == b.merged(a)
    assert a.merged(b).merged(c) == a.merged(b.merged(c))
    assert a.merged(a) == a


@given(lists, lists, lists)
def test_merging_lists_is_commutative_associative_and_idempotent(a: NodeList, b: NodeList, c: NodeList) -> None:
    """Also where a closed list replaces an open one."""
    check_laws(a, b, c)


@given(generations(), generations(), generations())
def test_merging_generations_is_commutative_associative_and_idempotent(
    a: Generations, b: Generations, c: Generations
) -> None:
    check_laws(a, b, c)


@given(lists, lists)
def test_no_merge_revives_a_serial_that_a_closed_list_has_ended(own: NodeList, other: NodeList) -> None:
    merged = own.closed().merged(other)
    assert all(merged.ended_serials[number] >= serial for number, serial in own.ended_serials.items())


@given(generations(), generations())
def test_no_merge_drops_a_key_or_revives_an_ended_one(own: Generations, other: Generations) -> None:
    merged = own.merged(other).key_set()
    ended = set(own.key_set().known) - set(own.key_set().accepted)
    assert set(merged.known) == {*own.key_set().known, *other.key_set().known}
    assert not ended.intersection(merged.accepted)
    assert merged.present in merged.accepted

"""Finding changes by identity."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from scheduler.drivers.differences import Selection, Tally, _mismatches, differing

OBJECTS = [[] for _ in range(12)]
SOME = st.lists(st.sampled_from(range(len(OBJECTS))), unique=True)


@pytest.mark.medium
@given(SOME, SOME)
def test_only_the_objects_that_one_side_lacks_are_returned(old, new):
    """Neither their order nor their equality matters."""
    found = differing([OBJECTS[n] for n in old], [OBJECTS[n] for n in new])
    for objects, numbers in zip(found, ({*old} - {*new}, {*new} - {*old}), strict=True):
        assert sorted(map(id, objects)) == sorted(id(OBJECTS[n]) for n in numbers)


def test_insertions_and_removals_leave_the_rest_to_the_quick_pass():
    """What follows them is shifted, and must not be handled item by item."""
    old = [[] for _ in range(1000)]
    new = [*old[:100], [], [], [], *old[100:500], *old[505:900], [], *old[900:]]
    gone, come = _mismatches(old, new)
    assert len(gone) + len(come) < 40
    assert [len(each) for each in differing(old, new)] == [5, 4]


def test_selections_and_tallies_look_at_each_item_once() -> None:
    """They follow items that come, go and move, and give what a pass over all would."""
    looked_at = []

    def shares(item: list[int]) -> list[tuple[int, int]]:
        looked_at.append(item)
        return [(item[0] % 2, item[0])]

    selection, tally = Selection(lambda item: item[0] > 2), Tally(shares)
    one, two, three, four, five = ([number] for number in range(1, 6))
    assert (selection.of((one, two, three)), tally.of((one, two, three))) == ([three], {0: 2, 1: 4})
    looked_at.clear()
    later = (five, one, four, two)
    assert (sorted(selection.of(later)), tally.of(later)) == ([four, five], {0: 6, 1: 6})
    assert sorted(looked_at) == [three, four, five]
    assert (selection.of(()), tally.of(())) == ([], {})

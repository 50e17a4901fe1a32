"""Finding changes by identity."""

from hypothesis import given
from hypothesis import strategies as st

from scheduler.drivers.differences import differing

OBJECTS = [[] for _ in range(12)]
SOME = st.lists(st.sampled_from(range(len(OBJECTS))), unique=True)


@given(SOME, SOME)
def test_only_the_objects_that_one_side_lacks_are_returned(old, new):
    """Neither their order nor their equality matters."""
    found = differing([OBJECTS[n] for n in old], [OBJECTS[n] for n in new])
    for objects, numbers in zip(found, ({*old} - {*new}, {*new} - {*old}), strict=True):
        assert sorted(map(id, objects)) == sorted(id(OBJECTS[n]) for n in numbers)

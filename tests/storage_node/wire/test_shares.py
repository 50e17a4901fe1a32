"""storage_node.wire.shares: which project's transfer begins next."""

from __future__ import annotations

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from trio.testing import wait_all_tasks_blocked

from storage_node.wire.shares import PROJECT, Place, Shares, queued


def fill(shares: Shares, project: str, *, slow: bool = True) -> list[Place]:
    """All places that a project gets without waiting."""
    token, places = PROJECT.set(project), []
    while (place := shares.try_take()) is not None:
        places.append(place)
        if slow:
            shares.mark_slow(place)
    PROJECT.reset(token)
    return places


def test_each_further_project_gets_half_of_what_is_left() -> None:
    """Slow clients of seven projects leave a place for an eighth, and all places come back."""
    shares = Shares(16, 48)
    for _ in range(2):
        held = [fill(shares, project) for project in "abcdefghi"]
        assert list(map(len, held)) == [64, 32, 16, 8, 4, 2, 1, 1, 0]
        for places in held:
            for place in places:
                shares.give_back(place)
        assert not shares._shares


def test_quick_transfers_are_limited_for_each_project() -> None:
    """Long transfers that never pause don't keep another project out either."""
    shares = Shares(16, 48)
    assert [len(fill(shares, project, slow=False)) for project in "ab"] == [16, 16]


def test_shares_become_equal_as_transfers_end() -> None:
    """The project that came first does not get its places back while others want them."""
    shares = Shares(16, 48)
    held = {project: fill(shares, project) for project in "abc"}
    for _ in range(64):
        for project in held:
            shares.give_back(held[project].pop(0))
            for asking, places in held.items():
                places += fill(shares, asking)
    assert all(31 <= len(places) <= 33 for places in held.values())


async def test_a_cancelled_wait_keeps_no_place() -> None:
    """That also holds if the place is granted between the cancellation and the waiter's next step."""
    shares = Shares(1, 0)
    for granted_meanwhile in (False, True):
        place = await shares.take()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(shares.take)
            await wait_all_tasks_blocked()
            assert shares.waiting_count == 1
            nursery.cancel_scope.cancel()
            if granted_meanwhile:
                shares.give_back(place)
        if not granted_meanwhile:
            shares.give_back(place)
        assert not shares._shares


async def test_the_order_of_queueing_counts() -> None:
    """A task that reaches the device earlier does not overtake, and a place that was not taken comes back."""
    used, unused = Shares(1, 0), Shares(1, 0)
    with queued([used, unused]):
        assert used.try_take() is None
        used.give_back(await used.take())
    assert not used._shares
    assert not unused._shares


@pytest.mark.medium
@given(st.lists(st.tuples(st.sampled_from("abcd"), st.sets(st.integers(0, 2), min_size=1)), max_size=24), st.data())
def test_uploads_to_several_devices_never_deadlock(uploads: list[tuple[str, set[int]]], data: st.DataObject) -> None:
    """Whenever uploads arrive, end or turn slow, one that is under way has all its places."""
    devices = [Shares(1, 1) for _ in range(3)]
    under_way: list[list[tuple[Shares, Place]]] = []
    while uploads or under_way:
        ready = [at for at, upload in enumerate(under_way) if all(place.granted.is_set() for _, place in upload)]
        assert ready or not under_way
        if uploads and (not ready or data.draw(st.integers(0, 3))):
            project, numbers = uploads.pop()
            token = PROJECT.set(project)
            under_way.append([(devices[number], devices[number]._ask()) for number in sorted(numbers)])
            PROJECT.reset(token)
        else:
            for shares, place in under_way.pop(data.draw(st.sampled_from(ready))):
                shares.give_back(place)
        held = [(shares, place) for upload in under_way for shares, place in upload if place.granted.is_set()]
        if held and data.draw(st.booleans()):
            shares, place = held[data.draw(st.integers(0, len(held) - 1))]
            shares.mark_slow(place)

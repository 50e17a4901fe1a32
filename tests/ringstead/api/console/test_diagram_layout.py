"""The layout of the network diagram, for any project."""

from __future__ import annotations

from itertools import combinations

from hypothesis import given, settings
from hypothesis import strategies as st

from ringstead.api.console.cloud.diagram_layout import BOXES_MAX, WIDTH, Balanced, Box, Network, Router, Thing, lay_out
from ringstead.api.console.frame.view import Badge, Link

INNER, OUTER = ("a", "b", "c"), ("x", "y")


def thing(note_count: int = 0) -> Thing:
    return Thing("Server", Link("one", ""), Badge(""), notes=("",) * note_count)


THINGS = st.integers(0, 3).map(thing)
SEVERAL = st.lists(THINGS, max_size=7)
BALANCED = st.lists(st.builds(Balanced, st.lists(THINGS, min_size=1, max_size=3), SEVERAL), max_size=2)
NETWORKS = st.tuples(*(st.builds(Network, st.just(key), THINGS, BALANCED, SEVERAL) for key in INNER))
ROUTERS = st.builds(Router, THINGS, st.sampled_from(("", *OUTER)), st.lists(st.sampled_from(INNER), unique=True))


def overlap(one: Box, other: Box) -> bool:
    across = min(one.x + one.width, other.x + other.width) > max(one.x, other.x)
    return across and min(one.y + one.height, other.y + other.height) > max(one.y, other.y)


def contains(outer: Box, inner: Box) -> bool:
    across = outer.x <= inner.x and inner.x + inner.width <= outer.x + outer.width
    return across and outer.y <= inner.y and inner.y + inner.height <= outer.y + outer.height


@settings(max_examples=40, deadline=None)
@given(NETWORKS, st.lists(ROUTERS, max_size=4))
def test_things_lie_in_their_frames_and_never_overlap(networks, routers):
    """Each connection of a router has its wire, and each load balancer with members its arrow."""
    externals = [Network(key, thing(1)) for key in OUTER if any(router.outside == key for router in routers)]
    picture = lay_out(externals, routers, networks)
    frames = [frame for frame in picture.frames if frame.thing]
    assert not any(overlap(*pair) for group in (picture.boxes, frames) for pair in combinations(group, 2))
    assert all(contains(Box(0, 0, WIDTH, picture.height), box) for box in (*picture.boxes, *picture.frames))
    assert all(contains(frame, box) for frame in picture.frames for box in picture.boxes if overlap(frame, box))
    for network in networks:
        [frame] = [frame for frame in frames if frame.thing is network.thing]
        own = [*network.servers, *(one for each in network.balanced for one in (*each.balancers, *each.members))]
        assert sorted(map(id, own)) == sorted(id(box.thing) for box in picture.boxes if contains(frame, box))
    assert len(picture.wires) == sum(len(router.inside) + bool(router.outside) for router in routers)
    assert len(picture.arrows) == sum(len(each.balancers) for one in networks for each in one.balanced if each.members)


def test_a_large_network_is_cut_short():
    """The picture says how many servers it leaves out."""
    picture = lay_out([], [], [Network("a", thing(), servers=[thing()] * 10_000)])
    [(_, y, count)] = picture.omitted
    assert (len(picture.boxes), count) == (BOXES_MAX, 10_000 - BOXES_MAX)
    assert picture.boxes[-1].y + picture.boxes[-1].height < y < picture.height

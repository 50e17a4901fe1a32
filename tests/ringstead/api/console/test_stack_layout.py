"""The layout of a stack's graph, for any dependencies."""

from __future__ import annotations

from itertools import combinations
from random import Random

import pytest

from ringstead.api.console.stacks.layout import LAYERS_MAX, ROW_BOXES_MAX, lay_out
from scheduler.answers.stacks import StackResource


def resource(name: object, *requires: object, kind: str = "OS::Nova::Server") -> StackResource:
    return StackResource(str(name), "", kind, "", "", "", "CREATE", "COMPLETE", "", 0, 0, tuple(map(str, requires)))


@pytest.mark.parametrize("count", [1, 5, 12, 40, 1000])
def test_boxes_lie_below_their_dependencies_and_clear_of_boxes_and_lanes(count: int) -> None:
    """Each resource is in one box, however many types there are."""
    random = Random(count)
    resources = [
        resource(n, *random.sample(range(n), min(n, random.randrange(3))), kind=str(n % 9)) for n in range(count)
    ]
    graph = lay_out(resources)
    box_of = {each.name: box for box in graph.boxes for each in box.resources}
    assert len(box_of) == sum(len(box.resources) for box in graph.boxes) == count
    assert all(box_of[name].y < box_of[each.name].y for each in resources for name in each.requires)
    nodes = list(graph.boxes)
    for node in nodes:
        nodes += [each for each in node.below if not each.resources]
    assert all(node.width / 2 - 1 < node.x < graph.width - node.width / 2 + 1 for node in nodes)
    assert all(abs(a.x - b.x) > (a.width + b.width) / 2 for a, b in combinations(nodes, 2) if a.layer == b.layer)
    assert len(graph.boxes) <= ROW_BOXES_MAX * LAYERS_MAX


def test_a_thousand_alike_share_a_box_and_implied_lines_are_left_out() -> None:
    """The one of another type keeps its own."""
    servers = [resource(n, "net", "subnet") for n in range(1000)]
    graph = lay_out([resource("net"), resource("subnet", "net"), resource("port", "subnet", kind="Port"), *servers])
    assert ([len(box.resources) for box in graph.boxes], len(graph.lines)) == ([1, 1, 1000, 1], 3)


def test_a_long_chain_is_cut_and_a_cycle_is_shown() -> None:
    """A dependency on a resource that is gone is ignored."""
    assert lay_out([resource(n, n - 1) for n in range(1000)]).omitted == 1000 - LAYERS_MAX
    assert len(lay_out([resource("a", "b"), resource("b", "a")]).boxes) == 2

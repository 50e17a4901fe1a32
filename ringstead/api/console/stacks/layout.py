"""Where each resource of a stack's graph goes. Pure.

Problem: a stack has five resources or thousands, and a box for each with a line for each dependency soon hides everything.

Idea: layers, after Sugiyama. A resource lies below all that it depends on. In a crowded layer, resources of one type share a
box. A dependency that follows from others is not drawn, and a line that skips layers gets a lane between their boxes.

Rejected: Graphviz, which would be one more program to install. Ordering by state, which would move boxes at every update.

Invariants: boxes never overlap, and no line crosses a box. The number of boxes is bounded, whatever the stack.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from statistics import fmean
from typing import Final, NamedTuple

from scheduler.answers.stacks import StackResource

BOX_WIDTH: Final = 164
BOX_HEIGHT: Final = 66
ROW_BOXES_MAX: Final = 5
"""As many as fit beside the navigation on a laptop."""
LAYERS_MAX: Final = 30
_GAP: Final = 16
_ROW_HEIGHT: Final = BOX_HEIGHT + 40


@dataclass(eq=False)
class Node:
    """A box, or without resources a piece of a lane. `x` is its middle."""

    layer: int
    resources: Sequence[StackResource] = ()
    x: float = 0
    above: list[Node] = field(default_factory=list, repr=False)
    below: list[Node] = field(default_factory=list, repr=False)

    @property
    def width(self) -> int:
        return BOX_WIDTH if self.resources else 0

    @property
    def y(self) -> int:
        return self.layer * _ROW_HEIGHT


class Graph(NamedTuple):
    boxes: list[Node]
    lines: list[tuple[str, bool]]
    """SVG paths, and whether each ends at a box."""
    width: int
    height: int
    omitted: int
    """The number of resources beyond LAYERS_MAX."""


def lay_out(resources: Sequence[StackResource]) -> Graph:
    """Return the boxes and lines of the dependency graph of one template's resources. There must be at least one."""
    layers = _layers(resources)
    rows = []
    for index, layer in enumerate(layers[:LAYERS_MAX]):
        rows.append([Node(index, group) for group in _grouped(layer)])
    boxes = [box for row in rows for box in row]
    _connect(boxes, rows)
    width = max(sum(node.width + _GAP for node in row) for row in rows) - _GAP
    for row in rows:
        _place(row, width, lambda node: node.above)
    for _ in range(3):
        for row in reversed(rows):
            _place(row, width, lambda node: node.below)
        for row in rows:
            _place(row, width, lambda node: node.above or node.below)
    nodes = [node for row in rows for node in row]
    lines = [(_line(upper, node), bool(node.resources)) for node in nodes for upper in node.above]
    height = boxes[-1].y + BOX_HEIGHT
    omitted = sum(len(layer) for layer in layers[LAYERS_MAX:])
    return Graph(boxes, lines, width, height, omitted)


def _layers(resources: Sequence[StackResource]) -> list[list[StackResource]]:
    """Sort the resources into layers from the top down, so that each lies below all that it depends on."""
    names = {each.name for each in resources}
    requires = {each.name: names.intersection(each.requires) for each in resources}
    sorter = TopologicalSorter(requires)
    count = 0
    with suppress(CycleError):  # old and new dependencies can form one during an update; it goes into the last layer
        sorter.prepare()
    depths: dict[str, int] = {}
    while ready := sorter.get_ready():
        depths |= dict.fromkeys(ready, count)
        sorter.done(*ready)
        count += 1
    # What depends on nothing moves down to its first user, which shortens the lines.
    for name, depth in reversed(list(depths.items())):
        depths |= {other: depth - 1 for other in requires[name] if not requires[other]}
    layers: list[list[StackResource]] = [[] for _ in range(count + 1)]
    for each in sorted(resources, key=lambda each: each.name):
        layers[depths.get(each.name, count)].append(each)
    return list(filter(None, layers))


def _grouped(layer: Sequence[StackResource]) -> list[list[StackResource]]:
    """Divide a layer's resources among at most `ROW_BOXES_MAX` boxes, and return the resources of each box.

    The most frequent types share boxes first. If there are still too many, the last box takes the rest.
    """
    by_type: defaultdict[str, list[StackResource]] = defaultdict(list)
    for each in layer:
        by_type[each.type].append(each)
    groups = []
    excess = len(layer) - ROW_BOXES_MAX
    for same in sorted(by_type.values(), key=len, reverse=True):
        if excess > 0:
            groups.append(same)
        else:
            groups += [[each] for each in same]
        excess -= len(same) - 1
    boxes = groups[: ROW_BOXES_MAX - 1]
    rest = [each for group in groups[ROW_BOXES_MAX - 1 :] for each in group]
    if rest:
        boxes.append(rest)
    return boxes


def _direct_dependencies(boxes: Sequence[Node]) -> Iterator[tuple[Node, Node]]:
    """Yield the pairs of an upper box and a lower one that depends on it, except those that follow from other pairs."""
    box_of = {each.name: box for box in boxes for each in box.resources}
    ancestors: dict[Node, set[Node]] = {}
    for box in boxes:
        required = {box_of.get(name) for each in box.resources for name in each.requires}
        uppers = [each for each in boxes if each in required and each.layer < box.layer]
        implied = {each for upper in uppers for each in ancestors[upper]}
        ancestors[box] = implied.union(uppers)
        yield from ((upper, box) for upper in uppers if upper not in implied)


def _connect(boxes: Sequence[Node], rows: Sequence[list[Node]]) -> None:
    """Link the boxes that depend on each other. A line that skips layers gets a lane, whose pieces are added to `rows`.

    All long lines from one box share a lane.
    """
    lanes = {box: [box] for box in boxes}
    links = []
    for upper, box in _direct_dependencies(boxes):
        lane = lanes[upper]
        for layer in range(lane[-1].layer + 1, box.layer):
            lane.append(Node(layer))
            rows[layer].append(lane[-1])
        links.append((lane[-1], box))
    for lane in lanes.values():
        links += pairwise(lane)
    for upper, lower in links:
        upper.below.append(lower)
        lower.above.append(upper)


def _place(row: list[Node], width: int, neighbours: Callable[[Node], list[Node]]) -> None:
    """Move each node as near to its neighbours' middle as the others in its row allow."""
    wanted: dict[Node, float] = {}
    for node in row:
        middles = [each.x for each in neighbours(node)]
        own_middle = node.x or width / 2
        wanted[node] = fmean(middles) if middles else own_middle
    row.sort(key=wanted.__getitem__)
    from_left = _packed([(wanted[node], node.width) for node in row], width)
    from_right = _packed([(width - wanted[node], node.width) for node in reversed(row)], width)
    for node, left, right in zip(row, from_left, reversed(from_right), strict=True):
        node.x = (left + width - right) / 2


def _packed(wishes: Sequence[tuple[float, int]], width: int) -> list[float]:
    """Place a row's nodes from left to right without overlap, and return their middles.

    `wishes` has each node's wanted middle and its width. Each leaves room for those that follow.
    """
    middles = []
    left_min = 0.0
    left_max = width + _GAP - sum(size + _GAP for _, size in wishes)
    for middle, size in wishes:
        left = min(max(middle - size / 2, left_min), left_max)
        middles.append(left + size / 2)
        left_min = left + size + _GAP
        left_max += size + _GAP
    return middles


def _line(upper: Node, lower: Node) -> str:
    """Return the SVG path from the bottom of `upper` to the top of the box `lower`, or through that piece of a lane."""
    top = upper.y + BOX_HEIGHT
    end = lower.y if lower.resources else lower.y + BOX_HEIGHT
    bend = f"C{upper.x:.0f} {top + 22} {lower.x:.0f} {lower.y - 28} {lower.x:.0f} {lower.y - 6}"
    return f"M{upper.x:.0f} {top}{bend}V{end}"

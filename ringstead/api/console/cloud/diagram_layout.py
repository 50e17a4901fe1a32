"""Where each thing of the network diagram goes. Pure.

Problem: a project has three things or hundreds, and a line from each server to its network soon hides everything.

Idea: traffic comes from the left. External networks are in the first column and routers in the second. The third has a
frame for each network, with its servers in rows. A load balancer points at a frame around its members. So only routers and
load balancers have lines. A server is drawn in each of its networks, and in each different set of members that it is in.

Rejected: a force-directed layout. It needs a script, and things would move at every live update.

Invariants: boxes never overlap, and all lie within the picture.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

from ringstead.api.console.frame.view import Badge, Link

WIDTH: Final = 1000
BOXES_MAX: Final = 120
"""The boxes for one set of servers. The page's list has the others."""
_SIDE_WIDTH: Final = 172
_SIDE_GAP: Final = 32
_BOX_WIDTH_MIN: Final = 172
_GAP: Final = 8
_PADDING: Final = 12
_ARROW: Final = 24
_HEADING: Final = 40
_LINE: Final = 18


@dataclass(frozen=True, slots=True)
class Thing:
    """A network, router, load balancer or server, as it is on one network. `notes` are further lines of its box."""

    kind: str
    link: Link
    state: Badge
    addresses: tuple[str, ...] = ()
    floating: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()

    @property
    def height(self) -> int:
        """Its box's height: the name, the first address with the state, and a line for each floating address and note."""
        return _PADDING + _LINE * (2 + len(self.floating) + len(self.notes))


@dataclass(frozen=True, slots=True)
class Balanced:
    """Load balancers that have the same members on their network."""

    balancers: Sequence[Thing]
    members: Sequence[Thing]


@dataclass(frozen=True, slots=True)
class Network:
    """`servers` are those behind no load balancer."""

    id: str
    thing: Thing
    balanced: Sequence[Balanced] = ()
    servers: Sequence[Thing] = ()


@dataclass(frozen=True, slots=True)
class Router:
    """A router to draw, with the ids of its external network, which may be empty, and of its inner ones."""

    thing: Thing
    outside: str
    inside: Sequence[str]


@dataclass(frozen=True, slots=True)
class Box:
    """A rectangle. The frame around members has no thing."""

    x: int
    y: int
    width: int
    height: int
    thing: Thing | None = None


@dataclass(slots=True)
class Picture:
    """Wires and arrows are SVG paths. `omitted` has the place and number of servers that are not drawn."""

    frames: list[Box] = field(default_factory=list)
    boxes: list[Box] = field(default_factory=list)
    wires: list[str] = field(default_factory=list)
    arrows: list[str] = field(default_factory=list)
    omitted: list[tuple[int, int, int]] = field(default_factory=list)

    @property
    def height(self) -> int:
        return _bottom([*self.frames, *self.boxes])


def lay_out(externals: Sequence[Network], routers: Sequence[Router], networks: Sequence[Network]) -> Picture:
    """`externals` are the routers' outer networks. The networks of one router follow each other."""
    picture, step = Picture(), _SIDE_WIDTH + _SIDE_GAP
    routers = sorted(routers, key=lambda router: (not router.outside, router.outside, not router.inside))
    routers_x = step if externals else 0
    networks_x = routers_x + step if routers else routers_x
    order = list(dict.fromkeys(key for router in routers for key in router.inside))
    frames: dict[str, Box] = {}
    for network in sorted(networks, key=lambda one: order.index(one.id) if one.id in order else len(order)):
        frames[network.id] = _network(picture, network, networks_x, _below(frames.values()))

    router_boxes: list[Box] = []
    for router in routers:
        inner = [frames[key] for key in router.inside if key in frames]
        top = max(_below(router_boxes), min((frame.y for frame in inner), default=0))
        router_boxes.append(box := Box(routers_x, top, _SIDE_WIDTH, router.thing.height, router.thing))
        picture.wires += [_wire(box, frame) for frame in inner]

    external_boxes: list[Box] = []
    for network in externals:
        behind = [box for router, box in zip(routers, router_boxes, strict=True) if router.outside == network.id]
        top = max(_below(external_boxes), min((box.y for box in behind), default=0))
        external_boxes.append(box := Box(0, top, _SIDE_WIDTH, network.thing.height, network.thing))
        picture.wires += [_wire(box, router_box) for router_box in behind]
    picture.boxes[:0] = [*external_boxes, *router_boxes]
    return picture


def _bottom(boxes: Iterable[Box]) -> int:
    return max((box.y + box.height for box in boxes), default=0)


def _below(boxes: Iterable[Box]) -> int:
    bottom = _bottom(boxes)
    return bottom and bottom + 2 * _GAP


def _wire(left: Box, right: Box) -> str:
    """Between the first lines of two boxes."""
    start_x, start_y, end_y = left.x + left.width, left.y + _HEADING // 2, right.y + _HEADING // 2
    middle_x = (start_x + right.x) // 2
    return f"M{start_x} {start_y}C{middle_x} {start_y} {middle_x} {end_y} {right.x} {end_y}"


def _network(picture: Picture, network: Network, x: int, top: int) -> Box:
    left, right, y, index = x + _PADDING, WIDTH - _PADDING, top + _HEADING, len(picture.frames)
    for balanced in network.balanced:
        y = _balanced(picture, balanced, left, right, y) + _GAP
    if network.servers:
        y = _rows(picture, network.servers, left, right, y) + _GAP
    height = y - top + (_PADDING - _GAP if network.balanced or network.servers else 0)
    picture.frames.insert(index, frame := Box(x, top, WIDTH - x, height, network.thing))  # under its members' frames
    return frame


def _balanced(picture: Picture, balanced: Balanced, left: int, right: int, top: int) -> int:
    """Load balancers at the left, and their members in a frame. Returns the lower edge."""
    if not balanced.members:
        return _rows(picture, balanced.balancers, left, right, top)
    start_x, y = left + _SIDE_WIDTH, top + _GAP
    frame_x = start_x + _ARROW
    for balancer in balanced.balancers:
        picture.boxes.append(Box(left, y, _SIDE_WIDTH, balancer.height, balancer))
        picture.arrows.append(f"M{start_x} {y + _HEADING // 2}H{frame_x - 1}m-6-4l6 4l-6 4")
        y += balancer.height + _GAP
    bottom = max(y, _rows(picture, balanced.members, frame_x + _GAP, right - _GAP, top + _GAP) + _GAP)
    picture.frames.append(Box(frame_x, top, right - frame_x, bottom - top))
    return bottom


def _rows(picture: Picture, things: Sequence[Thing], left: int, right: int, top: int) -> int:
    """Lay the things out in rows, with as many in each as fit. Returns the lower edge."""
    count = (right - left + _GAP) // (_BOX_WIDTH_MIN + _GAP)
    step, drawn, y = (right - left + _GAP) // count, things[:BOXES_MAX], top
    for start in range(0, len(drawn), count):
        row = drawn[start : start + count]
        height = max(thing.height for thing in row)
        picture.boxes += [Box(left + index * step, y, step - _GAP, height, thing) for index, thing in enumerate(row)]
        y += height + _GAP
    if len(things) > BOXES_MAX:
        picture.omitted.append((left, y + _PADDING, len(things) - BOXES_MAX))
        y += _LINE + _GAP
    return y - _GAP

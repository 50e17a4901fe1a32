"""What a run concentrates on: a workload, the faults and the cluster that suit it, and the bugs that it must find."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, replace
from random import Random
from typing import NamedTuple

from tests.sim.clients import Clients
from tests.sim.cluster import SimCluster
from tests.sim.shape import Shape
from tests.sim.world import NO_FOCUS, Focus, Numbers, World

SPLITS = (
    "a process is killed",
    "a machine loses power",
    "a machine is cut off",
    "the network is cut in two",
    "a link is cut one way",
    "connections are reset",
    "a machine's network is slow",
    "a disk is full",
    "a clock jumps",
)
"""The faults that make replicas differ and requests fail half-way. They destroy nothing on disk."""
MILD = ("connections are reset",)
"""For a canary that needs only the workload's own faults. Outages would take most of its short run."""


def no_change(cluster: SimCluster) -> None:
    """Leave the cluster as it is."""


class Canary(NamedTuple):
    """A bug that is let in on purpose. The area's runs must find it."""

    name: str
    seeds: tuple[int, ...]
    """Tried first, to save time. `make sim ARGS=--canaries` prints the first seed that finds it."""
    change: Callable[[SimCluster], None] = no_change
    """Lets the bug in, before the cluster starts."""
    replaced: Callable[[], AbstractContextManager[object]] = nullcontext
    """Lets the bug in for the duration of a run, such as a `patch.object`."""
    kinds: tuple[str, ...] = ()
    """Only these faults; none: those of the area."""
    focus: Focus = NO_FOCUS
    """Fixes some of what a seed draws, so that few seeds are spent on runs that can't show the bug."""
    heal_s: float = 450.0
    """How long healing may take. A bug that prevents it costs that much of each run."""


def small(shape: Shape, random: Random) -> Shape:
    """A cheap cluster: three or four machines, two or three proxies, two partitions and a ring that stays."""
    direct = tuple(random.random() < 0.3 for _ in range(random.choice((2, 3))))
    machines = random.choice((3, 4))
    return replace(shape, machines=machines, zones=3, part_power=1, direct=direct, together=False, moves=False)


@dataclass(frozen=True)
class Area:
    """One kind of run. Each module of `tests.sim.areas` that has an `AREA` defines the area of its name."""

    workload: Callable[[SimCluster, Random], Clients] | None = None
    """Makes the clients, once the cluster runs."""
    busy_s: float = 40.0
    """How long clients work while faults come and go."""
    kinds: tuple[str, ...] = SPLITS
    """The faults from which a seed draws some (faults.py); none: all."""
    fault_intervals_s: tuple[float, ...] = (2.0, 6.0)
    """A seed draws one of these as the mean time between two faults."""
    shape: Callable[[Shape, Random], Shape] = small
    """Adjusts the shape that the seed has drawn: size, daemons and their times."""
    cluster: Callable[[World, Shape], SimCluster] = SimCluster
    """Makes the cluster of that shape."""
    numbers: Numbers = ()
    """Constants that only this area replaces."""
    canaries: tuple[Canary, ...] = ()
    main: Callable[[World, float, tuple[str, ...] | None, float], Awaitable[None]] | None = None
    """Instead of `workload`: a run without a store. It raises Violation.

    It gets the seconds of work, the plan's kinds of fault (None: no faults), and the seconds that healing may take."""

"""Versions, their listings and their locks under every kind of fault."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace
from random import Random
from unittest.mock import AsyncMock, patch

from proxy.store.listings.containers import Containers
from proxy.store.listings.current_rows import version_rows
from proxy.store.model import NoSuchContainer
from proxy.store.names import ObjectName, internal
from proxy.store.version_names import versions_container
from storage_node.cluster_time import LocalTime, MajorityTime
from tests.sim import canaries
from tests.sim.area import MILD, Area, Canary, small
from tests.sim.cluster import SimCluster
from tests.sim.shape import Shape
from tests.sim.version_workload import VersionWorkload

_BUSY = {"clients": 4, "pause_s": 0.7}
_FAR_AHEAD = _BUSY | {"machines": 3, "moves": False, "zones": 3, "skew_max_s": 300.0, "reclaim_age_s": 1500.0}


def _workload(cluster: SimCluster, random: Random) -> VersionWorkload:
    clients = cluster.world.choice("clients", random.choice((2, 3, 4)))
    pause_s = cluster.world.choice("pause_s", random.choice((0.7, 1.5)))
    return VersionWorkload(cluster, random, clients=clients, pause_s=pause_s)


def _shape(shape: Shape, random: Random) -> Shape:
    """One seed in ten gets a large cluster, whose ring may change."""
    return shape if random.random() < 0.1 else replace(small(shape, random), daemons=("auditor", "reclaimer"))


@contextmanager
def _trust_the_fastest_clock() -> Iterator[None]:
    """A lock is over when the proxy's own clock and that of any one device say so."""
    own_clock = patch.multiple(MajorityTime, now_us=LocalTime.now_us, reached_us=LocalTime.reached_us)
    with own_clock, canaries.fastest_clock_decides():
        yield


@contextmanager
def _skip_a_missing_listing() -> Iterator[None]:
    """A change of the null version writes no row among the versions while the bucket has no such listing."""

    async def rows(containers: Containers, target: ObjectName) -> tuple[ObjectName, ...]:
        if not internal(target.container):
            try:
                await containers.ensure_container(target.account, versions_container(target.container))
            except NoSuchContainer:
                return ()
        return await version_rows(containers, target)

    with (
        patch("proxy.store.writes.versions.version_rows", rows),
        patch("proxy.store.listings.late_rows.version_rows", rows),
    ):
        yield


def _forget_late_deletions() -> AbstractContextManager[object]:
    """A deletion does not notice that versioning was turned on while it ran."""
    return patch.object(Containers, "check_replaceable", AsyncMock())


AREA = Area(
    _workload,
    busy_s=20.0,
    kinds=(),
    fault_intervals_s=(2.0, 6.0),
    shape=_shape,
    canaries=(
        Canary("keep the newest version only", (1,), canaries.keep_the_newest_version_only, kinds=MILD),
        Canary("one clock ends a lock", (1,), replaced=_trust_the_fastest_clock, kinds=MILD, focus=_FAR_AHEAD),
        Canary(
            "the first version lists a deleted null version",
            (3,),
            replaced=_skip_a_missing_listing,
            kinds=MILD,
            focus=_BUSY,
        ),
        Canary("a deletion misses that versioning began", (3,), replaced=_forget_late_deletions, kinds=MILD),
    ),
)

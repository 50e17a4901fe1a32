"""Keeps the verdict of one process current, for /healthcheck and /metrics.

Problem: a load balancer asks /healthcheck every second and must have its answer at once, also while a device hangs; and a
machine that is dead can't report itself, so those that live have to.

Idea: a task asks all devices every few seconds, and at once when a connection comes or goes. Pages show the last verdict.
The metrics name every device of the ring, not only this machine's.

A census of the fragments is taken when a device's state changes, and otherwise less often than the devices are asked.

The verdict is worked out in a thread, and only when a state has changed: with a million partitions it takes a while.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

import structlog
import trio

from proxy.monitoring.health.asking import ask_statistics, states_of, up_in
from proxy.monitoring.health.availability import DeviceState
from proxy.monitoring.health.bodies import NO_CENSUS, BodyCounts, Census, LayoutHealth, layout_health
from proxy.monitoring.health.capacity import room_of
from proxy.monitoring.health.census import CensusTaker
from proxy.monitoring.health.clocks import clock_problem, deletion_waits, with_clocks, wrong_clocks
from proxy.monitoring.health.verdict import HealthVerdict, judge
from proxy.monitoring.node_metrics import GAUGE, Family, left_here
from proxy.store.replicas.cluster import Cluster
from proxy.store.store import ObjectStore
from storage_node.cluster_time import ClockReport
from storage_node.polling import next_change

log = structlog.get_logger("proxy.monitoring.health")

ASK_S: Final = 5.0
"""How often the devices are asked."""
CENSUS_S: Final = 30.0
"""How often fragments are compared while all are there and no device changes."""
POLL_S: Final = 0.5
"""How soon they are asked after a connection has come or gone."""


class HealthWatch:
    """The verdict on the cluster as this process reaches it.

    `unsettled()` counts partitions that the replicator knows to differ, and is called in a thread; `problem()` says why the
    newest ring is not followed here. Without `store` it makes one of its own, to read the storage policies. `counts()`
    are those of this machine's rebuilder, and are asked for in a thread.
    """

    def __init__(
        self,
        cluster: Cluster,
        unsettled: Callable[[], int] = lambda: 0,
        problem: Callable[[], str] = lambda: "",
        store: ObjectStore | None = None,
        counts: Callable[[], BodyCounts] = BodyCounts,
    ) -> None:
        self._cluster = cluster
        self._unsettled = unsettled
        self._problem = problem
        self._counts = counts
        self._states: Mapping[int, DeviceState] = {}
        self._judged: object = None
        self._taker = CensusTaker(store or ObjectStore(cluster))
        self._census = NO_CENSUS
        self._census_of: object = None
        self._census_s = -math.inf
        self._of_devices: HealthVerdict | None = None
        """The verdict without the clocks."""
        self._logged_clocks: tuple[frozenset[str], bool] = frozenset(), False
        self.verdict: HealthVerdict | None = None
        """None until the devices were asked for the first time."""

    async def run(self, *, shown: bool = True) -> None:
        """Keep it current until cancelled. One that no page shows serves only the log, and is renewed less often."""
        while True:
            change = self._cluster.connectivity.upcoming
            try:
                await self.poll()
            except Exception:  # a page that says less is no reason to serve nobody
                log.exception("the cluster's state could not be judged")
            await next_change(change, POLL_S, ASK_S if shown else CENSUS_S)

    async def poll(self) -> None:
        rings = self._cluster.rings
        states = states_of(self._cluster, await ask_statistics(self._cluster))
        unsettled, problem = await trio.to_thread.run_sync(self._unsettled), self._problem()
        conditions = tuple(ring.epoch for ring in rings), {number: _condition(one) for number, one in states.items()}
        census = await self._census_for(conditions, states)
        if census.layouts:
            census = replace(census, counts=await trio.to_thread.run_sync(self._counts))
        case = conditions, unsettled, problem, census
        if self._of_devices is None or case != self._judged:
            self._of_devices = await trio.to_thread.run_sync(
                lambda: judge(rings, states, unsettled=unsettled, problem=problem, census=census)
            )
            self._judged = case
        else:
            layouts = await trio.to_thread.run_sync(layout_health, census, rings[0], states) if census.layouts else ()
            self._of_devices = replace(self._of_devices, room=room_of(rings[0], states), layouts=layouts)
        clocks = self._cluster.time.report()
        self.verdict = with_clocks(self._of_devices, clocks)
        self._states = states
        self._log_clocks(clocks)

    async def _census_for(self, conditions: object, states: Mapping[int, DeviceState]) -> Census:
        """A census that was broken off does not replace what is known."""
        now_s = trio.current_time()
        lacking = any(len(one.holders) < one.layout.width for one in self._census.spreads)
        if conditions != self._census_of or now_s - self._census_s >= (2 * ASK_S if lacking else CENSUS_S):
            census = await self._taker.take(up_in(states))
            if census.finished:
                self._census = census
                self._census_of = conditions
                self._census_s = now_s
            else:
                self._census = replace(self._census, finished=False)
        return self._census

    def _log_clocks(self, clocks: ClockReport) -> None:
        """One line for each change."""
        wrong, waits = frozenset(wrong_clocks(clocks)), deletion_waits(clocks)
        wrong_before, waited = self._logged_clocks
        self._logged_clocks = wrong, waits
        if wrong and wrong != wrong_before:
            problem, remedy = clock_problem(clocks)
            log.warning("a clock is wrong", problem=problem, remedy=remedy)
        elif wrong_before and not wrong:
            log.info("the clocks that can be read agree again")
        if waits and not waited:
            log.warning("deletion by age waits: too few machines tell their time", read=sorted(clocks.offsets_s))
        elif waited and not waits:
            log.info("deletion by age goes on")

    def families(self) -> list[Family]:
        """The verdict as metrics; nothing before the first poll."""
        verdict = self.verdict
        if verdict is None:
            return []
        status = Family(
            "ringstead_cluster_status",
            "0: all data has all copies. 1: something needs attention. 2: some data has fewer copies. 3: requests fail.",
            GAUGE,
        )
        copies = Family("ringstead_cluster_copies", "Copies that answer, of the data that has fewest.", GAUGE)
        wanted = Family("ringstead_cluster_copies_wanted", "Copies that this data should have.", GAUGE)
        followed = Family("ringstead_ring_followed", "0 if something keeps this node from following the ring.", GAUGE)
        up = Family("ringstead_cluster_device_up", "1 if the device answers this node; all of the ring.", GAUGE)
        lost = Family(
            "ringstead_cluster_lost_partitions",
            "Partitions that wait for their disks or for `device accept-loss`.",
            GAUGE,
        )
        lost.add(verdict.lost_partitions)
        status.add(verdict.level)
        copies.add(verdict.copies)
        wanted.add(verdict.wanted)
        followed.add(not self._problem())
        for number, replica in self._cluster.replicas.items():
            device, state = replica.device, self._states.get(number)
            labels = {
                "device": device.name,
                "node": device.node,
                "region": str(device.region),
                "zone": str(device.zone),
            }
            up.add(state is not None and state.up, **labels)
        families = [
            status,
            copies,
            wanted,
            lost,
            followed,
            up,
            *self._clock_families(),
            *_layout_families(verdict.layouts),
        ]
        if verdict.room is not None:
            room = Family("ringstead_cluster_room_bytes", "Data that fits before the first disk is full.", GAUGE)
            room.add(verdict.room.size_bytes)
            families.append(room)
        return families

    def _clock_families(self) -> list[Family]:
        offsets = Family(
            "ringstead_cluster_clock_offset_seconds", "How far a machine's clock is ahead of the cluster's time.", GAUGE
        )
        known = Family(
            "ringstead_cluster_time_known",
            "0 while too few machines tell their time: nothing is deleted by age.",
            GAUGE,
        )
        clocks = self._cluster.time.report()
        for machine, offset_s in clocks.offsets_s.items():
            offsets.add(offset_s, node=machine)
        known.add(not deletion_waits(clocks))
        return [offsets, known]


def _layout_families(layouts: Sequence[LayoutHealth]) -> list[Family]:
    """The metric families that have a sample."""
    families = [
        Family(f"ringstead_layout_{name}", text, GAUGE)
        for name, text in (
            ("fragments", "Fragments that answer, of the body that has fewest."),
            ("fragments_wanted", "Fragments that each body should have."),
            ("spare_fragments", "Fragments that this body can still lose; negative if too few answer."),
            ("lost", "1 if some bodies have too few fragments, even with the devices that are down."),
            ("diverted", "1 while new large objects are stored replicated instead."),
            ("room_bytes", "Data of this layout that fits before the first disk is full."),
        )
    ]
    for one in layouts:
        figures = (
            one.fragments,
            one.layout.width,
            one.spare,
            one.lost,
            one.diverted,
            one.room.size_bytes if one.room else None,
        )
        for family, value in zip(families, figures, strict=True):
            if value is not None:
                family.add(value, layout=str(one.layout))
    return [family for family in families if family.samples]


def _condition(state: DeviceState) -> tuple[bool, ...]:
    """What of a device's state the verdict depends on; its room is looked up each time."""
    return (
        state.up,
        state.readable,
        bool(state.fenced),
        bool(state.full),
        state.filling,
        state.replacement,
        state.first_filling,
    )


def replicator_backlog(folder: Path, now_s: Callable[[], float]) -> int:
    """Partitions that this machine's replicator could not settle, as its service has left it in the folder."""
    for family in left_here(folder, now_s()):
        if family.name == "ringstead_daemon_backlog":
            return sum(int(value) for labels, value in family.samples if labels.get("daemon") == "replicator")
    return 0


def rebuilder_counts(folder: Path, now_s: Callable[[], float]) -> BodyCounts:
    """What this machine's rebuilder and auditor have counted, as their service has left it in the folder."""
    figures = {
        family.name.removeprefix("ringstead_rebuilder_").removeprefix("ringstead_auditor_"): value
        for family in left_here(folder, now_s())
        for _, value in family.samples
    }
    return BodyCounts.total([figures])

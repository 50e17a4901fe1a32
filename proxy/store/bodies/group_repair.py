"""Checks and repairs the bodies of placement groups (a `replicator.daemons.rebuilder.PlacementGroups`).

`compare` fixes a view of the devices, and names the groups that are out of order. `visit` plans each body of one group under
that view, and carries out the plans that are urgent enough. The daemon decides which group comes when.

Invariants: an unused body is freed instead of repaired, and is not counted; errors of devices end up in the report.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import Final, NamedTuple, Protocol

import structlog
import trio

from proxy.store.bodies.fragments import Fragment, ask_each, stores_fragments
from proxy.store.bodies.freeing import Freeing
from proxy.store.bodies.owners import is_surely_named
from proxy.store.bodies.rewriting import Meter, carry_out, is_short
from proxy.store.bodies.survey import Span, Surveyor, list_bodies
from proxy.store.model import Unavailable
from proxy.store.policies.body import Body
from proxy.store.policies.repair_plan import Copy, DeviceStates, RepairPlan, plan_repair
from proxy.store.replicas.cluster import Cluster, Replica
from ring.layouts import CLASS_KEY, Groups, body_weight
from storage_node.timestamp import FUTURE_US, microseconds
from storage_node.wire.operations import FoundStatistics, GetStatistics

STALE_S: Final = 5.0
"""A body that was listed longer ago is listed again before it is repaired: another node may have done that."""
BODIES_AT_ONCE: Final = 24
"""Of all groups together. Each holds up to 1 MiB of K fragments."""
TRANSFERS_AT_ONCE: Final = 8
"""Those of them that write through a bulk connection. A device has 16, and their reads need some too."""

log = structlog.get_logger("ringstead.rebuilder")


class RepairMeter(Meter, Protocol):
    """The daemon's side of a visit."""

    async def step(self) -> bool:
        """Wait for repair's turn. False: change nothing more, because of a pause or other devices or rings."""

    def note_repair(self, group: int, rebuilt_count: int, moved_count: int, fragment_bytes: int) -> None:
        """Count the fragments of a body that were rebuilt or moved."""


class Comparison(NamedTuple):
    """See `replicator.daemons.rebuilder.Comparison`."""

    view: Hashable
    complete: bool
    groups: Mapping[int, tuple[int, Hashable]]


@dataclass
class GroupReport:
    """See `replicator.daemons.rebuilder.GroupReport`."""

    bodies: int = 0
    degraded: int = 0
    critical: int = 0
    unreadable: int = 0
    misplaced: int = 0
    left_bytes: int = 0
    redundancy: int | None = None
    moving: bool = False
    undecided: bool = False
    failed: bool = False

    def count(self, plan: RepairPlan) -> None:
        """Add a body that stays as this plan has found it."""
        self.bodies += bool(plan.missing_count or plan.misplaced_count)
        self.degraded += plan.missing_count > 0
        self.critical += plan.missing_count > 0 and plan.redundancy == 0
        self.unreadable += plan.redundancy < 0
        self.misplaced += plan.misplaced_count
        self.moving |= plan.has_work or plan.stranded


class GroupRepair:
    """The placement groups of one cluster. The keyword arguments are those of `RebuilderSettings`."""

    def __init__(
        self, cluster: Cluster, freeing: Freeing, *, settle_s: float, delay_s: float, critical_delay_s: float
    ) -> None:
        self._cluster = cluster
        self._freeing = freeing
        self._surveyor = Surveyor(cluster)
        self._places = trio.Semaphore(BODIES_AT_ONCE)
        self._transfers = trio.Semaphore(TRANSFERS_AT_ONCE)
        self._settle_us = int(settle_s * 1_000_000)
        self._delay_s, self._critical_delay_s = delay_s, min(critical_delay_s, delay_s)
        self._away_since_s: dict[int, float] = {}
        self._groups: tuple[int, list[Groups]] = (0, [])
        """The groups of the rings in force, with the count of ring changes at which they were made."""
        self._states = DeviceStates({}, (), frozenset(), frozenset())
        self._plans = _planner(self._states)
        self._replicas: list[Replica] = []
        """Those that answered the last comparison."""

    def connections(self) -> Hashable:
        """A value that changes when a device comes, goes or has been waited for long enough, and with the rings."""
        now_s, delays_s = trio.current_time(), (self._critical_delay_s, self._delay_s)
        passed = sum(now_s - since_s >= delay_s for since_s in self._away_since_s.values() for delay_s in delays_s)
        return self._cluster.changes, tuple(map(stores_fragments, self._cluster.replicas.values())), passed

    def epochs(self) -> tuple[int, ...]:
        """The epochs of the rings in force, newest first."""
        return tuple(ring.epoch for ring in self._cluster.rings)

    async def is_empty(self) -> bool:
        """Whether there is no fragment to move: no device has one, and none whose share has changed is silent."""
        digests = await self._surveyor.family_digests()
        if any(map(any, digests.values())):
            return False
        shares: dict[int, set[tuple[float, str | None]]] = {}
        for ring in self._cluster.rings:
            for device in ring.disks:
                shares.setdefault(device.id, set()).add((body_weight(device), device.meta.get(CLASS_KEY)))
        kept = [self._cluster.replicas[device.id] for device in self._cluster.ring.disks]
        unknown = [replica for replica in kept if stores_fragments(replica) or not replica.reachable]
        return all(replica.device.id in digests or len(shares[replica.device.id]) == 1 for replica in unknown)

    # ---------------------------------------------------------------------------------------------------------- compare

    async def compare(self, *, moves_paused: bool) -> Comparison | None:
        """Compare the digests of all devices. None: the devices or rings changed meanwhile."""
        changes = self._cluster.changes
        try:
            survey = await self._surveyor.survey()
        except Unavailable:
            return None
        replicas = [replica for number, replica in self._cluster.replicas.items() if number in survey.answering]
        answers = await ask_each(replicas if survey.syndromes else (), GetStatistics())
        if changes != self._cluster.changes:
            return None
        figures = {
            device: answer.statistics
            for device, answer in answers.items()
            if isinstance(answer, FoundStatistics) and answer.statistics is not None
        }
        away_s = self._note_absences(survey.answering)
        sets = (
            survey.answering,
            frozenset(device for device, one in figures.items() if not one.full and not one.fenced),
            frozenset(device for device, one in figures.items() if one.fenced),
            frozenset(device for device, time_s in away_s.items() if time_s < self._delay_s),
            frozenset(device for device, time_s in away_s.items() if time_s < self._critical_delay_s),
        )
        devices = {number: replica.device for number, replica in self._cluster.replicas.items()}
        self._replicas, self._states = replicas, DeviceStates(devices, self._all_groups(), *sets, moves_paused)
        self._plans = _planner(self._states)
        groups = {group: (self._rank(group), wrong) for group, wrong in survey.syndromes.items()}
        return Comparison((changes, sets, moves_paused), not away_s, groups)

    def _note_absences(self, answering: frozenset[int]) -> dict[int, float]:
        """How long each silent device has been away. One that the newest ring lacks was given up, and is left out."""
        now_s = trio.current_time()
        silent = [device.id for device in self._cluster.ring.disks if device.id not in answering]
        self._away_since_s = {device: self._away_since_s.get(device, now_s) for device in silent}
        return {device: now_s - since_s for device, since_s in self._away_since_s.items()}

    def _all_groups(self) -> list[Groups]:
        cluster = self._cluster
        if self._groups[0] != cluster.changes:
            self._groups = cluster.changes, [cluster.groups, *map(Groups.of, cluster.rings[1:])]
        return self._groups[1]

    def _rank(self, group: int) -> int:
        """How many nodes come before this one: those of the answering home devices, then the others."""
        home = [device.id for device in self._cluster.groups.home(group) if device.id in self._states.answering]
        before: set[str] = set()
        for number in (*home, *sorted(self._states.answering)):
            replica = self._cluster.replicas[number]
            if replica.path is not None:
                break
            before.add(replica.device.node)
        return len(before)

    # ------------------------------------------------------------------------------------------------------------ visit

    async def visit(self, group: int, redundancy_max: int | None, work: RepairMeter) -> GroupReport | None:
        """Repair the group's bodies with at most this redundancy, and report on the rest. None: a device fell silent."""
        report, spans = GroupReport(), [Span.of_group(group)]
        try:
            while spans:
                await work.step()
                span = spans.pop()
                bodies, listed_s = await list_bodies(self._replicas, span), trio.current_time()
                if bodies is None:
                    spans += await self._surveyor.narrow(self._replicas, span)
                elif not await self._maintain_all(bodies, listed_s, redundancy_max, work, report):
                    return None
        except Unavailable:
            return None
        return report

    async def _maintain_all(
        self,
        bodies: list[list[Fragment]],
        listed_s: float,
        redundancy_max: int | None,
        work: RepairMeter,
        report: GroupReport,
    ) -> bool:
        """Several bodies at once; whether all devices still answer."""
        queue, answering = iter(bodies), True

        async def work_off() -> None:
            nonlocal answering
            for fragments in queue:
                async with self._places:
                    try:
                        if answering:
                            await self._maintain(fragments, listed_s, redundancy_max, work, report)
                    except Unavailable:
                        answering = False

        async with trio.open_nursery() as nursery:
            for _ in bodies[:BODIES_AT_ONCE]:
                nursery.start_soon(work_off)
        return answering

    async def _maintain(
        self,
        fragments: Sequence[Fragment],
        listed_s: float,
        redundancy_max: int | None,
        work: RepairMeter,
        report: GroupReport,
    ) -> None:
        plan = self._plan(fragments[0].body, _copies(fragments))
        if not plan.missing_count and not plan.misplaced_count:
            return
        report.moving |= self._states.moves_paused and plan.misplaced_count > 0
        if self._is_young(fragments[0]):
            report.undecided = report.moving = True
            return
        due = plan.has_work and redundancy_max is not None and plan.redundancy <= redundancy_max and await work.step()
        if due and trio.current_time() - listed_s > STALE_S:
            for again in await list_bodies(self._replicas, Span.of_body(fragments[0].body.id)) or ():
                await self._maintain(again, float("inf"), redundancy_max, work, report)
            return
        # What is left of a deleted body looks like a damaged one. A body that waits for its repair is checked then.
        suspicious = plan.redundancy < 0 or (not plan.has_work and (plan.vacant or plan.misplaced_count > 0))
        suspicious = suspicious or (due and not await is_surely_named(self._cluster, fragments[0]))
        if suspicious and not await self._is_needed(fragments, plan, work, report):
            return
        if due:
            async with nullcontext() if is_short(plan, fragments[0].body) else self._transfers:
                if await work.step():  # the wait for a transfer can take minutes
                    await self._repair(fragments, plan, work, report)
                    return
        report.count(plan)
        report.left_bytes += (len(plan.rebuilds) + len(plan.moves)) * fragments[0].body.fragment_bytes
        if plan.has_work and (report.redundancy is None or plan.redundancy < report.redundancy):
            report.redundancy = plan.redundancy

    async def _is_needed(
        self, fragments: Sequence[Fragment], plan: RepairPlan, work: RepairMeter, report: GroupReport
    ) -> bool:
        """Free the body if it is unused. In doubt a readable body is needed, and an unreadable one raises no alarm."""
        outcome = await self._freeing.free_if_unused(fragments, postpone=not await work.step())
        report.undecided |= outcome != "named" or plan.redundancy < 0
        report.moving |= outcome == "unknown" and plan.redundancy < 0 and plan.stranded
        return outcome == "named" or (outcome == "unknown" and plan.redundancy >= 0)

    async def _repair(
        self, fragments: Sequence[Fragment], plan: RepairPlan, work: RepairMeter, report: GroupReport
    ) -> None:
        try:
            await carry_out(self._cluster, plan, fragments, work)
        except Unavailable as error:
            if not report.failed:
                key = fragments[0].record_key.decode("utf-8", "replace")
                log.warning("fragments can't be repaired now", key=key, reason=str(error))
            report.failed = True
            report.count(plan)
            return
        report.undecided = True  # if the same digests come back, the fragments were lost again
        body = fragments[0].body
        work.note_repair(body.group, len(plan.rebuilds), len(plan.moves), body.fragment_bytes)
        copies = {*_copies(fragments), *plan.rebuilds, *plan.moves} - {surplus for surplus, _ in plan.removals}
        report.count(self._plan(body, copies))

    def _plan(self, body: Body, copies: Collection[Copy]) -> RepairPlan:
        return self._plans(body.group, body.id[2], frozenset(copies))

    def _is_young(self, fragment: Fragment) -> bool:
        """Whether its writer may still be committing fragments. A timestamp from a wrong clock does not delay repair."""
        age_us = self._cluster.time.now_us() - microseconds(fragment.timestamp)
        return abs(age_us) < min(self._settle_us, FUTURE_US)


def _planner(states: DeviceStates) -> Callable[[int, int, frozenset[Copy]], RepairPlan]:
    """`plan_repair` with a cache, because most bodies of a group lack the same."""
    return lru_cache(maxsize=4096)(partial(plan_repair, states))


def _copies(fragments: Sequence[Fragment]) -> list[Copy]:
    return [Copy(fragment.replica.device.id, fragment.number) for fragment in fragments]

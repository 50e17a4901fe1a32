"""One run: a cluster, a workload, faults; then all heals, and everything must be as it was promised.

Two phases, as TigerBeetle's simulator has them. Safety: for some virtual minutes clients work while faults come and go, and
no answer may be wrong. Liveness: all faults end, and within HEAL_S of virtual time every replica must agree, no handoff may
hold anything, and every total must be exact.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from functools import partial
from typing import NamedTuple

import trio

from storage_node.device.device import Device
from storage_node.errors import CorruptData
from storage_node.wire.operations import (
    ForgetObject,
    ForgetRow,
    FoundDigests,
    FoundEntries,
    FoundRows,
    GetDigests,
    ListedEntry,
    ListEntries,
    ListRows,
    ObjectEntry,
    Row,
    Space,
    Status,
)
from tests.sim.area import Area, Canary, no_change
from tests.sim.areas import area_named
from tests.sim.cluster import FINISH_S, SimCluster
from tests.sim.faults import Faults
from tests.sim.pending import BURST_GAPS_S, check_no_pending_rows, one_round_writes
from tests.sim.shape import Shape
from tests.sim.world import Focus, Unsettled, Violation, World

LastLook = Callable[[], Awaitable[None]]
HEAL_S = 1800.0
CANARY_SEEDS = 60
OPERATOR_S = 400.0
POLL_S = 5.0
CALM_POLLS = 3
NAMELESS = "is an orphaned file"
BY_ROT = ("log:", "index: a forgotten name")
"""Findings that rot may leave: dead bytes of the log, and notes of what was forgotten, which no replica has."""


class Result(NamedTuple):
    """How a run ended."""

    seed: int
    trace_hash: str
    virtual_s: float
    counts: Counter[str]
    failure: BaseException | None
    trace: list[str]

    @property
    def cause(self) -> BaseException | None:
        """The failure without the groups around it."""
        error = self.failure
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        return error


@dataclass(frozen=True)
class RunPlan:
    """Which area, how long and how hard."""

    area: str = "store"
    busy_s: float | None = None
    """None: as the area says."""
    faults: bool = True
    kinds: tuple[str, ...] = ()
    """Only these faults, by name (faults.py); none: those that the seed draws."""
    heal_s: float = HEAL_S
    change: Callable[[SimCluster], None] = no_change
    """Is given the cluster before it starts: canaries are let in there."""
    focus: Focus = field(default_factory=dict)


def run_seed(seed: int, plan: RunPlan = RunPlan(), *, echo: bool = False) -> Result:
    """One run. Never raises for what the run finds: that is in `failure`."""
    area = area_named(plan.area)
    world = World(seed, echo, plan.focus)
    with world.deterministic(area.numbers), ExitStack() as stack:
        if area.main is not None:
            kinds = plan.kinds if plan.faults else None
            main = partial(area.main, world, plan.busy_s or area.busy_s, kinds, plan.heal_s)
        else:
            random = world.stream("shape")
            gap_s = world.stream("bursts").choice(BURST_GAPS_S)
            drawn = vars(area.shape(replace(Shape.draw(random), burst_gap_s=gap_s), random))
            cluster = area.cluster(world, Shape(**{name: world.choice(name, value) for name, value in drawn.items()}))
            stack.callback(cluster.remove)
            stack.enter_context(one_round_writes(cluster))
            main = partial(_run_cluster, cluster, area, plan, world)
        try:
            world.run(_run, world, main)
        except KeyboardInterrupt:
            raise
        except BaseException as error:
            world.failure = world.failure or error
    if world.unused_focus and world.failure is None:
        raise ValueError(f"a run of {plan.area} makes no such choice: {sorted(world.unused_focus)}")
    return Result(seed, world.trace_hash, world.now_s, world.counts, world.failure, world.trace)


def control_plan(area: str, canary: Canary) -> RunPlan:
    """The runs that look for a canary, without its bug."""
    usual = {"burst_gap_s": Shape.burst_gap_s} if area_named(area).main is None else {}
    return RunPlan(area, kinds=canary.kinds, heal_s=canary.heal_s, focus={**usual, **canary.focus})


def try_canary(area: str, canary: Canary, seed: int) -> Result | None:
    """One run with the canary's bug; None unless it breaks a promise."""
    with canary.replaced():
        result = run_seed(seed, replace(control_plan(area, canary), change=canary.change))
    return result if isinstance(result.cause, Violation) else None


def find_canary(area: str, canary: Canary) -> Result | None:
    """The first run that breaks a promise while the canary's bug is in; None if CANARY_SEEDS runs find nothing.

    Any change of the product gives each seed another run, so the canary's own seeds are only tried first.
    """
    for seed in dict.fromkeys((*canary.seeds, *range(1, CANARY_SEEDS + 1))):
        if found := try_canary(area, canary, seed):
            return found
    return None


async def _run(world: World, main: Callable[[], Awaitable[None]]) -> None:
    async with trio.open_nursery() as nursery:
        world.nursery = nursery
        try:
            await main()
        except trio.Cancelled:
            raise
        except BaseException as error:
            world.fail(error)
        nursery.cancel_scope.cancel()


async def _run_cluster(cluster: SimCluster, area: Area, plan: RunPlan, world: World) -> None:
    world.note(f"seed {world.seed}: {cluster.shape}")
    plan.change(cluster)
    await cluster.start()
    assert area.workload is not None
    workload = area.workload(cluster, world.stream("workload"))
    await workload.prepare()
    faults = Faults(cluster, world.stream("faults"), plan.kinds, area.kinds, area.fault_intervals_s)
    async with trio.open_nursery() as busy:
        cluster.faulty = plan.faults
        if plan.faults:
            await busy.start(faults.run)
        busy.start_soon(workload.run)
        await workload.last_for(plan.busy_s or area.busy_s)
        workload.stopping = True
        cluster.faulty = False
        busy.cancel_scope.deadline = trio.current_time() + FINISH_S
        faults.stop()
    world.note("all heals")
    await faults.heal()
    await _until_healed(world, cluster, workload.check_healed, plan.heal_s)


async def _until_healed(world: World, cluster: SimCluster, last_look: LastLook, heal_s: float) -> None:
    """Until replicas agree, nothing lies astray, and listings and totals are exact; Violation if that takes too long."""
    began_s = trio.current_time()
    deadline_s = began_s + heal_s
    calm = 0
    given_up = False
    while True:
        await trio.sleep(POLL_S)
        problem = disagreement(cluster)
        if problem and not given_up and trio.current_time() - began_s > OPERATOR_S:
            given_up = True
            give_up_rotten(world, cluster)
        calm = 0 if problem else calm + 1
        if calm and calm % CALM_POLLS == 0:
            try:
                await check_no_pending_rows(cluster)
                await last_look()
                check_devices(cluster)
                return
            except Unsettled as error:
                problem = str(error)
                world.note(f"not yet: {problem}")
        if problem and trio.current_time() > deadline_s:
            raise Violation(f"not healed after {heal_s} s: {problem}")


def give_up_rotten(world: World, cluster: SimCluster) -> None:
    """What an operator does about a version that is rotten where it is, and that is nowhere else: gives it up.

    It was never acknowledged undegraded, or others would have it. One that another device does have must have been
    repaired long before: Violation.
    """
    for machine in cluster.machines:
        assert machine.device is not None
        found = machine.device.read(ListEntries(Space.OBJECT, bytes(16), None, 1000))
        assert isinstance(found, FoundEntries)
        for listed in found.entries:
            entry = listed.entry
            assert isinstance(entry, ObjectEntry)
            if entry.deleted or _readable(machine.device, listed, entry):
                continue
            for other in cluster.machines:
                assert other.device is not None
                if other is not machine and _readable(other.device, listed, entry):
                    raise Violation(f"{listed.key!r}: rotten on {machine} and whole on {other}, but not repaired")
            world.note(f"     the operator gives up {listed.key!r} of {entry.timestamp}, rotten on {machine} alone")
            world.counts["operator: gives up a version that is rotten and nowhere else"] += 1
            version = ForgetObject(listed.hash, listed.key, entry.timestamp, entry.meta_timestamp)
            machine.device.apply([version])
            unlist(cluster, listed.key, entry.timestamp)


def unlist(cluster: SimCluster, key: bytes, timestamp: int) -> None:
    """Take a version that was given up out of its container's listing: nothing else does, for want of an object."""
    _, account, container, name = key.split(b"/", 3)
    hash_ = cluster.ring.hash_key(b"/" + account + b"/" + container)
    question = ListRows(Space.CONTAINER, hash_, b"/" + account + b"/" + container, name, name + b"\x00", deleted=True)
    for machine in cluster.machines:
        assert machine.device is not None
        found = machine.device.read(question)
        for row in found.items if isinstance(found, FoundRows) else ():
            if isinstance(row, Row) and row.timestamp == timestamp and not row.deleted:
                machine.device.apply([ForgetRow(Space.CONTAINER, hash_, name, timestamp, row.sub_timestamp)])


def _readable(device: Device, listed: ListedEntry, entry: ObjectEntry) -> bool:
    opened = device.open_read(listed.hash, listed.key, entry.timestamp)
    if isinstance(opened, Status):
        return False
    try:
        return len(opened.read(0, entry.size_bytes)) == entry.size_bytes
    except CorruptData:
        return False
    finally:
        opened.close()


def disagreement(cluster: SimCluster) -> str:
    """Where replicas differ or something lies astray; "" if nothing does."""
    held: dict[int, list[tuple[bytes, ...]]] = {}
    for machine in cluster.machines:
        if machine.device is None:
            return f"{machine} has no device"
        if machine.device.filling:
            return f"{machine.device_name} is not filled yet"
        found = []
        for space in (0, 1, 2):
            answer = machine.device.read(GetDigests(space, 0, 0, cluster.ring.part_power))
            assert isinstance(answer, FoundDigests)
            found.append(answer.digests)
        held[machine.number] = found
    for partition in range(cluster.ring.part_count):
        primaries = [device.id for device in cluster.ring.primaries(partition)]
        for space in (0, 1, 2):
            if len({held[number][space][partition] for number in primaries}) > 1:
                return f"space {space}, partition {partition}: the primaries {primaries} differ"
            for number, digests in held.items():
                if number not in primaries and digests[space][partition] != bytes(16):
                    return f"space {space}, partition {partition}: d{number}, which is none of {primaries}, holds something"
    return ""


def check_devices(cluster: SimCluster) -> None:
    """Every device is in order, but for what rot has left behind. Unsettled if not: a scrub may not have come by yet."""
    for machine in cluster.machines:
        device = machine.device
        assert device is not None
        findings = device.check(deep=True)
        damaged = any(text.startswith("log:") for text in findings)
        # Where the log is damaged, a blob that nothing names may have been named there: it is kept.
        wrong = [text for text in findings if not text.startswith(BY_ROT) and not (damaged and NAMELESS in text)]
        if wrong:
            raise Unsettled(f"{machine.device_name}: {wrong[:5]}")

"""Where the next ring comes from.

A cluster on one machine has a topology file, which the console edits. A cluster of joined nodes has a list of nodes in the
store. A cluster with hand-written settings keeps its topology file where the console can't know, and has no plan here.
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final, TypeVar

import trio

from proxy.monitoring.health.body_loss import removal_warnings
from proxy.store.data_format import has_format_4
from ring.builder.files import BuilderFiles
from ring.builder.move_preview import MovePreview
from ring.ring import Ring
from ring.topology import Device
from ringstead.api.console.cluster.survey import sentence, survey
from ringstead.api.console.frame.routes import Rule
from ringstead.api.console.frame.view import Refused
from ringstead.api.console.frame.visit import Visit
from ringstead.node.approval import Survey, take_survey
from ringstead.node.planning import warnings
from ringstead.node.record import Member
from ringstead.node.registry import Registry
from ringstead.one_machine.builder import ensure_builder
from ringstead.one_machine.device_changes import DeviceChanges, start_new_services
from ringstead.one_machine.layout import DataDirectory
from ringstead.rings.change import NothingToMove, begin, next_step
from ringstead.rings.in_force import load_generations
from ringstead.rings.move_rules import Conditions, Start, layouts_in_use, waits
from ringstead.rings.policy_advice import known_policies, policy_warnings

T = TypeVar("T")


@dataclass(frozen=True)
class RingChangePlan:
    """A change that waits for approval. `start` takes the most bytes a second; 0 for no limit of its own."""

    before: Ring
    after: Ring
    moves: MovePreview
    notes: Sequence[str]
    start: Callable[[float], Awaitable[None]]
    can_start: bool = True
    """False if it is refused, or has to wait for the move that is under way."""

    @property
    def digest(self) -> str:
        """Tells whether this is still the plan that was shown."""
        return hashlib.sha256(self.after.dumps()).hexdigest()


def directory_of(visit: Visit) -> DataDirectory:
    """The folder of `ringstead up` or `ringstead node`, if this cluster has one."""
    return DataDirectory(visit.backend.proxy.ring_file.parent)


def is_node(visit: Visit) -> bool:
    """Whether this machine was set up by `ringstead node`."""
    return directory_of(visit).member_file.exists()


NODES: Final = Rule("admin of joined nodes", lambda visit: visit.admin and is_node(visit))
ONE_MACHINE: Final = Rule(
    "admin of one machine", lambda visit: visit.admin and directory_of(visit).exists and not is_node(visit)
)


async def with_topology(visit: Visit, work: Callable[[DeviceChanges], T]) -> T:
    """Work on a one-machine cluster's topology file, in a thread. Raises Refused, RingsteadError."""
    directory = directory_of(visit)

    def run() -> T:
        files = BuilderFiles(ensure_builder(directory), now_s=visit.backend.clock, who=visit.user.full_name)
        return work(DeviceChanges(directory, files, load_generations(directory.ring_file).newest))

    try:
        return await trio.to_thread.run_sync(run)
    except (ValueError, OSError) as error:  # the builder's errors are ValueErrors
        raise Refused(str(error), 409) from error


async def conditions_of(visit: Visit) -> Conditions:
    found = await survey(visit)
    layouts = layouts_in_use(await known_policies(visit.backend.store), found.census)
    return Conditions(found.states, layouts, found.census.fragment_bytes, has_format_4(visit.backend.store.cluster))


async def next_plan(visit: Visit) -> RingChangePlan | None:
    """Plan the next ring change; None if the ring in force is the one that is wanted.

    Raises Refused, RingsteadError, StoreError.
    """
    held_bytes = {disk.device.id: disk.used_bytes for disk in (await survey(visit)).disks}
    if ONE_MACHINE.allows(visit):
        conditions = await conditions_of(visit)
        plan = await with_topology(visit, lambda changes: _plan_of_file(visit, changes, held_bytes, conditions))
        if plan is None:
            return None
        census, policies = (await survey(visit)).census, await known_policies(visit.backend.store)
        said = removal_warnings(census, plan.before, plan.after)
        said += policy_warnings(policies, plan.before, plan.after, measured=census.measured)
        return replace(plan, notes=[*plan.notes, *(f"Warning: {text}." for text in said)])
    return await plan_of_nodes(visit) if is_node(visit) else None


async def plan_of_nodes(visit: Visit, drain: Device | None = None, *, undo: bool = False) -> RingChangePlan | None:
    """What `ringstead node apply` would do, or `ringstead node drain` for one disk. Raises as `next_plan`."""
    found = await survey_of_nodes(visit)
    members = found.record.members
    if drain is not None:
        member = found.record.member(drain.node)
        members = found.drained(member, member.disks_named(drain.name), undo=undo)
    return await plan_for(visit, found, members)


async def survey_of_nodes(visit: Visit, *, removing: bool = False) -> Survey:
    """Ask every node and device. Raises StoreError."""
    return await take_survey(
        Registry(visit.backend.store), visit.backend.cluster, directory_of(visit).key_file, removing=removing
    )


async def plan_for(visit: Visit, found: Survey, members: tuple[Member, ...]) -> RingChangePlan | None:
    """How the cluster gets to these members. Raises as `next_plan`."""
    registry, directory, rollout = Registry(visit.backend.store), directory_of(visit), found.record.rollout
    approved = rollout is not None and rollout.members == members == found.record.members
    if approved and not any(state.full for state in found.states.values()):
        return None
    change = await trio.to_thread.run_sync(found.plan, members)
    if approved and (change is None or change.now is change.before or len(found.rings) == 1):
        return None  # only a move that waits for a full disk is planned again
    if change is None and members == found.record.members:
        return None

    async def start(bytes_per_s: float) -> None:
        with trio.CancelScope(shield=True):
            record = await registry.change(lambda stored: found.approved(stored, members, change))
            if change is not None:
                await trio.to_thread.run_sync(found.begin, record, change, directory.ring_file, bytes_per_s)

    if change is None:
        return RingChangePlan(found.rings[0], found.rings[0], found.moves(found.rings[0]), [], start)
    moves = found.moves(change.end)
    notes = [
        f"Warning: {text}."
        for text in (*warnings(change), *found.too_small(change, moves), *found.policy_warnings(change))
    ]
    return RingChangePlan(change.before, change.end, moves, notes, start)


def _plan_of_file(
    visit: Visit, changes: DeviceChanges, held_bytes: Mapping[int, float], conditions: Conditions
) -> RingChangePlan | None:
    directory = changes.directory
    rings = load_generations(directory.ring_file).rings
    ring, now_min = rings[0], int(visit.backend.clock()) // 60
    try:
        step = next_step(changes.files, ring, now_min, older=rings[1:], held_up=waits(rings, conditions))
    except NothingToMove:
        return None
    moves = step.preview(ring, held_bytes, conditions.fragments)
    if not moves.replicas and (*step.ring.disks, step.ring.replica_count) == (*ring.disks, ring.replica_count):
        return None  # only hosts were entered

    reason = step.refusal(rings, conditions, held_bytes)

    def install(rates: Mapping[str, float]) -> None:
        if reason:
            raise Refused(sentence(reason), 409)
        generations = load_generations(directory.ring_file)
        begin(changes.files, generations, step, moves, "rebalance start", rates, lambda: start_new_services(directory))

    later = (
        [f"{step.waiting:,} replicas wait for a further step. Start it when this one is done."] if step.waiting else []
    )
    return RingChangePlan(
        ring,
        step.ring,
        moves,
        [f"It can't start: {reason}."] if reason else later,
        lambda rate: with_topology(visit, lambda _: install({"bytes_per_s": rate})),
        can_start=not reason and step.start is not Start.LATER,
    )

"""Whether a ring change may start, how it starts during a move, and what a move waits for. Pure.

Problem: a move ends when all data lies where the newest ring says. A change that leaves no place for some data never ends,
and neither does a move to a full or dead disk. If the next change has to wait for the move, nothing can end the wait.

Idea: `refusal` rejects the changes that are known to get stuck. `waits` says what holds up a move all the same, and names a
remedy. `start_of` lets every remedy start at once. That is safe, because requests need a majority in each ring in force.

A change that replaces a move is planned from the oldest ring, where all data is known to be. So it moves at most one
replica of a partition from there, and undoing a change moves nothing back.

Rejected: dropping the ring of an undone change. Nodes that have it may have written by it.

Invariants:
- Giving up a dead disk is never refused, and the last free place among the rings in force is kept for it.
- Adding capacity is never refused, and an undo only if a policy has come to depend on the change.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum
from operator import attrgetter
from typing import Final, Literal, NamedTuple

import numpy as np

from proxy.monitoring.health.availability import DOWN, DeviceState
from proxy.monitoring.health.bodies import Census
from proxy.monitoring.health.names import Names, listed
from proxy.monitoring.health.verdict import LOST_REMEDY
from proxy.store.storage_classes.policy_table import PolicyTable
from ring.builder.memory import Memory
from ring.builder.move_preview import FragmentBytes, preview
from ring.builder.rebalance import Rebalance, RebalancePlan, make_plan, rebalance
from ring.builder.topology_file import Design
from ring.device_classes import device_class, weight_of
from ring.generations import GENERATIONS_MAX
from ring.layouts import Layout, body_weight
from ring.lost import lost_devices
from ring.ring import NO_DEVICE, Ring
from ring.topology import Device
from ringstead.settings.sizes import size_text

_RINGS_FOR_ANY: Final = GENERATIONS_MAX // 2
_RINGS_FOR_REMEDIES: Final = GENERATIONS_MAX - 2
_RINGS_FOR_UNDO: Final = GENERATIONS_MAX - 1
"""A kind of change starts while fewer rings than this are in force. So no series of changes keeps a remedy out."""


@dataclass(frozen=True)
class Conditions:
    devices: Mapping[int, DeviceState] = field(default_factory=dict)
    """By id. A device that is missing here is down."""
    layouts: Mapping[Layout, str] = field(default_factory=dict)
    """Those that are offered or hold data, each with the names of its policies (`layouts_in_use`)."""
    fragments: FragmentBytes = field(default_factory=dict)
    """Empty unless the census has measured them."""
    has_format_4: bool = False


class Wait(NamedTuple):
    """One thing that holds up a move."""

    kind: Literal["devices", "down", "fenced", "full", "lost"]
    """`devices`: a layout has too few."""
    device_ids: frozenset[int]
    """The devices that are down, fenced, full or empty replacements; for `devices` those whose fragments have no place."""
    text: str
    remedy: str

    def __str__(self) -> str:
        return f"{self.text}; {self.remedy}"


class Start(Enum):
    STEP = "step"
    """Nothing moves: its first step starts."""
    DEVICES = "devices"
    """The new devices count at once, for fragments too. Only missing replicas move before the present move has ended."""
    REPLACE = "replace"
    """Its first step from the oldest ring takes the place of the present move."""
    LATER = "later"
    """It waits until the present move has ended."""


def layouts_in_use(table: PolicyTable, census: Census) -> dict[Layout, str]:
    """The layouts that need devices. That of a deleted policy does until a finished census finds nothing in it."""
    stored = {spread.layout for spread in census.spreads if not spread.lost}
    policies = [*table.policies, *(one for one in table.deleted if one.layout in stored or not census.finished)]
    return {
        layout: listed([one.name for one in policies if one.layout == layout] or [str(layout)], "and")
        for layout in sorted({*stored, *(one.layout for one in policies)}, key=str)
    }


def may_balance_groups(rings: Sequence[Ring], conditions: Conditions) -> bool:
    """Whether to offer the move to `balanced_groups`. It is a change of its own, so that it never delays a remedy.

    Release 0.3 can't load such a ring, and is gone for good once devices have format 4.
    """
    is_due = len(rings) == 1 and not rings[0].balanced_groups and rings[0].transition_power is None
    return is_due and conditions.has_format_4 and all(_works(conditions, disk.id) for disk in rings[0].disks)


# ------------------------------------------------------------------------------------------------------------ refusing


def refusal(rings: Sequence[Ring], after: Ring, conditions: Conditions, held_bytes: Mapping[int, float]) -> str:
    """Why the change from these rings in force (newest first) to `after` must not start, and what to do; else empty.

    `held_bytes`: what each device holds now.
    """
    before = rings[0]
    if after.balanced_groups and not (conditions.has_format_4 or any(ring.balanced_groups for ring in rings)):
        return (
            "release 0.3 can't load a ring with balanced placement groups, so this one needs a running cluster "
            "after `ringstead upgrade finish`"
        )
    given_up = {disk.id for disk in before.disks if not _works(conditions, disk.id)} - _ids(after.disks)
    for layout, names in conditions.layouts.items():
        title = f"the storage policy {names} ({layout})"
        other = "move its objects to another policy with `ringstead bucket convert` and delete it"
        left = len(_usable(after, layout))
        if left < min(layout.width, len(_usable(before, layout) - given_up)):
            return (
                f"{title} needs {layout.width} {_devices_text(layout)}, and this change leaves {left}; first add "
                f"{layout.width - left} more, or {other}"
            )
        if math.floor(after.replica_count) < min(layout.parity_count + 1, math.floor(before.replica_count)):
            return (
                f"{title} needs {layout.parity_count + 1} replicas of its records, and this change leaves "
                f"{after.replica_count:g}; keep more replicas, or first {other}"
            )
    return _reused_id(rings, after) or _too_small(rings, after, conditions, held_bytes)


def _reused_id(rings: Sequence[Ring], after: Ring) -> str:
    """Services know a device by its id, and a removed one stays in force until its move has ended."""
    present = _ids(rings[0].disks)
    removed = [disk for ring in rings[1:] for disk in ring.disks if disk.id not in present]
    for disk, old in itertools.product(after.disks, removed):
        if (disk.id == old.id) != ((disk.node, disk.name) == (old.node, old.name)):
            return (
                f"{disk.name} has the id or the name of d{old.id} ({old.name}), which is still being removed; give it "
                "an id and a name of its own in the topology file"
            )
    return ""


def _too_small(rings: Sequence[Ring], after: Ring, conditions: Conditions, held_bytes: Mapping[int, float]) -> str:
    """Say why the data would not fit after a change; empty if it would.

    It judges only a change that takes capacity from working disks: any other may be what a full cluster needs.
    """
    kept = {disk.id: disk for disk in after.disks}
    shrinks = any(
        (weight(kept[disk.id]) if disk.id in kept else 0) < weight(disk)
        for disk in rings[0].disks
        if _works(conditions, disk.id)
        for weight in (attrgetter("weight"), body_weight)
    )
    if not shrinks or _undoes(rings, after.disks, after.replica_count):
        return ""
    moved = preview(rings[0], after, held_bytes, conditions.fragments)
    for number in moved.into:
        needed_bytes = moved.held_after.get(number, 0.0)
        if 0 < (total_bytes := conditions.devices.get(number, DOWN).total_bytes) < needed_bytes:
            name = next(disk.name for disk in after.disks if disk.id == number)
            return (
                f"{name} would have to hold {size_text(needed_bytes)}, and its size is {size_text(total_bytes)}; first "
                "add a disk or delete data"
            )
    return ""


# ------------------------------------------------------------------------------------------------------------- waiting


def waits(rings: Sequence[Ring], conditions: Conditions) -> list[Wait]:
    """What keeps the move to the newest of these rings from ending. Empty if nothing moves, or if it needs only time."""
    if len(rings) < 2:
        return []
    newest = rings[0]
    known = {disk.id: disk for ring in reversed(rings) for disk in ring.disks}
    states = {number: conditions.devices.get(number, DOWN) for number in known}
    names = Names(known.values())

    def subject(ids: Collection[int]) -> str:
        return listed([names.device(known[number]) for number in sorted(ids)], "and")

    found = []
    for layout, policies in conditions.layouts.items():
        usable = _usable(newest, layout)
        sources = {number for ring in rings[1:] for number in _usable(ring, layout) - usable if states[number].up}
        if sources and len(usable) < layout.width:
            text = (
                f"the move waits for a disk: the storage policy {policies} ({layout}) needs {layout.width} "
                f"{_devices_text(layout)}, and has {len(usable)} without {subject(sources)}"
            )
            remedy = f"add {layout.width - len(usable)} more, or undo the change"
            found.append(Wait("devices", frozenset(sources), text, remedy))
    targets = _targets(rings, conditions.layouts)
    down = frozenset(disk.id for disk in newest.disks if not states[disk.id].up)
    fenced = frozenset(number for number, state in states.items() if state.up and state.fenced)
    full = frozenset(number for number in targets if states[number].up and states[number].full) - fenced
    troubles: tuple[tuple[Literal["down", "fenced", "full"], frozenset[int], str], ...] = (
        ("down", down, "start {it}, or take {it} out of the ring as dead"),
        ("fenced", fenced, "release or replace {it}"),
        ("full", full, "delete data, add a disk, drain {it}, or undo the change"),
    )
    for kind, ids, remedy in troubles:
        if ids:
            verb, it = ("is", "it") if len(ids) == 1 else ("are", "them")
            text = f"the move waits for {subject(ids)}, which {verb} {kind}"
            found.append(Wait(kind, ids, text, remedy.format(it=it)))
    if lost := lost_devices(rings, [number for number, state in states.items() if state.replacement]):
        text = f"the move waits for the lost partitions of {subject(lost)}"
        found.append(Wait("lost", frozenset(lost), text, LOST_REMEDY))
    return found


def _targets(rings: Sequence[Ring], layouts: Iterable[Layout]) -> set[int]:
    """The devices that must take data before the move ends, even if they are full (see `Peers.may_lag`)."""
    power = max(rings[0].part_power, rings[-1].part_power)
    newest, oldest = (np.repeat(ring.table, 1 << power - ring.part_power, axis=1) for ring in (rings[0], rings[-1]))
    fewer = (newest != NO_DEVICE).sum(axis=0) < (oldest != NO_DEVICE).sum(axis=0)
    found = {int(one) for row in newest for one in np.unique(row[fewer | (oldest != row).all(axis=0)])} - {NO_DEVICE}
    for layout in layouts:
        if any(_usable(ring, layout) - _usable(rings[0], layout) for ring in rings[1:]):
            found |= _usable(rings[0], layout)
    return found


# ------------------------------------------------------------------------------------------------------------ starting


def start_of(
    rings: Sequence[Ring],
    disks: Collection[Device],
    replica_count: float,
    waiting: Sequence[Wait],
    made: Ring | None = None,
) -> Start:
    """How the change to these disks starts, with these rings in force and their move held up by `waiting`.

    `made`: its ring, if the builder has made that already. `ringstead ring undo` does so.
    """
    newest, count = rings[0], len(rings)
    if count == 1:
        return Start.STEP
    changes = (list(disks), replica_count) != (list(newest.disks), newest.replica_count)
    restores = made is not None and any(same_placement(made, ring) for ring in rings[1:])
    if count < _RINGS_FOR_UNDO and (restores or _undoes(rings, disks, replica_count)):
        return Start.REPLACE
    if _ids(newest.disks) - _ids(disks) and count < GENERATIONS_MAX:
        return Start.DEVICES
    # With more than two rings, the newest may have disks that got no replicas yet.
    if (changes or count > 2) and count < _RINGS_FOR_REMEDIES and any(wait.kind == "full" for wait in waiting):
        return Start.REPLACE
    if changes and count < (_RINGS_FOR_REMEDIES if waiting else _RINGS_FOR_ANY):
        return Start.DEVICES
    return Start.LATER


def plan_step(
    start: Start,
    design: Design,
    memory: Memory | None,
    rings: Sequence[Ring],
    now_min: int,
    epoch: int,
    seed: int | None = None,
) -> tuple[RebalancePlan, Rebalance]:
    """The plan to a design, and the ring that starts it. `memory` is that of the newest ring. Raises as `make_plan`."""
    if start is Start.REPLACE:
        powers = rings[0].part_power, None
        alike = [ring for ring in rings if (ring.part_power, ring.transition_power) == powers]
        memory = Memory.of(alike[-1].changed(balanced_groups=rings[0].balanced_groups)) if alike else memory
    plan = make_plan(design, memory, now_min, seed)
    if start is Start.DEVICES:
        plan = replace(plan, locked=np.ones_like(plan.locked))
    return plan, rebalance(plan, memory, now_min, epoch, balanced_groups=rings[0].balanced_groups)


def same_placement(one: Ring, other: Ring) -> bool:
    """Whether two rings have the same disks and put everything on the same ones."""
    same_groups = list(one.disks) == list(other.disks) and one.balanced_groups == other.balanced_groups
    return same_groups and np.array_equal(one.table, other.table)


def rings_with_shares(rings: Sequence[Ring], disks: Iterable[Device]) -> list[Ring]:
    """Return the rings that give data to exactly these disks, with the same weights, classes and zones."""
    wanted = _shares(disks)
    return [ring for ring in rings if _shares(ring.disks) == wanted]


def _undoes(rings: Sequence[Ring], disks: Iterable[Device], replica_count: float) -> bool:
    epochs = [ring.epoch for ring in rings_with_shares(rings, disks) if ring.replica_count == replica_count]
    return bool(epochs) and rings[0].epoch not in epochs


def _shares(disks: Iterable[Device]) -> set[tuple[object, ...]]:
    return {
        (disk.id, disk.region, disk.zone, disk.weight, body_weight(disk), device_class(disk))
        for disk in disks
        if weight_of(disk)
    }


def _usable(ring: Ring, layout: Layout) -> set[int]:
    """The devices on which a ring may place fragments of a layout."""
    return _ids(disk for disk in ring.disks if body_weight(disk) and layout.device_class in ("", device_class(disk)))


def _works(conditions: Conditions, device_id: int) -> bool:
    state = conditions.devices.get(device_id, DOWN)
    return state.up and not state.fenced


def _ids(disks: Iterable[Device]) -> set[int]:
    return {disk.id for disk in disks}


def _devices_text(layout: Layout) -> str:
    return f"{layout.device_class} devices".lstrip()

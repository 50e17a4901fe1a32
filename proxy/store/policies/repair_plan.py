"""Plans what to write and remove so that a body has one fragment on each of its devices.

The *targets* are the group's home devices. A spare stands in for one that has been away for too long, or that lacks a
fragment and takes no writes. Copies that lie on targets are matched to them, one index to a device. Each target that is
left gets an index that is left: a copy if some device has it, else a rebuilt one. Other copies of these indexes are surplus.

Nobody knows which index a device holds while it is away. A wrong guess gives a duplicate, which the next plan replaces.

Invariants: pure; a plan never removes the last copy of an index, and its removals leave the body as safe against the loss of
a zone as it was, or as its home devices allow.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from ring.layouts import Groups, left_without_a_zone, width_of
from ring.topology import Device


class Copy(NamedTuple):
    """A fragment on a device."""

    device: int
    number: int
    """Its index in the body."""


@dataclass(frozen=True)
class DeviceStates:
    """The devices of the rings in force, as one node sees them. The sets hold ids."""

    devices: Mapping[int, Device]
    groups: Sequence[Groups]
    """The groups of each ring in force, newest first."""
    answering: frozenset[int]
    writable: frozenset[int]
    """Those that answer, and are neither full nor fenced."""
    fenced: frozenset[int] = frozenset()
    """Nothing can be removed from these either."""
    awaited: frozenset[int] = frozenset()
    """Those that have not been away for long enough to rebuild what they hold."""
    just_left: frozenset[int] = frozenset()
    """Those of them that are awaited even for a body without redundancy."""
    moves_paused: bool = False


class RepairPlan(NamedTuple):
    """The state of one body, and what can be done for it now."""

    redundancy: int
    """How many more fragments it can lose. Below 0 it cannot be read."""
    missing_count: int
    """Indexes that no answering device has."""
    misplaced_count: int
    """Copies that are not the one fragment of a home device."""
    vacant: bool
    """A home device answers and has none of its fragments."""
    stranded: bool
    """An index lies only on devices that the newest ring has drained, removed or given another class."""
    rebuilds: tuple[Copy, ...]
    moves: tuple[Copy, ...]
    """To be copied from a device that has that index."""
    removals: tuple[tuple[Copy, Copy], ...]
    """Each surplus copy with the one that is kept for it. They apply only after all rebuilds and moves have succeeded."""

    @property
    def has_work(self) -> bool:
        return bool(self.rebuilds or self.moves or self.removals)


def plan_repair(states: DeviceStates, group: int, data_count: int, copies: Collection[Copy]) -> RepairPlan:
    """The plan for a body of which the answering devices hold these copies."""
    width, home = width_of(group), states.groups[0].home(group)
    position = {device.id: number for number, device in enumerate(home)}
    present = {copy.number for copy in copies}
    holders = {copy.device for copy in copies}
    redundancy = len(present) - data_count
    awaited = states.awaited if redundancy > 0 else states.just_left
    targets = _targets(states, group, holders, awaited)
    kept = _match(copies, targets, position)

    missing = [number for number in range(width) if number not in present]
    absent = {device.id for groups in states.groups for device in groups.home(group)} & awaited
    likely_absent = {position.get(device) for device in absent}
    lost = sorted(missing, key=lambda number: number not in likely_absent)[len(absent) :] if redundancy >= 0 else []
    movable = [] if states.moves_paused else sorted(present - kept.keys())
    free = [device for device in targets if device in states.writable and device not in kept.values()]
    writes = _assign([*lost, *movable][: len(free)], free, position)

    keepers = {**kept, **{copy.number: copy.device for copy in writes}}
    return RepairPlan(
        redundancy,
        len(missing),
        len(copies) - len(_match(copies, list(position), position)),
        any(device in states.answering and device not in holders for device in position),
        _is_stranded(states.groups[0], group, [copy for copy in copies if copy.number not in kept]),
        tuple(copy for copy in writes if copy.number not in present),
        tuple(copy for copy in writes if copy.number in present),
        () if states.moves_paused else _removals(states, home, {*copies, *writes}, keepers),
    )


def left_after_zone_loss(devices: Mapping[int, Device], copies: Collection[Copy]) -> int:
    """How many different fragments remain if the zone that matters most is lost."""
    zones = {copy.device: devices[copy.device].tiers[1] for copy in copies}
    return min(
        (len({copy.number for copy in copies if zones[copy.device] != zone}) for zone in set(zones.values())), default=0
    )


def _targets(states: DeviceStates, group: int, holders: set[int], awaited: frozenset[int]) -> list[int]:
    """The devices that should hold the body now. A spare that has a fragment already is preferred."""
    groups = states.groups[0]
    usable = holders | states.writable | awaited
    taken = [device for device in groups.home(group) if device.id in usable]
    if len(taken) < len(groups.home(group)):
        taken += groups.extend(group, taken, lambda device: device.id in holders)
        taken += groups.extend(group, taken, lambda device: device.id in states.writable)
    return [device.id for device in taken]


def _is_stranded(groups: Groups, group: int, copies: Collection[Copy]) -> bool:
    def has_a_place(number: int) -> bool:
        return bool(groups.extend(group, (), lambda device: Copy(device.id, number) in copies))

    return not all(has_a_place(number) for number in {copy.number for copy in copies})


def _match(copies: Collection[Copy], targets: Sequence[int], position: Mapping[int, int]) -> dict[int, int]:
    """Choose, by index, the target that keeps it: a maximum bipartite matching, by augmenting paths."""
    held: dict[int, list[int]] = {}
    for copy in sorted(copies, key=lambda copy: (copy.number != position.get(copy.device), copy.number)):
        held.setdefault(copy.device, []).append(copy.number)
    kept: dict[int, int] = {}

    def place(device: int, seen: set[int]) -> bool:
        for number in held.get(device, ()):
            if number not in seen:
                seen.add(number)
                if number not in kept or place(kept[number], seen):
                    kept[number] = device
                    return True
        return False

    for device in targets:
        place(device, set())
    return kept


def _assign(numbers: Sequence[int], free: Sequence[int], position: Mapping[int, int]) -> list[Copy]:
    """A free device for each index. Readers look for index i on home device i first, so that one is preferred."""
    natural = {position[device]: device for device in free if position.get(device) in numbers}
    others = iter(device for device in free if device not in natural.values())
    return [Copy(natural[number] if number in natural else next(others), number) for number in numbers]


def _removals(
    states: DeviceStates, home: Sequence[Device], copies: set[Copy], keepers: Mapping[int, int]
) -> tuple[tuple[Copy, Copy], ...]:
    surplus = sorted(copy for copy in copies if keepers.get(copy.number, copy.device) != copy.device)
    if not surplus:
        return ()
    floor = min(left_after_zone_loss(states.devices, copies), left_without_a_zone(home))
    removals = []
    for copy in surplus:
        keeper = Copy(keepers[copy.number], copy.number)
        possible = keeper.device in states.writable and copy.device not in states.fenced
        if possible and left_after_zone_loss(states.devices, copies - {copy}) >= floor:
            copies = copies - {copy}
            removals.append((copy, keeper))
    return tuple(removals)

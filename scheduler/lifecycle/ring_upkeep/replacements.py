"""Which copies of disks on the ring are replaced next. Pure.

Problem: a copy that stays away leaves its disk one failure from a stop. But hosts reboot, and each replacement copies a
whole disk.

Idea: a copy is replaced when it has been seen away, failed or slow for long enough, or when its store is being emptied. The
time is the sum of the short intervals between polls. So a clock that jumps changes nothing, and a restart only delays. A
replacement that has begun is recorded with the disk, and the controller keeps nothing of it.

Rejected: a task for each replacement. It could run late, or again from a restored database.

Invariants:
- A current copy begins to move only while all copies are current. Otherwise it could take the store that a lost one needs.
- No replacement begins while a disk has fewer than two current copies.
- Moves of current copies never delay the replacement of a lost one.
- No copy waits for ever without an obstacle that says why.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Set
from dataclasses import dataclass, field, replace
from typing import Final, TypeAlias

from scheduler.drivers.hypervisor import DiskFacts, PoolInventory
from scheduler.drivers.replication import CopyFacts, CopyState, Replication
from scheduler.errors import NoValidSr

MOVES_MAX: Final = 3
"""At once. More would share the same rate of repair, and each would end later."""
INCOMING_S_MAX: Final = 120.0
"""How long an incoming copy may be away or failed before it is given up."""
INTERVAL_S_MAX: Final = 30.0
"""A longer time between two polls counts only as this much: nobody has seen what the copies did meanwhile."""
STALL_S_MAX: Final = 300.0
"""How long a repair may make no progress before it counts as an obstacle."""
_ABSENT: Final = (CopyState.AWAY, CopyState.FAILED)

Absences: TypeAlias = Mapping[tuple[str, str], float]
"""Seconds, by group and store."""
Stalls: TypeAlias = Mapping[tuple[str, str], tuple[float | None, float]]
"""By group and store, for copies that are behind: the progress of the repair, and for how many seconds it has been that."""


@dataclass(frozen=True, slots=True)
class Group:
    """A disk and the snapshots that share its copies. `host_id` is the home of its server."""

    disk_id: str
    name: str
    size_bytes: int
    replication: Replication
    host_id: str = ""

    @property
    def id(self) -> str:
        """See `Replication.group`."""
        return self.replication.group


@dataclass(frozen=True, slots=True)
class Step:
    """Move a group's copy from store `old` to store `new`. If they are the same, call off the replacement that has begun."""

    group: Group
    old: str
    new: str


@dataclass
class ReplacementPlan:
    """What to do now, and by group why a copy that should move cannot."""

    steps: list[Step] = field(default_factory=list)
    obstacles: dict[str, str] = field(default_factory=dict)
    unplaced: set[str] = field(default_factory=set)
    """The groups whose only obstacle is that no store can take the copy."""


Choose: TypeAlias = Callable[[Group, Collection[str], Collection[str], Mapping[str, int]], str]
"""A store for a group, given the stores that it keeps, those to avoid, and the bytes just promised. Raises NoValidSr."""


def groups_of(inventory: PoolInventory) -> list[Group]:
    """Return the inventory's disks on the ring, each as one group with its snapshots."""
    homes: dict[str, str] = {}
    for vm in inventory.vms:
        if not vm.snapshot_id:
            homes.update((attached.disk, vm.home) for attached in vm.disks)
    members: dict[str, list[tuple[DiskFacts, Replication]]] = {}
    for disk in inventory.disks:
        if disk.disk_id and disk.replication is not None:
            members.setdefault(disk.replication.group, []).append((disk, disk.replication))
    groups = []
    for found in members.values():
        first, replication = min(found, key=lambda each: (each[0].frozen, each[0].disk_id))
        size_bytes = sum(disk.used_bytes if disk.frozen else disk.size_bytes for disk, _ in found)
        groups.append(Group(first.disk_id, first.name, size_bytes, replication, homes.get(first.uuid, "")))
    return groups


def is_unsettled(disk: DiskFacts) -> bool:
    """Whether a disk on the ring may need a replacement although none of its stores is leaving."""
    replication = disk.replication
    if replication is None:
        return False
    are_all_current = len(replication.current) == len(replication.copies) >= 2
    if not are_all_current or any(copy.is_slow for copy in replication.copies):
        return True
    return replication.incoming is not None or bool(replication.outgoing)


def groups_to_judge(inventory: PoolInventory, unsettled: Iterable[DiskFacts], leaving: Set[str]) -> list[Group]:
    """Return the groups of these disks, and those with a copy in a leaving store. No other needs any step."""
    ids = {disk.replication.group for disk in unsettled if disk.replication}
    if leaving:
        for disk in inventory.disks:
            if disk.replication and any(copy.sr in leaving for copy in disk.replication.copies):
                ids.add(disk.replication.group)
    if not ids:
        return []
    disks = tuple(disk for disk in inventory.disks if disk.replication and disk.replication.group in ids)
    return groups_of(replace(inventory, disks=disks))


def leaving_stores(inventory: PoolInventory, emptied_hosts: Collection[str]) -> set[str]:
    """Return the directories whose copies must move: those of emptied hosts, and those that are no stores any more.

    One of the latter may be on a dead drive, so that no host reaches it.
    """
    live = {host.uuid for host in inventory.hosts if host.live}
    local = [sr for sr in inventory.srs if not sr.shared]
    emptied = {sr.uuid for sr in local if sr.hosts.intersection(emptied_hosts)}
    unused = {sr.uuid for sr in local if not sr.is_store and (sr.hosts & live or not sr.hosts)}
    return emptied | unused


def absences_after_poll(before: Absences, groups: Iterable[Group], elapsed_s: float) -> Absences:
    """Return how long each copy has been away, failed or slow since it was last current, with `elapsed_s` added.

    One that fails again and again adds up. No time counts for a disk without a majority. So after a power cut, the last
    host to boot keeps its copies.
    """
    found = {}
    for group in groups:
        for copy in _with_incoming(group):
            key = group.id, copy.sr
            if _is_unavailable(group, copy) and group.replication.has_majority:
                found[key] = before[key] + min(elapsed_s, INTERVAL_S_MAX) if key in before else 0.0
            elif copy.state is not CopyState.CURRENT and key in before:
                found[key] = before[key]
    return found


def _is_unavailable(group: Group, copy: CopyFacts) -> bool:
    """Whether the disk has to do without this copy. An incoming one that is only slow may still be filled."""
    return copy.state in _ABSENT or (copy.is_slow and copy is not group.replication.incoming)


def stalls_after_poll(before: Stalls, groups: Iterable[Group], elapsed_s: float) -> Stalls:
    """Return each repair's progress, and for how long it has made none, with `elapsed_s` added."""
    found = {}
    for group in groups:
        for copy in _behind(group):
            key = group.id, copy.sr
            stalled_s = 0.0
            if key in before:
                last_progress, last_stalled_s = before[key]
                if last_progress == copy.progress:
                    stalled_s = last_stalled_s + min(elapsed_s, INTERVAL_S_MAX)
            found[key] = copy.progress, stalled_s
    return found


def _with_incoming(group: Group) -> list[CopyFacts]:
    """Return a group's copies, and the incoming one if there is one."""
    copies = list(group.replication.copies)
    if group.replication.incoming is not None:
        copies.append(group.replication.incoming)
    return copies


def _behind(group: Group) -> list[CopyFacts]:
    """Return a group's copies that answer and need a repair, including an incoming one."""
    return [copy for copy in _with_incoming(group) if copy.state is CopyState.BEHIND]


def _stuck_repair(group: Group, stalls: Stalls, going: CopyFacts | None = None) -> str:
    """Return why the repair of another copy than `going` does not end, or "" if none has failed or stalled."""
    for copy in _behind(group):
        if copy is going:
            continue
        if copy.problem:
            return f"one of its copies cannot be repaired: {copy.problem}"
        _, stalled_s = stalls.get((group.id, copy.sr), (None, 0.0))
        if stalled_s >= STALL_S_MAX:
            return "the repair of one of its copies makes no progress"
    return ""


def plan_replacements(
    groups: Iterable[Group],
    absences: Absences,
    stalls: Stalls,
    leaving: Collection[str],
    after_s: float,
    choose: Choose,
) -> ReplacementPlan:
    """Plan which replacements begin or are called off now, the most urgent first, and say what blocks the others.

    A copy is replaced if its store is `leaving`, or if it has been absent for `after_s`. With `after_s` 0, no copy is
    replaced for being away.
    """
    plan = ReplacementPlan()
    running = Counter[bool]()  # by whether the outgoing copy is current
    wanting = []
    for group in groups:
        replication = group.replication
        old = _copy_to_replace(group, absences, leaving, after_s)
        outgoing = next((copy for copy in replication.copies if copy.sr == replication.outgoing), None)
        obstacle = ""
        if len(replication.current) < 2:
            if not replication.has_majority:
                obstacle = "too few of its copies answer"
            elif old is not None:
                obstacle = _stuck_repair(group, stalls)
        elif outgoing is not None and _may_continue(group, outgoing, old, absences, leaving):
            obstacle = _stuck_repair(group, stalls, outgoing)
            if not obstacle:
                running[outgoing.state is CopyState.CURRENT] += 1
        elif old is not None or outgoing is not None:
            wanting.append((group, old, outgoing))
        if obstacle:
            plan.obstacles[group.id] = obstacle

    def urgency(each: tuple[Group, CopyFacts | None, CopyFacts | None]) -> tuple[int, float, int, str]:
        """Return a wanted replacement's sort key: fewest current copies first, then the longest absence."""
        group, old, _ = each
        absent_s = absences.get((group.id, old.sr), 0.0) if old else 0.0
        return len(group.replication.current), -absent_s, group.size_bytes, group.id

    taken = Counter[str]()
    for group, old, outgoing in sorted(wanting, key=urgency):
        if old is not None:
            new = _destination(plan, group, old, absences, stalls, taken, choose)
            is_current = old.state is CopyState.CURRENT
            # Moves of current copies don't count against the replacement of a lost one.
            running_count = running.total() if is_current else running[False]
            if new and running_count < MOVES_MAX:
                plan.steps.append(Step(group, old.sr, new))
                running[is_current] += 1
                taken[new] += group.size_bytes
                continue
        if outgoing is not None and not _may_continue(group, outgoing, None, absences, leaving):
            plan.steps.append(Step(group, outgoing.sr, outgoing.sr))
    return plan


def _destination(
    plan: ReplacementPlan,
    group: Group,
    old: CopyFacts,
    absences: Absences,
    stalls: Stalls,
    taken: Mapping[str, int],
    choose: Choose,
) -> str:
    """Return the store to which a copy can move now, or "" if it must wait. Any obstacle is entered in the plan."""
    others = [copy for copy in group.replication.copies if copy is not old]
    if any(copy.state in _ABSENT for copy in others):
        plan.obstacles[group.id] = "another of its copies is away or has failed"
        return ""
    if any(copy.is_slow for copy in others):
        plan.obstacles[group.id] = "another of its copies is too slow"
        return ""
    new, no_store = _store_for(group, old, absences, taken, choose)
    if new:
        return new
    stuck = _stuck_repair(group, stalls, old)
    if stuck:
        plan.obstacles[group.id] = stuck
    elif no_store:
        plan.obstacles[group.id] = no_store
        plan.unplaced.add(group.id)
    return ""


def _copy_to_replace(group: Group, absences: Absences, leaving: Collection[str], after_s: float) -> CopyFacts | None:
    """Return a copy that has been absent for `after_s` or whose store is leaving, or None. A current one comes last."""

    def is_lost(copy: CopyFacts) -> bool:
        """Tell whether a copy has been away, failed or slow for `after_s`."""
        return _is_unavailable(group, copy) and 0 < after_s <= absences.get((group.id, copy.sr), 0.0)

    going = (copy for copy in group.replication.copies if is_lost(copy) or copy.sr in leaving)
    return min(going, key=lambda copy: copy.state is CopyState.CURRENT, default=None)


def _has_failed(group: Group, incoming: CopyFacts, absences: Absences) -> bool:
    """Tell whether an incoming copy has been away or failed for so long that it is given up."""
    return absences.get((group.id, incoming.sr), 0.0) >= INCOMING_S_MAX


def _may_continue(
    group: Group, outgoing: CopyFacts, old: CopyFacts | None, absences: Absences, leaving: Collection[str]
) -> bool:
    """Whether a replacement that has begun can end, is still wanted, and is not in the way of that of `old`."""
    incoming = group.replication.incoming
    if incoming is None or incoming.sr in leaving or _has_failed(group, incoming, absences):
        return False
    if outgoing.state is not CopyState.CURRENT:
        return True
    return outgoing.sr in leaving and (old is None or old.state is CopyState.CURRENT)


def _store_for(
    group: Group, old: CopyFacts, absences: Absences, taken: Mapping[str, int], choose: Choose
) -> tuple[str, str]:
    """Return the store for the copy that replaces `old`, and why there is none. At most one of the two is set.

    Both are empty while there is a store, but the repair of another copy has to end first.
    """
    copies = group.replication.copies
    incoming = group.replication.incoming
    kept = [copy for copy in copies if copy is not old]
    avoided = {copy.sr for copy in copies}
    if incoming is not None and _has_failed(group, incoming, absences):
        avoided.add(incoming.sr)
    try:
        new = choose(group, [copy.sr for copy in kept], avoided, taken)
    except NoValidSr as error:
        return "", str(error)
    if not all(copy.state is CopyState.CURRENT for copy in kept):
        return "", ""
    return new, ""

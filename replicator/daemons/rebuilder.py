"""The rebuilder: gives every body all its fragments, each on the device where it belongs.

Problem: a lost device takes a fragment from millions of bodies, and rebuilding one reads K others. The bodies that are
closest to being lost must come first, no two nodes should rebuild the same one, and clients must keep most of the machine.

Idea: each round compares digests, which names the placement groups that are out of order
(docs/decisions/fragments-are-compared-by-digests.md). One node leads each group. It lists the group, and keeps only a
report: counts, and the least redundancy among the bodies that it can help. Then it always repairs the bodies with the least
redundancy of any report. A group is listed again only when its digests or the devices have changed. Other nodes take over a
group whose digests stay wrong in the same way.

Several groups are visited at once, and several bodies of each, so that disks and network never wait for each other. Only
groups with the same least redundancy are. The pace is the node's (replicator/budget.py).

Rejected: a queue of bodies, which needs memory for each, or a new scan of everything whenever it runs empty.

Invariants: memory grows with the number of groups, not of bodies; only a group's leader counts its bodies.
"""

from __future__ import annotations

import math
import random
from collections import Counter
from collections.abc import Callable, Hashable, Mapping
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, Protocol

import trio

from replicator.budget import RepairBudget
from replicator.daemons.daemon import Daemon, Rate
from replicator.pace import Pace, Pausable, Speedometer
from replicator.peers import Peers
from replicator.throttle import Throttle
from ring.moves import MoveOrders
from ringstead_common.waiting import backoff_s
from storage_node.polling import next_change

MIB: Final = 1024 * 1024
CHANGE_POLL_S: Final = 0.5
"""How soon a round begins after devices or rings have changed."""
ORDERS_POLL_S: Final = 1.0
"""How often to look for pauses, rates and devices that are full."""
REPAIR_S: Final = 10.0
"""After repairing for so long a round ends with its present groups, and the next begins at once."""
GROUPS_AT_ONCE: Final = 24
RANK_MAX: Final = 3
RETRY_FIRST_S: Final = 2.0
RETRY_MAX_S: Final = 600.0
RELIST_SHARE: Final = 0.1
"""While a device is away, each upload changes its group's syndrome. Listing again for that takes this share of the time."""


@dataclass(frozen=True)
class RebuilderSettings:
    interval_s: float = 10.0
    """Between the beginnings of two rounds."""
    settle_s: float = 5.0
    """A body that is younger is left to its writer."""
    delay_s: float = 900.0
    """How long a device may be away before its fragments are rebuilt on spares."""
    critical_delay_s: float = 60.0
    """Like `delay_s`, for bodies that cannot lose another fragment."""
    takeover_s: float = 120.0
    """How long a group may stay unchanged before the next node sees to it."""
    bytes_per_s: float = 256.0 * MIB
    """Written to all devices together."""
    device_bytes_per_s: float = 128.0 * MIB
    work_s_per_s: float = 1.0
    """The share of the time in which it works at most. It gets less while clients need the cluster."""


class RebuilderStatistics(NamedTuple):
    """What a rebuilder has done since it started, and the state of the groups that it leads."""

    backlog: int
    """Bodies with a missing or misplaced fragment."""
    oldest_s: float
    """How long the oldest of their groups has been known to have such bodies."""
    degraded: int
    """Bodies that lack a fragment, also if its device is only away. This includes the next two."""
    critical: int
    """Those with exactly K fragments left."""
    unreadable: int
    """Those with fewer."""
    misplaced: int
    """Fragments to move or to remove."""
    open_groups: int
    """Placement groups of the whole cluster that are out of order, whoever leads them."""
    open_groups_max: int
    """The most that were, since the rings last changed."""
    rebuilt: int
    """Fragments that were derived from others."""
    moved: int
    """Fragments that were copied."""
    read_bytes: int
    written_bytes: int
    passes: int
    """Rounds that have compared all groups."""
    bytes_per_s: float
    device_bytes_per_s: float
    work_s_per_s: float
    paused: bool
    left_bytes: int = 0
    """What it can write now. Fragments that wait for a device, or that can't be derived, do not count."""
    repair_bytes_per_s: float = 0.0
    """What it has written lately; 0 while nothing is left."""
    left_s: float = 0.0
    """How long `left_bytes` take at that rate; 0 if that is not known."""
    time_share: float = 1.0
    """The part of the time that clients left when it last worked."""


class Comparison(Protocol):
    """What the digests of all devices say."""

    @property
    def view(self) -> Hashable:
        """Changes with the rings and the devices' states: with all that plans depend on, beside the fragments."""

    @property
    def complete(self) -> bool:
        """Whether every device of the newest ring has answered."""

    @property
    def groups(self) -> Mapping[int, tuple[int, Hashable]]:
        """The groups that are out of order: this node's rank (0 leads), and a value that changes with what is wrong."""


class GroupReport(Protocol):
    """A group after a visit. For the counts see RebuilderStatistics."""

    bodies: int
    degraded: int
    critical: int
    unreadable: int
    misplaced: int
    left_bytes: int
    redundancy: int | None
    """The least among the bodies that can be helped and were not tried; None if there is none."""
    moving: bool
    """Fragments still have to be written or moved, so a ring move is not over."""
    undecided: bool
    """Another visit may find something else, even if the digests stay the same."""
    failed: bool


class PlacementGroups(Protocol):
    """The cluster's fragments. No method raises for what devices do."""

    def connections(self) -> Hashable:
        """A value that changes when a device comes, goes or has been waited for long enough, and with the rings."""

    def epochs(self) -> tuple[int, ...]:
        """The epochs of the rings in force, newest first."""

    async def is_empty(self) -> bool:
        """Whether there is no fragment that a ring move would have to wait for."""

    async def compare(self, *, moves_paused: bool) -> Comparison | None:
        """Compare the digests of all devices; None if that was interrupted."""

    async def visit(self, group: int, redundancy_max: int | None, work: RebuildMeter) -> GroupReport | None:
        """Repair a group's bodies with at most this redundancy (None: only count); None if a device fell silent."""


class RebuildMeter:
    """The pace of a rebuilder, and the count of what it has done."""

    def __init__(self, settings: RebuilderSettings, budget: RepairBudget | None = None) -> None:
        self._budget = budget
        shared = budget.take if budget else None
        self.throttle = Throttle(settings.bytes_per_s, settings.device_bytes_per_s, shared=shared)
        self.time = Pace(settings.work_s_per_s)
        """Only its rate is used: the operator's limit on the share of the time."""
        self.pause = Pausable()
        """It takes effect between two bodies, so that no transfer is left open and counting goes on."""
        self.changed = trio.Event()
        """Devices or rings have changed since the round began."""
        self.rebuilt = self.moved = self.read_bytes = self.written_bytes = 0
        self.speed = Speedometer()
        self.unreported_bytes: Counter[int] = Counter()
        """By group: what the visit under way has written."""

    def begin(self) -> None:
        """Called when a round begins."""
        self.changed = trio.Event()

    async def step(self) -> bool:
        """Wait for repair's turn. False: repair nothing more in this round."""
        if self._budget is not None:
            await self._budget.wait_turn(self.time.rate_per_s)
        return not self.changed.is_set() and not self.pause.paused

    async def after_read(self, size_bytes: int) -> None:
        """Called after `size_bytes` were read."""
        self.read_bytes += size_bytes
        await trio.lowlevel.checkpoint()
        await self.step()

    async def before_write(self, device: int, size_bytes: int) -> None:
        """Wait until so many bytes may go to that device."""
        await self.throttle.take(device, size_bytes)
        self.speed.note(self.written_bytes, trio.current_time())
        self.written_bytes += size_bytes

    def note_repair(self, group: int, rebuilt_count: int, moved_count: int, fragment_bytes: int) -> None:
        """Count the fragments of a body that were rebuilt or moved."""
        self.rebuilt += rebuilt_count
        self.moved += moved_count
        self.unreported_bytes[group] += (rebuilt_count + moved_count) * fragment_bytes


@dataclass
class _Group:
    """A group that is out of order."""

    rank: int
    syndrome: Hashable
    unchanged_since_s: float
    in_place_s: float
    """When the last round began that found nothing to move in it."""
    report: GroupReport | None = None
    reported: tuple[Hashable, Hashable] = (None, None)
    """The view and the syndrome that the report is about."""
    backlog_since_s: float = math.inf
    relist_s: float = -math.inf
    retry_s: float = -math.inf
    failures: int = 0


class Rebuilder:
    """One node's rebuilder. `move_orders()` are the operator's; `shuffle` keeps nodes that take over out of step."""

    def __init__(
        self,
        peers: Peers,
        groups: PlacementGroups,
        settings: RebuilderSettings = RebuilderSettings(),
        *,
        move_orders: Callable[[], MoveOrders] = MoveOrders,
        shuffle: Callable[[list[Any]], None] = random.shuffle,
        budget: RepairBudget | None = None,
    ) -> None:
        self._peers = peers
        self._groups = groups
        self.settings = settings
        self._shuffle, self._budget = shuffle, budget or RepairBudget(peers, move_orders)
        self._work = RebuildMeter(settings, self._budget)
        self._open: dict[int, _Group] = {}
        self._view: Hashable = None
        self._passes = self._open_max = 0
        self._epochs: tuple[int, ...] = ()
        self._complete_s = -math.inf
        """When the last round under these rings began in which every device answered."""

    def statistics(self) -> RebuilderStatistics:
        """Return the present statistics. Call it inside trio."""
        now_s, work = trio.current_time(), self._work
        led = [group for group in self._open.values() if not group.rank]
        reports = [group.report for group in led if group.report is not None]
        left_bytes = sum(
            max(0, group.report.left_bytes - work.unreported_bytes[number])
            for number, group in self._open.items()
            if group.report is not None and not group.rank
        )
        speed = work.speed.rate_per_s(work.written_bytes, now_s) if left_bytes and not work.pause.paused else 0.0
        return RebuilderStatistics(
            backlog=sum(report.bodies for report in reports),
            oldest_s=now_s - min([now_s, *(group.backlog_since_s for group in led)]),
            degraded=sum(report.degraded for report in reports),
            critical=sum(report.critical for report in reports),
            unreadable=sum(report.unreadable for report in reports),
            misplaced=sum(report.misplaced for report in reports),
            open_groups=len(self._open),
            open_groups_max=self._open_max,
            rebuilt=work.rebuilt,
            moved=work.moved,
            read_bytes=work.read_bytes,
            written_bytes=work.written_bytes,
            passes=self._passes,
            bytes_per_s=work.throttle.bytes_per_s,
            device_bytes_per_s=work.throttle.device_bytes_per_s,
            work_s_per_s=work.time.rate_per_s,
            paused=work.pause.paused,
            left_bytes=left_bytes,
            repair_bytes_per_s=speed,
            left_s=left_bytes / speed if speed else 0.0,
            time_share=self._budget.share,
        )

    def daemon(self) -> Daemon:
        """Describe the rebuilder for the service that runs it.

        While it is paused it repairs nothing, but goes on counting.
        """
        throttle = self._work.throttle
        return Daemon(
            name="rebuilder",
            text="Rebuilds missing fragments, and moves fragments to where they belong.",
            waits="bodies with a missing or misplaced fragment",
            run=self.run,
            statistics=self.statistics,
            counters=frozenset(("rebuilt", "moved", "read_bytes", "written_bytes", "passes")),
            pause=self._work.pause.pause,
            resume=self._work.pause.resume,
            rates=(
                Rate(
                    "bytes_per_s",
                    "Bytes written to all devices together.",
                    lambda: throttle.bytes_per_s,
                    lambda value: throttle.set_rates(bytes_per_s=value),
                ),
                Rate(
                    "device_bytes_per_s",
                    "Bytes written to one device.",
                    lambda: throttle.device_bytes_per_s,
                    lambda value: throttle.set_rates(device_bytes_per_s=value),
                ),
                Rate.of(self._work.time, "work_s_per_s", "The fraction of time that it works at most."),
            ),
        )

    async def has_moved(self, since_s: float) -> bool:
        """Whether each group was found with nothing left to move to the newest ring, at some time after `since_s`."""
        if self._groups.epochs() != tuple(ring.epoch for ring in self._peers.rings):
            return False
        in_place_s = min([self._complete_s, *(group.in_place_s for group in self._open.values())])
        return (self._epochs == self._groups.epochs() and in_place_s >= since_s) or await self._groups.is_empty()

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch)
            task_status.started()
            while True:
                began_s = trio.current_time()
                if not await self.run_round():
                    with trio.move_on_at(began_s + self.settings.interval_s):
                        await self._work.changed.wait()

    async def _watch(self) -> None:
        """End the round and begin the next when devices, rings or pauses change."""
        before: Hashable = None
        while True:
            now = self._groups.connections(), self._budget.obey().paused, self._work.pause.paused
            if before not in (None, now):
                self._work.changed.set()
            before = now
            await next_change(self._peers.connectivity.upcoming, CHANGE_POLL_S, ORDERS_POLL_S)

    # ----------------------------------------------------------------------------------------------------------- a round

    async def run_round(self) -> bool:
        """Compare, count and repair; whether the next round should begin at once."""
        began_s, epochs = trio.current_time(), self._groups.epochs()
        self._work.begin()
        comparison = await self._groups.compare(moves_paused=self._budget.obey().paused)
        if comparison is None:
            return False
        self._take_note(comparison, epochs)
        ours = [number for number, group in self._open.items() if self._is_ours(group)]
        stale = [number for number in ours if self._needs_listing(self._open[number], complete=comparison.complete)]
        if not await self._visit_all(stale, None):
            return False
        unfinished = await self._repair(ours)
        if comparison.complete:
            self._complete_s = began_s
            for group in self._open.values():
                if group.report and not group.report.moving and group.reported == (self._view, group.syndrome):
                    group.in_place_s = began_s
        self._passes += 1
        return unfinished

    def _take_note(self, comparison: Comparison, epochs: tuple[int, ...]) -> None:
        now_s, before = trio.current_time(), self._open
        if epochs != self._epochs:
            self._epochs = epochs
            self._complete_s = -math.inf
            self._open_max = 0
            for group in before.values():
                group.in_place_s = -math.inf
        self._open = {}
        self._view = comparison.view
        self._open_max = max(self._open_max, len(comparison.groups))
        for number, (rank, syndrome) in comparison.groups.items():
            group = self._open[number] = before.get(number) or _Group(rank, syndrome, now_s, self._complete_s)
            if group.syndrome != syndrome:
                group.syndrome = syndrome
                group.unchanged_since_s = now_s
            group.rank = rank

    def _is_ours(self, group: _Group) -> bool:
        return trio.current_time() - group.unchanged_since_s >= min(group.rank, RANK_MAX) * self.settings.takeover_s

    def _needs_listing(self, group: _Group, *, complete: bool) -> bool:
        view, syndrome = group.reported
        if group.report is None or view != self._view:
            return True
        now_s = trio.current_time()
        if not complete and now_s < group.relist_s:
            return False
        if group.report.failed:
            return syndrome != group.syndrome or now_s >= group.retry_s
        return syndrome != group.syndrome or group.report.undecided

    async def _repair(self, ours: list[int]) -> bool:
        """Repair the bodies with the least redundancy, for about REPAIR_S; whether time ran out."""
        self._shuffle(ours)
        ours.sort(key=lambda number: self._open[number].rank)
        until_s = trio.current_time() + REPAIR_S
        while await self._work.step():
            reports = {number: self._open[number].report for number in ours}
            waiting = {number: one.redundancy for number, one in reports.items() if one and one.redundancy is not None}
            if not waiting:
                break
            if trio.current_time() >= until_s:
                return True
            least = min(waiting.values())
            if not await self._visit_all([number for number in waiting if waiting[number] == least], least, until_s):
                break
        return False

    async def _visit_all(self, numbers: list[int], redundancy_max: int | None, until_s: float = math.inf) -> bool:
        """Visit several groups at once, and begin no visit after `until_s`; whether the devices are still the same."""
        queue, answering = iter(numbers), True

        async def work_off() -> None:
            nonlocal answering
            for number in queue:
                paused = redundancy_max is not None and self._work.pause.paused
                if not answering or paused or self._work.changed.is_set() or trio.current_time() >= until_s:
                    return
                if not await self._visit(number, redundancy_max):
                    answering = False

        async with trio.open_nursery() as nursery:
            for _ in numbers[:GROUPS_AT_ONCE]:
                nursery.start_soon(work_off)
        return answering and not (numbers and self._work.changed.is_set())

    async def _visit(self, number: int, redundancy_max: int | None) -> bool:
        """Visit a group and keep its report; whether all devices still answer."""
        group, began_s = self._open[number], trio.current_time()
        report = await self._groups.visit(number, redundancy_max, self._work)
        self._work.unreported_bytes.pop(number, None)
        if report is None:
            return False
        now_s = trio.current_time()
        group.report = report
        group.reported = (self._view, group.syndrome)
        group.backlog_since_s = min(group.backlog_since_s, now_s) if report.bodies else math.inf
        if redundancy_max is None:
            group.relist_s = now_s + min((now_s - began_s) * len(self._open) / RELIST_SHARE, RETRY_MAX_S)
        else:
            group.failures = group.failures + 1 if report.failed else 0
            group.retry_s = now_s + backoff_s(max(1, group.failures), RETRY_FIRST_S, RETRY_MAX_S)
        return True

"""Majorities: one write to the replicas of a name, one read from a majority of them.

Problem: every request is decided by the answers of several devices that come in any order, late, or never, and a task
for each would cost more than the work.

Idea: an operation is submitted to each device with a callback. A small collector counts the answers and wakes the one
waiting task when the outcome is decided; what comes later is still taken note of (a primary that fails after the
majority has answered is still replaced by a handoff, so that the third copy exists).

Rules of a write (`write`):
- It has succeeded when a majority of the name's primaries have it on stable storage. A primary that is away, full, fenced
  or too busy is replaced by the next handoff; handoffs count only once no primary is left that may still answer, because
  a later read that asks a majority of primaries would not see them.
- It is *degraded* if handoffs were needed to reach a majority.
- If devices hold something newer so that no majority of the primaries took it, the caller stamps again and repeats
  (`write_newest`). Handoffs do not outvote them: the newer write may have been acknowledged before this one began.

Rules of a read (`read`): a majority of the primaries must answer (found or missing); with fewer it is degraded, with none
`Unavailable`. Answers of devices that are being filled are used as any, newest wins, but do not make a majority: others are
asked as well, and where that is not possible the read is degraded (majority.py, `informed`). What a device has whose
directory was put back to an older state may have been deleted: it is left out where the others would know of every
acknowledged write.

While a partition moves from one ring to another a majority is one in each of the rings (majority.py). The numbers in
results keep their meaning: `applied` reaches `placement.need` when there is a majority, in all rings.

Invariants: the waiting task is woken once; a cancelled waiter leaves the devices' answers to be counted by nobody.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TypeVar

import trio

from proxy.store.model import InsufficientStorage, NameInvalid, ObjectLocked, Unavailable
from proxy.store.replicas.cluster import Cluster, Placement, Replica
from ringstead_common.waiting import backoff_s
from storage_node.device.writes.retention import DETAIL
from storage_node.wire.codec import pack_for_all
from storage_node.wire.operations import Answer, Operation, ReadOperation, Status, WriteOperation, Written

WRITE_TIMEOUT_S = 5.0
"""After this a replica that has not answered counts as away and a handoff is asked."""
READ_TIMEOUT_S = 3.0
STAMP_ATTEMPTS = 16
"""How often a write is stamped again because devices held something newer."""
LOCKED_WAIT_S = 0.004
"""How long new metadata waits for a conditional write of its object, doubled each time up to LOCKED_WAIT_MAX_S."""
LOCKED_WAIT_MAX_S = 0.25

LOST = "the partition of this name is lost; the operator has to mount its disks or accept the loss"

T = TypeVar("T")
Confirm = Callable[[], Awaitable[None]]
"""Awaited right before a write is sent. It raises if the reason for the write no longer holds."""

_REPLACEABLE = frozenset((Status.UNREACHABLE, Status.BUSY, Status.FULL, Status.FENCED))
_ANSWERED = frozenset((Status.FOUND, Status.MISSING))
_APPLIED = frozenset((Status.APPLIED,))
ROW_SUCCESS = frozenset((Status.APPLIED, Status.NEWER))
"""A row that a device has in a newer version has been overtaken by a later write, which is as good."""


class Waiter:
    """One task waiting for one decision that callbacks make."""

    __slots__ = ("_decided", "_task")

    def __init__(self) -> None:
        self._decided = False
        self._task: trio.lowlevel.Task | None = None

    def decide(self) -> None:
        """Wake the task, now or as soon as it waits. Further calls do nothing."""
        if not self._decided:
            self._decided = True
            task = self._task
            if task is not None:
                self._task = None
                trio.lowlevel.reschedule(task)

    async def wait(self) -> None:
        """Wait until decided. Not a checkpoint when it is already (the caller has just read from local disks)."""
        if self._decided:
            return
        self._task = trio.lowlevel.current_task()
        await trio.lowlevel.wait_task_rescheduled(self._abort)

    def _abort(self, _: trio.lowlevel.RaiseCancelT) -> trio.lowlevel.Abort:
        self._task = None
        return trio.lowlevel.Abort.SUCCEEDED


@dataclass(slots=True)
class WriteResult:
    """How a write to the replicas of a name ended."""

    applied: int = 0
    applied_primaries: int = 0
    newest_timestamp: int = 0
    """The newest that a device held instead (NEWER, LOCKED)."""
    replaced_timestamp: int = 0
    replaced_manifest: bytes | None = None
    statuses: tuple[int, ...] = ()
    """The statuses of what was not applied."""
    detail: str = ""
    degraded: bool = False
    tombstone: int = 0
    """The timestamp of a deletion by `Commits.delete`."""


class _Write(Waiter):
    __slots__ = (
        "_cluster",
        "_handoffs",
        "_operation",
        "_pending",
        "_pending_primaries",
        "_placement",
        "_success",
        "on_decided",
        "result",
    )

    def __init__(
        self, cluster: Cluster, placement: Placement, operation: WriteOperation, success: frozenset[Status]
    ) -> None:
        super().__init__()
        self._cluster = cluster
        self._placement = placement
        self._operation = operation
        self._success = success
        self._handoffs: Iterator[Replica] | None = None
        self._pending = 0
        self._pending_primaries = 0
        self.on_decided: Callable[[WriteResult], None] | None = None
        self.result = WriteResult()

    def start(self, *, use_handoffs: bool, locked: Collection[Replica] | None = None) -> None:
        primaries = self._placement.primaries
        lost = self._cluster.has_replacements and self._placement.lost
        if lost or not use_handoffs:
            self._handoffs = iter(())
        self._pending = self._pending_primaries = len(primaries)
        operation, answered = self._operation, self._answered
        packed = pack_for_all(operation)
        for replica in primaries:
            if lost:  # the write would vanish when the former disks are mounted again
                answered(True, replica, Written(Status.UNREACHABLE, detail=LOST))
            elif locked is None or replica in locked:
                replica.client.submit(operation, partial(answered, True, replica), WRITE_TIMEOUT_S, packed)
            else:
                answered(True, replica, Written(Status.LOCK_LOST))

    async def outcome(self) -> WriteResult:
        """The result, once a majority has it or none can be had any more."""
        await self.wait()
        result = self.result
        result.degraded = result.applied_primaries < self._placement.need
        return result

    def _answered(self, primary: bool, replica: Replica, answer: Answer) -> None:
        assert isinstance(answer, Written)
        status = answer.status
        result = self.result
        self._pending_primaries -= primary
        if status in self._success:
            result.applied += 1
            if primary:
                result.applied_primaries += 1
            if answer.timestamp > result.replaced_timestamp:
                result.replaced_timestamp = answer.timestamp
            if answer.replaced_manifest is not None:
                result.replaced_manifest = answer.replaced_manifest
            self._pending -= 1
            self._decide_if_settled()
            return
        result.statuses = (*result.statuses, status)
        if answer.detail:
            result.detail = answer.detail
        if status in (Status.NEWER, Status.LOCKED) and answer.timestamp > result.newest_timestamp:
            result.newest_timestamp = answer.timestamp
        if status in _REPLACEABLE:
            self._cluster.note_failure()
            handoff = self._next_handoff()
            if handoff is not None:
                handoff.client.submit(self._operation, partial(self._answered, False, handoff), WRITE_TIMEOUT_S)
                return
        self._pending -= 1
        self._decide_if_settled()

    def _decide_if_settled(self) -> None:
        need = self._placement.need
        result = self.result
        if (
            result.applied_primaries >= need
            or self._pending == 0
            or (self._pending_primaries == 0 and result.applied >= need)
        ) and not self._decided:
            self.decide()
            if self.on_decided is not None:
                result.degraded = result.applied_primaries < need
                self.on_decided(result)

    def _next_handoff(self) -> Replica | None:
        if self._handoffs is None:
            self._handoffs = self._placement.handoffs()
        for replica in self._handoffs:
            if replica.client.connected:
                return replica
        return None


class _MovingWrite(_Write):
    """A write to a partition that moves: every device's answer counts in the rings in which it has a vote."""

    __slots__ = ("_home", "_taken")

    def __init__(
        self, cluster: Cluster, placement: Placement, operation: WriteOperation, success: frozenset[Status]
    ) -> None:
        super().__init__(cluster, placement, operation, success)
        self._taken = placement.tally()
        self._home = placement.tally()

    def _answered(self, primary: bool, replica: Replica, answer: Answer) -> None:
        if answer.status in self._success:
            if primary:
                votes = self._placement.votes(replica)
                self._taken.add(votes)
                self._home.add(votes)
            else:
                self._taken.add_handoff()
        elif primary and answer.status in _REPLACEABLE:
            self._taken.add_failed(self._placement.votes(replica))
        super()._answered(primary, replica, answer)

    def _decide_if_settled(self) -> None:
        need = self._placement.need
        self.result.applied = max(0, need - self._taken.lacking)
        self.result.applied_primaries = max(0, need - self._home.lacking)
        super()._decide_if_settled()


async def write(
    cluster: Cluster,
    placement: Placement,
    operation: WriteOperation,
    success: frozenset[Status] = _APPLIED,
    *,
    use_handoffs: bool = True,
    locked: Collection[Replica] | None = None,
) -> WriteResult:
    """Send one write to the replicas of a name; returns when a majority has it, or none can be had any more.

    The caller looks at `applied` against `placement.need`. The result is filled in further as late answers come.
    `locked`: only these primaries are sent the write.
    """
    kind = _MovingWrite if placement.moving else _Write
    round_ = kind(cluster, placement, operation, success)
    round_.start(use_handoffs=use_handoffs, locked=locked)
    return await round_.outcome()


def start_write(
    cluster: Cluster,
    placement: Placement,
    operation: WriteOperation,
    success: frozenset[Status],
    on_decided: Callable[[WriteResult], None],
) -> None:
    """`write` to the primaries alone, without waiting. The result is degraded unless a majority has the write."""
    round_ = (_MovingWrite if placement.moving else _Write)(cluster, placement, operation, success)
    round_.on_decided = on_decided
    round_.start(use_handoffs=False)


async def write_together(
    cluster: Cluster, writes: Sequence[tuple[Placement, WriteOperation]], success: frozenset[Status] = _APPLIED
) -> list[WriteResult]:
    """Several writes at once: those for one device travel in one message. Each result is as of `write`."""
    rounds = []
    for placement, operation in writes:
        kind = _MovingWrite if placement.moving else _Write
        rounds.append(kind(cluster, placement, operation, success))
    for round_ in rounds:
        round_.start(use_handoffs=True)
    return [await round_.outcome() for round_ in rounds]


async def write_newest(
    cluster: Cluster,
    placement: Placement,
    make: Callable[[int], WriteOperation],
    success: frozenset[Status] = _APPLIED,
    also_final: frozenset[Status] = frozenset(),
    key: bytes = b"",
    confirm: Confirm | None = None,
    *,
    use_handoffs: bool = True,
) -> tuple[int, WriteResult]:
    """Write with a timestamp later than whatever the replicas hold; returns that timestamp and the result.

    `make` gives the operation for a timestamp. Statuses in `also_final` are returned to the caller when they prevented a
    majority; any other shortage raises `Unavailable`, `InsufficientStorage` or `NameInvalid`. `key` names what is
    stamped, if that is not what was placed: the object of a row. `confirm` is awaited for each attempt, once it has
    its timestamp.
    """
    key = key or placement.key
    for attempt in range(STAMP_ATTEMPTS):
        timestamp = cluster.stamp(key)
        if confirm is not None:
            await confirm()
        result = await write(cluster, placement, make(timestamp), success, use_handoffs=use_handoffs)
        if result.applied >= placement.need and not (result.degraded and result.newest_timestamp > timestamp):
            return timestamp, result
        if any(status in also_final for status in result.statuses):
            return timestamp, result
        if not result.newest_timestamp:
            raise shortage(result.statuses, result.detail, result.applied, placement.need)
        cluster.observe(key, result.newest_timestamp)
        if Status.LOCKED in result.statuses:
            await trio.sleep(backoff_s(attempt + 1, LOCKED_WAIT_S, LOCKED_WAIT_MAX_S))
    raise Unavailable("other requests keep writing this object; retry")


def shortage(statuses: Sequence[int], detail: str, applied: int, need: int) -> Exception:
    """The error for a write that found no majority."""
    if Status.REFUSED in statuses:
        if detail.startswith(DETAIL):
            return ObjectLocked(detail)
        return NameInvalid(detail or "the devices refuse this request")
    if Status.FULL in statuses:
        return InsufficientStorage("too many devices are full; the write was not stored durably")
    if detail == LOST:
        return Unavailable(LOST)
    return Unavailable(f"only {applied} of the {need} required devices stored the write; retry")


class Gather(Waiter):
    """Answers of several replicas to reads (or locks), until enough have come."""

    __slots__ = ("_enough", "_pending", "_sealed", "answers", "filling", "good")

    def __init__(self, enough: int) -> None:
        super().__init__()
        self._enough = enough
        self._pending = 0
        self._sealed = False
        self.good = 0
        """How many answered with what they have (or that they have nothing)."""
        self.answers: list[tuple[Replica, Answer]] = []
        self.filling: list[Replica] = []
        """The replicas that were being filled when they answered."""

    def ask(self, replica: Replica, operation: Operation, timeout_s: float = READ_TIMEOUT_S) -> bool:
        """Submit one operation to one replica; True if enough good answers are there already."""
        self._pending += 1
        replica.submit(operation, partial(self._answered, replica), timeout_s)
        return self._decided

    def _answered(self, replica: Replica, answer: Answer) -> None:
        self.answers.append((replica, answer))
        self._pending -= 1
        if answer.status in _ANSWERED:
            self.good += 1
            if not replica.filled:
                self.filling.append(replica)
        if (self.good >= self._enough and self._suffices()) or (self._sealed and self._pending == 0):
            self.decide()

    def _suffices(self) -> bool:
        """Whether so many answers will do, whoever gave them."""
        return True

    async def wait(self) -> None:
        """Wait until enough good answers are there, or all that were asked have answered."""
        self._sealed = True
        if self._pending:
            await super().wait()


def good_ones(answers: Sequence[tuple[Replica, Answer]]) -> Iterator[Replica]:
    """Who answered with what it has, or that it has nothing."""
    return (replica for replica, answer in answers if answer.status in _ANSWERED)


def without_old_copies(
    placement: Placement, answers: list[tuple[Replica, T]], filling: Sequence[Replica]
) -> list[tuple[Replica, T]]:
    """The good answers to a read, without those of old copies where the others cover every acknowledged write."""
    if not filling or not any(replica.old_copy for replica in filling):
        return answers
    others = [pair for pair in answers if not pair[0].old_copy]
    return others if placement.informed([replica for replica, _ in others], filling) else answers


class _MajorityGather(Gather):
    """Gathers until a majority has answered, whose filled devices would know of every acknowledged write."""

    __slots__ = ("_placement",)

    def __init__(self, placement: Placement) -> None:
        super().__init__(placement.need)
        self._placement = placement

    def _suffices(self) -> bool:
        return not self.filling or self._placement.informed(list(good_ones(self.answers)), self.filling)


class _MovingGather(_MajorityGather):
    """Gathers answers for a partition that moves: enough is a majority in each ring."""

    __slots__ = ("_tally",)

    def __init__(self, placement: Placement) -> None:
        super().__init__(placement)
        self._tally = placement.tally()

    def _answered(self, replica: Replica, answer: Answer) -> None:
        if answer.status in _ANSWERED:
            self._tally.add(self._placement.votes(replica))
        super()._answered(replica, answer)

    def _suffices(self) -> bool:
        return not self._tally.lacking and super()._suffices()


async def read(
    cluster: Cluster, placement: Placement, operations: Callable[[int], ReadOperation], *, everyone: bool = False
) -> tuple[list[tuple[Replica, Answer]], bool]:
    """Ask the primaries; the answers of a majority (or of all that answer), and whether they were too few (degraded).

    `operations(i)` is what to ask the i-th replica that is asked: the data of one, only the version of the others.
    Replicas on this machine are asked first. Answers that are neither FOUND nor MISSING are left out. Raises
    `Unavailable` if nobody answered.
    """
    if placement.moving:
        return await _read_moving(cluster, placement, operations, everyone=everyone)
    primaries = placement.primaries
    need = placement.need
    gather = Gather(len(primaries)) if everyone or cluster.cautious else _MajorityGather(placement)
    asked = 0
    for replica in primaries if cluster.all_local else sorted(primaries, key=_far):
        asked += 1
        if gather.ask(replica, operations(asked - 1)):
            break
    await gather.wait()
    answers = gather.answers
    if gather.good < len(answers):
        cluster.note_failure()
        answers = [pair for pair in answers if pair[1].status in _ANSWERED]
    if len(answers) >= need and (not gather.filling or placement.informed(list(good_ones(answers)), gather.filling)):
        return without_old_copies(placement, answers, gather.filling), False
    lacking = max(1, need - len(answers))
    for replica in placement.handoffs():
        if replica.reader is None and not replica.reachable:
            continue
        single = Gather(1)
        single.ask(replica, operations(asked))
        await single.wait()
        found = [pair for pair in single.answers if pair[1].status in _ANSWERED]
        answers += found
        lacking -= len(found)
        if lacking <= 0:
            break
    if not answers:
        raise Unavailable("no device that should have this name answers; retry")
    return answers, True


async def _read_moving(
    cluster: Cluster, placement: Placement, operations: Callable[[int], ReadOperation], *, everyone: bool
) -> tuple[list[tuple[Replica, Answer]], bool]:
    """`read` of a partition that moves. All primaries are asked at once; the first have the data for certain."""
    primaries = placement.primaries
    gather = Gather(len(primaries)) if everyone or cluster.cautious else _MovingGather(placement)
    asked = 0
    for replica in primaries:
        asked += 1
        if gather.ask(replica, operations(asked - 1)):
            break
    await gather.wait()
    answers = [pair for pair in gather.answers if pair[1].status in _ANSWERED]
    if len(answers) < len(gather.answers):
        cluster.note_failure()
    if placement.informed(list(good_ones(answers)), gather.filling):
        return without_old_copies(placement, answers, gather.filling), False
    missing = len(primaries) - len(answers)
    for replica in placement.handoffs():
        if not missing:
            break
        if replica.reader is None and not replica.reachable:
            continue
        single = Gather(1)
        single.ask(replica, operations(asked))
        await single.wait()
        answers += [pair for pair in single.answers if pair[1].status in _ANSWERED]
        missing -= 1
    if not answers:
        raise Unavailable("no device that should have this name answers; retry")
    return answers, True


def _far(replica: Replica) -> int:
    return 0 if replica.reader is not None else 1

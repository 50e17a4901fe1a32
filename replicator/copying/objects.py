"""Settling a range of hashes in which devices differ: every primary gets the newest of each object, handoffs are emptied.

The range is small when it comes here (see daemons/rounds.py). It is listed on all devices concerned, side by side. For each
object that is not the same everywhere, newest.py says which device lacks what, and that is copied.

What was written within the last seconds is left alone: its writer is probably still sending it to the others, and a
comparison of devices that are being written to is a comparison of different moments. It is looked at again next round.
A timestamp far in the future says nothing about when it was made, so what has one is repaired at once.
An object that is overwritten every few seconds is young in every round, so older copies on handoffs do not wait for it.

Who does what, where several nodes run replicators: the node of the first device that holds the newest entry. If nothing has
come of it by the time the difference is old, the nodes of the devices that lack it fetch it. All of it may be done twice
without harm.

Invariants: a handoff's copy is removed only as exactly the version that was listed, and only after every primary has
confirmed that version or a newer one in this very pass, by listing it or by writing it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from replicator.comparing.differences import Concerned, HashRange
from replicator.comparing.listing import list_entries
from replicator.copying.lock_conflicts import end_lock_conflict
from replicator.copying.newest import ObjectPlan, is_redundant, plan_object, version_of
from replicator.copying.old_copies import Judgement, OldCopies, only_old
from replicator.copying.transfer import CopyJob, Moved, Transfer
from replicator.peers import Peers, submit_all
from storage_node.timestamp import FUTURE_US, TIMESTAMP_MAX, from_microseconds, microseconds
from storage_node.wire.operations import ForgetObject, ListedEntry, ObjectEntry, Space, Status


class Outcome(NamedTuple):
    """What became of a range."""

    settled: int = 0
    """Names that differed and do not any more."""
    young: int = 0
    """Names that were left alone because they were written just now."""
    left: int = 0
    """Names that still differ: a device is away, a copy failed, another node is to do it."""
    excused: int = 0
    """Those of `left` that only full devices lack, for which a move does not wait."""

    def __add__(self, other: object) -> Outcome:
        assert isinstance(other, Outcome)
        return Outcome(*(ours + theirs for ours, theirs in zip(self, other, strict=True)))


@dataclass(frozen=True)
class Manner:
    """How to go about a pass."""

    before: int
    """Timestamps from here on are too young to be looked at."""
    takeover: bool
    """Do also what other nodes could do themselves."""
    future: int = TIMESTAMP_MAX + 1
    """Timestamps from here on were made by a wrong clock, at an unknown time."""
    full: frozenset[int] = frozenset()
    """The devices that are full, while a move lasts."""

    @classmethod
    def at(cls, now_us: int, settle_s: float, *, takeover: bool, full: frozenset[int] = frozenset()) -> Manner:
        """The settings for a pass that begins now."""
        before = from_microseconds(max(0, now_us - int(settle_s * 1_000_000)))
        return cls(before, takeover, from_microseconds(now_us + FUTURE_US), full)

    def is_young(self, timestamp: int) -> bool:
        """Whether the write with this timestamp may still be on its way to other devices."""
        return self.before <= timestamp < self.future


class ObjectSettler:
    """Makes the devices of `peers` agree on objects."""

    def __init__(self, peers: Peers, transfer: Transfer, moved: Moved, old_copies: OldCopies) -> None:
        self._peers = peers
        self._old_copies = old_copies
        self._transfer = transfer
        self._moved = moved

    async def settle(
        self, within: HashRange, concerned: Concerned, manner: Manner, expected: frozenset[int] = frozenset()
    ) -> Outcome:
        """Settle everything in a range. Does not raise for what devices do.

        Something is left where one of the `expected` devices does not answer, whatever the others say.
        """
        outcome = Outcome()
        async for beside, answered in list_entries(self._peers, Space.OBJECT, within, concerned.everyone):
            if not expected.issubset(answered):
                outcome += Outcome(left=1)
            outcome += await self._settle_portion(beside, answered, concerned.primaries, manner)
        return outcome

    async def _settle_portion(
        self,
        beside: Mapping[bytes, Mapping[int, ListedEntry]],
        answered: tuple[int, ...],
        primaries: tuple[int, ...],
        manner: Manner,
    ) -> Outcome:
        outcome = Outcome()
        jobs: list[CopyJob] = []
        redundant: list[tuple[int, int, ForgetObject]] = []
        old = self._old_copies.devices.intersection(answered)
        for hash_, listed in beside.items():
            key = next(iter(listed.values())).key
            held: dict[int, ObjectEntry | None] = dict.fromkeys(answered)
            for device, item in listed.items():
                if isinstance(item.entry, ObjectEntry):
                    held[device] = item.entry
            if old and (doubtful := only_old(held, old, version_of)):
                judged = await self._judge(hash_, key, doubtful, answered, manner)
                if judged is not None:
                    outcome += judged
                    continue
            plan = plan_object(held, primaries)
            if plan is None or plan.settled:
                continue
            if manner.is_young(max(plan.newest.timestamp, plan.newest.meta_timestamp)):
                outcome += Outcome(young=1)
                redundant += [
                    (0, device, ForgetObject(hash_, key, entry.timestamp, entry.meta_timestamp))
                    for device, entry in self._own_surplus(plan, manner)
                    if not manner.is_young(max(entry.timestamp, entry.meta_timestamp))
                    and is_redundant(entry, held, primaries)
                ]
                continue
            remedy = end_lock_conflict(hash_, key, plan, held, primaries, microseconds(manner.before))
            if remedy is not None:
                await submit_all([(self._peers.by_id[device], step) for device, step in remedy.items()])
                outcome += Outcome(left=1)
                continue
            copies = tuple(copy for copy in plan.copies if self.is_mine(plan.holders, copy.target, manner))
            jobs.append(CopyJob(hash_, key, plan, copies))
        if redundant:
            await self._forget(redundant)
        return outcome + await self.settle_objects(jobs, primaries, manner) if jobs else outcome

    async def _judge(
        self, hash_: bytes, key: bytes, doubtful: Mapping[int, ObjectEntry], answered: tuple[int, ...], manner: Manner
    ) -> Outcome | None:
        """What became of an object that only old copies hold, or hold newer than the others; None: it is as any other."""
        latest = max(max(entry.timestamp, entry.meta_timestamp) for entry in doubtful.values())
        if manner.is_young(latest):
            return Outcome(young=1)
        judgement = self._old_copies.judge(Space.OBJECT, hash_, answered, latest)
        if judgement is Judgement.NEWS:
            return None
        if judgement is Judgement.GONE:
            await self._forget(
                [
                    (0, device, ForgetObject(hash_, key, entry.timestamp, entry.meta_timestamp))
                    for device, entry in doubtful.items()
                ]
            )
        return Outcome(left=1)  # what the others have is given to it next time

    async def settle_objects(self, jobs: Sequence[CopyJob], primaries: tuple[int, ...], manner: Manner) -> Outcome:
        """Carry out plans: make the copies, then remove what has gone home."""
        confirmed = await self._transfer.give(jobs)
        left = excused = 0
        forgets: list[tuple[int, int, ForgetObject]] = []
        for index, (job, done) in enumerate(zip(jobs, confirmed, strict=True)):
            lacking = set(primaries).difference(job.plan.confirmed, done)
            home = not lacking
            excused += not home and lacking <= self._peers.may_lag(job.hash, manner.full)
            ours = self._own_surplus(job.plan, manner) if home else []
            left += not home or len(ours) < len(job.plan.surplus)
            for device, entry in ours:
                forget = ForgetObject(job.hash, job.key, entry.timestamp, entry.meta_timestamp)
                forgets.append((index, device, forget))
        kept = await self._forget(forgets)
        return Outcome(settled=len(jobs) - left - kept, left=left + kept, excused=excused)

    def _own_surplus(self, plan: ObjectPlan, manner: Manner) -> list[tuple[int, ObjectEntry]]:
        """The copies on handoffs that this node is responsible for removing."""
        return [(device, entry) for device, entry in plan.surplus if self._is_local(device) or manner.takeover]

    async def _forget(self, forgets: Sequence[tuple[int, int, ForgetObject]]) -> int:
        """Remove copies that have gone home; of how many objects one was kept."""
        answers = await submit_all([(self._peers.by_id[device], forget) for _, device, forget in forgets])
        kept = set()
        for (index, _, _), answer in zip(forgets, answers, strict=True):
            if answer.status in (Status.APPLIED, Status.MISSING):
                self._moved.forgotten += 1
            else:
                kept.add(index)
        return len(kept)

    def is_mine(self, holders: tuple[int, ...], target: int, manner: Manner) -> bool:
        """Whether this node is to give `target` what `holders` have."""
        if holders and self._is_local(holders[0]):
            return True
        return manner.takeover and (self._is_local(target) or any(map(self._is_local, holders)))

    def _is_local(self, device: int) -> bool:
        peer = self._peers.by_id.get(device)
        return peer is not None and peer.reader is not None

"""What a device holds whose directory was put back to an older state: news that the others missed, or deleted long ago?

Problem: it has an object of which no other device knows. Either the object was deleted and the note of that was reclaimed,
then it must go; or it was acknowledged by this device and others that lost it, then it is the last copy. Copying it brings
back what was deleted, removing it may lose data.

Idea: what such a device has and another one has as well, or something newer, is in no doubt. The rest is judged by evidence:

- The primaries that answer and forgot nothing are so many that each majority has one of them: then an acknowledged write
  would be on one of them. It is GONE.
- One of them answers, and since the write that cell was found alike on all its primaries (memory.py): it had this or
  something newer then, and it forgets only what was deleted. GONE as well, also where several devices were put back at once.
- Neither, and a primary does not answer: WAIT, it may know.
- Neither, and all have answered: nobody can say that it was deleted, and it is NEWS. So a whole cluster that was restored
  from one backup has what the backup has.

Writes may arrive late: a moment counts only for what is `age_s` older. That is the age at which notes of deletions go, so it
holds up nothing that could come back.

Rejected: emptying such a device (a cluster restored from backups made one after the other would throw all of it away);
judging by the majority alone (two of three devices put back would bring everything back).

Invariant: nothing is judged GONE on silence.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from enum import Enum
from typing import Any, Final, TypeVar

from replicator.memory import Memory
from replicator.peers import Peers
from storage_node.timestamp import microseconds

AGE_S: Final = 14 * 86_400.0
T = TypeVar("T")


class Judgement(Enum):
    """What is to be done about something that only old copies hold."""

    GONE = "gone"
    """It was deleted, or never acknowledged: it is removed."""
    WAIT = "wait"
    """A device that may know does not answer."""
    NEWS = "news"
    """It counts like anything else."""


def judge(
    rings: Sequence[Collection[int]], answered: Collection[int], complete: Collection[int], *, settled_since: bool
) -> Judgement:
    """What to do about it. `rings`: the primaries of its hash under each ring in force.

    `complete`: devices that forgot nothing that they acknowledged. `settled_since`: since it was written its cell was found
    alike on all primaries.
    """
    witnesses = set(answered).intersection(complete)
    if all(_covers(primaries, witnesses) for primaries in rings):
        return Judgement.GONE
    if settled_since and any(witnesses.intersection(primaries) for primaries in rings):
        return Judgement.GONE
    silent = any(device not in answered for primaries in rings for device in primaries)
    return Judgement.WAIT if silent else Judgement.NEWS


def _covers(primaries: Collection[int], witnesses: Iterable[int]) -> bool:
    """Whether every majority of the primaries has a witness."""
    return len(set(primaries).intersection(witnesses)) > len(primaries) - (len(primaries) // 2 + 1)


def only_old(held: Mapping[int, T | None], old: Collection[int], version_of: Callable[[T], Any]) -> dict[int, T]:
    """What old copies hold of a name that is newer than what any other device has, by device."""
    known = [version_of(item) for device, item in held.items() if item is not None and device not in old]
    newest = max(known, default=None)
    return {
        device: item
        for device, item in held.items()
        if device in old and item is not None and (newest is None or version_of(item) > newest)
    }


class OldCopies:
    """The old copies among the devices of `peers`. `age_s`: how long a write may be under way."""

    def __init__(self, peers: Peers, memory: Memory, age_s: float = AGE_S) -> None:
        self._peers = peers
        self._memory = memory
        self._age_us = int(age_s * 1_000_000)

    @property
    def devices(self) -> frozenset[int]:
        """The current ids of the devices."""
        return frozenset(number for number, peer in self._peers.by_id.items() if peer.client.old_copy)

    def judge(self, space: int, hash_: bytes, answered: Collection[int], latest: int) -> Judgement:
        """About something that only they hold, whose latest timestamp is this."""
        peers = self._peers
        epochs = tuple(ring.epoch for ring in peers.rings)
        settled_us = self._memory.settled_us(epochs, space, hash_)
        return judge(
            [[device.id for device in ring.primaries(ring.partition(hash_))] for ring in peers.rings],
            answered,
            [number for number, peer in peers.by_id.items() if peer.client.filled],
            settled_since=microseconds(latest) < settled_us - self._age_us,
        )

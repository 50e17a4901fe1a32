"""Questions that every asked device has to answer, for proofs that something may be deleted."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from proxy.store.model import Unavailable
from proxy.store.replicas.cluster import Replica
from proxy.store.replicas.quorum import Gather
from storage_node.wire.operations import Answer, Operation, Status

ANSWERED: Final = frozenset((Status.FOUND, Status.MISSING))
UNLOCKED: Final = frozenset((Status.APPLIED, Status.NEWER, Status.FENCED))
"""Answers to a lock that show that nobody can commit under an earlier one."""


def at_hand(replica: Replica) -> bool:
    """Whether a device can be read now."""
    return replica.reader is not None or replica.reachable


async def ask_all(
    replicas: Iterable[Replica], question: Operation, expected: frozenset[Status]
) -> list[tuple[Replica, Answer]]:
    """Every device's answer. Raises Unavailable unless each has one of the expected statuses."""
    asked = list(replicas)
    gather = Gather(len(asked) + 1)
    if all(at_hand(replica) for replica in asked):
        for replica in asked:
            gather.ask(replica, question)
        await gather.wait()
    if sum(answer.status in expected for _, answer in gather.answers) < len(asked):
        raise Unavailable("a device that may hold this object does not answer; unused data is deleted later")
    return gather.answers

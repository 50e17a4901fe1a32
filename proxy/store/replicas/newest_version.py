"""Finding the newest version of an object whose container keeps versions.

Problem: the newest version is that of a majority, as for any object (newest.py). But here no later write covers what a
device missed: one that was away when a version was deleted still shows it, and one that missed a version shows the one
before.

Idea: each device is asked for the newest that it has. Where a majority says the same, that is the answer: a version that was
written or deleted since would be known to one of them. Where they differ, each candidate is looked up by its own key, newest
first: its tombstone, on one device of any majority, tells that it is gone. A search that has skipped a candidate is repeated
once, because a newer version may have been written just before that one was deleted.

Invariants: what is given is at least as new as any version that was acknowledged undegraded, and was not deleted so.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial

from proxy.store.names import ObjectName, split_object_key
from proxy.store.replicas.cluster import Cluster, Placement, Replica
from proxy.store.replicas.newest import Version, find_version
from proxy.store.replicas.quorum import Gather, read
from proxy.store.version_names import version_prefix
from storage_node.wire.operations import SHARED_BYTES, Answer, FoundNewest, GetNewest, Status


async def find_newest(
    cluster: Cluster,
    target: ObjectName,
    *,
    data: bool,
    newest: bool = False,
    to_cover: bool = False,
    find: Callable[..., Awaitable[Version]] = find_version,
) -> Version:
    """The newest version of an object, the null version perhaps, or its tombstone where no version is left.

    `newest` asks every primary and handoff that can be reached. Raises Unavailable if no device answers.
    `to_cover`: for a writer of the next version. If a majority has none, no tombstone or handoff is searched for.
    `find` looks a candidate up where the devices differ: `find_version`, or one of its variants for decisions.
    """
    key, versions = target.key, version_prefix(target)
    placement = cluster.place(key)
    if not newest and not cluster.cautious:
        if cluster.all_local and not placement.moving:
            ask = len(placement.primaries) if cluster.thorough else placement.need
            agreed = _agreed_locally(cluster, placement, ask, GetNewest(placement.hash, key, versions, data), to_cover)
        else:
            agreed = await _agreed(cluster, placement, key, versions, data, to_cover)
        if agreed is not None:
            return agreed
    look_up = partial(find, cluster, data=data, newest=newest)
    found, skipped = await _search(cluster, placement, key, versions, look_up)
    if skipped:
        found, _ = await _search(cluster, placement, key, versions, look_up)
    return found


async def _search(
    cluster: Cluster, placement: Placement, key: bytes, versions: bytes, look_up: Callable[[bytes], Awaitable[Version]]
) -> tuple[Version, bool]:
    """The newest candidate that is not deleted, and whether a deleted one was skipped."""
    own = await look_up(key)
    behind = placement.hash[:SHARED_BYTES] + bytes(SHARED_BYTES)
    degraded = skipped = False
    while True:
        candidate, uncertain = await _first_version(cluster, GetNewest(placement.hash, key, versions, False, behind))
        degraded |= uncertain
        if candidate is None:
            return replace(own, degraded=own.degraded or degraded), skipped
        found = await look_up(candidate)
        if found.entry is not None and found.live:
            if own.live and own.entry is not None and own.entry.timestamp > found.entry.timestamp:
                found = own
            return replace(found, degraded=found.degraded or degraded), skipped
        behind, skipped = found.placement.hash, True


def _agreed_locally(
    cluster: Cluster, placement: Placement, ask: int, question: GetNewest, to_cover: bool
) -> Version | None:
    """Do what `_agreed` does, where all devices are on this machine: without a task, and with the data from the first."""
    found: FoundNewest | None = None
    missing = 0
    for replica in placement.primaries[:ask]:
        reader = replica.reader
        assert reader is not None
        answer = reader.read(question if found is None else question._replace(data=False))
        if to_cover and answer.status == Status.MISSING and not reader.filling:
            missing += 1
            continue
        if (
            not isinstance(answer, FoundNewest)
            or answer.entry is None
            or answer.status != Status.FOUND
            or reader.filling
        ):
            return None
        if found is None:
            found = answer
            entry = answer.entry
        elif answer.key != found.key or answer.entry[:2] != entry[:2]:
            return None
    if found is None:
        return Version(placement, question.key, None, None, (), False)
    if missing:
        return None
    place = cluster.place_beside(placement, found.hash)
    return Version(place, found.key, entry, found.data, place.primaries, False)


async def _agreed(
    cluster: Cluster, placement: Placement, key: bytes, versions: bytes, data: bool, to_cover: bool
) -> Version | None:
    """What the devices of a majority say alike; None where they differ, have nothing or are too few."""
    first = GetNewest(placement.hash, key, versions, data)
    others = first._replace(data=False)
    answers, degraded = await read(
        cluster, placement, lambda index: others if index else first, everyone=cluster.thorough
    )
    found = _found(answers)
    if to_cover and not degraded and not found:
        return Version(placement, key, None, None, (), False)
    if degraded or len(found) < len(answers):
        return None
    _, one = found[0]
    entry = one.entry
    assert entry is not None
    for _, other in found:
        assert other.entry is not None
        if other.key != one.key or other.entry[:2] != entry[:2]:
            return None
    place = cluster.place_beside(placement, one.hash)
    content = next((answer.data for _, answer in found if answer.data is not None), None)
    return Version(place, one.key, entry, content, tuple(replica for replica, _ in found), False)


async def _first_version(cluster: Cluster, question: GetNewest) -> tuple[bytes | None, bool]:
    """The key of the newest version behind a bound that any device names; also whether too few answered."""
    placement = cluster.place(question.key)
    answers, degraded = await read(cluster, placement, lambda _: question, everyone=True)
    found = _found(answers)
    if not found or cluster.cautious:
        asked = {replica for replica, _ in answers}
        gather = Gather(len(cluster.replicas))
        count = 0
        for replica in placement.handoffs():
            if count >= len(placement.primaries):
                break
            if replica not in asked and (replica.reader is not None or replica.reachable):
                count += 1
                gather.ask(replica, question)
        await gather.wait()
        found += _found(gather.answers)
    return min((answer.key for _, answer in found), default=None), degraded


def _found(answers: list[tuple[Replica, Answer]]) -> list[tuple[Replica, FoundNewest]]:
    return [
        (replica, answer)
        for replica, answer in answers
        if isinstance(answer, FoundNewest) and answer.status == Status.FOUND and answer.entry is not None
    ]


def name_of(version: Version) -> ObjectName:
    """The full name of what was found."""
    return ObjectName(*split_object_key(version.key))

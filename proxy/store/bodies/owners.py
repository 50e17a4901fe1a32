"""Proves that no record names a body, and that none ever will.

Problem: a record whose write failed can sit on one replica for days and then win, and a writer can stall between its
fragments and its record. A majority's answer shows neither.

Idea: a writer locks the record first, then commits the fragments with the lock's timestamp, and then writes the record under
that lock. So whoever has seen a fragment has a proof in these observations, in this order:

1. No device holds that lock. Each will refuse the record from now on.
2. No device has an entry that names the body. Only a copy of such an entry could name it again.

A copy may be under way, or wait on a handoff. It is harmless if every primary has a later write of the object, for they all
refuse it: then only the primaries have to answer. In all other cases, such as a transition or a missing record, every
device has to answer, none may be filling, and the primaries must agree. No primary may be fenced, because a record whose
sync failed can still appear there. And no device may know a newer ring, under which the record could have moved out of
sight.

Invariant: nothing here reads a clock or changes an object.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum

from proxy.store.bodies.fragments import Fragment, ask_each
from proxy.store.model import Unavailable
from proxy.store.replicas.cluster import Cluster, Replica
from proxy.store.replicas.everyone import ANSWERED, UNLOCKED, ask_all
from proxy.store.replicas.locking import version_of
from proxy.store.replicas.newest import find_version
from storage_node.fragments import body_id_of
from storage_node.wire.operations import Found, FoundRings, GetObject, GetRings, Locked, LockObject, ObjectEntry, Status


class Use(Enum):
    """Whether a body is needed."""

    NAMED = "named"
    """A replica of its record names it."""
    UNKNOWN = "unknown"
    """Its writer may still be at work, a device does not answer, or replicas differ. It stays."""
    REPLACED = "replaced"
    """Proven unused: every primary has a later write or deletion of the object."""
    UNNAMED = "unnamed"
    """Proven unused otherwise. A writer that gave up on its record may still be reading it, to store it replicated."""


async def use_of(cluster: Cluster, fragment: Fragment) -> Use:
    """Whether the body of a fragment that a device has listed is needed."""
    try:
        newest = (await find_version(cluster, fragment.record_key, data=False)).entry
        if newest is not None and body_id_of(newest.meta) == fragment.body.id:
            return Use.NAMED
        changes = cluster.changes
        use = await _prove(cluster, fragment)
    except Unavailable:
        return Use.UNKNOWN
    return use if use is Use.NAMED or changes == cluster.changes else Use.UNKNOWN


async def is_surely_named(cluster: Cluster, fragment: Fragment) -> bool:
    """Whether one primary, picked by the body's id, names the body. That is enough to keep it; False proves nothing."""
    placement = cluster.place(fragment.record_key)
    filled = [one for one in placement.primaries if one.client.connected and one.filled]
    if not filled:
        return False
    client = filled[fragment.body.id[-1] % len(filled)].client
    return _names([(await client.call(GetObject(placement.hash, fragment.record_key, False))).entry], fragment)


async def _prove(cluster: Cluster, fragment: Fragment) -> Use:
    placement = cluster.place(fragment.record_key)
    primaries, others = placement.primaries, list(placement.handoffs())
    others += [replica for replica in cluster.replicas.values() if replica not in (*primaries, *others)]
    entries = await _entries(cluster, primaries, fragment)
    if _names(entries, fragment):
        return Use.NAMED
    if all(entry is not None and entry.timestamp > fragment.timestamp for entry in entries):
        return Use.REPLACED
    everyone = [*others, *primaries]
    was_filled = all(replica.filled for replica in everyone)
    await _check_unlocked(cluster, others, fragment, UNLOCKED)
    await _check_unlocked(cluster, primaries, fragment, UNLOCKED - {Status.FENCED})
    # Handoffs first: they give a copy up only after the primaries have it.
    entries = await _entries(cluster, others, fragment) + await _entries(cluster, primaries, fragment)
    if _names(entries, fragment):
        return Use.NAMED
    agreed = len({entry and version_of(entry) for entry in entries[len(others) :]}) == 1
    filled = was_filled and all(replica.filled for replica in everyone)
    return Use.UNNAMED if agreed and filled and await _has_newest_ring(cluster, everyone) else Use.UNKNOWN


async def _has_newest_ring(cluster: Cluster, replicas: Sequence[Replica]) -> bool:
    """Whether all these devices answer, and none of their nodes has a later ring than this process."""
    answers = await ask_each(replicas, GetRings(), ANSWERED)
    held = [ring for answer in answers.values() if isinstance(answer, FoundRings) for ring in answer.held]
    return len(answers) == len(replicas) and all(ring.epoch <= cluster.ring.epoch for ring in held)


def _names(entries: Sequence[ObjectEntry | None], fragment: Fragment) -> bool:
    return any(entry is not None and body_id_of(entry.meta) == fragment.body.id for entry in entries)


async def _entries(cluster: Cluster, replicas: Sequence[Replica], fragment: Fragment) -> list[ObjectEntry | None]:
    question = GetObject(cluster.place(fragment.record_key).hash, fragment.record_key, False)
    return [answer.entry for _, answer in await ask_all(replicas, question, ANSWERED) if isinstance(answer, Found)]


async def _check_unlocked(
    cluster: Cluster, replicas: Sequence[Replica], fragment: Fragment, unlocked: frozenset[Status]
) -> None:
    """Check that no device holds the lock of the body's writer.

    Raises Unavailable. It asks with a lock without a lease, which holds nobody up.
    """
    probe = LockObject(cluster.place(fragment.record_key).hash, fragment.record_key, timestamp=1, lease_ms=0)
    for _, answer in await ask_all(replicas, probe, unlocked | {Status.LOCKED}):
        if isinstance(answer, Locked) and answer.status == Status.LOCKED and answer.timestamp == fragment.timestamp:
            raise Unavailable("the body's record is being written")

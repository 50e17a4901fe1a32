"""Finding the newest version of an object.

Problem: a read returns the newest of a majority, and on the hot path (every device on this machine, all well) that must
cost two look-ups and one `pread`, not two tasks.

Idea: the quick way asks two local readers directly, the data from the first; if they agree, that is the answer. All else
(a replica behind the wire, a disagreement, nothing found, a checksum that fails) takes the general way through
`quorum.read`, and where nothing is found, or devices were away lately, on to the remaining primaries and the handoffs,
where a write may have landed when they were.

Invariants: the version given is at least as new as any write that was acknowledged undegraded; `sources` lists the replicas
known to hold exactly that version, the best first.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import trio

from proxy.store.model import InsufficientStorage, Unavailable
from proxy.store.replicas.cluster import Cluster, Placement, Replica
from proxy.store.replicas.quorum import Gather, read
from proxy.store.replicas.write_back import NotReplicated, is_decided, version_of, write_back
from storage_node.device.reads.reader import LocalReader
from storage_node.fragments import body_id_of, same_data
from storage_node.wire.operations import SMALL_BYTES_MAX, Answer, Found, GetObject, ObjectEntry, ReadOperation, Status

_FOUND = int(Status.FOUND)
_WRITE_BACK_WAITS_S = (0.0, 0.02, 0.1)
"""After each attempt to copy an entry. Another request's lock makes the devices refuse it for a moment."""


@dataclass(slots=True)
class Version:
    """The newest version of an object, a tombstone perhaps."""

    placement: Placement
    key: bytes
    entry: ObjectEntry | None
    data: bytes | None
    sources: tuple[Replica, ...]
    degraded: bool
    replicated: ObjectEntry | None = None
    """The newest entry that as many devices have reached as a write needs, handoffs included.

    Of the devices that were asked; it may be None if they all agree, except after a look with `newest`.
    """
    undecided: Mapping[Replica, ObjectEntry] | None = None
    """What each device holds, if the result may rest on a failed write (write_back.py)."""
    few_tombstones: Mapping[Replica, ObjectEntry] | None = None
    """What each device holds, if that is only tombstones, and on fewer than a majority of the primaries."""

    @property
    def live(self) -> bool:
        """Whether there is an object."""
        return self.entry is not None and not self.entry.deleted


async def find_version(cluster: Cluster, key: bytes, *, data: bool, newest: bool = False) -> Version:
    """The newest version of the object with this key; `newest` asks every primary and handoff that can be reached.

    Raises Unavailable if no device answers.
    """
    placement = cluster.place(key)
    quick = None if newest else _find_locally(cluster, placement, key, data)
    return quick or await _find_anywhere(cluster, placement, key, data, newest)


async def find_decided(cluster: Cluster, key: bytes, *, data: bool = False, newest: bool = False) -> Version:
    """`find_version` for a decision: an entry that only a minority holds is copied to a majority first.

    The result is `undecided` only if it is degraded, or if full devices refuse the copy. Raises Unavailable.
    """
    version = await _find_thoroughly(cluster, key, data, newest)
    waits_s = iter(_WRITE_BACK_WAITS_S)
    while version.undecided and not version.degraded:
        if (wait_s := next(waits_s, None)) is None:
            raise NotReplicated(key)
        try:
            await write_back(cluster, version.placement, key, version.undecided)
        except InsufficientStorage:
            break
        await trio.sleep(wait_s)
        version = await find_version(cluster, key, data=data, newest=True)
    return version


async def find_before_lock(cluster: Cluster, key: bytes, *, data: bool = False, newest: bool = False) -> Version:
    """`find_decided` for a caller that decides again under the lock. A busy object is `undecided` instead of an error."""
    try:
        return await find_decided(cluster, key, data=data, newest=newest)
    except NotReplicated:
        return await find_version(cluster, key, data=data, newest=True)


async def find_under_lock(cluster: Cluster, key: bytes, *, data: bool = False, newest: bool = False) -> Version:
    """`find_decided` for the holder of the object's lock, which keeps copies out. Raises NotReplicated instead."""
    version = await _find_thoroughly(cluster, key, data, newest)
    if version.undecided and not version.degraded:
        raise NotReplicated(key)
    return version


async def _find_thoroughly(cluster: Cluster, key: bytes, data: bool, newest: bool) -> Version:
    """`find_version`, repeated on every device if the first majority differs."""
    version = await find_version(cluster, key, data=data, newest=newest)
    return await find_version(cluster, key, data=data, newest=True) if version.undecided and not newest else version


async def find_certainly(cluster: Cluster, key: bytes) -> Version:
    """`find_decided` on every device that can be reached, the data included, for whoever is going to delete.

    An object that only a minority holds is `undecided` if full devices refuse its copy; it can still be deleted.
    Raises Unavailable where less than a majority of the primaries answers: then what is not found may be there.
    """
    version = await find_decided(cluster, key, data=True, newest=True)
    if version.degraded:
        raise Unavailable("too few devices that should have this object answer; retry")
    return version


async def find_for_deletion(cluster: Cluster, key: bytes) -> Version:
    """What an unconditional deletion starts from. Raises Unavailable.

    The retry of a failed deletion gets the object while a majority still has it. So it sends the events, and tells the
    other site, as the first attempt would have done.
    """
    version = await _find_thoroughly(cluster, key, False, False)
    if version.live or not (held := version.undecided):
        return version
    live = {replica: entry for replica, entry in held.items() if not entry.deleted and not replica.old_copy}
    if version.degraded or not version.placement.suffices(live):
        return await find_decided(cluster, key, newest=True)
    cluster.observe(key, max(entry.timestamp for entry in held.values()))  # an old tombstone must not stay the newest
    return choose(version.placement, key, [(one, Found(_FOUND, entry)) for one, entry in live.items()], False)


async def confirm_deletion(cluster: Cluster, version: Version) -> None:
    """Copy a tombstone that only a minority holds, before a client is told that its object is gone. Raises NotReplicated.

    The deletion may have failed. A primary that has not answered may then have the object, and the others have missed it.
    """
    held = version.few_tombstones
    if held is None or version.degraded or not all(replica.filled for replica in held):
        return
    try:
        await write_back(cluster, version.placement, version.key, held)
    except InsufficientStorage:
        return
    again = await find_version(cluster, version.key, data=False, newest=True)
    if again.few_tombstones or again.undecided or again.degraded:
        raise NotReplicated(version.key)


def _find_locally(cluster: Cluster, placement: Placement, key: bytes, data: bool) -> Version | None:
    """`find_version` without waiting, if enough primaries are local, have the object and agree; else None."""
    asked = cluster.local_majority(placement)
    if not asked:
        return None
    hash_, reader = placement.hash, asked[0].reader
    assert reader is not None
    first = reader.read(tuple.__new__(GetObject, (hash_, key, data)))
    assert isinstance(first, Found)
    status, entry, content, _ = first
    if status != _FOUND or entry is None or reader.filling:
        return None
    timestamps = entry[:2]
    for replica in asked[1:]:
        reader = replica.reader
        assert reader is not None
        if (reader.timestamps(hash_) or _read_timestamps(reader, hash_, key)) != timestamps:
            return None
    return Version(placement, key, entry, content, placement.primaries, False)


def _read_timestamps(reader: LocalReader, hash_: bytes, key: bytes) -> tuple[int, int] | None:
    found = reader.read(GetObject(hash_, key, False))
    assert isinstance(found, Found)
    return found.entry[:2] if found.status == _FOUND and found.entry is not None and not reader.filling else None


def is_new_locally(cluster: Cluster, placement: Placement) -> bool:
    """Whether all is well, and all primaries are local and have no entry of the name. Handoffs are not asked."""
    return bool(cluster.local_majority(placement)) and all(
        replica.reader is not None and replica.reader.timestamps(placement.hash) == ()
        for replica in placement.primaries
    )


async def _find_anywhere(cluster: Cluster, placement: Placement, key: bytes, data: bool, newest: bool) -> Version:
    with_data = GetObject(placement.hash, key, data)
    version_only = GetObject(placement.hash, key, False)

    def operation(index: int) -> ReadOperation:
        return with_data if index == 0 else version_only

    answers, degraded = await read(cluster, placement, operation, everyone=newest)
    if not (newest or degraded or cluster.cautious) and (agreed := _unanimous(placement, key, answers)):
        if data and agreed.data is None:
            agreed.data = await _small_data(agreed, with_data)
        return agreed
    found = _found(answers)
    if newest or cluster.cautious or not any(not answer.entry.deleted for _, answer in found if answer.entry):
        asked = {replica for replica, _ in answers}
        old_copies = degraded or any(replica.old_copy for replica in asked)  # else quorum.read could do without them
        handoffs = newest or cluster.cautious or not found
        found += await _ask_others(placement, version_only, asked, handoffs=handoffs, old_copies=old_copies)
    return choose(placement, key, found, degraded)


def _unanimous(placement: Placement, key: bytes, answers: Sequence[tuple[Replica, Answer]]) -> Version | None:
    """What `choose` would give if all answers show the same live entry; else None."""
    entry = data = None
    sources: list[Replica] = []
    for replica, answer in answers:
        if type(answer) is not Found or answer.status != _FOUND or (sources and answer.entry != entry):
            return None
        entry = answer.entry
        if data is None:
            data = answer.data
        sources.append(replica)
    return None if entry is None or entry.deleted else Version(placement, key, entry, data, tuple(sources), False)


async def _small_data(version: Version, operation: GetObject) -> bytes | None:
    """A small object's bytes, when a majority was quicker than the replica that was asked for them.

    This read travels in a frame with others. A stream, which is what None leads to, takes a connection for itself.
    """
    entry = version.entry
    if entry is None or not 0 < entry.size_bytes <= SMALL_BYTES_MAX or body_id_of(entry.meta):
        return None
    gather = Gather(1)
    gather.ask(version.sources[0], operation)
    await gather.wait()
    return next((answer.data for _, answer in _found(gather.answers) if answer.entry == entry), None)


async def _ask_others(
    placement: Placement, operation: GetObject, asked: set[Replica], *, handoffs: bool, old_copies: bool
) -> list[tuple[Replica, Found]]:
    """The primaries that were not asked yet, then handoffs: together at most twice as many as there are primaries."""

    def wanted(replica: Replica) -> bool:
        return replica not in asked and (old_copies or not replica.old_copy)

    others = list(filter(wanted, placement.primaries))
    if handoffs:
        for replica in placement.handoffs():
            if len(others) >= 2 * len(placement.primaries):
                break
            if wanted(replica):
                others.append(replica)
    if not others:
        return []
    gather = Gather(len(others) + 1)
    for replica in others:
        if replica.reader is not None or replica.reachable:
            gather.ask(replica, operation)
    await gather.wait()
    return _found(gather.answers)


def _found(answers: Sequence[tuple[Replica, Answer]]) -> list[tuple[Replica, Found]]:
    return [
        (replica, answer)
        for replica, answer in answers
        if isinstance(answer, Found) and answer.status == Status.FOUND and answer.entry is not None
    ]


def choose(placement: Placement, key: bytes, found: list[tuple[Replica, Found]], degraded: bool) -> Version:
    """The newest of what was found: newest data (of equal times the tombstone), then newest metadata."""
    held = {replica: answer.entry for replica, answer in found if answer.entry is not None}
    if not held:
        return Version(placement, key, None, None, (), degraded)
    if len(held) == len(found) >= placement.need and (agreed := _unanimous(placement, key, found)):
        agreed.degraded = degraded
        agreed.replicated = agreed.entry
        agreed.undecided = None if placement.suffices(held) else held
        return agreed
    best = max(held.values(), key=version_of)
    holders = [
        (replica, answer) for replica, answer in found if answer.entry is not None and same_data(answer.entry, best)
    ]
    data = next((answer.data for _, answer in holders if answer.data is not None), None)
    entries = sorted(held.values(), key=version_of, reverse=True)
    replicated = entries[placement.need - 1] if len(entries) >= placement.need else None
    if replicated is not None and version_of(replicated) == version_of(best):
        replicated = best
    sources, undecided = tuple(replica for replica, _ in holders), None if is_decided(placement, held) else held
    has_few_tombstones = best.deleted and undecided is None and not placement.suffices(held)
    few_tombstones = held if has_few_tombstones else None
    return Version(placement, key, best, data, sources, degraded, replicated, undecided, few_tombstones)

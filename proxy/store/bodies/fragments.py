"""Fragments on devices: which devices hold those of a body, and removing them."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from functools import lru_cache, partial
from typing import Final, NamedTuple

import trio

from proxy.store.policies.body import Body, unpack_body
from proxy.store.replicas.cluster import Cluster, Replica
from proxy.store.replicas.quorum import WRITE_TIMEOUT_S, Gather
from ring.layouts import WIDTH_MAX, width_of
from ring.topology import Device
from storage_node.fragments import BODY_ID_BYTES, PROTOCOL_OF_FRAGMENTS, fragment_key, record_key_of
from storage_node.wire.operations import (
    Answer,
    ForgetObject,
    FoundEntries,
    GetRings,
    ListedEntry,
    ListEntries,
    ObjectEntry,
    Operation,
    Space,
    Status,
)

_GONE: Final = (Status.APPLIED, Status.MISSING)
_ASK_TIMEOUT_S: Final = 10.0


class Fragment(NamedTuple):
    """One copy of one fragment, as its device has listed it."""

    replica: Replica
    body: Body
    number: int
    """Its index in the body."""
    record_key: bytes
    timestamp: int
    """The timestamp of the lock under which the body's record was to be written. All fragments of a body have the same."""
    meta_timestamp: int
    """This copy's timestamp. Removal takes exactly this value, so raising it cancels every removal decided before."""


def listed_fragment(replica: Replica, listed: ListedEntry) -> Fragment | None:
    """An entry of the space of fragments; None if it makes no sense."""
    entry = listed.entry
    if not isinstance(entry, ObjectEntry):
        return None
    body, width = _body_and_width(entry.meta)
    if body is None or body.id != listed.hash[:BODY_ID_BYTES] or listed.hash[-1] >= width:
        return None
    return Fragment(replica, body, listed.hash[-1], record_key_of(listed.key), entry.timestamp, entry.meta_timestamp)


@lru_cache(maxsize=512)  # all devices list the same bodies
def _body_and_width(meta: bytes) -> tuple[Body | None, int]:
    body = unpack_body(meta)
    return (body, width_of(body.group)) if body is not None and body.is_valid else (None, 0)


def stores_fragments(replica: Replica) -> bool:
    """Whether a device is connected and has the data format for fragments."""
    return replica.client.connected and replica.client.version >= PROTOCOL_OF_FRAGMENTS


def lasting_holders(cluster: Cluster, fragments: Iterable[Fragment]) -> list[Device]:
    """The devices of these fragments that the newest ring has. An upload can outlast the removal of a device."""
    disks = {device.id: device for device in cluster.ring.disks}
    return [disks[one.replica.device.id] for one in fragments if one.replica.device.id in disks]


async def ask_each(
    replicas: Iterable[Replica], question: Operation | GetRings, expected: Collection[Status] = (Status.FOUND,)
) -> dict[int, Answer]:
    """Ask each device, and return the answers with an expected status by device id.

    The devices' processes are asked, even for local disks.
    """
    asked = list(replicas)
    answers: dict[int, Answer] = {}
    complete = trio.Event()

    def note(device: int, answer: Answer) -> None:
        answers[device] = answer
        if len(answers) == len(asked):
            complete.set()

    for replica in asked:
        replica.client.submit(question, partial(note, replica.device.id), _ASK_TIMEOUT_S)
    if asked:
        await complete.wait()
    return {device: answer for device, answer in sorted(answers.items()) if answer.status in expected}


async def find_fragments(
    cluster: Cluster, body_id: bytes, patience_s: float = float("inf"), among: Iterable[Replica] | None = None
) -> list[Fragment]:
    """The fragments of a body on all devices, or `among` these, that answer within `patience_s`."""
    question = ListEntries(Space.FRAGMENT, body_id + b"\x00", body_id + bytes((WIDTH_MAX,)), WIDTH_MAX)
    gather = Gather(len(cluster.replicas) + 1)
    for replica in cluster.replicas.values() if among is None else among:
        if replica.reader is not None or stores_fragments(replica):
            gather.ask(replica, question)
    with trio.move_on_after(patience_s):
        await gather.wait()
    return [
        fragment
        for replica, answer in gather.answers
        if isinstance(answer, FoundEntries)
        for listed in answer.entries
        if (fragment := listed_fragment(replica, listed)) is not None
    ]


async def remove_fragments(fragments: Iterable[Fragment]) -> int:
    """Remove exactly these copies; how many are gone. The caller must have proven that nothing needs them."""
    copies = list(fragments)
    gather = Gather(len(copies) + 1)
    for replica, body, index, record_key, timestamp, meta_timestamp in copies:
        forget = ForgetObject(body.fragment_hash(index), fragment_key(record_key), timestamp, meta_timestamp)
        gather.ask(replica, forget, WRITE_TIMEOUT_S)
    await gather.wait()
    return sum(answer.status in _GONE for _, answer in gather.answers)

"""Whether the body that a record names still has enough fragments to be read.

Invariant: a body counts as gone only if it would have fewer than K fragments with one on each device that does not answer,
and a majority says afterwards that its record still names it.
"""

from __future__ import annotations

from collections.abc import Sequence

from proxy.store.bodies.fragments import ask_each, find_fragments, listed_fragment, stores_fragments
from proxy.store.model import StoreError
from proxy.store.policies.body import Body
from proxy.store.replicas.cluster import Cluster, Replica
from proxy.store.replicas.newest import find_certainly
from ring.layouts import WIDTH_MAX
from storage_node.fragments import body_id_of
from storage_node.wire.operations import FoundEntries, ListEntries, Space


async def is_gone(cluster: Cluster, record_key: bytes, body_id: bytes) -> bool | None:
    """Whether this record has lost this body; None while too few devices answer to tell."""
    body = Body(body_id, 0)
    if not body.is_valid:
        return False
    needed = body.layout.data_count
    home = [cluster.replicas[device.id] for device in cluster.groups.home(body.group)]
    found = {fragment.number for fragment in await find_fragments(cluster, body_id, among=home)}
    silent: set[int] = set()
    for _ in range(2):  # one listing can miss a fragment that is being moved
        if len(found) < needed:
            numbers, away = await _list(list(cluster.replicas.values()), body_id)
            found, silent = found | numbers, silent | away
    if len(found) >= needed:
        return False
    try:
        entry = (await find_certainly(cluster, record_key)).entry
    except StoreError:
        return None
    if entry is None or body_id_of(entry.meta) != body_id:
        return False
    return len(found) + len(silent) < needed or None


async def _list(replicas: Sequence[Replica], body_id: bytes) -> tuple[set[int], set[int]]:
    """The indexes of the body's fragments, and the ids of the devices that may have more."""
    asked = [replica for replica in replicas if stores_fragments(replica) or not replica.reachable]
    question = ListEntries(Space.FRAGMENT, body_id + b"\x00", body_id + bytes((WIDTH_MAX,)), WIDTH_MAX)
    answers = await ask_each(filter(stores_fragments, asked), question)
    numbers = {
        fragment.number
        for replica in asked
        if isinstance(answer := answers.get(replica.device.id), FoundEntries)
        for listed in answer.entries
        if (fragment := listed_fragment(replica, listed)) is not None
    }
    return numbers, {replica.device.id for replica in asked} - answers.keys()

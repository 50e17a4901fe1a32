"""Frees the fragments of bodies that `owners` proves unused (a `replicator.daemons.collector.Bodies`).

Only a body's home devices are asked, and only the first of them is swept. A body that is not on exactly these devices makes
its group differ, and the rebuilder then frees it through `free_if_unused`.

Invariant: nothing is removed without a proof. The grace period is a courtesy to writers, and safety does not depend on it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Literal, TypeAlias

from proxy.store.bodies.fragments import (
    Fragment,
    ask_each,
    find_fragments,
    listed_fragment,
    remove_fragments,
    stores_fragments,
)
from proxy.store.bodies.owners import Use, use_of
from proxy.store.policies.body import Body
from proxy.store.replicas.cluster import Cluster, Replica
from storage_node.fragments import BODY_ID_BYTES
from storage_node.timestamp import FUTURE_US, microseconds
from storage_node.wire.operations import FoundEntries, ListEntries, Space

SWEEP_PAGE: Final = 256

Outcome: TypeAlias = Literal["freed", "gone", "named", "young", "unknown"]


class Freeing:
    """The unused bodies of one cluster. `grace_s`: how long one that no record ever named is left to its writer."""

    def __init__(self, cluster: Cluster, grace_s: float) -> None:
        self._cluster = cluster
        self._grace_us = int(grace_s * 1_000_000)

    def rank(self, record_key: bytes) -> int | None:
        """This node's place among the record's primaries; None if it has none of them."""
        primaries = self._cluster.place(record_key).primaries
        return next((rank for rank, replica in enumerate(primaries) if replica.path is not None), None)

    def can_prove(self) -> bool:
        """Whether every device answers and is filled, as the proof for some bodies requires."""
        return all(replica.reachable and replica.filled for replica in self._cluster.replicas.values())

    async def free(self, body_id: bytes, *, released: bool) -> Outcome:
        """Free a body if it is unused. `released`: a record has named it, so its writer is done."""
        if not Body(body_id, 0).is_valid:
            return "gone"
        home = self._home(Body(body_id, 0).group)
        fragments = await find_fragments(self._cluster, body_id, among=home)
        if fragments:
            return await self.free_if_unused(fragments, released=released)
        return "gone" if not home or any(map(stores_fragments, home)) else "unknown"

    async def free_if_unused(
        self, fragments: Sequence[Fragment], *, released: bool = False, postpone: bool = False
    ) -> Outcome:
        """Free the body of these listed fragments, like `free`.

        With `postpone` an unused body stays, as a young one does.
        """
        use = await use_of(self._cluster, fragments[0])
        if use in (Use.NAMED, Use.UNKNOWN):
            return "named" if use is Use.NAMED else "unknown"
        if postpone or (use is Use.UNNAMED and not released and self._is_in_grace(fragments[0])):
            return "young"
        return "freed" if await remove_fragments(fragments) else "unknown"

    async def page(self, device: int, start: bytes) -> tuple[list[tuple[bytes, bytes]], bytes | None] | None:
        """Ids and record keys of bodies whose first home is this device, and where to go on. None: it does not answer."""
        replica = self._cluster.replicas.get(device)
        if replica is None or (replica.reachable and not stores_fragments(replica)):
            return [], None
        asked = [replica] if replica.reachable else []
        answer = (await ask_each(asked, ListEntries(Space.FRAGMENT, start, None, SWEEP_PAGE))).get(device)
        if not isinstance(answer, FoundEntries):
            return None
        fragments = [fragment for listed in answer.entries if (fragment := listed_fragment(replica, listed))]
        ours = {one.body.id: one.record_key for one in fragments if self._home(one.body.group)[:1] == [replica]}
        if not answer.truncated:
            return list(ours.items()), None
        last_id = answer.entries[-1].hash[:BODY_ID_BYTES]
        skips_group = bool(fragments) and fragments[-1].body.id == last_id and last_id not in ours
        return list(ours.items()), _successor(last_id[:2] if skips_group else last_id)

    def _home(self, group: int) -> list[Replica]:
        return [self._cluster.replicas[device.id] for device in self._cluster.groups.home(group)]

    def _is_in_grace(self, fragment: Fragment) -> bool:
        """A timestamp far in the future says nothing about the body's age."""
        reached_us = self._cluster.time.reached_us()
        return not reached_us or -FUTURE_US < reached_us - microseconds(fragment.timestamp) < self._grace_us


def _successor(prefix: bytes) -> bytes | None:
    """The first hash behind all that begin with this prefix."""
    number = int.from_bytes(prefix, "big") + 1
    return number.to_bytes(len(prefix), "big") if number < 1 << 8 * len(prefix) else None

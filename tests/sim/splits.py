"""Some names' replicas are split for a long time, while every other name keeps its majority.

Problem: some bugs need one replica that lags or leads, a reader who meets only that replica, and a majority for all else
that the request touches. A large cluster has that, since names lie on different devices. In a cluster of four, any cut
that takes one name's majority takes most others', and the replicator ends the difference within seconds.

Idea: one primary of each chosen name stands alone. A request is sent through a guest on one side of the split, which misses
the other side's devices for those names only. The operator has paused replication meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from random import Random
from typing import Any, Literal, TypeAlias

from storage_node.wire.operations import SHARED_BYTES, DeleteObject
from tests.sim.cluster import Proxy, SimCluster
from tests.sim.guests import Guest

Side: TypeAlias = Literal["majority", "minority", "both"]
_FIRST_WRITER = 200


class Split:
    """`concerns` says whether the split stops an operation from that side. `ahead_s`: of the minority's clocks."""

    def __init__(
        self, cluster: SimCluster, random: Random, concerns: Callable[[Side, Any], bool], ahead_s: int = 0
    ) -> None:
        self._cluster = cluster
        self._concerns = concerns
        self._ahead_s = ahead_s
        self.rank = random.randrange(3)
        """Of the primary that stands alone."""
        self._guests: dict[tuple[Proxy, Side], Guest] = {}

    def on(self, side: Side, proxy: Proxy) -> Proxy:
        """A process beside this proxy, on that side. Outside the time of faults, the proxy itself."""
        if side == "both" or not self._cluster.faulty:
            return proxy
        if (proxy, side) not in self._guests:
            writer, error_s = _FIRST_WRITER + len(self._guests), self._ahead_s if side == "minority" else 0
            guest = self._guests[proxy, side] = Guest(self._cluster, proxy, writer, error_s)
            guest.misses = partial(self._misses, side)
        self._cluster.world.counts[f"fault: a request reaches a name's {side} only"] += 1
        self._cluster.world.note(f"     the next request is on the side of the {side}")
        return self._guests[proxy, side]

    def _misses(self, side: Side, operation: Any, device: int) -> bool:
        if not self._concerns(side, operation) or (side == "minority" and _is_ballot(operation)):
            return False
        ring = self._cluster.ring
        is_alone = device == ring.primaries(ring.partition(operation.hash))[self.rank].id
        return is_alone == (side == "majority")

    @contextmanager
    def lasting(self) -> Iterator[None]:
        """Pause the replicators. One that is restarted works again."""
        throttles = [keeper.replicator.throttle for _, keeper in sorted(self._cluster.keepers.items())]
        for throttle in throttles:
            throttle.pause()
        try:
            yield
        finally:
            for throttle in throttles:
                throttle.resume()


def _is_ballot(operation: Any) -> bool:
    """A request gets past its ballot, so that it fails at its last step. Ballots are versions with ids of 1970."""
    return (
        isinstance(operation, DeleteObject) and operation.hash[SHARED_BYTES:] > b"\xff\xe0" and b"\0" in operation.key
    )

"""Cheap processes that reach only some devices, and may lose more in the middle of a write.

Killing and cutting real processes costs seconds of reconnecting, so a run sees few changes. These processes borrow a proxy's
connections instead, and have a clock, caches and failing links of their own.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Collection
from typing import Any

from proxy.store.replicas.cluster import Replica
from proxy.store.store import ObjectStore
from storage_node.timestamp import Clock
from storage_node.wire.client import ROUTES, DeviceClient
from storage_node.wire.operations import Status, UnlockObject
from tests.sim.cluster import Proxy, SimCluster


class Guest(Proxy):
    """A process on a proxy's machine that has seen nothing yet. Its stamps are `error_s` ahead of that machine's clock."""

    def __init__(self, site: SimCluster, host: Proxy, writer: int, error_s: int = 0) -> None:
        self.lost: Collection[int] = ()
        """The devices that it does not reach."""
        self.misses: Callable[[Any, int], bool] = lambda operation, device: False
        """Whether an operation does not reach a device that others do."""
        self._strike: Callable[[Any], bool] = lambda _: False
        self._lost_then = self.lost
        cluster = copy.copy(host.cluster)
        cluster.clock = Clock(writer, lambda: host.process.machine.wall_us() + error_s * 10**6)
        cluster.replicas = {
            number: Replica(replica.device, _Link(self, number, replica.client), None)
            for number, replica in host.cluster.replicas.items()
        }
        cluster._placements, cluster._moving, cluster.all_local = {}, {}, False
        store = ObjectStore(cluster, master_keys=lambda: site.master_keys)
        store.writes.pending.enabled = True
        store.keys._cache._stale_s = site.shape.stale_s
        super().__init__(host.process, cluster, store, host._nursery)

    def lose_at(self, strike: Callable[[Any], bool], devices: Collection[int]) -> None:
        """Lose these devices just before the first operation for which `strike` is true."""
        self._strike, self._lost_then = strike, devices

    def before(self, operation: Any) -> None:
        """Called for each operation that it sends."""
        if self._lost_then and self._strike(operation):
            self.lost, self._lost_then = {*self.lost, *self._lost_then}, ()


class LossyLink:
    """A way to one device that some operations don't get through."""

    def __init__(self, client: DeviceClient, loses: Callable[[Any], bool]) -> None:
        self._client, self._loses = client, loses

    def __getattr__(self, name: str) -> Any:
        return getattr(self._client, name)

    def submit(self, operation: Any, on_answer: Callable[[Any], None], *rest: Any) -> None:
        """Releases of locks get through: else every failure would hold up others for a lease."""
        if self._loses(operation) and not isinstance(operation, UnlockObject):
            on_answer(ROUTES[type(operation)].answer(Status.UNREACHABLE))
        else:
            self._client.submit(operation, on_answer, *rest)


class _Link(LossyLink):
    """A guest's way to one device."""

    def __init__(self, guest: Guest, device: int, client: DeviceClient) -> None:
        super().__init__(client, self._is_lost)
        self._guest, self._device = guest, device

    @property
    def connected(self) -> bool:
        return self._device not in self._guest.lost and self._client.connected

    def _is_lost(self, operation: Any) -> bool:
        self._guest.before(operation)
        return self._device in self._guest.lost or self._guest.misses(operation, self._device)

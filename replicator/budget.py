"""What the replicator and the rebuilder of a node may use together: time, and bytes while a ring move lasts.

Proxies limit the time (storage_node/repair_time.py), and the operator limits the bytes (ring/moves.py). The operator's
rates are the whole cluster's, so each node takes an equal part.

Invariant: without clients and without orders, nothing waits.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial
from typing import Final

import trio

from replicator.peers import Peers
from replicator.throttle import Throttle
from ring.moves import MoveOrders
from storage_node.repair_time import PERIOD_US, SHARE_MIN, phase_of
from storage_node.timestamp import wall_clock_us
from storage_node.wire.codec import SINCE
from storage_node.wire.operations import Answer, LimitRepair, Status

ASK_S: Final = 0.25
MIXED_SHARE: Final = 0.3
"""While some node runs a release whose proxies set no limits."""
_UNLIMITED: Final = 1e18


class RepairBudget:
    """Shared by the daemons of one node. `shared_us` is the same clock on all nodes."""

    def __init__(
        self,
        peers: Peers,
        move_orders: Callable[[], MoveOrders] = MoveOrders,
        shared_us: Callable[[], int] = wall_clock_us,
    ) -> None:
        self._peers = peers
        self._move_orders = move_orders
        self._shared_us = shared_us
        self.throttle = Throttle(_UNLIMITED, _UNLIMITED)
        self._percents: dict[int, int] = {}
        """By device of this node: the limit that it has reported last."""
        self._asked_s = -math.inf
        self.share = 1.0
        """The part of the time that clients left when repair last worked."""

    def obey(self) -> MoveOrders:
        """Apply this node's part of the operator's rates, and return the orders that are in force."""
        orders = self._move_orders() if len(self._peers.rings) > 1 else MoveOrders()
        node_count = max(1, len({peer.device.node for peer in self._peers.by_id.values()}))
        self.throttle.set_caps(
            orders.bytes_per_s / node_count or math.inf, orders.device_bytes_per_s / node_count or math.inf
        )
        return orders

    async def wait_turn(self, share_max: float = 1.0) -> None:
        """Wait for the next period if repair's part of this one is over. No checkpoint otherwise."""
        if trio.current_time() >= self._asked_s + ASK_S:
            self._ask()
        share = min(self.share, share_max)
        if share < 1 and (phase := phase_of(self._shared_us())) >= share:
            await trio.sleep((1 - phase) * PERIOD_US / 1e6 + 0.001)

    async def take(self, device: int, size_bytes: int) -> None:
        """Wait until so many bytes may go to that device."""
        await self.throttle.take(device, size_bytes)
        await self.wait_turn()

    def _ask(self) -> None:
        self._asked_s = trio.current_time()
        local = self._peers.local
        self._percents = {peer.device.id: self._percents.get(peer.device.id, 100) for peer in local}
        for peer in local:
            peer.client.submit(LimitRepair(100), partial(self._note, peer.device.id))

    def _note(self, device: int, answer: Answer) -> None:
        self._percents[device] = getattr(answer, "timestamp", 100) if answer.status == Status.APPLIED else 100
        clients = (peer.client for peer in self._peers.by_id.values())
        mixed = any(client.connected and client.version < SINCE[LimitRepair] for client in clients)
        self.share = max(SHARE_MIN, min(min(self._percents.values()) / 100, MIXED_SHARE if mixed else 1.0))

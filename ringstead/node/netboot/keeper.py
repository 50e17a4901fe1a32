"""The agent's part: it runs the boot service once the cluster has its record. Other clusters do not load that code.

They also look for the record only rarely. A command that writes it tells all agents.

Invariant: no failure of the boot service ends the agent.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

import structlog
import trio

from proxy.store.model import StoreError
from proxy.store.store import ObjectStore
from ringstead.errors import RingsteadError
from ringstead.node.hosts import HostPorts
from ringstead.node.record import Record
from ringstead.node.registry import NETBOOT
from ringstead.node.state import Node
from storage_node.polling import next_poll_s

if TYPE_CHECKING:
    from ringstead.node.netboot.service import BootService

POLL_S: Final = 2.0
UNUSED_POLL_S: Final = 60.0
RETRY_S: Final = 10.0

log = structlog.get_logger("ringstead.netboot")


class BootKeeper:
    """Watches the boot service's record, and runs the service on this node once there is one."""

    def __init__(self, node: Node, store: ObjectStore) -> None:
        self._node = node
        self._store = store
        self._cluster = Record(0), HostPorts()
        self._knows_cluster = trio.Event()
        self._service: BootService | None = None
        self._wanted = trio.Event()
        self._next_polled = trio.Event()

    def follow(self, record: Record, hosts: HostPorts) -> None:
        """Remember the cluster's present members and hosts, for the next poll. The first call lets `run` begin."""
        self._cluster = record, hosts
        self._knows_cluster.set()

    async def state(self, request: Mapping[str, Any]) -> dict[str, Any]:
        """Return the state of this node's boot service (`BootService.state`); empty if the service is not in use.

        If the request has `poll`, the record is followed first. With `clients`, the state also has their `served_count`.
        """
        if request.get("poll"):
            self._wanted.set()
            await self._next_polled.wait()
        if self._service is None:
            return {}
        if clients := request.get("clients"):
            return self._service.state | {"served_count": self._service.served.total(clients)}
        return self._service.state

    async def run(self) -> None:
        """Keep the boot service running until cancelled. After an unforeseen error it is started anew."""
        await self._knows_cluster.wait()
        while True:
            try:
                async with trio.open_nursery() as nursery:
                    await self._keep(nursery)
            except Exception as error:
                log.exception("the boot service failed")
                if self._service is not None:
                    self._service.state = {"problem": f"it has failed ({type(error).__name__}); see the agent's log"}
            await trio.sleep(RETRY_S)
            self._service = None

    async def _keep(self, nursery: trio.Nursery) -> None:
        """Follow the record for ever: at intervals, and at once when `state` asks for a poll."""
        while True:
            polled = self._next_polled
            self._wanted = trio.Event()
            self._next_polled = trio.Event()
            try:
                is_unused = await self._poll(nursery)
            except (StoreError, RingsteadError, OSError) as error:
                is_unused = False
                if self._service is not None:
                    await self._service.failed(error)
            finally:
                polled.set()
            with trio.move_on_at(next_poll_s(UNUSED_POLL_S if is_unused else POLL_S)):
                await self._wanted.wait()

    async def _poll(self, nursery: trio.Nursery) -> bool:
        """Read the record once, and let the service act on it. Returns whether the cluster has no such record."""
        data = (await self._store.records.read(NETBOOT)).data
        if data is None:
            return True
        if self._service is None:
            from ringstead.node.netboot.service import BootService

            self._service = BootService(self._node, self._store, nursery, self._cluster[0])
        await self._service.follow(data, *self._cluster)
        return False

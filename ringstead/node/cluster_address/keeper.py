"""The agent's part: it runs the lease while the cluster has an address. Other clusters do not load that code."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import trio

from ringstead.node.record import Member
from ringstead.node.state import Node
from ringstead.settings.cluster_key import write_private

if TYPE_CHECKING:
    from ringstead.node.cluster_address.lease import AddressLease

RETRY_S: Final = 5.0


class AddressKeeper:
    def __init__(self, node: Node) -> None:
        self._node = node
        self._address = self._problem = ""
        self._members: Sequence[Member] = ()
        self._lease: AddressLease | None = None
        self._until_change = trio.CancelScope()

    def follow(self, address: str, members: Sequence[Member]) -> None:
        """Take in the cluster's records. Raises OSError."""
        self._members = members
        if address != self._address:
            self._address = address
            self._until_change.cancel()
        if address != self._node.cluster_address():
            write_private(self._node.cluster_address_file, address)

    async def state(self, _: Mapping[str, Any]) -> dict[str, Any]:
        """Whether this node holds the address, and why it would not take it over."""
        if (lease := self._lease) is None:
            return {"address": self._address, "held": False, "problem": self._problem or "it is starting"}
        return {"address": lease.address, "held": lease.is_held, "problem": lease.problem}

    async def probe(self, address: str) -> dict[str, Any]:
        """See `is_in_use`."""
        from ringstead.node.cluster_address.lease import is_in_use

        return {"in_use": await is_in_use(self._node, address)}

    async def run(self) -> None:
        while True:
            with trio.CancelScope() as self._until_change:
                if not self._address:
                    await trio.sleep_forever()
                await self._run_lease()

    async def _run_lease(self) -> None:
        """Compete for the cluster's address until cancelled. If its port can't be used, note that, wait, and return."""
        from ringstead.node.cluster_address.lease import AddressLease

        try:
            self._lease = AddressLease(self._node, self._address, lambda: self._members)
            await self._lease.run()
        except OSError as error:
            self._problem = f"it cannot use UDP port {self._node.member.place.port}: {error.strerror}"
        finally:
            self._lease = None
        await trio.sleep(RETRY_S)

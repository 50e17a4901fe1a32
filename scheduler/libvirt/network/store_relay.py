"""Carries connections from the guests of database instances to a proxy; see `storage_node.wire.store_relay`.

Problem: a network's namespace has no route out, and a database archives its log also without a router.

Idea: the agent listens at the service addresses, and connects again from the host's namespace. It prefers the proxies of its
own machine. The bytes are encrypted from guest to proxy, and are copied in pieces, between which the leases have their turn.

Invariant: a guest is known by its source address, as in `scheduler.libvirt.network.metadata`.
"""

from __future__ import annotations

import socket
from collections import Counter
from collections.abc import Mapping
from typing import Final

import trio

from scheduler.drivers.network_plan import RELAY_PORT, StoreRelay
from scheduler.libvirt.network.listening import accept_all, bound_socket
from scheduler.libvirt.network.local import LocalNetwork
from scheduler.libvirt.network.parts import Place
from scheduler.libvirt.wire import relay

CONNECTIONS_MAX: Final = 32
"""The connections of one port at a time. Further ones are closed."""


class StoreRelayService:
    """Relays one network's database guests to a proxy.

    It listens once the network has had a database's port on this host.
    """

    def __init__(self, place: Place) -> None:
        self._place = place
        self._wanted = StoreRelay()
        self._ports: Mapping[str, str] = {}
        """The ids of the local ports that may connect, by their addresses."""
        self._connections: Counter[str] = Counter()
        self._listens = False

    def admit(self, wanted: LocalNetwork) -> None:
        """Update which addresses may connect. Call it before the firewall lets an address's next port use it."""
        self._wanted = wanted.cluster.store_relay or StoreRelay()
        allowed = set(self._wanted.port_ids)
        self._ports = {address: port.id for port in wanted.ports if port.id in allowed for address in port.addresses}

    async def apply(self, wanted: LocalNetwork) -> None:
        """See `Part.apply`."""
        self.admit(wanted)
        if self._ports and not self._listens:
            listener = bound_socket(self._place.namespace, socket.SOCK_STREAM, ("::", RELAY_PORT))
            self._place.nursery.start_soon(accept_all, listener, self._serve)
            self._listens = True

    async def _serve(self, guest: trio.SocketStream, source: str) -> None:
        port_id = self._ports.get(source)
        if port_id is None or self._connections[port_id] >= CONNECTIONS_MAX:
            return
        self._connections[port_id] += 1
        try:
            address = guest.socket.getsockname()[0]
            address = address.removeprefix("::ffff:") if "." in address else address
            if (proxy := await self._place.proxies.connect(self._wanted.proxies, address)) is not None:
                async with proxy:
                    await relay(guest, proxy)
        finally:
            self._connections -= Counter([port_id])

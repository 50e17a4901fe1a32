"""The cluster's address: one IP address for clients, which follows a healthy node.

Idea: the nodes' agents lease it among themselves with the routers' protocol, at the UDP port of their own number. So a node
that is cut off loses it, and neither the store nor a controller is needed to move it. The holder's network agent sets it up.

Unlike the routers' voters, these keep nothing across restarts: they take the list of nodes as it is. Any node can serve any
client, so two holders during a change of that list would only break connections.

Rejected: keepalived. Both sides of a partition take the address, and a frozen node keeps it.

Invariant: a node releases its lease only after its kernel has stopped answering at the address.
"""

from __future__ import annotations

import hmac
import ipaddress
import math
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from random import SystemRandom
from typing import Final

import structlog
import trio

from ringstead.errors import RingsteadError
from ringstead.node.lease_signatures import NodeSigner
from ringstead.node.network_calls import network_agent
from ringstead.node.record import Member
from ringstead.node.state import Node
from ringstead.settings.cluster_key import cluster_keys
from scheduler.libvirt.calls.node_network import HoldAddress, ProbeAddress
from scheduler.libvirt.network.leases.datagrams import Datagrams
from scheduler.libvirt.network.leases.messages import Ask, Fitness, seal, unseal
from scheduler.libvirt.network.leases.protocol import LEASE_S, ROUND_S, TICK_S, Leases, Situation
from scheduler.libvirt.network.leases.voters import History
from storage_node.polling import next_poll, next_poll_s

CHECK_S: Final = 2.0
FAILED_CHECKS_MAX: Final = 3
"""A service that restarts does not move the address, because a move breaks all connections."""
DEVICE_CHECK_S: Final = 10.0
ANNOUNCEMENT_COUNT: Final = 3
LEAVE_S_MAX: Final = 2.0

log = structlog.get_logger("ringstead.agent")


async def is_in_use(node: Node, address: str) -> bool:
    """Whether a machine on the node's network answers there. Raises RingsteadError if this node could not hold it."""
    _check_listening(node, address)
    with network_agent(node) as agent:
        return await agent.call(ProbeAddress(address))


def _check_listening(node: Node, address: str) -> None:
    anywhere = "::" if ipaddress.ip_address(address).version == 6 else "0.0.0.0"
    if (listen := node.settings.config.listen) != anywhere:
        raise RingsteadError(f'it serves clients only at {listen}; set listen = "{anywhere}" in its node.toml')


class AddressLease:
    """One node's part, for one address."""

    def __init__(self, node: Node, address: str, members: Callable[[], Sequence[Member]]) -> None:
        self.address = address
        self._node = node
        self._members = members
        first_key = cluster_keys(node.directory.key_file)().first
        self._key = hmac.digest(first_key, b"ringstead cluster address", "sha256")
        self._signer = NodeSigner(node.directory.key_file)
        self._leases = Leases(node.member.name, History(is_informed=True), None, time.monotonic(), SystemRandom())
        self._datagrams = Datagrams()
        self._changed = trio.Event()
        self._is_leaving = False
        self._set_until_s = 0.0
        self._obstacle = "it is starting"
        """Why the node cannot set the address up."""
        self._fault = ""
        """Why it does not serve clients."""

    @property
    def is_held(self) -> bool:
        return self._set_until_s > time.monotonic()

    @property
    def problem(self) -> str:
        """Why this node would not take the address over; empty if it would."""
        few = f"too few nodes answer at UDP port {self._node.member.place.port}"
        return self._obstacle or self._signer.problem or self._fault or ("" if self._leases.is_able else few)

    async def run(self) -> None:
        """Run until cancelled. It then hands the address over. Raises OSError if the UDP port is taken."""
        place = self._node.member.place
        self._datagrams.bind((place.address, place.port))
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._check_services)
                nursery.start_soon(self._follow_lease)
                while True:
                    await self._exchange()
        finally:
            self._is_leaving = True
            with trio.CancelScope(relative_deadline=LEAVE_S_MAX, shield=True):
                if self.is_held:
                    await self._set_up(0.0)
                    self._leases.held = {}
                await self._exchange()
            self._datagrams.bind(None)

    def _fitness(self) -> Fitness:
        if self._is_leaving or self._obstacle:
            return Fitness.UNABLE
        if self._fault:
            return Fitness.FAILING
        return Fitness.DRAINING if self._node.directory.maintenance_file.exists() else Fitness.READY

    async def _exchange(self) -> None:
        """One tick of the protocol. While the lease is taken, ticks are rare."""
        leases, peers = self._leases, {each.name: (each.place.address, each.place.port) for each in self._members()}
        before, now_s = dict(leases.held), time.monotonic()
        self._signer.refresh()
        leases.gates = {key: until_s for key, until_s in leases.gates.items() if until_s > now_s}
        for name, ask in leases.tick(Situation(frozenset(peers), 0, {self.address: 0}, self._fitness()), now_s):
            self._datagrams.send(seal(ask, self._key, self._signer), peers[name])
        next_tick_s = next_poll_s(2 * TICK_S if leases.held or leases.elsewhere else TICK_S)
        while (left_s := next_tick_s - trio.current_time()) > 0:
            for datagram, source in await self._datagrams.receive(left_s):
                message = unseal(datagram, self._key, self._signer)
                if isinstance(message, Ask):
                    vote = leases.answer(message, time.monotonic())
                    self._datagrams.send(seal(vote, self._key, self._signer), source)
                elif message is not None:
                    leases.count(message, time.monotonic())
            if leases.held != before:
                before = dict(leases.held)
                self._changed.set()

    async def _follow_lease(self) -> None:
        """Keep the address on this machine in step with the lease, and announce it in the first rounds after gaining it."""
        renewal_count = 0
        while True:
            self._changed = trio.Event()
            until_s = self._leases.held.get(self.address, 0.0)
            renewal_count = renewal_count + 1 if self.is_held else 0
            await self._set_up(min(until_s, time.monotonic() + LEASE_S), announce=renewal_count < ANNOUNCEMENT_COUNT)
            with trio.move_on_after(ROUND_S if until_s == math.inf or self._obstacle else DEVICE_CHECK_S):
                await self._changed.wait()

    async def _set_up(self, until_s: float, *, announce: bool = False) -> None:
        """Have the network agent hold the address until this time, or drop it for 0. A failure is kept as the obstacle."""
        if until_s:
            self._leases.gates = {self.address: until_s}
        try:
            _check_listening(self._node, self.address)
            with network_agent(self._node) as agent:
                await agent.call(HoldAddress(self.address, until_s, announce))
        except RingsteadError as error:
            self._obstacle = str(error)
            return
        if bool(until_s) != bool(self._set_until_s):
            log.info(f"this node {'has' if until_s else 'no longer has'} the cluster's address", address=self.address)
        self._obstacle = ""
        self._set_until_s = until_s
        if not until_s:
            self._leases.gates = {}

    async def _check_services(self) -> None:
        failed_count = FAILED_CHECKS_MAX
        while True:
            fault = await self._find_fault()
            failed_count = failed_count + 1 if fault else 0
            self._fault = fault if failed_count >= FAILED_CHECKS_MAX else ""
            await next_poll(CHECK_S)

    async def _find_fault(self) -> str:
        """A proxy that refuses plain HTTP has answered too."""
        config, fault = self._node.settings.config, "its APIs do not answer"
        local = "::1" if config.listen == "::" else "127.0.0.1"
        with suppress(OSError, trio.BrokenResourceError), trio.move_on_after(CHECK_S):
            await (await trio.open_tcp_stream(local, config.api_port)).aclose()
            fault = "its proxy fails the health check"
            async with await trio.open_tcp_stream(local, config.port) as stream:
                await stream.send_all(b"HEAD /healthcheck HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
                if (await stream.receive_some()).startswith((b"HTTP/1.1 2", b"HTTP/1.1 4")):
                    return ""
        return fault

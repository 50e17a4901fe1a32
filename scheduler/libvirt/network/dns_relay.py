"""Carries the queries that a network's dnsmasq forwards to the cluster's DNS servers.

Problem: a network's namespace has no route out, and must not get one: guests would reach the host's networks through it.

Idea: dnsmasq forwards to a loopback socket of the agent, which asks again from the host's namespace. Each query has a socket
of its own there, so its source port is random.

Invariant: a query goes only to an address from the operator's settings or the host's resolv.conf.
"""

from __future__ import annotations

import re
import socket
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from scheduler.libvirt.network.dnsmasq import RELAY, served_subnets
from scheduler.libvirt.network.listening import PAUSE_S, accept_all, bound_socket
from scheduler.libvirt.network.local import LocalNetwork
from scheduler.libvirt.network.parts import Place

RESOLV_CONF: Final = Path("/etc/resolv.conf")
DNS_PORT: Final = 53
QUERIES_MAX: Final = 128
"""The queries of one network at a time, over UDP. Others wait in the socket's buffer."""
QUERY_S_MIN: Final = 0.2
"""A query counts for at least this long, so that a network cannot keep the agent busy with more than 640 a second."""
CONNECTIONS_MAX: Final = 20
ANSWER_S_MAX: Final = 2.0
"""The timeout for each forwarder."""
CONNECTION_S_MAX: Final = 30.0
_MESSAGE_BYTES_MAX: Final = 65535
_HEADER_BYTES: Final = 12


def name_servers(resolv_conf: str) -> list[str]:
    """The first three, which are all that the host's resolver uses."""
    return re.findall(r"^nameserver[ \t]+([0-9a-fA-F.:]+(?:%\w+)?)(?![^\s#;])", resolv_conf, re.MULTILINE)[:3]


def _server_failure(query: bytes) -> bytes:
    """The query as an answer with the code SERVFAIL (RFC 1035, 4.1.1), which spares the guest its timeout."""
    return query[:2] + bytes([query[2] | 0x80, 0x82]) + query[4:]


def _socket_for(address: str, kind: socket.SocketKind) -> trio.socket.SocketType:
    return trio.socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind)


class DnsRelay:
    def __init__(self, place: Place) -> None:
        self._place = place
        self._forwarders: tuple[str, ...] = ()
        self._answered_last = ""
        self._connection_count = 0
        self._listens = False

    async def apply(self, wanted: LocalNetwork) -> None:
        """See `Part.apply`."""
        if not served_subnets(wanted.network):
            return
        self._forwarders = wanted.cluster.dns_forwarders
        if not self._forwarders:
            with suppress(FileNotFoundError):
                self._forwarders = tuple(name_servers(await trio.Path(RESOLV_CONF).read_text(errors="replace")))
        if not self._listens:
            datagrams = bound_socket(self._place.namespace, socket.SOCK_DGRAM, RELAY)
            try:
                listener = bound_socket(self._place.namespace, socket.SOCK_STREAM, RELAY)
            except OSError:
                datagrams.close()
                raise
            self._place.nursery.start_soon(self._relay_datagrams, datagrams)
            self._place.nursery.start_soon(accept_all, listener, self._relay_connection)
            self._listens = True

    def _in_order(self) -> list[str]:
        return sorted(self._forwarders, key=lambda each: each != self._answered_last)

    async def _relay_datagrams(self, inside: trio.socket.SocketType) -> None:
        slots = trio.Semaphore(QUERIES_MAX)

        async def relay(query: bytes, sender: tuple[str, int]) -> None:
            free_at = trio.current_time() + QUERY_S_MIN
            with suppress(OSError):
                await inside.sendto(await self._ask(query), sender)
            await trio.sleep_until(free_at)
            slots.release()

        with inside:
            async with trio.open_nursery() as nursery:
                while True:
                    try:
                        query, sender = await inside.recvfrom(_MESSAGE_BYTES_MAX)
                    except OSError:
                        await trio.sleep(PAUSE_S)
                        continue
                    if len(query) >= _HEADER_BYTES:
                        await slots.acquire()
                        nursery.start_soon(relay, query, sender)

    async def _ask(self, query: bytes) -> bytes:
        for forwarder in self._in_order():
            with suppress(OSError), trio.move_on_after(ANSWER_S_MAX), _socket_for(forwarder, socket.SOCK_DGRAM) as out:
                await out.connect((forwarder, DNS_PORT))
                await out.send(query)
                answer = await out.recv(_MESSAGE_BYTES_MAX)
                self._answered_last = forwarder
                return answer
        return _server_failure(query)

    async def _relay_connection(self, inside: trio.SocketStream, _source: str) -> None:
        if self._connection_count >= CONNECTIONS_MAX:
            return
        self._connection_count += 1
        try:
            with trio.move_on_after(CONNECTION_S_MAX):
                for forwarder in self._in_order():
                    with _socket_for(forwarder, socket.SOCK_STREAM) as out:
                        try:
                            with trio.fail_after(ANSWER_S_MAX):
                                await out.connect((forwarder, DNS_PORT))
                        except (OSError, trio.TooSlowError):
                            continue
                        await _join(inside, trio.SocketStream(out))
                        return
        finally:
            self._connection_count -= 1


async def _join(one: trio.SocketStream, other: trio.SocketStream) -> None:
    """Copy both ways until either side ends."""

    async def copy(source: trio.SocketStream, target: trio.SocketStream) -> None:
        with suppress(trio.BrokenResourceError):
            async for data in source:
                await target.send_all(data)
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(copy, one, other)
        nursery.start_soon(copy, other, one)

"""Cutting nodes off for a drill: the command's end, and that of each node's agent.

Problem: a node that is cut off can't be told to come back, and two drills at once would take the majority.

Idea: the command keeps one connection to every node, which the cut leaves open. A node takes part in one drill at a time.

Invariant: a cut ends when its connection closes or falls silent. At the latest, the kernel ends it after its time.
"""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final

import structlog
import trio

from ringstead.errors import ClusterDown, RingsteadError
from ringstead.node import protocol
from ringstead.node.record import Member
from ringstead.node.state import Node
from ringstead.settings.config import split_port
from ringstead.settings.wire_tls import client_context

DURATION_S_MAX: Final = 300
"""Well below the ten minutes after which the copies of ring disks are replaced."""
PREPARE_S_MAX: Final = 120.0
ANSWER_S_MAX: Final = 15.0
SILENCE_S_MAX: Final = 8.0
"""A command whose machine dies closes no connection, and the cluster has no majority until the cut ends."""

log = structlog.get_logger("ringstead.agent")


class Drill:
    """The command's end. Methods raise RingsteadError."""

    def __init__(self, zone: Sequence[Member]) -> None:
        self._zone = zone
        self._streams: dict[Member, trio.abc.Stream] = {}
        self._outside: list[str] = []

    async def enlist(self, member: Member, stream: trio.abc.Stream, proof: bytes) -> None:
        self._streams[member] = stream
        zone = [each.place.address for each in self._zone]
        self._outside += (await self._ask(member, {"do": "drill", "proof": proof, "zone": zone}))["addresses"]

    async def cut(self, duration_s: int) -> None:
        """Returns once the cut is in force."""
        for member in self._zone:
            await self._ask(member, {"addresses": self._outside, "duration_s": duration_s})

    async def send_heartbeat(self) -> None:
        """Keeps the cut in force. `lost_node` reports a broken connection."""
        for member in self._zone:
            with suppress(*protocol.BROKEN):
                await self._streams[member].send_all(b".")

    async def lost_node(self) -> Member:
        """Wait until a node leaves the drill."""
        lost = []

        async def watch(member: Member) -> None:
            with suppress(*protocol.BROKEN):
                await self._streams[member].receive_some()
            lost.append(member)
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for member in self._streams:
                nursery.start_soon(watch, member)
        return lost[0]

    async def _ask(self, member: Member, request: Mapping[str, Any]) -> dict[str, Any]:
        """Send a request on a member's open stream, and return its answer. Raises RingsteadError."""
        try:
            with trio.fail_after(ANSWER_S_MAX):
                await protocol.send(self._streams[member], request)
                answer = await protocol.receive(self._streams[member], protocol.REQUEST_BYTES_MAX)
        except protocol.BROKEN as error:
            raise ClusterDown(f"{member} does not answer; see `ringstead status`") from error
        if "error" in answer:
            raise RingsteadError(f"{member} cannot take part in a drill: {protocol.refusal_text(answer['error'])}")
        return answer


@asynccontextmanager
async def open_drill(members: Sequence[Member], zone: Sequence[Member], key_file: Path) -> AsyncIterator[Drill]:
    """Reserve all nodes, and check that those of the zone can be cut off. Leaving heals the cut. Raises RingsteadError."""
    context, drill = client_context(key_file), Drill(zone)
    assert context is not None
    async with AsyncExitStack() as stack:
        for member in members:
            at = member.place
            try:
                with trio.fail_after(protocol.CONNECT_TIMEOUT_S):
                    connection = await stack.enter_async_context(await trio.open_tcp_stream(at.address, at.port))
            except protocol.BROKEN as error:
                raise ClusterDown(f"{member} does not answer; see `ringstead status`") from error
            stream = trio.SSLStream(connection, context, server_hostname=at.address)
            await drill.enlist(member, stream, protocol.member_proof(key_file))
        yield drill


async def take_part(node: Node, turn: trio.Lock, stream: trio.SSLStream[trio.SocketStream], zone: list[str]) -> None:
    """The agent's end. `zone` has the addresses of the nodes to cut off. Raises one of `protocol.BROKEN`."""
    try:
        with trio.move_on_after(protocol.CONNECT_TIMEOUT_S) as waiting:
            await turn.acquire()
        if waiting.cancelled_caught:
            raise RingsteadError("another one is running; wait until it has ended")
        try:
            with trio.move_on_after(PREPARE_S_MAX + DURATION_S_MAX):
                if node.member.place.address in zone:
                    await _be_cut_off(node, stream)
                else:
                    await protocol.send(stream, {"addresses": _own_addresses(node, zone)})
                    await stream.receive_some()
        finally:
            turn.release()
    except RingsteadError as error:
        await protocol.send(stream, {"error": str(error)})


async def _be_cut_off(node: Node, stream: trio.SSLStream[trio.SocketStream]) -> None:
    """Take part in a drill: receive its order on the stream, and block those addresses until it ends."""
    from ringstead.node.network_calls import network_agent
    from scheduler.libvirt.calls.networks import ListPlugged
    from scheduler.libvirt.calls.node_network import CutOff

    if ip_address(node.member.place.address).is_loopback:
        raise RingsteadError("it shares its machine with the other nodes; use `ringstead node stop` there instead")
    with network_agent(node) as agent:
        await agent.call(ListPlugged())
    await protocol.send(stream, {"addresses": []})
    order = await protocol.receive(stream, protocol.REQUEST_BYTES_MAX)
    ports = node.member.place.port, stream.transport_stream.socket.getpeername()[1]
    call = CutOff(tuple(order["addresses"]), min(order["duration_s"], DURATION_S_MAX), ports)
    until_s = trio.current_time() + call.duration_s
    with network_agent(node) as agent:
        cut = await agent.tunnel(call)
    async with cut:
        log.warning("a drill cuts this node off", duration_s=call.duration_s)
        await protocol.send(stream, {})
        await _hold(cut, stream, until_s)


async def _hold(cut: trio.abc.Stream, command: trio.abc.Stream, until_s: float) -> None:
    """Run until the command's heartbeats stop, or the network agent ends the cut before its time."""

    async def watch_cut() -> None:
        with suppress(*protocol.BROKEN):
            await cut.receive_some()
        if trio.current_time() < until_s:
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch_cut)
        with suppress(*protocol.BROKEN), trio.move_on_after(SILENCE_S_MAX) as silence:
            async for _ in command:
                silence.relative_deadline = SILENCE_S_MAX
        nursery.cancel_scope.cancel()


def _own_addresses(node: Node, zone: Sequence[str]) -> list[str]:
    """The addresses at which it listens, and those from which it connects to the zone."""
    found = {node.member.place.address, *([split_port(ring)[0]] if (ring := node.compute().ring_listen) else [])}
    for address in zone:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM) as route:
            route.connect((address, node.member.place.port))  # sends nothing
            found.add(route.getsockname()[0])
    return sorted(found)

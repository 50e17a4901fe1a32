"""Requests to a node's agent: one request and one answer on a TLS connection, each msgpack behind its length.

A member and the agent verify each other by the list of nodes. A joining machine is in no list yet, and compares the agent's
public key with the pin in its token.

Invariant: nothing is sent before the agent is verified.
"""

from __future__ import annotations

import hmac
import math
import ssl
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Any, Final

import msgpack
import trio

from ringstead.errors import ClusterDown, RingsteadError
from ringstead.node.certificates import fingerprint
from ringstead.node.hosts import HostReport
from ringstead.node.record import Member
from ringstead.node.tokens import Token
from ringstead.processes.sockets import tcp_address
from ringstead.settings.cluster_key import load_key_generations
from ringstead.settings.connection_watch import peer_certificate
from ringstead.settings.wire_tls import client_context
from ringstead_common.tls import unchecked_context

REQUEST_BYTES_MAX: Final = 64 * 1024
LISTED_BYTES_MAX: Final = 8 * 1024**2
"""The longest request of a caller with a certificate. It may have the whole list of nodes."""
ANSWER_BYTES_MAX: Final = 64 * 1024**2
CONNECT_TIMEOUT_S: Final = 5.0
ANSWER_TIMEOUT_S: Final = 60.0
UNKNOWN_REQUEST: Final = "this node does not answer that request"
KEEPS: Final = "keeps_disks"
"""In the answer to `settings`, if the token gives a reinstalled machine its old membership."""
BROKEN: Final = (OSError, ValueError, trio.BrokenResourceError, trio.TooSlowError)
"""What a peer or the network can cause."""


@dataclass(frozen=True)
class Report:
    version: str
    controller: bool
    open_disks: Sequence[str]
    replicator: Mapping[str, Any]
    """Its statistics; empty if it does not answer."""
    silent: Mapping[str, int] = field(default_factory=dict)
    """The pids of its services that are there and do not answer, by name. Earlier versions report none."""
    host: HostReport | None = None
    """The report of a compute host, if that was asked for."""
    bodies: Mapping[str, int] = field(default_factory=dict)
    """Its `BodyCounts` by name. Earlier versions report none."""
    ring_disks: Mapping[str, Any] | None = None
    """See `ringstead.processes.ring_disks.News`."""
    cloud: Mapping[str, Any] | None = None
    """Its controller's `cloud_news`, if that was asked for. Earlier versions report none."""
    crashed: Sequence[str] = ()
    """See `crashed_services`."""
    address: Mapping[str, Any] = field(default_factory=dict)
    """See `AddressKeeper.state`."""
    netboot: Mapping[str, Any] = field(default_factory=dict)
    """See `BootKeeper.state`."""
    rebuilder: Mapping[str, Any] = field(default_factory=dict)
    """Its statistics. Earlier versions report none."""
    drives: Mapping[str, Any] | None = None
    """Its `DriveReport`. Earlier versions report none."""


def refusal_text(error: str) -> str:
    """An agent's refusal of a member's request, for the operator."""
    return "it runs an earlier release; upgrade it" if error == UNKNOWN_REQUEST else error


def member_proof(key_file: Path) -> bytes:
    """What a member shows to an agent. With a closed list it only tells clusters apart, so it is never rotated."""
    return hmac.digest(load_key_generations(key_file).first.key, b"ringstead node agent", "sha256")


def pin_name(pin: bytes) -> str:
    """Return the server name by which a joining machine says which key it expects."""
    return f"{pin.hex()}.invalid"


async def send(stream: trio.abc.Stream, message: Mapping[str, Any]) -> None:
    data = msgpack.packb(message)
    await stream.send_all(len(data).to_bytes(4) + data)


async def receive(stream: trio.abc.Stream, bytes_max: int) -> dict[str, Any]:
    """Receive one message. Raises one of BROKEN."""
    data = bytearray()
    while len(data) < 4 or len(data) < 4 + int.from_bytes(data[:4]):
        piece = await stream.receive_some()
        if not piece:
            raise ValueError("the connection was closed")
        data += piece
        if int.from_bytes(data[:4]) > bytes_max:
            raise ValueError(f"a message is longer than {bytes_max} bytes")
    message = msgpack.unpackb(data[4:])
    if not isinstance(message, dict):
        raise ValueError("a message is not a map")
    return message


async def ask_with_token(token: Token, request: Mapping[str, Any]) -> dict[str, Any]:
    """Ask the node that issued a token. Raises RingsteadError."""
    context = unchecked_context(minimum_version=ssl.TLSVersion.TLSv1_3)  # the pin is checked instead

    def build(peer: str) -> Mapping[str, Any]:
        if fingerprint(peer) != token.pin.hex():
            where = tcp_address(token.address, token.port)
            raise RingsteadError(f"{where} is not the node that issued this token; nothing was sent to it")
        return {**request, "secret": token.secret}

    _, answer = await ask_agent(token.address, token.port, context, build, pin_name(token.pin))
    return answer


async def ask_member(member: Member, key_file: Path, request: Mapping[str, Any]) -> dict[str, Any]:
    """Ask another node as a member. Raises RingsteadError."""
    context, at = client_context(key_file), member.place
    assert context is not None
    return await _ask(at.address, at.port, context, {**request, "proof": member_proof(key_file)})


async def ask_reports(
    members: Sequence[Member],
    key_file: Path,
    within_s: float = math.inf,
    *,
    of_hosts: bool = False,
    cloud_without: Sequence[str] | None = None,
) -> dict[int, Report]:
    """The reports of the members that answer in time, by their numbers. `cloud_without` asks for `cloud_news`."""
    context = client_context(key_file)
    assert context is not None
    request = {"do": "report", "proof": member_proof(key_file), "host": of_hosts, "cloud_without": cloud_without}
    reports: dict[int, Report] = {}

    async def ask(member: Member) -> None:
        with suppress(RingsteadError), trio.move_on_after(within_s):
            said = await _ask(member.place.address, member.place.port, context, request)
            host = (
                HostReport(**{each.name: told[each.name] for each in fields(HostReport) if each.name in told})
                if (told := said.get("host"))
                else None
            )
            reports[member.number] = Report(
                said["version"],
                said["controller"],
                said["open_disks"],
                said["replicator"],
                said.get("silent", {}),
                host,
                said.get("bodies", {}),
                said.get("ring_disks"),
                said.get("cloud"),
                said.get("crashed", ()),
                said.get("address", {}),
                said.get("netboot", {}),
                said.get("rebuilder", {}),
                said.get("drives"),
            )

    async with trio.open_nursery() as nursery:
        for member in members:
            nursery.start_soon(ask, member)
    return reports


async def _ask(address: str, port: int, context: ssl.SSLContext, request: Mapping[str, Any]) -> dict[str, Any]:
    _, answer = await ask_agent(address, port, context, lambda _: request)
    return answer


async def ask_agent(
    address: str, port: int, context: ssl.SSLContext, build: Callable[[str], Mapping[str, Any]], name: str = ""
) -> tuple[str, dict[str, Any]]:
    """Send one request to a node's agent over TLS, and return its certificate and its answer. Raises RingsteadError.

    `build` makes the request from that certificate, and may refuse it. `name` is the server's name, if not its address.
    """
    try:
        with trio.fail_after(CONNECT_TIMEOUT_S) as scope:
            async with await trio.open_tcp_stream(address, port) as connection:
                stream = trio.SSLStream(connection, context, server_hostname=name or address)
                await stream.do_handshake()
                peer = peer_certificate(stream)
                scope.relative_deadline = ANSWER_TIMEOUT_S
                await send(stream, build(peer))
                answer = await receive(stream, ANSWER_BYTES_MAX)
    except BROKEN as error:
        where = tcp_address(address, port)
        raise ClusterDown(f"{where} does not answer; is that node running, and the port open?") from error
    if "error" in answer:
        raise RingsteadError(str(answer["error"]))
    return peer, answer

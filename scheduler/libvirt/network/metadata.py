"""The metadata service of one network: HTTP on port 80 of its namespace, in OpenStack's and EC2's forms.

The controller writes each server's documents under the version `latest`. This adds the other versions, the listings of
folders, and IMDSv2's token request. It also takes signals for wait conditions; see `signals`.

Invariant: a guest is known by the source address of its connection, which must be that of a port on this host. The firewall
lets a port reach the bridge only from its own address. Nothing in a request selects the server, so a token is not checked.
"""

from __future__ import annotations

import re
import secrets
import socket
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from http import HTTPStatus
from typing import Final
from urllib.parse import unquote

import h11
import trio

from scheduler.drivers.network_plan import Metadata
from scheduler.libvirt.network import signals
from scheduler.libvirt.network.dnsmasq import served_subnets
from scheduler.libvirt.network.listening import accept_all, bound_socket
from scheduler.libvirt.network.local import LocalNetwork
from scheduler.libvirt.network.parts import Place
from storage_node.http_phrases import phrase_of

PORT: Final = 80
CONNECTIONS_MAX: Final = 32
"""The connections of one server at a time. Further ones are closed."""
REQUEST_BYTES_MAX: Final = 8 << 10
SIGNAL_BYTES_MAX: Final = 64 << 10
PIECE_S_MIN: Final = 0.02
"""A body in thousands of tiny chunks must not keep the agent busy."""
CONNECTION_S_MAX: Final = 30.0
TOKEN_S_MAX: Final = 21_600
OPENSTACK_VERSIONS: Final = (
    *("2012-08-10", "2013-04-04", "2013-10-17", "2015-10-15", "2016-06-30", "2016-10-06", "2017-02-22", "2018-08-27"),
    "latest",
)
EC2_VERSIONS: Final = (
    "1.0",
    "2007-01-19",
    "2008-09-01",
    "2009-04-04",
    "2016-09-02",
    "2018-09-24",
    "2021-03-23",
    "latest",
)
_SIGNAL_PATH: Final = re.compile(r"/signal/([0-9a-f-]{36})/([0-9A-Za-z_-]{1,128})")
_TOKEN_TIME: Final = "x-aws-ec2-metadata-token-ttl-seconds"


@dataclass(frozen=True, slots=True)
class Answer:
    """An HTTP response. Without a body, it has the status's phrase."""

    status: HTTPStatus
    body: bytes | None = None
    headers: tuple[tuple[str, str], ...] = ()


def answer(documents: Mapping[str, bytes], method: str, target: str, token_time: str = "") -> Answer:
    """The response to a request of the server that has these documents. Pure."""
    path = [each for each in unquote(target.partition("?")[0]).split("/") if each]
    if path == ["latest", "api", "token"]:
        if method != "PUT":
            return Answer(HTTPStatus.METHOD_NOT_ALLOWED, headers=(("allow", "PUT"),))
        if not re.fullmatch(r"[0-9]{1,5}", token_time) or not 1 <= int(token_time) <= TOKEN_S_MAX:
            return Answer(HTTPStatus.BAD_REQUEST)
        return Answer(HTTPStatus.OK, secrets.token_urlsafe().encode(), ((_TOKEN_TIME, token_time),))
    if method not in ("GET", "HEAD"):
        return Answer(HTTPStatus.METHOD_NOT_ALLOWED, headers=(("allow", "GET, HEAD"),))
    body = _document(documents, path)
    return Answer(HTTPStatus.NOT_FOUND) if body is None else Answer(HTTPStatus.OK, body)


def _document(documents: Mapping[str, bytes], path: list[str]) -> bytes | None:
    match path:
        case []:
            return "\n".join(EC2_VERSIONS).encode()
        case ["openstack"]:
            return "\n".join(OPENSTACK_VERSIONS).encode()
        case ["openstack", version, *rest] if version in OPENSTACK_VERSIONS:
            name = "/".join(["openstack", "latest", *rest])
        case [version, *rest] if version in EC2_VERSIONS:
            name = "/".join(["latest", *rest])
        case _:
            return None
    if (user_data := documents.get("openstack/latest/user_data")) is not None:  # it is large, so the plan has it once
        documents = {**documents, "latest/user-data": user_data}
    if name in documents:
        return documents[name]
    below = (each.removeprefix(f"{name}/").partition("/") for each in documents if each.startswith(f"{name}/"))
    entries = {first + slash for first, slash, _ in below}
    return "\n".join(sorted(each for each in entries if f"{each}/" not in entries)).encode() or None


class MetadataService:
    """One network's metadata service. It answers at the metadata address and at the service addresses."""

    def __init__(self, place: Place) -> None:
        self._place = place
        self._servers: Mapping[str, Metadata] = {}
        """By the addresses of their local ports."""
        self._connections: Counter[str] = Counter()
        self._listens = False

    def forget_departed(self, wanted: LocalNetwork) -> None:
        """Forget the servers whose addresses now belong to another port, or to none.

        Call it before the firewall lets an address's next port use it.
        """
        owners = {address: port.owner_id for port in wanted.ports for address in port.addresses}
        self._servers = {address: each for address, each in self._servers.items() if owners.get(address) == each.id}

    async def apply(self, wanted: LocalNetwork) -> None:
        """Update whom the service answers, and listen if it is on; see `Part.apply`.

        Once the service is switched off, it knows no guest and closes every connection.
        """
        is_on = bool(wanted.cluster.metadata_address and served_subnets(wanted.network))
        ports = [port for port in wanted.ports if is_on and port.owner_id in wanted.metadata]
        self._servers = {address: wanted.metadata[port.owner_id] for port in ports for address in port.addresses}
        if is_on and not self._listens:
            listener = bound_socket(self._place.namespace, socket.SOCK_STREAM, ("::", PORT))
            self._place.nursery.start_soon(accept_all, listener, self._serve)
            self._listens = True

    async def _serve(self, stream: trio.SocketStream, source: str) -> None:
        server = self._servers.get(source)
        if server is None or self._connections[server.id] >= CONNECTIONS_MAX:
            return
        self._connections[server.id] += 1
        try:
            with trio.move_on_after(CONNECTION_S_MAX) as timeout:
                await self._serve_one_request(stream, server, timeout)
        finally:
            self._connections -= Counter([server.id])

    async def _serve_one_request(self, stream: trio.SocketStream, server: Metadata, timeout: trio.CancelScope) -> None:
        connection = h11.Connection(h11.SERVER, max_incomplete_event_size=REQUEST_BYTES_MAX)
        method = ""
        try:
            if not isinstance(request := await _next_event(stream, connection), h11.Request):
                return
            method, target = request.method.decode(), request.target.decode("latin-1")
            if method not in ("POST", "PUT") or not (signal := _SIGNAL_PATH.fullmatch(target)):
                token_time = dict(request.headers).get(_TOKEN_TIME.encode(), b"")
                given = answer(server.documents, method, target, token_time.decode("latin-1"))
            elif (body := await _read_signal(stream, connection)) is None:
                given = Answer(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, b"a signal can have at most 64 KiB\n")
            else:
                timeout.deadline += signals.WAIT_S_MAX
                taken = await self._place.signals.send(server.id, signal[1], signal[2], body)
                given = Answer(HTTPStatus(taken.status), f"{taken.text}\n".encode())
        except h11.RemoteProtocolError as error:
            given = Answer(HTTPStatus(error.error_status_hint))
        await _respond(stream, connection, method, given)


async def _next_event(stream: trio.SocketStream, connection: h11.Connection) -> object:
    while (event := connection.next_event()) is h11.NEED_DATA:
        connection.receive_data(await stream.receive_some(REQUEST_BYTES_MAX))
    return event


async def _read_signal(stream: trio.SocketStream, connection: h11.Connection) -> bytes | None:
    """Read the body of a guest's signal. Return None if it is too large."""
    if connection.they_are_waiting_for_100_continue:
        await stream.send_all(connection.send(h11.InformationalResponse(status_code=100, headers=[])) or b"")
    body = bytearray()
    while isinstance(event := await _next_event(stream, connection), h11.Data):
        body += event.data
        if len(body) > SIGNAL_BYTES_MAX:
            return None
        await trio.sleep(PIECE_S_MIN)
    return bytes(body)


async def _respond(stream: trio.SocketStream, connection: h11.Connection, method: str, given: Answer) -> None:
    body = f"{phrase_of(given.status)}\n".encode() if given.body is None else given.body
    headers = [("content-type", "text/plain"), ("content-length", str(len(body))), ("connection", "close")]
    head = h11.Response(status_code=given.status, reason=phrase_of(given.status), headers=[*headers, *given.headers])
    events = (head, *(() if method == "HEAD" else (h11.Data(body),)), h11.EndOfMessage())
    await stream.send_all(b"".join(connection.send(event) or b"" for event in events))

"""An ASGI application on the proxy's HTTP/1.1 server.

Problem: a proxy's handler returns a response, whose body the connection pulls. An ASGI application pushes its response, and
may hold cancel scopes open meanwhile. To turn one into the other would take a second task for each request.

Idea: replace only the connection's loop. Accepting, TLS, parsing, bodies, timeouts and errors stay the proxy's.
See docs/decisions/one-http-server.md.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, NoReturn
from urllib.parse import unquote

import structlog
from starlette.types import ASGIApp, Scope

from proxy.forwarding import host_of
from proxy.http.body import NO_BODY
from proxy.http.client_socket import ClientGone, ClientSocket, TooSlow
from proxy.http.connection import Connection, ResponseBroken
from proxy.http.head import RequestHead
from proxy.http.limits import HttpLimits
from proxy.http.message import HeaderList, Request
from proxy.http.server import HttpServer
from proxy.http.service import Service
from ringstead.api.core.asgi_exchange import Exchange

log = structlog.get_logger("ringstead.api")

Upgrade = Callable[[ClientSocket], Awaitable[None]]
"""Serves the rest of a connection that asks for a WebSocket or HTTP/2. That request is in the socket's buffer."""

_HTTP2_PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\n"
_UPGRADES: Final = (b"websocket", b"h2c")
_ASGI: Final = {"version": "3.0", "spec_version": "2.1"}


class AsgiServer(HttpServer):
    """An `HttpServer` with an application in place of a handler."""

    def __init__(self, app: ASGIApp, upgrade: Upgrade, limits: HttpLimits) -> None:
        super().__init__(_no_handler, limits)
        self._app = app
        self._upgrade = upgrade

    def _new_connection(self, wire: ClientSocket) -> Connection:
        return _AsgiConnection(self._service, wire, self._app, self._upgrade)


async def _no_handler(request: Request) -> NoReturn:
    raise AssertionError("an ASGI connection calls its application")


class _AsgiConnection(Connection):
    __slots__ = ("_app", "_upgrade")

    def __init__(self, service: Service, wire: ClientSocket, app: ASGIApp, upgrade: Upgrade) -> None:
        super().__init__(service, wire)
        self._app = app
        self._upgrade = upgrade

    async def _serve(self) -> None:
        wire = self.wire
        while head_bytes := await self._read_head():
            head = None if head_bytes == _HTTP2_PREFACE else self._service.parser.parse(head_bytes)
            wire.requests += 1
            if head is None or head.headers.get(b"upgrade", b"").lower() in _UPGRADES:
                wire.buffer = head_bytes + wire.buffer
                await self._upgrade(wire)
                return
            if not await self._answer(head, head_bytes):
                return
            await (wire.step_back() if wire.buffer else wire.wait_request())

    async def _answer(self, head: RequestHead, head_bytes: bytes) -> bool:
        """Run the application for one request. False: the connection is to be closed."""
        wire = self.wire
        body = self._body(head) if head.content_length or head.chunked else NO_BODY
        transaction_id = self._service.stamps.transaction_id()
        request = Request(head.method, head.target, head.headers, body, wire.client, transaction_id)
        exchange = Exchange(wire, head, body, partial(self._render, request, head, body))
        try:
            await self._app(_scope(wire, head, head_bytes), exchange.receive, exchange.send)
            if not exchange.complete:
                raise RuntimeError("the application returned before its response was complete")
        except Exception as error:
            cause = exchange.client_error or error
            if isinstance(cause, ClientGone | TooSlow):
                raise cause from None
            if not exchange.head_sent:
                return (await self._respond_to_failure(request, head, body, cause))[1]
            if cause is error:
                log.exception("a request failed", path=request.path.decode("latin-1"), transaction_id=transaction_id)
            assert exchange.response is not None
            shows_its_end = exchange.complete or head.is_http11 or exchange.response.length is not None
            raise ResponseBroken(str(cause), announced=shows_its_end) from error
        return await self._discard_body(body, exchange.keep_alive)


def _scope(wire: ClientSocket, head: RequestHead, head_bytes: bytes) -> Scope:
    path, _, query = head.target.partition(b"?")
    port = wire.client.rpartition(":")[2]
    return {
        "type": "http",
        "asgi": _ASGI,
        "http_version": "1.1" if head.is_http11 else "1.0",
        "method": head.method,
        "scheme": wire.scheme,
        "tls_version": wire.tls_version,
        "path": unquote(path.decode("latin-1")),
        "raw_path": path,
        "query_string": query,
        "root_path": "",
        "headers": _header_lines(head, head_bytes),
        "client": (host_of(wire.client), int(port)) if port.isdigit() else None,
        "server": wire.socket.getsockname()[:2] if port.isdigit() else None,
    }


def _header_lines(head: RequestHead, head_bytes: bytes) -> HeaderList:
    """The parser joins repeated headers with commas, which would spoil cookies. ASGI keeps them apart."""
    if head_bytes.count(b"\n") - 2 <= len(head.headers):
        return list(head.headers.items())
    lines = (line.partition(b":") for line in head_bytes.split(b"\r\n")[1:-2])
    return [(name.lower(), value.strip()) for name, _, value in lines]

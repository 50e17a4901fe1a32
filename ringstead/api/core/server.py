"""The port of the HTTP service: Hypercorn's protocols behind an accept loop of our own.

Problem: in `hypercorn.trio.serve` (0.18) an error in one connection ends the server, and with it the controller. It also
has no limit on connections and can't take a new certificate.

Idea: accept here, and hand each connection to Hypercorn. As at the proxy's port, the first byte tells HTTPS from plain HTTP,
and X-Forwarded headers count only from trusted proxies.
"""

from __future__ import annotations

import math
import socket
import ssl
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, cast

import structlog
import trio
from hypercorn.app_wrappers import ASGIWrapper
from hypercorn.config import Config
from hypercorn.trio.tcp_server import TCPServer
from hypercorn.trio.worker_context import WorkerContext
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Receive, Scope, Send

from proxy.forwarding import TrustedProxies, is_forwarded
from proxy.networks import is_within, parse_networks
from ringstead.api.core.unread_body import serve_request
from ringstead.settings.config import ProxyConfig

log = structlog.get_logger("ringstead.api")

CONNECTIONS_MAX: Final = 1024
IDLE_S: Final = 75.0
"""Longer than nginx keeps an idle connection, so that it never sends on one that we are closing."""
HANDSHAKE_S_MAX: Final = 20.0
MESSAGE_BYTES_MAX: Final = 1 << 20
"""Of a WebSocket."""
_TLS_HANDSHAKE: Final = b"\x16"


@dataclass
class _Forwarded:
    """What a reverse proxy's headers can change of a request."""

    client: str
    scheme: str
    headers: dict[bytes, bytes]


class _IdleDeadline:
    """Takes the place of Hypercorn's idle timer. That is a task, started anew around every request, and a connection that
    its client has closed waits for it: it would count against CONNECTIONS_MAX for another IDLE_S."""

    def __init__(self, connection: trio.CancelScope, idle_s: float) -> None:
        self._connection = connection
        self._idle_s = idle_s

    async def restart(self, _group: object, _action: object) -> None:
        self._connection.deadline = trio.current_time() + self._idle_s

    async def stop(self) -> None:
        self._connection.deadline = math.inf


class Server:
    """Serves an application by the proxy's rules for networks. `tls` may be replaced at any time."""

    def __init__(self, app: ASGIApp, rules: ProxyConfig, tls: ssl.SSLContext | None = None) -> None:
        self.tls = tls
        self._app = app
        self._proxies = TrustedProxies(rules.trusted_proxies)
        self._plain_networks = parse_networks(rules.plain_http_networks)
        self._connection_count = 0
        self._config = Config.from_mapping(
            keep_alive_timeout=IDLE_S,
            ssl_handshake_timeout=HANDSHAKE_S_MAX,
            websocket_max_message_size=MESSAGE_BYTES_MAX,
            include_server_header=False,
            errorlog=None,
        )

    async def run(self, sockets: Sequence[socket.socket]) -> None:
        """Serve at listening sockets until cancelled."""
        listeners = [trio.SocketListener(trio.socket.from_stdlib_socket(each)) for each in sockets]
        await trio.serve_listeners(self._connection, listeners)

    async def _connection(self, stream: trio.SocketStream) -> None:
        if self._connection_count >= CONNECTIONS_MAX:
            return
        self._connection_count += 1
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_close_when_cancelled, stream)
                await self._speak(stream, nursery)
                nursery.cancel_scope.cancel()
        except* Exception as errors:  # whatever a client sends; its words may hold a token
            log.debug("a connection ended with an error", kind=type(errors.exceptions[0]).__name__)
        finally:
            self._connection_count -= 1

    async def _speak(self, stream: trio.SocketStream, nursery: trio.Nursery) -> None:
        with trio.fail_after(IDLE_S):
            first = await stream.socket.recv(1, socket.MSG_PEEK)
        transport: Any = stream
        app: ASGIApp = self._request
        if self.tls is not None and first == _TLS_HANDSHAKE:
            transport = trio.SSLStream(stream, self.tls, server_side=True, https_compatible=True)
        elif self.tls is not None and not is_within(stream.socket.getpeername()[0], self._plain_networks):
            app = PlainTextResponse("this port takes HTTPS only; use https://\n", 400)
        served: Any = partial(serve_request, app, nursery)
        connection: Any = TCPServer(ASGIWrapper(served), self._config, WorkerContext(None), {}, transport)
        connection.idle_task = _IdleDeadline(nursery.cancel_scope, self._config.keep_alive_timeout)
        await connection.run()

    async def _request(self, scope: Scope, receive: Receive, send: Send) -> None:
        if is_forwarded(dict(scope["headers"])):
            self._restore(scope)
        try:
            await self._app(scope, receive, send)
        except Exception:  # Hypercorn answers 500 if no answer has begun
            log.exception("a request failed", path=scope["path"])

    def _restore(self, scope: Scope) -> None:
        """Make a forwarded request what it was when its client sent it."""
        headers = dict(scope["headers"])
        headers[b"x-forwarded-for"] = b",".join(value for name, value in scope["headers"] if name == b"x-forwarded-for")
        request = _Forwarded(scope["client"][0], scope["scheme"].replace("ws", "http"), headers)
        self._proxies.restore(cast("Any", request))
        scope["client"] = (request.client, 0)
        scope["scheme"] = request.scheme.replace("http", "ws") if scope["type"] == "websocket" else request.scheme
        scope["headers"] = [(name, headers[name] if name == b"host" else value) for name, value in scope["headers"]]


async def _close_when_cancelled(stream: trio.SocketStream) -> None:
    """Hypercorn shields its sends, so a client that does not read would keep the process from stopping."""
    try:
        await trio.sleep_forever()
    finally:
        stream.socket.close()

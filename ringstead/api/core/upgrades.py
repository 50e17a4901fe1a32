"""Hands a connection that asks for a WebSocket or for HTTP/2 to Hypercorn, for the rest of its life.

Hypercorn gets the client's socket as a stream that begins with the request that asked. TLS stays below that stream, so
Hypercorn takes every connection for a plain one, and the scheme is corrected here.
"""

from __future__ import annotations

import math
from typing import Any

import structlog
import trio
from hypercorn.app_wrappers import ASGIWrapper
from hypercorn.config import Config
from hypercorn.trio.tcp_server import TCPServer
from hypercorn.trio.worker_context import WorkerContext
from starlette.types import ASGIApp, Receive, Scope, Send

from proxy.http.client_socket import ClientGone, ClientSocket, TooSlow
from proxy.http.timeouts import Wait
from ringstead.api.core.unread_body import serve_request

log = structlog.get_logger("ringstead.api")


class Upgrades:
    """Serves one application. `message_bytes_max` limits a WebSocket's messages."""

    def __init__(self, app: ASGIApp, idle_s: float, message_bytes_max: int) -> None:
        self._app = app
        self._config = Config.from_mapping(
            keep_alive_timeout=idle_s,
            websocket_max_message_size=message_bytes_max,
            include_server_header=False,
            errorlog=None,
        )

    async def serve(self, wire: ClientSocket) -> None:
        """Run until the connection ends. The caller closes it."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_expire_when_cancelled, wire)
                await self._speak(wire, nursery)
                nursery.cancel_scope.cancel()
        except* Exception as errors:  # whatever a client sends; its words may hold a token
            log.debug("a connection ended with an error", kind=type(errors.exceptions[0]).__name__)

    async def _speak(self, wire: ClientSocket, nursery: trio.Nursery) -> None:
        async def request(scope: Scope, receive: Receive, send: Send) -> None:
            scope["scheme"] = wire.scheme.replace("http", "ws") if scope["type"] == "websocket" else wire.scheme
            try:
                await serve_request(self._app, nursery, scope, receive, send)
            except Exception:  # Hypercorn answers 500 if no answer has begun
                log.exception("a request failed", path=scope["path"])

        app: Any = request
        stream: Any = _Stream(wire)
        connection: Any = TCPServer(ASGIWrapper(app), self._config, WorkerContext(None), {}, stream)
        connection.idle_task = _IdleDeadline(nursery.cancel_scope, self._config.keep_alive_timeout)
        await connection.run()


class _Stream:
    """A client's socket, with as much of `trio.SocketStream` as Hypercorn uses."""

    def __init__(self, wire: ClientSocket) -> None:
        self._wire = wire
        self.socket = wire.socket

    async def receive_some(self, max_bytes: int) -> bytes:
        await self._checkpoint()
        data, self._wire.buffer = self._wire.buffer, b""
        try:
            return data or await self._wire.receive(max_bytes, Wait.NOTHING)  # a WebSocket may be silent for ever
        except (ClientGone, TooSlow) as error:
            raise trio.BrokenResourceError from error

    async def send_all(self, data: bytes) -> None:
        await self._checkpoint()
        try:
            await self._wire.send(data)
        except (ClientGone, TooSlow) as error:
            raise trio.BrokenResourceError from error

    async def aclose(self) -> None:
        self._wire.expire()

    async def _checkpoint(self) -> None:
        await self._wire.step_back()
        if self._wire.expired:
            raise trio.ClosedResourceError


class _IdleDeadline:
    """Takes the place of Hypercorn's idle timer. That is a task, started anew around every request, and a connection that
    its client has closed waits for it: it would count against the limit of connections until the timer ends."""

    def __init__(self, connection: trio.CancelScope, idle_s: float) -> None:
        self._connection = connection
        self._idle_s = idle_s

    async def restart(self, _group: object, _action: object) -> None:
        self._connection.deadline = trio.current_time() + self._idle_s

    async def stop(self) -> None:
        self._connection.deadline = math.inf


async def _expire_when_cancelled(wire: ClientSocket) -> None:
    """Hypercorn shields its sends, so a client that does not read would keep the process from stopping."""
    try:
        await trio.sleep_forever()
    finally:
        wire.expire()

"""The console endpoint: a WebSocket at `/console?token=TOKEN` that carries a server's RFB, or its serial console.

The token is all that authorises (`scheduler.service.compute.consoles`). No cookie does, so the page's origin does not
matter. The pool is connected before the handshake is accepted: a failure is an HTTP status with a sentence.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final
from urllib.parse import parse_qs

import structlog
import trio
from trio_websocket import ConnectionClosed, WebSocketRequest, wrap_server_stream

from ringstead.errors import ConfigError
from ringstead.services.controller.websocket_relay import relay
from scheduler.errors import ErrorKind
from scheduler.service.compute.consoles import open_console
from scheduler.service.errors import explain
from scheduler.tasks.tools import Tools

log = structlog.get_logger("ringstead.console")

PATH: Final = "/console"
CONNECTIONS_MAX: Final = 256
MESSAGE_BYTES_MAX: Final = 1 << 20
HANDSHAKE_S_MAX: Final = 10.0
_STATUS: Final = {ErrorKind.FORBIDDEN: 403, ErrorKind.NOT_FOUND: 404, ErrorKind.CONFLICT: 409}
_LOCAL: Final = {"0.0.0.0": "127.0.0.1", "::": "::1"}


class ConsoleProxy:
    def __init__(self, tools: Tools) -> None:
        self._tools = tools
        self._connections = 0

    async def run(self, address: str, port: int, task_status: trio.TaskStatus[str] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled; started with its URL on this machine. ConfigError."""
        try:
            listeners = await trio.open_tcp_listeners(port, host=address)
        except OSError as error:
            raise ConfigError(f"consoles cannot be served at {address} port {port}: {error.strerror}") from error
        host, port = listeners[0].socket.getsockname()[:2]
        host = _LOCAL.get(host, host)
        task_status.started(f"ws://{f'[{host}]' if ':' in host else host}:{port}{PATH}")
        await trio.serve_listeners(self._connection, listeners)

    async def _connection(self, stream: trio.SocketStream) -> None:
        """Serve one connection as a WebSocket, unless there are too many. Its errors are only logged."""
        if self._connections >= CONNECTIONS_MAX:
            return
        self._connections += 1
        try:
            async with trio.open_nursery() as nursery:
                with suppress(trio.TooSlowError, ConnectionClosed):
                    with trio.fail_after(HANDSHAKE_S_MAX):
                        request = await wrap_server_stream(nursery, stream, max_message_size=MESSAGE_BYTES_MAX)
                    await self._serve(request)
                nursery.cancel_scope.cancel()
        except* Exception as errors:  # whatever a client sends; its words may hold a token
            log.info("a console connection ended with an error", kind=type(errors.exceptions[0]).__name__)
        finally:
            self._connections -= 1

    async def _serve(self, request: WebSocketRequest) -> None:
        """Open the console that the request's token stands for, and relay it. Refuse a wrong path or token."""
        path, _, query = request.path.partition("?")
        if path != PATH:
            await _refuse(request, 404, f"consoles are at {PATH}?token=TOKEN")
            return
        try:
            console = await open_console(self._tools, parse_qs(query).get("token", [""])[0])
        except Exception as error:
            if (known := explain(error)) is None:
                raise
            await _refuse(request, _STATUS.get(known.kind, 503), str(known))
            return
        try:
            websocket = await request.accept(
                subprotocol="binary" if "binary" in request.proposed_subprotocols else None
            )
            await relay(websocket, console)
        finally:
            await trio.aclose_forcefully(console)
        with trio.move_on_after(HANDSHAKE_S_MAX):
            await websocket.aclose()


async def _refuse(request: WebSocketRequest, status: int, reason: str) -> None:
    await request.reject(status, extra_headers=[(b"content-type", b"text/plain; charset=utf-8")], body=reason.encode())

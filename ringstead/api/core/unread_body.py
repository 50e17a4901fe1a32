"""Discards the part of a request that its handler does not read, on connections that Hypercorn serves.

Problem: Hypercorn hands a request's body to the application through a short queue, and ends the request by putting one
more message there. If the handler has refused the request and the queue is full, that never returns. The connection stays
open for ever, and a client that sends before it reads hangs.

Idea: once the answer is complete, a task of the connection empties the queue. The answer is sent at once, but the request
ends only when the body has arrived or a limit is reached, as at the proxy. Closing earlier would reset the connection, and
the client would lose the answer.
"""

from __future__ import annotations

from typing import Final

import trio
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from proxy.http.limits import HttpLimits

LIMITS: Final = HttpLimits()
_BODY_HEADERS: Final = frozenset((b"content-length", b"transfer-encoding"))


async def serve_request(app: ASGIApp, nursery: trio.Nursery, scope: Scope, receive: Receive, send: Send) -> None:
    """Run the application for one request. `nursery` is the connection's, because Hypercorn sends after this returns."""
    is_http_1 = scope["type"] == "http" and scope["http_version"].startswith("1")
    if is_http_1 and _BODY_HEADERS.isdisjoint(name for name, _ in scope["headers"]):
        await app(scope, receive, send)  # without a body the queue cannot fill
        return
    exchange = _Exchange(nursery, receive, send)
    try:
        await app(scope, exchange.receive, exchange.send)
    finally:
        exchange.start_discarding()


class _Exchange:
    def __init__(self, nursery: trio.Nursery, receive: Receive, send: Send) -> None:
        self._nursery = nursery
        self._receive = receive
        self._send = send
        self._may_end = trio.Event()
        """The whole body has arrived, or the rest is not waited for."""
        self._disconnected = False
        self._discarding = False

    async def receive(self) -> Message:
        message = await self._receive()
        self._disconnected |= message["type"].endswith(".disconnect")
        if not message.get("more_body"):
            self._may_end.set()
        return message

    async def send(self, message: Message) -> None:
        if message["type"] == "http.response.body" and not message.get("more_body") and not self._may_end.is_set():
            self.start_discarding()
            await self._send({**message, "more_body": True})
            with trio.move_on_after(LIMITS.linger_s):
                await self._may_end.wait()
            message = {"type": "http.response.body"}
        await self._send(message)

    def start_discarding(self) -> None:
        if not self._discarding:
            self._discarding = True
            self._nursery.start_soon(self._discard)

    async def _discard(self) -> None:
        size_bytes = 0
        while not self._disconnected:
            size_bytes += len((await self.receive()).get("body", b""))
            if size_bytes > LIMITS.linger_bytes_max:
                self._may_end.set()

"""One HTTP/1 request as ASGI's `receive` and `send`.

Idea: both work on the client's socket directly, in the application's task. There is no queue, so a body is read only when
the application asks for it, and a slow reader slows the application down. The response's head leaves with the first piece of
its body, so a usual answer takes one system call.

A lost client is reported as in version 2.1 of ASGI's HTTP specification: `send` does nothing, and `receive` says so.
Starlette then cancels a streamed response, also one that is waiting for its source.

Invariant: no more bytes are sent than the head announced, and a response that ends short is never `complete`.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

import trio
from starlette.types import Message

from proxy.http.client_socket import HEAD_READ_BYTES, ClientGone, ClientSocket, TooSlow
from proxy.http.connection import AnyBody
from proxy.http.head import RequestHead
from proxy.http.message import BodyError, Response
from proxy.http.responses import CHUNKED_END, sends_body


class Exchange:
    """`render` returns a response's head, and whether the connection may be used again after it."""

    def __init__(
        self, wire: ClientSocket, head: RequestHead, body: AnyBody, render: Callable[[Response], tuple[bytes, bool]]
    ) -> None:
        self._wire = wire
        self._head = head
        self._body = body
        self._render = render
        self._body_begun = False
        self._sent_bytes = 0
        self._watching: trio.CancelScope | None = None
        self.response: Response | None = None
        self.head_sent = False
        self.complete = False
        self.keep_alive = False
        self.client_error: BodyError | ClientGone | TooSlow | None = None
        """Why nothing more is received or sent."""

    async def receive(self) -> Message:
        """The next piece of the body. After the last one, wait until the client or the response has ended."""
        if self.client_error is None and not self.complete:
            too_late_for_continue = self.head_sent and self._head.expects_continue
            try:
                if not (self._body.finished if self._body_begun else too_late_for_continue):
                    self._body_begun = True
                    piece = await self._body.read()
                    return {"type": "http.request", "body": piece, "more_body": not self._body.finished}
                with trio.CancelScope() as self._watching:
                    await self._watch()
            except (BodyError, ClientGone) as error:
                self.client_error = self.client_error or error
        return {"type": "http.disconnect"}

    async def _watch(self) -> None:
        """Wait until the client closes, and raise ClientGone. Behind a pipelined request, only a failed send shows that."""
        wire = self._wire
        while not wire.buffer and not wire.expired:
            with suppress(BlockingIOError, trio.ClosedResourceError):
                await trio.lowlevel.wait_readable(wire.socket)  # the wire's own wait would stop the sender's timeout
                wire.buffer = wire.take(HEAD_READ_BYTES)
                if not wire.buffer:
                    raise ClientGone("the client closed the connection before the response ended")
        await trio.sleep_forever()

    async def send(self, message: Message) -> None:
        """Pass the application's message on to the client.

        Raises RuntimeError or HeaderInjection for a malformed response.
        """
        if message["type"] == "http.response.start" and self.response is None:
            self.response = _response(message)
            return
        if message["type"] != "http.response.body" or self.response is None or self.complete:
            raise RuntimeError(f"the application sent {message['type']} out of turn")
        is_last = not message.get("more_body")
        if self.client_error is None:
            try:
                await self._wire.send_parts(*self._framed(self.response, message.get("body", b""), is_last))
                self.complete = is_last
            except (ClientGone, TooSlow) as error:
                self.client_error = error
        if self._watching is not None and (is_last or self.client_error):
            self._watching.cancel()
        if not is_last:
            await trio.lowlevel.checkpoint()

    def _framed(self, response: Response, piece: bytes, is_last: bool) -> list[bytes]:
        """What goes on the wire for one piece of the body."""
        parts: list[bytes] = []
        if sends_body(self._head.method, response.status):
            self._sent_bytes += len(piece)
            length = response.length
            if length is not None and (self._sent_bytes != length if is_last else self._sent_bytes > length):
                raise RuntimeError(f"the application announced {length} bytes and sent {self._sent_bytes}")
            parts = _chunk(piece, is_last) if length is None and self._head.is_http11 else [piece]
        if not self.head_sent:
            head, self.keep_alive = self._render(response)
            parts.insert(0, head)
            self.head_sent = True
        return parts


def _response(start: Message) -> Response:
    """Turn ASGI's start message into a response, without the headers that the connection writes itself."""
    response = Response(start["status"])
    response.length = None
    for name, value in start.get("headers", ()):
        if name == b"content-length":
            response.length = int(value)
        elif name == b"connection":
            response.close = b"close" in value.lower()
        elif name != b"transfer-encoding":
            response.headers.append((name, value))
    return response


def _chunk(piece: bytes, is_last: bool) -> list[bytes]:
    parts = [b"%x\r\n" % len(piece), piece, b"\r\n"] if piece else []
    return [*parts, CHUNKED_END] if is_last else parts

"""Our one HTTP/1.1 client: a request and its response on an open connection, in trio's own thread.

Problem: replication to other sites and XenAPI make many small requests. Handing each to a thread, and reading its headers
with `http.client`, costs several times more than the request itself.

Idea: llhttp reads the response. The caller connects, sets deadlines and keeps idle connections. The errors are those of
`http.client`. This package is the highest that both `proxy` and `scheduler` may import.

Rejected: using it everywhere. Where a thread is cheap enough, use urllib3 or the standard library.

Invariants: a request is sent at most once; redirects are not followed; a response that is cut off or doubled is an error.
"""

from __future__ import annotations

import http.client
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, Protocol

import httptools
import trio

HEAD_BYTES_MAX: Final = 64 << 10
CONTINUE_TIMEOUT_S: Final = 2.0
"""Some servers never send "100 Continue"."""


class TooLong(Exception):
    """The server's fault: its response is longer than the caller allows."""


class Stream(Protocol):
    """The part of `trio.abc.Stream` that an exchange uses."""

    def send_all(self, data: bytes | memoryview) -> Awaitable[None]: ...

    def receive_some(self) -> Awaitable[bytes | bytearray]: ...


class Exchange:
    """One request, and its response as far as it has arrived. The `on_` methods are llhttp's callbacks."""

    def __init__(
        self, stream: Stream, bytes_max: int, *, head_bytes_max: int = HEAD_BYTES_MAX, expects_body: bool = True
    ) -> None:
        self.status = 0
        self.reason = b""
        self.headers: dict[bytes, bytes] = {}
        """Names are in lower case."""
        self.pieces: list[bytes] = []
        self.keeps_connection = False
        self._stream = stream
        self._bytes_max = bytes_max
        self._head_bytes_max = head_bytes_max
        self._expects_body = expects_body
        self._parser = httptools.HttpResponseParser(self)
        self._received_bytes = 0
        self._is_complete = False

    async def run(self, request: bytes, read_body: Callable[[], Awaitable[bytes | memoryview]] | None = None) -> None:
        """Send the request and read the whole response. Raises HTTPException, TooLong, and what stream and body raise.

        With `read_body`, the request is only a head, which must ask for "100 Continue".
        """
        try:
            await self._stream.send_all(request)
            sent_all = read_body is None or await self._send_body(read_body)
            while not self._is_complete:
                await self._receive()
            self.keeps_connection &= sent_all
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            raise http.client.BadStatusLine(str(error)) from None
        finally:
            del self._parser  # the cycle would keep the body in memory until the collector runs

    async def _send_body(self, read: Callable[[], Awaitable[bytes | memoryview]]) -> bool:
        with trio.move_on_after(CONTINUE_TIMEOUT_S):
            while not self.status:
                await self._receive()
        if self.status < 200:
            with suppress(trio.BrokenResourceError):  # the server may have said why
                while piece := await read():
                    await self._stream.send_all(piece)
                return True
        return False

    async def _receive(self) -> None:
        if data := await self._stream.receive_some():
            self._received_bytes += len(data)
            self._parser.feed_data(data)
            bytes_max = self._bytes_max if self.status else self._head_bytes_max
            if self._received_bytes > bytes_max:
                raise TooLong(f"an answer of more than {bytes_max} bytes")
        elif self.status < 200:
            raise http.client.RemoteDisconnected("no answer")
        elif self.headers.keys() & {b"content-length", b"transfer-encoding"}:
            raise http.client.IncompleteRead(b"")
        else:
            self._is_complete = True
            self.keeps_connection = False

    def on_status(self, reason: bytes) -> None:
        self.reason += reason

    def on_header(self, name: bytes, value: bytes) -> None:
        self.headers[name.lower()] = value

    def on_headers_complete(self) -> None:
        if self._is_complete:
            raise ValueError("two answers to one request")
        self.status = self._parser.get_status_code()
        self.keeps_connection = self._parser.should_keep_alive()
        self._is_complete = self.status >= 200 and not self._expects_body

    def on_body(self, piece: bytes) -> None:
        self.pieces.append(piece)

    def on_message_complete(self) -> None:
        self._is_complete = self.status >= 200  # an interim response is passed over

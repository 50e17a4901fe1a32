"""HTTP/1.1 requests to another site, from the event loop.

Problem: a body is read from the store piece by piece, and thousands of small requests a second must cost little.

Idea: trio's streams and llhttp, as in the server. A streamed body waits for "100 Continue", so a refusal costs no transfer.

Rejected: urllib3 in threads, as for read-through. Each piece would cross between threads twice.

Invariants: redirects are not followed; a request that makes no progress for `TIMEOUT_S` fails.
"""

from __future__ import annotations

import math
import socket
import ssl
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, Protocol, TypeAlias
from urllib.parse import urlsplit

import trio

from proxy.migration.client import DOCUMENT_BYTES_MAX
from proxy.migration.sources import SourceBucket
from proxy.sites.errors import RemoteError

CONNECT_TIMEOUT_S: Final = 10.0
TIMEOUT_S: Final = 60.0
CONTINUE_TIMEOUT_S: Final = 2.0
IDLE_S_MAX: Final = 4.0
"""Below the time after which common servers close an unused connection."""

Body: TypeAlias = bytes | Callable[[], Awaitable[bytes | memoryview]]
"""All of it, or what reads its next piece."""


@dataclass(slots=True)
class Reply:
    """A whole response. Header names are in lower case."""

    status: int = 0
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes = b""


class Transport(Protocol):
    """The way to one server."""

    async def send(self, method: str, target: str, headers: Mapping[str, str], body: Body) -> Reply:
        """The response, whatever its status. Raises RemoteError, and what the body raises."""

    async def aclose(self) -> None:
        """Close the unused connections."""


Connect: TypeAlias = Callable[[SourceBucket], Transport]


class HttpTransport:
    """A `Transport` over TCP or TLS."""

    def __init__(self, server: SourceBucket) -> None:
        url = urlsplit(f"//{server.host}")
        secure = server.url.startswith("https:")
        self._address = url.hostname or "", url.port or (443 if secure else 80)
        self._tls = ssl.create_default_context(cadata=server.ca or None) if secure else None
        self._idle: list[tuple[float, trio.abc.Stream]] = []

    async def send(self, method: str, target: str, headers: Mapping[str, str], body: Body) -> Reply:
        import httptools  # daemons load it only once a bucket is replicated

        lines = "".join([f"{name}: {value}\r\n" for name, value in headers.items()])
        head = f"{method} {target} HTTP/1.1\r\n{lines}".encode("utf-8", "surrogateescape")
        stream, reusable = None, False
        try:
            with trio.CancelScope(relative_deadline=CONNECT_TIMEOUT_S) as scope:
                stream = await self._connection()
                exchange = _Exchange(stream, scope, has_body=method != "HEAD")
                reusable = await exchange.run(head, body)
            if scope.cancelled_caught:
                raise TimeoutError
        except (OSError, trio.BrokenResourceError) as error:
            raise RemoteError(_reason(error)) from error
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            raise RemoteError("the remote does not answer in HTTP; check its port, and http or https") from error
        finally:
            if stream is not None and reusable:
                self._idle.append((trio.current_time(), stream))
            elif stream is not None:
                await trio.aclose_forcefully(stream)
        return exchange.reply

    async def aclose(self) -> None:
        with trio.CancelScope(shield=True):
            while self._idle:
                await trio.aclose_forcefully(self._idle.pop()[1])

    async def _connection(self) -> trio.abc.Stream:
        while self._idle:
            since_s, stream = self._idle.pop()
            if trio.current_time() - since_s < IDLE_S_MAX:
                return stream
            await trio.aclose_forcefully(stream)
        if self._tls is None:
            return await trio.open_tcp_stream(*self._address)
        return await trio.open_ssl_over_tcp_stream(*self._address, ssl_context=self._tls, https_compatible=True)


class _Exchange:
    """One request and its response. The parser calls the methods `on_…`."""

    def __init__(self, stream: trio.abc.Stream, scope: trio.CancelScope, *, has_body: bool) -> None:
        import httptools

        self.reply = Reply()
        self._stream = stream
        self._scope = scope
        self._has_body = has_body
        self._parser = httptools.HttpResponseParser(self)
        self._pieces: list[bytes] = []
        self._received_bytes = 0
        self._complete = self._keep_alive = False

    async def run(self, head: bytes, body: Body) -> bool:
        """Whether the connection can be used again."""
        sent = True
        if isinstance(body, bytes):
            await self._send(b"".join((head, b"\r\n", body)))
        else:
            await self._send(head + b"expect: 100-continue\r\n\r\n")
            with trio.move_on_after(CONTINUE_TIMEOUT_S):
                while not self.reply.status:
                    await self._receive()
            sent = self.reply.status < 200 and await self._send_pieces(body)
        while not self._complete:
            await self._receive()
        self.reply.body = b"".join(self._pieces)
        del self._parser  # it refers to this object
        return sent and self._keep_alive

    async def _send_pieces(self, read: Callable[[], Awaitable[bytes | memoryview]]) -> bool:
        with suppress(trio.BrokenResourceError):  # the server may have said why
            while True:
                self._scope.deadline = math.inf  # reading waits for the bandwidth limit
                if not (piece := await read()):
                    return True
                await self._send(piece)
        return False

    async def _send(self, data: bytes | memoryview) -> None:
        self._scope.deadline = trio.current_time() + TIMEOUT_S
        await self._stream.send_all(data)

    async def _receive(self) -> None:
        self._scope.deadline = trio.current_time() + TIMEOUT_S
        data = await self._stream.receive_some()
        self._received_bytes += len(data)
        if self._received_bytes > DOCUMENT_BYTES_MAX:
            raise RemoteError(f"the remote sends an answer of more than {DOCUMENT_BYTES_MAX} bytes")
        if data:
            self._parser.feed_data(data)
        elif self.reply.status >= 200 and not self.reply.headers.keys() & {"content-length", "transfer-encoding"}:
            self._complete, self._keep_alive = True, False
        else:
            raise trio.BrokenResourceError

    def on_header(self, name: bytes, value: bytes) -> None:
        self.reply.headers[name.decode("latin-1").lower()] = value.decode("utf-8", "surrogateescape")

    def on_headers_complete(self) -> None:
        self.reply.status = self._parser.get_status_code()
        self._keep_alive = self._parser.should_keep_alive()
        self._complete = self.reply.status >= 200 and not self._has_body

    def on_body(self, piece: bytes) -> None:
        self._pieces.append(piece)

    def on_message_complete(self) -> None:
        self._complete = self.reply.status >= 200


def _reason(error: Exception) -> str:
    if isinstance(error.__cause__, ssl.SSLCertVerificationError):
        return "the remote's certificate is not trusted, has expired or has another name; --ca-file adds a private CA"
    if isinstance(error.__cause__, ssl.SSLError):
        return "TLS with the remote has failed; check its port, and http or https"
    if isinstance(error, socket.gaierror):
        return "the remote's host name is not known"
    if isinstance(error, trio.BrokenResourceError):
        return "the remote has closed the connection"
    return "the remote does not answer"

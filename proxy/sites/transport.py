"""HTTP/1.1 requests to another site, from the event loop.

Problem: a body is read from the store piece by piece, and thousands of small requests a second must cost little.

Idea: `storage_node.http_client` on trio's streams. A streamed body waits for "100 Continue", so a refusal costs no transfer.

Rejected: urllib3 in threads, as for read-through. Each piece would cross between threads twice.

Invariants: redirects are not followed; a request that makes no progress for `TIMEOUT_S` fails.
"""

from __future__ import annotations

import math
import socket
import ssl
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Protocol, TypeAlias
from urllib.parse import urlsplit

import trio

from proxy.migration.client import DOCUMENT_BYTES_MAX
from proxy.migration.sources import SourceBucket
from proxy.sites.errors import RemoteError
from ringstead_common.tls import client_context

CONNECT_TIMEOUT_S: Final = 10.0
_CHECK_PORT: Final = "check its port, and http or https"
TIMEOUT_S: Final = 60.0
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
        self._tls = client_context(ca_pem=server.ca) if secure else None
        self._idle: list[tuple[float, trio.abc.Stream]] = []

    async def send(self, method: str, target: str, headers: Mapping[str, str], body: Body) -> Reply:
        # Daemons load these only once a bucket is replicated.
        import http.client

        import storage_node.http_client as client

        lines = "".join([f"{name}: {value}\r\n" for name, value in headers.items()])
        head = f"{method} {target} HTTP/1.1\r\n{lines}".encode("utf-8", "surrogateescape")
        stream, reusable = None, False
        try:
            with trio.CancelScope(relative_deadline=CONNECT_TIMEOUT_S) as scope:
                stream = await self._connection()
                exchange = client.Exchange(
                    _TimedStream(stream, scope),
                    DOCUMENT_BYTES_MAX,
                    head_bytes_max=DOCUMENT_BYTES_MAX,
                    expects_body=method != "HEAD",
                )
                if isinstance(body, bytes):
                    await exchange.run(b"".join((head, b"\r\n", body)))
                else:
                    await exchange.run(head + b"expect: 100-continue\r\n\r\n", partial(_read_untimed, body, scope))
                reusable = exchange.keeps_connection
            if scope.cancelled_caught:
                raise TimeoutError
        except client.TooLong as error:
            raise RemoteError(f"the remote sends {error}") from error
        except (http.client.RemoteDisconnected, http.client.IncompleteRead) as error:
            raise RemoteError("the remote has closed the connection") from error
        except (OSError, trio.BrokenResourceError) as error:
            raise _connection_error(error) from error
        except http.client.BadStatusLine as error:
            raise RemoteError("the remote does not answer in HTTP", advice=_CHECK_PORT) from error
        finally:
            if stream is not None and reusable:
                self._idle.append((trio.current_time(), stream))
            elif stream is not None:
                await trio.aclose_forcefully(stream)
        fields = {
            name.decode("latin-1"): value.decode("utf-8", "surrogateescape") for name, value in exchange.headers.items()
        }
        return Reply(exchange.status, fields, b"".join(exchange.pieces))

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


@dataclass(slots=True)
class _TimedStream:
    """A stream that gives each operation `TIMEOUT_S`."""

    stream: trio.abc.Stream
    scope: trio.CancelScope

    def send_all(self, data: bytes | memoryview) -> Awaitable[None]:
        self.scope.deadline = trio.current_time() + TIMEOUT_S
        return self.stream.send_all(data)

    def receive_some(self) -> Awaitable[bytes | bytearray]:
        self.scope.deadline = trio.current_time() + TIMEOUT_S
        return self.stream.receive_some()


async def _read_untimed(
    read: Callable[[], Awaitable[bytes | memoryview]], scope: trio.CancelScope
) -> bytes | memoryview:
    scope.deadline = math.inf  # reading waits for the bandwidth limit
    return await read()


def _connection_error(error: Exception) -> RemoteError:
    """Explain why a connection to the remote has failed."""
    if isinstance(error.__cause__, ssl.SSLCertVerificationError):
        problem = "the remote's certificate is not trusted, has expired or has another name"
        return RemoteError(problem, advice="--ca-file adds a private CA")
    if isinstance(error.__cause__, ssl.SSLError):
        return RemoteError("TLS with the remote has failed", advice=_CHECK_PORT)
    if isinstance(error, socket.gaierror):
        return RemoteError("the remote's host name is not known")
    if isinstance(error, trio.BrokenResourceError):
        return RemoteError("the remote has closed the connection")
    return RemoteError("the remote does not answer")

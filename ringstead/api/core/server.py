"""The port of the HTTP service: its limits, its certificate, and whose word about a client counts.

The proxy's HTTP server speaks HTTP/1 (`asgi_server`), and Hypercorn speaks WebSockets and HTTP/2 (`upgrades`). As at the
proxy's port, the first byte tells HTTPS from plain HTTP, and X-Forwarded headers count only from trusted proxies.
"""

from __future__ import annotations

import socket
import ssl
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final, cast

from starlette.types import ASGIApp, Receive, Scope, Send

from old_imports import renamed_in
from proxy.certificates import https_with_context
from proxy.forwarding import TrustedProxies, is_forwarded
from proxy.http.limits import HttpLimits
from ringstead.api.core.asgi_server import AsgiServer
from ringstead.api.core.upgrades import Upgrades
from ringstead.settings.config import ProxyConfig

__getattr__ = renamed_in(__name__)

CONNECTIONS_MAX: Final = 1024
IDLE_S: Final = 75.0
"""Longer than nginx keeps an idle connection, so that it never sends on one that we are closing."""
HANDSHAKE_S_MAX: Final = 30.0
"""The timeout for a new connection's TLS handshake and first head together, and for each later head."""
MESSAGE_BYTES_MAX: Final = 1 << 20
"""The size of a WebSocket."""
_HEAD_BYTES_MAX: Final = 64 << 10
"""Also of one line: clients filter lists by hundreds of IDs."""


@dataclass
class _Forwarded:
    """What a reverse proxy's headers can change of a request."""

    client: str
    scheme: str
    headers: dict[bytes, bytes]


class Server:
    """Serves an application by the proxy's rules for networks. `tls` may be replaced at any time."""

    def __init__(self, app: ASGIApp, rules: ProxyConfig, tls: ssl.SSLContext | None = None) -> None:
        self._app = app
        self._proxies = TrustedProxies(rules.trusted_proxies)
        self._plain_networks = rules.plain_http_networks
        self._http = AsgiServer(self._request, Upgrades(self._request, IDLE_S, MESSAGE_BYTES_MAX).serve, _limits())
        self.tls = tls

    @property
    def tls(self) -> ssl.SSLContext | None:
        """The TLS context for new connections."""
        return self._tls

    @tls.setter
    def tls(self, context: ssl.SSLContext | None) -> None:
        self._tls = context
        self._http.use_tls(None if context is None else https_with_context(context, self._plain_networks))

    async def run(self, sockets: Sequence[socket.socket]) -> None:
        await self._http.serve(sockets)

    async def _request(self, scope: Scope, receive: Receive, send: Send) -> None:
        if is_forwarded(dict(scope["headers"])):
            self._restore(scope)
        await self._app(scope, receive, send)

    def _restore(self, scope: Scope) -> None:
        """Make a forwarded request what it was when its client sent it."""
        headers = dict(scope["headers"])
        headers[b"x-forwarded-for"] = b",".join(value for name, value in scope["headers"] if name == b"x-forwarded-for")
        request = _Forwarded(scope["client"][0], scope["scheme"].replace("ws", "http"), headers)
        self._proxies.restore(cast("Any", request))
        scope["client"] = (request.client, 0)
        scope["scheme"] = request.scheme.replace("http", "ws") if scope["type"] == "websocket" else request.scheme
        scope["headers"] = [(name, headers[name] if name == b"host" else value) for name, value in scope["headers"]]


def _limits() -> HttpLimits:
    return HttpLimits(
        request_line_bytes_max=_HEAD_BYTES_MAX,
        header_bytes_max=_HEAD_BYTES_MAX,
        head_bytes_max=_HEAD_BYTES_MAX,
        body_bytes_max=2**63 - 1,  # each handler has its own limit, and an image may be larger than an object
        connection_count_max=CONNECTIONS_MAX,
        head_s=HANDSHAKE_S_MAX,
        idle_s=IDLE_S,
        body_idle_s=IDLE_S,  # handlers give up sooner, and answer in their API's format
    )

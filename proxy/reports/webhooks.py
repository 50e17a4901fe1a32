"""Sends requests to webhooks: those of bucket events, of the operator's alerts, and of projects' alarms.

The callers differ in how a webhook may be reached, and in what they tell about a failure. So they choose the route
(directly, through a proxy, or over a socket of their own), and put the answer into words themselves.

The calls block, so they run in worker threads. Import this module only when it is needed: it loads urllib3.

Invariants:
- A request is sent once. Redirects are not followed, and the environment's proxy variables are ignored.
- Through a proxy, TLS still ends at the webhook, and each side gets only its own login.
- urllib3's connections log nothing during a request: they would show the URL, whose path is often a secret.
"""

from __future__ import annotations

import logging
import socket
import ssl
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from typing import Any, Final, NamedTuple
from urllib.parse import urlsplit

import urllib3
from urllib3.exceptions import HTTPError

FAILURES: Final = (HTTPError, OSError)
"""What `Webhook.send` raises if no answer comes."""
_IS_SENDING: Final = ContextVar("is_sending", default=False)

logging.getLogger("urllib3.connection").addFilter(lambda _: not _IS_SENDING.get())


class Answer(NamedTuple):
    """A webhook's answer, with the start of its body."""

    status: int
    headers: Mapping[str, str]
    body: bytes = b""
    body_error: Exception | None = None
    """Why the body could not be read, although the status had arrived."""

    @property
    def is_success(self) -> bool:
        return 200 <= self.status < 300


class Proxy(NamedTuple):
    """An HTTP proxy, and the value of its Proxy-Authorization header, if it needs one."""

    url: str
    authorization: str = ""


class Webhook:
    """A connection to one URL. It is opened by the first request, and kept for the next.

    tls         checks the certificate of an https URL
    timeout_s   limits the wait for the connection, and for each piece of the answer
    route       a proxy, or a function that returns the socket to use. Without it the URL's host is connected to
    """

    def __init__(
        self,
        url: str,
        tls: ssl.SSLContext | None,
        timeout_s: float,
        route: Proxy | Callable[[], socket.socket] | None = None,
    ) -> None:
        parts = urlsplit(url)
        without_user = parts.netloc.rpartition("@")[2]
        after_scheme = url.partition("#")[0].partition("://")[2]
        after_host = after_scheme.removeprefix(parts.netloc)
        self._url = f"{parts.scheme}://{without_user}{after_host}"
        self._timeout_s = timeout_s
        self._pool: urllib3.HTTPConnectionPool | None = None
        self._manager: urllib3.PoolManager
        if isinstance(route, Proxy):
            login = {"proxy-authorization": route.authorization} if route.authorization else {}
            self._manager = urllib3.ProxyManager(route.url, proxy_headers=login, ssl_context=tls)
        else:
            self._manager = urllib3.PoolManager(ssl_context=tls)
            if route is not None:
                target = after_host if after_host.startswith("/") else f"/{after_host}"
                self._manager.pool_classes_by_scheme = {
                    "http": _pool_class(urllib3.HTTPConnectionPool, route, target),
                    "https": _pool_class(urllib3.HTTPSConnectionPool, route, target),
                }

    def send(
        self,
        body: bytes | None,
        *,
        answer_bytes_max: int,
        content_type: str = "application/json",
        authorization: str = "",
        more_headers: Mapping[str, str] | None = None,
    ) -> Answer:
        """POST the body, or GET if there is none. Return the answer, whatever its status. Raises one of FAILURES.

        If the answer's body is longer than `answer_bytes_max`, the rest is not read, and the connection is closed.
        """
        headers = {"user-agent": "Ringstead", **(more_headers or {})}
        if body is not None:
            headers["content-type"] = content_type
        if authorization:
            headers["authorization"] = authorization
        with self._request(body, headers) as response:
            try:
                start = response.read(answer_bytes_max, decode_content=False) if answer_bytes_max else b""
            except FAILURES as error:
                return Answer(response.status, response.headers, body_error=error)
            return Answer(response.status, response.headers, start)

    def close(self) -> None:
        """Close the connection. A later request opens a new one."""
        self._manager.clear()
        if self._pool is not None:
            self._pool.close()  # the manager would leave the socket to the garbage collector
            self._pool = None

    def _request(self, body: bytes | None, headers: Mapping[str, str]) -> urllib3.BaseHTTPResponse:
        """Send the request, and return the response with its body unread."""
        if self._pool is None:
            self._pool = self._manager.connection_from_url(self._url)
        token = _IS_SENDING.set(True)
        try:
            return self._manager.urlopen(
                "GET" if body is None else "POST",
                self._url,
                body=body,
                headers=headers,
                timeout=self._timeout_s,
                retries=False,
                redirect=False,
                preload_content=False,
            )
        finally:
            _IS_SENDING.reset(token)


def _pool_class(base: Any, connect: Callable[[], socket.socket], target: str) -> Any:
    """Return a subclass of urllib3's pool whose sockets all come from `connect`. TLS still checks the URL's name.

    It requests `target` as it is written. urllib3 would respell it, which breaks a signature in the URL.
    """

    class Connection(base.ConnectionCls):  # type: ignore[misc]
        def _new_conn(self) -> socket.socket:
            return connect()

        def request(self, method: str, _respelled: str, *arguments: Any, **options: Any) -> None:
            super().request(method, target, *arguments, **options)

    class Pool(base):  # type: ignore[misc]
        ConnectionCls = Connection

    return Pool

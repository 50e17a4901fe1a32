"""Behind a reverse proxy: from where a request came, and at which address it was made.

Problem: a proxy that ends TLS speaks to us over plain HTTP, from its own address, and perhaps with a Host header of its own.
What the client used (https, its host, its address) is in X-Forwarded-Proto, -Host and -For; but anybody can send those.

Idea: they count when the connection comes from an address that the operator trusts. Then the request is made what it was
when the client sent it, before anything looks at it: signatures, buckets in host names and links all go by the same host.

X-Forwarded-For is read from its end, where the nearest proxy wrote: the first address that is no trusted proxy's is the
client's. What stands before it, the client may have invented.

Rejected: RFC 7239's Forwarded header (nginx and HAProxy do not send it unless told to); believing private networks (every
client of an office is in one).

Invariant: `request.client` is an address only where it is known to be the client's own; else it says why it is not.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Final

from proxy.http.message import Request
from proxy.networks import THIS_MACHINE, is_within, parse_networks

UNIX: Final = "unix"
ENTRY_CHARS_MAX: Final = 64
"""The length of an address and its port."""
_HOST: Final = re.compile(rb"[A-Za-z0-9._~-]{1,253}(:[0-9]{1,5})?|\[[0-9A-Fa-f:.]{2,45}\](:[0-9]{1,5})?")
_DEFAULT_PORTS: Final = {"http": b":80", "https": b":443"}
_OTHER_MARKS: Final = (b"via", b"forwarded", b"x-real-ip")
"""Headers by which one sees that a request went through a proxy that does not say from whom it came."""


class TrustedProxies:
    """The reverse proxies whose word counts. `networks` are addresses or networks; a Unix socket's peer is trusted."""

    def __init__(self, networks: Sequence[str] = THIS_MACHINE) -> None:
        self._networks = parse_networks(networks)
        self._trusts = lru_cache(1024)(self._is_trusted)

    def _is_trusted(self, host: str) -> bool:
        return host == UNIX or is_within(host, self._networks)

    def restore(self, request: Request) -> None:
        """Make a forwarded request what it was when its client sent it."""
        peer = request.client
        if not self._trusts(host_of(peer)):
            request.client = f"unknown, through {peer} (not among trusted_proxies)"
            return
        headers = request.headers
        scheme = _first(headers, b"x-forwarded-proto").lower()
        if scheme in (b"http", b"https"):
            request.scheme = scheme.decode()
        host = _first(headers, b"x-forwarded-host")
        # Where Host was passed on as well it may be the more exact one: nginx's $host lacks the port, $http_host has it.
        if _HOST.fullmatch(host) and not headers.get(b"host", b"").startswith(host + b":"):
            headers[b"host"] = host.removesuffix(_DEFAULT_PORTS[request.scheme])
        request.client = self._client(headers) or f"unknown, through {peer} (without X-Forwarded-For)"

    def _client(self, headers: Mapping[bytes, bytes]) -> str:
        """The client's address; "" where no proxy says it."""
        chain = headers.get(b"x-forwarded-for", b"").decode("latin-1").split(",")
        host = ""
        for entry in reversed(chain):
            host = host_of(entry.strip()[:ENTRY_CHARS_MAX])
            if not self._trusts(host):
                break
        return host


def other_ports(headers: Mapping[bytes, bytes]) -> list[bytes]:
    """The same host as its client may have written it, where a proxy on the way has changed the port."""
    host = headers.get(b"host", b"")
    name = host if host.endswith(b"]") else host.rpartition(b":")[0] or host
    port = _first(headers, b"x-forwarded-port")
    found = [name, name + b":" + port] if port.isdigit() and len(port) <= 5 else [name]
    return [other for other in found if other != host]


def host_advice(headers: Mapping[bytes, bytes]) -> str:
    """Advice for somebody whose signature, which covers the host, does not match."""
    host = headers.get(b"host", b"").decode("latin-1")
    advice = f"It was checked for the host {host!r}: if the client used another one, the reverse proxy must keep Host."
    told = _first(headers, b"x-forwarded-host").decode("latin-1")
    if told and host.partition(":")[0] != told.partition(":")[0]:
        advice += " X-Forwarded-Host counts only if the proxy is among trusted_proxies."
    return advice


def is_forwarded(headers: Mapping[bytes, bytes]) -> bool:
    """Whether a proxy says that it speaks for somebody else."""
    return b"x-forwarded-for" in headers or b"x-forwarded-proto" in headers or b"x-forwarded-host" in headers


def may_hide_client(headers: Mapping[bytes, bytes]) -> bool:
    """Whether a request without X-Forwarded headers went through a proxy all the same."""
    return not is_forwarded(headers) and any(mark in headers for mark in _OTHER_MARKS)


def host_of(client: str) -> str:
    """The address of a client that is named as "1.2.3.4:5" or "[::1]:5"."""
    if client.startswith("["):
        host = client[1:].partition("]")[0]
    else:
        host = client.rpartition(":")[0] if client.count(":") == 1 else client
    return host.partition("%")[0]


def _first(headers: Mapping[bytes, bytes], name: bytes) -> bytes:
    """The value that the proxy nearest to the client gave."""
    return headers.get(name, b"").partition(b",")[0].strip()

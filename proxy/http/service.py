"""What all connections of one server share, and what its owner plugs in."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol, TypeAlias

from proxy.http.head import HeadParser, HttpError
from proxy.http.limits import HttpLimits
from proxy.http.message import Handler, Response
from proxy.http.responses import Stamps
from proxy.http.tls_socket import Tls

ErrorRenderer: TypeAlias = Callable[[HttpError, str], Response]
"""Makes the response to a request that failed before, or beside, its handler: error and transaction id in."""
Meter: TypeAlias = Callable[[str, str, int, int], None]
"""Called beside the access log for a request with an account: account, method, received and sent bytes."""


def no_meter(account: str, method: str, received_bytes: int, sent_bytes: int) -> None:
    """The meter of a server that counts nothing."""


class AccessLog(Protocol):
    """Called once per response, on the hot path."""

    def __call__(
        self,
        method: str,
        target: bytes,
        status: int,
        received_bytes: int,
        sent_bytes: int,
        duration_s: float,
        transaction_id: str,
    ) -> None:
        """`received_bytes` and `sent_bytes` are counted on the wire, heads included; 499 is a client that went away."""


class RejectionLog(Protocol):
    """Called once for each request that is answered with an error of ours or of its client's."""

    def __call__(self, method: str, target: bytes, status: int, reason: str, client: str, transaction_id: str) -> None:
        """`method` is "-" for what was no request."""


@dataclass(slots=True)
class Counters:
    """Running totals of one server."""

    requests: int = 0
    """The requests of connections that are closed; each counts its own while it lives."""
    refused: int = 0
    failed: int = 0
    expired: int = 0
    turned_away: int = 0
    displaced: int = 0


@dataclass(frozen=True, slots=True)
class Relay:
    """How to serve a connection that its peer only relays. It begins with a greeting, and goes on with TLS."""

    tls_for: Callable[[bytes], Tls | None]
    """Takes a connection's first bytes. None if they are no greeting."""
    accepted: bytes
    """The answer to a greeting."""
    handler: Handler


@dataclass(slots=True)
class Service:
    """What all connections of a server share."""

    handler: Handler
    limits: HttpLimits
    stamps: Stamps
    parser: HeadParser
    render_error: ErrorRenderer
    access_log: AccessLog | None
    counters: Counters
    rejection_log: RejectionLog | None = None
    stopping: bool = False
    """Responses from now on close their connections."""
    tls: Tls | None = None
    """The TLS settings for connections from now on."""
    meter: Meter = no_meter
    cohorts: bool = False
    """Requests that are ready together run in stages (see `stages`)."""
    request_events: int = 0
    """How often a request has begun or ended. Its growth during a request tells how many others ran beside it."""
    relay: Relay | None = None

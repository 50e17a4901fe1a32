"""The records of load balancers and their certificates; `scheduler.records.store` reads and writes them.

The words for protocols and algorithms are Octavia's; `scheduler.drivers.network_plan` lists them.
A certificate's private key is in `scheduler.records.secrets`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, TypeAlias


@dataclass(frozen=True, slots=True, kw_only=True)
class Common:
    """What a load balancer and each of its parts has. `updated_s` is 0 until the first change."""

    id: str
    name: str = ""
    enabled: bool = True
    description: str = ""
    tags: tuple[str, ...] = ()
    created_s: float = 0.0
    updated_s: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class BalancerRecord(Common):
    """A load balancer. It listens at `address`, on a port whose `server_id` is its id."""

    project: str
    network_id: str
    subnet_id: str
    port_id: str
    address: str
    display_name: str | None = None
    provider: str = "amphora"
    """Kept for clients that compare it. It changes nothing."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ListenerRecord(Common):
    """A port that a load balancer listens on. A timeout of 0 is none."""

    balancer_id: str
    protocol: str
    port: int
    pool_id: str = ""
    allowed_cidrs: tuple[str, ...] = ()
    """Empty: anywhere."""
    connections_max: int = -1
    """0 and -1 are no limit."""
    headers: tuple[str, ...] = ()
    client_timeout_ms: int = 50_000
    connect_timeout_ms: int = 5_000
    member_timeout_ms: int = 50_000
    certificates: tuple[tuple[str, str], ...] = ()
    """The id of each, and the reference as it was written, which clients compare. The first is the default."""
    written_headers: tuple[tuple[str, str], ...] = ()
    """Octavia's `insert_headers` as it was written, which clients compare. It also has the headers that are off."""
    inspect_timeout_ms: int = 0
    """The longest wait for content that a rule inspects. No rule does, so no connection waits."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberPoolRecord(Common):
    """A load balancer's pool of members. Several listeners may share one."""

    balancer_id: str
    protocol: str
    algorithm: str = "ROUND_ROBIN"
    persistence: str = ""
    cookie: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberRecord(Common):
    """An address and port that a pool sends connections to. `subnet_id` is kept for clients that compare it."""

    balancer_id: str
    pool_id: str
    address: str
    port: int
    subnet_id: str = ""
    weight: int = 1
    backup: bool = False
    monitor_address: str = ""
    monitor_port: int = 0
    written_address: str = ""
    written_monitor_address: str = ""
    """The two addresses as they were written, which clients compare. IPv6 has several forms."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MonitorRecord(Common):
    """A pool's health check. A member is up after `rise` good checks in a row, and down after `fall` bad ones."""

    balancer_id: str
    pool_id: str
    kind: str
    delay_s: int = 5
    timeout_s: int = 5
    rise: int = 1
    fall: int = 3
    method: str = "GET"
    path: str = "/"
    codes: str = "200"
    http_version: str = ""
    """1.0, 1.1, or empty: 1.1 if there is a `domain`."""
    domain: str = ""


@dataclass(frozen=True, slots=True)
class CertificateRecord:
    """What anybody who connects could learn of a TLS certificate. `fingerprint` is its SHA-256."""

    id: str
    name: str
    project: str
    domains: tuple[str, ...]
    issuer: str
    fingerprint: str
    expires_s: float
    created_s: float
    display_name: str | None = None
    labels: Mapping[str, str] = field(default_factory=dict, hash=False)
    """What a client of the Key Manager API said about it, such as `algorithm`. They change nothing."""


Part: TypeAlias = ListenerRecord | MemberPoolRecord | MemberRecord | MonitorRecord
PART_KINDS: Final[tuple[type[Part], ...]] = (ListenerRecord, MemberPoolRecord, MemberRecord, MonitorRecord)

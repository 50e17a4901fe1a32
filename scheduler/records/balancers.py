"""The records of load balancers and their certificates; `scheduler.records.store` reads and writes them.

The words for protocols and algorithms are Octavia's; `scheduler.drivers.network_plan` lists them.
A certificate's private key is in `scheduler.records.secrets`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final, TypeAlias

from sqlalchemy import JSON, Boolean, Column, Float, Integer, String, Table, Text, UniqueConstraint

from scheduler.metadata import METADATA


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


Part: TypeAlias = ListenerRecord | MemberPoolRecord | MemberRecord | MonitorRecord
PART_KINDS: Final[tuple[type[Part], ...]] = (ListenerRecord, MemberPoolRecord, MemberRecord, MonitorRecord)

_ID = String(64)
_NAME = String(255)
_WORD = String(64)


def _table(name: str, *more: Column[Any] | UniqueConstraint, **columns: Any) -> Table:
    required = (
        Column(key, kind, nullable=False) for key, kind in {"name": _NAME, "created_s": Float, **columns}.items()
    )
    return Table(name, METADATA, Column("id", _ID, primary_key=True), *required, *more)


def _part(name: str, **columns: Any) -> Table:
    return _table(name, Column("balancer_id", _ID, nullable=False, index=True), **_COMMON, **columns)


_COMMON: Final[dict[str, Any]] = {"enabled": Boolean, "description": _NAME, "tags": JSON, "updated_s": Float}
TABLES: Final[Mapping[type[Any], Table]] = {
    BalancerRecord: _table(
        "balancers",
        Column("display_name", _NAME),
        UniqueConstraint("project", "name"),
        **_COMMON,
        project=_NAME,
        network_id=_ID,
        subnet_id=_ID,
        port_id=_ID,
        address=_WORD,
        provider=_WORD,
    ),
    ListenerRecord: _part(
        "balancer_listeners",
        protocol=_WORD,
        port=Integer,
        pool_id=_ID,
        allowed_cidrs=JSON,
        connections_max=Integer,
        headers=JSON,
        client_timeout_ms=Integer,
        connect_timeout_ms=Integer,
        member_timeout_ms=Integer,
        certificates=JSON,
    ),
    MemberPoolRecord: _part("balancer_pools", protocol=_WORD, algorithm=_WORD, persistence=_WORD, cookie=_NAME),
    MemberRecord: _part(
        "balancer_members",
        pool_id=_ID,
        address=_WORD,
        port=Integer,
        subnet_id=_ID,
        weight=Integer,
        backup=Boolean,
        monitor_address=_WORD,
        monitor_port=Integer,
    ),
    MonitorRecord: _part(
        "balancer_monitors",
        pool_id=_ID,
        kind=_WORD,
        delay_s=Integer,
        timeout_s=Integer,
        rise=Integer,
        fall=Integer,
        method=_WORD,
        path=Text,
        codes=_NAME,
        http_version=_WORD,
        domain=_NAME,
    ),
    CertificateRecord: _table(
        "certificates",
        Column("display_name", _NAME),
        UniqueConstraint("project", "name"),
        project=_NAME,
        domains=JSON,
        issuer=_NAME,
        fingerprint=_WORD,
        expires_s=Float,
    ),
}
NOUNS: Final[Mapping[type[Any], str]] = {
    BalancerRecord: "load balancer",
    ListenerRecord: "listener",
    MemberPoolRecord: "member pool",
    MemberRecord: "member",
    MonitorRecord: "health monitor",
    CertificateRecord: "certificate",
}

"""What requests say about a load balancer's parts.

A `…Settings` value has what can change later. None there keeps what the part has, or gives a new part the default of its
record. Fields have the names and meanings of `scheduler.records.network.balancers`.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from ringstead_common.messages import short
from scheduler.errors import RequestError


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    new_name: str | None = None
    enabled: bool | None = None
    description: str | None = None
    tags: tuple[str, ...] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class MonitorSettings(Settings):
    """The fields from `method` on are for HTTP and HTTPS checks."""

    delay_s: int | None = None
    timeout_s: int | None = None
    rise: int | None = None
    fall: int | None = None
    method: str | None = None
    path: str | None = None
    codes: str | None = None
    http_version: str | None = None
    domain: str | None = None


@dataclass(frozen=True, slots=True)
class NewMonitor:
    """An empty `kind` is the usual one for the pool: UDP-CONNECT for UDP, HTTP or HTTPS if there is a path, else TCP."""

    kind: str = ""
    settings: MonitorSettings = MonitorSettings()

    def with_http_1_1(self) -> NewMonitor:
        """The monitor for the command line and the console. Envoy and others refuse HTTP/1.0, which is Octavia's default."""
        is_http = self.kind.startswith("HTTP") or (not self.kind and self.settings.path)
        return replace(self, settings=replace(self.settings, http_version="1.1")) if is_http else self


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberSettings(Settings):
    """An empty `monitor_address` and a `monitor_port` of 0 are the member's own."""

    weight: int | None = None
    backup: bool | None = None
    monitor_address: str | None = None
    monitor_port: int | None = None


@dataclass(frozen=True, slots=True)
class NewMember:
    """An address, or else a server, whose name and present address the member gets.

    A `port` of 0 is the one that the pool's other members have, or else its listener's, which is 80 behind TLS termination.
    """

    address: str = ""
    port: int = 0
    server: str = ""
    subnet_id: str = ""
    settings: MemberSettings = MemberSettings()

    @classmethod
    def parse(cls, text: str, settings: MemberSettings = MemberSettings()) -> NewMember:
        """Parse `web1`, `web1:8080`, `10.0.0.5:8080`, `fd00::5` or `[fd00::5]:8080`. Raises RequestError."""
        text = text.strip()
        host, port = text, ""
        if text.count(":") == 1 or "]:" in text:
            host, _, port = text.rpartition(":")
            if not (port.isascii() and port.isdecimal() and len(port) <= 5 and int(port)):
                raise RequestError(f"{short(text)!r} has no valid port; write a member like web1:8080")
        host = host.removeprefix("[").removesuffix("]")
        if ":" in host or (host.count(".") == 3 and host.replace(".", "").isdecimal()):
            return cls(host, int(port or 0), settings=settings)
        return cls("", int(port or 0), host, settings=settings)


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolSettings(Settings):
    """A new `persistence` also drops the cookie's name, unless one is given."""

    algorithm: str | None = None
    persistence: str | None = None
    cookie: str | None = None


@dataclass(frozen=True, slots=True)
class NewPool:
    """An empty `protocol` is the one that its listener has, or HTTP behind TLS termination."""

    protocol: str = ""
    members: tuple[NewMember, ...] = ()
    monitor: NewMonitor | None = None
    settings: PoolSettings = PoolSettings()


@dataclass(frozen=True, slots=True, kw_only=True)
class ListenerSettings(Settings):
    """An empty `member_pool` is none. A certificate is named by its name, its id, or a URL that ends with its id."""

    member_pool: str | None = None
    allowed_cidrs: tuple[str, ...] | None = None
    connections_max: int | None = None
    headers: tuple[str, ...] | None = None
    written_headers: tuple[tuple[str, str], ...] | None = None
    client_timeout_ms: int | None = None
    connect_timeout_ms: int | None = None
    member_timeout_ms: int | None = None
    inspect_timeout_ms: int | None = None
    certificate: str | None = None
    sni_certificates: tuple[str, ...] | None = None


@dataclass(frozen=True, slots=True)
class NewListener:
    """An empty `protocol` is TERMINATED_HTTPS if there is a certificate, else TCP. `new_pool` becomes its pool."""

    port: int
    protocol: str = ""
    new_pool: NewPool | None = None
    settings: ListenerSettings = ListenerSettings()


@dataclass(frozen=True, slots=True)
class Vip:
    """The place where a load balancer listens: a subnet, a network (IPv4 first), or a port that exists.

    `address` chooses the address there.
    """

    subnet: str = ""
    network: str = ""
    port: str = ""
    address: str = ""

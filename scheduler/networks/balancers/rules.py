"""What a load balancer's configuration must satisfy. Pure.

Invariant: a configuration that passes `check` gives a valid plan, whichever of its parts are enabled.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from ipaddress import IPv6Address, ip_network
from typing import Any, Final, get_args

from ringstead_common.messages import short
from scheduler.drivers import network_plan
from scheduler.errors import RequestError, SchedulerError
from scheduler.networks.addresses import parse_address
from scheduler.networks.balancers import values
from scheduler.networks.balancers.configuration import Configuration
from scheduler.records.network.balancers import BalancerRecord, ListenerRecord, MemberPoolRecord, MonitorRecord
from scheduler.records.network.networks import SubnetRecord

LISTENERS_MAX: Final = 200
POOLS_MAX: Final = 200
MEMBERS_MAX: Final = 5000
CERTIFICATES_MAX: Final = 100
"""These four are for one load balancer. A certificate counts once for each listener that has it."""
CIDRS_MAX: Final = 500
"""The CIDRs for one listener."""
TAGS_MAX: Final = 100
"""The tags of a load balancer, or of one part. Octavia has no limit, and its tests send this many."""
WRITTEN_HEADERS_MAX: Final = 20
"""Octavia knows eleven."""
PROVIDERS: Final = ("amphora", "octavia")
"""The names that clients have for Octavia's HAProxy driver. cloud-provider-openstack always sends one."""

HTTP_LISTENERS: Final = ("HTTP", "TERMINATED_HTTPS")
HTTP_CHECKS: Final = ("HTTP", "HTTPS")
POOL_PROTOCOLS: Final[Mapping[str, tuple[str, ...]]] = {
    "TCP": ("TCP", "HTTP", "HTTPS", "PROXY", "PROXYV2"),
    "UDP": ("UDP",),
    "HTTP": ("HTTP", "PROXY", "PROXYV2"),
    "HTTPS": ("HTTPS", "TCP", "PROXY", "PROXYV2"),
    "TERMINATED_HTTPS": ("HTTP", "PROXY", "PROXYV2"),
}
"""By the listener's protocol, as in Octavia. The first is the usual one."""
_UDP_CHECKS: Final = ("UDP-CONNECT", "TCP", "HTTP")
_THIS_NETWORK: Final = ip_network("0.0.0.0/8")


class Duplicate(SchedulerError):
    """The caller's: the load balancer has such a part already. Change that one, or remove it first."""


def check_choice(noun: str, value: str, choices: Any) -> None:
    """Raise RequestError unless the value is one of `choices`, which is a tuple or a Literal."""
    words = get_args(choices) or choices
    if value not in words:
        raise RequestError(f"the {noun} {short(value)!r} is not supported; choose {', '.join(filter(None, words))}")


def check_counts(listener_count: int, pool_count: int, member_count: int, certificate_count: int = 0) -> None:
    """Raise RequestError if a load balancer would have too many parts."""
    for noun, count, limit in (
        ("listeners", listener_count, LISTENERS_MAX),
        ("pools", pool_count, POOLS_MAX),
        ("members", member_count, MEMBERS_MAX),
        ("certificates", certificate_count, CERTIFICATES_MAX),
    ):
        if count > limit:
            raise RequestError(f"a load balancer has at most {limit} {noun}")


def check(configuration: Configuration) -> None:
    """Check a load balancer's whole configuration. Raises RequestError, Duplicate."""
    certificate_count = sum(len(each.certificates) for each in configuration.listeners)
    check_counts(len(configuration.listeners), len(configuration.pools), len(configuration.members), certificate_count)
    try:
        for listener in configuration.listeners:
            _check_listener(configuration, listener)
            values.listener_of(listener)
        for pool in configuration.pools:
            _check_pool(configuration, pool)
            values.pool_of(configuration, pool)
    except ValueError as error:
        raise RequestError(str(error)) from None
    _check_unique(configuration)


def _check_unique(configuration: Configuration) -> None:
    ports = Counter(("UDP" if each.protocol == "UDP" else "TCP", each.port) for each in configuration.listeners)
    for (transport, port), count in ports.items():
        if count > 1:
            raise Duplicate(f"the load balancer listens on {transport} port {port} already")
    for (_, address, port), count in Counter((m.pool_id, m.address, m.port) for m in configuration.members).items():
        if count > 1:
            raise Duplicate(f"the pool has a member at {address}, port {port}, already")
    if len({each.pool_id for each in configuration.monitors}) < len(configuration.monitors):
        raise Duplicate("the pool has a health monitor already; change or remove that one")


def _check_listener(configuration: Configuration, listener: ListenerRecord) -> None:
    protocol, version = listener.protocol, network_plan.version_of(configuration.record.address)
    check_choice("listener protocol", protocol, network_plan.ListenerProtocol)
    for header in listener.headers:
        check_choice("header", header, network_plan.ForwardedHeader)
    if len(listener.written_headers) > WRITTEN_HEADERS_MAX:
        raise RequestError(f"a listener names at most {WRITTEN_HEADERS_MAX} headers")
    if listener.headers and protocol not in HTTP_LISTENERS:
        raise RequestError("only HTTP and TERMINATED_HTTPS listeners can insert headers")
    if bool(listener.certificates) != (protocol == "TERMINATED_HTTPS"):
        raise RequestError("a TERMINATED_HTTPS listener needs a certificate, and no other listener takes one")
    if listener.connections_max < -1:
        raise RequestError("a connection limit is a positive number, or -1 for none")
    if len(listener.allowed_cidrs) > CIDRS_MAX:
        raise RequestError(f"a listener has at most {CIDRS_MAX} allowed CIDRs")
    for cidr in listener.allowed_cidrs:
        if network_plan.version_of(cidr) != version:
            raise RequestError(f"the load balancer has an IPv{version} address, so nothing can come from {cidr}")
    if pool := configuration.pool_of(listener):
        check_choice(f"{protocol} listener's pool protocol", pool.protocol, POOL_PROTOCOLS[protocol])


def _check_pool(configuration: Configuration, pool: MemberPoolRecord) -> None:
    check_choice("pool protocol", pool.protocol, network_plan.PoolProtocol)
    check_choice("algorithm", pool.algorithm, network_plan.Algorithm)
    check_choice("session persistence", pool.persistence, network_plan.Persistence)
    if (pool.protocol, pool.algorithm) == ("UDP", "LEAST_CONNECTIONS"):
        raise RequestError(
            "LEAST_CONNECTIONS is not supported for UDP pools; use ROUND_ROBIN, SOURCE_IP or SOURCE_IP_PORT"
        )
    if bool(pool.cookie) != (pool.persistence == "APP_COOKIE"):
        raise RequestError("the session persistence APP_COOKIE needs a cookie name, and no other takes one")
    sees_http = all(each.protocol in HTTP_LISTENERS for each in configuration.listeners_of(pool.id))
    if pool.persistence.endswith("COOKIE") and not (sees_http and pool.protocol in POOL_PROTOCOLS["HTTP"]):
        raise RequestError("cookies need an HTTP or TERMINATED_HTTPS listener; use the persistence SOURCE_IP")
    for member in configuration.members_of(pool.id):
        network_plan.check_range("port", 1, 65535, member.port)
    if monitor := configuration.monitor_of(pool.id):
        _check_monitor(pool, monitor)


def _check_monitor(pool: MemberPoolRecord, monitor: MonitorRecord) -> None:
    check_choice("health check", monitor.kind, network_plan.CheckKind)
    if pool.protocol == "UDP":
        check_choice("UDP pool's health check", monitor.kind, _UDP_CHECKS)
    elif monitor.kind == "UDP-CONNECT":
        raise RequestError("the health check UDP-CONNECT is for UDP pools")
    check_choice("HTTP method", monitor.method, network_plan.HttpMethod)
    check_choice("HTTP version", monitor.http_version, ("", "1.0", "1.1"))
    if monitor.domain and monitor.http_version == "1.0":
        raise RequestError("a health check with a domain name needs HTTP version 1.1")
    first, _, last = monitor.codes.replace(" ", "").partition("-")
    if not monitor.path or not monitor.codes.strip() or len(monitor.codes) > 255 or (last and first > last):
        raise RequestError("a health check needs a path such as /health, and status codes such as 200,204 or 200-299")
    request = (monitor.method, monitor.path, monitor.codes, monitor.http_version, monitor.domain)
    if monitor.kind not in HTTP_CHECKS and request != ("GET", "/", "200", "", ""):
        raise RequestError(f"a {monitor.kind} health check sends no HTTP request; use the check HTTP or HTTPS")


def member_address(text: str, balancer: BalancerRecord, subnet: SubnetRecord, reserved: Collection[str]) -> str:
    """The address in its canonical text, if the load balancer may and can connect to it. RequestError."""
    address, block = parse_address(text), ip_network(subnet.cidr)
    if (
        address.is_loopback
        or address.is_link_local
        or address.is_multicast
        or address.is_reserved
        or address in _THIS_NETWORK
        or (isinstance(address, IPv6Address) and address.ipv4_mapped)
        or address == block.network_address
        or (address == block.broadcast_address and block.version == 4)
    ):
        raise RequestError(f"{address} can't be a member: it is not the address of a server")
    if str(address) == balancer.address:
        raise RequestError(f"{address} can't be a member: it is the load balancer's own address")
    if str(address) in reserved:
        raise RequestError(f"{address} can't be a member: the cloud serves DHCP, DNS or metadata there")
    if address.version != block.version:
        raise RequestError(f"the load balancer has an IPv{block.version} address, so it can't reach {address}")
    if address not in block and not any(address in ip_network(each.destination) for each in values.routes_of(subnet)):
        raise RequestError(f"the load balancer can't reach {address}: its subnet {subnet.name} has no gateway")
    return str(address)

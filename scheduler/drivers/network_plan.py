"""The networking that hosts should have: networks, ports, security groups, routers and load balancers. Plain values.

Problem: hosts must go on without the controller, take over each other's routers, and receive servers that migrate.

Idea: every host gets the whole plan and stores it. It sets up only the networks that it has ports on. The plan has parts,
and a change carries only those that differ, so its cost does not grow with the cloud.

Invariant: each value is checked when it is made. Its text is safe in a command, a file name and the configuration of
nftables, dnsmasq and HAProxy. The exceptions are `Metadata.documents` and `Listener.certificates`, which are only served or
written to files of their own. Hosts store these values, so a new field needs a default.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, fields
from functools import lru_cache
from ipaddress import IPv6Address, ip_address, ip_interface
from typing import Any, Final, Literal, TypeAlias

from ringstead_common.messages import short
from scheduler.drivers.differences import differing

ANY: Final = -1
"""Any protocol, ICMP type or ICMP code."""
VNI_MAX: Final = (1 << 24) - 1
DEVICE_NAME_MAX: Final = 15
DHCP6_PREFIX_MIN: Final = 64
"""dnsmasq serves no larger IPv6 subnet."""
RELAY_PORT: Final = 8443
"""Where the guests of databases reach the object store, at a service address."""
SERVICE_MAC: Final = "02:52:53:00:00:01"
"""A network's bridge has it on every host, so a guest's ARP entry for the service address survives a migration."""


def text_check(noun: str, pattern: str) -> Callable[..., None]:
    """A function that raises ValueError unless each of its arguments is empty or matches."""
    matches = re.compile(pattern, re.ASCII).fullmatch

    def check(*texts: str) -> None:
        for text in texts:
            if text and not matches(text):
                raise ValueError(f"{short(text)!r} is not {noun}")

    return check


check_ids: Final = text_check("an id", r"[A-Za-z0-9][A-Za-z0-9-]{0,63}")
check_macs: Final = text_check("a MAC address", r"[0-9a-f]{2}(:[0-9a-f]{2}){5}")
check_devices: Final = text_check("the name of a network device", r"\w[\w.-]{0,14}")
check_dns_names: Final = text_check("a DNS name", r"(?=.{1,253}$)[a-z0-9][a-z0-9-]{0,62}(\.[a-z0-9][a-z0-9-]{0,62})*")
_check_address_text: Final = text_check("an IP address", r"[0-9a-f.:]+")
_check_cidr_text: Final = text_check("a CIDR", r"[0-9a-f.:]+/\d{1,3}")
_parse: Final = lru_cache(maxsize=1 << 16)(lambda text: text and ip_interface(text).version)


def check_addresses(*texts: str) -> None:
    """Each is empty or an IP address. Raises ValueError."""
    for text in texts:
        _check_address_text(text)
        _parse(text)


def check_cidrs(*texts: str) -> None:
    """Each is empty or an IP address with a prefix length. Raises ValueError."""
    for text in texts:
        _check_cidr_text(text)
        _parse(text)


def check_range(noun: str, first: int, last: int, *numbers: int) -> None:
    """Raise ValueError unless each number is between `first` and `last`, inclusive."""
    for number in numbers:
        if not first <= number <= last:
            raise ValueError(f"{noun} {number} is outside {first}..{last}")


def version_of(address: str) -> int:
    """Return the IP version of an address or a CIDR: 4 or 6."""
    return 6 if ":" in address else 4


def link_local(mac: str) -> str:
    """The modified EUI-64 link-local address of a NIC. Neighbour discovery needs it."""
    return autoconfigured("fe80::/64", mac)


def autoconfigured(cidr: str, mac: str) -> str:
    """The modified EUI-64 address of a NIC in a /64."""
    prefix, octets = IPv6Address(cidr.partition("/")[0]).packed[:8], bytes.fromhex(mac.replace(":", ""))
    return str(IPv6Address(prefix + bytes([octets[0] ^ 2]) + octets[1:3] + b"\xff\xfe" + octets[3:]))


@dataclass(frozen=True, slots=True)
class Peer:
    """A host. `id` is its uuid, and `address` its end of the tunnels."""

    id: str
    address: str
    draining: bool = False
    """It is disabled, and runs a router or load balancer only if no other host can."""
    fenced: bool = False
    """It is known to be off, so leases don't need its vote."""
    fenced_boot: str = ""
    """The boot in which it was last fenced. When this changes, the host knows that the others have gone on without it."""
    ring_address: str = ""
    """The IP address of its disk service, which guests must not reach. Empty if it has none."""
    ring_port: int = 0
    stale_macs: tuple[str, ...] = ()
    """Of guests that it may still run, although their servers were restarted elsewhere or deleted. While it has any, the
    other hosts refuse their tunnelled frames, and it gets no lease."""

    def __post_init__(self) -> None:
        check_ids(self.id)
        check_addresses(self.address, self.ring_address)
        check_macs(*self.stale_macs)
        check_range("port", 0, 65535, self.ring_port)


@dataclass(frozen=True, slots=True, order=True)
class PortRange:
    """TCP or UDP ports, including `last`."""

    protocol: Literal["tcp", "udp"]
    first: int
    last: int

    def __post_init__(self) -> None:
        check_range("port", 1, self.last, self.first)
        check_range("port", 1, 65535, self.last)

    @property
    def numbers(self) -> str:
        """Such as `53` or `9000-9100`."""
        return str(self.first) if self.first == self.last else f"{self.first}-{self.last}"

    def __str__(self) -> str:
        return f"{self.numbers}/{self.protocol}"


@dataclass(frozen=True, slots=True)
class NodeFilter:
    """Shields the nodes from routers and load balancers.

    On these networks, routers and load balancers reach the nodes' addresses only by ping and at `open_ports`.
    """

    network_ids: tuple[str, ...]
    addresses: tuple[str, ...]
    open_ports: tuple[PortRange, ...]

    def __post_init__(self) -> None:
        check_addresses(*self.addresses)

    def blocks(self, network_id: str, address: str, protocol: str, port: int) -> bool:
        """Whether a new connection is dropped. The protocol `icmp` means a ping."""
        is_open = any(each.protocol == protocol and each.first <= port <= each.last for each in self.open_ports)
        return network_id in self.network_ids and address in self.addresses and protocol != "icmp" and not is_open


@dataclass(frozen=True, slots=True)
class StoreRelay:
    """The ports that reach the object store at RELAY_PORT, and the address and port of each node's proxies."""

    port_ids: tuple[str, ...] = ()
    proxies: tuple[tuple[str, int], ...] = ()

    def __post_init__(self) -> None:
        check_ids(*self.port_ids)
        for address, port in self.proxies:
            check_addresses(address)
            check_range("port", 1, 65535, port)


@dataclass(frozen=True, slots=True)
class Cluster:
    hosts: tuple[Peer, ...] = ()
    vxlan_port: int = 4789
    lease_port: int = 4788
    metadata_address: str = ""
    """Empty: there is no metadata service."""
    dns_forwarders: tuple[str, ...] = ()
    """Empty: each host's own name servers."""
    node_filter: NodeFilter | None = None
    store_relay: StoreRelay | None = None

    def __post_init__(self) -> None:
        check_range("port", 1, 65535, self.vxlan_port, self.lease_port)
        check_addresses(self.metadata_address, *self.dns_forwarders)


@dataclass(frozen=True, slots=True)
class Route:
    destination: str
    next_hop: str

    def __post_init__(self) -> None:
        check_cidrs(self.destination)
        check_addresses(self.next_hop)


@dataclass(frozen=True, slots=True)
class Subnet:
    """Each host serves DHCP, DNS and metadata to its own ports from `service_address`, if there is one."""

    cidr: str
    gateway: str = ""
    service_address: str = ""
    dns: tuple[str, ...] = ()
    routes: tuple[Route, ...] = ()
    slaac: bool = False
    """Guests make their IPv6 addresses from their MACs, and DHCPv6 gives none."""

    def __post_init__(self) -> None:
        check_cidrs(self.cidr)
        check_addresses(self.gateway, self.service_address, *self.dns)


@dataclass(frozen=True, slots=True)
class Bandwidth:
    """A limit in one direction; 0 is none. A kilobit is 1,000 bits."""

    rate_kbps: int = 0
    burst_kbit: int = 0

    def __post_init__(self) -> None:
        check_range("bandwidth", 0, 1 << 31, self.rate_kbps, self.burst_kbit)


@dataclass(frozen=True, slots=True)
class AddressPair:
    """Further addresses that a port may send from, with that MAC."""

    mac: str
    cidr: str

    def __post_init__(self) -> None:
        check_macs(self.mac)
        check_cidrs(self.cidr)


@dataclass(frozen=True, slots=True)
class Port:
    """A place on a network. Its MAC is unique in the cluster."""

    id: str
    mac: str
    owner_id: str = ""
    """Its server, router or load balancer."""
    addresses: tuple[str, ...] = ()
    anti_spoofing: bool = True
    filtered: bool = True
    """Whether it sends and receives only what its groups allow."""
    group_ids: tuple[str, ...] = ()
    pairs: tuple[AddressPair, ...] = ()
    hostname: str = ""
    egress: Bandwidth = Bandwidth()
    """The limit for what it sends."""
    ingress: Bandwidth = Bandwidth()
    up: bool = True
    """Without it, the port sends and receives nothing."""

    def __post_init__(self) -> None:
        check_ids(self.id, self.owner_id, *self.group_ids)
        check_macs(self.mac)
        check_addresses(*self.addresses)
        check_dns_names(self.hostname)


@dataclass(frozen=True, slots=True)
class Network:
    """An overlay with a `vni`; or a provider network, on the hosts' bridge `device` or on a `vlan` of that device."""

    id: str
    mtu: int
    vni: int = 0
    device: str = ""
    vlan: int = 0
    domain: str = ""
    """The domain of its ports' host names."""
    subnets: tuple[Subnet, ...] = ()
    ports: tuple[Port, ...] = ()

    def __post_init__(self) -> None:
        check_ids(self.id)
        check_range("MTU", 68, 65535, self.mtu)
        check_range("VNI", 0, VNI_MAX, self.vni)
        check_range("VLAN", 0, 4094, self.vlan)
        check_devices(self.device)
        check_dns_names(self.domain)
        if bool(self.vni) == bool(self.device):
            raise ValueError(f"network {self.id} needs either a VNI or a device")


@dataclass(frozen=True, slots=True)
class Rule:
    """Connections that a group allows. Ports are those that a connection is opened to, and 0 is any.

    Without a CIDR or a group, the remote end is anywhere. With `same_network`, only the remote group's ports on the filtered
    port's own network count.
    """

    id: str
    direction: Literal["ingress", "egress"]
    ip_version: Literal[4, 6] = 4
    protocol: int = ANY
    port_min: int = 0
    port_max: int = 0
    icmp_type: int = ANY
    icmp_code: int = ANY
    remote_cidr: str = ""
    remote_group_id: str = ""
    same_network: bool = False

    def __post_init__(self) -> None:
        check_ids(self.id, self.remote_group_id)
        check_range("number", ANY, 255, self.protocol, self.icmp_type, self.icmp_code)
        check_range("port", 0, self.port_max, self.port_min)
        check_range("port", 0, 65535, self.port_max)
        check_cidrs(self.remote_cidr)
        if self.remote_cidr and version_of(self.remote_cidr) != self.ip_version:
            raise ValueError(f"{self.remote_cidr} is not an IPv{self.ip_version} CIDR")


@dataclass(frozen=True, slots=True)
class Group:
    """A security group. Its members are the ports that name it."""

    id: str
    rules: tuple[Rule, ...] = ()

    def __post_init__(self) -> None:
        check_ids(self.id)


@dataclass(frozen=True, slots=True)
class Interface:
    """How a router or load balancer uses one of its ports. `addresses` have their prefix length."""

    network_id: str
    mac: str
    addresses: tuple[str, ...]
    advertised: tuple[Subnet, ...] = ()
    """The IPv6 subnets to whose guests a router advertises itself as their default router."""

    def __post_init__(self) -> None:
        check_ids(self.network_id)
        check_macs(self.mac)
        check_cidrs(*self.addresses)


@dataclass(frozen=True, slots=True)
class Translation:
    """A floating address. Without a protocol, all of it maps to the fixed address, in both directions."""

    floating: str
    fixed: str
    protocol: Literal["", "tcp", "udp"] = ""
    floating_port: int = 0
    fixed_port: int = 0
    port_count: int = 1
    """The size of the range that starts at `floating_port`."""
    to_one_port: bool = False
    """The whole range leads to `fixed_port`, and not to the range that starts there."""

    def __post_init__(self) -> None:
        check_addresses(self.floating, self.fixed)
        check_range("count", 1, 65535, self.port_count)
        check_range("port", 0, 65536 - self.port_count, self.floating_port)
        check_range("port", 0, 65535 if self.to_one_port else 65536 - self.port_count, self.fixed_port)

    def ports(self) -> list[tuple[int, int]]:
        """Each forwarded port of the floating address, with the port that it leads to."""
        offsets = range(self.port_count if self.protocol else 0)
        return [(self.floating_port + each, self.fixed_port + (0 if self.to_one_port else each)) for each in offsets]


@dataclass(frozen=True, slots=True)
class Router:
    """A virtual router, which runs on the one host that holds its lease. `routes` include the default routes."""

    id: str
    outside: Interface | None = None
    inside: tuple[Interface, ...] = ()
    routes: tuple[Route, ...] = ()
    snat: bool = True
    translations: tuple[Translation, ...] = ()

    def __post_init__(self) -> None:
        check_ids(self.id)

    @property
    def interfaces(self) -> tuple[Interface, ...]:
        """All the router's interfaces. The outside one comes first."""
        return self.inside if self.outside is None else (self.outside, *self.inside)


def outer_hops(interfaces: Sequence[Interface], routes: Iterable[Route]) -> list[str]:
    """The next hops that are in none of the interfaces' subnets. They are on the link of the first interface."""
    subnets = [ip_interface(each).network for interface in interfaces for each in interface.addresses]
    hops = dict.fromkeys(route.next_hop for route in routes) if interfaces else ()
    return [hop for hop in hops if not any(ip_address(hop) in subnet for subnet in subnets)]


@dataclass(frozen=True, slots=True)
class Member:
    """A server behind a load balancer. With weight 0 it gets no new connections."""

    id: str
    address: str
    port: int
    weight: int = 1
    backup: bool = False
    monitor_address: str = ""
    monitor_port: int = 0

    def __post_init__(self) -> None:
        check_ids(self.id)
        check_addresses(self.address, self.monitor_address)
        check_range("port", 0, 65535, self.port, self.monitor_port)
        check_range("weight", 0, 256, self.weight)


check_url_paths: Final = text_check("a URL path", r"/[\w.~!&()*+,;=:@%/?-]{0,2047}")
check_status_codes: Final = text_check("a list or range of status codes", r"\d{3}(-\d{3}|(,\d{3}){0,19})")
check_cookie_names: Final = text_check("a cookie name", r"\w[\w.-]{0,254}")
HttpMethod: TypeAlias = Literal["GET", "HEAD", "OPTIONS", "POST", "PUT", "PATCH", "DELETE", "TRACE", "CONNECT"]
ForwardedHeader: TypeAlias = Literal["X-Forwarded-For", "X-Forwarded-Port", "X-Forwarded-Proto"]
CheckKind: TypeAlias = Literal["TCP", "HTTP", "HTTPS", "TLS-HELLO", "PING", "UDP-CONNECT"]
PoolProtocol: TypeAlias = Literal["TCP", "UDP", "HTTP", "HTTPS", "PROXY", "PROXYV2"]
Algorithm: TypeAlias = Literal["ROUND_ROBIN", "LEAST_CONNECTIONS", "SOURCE_IP", "SOURCE_IP_PORT"]
Persistence: TypeAlias = Literal["", "SOURCE_IP", "HTTP_COOKIE", "APP_COOKIE"]
ListenerProtocol: TypeAlias = Literal["TCP", "UDP", "HTTP", "HTTPS", "TERMINATED_HTTPS"]


@dataclass(frozen=True, slots=True)
class HealthCheck:
    """A member is up after `rise` good checks in a row, and down after `fall` bad ones."""

    kind: CheckKind
    delay_s: int = 5
    timeout_s: int = 5
    rise: int = 1
    fall: int = 3
    method: HttpMethod = "GET"
    path: str = "/"
    codes: str = "200"
    host: str = ""
    """With a host name the request is HTTP/1.1."""

    def __post_init__(self) -> None:
        check_range("time", 1, 86400, self.delay_s, self.timeout_s)
        check_range("count", 1, 10, self.rise, self.fall)
        check_url_paths(self.path)
        check_status_codes(self.codes)
        check_dns_names(self.host)


@dataclass(frozen=True, slots=True)
class Pool:
    """Members, and how one of them is chosen."""

    id: str
    protocol: PoolProtocol
    algorithm: Algorithm = "ROUND_ROBIN"
    members: tuple[Member, ...] = ()
    check: HealthCheck | None = None
    persistence: Persistence = ""
    cookie: str = ""

    def __post_init__(self) -> None:
        check_ids(self.id)
        check_cookie_names(self.cookie)


@dataclass(frozen=True, slots=True)
class Listener:
    """A port of a load balancer. `certificates` are PEM texts with chain and key; the first is the default."""

    id: str
    protocol: ListenerProtocol
    port: int
    pool_id: str = ""
    allowed_cidrs: tuple[str, ...] = ()
    """Empty: anywhere."""
    connections_max: int = 0
    headers: tuple[ForwardedHeader, ...] = ()
    client_timeout_ms: int = 50_000
    connect_timeout_ms: int = 5_000
    member_timeout_ms: int = 50_000
    certificates: tuple[str, ...] = field(default=(), repr=False)

    def __post_init__(self) -> None:
        check_ids(self.id, self.pool_id)
        check_range("port", 1, 65535, self.port)
        check_cidrs(*self.allowed_cidrs)
        timeouts = (self.client_timeout_ms, self.connect_timeout_ms, self.member_timeout_ms)
        check_range("number", 0, (1 << 31) - 1, self.connections_max, *timeouts)


@dataclass(frozen=True, slots=True)
class Balancer:
    """A load balancer, which runs on the one host that holds its lease.

    It listens at its interface's address, and reaches members from it.
    """

    id: str
    interface: Interface
    routes: tuple[Route, ...] = ()
    listeners: tuple[Listener, ...] = ()
    pools: tuple[Pool, ...] = ()

    def __post_init__(self) -> None:
        check_ids(self.id)

    @property
    def interfaces(self) -> tuple[Interface, ...]:
        return (self.interface,)


@dataclass(frozen=True, slots=True)
class Metadata:
    """What the metadata service tells the server `id`, by path."""

    id: str
    documents: Mapping[str, bytes] = field(default_factory=dict, repr=False)

    def __post_init__(self) -> None:
        check_ids(self.id)


@dataclass(frozen=True)
class NetworkPlan:
    """The networking that the hosts should have. Its parts are keyed by their ids. Nobody modifies them."""

    cluster: Cluster = Cluster()
    networks: Mapping[str, Network] = field(default_factory=dict)
    groups: Mapping[str, Group] = field(default_factory=dict)
    routers: Mapping[str, Router] = field(default_factory=dict)
    balancers: Mapping[str, Balancer] = field(default_factory=dict)
    metadata: Mapping[str, Metadata] = field(default_factory=dict)

    def parts(self, kind: str) -> Mapping[str, Any]:
        """The plan's parts of one of the KINDS."""
        found: Mapping[str, Any] = getattr(self, kind)
        return found


KINDS: Final = tuple(each.name for each in fields(NetworkPlan) if each.name != "cluster")


@dataclass(frozen=True)
class Change:
    """The difference between two plans: the new and changed parts, and the kinds and ids of those that are gone."""

    changed: NetworkPlan
    removed: tuple[tuple[str, str], ...] = ()

    def __post_init__(self) -> None:
        """Check that each part is under its id. Parts reach a host only in a change, so once is enough."""
        if any(key != part.id for kind in KINDS for key, part in self.changed.parts(kind).items()):
            raise ValueError("a part of the plan is not under its id")

    def applied_to(self, plan: NetworkPlan) -> NetworkPlan:
        """Return the plan with this change applied. A kind without changes stays the same object."""
        kinds = {kind: plan.parts(kind) for kind in KINDS}
        for kind in KINDS:
            gone = {key for each, key in self.removed if each == kind}
            if gone or self.changed.parts(kind):
                kinds[kind] = merged = dict(kinds[kind])
                merged.update(self.changed.parts(kind))
                for key in gone:
                    merged.pop(key, None)
        return NetworkPlan(self.changed.cluster, **kinds)


def difference(old: NetworkPlan, new: NetworkPlan) -> Change:
    changed: dict[str, Any] = {}
    removed: list[tuple[str, str]] = []
    for kind in KINDS:
        if (before := old.parts(kind)) is not (after := new.parts(kind)):
            gone, come = differing(list(before.values()), list(after.values()))
            changed[kind] = {part.id: part for part in come if part != before.get(part.id)}
            removed += [(kind, part.id) for part in gone if part.id not in after]
    return Change(NetworkPlan(new.cluster, **changed), tuple(removed))


def group_members(networks: Iterable[Network]) -> dict[str, list[tuple[str, str]]]:
    """Return each security group's members by its id, as pairs of a network id and an address or CIDR.

    Allowed address pairs count as members.
    """
    found: dict[str, list[tuple[str, str]]] = {}
    for network in networks:
        for port in network.ports:
            for group_id in port.group_ids:
                addresses = (*port.addresses, *(pair.cidr for pair in port.pairs))
                found.setdefault(group_id, []).extend((network.id, each) for each in addresses)
    return found


def provider_device(network_id: str) -> str:
    """The host's end of a provider network's uplink."""
    return "rsu" + hashlib.sha256(network_id.encode()).hexdigest()[:12]

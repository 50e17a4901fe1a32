"""The records of networking; `scheduler.records.store` reads and writes them.

An address in use is a row whose key is network and address, so the database itself refuses a duplicate. Free addresses have
no rows: an IPv6 subnet would not fit.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum

from old_imports import renamed_in
from scheduler.records.mapping.stamps import Stamped


class Protection(Enum):
    """What hosts enforce on a network. It is one or the other, since a traffic rule overrides a NIC's address lock."""

    ANTI_SPOOFING = "anti-spoofing"
    SECURITY_GROUPS = "security-groups"
    NONE = "none"


class NetworkState(Enum):
    """The stage of a network's life. Only an active network takes new NICs."""

    CREATING = "creating"
    ACTIVE = "active"
    DELETING = "deleting"


class Direction(Enum):
    """Who opens the connection: the remote end (ingress), or the server (egress)."""

    INGRESS = "ingress"
    EGRESS = "egress"


@dataclass(frozen=True, slots=True)
class NetworkRecord(Stamped):
    """One layer 2 network in all pools.

    pool_network   its name in the pools; `PoolRecord.networks` has the exceptions. Empty for an overlay
    shared         other projects may put servers on it
    external       routers and floating addresses of any project may use it
    vlan, device   the tag and the hosts' interface, if Ringstead created it in the pools; else 0 and empty
    vni            the VXLAN network identifier of an overlay; else 0
    mtu            0 where Ringstead does not set it
    up             without it, none of its ports carries a packet
    """

    id: str
    name: str
    project: str
    state: NetworkState
    pool_network: str
    protection: Protection
    shared: bool = False
    external: bool = False
    vlan: int = 0
    device: str = ""
    display_name: str | None = None
    description: str = ""
    tags: tuple[str, ...] = ()
    vni: int = 0
    mtu: int = 0
    qos_policy_id: str = ""
    up: bool = True

    @property
    def kind(self) -> str:
        """`overlay`, `vlan`, or `flat` for a network that the pools had already."""
        return "overlay" if self.vni else "vlan" if self.vlan else "flat"


@dataclass(frozen=True, slots=True)
class SubnetRecord(Stamped):
    """A block of addresses on a network. Those of its `ranges` are allocated automatically."""

    id: str
    name: str
    project: str
    network_id: str
    cidr: str
    gateway: str
    range_start: str
    range_end: str
    dns: tuple[str, ...] = ()
    dhcp_asked: bool = False
    """Hosts serve DHCP only if the subnet also has a service address; see `scheduler.networks.operations.dhcp`."""
    display_name: str | None = None
    description: str = ""
    tags: tuple[str, ...] = ()
    routes: tuple[tuple[str, str], ...] = ()
    """Destination and next hop of each route that its guests get."""
    ipv6_address_mode: str = ""
    ipv6_ra_mode: str = ""
    more_ranges: tuple[tuple[str, str], ...] = ()
    subnet_pool_id: str = ""
    exact_ranges: bool = False
    """A client has sent the ranges as Neutron's allocation pools, and gets them back unchanged."""

    @property
    def ranges(self) -> tuple[tuple[str, str], ...]:
        """The first and last address of each allocation range. Earlier releases use only the first range."""
        return ((self.range_start, self.range_end), *self.more_ranges)

    @property
    def is_autoconfigured(self) -> bool:
        """Whether guests make their IPv6 addresses from their MACs (SLAAC)."""
        return (self.ipv6_address_mode or self.ipv6_ra_mode) in ("slaac", "dhcpv6-stateless")


@dataclass(frozen=True, slots=True)
class SubnetPoolRecord(Stamped):
    """Blocks of one IP version, from which subnets get CIDRs that do not overlap. Names may repeat.

    default_quota   what one project may take: IPv4 addresses, or IPv6 blocks of /64. None is no limit
    """

    id: str
    name: str
    project: str
    prefixes: tuple[str, ...]
    min_prefixlen: int
    default_prefixlen: int
    max_prefixlen: int
    shared: bool = False
    is_default: bool = False
    default_quota: int | None = None
    description: str = ""
    tags: tuple[str, ...] = ()

    @property
    def ip_version(self) -> int:
        """The IP version: 4 or 6."""
        return 6 if ":" in self.prefixes[0] else 4


@dataclass(frozen=True, slots=True)
class PortRecord(Stamped):
    """A server's place on a network: one NIC. `position` orders the NICs of a server.

    A `standalone` port was created by itself and outlives its servers; between them, `server_id` is empty.
    """

    id: str
    project: str
    network_id: str
    server_id: str
    position: int
    mac: str
    group_ids: tuple[str, ...] = ()
    standalone: bool = False
    name: str = ""
    description: str = ""
    tags: tuple[str, ...] = ()
    port_security: bool = True
    """Without it, the port has none of its network's protection."""
    address_pairs: tuple[tuple[str, str], ...] = ()
    """MAC, and address or CIDR, of the further addresses that it may send from."""
    qos_policy_id: str = ""
    up: bool = True
    """Without it, the port carries no packet."""
    device_id: str = ""
    device_owner: str = ""
    """What a client says uses the port, while nothing of Ringstead's does. No server takes a port with a `device_id`."""
    member_mac: bool = False
    """A member has chosen its MAC, which may thus be that of a machine on another network."""


@dataclass(frozen=True, slots=True)
class AddressRecord:
    """An address in use. `id` is `NETWORK_ID/ADDRESS`; the owner is a port, a floating address or the subnet itself."""

    id: str
    subnet_id: str
    address: str
    owner_id: str


@dataclass(frozen=True, slots=True)
class SecurityGroupRecord(Stamped):
    id: str
    name: str
    project: str
    description: str = ""
    tags: tuple[str, ...] = ()
    display_name: str | None = None
    network_id: str = ""
    """The VPC that an EC2 client made it for. It works on all networks, and outlives this one."""


@dataclass(frozen=True, slots=True)
class RuleRecord(Stamped):
    """Traffic that a group allows. Port 0 is any; the remote end is a CIDR or a group, never both.

    `protocol` is a name or number as `scheduler.networks.rules` normalizes it.
    """

    id: str
    group_id: str
    direction: Direction
    protocol: str
    port_min: int
    port_max: int
    remote_cidr: str
    remote_group_id: str = ""
    description: str = ""
    ip_version: int = 4
    icmp_type: int = -1
    icmp_code: int = -1
    """-1 is any."""
    any_network: bool = False
    """Whether the remote group's ports on other networks count. They do not in the rules of release 0.2."""
    given_protocol: str | None = None
    given_cidr: str | None = None
    """As the request had them, for clients that compare what they read with what they sent. None in release 0.2."""
    from_port_zero: bool = False
    """The request's range began at port 0, which no connection has; `port_min` is 1."""
    tags: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class RouterRecord(Stamped):
    """A router. `id` is also its server's; `network_id` is the external network, if it has one."""

    id: str
    name: str
    project: str
    network_id: str
    display_name: str | None = None
    description: str = ""
    tags: tuple[str, ...] = ()
    on_hosts: bool = False
    """It has no server: libvirt hosts run it in a network namespace. Its ports have its id as their `server_id`."""
    snat: bool = True
    routes: tuple[tuple[str, str], ...] = ()
    """Destination and next hop of each static route."""
    up: bool = True
    """Without it, the router forwards and answers nothing."""


@dataclass(frozen=True, slots=True)
class FloatingIpRecord(Stamped):
    """An external address, which is its `name`. While it is attached, a router translates it to a port's address.

    With port forwardings it has a router but no port.
    """

    id: str
    name: str
    project: str
    network_id: str
    port_id: str = ""
    router_id: str = ""
    description: str = ""
    tags: tuple[str, ...] = ()
    fixed_address: str = ""
    """Which of the port's IPv4 addresses it leads to; empty is the first."""


@dataclass(frozen=True, slots=True)
class PortForwardingRecord:
    """TCP or UDP ports of a floating address that lead to the IPv4 address of the port `port_id`.

    The internal range is as long as the external one, or a single port.
    """

    id: str
    project: str
    floating_id: str
    port_id: str
    protocol: str
    external_min: int
    external_max: int
    internal_min: int
    internal_max: int
    description: str = ""
    fixed_address: str = ""
    """As a floating address has it."""


@dataclass(frozen=True, slots=True)
class NetworkQuotaRecord:
    """The limits of the project `id`, by the names of the counted quotas, also those that are not about networks."""

    id: str
    limits: Mapping[str, int]


__getattr__ = renamed_in(__name__)

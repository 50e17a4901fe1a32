"""Answers about networks, routers and load balancers."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from scheduler.answers.servers import ServerDetails
from scheduler.networks import ports
from scheduler.networks.balancers.configuration import Configuration
from scheduler.networks.balancers.status import Operating, Provisioning
from scheduler.networks.nodes import Nodes, PortPolicy
from scheduler.records.network.balancers import BalancerRecord, CertificateRecord
from scheduler.records.network.networks import (
    AddressRecord,
    FloatingIpRecord,
    NetworkRecord,
    PortForwardingRecord,
    PortRecord,
    Protection,
    RouterRecord,
    RuleRecord,
    SecurityGroupRecord,
    SubnetRecord,
)
from scheduler.records.network.qos import BandwidthLimitRecord, QosPolicyRecord


@dataclass(frozen=True, slots=True)
class SubnetDetails:
    """A subnet with its network's name, and how many addresses are in use and can still be allocated.

    Hosts serve DHCP and DNS at its `service_address`, if it has one.
    """

    record: SubnetRecord
    network: str
    used_count: int
    free_count: int
    service_address: str = ""
    external: bool = False


@dataclass(frozen=True, slots=True)
class NetworkUser:
    """A NIC or floating address on a network. `server` and `mac` are empty for a floating address."""

    address: str
    project: str
    server: str = ""
    mac: str = ""


@dataclass(frozen=True, slots=True)
class NetworkDetails:
    """A network. `task_id` works on it. Only `ShowNetwork` fills in `users`, and the `obstacles` that keep hosts from it.

    `problems` are what libvirt hosts have failed to set up; only those who may see hosts get them.
    """

    record: NetworkRecord
    subnets: tuple[SubnetDetails, ...] = ()
    users: tuple[NetworkUser, ...] = ()
    obstacles: tuple[str, ...] = ()
    task_id: int | None = None
    problems: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class NetworkOffer:
    """What a plan must know to foresee refusals. `protection` is that of a project's new network."""

    has_libvirt: bool
    is_libvirt_only: bool
    has_free_vlan: bool
    has_router_image: bool
    protection: Protection
    is_operator: bool


@dataclass(frozen=True, slots=True)
class NicWork:
    server: ServerDetails
    task_id: int
    mac: str


@dataclass(frozen=True, slots=True)
class PortDetails:
    """A port. An IPv4 address comes first; `active` says that its NIC is plugged in; `router` is its owner, if any.

    `owner` is the name of its server, router or load balancer, and `protection` what hosts enforce on the port.
    """

    record: PortRecord
    network: NetworkRecord
    addresses: tuple[AddressRecord, ...]
    active: bool
    router: RouterRecord | None
    owner: str = ""
    protection: Protection = Protection.NONE
    is_vip: bool = False
    """Whether a load balancer listens on it."""
    host: str = ""
    """The name of the host that has its owner. Only operators are told."""
    host_kind: str = ""
    """That host's `Traits.kind`."""


@dataclass(frozen=True, slots=True)
class NodePorts:
    """The policy, and what it protects. `outdated_hosts` run a release that does not enforce it."""

    policy: PortPolicy
    nodes: Nodes
    outdated_hosts: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Gateway:
    """A router's place on an external network. An empty `network` is none."""

    network: str = ""
    address: ports.WantedAddress = field(default_factory=ports.WantedAddress)
    second_address: ports.WantedAddress = field(default_factory=ports.WantedAddress)

    @property
    def addresses(self) -> list[ports.WantedAddress]:
        """The addresses that are asked for. None means one of each IP version that the router can have."""
        return [each for each in (self.address, self.second_address) if self.network and each != ports.WantedAddress()]


@dataclass(frozen=True, slots=True)
class RouterAddress:
    port_id: str
    subnet_id: str
    address: str


@dataclass(frozen=True, slots=True)
class RouterDetails:
    """A router with its external network and first address there, and its inner subnets.

    starting   its server is being built or has not reported its guest tools: it cannot take another NIC yet
    host       the libvirt host that runs it, if the caller may know
    """

    record: RouterRecord
    network: str
    address: str
    subnets: tuple[SubnetRecord, ...]
    problem: str
    external_subnet_id: str = ""
    starting: bool = False
    host: str = ""
    outside: tuple[RouterAddress, ...] = ()
    inside: tuple[RouterAddress, ...] = ()


@dataclass(frozen=True, slots=True)
class RouterWork:
    record: RouterRecord
    task_id: int | None


@dataclass(frozen=True, slots=True)
class ForwardingDetails:
    """A port forwarding, and where it leads. `server` names the port if that has no server."""

    record: PortForwardingRecord
    server: str
    fixed_address: str


@dataclass(frozen=True, slots=True)
class FloatingIpDetails:
    """A floating address. The other names are empty while it is not attached; `problem` is its router's.

    `server_id` is empty if its port has no server. With `forwardings` it has a router, but no server of its own.
    """

    record: FloatingIpRecord
    network: str
    server: str = ""
    fixed_address: str = ""
    router: str = ""
    problem: str = ""
    server_id: str = ""
    forwardings: tuple[ForwardingDetails, ...] = ()


@dataclass(frozen=True, slots=True)
class RuleDetails:
    """A rule with the name of its remote group. It is `stateful` if its group is."""

    record: RuleRecord
    remote_group: str
    stateful: bool = False


@dataclass(frozen=True, slots=True)
class SecurityGroupDetails:
    """A group with its rules and the names of its servers. It is `stateful` if that holds wherever its servers may run."""

    record: SecurityGroupRecord
    rules: tuple[RuleDetails, ...] = ()
    servers: tuple[str, ...] = ()
    stateful: bool = False


@dataclass(frozen=True, slots=True)
class QosPolicyDetails:
    record: QosPolicyRecord
    limits: tuple[BandwidthLimitRecord, ...] = ()


@dataclass(frozen=True, slots=True)
class BalancerDetails:
    """A load balancer, and what its host reports.

    subnet, network   their names
    floating          the floating address that points at it, if any
    host              the name of the host that runs it, for callers who may see hosts
    problem           why it is not ACTIVE
    states            by the id of the load balancer and of each part
    counters          by listener id, then by the names in COUNTERS; they restart when it moves to another host
    reasons           why members are down, by id
    """

    configuration: Configuration
    subnet: str
    network: str
    floating: str
    group_ids: tuple[str, ...]
    host: str
    provisioning: Provisioning
    problem: str
    states: Mapping[str, Operating]
    counters: Mapping[str, Mapping[str, int]]
    reasons: Mapping[str, str] = field(default_factory=dict)

    @property
    def record(self) -> BalancerRecord:
        return self.configuration.record


@dataclass(frozen=True, slots=True)
class CertificateDetails:
    """A certificate, and the names of the load balancers that use it."""

    record: CertificateRecord
    balancers: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class StackSecret:
    """A secret that a stack holds, without its payload. `expires_s` is 0 if it never expires."""

    id: str
    name: str
    created_s: float
    expires_s: float
    labels: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class SecretContainer:
    """A named set of secrets. `secrets` has their ids, by their names in the container."""

    id: str
    name: str
    created_s: float
    secrets: Mapping[str, str]

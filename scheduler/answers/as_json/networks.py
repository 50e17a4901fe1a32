"""The JSON of networks, ports, security groups, QoS policies, routers and floating addresses."""

from __future__ import annotations

from typing import NotRequired, TypedDict


class SubnetJson(TypedDict):
    name: str
    project: str
    network: str
    cidr: str
    gateway: str
    dns: list[str]
    routes: NotRequired[list[list[str]]]
    service_address: NotRequired[str]
    used_count: int
    free_count: int


class OneSubnetJson(TypedDict):
    subnet: SubnetJson


class SubnetListJson(TypedDict):
    subnets: list[SubnetJson]


class AddressUserJson(TypedDict):
    address: str
    server: str
    project: str
    mac: str


class NetworkJson(TypedDict):
    id: str
    name: str
    project: str
    state: str
    kind: NotRequired[str]
    protection: str
    shared: bool
    external: bool
    pool_network: str
    device: str
    vni: NotRequired[int]
    mtu: NotRequired[int]
    subnets: list[SubnetJson]
    users: list[AddressUserJson]
    obstacles: list[str]
    problems: NotRequired[list[str]]


class OneNetworkJson(TypedDict):
    network: NetworkJson


class NetworkListJson(TypedDict):
    networks: list[NetworkJson]


class NetworkWorkJson(TypedDict):
    network: NetworkJson
    task: int | None


class NetworkRecordJson(TypedDict):
    name: str


class PortRecordJson(TypedDict):
    id: str
    name: str
    project: str
    server_id: str
    mac: str
    group_ids: list[str]
    address_pairs: list[list[str]]
    qos_policy_id: str


class PortAddressJson(TypedDict):
    address: str


class PortJson(TypedDict):
    record: PortRecordJson
    network: NetworkRecordJson
    addresses: list[PortAddressJson]
    owner: str
    protection: str


class RuleJson(TypedDict):
    id: str
    direction: str
    port_min: int
    remote_cidr: str
    remote_group: str
    any_network: NotRequired[bool]
    stateful: NotRequired[bool]


class OneRuleJson(TypedDict):
    rule: RuleJson


class SecurityGroupJson(TypedDict):
    id: str
    name: str
    project: str
    rules: list[RuleJson]
    servers: list[str]


class OneSecurityGroupJson(TypedDict):
    security_group: SecurityGroupJson


class SecurityGroupListJson(TypedDict):
    security_groups: list[SecurityGroupJson]


class QosRecordJson(TypedDict):
    id: str
    name: str
    project: str
    shared: bool
    is_default: bool


class QosLimitJson(TypedDict):
    direction: str
    rate_kbps: int


class QosPolicyJson(TypedDict):
    record: QosRecordJson
    limits: list[QosLimitJson]


class RouterRecordJson(TypedDict):
    id: str
    name: str
    project: str
    description: str
    on_hosts: bool
    snat: bool
    routes: list[list[str]]


class RouterSubnetJson(TypedDict):
    name: str
    cidr: str


class RouterAddressJson(TypedDict):
    port_id: str
    address: str


class RouterJson(RouterRecordJson):
    """A router. `inside` has its address in each of `subnets`, in the same order."""

    state: str
    problem: str
    host: NotRequired[str]
    network: str
    address: str
    subnets: list[RouterSubnetJson]
    inside: list[RouterAddressJson]
    outside: list[RouterAddressJson]


class OneRouterJson(TypedDict):
    router: RouterJson


class RouterListJson(TypedDict):
    routers: list[RouterJson]


class RouterWorkJson(TypedDict):
    router: RouterRecordJson
    task: int | None


class ForwardingRecordJson(TypedDict):
    id: str
    protocol: str
    external_min: int
    external_max: int
    internal_min: int
    internal_max: int


class ForwardingJson(TypedDict):
    record: ForwardingRecordJson
    server: str
    fixed_address: str


class FloatingIpRecordJson(TypedDict):
    """A floating address. `name` is the address."""

    id: str
    name: str
    project: str
    description: str
    fixed_address: str


class FloatingIpJson(FloatingIpRecordJson):
    state: str
    problem: str
    network: str
    router: str
    server: str
    forwardings: NotRequired[list[ForwardingJson]]


class OneFloatingIpJson(TypedDict):
    floating_ip: FloatingIpRecordJson


class FloatingIpListJson(TypedDict):
    floating_ips: list[FloatingIpJson]

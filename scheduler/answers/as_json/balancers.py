"""The JSON of load balancers and their certificates."""

from __future__ import annotations

from typing import TypedDict


class BalancerRecordJson(TypedDict):
    id: str
    name: str
    project: str
    address: str
    port_id: str


class ListenerJson(TypedDict):
    port: int
    protocol: str


class MemberJson(TypedDict):
    id: str


class MemberPoolJson(TypedDict):
    id: str
    name: str


class BalancerPartsJson(TypedDict):
    listeners: list[ListenerJson]
    pools: list[MemberPoolJson]
    members: list[MemberJson]


class BalancerConfigurationJson(BalancerPartsJson):
    record: BalancerRecordJson


class BalancerStateJson(TypedDict):
    """`states` has the operating state of the load balancer and of each of its parts, by id."""

    floating: str
    provisioning: str
    problem: str
    states: dict[str, str]


class BalancerJson(BalancerStateJson):
    configuration: BalancerConfigurationJson


class CertificateRecordJson(TypedDict):
    name: str
    project: str
    domains: list[str]
    expires_s: float


class CertificateJson(TypedDict):
    record: CertificateRecordJson
    balancers: list[str]

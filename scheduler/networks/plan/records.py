"""All that the plan is built from, at one moment."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from sqlalchemy import Connection, select

from scheduler.drivers.network_plan import Cluster, NodeFilter
from scheduler.networks.balancers.configuration import Configuration, read_configurations, reserved_addresses
from scheduler.networks.guest_services import GuestServices, read_services
from scheduler.networks.layout import Layout, grouped, read_layout
from scheduler.networks.nodes import read_filter, read_nodes
from scheduler.networks.plan.servers import ServedServer, read_servers
from scheduler.networks.ports import lock
from scheduler.networks.protection import Limits, plan_limits
from scheduler.records import store
from scheduler.records.applications.databases import DatabaseRecord
from scheduler.records.network.networks import NetworkRecord, SubnetRecord
from scheduler.records.network.qos import BandwidthLimitRecord


@dataclass(frozen=True, slots=True)
class PlanRecords:
    """The records that the plan is built from. `subnets` are by network id."""

    layout: Layout
    networks: Sequence[NetworkRecord]
    subnets: Mapping[str, Sequence[SubnetRecord]]
    limits: Limits
    balancers: Mapping[str, Configuration]
    reserved: Mapping[str, frozenset[str]]
    """By the id of each network with a load balancer: the addresses that can't be members."""
    services: GuestServices
    servers: Mapping[str, ServedServer]
    node_filter: NodeFilter | None
    database_port_ids: frozenset[str] = frozenset()
    proxies: tuple[tuple[str, int], ...] = ()


@dataclass(frozen=True, slots=True)
class PlanSettings:
    """What the plan takes from the settings and the hosts' reports.

    `bridges` has the bridge that each `pool_network` stands for.
    """

    cluster: Cluster
    bridges: Mapping[str, str]
    certificates: Mapping[str, str] = field(default_factory=dict, repr=False)
    """By id: the decrypted PEM text of those that listeners use."""


def read_records(connection: Connection) -> PlanRecords:
    """Read all the plan's records, with one query a table, and a few for each load balancer."""
    lock(connection)
    services = read_services(connection)
    return records_around(connection, read_layout(connection), services, read_servers(connection, services))


def records_around(
    connection: Connection, layout: Layout, services: GuestServices, servers: Mapping[str, ServedServer]
) -> PlanRecords:
    """Read the rest of the records, whose number does not grow with the servers."""
    balancers = {each.record.id: each for each in read_configurations(connection)}
    networks = store.all_of(connection, NetworkRecord)
    database_port_ids = frozenset(connection.scalars(select(store.TABLES[DatabaseRecord].c.port_id)))
    return PlanRecords(
        layout=layout,
        networks=networks,
        subnets=grouped(store.all_of(connection, SubnetRecord), lambda each: each.network_id),
        limits=plan_limits(store.all_of(connection, BandwidthLimitRecord)),
        balancers=balancers,
        reserved={
            key: reserved_addresses(connection, key) for key in {b.record.network_id for b in balancers.values()}
        },
        services=services,
        servers=servers,
        node_filter=read_filter(connection, networks),
        database_port_ids=database_port_ids,
        proxies=read_nodes(connection).proxies if database_port_ids else (),
    )

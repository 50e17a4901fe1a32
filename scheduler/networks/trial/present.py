"""Reads the records that a plan's drafts refer to. A key that the project may not use is left out, as a planned one is."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, TypeVar

from sqlalchemy import Connection

from scheduler.networks import nodes
from scheduler.networks.guest_services import read_settings
from scheduler.networks.layout import Layout, read_layout
from scheduler.networks.trial.drafts import Wiring
from scheduler.records import store
from scheduler.records.network.balancers import BalancerRecord
from scheduler.records.network.networks import (
    AddressRecord,
    FloatingIpRecord,
    NetworkRecord,
    PortRecord,
    SubnetPoolRecord,
    SubnetRecord,
)
from scheduler.transactions import references

R = TypeVar("R")
PLANNED = "planned:"
"""Begins the keys that need no lookup."""


@dataclass
class Present:
    """The cloud as it is now. A thing's *holders* are its own id and those of its owners.

    holders          by network and address
    mac_holders      by MAC, for those that the drafts name
    node_addresses   by network
    drawn            by subnet pool: the subnets that come from it
    layout           empty unless a draft concerns a router
    """

    project: str
    metadata_address: str = ""
    networks: dict[str, NetworkRecord] = field(default_factory=dict)
    subnets: dict[str, SubnetRecord] = field(default_factory=dict)
    holders: dict[str, dict[str, set[str]]] = field(default_factory=dict)
    mac_holders: dict[str, set[str]] = field(default_factory=dict)
    node_addresses: dict[str, set[str]] = field(default_factory=dict)
    pools: dict[str, SubnetPoolRecord] = field(default_factory=dict)
    drawn: dict[str, list[SubnetRecord]] = field(default_factory=dict)
    floating: dict[str, FloatingIpRecord] = field(default_factory=dict)
    layout: Layout = field(default_factory=lambda: Layout({}, {}, {}))


def read_present(connection: Connection, project: str, wiring: Wiring) -> Present:
    present = Present(project, read_settings(connection).metadata_address)
    network_keys = {each.network for each in wiring.subnets} | {each.network for each in wiring.ports}
    subnet_keys = {each.subnet for each in wiring.interfaces}
    subnet_keys |= {address.subnet_id for each in wiring.ports for address in each.addresses}
    for subnet in _found(partial(references.find_subnet, connection), subnet_keys, project):
        network_keys.add(subnet.network_id)
    if wiring.links or wiring.interfaces or any(each.role == "gateway" for each in wiring.ports):
        present.layout = read_layout(connection)
        network_keys |= {each.network_id for each in present.layout.routers.values() if each.project == project}
    for network in _found(partial(references.find_network, connection), network_keys, project):
        _read_network(connection, network, present)
    floating_keys = {each.floating for each in wiring.links}
    for floating in _found(partial(references.owned, connection, FloatingIpRecord), floating_keys, project):
        present.floating[floating.id] = floating
    pool_keys = {each.wanted.subnet_pool for each in wiring.subnets if each.wanted}
    for pool in _found(partial(references.find_subnet_pool, connection), pool_keys, project):
        present.pools[pool.id] = pool
        present.drawn[pool.id] = store.all_of(connection, SubnetRecord, subnet_pool_id=pool.id)
    for mac in sorted({each.mac for each in wiring.ports} - {""}):
        for port in store.all_of(connection, PortRecord, mac=mac) if mac.isprintable() else ():
            present.mac_holders[mac] = {port.id, port.server_id}
    return present


def _found(find: Callable[[str, str], R], keys: Iterable[str], project: str) -> Iterator[R]:
    for key in sorted(keys):
        if key and not key.startswith(PLANNED):
            with suppress(store.NoSuchRecord, store.AmbiguousName):
                yield find(key, project)


def _read_network(connection: Connection, network: NetworkRecord, present: Present) -> None:
    where: dict[str, Any] = {"network_id": network.id}
    owners = {each.id: each.server_id for each in store.all_of(connection, PortRecord, **where)}
    owners |= {each.port_id: each.id for each in store.all_of(connection, BalancerRecord, **where)}
    holders = {}
    for subnet in store.all_of(connection, SubnetRecord, **where):
        present.subnets[subnet.id] = subnet
        for held in store.all_of(connection, AddressRecord, subnet_id=subnet.id):
            holders[held.address] = {held.owner_id, owners.get(held.owner_id, "")}
    present.networks[network.id] = network
    present.holders[network.id] = holders
    present.node_addresses[network.id] = set(nodes.addresses_on(connection, network))

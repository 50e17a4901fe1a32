"""Networks whose NICs sit directly on a bridge of the libvirt hosts, where no network agent sees their frames.

DHCP, QoS and `admin_state_up: false` need that agent, so they are refused there. An unprotected VLAN network becomes a
plain bridge when the operator maps it onto one. That mapping is refused while the network uses any of the three.

No host needs to be asked: a VLAN's name in the pools has spaces, so it can't be the name of an existing bridge.
"""

from __future__ import annotations

from collections.abc import Collection

from sqlalchemy import Connection

from scheduler.drivers.table import is_own_nodes
from scheduler.errors import RequestError
from scheduler.networks import ports
from scheduler.records import store
from scheduler.records.network.networks import AddressRecord, NetworkRecord, PortRecord, Protection, SubnetRecord
from scheduler.records.types import PoolRecord


def is_plain_bridge(connection: Connection, network: NetworkRecord) -> bool:
    """Return whether the network's NICs sit directly on a bridge of the libvirt hosts. It is false without such hosts."""
    return any(_is_plain_in(pool, pool.networks, network) for pool in store.all_of(connection, PoolRecord))


def _is_plain_in(pool: PoolRecord, mapped: Collection[str], network: NetworkRecord) -> bool:
    if network.vni or network.protection is not Protection.NONE or not is_own_nodes(pool.url):
        return False
    return not network.vlan or network.pool_network in mapped


def check_mappable(connection: Connection, pool: PoolRecord, names: Collection[str]) -> None:
    """Raise RequestError if mapping these names onto the pool's bridges would end something that hosts do for a network."""
    if not names:
        return
    ports.lock(connection)
    for network in store.all_of(connection, NetworkRecord):
        if network.pool_network in names and _is_plain_in(pool, names, network):
            _check_needs_no_agent(connection, network)


def _check_needs_no_agent(connection: Connection, network: NetworkRecord) -> None:
    there = "on a plain bridge without protection"
    parts: list[NetworkRecord | PortRecord] = [network, *store.all_of(connection, PortRecord, network_id=network.id)]
    if not all(each.up for each in parts):
        raise RequestError(
            f"network {network.name} or one of its ports is down (admin_state_up), which hosts cannot enforce {there};"
            " switch it on first"
        )
    if any(each.qos_policy_id for each in parts):
        raise RequestError(
            f"network {network.name} or one of its ports has a QoS policy, and hosts cannot limit bandwidth {there};"
            " detach the policy first"
        )
    for subnet in store.all_of(connection, SubnetRecord, network_id=network.id):
        if store.count_of(connection, AddressRecord, owner_id=subnet.id):
            raise RequestError(
                f"subnet {subnet.name} of network {network.name} has DHCP, which hosts cannot serve {there};"
                " switch it off first"
            )

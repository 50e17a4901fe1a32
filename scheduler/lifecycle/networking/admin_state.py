"""Where a network or port can be switched off. The network agents of libvirt hosts enforce it, by dropping its frames.

A port that is down can't join a server in an XCP-ng pool; `scheduler.networks.xcp_limits` sees to that.
"""

from __future__ import annotations

from collections.abc import Collection

from sqlalchemy import Connection

from scheduler.drivers.table import is_own_nodes
from scheduler.errors import RequestError
from scheduler.lifecycle.networking.fabric import bridges_of
from scheduler.lifecycle.networking.notes import changed
from scheduler.lifecycle.pools import Pools
from scheduler.networks import ports
from scheduler.networks.xcp_limits import pool_kinds
from scheduler.records import store
from scheduler.records.networks import NetworkRecord, PortRecord, Protection
from scheduler.records.types import PoolRecord


def switch_network(connection: Connection, pools: Pools, network: NetworkRecord, up: bool | None) -> NetworkRecord:
    """None leaves it as it is. RequestError."""
    if up is False:
        if not network.vni and not pool_kinds(connection).is_libvirt_only:
            raise RequestError(f"XCP-ng pools cannot keep network {network.name} down (admin_state_up); use an overlay")
        _require_switched(connection, pools, network)
    return changed(connection, network, up=up)


def switch_port(
    connection: Connection, pools: Pools, port: PortRecord, network: NetworkRecord, up: bool | None
) -> PortRecord:
    """None leaves it as it is. The caller checks XCP-ng's limits. RequestError."""
    if up is False:
        _require_switched(connection, pools, network)
    return changed(connection, port, up=up)


def check_mappable(connection: Connection, pool: PoolRecord, names: Collection[str]) -> None:
    """RequestError if mapping these names onto the pool's bridges would let frames pass that are dropped now."""
    if not (names and is_own_nodes(pool.url)):
        return
    ports.lock(connection)
    for network in store.all_of(connection, NetworkRecord, protection=Protection.NONE):
        if network.vni or network.pool_network not in names:
            continue
        if not (network.up and all(port.up for port in store.all_of(connection, PortRecord, network_id=network.id))):
            raise RequestError(
                f"network {network.name} or one of its ports is down (admin_state_up), which hosts cannot enforce on a"
                " plain bridge without protection; switch it on first"
            )


def _require_switched(connection: Connection, pools: Pools, network: NetworkRecord) -> None:
    if network.vni or network.protection is not Protection.NONE:
        return
    for pool in (each for each in store.all_of(connection, PoolRecord) if is_own_nodes(each.url)):
        bridges = bridges_of(pools.links[pool.id]) if pool.id in pools.links else {}
        if not network.vlan or network.pool_network in {*pool.networks, *bridges}:
            raise RequestError(
                f"network {network.name} is a plain bridge without protection, where hosts keep nothing down"
                " (admin_state_up)"
            )

"""Where a network or port can be switched off. The network agents of libvirt hosts enforce it, by dropping its frames.

A port that is down can't join a server in an XCP-ng pool; `scheduler.networks.xcp_limits` sees to that.
"""

from __future__ import annotations

from sqlalchemy import Connection

from scheduler.errors import RequestError
from scheduler.networks.operations.notes import changed
from scheduler.networks.operations.plain_bridges import is_plain_bridge
from scheduler.networks.xcp_limits import pool_kinds
from scheduler.records.network.networks import NetworkRecord, PortRecord


def switch_network(connection: Connection, network: NetworkRecord, up: bool | None) -> NetworkRecord:
    """Switch a network on or off; None leaves it as it is. Raises RequestError."""
    if up is False:
        if not network.vni and not pool_kinds(connection).is_libvirt_only:
            raise RequestError(f"XCP-ng pools cannot keep network {network.name} down (admin_state_up); use an overlay")
        _require_switched(connection, network)
    return changed(connection, network, up=up)


def switch_port(connection: Connection, port: PortRecord, network: NetworkRecord, up: bool | None) -> PortRecord:
    """Switch a port on or off; None leaves it as it is. The caller checks XCP-ng's limits. Raises RequestError."""
    if up is False:
        _require_switched(connection, network)
    return changed(connection, port, up=up)


def _require_switched(connection: Connection, network: NetworkRecord) -> None:
    if is_plain_bridge(connection, network):
        raise RequestError(
            f"network {network.name} is a plain bridge without protection, where hosts keep nothing down (admin_state_up)"
        )

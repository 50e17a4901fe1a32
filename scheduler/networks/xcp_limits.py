"""Which ports XCP-ng's limits apply to, and what those limits refuse.

Problem: libvirt hosts enforce every rule, address pair and bandwidth limit, and XCP-ng few of them. One group can have
servers on both.

Idea: a port is bound by XCP-ng's limits while its server is in an XCP-ng pool, and always in a cluster without libvirt
hosts. A change that a bound port cannot have is refused. Any other port may have it, and placement then keeps its server
away from XCP-ng. Servers never migrate between the two kinds of pool, so only a build can bind a server's ports.

Invariant: XCP-ng can enforce every bound port. A change is made and then checked under the networking lock. A build
records its pool first, and then checks under that lock. So the later of the two sees the other, and gives way.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from ipaddress import ip_network
from typing import Final

from sqlalchemy import Connection, select

from scheduler.drivers.table import is_own_nodes
from scheduler.errors import RequestError
from scheduler.networks.errors import Unenforceable
from scheduler.networks.flows import check_enforceable
from scheduler.networks.protection import policy_of
from scheduler.records import store
from scheduler.records.network.networks import (
    AddressRecord,
    NetworkRecord,
    PortRecord,
    Protection,
    RouterRecord,
    RuleRecord,
)
from scheduler.records.tables import POOLS
from scheduler.records.types import ServerRecord
from scheduler.sql import statements

_POOL_URLS: Final = select(POOLS.c.id, POOLS.c.url)


@dataclass(frozen=True, slots=True)
class PoolKinds:
    """The ids of the cluster's XCP-ng pools, and whether it has libvirt hosts."""

    xcp_ids: frozenset[str]
    has_libvirt: bool

    @property
    def is_libvirt_only(self) -> bool:
        """Then XCP-ng's limits apply to nothing."""
        return self.has_libvirt and not self.xcp_ids

    @property
    def is_mixed(self) -> bool:
        """Then they apply to some ports."""
        return self.has_libvirt and bool(self.xcp_ids)


def pool_kinds(connection: Connection) -> PoolKinds:
    pools = statements.stored_rows(connection, _POOL_URLS, {})
    xcp_ids = frozenset(pool_id for pool_id, url in pools if not is_own_nodes(url))
    return PoolKinds(xcp_ids, len(xcp_ids) < len(pools))


def check_stateful(connection: Connection, wanted: bool | None) -> None:
    """Raise RequestError if a new security group is asked to be what it cannot be on all hosts."""
    if wanted not in (None, pool_kinds(connection).is_libvirt_only):
        reason = "XCP-ng keeps no connection state" if wanted else "libvirt hosts track all connections"
        raise RequestError(f"{reason}; leave out whether the group is stateful")


def bound_ports(connection: Connection, ports: Iterable[PortRecord]) -> list[tuple[PortRecord, str]]:
    """The ports that XCP-ng's limits apply to, each with the words that begin a refusal."""
    kinds = pool_kinds(connection)
    if not kinds.is_mixed:
        return [] if kinds.has_libvirt else [(port, "") for port in ports]
    return [
        (port, f"server {server.name} is in an XCP-ng pool, and ")
        for port in ports
        if (server := store.find(connection, ServerRecord, port.server_id)) and server.pool_id in kinds.xcp_ids
    ]


def check_ports(connection: Connection, ports: Iterable[PortRecord]) -> None:
    """Raise Unenforceable if one of these ports is bound, and XCP-ng cannot enforce it.

    The caller holds the networking lock.
    """
    for port, whose in bound_ports(connection, ports):
        if reason := port_obstacle(connection, port, in_server=bool(port.server_id)):
            raise Unenforceable(whose + reason)


def server_obstacle(connection: Connection, server_id: str) -> str:
    """Why XCP-ng cannot run a server; empty if it can."""
    ports = store.all_of(connection, PortRecord, server_id=server_id)
    return next(filter(None, (port_obstacle(connection, port) for port in ports)), "")


def port_obstacle(connection: Connection, port: PortRecord, *, in_server: bool = True) -> str:
    """Why XCP-ng cannot enforce a port; empty if it can. Routers are exempt from protection and limits.

    A port that is not `in_server` carries no packets and only reserves its addresses.
    """
    if in_server and not port.up:
        return "XCP-ng pools cannot keep a port down (admin_state_up); that needs libvirt hosts"
    network = store.get(connection, NetworkRecord, port.network_id)
    if in_server and port.member_mac and network.protection is Protection.SECURITY_GROUPS:
        return "XCP-ng's rules for a MAC hold on all VLANs; leave the MAC out, or have an administrator create the port"
    if store.count_of(connection, RouterRecord, id=port.server_id):
        return ""
    addresses = [each.address for each in store.all_of(connection, AddressRecord, owner_id=port.id)]
    if in_server and network.protection is Protection.SECURITY_GROUPS and sum("." in each for each in addresses) > 1:
        return "XCP-ng filters by one address for each NIC; several addresses need an anti-spoofing network"
    return settings_obstacle(port, network, addresses) or groups_obstacle(connection, port.group_ids)


def groups_obstacle(connection: Connection, group_ids: Iterable[str]) -> str:
    """Why one NIC on XCP-ng cannot have the rules of all these groups; empty if it can."""
    places = {group_id: place for place, group_id in enumerate(group_ids)}
    rules = store.find_by(connection, RuleRecord, "group_id", places)
    rules.sort(key=lambda rule: (places[rule.group_id], rule.id))
    try:
        check_enforceable(rules)
    except Unenforceable as error:
        return str(error)
    return ""


def settings_obstacle(port: PortRecord, network: NetworkRecord, addresses: Collection[str]) -> str:
    """Why XCP-ng cannot have a port's settings, apart from its security groups. Pure."""
    if not network.up:
        return f"XCP-ng pools cannot keep network {network.name} down (admin_state_up); that needs libvirt hosts"
    if policy_of(port, network):
        return "XCP-ng pools have no bandwidth limits here; a QoS policy needs libvirt hosts"
    if network.protection is Protection.SECURITY_GROUPS:
        if not port.port_security:
            return f"XCP-ng drops unknown MACs on all ports of network {network.name}; use an anti-spoofing network"
        if port.address_pairs:
            return "XCP-ng filters by one address for each NIC; address pairs need an anti-spoofing network"
        if any(":" in each for each in addresses):
            return f"XCP-ng does not filter IPv6, which network {network.name} has"
    if len(lockable_pairs(port)) < len(port.address_pairs):
        return "XCP-ng locks a NIC to its own MAC and to single addresses; name each address, without a MAC"
    if port.server_id and port.port_security and not addresses and network.protection is not Protection.NONE:
        return f"XCP-ng cannot protect a NIC without an address; add a subnet to network {network.name}"
    return ""


def lockable_pairs(port: PortRecord) -> list[str]:
    """The addresses of those address pairs that a VIF lock can express."""
    blocks = (ip_network(block, strict=False) for mac, block in port.address_pairs if mac == port.mac)
    return [str(block[0]) for block in blocks if block.num_addresses == 1]

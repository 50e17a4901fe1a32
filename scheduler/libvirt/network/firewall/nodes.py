"""Keeps a router's guests and a load balancer away from the nodes' ports.

Problem: a host can't tell a guest's packet from that of another machine on its LAN, and a storage node has no network agent.

Idea: filter where the packet leaves the router or load balancer. Only the destination counts, so a node can be the gateway.

Rejected: judging TCP by conntrack. After a router has moved, a guest's next packet on a connection that a node opened would
look like a new connection. So only the packet that opens one is dropped.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from scheduler.drivers.network_plan import Balancer, Interface, NodeFilter, Router, version_of
from scheduler.libvirt.network.firewall.groups import IP
from scheduler.libvirt.network.firewall.tables import Loader, Table, hook, named_set
from scheduler.libvirt.network.local import port_device
from scheduler.libvirt.network.parts import Place

TABLE: Final = "inet nodes"


def nodes_table(nodes: NodeFilter | None, interfaces: Iterable[Interface]) -> Table | None:
    """Return the nftables table that shields the nodes, or None if there is nothing to filter.

    It must agree with `NodeFilter.blocks`. Pure.
    """
    devices = [port_device(each.mac) for each in interfaces if nodes and each.network_id in nodes.network_ids]
    if nodes is None or not devices:
        return None
    sets = [named_set(f"nodes{v}", f"type ipv{v}_addr", (a for a in nodes.addresses if version_of(a) == v)) for v in IP]
    chains = {
        "leaving": [
            hook("postrouting", 0),
            *(f'oifname "{each}" {ip} daddr @nodes{v} goto to-node' for each in devices for v, ip in IP.items()),
        ],
        "to-node": [
            "tcp flags & (ack | rst) != 0 accept",
            "meta l4proto != tcp ct direction reply accept",
            "meta l4proto { icmp, ipv6-icmp } ct state related accept",
            "icmp type echo-request accept",
            "icmpv6 type { echo-request, nd-neighbor-solicit, nd-neighbor-advert } accept",
            *(f"{each.protocol} dport {each.numbers} accept" for each in nodes.open_ports),
            "drop",
        ],
    }
    return Table(sets, chains)


class NodeGuard:
    """A guard of routers and load balancers."""

    def __init__(self, place: Place) -> None:
        self._loader = Loader(place.namespace)
        self.nodes: NodeFilter | None = None
        """Set it before `apply`."""

    async def apply(self, wanted: Router | Balancer) -> None:
        await self._loader.load({TABLE: nodes_table(self.nodes, wanted.interfaces)})

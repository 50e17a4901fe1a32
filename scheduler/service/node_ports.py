"""Requests about the nodes' ports that guests behind routers may reach; see `scheduler.networks.nodes`."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Final

from sqlalchemy import Connection

from scheduler.errors import RequestError
from scheduler.lifecycle.networking import keeper
from scheduler.lifecycle.networking.fabric import cluster_fabric, fabric_status
from scheduler.networks import nodes, ports
from scheduler.networks.errors import Unenforceable
from scheduler.networks.nodes import Nodes, PortPolicy
from scheduler.service.service import Context, Request

ALLOWED_MAX: Final = 100
"""Each is a rule in every router."""


@dataclass(frozen=True, slots=True)
class NodePorts:
    """The policy, and what it protects. `outdated_hosts` run a release that does not enforce it."""

    policy: PortPolicy
    nodes: Nodes
    outdated_hosts: tuple[str, ...]


@dataclass(frozen=True)
class ShowNodePorts(Request[NodePorts]):
    """Only for administrators, since it names the nodes."""

    action: ClassVar[str] = "host.ports-show"

    async def perform(self, context: Context) -> NodePorts:
        outdated = fabric_status(context.controller.tools.pools).without_node_filter
        return await context.controller.read(lambda c: NodePorts(nodes.read_policy(c), nodes.read_nodes(c), outdated))


@dataclass(frozen=True)
class SetNodePorts(Request[NodePorts]):
    """Change the policy, and return when the routers follow it. Ports are written like `53/udp`."""

    action: ClassVar[str] = "host.ports-set"
    restricted: bool | None = None
    allow_ports: tuple[str, ...] = ()
    revoke_ports: tuple[str, ...] = ()

    async def perform(self, context: Context) -> NodePorts:
        tools = context.controller.tools
        status = fabric_status(tools.pools)
        if self.restricted and tools.pools.links and cluster_fabric(tools.pools) is None:
            raise Unenforceable("only routers on libvirt hosts can restrict the nodes' ports; use the nodes' firewalls")
        if self.restricted and status.without_node_filter:
            raise Unenforceable(f"upgrade these hosts first: {', '.join(status.without_node_filter)}")
        if self.restricted and not tools.has_format_4():  # an older controller would send plans without the filter
            raise Unenforceable("upgrade all nodes first, and run `ringstead upgrade finish` on each")
        await tools.database.transact(self._change)
        await keeper.apply_for(tools, list(status.active))
        return await ShowNodePorts().perform(context)

    def _change(self, connection: Connection) -> None:
        ports.lock(connection)
        old = nodes.read_policy(connection)
        allowed = {*old.allowed, *map(nodes.parse_ports, self.allow_ports)}
        revoked = set(map(nodes.parse_ports, self.revoke_ports))
        if unknown := revoked - allowed:
            raise RequestError(f"{min(unknown)} was not allowed with --allow; see `ringstead network node-ports`")
        if len(allowed - revoked) > ALLOWED_MAX:
            raise RequestError(f"at most {ALLOWED_MAX} ports or ranges can be allowed; join some into a range")
        restricted = old.restricted if self.restricted is None else self.restricted
        nodes.write(connection, PortPolicy(restricted, tuple(sorted(allowed - revoked))))

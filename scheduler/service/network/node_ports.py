"""Requests about the nodes' ports that guests behind routers may reach; see `scheduler.networks.nodes`."""

from __future__ import annotations

from functools import partial
from typing import Final

from sqlalchemy import Connection

from scheduler.answers.networks import NodePorts
from scheduler.errors import RequestError
from scheduler.networks import nodes, ports
from scheduler.networks.errors import Unenforceable
from scheduler.networks.nodes import PortPolicy
from scheduler.networks.operations import keeper
from scheduler.networks.operations.fabric import cluster_fabric, fabric_status
from scheduler.requests.ports import SetNodePorts, ShowNodePorts
from scheduler.service.service import Context, handles

ALLOWED_MAX: Final = 100
"""Each is a rule in every router."""


@handles(ShowNodePorts)
async def show_node_ports(request: ShowNodePorts, context: Context) -> NodePorts:
    outdated = fabric_status(context.pools).without_node_filter
    return await context.read(lambda c: NodePorts(nodes.read_policy(c), nodes.read_nodes(c), outdated))


@handles(SetNodePorts)
async def set_node_ports(request: SetNodePorts, context: Context) -> NodePorts:
    tools = context.tools
    status = fabric_status(tools.pools)
    if request.restricted and tools.pools.links and cluster_fabric(tools.pools) is None:
        raise Unenforceable("only routers on libvirt hosts can restrict the nodes' ports; use the nodes' firewalls")
    if request.restricted and status.without_node_filter:
        raise Unenforceable(f"upgrade these hosts first: {', '.join(status.without_node_filter)}")
    if request.restricted and not tools.has_format_4():  # an older controller would send plans without the filter
        raise Unenforceable("upgrade all nodes first, and run `ringstead upgrade finish` on each")
    await tools.database.transact(partial(_change, request))
    await keeper.apply_for(tools, list(status.active))
    return await ShowNodePorts().perform(context)


def _change(request: SetNodePorts, connection: Connection) -> None:
    ports.lock(connection)
    old = nodes.read_policy(connection)
    allowed = {*old.allowed, *map(nodes.parse_ports, request.allow_ports)}
    revoked = set(map(nodes.parse_ports, request.revoke_ports))
    if unknown := revoked - allowed:
        raise RequestError(f"{min(unknown)} was not allowed with --allow; see `ringstead network node-ports`")
    if len(allowed - revoked) > ALLOWED_MAX:
        raise RequestError(f"at most {ALLOWED_MAX} ports or ranges can be allowed; join some into a range")
    restricted = old.restricted if request.restricted is None else request.restricted
    nodes.write(connection, PortPolicy(restricted, tuple(sorted(allowed - revoked))))

"""Whether a connection from a server would pass, and what stops it."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from sqlalchemy import Connection

from scheduler.drivers.fabric import fabric_of
from scheduler.errors import RequestError
from scheduler.networks import ports
from scheduler.networks.operations.plan_source import RecordedPlan
from scheduler.networks.trace.values import Scene, Trace, parse_target
from scheduler.networks.trace.walk import trace
from scheduler.records import store
from scheduler.records.network.balancers import BalancerRecord
from scheduler.records.network.networks import NetworkRecord, PortRecord, RouterRecord, SecurityGroupRecord
from scheduler.records.types import ServerRecord, ServerState
from scheduler.requests.ports import TraceConnection
from scheduler.service.service import Context, handles
from scheduler.transactions import references

_NO_TRACE = "a trace follows only the networks of libvirt hosts"


@handles(TraceConnection)
async def trace_connection(request: TraceConnection, context: Context) -> Trace:
    controller, packet = context.controller, parse_target(request.target, request.protocol)

    def find(connection: Connection) -> tuple[ServerRecord, list[str]]:
        server = references.mentioned(connection, ServerRecord, request.server, context.searched(request.project))
        context.require("server", server.name, server.project)
        return server, [port.mac for port in ports.ports_of(connection, server.id)]

    server, macs = await controller.read(find)
    link = controller.tools.pools.links.get(server.pool_id)
    if link is None or (fabric := fabric_of(link.hypervisor)) is None:
        raise RequestError(f"server {server.name} is on no libvirt host; {_NO_TRACE}")
    source = RecordedPlan(controller.tools.database, link, controller.network_settings, context.secrets)
    plan = (await source.whole(())).plan
    planned = {port.mac for network in plan.networks.values() for port in network.ports}
    if not (macs := [mac for mac in macs if mac in planned]):
        raise RequestError(f"server {server.name} is on no network of `ringstead network list`; {_NO_TRACE}")
    status = fabric.status() if context.is_operator else replace(fabric.status(), problems={})
    scene = await controller.read(lambda c: _filled(c, context, server, Scene(plan, status, {}, (), {})))
    return await controller.tools.database.block(lambda: trace(scene, macs, packet))


def _filled(connection: Connection, context: Context, source: ServerRecord, scene: Scene) -> Scene:
    def visible(noun: str, kind: type[Any]) -> list[Any]:
        return list(context.visible(noun, store.all_of(connection, kind)))

    servers, seen_ports = visible("server", ServerRecord), visible("port", PortRecord)
    own = visible("network", NetworkRecord)
    offered = [each for each in store.all_of(connection, NetworkRecord) if each.shared or each.external]
    others = [*visible("router", RouterRecord), *visible("load-balancer", BalancerRecord)]
    things = (*servers, *seen_ports, *own, *offered, *others, *visible("security-group", SecurityGroupRecord))
    return replace(
        scene,
        names={each.id: each.name or each.id[:8] for each in things},
        own_networks={each.id for each in own},
        order={port.mac: port.position for port in seen_ports},
        stopped={each.id for each in servers if each.state is not ServerState.ACTIVE},
        elsewhere={each.id for each in servers if each.pool_id != source.pool_id},
    )

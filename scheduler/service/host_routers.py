"""Routers' interfaces by port, and what only routers on libvirt hosts have: static routes and port forwarding."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from sqlalchemy import Connection

from scheduler import references
from scheduler.lifecycle.networking import host_routers, hosts, port_forwarding
from scheduler.lifecycle.networking.port_forwarding import Forwarding
from scheduler.lifecycle.operations import TransactionContext
from scheduler.networks import ports
from scheduler.records import store
from scheduler.records.networks import FloatingIpRecord, NetworkRecord, PortRecord, RouterRecord
from scheduler.service.networks import card_task, pluggable_server, require_fit
from scheduler.service.routers import RouterWork, change_floating, change_on_hosts, require_reach
from scheduler.service.service import Context, InProject


def _router_and_port(connection: Connection, name: str, port: str, project: str) -> tuple[RouterRecord, PortRecord]:
    router = references.owned(connection, RouterRecord, name, project)
    record = references.owned(connection, PortRecord, port, project)
    return router, record


@dataclass(frozen=True)
class AddRouterPort(InProject[RouterWork]):
    """Connect a router through a port that has no server. So a subnet can have other routers than its gateway."""

    action: ClassVar[str] = "router.add-port"
    port: str

    async def perform(self, context: Context) -> RouterWork:
        def read(connection: Connection) -> tuple[RouterRecord, NetworkRecord]:
            router, port = _router_and_port(connection, self.name, self.port, self.project)
            return router, store.get(connection, NetworkRecord, port.network_id)

        def add(transaction: TransactionContext) -> RouterRecord:
            router, port = _router_and_port(transaction.connection, self.name, self.port, self.project)
            host_routers.add_port(transaction.connection, router, port)
            return router

        found, network = await context.controller.read(read)
        await require_reach(context, found, network, outside=False)
        if found.on_hosts:
            return await change_on_hosts(context, add, joins=True)
        unfit = await hosts.unfit_hosts(context.controller.tools.pools, [network])

        def add_card(transaction: TransactionContext) -> RouterWork:
            server = pluggable_server(transaction, found.id, self.project)
            require_fit(server, unfit)
            ports.lock(transaction.connection)
            router, port = _router_and_port(transaction.connection, found.id, self.port, self.project)
            host_routers.add_port(transaction.connection, router, port)
            return RouterWork(router, card_task(transaction, "nic-add", server, port.mac).task_id)

        return await context.request(add_card)


@dataclass(frozen=True)
class RemoveRouterPort(InProject[RouterWork]):
    """Delete one of a router's inner ports."""

    action: ClassVar[str] = "router.remove-port"
    port: str

    async def perform(self, context: Context) -> RouterWork:
        def remove(transaction: TransactionContext) -> RouterRecord:
            router, port = _router_and_port(transaction.connection, self.name, self.port, self.project)
            host_routers.require_on_hosts(router, "interfaces that are removed by port")
            host_routers.remove_port(transaction.connection, router, port)
            return router

        return await change_on_hosts(context, remove)


@dataclass(frozen=True)
class ChangeRoutes(InProject[RouterWork]):
    """Add and remove static routes, each a destination and a next hop. Repeating the request changes nothing."""

    action: ClassVar[str] = "router.routes"
    added: tuple[tuple[str, str], ...] = ()
    removed: tuple[tuple[str, str], ...] = ()

    async def perform(self, context: Context) -> RouterWork:
        def change(transaction: TransactionContext) -> RouterRecord:
            router = references.owned(transaction.connection, RouterRecord, self.name, self.project)
            host_routers.require_on_hosts(router, "static routes")
            kept = set(router.routes) - host_routers.parse_routes(self.removed)
            host_routers.set_routes(transaction.connection, router, kept | host_routers.parse_routes(self.added))
            return router

        return await change_on_hosts(context, change)


@dataclass(frozen=True)
class AddPortForwarding(InProject[str]):
    """Forward some ports of the floating address `name`. Answers with the forwarding's id.

    With `forwarding`, it replaces the one with that id, and keeps the id.
    """

    action: ClassVar[str] = "floating-ip.forward"
    wanted: Forwarding
    forwarding: str = ""

    async def perform(self, context: Context) -> str:
        forwarding_id = self.forwarding or context.controller.tools.new_id()

        def add(transaction: TransactionContext, floating: FloatingIpRecord) -> None:
            connection = transaction.connection
            if self.forwarding:
                ports.remove_forwardings(connection, id=port_forwarding.find(connection, floating, forwarding_id).id)
            port_forwarding.add(connection, forwarding_id, floating, self.wanted)

        await change_floating(context, self.name, self.project, add)
        return forwarding_id


@dataclass(frozen=True)
class RemovePortForwarding(InProject[FloatingIpRecord]):
    """By its id. Its connections end."""

    action: ClassVar[str] = "floating-ip.unforward"
    forwarding: str

    async def perform(self, context: Context) -> FloatingIpRecord:
        def remove(transaction: TransactionContext, floating: FloatingIpRecord) -> None:
            found = port_forwarding.find(transaction.connection, floating, self.forwarding)
            ports.remove_forwardings(transaction.connection, id=found.id)

        return await change_floating(context, self.name, self.project, remove)

"""Ports: what can be asked for. A port that is created here holds its addresses without a server, and outlives servers."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import ClassVar

from sqlalchemy import Connection

from scheduler import references
from scheduler.drivers.networking import GuestFacts
from scheduler.errors import RequestError
from scheduler.lifecycle.networking import keeper, security_groups
from scheduler.lifecycle.networking.notes import Notes, annotate, changed, check_text
from scheduler.lifecycle.networking.status import guests_of
from scheduler.lifecycle.operations import InUse, TransactionContext
from scheduler.networks import ports
from scheduler.networks.errors import Unenforceable
from scheduler.records import store
from scheduler.records.networks import (
    AddressRecord,
    FloatingIpRecord,
    NetworkRecord,
    PortRecord,
    Protection,
    RouterRecord,
)
from scheduler.service.service import Context, InProject, Request


@dataclass(frozen=True, slots=True)
class PortDetails:
    """A port. An IPv4 address comes first; `active` says that its card is plugged in; `router` is its owner, if any."""

    record: PortRecord
    network: NetworkRecord
    addresses: tuple[AddressRecord, ...]
    active: bool
    router: RouterRecord | None


def _details(
    connection: Connection, records: Sequence[PortRecord], guests: Mapping[str, GuestFacts]
) -> tuple[PortDetails, ...]:
    networks = {each.id: each for each in store.all_of(connection, NetworkRecord)}
    routers = {each.id: each for each in store.all_of(connection, RouterRecord)}
    addresses = defaultdict(list)
    for each in store.all_of(connection, AddressRecord, **({"owner_id": records[0].id} if len(records) == 1 else {})):
        addresses[each.owner_id].append(each)
    return tuple(
        PortDetails(
            port,
            networks[port.network_id],
            tuple(sorted(addresses[port.id], key=lambda each: ":" in each.address)),
            any(card.plugged and card.mac == port.mac for card in guests.get(port.server_id, GuestFacts()).cards),
            routers.get(port.server_id),
        )
        for port in sorted(records, key=lambda port: (port.server_id, port.position))
    )


@dataclass(frozen=True)
class ListPorts(Request[tuple[PortDetails, ...]]):
    """Those that match what is given; a server's in the order of its cards."""

    action: ClassVar[str] = "port.list"
    project: str = ""
    server_id: str = ""
    id: str = ""

    async def perform(self, context: Context) -> tuple[PortDetails, ...]:
        where = {key: value for key, value in vars(self).items() if value}
        if not all(value.isprintable() for value in where.values()):
            return ()
        guests = guests_of(context.controller.tools.pools)

        def read(connection: Connection) -> tuple[PortDetails, ...]:
            ports.lock(connection)
            return _details(connection, context.visible("port", store.all_of(connection, PortRecord, **where)), guests)

        return await context.controller.read(read)


@dataclass(frozen=True)
class CreatePort(InProject[PortRecord]):
    """A port without a server. Names of ports may be empty and may repeat.

    addresses         none: one of each IP version that the network has
    security_groups   None: the default group, if the network filters
    protected         if given, it must be what the network is
    """

    action: ClassVar[str] = "port.create"
    network: str
    addresses: tuple[ports.WantedAddress, ...] = ()
    security_groups: tuple[str, ...] | None = None
    protected: bool | None = None
    notes: Notes = field(default_factory=Notes)

    async def perform(self, context: Context) -> PortRecord:
        def create(transaction: TransactionContext) -> PortRecord:
            connection = transaction.connection
            ports.lock(connection)
            network = references.joinable_network(connection, self.network, self.project)
            if self.protected == (network.protection is Protection.NONE):
                raise Unenforceable(
                    f"all ports of network {network.name} have the protection {network.protection.value}:"
                    " use another network"
                )
            names = ports.default_groups(network) if self.security_groups is None else self.security_groups
            groups = ports.checked_groups(connection, self.project, names, [network])
            port = ports.add_standalone_port(connection, transaction.new_id(), self.project, network, groups)
            context.check_addresses(connection, network.id, self.project, *(each.address for each in self.addresses))
            ports.assign(connection, network, port.id, self.addresses)
            return annotate(connection, changed(connection, port, name=check_text("name", self.name)), self.notes)

        return await context.request(create)


@dataclass(frozen=True)
class UpdatePort(InProject[PortRecord]):
    """None stays as it is. New security groups are answered once the hosts enforce them."""

    action: ClassVar[str] = "port.update"
    new_name: str | None = None
    addresses: tuple[ports.WantedAddress, ...] | None = None
    security_groups: tuple[str, ...] | None = None
    notes: Notes = field(default_factory=Notes)

    async def perform(self, context: Context) -> PortRecord:
        def update(transaction: TransactionContext) -> tuple[PortRecord, set[str]]:
            connection, concerned = transaction.connection, set[str]()
            ports.lock(connection)
            port = references.owned(connection, PortRecord, self.name, self.project)
            network = store.get(connection, NetworkRecord, port.network_id)
            if self.addresses is not None:
                held = {each.address for each in store.all_of(connection, AddressRecord, owner_id=port.id)}
                new = (each.address for each in self.addresses if each.address not in held)
                context.check_addresses(connection, network.id, self.project, *new)
                _readdress(connection, port, network, self.addresses)
            if self.security_groups is not None:
                if self.security_groups and store.count_of(connection, RouterRecord, id=port.server_id):
                    raise Unenforceable("a router's ports have no security groups: give them to the servers behind it")
                ids = ports.checked_groups(connection, self.project, self.security_groups, [network])
                concerned = {port.server_id} | security_groups.referring_servers(connection, {*ids} ^ {*port.group_ids})
                port = changed(connection, port, group_ids=ids)
            port = changed(connection, port, name=self.new_name and check_text("name", self.new_name))
            return annotate(connection, port, self.notes), concerned

        port, concerned = await context.request(update)
        await keeper.apply_for(context.controller.tools, concerned)
        return port


def _readdress(
    connection: Connection, port: PortRecord, network: NetworkRecord, wanted: Sequence[ports.WantedAddress]
) -> None:
    if not wanted:
        raise RequestError("a port keeps at least one address; delete the port to free it")
    if port.server_id or store.count_of(connection, FloatingIpRecord, port_id=port.id):
        raise InUse("a port keeps its addresses while it has a server or a floating address; detach that first")
    ports.release_addresses(connection, port.id)
    ports.assign(connection, network, port.id, wanted)


@dataclass(frozen=True)
class DeletePort(InProject[PortRecord]):
    """One without a server. Its floating address stays with the project."""

    action: ClassVar[str] = "port.delete"

    async def perform(self, context: Context) -> PortRecord:
        def delete(transaction: TransactionContext) -> PortRecord:
            ports.lock(transaction.connection)
            port = references.owned(transaction.connection, PortRecord, self.name, self.project)
            if port.server_id:
                raise InUse(f"port {port.name or port.id} is in server or router {port.server_id}; detach it first")
            ports.remove_port(transaction.connection, port.id)
            return port

        return await context.request(delete)

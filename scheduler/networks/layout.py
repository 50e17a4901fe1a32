"""All networking records at one moment, joined, and what follows from them for each NIC.

A NIC's flows depend on other servers' NICs, and a router's configuration on other servers' addresses. Tracking who
depends on whom would be a second source of truth. Instead everything is read, with one query a table, and the rest is
pure.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from ipaddress import ip_address, ip_interface, ip_network
from itertools import chain
from typing import Final, TypeVar

from sqlalchemy import Connection

from scheduler.drivers.networking import WantedNic
from scheduler.first_boot.guest import GuestAddress, GuestInterface
from scheduler.networks.addresses import has_outer_gateway, link_local
from scheduler.networks.flows import Member, compile_flows, enforceable_rules
from scheduler.networks.guest_services import GuestServices
from scheduler.networks.ports import lock, ports_of
from scheduler.networks.protection import protection_of
from scheduler.networks.xcp_limits import lockable_pairs
from scheduler.records import store
from scheduler.records.network.networks import (
    AddressRecord,
    FloatingIpRecord,
    NetworkRecord,
    PortForwardingRecord,
    PortRecord,
    Protection,
    RouterRecord,
    RuleRecord,
    SecurityGroupRecord,
    SubnetRecord,
)

T = TypeVar("T")
_ALWAYS_ON_LINK: Final = ip_network("fe80::/10")


@dataclass(frozen=True, slots=True)
class FixedIp:
    address: str
    subnet: SubnetRecord

    @property
    def with_prefix(self) -> str:
        """The address as a guest is configured with it: 10.0.0.5/24."""
        return f"{self.address}/{self.subnet.cidr.partition('/')[2]}"


@dataclass(frozen=True, slots=True)
class Port:
    """A port with all that it refers to. An IPv4 address comes first."""

    record: PortRecord
    network: NetworkRecord
    fixed: tuple[FixedIp, ...]
    groups: tuple[SecurityGroupRecord, ...]
    floating: tuple[FloatingIpRecord, ...]

    @property
    def id(self) -> str:
        return self.record.id

    @property
    def ipv4(self) -> str:
        """The port's first IPv4 address; empty if it has none."""
        return next((each.address for each in self.fixed if "." in each.address), "")

    def target_of(self, record: FloatingIpRecord | PortForwardingRecord) -> str:
        """The address of this port that the record leads to."""
        return next((each.address for each in self.fixed if each.address == record.fixed_address), self.ipv4)

    def guest_interface(self, services: GuestServices | None = None) -> GuestInterface:
        """What the config drive says about it, which is what DHCP would say. A router is not its own gateway."""
        services = services or GuestServices()
        addresses, servers, domain = list[GuestAddress](), list[str](), ""
        for each in self.fixed:
            subnet, own = each.subnet, ip_interface(each.with_prefix)
            routes = {ip_network(destination): next_hop for destination, next_hop in subnet.routes}
            gateway = routes.pop(own.network.supernet(new_prefix=0), subnet.gateway)
            if service := services.addresses.get(subnet.id, ""):
                domain, metadata = services.settings.domain, services.settings.metadata_address
                if metadata and own.version == 4 and ip_address(metadata) not in own.network:
                    routes.setdefault(ip_network(metadata), service)
            others = tuple((to, ip_address(by)) for to, by in routes.items() if by != each.address)
            if has_outer_gateway(subnet) and (hop := ip_address(subnet.gateway)) not in _ALWAYS_ON_LINK:
                others = ((ip_network(hop), type(hop)(0)), *(each for each in others if each[0] != ip_network(hop)))
            if any(earlier.address.version == own.version and earlier.gateway for earlier in addresses):
                gateway = ""  # one default route for each IP version
            if any(earlier.address.network == own.network for earlier in addresses):
                others = ()
            addresses.append(GuestAddress(own, None if gateway in ("", each.address) else ip_address(gateway), others))
            servers += subnet.dns or filter(None, [service])
        dns = tuple(dict.fromkeys(map(ip_address, servers)))
        return GuestInterface(self.record.mac, tuple(addresses), dns, self.network.mtu, domain)


@dataclass(frozen=True)
class Layout:
    """`ports` by server id and in their order (those without a server under ""), `rules` by group id, `routers` by id."""

    ports: Mapping[str, Sequence[Port]]
    rules: Mapping[str, Sequence[RuleRecord]]
    routers: Mapping[str, RouterRecord]
    forwardings: Sequence[tuple[FloatingIpRecord, PortForwardingRecord]] = ()

    @property
    def depends_on_others(self) -> bool:
        """Whether these ports' NICs need the whole layout. Only those of routers and in security groups do."""
        return bool(self.routers) or any(port.groups for port in self.all_ports())

    @cached_property
    def groups(self) -> Mapping[str, SecurityGroupRecord]:
        """The security groups that ports are in, by id."""
        return {group.id: group for port in self.all_ports() for group in port.groups}

    def all_ports(self) -> list[Port]:
        """All ports, with and without a server."""
        return list(chain.from_iterable(self.ports.values()))

    def outside(self, router_id: str) -> Port | None:
        """A router's port on its external network."""
        external = self.routers[router_id].network_id
        return next((port for port in self.ports.get(router_id, ()) if port.network.id == external), None)

    def inside(self, router_id: str) -> list[Port]:
        """A router's other ports."""
        external = self.routers[router_id].network_id
        return [port for port in self.ports.get(router_id, ()) if port.network.id != external]

    def translations(self, router_id: str) -> dict[str, str]:
        """Map each floating address of one router to its fixed address."""
        return {
            floating.name: port.target_of(floating)
            for port in self.all_ports()
            for floating in port.floating
            if floating.router_id == router_id
        }

    def protection(self, port: Port) -> Protection:
        """What is enforced on a port. A router filters by itself, and sends others' packets to its subnets."""
        router, protection = self.routers.get(port.record.server_id), protection_of(port.record, port.network)
        if router is None or (protection is Protection.ANTI_SPOOFING and port.network.id == router.network_id):
            return protection
        return Protection.NONE

    def rules_of(self, port: Port) -> tuple[RuleRecord, ...]:
        """Return the rules of all groups of a port."""
        return tuple(rule for group in port.groups for rule in self.rules.get(group.id, ()))

    def nic(self, port: Port, neighbours: Iterable[Port] | None = None) -> WantedNic:
        """The NIC that a port should be on XCP-ng. What XCP-ng cannot enforce is left out, so it allows less.

        `neighbours` are the ports on its network, if the caller has them at hand.
        """
        mac, server_id = port.record.mac, port.record.server_id
        match self.protection(port):
            case Protection.NONE:
                return WantedNic(mac)
            case Protection.ANTI_SPOOFING:
                own = [*dict.fromkeys((*(each.address for each in port.fixed), *lockable_pairs(port.record)))]
                # Without any address the NIC would not be locked.
                own += [link_local(mac)] if not own or any(":" in each for each in own) else []
                return WantedNic(mac, (*own, *(self.translations(server_id) if server_id in self.routers else ())))
            case Protection.SECURITY_GROUPS:
                member = _member(port)
                rules = enforceable_rules(self.rules_of(port)) if member.address else ()
                peers = _peers(port, rules, self.all_ports() if neighbours is None else neighbours)
                return WantedNic(mac, flows=compile_flows(member, rules, peers), address=member.address)


def _peers(port: Port, rules: Iterable[RuleRecord], others: Iterable[Port]) -> tuple[Member, ...]:
    named = {rule.remote_group_id for rule in rules} - {""}
    return tuple(
        peer
        for other in (others if named else ())
        if other is not port and other.network.id == port.network.id and named.intersection(other.record.group_ids)
        if (peer := peer_of(other))
    )


def peer_of(port: Port) -> Member | None:
    """Return a port as the flows of other NICs name it. None if they can't: a flow for a MAC holds on every VLAN."""
    member = _member(port)
    return member if member.address and not port.record.member_mac else None


def _member(port: Port) -> Member:
    address = next((each.address for each in port.fixed if ":" not in each.address), "")
    return Member(port.record.mac, address, port.record.group_ids)


def read_ports(connection: Connection, server_id: str) -> list[Port]:
    """The ports of one server, at a cost that does not grow with the cloud."""
    lock(connection)
    return _joined(connection, ports_of(connection, server_id))


def read_port(connection: Connection, record: PortRecord) -> Port:
    return _joined(connection, [record])[0]


def _joined(connection: Connection, records: Iterable[PortRecord]) -> list[Port]:
    return [
        Port(
            record,
            store.get(connection, NetworkRecord, record.network_id),
            tuple(
                FixedIp(each.address, store.get(connection, SubnetRecord, each.subnet_id))
                for each in sorted(
                    store.all_of(connection, AddressRecord, owner_id=record.id), key=lambda each: ":" in each.address
                )
            ),
            tuple(store.get(connection, SecurityGroupRecord, each) for each in record.group_ids),
            tuple(store.all_of(connection, FloatingIpRecord, port_id=record.id)),
        )
        for record in records
    ]


def read_own_layout(connection: Connection, server_id: str) -> Layout:
    """Read enough of the layout to show one server: its ports, and whether it is a router."""
    router = store.find(connection, RouterRecord, server_id)
    return Layout({server_id: read_ports(connection, server_id)}, {}, {server_id: router} if router else {})


def read_router_layout(connection: Connection, router_id: str, floating: Sequence[FloatingIpRecord] = ()) -> Layout:
    """Read enough of the layout to show one router, and these floating addresses of it."""
    lock(connection)
    if (router := store.find(connection, RouterRecord, router_id)) is None:
        return Layout({}, {}, {})
    forwardings = [
        (each, one) for each in floating for one in store.all_of(connection, PortForwardingRecord, floating_id=each.id)
    ]
    if not router.on_hosts:  # its VM confirms a digest of all its translations
        floating = store.all_of(connection, FloatingIpRecord, router_id=router_id)
    targets = {each.port_id for each in floating} | {one.port_id for _, one in forwardings}
    found = [*ports_of(connection, router_id), *store.find_all(connection, PortRecord, targets)]
    records = {each.id: each for each in found}
    ports = grouped(_joined(connection, records.values()), lambda port: port.record.server_id)
    return Layout(ports, {}, {router_id: router}, [pair for pair in forwardings if pair[1].port_id in records])


def read_layout_for(connection: Connection, server_id: str) -> Layout:
    """Read enough of the layout for one server's NICs."""
    own = read_own_layout(connection, server_id)
    return read_layout(connection) if own.depends_on_others else own


def read_layout(connection: Connection) -> Layout:
    if not any(store.count_of(connection, kind) for kind in (PortRecord, RouterRecord)):
        return Layout({}, {}, {})
    lock(connection)  # or PostgreSQL would show each table at another moment
    networks = {each.id: each for each in store.all_of(connection, NetworkRecord)}
    subnets = {each.id: each for each in store.all_of(connection, SubnetRecord)}
    groups = {each.id: each for each in store.all_of(connection, SecurityGroupRecord)}
    in_use = sorted(store.all_of(connection, AddressRecord), key=lambda each: ":" in each.address)
    addresses = grouped(in_use, lambda each: each.owner_id)
    floating = grouped(store.all_of(connection, FloatingIpRecord), lambda each: each.port_id)
    records = store.all_of(connection, PortRecord)
    ports = (
        Port(
            record,
            networks[record.network_id],
            tuple(FixedIp(each.address, subnets[each.subnet_id]) for each in addresses.get(record.id, ())),
            tuple(groups[each] for each in record.group_ids),
            tuple(floating.get(record.id, ())),
        )
        for record in sorted(records, key=lambda each: each.position)
    )
    return Layout(
        grouped(ports, lambda port: port.record.server_id),
        grouped(store.all_of(connection, RuleRecord), lambda rule: rule.group_id),
        {each.id: each for each in store.all_of(connection, RouterRecord)},
        read_forwardings(connection),
    )


def read_forwardings(connection: Connection) -> list[tuple[FloatingIpRecord, PortForwardingRecord]]:
    """See `Layout.forwardings`. Release 0.2 deletes floating addresses and ports without knowing of these."""
    found = store.all_of(connection, PortForwardingRecord)
    floating_ids, port_ids = {each.floating_id for each in found}, {each.port_id for each in found}
    floating = {each.id: each for each in store.find_all(connection, FloatingIpRecord, floating_ids)}
    ports = store.names_of(connection, PortRecord, port_ids)
    return [
        (floating[each.floating_id], each) for each in found if each.floating_id in floating and each.port_id in ports
    ]


def grouped(things: Iterable[T], key: Callable[[T], str]) -> dict[str, list[T]]:
    """The items by key, each list in the given order."""
    found: dict[str, list[T]] = {}
    for thing in things:
        found.setdefault(key(thing), []).append(thing)
    return found

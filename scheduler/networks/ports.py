"""Ports and their addresses: allocated and released in the caller's transaction.

Problem: two controllers must never hand out one address twice, and a refused or deleted server must not keep one.

Idea: a server's ports are written in the transaction that records the server, and removed in the one that removes it. A
subnet spans all pools, so the address does not depend on the host and survives moves and retries. A standalone port
is taken and given back in these transactions instead.

Every change of networking records takes one lock (`lock`). Row locks were rejected: a rule, a port and a floating address
each depend on several tables, and these transactions are rare and short. Lock a server's row before this lock, never after.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from ipaddress import ip_network
from typing import Final

from sqlalchemy import Connection, bindparam, select, text

from ringstead_common.messages import short
from scheduler.drivers.network_plan import SERVICE_MAC, autoconfigured
from scheduler.errors import RequestError
from scheduler.networks import nodes, xcp_limits
from scheduler.networks.addresses import (
    first_free,
    has_ranges,
    host_address,
    is_offered,
    mac_of_port,
    parse_address,
    parse_mac,
    version_of,
)
from scheduler.networks.errors import AddressTaken, MacTaken, PortInUse, SubnetExhausted, Unenforceable
from scheduler.networks.guest_services import read_settings
from scheduler.networks.rules import NewRule, default_rules, new_rule
from scheduler.records import store
from scheduler.records.network.networks import (
    AddressRecord,
    Direction,
    FloatingIpRecord,
    NetworkRecord,
    NetworkState,
    PortForwardingRecord,
    PortRecord,
    Protection,
    RouterRecord,
    SecurityGroupRecord,
    SubnetRecord,
)
from scheduler.records.types import ServerRecord
from scheduler.sql import statements
from scheduler.transactions import quotas, references
from scheduler.transactions.references import find_network, joinable_network

NICS_MAX: Final = 7
"""What a pool gives one VM."""
GROUPS_MAX: Final = 100
"""One port's groups, with libvirt hosts. It bounds what a project adds to a shared network's part of the plan."""
ADDRESSES_MAX: Final = 16
"""The addresses of one port. They share a line of dnsmasq's leases, and each is in every host's plan."""
ADVISORY_LOCK: Final = 0x4E455453
"""`NETS`."""
DEFAULT_GROUP: Final = "default"
_USED: Final = store.TABLES[AddressRecord].c
_TAKEN: Final = select(statements.CommaList(_USED.address)).where(_USED.subnet_id == bindparam("subnet_id"))
"""As one text, because a row for each address takes several times as long."""


@dataclass(frozen=True, slots=True)
class NewNic:
    """A network by name or id, and fixed addresses on it: at most one of each IP version.

    port            a standalone port instead, which brings its network, addresses and security groups
    default_group   if the network filters and no security group is named, the NIC is in the project's default group;
                    for a new server, `scheduler.service.compute.defaults` sets it
    """

    network: str
    addresses: tuple[str, ...] = ()
    port: str = ""
    default_group: bool = False
    tag: str = field(default="", kw_only=True)
    """See `scheduler.first_boot.devices`."""


@dataclass(frozen=True, slots=True)
class WantedAddress:
    """A request for this address, or else for any of this subnet."""

    subnet_id: str = ""
    address: str = ""


def lock(connection: Connection) -> None:
    """Keep other changes of networking out until the transaction ends. SQLite does that by itself."""
    if connection.dialect.name == "postgresql":
        connection.execute(text("SELECT pg_advisory_xact_lock(:number)"), {"number": ADVISORY_LOCK})


def network_of(connection: Connection, nic: NewNic, project: str) -> NetworkRecord:
    """The network that a NIC would be on. As `joinable_network`; a port of the project is a place on its network."""
    if nic.port:
        port = references.owned(connection, PortRecord, nic.port, project)
        return references.owned(connection, NetworkRecord, port.network_id, "")
    return joinable_network(connection, nic.network, project)


def wanted_nics(connection: Connection, project: str, network: str, nics: Sequence[NewNic]) -> tuple[NewNic, ...]:
    """The NICs of a new server. None if `network` alone is given and names a pool's network that has no record."""
    if not network:
        return tuple(nics)
    if references.named_network(connection, network, project, pools_too=not nics) is None:
        return ()
    return (NewNic(network), *nics)


def ports_of(connection: Connection, server_id: str) -> list[PortRecord]:
    """A server's ports, in their order."""
    return sorted(store.all_of(connection, PortRecord, server_id=server_id), key=lambda port: port.position)


def add_nics(
    connection: Connection,
    new_id: Callable[[], str],
    server: ServerRecord,
    nics: Sequence[NewNic],
    groups: Sequence[str],
    *,
    id_: str = "",
) -> list[PortRecord]:
    """Give a server a port with addresses for each of these NICs.

    The security groups go to the new ones whose network has that protection.

    `id_` is for the port of a single NIC.
    """
    if not nics and not groups:
        return []
    lock(connection)
    networks = [network_of(connection, nic, server.project) for nic in nics]
    group_ids = checked_groups(connection, server.project, groups, networks)
    ports = []
    for nic, network in zip(nics, networks, strict=True):
        if nic.port:
            ports.append(_attach(connection, server, nic))
            continue
        own = group_ids if network.protection is Protection.SECURITY_GROUPS else ()
        if nic.default_group and not groups:
            own = checked_groups(connection, server.project, default_groups(network), [network])
        ports.append(add_port(connection, new_id(), server, network, own, id_=id_))
        _require_address(network, allocate(connection, network, ports[-1].id, nic.addresses))
    xcp_limits.check_ports(connection, ports)
    return ports


def _attach(connection: Connection, server: ServerRecord, nic: NewNic) -> PortRecord:
    port = references.owned(connection, PortRecord, nic.port, server.project)
    if nic.addresses:
        raise RequestError("a port has its addresses already: name a port or an address, not both")
    if port.server_id:
        raise PortInUse(f"port {port.name or port.id} is in server {port.server_id}; detach it first")
    if port.device_id:
        raise PortInUse(f"port {port.name or port.id} is used by device {port.device_id}; clear its device id first")
    position = _next_position(connection, server)
    store.change(connection, PortRecord, port.id, server_id=server.id, position=position, device_owner="")
    return replace(port, server_id=server.id, position=position, device_owner="")


def _require_address(network: NetworkRecord, addresses: Sequence[AddressRecord]) -> None:
    if not addresses and network.protection is not Protection.NONE:
        raise Unenforceable(
            f"network {network.name} has no subnet, and {network.protection.value} needs the server's address:"
            " create a subnet on the network first"
        )


def default_groups(network: NetworkRecord) -> tuple[str, ...]:
    """The default group's name, if the network filters."""
    return (DEFAULT_GROUP,) if network.protection is Protection.SECURITY_GROUPS else ()


def find_group(connection: Connection, name: str, project: str) -> SecurityGroupRecord:
    """A security group. The default group is made at its first use, and lets its members reach each other. NoSuchRecord."""
    if name == DEFAULT_GROUP:
        ensure_default_group(connection, project)
    return references.find_security_group(connection, name, project)


def ensure_default_group(connection: Connection, project: str) -> None:
    """Make the project's default group, unless it has one."""
    lock(connection)
    if store.count_of(connection, SecurityGroupRecord, name=DEFAULT_GROUP, project=project):
        return

    def id_of(kind: str) -> str:
        made = str(uuid.uuid5(uuid.NAMESPACE_OID, f"{kind}/{project}"))
        while references.is_in_use(connection, SecurityGroupRecord, made, project):
            made = str(uuid.uuid5(uuid.NAMESPACE_OID, made))  # anybody can compute these ids, and choose them first
        return made

    group_id, kinds = id_of("group"), xcp_limits.pool_kinds(connection)
    wanted = [NewRule(protocol="any", remote_group=group_id)]
    if kinds.is_libvirt_only:
        wanted = default_rules(group_id)
    elif kinds.is_mixed:  # XCP-ng applies the ingress rule in both directions, and libvirt hosts do not
        wanted.append(replace(wanted[0], direction=Direction.EGRESS))
    store.add(connection, SecurityGroupRecord(group_id, DEFAULT_GROUP, project, "Default security group"))
    for index, each in enumerate(wanted):
        rule = new_rule(id_of(f"rule{index or ''}"), group_id, each, each.remote_group)
        store.add(connection, replace(rule, any_network=kinds.has_libvirt))


def checked_groups(
    connection: Connection, project: str, names: Iterable[str], networks: Iterable[NetworkRecord]
) -> tuple[str, ...]:
    """The ids of security groups, if a server on these networks can have them all. Unenforceable, NoSuchRecord."""
    groups = (find_group(connection, name, project) for name in names)
    ids = ids_for_port(connection, groups, networks)
    check_groups(connection, ids)
    return ids


def ids_for_port(
    connection: Connection, groups: Iterable[SecurityGroupRecord], networks: Iterable[NetworkRecord]
) -> tuple[str, ...]:
    """Return the groups' ids like `checked_groups`, for a caller that checks the port against XCP-ng's limits itself."""
    ids = tuple(dict.fromkeys(group.id for group in groups))
    if ids and all(network.protection is not Protection.SECURITY_GROUPS for network in networks):
        raise Unenforceable(
            "security groups need a NIC on a network that was created with --protection security-groups"
        )
    check_group_count(connection, ids)
    return ids


def check_group_count(connection: Connection, group_ids: Sequence[str]) -> None:
    """Raise RequestError if these security groups are too many for one port."""
    if len(group_ids) > GROUPS_MAX and xcp_limits.pool_kinds(connection).has_libvirt:
        raise RequestError(f"a port is in at most {GROUPS_MAX} security groups; merge their rules")


def check_groups(connection: Connection, group_ids: Iterable[str]) -> None:
    """Raise Unenforceable if the cluster has only XCP-ng pools, and one NIC there cannot have the rules of all these
    groups.
    """
    if not xcp_limits.pool_kinds(connection).has_libvirt and (
        reason := xcp_limits.groups_obstacle(connection, group_ids)
    ):
        raise Unenforceable(reason)


def add_port(
    connection: Connection,
    port_id: str,
    server: ServerRecord,
    network: NetworkRecord,
    group_ids: tuple[str, ...] = (),
    *,
    id_: str = "",
) -> PortRecord:
    """A port without addresses, after the server's other ports. RequestError, QuotaExceeded.

    A chosen `id_` replaces `port_id`, but the MAC still follows from `port_id`: else choosing an id would choose a MAC.
    """
    position = _next_position(connection, server)
    port = PortRecord(id_ or port_id, server.project, network.id, server.id, position, mac_of_port(port_id), group_ids)
    return _add(connection, network, port)


def add_standalone_port(
    connection: Connection,
    port_id: str,
    project: str,
    network: NetworkRecord,
    group_ids: tuple[str, ...],
    mac: str = "",
    *,
    id_: str = "",
) -> PortRecord:
    """A port without addresses and without a server; `id_` as in `add_port`. RequestError, MacTaken, QuotaExceeded."""
    mac = _free_mac(connection, mac) if mac else mac_of_port(port_id)
    return _add(
        connection, network, PortRecord(id_ or port_id, project, network.id, "", 0, mac, group_ids, standalone=True)
    )


def _free_mac(connection: Connection, written: str) -> str:
    """Parse a MAC, and check that it is free.

    Hosts name a port's devices after its MAC, so it is unique in the cluster and not just on its network.
    """
    mac = parse_mac(written)
    check_mac_free(mac, is_taken=bool(store.count_of(connection, PortRecord, mac=mac)))
    return mac


def check_mac_free(mac: str, *, is_taken: bool) -> None:
    """Raise MacTaken if a port has it, or the hosts' services do."""
    if is_taken or mac == SERVICE_MAC:
        raise MacTaken(f"the MAC address {mac} is in use; choose another, or leave it out")


def _add(connection: Connection, network: NetworkRecord, port: PortRecord) -> PortRecord:
    if network.state is not NetworkState.ACTIVE:
        raise RequestError(f"network {network.name} is {network.state.value}; this needs one that is active")
    store.add(connection, port)
    quotas.check(connection, port.project, "ports")
    return port


def _next_position(connection: Connection, server: ServerRecord) -> int:
    others = ports_of(connection, server.id)
    if len(others) >= NICS_MAX:
        raise RequestError(f"a server has at most {NICS_MAX} NICs")
    return others[-1].position + 1 if others else 0


def assign(connection: Connection, network: NetworkRecord, port_id: str, wanted: Sequence[WantedAddress]) -> None:
    """Give a port exactly these addresses; without any, what `allocate` gives."""
    if len(wanted) > ADDRESSES_MAX:
        raise RequestError(f"a port has at most {ADDRESSES_MAX} addresses")
    if not all(each.address or each.subnet_id for each in wanted):
        raise RequestError("name a subnet or an address for each of a port's addresses")
    if not wanted:
        allocate(connection, network, port_id)
    for each in sorted(wanted, key=lambda each: not each.address):  # a free address must not be one that is named later
        address = choose(connection, network, each, port_id)
        allocate(connection, network, port_id, [address], [parse_address(address).version])


def choose(connection: Connection, network: NetworkRecord, wanted: WantedAddress, owner_id: str = "") -> str:
    """The address that is meant; empty if neither address nor subnet is named. RequestError, SubnetExhausted."""
    if not wanted.subnet_id:
        return wanted.address
    subnets = [s for s in store.all_of(connection, SubnetRecord, network_id=network.id) if s.id == wanted.subnet_id]
    if not subnets:
        raise no_such_subnet(network, wanted.subnet_id)
    if wanted.address:
        return str(host_address(wanted.address, ip_network(subnets[0].cidr)))
    return free_address(connection, network, subnets, owner_id)[1]


def no_such_subnet(network: NetworkRecord, name: str) -> RequestError:
    return RequestError(f"network {network.name} has no subnet {short(name)!r}")


def check_addresses(connection: Connection, network_name: str, project: str, addresses: Iterable[str]) -> None:
    """Raise RequestError for a fixed address on another project's network that lies outside the range of its subnet.

    The owner keeps those for machines that Ringstead does not know. The operator may still give them out.
    """
    if not (wanted := [parse_address(each) for each in addresses if each]):
        return
    network = find_network(connection, network_name, project)
    for subnet in store.all_of(connection, SubnetRecord, network_id=network.id) if network.project != project else ():
        for address in wanted:
            if address in ip_network(subnet.cidr) and not is_offered(subnet, address):
                offered = " or ".join(f"from {start} to {end}" for start, end in subnet.ranges)
                choice = f"choose one {offered}, or " if has_ranges(subnet) else ""
                raise RequestError(f"{address} is not offered on network {network.name}: {choice}ask an administrator")


def allocate(
    connection: Connection,
    network: NetworkRecord,
    owner_id: str,
    fixed: Sequence[str] = (),
    versions: Sequence[int] = (4, 6),
) -> list[AddressRecord]:
    """One address of each IP version that the network has: the fixed one, or the lowest free one.

    Without a fixed IPv6 address, a port also gets those that its guest will give itself by SLAAC, up to ADDRESSES_MAX.
    """
    subnets = [s for s in store.all_of(connection, SubnetRecord, network_id=network.id) if version_of(s) in versions]
    named = {parse_address(each).version for each in fixed}
    chosen = [_fixed(connection, network, subnets, each, owner_id) for each in fixed]
    if len(named) < len(fixed):
        raise RequestError("a NIC has at most one IPv4 and one IPv6 address; create a port to have more")
    for version in sorted({version_of(subnet) for subnet in subnets} - named):
        own = {each: _own_address(connection, each, owner_id) for each in subnets if version_of(each) == version}
        if managed := [subnet for subnet, address in own.items() if not address]:
            chosen.append(free_address(connection, network, managed, owner_id))
        chosen += [(subnet, address) for subnet, address in own.items() if address][: ADDRESSES_MAX - len(chosen)]
    return [take(connection, subnet, address, owner_id) for subnet, address in chosen]


def _fixed(
    connection: Connection, network: NetworkRecord, subnets: Sequence[SubnetRecord], written: str, owner_id: str
) -> tuple[SubnetRecord, str]:
    subnet = subnet_of_fixed(network, subnets, written, read_settings(connection).metadata_address)
    address = str(parse_address(written))
    if _own_address(connection, subnet, owner_id) not in ("", address):
        raise RequestError(f"guests on subnet {subnet.name} make their own addresses (SLAAC): name no address there")
    return subnet, address


def subnet_of_fixed(
    network: NetworkRecord, subnets: Sequence[SubnetRecord], written: str, metadata_address: str
) -> SubnetRecord:
    """Find the subnet of an address that a request names. Pure. Raises RequestError and AddressTaken."""
    address = parse_address(written)
    subnet = next((each for each in subnets if address in ip_network(each.cidr)), None)
    if subnet is None:
        known = ", ".join(each.cidr for each in subnets) or "none"
        raise RequestError(f"{address} is in no subnet of network {network.name}; it has {known}")
    host_address(written, ip_network(subnet.cidr))
    if routed := next((each for each in subnets if each.gateway == str(address)), None):
        raise AddressTaken(f"{address} is the gateway of subnet {routed.name}; choose another address")
    if str(address) == metadata_address:
        raise AddressTaken(f"{address} is the address of the metadata service; choose another address")
    return subnet


def _own_address(connection: Connection, subnet: SubnetRecord, owner_id: str) -> str:
    """The address that a port's guest gives itself by SLAAC; empty on other subnets."""
    port = store.find(connection, PortRecord, owner_id) if subnet.is_autoconfigured else None
    return autoconfigured(subnet.cidr, port.mac) if port else ""


def free_address(
    connection: Connection, network: NetworkRecord, subnets: Sequence[SubnetRecord], owner_id: str = ""
) -> tuple[SubnetRecord, str]:
    """The lowest one of the first subnet that has any. SubnetExhausted."""
    reserved = {read_settings(connection).metadata_address, *nodes.addresses_on(connection, network)}
    reserved |= {each.gateway for each in store.all_of(connection, SubnetRecord, network_id=network.id)}
    for subnet in subnets:
        if own := _own_address(connection, subnet, owner_id):
            return subnet, own
        ((taken,),) = statements.stored_rows(connection, _TAKEN, {"subnet_id": subnet.id})
        if address := first_free(subnet, {*taken.split(","), *reserved}):
            return subnet, address
    raise no_free_address(network, subnets)


def no_free_address(network: NetworkRecord, subnets: Sequence[SubnetRecord]) -> SubnetExhausted:
    return SubnetExhausted(
        f"network {network.name} has no free address in {', '.join(each.cidr for each in subnets)}:"
        " add a subnet, or delete a server"
    )


def take(connection: Connection, subnet: SubnetRecord, address: str, owner_id: str) -> AddressRecord:
    """Record that an address is in use. AddressTaken."""
    network = store.get(connection, NetworkRecord, subnet.network_id)
    check_not_of_node(address, nodes.addresses_on(connection, network))
    record = AddressRecord(f"{subnet.network_id}/{address}", subnet.id, address, owner_id)
    try:
        store.add(connection, record)
    except store.NameTaken:
        raise address_in_use(subnet, address) from None
    return record


def check_not_of_node(address: str, node_addresses: Iterable[str]) -> None:
    """Raise AddressTaken if the address belongs to one of the cluster's own machines."""
    if address in node_addresses:
        raise AddressTaken(f"{address} belongs to one of the cluster's own machines; choose another address")


def address_in_use(subnet: SubnetRecord, address: str) -> AddressTaken:
    return AddressTaken(f"{address} is in use in subnet {subnet.name}; choose another address, or leave it out")


def release_addresses(connection: Connection, owner_id: str) -> None:
    for address in store.all_of(connection, AddressRecord, owner_id=owner_id):
        store.remove(connection, AddressRecord, address.id)


def release_port(connection: Connection, port_id: str) -> None:
    """Take a port whose NIC is gone from its server. Only a standalone one stays."""
    lock(connection)
    port = store.find(connection, PortRecord, port_id)
    if port is None:
        return
    if store.count_of(connection, RouterRecord, id=port.server_id, network_id=port.network_id):
        store.change(connection, RouterRecord, port.server_id, network_id="")
    if port.standalone:
        store.change(connection, PortRecord, port_id, server_id="", position=0)
    else:
        remove_port(connection, port_id)


def remove_port(connection: Connection, port_id: str) -> None:
    """Remove a port without a NIC. Its floating address stays with the project."""
    detach_floating(connection, port_id=port_id)
    remove_forwardings(connection, port_id=port_id)
    release_addresses(connection, port_id)
    store.remove(connection, PortRecord, port_id)


def release_server(connection: Connection, server_id: str) -> None:
    """Remove the ports of a server that is gone, and the router if it was one."""
    for port in ports_of(connection, server_id):
        release_port(connection, port.id)
    if store.remove(connection, RouterRecord, server_id):
        detach_floating(connection, router_id=server_id)


def remove_forwardings(connection: Connection, **where: str) -> None:
    """Remove these port forwardings. A floating address leaves its router with its last one."""
    for each in store.all_of(connection, PortForwardingRecord, **where):
        store.remove(connection, PortForwardingRecord, each.id)
        if not store.count_of(connection, PortForwardingRecord, floating_id=each.floating_id):
            store.change(connection, FloatingIpRecord, each.floating_id, router_id="")


def detach_floating(connection: Connection, **where: str) -> None:
    """Detach the matching floating addresses from their ports and routers, and remove their forwardings."""
    for floating in store.all_of(connection, FloatingIpRecord, **where):
        remove_forwardings(connection, floating_id=floating.id)
        store.change(connection, FloatingIpRecord, floating.id, port_id="", router_id="", fixed_address="")

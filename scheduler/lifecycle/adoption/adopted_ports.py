"""Ports for the NICs on project networks of a VM that is adopted again, because its records were lost.

Problem: such a NIC passes nothing without a port. Its host does not say which network it was on, and that network may have
been created anew.

Idea: its addresses name the network. They are those of the request, or else those that the guest reports.

Invariant: the ports are recorded with the request, so a refusal leaves the VM as it is. Undoing an adoption would take these
NICs out of its definition.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from ipaddress import ip_address, ip_network

from sqlalchemy import Connection

from scheduler.drivers.fabric import fabric_of
from scheduler.drivers.hypervisor import VmFacts
from scheduler.errors import RequestError
from scheduler.networks import ports
from scheduler.networks.layout import read_ports
from scheduler.networks.operations.hosts import is_switched
from scheduler.pools.links import PoolLink
from scheduler.records import store
from scheduler.records.network.networks import NetworkRecord, PortRecord, Protection, SubnetRecord
from scheduler.records.types import ServerRecord, TaskRecord
from scheduler.tasks.task_data.servers import AdoptVmData
from scheduler.transactions.operations import InUse, TransactionContext


@dataclass
class _Place:
    """The network and addresses of one NIC."""

    network: NetworkRecord
    addresses: list[str]


def add_switched_ports(
    transaction: TransactionContext, link: PoolLink, vm: VmFacts, server: ServerRecord, task: TaskRecord
) -> None:
    """Give each of the VM's NICs on a project network a port.

    Call it in the transaction that records the server and its adoption. Raises RequestError, InUse, AddressTaken,
    QuotaExceeded.
    """
    fabric, connection, wanted = fabric_of(link.hypervisor), transaction.connection, AdoptVmData.of(task.data)
    if not (macs := [mac for mac, network in vm.cards if fabric is not None and network == fabric.network.uuid]):
        return
    ports.lock(connection)
    networks = [
        each
        for each in store.all_of(connection, NetworkRecord)
        if (each.project == server.project or each.shared) and is_switched(link, each)
    ]
    known = {port.mac: port for mac in macs for port in store.all_of(connection, PortRecord, mac=mac)}
    given = _places(connection, networks, wanted.addresses, server.project)
    if given and len(given) != len(macs) - len(known):
        raise RequestError(
            f"VM {vm.name!r} has {len(macs) - len(known)} NICs that need a port, and the addresses are for {len(given)};"
            " give --address for each, in the order of the NICs"
        )
    for mac in macs:
        if mac in known:
            _attach(transaction, server, known[mac])
        else:
            place = given.pop(0) if given else _reported(connection, networks, vm, mac, server.project)
            _add(transaction, server, mac, place, wanted.groups)
    unused = {*wanted.addresses, *wanted.groups} - in_use(connection, server.id)
    if unused and len(macs) == len(vm.cards):
        raise RequestError("that address or security group fits none of the VM's networks")


def in_use(connection: Connection, server_id: str) -> set[str]:
    """The addresses and the ids of the security groups of a server's ports."""
    found = read_ports(connection, server_id)
    return {each for port in found for each in (*port.record.group_ids, *(fixed.address for fixed in port.fixed))}


def _places(
    connection: Connection, networks: Sequence[NetworkRecord], addresses: Sequence[str], project: str
) -> list[_Place]:
    """An IPv4 and an IPv6 address in a row are one NIC's if they are on one network. Addresses on none are left out."""
    found: list[_Place] = []
    for address in addresses:
        if (network := _network_of(connection, networks, address, project)) is None:
            continue
        last, version = found[-1] if found else None, ip_address(address).version
        if last and last.network == network and all(ip_address(each).version != version for each in last.addresses):
            last.addresses.append(address)
        else:
            found.append(_Place(network, [address]))
    return found


def _network_of(
    connection: Connection, networks: Sequence[NetworkRecord], address: str, project: str
) -> NetworkRecord | None:
    """Return the network that has a subnet with this address, or None.

    The project's own network comes before a shared one.
    """
    subnets = (each for network in networks for each in store.all_of(connection, SubnetRecord, network_id=network.id))
    ids = {each.network_id for each in subnets if ip_address(address) in ip_network(each.cidr)}
    found = [each for each in networks if each.id in ids]
    found = [each for each in found if each.project == project] or found
    if len(found) > 1:
        names = " and ".join(sorted(each.name for each in found))
        raise RequestError(
            f"{address} fits the networks {names}; give --address on another network, and replace the NIC afterwards"
        )
    return found[0] if found else None


def _reported(connection: Connection, networks: Sequence[NetworkRecord], vm: VmFacts, mac: str, project: str) -> _Place:
    """Place a NIC by the addresses that its guest reports.

    A guest's word gets it no address that a member of its project could not ask for.
    """
    found = _places(connection, networks, [address for _, of, address in vm.addresses if of == mac], project)
    if len(found) != 1:
        raise RequestError(
            f"the network of NIC {mac} of VM {vm.name!r} is not known; create it in project {project} if it is missing,"
            " and give the NIC's address with --address"
        )
    ports.check_addresses(connection, found[0].network.id, project, found[0].addresses)
    return found[0]


def _attach(transaction: TransactionContext, server: ServerRecord, port: PortRecord) -> None:
    """Give the server the existing port with its NIC's MAC. A standalone port can be older than the records' loss."""
    if port.server_id or port.project != server.project:
        raise InUse(f"the VM's MAC {port.mac} is in use by port {port.id} of project {port.project}")
    ports.add_nics(transaction.connection, transaction.new_id, server, [ports.NewNic("", port=port.id)], ())


def _add(
    transaction: TransactionContext, server: ServerRecord, mac: str, place: _Place, group_ids: Sequence[str]
) -> None:
    connection, network, groups = transaction.connection, place.network, tuple[str, ...]()
    if network.protection is Protection.SECURITY_GROUPS:
        groups = ports.checked_groups(connection, server.project, group_ids, [network])
        if not groups:
            raise RequestError(f"network {network.name} has security groups; name the server's with --security-group")
    port = ports.add_port(connection, transaction.new_id(), server, network, groups)
    store.change(connection, PortRecord, port.id, mac=mac)
    ports.allocate(
        connection, network, port.id, place.addresses, [ip_address(each).version for each in place.addresses]
    )

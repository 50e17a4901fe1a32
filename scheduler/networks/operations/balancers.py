"""A load balancer's record and the port of its address, created and removed in one transaction.

The port's `server_id` is the load balancer's id. So it can't be deleted, readdressed or attached to a server meanwhile.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, replace

from sqlalchemy import Connection

from scheduler.errors import RequestError
from scheduler.networks import ports
from scheduler.networks.addresses import parse_address, version_of
from scheduler.networks.balancers.configuration import Configuration, read_configuration, save
from scheduler.networks.balancers.wanted import Settings, Vip
from scheduler.networks.errors import PortInUse, Unenforceable
from scheduler.networks.operations.balancer_parts import with_settings
from scheduler.records import store
from scheduler.records.network.balancers import BalancerRecord
from scheduler.records.network.networks import AddressRecord, NetworkRecord, PortRecord, SubnetRecord
from scheduler.transactions import references
from scheduler.transactions.display_names import names_for
from scheduler.transactions.operations import TransactionContext, check_name


def network_of(connection: Connection, vip: Vip, project: str) -> NetworkRecord:
    """The one network that all of `vip` is on. RequestError, NoSuchRecord."""
    names = [vip.network] if vip.network else []
    if vip.subnet:
        names.append(references.find_subnet(connection, vip.subnet, project).network_id)
    if vip.port:
        names.append(references.owned(connection, PortRecord, vip.port, project).network_id)
    networks = {references.joinable_network(connection, name, project) for name in names}
    if not networks:
        raise RequestError("a load balancer needs a subnet, a network or a port for its address")
    if len(networks) > 1:
        raise RequestError("the load balancer's subnet, network and port do not belong together; name one of them")
    return networks.pop()


def draft(
    transaction: TransactionContext, project: str, network: NetworkRecord, vip: Vip, *, id_: str = ""
) -> BalancerRecord:
    """A load balancer that holds its port and address. It has no name and is not stored yet. RequestError, PortInUse."""
    connection, balancer_id = transaction.connection, id_ or transaction.new_id()
    subnet_id = vip.subnet and references.find_subnet(connection, vip.subnet, project).id
    if vip.port:
        port = references.owned(connection, PortRecord, vip.port, project)
        if port.server_id:
            raise PortInUse(f"port {port.name or port.id} is in use by {port.server_id}; name a free port")
        if port.qos_policy_id:
            raise Unenforceable(f"port {port.name or port.id} has a QoS policy, which a load balancer can't have")
        held = _address_on(connection, port, subnet_id, vip.address)
        store.change(connection, PortRecord, port.id, server_id=balancer_id)
    else:
        port = ports.add_standalone_port(connection, transaction.new_id(), project, network, ())
        held = _allocate(connection, network, port, ports.WantedAddress(subnet_id, vip.address))
        name = f"octavia-lb-{balancer_id}"  # scripts and cloud-provider-openstack's users look for it by this name
        store.change(connection, PortRecord, port.id, server_id=balancer_id, standalone=False, name=name)
    return BalancerRecord(
        id=balancer_id,
        project=check_name("project", project),
        network_id=network.id,
        subnet_id=held.subnet_id,
        port_id=port.id,
        address=held.address,
        created_s=transaction.now_s,
    )


def _address_on(connection: Connection, port: PortRecord, subnet_id: str, written: str) -> AddressRecord:
    address = written and str(parse_address(written))
    held = store.all_of(connection, AddressRecord, owner_id=port.id)
    fitting = [each for each in held if subnet_id in ("", each.subnet_id) and address in ("", each.address)]
    if not fitting:
        known = ", ".join(each.address for each in held) or "none"
        raise RequestError(f"port {port.name or port.id} has no fitting address; it has {known}")
    return min(fitting, key=lambda each: ":" in each.address)


def _allocate(
    connection: Connection, network: NetworkRecord, port: PortRecord, wanted: ports.WantedAddress
) -> AddressRecord:
    versions = {version_of(each) for each in store.all_of(connection, SubnetRecord, network_id=network.id)}
    if not versions:
        raise RequestError(f"network {network.name} has no subnet; create a subnet on it first")
    if address := ports.choose(connection, network, wanted, port.id):
        return ports.allocate(connection, network, port.id, [address], [parse_address(address).version])[0]
    return ports.allocate(connection, network, port.id, versions=[min(versions)])[0]


def update(transaction: TransactionContext, record: BalancerRecord, settings: Settings) -> BalancerRecord:
    """Store a load balancer's new settings, and return its record. Raises RequestError."""
    record = replace(with_settings(record, replace(settings, new_name=None)), updated_s=transaction.now_s)
    if settings.new_name is not None:
        names = names_for(transaction.connection, BalancerRecord, record.id, settings.new_name, project=record.project)
        record = replace(record, **names)
    store.change(transaction.connection, BalancerRecord, record.id, **asdict(record))
    return record


def set_groups(connection: Connection, record: BalancerRecord, names: Sequence[str]) -> None:
    """Give its port these security groups. Without any, the port is not filtered. Unenforceable, NoSuchRecord."""
    network = store.get(connection, NetworkRecord, record.network_id)
    group_ids = ports.checked_groups(connection, record.project, names, [network])
    if group_ids and not store.get(connection, PortRecord, record.port_id).port_security:
        raise RequestError("security groups need port security; switch it on for the load balancer's port")
    store.change(connection, PortRecord, record.port_id, group_ids=group_ids)


def delete(transaction: TransactionContext, record: BalancerRecord, *, cascade: bool) -> None:
    """A port that existed before it stays. RequestError if it has parts, unless `cascade`."""
    connection = transaction.connection
    configuration = read_configuration(connection, record)
    if configuration.parts and not cascade:
        raise RequestError(
            f"load balancer {record.name} has listeners or pools; delete them first, or ask for a cascade"
        )
    save(connection, configuration, Configuration(record), transaction.now_s)
    store.remove(connection, BalancerRecord, record.id)
    ports.release_port(connection, record.port_id)

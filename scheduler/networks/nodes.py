"""The addresses of the cluster's own machines, and the ports that guests behind routers may reach there.

Problem: an external network is often the hosts' own LAN. A floating IP with a host's address takes that host off the
network, and a router gives its guests a way to SSH and everything else that listens on a node.

Idea: the controller keeps the machines' addresses in the database. So they count in each transaction that allocates an
address, and also while their machine is down.

Rejected: an AddressRecord for each. Its subnet could not be deleted, and an existing conflict could not be recorded.

Invariant: overlays and projects' private VLANs are not affected. Their addresses may overlap with the nodes'.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, field
from typing import Final

from sqlalchemy import Connection

from ringstead_common.messages import short
from scheduler.drivers.network_plan import NodeFilter, PortRange
from scheduler.errors import RequestError
from scheduler.records import store
from scheduler.records.infrastructure.pool_notes import read_note, write_note
from scheduler.records.network.networks import AddressRecord, FloatingIpRecord, NetworkRecord, PortRecord, SubnetRecord

_NO_POOL: Final = ""
_NODES: Final = "node-addresses"
_POLICY: Final = "node-ports"


@dataclass(frozen=True, slots=True)
class Nodes:
    """The addresses of each node and host by its name, and the TCP ports of S3, the APIs and the console."""

    addresses: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    service_ports: tuple[int, ...] = ()
    proxies: tuple[tuple[str, int], ...] = ()
    """The address and port of S3 on each node."""

    def owners(self) -> dict[str, str]:
        """The machines' names by address."""
        return {address: name for name, each in self.addresses.items() for address in each}


@dataclass(frozen=True, slots=True)
class PortPolicy:
    """The operator's choice. While `restricted`, only the service ports and those in `allowed` are open."""

    restricted: bool = False
    allowed: tuple[PortRange, ...] = ()


@dataclass(frozen=True, slots=True)
class Conflict:
    """An address that a machine has, and that is also given out."""

    address: str
    text: str
    remedy: str


def read_nodes(connection: Connection) -> Nodes:
    """Return the nodes' addresses and ports, as a controller last saw them."""
    plain = json.loads(read_note(connection, _NO_POOL, _NODES) or "{}")
    addresses = {name: tuple(each) for name, each in plain.get("addresses", {}).items()}
    proxies = tuple((address, port) for address, port in plain.get("proxies", ()))
    return Nodes(addresses, tuple(plain.get("service_ports", ())), proxies)


def read_policy(connection: Connection) -> PortPolicy:
    """Read which of the nodes' ports guests may reach.

    A cloud of release 0.3 or earlier has none stored, and is not restricted.
    """
    plain = json.loads(read_note(connection, _NO_POOL, _POLICY) or "{}")
    return PortPolicy(plain.get("restricted", False), tuple(PortRange(**each) for each in plain.get("allowed", ())))


def write(connection: Connection, value: Nodes | PortPolicy) -> None:
    key = _NODES if isinstance(value, Nodes) else _POLICY
    store.lock_name(connection, key)
    write_note(connection, _NO_POOL, key, json.dumps(asdict(value)).encode())


def parse_ports(text: str) -> PortRange:
    """Parse a range of ports such as `22`, `53/udp` or `9000-9100/tcp`. Raises RequestError."""
    found = re.fullmatch(r"([0-9]{1,5})(?:-([0-9]{1,5}))?(?:/(tcp|udp))?", text.strip().lower())
    if not found or not 1 <= int(found[1]) <= int(found[2] or found[1]) <= 65535:
        raise RequestError(f"{short(text)!r} is not a port from 1 to 65535; write it like 53/udp or 9000-9100/tcp")
    return PortRange("udp" if found[3] == "udp" else "tcp", int(found[1]), int(found[2] or found[1]))


def leads_to_nodes(network: NetworkRecord) -> bool:
    """Whether a node's address means that node on this network."""
    return network.kind == "flat" or (network.kind == "vlan" and (network.external or network.shared))


def addresses_on(connection: Connection, network: NetworkRecord) -> set[str]:
    """The machines' addresses, if they must not be given out on this network."""
    return set(read_nodes(connection).owners()) if leads_to_nodes(network) else set()


def read_filter(connection: Connection, networks: Iterable[NetworkRecord]) -> NodeFilter | None:
    """The filter for the plan. None while all ports are open."""
    if not (policy := read_policy(connection)).restricted:
        return None
    nodes = read_nodes(connection)
    return NodeFilter(
        tuple(sorted(each.id for each in networks if leads_to_nodes(each))),
        tuple(sorted(nodes.owners())),
        (*(PortRange("tcp", each, each) for each in nodes.service_ports), *policy.allowed),
    )


def conflicts(connection: Connection) -> list[Conflict]:
    """Return the nodes' addresses that something in the cloud has too.

    They come from earlier releases, or from a machine that got its address later.
    """
    owners, found = read_nodes(connection).owners(), []
    table = store.TABLES[AddressRecord]
    for used in connection.execute(table.select().where(table.c.address.in_(owners)).order_by(table.c.id)).all():
        subnet = store.find(connection, SubnetRecord, used.subnet_id)
        network = store.find(connection, NetworkRecord, subnet.network_id) if subnet else None
        if network is not None and leads_to_nodes(network):
            machine, holder = owners[used.address], _holder(connection, used.owner_id)
            text = f"{used.address} belongs to {machine}, but {holder} also has it on network {network.name}"
            found.append(Conflict(used.address, text, f"delete it there, or give {machine} another address"))
    return found


def _holder(connection: Connection, owner_id: str) -> str:
    if floating := store.find(connection, FloatingIpRecord, owner_id):
        return f"a floating IP of project {floating.project}"
    port = store.find(connection, PortRecord, owner_id)
    return f"port {port.name or port.id} of project {port.project}" if port else "the DHCP service"

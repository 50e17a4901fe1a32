"""Which nodes are compute hosts. Pure.

A node is a host if its node.toml says so. Its agent enters it in a record of the store, from which the agents of all nodes
write their controllers' list of hosts.

That record is a second one beside the cluster record, and names nodes only by number. Release 0.2 would fail on a new field
in the cluster record, and never reads or writes this one. Addresses, and the end of a membership, come from the cluster
record, so they are right even after a node of release 0.2 has changed them.

The record also has the nodes that are in maintenance, hosts or not, and the cluster's address, because every agent reads it
anyway. Release 0.3 ignores these. It also drops each node's `Endpoints` when it writes, and the nodes enter them again.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

import msgpack

from ringstead.errors import RingsteadError
from ringstead.node.record import DISKS_MAX, Member, Place, Record
from ringstead.processes.sockets import tcp_address

VERSION: Final = 1


def compute_port(node_port: int) -> int:
    """The first port after those of a node's disks."""
    return node_port + DISKS_MAX + 1


def compute_address(place: Place) -> str:
    return tcp_address(place.address, compute_port(place.port))


class Endpoints(NamedTuple):
    """The addresses of all interfaces of a node, and its ports for S3 and the APIs."""

    addresses: tuple[str, ...] = ()
    ports: tuple[int, ...] = ()


@dataclass(frozen=True)
class HostPorts:
    """The ports of the hosts' agents, by node number."""

    ports: Mapping[int, int] = field(default_factory=dict)
    maintenance: frozenset[int] = frozenset()
    """The numbers of the nodes in maintenance. Some may have left the cluster since."""
    address: str = ""
    """The cluster's address, if it has one."""
    endpoints: Mapping[int, Endpoints] = field(default_factory=dict)
    """By node number."""

    def with_node(self, member: Member, *, is_host: bool) -> HostPorts:
        """Return the list with this node entered as a host, or left out."""
        ports = {number: port for number, port in self.ports.items() if number != member.number}
        if is_host:
            ports[member.number] = compute_port(member.place.port)
        return replace(self, ports=ports)

    def addresses(self, record: Record) -> dict[str, str]:
        """The addresses by name, for those that are members."""
        hosts = (member for member in record.members if member.number in self.ports)
        return {host.name: tcp_address(host.place.address, self.ports[host.number]) for host in hosts}

    def all_endpoints(self, record: Record) -> tuple[dict[str, list[str]], list[int]]:
        """The addresses of each member and of the cluster itself, by name, and all ports for S3 and the APIs."""
        known = {member: self.endpoints.get(member.number, Endpoints()) for member in record.members}
        addresses = {member.name: sorted({member.place.address, *each.addresses}) for member, each in known.items()}
        shared = {"the cluster": [self.address]} if self.address else {}
        return addresses | shared, sorted({port for each in known.values() for port in each.ports})

    def proxies(self, record: Record) -> list[tuple[str, int]]:
        """The address and port of S3 on each member that has said its ports."""
        known = ((member, self.endpoints.get(member.number, Endpoints()).ports) for member in record.members)
        return [(member.place.address, ports[0]) for member, ports in known if ports]

    def dumps(self) -> bytes:
        more = {
            "maintenance": sorted(self.maintenance),
            "address": self.address,
            "endpoints": sorted(self.endpoints.items()),
        }
        listed = {name: value for name, value in more.items() if value}
        return bytes(msgpack.packb({"version": VERSION, "ports": sorted(self.ports.items()), **listed}))

    @classmethod
    def loads(cls, data: bytes | None) -> HostPorts:
        """The reverse of `dumps`. No record means that no node has been a host yet."""
        if data is None:
            return cls()
        plain = msgpack.unpackb(data)
        if plain["version"] != VERSION:
            raise RingsteadError("the list of hosts was written by a newer version of Ringstead; upgrade this node")
        endpoints = {number: Endpoints(*map(tuple, each)) for number, each in plain.get("endpoints", ())}
        return cls(dict(plain["ports"]), frozenset(plain.get("maintenance", ())), plain.get("address", ""), endpoints)


@dataclass(frozen=True)
class HostReport:
    """What a host says of itself. With a `problem`, the other fields say nothing."""

    hypervisor: str = ""
    server_count: int = 0
    disk_count: int = 0
    """On its own storage. Cached images do not count."""
    problem: str = ""
    copy_count: int = 0
    """The copies of disks on the ring. Earlier versions report none."""

    def check_empty(self, member: Member) -> None:
        """Raise RingsteadError unless the host is known to have nothing that would be lost with it."""
        if self.problem:
            raise RingsteadError(f"{member} may still have servers, and cannot be checked: {self.problem}")
        if self.server_count or self.disk_count:
            raise RingsteadError(
                f"{member} still has servers ({self.server_count}) or local disks ({self.disk_count}); run "
                f"`ringstead host evacuate {member.name} --wait`, and move or delete its volumes"
            )
        if self.copy_count:
            raise RingsteadError(
                f"{member} still has copies of disks on the ring ({self.copy_count}); `ringstead host evacuate "
                f"{member.name} --wait` moves them, if its zone or a fourth one has another host"
            )

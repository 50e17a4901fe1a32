"""Random projects, and a simple model of who reaches whom. It shares no code with the product.

Both projects use the same addresses: network N has 10.0.N.0/24 and fd00:N::/64.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from ipaddress import ip_address, ip_network
from random import Random

OUTSIDER = "203.0.113.1"
"""A machine on the external network."""
SERVICES = (("tcp", 22), ("tcp", 80), ("udp", 80), ("tcp", 30500), ("icmp", 0))
GROUPS = ("red", "green", "blue")
_CIDRS = {
    4: ("10.0.1.0/24", "10.0.2.0/24", "10.0.0.0/8", "10.0.1.11/32", "203.0.113.0/24"),
    6: ("fd00:1::/64", "fd00:2::/64", "fd00::/16", "fd00:1::11/128"),
}


def version(address):
    return ip_address(address).version


@dataclass(frozen=True)
class Rule:
    group: str
    direction: str
    version: int
    protocol: str
    ports: tuple[int, int] | None = None
    icmp_type: int = -1
    cidr: str = ""
    remote_group: str = ""

    def covers(self, protocol, port, remote):
        if version(remote) != self.version or self.protocol not in ("any", protocol):
            return False
        if self.cidr and ip_address(remote) not in ip_network(self.cidr):
            return False
        is_ping = self.icmp_type in (-1, 8 if self.version == 4 else 128)
        return is_ping and (self.ports is None or self.ports[0] <= port <= self.ports[1])


@dataclass
class Server:
    name: str
    network: int
    number: int
    host: int
    groups: tuple[str, ...] | None
    """None: it has no port security."""
    floating: str = ""

    def address(self, ip_version):
        return f"10.0.{self.network}.{self.number}" if ip_version == 4 else f"fd00:{self.network}::{self.number}"


@dataclass
class Project:
    name: str
    servers: list[Server]
    rules: list[Rule]
    routed: set[tuple[int, int]]
    """Network and IP version of each subnet that its router has."""
    gateway: str
    """Its router's address outside, if it has one."""
    forwarded: dict[tuple[str, str, int], tuple[Server, int]] = field(default_factory=dict)

    def allows(self, server, direction, protocol, port, remote):
        def has_remote(group):
            return any(
                group in (each.groups or ()) and each.address(version(remote)) == remote for each in self.servers
            )

        return server.groups is None or any(
            rule.covers(protocol, port, remote) and (not rule.remote_group or has_remote(rule.remote_group))
            for rule in self.rules
            if rule.group in server.groups and rule.direction == direction
        )


def random_rule(random: Random) -> Rule:
    ip_version, protocol = random.choice((4, 4, 6)), random.choice(("any", "any", "tcp", "tcp", "udp", "icmp", "4"))
    ports = random.choice((None, (22, 22), (23, 80), (30000, 32767))) if protocol in ("tcp", "udp") else None
    icmp_type = random.choice((-1, 8 if ip_version == 4 else 128, 13)) if protocol == "icmp" else -1
    remote = random.choice(
        ({}, {}, {"cidr": random.choice(_CIDRS[ip_version])}, {"remote_group": random.choice(GROUPS)})
    )
    direction = random.choice(("ingress", "ingress", "egress"))
    return Rule(random.choice(GROUPS), direction, ip_version, protocol, ports, icmp_type, **remote)


def random_groups(random: Random) -> tuple[str, ...] | None:
    return None if random.random() < 0.15 else tuple(random.sample(GROUPS, random.choice((0, 1, 2, 2, 3, 3))))


def random_project(random: Random, name: str, first_outside: int) -> Project:
    """Its addresses on the external network count up from `first_outside`."""
    servers = [
        Server(f"{name}{index}", 1 + index % 2, 11 + index // 2, random.randrange(3), random_groups(random))
        for index in range(5)
    ]
    usual = [Rule(group, "egress", each, "any") for group in GROUPS for each in (4, 6) if random.random() < 0.6]
    rules = list(dict.fromkeys([*usual, *(random_rule(random) for _ in range(10))]))
    routed = {(network, each) for network in (1, 2) for each in (4, 6) if random.random() < 0.8}
    outside = (f"203.0.113.{first_outside + index}" for index in range(20))
    project = Project(name, servers, rules, routed, next(outside) if random.random() < 0.85 else "")
    for server in servers:
        if project.gateway and (server.network, 4) in routed:
            if random.random() < 0.4:
                server.floating = next(outside)
            elif random.random() < 0.5:
                protocol, port = random.choice(SERVICES[:4])
                project.forwarded[next(outside), protocol, port] = server, 80
    return project


def answer(projects: list[Project], project: Project | None, sender: Server | None, address, protocol, port) -> str:
    """`NAME sees ADDRESS`, or "" if nothing gets through. Without a sender, the outsider asks."""
    ip_version = version(address)
    source = OUTSIDER if sender is None else sender.address(ip_version)

    def arrive(owner, receiver, at_port, seen):
        return f"{receiver.name} sees {seen}" if owner.allows(receiver, "ingress", protocol, at_port, seen) else ""

    if project is not None and sender is not None:
        if not project.allows(sender, "egress", protocol, port, address):
            return ""
        is_routed = (sender.network, ip_version) in project.routed
        for receiver in (each for each in project.servers if each.address(ip_version) == address):
            is_near = receiver.network == sender.network
            is_reached = is_near or (is_routed and (receiver.network, ip_version) in project.routed)
            return arrive(project, receiver, port, source) if is_reached else ""
        if not (is_routed and project.gateway and ip_version == 4):
            return ""
        source = sender.floating or project.gateway
        if address == OUTSIDER:
            return f"outsider sees {source}"
    for owner in projects:
        for receiver in (each for each in owner.servers if each.floating == address):
            return arrive(owner, receiver, port, source)
        if (address, protocol, port) in owner.forwarded:
            return arrive(owner, *owner.forwarded[address, protocol, port], source)
    return ""

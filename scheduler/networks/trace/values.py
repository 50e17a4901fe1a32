"""What a trace is asked, and what it answers."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from enum import StrEnum
from ipaddress import ip_address, ip_network
from typing import Final

from ringstead_common.messages import short
from scheduler.drivers.fabric import FabricStatus
from scheduler.drivers.network_plan import NetworkPlan, version_of
from scheduler.errors import RequestError
from scheduler.networks.addresses import parse_address

PROTOCOLS: Final = ("tcp", "udp", "icmp")
_ADDRESS_AND_PORT: Final = re.compile(r"(?:\[(.*)\]|([^:]*)):([0-9]{1,9})")


class Outcome(StrEnum):
    """The result of a step or a whole trace. `unknown`: the connection goes where Ringstead or the caller cannot see."""

    PASSES = "passes"
    BLOCKED = "blocked"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class Step:
    """What happens at one server, group, network, router or load balancer."""

    subject: str
    text: str
    outcome: Outcome = Outcome.PASSES


@dataclass(frozen=True, slots=True)
class Trace:
    """The steps in their order. The last one decides."""

    steps: tuple[Step, ...]

    @property
    def outcome(self) -> Outcome:
        return self.steps[-1].outcome


@dataclass(frozen=True, slots=True)
class Packet:
    """The first of a connection. For `icmp` it is a ping, and has no port."""

    source: str
    destination: str
    protocol: str
    port: int = 0

    @property
    def version(self) -> int:
        """The IP version: 4 or 6."""
        return version_of(self.destination)

    @property
    def service(self) -> str:
        """The protocol and port in words, such as `tcp port 22` or `ping`."""
        return "ping" if self.protocol == "icmp" else f"{self.protocol} port {self.port}"


@dataclass(frozen=True, slots=True)
class Scene:
    """The plan, and what a trace needs beside it.

    names          by id, of the things that the caller may see; a trace ends at any other port
    own_networks   the ids of the networks whose unused addresses the caller may know
    order          the place of each port among its server's, by MAC
    stopped        the ids of the servers that do not run
    elsewhere      the ids of the servers on pools that do not carry out the plan
    """

    plan: NetworkPlan
    status: FabricStatus
    names: Mapping[str, str]
    own_networks: Collection[str]
    order: Mapping[str, int]
    stopped: Collection[str] = ()
    elsewhere: Collection[str] = ()


class Ended(Exception):
    """The trace goes no further than this step."""

    def __init__(self, subject: str, text: str, outcome: Outcome = Outcome.BLOCKED) -> None:
        self.step = Step(subject, text, outcome)


def is_in(address: str, cidr: str) -> bool:
    """Return whether the address is in the CIDR. It is not if their IP versions differ."""
    return ip_address(address) in ip_network(cidr, strict=False)


def parse_target(text: str, protocol: str) -> Packet:
    """Parse `ADDRESS:PORT`, `[IPV6]:PORT`, or an address alone for a ping, into a packet without a source.

    Raises RequestError.
    """
    if protocol not in ("", *PROTOCOLS):
        raise RequestError(f"protocol {short(protocol)!r} is not one of {', '.join(PROTOCOLS)}")
    found = _ADDRESS_AND_PORT.fullmatch(text := text.strip())
    address = parse_address((found[1] or found[2] or "") if found else text.removeprefix("[").removesuffix("]"))
    if address.is_loopback or address.is_multicast or address.is_unspecified:
        raise RequestError(f"{address} is not the address of another machine")
    if found is None:
        if protocol in ("tcp", "udp"):
            raise RequestError(f"{protocol} needs a port: write it like 10.0.0.5:22 or [fd00::5]:22")
        return Packet("", str(address), "icmp")
    if protocol == "icmp":
        raise RequestError("icmp has no ports: name the address alone")
    if not 1 <= int(found[3]) <= 65535:
        raise RequestError(f"port {found[3]} is outside 1-65535")
    return Packet("", str(address), protocol or "tcp", int(found[3]))

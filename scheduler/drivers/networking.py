"""What networking needs of a pool. Like the verbs of `hypervisor.py`, these can be repeated and raise its errors."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal, Protocol

import trio

from scheduler.drivers.hypervisor import Hypervisor
from scheduler.records.network.networks import Protection


@dataclass(frozen=True, slots=True)
class Flow:
    """One stateless rule of a host's switch. The matching flow with the highest priority decides.

    `to` matches the source MAC with the destination address and port; `from` matches the destination MAC with the source
    address and port. An empty `mac` and port 0 match anything.
    """

    priority: int
    allow: bool
    direction: Literal["to", "from"]
    mac: str
    cidr: str
    protocol: str = "ip"
    port: int = 0


@dataclass(frozen=True, slots=True)
class WantedNic:
    """A NIC as it should be. It may only send from the addresses in `locked_to`, if there are any.

    `address` is the IPv4 address of a NIC with flows.
    """

    mac: str
    locked_to: tuple[str, ...] = ()
    flows: tuple[Flow, ...] = ()
    address: str = ""


@dataclass(frozen=True, slots=True)
class NicFacts:
    """A NIC as the pool has it. `addresses` are what the guest reports, and may be lies."""

    mac: str
    network: str
    plugged: bool
    addresses: tuple[str, ...]
    ssh_port: int = 0
    """The port on its host's loopback that is forwarded to the guest's SSH port; 0 if there is none."""


@dataclass(frozen=True, slots=True)
class GuestDisk:
    """A disk in a server, with the name of its storage repository."""

    device: str
    name: str
    size_bytes: int
    storage: str


@dataclass(frozen=True, slots=True)
class GuestFacts:
    """What a pool knows about a server's guest.

    tools, system    the version of the guest tools and the operating system that they report; empty without tools
    started_s        when it was started, by the pool's clock; 0 while it does not run
    data             what `set_guest_data` wrote, and what the guest has added
    filter_problem   why its flows could not be applied at the last attempt
    """

    cards: tuple[NicFacts, ...] = ()
    disks: tuple[GuestDisk, ...] = ()
    tools: str = ""
    system: str = ""
    started_s: float = 0.0
    data: Mapping[str, str] = field(default_factory=dict)
    filter_problem: str = ""


class Networking(Protocol):
    updating: trio.Lock
    """Held from reading the records until the pool has them, so that older records do not overwrite newer ones."""

    def guests(self) -> Mapping[str, GuestFacts]:
        """The guests by server id, as last seen. Calls nothing."""
        ...

    async def cannot_enforce(self, protection: Protection, *, network: str = "", device: str = "") -> Mapping[str, str]:
        """The hosts that cannot enforce it on the network of that uuid, or on a new VLAN of that device: uuid -> reason."""
        ...

    async def set_cards(self, server_id: str, nics: Sequence[tuple[str, WantedNic]], remove: str = "") -> None:
        """Give a server these NICs, each on the network of that uuid, and plug them in if it runs. Other NICs that this
        verb made are removed, and so is the one with the MAC `remove`."""
        ...

    async def update_cards(self, server_nics: Mapping[str, Sequence[WantedNic]]) -> None:
        """Update the locks and flows of those of these NICs that exist. Adds and removes no NIC."""
        ...

    async def enforce(self) -> None:
        """Give each live host the flows of the NICs on it."""
        ...

    async def set_guest_data(self, server_id: str, data: Mapping[str, str]) -> None:
        """Replace the values that the guest can read from its hypervisor."""
        ...

    async def create_vlan(self, network_id: str, name: str, device: str, tag: int) -> None:
        """Create a network of that name on a VLAN of each host's interface."""
        ...

    async def delete_vlan(self, network_id: str) -> None:
        """Remove what `create_vlan` made. WrongState while a VM is on it."""
        ...


def networking_of(hypervisor: Hypervisor) -> Networking | None:
    """A driver's networking. It is optional: `Hypervisor` was released without it."""
    networking: Networking | None = getattr(hypervisor, "networking", None)
    return networking

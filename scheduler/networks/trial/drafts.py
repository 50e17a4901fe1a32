"""The changes of networks that a plan wants.

A *key* is the id of a record, or any other text that stands for something planned. An empty key is not known yet.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from scheduler.networks.operations.subnets import NewSubnet
from scheduler.networks.ports import WantedAddress


@dataclass(frozen=True, slots=True, kw_only=True)
class Draft:
    """One change. `label` comes back with its finding. Unless it `is_certain`, it can only help the other drafts."""

    label: str = ""
    is_certain: bool = True


@dataclass(frozen=True, slots=True)
class SubnetDraft(Draft):
    """A subnet. Without `wanted`, its addresses are not known. With `has_dhcp`, the hosts take one of them."""

    key: str
    network: str
    wanted: NewSubnet | None = None
    has_dhcp: bool = False


@dataclass(frozen=True, slots=True)
class PortDraft(Draft):
    """Something that takes addresses. `key` is its owner's: a server has a draft for each NIC.

    A key that exists gives up the addresses that it has. With `port`, a server uses that port and takes no address.
    """

    key: str
    network: str = ""
    addresses: tuple[WantedAddress, ...] = ()
    role: Literal["port", "floating", "gateway"] = "port"
    mac: str = ""
    port: str = ""


@dataclass(frozen=True, slots=True)
class InterfaceDraft(Draft):
    """A router joins a subnet as its gateway, or through a port."""

    router: str
    subnet: str = ""
    port: str = ""


@dataclass(frozen=True, slots=True)
class LinkDraft(Draft):
    """A floating IP is pointed at a port, or at a server or load balancer."""

    floating: str
    target: str


@dataclass(frozen=True, slots=True)
class Wiring:
    """All drafts of a plan.

    freed         the ids of what may be deleted or changed before the drafts need its addresses
    replaced      the ids of what stays until the end, but hands over the addresses that a draft names
    is_complete   False if further changes are known only later, which may bring a missing subnet or router
    """

    subnets: tuple[SubnetDraft, ...] = ()
    ports: tuple[PortDraft, ...] = ()
    interfaces: tuple[InterfaceDraft, ...] = ()
    links: tuple[LinkDraft, ...] = ()
    freed: tuple[str, ...] = ()
    replaced: tuple[str, ...] = ()
    is_complete: bool = True

    @property
    def draft_count(self) -> int:
        return len(self.subnets) + len(self.ports) + len(self.interfaces) + len(self.links)


@dataclass(frozen=True, slots=True)
class Finding:
    """Why the draft with this label would be refused."""

    label: str
    text: str

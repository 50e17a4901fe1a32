"""A port's own protection: whether it has its network's, and the further addresses that it may send from.

The rules are Neutron's. Security groups and address pairs need port security.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from ipaddress import ip_interface
from typing import Final

from ringstead_common.messages import short
from scheduler.errors import RequestError
from scheduler.networks.addresses import parse_mac
from scheduler.networks.errors import Unenforceable
from scheduler.records.network.networks import NetworkRecord, PortRecord, Protection
from scheduler.transactions.operations import InUse

PAIRS_MAX: Final = 100
"""The address pairs for one port. Neutron allows 10."""


@dataclass(frozen=True, slots=True)
class WantedPair:
    """An address or a CIDR. Without a MAC, it is the port's own."""

    address: str
    mac: str = ""


def parse_pairs(port: PortRecord, wanted: Sequence[WantedPair]) -> tuple[tuple[str, str], ...]:
    """Check allowed address pairs, and return them as a port's record has them.

    An address stays an address, because clients compare what they read. Raises RequestError.
    """
    if len(wanted) > PAIRS_MAX:
        raise RequestError(f"a port has at most {PAIRS_MAX} allowed address pairs; use a CIDR")
    pairs = tuple((parse_mac(each.mac or port.mac), _addresses(each.address.strip())) for each in wanted)
    if len({(mac, ip_interface(block).network) for mac, block in pairs}) < len(pairs):
        raise RequestError("an allowed address pair is given twice")
    return pairs


def _addresses(text: str) -> str:
    try:
        given = None if "%" in text else ip_interface(text)
    except ValueError:
        given = None
    if given is None or given.network.is_multicast:
        raise RequestError(f"{short(text)!r} is not a unicast address or a CIDR; write it like 10.0.0.5 or 10.1.0.0/24")
    return str(given if "/" in text else given.ip)


def loosens(old: PortRecord, new: PortRecord) -> bool:
    """Whether the change lets a port send from more addresses."""
    return (old.port_security and not new.port_security) or not {*new.address_pairs} <= {*old.address_pairs}


def security_of(network: NetworkRecord, wanted: bool | None) -> bool | None:
    """The `port_security` of a port that asks for this. A network without protection has nothing to switch."""
    if network.protection is not Protection.NONE:
        return wanted
    if wanted:
        raise Unenforceable(f"all ports of network {network.name} have the protection none: use another network")
    return None


def check_consistent(old: PortRecord, new: PortRecord, network: NetworkRecord) -> None:
    """Check that a changed port has port security if it has address pairs or groups.

    Raises RequestError or InUse, where Neutron answers with 400 or 409.
    """
    if new.address_pairs and (not new.port_security or network.protection is Protection.NONE):
        raise InUse("allowed address pairs need port security; without it a port may send from any address")
    if new.group_ids and not new.port_security:
        if new.group_ids == old.group_ids:
            raise InUse("the port has security groups, which need port security; take it out of them first")
        raise RequestError("security groups need port security; switch it on, or name no group")

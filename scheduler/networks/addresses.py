"""Address arithmetic: parsing what people type, and choosing a free address. Pure.

Addresses are stored in their canonical text, so two spellings of one IPv6 address are one row.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Collection
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_interface, ip_network
from typing import Final, TypeAlias

from ringstead_common.messages import short
from scheduler.drivers.network_plan import link_local as link_local
from scheduler.errors import RequestError
from scheduler.records.network.networks import SubnetRecord

Address: TypeAlias = IPv4Address | IPv6Address
Block: TypeAlias = IPv4Network | IPv6Network
_UNICAST_MAC: Final = re.compile(r"(?!00(:00){5})[0-9a-f][02468ace](:[0-9a-f]{2}){5}")


def parse_mac(text: str) -> str:
    """A unicast MAC, in lower case and with colons. RequestError."""
    mac = text.lower().replace("-", ":")
    if not _UNICAST_MAC.fullmatch(mac):
        raise RequestError(f"{short(text)!r} is not a unicast MAC address; write it like 02:00:00:00:00:05")
    return mac


def parse_address(text: str) -> Address:
    """An IPv4 or IPv6 address without a scope. RequestError."""
    try:
        if "%" not in text:
            return ip_address(text.strip())
    except ValueError:
        pass
    raise RequestError(f"{short(text)!r} is not an IP address; write it like 10.0.0.5")


def parse_cidr(text: str, *, host_bits: bool = False) -> Block:
    """A block of addresses; a single address is a block of one. With `host_bits`, the enclosing block. RequestError."""
    try:
        given = None if "%" in text else ip_interface(text.strip())
    except ValueError:
        given = None
    if given is None:
        raise RequestError(f"{short(text)!r} is not a CIDR; write it like 10.0.0.0/24")
    if given.ip != given.network.network_address and not host_bits:
        raise RequestError(f"{given} has host bits set; write {given.network} for the whole block")
    return given.network


def host_range(block: Block) -> tuple[Address, Address]:
    """The first and last address that a machine can have."""
    return block[1], block[-2 if block.version == 4 else -1]


def host_address(text: str, block: Block) -> Address:
    """An address that a machine in this block can have. RequestError."""
    address, (first, last) = parse_address(text), host_range(block)
    if address not in block or not int(first) <= int(address) <= int(last):
        raise RequestError(f"{address} is not a host address of {block}; those are {first} to {last}")
    return address


def gateway_address(text: str, block: Block) -> Address:
    """A host address of the block, or one outside it on the same link, as hosters assign them. RequestError."""
    address = parse_address(text)
    if address in block or address.version != block.version:
        return host_address(text, block)
    if address.is_loopback or address.is_multicast or address.is_reserved or not address.packed[0]:
        raise RequestError(f"{address} can't be a gateway; give the address of a router")
    return address


def has_outer_gateway(subnet: SubnetRecord) -> bool:
    """Whether its gateway lies outside its block."""
    return bool(subnet.gateway) and ip_address(subnet.gateway) not in ip_network(subnet.cidr)


def first_free(subnet: SubnetRecord, taken: Collection[str]) -> str | None:
    """The lowest free address of the first range that has one. It costs as much as there are addresses in use."""
    candidates = (
        _after(start, offset)
        for start, end in subnet.ranges
        for offset in range(int(ip_address(end)) - int(ip_address(start)) + 1)
    )
    return next((each for each in candidates if each not in taken and each != subnet.gateway), None)


@lru_cache(1 << 14)
def _after(address: str, offset: int) -> str:
    return str(ip_address(address) + offset)


def free_count(subnet: SubnetRecord, taken: Collection[str]) -> int:
    """How many addresses can still be allocated automatically."""
    numbers = [int(ip_address(each)) for each in {*taken, subnet.gateway} - {""}]
    return sum(last - first + 1 - sum(first <= each <= last for each in numbers) for first, last in _bounds(subnet))


def has_ranges(subnet: SubnetRecord) -> bool:
    """Return whether the subnet has an allocation range. They may all have been removed."""
    return any(first <= last for first, last in _bounds(subnet))


def is_offered(subnet: SubnetRecord, address: Address) -> bool:
    """Whether one of the allocation ranges has this address of the subnet."""
    return any(first <= int(address) <= last for first, last in _bounds(subnet))


def _bounds(subnet: SubnetRecord) -> list[tuple[int, int]]:
    return [(int(ip_address(start)), int(ip_address(end))) for start, end in subnet.ranges]


def version_of(subnet: SubnetRecord) -> int:
    """The IP version: 4 or 6."""
    return 6 if ":" in subnet.cidr else 4


def mac_of_port(port_id: str) -> str:
    """A locally administered unicast MAC."""
    return "02:" + hashlib.sha256(port_id.encode()).digest()[:5].hex(":")

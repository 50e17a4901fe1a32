"""Address arithmetic: parsing what people type, and choosing a free address. Pure.

Addresses are stored in their canonical text, so two spellings of one IPv6 address are one row.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_interface, ip_network
from typing import TypeAlias

from scheduler.drivers.network_plan import link_local as link_local
from scheduler.errors import RequestError
from scheduler.records.networks import SubnetRecord

Address: TypeAlias = IPv4Address | IPv6Address
Block: TypeAlias = IPv4Network | IPv6Network


def parse_address(text: str) -> Address:
    """An IPv4 or IPv6 address without a scope. RequestError."""
    try:
        if "%" not in text:
            return ip_address(text.strip())
    except ValueError:
        pass
    raise RequestError(f"{text[:60]!r} is not an IP address; write it like 10.0.0.5")


def parse_cidr(text: str) -> Block:
    """A block of addresses; a single address is a block of one. RequestError."""
    try:
        given = None if "%" in text else ip_interface(text.strip())
    except ValueError:
        given = None
    if given is None:
        raise RequestError(f"{text[:60]!r} is not a CIDR; write it like 10.0.0.0/24")
    if given.ip != given.network.network_address:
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


def first_free(subnet: SubnetRecord, taken: Collection[str]) -> str | None:
    """The lowest free address of the allocation range. It costs as much as there are addresses in use."""
    first, last = ip_address(subnet.range_start), ip_address(subnet.range_end)
    candidates = (_after(subnet.range_start, offset) for offset in range(int(last) - int(first) + 1))
    return next((each for each in candidates if each not in taken and each != subnet.gateway), None)


@lru_cache(1 << 14)
def _after(address: str, offset: int) -> str:
    return str(ip_address(address) + offset)


def free_count(subnet: SubnetRecord, taken: Collection[str]) -> int:
    """How many addresses can still be allocated automatically."""
    first, last = int(ip_address(subnet.range_start)), int(ip_address(subnet.range_end))
    return last - first + 1 - sum(first <= int(ip_address(each)) <= last for each in {*taken, subnet.gateway} - {""})


def version_of(subnet: SubnetRecord) -> int:
    """4 or 6."""
    return ip_network(subnet.cidr).version


def mac_of_port(port_id: str) -> str:
    """A locally administered unicast MAC."""
    return "02:" + hashlib.sha256(port_id.encode()).digest()[:5].hex(":")

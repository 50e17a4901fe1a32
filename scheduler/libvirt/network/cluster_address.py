"""Puts the cluster's address on one of the machine's devices. The node's agent decides when.

Invariants:
- The address has a lifetime, so the kernel removes it if either agent is killed or frozen.
- The machine's own addresses are never changed, and its connections don't start from the cluster's address.
"""

from __future__ import annotations

import socket
import struct
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import Any, Final

import trio

from scheduler.drivers.hypervisor import Refused
from scheduler.libvirt.agent.channel import Channel
from scheduler.libvirt.calls.node_network import HoldAddress, ProbeAddress
from scheduler.libvirt.network.namespaces import HOST

LIFETIME_S_MAX: Final = 10
PROBE_S: Final = 1.5
_EXPIRY_LATE_S: Final = 1.0
"""The kernel checks lifetimes at most once a second."""
_ETHERTYPE_ARP: Final = 0x0806
_ARP_REQUEST: Final = struct.pack("!HHBBH", 1, 0x0800, 6, 4, 1)
_OVERRIDING_ADVERTISEMENT: Final = struct.pack("!BBHI", 136, 0, 0, 1 << 29)
_TARGET_MAC_OPTION: Final = bytes((2, 1))
_DISCARD_PORT: Final = 9


@dataclass(frozen=True, slots=True)
class Device:
    name: str
    mac: bytes
    has_address: bool


def device_for(address: IPv4Address | IPv6Address, links: Sequence[Mapping[str, Any]]) -> Device:
    """Return the connected device whose network has this address.

    `links` is the output of `ip address show`. Raises Refused.
    """
    found = None
    for link in links:
        same = [each for each in link["addr_info"] if ip_address(each["local"]) == address]
        if any(each["valid_life_time"] > LIFETIME_S_MAX or each["prefixlen"] != address.max_prefixlen for each in same):
            raise Refused(f"{address} is an address of its device {link['ifname']}")
        for network in (ip_network((each["local"], each["prefixlen"]), strict=False) for each in link["addr_info"]):
            is_usable = address in network and address not in (network.network_address, network.broadcast_address)
            if is_usable and link["link_type"] == "ether" and "LOWER_UP" in link["flags"]:
                found = found or Device(link["ifname"], bytes.fromhex(link["address"].replace(":", "")), bool(same))
    if found is None:
        raise Refused(f"none of its connected devices is on a network with the host address {address}")
    return found


async def hold_address(_: object, call: HoldAddress, channel: Channel) -> None:
    address = ip_address(call.address)
    device = device_for(address, await HOST.show("address", "show"))
    single = f"{address}/{address.max_prefixlen} dev {device.name}"
    lifetime_s = int(min(call.until_s - time.monotonic() - _EXPIRY_LATE_S, LIFETIME_S_MAX))
    if lifetime_s > 0:
        nodad = " nodad" if address.version == 6 else ""
        await HOST.batch("ip", f"address replace {single} valid_lft {lifetime_s} preferred_lft 0{nodad}")
        if call.announce or not device.has_address:
            _announce(address, device)
    elif device.has_address:
        await HOST.batch("ip", f"address delete {single}", check=False)


async def probe_address(_: object, call: ProbeAddress, channel: Channel) -> bool:
    """See `ProbeAddress`. An empty datagram makes the kernel resolve the address, whatever firewall is there."""
    address = ip_address(call.address)
    device = device_for(address, await HOST.show("address", "show"))
    await HOST.batch("ip", f"neighbour flush to {address} dev {device.name}", check=False)
    with socket.socket(socket.AF_INET6 if address.version == 6 else socket.AF_INET, socket.SOCK_DGRAM) as sender:
        sender.sendto(b"", (str(address), _DISCARD_PORT))
    await trio.sleep(PROBE_S)
    return any("lladdr" in each for each in await HOST.show("neighbour", "show", "to", str(address)))


def _announce(address: IPv4Address | IPv6Address, device: Device) -> None:
    """An ARP announcement (RFC 5227, 2.3), or an unsolicited neighbour advertisement (RFC 4861, 7.2.6)."""
    if address.version == 4:
        with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM) as sender:
            message = _ARP_REQUEST + device.mac + address.packed + bytes(6) + address.packed
            sender.sendto(message, (device.name, _ETHERTYPE_ARP, 0, 0, b"\xff" * 6))
        return
    with socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as sender:
        sender.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
        sender.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP, 0)
        message = _OVERRIDING_ADVERTISEMENT + address.packed + _TARGET_MAC_OPTION + device.mac
        sender.sendto(message, ("ff02::1", 0, 0, socket.if_nametoindex(device.name)))

"""Hand-made Ethernet frames, and which of them get from one machine of `network_hosts` to another."""

from __future__ import annotations

import os
import select
import socket
import struct
from collections.abc import Mapping
from contextlib import suppress
from ipaddress import ip_address

from tests.support.network_hosts import ANSWER_S, Machine

BROADCAST = "ff:ff:ff:ff:ff:ff"
_ALL_PROTOCOLS = 3


def _mac(text: str) -> bytes:
    return bytes.fromhex(text.replace(":", ""))


def _checksum(data: bytes) -> bytes:
    return (0xFFFF - int.from_bytes(data) % 0xFFFF).to_bytes(2)


def ethernet(source: str, destination: str, content: bytes) -> bytes:
    """`content` begins with the EtherType."""
    return _mac(destination) + _mac(source) + content


def tagged(vlan: int, content: bytes) -> bytes:
    return struct.pack("!HH", 0x8100, vlan) + content


def arp(mac: str, address: str, wanted: str) -> bytes:
    """A request."""
    addresses = _mac(mac) + ip_address(address).packed + bytes(6) + ip_address(wanted).packed
    return struct.pack("!HHHBBH", 0x0806, 1, 0x0800, 6, 4, 1) + addresses


def ip(source: str, destination: str, protocol: int, payload: bytes = bytes(8), *, hops: int = 255) -> bytes:
    """Of either version."""
    ends = ip_address(source).packed + ip_address(destination).packed
    if ":" in source:
        return struct.pack("!HIHBB", 0x86DD, 6 << 28, len(payload), protocol, hops) + ends + payload
    head = struct.pack("!BBHIBB", 0x45, 0, 20 + len(payload), 0, hops, protocol)
    return b"\x08\x00" + head + _checksum(head + ends) + ends + payload


def udp(source: str, source_port: int, destination: str, port: int, data: bytes = b"") -> bytes:
    """Without a checksum."""
    return ip(source, destination, 17, struct.pack("!HHHH", source_port, port, 8 + len(data), 0) + data)


def icmp(source: str, destination: str, kind: int, code: int = 0, data: bytes = b"", *, hops: int = 255) -> bytes:
    """Or ICMPv6. Without a checksum, so only a packet socket takes it."""
    return ip(source, destination, 58 if ":" in source else 1, bytes([kind, code]) + bytes(6) + data, hops=hops)


def packet_socket(machine: Machine) -> socket.socket:
    """It sends and receives the frames of `eth0`."""
    made = machine.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(_ALL_PROTOCOLS))
    made.bind(("eth0", _ALL_PROTOCOLS))
    made.settimeout(ANSWER_S)
    return made


def delivered(sender: Machine, receiver: Machine, frames: Mapping[str, bytes]) -> set[str]:
    """The names of the frames that arrive. An ARP probe, which every port may send, follows them and ends the wait."""
    with packet_socket(sender) as sending, packet_socket(receiver) as receiving:
        mac = sending.getsockname()[4].hex(":")
        last = ethernet(mac, BROADCAST, arp(mac, "0.0.0.0", "192.0.2.255"))
        processors = os.sched_getaffinity(0)
        os.sched_setaffinity(0, {min(processors)})  # the kernel keeps the order only on one processor
        try:
            for frame in (*frames.values(), last):
                sending.send(frame)
        finally:
            os.sched_setaffinity(0, processors)
        arrived = list(iter(lambda: receiving.recv(1 << 16), last))
    # The kernel takes a VLAN tag off before a packet socket sees the frame.
    return {name for name, each in frames.items() if each in arrived or each[:12] + each[16:] in arrived}


def waiting_frames(receiving: socket.socket) -> list[bytes]:
    """What a packet socket has got so far."""
    found = []
    while select.select([receiving], [], [], 0)[0]:
        found.append(receiving.recv(1 << 16))
    return found


def pings(machine: Machine, address: str, *, source: str = "", size: int = 8, timeout_s: float = ANSWER_S) -> bool:
    """Whether an echo request is answered."""
    family, protocol, request, reply = (socket.AF_INET6, 58, 128, 129) if ":" in address else (socket.AF_INET, 1, 8, 0)
    with machine.socket(family, socket.SOCK_RAW, protocol) as made, suppress(OSError):
        made.settimeout(timeout_s)
        made.bind((source, 0))
        made.connect((address, 0))
        body = os.urandom(2) + bytes(2 + size)
        made.send(bytes([request, 0]) + _checksum(bytes([request, 0]) + body) + body)
        while (answer := made.recv(1 << 16)[-len(body) - 4 :])[0] != reply or answer[4:] != body:
            pass
        return True
    return False

"""For tests of the boot service: a build of random bytes, and what a machine's firmware sends."""

from __future__ import annotations

import hashlib
import random
import socket
import struct
from dataclasses import dataclass
from pathlib import Path

import trio

from scheduler.metal.image.manifest import FILES, NAME, File, Manifest
from tests.support.namespaces import Machine

OPTIONS_AT = (512 << 10) - 100
"""The ISO's command line lies across two pieces of a stream."""
_COOKIE = bytes((99, 130, 83, 99))


def random_build(folder: Path, version: str = "1.0") -> Manifest:
    """Files as `machine image --output` leaves them."""
    folder.mkdir()
    files = {}
    for name in FILES:
        data = random.Random(f"{version} {name}").randbytes(1 << 20 if name in ("installer.iso", "system") else 700)
        (folder / name).write_bytes(data)
        files[name] = File(len(data), hashlib.md5(data).hexdigest())
    manifest = Manifest(version, files, 8 << 30, "quiet", OPTIONS_AT)
    (folder / NAME).write_text(manifest.dumps())
    return manifest


@dataclass(frozen=True)
class Offer:
    """A DHCP server's answer (RFC 2131)."""

    address: str
    file: str
    options: dict[int, bytes]

    @property
    def server(self) -> str:
        return socket.inet_ntoa(self.options[54])


def _message(mac: int, options: dict[int, bytes]) -> bytes:
    head = struct.pack("!4BI2H16x16s192x", 1, 1, 6, 0, mac, 0, 0, b"\x02\x00" + mac.to_bytes(4))
    return head + _COOKIE + b"".join(bytes((code, len(value))) + value for code, value in options.items()) + b"\xff"


def _parsed(packet: bytes) -> Offer:
    options, rest = {}, packet[240:]
    while rest[0] != 255:
        options[rest[0]], rest = rest[2 : 2 + rest[1]], rest[2 + rest[1] :]
    return Offer(socket.inet_ntoa(packet[16:20]), packet[108:236].rstrip(b"\0").decode(), options)


def _exchange(client: Machine, mac: int, options: dict[int, bytes], count: int) -> list[Offer]:
    async def exchange() -> list[Offer]:
        answers: dict[str, Offer] = {}
        with trio.socket.socket(type=socket.SOCK_DGRAM) as udp, trio.fail_after(60):
            udp.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
            udp.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"eth0")
            await udp.bind(("", 68))
            while len(answers) < count:
                await udp.sendto(_message(mac, {55: bytes((1, 3, 6, 43, 60)), **options}), ("255.255.255.255", 67))
                with trio.move_on_after(1):
                    while len(answers) < count:
                        if (packet := await udp.recv(2048))[4:8] == mac.to_bytes(4):
                            answers[_parsed(packet).server] = _parsed(packet)
        return [answers[server] for server in sorted(answers)]

    return client.run(exchange)


def discover(client: Machine, count: int, *, mac: int = 1, arch: int = 0, is_ipxe: bool = False) -> list[Offer]:
    """Ask as PXE firmware does, until `count` servers have answered."""
    firmware = {60: b"PXEClient:Arch:%05d" % arch, 93: arch.to_bytes(2), **({77: b"iPXE"} if is_ipxe else {})}
    return _exchange(client, mac, {53: b"\x01", **firmware}, count)


def lease(client: Machine, offer: Offer, mac: int) -> None:
    """Take an offer."""
    (answer,) = _exchange(client, mac, {53: b"\x03", 50: socket.inet_aton(offer.address), 54: offer.options[54]}, 1)
    assert (answer.options[53], answer.address) == (b"\x05", offer.address)

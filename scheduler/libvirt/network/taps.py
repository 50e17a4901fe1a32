"""Guests' taps, and the veth pairs that lead from them into a network's namespace.

Problem: libvirt opens a tap in the host's namespace, and reads its counters there.

Idea: tc hands each frame from the tap to a veth pair and back, before the host's stack or firewall sees it. A tap's alias
names its server, so the kernel remembers which ports are on this host.

Invariant: a tap or its veth is up only while its frames are redirected. A guest therefore never talks to the host itself.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from typing import Final

from scheduler.libvirt.calls.networks import tap_name
from scheduler.libvirt.network.devices import GROUP
from scheduler.libvirt.network.local import port_device
from scheduler.libvirt.network.namespaces import HOST, Namespace

_TAP: Final = re.compile(r"rst([0-9a-f]{12})")
_ALIAS: Final = re.compile(r"server ([A-Za-z0-9-]+)")


def veth_name(mac: str) -> str:
    """The host's end of a guest's veth pair."""
    return "rsv" + mac.replace(":", "")


async def read_taps() -> dict[str, str]:
    """The server of each tap, by MAC."""
    return {
        bytes.fromhex(name[1]).hex(":"): alias[1]
        for link in await HOST.show("link", "show")
        if (name := _TAP.fullmatch(link["ifname"])) and (alias := _ALIAS.fullmatch(link.get("ifalias", "")))
    }


async def add_taps(server_id: str, macs: Collection[str], multiqueue: Collection[str] = ()) -> None:
    """Create a tap for each MAC.

    They stay down until `connect`. One that exists is kept. Without an owner, any local user could open them.
    """
    lines = []
    for mac in macs:
        options = "vnet_hdr multi_queue" if mac in multiqueue else "vnet_hdr"
        lines.append(f"tuntap add dev {tap_name(mac)} mode tap user 0 {options}")
    await HOST.batch("ip", *lines, check=False)
    await HOST.batch("ip", *(f'link set dev {tap_name(mac)} alias "server {server_id}"' for mac in macs))


async def remove_taps(macs: Iterable[str]) -> None:
    """Remove taps with their veth pairs."""
    await HOST.batch("ip", *(f"link delete dev {n(mac)}" for mac in macs for n in (veth_name, tap_name)), check=False)


async def connect(namespace: Namespace, macs: Collection[str], mtu: int) -> None:
    """Give each tap a new veth pair, whose end in the namespace is still down."""
    pairs = [(tap_name(mac), veth_name(mac)) for mac in macs]
    both_ways = [*pairs, *((veth, tap) for tap, veth in pairs)]
    await HOST.batch("ip", *(f"link delete dev {veth}" for _, veth in pairs), check=False)
    await HOST.batch(
        "ip",
        *(
            f"link add name {veth_name(mac)} type veth peer name {port_device(mac)} netns {namespace.name} group {GROUP}"
            for mac in macs
        ),
        *(f"link set dev {tap} down mtu 1500" for tap, _ in pairs),  # below 1280 a device has no settings for IPv6
        *(f"link set dev {name} down addrgenmode none" for name, _ in both_ways),
    )
    await HOST.batch("tc", *(f"qdisc del dev {tap} ingress" for tap, _ in pairs), check=False)
    await HOST.batch(
        "tc",
        *(f"qdisc add dev {source} ingress" for source, _ in both_ways),
        *(
            f"filter add dev {source} parent ffff: protocol all u32 match u32 0 0 action mirred egress redirect dev {target}"
            for source, target in both_ways
        ),
    )
    await HOST.batch("ip", *(f"link set dev {name} mtu {mtu} up" for name, _ in both_ways))

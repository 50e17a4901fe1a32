"""Tries the tunnels between hosts, for `ringstead pool check`.

Problem: a firewall that drops VXLAN, or a switch with a smaller MTU than the hosts', shows only when guests on different
hosts cannot talk.

Idea: all hosts join a scratch overlay at the same time. Each broadcasts its id in a small and a full-sized packet, and notes
whose packets arrive.
"""

from __future__ import annotations

import socket
from contextlib import suppress
from ipaddress import IPv4Address
from typing import Final

import trio

from scheduler.drivers.network_plan import VNI_MAX, Network, NetworkPlan, Peer
from scheduler.libvirt.calls.networks import TunnelFaults
from scheduler.libvirt.network import devices
from scheduler.libvirt.network.local import BRIDGE
from scheduler.libvirt.network.namespaces import Namespace

NAMESPACE: Final = Namespace("ringstead_tunnel_check")
"""Without the prefix of the plan's namespaces, which each pass would remove."""
SEND_EVERY_S: Final = 0.2
LINGER_S: Final = 1.0
"""A host that has heard all others goes on sending, since they may not have heard it yet."""
_FIRST_ADDRESS: Final = IPv4Address("198.18.0.1")
_PORT: Final = 9
_IP_AND_UDP_BYTES: Final = 28


async def check_tunnels(plan: NetworkPlan, own: Peer, mtu: int, wait_s: float) -> TunnelFaults:
    """Send datagrams to the other hosts through a scratch overlay. Return the hosts that were not heard, or not at full
    size.

    Only one check may run at a time. Raises HypervisorError and OSError.
    """
    taken = {network.vni for network in plan.networks.values()}
    network = Network("check", mtu, next(vni for vni in range(VNI_MAX, 0, -1) if vni not in taken))
    address = _FIRST_ADDRESS + plan.cluster.hosts.index(own)
    others = {host.id for host in plan.cluster.hosts if host != own}
    try:
        await devices.remove_namespace(NAMESPACE)
        await devices.make_namespace(NAMESPACE, {})
        await devices.make_bridge(NAMESPACE, {}, mtu)
        mac = (b"\x02\x00" + address.packed).hex(":")
        await NAMESPACE.batch("ip", f"link set dev {BRIDGE} address {mac}", f"address add {address}/15 dev {BRIDGE}")
        await devices.make_uplink(NAMESPACE, {}, network, plan.cluster, own)
        heard, heard_whole = await _exchange(own.id, others, mtu - _IP_AND_UDP_BYTES, wait_s)
    finally:
        with trio.CancelScope(shield=True):
            await devices.remove_namespace(NAMESPACE)
    return TunnelFaults(tuple(sorted(others - heard)), tuple(sorted(others & heard - heard_whole)))


async def _exchange(own_id: str, others: set[str], size_bytes: int, wait_s: float) -> tuple[set[str], set[str]]:
    """The hosts of which any packet has arrived, and those of which a full-sized one has."""

    async def send() -> None:
        while True:
            for data in (own_id.encode(), own_id.encode().ljust(size_bytes)):
                with suppress(OSError):
                    await udp.sendto(data, ("255.255.255.255", _PORT))
            await trio.sleep(SEND_EVERY_S)

    heard: set[str] = set()
    heard_whole: set[str] = set()
    with NAMESPACE.entered():
        udp = trio.socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    with udp:
        udp.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
        udp.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, BRIDGE.encode())
        await udp.bind(("", _PORT))
        async with trio.open_nursery() as nursery:
            nursery.cancel_scope.deadline = trio.current_time() + wait_s
            nursery.start_soon(send)
            while not others <= heard_whole:
                data = await udp.recv(size_bytes)
                heard.add(host_id := data.rstrip().decode(errors="replace"))
                if len(data) == size_bytes:
                    heard_whole.add(host_id)
            nursery.cancel_scope.deadline = trio.current_time() + LINGER_S
    return heard, heard_whole

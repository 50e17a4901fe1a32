"""Whether the host's own firewall drops what its bridges should forward.

Problem: with `bridge-nf-call-iptables`, bridged frames pass the host's IP firewall. Docker, ufw and firewalld then drop
guests' packets, while ARP and the host's own traffic still work.

Idea: give the bridge two more ports for a moment, and send a packet from one to the other. This happens only while that
setting is on. A static forwarding entry keeps the packet off the wire.

Rejected: judging the rules. nftables, iptables-nft and iptables-legacy can all be in force at once, and an exception can be
written in many ways.
"""

from __future__ import annotations

import socket
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import trio

from scheduler.libvirt.calls.checks import DroppedTraffic, Firewall
from scheduler.libvirt.network import devices
from scheduler.libvirt.network.local import UPLINK
from scheduler.libvirt.network.namespaces import HOST, Namespace, ProgramFailed
from scheduler.libvirt.network_needs import IPTABLES, filtered_ip_versions

ATTEMPTS: Final = 10
ATTEMPT_S: Final = 0.2
"""The kernel can take a second to enable a new port."""
_ENDS: Final = {number: Namespace(f"ringstead_firewall_check{number}") for number in (1, 2)}
_STAND_IN: Final = "rsucheck"
_PREFIXES: Final = {4: "198.18.0.", 6: "2001:2::"}
"""Reserved for tests by RFC 2544 and RFC 5180."""
_MAC_PREFIX: Final = "02:52:53:00:01:0"
_PORT: Final = 9
_MARKS: Final = {"Docker": ("DOCKER-USER",), "ufw": ("ufw-user-input",), "firewalld": ("INPUT_ZONES", "INPUT_POLICIES")}
"""Chains that exist while that program's rules are loaded."""


async def check_firewall(bridges: Sequence[str]) -> Firewall:
    """Find out which of these bridges lose traffic to the host's firewall.

    Only one check may run at a time. Raises HypervisorError and OSError.
    """
    links, everywhere, dropped = await devices.links_of(HOST), filtered_ip_versions(), []
    for name in bridges:
        if devices.is_up(links, name) and (info := links[name].get("linkinfo", {})).get("info_kind") == "bridge":
            options = info["info_data"]
            own = {version for version, program in IPTABLES.items() if options.get(f"nf_call_{program}")}
            if not (versions := sorted({*everywhere, *own})):
                continue
            # Under STP a new port waits half a minute, and then makes all switches flush their tables.
            # With VLAN filtering, it may be in no VLAN.
            is_plain = not options["stp_state"] and not options.get("vlan_filtering")
            if lost := await _lost_versions(name if is_plain else _STAND_IN, links[name]["mtu"], versions):
                dropped.append(DroppedTraffic(name, lost, is_certain=is_plain, has_own_option=bool(own)))
    return Firewall(await _managers(), tuple(dropped))


async def _managers() -> tuple[str, ...]:
    listing = await HOST.run("nft", "list", "chains", check=False)
    with suppress(OSError, ProgramFailed):
        if await trio.Path("/proc/thread-self/net/ip_tables_names").read_text():
            listing += await HOST.run("iptables-legacy-save")
    return tuple(name for name, chains in _MARKS.items() if any(each in listing for each in chains))


async def _lost_versions(bridge: str, mtu: int, versions: Sequence[int]) -> tuple[int, ...]:
    try:
        await _clean_up()
        if bridge == _STAND_IN:
            await HOST.batch("ip", f"link add name {bridge} up type bridge nf_call_iptables 1 nf_call_ip6tables 1")
        for number in _ENDS:
            await _join(number, bridge, mtu)
        return tuple([version for version in versions if not await _arrives(version)])
    finally:
        with trio.CancelScope(shield=True):
            await _clean_up()


async def _clean_up() -> None:
    for namespace in _ENDS.values():
        await devices.remove_namespace(namespace)
    await HOST.batch("ip", f"link delete dev {_STAND_IN}", check=False)


async def _join(number: int, bridge: str, mtu: int) -> None:
    """Make the namespace for one end of the test, and connect it to the bridge.

    Like a provider network's uplink, the port changes neither the bridge's MTU nor its MAC.
    """
    namespace, port, mac, other = _ENDS[number], f"{_STAND_IN}{number}", f"{_MAC_PREFIX}{number}", 3 - number
    await devices.make_namespace(namespace, {"ipv6/conf/default/addr_gen_mode": 1})
    peer = f"name {UPLINK} address {mac} netns {namespace.name} group {devices.GROUP}"
    await HOST.batch(
        "ip",
        f"link add name {port} address fe:ff:ff:ff:ff:ff mtu {mtu} type veth peer {peer}",
        f"link set dev {port} addrgenmode none",
        f"link set dev {port} master {bridge} up",
    )
    await HOST.batch("bridge", f"fdb replace {mac} dev {port} master static")
    await namespace.batch(
        "ip",
        f"link set dev {UPLINK} arp off up",
        f"address add {_PREFIXES[4]}{number}/30 dev {UPLINK}",
        f"address add {_PREFIXES[6]}{number}/64 dev {UPLINK} nodad",
        *(f"neighbour replace {each}{other} lladdr {_MAC_PREFIX}{other} dev {UPLINK}" for each in _PREFIXES.values()),
    )


async def _arrives(version: int) -> bool:
    def udp(namespace: Namespace) -> trio.socket.SocketType:
        with namespace.entered():
            return trio.socket.socket(socket.AF_INET if version == 4 else socket.AF_INET6, socket.SOCK_DGRAM)

    target = f"{_PREFIXES[version]}2", _PORT
    with udp(_ENDS[1]) as sender, udp(_ENDS[2]) as receiver:
        await receiver.bind(target)
        for _ in range(ATTEMPTS):
            await sender.sendto(b"ringstead pool check", target)
            with trio.move_on_after(ATTEMPT_S):
                await receiver.recv(1)
                return True
    return False

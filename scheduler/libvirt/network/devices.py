"""Namespaces, and the devices that join a network's ports: its bridge, its uplink, and a veth pair for each port.

Problem: the agent can be killed between any two commands, and must not disturb what works when it starts again.

Idea: the kernel is the only record. A thing is set up last, so one that is down is unfinished and is made again. An uplink's
alias says what it was made for.

Invariant: the host's own devices are never changed. A provider network only adds a port to the host's bridge, with that
bridge's MTU and a MAC that the bridge does not take for its own.
"""

from __future__ import annotations

import json
import os
import signal
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Any, Final, TypeAlias

from scheduler.drivers.hypervisor import Refused
from scheduler.drivers.network_plan import Cluster, Network, Peer, provider_device
from scheduler.libvirt.network.local import BRIDGE, SERVICE_MAC, UPLINK
from scheduler.libvirt.network.namespaces import HOST, Namespace

Links: TypeAlias = Mapping[str, Mapping[str, Any]]
"""Devices by name, as `ip` shows them."""
GROUP: Final = 1
"""The group of the devices inside our namespaces. The kernel deletes a whole group in the time that one device takes."""
_DOOMED: Final = 2
_FLOOD: Final = "00:00:00:00:00:00"
_NEW_NAMESPACE: Final = {
    # A new namespace inherits these from the host.
    "ipv4/ip_forward": 0,
    **{
        f"{version}/conf/{scope}/{key}": 0
        for scope in ("all", "default")
        for version, keys in (
            ("ipv4", ("rp_filter", "accept_redirects", "send_redirects", "proxy_arp")),
            ("ipv6", ("forwarding", "accept_ra", "accept_redirects", "accept_dad", "disable_ipv6")),
        )
        for key in keys
    },
}
FILTER_BRIDGED: Final = {"bridge/bridge-nf-call-iptables": 1, "bridge/bridge-nf-call-ip6tables": 1}
NETWORK_SYSCTLS: Final = {**FILTER_BRIDGED, "ipv6/conf/default/addr_gen_mode": 1}
"""A bridge's ports need no link-local addresses."""


async def links_of(namespace: Namespace, name: str = "") -> Links:
    """All its devices, or the one of that name if there is one."""
    if not name:
        return {link["ifname"]: link for link in await namespace.show("link", "show")}
    shown = await namespace.run("ip", "-json", "-details", "link", "show", "dev", name, check=False)
    return {link["ifname"]: link for link in json.loads(shown or "[]") if link}


def is_up(links: Links, name: str) -> bool:
    return name in links and "UP" in links[name]["flags"]


async def make_namespace(namespace: Namespace, sysctls: Mapping[str, int]) -> Links:
    """Make it unless it is there, and return its devices."""
    with suppress(OSError):
        if is_up(links := await links_of(namespace), "lo"):
            return links
    await remove_namespace(namespace)
    await HOST.run("ip", "netns", "add", namespace.name)
    namespace.sysctl({**_NEW_NAMESPACE, **sysctls})
    await namespace.batch("ip", "link set dev lo up")
    return {}


async def remove_namespace(namespace: Namespace) -> None:
    """Delete a namespace, and kill its processes.

    Its devices go first: the kernel would free their names and VNIs only later.
    """
    if not namespace.path.exists():
        return
    with suppress(OSError):  # the file is there, but nothing is mounted on it
        await namespace.batch("ip", f"link delete group {GROUP}", check=False)
        for pid in (await HOST.run("ip", "netns", "pids", namespace.name)).split():
            with suppress(ProcessLookupError):
                if int(pid) != os.getpid():
                    os.kill(int(pid), signal.SIGKILL)
    await HOST.run("ip", "netns", "delete", namespace.name)


async def remove_devices(namespace: Namespace, names: Collection[str]) -> None:
    """Delete these devices inside one of our namespaces. The other end of a veth pair goes too."""
    if names:
        doomed = (f"link set dev {name} group {_DOOMED}" for name in names)
        await namespace.batch("ip", *doomed, f"link delete group {_DOOMED}", check=False)


async def make_bridge(namespace: Namespace, links: Links, mtu: int) -> None:
    """Create the namespace's bridge, or bring it up with that MTU. Snooping is off, so multicast needs no querier."""
    made = f"link add name {BRIDGE} address {SERVICE_MAC} group {GROUP} type bridge mcast_snooping 0"
    if not is_up(links, BRIDGE) or links[BRIDGE]["mtu"] != mtu:
        await namespace.batch("ip", *(() if BRIDGE in links else (made,)), f"link set dev {BRIDGE} mtu {mtu} up")


async def make_uplink(namespace: Namespace, links: Links, network: Network, cluster: Cluster, own: Peer | None) -> None:
    """Join the bridge to the other hosts. `own` is this host in the cluster. Raises Refused."""
    there = f"link add name {UPLINK} netns {namespace.name} group {GROUP}"
    if not network.vni:
        purpose, commands, is_joined = await _provider_uplink(namespace, network, there)
    elif own is None:
        raise Refused("this host is not among the cluster's hosts yet")
    else:
        purpose = f"vxlan id {network.vni} local {own.address} dstport {cluster.vxlan_port}"
        commands, is_joined = [f"{there} type {purpose}"], True
    if not (is_joined and is_up(links, UPLINK) and links[UPLINK].get("ifalias") == purpose):
        await remove_devices(namespace, links.keys() & {UPLINK})
        await HOST.batch("ip", *commands)
        await namespace.batch("ip", f'link set dev {UPLINK} alias "{purpose}" mtu {network.mtu} master {BRIDGE} up')
    elif links[UPLINK]["mtu"] != network.mtu:
        await namespace.batch("ip", f"link set dev {UPLINK} mtu {network.mtu}")
    if network.vni:
        await _flood_to(namespace, [host for host in cluster.hosts if host != own])


async def _provider_uplink(namespace: Namespace, network: Network, there: str) -> tuple[str, list[str], bool]:
    """Plan a provider network's uplink.

    Return its purpose, the commands that make it, and whether the host's side of it is in place.
    """
    device = (await links_of(HOST, network.device)).get(network.device)
    if device is None:
        raise Refused(f"this host has no device {network.device}")
    if network.vlan:
        purpose = f"vlan {network.vlan} of {network.device}"
        return purpose, [f"{there} link {network.device} type vlan id {network.vlan}"], True
    if device.get("linkinfo", {}).get("info_kind") != "bridge":
        raise Refused(f"{network.device} is not a bridge on this host")
    name = provider_device(network.id)
    peer = f"name {UPLINK} netns {namespace.name} group {GROUP}"
    commands = [
        f"link add name {name} address fe:ff:ff:ff:ff:ff mtu {device['mtu']} type veth peer {peer}",
        f"link set dev {name} addrgenmode none",
        f"link set dev {name} master {network.device} up",
    ]
    outer = await links_of(HOST, name)
    return f"bridge {network.device}", commands, is_up(outer, name) and outer[name].get("master") == network.device


async def _flood_to(namespace: Namespace, hosts: Collection[Peer]) -> None:
    """Make the uplink send frames for unknown MACs to each other host.

    The device learns the rest, and forgets where stale guests are.
    """
    peers, stale = {host.address for host in hosts}, {(mac, host.address) for host in hosts for mac in host.stale_macs}
    entries = json.loads(await namespace.run("bridge", "-json", "fdb", "show", "dev", UPLINK) or "[]")
    known = [(entry["mac"], entry["dst"]) for entry in entries if "dst" in entry]
    wrong = [(mac, dst) for mac, dst in known if dst not in peers or (mac, dst) in stale]
    await namespace.batch("bridge", *(f"fdb del {mac} dev {UPLINK} dst {dst}" for mac, dst in wrong), check=False)
    missing = peers - {dst for mac, dst in known if mac == _FLOOD}
    await namespace.batch("bridge", *(f"fdb append {_FLOOD} dev {UPLINK} dst {dst}" for dst in sorted(missing)))

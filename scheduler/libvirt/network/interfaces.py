"""The interfaces, addresses and routes in the namespace of a router or load balancer."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from ipaddress import ip_interface, ip_network

from scheduler.drivers.network_plan import Interface, Route, outer_hops, version_of
from scheduler.libvirt.network import neighbours
from scheduler.libvirt.network.devices import GROUP
from scheduler.libvirt.network.local import port_device
from scheduler.libvirt.network.namespaces import Namespace, ProgramFailed
from scheduler.libvirt.network.parts import Place


async def connect(network: Namespace, inside: Namespace, mac: str, mtu: int) -> None:
    """A new veth pair, whose end in the network's namespace is still down."""
    name = port_device(mac)
    await inside.batch("ip", f"link delete dev {name}", check=False)
    await inside.batch(
        "ip",
        f"link add name {name} address {mac} mtu {mtu} group {GROUP} type veth"
        f" peer name {name} netns {network.name} group {GROUP}",
        f"link set dev {name} up",
    )


async def set_addresses(namespace: Namespace, interfaces: Sequence[Interface]) -> None:
    """Give the interfaces their addresses, and remove surplus ones.

    Single addresses, such as floating ones, and link-local addresses are left to others.
    """
    wanted = {(port_device(each.mac), ip_interface(address)) for each in interfaces for address in each.addresses}
    present = {
        (link["ifname"], ip_interface((each["local"], each["prefixlen"])))
        for link in await namespace.show("address", "show")
        for each in link["addr_info"]
        if each["scope"] == "global"
    }
    surplus = [(name, each) for name, each in present - wanted if each.network.num_addresses > 1]
    await namespace.batch("ip", *(f"address delete {each} dev {name}" for name, each in surplus), check=False)
    missing = wanted if surplus else wanted - present  # an address can take others of its subnet with it
    # Even with accept_dad=0, an IPv6 address without `nodad` is tentative for a moment, and can't be bound or announced.
    lines = []
    for name, address in missing:
        nodad = " nodad" if address.version == 6 else ""
        lines.append(f"address replace {address} dev {name}{nodad}")
    await _try_all(namespace, lines)


async def announce(place: Place, interfaces: Sequence[Interface]) -> None:
    """Announce the interfaces' addresses to their neighbours, by setting each MAC again.

    When a MAC is set, the kernel sends a gratuitous ARP or a neighbour advertisement for each address of the device. It
    also forgets the device's neighbours.

    It also forgets the device's neighbours.
    """
    with suppress(ProgramFailed, OSError):  # the namespace may be gone
        place.namespace.sysctl({"ipv4/conf/all/arp_notify": 1, "ipv6/conf/all/ndisc_notify": 1})
        lines = (f"link set dev {port_device(each.mac)} address {each.mac}" for each in interfaces)
        restoring = neighbours.restoring(place, {port_device(each.mac) for each in interfaces})
        await place.namespace.batch("ip", *lines, *restoring, check=False)


async def set_routes(namespace: Namespace, interfaces: Sequence[Interface], routes: Sequence[Route]) -> None:
    """Make the namespace's static routes equal to `routes`.

    Of several routes to one destination, the last counts. A route that is refused does not hold up the others.
    """
    lines: list[str] = []
    on_link = {hop: f" dev {port_device(interfaces[0].mac)} onlink" for hop in outer_hops(interfaces, routes)}
    for version, anywhere in ((4, "0.0.0.0/0"), (6, "::/0")):
        wanted = {ip_network(r.destination, False): r.next_hop for r in routes if version_of(r.destination) == version}
        present = {
            ip_network(anywhere if each["dst"] == "default" else each["dst"]): each.get("gateway")
            for each in await namespace.show(f"-{version}", "route", "show", "proto", "static")
        }
        lines += [f"route delete {each} proto static metric 100" for each in present if each not in wanted]
        # With a metric, it can't replace the route of an interface's own subnet.
        lines += [
            f"route replace {each} via {next_hop}{on_link.get(next_hop, '')} proto static metric 100"
            for each, next_hop in wanted.items()
            if present.get(each) != next_hop or next_hop in on_link
        ]
    await _try_all(namespace, lines)


async def _try_all(namespace: Namespace, lines: Sequence[str]) -> None:
    """Run all these commands of `ip`. A failure is raised after the last."""
    if lines:
        await namespace.run("ip", "-force", "-batch", "-", text="\n".join(lines))

"""The configuration of dnsmasq, from the plan's checked values. Pure.

In a network's namespace it serves DHCP, DHCPv6 and DNS, and advertises IPv6 prefixes and the MTU. It is no router. An IPv6
default route can only come from the router's own advertisement, so a router's namespace runs a dnsmasq for that.

dnsmasq reads leases, options and names again on SIGHUP. Only a change of subnets or of the domain needs a restart.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Final

from scheduler.drivers.network_plan import DHCP6_PREFIX_MIN, Interface, Network, Port, Subnet, version_of
from scheduler.libvirt.network.local import BRIDGE, SERVICE_MAC, LocalNetwork, port_device

RELAY: Final = ("127.0.0.1", 5300)
"""Where the agent takes the queries that dnsmasq forwards."""
LEASE_TIMES: Final = {4: "12h", 6: "1h"}
"""A DHCPv6 lease belongs to a DUID. A rebuilt guest has a new DUID, and gets its address only after the old lease ends."""
ADVERTISE_S: Final = 200
ROUTER_LIFETIME_S: Final = 1800
_LEASE_KEYWORD: Final = re.compile(r"ignore|infinite|[0-9]*[smhdw]?")
"""In a lease, dnsmasq would read such a host name as an order or a lease time."""


def served_subnets(network: Network) -> list[Subnet]:
    """The subnets that have DHCP."""
    return [subnet for subnet in network.subnets if subnet.service_address]


def metadata_address(local: LocalNetwork) -> str:
    """Return the address of the network's metadata service.

    It is empty if the network has no such service, or gave the address to something else before it was set.
    """
    address, network = local.cluster.metadata_address, local.network
    taken = any(address == each.gateway for each in network.subnets) or any(
        address in p.addresses for p in network.ports
    )
    return "" if taken or all(version_of(each.cidr) == 6 for each in served_subnets(network)) else address


def network_settings(network: Network, folder: Path) -> str:
    """What dnsmasq reads only when it starts. `folder` has the files of `network_files`."""
    lines = [
        f"interface={BRIDGE}",
        f"dhcp-hostsfile={folder}/leases",
        f"dhcp-optsfile={folder}/options",
        f"addn-hosts={folder}/names",
        f"server={RELAY[0]}#{RELAY[1]}",
        "domain-needed",
        "cache-size=1000",
        # A guest that has migrated here renews a lease that this dnsmasq never gave.
        "dhcp-authoritative",
        f"dhcp-duid=0,{SERVICE_MAC}",
        "dhcp-ignore-clid",
        "dhcp-ignore-names",
        "dhcp-lease-max=65536",
        "no-ping",
        f"ra-param={BRIDGE},{ADVERTISE_S},0",
    ]
    if network.domain:
        lines += [f"domain={network.domain}", f"local=/{network.domain}/"]
    if network.vni:  # a provider network has other machines, whose names the forwarders may know
        lines += [f"rev-server={subnet.cidr}" for subnet in network.subnets]
    for subnet in served_subnets(network):
        lines += _range(subnet, f"set:{_tag(subnet)},")
    return _text(lines)


def network_files(local: LocalNetwork) -> dict[str, str]:
    """What dnsmasq reads again on SIGHUP, by file name."""
    network, metadata = local.network, metadata_address(local)
    return {
        "leases": _text(_lease(network, port) for port in local.ports if port.addresses),
        "options": _text(line for subnet in served_subnets(network) for line in _options(network, subnet, metadata)),
        "names": _text(_name(network, port, address) for port in network.ports for address in port.addresses),
    }


def router_settings(interfaces: Sequence[Interface]) -> str:
    """Return dnsmasq's settings for router advertisements on these interfaces, without DNS.

    It ignores every DHCPv6 client.
    """
    lines = ["port=0", "dhcp-option=option6:dns-server"]
    for interface in interfaces:
        device = port_device(interface.mac)
        lines += [f"interface={device}", f"ra-param={device},{ADVERTISE_S},{ROUTER_LIFETIME_S}"]
        lines += [line for subnet in interface.advertised for line in _range(subnet)]
    return _text(lines)


def _range(subnet: Subnet, tag: str = "") -> list[str]:
    block = ip_network(subnet.cidr, strict=False)
    if block.version == 4:
        return [f"dhcp-range={tag}{block.network_address},static,{block.netmask},{LEASE_TIMES[4]}"]
    if block.prefixlen < DHCP6_PREFIX_MIN:
        return []
    mode = "ra-stateless" if subnet.slaac and block.prefixlen == 64 else "static"
    return ["enable-ra", f"dhcp-range={tag}{block.network_address},{mode},{block.prefixlen},{LEASE_TIMES[6]}"]


def _tag(subnet: Subnet) -> str:
    return f"subnet-{int(ip_address(subnet.service_address)):x}"


def _lease(network: Network, port: Port) -> str:
    """Return a port's line in dnsmasq's hosts file.

    DHCP gives a MAC one IPv4 address. A guest gets its port's further ones from the config drive.
    """
    ipv4 = [each for each in port.addresses if version_of(each) == 4]
    if len(ipv4) > 1:
        served = [ip_network(each.cidr, strict=False) for each in served_subnets(network)]
        ipv4.sort(key=lambda each: all(ip_address(each) not in block for block in served))
    addresses = [each for each in port.addresses if each not in ipv4[1:]]
    name = "" if _LEASE_KEYWORD.fullmatch(port.hostname) else port.hostname
    return ",".join([port.mac, *map(_written, addresses), *filter(None, [name])])


def _name(network: Network, port: Port, address: str) -> str:
    """The first name answers reverse queries. A port without a name is called after its address, as in Neutron."""
    name = port.hostname or "host-" + ip_address(address).exploded.replace(".", "-").replace(":", "-")
    return f"{address} {name}.{network.domain} {name}" if network.domain else f"{address} {name}"


def _options(network: Network, subnet: Subnet, metadata: str) -> Iterator[str]:
    """Yield the lines of a subnet's DHCP options.

    An option without values is not sent. By default dnsmasq would name itself as router and DNS server.
    """
    version = version_of(subnet.cidr)
    servers = [_written(each) for each in subnet.dns or [subnet.service_address] if version_of(each) == version]
    space = f"tag:{_tag(subnet)},option{'' if version == 4 else 6}"
    yield ",".join([f"{space}:dns-server", *servers])
    if network.domain:
        yield f"{space}:domain-search,{network.domain}"
    if version == 4:
        yield ",".join([f"{space}:router", *filter(None, [subnet.gateway])])
        yield f"{space}:mtu,{network.mtu}"
        if routes := _classless_routes(subnet, metadata):
            yield ",".join([f"{space}:classless-static-route", *map(",".join, routes.items())])


def _classless_routes(subnet: Subnet, metadata: str) -> dict[str, str]:
    """Return the routes that DHCP announces, as next hops by destination.

    A client that gets any ignores the router option (RFC 3442), so the default is included.
    """
    routes = {route.destination: route.next_hop for route in subnet.routes}
    block = ip_network(subnet.cidr, strict=False)
    if subnet.gateway and ip_address(subnet.gateway) not in block:
        on_link = {f"{subnet.gateway}/32": "0.0.0.0"}
        routes = on_link | routes | on_link  # first, because clients add the routes in order
    if metadata and ip_address(metadata) not in block:
        routes.setdefault(f"{metadata}/32", subnet.service_address)
    if routes and subnet.gateway:
        routes.setdefault("0.0.0.0/0", subnet.gateway)
    return routes


def _written(address: str) -> str:
    return address if version_of(address) == 4 else f"[{address}]"


def _text(lines: Iterable[str]) -> str:
    return "".join(f"{line}\n" for line in lines)

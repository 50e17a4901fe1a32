"""What may cross a network's bridge, as a table of the `bridge` family in its namespace. Pure.

A port with anti-spoofing is *guarded*. Its sources are checked as a frame enters, before the bridge learns from it and
conntrack sees it. What lies behind the IP header is checked as the frame is forwarded, when fragments have been joined.
Ports are elements of sets, so a frame's cost does not depend on their number.

Invariants:
- A device that the table does not know sends and receives nothing. That is how a port is down.
- A filtered port exchanges only ARP, and IP packets that carry the marks for its security groups.
- The service addresses hear a port only from its own MAC and fixed addresses, guarded or not, and answer only to that port.
  The metadata service relies on it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from ipaddress import IPv6Address, collapse_addresses, ip_address, ip_network
from typing import Any, Final

from scheduler.drivers.network_plan import Port, link_local, version_of
from scheduler.libvirt.network.dnsmasq import metadata_address, served_subnets
from scheduler.libvirt.network.firewall.groups import IP, SENDER_SHIFT, Policy, policy_of
from scheduler.libvirt.network.firewall.host import guest_rules, guest_sets
from scheduler.libvirt.network.firewall.tables import Table, hook, named_set
from scheduler.libvirt.network.local import SERVICE_MAC, UPLINK, LocalNetwork, port_device

_BEFORE_BR_NETFILTER: Final = -200
_TARGET: Final = "@th,64,128"
"""The target of a neighbour solicitation or advertisement. nft 1.0.6 has no name for it, and takes it as a number."""
_UNICAST: Final = "ether daddr & 01:00:00:00:00:00 == 00:00:00:00:00:00"
_NOT_ITS_MAC: Final = f"oifname @guarded {_UNICAST} oifname . ether daddr != @macs"
_ARP: Final = "ether type arp arp htype 1 arp ptype ip arp hlen 6 arp plen 4"
_FIRST_DHCP: Final = "ether type ip ip saddr 0.0.0.0 udp sport 68 udp dport 67"
_FIRST_ICMPV6: Final = "{ nd-router-solicit, nd-neighbor-solicit, mld-listener-report, mld2-listener-report }"
_DHCP_PORTS: Final = {4: 67, 6: 547}


def frames_table(local: LocalNetwork, numbers: Mapping[Policy, int]) -> Table:
    """Return the table that decides what may cross the network's bridge. `numbers` is from `number_policies`."""
    local = replace(local, ports=tuple(port for port in local.ports if port.up))
    guarded = [port for port in local.ports if port.anti_spoofing]
    marks = {_device(port): numbers[policy_of(port)] for port in local.ports if port.filtered}
    senders = {_device(port): f"{marks.get(_device(port), 0) << SENDER_SHIFT:#x}" for port in local.ports}
    receivers = {each: f"goto to-{marks[each]}" if each in marks else "accept" for each in senders}
    sets = [
        named_set("senders", "type ifname : mark", map(" : ".join, senders.items())),
        named_set("receivers", "type ifname : verdict", map(" : ".join, receivers.items())),
        named_set(
            "owners",
            "type ifname . ether_addr : verdict",
            (f"{_own_mac(port)} : {receivers[_device(port)]}" for port in local.ports),
        ),
        named_set("ports", "type ifname", senders),
        named_set("guarded", "type ifname", map(_device, guarded)),
        named_set("filtered", "type ifname", marks),
        *_source_sets(guarded, senders),
        *_service_sets(local),
    ]
    chains = {
        **_entering(),
        **_forwarding(),
        **{f"to-{number}": [f"meta mark set meta mark | {number:#x} accept"] for number in numbers.values()},
        **_serving(),
    }
    if local.network.device:  # the hosts' own addresses may be reachable through the uplink
        sets += guest_sets(local.cluster)
        chains["forward"].insert(1, f'oifname "{UPLINK}" jump to-hosts')
        chains["to-hosts"] = guest_rules(local.cluster)
    return Table(sets, chains)


def _entering() -> dict[str, list[str]]:
    """Each frame gets its sender's mark. The usual ones come first, and take at most one look-up."""
    return {
        "enter": [
            hook("prerouting", _BEFORE_BR_NETFILTER),
            f'iifname "{UPLINK}" ether saddr != {SERVICE_MAC} meta mark set 0 accept',
            *(
                f"ether type {ip} meta mark set iifname . ether saddr . {ip} saddr map @sources{version} accept"
                for version, ip in IP.items()
            ),
            f"ether saddr != {SERVICE_MAC} meta mark set iifname map @senders goto sources",
            "drop",
        ],
        "sources": [
            "iifname != @guarded accept",
            "iifname . ether saddr != @macs drop",
            *(f"ether type {ip} iifname . ether saddr . {ip} saddr @prefixes{v} accept" for v, ip in IP.items()),
            # Linux 6.1 looks a key up in a map only if the value is used.
            f"{_ARP} meta mark set iifname . arp saddr ether . arp saddr ip map @sources4 accept",
            f"{_ARP} iifname . arp saddr ether . arp saddr ip @prefixes4 accept",
            # Before a guest has an address, it asks for one and checks that nobody else has it.
            f"{_FIRST_DHCP} accept",
            f"{_ARP} arp saddr ip 0.0.0.0 iifname . arp saddr ether @macs accept",
            f"ether type ip6 ip6 saddr :: ip6 daddr ff02::/16 icmpv6 type {_FIRST_ICMPV6} accept",
            "ether type 0x8035 ether daddr ff:ff:ff:ff:ff:ff accept",  # RARP: QEMU announces a migrated guest
            "drop",
        ],
    }


def _forwarding() -> dict[str, list[str]]:
    """Return the chains that forward frames.

    `ether type` is a VLAN's for a tagged frame, which br_netfilter would not show to the groups.
    """
    return {
        "forward": [
            hook("forward", _BEFORE_BR_NETFILTER),
            "ether type != ip ether type != ip6 goto not-ip",
            "meta l4proto tcp goto deliver",
            "jump control",
            "goto deliver",
        ],
        "deliver": [
            f'oifname "{UPLINK}" accept',
            "oifname . ether daddr vmap @owners",
            f"{_NOT_ITS_MAC} drop",
            "oifname vmap @receivers",
            "drop",
        ],
        "not-ip": [
            "arp saddr ip @service4 drop",
            "arp daddr ip @service4 drop",
            "ether type != arp oifname @filtered drop",
            "ether type != { arp, 0x8035 } iifname @filtered drop",
            f"{_NOT_ITS_MAC} drop",
            f'oifname != "{UPLINK}" oifname != @ports drop',
            "meta mark set 0 accept",
        ],
        "control": [
            *(f"{ip} {end} @service{version} drop" for version, ip in IP.items() for end in ("saddr", "daddr")),
            *(
                f'ether type {IP[version]} udp dport {port} oifname "{UPLINK}" iifname . ether saddr @served{version} drop'
                for version, port in _DHCP_PORTS.items()
            ),
            f"icmpv6 type {{ nd-neighbor-solicit, nd-neighbor-advert }} {_TARGET} @service-targets drop",
            "iifname != @guarded return",
            "ether type ip udp dport 68 drop",
            "ether type ip6 udp dport 546 drop",
            "icmpv6 type { nd-router-advert, nd-redirect } drop",
            f"icmpv6 type nd-neighbor-advert iifname . {_TARGET} @targets return",
            f"icmpv6 type nd-neighbor-advert iifname . {_TARGET} @target-ranges return",
            "icmpv6 type nd-neighbor-advert drop",
        ],
    }


def _serving() -> dict[str, list[str]]:
    return {
        "to-service": [
            hook("input", _BEFORE_BR_NETFILTER),
            "iifname . ether saddr != @own-macs drop",
            "ether type ip iifname . ip saddr @fixed4 accept",
            f"{_FIRST_DHCP} accept",
            f"{_ARP} iifname . arp saddr ether @own-macs iifname . arp saddr ip @fixed4 accept",
            f"icmpv6 type nd-neighbor-advert iifname . {_TARGET} != @fixed-targets drop",
            "ether type ip6 iifname . ip6 saddr @fixed6 accept",
            "drop",
        ],
        # A port without anti-spoofing can make the bridge believe that it has another port's MAC.
        "from-service": [
            hook("output", _BEFORE_BR_NETFILTER),
            f"{_UNICAST} oifname . ether daddr != @own-macs drop",
            "oifname @ports accept",
            "drop",
        ],
    }


def _source_sets(guarded: Sequence[Port], marks: Mapping[str, str]) -> Iterator[str]:
    """What guarded ports may send from. Single addresses are in hash tables, which are faster than sets of ranges."""
    macs = [(_device(port), mac) for port in guarded for mac in (port.mac, *(pair.mac for pair in port.pairs))]
    single = [(device, mac, link_local(mac)) for device, mac in macs]
    single += [(_device(port), port.mac, address) for port in guarded for address in port.addresses]
    wide = []
    for port in guarded:
        for pair in port.pairs:
            if (network := ip_network(pair.cidr, strict=False)).num_addresses == 1:
                single.append((_device(port), pair.mac, str(network.network_address)))
            else:
                wide.append((_device(port), pair.mac, network))
    yield named_set("macs", "type ifname . ether_addr", map(" . ".join, macs))
    for version in IP:
        kind = f"type ifname . ether_addr . ipv{version}_addr"
        own = (f"{' . '.join(each)} : {marks[each[0]]}" for each in single if version_of(each[2]) == version)
        yield named_set(f"sources{version}", f"{kind} : mark", own)
        prefixes = _disjoint((f"{device} . {mac}", each) for device, mac, each in wide if each.version == version)
        yield named_set(f"prefixes{version}", f"{kind}; flags interval", (f"{key} . {each}" for key, each in prefixes))
    yield _targets("targets", ((device, address) for device, _, address in single))
    prefixes = _disjoint((device, each) for device, _, each in wide if each.version == 6)
    ranges = (f"{device} . {int(each[0]):#x}-{int(each[-1]):#x}" for device, each in prefixes)
    yield named_set("target-ranges", f"typeof iifname . {_TARGET}; flags interval", ranges)


def _service_sets(local: LocalNetwork) -> Iterator[str]:
    """The service addresses, and the ports as those know them."""
    subnets = served_subnets(local.network)
    services = [subnet.service_address for subnet in subnets]
    if services:
        services += filter(None, (link_local(SERVICE_MAC), metadata_address(local)))
    fixed = [(_device(port), each) for port in local.ports for each in (*port.addresses, link_local(port.mac))]
    yield named_set("own-macs", "type ifname . ether_addr", map(_own_mac, local.ports))
    for version in IP:
        kind = f"ipv{version}_addr"
        yield named_set(f"service{version}", f"type {kind}", (each for each in services if version_of(each) == version))
        own = (" . ".join(each) for each in fixed if version_of(each[1]) == version)
        yield named_set(f"fixed{version}", f"type ifname . {kind}", own)
        # The other ports may depend on a DHCP server elsewhere.
        cidrs = [ip_network(subnet.cidr, strict=False) for subnet in subnets if version_of(subnet.cidr) == version]
        served = (p for p in local.ports if any(ip_address(each) in cidr for cidr in cidrs for each in p.addresses))
        yield named_set(f"served{version}", "type ifname . ether_addr", map(_own_mac, served))
    yield _targets("fixed-targets", fixed)
    yield named_set(
        "service-targets", f"typeof {_TARGET}", (_number(each) for each in services if version_of(each) == 6)
    )


def _targets(name: str, owned: Iterable[tuple[str, str]]) -> str:
    elements = (f"{device} . {_number(address)}" for device, address in owned if version_of(address) == 6)
    return named_set(name, f"typeof iifname . {_TARGET}", elements)


def _disjoint(networks: Iterable[tuple[str, Any]]) -> list[tuple[str, Any]]:
    """The kernel refuses ranges that overlap under one key."""
    by_key: dict[str, list[Any]] = {}
    for key, network in networks:
        by_key.setdefault(key, []).append(network)
    return [(key, network) for key, found in by_key.items() for network in collapse_addresses(found)]


def _number(address: str) -> str:
    return f"{int(IPv6Address(address)):#x}"


def _device(port: Port) -> str:
    return f'"{port_device(port.mac)}"'


def _own_mac(port: Port) -> str:
    return f"{_device(port)} . {port.mac}"

"""Bounds what a router or load balancer puts into the kernel's neighbour tables (ARP and ND). Pure.

Problem: all namespaces share these tables. When one is full, the host reaches no new neighbour either. A scan of a subnet
makes an entry for each address, and so does a sender that forges its source.

Idea: a *known* neighbour is one that the plan names. Its entry is not counted (see `neighbours`), and its packets always
pass. Any other is a *stranger*, and needs a place in a set of limited size before the kernel may make its entry. The sets
are apart by cause, so that a scan takes no place from a stranger that sends, and one from outside none from the guests.

Rejected: dropping all packets for strangers. The plan lacks the machines on a provider network, and the addresses behind a
wide address pair or a port without port security.

Invariant: a namespace has at most SET_COUNT * `limit` entries in each table that the kernel counts and cannot evict.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import collapse_addresses, ip_address, ip_interface
from itertools import islice
from typing import Any, Final, TypeAlias

from scheduler.drivers.network_plan import (
    Balancer,
    Interface,
    Network,
    Port,
    Router,
    link_local,
    outer_hops,
    version_of,
)
from scheduler.libvirt.network.firewall.groups import IP
from scheduler.libvirt.network.firewall.tables import Table, hook, named_set
from scheduler.libvirt.network.local import port_device
from scheduler.libvirt.network.router_rules import floating_addresses

SET_COUNT: Final = 4
"""Strangers that ask for its MAC, that send to it, that it seeks, and that it seeks for a sender outside."""
LIMIT_MIN: Final = 32
LIMIT_MAX: Final = 2048
KNOWN_MAX: Final = 8192
"""In one namespace. An entry takes about half a kilobyte, and many load balancers can share a large network."""
PLACE_S: Final = 60
"""After its last use, an entry can be probed for 8 s and stay reachable for 45 s. The kernel may evict it 5 s later."""
_SHARING_MIN: Final = 4
_AFTER_SOURCE_CHECKS: Final = -250
_LAST: Final = 200
_SOLICITING: Final = "icmpv6 type { nd-router-solicit, nd-router-advert, nd-neighbor-solicit }"

Neighbour: TypeAlias = tuple[str, str]
"""A device and an address."""


@dataclass(frozen=True, slots=True)
class Surroundings:
    """A router or load balancer, the networks whose ports it knows, and the size of each set of strangers."""

    thing: Router | Balancer
    networks: tuple[Network, ...] = field(compare=False)
    identities: tuple[int, ...]
    """The networks' `id()`. A plan keeps a network's object until it changes, and comparing its ports would be slow."""
    limit: int


def stranger_limit(table_size: int, lease_count: int) -> int:
    """A host's routers and load balancers share half of a table. The share changes only when their number doubles."""
    sharing = max(_SHARING_MIN, 1 << (lease_count - 1).bit_length())
    return min(LIMIT_MAX, max(LIMIT_MIN, table_size // 2 // sharing // SET_COUNT))


def surroundings(thing: Router | Balancer, networks: Mapping[str, Network], limit: int) -> Surroundings:
    """Return what a router's or load balancer's neighbour rules depend on. That stays equal while other networks change."""
    keys = dict.fromkeys(each.network_id for each in _inner(thing))
    found = tuple(networks[key] for key in keys if key in networks)
    return Surroundings(thing, found, tuple(map(id, found)), limit)


def _inner(thing: Router | Balancer) -> tuple[Interface, ...]:
    """Return the interfaces whose neighbours are known from the plan.

    An external network is left out: each project's router would get entries for the ports of all projects.
    """
    return thing.inside if isinstance(thing, Router) else thing.interfaces


def known_neighbours(around: Surroundings) -> list[Neighbour]:
    """Return at most KNOWN_MAX neighbours that get an entry. Next hops come first, then members, then ports."""
    return list(islice(dict.fromkeys(_candidates(around)), KNOWN_MAX))


def _candidates(around: Surroundings) -> Iterator[Neighbour]:
    thing = around.thing
    yield from ((port_device(thing.interfaces[0].mac), hop) for hop in outer_hops(thing.interfaces, thing.routes))
    named = [route.next_hop for route in thing.routes]
    if isinstance(thing, Balancer):
        members = [member for pool in thing.pools for member in pool.members]
        named += (each for member in members for each in (member.address, member.monitor_address) if each)
    parsed = [ip_address(each) for each in dict.fromkeys(named)]
    for interface in thing.interfaces:
        yield from ((port_device(interface.mac), each) for each in _on_link(_subnets(interface), parsed))
    ports = {network.id: [(port.mac, _addresses_of(port)) for port in network.ports] for network in around.networks}
    for interface in _inner(thing):
        subnets, device = _subnets(interface), port_device(interface.mac)
        for mac, addresses in ports.get(interface.network_id, ()):
            found = _on_link(subnets, addresses) if mac != interface.mac else []
            if 6 in map(version_of, found):
                found.append(link_local(mac))  # it asks for its router from this address
            yield from ((device, each) for each in found)


def _subnets(interface: Interface) -> list[Any]:
    return [ip_interface(each).network for each in interface.addresses]


def _on_link(subnets: Sequence[Any], addresses: Iterable[Any]) -> list[str]:
    return [str(each) for each in addresses if any(each in subnet for subnet in subnets)]


def _addresses_of(port: Port) -> list[Any]:
    """Return the port's addresses, with its address pairs of one address, as for keepalived."""
    pairs = (ip_interface(pair.cidr) for pair in port.pairs)
    return [*map(ip_address, port.addresses), *(each.ip for each in pairs if each.network.num_addresses == 1)]


def tables(around: Surroundings, known: Sequence[Neighbour]) -> dict[str, Table]:
    """The tables by family and name. ARP has a family of its own, which shares no sets with IP."""
    thing = around.thing
    own = [each.partition("/")[0] for interface in thing.interfaces for each in interface.addresses]
    outside = "none"
    if isinstance(thing, Router) and thing.outside:
        own, outside = own + floating_addresses(thing), port_device(thing.outside.mac)

    def strangers(name: str, version: int) -> str:
        bounds = f"size {around.limit}; flags dynamic, timeout; timeout {PLACE_S}s"
        return named_set(f"{name}{version}", f"type ifname . ipv{version}_addr; {bounds}", ())

    def planned(version: int) -> list[str]:
        kind, elements = f"ipv{version}_addr", (f'"{d}" . {each}' for d, each in known if version_of(each) == version)
        return [
            named_set(f"known{version}", f"type ifname . {kind}", elements),
            named_set(f"own{version}", f"type {kind}", (each for each in own if version_of(each) == version)),
        ]

    sets = [strangers("asking", 6)]
    for version in IP:
        sets += [*planned(version), _links(thing, version)]
        sets += (strangers(name, version) for name in ("sending", "sought", "sought-from-outside"))
    return {
        "inet neighbours": Table(sets, _ip_chains(outside, is_router=isinstance(thing, Router))),
        "arp neighbours": Table([*planned(4), strangers("asking", 4)], _arp_chains()),
    }


def _links(thing: Router | Balancer, version: int) -> str:
    elements = (
        f'"{port_device(interface.mac)}" . {subnet}'
        for interface in thing.interfaces
        for subnet in collapse_addresses(each for each in _subnets(interface) if each.version == version)
    )
    return named_set(f"links{version}", f"type ifname . ipv{version}_addr; flags interval", elements)


def _arp_chains() -> dict[str, list[str]]:
    """Return the chains that limit who may ask by ARP.

    The kernel makes an entry for whoever asks for one of its addresses. Other ARP packets only change entries.
    """
    return {
        "asked": [
            hook("input", 0),
            "arp operation != request accept",
            "arp daddr ip != @own4 accept",
            *_admit("iifname . arp saddr ip", "known4", "asking4"),
        ]
    }


def _ip_chains(outside: str, *, is_router: bool) -> dict[str, list[str]]:
    """Return the chains that limit the neighbours that IP packets create.

    `update` ends its rule if the set is full and lacks the element.
    """
    # Every machine on a link solicits all routers. Where nobody answers, that must take no place from a gateway.
    unanswered = f'iifname "{outside}" ' if is_router else ""
    chains = {
        "arriving": [
            hook("prerouting", _AFTER_SOURCE_CHECKS),
            "meta pkttype != host accept",
            *(
                f"{sender} != @known{version} {sender} @links{version} update @sending{version} {{ {sender} }}"
                for version, sender in ((version, f"iifname . {ip} saddr") for version, ip in IP.items())
            ),
            # For a packet that goes back to its link, IPv6 makes the entry before any later hook, to send a redirect.
            "iifname . ip6 daddr @links6 ip6 daddr != @own6 goto turning",
        ],
        "turning": _seek("iifname . ip6 daddr", 6, outside),
        "asked": [hook("input", _LAST), f"{_SOLICITING} goto soliciting"],
        "soliciting": [
            f"{unanswered}icmpv6 type nd-router-solicit drop",
            *_admit("iifname . ip6 saddr", "known6", "asking6"),
        ],
        "leaving": [
            hook("postrouting", _LAST),
            'oifname "lo" accept',
            "meta nfproto ipv4 goto leaving4",
            "ip6 daddr ff00::/8 accept",  # the kernel can evict a multicast entry at any time
            "icmpv6 type nd-neighbor-advert oifname . rt ip6 nexthop @asking6 accept",
            "goto leaving6",
        ],
    }
    return chains | {f"leaving{v}": _seek(f"oifname . rt {ip} nexthop", v, outside) for v, ip in IP.items()}


def _seek(key: str, version: int, outside: str) -> list[str]:
    return [
        f"{key} @known{version} accept",
        f"{key} @sending{version} update @sending{version} {{ {key} }} accept",
        f'iifname "{outside}" update @sought-from-outside{version} {{ {key} }} accept',
        f'iifname "{outside}" drop',
        f"update @sought{version} {{ {key} }} accept",
        "drop",
    ]


def _admit(key: str, known: str, strangers: str) -> list[str]:
    return [f"{key} @{known} accept", f"update @{strangers} {{ {key} }} accept", "drop"]

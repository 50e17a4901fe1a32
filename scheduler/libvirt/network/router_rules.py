"""The nftables rules of a router, and the tracked connections that contradict them. Pure.

Problem: a router that moves to another host arrives there without its connection table.

Idea: a floating address is translated in the same way whichever side sends first, so the new host rebuilds each connection
from its next packet. Addresses and ports are in maps, so a packet's cost does not grow with their number.

Rejected: stateless translation. It leaves the header inside an ICMP error as it is, which breaks path MTU discovery.

Invariants:
- With source NAT, IPv4 packets leave only from the router's own and floating addresses, and only answers and translated
  packets come in. Without it, and for IPv6, the router forwards in both directions and security groups decide.
- A packet from inside has a source that the router has a route to inside. A packet from outside has none of its subnets.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cache, partial
from ipaddress import IPv4Network, collapse_addresses, ip_address, ip_interface
from typing import Any, Final

from scheduler.drivers.network_plan import Interface, Router, version_of
from scheduler.libvirt.network.firewall.tables import Table, named_set
from scheduler.libvirt.network.local import port_device

TABLE: Final = "inet router"
SINGLE_PORTS_MAX: Final = 16
"""Each costs a run of `conntrack`. Beyond it, a server's other forwarded connections are rebuilt from their next packet."""
_FAMILIES: Final = {4: "ip", 6: "ip6"}


def floating_addresses(router: Router) -> list[str]:
    """The floating addresses that its outside interface answers for."""
    return sorted({each.floating for each in router.translations}) if router.outside else []


def _own_address(router: Router) -> str:
    """Return the router's IPv4 address outside, or "" if it has none."""
    addresses = router.outside.addresses if router.outside else ()
    return next((each.partition("/")[0] for each in addresses if version_of(each) == 4), "")


def _cidrs(interfaces: Iterable[Interface]) -> list[str]:
    return [address for each in interfaces for address in each.addresses]


def _blocks(cidrs: Iterable[str], version: int) -> list[Any]:
    """Return the CIDRs of that IP version as networks without overlaps, which a set of nftables refuses."""
    blocks: list[Any] = [ip_interface(each).network for each in cidrs if version_of(each) == version]
    return list(collapse_addresses(blocks))


def _behind(router: Router, version: int) -> list[Any]:
    """Return the router's inside subnets, and what its static routes lead to there."""
    subnets = _blocks(_cidrs(router.inside), version)
    routed = (r.destination for r in router.routes if any(ip_address(r.next_hop) in each for each in subnets))
    return _blocks((*_cidrs(router.inside), *routed), version)


def _forwarded(router: Router) -> dict[tuple[str, str, int], tuple[str, int]]:
    """Map each forwarded floating address, protocol and port to its fixed address and port."""
    return {
        (each.floating, each.protocol, outer): (each.fixed, inner)
        for each in router.translations
        for outer, inner in each.ports()
    }


def _set(name: str, declaration: str, elements: Iterable[object]) -> str:
    return named_set(name, f"type {declaration}", map(str, elements))


def _sets(router: Router) -> Iterator[str]:
    outside = _cidrs([router.outside] if router.outside else [])
    for version in _FAMILIES:
        blocks = f"ipv{version}_addr; flags interval"
        yield _set(f"subnets{version}", blocks, _blocks(_cidrs(router.inside), version))
        yield _set(f"behind{version}", blocks, _behind(router, version))
        yield _set(f"external{version}", blocks, _blocks(outside, version))
    whole = {each.floating: each.fixed for each in router.translations if not each.protocol}
    forwarded = _forwarded(router)
    answers = {(fixed, inner): (key[0], key[2]) for key, (fixed, inner) in forwarded.items() if key[1] == "tcp"}
    yield _set("own", "ipv4_addr", filter(None, (_own_address(router), *floating_addresses(router))))
    yield _set("to_fixed", "ipv4_addr : ipv4_addr", (f"{a} : {b}" for a, b in whole.items()))
    yield _set("to_floating", "ipv4_addr : ipv4_addr", {b: f"{b} : {a}" for a, b in whole.items()}.values())
    yield _set(
        "forwarded",
        "ipv4_addr . inet_proto . inet_service : ipv4_addr . inet_service",
        ("{} . {} . {} : {} . {}".format(*key, *value) for key, value in forwarded.items()),
    )
    yield _set(
        "answers",
        "ipv4_addr . inet_service : ipv4_addr . inet_service",
        ("{} . {} : {} . {}".format(*key, *value) for key, value in answers.items()),
    )


def _chains(router: Router) -> dict[str, list[str]]:
    outside = f'"{port_device(router.outside.mac) if router.outside else "none"}"'
    own = _own_address(router)
    snat = [f"snat ip to {own}"] if own else []

    def with_snat(*rules: str) -> tuple[str, ...]:
        return rules if router.snat else ()

    return {
        "sources": [
            "type filter hook prerouting priority raw;",
            'iifname "lo" accept',
            # Neighbour discovery uses these sources, and the kernel never forwards them.
            "ip6 saddr { ::, fe80::/10 } accept",
            *(
                rule
                for version, ip in _FAMILIES.items()
                for rule in (
                    f"iifname {outside} {ip} saddr @subnets{version} drop",
                    f"iifname != {outside} {ip} saddr != @behind{version} drop",
                    f"iifname != {outside} {ip} saddr @external{version} drop",
                )
            ),
            *with_snat(f"iifname {outside} ip daddr != @own drop"),
        ],
        "inward": [
            "type nat hook prerouting priority dstnat;",
            "dnat ip to ip daddr map @to_fixed",
            "meta l4proto { tcp, udp } dnat ip to ip daddr . meta l4proto . th dport map @forwarded",
        ],
        # Dropped and not refused: a reset would end a connection that the next packet from inside restores after a move.
        "input": [
            "type filter hook input priority filter; policy drop;",
            'iifname "lo" accept',
            "ct state established,related accept",
            "icmp type echo-request accept",
            "icmpv6 type { echo-request, nd-router-solicit, nd-neighbor-solicit, nd-neighbor-advert } accept",
        ],
        "outward": [
            "type nat hook postrouting priority srcnat;",
            # A neighbour that uses a floating address must get its answers through the router too.
            f"iifname != {outside} ct status dnat jump hairpin",
            f"oifname != {outside} return",
            "snat ip to ip saddr map @to_floating",
            # After a move, a server may be the first to send on a connection to a forwarded port.
            "tcp flags & syn == 0 snat ip to ip saddr . tcp sport map @answers",
            *with_snat("ip saddr @own return", *snat),
        ],
        "hairpin": ["snat ip to ip saddr map @to_floating", *snat],
        # NAT skips the packets that connection tracking finds invalid.
        "untranslated": [
            "type filter hook postrouting priority srcnat + 1;",
            *with_snat(f"oifname {outside} ip saddr != @own drop"),
        ],
        "forward": [
            "type filter hook forward priority filter;",
            f"iifname {outside} oifname {outside} drop",
            # Linux forwards link-local IPv4, which could lead to a service that is meant for the hosts (RFC 3927, 2.7).
            "ip daddr 169.254.0.0/16 drop",
            # A guest that ignores its network's MTU would send frames that a bridge drops without an ICMP error. The
            # kernel takes the smaller MTU of the routes to both ends, and never raises an MSS.
            "tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu",
        ],
    }


def table(router: Router) -> Table:
    return Table(list(_sets(router)), _chains(router))


@dataclass(frozen=True, slots=True)
class Connection:
    """A tracked IPv4 connection: the ends of its first packet, and what the router has translated them to."""

    protocol: str
    source: str
    destination: str
    port: int
    new_source: str
    new_destination: str
    new_port: int


def parse_connections(listing: str) -> Iterator[Connection]:
    """The output of `conntrack -L`. A line has the fields of the first packet, and then those of an answer."""
    for words in map(str.split, listing.splitlines()):
        fields: dict[str, list[str]] = {}
        for key, _, value in (word.partition("=") for word in words):
            fields.setdefault(key, []).append(value)
        (source, new_destination), (destination, new_source) = fields["src"], fields["dst"]
        port, new_port = int(fields.get("dport", "0")[0]), int(fields.get("sport", "0")[-1])
        yield Connection(words[0], source, destination, port, new_source, new_destination, new_port)


def outdated(router: Router, connections: Iterable[Connection]) -> set[tuple[str, ...]]:
    """The filters of `conntrack -D` for the connections whose translation the router would no longer make."""
    whole = {each.floating: each.fixed for each in router.translations if not each.protocol}
    pairs = {(each.floating, each.fixed) for each in router.translations}
    forwarded, own, behind = _forwarded(router), _own_address(router), _behind(router, 4)
    is_behind = cache(partial(_is_in, behind))
    inward: dict[tuple[str, str], set[tuple[str, int]]] = {}
    found: set[tuple[str, ...]] = set()
    for each in connections:
        has_dnat = each.destination != each.new_destination
        target = forwarded.get((each.destination, each.protocol, each.port))
        is_mapped = whole.get(each.destination) == each.new_destination
        if has_dnat and not is_mapped and target != (each.new_destination, each.new_port):
            inward.setdefault((each.destination, each.new_destination), set()).add((each.protocol, each.port))
        if each.source != each.new_source:
            shares = each.new_source == own and (router.snat or has_dnat)
            if not shares and (each.new_source, each.source) not in pairs:
                found.add(("-s", each.source, "-q", each.new_source))
        elif router.snat and not has_dnat and is_behind(each.source) and not is_behind(each.destination):
            found.add(("-s", each.source, "-q", each.source))
    for (floating, fixed), ports in inward.items():
        ends = ("-d", floating, "-r", fixed)
        if (floating, fixed) in pairs and len(ports) <= SINGLE_PORTS_MAX and all(p in ("tcp", "udp") for p, _ in ports):
            found |= {(*ends, "-p", protocol, "--dport", str(port)) for protocol, port in ports}
        else:
            found.add(ends)
    return found


def _is_in(blocks: Iterable[IPv4Network], text: str) -> bool:
    address = ip_address(text)
    return any(address in each for each in blocks)

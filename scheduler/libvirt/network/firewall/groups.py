"""Security groups, as a table of the `inet` family in a network's namespace. Pure.

Problem: groups are stateful, but the `bridge` family has no conntrack on every kernel. br_netfilter shows bridged packets to
the `inet` family, which does not see a bridge's ports.

Idea: ports with the same groups share a numbered *policy*. The bridge's table puts the sender's and the receiver's
number into the packet's mark, and one chain judges each end. Every packet is judged as its connection was opened: by the
egress rules of the end that opened it, and by the ingress rules of the other. So a revoked rule ends exactly the connections
that no other rule allows, and nobody has to find them.

The conntrack mark saves that work. It holds a digest of the group that last allowed the connection, with its remote members.
A port that has a group with this digest passes the packet at once.

Rejected: passing whatever conntrack calls established. All ports share the entries, and a machine that can forge addresses
could establish one through an open port, and then use it on a closed one.

Invariant: a port gets replies only if the connection's mark has OPENED_HERE, which only a filtered port's own packet sets.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Mapping
from ipaddress import ip_network
from itertools import product
from typing import Final, TypeAlias

from scheduler.drivers.network_plan import ANY, Group, Port, Rule, version_of
from scheduler.libvirt.network.firewall.tables import Table, hook, named_set
from scheduler.libvirt.network.local import LocalNetwork

Policy: TypeAlias = tuple[str, ...]
"""The ids of a port's groups, sorted."""
OPENED_HERE: Final = 1
"""The lowest bit of a conntrack mark. The others are the digest."""
SENDER_SHIFT: Final = 16
"""A packet's mark has the sender's policy above the receiver's. An end that is not filtered here has 0."""
IP: Final = {4: "ip", 6: "ip6"}
_RECEIVER: Final = (1 << SENDER_SHIFT) - 1
_SENDER: Final = _RECEIVER << SENDER_SHIFT
_DIGEST: Final = 0xFFFF_FFFF ^ OPENED_HERE
_ICMP: Final = {4: 1, 6: 58}
_TRACKED_BY_PORT: Final = (6, 17, 132)
"""TCP, UDP and SCTP. Conntrack may keep a single entry for all ports of DCCP or UDP-Lite."""
_AUTHENTICATION_HEADER: Final = 51
_ALL: Final = ("meta nfproto ipv4", "meta nfproto ipv6")
_DIRECTIONS: Final = ("ingress", "egress")
_NEIGHBOURS: Final = (
    "icmpv6 type { nd-router-solicit, nd-router-advert, nd-neighbor-solicit, nd-neighbor-advert } ip6 hoplimit 255 accept",
    "icmpv6 type { mld-listener-query, mld-listener-report, mld-listener-done, mld2-listener-report } ip6 hoplimit 1 accept",
)


def policy_of(port: Port) -> Policy:
    """The policy of a filtered port."""
    return tuple(sorted(set(port.group_ids)))


def number_policies(local: LocalNetwork) -> dict[Policy, int]:
    """Give each policy of the local ports a number for packet marks.

    A policy keeps its number when others come and go, so a packet that is marked during a change is judged rightly.
    """
    taken: dict[int, Policy] = {}
    for policy in sorted({policy_of(port) for port in local.ports if port.filtered}):
        number = _digest(policy) % _RECEIVER + 1
        while number in taken:
            number = number % _RECEIVER + 1
        taken[number] = policy
    return {policy: number for number, policy in taken.items()}


def groups_table(local: LocalNetwork, numbers: Mapping[Policy, int]) -> Table | None:
    """Return the nftables table of the network's security groups.

    It is None without a filtered port: conntrack then stays off.
    """
    if not numbers:
        return None
    sets, chains, remote_digests = [], _ends(), {}
    for ((group_id, is_near), members), version in product(sorted(local.remotes.items()), IP):
        name = _remote_set(group_id, is_near, version)
        addresses = sorted({_plain(each) for each in members if version_of(each) == version})
        flags = "; flags interval; auto-merge" if any("/" in each for each in addresses) else ""
        sets.append(named_set(name, f"type ipv{version}_addr{flags}", addresses))
        remote_digests[name] = _digest(addresses)
    for direction in _DIRECTIONS:
        digests = {}
        for key in sorted({key for policy in numbers for key in policy}):
            digests[key], chains[f"{direction}-group-{key}"] = _group(local.groups[key], direction, remote_digests)
        for policy, number in numbers.items():
            chains[f"{direction}-{number}"] = [
                *(f"ct mark & {_DIGEST:#x} == {digests[key]:#x} accept" for key in policy),
                *(f"jump {direction}-group-{key}" for key in policy),
            ]
        jumps = (f"{n << shift:#x} : jump {direction}-{n}" for n in numbers.values() for shift in (0, SENDER_SHIFT))
        sets.append(named_set(direction, "type mark : verdict", jumps))
    return Table(sets, chains)


def _ends() -> dict[str, list[str]]:
    """Return the chains that judge a packet at both its ends.

    A packet must pass `sender` and then `receiver`. Without a conntrack entry, it counts as opening a connection.
    """
    sender, receiver = f"meta mark & {_SENDER:#x}", f"meta mark & {_RECEIVER:#x}"
    return {
        "sender": [
            hook("forward", 0),
            f"{sender} == 0 accept",
            f"ct direction original {sender} vmap @egress",
            f"ct direction reply {sender} vmap @ingress",
            *_NEIGHBOURS,
            f"ct state invalid,untracked meta l4proto {{ icmp, ipv6-icmp }} {sender} vmap @egress",
            "meta nfproto ipv4 udp sport 68 udp dport 67 accept",
            "meta nfproto ipv6 udp sport 546 udp dport 547 accept",
            "drop",
        ],
        "receiver": [
            hook("forward", 1),
            f"{sender} != 0 ct direction original ct state new,established ct mark set ct mark | {OPENED_HERE}",
            # VXLAN would choose its route in the host's namespace by the mark, and not cache it.
            f"{receiver} == 0 meta mark set 0 accept",
            f"ct direction original {receiver} vmap @ingress",
            f"ct direction reply ct mark & {OPENED_HERE} != 0 {receiver} vmap @egress",
            *_NEIGHBOURS,
            f"ct state invalid,untracked meta l4proto {{ icmp, ipv6-icmp }} {receiver} vmap @ingress",
            "meta nfproto ipv4 udp sport 67 udp dport 68 accept",
            "meta nfproto ipv6 udp sport 547 udp dport 546 accept",
            "drop",
        ],
    }


def _group(group: Group, direction: str, remote_digests: Mapping[str, int]) -> tuple[int, list[str]]:
    """The digest and the chain of a group's rules in one direction."""
    rules = [rule for rule in group.rules if rule.direction == direction]
    opening = [match for rule in rules if (match := _opening(rule))]
    members = [remote_digests[_set_of(rule)] for rule in rules if rule.remote_group_id]
    digest = _digest((direction, opening, members)) & _DIGEST or _DIGEST  # a new connection's mark is 0
    lines = [
        # "Allow all" needs no mark. It leaves that to the other end, which may be on this host too.
        *(f"{match} accept" for match in opening if match in _ALL),
        *(
            f"{match} ct mark set ct mark & {OPENED_HERE} | {digest:#x} accept"
            for match in opening
            if match not in _ALL
        ),
        *(f"{match} accept" for rule in rules for match in _single_packets(rule)),
    ]
    return digest, list(dict.fromkeys(lines))


def _opening(rule: Rule) -> str:
    """Return the match for the packets of the connections that the rule allows.

    Empty if conntrack cannot tell them from others.
    """
    ends = _ends_match(rule, "ct original ")
    if rule.protocol == ANY:
        return ends
    if rule.protocol == _ICMP[rule.ip_version]:
        narrowed = _icmp_match(rule, "ct original proto-dst")  # conntrack keeps type and code there
    elif rule.port_max and rule.protocol not in _TRACKED_BY_PORT:
        return ""
    else:
        narrowed = f" ct original proto-dst {_ports(rule)}" if rule.port_max else ""
    # nft takes a port only after `meta l4proto`. That is not the connection's protocol if the packet is an ICMP error.
    return f"ct protocol {rule.protocol}{narrowed and f' meta l4proto {rule.protocol}{narrowed}'} {ends}"


def _single_packets(rule: Rule) -> Iterator[str]:
    """Yield the matches for single packets that the rule allows besides its connections.

    They say nothing about other packets, so they leave the mark alone.
    """
    icmp, ends = _ICMP[rule.ip_version], _ends_match(rule, "ct original ")
    if rule.protocol != ANY:  # an error, such as "packet too big"
        yield f"ct state related ct protocol {rule.protocol} {ends}"
    if rule.protocol in (ANY, icmp):  # conntrack follows only a few types
        narrowed = _icmp_match(rule, "@th,0,16") if rule.protocol == icmp else ""
        yield f"ct state invalid,untracked meta l4proto {icmp}{narrowed} {_ends_match(rule, '')}"
    elif (rule.ip_version, rule.protocol) == (6, _AUTHENTICATION_HEADER):  # conntrack follows what is behind it
        yield f"meta l4proto {rule.protocol} {ends}"
    elif not _opening(rule):
        yield f"meta l4proto {rule.protocol} ct direction original th dport {_ports(rule)} {ends}"
        yield f"meta l4proto {rule.protocol} ct direction reply th sport {_ports(rule)} {ends}"


def _ends_match(rule: Rule, prefix: str) -> str:
    address = f"{prefix}{IP[rule.ip_version]} {'saddr' if rule.direction == 'ingress' else 'daddr'}"
    matches = [f"meta nfproto ipv{rule.ip_version}"]
    if rule.remote_cidr and not rule.remote_cidr.endswith("/0"):
        matches.append(f"{address} {_plain(rule.remote_cidr)}")
    if rule.remote_group_id:
        matches.append(f"{address} @{_set_of(rule)}")
    return " ".join(matches)


def _icmp_match(rule: Rule, type_and_code: str) -> str:
    mask = (0 if rule.icmp_type == ANY else 0xFF00) | (0 if rule.icmp_code == ANY else 0xFF)
    value = max(rule.icmp_type, 0) << 8 | max(rule.icmp_code, 0)
    return f" {type_and_code} & {mask:#x} == {value:#x}" if mask else ""


def _ports(rule: Rule) -> str:
    return str(rule.port_max) if rule.port_min == rule.port_max else f"{rule.port_min}-{rule.port_max}"


def _remote_set(group_id: str, is_near: bool, version: int) -> str:
    return f"{'near' if is_near else 'all'}{version}-{group_id}"


def _set_of(rule: Rule) -> str:
    return _remote_set(rule.remote_group_id, rule.same_network, rule.ip_version)


def _plain(text: str) -> str:
    """An address, or a CIDR of several addresses without host bits."""
    if "/" not in text:
        return text
    network = ip_network(text, strict=False)
    return str(network if network.num_addresses > 1 else network.network_address)


def _digest(value: object) -> int:
    return int.from_bytes(hashlib.blake2s(repr(value).encode(), digest_size=4).digest())

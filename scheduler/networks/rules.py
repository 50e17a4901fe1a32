"""What a security group rule means, as in Neutron. Pure.

Problem: clients write one rule in many ways: `6` or `tcp`, `icmpv6` or `58`, no ports or 1-65535, no CIDR or `::/0`.

Idea: a record has one normal form, which hosts get and which finds duplicates. It also keeps the protocol and the CIDR as
they were given: Cluster API and Terraform replace a rule that reads back differently.
"""

from __future__ import annotations

import re
from collections.abc import Hashable
from dataclasses import dataclass
from ipaddress import ip_interface
from typing import Final

from ringstead_common.messages import short
from scheduler.drivers.network_plan import ANY
from scheduler.errors import RequestError
from scheduler.networks.addresses import Block, parse_cidr
from scheduler.records.network.networks import Direction, RuleRecord

PROTOCOL_NUMBERS: Final = {
    "hopopt": 0, "icmp": 1, "igmp": 2, "ipip": 4, "tcp": 6, "egp": 8, "udp": 17, "dccp": 33, "ipv6-encap": 41,
    "ipv6-route": 43, "ipv6-frag": 44, "rsvp": 46, "gre": 47, "esp": 50, "ah": 51, "ipv6-icmp": 58, "icmpv6": 58,
    "ipv6-nonxt": 59, "ipv6-opts": 60, "ospf": 89, "vrrp": 112, "pgm": 113, "sctp": 132, "udplite": 136,
}  # fmt: skip
"""The names that Neutron knows."""
WITH_PORTS: Final = ("tcp", "udp", "sctp", "dccp", "udplite")
ALL_PORTS: Final = (1, 65535)
EVERYWHERE: Final = {4: "0.0.0.0/0", 6: "::/0"}
_ANY_PROTOCOL: Final = ("any", "ip", "0")
_ICMPV6: Final = 58
_ONLY_IPV6: Final = (41, 43, 44, _ICMPV6, 59, 60)
_NAMES: Final = {number: name for name, number in PROTOCOL_NUMBERS.items() if number not in _ONLY_IPV6}
"""The others are stored as numbers: the column has 8 characters."""


@dataclass(frozen=True, slots=True)
class NewRule:
    """A security group rule as a request gives it. Without a remote CIDR or group, the remote end is anywhere.

    protocol     a name, a number or `any`
    ports        the first and the last; None is all
    ip_version   0: that of the CIDR or the protocol, or else 4
    host_bits    the CIDR may have host bits, which are ignored
    from_port_zero, tags   as in `RuleRecord`
    """

    direction: Direction = Direction.INGRESS
    protocol: str = "tcp"
    ports: tuple[int, int] | None = None
    remote_cidr: str = ""
    remote_group: str = ""
    description: str = ""
    ip_version: int = 0
    icmp_type: int = ANY
    icmp_code: int = ANY
    host_bits: bool = False
    from_port_zero: bool = False
    tags: tuple[str, ...] = ()


def default_rules(default_group_id: str = "") -> list[NewRule]:
    """Return Neutron's rules of a new group: all egress. The default group's members also reach each other."""
    rules = [NewRule(Direction.EGRESS, "any", ip_version=version) for version in EVERYWHERE]
    if default_group_id:
        rules += [NewRule(protocol="any", remote_group=default_group_id, ip_version=version) for version in EVERYWHERE]
    return rules


def new_rule(rule_id: str, group_id: str, wanted: NewRule, remote_group_id: str = "") -> RuleRecord:
    """The rule in its normal form. RequestError."""
    if wanted.remote_group and wanted.remote_cidr:
        raise RequestError("the remote end is a CIDR or a group: name one of the two")
    given, block = wanted.protocol.lower(), _block(wanted)
    number = parse_protocol(given)
    version = _version(wanted, number, block)
    protocol = "any" if number == ANY else "icmp" if number == _ICMPV6 else _NAMES.get(number, str(number))
    _check_icmp(wanted, protocol)
    return RuleRecord(
        rule_id,
        group_id,
        wanted.direction,
        protocol,
        *_ports(wanted, protocol),
        remote_cidr="" if remote_group_id else str(block or EVERYWHERE[version]),
        remote_group_id=remote_group_id,
        description=wanted.description,
        ip_version=version,
        icmp_type=wanted.icmp_type,
        icmp_code=wanted.icmp_code,
        given_protocol=given,
        given_cidr=wanted.remote_cidr and str(ip_interface(wanted.remote_cidr.strip())),
        from_port_zero=wanted.from_port_zero,
    )


def parse_protocol(text: str) -> int:
    """The number of a protocol, or ANY. RequestError."""
    if text in _ANY_PROTOCOL:
        return ANY
    if text in PROTOCOL_NUMBERS:
        return PROTOCOL_NUMBERS[text]
    if re.fullmatch("[1-9][0-9]{0,2}", text) and int(text) <= 255:
        return int(text)
    raise RequestError(f"protocol {short(text)!r} is not known: write any, a name such as tcp, or a number up to 255")


def is_icmp(protocol: str) -> bool:
    """Whether a name or number is that of ICMP or ICMPv6. RequestError."""
    return parse_protocol(protocol.lower()) in (PROTOCOL_NUMBERS["icmp"], _ICMPV6)


def has_ports(protocol: str) -> bool:
    """Whether a name or number is that of a protocol with ports. RequestError."""
    return _NAMES.get(parse_protocol(protocol.lower())) in WITH_PORTS


def protocol_number(rule: RuleRecord) -> int:
    """Return the rule's IP protocol number as packets have it, or ANY."""
    return _ICMPV6 if (rule.protocol, rule.ip_version) == ("icmp", 6) else parse_protocol(rule.protocol)


def port_range(rule: RuleRecord) -> tuple[int, int]:
    """The first and last port; ALL_PORTS also for a protocol without ports."""
    return (rule.port_min, rule.port_max) if rule.port_min else ALL_PORTS


def meaning(rule: RuleRecord) -> Hashable:
    """A value that is equal for duplicate rules."""
    traffic = (rule.direction, rule.ip_version, rule.protocol, port_range(rule), rule.icmp_type, rule.icmp_code)
    return (*traffic, rule.remote_cidr, rule.remote_group_id)


def traffic_text(rule: RuleRecord) -> str:
    """Describe a rule's traffic in words such as `tcp 80-88`, `icmp type 8` or `IPv6 any`."""
    words = ["IPv6"] if rule.ip_version == 6 else []
    words.append(f"protocol {rule.protocol}" if rule.protocol.isdigit() else rule.protocol)
    words += ["-".join(map(str, sorted({rule.port_min, rule.port_max})))] if rule.port_min else []
    words += [f"{noun} {value}" for noun, value in (("type", rule.icmp_type), ("code", rule.icmp_code)) if value != ANY]
    return " ".join(words)


def _block(wanted: NewRule) -> Block | None:
    if not wanted.remote_cidr:
        return None
    if wanted.host_bits and "%" not in wanted.remote_cidr:
        try:
            return ip_interface(wanted.remote_cidr.strip()).network
        except ValueError:
            pass  # parse_cidr words the error
    return parse_cidr(wanted.remote_cidr)


def _version(wanted: NewRule, protocol: int, block: Block | None) -> int:
    version = wanted.ip_version or (block.version if block else 6 if protocol in _ONLY_IPV6 else 4)
    if version not in EVERYWHERE:
        raise RequestError(f"the IP version is 4 or 6, not {version}")
    if block and block.version != version:
        raise RequestError(f"{block} is an IPv{block.version} CIDR, but the rule is for IPv{version}")
    if protocol in _ONLY_IPV6 and version == 4:
        raise RequestError(f"protocol {wanted.protocol} is part of IPv6, but the rule is for IPv4")
    return version


def _ports(wanted: NewRule, protocol: str) -> tuple[int, int]:
    if wanted.ports is None:
        return 0, 0
    if protocol not in WITH_PORTS:
        raise RequestError(f"only {', '.join(WITH_PORTS[:-1])} and {WITH_PORTS[-1]} have ports")
    first, last = wanted.ports
    if not 1 <= first <= last <= 65535:
        raise RequestError(f"ports {first}-{last} are not a range within 1-65535")
    return first, last


def _check_icmp(wanted: NewRule, protocol: str) -> None:
    if (wanted.icmp_type, wanted.icmp_code) == (ANY, ANY):
        return
    if protocol != "icmp":
        raise RequestError("only icmp has types and codes")
    if not (ANY <= wanted.icmp_type <= 255 and ANY <= wanted.icmp_code <= 255):
        raise RequestError("an ICMP type or code is a number from 0 to 255")
    if wanted.icmp_type == ANY:
        raise RequestError("an ICMP code needs its type")

"""Security groups, port security, address pairs and bandwidth limits as values of the network plan. Pure.

Invariant: a stored rule allows no more on libvirt hosts than it did on XCP-ng. It is for IPv4 and one direction, and its
remote group counts only on the port's own network.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from ipaddress import ip_network
from typing import TypeAlias

from scheduler.drivers.network_plan import AddressPair, Bandwidth, Port, Rule
from scheduler.networks.rules import EVERYWHERE, protocol_number
from scheduler.records.network.networks import Direction, NetworkRecord, PortRecord, Protection, RuleRecord
from scheduler.records.network.qos import BandwidthLimitRecord

Limits: TypeAlias = Mapping[tuple[str, Direction], Bandwidth]
"""By policy id and direction."""


def plan_rule(rule: RuleRecord) -> Rule:
    """Convert a security group rule's record to its value in the plan. Raises ValueError, RequestError."""
    return Rule(
        rule.id,
        "ingress" if rule.direction is Direction.INGRESS else "egress",
        6 if rule.ip_version == 6 else 4,
        protocol_number(rule),
        rule.port_min,
        rule.port_max,
        rule.icmp_type,
        rule.icmp_code,
        remote_cidr="" if rule.remote_cidr == EVERYWHERE[rule.ip_version] else rule.remote_cidr,
        remote_group_id=rule.remote_group_id,
        same_network=bool(rule.remote_group_id) and not rule.any_network,
    )


def plan_limits(records: Iterable[BandwidthLimitRecord]) -> Limits:
    return {(each.policy_id, each.direction): Bandwidth(each.rate_kbps, each.burst_kbit) for each in records}


def protection_of(port: PortRecord, network: NetworkRecord) -> Protection:
    """What is enforced on a server's port."""
    return network.protection if port.port_security else Protection.NONE


def policy_of(port: PortRecord, network: NetworkRecord) -> str:
    """The id of the QoS policy of a server's port. Its own replaces its network's, in both directions."""
    return port.qos_policy_id or network.qos_policy_id


def protected(port: Port, record: PortRecord, network: NetworkRecord, limits: Limits) -> Port:
    """A server's port with its protection and limits. Ports of routers have neither."""
    protection, policy = protection_of(record, network), policy_of(record, network)
    return replace(
        port,
        anti_spoofing=protection is not Protection.NONE,
        filtered=protection is Protection.SECURITY_GROUPS,
        group_ids=record.group_ids,
        pairs=tuple(AddressPair(mac, str(ip_network(block, strict=False))) for mac, block in record.address_pairs),
        egress=limits.get((policy, Direction.EGRESS), Bandwidth()),
        ingress=limits.get((policy, Direction.INGRESS), Bandwidth()),
    )

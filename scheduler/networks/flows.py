"""Compiles security group rules to the flows that XCP-ng's plugin accepts. Pure.

Problem: the plugin keeps no connection state, and a flow matches the address and port of one end only
(`build_rule_string` in `sdncontroller.py`). "Port 22 from 10.0.0.0/8" names the port of one end and the address of the
other, so no flow says it.

Idea: priorities say it. Sort the open ports by who may reach them, widest first. For each such tier, drop the senders
outside it, then allow its ports. That is exact if each tier's senders are among those of the tier before. Otherwise no
order of flows is, and the rules are refused. Members of a remote group need no tier: their MAC identifies them.

Each flow for arriving packets has a mirror image for leaving ones, which lets answers pass.

A flow names a MAC or a network, never both and never one switch port. So a guest that changes its MAC matches no flow of
its NIC. `network_flows` drop what no NIC's flow has matched. Nothing can tell a guest from the NIC whose MAC it takes.

The plugin also knows only IPv4, the protocols tcp, udp and icmp, and one port for each flow. `enforceable_rules` refuses
the rest, unless a wider rule allows that traffic anyway.

Invariants:
- All flows rank below xapi's address locks. A flow with a MAC holds on every VLAN, and must not open a locked NIC there.
- A packet passes if and only if a rule matches its protocol, remote address and port: the server's port for ingress, the
  remote port for egress.
- All flows for arriving packets outrank all flows for leaving ones. Two servers on one host share a switch, and the sender's
  rules must not open the receiver.
- The final drop matches the NIC's MAC, so it also holds for switch ports that are added later.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from ipaddress import IPv4Network, collapse_addresses
from typing import Final, TypeAlias

from scheduler.drivers.network_plan import ANY
from scheduler.drivers.networking import Flow
from scheduler.networks.errors import Unenforceable
from scheduler.networks.rules import port_range, traffic_text
from scheduler.records.network.networks import Direction, RuleRecord

ANYWHERE: Final = "0.0.0.0/0"
FLOWS_MAX: Final = 500
"""One NIC's flows, without those for members of remote groups. Each is one call of the plugin before the server starts."""
PORTS_MAX: Final = FLOWS_MAX // 2 - 1
"""In one rule: each port needs a flow in both directions, and so does the final drop."""
GROUP_PORTS_MAX: Final = 64
GROUP_RULES_MAX: Final = 100
"""The ports in a rule with a remote group, and the number of such rules in one group. Each member multiplies their flows."""
LOCK_PRIORITY_MIN: Final = 4_000
"""The last flow of an address lock, which drops all else that the NIC sends (xenopsd, `setup-vif-rules`)."""
ALLOW_PRIORITY: Final = 3_900
"""Tiers count down from here, by less than FLOWS_MAX."""
DROP_PRIORITY: Final = 3_000
LEAVING_OFFSET: Final = 1_000
"""Puts the flows for leaving packets below DROP_PRIORITY."""
NETWORK_PRIORITIES: Final = range(1_000, 1_004)
"""Those of `network_flows`, below all flows of NICs."""
MULTICAST: Final = "224.0.0.0/3"
"""Includes the broadcast address 255.255.255.255."""

Senders: TypeAlias = tuple[IPv4Network, ...]
Service: TypeAlias = tuple[str, int]
"""Protocol and port."""


@dataclass(frozen=True, slots=True)
class Member:
    """A NIC in some security groups."""

    mac: str
    address: str
    group_ids: tuple[str, ...] = ()


def compile_flows(nic: Member, rules: tuple[RuleRecord, ...], peers: tuple[Member, ...] = ()) -> tuple[Flow, ...]:
    """The flows of a NIC with these rules. `peers` are other NICs on its network. Unenforceable."""
    if reason := next(filter(None, map(_obstacle, rules)), ""):
        raise Unenforceable(reason)
    arriving = [Flow(DROP_PRIORITY, False, "from", nic.mac, ANYWHERE), *_tier_flows(nic, rules)]
    arriving += [flow for rule in rules for flow in _direct_flows(nic, rule, peers)]
    return tuple(dict.fromkeys(each for flow in arriving for each in (flow, _mirror(flow))))


def network_flows(addresses: Collection[str], unfiltered_macs: Collection[str]) -> tuple[Flow, ...]:
    """The flows that close a network on one host to unknown MACs.

    `addresses` are those of the filtered NICs there. Routers and other tools' VMs have `unfiltered_macs`, and must stay
    reachable. A NIC's address that gets this far was sent from another MAC, so it does not reach them.
    """
    last, receivers, changed_mac, senders = NETWORK_PRIORITIES
    flows = [Flow(last, False, "to", "", ANYWHERE), Flow(receivers, True, "to", "", MULTICAST)]
    for mac in sorted(unfiltered_macs):
        flows += [Flow(receivers, True, "from", mac, ANYWHERE), Flow(senders, True, "to", mac, ANYWHERE)]
    if unfiltered_macs:
        blocks = collapse_addresses(map(IPv4Network, addresses))
        flows += [Flow(changed_mac, False, "from", "", str(block)) for block in blocks]
    return tuple(flows)


def check_enforceable(rules: Iterable[RuleRecord]) -> None:
    """Raise Unenforceable unless one NIC can have all these rules."""
    if reason := _reduced(tuple(rules))[1]:
        raise Unenforceable(reason)


def enforceable_rules(rules: tuple[RuleRecord, ...]) -> tuple[RuleRecord, ...]:
    """Return rules that `compile_flows` accepts and that allow the same. If there are none, they allow less."""
    kept, reason = _reduced(rules)
    return _reduced(tuple(rule for rule in rules if not _obstacle(rule)))[0] if reason else kept


@lru_cache(maxsize=4096)
def _reduced(rules: tuple[RuleRecord, ...]) -> tuple[tuple[RuleRecord, ...], str]:
    """The rules to compile, or none and the reason.

    Leaving out a redundant rule can end a conflict between tiers, but also cause one. So both ways are tried.
    """
    wide = [rule for rule in rules if rule.protocol in ("any", "icmp") and not _obstacle(rule)]
    redundant = {rule for rule in rules if rule not in wide and any(_includes(each, rule) for each in wide)}
    for left_out in (set(filter(_obstacle, redundant)), redundant):
        kept = tuple(rule for rule in rules if rule not in left_out)
        if not (reason := _conflict(kept)):
            return kept, ""
    return (), reason


def _includes(wide: RuleRecord, rule: RuleRecord) -> bool:
    """Whether a rule without ports, which holds in both directions, allows all that the other one does."""
    if rule.ip_version != 4 or wide.protocol not in ("any", rule.protocol):
        return False
    if wide.remote_cidr and rule.remote_cidr:
        return IPv4Network(rule.remote_cidr).subnet_of(IPv4Network(wide.remote_cidr))
    return wide.remote_cidr == ANYWHERE or wide.remote_group_id == rule.remote_group_id


def _obstacle(rule: RuleRecord) -> str:
    """Why no flows can express this rule; empty if some can."""
    if rule.ip_version != 4:
        return "XCP-ng cannot enforce rules for IPv6"
    if rule.protocol not in ("tcp", "udp", "icmp", "any"):
        return (
            f"XCP-ng matches only tcp, udp and icmp, not {traffic_text(rule)}; allow protocol any from that remote end"
        )
    if rule.icmp_type != ANY:
        return "XCP-ng cannot match ICMP types and codes; leave them out"
    if rule.protocol in ("icmp", "any"):
        if rule.direction is Direction.INGRESS:
            return ""
        return (
            f"XCP-ng keeps no connection state, so protocol {rule.protocol} cannot be allowed outwards only;"
            " an ingress rule allows it both ways"
        )
    (first, last), most = port_range(rule), GROUP_PORTS_MAX if rule.remote_group_id else PORTS_MAX
    if last - first >= most:
        return f"XCP-ng matches single ports: name 1 to {most} of them, not {first}-{last}, or allow protocol any"
    return ""


def _conflict(rules: tuple[RuleRecord, ...]) -> str:
    """Why one NIC cannot have these rules together; empty if it can."""
    if max(Counter(rule.group_id for rule in rules if rule.remote_group_id).values(), default=0) > GROUP_RULES_MAX:
        return f"XCP-ng takes at most {GROUP_RULES_MAX} rules with a remote group in one security group"
    try:
        count = len(compile_flows(Member("02:00:00:00:00:00", "192.0.2.1"), rules))
    except Unenforceable as error:
        return str(error)
    if count > FLOWS_MAX:
        return f"XCP-ng needs {count} flows for these rules; the limit is {FLOWS_MAX}: use fewer ports or wider CIDRs"
    return ""


def _mirror(flow: Flow) -> Flow:
    return replace(
        flow, priority=flow.priority - LEAVING_OFFSET, direction="to" if flow.direction == "from" else "from"
    )


def _opens_port(rule: RuleRecord) -> bool:
    return rule.direction is Direction.INGRESS and rule.port_min > 0


def _direct_flows(nic: Member, rule: RuleRecord, peers: Sequence[Member]) -> Iterator[Flow]:
    """The flows of a rule that needs no tier."""
    protocol = "ip" if rule.protocol == "any" else rule.protocol
    members = [peer for peer in peers if rule.remote_group_id in peer.group_ids]
    for port in range(rule.port_min, rule.port_max + 1):
        if _opens_port(rule):
            yield from (Flow(ALLOW_PRIORITY, True, "to", peer.mac, nic.address, protocol, port) for peer in members)
        else:
            remotes = [rule.remote_cidr] if rule.remote_cidr else [peer.address for peer in members]
            yield from (Flow(ALLOW_PRIORITY, True, "from", nic.mac, remote, protocol, port) for remote in remotes)


def _tier_flows(nic: Member, rules: Sequence[RuleRecord]) -> Iterator[Flow]:
    wider: Senders = (IPv4Network(ANYWHERE),)
    priority, before = ALLOW_PRIORITY, ""
    for senders, services in _tiers(rules):
        this = f"{services[0][0]} port {services[0][1]} from {', '.join(map(str, senders[:3]))}"
        if _without(senders, wider):
            raise Unenforceable(
                f"XCP-ng cannot enforce {before} together with {this}: the senders of one port must include those of the"
                " other; widen one of the rules, or use a remote group"
            )
        if outside := _without(wider, senders):
            priority -= 2
            yield from (Flow(priority + 1, False, "from", nic.mac, str(block)) for block in outside)
        yield from (Flow(priority, True, "to", "", nic.address, protocol, port) for protocol, port in services)
        wider, before = senders, this


def _tiers(rules: Sequence[RuleRecord]) -> list[tuple[Senders, list[Service]]]:
    """Open ports grouped by who may reach them, widest first."""
    blocks: dict[Service, list[IPv4Network]] = {}
    for rule in rules:
        if _opens_port(rule) and rule.remote_cidr:
            for port in range(rule.port_min, rule.port_max + 1):
                blocks.setdefault((rule.protocol, port), []).append(IPv4Network(rule.remote_cidr))
    tiers: dict[Senders, list[Service]] = {}
    for service in sorted(blocks):
        tiers.setdefault(tuple(collapse_addresses(blocks[service])), []).append(service)
    return sorted(tiers.items(), key=lambda tier: -sum(block.num_addresses for block in tier[0]))


def _without(blocks: Senders, holes: Senders) -> list[IPv4Network]:
    left = list(blocks)
    for hole in holes:
        left = [
            part
            for block in left
            if not block.subnet_of(hole)
            for part in (block.address_exclude(hole) if hole.subnet_of(block) else (block,))
        ]
    return left

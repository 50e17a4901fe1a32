"""Compiled flows against what the rules say, packet by packet."""

from __future__ import annotations

import itertools
from collections.abc import Iterable
from dataclasses import replace
from functools import cache
from ipaddress import ip_address, ip_network

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from scheduler.drivers.networking import Flow
from scheduler.networks.errors import Unenforceable
from scheduler.networks.flows import Member, check_enforceable, compile_flows, enforceable_rules
from scheduler.records.network.networks import Direction, RuleRecord

NIC = Member("02:00:00:00:00:01", "10.0.0.2")
PEER = Member("02:00:00:00:00:02", "10.0.0.3", ("peers",))
REMOTES = [PEER, *(Member("02:00:00:00:00:09", each) for each in ("10.0.0.9", "10.1.0.1", "192.0.2.7", "203.0.113.1"))]
PORTS = (22, 23, 80, 40000)
PACKETS = [("icmp", 0, 0), ("gre", 0, 0), *itertools.product(("tcp", "udp"), PORTS, PORTS)]
End = tuple[Member, int]


def rule(direction: Direction, protocol: str, ports: tuple[int, int], remote: str) -> RuleRecord:
    """A rule for a CIDR, or for the group `peers`."""
    return RuleRecord("r", "g", direction, protocol, *ports, *(("", remote) if remote == "peers" else (remote, "")))


remotes = st.sampled_from(["0.0.0.0/0", "10.0.0.0/8", "10.0.0.0/24", "192.0.2.7/32", "peers"])
ranges = st.sampled_from([(22, 22), (22, 23), (80, 80)])
with_ports = st.builds(rule, st.sampled_from(Direction), st.sampled_from(["tcp", "udp"]), ranges, remotes)
without = st.builds(rule, st.just(Direction.INGRESS), st.sampled_from(["icmp", "any"]), st.just((0, 0)), remotes)
rule_sets = st.tuples(st.lists(with_ports, max_size=5), st.lists(without, max_size=1)).map(
    lambda two: (*two[0], *two[1])
)


@cache
def within(address: str, cidr: str) -> bool:
    """Whether the address is in the block."""
    return ip_address(address) in ip_network(cidr)


def switched(flows: Iterable[Flow], protocol: str, source: End, target: End) -> bool:
    """What a switch does with a packet. Flows of equal priority must agree."""
    hits = []
    for flow in flows:
        (by_mac, _), (by_address, port) = (source, target) if flow.direction == "to" else (target, source)
        if flow.mac in ("", by_mac.mac) and flow.protocol in ("ip", protocol) and flow.port in (0, port):
            hits += [flow] if within(by_address.address, flow.cidr) else []
    [verdict] = {flow.allow for flow in hits if flow.priority == max(each.priority for each in hits)}
    return verdict


def allowed(rules: Iterable[RuleRecord], protocol: str, local_port: int, remote: End) -> bool:
    """What the rules say."""
    for each in rules:
        port = local_port if each.direction is Direction.INGRESS else remote[1]
        named = within(remote[0].address, each.remote_cidr) if each.remote_cidr else remote[0] is PEER
        if named and (each.protocol == "any" or (each.protocol == protocol and each.port_min <= port <= each.port_max)):
            return True
    return False


@pytest.mark.medium
@given(rule_sets)
@settings(max_examples=80, derandomize=True, deadline=None)
def test_flows_pass_exactly_what_the_rules_allow(rules: tuple[RuleRecord, ...]) -> None:
    """In both directions, and also when the sender shares the switch and may send anything."""
    try:
        flows = compile_flows(NIC, rules, (PEER,))
    except Unenforceable:
        assert any(each.remote_cidr == "192.0.2.7/32" for each in rules)  # all other blocks are nested
        return
    open_peer = compile_flows(PEER, (rule(Direction.INGRESS, "any", (0, 0), "0.0.0.0/0"),))
    for remote, (protocol, here, there) in itertools.product(REMOTES, PACKETS):
        expected = allowed(rules, protocol, here, (remote, there))
        assert switched((*flows, *open_peer), protocol, (remote, there), (NIC, here)) == expected
        assert switched(flows, protocol, (NIC, here), (remote, there)) == expected


def test_too_many_flows_are_refused() -> None:
    """The message names the limit."""
    with pytest.raises(Unenforceable, match="limit is 500"):
        check_enforceable(rule(Direction.INGRESS, "tcp", (n, n + 63), "0.0.0.0/0") for n in (100, 200, 300, 400))


ANY_FROM_TEN = rule(Direction.INGRESS, "any", (0, 0), "10.0.0.0/8")
INEXPRESSIBLE = {
    "no connection state": rule(Direction.EGRESS, "any", (0, 0), "10.0.0.0/24"),
    "not 1-65535": rule(Direction.INGRESS, "tcp", (0, 0), "10.0.0.0/24"),
    "not 30000-32767": rule(Direction.INGRESS, "udp", (30000, 32767), "10.0.0.0/8"),
    "not sctp 22": rule(Direction.INGRESS, "sctp", (22, 22), "10.0.0.0/8"),
    "not gre": rule(Direction.INGRESS, "gre", (0, 0), "10.0.0.0/8"),
    "ICMP types": replace(rule(Direction.INGRESS, "icmp", (0, 0), "10.0.0.0/8"), icmp_type=0),
}


@pytest.mark.parametrize("says", INEXPRESSIBLE)
def test_a_rule_without_flows_is_taken_only_inside_a_wider_one(says: str) -> None:
    """Alone it is refused with the reason, and never compiled."""
    bad = INEXPRESSIBLE[says]
    for others in (
        (),
        (replace(ANY_FROM_TEN, remote_cidr="10.0.0.0/25"),),
        (replace(bad, protocol="any", ip_version=6),),
    ):
        with pytest.raises(Unenforceable, match=says):
            check_enforceable((bad, *others))
    with pytest.raises(Unenforceable, match=says):
        compile_flows(NIC, (bad,))
    check_enforceable((bad, ANY_FROM_TEN))
    assert enforceable_rules((bad, ANY_FROM_TEN)) == (ANY_FROM_TEN,)


def test_ranges_are_limited_only_by_the_flows() -> None:
    """With a remote group the limit is lower, since each member multiplies them."""
    check_enforceable([rule(Direction.INGRESS, "tcp", (1, 249), "0.0.0.0/0")])
    check_enforceable([rule(Direction.INGRESS, "tcp", (1, 64), "peers")])
    for ports, remote in (((1, 250), "0.0.0.0/0"), ((1, 65), "peers")):
        with pytest.raises(Unenforceable, match="single ports"):
            check_enforceable([rule(Direction.INGRESS, "tcp", ports, remote)])


@given(rule_sets, st.lists(st.sampled_from(list(INEXPRESSIBLE.values())), max_size=1))
@settings(max_examples=60, derandomize=True, deadline=None)
def test_any_rules_give_flows_that_allow_no_more(rules: tuple[RuleRecord, ...], bad: list[RuleRecord]) -> None:
    """And no less, if they were accepted."""
    flows = compile_flows(NIC, enforceable_rules((*rules, *bad)), (PEER,))
    try:
        check_enforceable((*rules, *bad))
        accepted = True
    except Unenforceable:
        accepted = False
    for remote, (protocol, here, there) in itertools.product(REMOTES, PACKETS):
        expected = allowed(rules, protocol, here, (remote, there))
        passed = switched(flows, protocol, (remote, there), (NIC, here))
        assert passed == expected if accepted else passed <= expected

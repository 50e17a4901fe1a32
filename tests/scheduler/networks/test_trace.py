"""What a trace says, in the cases that the random clouds with real packets do not have."""

from dataclasses import replace

import pytest

from scheduler.drivers.fabric import BalancerStatus, FabricStatus
from scheduler.drivers.network_plan import (
    AddressPair,
    Balancer,
    Cluster,
    Group,
    Interface,
    Listener,
    Member,
    NetworkPlan,
    Pool,
    Route,
    Router,
    Rule,
    Subnet,
)
from scheduler.errors import RequestError
from scheduler.networks.trace.values import Packet, Scene, parse_target
from scheduler.networks.trace.walk import trace
from tests.support.network_hosts import mac_of, overlay, port

FRONT = overlay(
    "front",
    port("web", "10.0.1.5"),
    port("edge-front", "10.0.1.1", owner_id="edge"),
    port("lb", "10.0.1.9"),
    port("vpn", "10.0.1.7", pairs=(AddressPair(mac_of("vpn"), "10.0.1.200/32"),)),
    port("spare", "10.0.1.8", owner_id=""),
    subnets=(Subnet("10.0.1.0/24", "10.0.1.1", "10.0.1.2"),),
)
BACK = overlay(
    "back",
    port("db", "10.0.2.5", group_ids=("data",)),
    port("edge-back", "10.0.2.1", owner_id="edge"),
    subnets=(Subnet("10.0.2.0/24", "10.0.2.1"),),
)
EDGE = Router(
    "edge",
    inside=(
        Interface("front", mac_of("edge-front"), ("10.0.1.1/24",)),
        Interface("back", mac_of("edge-back"), ("10.0.2.1/24",)),
    ),
    routes=(Route("172.16.0.0/12", "10.0.1.7"), Route("192.168.0.0/16", "10.0.2.77")),
)
LB = Balancer(
    "lb",
    Interface("front", mac_of("lb"), ("10.0.1.9/24",)),
    (Route("0.0.0.0/0", "10.0.1.1"),),
    (Listener("sql", "TCP", 5432, "pool"), Listener("narrow", "TCP", 80, "pool", ("192.0.2.0/24",))),
    (Pool("pool", "TCP", members=(Member("good", "10.0.2.5", 5432), Member("closed", "10.0.2.5", 5433))),),
)
DATA = Group("data", (Rule("postgres", "ingress", 4, 6, 5432, 5432),))


def steps(target, *, back=BACK, hidden=(), active=("edge", "lb"), members=None, **scene):
    networks = {"front": FRONT, "back": back}
    plan = NetworkPlan(Cluster(metadata_address="10.0.1.250"), networks, {"data": DATA}, {"edge": EDGE}, {"lb": LB})
    ids = {*networks, "data", "edge", *(each.id for network in networks.values() for each in network.ports)}
    status = FabricStatus({}, dict.fromkeys(active, "host"), {"lb": BalancerStatus(members or {})})
    scene = Scene(plan, status, {each: each for each in ids - set(hidden)}, networks, {}, **scene)
    found = trace(scene, [mac_of("web")], parse_target(target, ""))
    return [f"{step.outcome} {step.subject}: {step.text}" for step in found.steps]


def test_each_step_names_its_rule_or_route():
    """From the sender to the receiver."""
    assert steps("10.0.2.5:5432") == [
        "passes server web: sends from 10.0.1.5 on network front via 10.0.1.1",
        "passes router edge: forwards it on network back",
        "passes ingress rules: rule postgres of group data allows it",
        "passes server db: gets tcp port 5432 from 10.0.1.5, and its answer gets back",
    ]


@pytest.mark.parametrize(
    ("target", "options", "last"),
    [
        (
            "10.0.2.5:22",
            {},
            "blocked ingress rules: no rule in the groups of db (data) allows tcp port 22 from 10.0.1.5",
        ),
        ("198.51.100.1:443", {}, "blocked router edge: it has no route to 198.51.100.1; it has no external gateway"),
        ("[fd00::1]:22", {}, "blocked server web: it has no route to fd00::1: it has no IPv6 address"),
        ("10.0.2.6", {}, "blocked network back: no port has the address 10.0.2.6"),
        ("192.168.1.1", {}, "blocked network back: no router has the address 10.0.2.77"),
        ("10.0.1.8", {}, "blocked port spare: it is not attached to a server"),
        ("10.0.2.5:5432", {"stopped": {"db"}}, "blocked server db: it is not running"),
        ("10.0.2.5:5432", {"active": ()}, "blocked router edge: no host runs it"),
        (
            "10.0.2.5:5432",
            {"back": replace(BACK, subnets=(Subnet("10.0.2.0/24"),))},
            "blocked server db: it has no route back to 10.0.1.5",
        ),
        ("10.0.2.1", {}, "passes router edge: answers"),
        ("10.0.2.1:22", {}, "blocked router edge: it does not forward tcp port 22 of 10.0.2.1 to any server"),
        ("10.0.1.2:53", {}, "passes network front: its DNS service answers"),
        ("10.0.1.250:80", {}, "passes network front: its metadata service answers"),
        ("10.0.1.250:22", {}, "blocked network front: 10.0.1.250 is its metadata service, which has no tcp port 22"),
        ("172.16.0.1:22", {}, "unknown server vpn: it is the next hop"),
        ("10.0.1.200:22", {}, "unknown network front: 10.0.1.200 is an allowed address pair"),
        ("10.0.2.5:22", {"hidden": {"db", "data"}}, "unknown network back: it leaves for 10.0.2.5"),
        ("10.0.2.5:22", {"elsewhere": {"db"}}, "unknown server db: it is not on a libvirt host"),
        ("10.0.1.9:22", {}, "blocked load balancer lb: it has no listener for tcp port 22"),
        ("10.0.1.9:80", {}, "blocked load balancer lb: 10.0.1.5 is not among the listener's allowed CIDRs"),
        ("10.0.1.9:5432", {"members": {"good": False}}, "blocked load balancer lb: no member can get it"),
    ],
)
def test_the_last_step_says_where_it_ends(target, options, last):
    """And why."""
    assert steps(target, **options)[-1].startswith(last)


def test_a_balancer_names_the_members_that_it_cannot_reach():
    """The connection passes as long as one member gets it."""
    *_, member, balancer, last = steps("10.0.1.9:5432")
    assert member.startswith("blocked member 10.0.2.5: ingress rules: no rule")
    assert member.endswith("tcp port 5433 from 10.0.1.9")
    assert (balancer, last[:6]) == ("passes load balancer lb: 1 of 2 members can get it", "passes")


def test_targets_are_read_as_people_write_them():
    """With or without a port, in both IP versions."""
    assert parse_target(" 10.0.0.5:22 ", "") == Packet("", "10.0.0.5", "tcp", 22)
    assert parse_target("[FD00:0::5]:53", "udp") == Packet("", "fd00::5", "udp", 53)
    assert parse_target("fd00::5", "") == parse_target("[fd00::5]", "icmp") == Packet("", "fd00::5", "icmp")


@pytest.mark.parametrize(
    ("target", "protocol", "reason"),
    [
        ("db:22", "", "not an IP address"),
        ("10.0.0.5:70000", "", "outside 1-65535"),
        ("10.0.0.5", "udp", "needs a port"),
        ("10.0.0.5:1", "icmp", "has no ports"),
        ("127.0.0.1:22", "", "not the address of another machine"),
        ("10.0.0.5:22", "gre", "not one of tcp, udp, icmp"),
    ],
)
def test_a_bad_target_is_explained(target, protocol, reason):
    """In one line."""
    with pytest.raises(RequestError, match=reason):
        parse_target(target, protocol)

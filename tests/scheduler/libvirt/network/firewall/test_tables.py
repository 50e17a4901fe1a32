"""Loading and replacing tables."""

import re
import socket
import threading
from dataclasses import replace

import pytest

from scheduler.drivers.network_plan import (
    AddressPair,
    Balancer,
    Group,
    Interface,
    Listener,
    Member,
    Pool,
    Router,
    Rule,
    Translation,
)
from scheduler.libvirt.calls.networks import PlugPorts
from scheduler.libvirt.network.firewall.tables import Table, replacement
from tests.support.frames import delivered, ethernet, udp
from tests.support.network_hosts import NetworkHosts, exchange, mac_of, needs_network_hosts, overlay, port

pytestmark = [pytest.mark.cluster, needs_network_hosts]

LAN = overlay("lan", port("a", "10.0.0.2"), port("b", "10.0.0.3", group_ids=("g",)))


def group(*numbers: int) -> Group:
    return Group("g", tuple(Rule("r", "ingress", 4, 17, number, number) for number in numbers))


def test_tables_are_loaded_only_when_they_differ(hosts: NetworkHosts):
    """A change of a rule leaves the bridge's table alone, a repeated call both, and a flushed table comes back."""
    hosts.apply(hosts.plan(LAN, group(7)))
    a, b = hosts[0].guest(LAN, "a"), hosts[0].guest(LAN, "b")

    def handles() -> list[str]:
        hosts[0].call(PlugPorts("b", (b.port.mac,)))
        return [
            hosts[0].run_in("network", "lan", "nft", "-a", "list", "table", f, "ringstead") for f in ("bridge", "inet")
        ]

    before = handles()
    assert handles() == before
    hosts.apply(hosts.plan(LAN, group(8)))
    assert [old == new for old, new in zip(before, handles(), strict=True)] == [True, False]

    frames = {str(n): ethernet(mac_of("a"), mac_of("b"), udp("10.0.0.2", 5, "10.0.0.3", n)) for n in (7, 8)}
    for damage in ("flush ruleset", "flush chain inet ringstead receiver"):
        hosts[0].run_in("network", "lan", "nft", damage)
        handles()
        assert delivered(a, b, frames) == {"8"}


def test_no_packet_slips_through_a_change(hosts: NetworkHosts):
    """While rules are replaced again and again, a closed port stays closed and an open connection goes on."""
    ssh = Rule("ssh", "ingress", 4, 6, 22, 22)
    hosts.apply(hosts.plan(LAN, Group("g", (ssh,))))
    a, b = hosts[0].guest(LAN, "a"), hosts[0].guest(LAN, "b")
    b.serve("tcp", 22)
    closed = b.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    closed.bind(("10.0.0.3", 9))
    plans = [hosts.plan(LAN, Group("g", (ssh, *group(number).rules))) for number in range(10, 20)]
    changing = threading.Thread(target=lambda: [hosts.apply(plan, to=[hosts[0]]) for plan in plans])
    with a.connect("tcp", "10.0.0.3", 22) as connection, a.connect("udp", "10.0.0.3", 9) as knocking:
        changing.start()
        while changing.is_alive():
            for _ in range(100):
                knocking.send(b"")
            assert exchange(connection)
    assert "proto-dst 19" in hosts[0].run_in("network", "lan", "nft", "list", "table", "inet", "ringstead")
    with pytest.raises(BlockingIOError):
        closed.recv(1)


def test_a_series_of_changes_ends_as_a_fresh_load_does(hosts: NetworkHosts):
    """Sets change their kind, and chains and policies come and go, while only what differs is replaced."""
    members = Group("g", (Rule("r", "ingress", remote_group_id="g"),))
    b, wide = LAN.ports[1], (AddressPair(mac_of("b"), "10.1.0.0/16"),)
    steps = [
        (replace(b, pairs=wide), members),
        (replace(b, group_ids=("g", "h")), members),
        (replace(b, filtered=False), members),
        (replace(b, group_ids=("h",)), group(7)),
        (b, members),
        (replace(b, addresses=("10.0.0.4",)), members),
    ]
    hosts.apply(hosts.plan(LAN, members))
    hosts[0].guest(LAN, "b")

    def blocks() -> list[str]:
        return sorted(
            re.findall(
                r"\t\w+ \S+ \{\n.*?\n\t\}", hosts[0].run_in("network", "lan", "nft", "list", "ruleset"), re.DOTALL
            )
        )

    for changed, rules in steps:
        hosts.apply(hosts.plan(overlay("lan", changed), rules), to=[hosts[0]])
    stepwise = blocks()
    hosts[0].run_in("network", "lan", "nft", "flush", "ruleset")
    hosts[0].call(PlugPorts("b", (b.mac,)))
    assert any("10.0.0.4" in each for each in stepwise)
    assert blocks() == stepwise


def router(number: int) -> Router:
    outside, address = Interface("lan", mac_of("it"), ("10.0.0.9/24",)), f"10.0.0.{number}"
    translations = (Translation(address, "10.1.0.2"), Translation("10.0.0.99", f"10.1.0.{number}", "tcp", 80, 80))
    return Router("it", outside, snat=number % 2 == 0, translations=translations)


def balancer(number: int) -> Balancer:
    pool = Pool("back", "UDP", members=(Member(f"m{number}", f"10.0.0.{number}", 53),))
    listener = Listener("front", "UDP", number, "back", allowed_cidrs=("10.0.0.0/24",))
    return Balancer("it", Interface("lan", mac_of("it"), ("10.0.0.9/24",)), (), (listener,), (pool,))


@pytest.mark.parametrize("make", [router, balancer])
def test_routers_and_balancers_keep_their_hooks_through_a_change(hosts: NetworkHosts, make):
    """The table and its base chains stay the same objects, so every packet meets the old rules or the new ones."""
    kind, lan = make.__name__, overlay("lan", port("it", "10.0.0.9", anti_spoofing=False))

    def listing(number: int) -> str:
        hosts.apply(hosts.plan(lan, make(number)))
        return hosts.holder("it").run_in(kind, "it", "nft", "-a", "list", "table", "inet", kind)

    before, after = listing(10), listing(11)
    hooks = [re.findall(r"^table .*|chain .*(?=\n.* hook )", each, re.MULTILINE) for each in (before, after)]
    assert hooks[0] == hooks[1]
    assert len(hooks[0]) > 1
    assert ("10.0.0.10" in after, "10.0.0.11" in after) == (False, True)


def test_a_table_that_could_not_be_listed_is_not_added_to(hosts: NetworkHosts):
    """If `nft list` has failed, new rules would land behind the old ones, and a revoked rule would stay in force."""
    machine, script = hosts.outsider("other"), replacement("inet t", Table((), {"c": ["accept"]}), "", None)
    machine.run("nft", "-f", "-", text=script)
    assert "File exists" in machine.run("nft", "-f", "-", text=script, check=False).stderr

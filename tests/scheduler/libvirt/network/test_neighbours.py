"""What routers and load balancers put into the neighbour tables, which they share with their host.

The tests' hosts cannot see the size of those tables, and take it for the kernel's default.
"""

import json
import socket
from contextlib import closing
from dataclasses import replace
from ipaddress import ip_address

import pytest
import trio

from scheduler.drivers.network_plan import (
    AddressPair,
    Balancer,
    Interface,
    Listener,
    Member,
    Pool,
    Route,
    Router,
    Subnet,
    link_local,
    version_of,
)
from scheduler.libvirt.network import interfaces
from scheduler.libvirt.network.leases.protocol import LEASES_MAX
from scheduler.libvirt.network.local import port_device
from scheduler.libvirt.network.namespaces import Namespace
from scheduler.libvirt.network.neighbour_rules import LIMIT_MIN, SET_COUNT, stranger_limit, surroundings
from scheduler.libvirt.network.neighbours import Neighbours
from scheduler.libvirt.network.parts import Place
from scheduler.libvirt.network_needs import NEIGHBOURS
from tests.support.frames import BROADCAST, arp, ethernet, packet_socket
from tests.support.network_hosts import Machine, mac_of, needs_network_hosts, overlay, port, provider
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, needs_network_hosts]

SCAN_COUNT = 100
GATEWAY, PRINTER, SHARED = "203.0.113.1", "203.0.113.7", "10.0.1.50"
PAIRS = {name: (AddressPair(mac_of(name), f"{SHARED}/32"),) for name in "bc"}
PUBLIC = provider(
    "public",
    port("out", "203.0.113.2", "2001:db8::2", owner_id="edge", anti_spoofing=False),
    subnets=(Subnet("203.0.113.0/24", GATEWAY), Subnet("2001:db8::/64")),
)
FRONT = overlay(
    "front",
    port("a", "10.0.0.2", "fd00::2", anti_spoofing=False),
    port("in0", "10.0.0.1", "fd00::1", owner_id="edge", anti_spoofing=False),
    port("lb", "10.0.0.9", anti_spoofing=False),
    subnets=(Subnet("10.0.0.0/24", "10.0.0.1"), Subnet("fd00::/64", "fd00::1")),
)
BACK = overlay(
    "back",
    port("b", "10.0.1.2", "fd01::2", pairs=PAIRS["b"]),
    port("c", "10.0.1.3", pairs=PAIRS["c"]),
    port("in1", "10.0.1.1", "fd01::1", owner_id="edge", anti_spoofing=False),
    subnets=(Subnet("10.0.1.0/24", "10.0.1.1"), Subnet("fd01::/64", "fd01::1")),
)
EDGE = Router(
    "edge",
    Interface("public", mac_of("out"), ("203.0.113.2/24", "2001:db8::2/64")),
    (
        Interface("front", mac_of("in0"), ("10.0.0.1/24", "fd00::1/64")),
        Interface("back", mac_of("in1"), ("10.0.1.1/24", "fd01::1/64")),
    ),
    (Route("0.0.0.0/0", GATEWAY),),
)


def run_of(first: str, count: int = SCAN_COUNT) -> list[str]:
    return [str(ip_address(first) + n) for n in range(count)]


def entries(hosts, kind="router", key="edge"):
    """The unicast addresses whose entries the kernel counts, and those whose entries it does not."""
    listed = json.loads(hosts.holder(key).run_in(kind, key, "ip", "-json", "neighbour", "show", "nud", "all"))
    unicast = [each for each in listed if not ip_address(each["dst"]).is_multicast]
    return [{each["dst"] for each in unicast if ("extern_learn" in each) == is_free} for is_free in (False, True)]


def send(machine, address, source=""):
    with machine.socket(socket.AF_INET6 if version_of(address) == 6 else socket.AF_INET, socket.SOCK_DGRAM) as made:
        made.bind((source, 0))
        made.sendto(b"", (address, 9))


def routed(hosts, *more):
    """The guests `a` and `b`, on two networks of a router."""
    hosts.apply(hosts.plan(PUBLIC, FRONT, BACK, EDGE, *more))
    a, b = hosts[0].guest(FRONT, "a"), hosts[1].guest(BACK, "b")
    b.serve("tcp", 80)
    return a, b


def assert_bounded(hosts, addresses, provoke, *where):
    """Provoke an entry for each address, again if an announcement has flushed them. Only one set's places get one."""
    found = set()

    def is_reached():
        for address in addresses:
            provoke(address)
        found.update(entries(hosts, *where)[0].intersection(addresses))
        return len(found) >= LIMIT_MIN - 2  # a link-local address may have a place too

    until(is_reached, lambda: found)
    is_reached()
    assert len(found) <= LIMIT_MIN


@pytest.mark.parametrize(
    ("first", "target"),
    [("10.0.1.100", "10.0.1.2"), ("fd01::100", "fd01::2"), ("203.0.113.100", GATEWAY), ("fd00::100", "fd01::2")],
    ids=["ipv4", "ipv6", "outside", "own-link"],
)
def test_a_scan_makes_few_entries_and_known_neighbours_are_still_reached(hosts, first, target):
    """Also a scan of the sender's own subnet through the router, which answers with redirects."""
    a, _ = routed(hosts)
    hosts.outsider("gateway", f"{GATEWAY}/24").serve("tcp", 80)
    a.ip("route add fd00::100/120 via fd00::1")
    a.run("sh", "-c", "echo 0 >/proc/sys/net/ipv6/conf/eth0/accept_redirects")
    assert_bounded(hosts, run_of(first), lambda address: send(a, address))
    assert a.ask("tcp", target, 80)


def test_a_scan_from_outside_leaves_the_guests_their_strangers(hosts):
    """A guest reaches a machine on the external network that the plan does not know."""
    a, _ = routed(hosts)
    hosts.outsider("printer", f"{PRINTER}/24").serve("tcp", 80)
    scanner = hosts.outsider("scanner", "2001:db8::1/64")
    scanner.ip("route add fd01::/64 via 2001:db8::2")
    assert_bounded(hosts, run_of("fd01::100"), lambda address: send(scanner, address))
    assert a.ask("tcp", PRINTER, 80) == "printer sees 203.0.113.2"


def test_a_stranger_that_sends_is_answered_during_a_scan(hosts):
    """It is an address behind a port without port security."""
    a, _ = routed(hosts)
    a.ip("address add 10.0.0.77/24 dev eth0", "address add fd00::77/64 dev eth0")
    for first, source, target in (("10.0.1.100", "10.0.0.77", "10.0.1.2"), ("fd01::100", "fd00::77", "fd01::2")):
        assert_bounded(
            hosts, run_of(first), lambda address, own=FRONT.ports[0].addresses: send(a, address, own[":" in address])
        )
        assert a.ask("tcp", target, 80, source=source) == f"b sees {source}"


@pytest.mark.parametrize("where", [("router", "edge"), ("balancer", "lb")], ids=["router", "balancer"])
def test_arp_requests_from_many_addresses_make_few_entries(hosts, where):
    """The kernel would remember each sender. A port still reaches the router, and the load balancer its member."""
    pool = Pool("pool", "TCP", members=(Member("b", "10.0.1.2", 80),))
    interface, listener = Interface("front", mac_of("lb"), ("10.0.0.9/24",)), Listener("front", "TCP", 80, "pool")
    a, _ = routed(hosts, Balancer("lb", interface, (Route("0.0.0.0/0", "10.0.0.1"),), (listener,), (pool,)))
    frames, wanted = packet_socket(a), {"router": "10.0.0.1", "balancer": "10.0.0.9"}[where[0]]

    def ask_from(address):
        frames.send(ethernet(mac_of("a"), BROADCAST, arp(mac_of("a"), address, wanted)))

    assert_bounded(hosts, run_of("10.0.0.100"), ask_from, *where)
    assert a.ask("tcp", "10.0.0.9", 80) == "b sees 10.0.0.9"


def test_neighbour_solicitations_from_many_addresses_make_few_entries(hosts):
    """The same for IPv6."""
    a, _ = routed(hosts)
    sources = run_of("fd00::100")
    a.ip(*(f"address add {each}/128 dev eth0 preferred_lft 0" for each in sources))
    option = bytes.fromhex("0101" + mac_of("a").replace(":", ""))

    def ask_from(address):
        with a.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as raw:
            raw.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"eth0")
            raw.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
            raw.bind((address, 0))
            raw.sendto(b"\x87".ljust(8, b"\0") + ip_address("fd00::1").packed + option, ("ff02::1:ff00:1", 0))

    assert_bounded(hosts, sources, ask_from)
    assert a.ask("tcp", "fd01::2", 80)


def test_router_solicitations_outside_take_no_place_from_a_gateway(hosts):
    """Each machine on a provider network sends them as it boots."""
    routed(hosts)
    crowd, sources = hosts.outsider("crowd", "2001:db8::9/64"), run_of("fe80::100")
    crowd.ip(*(f"address add {each}/64 dev eth0 preferred_lft 0" for each in sources))
    for source in sources:
        with crowd.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as raw:
            raw.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"eth0")
            raw.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
            raw.bind((source, 0))
            raw.sendto(b"\x85".ljust(8, b"\0"), ("ff02::2", 0))
    crowd.ip("route add fd01::/64 via 2001:db8::2")
    assert crowd.ask("tcp", "fd01::2", 80) == "b sees 2001:db8::9"
    placed = hosts.holder("edge").run_in("router", "edge", "nft", "list", "set", "inet", "neighbours", "asking6")
    assert set(sources).isdisjoint(placed.split())


def test_ports_have_entries_that_are_not_counted(hosts):
    """They come and go with the ports, and there are more of them than strangers could get."""
    a, _ = routed(hosts)
    addresses = run_of("10.0.1.100")
    large = replace(BACK, ports=(*BACK.ports, *(port(f"p{n}", each) for n, each in enumerate(addresses))))
    hosts.apply(hosts.plan(PUBLIC, FRONT, large, EDGE))
    for address in addresses:
        send(a, address)
    assert a.ask("tcp", "10.0.1.2", 80)
    until(lambda: entries(hosts)[1] >= {*addresses, GATEWAY, "10.0.0.2", "10.0.1.2"}, lambda: entries(hosts))
    hosts.apply(hosts.plan(PUBLIC, FRONT, BACK, EDGE))
    until(lambda: entries(hosts)[1].isdisjoint(addresses), lambda: entries(hosts))


def test_known_entries_outlast_an_announcement(tmp_path):
    """The kernel flushes a device's entries when its MAC is set."""
    router = Router("edge", inside=EDGE.inside[1:])

    async def announce(place):
        part = Neighbours(place)
        part.around = surroundings(router, {"back": BACK}, LIMIT_MIN)
        await part.catch_up()
        await interfaces.announce(place, router.interfaces)

    with closing(Machine("router", tmp_path / "log")) as machine:
        device = port_device(mac_of("in1"))
        machine.ip(f"link add {device} up type veth peer name other", "link set other up")
        trio.run(announce, Place(Namespace(f"/proc/{machine.namespaces.pid}/ns/net"), tmp_path, None))
        listed = json.loads(machine.run("ip", "-json", "neighbour", "show", "nud", "all").stdout)
    expected = {"10.0.1.2", "10.0.1.3", SHARED, "fd01::2", link_local(mac_of("b"))}
    assert {each["dst"] for each in listed if "extern_learn" in each} == expected


def test_a_known_address_moves_between_ports(hosts):
    """A gratuitous ARP, as keepalived sends it, changes an entry that is not counted."""
    a, b = routed(hosts)
    (c := hosts[2].guest(BACK, "c")).serve("tcp", 80)
    for guest in (b, c):
        guest.ip(f"address add {SHARED}/32 dev eth0")
        packet_socket(guest).send(ethernet(guest.port.mac, BROADCAST, arp(guest.port.mac, SHARED, SHARED)))
        assert a.ask("tcp", SHARED, 80) == f"{guest.name} sees 10.0.0.2"
        guest.ip(f"address delete {SHARED}/32 dev eth0")
    until(lambda: SHARED in entries(hosts)[1], lambda: entries(hosts))


def test_all_leases_of_a_host_leave_it_half_of_the_packages_table():
    """Whatever their number."""
    assert all(n * SET_COUNT * stranger_limit(NEIGHBOURS, n) <= NEIGHBOURS // 2 for n in range(LEASES_MAX + 1))

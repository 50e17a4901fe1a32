"""Hosts and guests on one bridge, with real packets: what guests reach on hosts, and what hosts' firewalls drop."""

import re
import socket
from dataclasses import replace

import pytest

from scheduler.drivers.checks import Status
from scheduler.drivers.fabric import FabricStatus
from scheduler.drivers.network_plan import (
    Balancer,
    Interface,
    Listener,
    Member,
    NodeFilter,
    Pool,
    PortRange,
    Route,
    Router,
    Subnet,
    Translation,
)
from scheduler.libvirt.calls.checks import CheckFirewall, DroppedTraffic, Firewall
from scheduler.libvirt.controller.system_findings import of_system
from scheduler.networks.trace.values import Outcome, Packet, Scene
from scheduler.networks.trace.walk import trace
from tests.scheduler.libvirt.test_findings import SEEN
from tests.support.network_hosts import (
    ANSWER_S,
    SILENCE_S,
    NetworkHosts,
    mac_of,
    needs_network_hosts,
    overlay,
    port,
    provider,
)

pytestmark = [pytest.mark.cluster, needs_network_hosts]

NODE, NODE6, BEYOND, FLOATING, VIP = "203.0.113.1", "2001:db8::1", "198.51.100.1", "203.0.113.10", "203.0.113.20"
PUBLIC = provider(
    "public",
    port("out", "203.0.113.2", "2001:db8::2", owner_id="edge", anti_spoofing=False),
    port("lb", VIP),
    subnets=(Subnet("203.0.113.0/24", NODE), Subnet("2001:db8::/64")),
)
LAN = overlay(
    "lan",
    port("a", "10.0.0.2", "fd00::2"),
    port("in", "10.0.0.1", "fd00::1", owner_id="edge", anti_spoofing=False),
    subnets=(Subnet("10.0.0.0/24", "10.0.0.1"), Subnet("fd00::/64", "fd00::1")),
)
EDGE = Router(
    "edge",
    Interface("public", mac_of("out"), ("203.0.113.2/24", "2001:db8::2/64")),
    (Interface("lan", mac_of("in"), ("10.0.0.1/24", "fd00::1/64")),),
    (Route("0.0.0.0/0", NODE),),
    translations=(Translation(FLOATING, "10.0.0.2"),),
)
IS_OPEN = {("tcp", 8080): True, ("udp", 53): True, ("tcp", 53): False, ("udp", 8080): False}
BALANCER = Balancer(
    "lb",
    Interface("public", mac_of("lb"), (f"{VIP}/24",)),
    listeners=tuple(Listener(f"to-{kind}{n}", kind.upper(), n, f"{kind}{n}") for kind, n in IS_OPEN),
    pools=tuple(Pool(f"{kind}{n}", kind.upper(), members=(Member(f"m{kind}{n}", NODE, n),)) for kind, n in IS_OPEN),
)


@pytest.fixture(scope="module")
def hosts():
    with NetworkHosts(1) as made:
        yield made


def test_guests_reach_only_the_open_ports_of_a_node(hosts):
    """Also through a load balancer, and as the trace says. The node stays their gateway, and can connect to them."""
    # Another node has the guest's address, which means nothing on an overlay.
    nodes = NodeFilter(("public",), (NODE, NODE6, "10.0.0.2"), (PortRange("tcp", 8080, 8081), PortRange("udp", 53, 53)))
    hosts.apply(unrestricted := hosts.plan(PUBLIC, LAN, EDGE, BALANCER))
    guest, node = hosts[0].guest(LAN, "a"), hosts.outsider("node", f"{NODE}/24", f"{NODE6}/64", f"{BEYOND}/32")
    node.ip("route add fd00::/64 via 2001:db8::2")
    for kind, number in IS_OPEN:
        guest.serve(kind, number)
        node.serve(kind, number)
    hosts.apply(plan := hosts.plan(PUBLIC, LAN, EDGE, BALANCER, node_filter=nodes))
    names = {each: each for each in ("a", "in", "out", "lb")}
    scene = Scene(plan, FabricStatus(active={"edge": "h", "lb": "h"}), names, plan.networks, {})
    for (kind, number), is_open in IS_OPEN.items():
        for address in (NODE, NODE6, VIP):
            answer = guest.ask(kind, address, number, timeout_s=ANSWER_S if is_open else SILENCE_S)
            outcome = trace(scene, [mac_of("a")], Packet("", address, kind, number)).outcome
            assert (bool(answer), outcome is not Outcome.BLOCKED) == (is_open, is_open), (kind, address, number)
        assert node.ask(kind, FLOATING, number) == f"a sees {NODE}"
        assert node.ask(kind, "fd00::2", number) == f"a sees {NODE6}"
    assert guest.ask("tcp", BEYOND, 53) == f"node sees {FLOATING}"

    listener = guest.socket(socket.AF_INET, socket.SOCK_STREAM)
    listener.bind(("", 22))
    listener.listen()
    with node.connect("tcp", FLOATING, 22) as client, listener.accept()[0] as server:
        hosts[0].run_in("router", "edge", "conntrack", "-F")  # as after a move
        server.send(b"x")
        assert client.recv(1) == b"x"
    hosts.apply(unrestricted)
    assert guest.ask("tcp", NODE, 53) == f"node sees {FLOATING}"


def test_a_host_reports_its_routable_addresses(hosts):
    """On a point-to-point link, its own end counts."""
    hosts[0].namespaces.ip("address add 192.0.2.1 peer 192.0.2.2 dev br0", "address add 2001:db8:1::1/64 dev br0")
    assert hosts[0].status().addresses == (hosts[0].address, "192.0.2.1", "2001:db8:1::1")


def apply_remedy(host, firewall, iptables="iptables"):
    """Run the last command that the finding names."""
    (finding,) = of_system("one", replace(SEEN, firewall=firewall))
    host.run("sh", "-ec", re.findall("`(.*?)`", finding.remedy)[-1].replace("iptables -", f"{iptables} -"))
    return finding.status


@pytest.mark.parametrize("iptables", ["iptables-nft", "iptables-legacy"])
def test_dockers_rules_are_found_until_the_remedy_is_applied(hosts, iptables):
    """The check leaves the host's devices as they were."""
    host = hosts[0]
    before = host.run("ip", "-brief", "link").stdout
    host.run("sysctl", "-w", "net.bridge.bridge-nf-call-iptables=1", "net.bridge.bridge-nf-call-ip6tables=1")
    host.run(f"{iptables}-restore", text="*filter\n:FORWARD DROP\n:DOCKER-USER -\n-A FORWARD -j DOCKER-USER\nCOMMIT\n")
    found = host.call(CheckFirewall(("br0", "missing")))
    assert found == Firewall(("Docker",), (DroppedTraffic("br0", (4,)),))
    assert apply_remedy(host, found, iptables) is Status.FAILURE
    assert host.call(CheckFirewall(("br0",))) == Firewall(("Docker",))
    assert host.run("ip", "-brief", "link").stdout == before
    host.run(f"{iptables}-restore", text="*filter\n:FORWARD ACCEPT\nCOMMIT\n")


def test_a_bridge_with_stp_gets_a_stand_in(hosts):
    """Only the IP version that nftables drops is named. The bridge's own option counts like the host's setting."""
    host = hosts[0]
    host.namespaces.ip("link add name br1 up type bridge stp_state 1")
    host.run("sysctl", "-w", "net.bridge.bridge-nf-call-iptables=1", "net.bridge.bridge-nf-call-ip6tables=1")
    host.run("nft", "add table ip6 own { chain forward { type filter hook forward priority 0; policy drop; }; }")
    found = host.call(CheckFirewall(("br1",)))
    assert found == Firewall((), (DroppedTraffic("br1", (6,), is_certain=False),))
    assert apply_remedy(host, found) is Status.WARNING
    assert host.call(CheckFirewall(("br1",))) == Firewall()
    host.namespaces.ip("link set br1 type bridge nf_call_ip6tables 1")
    apply_remedy(host, host.call(CheckFirewall(("br1",))))
    assert host.call(CheckFirewall(("br1",))) == Firewall()
    host.run("nft", "delete table ip6 own")

"""Who may send into an overlay, and who reaches a disk service."""

import struct
from dataclasses import replace

import pytest

from ringstead.one_machine.hosts import switch
from scheduler.drivers.network_plan import Interface, Network, Peer, Router, Subnet
from tests.support.frames import (
    BROADCAST,
    arp,
    delivered,
    ethernet,
    ip,
    packet_socket,
    pings,
    tagged,
    udp,
    waiting_frames,
)
from tests.support.network_hosts import (
    SILENCE_S,
    Machine,
    NetworkHosts,
    mac_of,
    needs_network_hosts,
    overlay,
    port,
    provider,
)
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, needs_network_hosts]

VXLAN, AGENT, DISKS = 4789, 6300, 6301
INSIDE = ethernet(mac_of("x"), BROADCAST, arp(mac_of("x"), "10.0.0.66", "10.0.0.67"))
OUTSIDER = "10.231.9.9"


def vxlan(vni: int) -> bytes:
    return struct.pack("!II", 8 << 24, vni << 8) + INSIDE


def two_ports() -> Network:
    return overlay("lan", port("a", "10.0.0.2"), port("b", "10.0.0.3"))


def gets_in(sender: Machine, address: str, vni: int, receiver: Machine) -> bool:
    """Whether a VXLAN packet for a host's address reaches a guest there."""
    with packet_socket(receiver) as receiving, sender.connect("udp", address, VXLAN) as sending:
        assert pings(sender, address)
        sending.send(vxlan(vni))
        assert pings(sender, address)
        return INSIDE in waiting_frames(receiving)


def on_plain_bridge(hosts: NetworkHosts) -> Machine:
    """A guest of the first host, with a device as libvirt names it."""
    hosts.machines.append(guest := Machine("guest", hosts[0].log))
    guest.ip(f"link add eth0 type veth peer name vnet0 netns {hosts[0].pid}", "link set eth0 up")
    hosts[0].namespaces.ip(f"link set vnet0 master {switch.BRIDGE} up")
    return guest


def test_only_hosts_send_into_an_overlay(hosts: NetworkHosts):
    """The table admits the plan's hosts, returns after a flush, and goes with the last overlay."""
    lan, host = two_ports(), hosts[0]
    hosts.apply(hosts.plan(lan))
    a, outsider = host.guest(lan, "a"), hosts.outsider("outsider", f"{OUTSIDER}/16")
    assert not gets_in(outsider, host.address, lan.vni, a)

    host.run("nft", "flush", "ruleset")
    until(lambda: host.run("nft", "list", "tables").stdout.count("ringstead") == 2, "the tables are back")
    assert not gets_in(outsider, host.address, lan.vni, a)

    hosts.apply(hosts.plan(lan, hosts=(*hosts.cluster.hosts, Peer("new", OUTSIDER))))
    assert gets_in(outsider, host.address, lan.vni, a)

    hosts.apply(hosts.plan())
    assert "ringstead-tunnels" not in host.run("nft", "list", "tables").stdout


def test_tunnels_over_ipv6(hosts: NetworkHosts):
    """Hosts with IPv6 addresses are admitted, and nobody else."""
    peers = tuple(Peer(host.name, f"fd99::{number}") for number, host in enumerate(hosts.hosts, 1))
    for host, peer in zip(hosts.hosts, peers, strict=True):
        host.run("ip", "address", "replace", f"{peer.address}/64", "dev", switch.BRIDGE, "nodad")
    lan = overlay("lan", *two_ports().ports, mtu=1430)
    hosts.apply(hosts.plan(lan, hosts=peers))
    a, _ = hosts[0].guest(lan, "a"), hosts[1].guest(lan, "b")
    assert pings(a, "10.0.0.3")
    assert not gets_in(hosts.outsider("outsider", "fd99::99/64"), "fd99::1", lan.vni, a)


def test_the_operator_keeps_the_rest(hosts: NetworkHosts, request: pytest.FixtureRequest):
    """Another VNI at the same port takes anyone's packets, and our tunnels stay out of the host's conntrack table."""
    lan, host = two_ports(), hosts[0]
    hosts.apply(hosts.plan(lan))
    a, _ = host.guest(lan, "a"), hosts[1].guest(lan, "b")
    theirs = Machine("theirs", host.log)
    request.addfinalizer(theirs.close)
    host.namespaces.ip(f"link add eth0 netns {theirs.namespaces.pid} type vxlan id 7 dstport {VXLAN}")
    theirs.ip("link set eth0 up")
    host.run("nft", "add table ip own; add chain ip own in { type filter hook input priority 0; ct state new accept; }")
    request.addfinalizer(lambda: host.run("nft", "delete table ip own"))
    assert pings(a, "10.0.0.3")
    assert gets_in(hosts.outsider("outsider", f"{OUTSIDER}/16"), host.address, 7, theirs)
    tracked = host.run("conntrack", "--dump", "-p", "udp", "--dport", str(VXLAN)).stdout.splitlines()
    assert [OUTSIDER in line for line in tracked] == [True]


@pytest.mark.parametrize("way", ["provider network", "plain bridge"])
def test_a_guest_cannot_send_vxlan_as_a_host(hosts: NetworkHosts, way: str):
    """Also not behind VLAN tags that a host would strip. Its own VXLAN passes, with any VNI."""
    lan, public = two_ports(), provider("public", port("guest", anti_spoofing=False))
    hosts.apply(hosts.plan(lan, public))
    guest = hosts[0].guest(public, "guest") if way == "provider network" else on_plain_bridge(hosts)

    def packet(source: str, source_port: int) -> bytes:
        return udp(source, source_port, OUTSIDER, VXLAN, vxlan(lan.vni))

    contents = {
        "own": packet("10.231.9.8", 1),
        "own in a VLAN": tagged(5, packet("10.231.9.8", 2)),
        "forged": packet(hosts[2].address, 3),
        "one tag": tagged(0, packet(hosts[2].address, 4)),
        "two tags": tagged(0, tagged(0, packet(hosts[2].address, 5))),
        "three tags": tagged(0, tagged(0, tagged(0, packet(hosts[2].address, 6)))),
        "own behind two tags": tagged(5, tagged(6, packet("10.231.9.8", 7))),
    }
    frames = {name: ethernet(mac_of("guest"), mac_of("nobody"), each) for name, each in contents.items()}
    assert delivered(guest, hosts.outsider("outsider"), frames) == {name for name in frames if name.startswith("own")}


def test_masquerading_does_not_make_a_guest_a_host(hosts: NetworkHosts, request: pytest.FixtureRequest):
    """A guest behind a host's own NAT reaches the other hosts, but not their overlays."""
    lan, host = two_ports(), hosts[0]
    hosts.apply(hosts.plan(lan))
    hosts.machines.append(guest := Machine("guest", host.log))
    guest.ip(f"link add eth0 type veth peer name nat0 netns {host.pid}", "link set eth0 up")
    guest.ip("address add 192.168.122.2/24 dev eth0", "route add default via 192.168.122.1")
    host.namespaces.ip("address add 192.168.122.1/24 dev nat0", "link set nat0 up")
    host.run("sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward")
    host.run("nft", "add table ip own; add chain ip own out { type nat hook postrouting priority 100; masquerade; }")
    request.addfinalizer(lambda: host.run("nft", "delete table ip own"))
    second, inside = hosts[1].address.rpartition(".")[0] + ".100", hosts[1].guest(lan, "b")
    hosts[1].namespaces.ip(f"address add {second}/32 dev lo")
    request.addfinalizer(lambda: hosts[1].namespaces.ip(f"address del {second}/32 dev lo"))
    assert not gets_in(guest, hosts[1].address, lan.vni, inside)
    assert not gets_in(guest, second, lan.vni, inside)


@pytest.mark.parametrize("way", ["provider network", "plain bridge"])
def test_a_guest_sends_nothing_to_a_disk_service(hosts: NetworkHosts, way: str):
    """Also not over IPv6, behind VLAN tags, or without any overlay. Other ports and machines stay open."""
    one, two, _ = hosts.cluster.hosts
    peers = (
        replace(one, ring_address=one.address, ring_port=DISKS),
        replace(two, ring_address="fd99::2", ring_port=DISKS),
    )
    public = provider("public", port("guest", anti_spoofing=False))
    hosts.apply(hosts.plan(public, hosts=peers))
    guest = hosts[0].guest(public, "guest") if way == "provider network" else on_plain_bridge(hosts)

    def syn(address: str, number: int) -> bytes:
        header = struct.pack("!HHIIBBHHH", 40000, number, 0, 0, 5 << 4, 2, 1024, 0, 0)
        return ip("fd99::8" if ":" in address else "10.231.9.8", address, 6, header)

    contents = {
        "IPv4": syn(one.address, DISKS),
        "IPv6": syn("fd99::2", DISKS),
        "one tag": tagged(0, syn(one.address, DISKS)),
        "two tags": tagged(0, tagged(0, syn(one.address, DISKS))),
        "other port": syn(one.address, AGENT),
        "other machine": syn(OUTSIDER, DISKS),
    }
    frames = {name: ethernet(mac_of("guest"), mac_of("nobody"), each) for name, each in contents.items()}
    assert delivered(guest, hosts.outsider("outsider"), frames) == {"other port", "other machine"}


def test_a_router_takes_no_guest_to_a_disk_service(hosts: NetworkHosts):
    """A machine that is no guest still gets there."""
    service = hosts.outsider("service", f"{OUTSIDER}/16")
    service.serve("tcp", AGENT, DISKS)
    own = {"owner_id": "edge", "anti_spoofing": False}
    public = provider("public", port("out", "10.231.9.2", **own), subnets=(Subnet("10.231.0.0/16"),))
    ports = port("a", "10.0.0.2"), port("in", "10.0.0.1", **own)
    lan = overlay("lan", *ports, subnets=(Subnet("10.0.0.0/24", "10.0.0.1"),))
    outside = Interface("public", mac_of("out"), ("10.231.9.2/16",))
    edge = Router("edge", outside, (Interface("lan", mac_of("in"), ("10.0.0.1/24",)),))
    first, *others = hosts.cluster.hosts
    hosts.apply(hosts.plan(public, lan, edge, hosts=(replace(first, ring_address=OUTSIDER, ring_port=DISKS), *others)))
    guest = hosts[0].guest(lan, "a")
    assert guest.ask("tcp", OUTSIDER, AGENT) == "service sees 10.231.9.2"
    assert guest.ask("tcp", OUTSIDER, DISKS, timeout_s=SILENCE_S) == ""
    assert hosts.outsider("peer", "10.231.9.7/16").ask("tcp", OUTSIDER, DISKS) == "service sees 10.231.9.7"

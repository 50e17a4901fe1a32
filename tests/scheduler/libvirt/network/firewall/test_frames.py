"""Anti-spoofing and the service addresses, with hand-made frames."""

from ipaddress import ip_address

import pytest

from scheduler.drivers.network_plan import AddressPair, Group, Rule, Subnet, link_local
from scheduler.libvirt.network.local import BRIDGE, SERVICE_MAC
from scheduler.libvirt.network.sites import namespace_of
from tests.support.frames import (
    BROADCAST,
    arp,
    delivered,
    ethernet,
    icmp,
    ip,
    packet_socket,
    pings,
    tagged,
    udp,
    waiting_frames,
)
from tests.support.network_hosts import SILENCE_S, Machine, NetworkHosts, mac_of, needs_network_hosts, overlay, port

pytestmark = [pytest.mark.cluster, needs_network_hosts]

A, B, OTHER, SHARED = mac_of("a"), mac_of("b"), mac_of("other"), "00:00:5e:00:01:07"
ALL_NODES = "33:33:00:00:00:01"
NOWHERE = "0.0.0.0"
EVERYTHING = Group("all", tuple(Rule("r", way, version) for way in ("ingress", "egress") for version in (4, 6)))
SERVED = (Subnet("10.0.0.0/24", service_address="10.0.0.254"), Subnet("fd00::/64", service_address="fd00::fe"))


def advertisement(source: str, target: str) -> bytes:
    return icmp(source, "ff02::1", 136, data=ip_address(target).packed)


@pytest.mark.parametrize("group_ids", [(), ("all",)])
def test_a_guarded_port_sends_only_as_itself(hosts: NetworkHosts, group_ids: tuple[str, ...]):
    """With or without groups, it uses its own addresses and its pairs, and plays neither DHCP server nor router."""
    cidrs = ("10.1.0.9/16", "10.1.2.0/24", "fd01::/64", "fd01::/80")
    pairs = (AddressPair(SHARED, "10.0.0.100/32"), *(AddressPair(A, each) for each in cidrs))
    a = port("a", "10.0.0.2", "fd00::2", pairs=pairs, group_ids=group_ids)
    lan = overlay("lan", a, port("b", "10.0.0.3", anti_spoofing=False))
    hosts.apply(hosts.plan(lan, EVERYTHING))
    own = link_local(A)
    honest = {
        "IPv4": ethernet(A, B, udp("10.0.0.2", 1, "10.0.0.3", 2)),
        "IPv6": ethernet(A, B, udp("fd00::2", 1, "fd00::3", 2)),
        "link-local": ethernet(A, B, udp(own, 1, "fe80::3", 2)),
        "ARP": ethernet(A, BROADCAST, arp(A, "10.0.0.2", "10.0.0.9")),
        "pair": ethernet(SHARED, B, udp("10.0.0.100", 1, "10.0.0.3", 2)),
        "pair's ARP": ethernet(SHARED, BROADCAST, arp(SHARED, "10.0.0.100", "10.0.0.100")),
        "IPv4 prefix": ethernet(A, B, udp("10.1.255.1", 1, "10.0.0.3", 2)),
        "prefix's ARP": ethernet(A, BROADCAST, arp(A, "10.1.0.1", "10.0.0.9")),
        "IPv6 prefix": ethernet(A, B, udp("fd01::5", 1, "fd00::3", 2)),
        "DHCP": ethernet(A, BROADCAST, udp(NOWHERE, 68, "255.255.255.255", 67)),
        "DAD": ethernet(A, ALL_NODES, icmp("::", "ff02::1:ff00:2", 135, data=ip_address("fd00::2").packed)),
        "advertisement": ethernet(A, ALL_NODES, advertisement(own, "fd00::2")),
        "prefix's advertisement": ethernet(A, ALL_NODES, advertisement(own, "fd01::ffff:0:0:1")),
        "RARP": ethernet(A, BROADCAST, b"\x80\x35" + bytes(46)),
    }
    forged = {
        "other MAC": ethernet(OTHER, B, udp("10.0.0.2", 1, "10.0.0.3", 2)),
        "other IPv4": ethernet(A, B, udp("10.0.0.4", 1, "10.0.0.3", 2)),
        "other IPv6": ethernet(A, B, udp("fd00::4", 1, "fd00::3", 2)),
        "other link-local": ethernet(A, B, udp("fe80::4", 1, "fe80::3", 2)),
        "pair with the wrong MAC": ethernet(A, B, udp("10.0.0.100", 1, "10.0.0.3", 2)),
        "ARP for another address": ethernet(A, BROADCAST, arp(A, "10.0.0.4", "10.0.0.9")),
        "ARP for another MAC": ethernet(A, BROADCAST, arp(OTHER, "10.0.0.2", "10.0.0.9")),
        "no IPv4 source": ethernet(A, BROADCAST, udp(NOWHERE, 68, "255.255.255.255", 53)),
        "no IPv6 source": ethernet(A, ALL_NODES, udp("::", 1, "ff02::1", 2)),
        "DHCP server": ethernet(A, BROADCAST, udp("10.0.0.2", 67, "255.255.255.255", 68)),
        "DHCPv6 server": ethernet(A, B, udp(own, 547, "fe80::3", 546)),
        "router": ethernet(A, ALL_NODES, icmp(own, "ff02::1", 134, data=bytes(8))),
        "router behind options": ethernet(
            A, ALL_NODES, ip(own, "ff02::1", 60, b"\x3a" + bytes(7) + b"\x86" + bytes(15))
        ),
        "another's advertisement": ethernet(A, ALL_NODES, advertisement(own, "fd00::4")),
        "VLAN": ethernet(A, B, tagged(0, udp("10.0.0.2", 3, "10.0.0.3", 4))),
        "not IP": ethernet(A, B, b"\x88\xb5" + bytes(46)),
        "another's RARP": ethernet(OTHER, BROADCAST, b"\x80\x35" + bytes(46)),
    }
    assert delivered(hosts[0].guest(lan, "a"), hosts[1].guest(lan, "b"), honest | forged) == set(honest)


def test_what_a_port_without_rules_receives(hosts: NetworkHosts):
    """It gets what configures it, and nothing that hides from its groups. An unfiltered port gets everything."""
    b = port("b", "10.0.0.3", "fd00::3", filtered=True)
    lan = overlay("lan", port("a", anti_spoofing=False), b, port("c", anti_spoofing=False), port("d"))
    hosts.apply(hosts.plan(lan))
    a, b, c, d = (hosts[0].guest(lan, name) for name in "abcd")
    needed = {
        "ARP": ethernet(A, BROADCAST, arp(A, "10.0.0.1", "10.0.0.9")),
        "DHCP": ethernet(A, BROADCAST, udp("10.0.0.1", 67, "255.255.255.255", 68)),
        "DHCPv6": ethernet(A, ALL_NODES, udp("fe80::1", 547, "ff02::1", 546)),
        "router": ethernet(A, ALL_NODES, icmp("fe80::1", "ff02::1", 134, data=bytes(8))),
        "neighbour": ethernet(A, ALL_NODES, advertisement("fe80::1", "fd00::1")),
        "MLD": ethernet(A, ALL_NODES, icmp("fe80::1", "ff02::1", 130, data=bytes(16), hops=1)),
    }
    others = {
        "broadcast": ethernet(A, BROADCAST, udp("10.0.0.1", 1, "10.0.0.255", 2)),
        "VLAN": ethernet(A, BROADCAST, tagged(0, udp("10.0.0.1", 3, "10.0.0.3", 4))),
        "not IP": ethernet(A, BROADCAST, b"\x88\xb5" + bytes(46)),
        "invalid TCP": ethernet(A, BROADCAST, ip("10.0.0.1", "10.0.0.3", 6, bytes(12) + b"\x50\xff" + bytes(6))),
    }
    flooded = {"unknown MAC": ethernet(A, OTHER, udp("10.0.0.1", 1, "10.0.0.9", 2))}
    assert delivered(a, b, needed | others | flooded) == set(needed)
    assert delivered(a, d, needed | others | flooded) == set(needed | others)
    assert delivered(a, c, needed | others | flooded) == set(needed | others | flooded)


def test_an_unknown_device_passes_nothing(hosts: NetworkHosts, request: pytest.FixtureRequest):
    """A device that joins the bridge before the rules know it is cut off in both directions."""
    lan = overlay("lan", port("a", anti_spoofing=False), port("b", anti_spoofing=False))
    hosts.apply(hosts.plan(lan))
    a, b = hosts[0].guest(lan, "a"), hosts[0].guest(lan, "b")
    hosts[0].set_stopped(stopped=True)  # or its next check of the network deletes the device
    stray = Machine("stray", hosts[0].log)
    request.addfinalizer(stray.close)
    stray.ip(f"link add eth0 type veth peer name stray netns {hosts[0].pid}", "link set eth0 up")
    hosts[0].run("ip", "link", "set", "stray", "netns", namespace_of("network", "lan").name)
    hosts[0].run_in("network", "lan", "ip", "link", "set", "stray", "master", BRIDGE, "up")
    with packet_socket(stray) as outside, packet_socket(a) as inside:
        outside.send(ethernet(OTHER, BROADCAST, arp(OTHER, "10.0.0.9", "10.0.0.2")))
        delivered(a, b, {})
        assert OTHER not in {frame[6:12].hex(":") for frame in waiting_frames(inside)}
        assert A not in {frame[6:12].hex(":") for frame in waiting_frames(outside)}


def test_the_service_knows_a_port_by_its_own_addresses(hosts: NetworkHosts):
    """No group keeps a port from it, and neither pairs nor a lack of anti-spoofing let one speak to it as another."""
    wide = (AddressPair(B, "0.0.0.0/0"), AddressPair(B, "::/0"))
    ports = (
        port("a", "10.0.0.2", "fd00::2", filtered=True),
        port("b", "10.0.0.3", "fd00::3", pairs=wide),
        port("c", "10.0.0.4", "fd00::4", anti_spoofing=False),
    )
    lan = overlay("lan", *ports, subnets=SERVED)
    hosts.apply(hosts.plan(lan))
    a, b, c = (hosts[0].guest(lan, name) for name in "abc")
    for guest in (b, c):
        guest.ip("address add 10.0.0.7/24 dev eth0", "address add fd00::7/64 dev eth0")
    for service, forged, index in (("10.0.0.254", "10.0.0.7", 0), ("fd00::fe", "fd00::7", 1)):
        for guest in (a, b, c):
            assert pings(guest, service, source=guest.port.addresses[index])
        for guest in (b, c):
            assert not pings(guest, service, source=forged, timeout_s=SILENCE_S)

    claims = {
        "ARP": ethernet(c.port.mac, BROADCAST, arp(c.port.mac, "10.0.0.2", "10.0.0.254")),
        "ND": ethernet(c.port.mac, ALL_NODES, advertisement("fd00::4", "fd00::2")),
        "MAC": ethernet(A, SERVICE_MAC, udp("10.0.0.2", 1, "10.0.0.254", 9)),
    }
    with packet_socket(c) as sniffing:
        delivered(c, b, claims)
        # The bridge now takes c for a.
        hosts[0].run_in("network", "lan", "bash", "-c", "echo secret > /dev/udp/10.0.0.2/9", check=False)
        delivered(b, c, {})
        assert not any(b"secret" in frame for frame in waiting_frames(sniffing))
    known = hosts[0].run_in("network", "lan", "ip", "neighbour", "show")
    assert f"10.0.0.2 dev {BRIDGE} lladdr {A}" in known
    assert f"fd00::2 dev {BRIDGE} lladdr {A}" in known


def test_the_service_stays_on_its_host(hosts: NetworkHosts):
    """Nothing from or for it crosses the uplink. DHCP does only for a port that it does not serve."""
    ports = (port("a", "10.0.0.2", "fd00::2", anti_spoofing=False), port("b", anti_spoofing=False))
    lan = overlay("lan", *ports, subnets=SERVED)
    hosts.apply(hosts.plan(lan))
    a, b = hosts[0].guest(lan, "a"), hosts[1].guest(lan, "b")
    frames = {
        "DHCP": ethernet(A, BROADCAST, udp(NOWHERE, 68, "255.255.255.255", 67)),
        "DHCPv6": ethernet(A, "33:33:00:01:00:02", udp(link_local(A), 546, "ff02::1:2", 547)),
        "ARP for it": ethernet(A, BROADCAST, arp(A, "10.0.0.2", "10.0.0.254")),
        "ARP as it": ethernet(A, BROADCAST, arp(A, "10.0.0.254", "10.0.0.9")),
        "ND as it": ethernet(A, ALL_NODES, advertisement("fd00::2", "fd00::fe")),
        "its address": ethernet(A, B, udp("10.0.0.254", 53, "10.0.0.3", 2)),
        "its MAC": ethernet(SERVICE_MAC, B, udp("10.0.0.2", 1, "10.0.0.3", 2)),
        "other": ethernet(A, B, udp("10.0.0.2", 1, "10.0.0.3", 2)),
    }
    assert delivered(a, b, frames) == {"other"}
    assert delivered(b, a, {"DHCP": ethernet(B, BROADCAST, udp(NOWHERE, 68, "255.255.255.255", 67))}) == {"DHCP"}
    with packet_socket(b) as sniffing:
        hosts[0].run_in("network", "lan", "bash", "-c", "echo > /dev/udp/10.0.0.9/9")
        delivered(a, b, {})
        assert not any(ip_address("10.0.0.9").packed in frame for frame in waiting_frames(sniffing))


def test_a_port_that_is_down_carries_no_frame(hosts: NetworkHosts):
    """In neither direction, even without any protection, and it carries them again once it is up."""
    out = {
        "IPv4": ethernet(A, B, udp("10.0.0.2", 1, "10.0.0.3", 2)),
        "ARP": ethernet(A, BROADCAST, arp(A, "10.0.0.2", "10.0.0.9")),
    }
    back = {
        "IPv4": ethernet(B, A, udp("10.0.0.3", 3, "10.0.0.2", 4)),
        "ARP": ethernet(B, BROADCAST, arp(B, "10.0.0.3", "10.0.0.9")),
    }
    for up in (False, True):
        lan = overlay("lan", port("a", "10.0.0.2", anti_spoofing=False, up=up), port("b", "10.0.0.3"))
        hosts.apply(hosts.plan(lan))
        if not up:
            a, b = hosts[0].guest(lan, "a"), hosts[0].guest(lan, "b")
            with packet_socket(a) as at_a, packet_socket(b) as at_b:
                for sending, frames in ((at_a, out), (at_b, back)):
                    for frame in frames.values():
                        sending.send(frame)
                assert not pings(a, "10.0.0.3", timeout_s=SILENCE_S)
                assert not {*waiting_frames(at_b)} & {*out.values()}
                assert not {*waiting_frames(at_a)} & {*back.values()}
    assert (delivered(a, b, out), delivered(b, a, back)) == (set(out), set(back))

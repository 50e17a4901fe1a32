"""Connections across a migration, and after a port has gone."""

import socket
from dataclasses import replace

import pytest

from scheduler.drivers.hypervisor import Refused
from scheduler.drivers.network_plan import Group, Rule
from scheduler.libvirt.calls.networks import Connection, ExportConnections, ImportConnections
from tests.support.frames import BROADCAST, delivered, ethernet, icmp, ip, udp
from tests.support.network_hosts import ANSWER_S, NetworkHosts, mac_of, needs_network_hosts, overlay, port

pytestmark = [pytest.mark.cluster, needs_network_hosts]

A, B = mac_of("a"), mac_of("b")
OUT = Group("out", (Rule("out4", "egress"), Rule("out6", "egress", 6)))
IN = Group("in", (Rule("in4", "ingress"), Rule("in6", "ingress", 6)))


@pytest.mark.parametrize(("moving", "target"), [("a", 2), ("b", 2), ("a", 1), ("b", 0)])
def test_connections_survive_a_migration(hosts: NetworkHosts, moving: str, target: int):
    """Either end moves, to the other's host or a third. The server, which has no egress rule, speaks first."""
    ports = (port("a", "10.0.0.2", "fd00::2", group_ids=("out",)), port("b", "10.0.0.3", "fd00::3", group_ids=("in",)))
    lan = overlay("lan", *ports)
    hosts.apply(hosts.plan(lan, OUT, IN))
    a, b = hosts[0].guest(lan, "a"), hosts[1].guest(lan, "b")
    listener = b.socket(socket.AF_INET6, socket.SOCK_STREAM)
    listener.bind(("::", 80))
    listener.listen()
    ends = [(a.connect("tcp", address, 80), listener.accept()[0]) for address in b.port.addresses]

    def packets(source: str, destination: str, numbers: tuple[int, int], echo: int) -> dict[str, bytes]:
        contents = {
            "UDP": udp(source, numbers[0], destination, numbers[1]),
            "ping": icmp(source, destination, echo),
            "ESP": ip(source, destination, 50),
            "GRE": ip(source, destination, 47),
        }
        return {name: ethernet(A if echo else B, B if echo else A, each) for name, each in contents.items()}

    replies = packets("10.0.0.3", "10.0.0.2", (7, 5), 0)
    assert delivered(a, b, packets("10.0.0.2", "10.0.0.3", (5, 7), 8)) == set(replies)

    guest = a if moving == "a" else b
    connections = guest.host.call(ExportConnections(moving))
    guest.move_to(hosts[target])
    for _ in range(2):
        hosts[target].call(ImportConnections(moving, connections))
    delivered(guest, b if guest is a else a, {"RARP": ethernet(guest.port.mac, BROADCAST, b"\x80\x35" + bytes(46))})

    assert delivered(b, a, replies | {"new": ethernet(B, A, udp("10.0.0.3", 7, "10.0.0.2", 6))}) == set(replies)
    for client, server in ends:
        with server:
            server.settimeout(ANSWER_S)
            server.send(b"first")
            assert client.recv(5) == b"first"
            client.send(b"second")
            assert server.recv(6) == b"second"


@pytest.mark.parametrize("group", ["in", "out"])
def test_connections_survive_a_migration_to_the_routers_new_host(hosts: NetworkHosts, group: str):
    """That host has first seen them in the middle, and has taken the server for the client. Port b stands for the router."""
    lan = overlay("lan", port("a", "10.0.0.2", group_ids=(group,)), port("b", "10.0.0.3"), port("c", filtered=True))
    hosts.apply(hosts.plan(lan, OUT, IN))
    a, b, _ = hosts[0].guest(lan, "a"), hosts[0].guest(lan, "b"), hosts[1].guest(lan, "c")
    opener, acceptor = (a, b) if group == "out" else (b, a)
    listener = acceptor.socket(socket.AF_INET, socket.SOCK_STREAM)
    listener.bind(("", 80))
    listener.listen()
    client = opener.connect("tcp", acceptor.port.addresses[0], 80)
    with listener.accept()[0] as server:
        server.settimeout(ANSWER_S)
        for guest, other in ((b, a), (a, b)):
            connections = hosts[0].call(ExportConnections("a"))
            guest.move_to(hosts[1])
            if guest is a:
                hosts[1].call(ImportConnections("a", connections))
            delivered(guest, other, {"RARP": ethernet(guest.port.mac, BROADCAST, b"\x80\x35" + bytes(46))})
            for sender, receiver in ((server, client), (client, server)):
                sender.send(b"here")
                assert receiver.recv(4) == b"here"


def test_an_import_takes_only_entries(hosts: NetworkHosts):
    """The network agent runs as root, so it passes no other option to `conntrack`."""
    lan = overlay("lan", port("a", "10.0.0.2", filtered=True))
    hosts.apply(hosts.plan(lan))
    hosts[0].guest(lan, "a")
    entry = "-t 9 -u UNSET -s 10.0.0.2 -d 10.0.0.3 -r 10.0.0.3 -q 10.0.0.2 -p 50"
    with pytest.raises(Refused, match="not a conntrack entry"):
        hosts[0].call(ImportConnections("a", (Connection(A, f"{entry}\n-F", True),)))


def test_the_next_port_with_an_address_inherits_no_connection(hosts: NetworkHosts):
    """What a deleted port has opened is no way past the next one's ingress rules."""
    old, b, c = port("a", "10.0.0.2", group_ids=("out",)), port("b", "10.0.0.3"), port("c", filtered=True)
    lan = overlay("lan", old, b, c)
    hosts.apply(hosts.plan(lan, OUT))
    first, peer, _ = (hosts[0].guest(lan, name) for name in "abc")
    answer = udp("10.0.0.3", 5, "10.0.0.2", 22)
    assert delivered(first, peer, {"opening": ethernet(A, B, udp("10.0.0.2", 22, "10.0.0.3", 5))})
    assert delivered(peer, first, {"answer": ethernet(B, A, answer)})

    lan = replace(lan, ports=(port("d", "10.0.0.2", group_ids=("out",)), b, c))
    hosts.apply(hosts.plan(lan, OUT))
    assert not delivered(peer, hosts[0].guest(lan, "d"), {"answer": ethernet(B, mac_of("d"), answer)})

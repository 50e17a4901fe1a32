"""Security groups, with real connections."""

import socket
import struct
from dataclasses import replace
from itertools import product

import pytest

from scheduler.drivers.network_plan import AddressPair, Group, Rule
from tests.support.frames import BROADCAST, delivered, ethernet, icmp, ip, pings, udp
from tests.support.network_hosts import SILENCE_S, NetworkHosts, exchange, mac_of, needs_network_hosts, overlay, port

pytestmark = [pytest.mark.cluster, needs_network_hosts]

A, B, C = map(mac_of, "abc")
OUT = Group("out", (Rule("out4", "egress"), Rule("out6", "egress", 6)))
TCP, UDP = 6, 17


def allow(direction: str, protocol: int, first: int = 0, last: int = 0, **fields: object) -> Rule:
    return Rule("rule", direction, protocol=protocol, port_min=first, port_max=last or first, **fields)


def is_silent(connection: socket.socket) -> bool:
    connection.settimeout(SILENCE_S)
    try:
        exchange(connection)
    except TimeoutError:
        return True
    return False


@pytest.mark.parametrize("other_host", [0, 1])
def test_both_ends_must_allow_a_connection(hosts: NetworkHosts, other_host: int):
    """On one host or two, in both IP versions. Replies and fragments need no rule."""
    rules = [(version, protocol) for version in (4, 6) for protocol in (TCP, UDP)]
    client = Group("client", tuple(allow("egress", p, 30000, 32767, ip_version=v) for v, p in rules))
    server = Group(
        "server", tuple(allow("ingress", p, 29000, 30000, ip_version=v, remote_group_id="client") for v, p in rules)
    )
    ports = (
        port("a", "10.0.0.2", "fd00::2", group_ids=("client",)),
        port("b", "10.0.0.3", "fd00::3", group_ids=("server", "missing")),
        port("c", "10.0.0.4", "fd00::4"),
    )
    lan = overlay("lan", *ports)
    hosts.apply(hosts.plan(lan, client, server))
    a, b, c = hosts[0].guest(lan, "a"), hosts[other_host].guest(lan, "b"), hosts[0].guest(lan, "c")
    for protocol in ("tcp", "udp"):
        b.serve(protocol, 30000)
        for own, address in zip(a.port.addresses, b.port.addresses, strict=True):
            with a.connect(protocol, address, 30000) as connection:
                connection.send(bytes(5000 if protocol == "udp" else 1))
                assert connection.recv(100).decode() == f"b sees {own}"
    for index in (0, 1):
        at_a, at_b, at_c = (each.addresses[index] for each in ports)
        to_b = {str(number): ethernet(A, B, udp(at_a, 5, at_b, number)) for number in (29999, 30000, 30001)}
        assert delivered(a, b, to_b) == {"30000"}
        assert not delivered(c, b, {"no member": ethernet(C, B, udp(at_c, 5, at_b, 30000))})
        assert not delivered(b, c, {"no egress": ethernet(B, C, udp(at_b, 30000, at_c, 5))})
        assert not delivered(c, a, {"no reply": ethernet(C, A, udp(at_c, 30000, at_a, 5))})


def test_protocols_types_and_prefixes(hosts: NetworkHosts):
    """Each field of a rule narrows it, also for protocols and ICMP types that conntrack does not follow."""
    rules = (
        allow("ingress", 1, icmp_type=8, icmp_code=0),
        allow("ingress", 1, icmp_type=42),
        allow("ingress", 58, ip_version=6, icmp_type=128),
        allow("ingress", 50, remote_cidr="10.0.0.1/30"),
        allow("ingress", 47, ip_version=6, remote_cidr="::/0"),
        allow("ingress", 51, ip_version=6),
        allow("ingress", 136, 7),
        allow("ingress", 132, 7),
        allow("ingress", UDP),
    )
    ports = (port("a", "10.0.0.2", "fd00::2", anti_spoofing=False), port("b", "10.0.0.3", "fd00::3", group_ids=("g",)))
    lan = overlay("lan", *ports)
    hosts.apply(hosts.plan(lan, Group("g", rules)))
    a, b = hosts[0].guest(lan, "a"), hosts[1].guest(lan, "b")

    def sctp_init(number: int) -> bytes:
        return ip("10.0.0.2", "10.0.0.3", 132, struct.pack("!HH8xBBHI12x", 5, number, 1, 0, 20, 1))

    allowed = {
        "type 42": icmp("10.0.0.2", "10.0.0.3", 42, 7),
        "ESP": ip("10.0.0.2", "10.0.0.3", 50),
        "GRE": ip("fd00::2", "fd00::3", 47),
        "AH": ip("fd00::2", "fd00::3", 51, b"\x32\x02" + bytes(22)),
        "UDP-Lite": ip("10.0.0.2", "10.0.0.3", 136, struct.pack("!HHHH", 5, 7, 8, 1)),
        "SCTP": sctp_init(7),
        "any port": udp("10.0.0.2", 5, "10.0.0.3", 65535),
    }
    others = {
        "other code": icmp("10.0.0.2", "10.0.0.3", 8, 1),
        "timestamp": icmp("10.0.0.2", "10.0.0.3", 13),
        "stray reply": icmp("10.0.0.2", "10.0.0.3", 0),
        "ESP from elsewhere": ip("10.0.0.4", "10.0.0.3", 50),
        "GRE in IPv4": ip("10.0.0.2", "10.0.0.3", 47),
        "other UDP-Lite": ip("10.0.0.2", "10.0.0.3", 136, struct.pack("!HHHH", 5, 8, 8, 1)),
        "other SCTP": sctp_init(8),
        "UDP in IPv6": udp("fd00::2", 5, "fd00::3", 65535),
    }
    assert delivered(a, b, {name: ethernet(A, B, each) for name, each in (allowed | others).items()}) == set(allowed)
    assert delivered(b, a, {"ESP": ethernet(B, A, ip("10.0.0.3", "10.0.0.2", 50))}) == {"ESP"}
    assert pings(a, "10.0.0.3", size=4000)
    assert pings(a, "fd00::3", size=4000)
    assert not pings(b, "10.0.0.2", timeout_s=SILENCE_S)


def test_errors_about_a_connection_pass(hosts: NetworkHosts):
    """A router's "packet too big" reaches a port without ingress rules, also after its rules have changed."""
    ports = (port("a", "10.0.0.2", "fd00::2", group_ids=("g",)), port("b", anti_spoofing=False))
    lan, rules = overlay("lan", *ports), (allow("egress", UDP, 7), allow("egress", UDP, 7, ip_version=6))
    hosts.apply(hosts.plan(lan, Group("g", rules)))
    a, router = hosts[0].guest(lan, "a"), hosts[1].guest(lan, "b")
    sent = {"4": udp("10.0.0.2", 5, "192.0.2.1", 7), "6": udp("fd00::2", 5, "2001:db8::1", 7)}
    assert delivered(a, router, {name: ethernet(A, B, each) for name, each in sent.items()}) == set(sent)
    hosts.apply(hosts.plan(lan, Group("g", (*rules, allow("egress", TCP)))))
    errors = {
        "4": icmp("10.0.0.1", "10.0.0.2", 3, 4, sent["4"][2:]),
        "6": icmp("fd00::1", "fd00::2", 2, 0, sent["6"][2:]),
        "unrelated": icmp("10.0.0.1", "10.0.0.2", 3, 4, udp("10.0.0.2", 6, "192.0.2.1", 7)[2:]),
    }
    assert delivered(router, a, {name: ethernet(B, A, each) for name, each in errors.items()}) == set(sent)


def test_each_receiver_judges_a_multicast(hosts: NetworkHosts):
    """VRRP reaches the ports that allow it and no others, and their shared address works on whichever has it."""
    vrrp = Group("vrrp", (allow("ingress", 112, remote_group_id="vrrp"), allow("ingress", UDP, 7)))
    ports = [
        port(name, f"10.0.0.{number}", group_ids=("vrrp", "out"), pairs=(AddressPair(mac_of(name), "10.0.0.100/32"),))
        for number, name in enumerate("abd", 2)
    ]
    lan = overlay("lan", *ports, port("c", "10.0.0.9", group_ids=("out",)))
    hosts.apply(hosts.plan(lan, vrrp, OUT))
    a, b, c, d = (hosts[0].guest(lan, name) for name in "abcd")
    frames = {
        "VRRP": ethernet(A, "01:00:5e:00:00:12", ip("10.0.0.2", "224.0.0.18", 112)),
        "broadcast": ethernet(A, BROADCAST, udp("10.0.0.2", 7, "10.0.0.255", 7)),
    }
    assert [delivered(a, each, frames) for each in (d, c, b)] == [set(frames), set(), set(frames)]
    for master in (a, b):
        master.ip("address add 10.0.0.100/24 dev eth0")
        asked = {"asked": ethernet(C, master.port.mac, udp("10.0.0.9", 5, "10.0.0.100", 7))}
        assert delivered(c, master, asked)
        assert delivered(master, c, {"answer": ethernet(master.port.mac, C, udp("10.0.0.100", 7, "10.0.0.9", 5))})


def test_a_change_ends_the_connections_that_depended_on_it(hosts: NetworkHosts):
    """After a revoked rule or a member's leaving, both directions stop. Other connections go on."""
    ssh, web = allow("ingress", TCP, 22), allow("ingress", TCP, 80, remote_group_id="friends")
    a = port("a", "10.0.0.2", group_ids=("out", "friends"))
    others = (port("b", "10.0.0.3", group_ids=("g", "out")), port("c", "10.0.0.4", group_ids=("out", "friends")))
    lan = overlay("lan", a, *others)
    hosts.apply(hosts.plan(lan, OUT, Group("g", (ssh, web, allow("ingress", UDP, 7)))))
    from_a, b, from_c = hosts[0].guest(lan, "a"), hosts[1].guest(lan, "b"), hosts[1].guest(lan, "c")
    b.serve("tcp", 22, 80)
    opened = {(g.name, n): g.connect("tcp", "10.0.0.3", n) for g, n in product((from_a, from_c), (22, 80))}
    assert all(map(exchange, opened.values()))
    stream = {"stream": ethernet(B, A, udp("10.0.0.3", 7, "10.0.0.2", 5))}
    assert delivered(from_a, b, {"request": ethernet(A, B, udp("10.0.0.2", 5, "10.0.0.3", 7))})
    assert delivered(b, from_a, stream)

    hosts.apply(hosts.plan(lan, OUT, Group("g", (web,))))
    assert not delivered(b, from_a, stream)
    assert is_silent(opened["a", 22])
    assert is_silent(opened["c", 22])
    assert exchange(opened["a", 80])

    hosts.apply(hosts.plan(overlay("lan", replace(a, group_ids=("out",)), *others), OUT, Group("g", (web,))))
    assert is_silent(opened["a", 80])
    assert exchange(opened["c", 80])


def test_an_entry_made_through_another_port_opens_nothing(hosts: NetworkHosts):
    """A machine that can forge addresses gets no packet into a closed port, as a request or as a reply."""
    ports = (
        port("a", anti_spoofing=False),
        port("b", "10.0.0.3", group_ids=("out",)),
        port("c", "10.0.0.4", group_ids=("open",)),
    )
    lan = overlay("lan", *ports)
    hosts.apply(hosts.plan(lan, OUT, Group("open", (Rule("in", "ingress"),))))
    a, b, c = (hosts[0].guest(lan, name) for name in "abc")
    there, back = udp("10.0.0.2", 5, "10.0.0.3", 22), udp("10.0.0.3", 22, "10.0.0.2", 5)
    prepared = {"there": there, "back": back, "as b": udp("10.0.0.3", 22, "10.0.0.2", 6)}
    assert delivered(a, c, {name: ethernet(A, C, each) for name, each in prepared.items()}) >= {"there", "as b"}
    attempts = {"request": there, "reply": udp("10.0.0.2", 6, "10.0.0.3", 22)}
    assert not delivered(a, b, {name: ethernet(A, B, each) for name, each in attempts.items()})


def test_an_icmp_rule_does_not_revive_a_connection(hosts: NetworkHosts):
    """Conntrack keeps ICMP's type where it keeps a port, and an error belongs to the connection that it is about."""
    lan, ping = (
        overlay("lan", port("a", "10.0.0.2"), port("b", "10.0.0.3", group_ids=("g",))),
        allow("ingress", 1, icmp_type=8),
    )
    hosts.apply(hosts.plan(lan, Group("g", (allow("ingress", UDP, 8 << 8),))))
    a, b = hosts[0].guest(lan, "a"), hosts[0].guest(lan, "b")
    request = {"request": ethernet(A, B, udp("10.0.0.2", 5, "10.0.0.3", 8 << 8))}
    assert delivered(a, b, request)
    hosts.apply(hosts.plan(lan, Group("g", (ping,))))
    error = icmp("10.0.0.2", "10.0.0.3", 3, 3, udp("10.0.0.3", 8 << 8, "10.0.0.2", 5)[2:])
    assert not delivered(a, b, {"error": ethernet(A, B, error)} | request)


def test_the_kernel_takes_every_kind_of_rule(hosts: NetworkHosts):
    """A table that fails to load would keep the old rules of a whole network, so no protocol or member may break it."""
    kinds = [allow("ingress", number) for number in range(256)]
    kinds += [allow("egress", n, *ports) for n in (6, 17, 33, 132, 136) for ports in ((0, 65535), (1,), (65535,))]
    kinds += [
        allow("egress", n, icmp_type=kind, icmp_code=code) for n in (1, 58) for kind, code in ((0, 0), (255, 255))
    ]
    rules = tuple(replace(rule, ip_version=version, remote_group_id="0") for rule in kinds for version in (4, 6))
    cidrs = ("0.0.0.0/0", "10.0.0.2/32", "10.0.0.3/31", "255.255.255.255/32", "::/0", "fd00:0::2/128", "::ffff:0:0/96")
    a = port("a", "10.0.0.2", "fd00::2", group_ids=("0",), pairs=tuple(AddressPair(A, each) for each in cidrs))
    lan = overlay("lan", a, port("b", "10.0.0.3", "fd00::3"))
    hosts.apply(hosts.plan(lan, Group("0", rules)))
    _, b = hosts[0].guest(lan, "a"), hosts[0].guest(lan, "b")
    assert pings(b, "10.0.0.2")
    assert pings(b, "fd00::2")

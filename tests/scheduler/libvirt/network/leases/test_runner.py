"""Leases with real agents and packets. No controller runs."""

import itertools
import signal
import socket
import struct
import time
from contextlib import nullcontext, suppress
from dataclasses import replace

import pytest

from scheduler.drivers.network_plan import Interface, Peer, Router
from scheduler.libvirt.calls.networks import ApplyPlan, Identity
from scheduler.libvirt.network.leases.protocol import LEASE_S, ROUND_S
from tests.support.listed_nodes import ListedNodes
from tests.support.network_hosts import Guest, NetworkHosts, mac_of, needs_network_hosts, overlay, port, provider
from tests.support.sizes import full_size_only
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_network_hosts]

GATEWAY, GATEWAY_6 = "10.0.0.1", "fd00::1"
GUESTS = tuple(port(f"g{n}", f"10.0.0.{n + 2}", f"fd00::{n + 2}", anti_spoofing=False) for n in range(3))
LAN = overlay("lan", port("edge", GATEWAY, GATEWAY_6, anti_spoofing=False), *GUESTS)
EDGE = Router("edge", inside=(Interface("lan", mac_of("edge"), (f"{GATEWAY}/24", f"{GATEWAY_6}/64")),))
_ARP = 0x0806
_senders = itertools.cycle(range(100, 250))


def arp_answers(guest: Guest) -> int:
    """How many routers answer one broadcast. Each request has another sender, so a late answer is not counted."""
    mac, sender = bytes.fromhex(guest.port.mac.replace(":", "")), socket.inet_aton(f"10.0.0.{next(_senders)}")
    request = struct.pack(">HHBBH6s4s6s4s", 1, 0x0800, 6, 4, 1, mac, sender, b"", socket.inet_aton(GATEWAY))
    count = 0
    with guest.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(_ARP)) as raw, suppress(TimeoutError):
        raw.settimeout(0.03)
        raw.sendto(request, ("eth0", _ARP, 0, 0, b"\xff" * 6))
        while True:
            packet = raw.recv(100)
            count += packet[7] == 2 and packet[24:28] == sender
    return count


def reaches(guest: Guest, address: str) -> bool:
    """Whether a router answers a ping."""
    family, protocol, request, answer = (
        (socket.AF_INET6, socket.IPPROTO_ICMPV6, b"\x80\0\0\0\0\0\0\0", (0, 129))
        if ":" in address
        else (socket.AF_INET, socket.IPPROTO_ICMP, b"\x08\0\xf7\xff\0\0\0\0", (20, 0))
    )
    with guest.socket(family, socket.SOCK_RAW, protocol) as raw, suppress(OSError):
        raw.settimeout(0.1)
        raw.sendto(request, (address, 0))
        while raw.recv(1500)[answer[0]] != answer[1]:
            pass
        return True
    return False


def with_router(hosts: NetworkHosts) -> list[Guest]:
    """A guest on each host. The first is on the router's."""
    hosts.apply(hosts.plan(LAN, EDGE))
    guests = [host.guest(LAN, own.id) for host, own in zip(hosts.hosts, GUESTS, strict=False)]
    until(lambda: all(reaches(each, to) for each in guests for to in (GATEWAY, GATEWAY_6)), "the router answers")
    holder = hosts.holder("edge")
    return sorted(guests, key=lambda each: each.host is not holder)


@pytest.mark.parametrize(
    "fault", ["stop", "cable", pytest.param("kill", marks=full_size_only), pytest.param("power", marks=full_size_only)]
)
def test_a_router_moves_when_its_host_fails_and_never_answers_twice(hosts: NetworkHosts, fault: str) -> None:
    """The old host is silent before the new one answers, also for its own guests, and it takes nothing back."""
    near, *far = with_router(hosts)
    old, began_s = near.host, time.monotonic()
    {
        "stop": lambda: old.set_stopped(stopped=True),
        "cable": lambda: old.set_cable(plugged=False),
        "kill": old.kill_agent,
        "power": old.power_cut,
    }[fault]()

    def has_moved() -> bool:
        is_moved = any("edge" in each.host.status().active for each in far)
        assert arp_answers(far[0]) <= 1
        assert not (is_moved and fault == "cable" and arp_answers(near))
        return is_moved

    until(has_moved, "another host runs the router")
    connected = far if fault in ("cable", "power") else [near, *far]
    until(lambda: all(reaches(each, to) for each in connected for to in (GATEWAY, GATEWAY_6)), "the router answers")
    print(f"back after {time.monotonic() - began_s:.1f} s")
    assert time.monotonic() - began_s < 15 or fault in ("stop", "cable")  # these also run on slow machines
    assert all(arp_answers(each) <= 1 for each in connected)
    if fault == "power":
        hosts.machines.remove(near)
        near.close()
        return
    new = hosts.holder("edge")
    old.set_cable(plugged=True)
    old.start_agent() if fault == "kill" else old.set_stopped(stopped=False)

    def is_cleared() -> bool:
        assert arp_answers(far[0]) <= 1
        return "router" not in old.run("ip", "netns").stdout

    until(is_cleared, "the old host removes its namespace")
    assert hosts.holders() == {"edge": new}
    until(lambda: reaches(near, GATEWAY), "the old host's guest reaches the router")


@pytest.mark.parametrize("host_count", [1, pytest.param(3, marks=full_size_only)])
def test_a_restart_of_the_agent_keeps_the_router(hosts: NetworkHosts, host_count: int) -> None:
    """The namespace is the same, and so are the connections in it. Among several hosts, the agent has six seconds."""
    with NetworkHosts(1) if host_count == 1 else nullcontext(hosts) as used:
        near = with_router(used)[0]
        near.host.run_in("router", "edge", "ip", "link", "set", "lo", "alias", "marked")
        near.host.kill_agent(signal.SIGTERM)
        until(lambda: reaches(near, GATEWAY), "the router answers")
        near.host.start_agent()
        assert used.holder("edge") is near.host
        assert "marked" in near.host.run_in("router", "edge", "ip", "link", "show", "lo")


def test_the_last_voter_tells_a_removed_host_to_give_way() -> None:
    """The removed host has the old plan, in which its own vote renews its lease."""
    with NetworkHosts(2) as pair:
        pair.apply(pair.plan(LAN, EDGE))
        removed = pair.holder("edge")
        [last] = (each for each in pair.hosts if each is not removed)
        pair.apply(pair.plan(LAN, EDGE, hosts=(Peer(last.name, last.address),)), to=[last])
        until(lambda: last.status().active, "the last voter runs the router")
        assert not removed.status().active


def test_a_router_stays_when_the_list_of_nodes_closes_and_leaves_a_revoked_host(tmp_path) -> None:
    """The stored plans are those of release 0.4. The revoked host runs on, and never hears of it."""
    nodes = ListedNodes(tmp_path)
    with NetworkHosts(3) as hosts:
        for number, host in enumerate(hosts.hosts, 1):
            host.kill_agent(signal.SIGTERM)
            host.key_file = str(nodes.key_file(number))
            host.start_agent()
            host.key_file = ""
        hosts.apply(hosts.plan(LAN, EDGE))
        holder = hosts.holder("edge")
        holder.run_in("router", "edge", "ip", "link", "set", "lo", "alias", "marked")
        for number, host in enumerate(hosts.hosts, 1):
            host.call(ApplyPlan(base=-1, identity=Identity(key_file=str(nodes.key_file(number)))))
        own = hosts.hosts.index(holder) + 1
        others = sorted({1, 2, 3} - {own})

        nodes.store(nodes.open)
        nodes.store(nodes.open.closed())
        outlasted_s = time.monotonic() + LEASE_S + ROUND_S
        until(lambda: hosts.holders() != {"edge": holder} or time.monotonic() > outlasted_s, "a lease's time passes")
        assert hosts.holders() == {"edge": holder}
        assert "marked" in holder.run_in("router", "edge", "ip", "link", "show", "lo")

        nodes.store(nodes.open.closed().without(own), others)
        until(lambda: any(hosts[number - 1].status().active for number in others), "another host runs the router")
        assert not holder.status().active


def test_a_host_that_is_drained_or_shuts_down_hands_the_router_over(hosts: NetworkHosts) -> None:
    """It does not go back to the drained host."""
    near = with_router(hosts)[0]
    first = near.host
    hosts.apply(
        hosts.plan(LAN, EDGE, hosts=tuple(replace(p, draining=p.id == first.name) for p in hosts.cluster.hosts))
    )
    until(lambda: hosts.holder("edge") is not first, "the draining host gives way")
    second = hosts.holder("edge")
    second.kill_agent(signal.SIGINT)
    assert "router" not in second.run("ip", "netns").stdout
    assert hosts.holder("edge") not in (first, second)
    until(lambda: reaches(near, GATEWAY), "the router answers")


@full_size_only
def test_a_host_whose_set_up_fails_gives_way(hosts: NetworkHosts) -> None:
    """Only one host has a bridge of that name. The others have another kind of device, so they try."""
    good = hosts[2]
    for host in hosts.hosts:
        host.namespaces.ip(f"link add br9 type {'bridge' if host is good else 'veth peer name br9-peer'}")
        host.kill_agent()
        host.start_agent()
    outside = provider("ext", port("edge", GATEWAY), device="br9")
    router = Router("edge", Interface("ext", mac_of("edge"), (f"{GATEWAY}/24",)))
    peers = tuple(replace(each, draining=each.id == good.name) for each in hosts.cluster.hosts)
    hosts.apply(hosts.plan(outside, router, hosts=peers), check=False)
    until(lambda: hosts.holders() == {"edge": good}, hosts.holders)
    until(lambda: not any(host.status().problems for host in hosts.hosts), "no host has a problem")

"""Bandwidth limits."""

import socket
import time
from dataclasses import replace

import pytest

from scheduler.drivers.network_plan import Bandwidth
from tests.support.frames import pings
from tests.support.network_hosts import ANSWER_S, Machine, NetworkHosts, needs_network_hosts, overlay, port

pytestmark = [pytest.mark.cluster, needs_network_hosts]

DATAGRAMS, DATAGRAM_BYTES = 40, 1250
"""400 kbit, which fit into the queue."""


def sending_s(sender: Machine, receiver: Machine, address: str) -> float:
    with receiver.socket(socket.AF_INET, socket.SOCK_DGRAM) as receiving, sender.connect("udp", address, 9) as sending:
        receiving.settimeout(ANSWER_S)
        receiving.bind((address, 9))
        began_s = time.monotonic()
        for _ in range(DATAGRAMS):
            sending.send(bytes(DATAGRAM_BYTES))
        for _ in range(DATAGRAMS):
            receiving.recv(DATAGRAM_BYTES)
        return time.monotonic() - began_s


def test_limits_are_set_changed_and_removed(hosts: NetworkHosts):
    """Each direction has its own, and one that was removed while the agent was down goes too."""
    limited, other = port("a", "10.0.0.2", egress=Bandwidth(1000)), port("b", "10.0.0.3")
    lan = overlay("lan", limited, other)
    hosts.apply(hosts.plan(lan))
    a, b = hosts[0].guest(lan, "a"), hosts[1].guest(lan, "b")

    def buckets() -> tuple[int, int]:
        shown = hosts[0].run("tc", "qdisc").stdout, hosts[0].run_in("network", "lan", "tc", "qdisc")
        return shown[0].count("tbf"), shown[1].count("tbf")

    assert pings(a, "10.0.0.3")
    assert sending_s(a, b, "10.0.0.3") > 0.29  # the default burst is 100 kbit
    assert buckets() == (1, 0)

    hosts.apply(hosts.plan(overlay("lan", replace(limited, egress=Bandwidth(), ingress=Bandwidth(800, 1)), other)))
    assert sending_s(b, a, "10.0.0.2") > 0.45
    assert buckets() == (0, 1)

    hosts[0].kill_agent()
    hosts[0].start_agent()
    hosts.apply(hosts.plan(overlay("lan", port("a", "10.0.0.2"), other)))
    assert buckets() == (0, 0)


@pytest.mark.parametrize("limit", [Bandwidth(1), Bandwidth(1, 1 << 31), Bandwidth(1 << 31), Bandwidth(1 << 31, 1)])
def test_the_kernel_takes_extreme_limits(hosts: NetworkHosts, limit: Bandwidth):
    """A full-sized frame passes under each."""
    lan = overlay("lan", port("a", "10.0.0.2", egress=limit, ingress=limit), port("b", "10.0.0.3"))
    hosts.apply(hosts.plan(lan))
    a, _ = hosts[0].guest(lan, "a"), hosts[0].guest(lan, "b")
    assert pings(a, "10.0.0.3", size=1422)

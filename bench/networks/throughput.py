"""iperf3 between two guests, and the hand-made bridge and VXLAN that ours is compared with."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Sequence
from functools import partial
from typing import Final

import trio

from bench.networks.cloud import MTU, Cloud, Guest, bridge_unfiltered, network_of
from bench.systems.base import SystemFailed
from ringstead.one_machine.hosts import switch


def hand_made(cloud: Cloud) -> list[Guest]:
    """Two guests on two further hosts, which are cabled like the cluster's and have no firewall."""
    between, guests = cloud.namespaces(), []
    between.ip(*switch.bridge_commands(0, switch.ADDRESS))
    bridge_unfiltered(between.pid)
    for number, other in ((1, 2), (2, 1)):
        host, own = cloud.namespaces(), switch.host_address(number)
        bridge_unfiltered(host.pid)
        between.ip(
            f"link add host{number} type veth peer name eth0 netns {host.pid}",
            f"link set host{number} master {switch.BRIDGE} up",
        )
        guests.append(guest := Guest(cloud.namespaces(), f"10.0.0.{number}", host.pid))
        guest.plug("guest", f"02:00:00:00:00:{number:02x}")
        host.ip(
            *switch.bridge_commands(number, own),
            f"link set eth0 master {switch.BRIDGE} up",
            "link add lan up type bridge",
            f"link add tunnel mtu {MTU} type vxlan id 1 local {own} remote {switch.host_address(other)} dstport 4789",
            "link set tunnel master lan up",
            "link set guest master lan up",
        )
    return guests


CASES: Final = {
    "TCP": (65536, 0),
    "TCP, over a link of 10 Gbit/s": (65536, 10),
    "TCP, over a link of 1 Gbit/s": (65536, 1),
    "TCP, one frame at a time": (MTU, 0),
}
"""The most bytes that the sender hands to its NIC at once, and the Gbit/s of its host's link, if that has a limit."""


def gigabits_per_s(guests: Sequence[Guest], packet_bytes: int, link_gbps: int, seconds: int) -> float:
    """The throughput of one connection from the first guest to the second, each on a processor of its own."""
    sender, receiver = guests
    sender.namespaces.ip(f"link set eth0 gso_max_segs {packet_bytes // MTU}")
    link = network_of(sender.host_pid)
    trio.run(partial(link.batch, "tc", "qdisc del dev eth0 root", check=False))
    if link_gbps:
        trio.run(link.batch, "tc", f"qdisc add dev eth0 root tbf rate {link_gbps}gbit burst 1mb latency 10ms")
    processors = sorted(os.sched_getaffinity(0))
    serving = receiver.namespaces.command("iperf3", "--server", "--one-off", "--forceflush", f"-A{processors[-1]}")
    with subprocess.Popen(serving, stdout=subprocess.PIPE, text=True) as server:
        assert server.stdout is not None
        server.stdout.readline()  # it listens
        options = ("--client", receiver.address, f"--time={seconds}", "--connect-timeout=20000", f"-A{processors[0]}")
        done = subprocess.run(sender.namespaces.command("iperf3", "--json", *options), capture_output=True, check=False)
        report = json.loads(done.stdout or "{}")
        if "error" in report or done.returncode:
            receiver.namespaces.close()
            raise SystemFailed(f"iperf3: {report.get('error') or done.stderr.decode()}")
        server.communicate()
    return float(report["end"]["sum_received"]["bits_per_second"]) / 1e9

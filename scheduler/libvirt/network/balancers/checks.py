"""The health checks that HAProxy lacks: PING and UDP-CONNECT.

A UDP service need not answer an empty request. So, as in Octavia, a member counts as up unless the request is refused or its
host is unreachable.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import trio

from scheduler.drivers.network_plan import HealthCheck, Member, version_of
from scheduler.libvirt.network.namespaces import Namespace

ARP_GIVES_UP_S: Final = 3.5
"""The kernel reports an unreachable neighbour after three attempts, a second apart."""
_FAMILIES: Final = {4: socket.AF_INET, 6: socket.AF_INET6}
_ICMP: Final = {4: socket.IPPROTO_ICMP, 6: socket.IPPROTO_ICMPV6}
_ECHO_REQUEST: Final = {4: 8, 6: 128}
_RECEIVE_ERRORS: Final = {4: (socket.IPPROTO_IP, 11), 6: (socket.IPPROTO_IPV6, 25)}
"""IP_RECVERR and IPV6_RECVERR. Without them, an unreachable host is not reported."""


@dataclass(frozen=True, slots=True)
class Health:
    """A member's state, and how many results in a row have disagreed with it."""

    is_up: bool
    against_count: int = 0


def after(health: Health | None, check: HealthCheck, *, passed: bool) -> Health:
    """The first result decides at once."""
    if health is None or health.is_up == passed or health.against_count + 1 >= (check.rise if passed else check.fall):
        return Health(passed)
    return Health(health.is_up, health.against_count + 1)


def sysctls(device: str, version: int) -> dict[str, int | str]:
    """Return the kernel settings that the checks need.

    Root may ping, and the kernel notices a dead neighbour within seconds instead of a minute.
    """
    times = {"base_reachable_time_ms": 2000, "delay_first_probe_time": 1}
    neighbours = {f"ipv{version}/neigh/{device}/{key}": each for key, each in times.items()}
    return {"ipv4/ping_group_range": "0 0", **neighbours}


async def failure(namespace: Namespace, check: HealthCheck, member: Member) -> str:
    """Why one attempt fails; empty if it passes."""
    address = member.monitor_address or member.address
    version, is_ping = version_of(address), check.kind == "PING"
    try:
        with namespace.entered():
            probe = trio.socket.socket(_FAMILIES[version], socket.SOCK_DGRAM, _ICMP[version] if is_ping else 0)
        with probe, trio.move_on_after(check.timeout_s if is_ping else max(check.timeout_s, ARP_GIVES_UP_S)):
            probe.setsockopt(*_RECEIVE_ERRORS[version], 1)
            await probe.connect((address, member.monitor_port or member.port))
            await probe.send(bytes([_ECHO_REQUEST[version]]).ljust(8, b"\0") if is_ping else b"\n")
            await probe.recv(1)
            return ""
    except OSError as error:
        return os.strerror(error.errno).lower() if error.errno else "check failed"
    return "no answer to ping" if is_ping else ""


async def watch(namespace: Namespace, check: HealthCheck, member: Member, report: Callable[[str], None]) -> None:
    """Check a member's health again and again.

    After each attempt, report why it is down, or "" if it is up. Runs until cancelled.
    """
    health = None
    while True:
        next_s = trio.current_time() + check.delay_s
        reason = await failure(namespace, check, member)
        health = after(health, check, passed=not reason)
        report("" if health.is_up else reason or "recovering")
        await trio.sleep_until(next_s)

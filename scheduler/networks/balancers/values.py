"""A load balancer's parts as values of the network plan. Pure."""

from __future__ import annotations

from collections.abc import Collection
from ipaddress import ip_address, ip_network
from typing import Any, Final

from scheduler.drivers import network_plan as plan
from scheduler.networks.balancers.configuration import Configuration
from scheduler.records.network.balancers import ListenerRecord, MemberPoolRecord, MemberRecord, MonitorRecord
from scheduler.records.network.networks import SubnetRecord

_ANY_HOST: Final = "localhost"
"""HTTP/1.1 needs a Host header, also in a check that names no domain."""


def _choice(words: str | tuple[str, ...]) -> Any:
    """Return the words untyped.

    The plan has a Literal where a record has text, which `rules.check` has compared with that Literal.
    """
    return words


def routes_of(subnet: SubnetRecord) -> tuple[plan.Route, ...]:
    """The routes that the subnet's servers have."""
    default = {"::/0" if ":" in subnet.cidr else "0.0.0.0/0": subnet.gateway} if subnet.gateway else {}
    reachable = {
        to: hop for to, hop in subnet.routes if hop == subnet.gateway or ip_address(hop) in ip_network(subnet.cidr)
    }
    return tuple(plan.Route(*each) for each in (default | reachable).items())


def listener_of(listener: ListenerRecord, certificates: tuple[str, ...] = ()) -> plan.Listener:
    """Convert a listener's record to its value in the plan. Raises ValueError."""
    return plan.Listener(
        listener.id,
        _choice(listener.protocol),
        listener.port,
        listener.pool_id,
        listener.allowed_cidrs,
        max(listener.connections_max, 0),
        _choice(listener.headers),
        listener.client_timeout_ms,
        listener.connect_timeout_ms,
        listener.member_timeout_ms,
        certificates,
    )


def pool_of(configuration: Configuration, pool: MemberPoolRecord, reserved: Collection[str] = ()) -> plan.Pool:
    """Convert a pool's records to its value in the plan.

    Members at `reserved` addresses are left out: an address can become reserved after it was named. Raises ValueError.
    """
    members = tuple(
        _member(each)
        for each in configuration.members_of(pool.id)
        if each.address not in reserved and each.monitor_address not in reserved
    )
    monitor = configuration.monitor_of(pool.id)
    check = None if monitor is None else _check(monitor)
    return plan.Pool(
        pool.id, _choice(pool.protocol), _choice(pool.algorithm), members, check, _choice(pool.persistence), pool.cookie
    )


def _member(each: MemberRecord) -> plan.Member:
    return plan.Member(
        each.id, each.address, each.port, each.weight, each.backup, each.monitor_address, each.monitor_port
    )


def _check(each: MonitorRecord) -> plan.HealthCheck:
    host = each.domain.lower().removesuffix(".") or (_ANY_HOST if each.http_version == "1.1" else "")
    codes = each.codes.replace(" ", "")
    return plan.HealthCheck(
        _choice(each.kind),
        each.delay_s,
        each.timeout_s,
        each.rise,
        each.fall,
        _choice(each.method),
        each.path,
        codes,
        host,
    )

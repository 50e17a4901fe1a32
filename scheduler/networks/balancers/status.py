"""Octavia's operating status of a load balancer and its parts, from what its host reports. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from enum import Enum
from typing import Final

from scheduler.networks.balancers.configuration import Configuration
from scheduler.records.network.balancers import MemberRecord

COUNTERS: Final = ("active_connections", "total_connections", "bytes_in", "bytes_out", "request_errors")


class Provisioning(Enum):
    """Whether a host runs the load balancer as it is recorded."""

    ACTIVE = "ACTIVE"
    PENDING_CREATE = "PENDING_CREATE"
    PENDING_UPDATE = "PENDING_UPDATE"
    ERROR = "ERROR"


class Operating(Enum):
    """Whether something carries traffic."""

    ONLINE = "ONLINE"
    OFFLINE = "OFFLINE"
    """It is disabled, no host runs it, it belongs to no listener, or it is a member that was not checked yet."""
    DEGRADED = "DEGRADED"
    """Some members fail their checks."""
    ERROR = "ERROR"
    """The member fails its checks; or all members do."""
    DRAINING = "DRAINING"
    """A member with weight 0."""
    NO_MONITOR = "NO_MONITOR"


def operating_states(configuration: Configuration, checked: Mapping[str, bool] | None) -> dict[str, Operating]:
    """Return the operating status of the load balancer and of each part, by id.

    `checked` says which members are up; None if no host runs it.
    """
    record = configuration.record
    states = dict.fromkeys((record.id, *(part.id for part in configuration.parts)), Operating.OFFLINE)
    if checked is None or not record.enabled:
        return states
    live = configuration.in_service()
    for pool in live.pools:
        members, monitor = live.members_of(pool.id), live.monitor_of(pool.id)
        states |= {each.id: _of_member(each, checked, is_monitored=monitor is not None) for each in members}
        states[pool.id] = _combined(states[each.id] for each in members)
    states |= {each.id: Operating.ONLINE for each in configuration.monitors if each.enabled}
    states |= {each.id: states.get(each.pool_id, Operating.ONLINE) for each in live.listeners}
    states[record.id] = _combined(states[each.id] for each in live.pools)
    return states


def _of_member(member: MemberRecord, checked: Mapping[str, bool], *, is_monitored: bool) -> Operating:
    if is_monitored and not checked.get(member.id):
        return Operating.ERROR if member.id in checked else Operating.OFFLINE
    if not member.weight:
        return Operating.DRAINING
    return Operating.ONLINE if is_monitored else Operating.NO_MONITOR


def _combined(states: Iterable[Operating]) -> Operating:
    seen = set(states)
    if seen == {Operating.ERROR}:
        return Operating.ERROR
    return Operating.DEGRADED if seen & {Operating.ERROR, Operating.DEGRADED} else Operating.ONLINE

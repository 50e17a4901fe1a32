"""Which servers leave a host for maintenance, and which return to a host. Pure.

Both are drains (`actions/drain.py`) with a narrower choice of servers, so caps, affinity groups and retries work alike.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Final, TypeAlias

from scheduler.drivers.hypervisor import HostFacts, PoolInventory
from scheduler.lifecycle.servers.recovery import has_local_disk
from scheduler.placement.request import Policy, ServerRequest
from scheduler.records.types import ServerRecord, ServerState

Requests: TypeAlias = dict[str, ServerRequest]
RUNNING: Final = (ServerState.ACTIVE, ServerState.PAUSED, ServerState.BUILDING)


def leaving(
    requests: Requests, servers: Collection[ServerRecord], host: HostFacts, pools: Collection[PoolInventory]
) -> tuple[Requests, Requests]:
    """Return those of a host's servers that must move, and those that move if they can.

    A stopped server loses nothing by staying. It moves if that copies no disk, so that its owner can start it meanwhile.
    """
    pool = next(pool for pool in pools if any(each.uuid == host.uuid for each in pool.hosts))
    can_move = pool.traits.on(host.hypervisor).migrates_live
    alike = {each.uuid for each in pool.hosts if can_move and each.hypervisor == host.hypervisor}
    others = {each.uuid for pool in pools for each in pool.hosts} - alike
    idle = {server.id for server in servers if server.state not in RUNNING or server.options.importing}
    needed = _with_groups(requests, requests.keys() - idle)
    light = {s.id for s in servers if s.state is ServerState.STOPPED and not has_local_disk(pool, s.id)}
    excluded = _with_groups(requests, requests.keys() - light)
    limited = {key: replace(each, excluded_host_ids=each.excluded_host_ids | others) for key, each in requests.items()}
    return {key: limited[key] for key in needed}, {key: limited[key] for key in requests if key not in excluded}


def returning(requests: Requests, away: Collection[ServerRecord], host_id: str) -> Requests:
    ready = {each.id for each in away if each.state in (ServerState.ACTIVE, ServerState.PAUSED, ServerState.STOPPED)}
    return {
        key: replace(each, host_ids=frozenset([host_id]), leaves_zone=key in ready)
        for key, each in _with_groups(requests, ready).items()
    }


def _with_groups(requests: Mapping[str, ServerRequest], chosen: Collection[str]) -> Requests:
    """The chosen ones, and those that must share a host with them."""

    def unit(request: ServerRequest) -> str:
        member = request.membership
        return member.group_id if member and member.policy is Policy.AFFINITY else request.server_id

    units = {unit(each) for key, each in requests.items() if key in chosen}
    return {key: each for key, each in requests.items() if unit(each) in units}

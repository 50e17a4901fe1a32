"""Would the running servers of any one host or zone find room on the other hosts?

Problem: `status` and the metrics ask every few seconds, and the failover's plan for every host and zone would place each
server twice.

Idea: always pack memory and vCPUs, as the reserve does. A small cloud also gets the real plans, which know groups, zones and
networks, while all its hosts are up. Those are kept until a server or host changes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

import trio

from scheduler.drivers.hypervisor import HypervisorError
from scheduler.errors import SchedulerError
from scheduler.lifecycle.failover.forecast import forecast
from scheduler.lifecycle.health.facts import CloudFacts
from scheduler.lifecycle.health.report import CloudHealth, Concern
from scheduler.placement.claim import HostShare
from scheduler.placement.reserve import Domains, domains_of, overheads_of, without_room
from scheduler.placement.resources import Host
from scheduler.pools.placement_requests import memory_claim_mib
from scheduler.records.types import Restart, ServerRecord, ServerState
from scheduler.tasks.tools import Tools

PLANNED_SERVERS_MAX: Final = 100
PLAN_S_MAX: Final = 3.0
PLAN_KEPT_S: Final = 300.0
"""Plans also depend on networks and aggregates, whose changes are not watched."""


class RoomCheck:
    def __init__(self, tools: Tools) -> None:
        self._tools = tools
        self._turn = trio.Lock()
        self._basis: object = None
        self._planned: dict[frozenset[str], frozenset[str]] = {}
        """The servers without room, by the lost hosts."""

    async def shortfalls(self, facts: CloudFacts, hosts: Sequence[Host]) -> dict[str, int]:
        """How many servers would find no host, for each failure domain in the pools that run any."""
        usage, _ = await self._tools.database.block_cached(self._tools.claims.usage)
        live = {host.host_id for host in hosts if host.live}
        servers = [server for server in facts.awake if server.host_id in live and _needs_room(facts, server)]
        sizes, shares = Counter((s.host_id, s.memory_mib, s.vcpus) for s in servers), Counter[HostShare]()
        for (host_id, memory_mib, vcpus), count in sizes.items():
            shares[HostShare(host_id, memory_claim_mib(memory_mib, vcpus), vcpus)] += count
        found: dict[str, int] = {}
        async with self._turn:
            if (basis := (facts.records, usage, facts.now_s // PLAN_KEPT_S)) != self._basis:
                self._basis = basis
                self._planned = {}
            for pool_id, kind in {(server.pool_id, kind) for server in servers for kind in ("host", "zone")}:
                domains = domains_of((host for host in hosts if host.pool_id == pool_id), kind)
                short = Counter(without_room(domains, usage, shares, overheads_of(hosts)))
                if len(facts.records.servers) <= PLANNED_SERVERS_MAX and domains.keys() <= live:
                    # A plan may ask hosts about networks. One that has just died must not hide the other findings.
                    with suppress(HypervisorError, SchedulerError), trio.move_on_after(PLAN_S_MAX):
                        short |= await self._plan(domains, servers)
                found |= {name: max(short[name], found.get(name, 0)) for name in domains.values()}
        return found

    async def _plan(self, domains: Domains, servers: Sequence[ServerRecord]) -> Counter[str]:
        short = Counter[str]()
        for name in {domains[server.host_id] for server in servers if server.host_id in domains}:
            lost = frozenset(key for key in domains if domains[key] == name)
            if lost not in self._planned:
                self._planned[lost] = (await forecast(self._tools, lost)).without_room
            short[name] = sum(server.id in self._planned[lost] for server in servers)
        return short


def with_room(health: CloudHealth, shortfalls: Mapping[str, int]) -> CloudHealth:
    """A host that can't be lost is named before a zone. Nothing is promised while a part of the cloud is unknown."""
    worst: dict[str, tuple[int, str]] = {}
    for name, count in sorted(shortfalls.items()):
        kind = name.partition(" ")[0]
        worst[kind] = max(worst.get(kind, (0, "")), (count, name))
    health = replace(health, without_room={kind: count for kind, (count, _) in worst.items()})
    for kind, (count, name) in worst.items():
        if count:
            text = f"without {name}, {'1 server' if count == 1 else f'{count:,} servers'} would find no other host"
            concern = Concern("no-room", "", text, "`ringstead zone lose` says which, and why", is_advice=True)
            return replace(
                health, room=f"some would find no other host if a {kind} fails", concerns=(*health.concerns, concern)
            )
    return (
        replace(health, room=f"the other hosts have room if a {max(worst)} fails")
        if worst and not health.unknown
        else health
    )


def _needs_room(facts: CloudFacts, server: ServerRecord) -> bool:
    can_restart = server.restart is not Restart.NEVER and server.id not in facts.single_copy
    return can_restart and server.state is ServerState.ACTIVE

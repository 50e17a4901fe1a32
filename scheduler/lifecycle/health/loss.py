"""What would become of servers, routers and load balancers if some hosts lost power. Pure.

Where servers would restart is the plan of the failover itself, so that prediction and action agree. Each part's worst line
comes first.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence, Set

from scheduler.lifecycle.health.cloud import backup_words
from scheduler.lifecycle.health.facts import CloudFacts
from scheduler.lifecycle.servers.cpu_limits import cpu_obstacles
from scheduler.pools.safety.ring import Loss
from scheduler.pools.safety.words import NAMES_MAX, listed, named
from scheduler.records.types import ServerRecord
from scheduler.transactions.display_names import displayed


def servers_without(
    facts: CloudFacts, host_ids: Set[str], targets: Mapping[str, str], stranded: Mapping[str, str], arriving: Set[str]
) -> Loss:
    """Describe what would become of servers without these hosts.

    `targets` and `stranded` are the plan's. A stopped server is named only if its disk would be lost.
    """
    running = [server for server in facts.awake if server.host_id in host_ids or server.id in arriving]
    lines = []
    if local := [s for s in facts.records.servers if s.host_id in host_ids and s.id in facts.single_copy]:
        who = named("server", facts.names(local))
        whose = "it has" if len(local) == 1 else "each has"
        lines.append(f"{who} could not start elsewhere: {whose} a disk on local storage, {backup_words(facts, local)}")
    by_reason: dict[str, list[ServerRecord]] = defaultdict(list)
    for server in running:
        if server.id not in targets and (server.id not in facts.single_copy or server.host_id not in host_ids):
            by_reason[stranded.get(server.id, "it is being changed")].append(server)
    reasons = list(by_reason.items())
    lines += [f"{named('server', facts.names(alike))} would not restart: {why}" for why, alike in reasons[:NAMES_MAX]]
    if rest := [server for _, alike in reasons[NAMES_MAX:] for server in alike]:
        lines.append(f"{named('server', facts.names(rest))} would not restart either")
    if moved := [server for server in running if server.id in targets]:
        hosts = sorted({facts.host_name(targets[server.id]) for server in moved})
        lines.append(f"{named('server', facts.names(moved))} would restart on {listed(hosts)}")
    lines += _bound_by_cpu(facts, host_ids, running)
    return Loss(len(moved) == len(running), tuple(lines))


def _bound_by_cpu(facts: CloudFacts, host_ids: Set[str], running: Sequence[ServerRecord]) -> list[str]:
    """Name the servers that could not be moved away beforehand, because no other host has their CPU."""
    by_cpu = cpu_obstacles(facts.links, {server.id for server in running if server.host_id in host_ids})
    others = [host for key, host in facts.hosts.items() if key not in host_ids and host.live and host.enabled]
    bound, reasons = [], set()
    for server in (server for server in running if server.id in by_cpu):
        hypervisor = facts.hosts[server.host_id].hypervisor
        alike = {host.uuid for host in others if host.hypervisor == hypervisor}
        if alike and alike <= by_cpu[server.id].keys():
            bound.append(server)
            reasons.add(min(by_cpu[server.id][key] for key in alike))
    if not bound:
        return []
    return [f"{named('server', facts.names(bound))} could not move away beforehand while running: {min(reasons)}"]


def routers_without(facts: CloudFacts, host_ids: Set[str], voters: Set[str]) -> Loss:
    """Describe what would become of routers and load balancers without these hosts.

    A host needs a majority of `voters` to take a lease, and half of them to keep one. A router's VM is a server.
    """
    left = sum(host.live for key, host in facts.hosts.items() if key in voters and key not in host_ids)
    can_move, can_stay = 2 * left > len(voters), 2 * left >= len(voters)
    fate = "would move to another host" if can_move else f"would stop: only {left} of {len(voters)} hosts would be left"
    hit = {key for key, host in facts.fabric.active.items() if host in host_ids or (voters & host_ids and not can_stay)}
    lines = [
        f"{named(noun, names)} {fate}"
        for noun, records in (("router", facts.other.routers), ("load balancer", facts.other.balancers))
        if (names := [displayed(each) for each in records if each.id in hit])
    ]
    return Loss(can_move or not lines, tuple(lines))

"""Room that is kept free, so that the servers of a lost host or zone fit on the other hosts of their pool. Pure.

Idea: pack each failure domain's servers into what the other hosts have free, the largest first. Equal servers are packed
together, so the cost grows with hosts and flavors, and not with servers.

Rejected: comparing sums. Three hosts of 10 GiB with a server of 6 GiB each pass that, and no server could restart.
Rejected: running placement for each server. It is too slow for a claim's transaction. So only memory and vCPUs count here.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from typing import TypeAlias

from scheduler.placement.claim import HostShare, HostUsage
from scheduler.placement.resources import Host, zone_name

Domains: TypeAlias = Mapping[str, str]
"""The name of each host's failure domain, such as `zone r1z2`, by the host's id."""


def domains_of(hosts: Iterable[Host], kind: str) -> Domains:
    """One pool's domains. `kind` is `host` or `zone`. Within one zone only hosts can be replaced; a single host can't."""
    hosts = list(hosts)
    if kind == "zone" and len({host.zone for host in hosts}) > 1:
        return {host.host_id: f"zone {zone_name(host.zone)}" for host in hosts}
    return {host.host_id: f"host {host.name or host.host_id}" for host in hosts} if hosts[1:] else {}


def domains_around(hosts: Iterable[Host], host_id: str, kind: str) -> Domains:
    """The domains of this host's pool. Empty for the kind `none`."""
    hosts = [] if kind == "none" else list(hosts)
    pools = {host.pool_id for host in hosts if host.host_id == host_id}
    return domains_of((host for host in hosts if host.pool_id in pools), kind)


def without_room(domains: Domains, usage: Iterable[HostUsage], servers: Mapping[HostShare, int]) -> dict[str, int]:
    """How many servers would not fit elsewhere, for each domain that has such. `servers` counts them by host and size."""
    free = [
        (each.limit.memory_mib - each.memory_mib, each.limit.vcpus - each.vcpus, domains[each.limit.host_id])
        for each in usage
        if each.limit.is_open and each.limit.host_id in domains
    ]
    free.sort(reverse=True)
    sizes: dict[str, Counter[tuple[int, int]]] = defaultdict(Counter)
    for share, count in servers.items():
        if share.host_id in domains and share.memory_mib and share.vcpus and count:
            sizes[domains[share.host_id]][share.memory_mib, share.vcpus] += count
    left = {lost: _left_over(own, ((m, v) for m, v, domain in free if domain != lost)) for lost, own in sizes.items()}
    return {lost: count for lost, count in left.items() if count}


def _left_over(sizes: Mapping[tuple[int, int], int], free: Iterable[tuple[int, int]]) -> int:
    """Pack the sizes by first fit, decreasing."""
    waiting = dict(sorted(sizes.items(), reverse=True))
    for room in free:
        free_mib, free_vcpus = room
        for (memory_mib, vcpus), count in waiting.items():
            fitting = max(0, min(count, free_mib // memory_mib, free_vcpus // vcpus))
            waiting[memory_mib, vcpus] -= fitting
            free_mib, free_vcpus = free_mib - fitting * memory_mib, free_vcpus - fitting * vcpus
        if not any(waiting.values()):
            break
    return sum(waiting.values())

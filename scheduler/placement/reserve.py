"""Room that is kept free, so that the servers of a lost host or zone fit on the other hosts of their pool. Pure.

Idea: pack each failure domain's servers into what the other hosts have free, the largest first. Equal servers are packed
together, so the cost grows with hosts and flavors, and not with servers.

Rejected: comparing sums. Three hosts of 10 GiB with a server of 6 GiB each pass that, and no server could restart.
Rejected: running placement for each server. It is too slow for a claim's transaction. So only memory and vCPUs count here.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from types import MappingProxyType
from typing import Final, TypeAlias

from scheduler.drivers.overhead import qemu_growth_mib
from scheduler.placement.claim import HostShare, HostUsage, Overhead
from scheduler.placement.resources import Host, zone_name

Domains: TypeAlias = Mapping[str, str]
"""The name of each host's failure domain, such as `zone r1z2`, by the host's id."""
Overheads: TypeAlias = Mapping[str, Overhead]
"""By host id."""
NO_OVERHEADS: Final[Overheads] = MappingProxyType({})
_NONE: Final = Overhead()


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


def overheads_of(hosts: Iterable[Host]) -> Overheads:
    """Collect the overheads of the hosts that have any."""
    return {
        host.host_id: Overhead(host.extra_overhead_mib, host.reserved_servers, host.runs_qemu)
        for host in hosts
        if host.extra_overhead_mib
    }


def without_room(
    domains: Domains, usage: Iterable[HostUsage], servers: Mapping[HostShare, int], overheads: Overheads = NO_OVERHEADS
) -> dict[str, int]:
    """How many servers would not fit elsewhere, for each domain that has such. `servers` counts them by host and size."""
    counts = Counter[str]()
    for share, count in servers.items():
        if share.memory_mib:
            counts[share.host_id] += count
    free = []
    for each in usage:
        host_id = each.limit.host_id
        if each.limit.is_open and host_id in domains:
            unreserved_mib = _unreserved_mib(overheads.get(host_id, _NONE), counts[host_id])
            free_mib = each.limit.memory_mib - each.memory_mib - unreserved_mib
            free.append((free_mib, each.limit.vcpus - each.vcpus, domains[host_id]))
    free.sort(reverse=True)
    sizes: dict[str, Counter[tuple[int, int]]] = defaultdict(Counter)
    for share, count in servers.items():
        if share.host_id in domains and share.memory_mib and share.vcpus and count:
            needed_mib = _needed_mib(share, overheads.get(share.host_id, _NONE))
            sizes[domains[share.host_id]][needed_mib, share.vcpus] += count
    left = {lost: _left_over(own, ((m, v) for m, v, domain in free if domain != lost)) for lost, own in sizes.items()}
    return {lost: count for lost, count in left.items() if count}


def _unreserved_mib(overhead: Overhead, server_count: int) -> int:
    """Compute the overhead of the servers that came after the host's limit was set, such as those being built."""
    return max(0, server_count - overhead.reserved_servers) * overhead.extra_overhead_mib


def _needed_mib(share: HostShare, overhead: Overhead) -> int:
    """Compute the memory that a server needs on another host like its own. A claim does not tell of a TPM."""
    needed_mib = share.memory_mib + overhead.extra_overhead_mib
    if not overhead.runs_qemu:
        return needed_mib
    claimed_growth_mib = share.vcpus + share.memory_mib // 101  # see `memory_claim_mib`
    return needed_mib + max(0, qemu_growth_mib(share.memory_mib, share.vcpus) - claimed_growth_mib)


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

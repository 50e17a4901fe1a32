"""What is down now, and what has a single copy: hosts, servers, routers, load balancers, VM storage and backups. Pure.

A server is down if it should run and does not. One that its user stopped, paused or never got built is not. Servers with one
cause share a concern, so a dead host makes two lines however many servers it had.

Invariant: the servers of a pool that does not answer are unknown. They count neither as running nor as down.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import Final, NamedTuple

from scheduler.drivers.fabric import fabric_of
from scheduler.drivers.hypervisor import SYSTEM_SR_TYPES
from scheduler.drivers.replication import RING
from scheduler.drivers.stalls import Ending
from scheduler.lifecycle.health.facts import SUBJECTS_MAX, CloudFacts
from scheduler.lifecycle.health.report import CloudHealth, Concern, StorageSpace
from scheduler.lifecycle.observed.reconcile import owner_lost
from scheduler.placement.resources import is_full
from scheduler.pools.safety.words import listed, named
from scheduler.records.network.balancers import BalancerRecord
from scheduler.records.network.networks import RouterRecord
from scheduler.records.types import Restart, ServerRecord, ServerState, VolumeRecord, VolumeState
from scheduler.transactions.display_names import displayed

NEARLY_FULL_SHARE: Final = 0.9
START_S: Final = 30.0
"""How long a new router or load balancer may be without a host."""
_OF_HOSTS: Final = ("servers-paused", "storage-full", "storage-low", "chains-growing")
_OF_POOLS: Final = (
    *_OF_HOSTS, "host-down", "servers-down", "routers-down", "balancers-down", "single-copy", "no-room", "volumes-lost",
)  # fmt: skip
_SHOW: Final = "see `ringstead server show`"


class _Cause(NamedTuple):
    """Why a server does not run. `state` is `down`, `paused` or `unknown`."""

    state: str
    subject: str = ""
    text: str = ""
    remedy: str = _SHOW


def cloud_health(
    facts: CloudFacts,
    backups: Sequence[tuple[ServerRecord | VolumeRecord, str]],
    stranded: Mapping[str, str],
) -> CloudHealth:
    """Judge the health of the cloud.

    `backups` are the `backup_problems`. `stranded` says by id why servers of dead hosts are not restarted.
    """
    troubled = [(server, cause) for server in facts.records.servers if (cause := _cause(facts, server, stranded))]
    not_running = {server.id for server, _ in troubled}
    single = [each for each in facts.records.servers if each.id in facts.single_copy and not each.options.importing]
    single = [each for each in single if not ((part := facts.other.parts.get(each.id)) and part.is_test)]
    counts = {"running": sum(s.state is ServerState.ACTIVE and s.id not in not_running for s in facts.awake)}
    counts |= {state: sum(cause.state == state for _, cause in troubled) for state in ("down", "paused", "unknown")}
    counts |= {"single_copy": len(single), "no_backup": len(facts.without_backup(single))}
    routers = [r for r in facts.other.routers if (_has_no_host(facts, r) if r.on_hosts else r.id in not_running)]
    balancers = [each for each in facts.other.balancers if _has_no_host(facts, each)]
    storages = tuple(_storages(facts))
    concerns, unknown = bounded(
        [
            *_of_servers(facts, troubled),
            *_of_servers_left_off(facts),
            *_of_hosts(facts),
            *_of_network(facts, "routers-down", "router", routers),
            *_of_network(facts, "balancers-down", "load balancer", balancers),
            *_of_node_addresses(facts),
            *_of_failovers(facts),
            *_of_storages(storages),
            *_of_chains(facts),
            *_of_backups(backups),
            *_of_single_copies(facts, single),
            *_of_detached_volumes(facts),
            *_of_imports(facts),
            *_of_lost_volumes(facts),
            *_of_lost_images(facts),
        ]
    )
    problems = {link.record.name: link.problem for link in facts.links.values() if link.problem}
    unknown += _OF_POOLS if problems else _of_silent_hosts(facts)
    closed = (facts.hosts.get(host.id) for host in facts.records.hosts if host.maintenance)
    return CloudHealth(
        tuple(concerns),
        tuple(unknown),
        counts,
        {
            "routers_down": len(routers),
            "balancers_down": len(balancers),
            "backups_failing": len(backups),
            "recent_failovers": len(facts.failovers),
        },
        storages=storages,
        maintenance=tuple(host.address for host in closed if host and not host.fenced),
        held_tasks=facts.other.held_tasks,
        pool_problems=problems,
    )


def _of_silent_hosts(facts: CloudFacts) -> Iterator[str]:
    """The keys that nobody can judge now. One in maintenance has no concern of its own."""
    silent = {key: host.name for key, host in facts.hosts.items() if not host.live}
    yield from (f"{kind}:{name}" for name in silent.values() for kind in ("servers-paused", "host-down"))
    for sr in (sr for link in facts.links.values() if silent and link.inventory for sr in link.inventory.srs):
        if sr.hosts <= silent.keys():
            yield from (f"storage-full:{sr.uuid}", f"storage-low:{sr.uuid}", f"chains-growing:{sr.uuid}")


def backup_words(facts: CloudFacts, servers: Sequence[ServerRecord]) -> str:
    """Return the words on backups that end a sentence in which these servers have a local disk."""
    bare = facts.without_backup(servers)
    if len(bare) in (0, len(servers)):
        return "and no backup" if bare else "but a backup"
    return f"and there is no backup of {listed(facts.names(bare))}"


def _cause(facts: CloudFacts, server: ServerRecord, stranded: Mapping[str, str]) -> _Cause | None:
    link, host = facts.links.get(server.pool_id), facts.hosts.get(server.host_id)
    if server.state is ServerState.STOPPED and server.id in facts.other.restarts:
        error = facts.other.restarts[server.id]
        return _Cause("down", "restart", error or "a restart is under way", "see `ringstead task list`")
    is_marked_lost = server.state is ServerState.ERROR and owner_lost(server)
    if is_marked_lost or (link and server.id in link.missing):
        return _Cause("down", "missing", "no host has the VM")
    if link and server.id in link.missing_disks:
        return _Cause("down", "no-disk", "no host has the disk")
    if server.state is not ServerState.ACTIVE:
        return None
    if link is None or link.problem or host is None or host.unverified:
        return _Cause("unknown")
    if not host.live:
        text = f"host {host.name} does not answer"
        if server.id in facts.single_copy:
            restore = "" if facts.without_backup([server]) else ", or restore a backup"
            return _Cause("down", f"{host.name}/local", f"{text}, and has the only copy", f"start {host.name}{restore}")
        if why := stranded.get(server.id):
            return _Cause("down", host.name, f"{text}; {why}", f"start {host.name}, or {_SHOW}")
        return _Cause("down", host.name, text)
    if stall := link.stalls.get(server.id):
        subject = f"{host.name}/{stall.reason.name.lower()}"
        return _Cause("paused" if stall.is_paused else "down", subject, f"on {host.name}: {stall.text}")
    return None


def _of_servers(facts: CloudFacts, troubled: Iterable[tuple[ServerRecord, _Cause]]) -> Iterator[Concern]:
    groups: dict[tuple[str, str], list[tuple[ServerRecord, _Cause]]] = defaultdict(list)
    for server, cause in troubled:
        if cause.state != "unknown":
            groups[cause.state, cause.subject].append((server, cause))
    for (state, subject), group in sorted(groups.items()):
        names, cause = facts.names(server for server, _ in group), group[0][1]
        why = cause.text if all(other.text == cause.text for _, other in group) else f"{names[0]}: {cause.text}"
        yield Concern(
            f"servers-{state}", subject, f"{named('server', names, 'is', 'are')} {state} ({why})", cause.remedy
        )


def _of_servers_left_off(facts: CloudFacts) -> Iterator[Concern]:
    """Report servers that are off after a failure because of `--restart never`.

    It is only advice, because their users have chosen this.
    """
    off = [
        each for each in facts.records.servers if each.restart is Restart.NEVER and each.state is ServerState.STOPPED
    ]
    vms = (vm for link in facts.links.values() if off and link.inventory for vm in link.inventory.vms)
    failed = {vm.server_id for vm in vms if vm.ending is Ending.FAILURE}
    if names := facts.names(each for each in off if each.id in failed):
        text = f"{named('server', names, 'is', 'are')} off after a failure, because of `--restart never`"
        yield Concern("servers-left-off", "", text, "use `ringstead server start`", is_advice=True)


def _of_hosts(facts: CloudFacts) -> Iterator[Concern]:
    for record in facts.records.hosts:
        host, link, name = facts.hosts.get(record.id), facts.links.get(record.pool_id), record.name
        if host is None or link is None:
            continue
        if record.in_node_maintenance:
            continue  # its node has a finding, which needs no controller
        enable = f"`ringstead host enable {name}` ends that"
        if not host.live and not link.problem:
            what = "has a certificate that is refused" if host.unverified else "is down"
            yield Concern("host-down", name, f"host {name} {what}", "check it, and see `ringstead host list`")
        elif record.id in facts.other.kept_out and not record.enabled:
            yield Concern("host-down", name, f"host {name} is disabled, because it failed repeatedly", enable)
        elif record.maintenance:
            yield Concern("host-maintenance", name, f"host {name} is in maintenance", enable)


def _of_failovers(facts: CloudFacts) -> Iterator[Concern]:
    for host in sorted({each.from_host for each in facts.failovers}):
        moved = {each.server_id: each for each in facts.failovers if each.from_host == host}.values()
        who, targets = named("server", [each.server for each in moved]), sorted({each.to_host for each in moved})
        when = datetime.fromtimestamp(max(each.began_s for each in moved), UTC)
        text = f"{who} failed over from {host} to {listed(targets)} at {when:%H:%M} UTC"
        yield Concern("failover", host, text, f"find out why {host} failed (this is shown for an hour)")


def _has_no_host(facts: CloudFacts, record: RouterRecord | BalancerRecord) -> bool:
    if any(link.problem and fabric_of(link.hypervisor) for link in facts.links.values()):
        return False
    return record.id not in facts.fabric.active and abs(facts.now_s - record.created_s) > START_S


def _of_network(
    facts: CloudFacts, kind: str, noun: str, down: Sequence[RouterRecord | BalancerRecord]
) -> Iterator[Concern]:
    if down:
        why = next((f" ({problem})" for each in down for problem in facts.fabric.problems.get(each.id, ())), "")
        text = f"{named(noun, [displayed(each) for each in down], 'is', 'are')} down{why}"
        yield Concern(kind, "", text, "see `ringstead host list`")


def _of_node_addresses(facts: CloudFacts) -> Iterator[Concern]:
    for each in facts.other.address_conflicts:
        yield Concern("address-conflict", each.address, each.text, each.remedy)
    if facts.other.restricts_node_ports and (hosts := facts.fabric.without_node_filter):
        text = f"routers on {named('host', hosts)} let guests reach all ports of the nodes"
        yield Concern("node-ports", "", text, "upgrade Ringstead there, and restart its network agent")


def _storages(facts: CloudFacts) -> Iterator[StorageSpace]:
    """Yield the size and free space of each thin storage.

    The ring has no space of its own. Thick storage that is used up harms no guest.
    """
    for sr in (sr for link in facts.links.values() if link.inventory for sr in link.inventory.srs):
        if sr.size_bytes > 0 and sr.type != RING and sr.type not in SYSTEM_SR_TYPES and sr.thin is not False:
            name = sr.name if sr.shared or not sr.hosts else f"{sr.name} on {facts.host_name(min(sr.hosts))}"
            yield StorageSpace(sr.uuid, name, sr.size_bytes, max(0, sr.size_bytes - sr.used_bytes))


def _of_storages(storages: Iterable[StorageSpace]) -> Iterator[Concern]:
    remedy = "free space on its file system, or move disks to other storage"
    for each in storages:
        used_bytes, title = each.size_bytes - each.free_bytes, f"VM storage {each.name}"
        if is_full(each.size_bytes, used_bytes):
            yield Concern("storage-full", each.id, f"{title} is full, so guests can't write to it", remedy)
        elif used_bytes > NEARLY_FULL_SHARE * each.size_bytes:
            text = f"{title} is {100 * used_bytes // each.size_bytes}% full ({each.free_bytes / 2**30:,.1f} GiB left)"
            yield Concern("storage-low", each.id, text, remedy)


def _of_chains(facts: CloudFacts) -> Iterator[Concern]:
    for sr in (sr for link in facts.links.values() if link.inventory for sr in link.inventory.srs if sr.merge_faults):
        more = f"; and {len(sr.merge_faults) - 1:,} more" if sr.merge_faults[1:] else ""
        text = f"disks' chains grow on VM storage {sr.name}, until backups fail ({sr.merge_faults[0]}{more})"
        yield Concern("chains-growing", sr.uuid, text, "see `ringstead pool check`")


def _of_backups(problems: Iterable[tuple[ServerRecord | VolumeRecord, str]]) -> Iterator[Concern]:
    for source, problem in problems:
        title = f"{'server' if isinstance(source, ServerRecord) else 'volume'} {displayed(source)}"
        remedy = f"see `ringstead backup status --project {source.project}`"
        yield Concern("backup-failed", source.id, f"the backups of {title} are failing ({problem})", remedy)


def _of_single_copies(facts: CloudFacts, servers: Sequence[ServerRecord]) -> Iterator[Concern]:
    if servers:
        text = f"{named('server', facts.names(servers), 'has', 'have')} a disk with a single copy"
        remedy = "use the ring or shared storage"
        if any(each.id not in facts.other.parts for each in facts.without_backup(servers)):
            remedy += ", or `ringstead backup create`"
        yield Concern("single-copy", "", f"{text}, {backup_words(facts, servers)}", remedy, is_advice=True)


def _of_detached_volumes(facts: CloudFacts) -> Iterator[Concern]:
    """Advise on detached volumes that have a single copy. An attached one counts for its server."""
    local = {sr.uuid for link in facts.links.values() if link.inventory for sr in link.inventory.srs if not sr.shared}
    found = [each for each in facts.records.volumes if each.sr_id in local and each.state is VolumeState.AVAILABLE]
    if found:
        text = f"{named('volume', list(map(displayed, found)), 'has', 'have')} a single copy"
        yield Concern(
            "single-copy-volumes", "", text, "keep backups, or use the ring or shared storage", is_advice=True
        )


def _of_lost_volumes(facts: CloudFacts) -> Iterator[Concern]:
    missing = {key for link in facts.links.values() for key in link.missing_disks}
    if lost := [each for each in facts.records.volumes if each.id in missing or owner_lost(each)]:
        names = [displayed(each) + facts.of_database(each.id) for each in lost]
        text = f"{named('volume', names, 'has', 'have')} no disk in any pool"
        yield Concern("volumes-lost", "", text, "bring the storage back, or restore a backup, or delete what is lost")


def _of_lost_images(facts: CloudFacts) -> Iterator[Concern]:
    if lost := facts.other.lost_images:
        text = f"{named('image', lost, 'has', 'have')} no data in the object store"
        yield Concern("images-lost", "", text, "delete what is lost, and upload it again")


def _of_imports(facts: CloudFacts) -> Iterator[Concern]:
    if found := [each for each in facts.records.servers if each.options.importing]:
        text = f"{named('server', facts.names(found), 'is', 'are')} not fully imported"
        remedy = "if an import was interrupted, repeat it or delete its server"
        yield Concern("servers-importing", "", text, remedy, is_advice=True)


def bounded(concerns: Iterable[Concern]) -> tuple[list[Concern], list[str]]:
    """The first of each kind, and the kinds that have more."""
    by_kind: dict[str, list[Concern]] = defaultdict(list)
    for concern in concerns:
        by_kind[concern.kind].append(concern)
    kept, cut = [], []
    for kind, alike in by_kind.items():
        kept += alike[:SUBJECTS_MAX]
        if more := alike[SUBJECTS_MAX:]:
            kept.append(Concern(kind, "more", f"{len(more):,} more of the kind {kind}", "solve the others to see them"))
            cut.append(kind)
    return kept, cut

"""The cluster's health now: objects, disks, servers, routers and controllers together.

Problem: each part is judged by another process, and any of them may be down. A view that asks only some of them shows green
beside a dead server, and an alert ends when its source stops answering.

Idea: every view calls `survey_cluster`. It turns all answers into findings, and notes which sources gave none.

Rejected: a judgement that the controller stores. It would be old, or unreadable, exactly when it matters.

Invariants: a finding has the same key on every node. A finding that is missing is over only if `Health.knows` its key.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from proxy.monitoring.health.asking import ask_statistics, states_of, up_in
from proxy.monitoring.health.bodies import BodyCounts, Census
from proxy.monitoring.health.census import CensusTaker
from proxy.monitoring.health.clocks import with_clocks
from proxy.monitoring.health.forecast import Forecast
from proxy.monitoring.health.room_history import RoomHistory
from proxy.monitoring.health.verdict import HealthVerdict, Level, judge
from proxy.sites.registry import SEALING_PURPOSE
from proxy.sites.watch import LinkReport, poll_once
from proxy.store.encryption.sealing import Sealer
from proxy.store.replicas.cluster import Cluster
from proxy.store.storage_classes.policy_table import PolicyTable
from proxy.store.store import ObjectStore
from ring.ring import Ring
from ringstead.control_data.scheduled.records import BackupRecords
from ringstead.control_data.scheduled.report import CONTROL_BACKUP, BackupReport, read_report
from ringstead.health import drives
from ringstead.health import findings as found
from ringstead.health.controllers import Controller, controller_findings
from ringstead.health.keys import CLUSTER_KEY, UNLISTED, key_findings, while_shut_out
from ringstead.health.machines import ASK_S_MAX, Machines, ask_machines
from ringstead.node.controllers.choice import MANUAL, survives_a_node
from ringstead.node.pending import Pending, pending_changes
from ringstead.node.state import AGENT
from ringstead.processes.findings import Finding, of_all_silent, with_findings, worst_first
from ringstead.processes.liveness import SilentService, crashed_services
from ringstead.processes.ring_disks import health_of, of_objects_only, ring_findings
from ringstead.rings.move_rules import Conditions, Wait, layouts_in_use, waits
from ringstead.rings.policy_advice import known_policies
from ringstead.rings.spread import sources_of
from ringstead.settings.cluster_key import cluster_keys
from ringstead.settings.config import ProxyConfig, ServiceConfig
from storage_node.wire.operations import GetRings, Statistics

if TYPE_CHECKING:  # clusters without pools never load the scheduler
    from scheduler.lifecycle.health.report import CloudHealth
    from scheduler.pools.safety.ring import RingHealth

_OF_CONTROLLER: Final = (
    "host-down", "host-maintenance", "pool-down", "servers-down", "servers-paused", "single-copy", "routers-down",
    "balancers-down", "storage-full", "storage-low", "backup-failed", "failover", "no-room", "tasks-held", "ring-disks",
    "chains-growing", "servers-importing", "volumes-lost", "images-lost",
    "single-copy-volumes", "servers-left-off", "address-conflict", "node-ports", "machine-failed", "work-held",
    "database-down", "database-stuck", "database-archive", "database-backup", "database-disk", "database-test",
    "records-large", "project-records",
)  # fmt: skip
_OF_NODES: Final = (
    "node-down",
    "node-maintenance",
    "service",
    "pending",
    "address-down",
    "address-spare",
    "netboot",
    UNLISTED,
    "controller-down",
    "no-controller",
    *drives.FINDING_KINDS,
)


@dataclass(frozen=True)
class StoreFacts:
    """What the object store says of itself. `verdict` is on its devices alone."""

    verdict: HealthVerdict
    statistics: Mapping[int, Statistics | None]
    census: Census
    ring_problem: str
    forecast: Forecast | None
    waits: Sequence[Wait]
    links: LinkReport | None
    backups: BackupReport | None = None
    """Of the control data; None in a copy, and while that can't be read."""


@dataclass(frozen=True)
class Health:
    """The result of one survey."""

    verdict: HealthVerdict
    """The worst of all, as the first line of `status`."""
    others: list[Finding]
    """What the verdict does not speak of."""
    findings: list[Finding]
    """All, the worst first."""
    unknown: frozenset[str]
    """Kinds, keys, and `KIND:ADDRESS` for the keys of one node, whose source did not answer."""
    objects: HealthVerdict
    ring: RingHealth | None
    cloud: CloudHealth | None
    controllers: list[Controller]
    silent: list[SilentService]
    pending: Pending | None
    store: StoreFacts
    machines: Machines

    def knows(self, key: str) -> bool:
        """Whether a finding with this key would have been found."""
        return self.unknown.isdisjoint((key, key.partition(":")[0], key.partition("/")[0]))


async def survey_cluster(settings: ServiceConfig, store: ObjectStore) -> Health:
    """`settings` are those of any service of this machine. What is down becomes a finding, not an exception."""
    cluster = store.cluster
    statistics: dict[int, Statistics | None] = {}

    async def ask_devices() -> None:
        statistics.update(await ask_statistics(cluster, ASK_S_MAX))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask_devices)
        machines = await ask_machines(settings, store)
    return _judged(cluster, await _ask_store(store, statistics, machines), machines)


async def _ask_store(store: ObjectStore, answers: Mapping[int, Statistics | None], machines: Machines) -> StoreFacts:
    cluster = store.cluster
    answers = {number: answers.get(number) for number in cluster.replicas}  # the ring may have changed meanwhile
    rings, states = cluster.rings, states_of(cluster, answers)
    counted = [BodyCounts.of_daemons(machines.daemons)._asdict(), *(one.bodies for one in machines.reports.values())]
    census = replace(await CensusTaker(store).take(up_in(states), sizes=True), counts=BodyCounts.total(counted))
    problem = await trio.to_thread.run_sync(_ring_problem, machines) or await _who_is_behind(cluster, answers)
    backlog = machines.daemons.get("replicator", {}).get("statistics", {}).get("backlog", 0)
    verdict = await trio.to_thread.run_sync(
        partial(judge, rings, states, unsettled=backlog, problem=problem, census=census)
    )
    forecast = await RoomHistory(store).soonest(verdict.room, verdict.layouts)
    can_read = verdict.level != Level.FAILING or judge(rings, states).level != Level.FAILING
    held_up, links = [], None
    if len(rings) > 1 and up_in(states):
        table = await known_policies(store) if can_read else PolicyTable()
        held_up = waits(rings, Conditions(states, layouts_in_use(table, census)))
    if can_read:
        sealer = Sealer(cluster_keys(machines.settings.cluster_key_file), SEALING_PURPOSE)
        links = await poll_once(store, sealer, ASK_S_MAX)
    backups = None
    if can_read and not cluster.is_copy:
        backups = await read_report(BackupRecords(store), ASK_S_MAX, machines.settings.cluster_key_file)
    return StoreFacts(verdict, answers, census, problem, forecast, held_up, links, backups)


def _judged(cluster: Cluster, store: StoreFacts, machines: Machines) -> Health:
    clocks, ring, cloud = cluster.time.report(), health_of(machines.ring_news), _cloud_of(machines)
    devices = [(one.device, store.statistics.get(number)) for number, one in cluster.replicas.items()]
    up, holders = {one.node for one, figures in devices if figures}, {one.node for one, _ in devices}
    down = {one.place.address: one for one, said in machines.others if not said and one.place.address not in up}
    silent = [(address, service) for address, service in _silent(machines) if address not in down]
    pending = pending_changes(machines.record, cluster.rings[0]) if machines.record else None

    shown = [found.of_copy()] if cluster.is_copy else found.link_findings(store.links) if store.links else []
    shown += store.backups.findings if store.backups else []
    shown += _service_findings(machines, silent)
    if machines.keys is not None:
        shown += key_findings(machines.keys, machines.record, set(machines.reports), is_refused=machines.is_refused)
    shown += _address_findings(machines)
    shown += _netboot_findings(machines)
    shown += [found.of_node_down(member) for address, member in down.items() if address not in holders]
    shown += [
        *ring_findings(ring),
        *map(found.of_wait, store.waits),
        *_cloud_findings(cluster.rings[-1], machines, cloud),
    ]
    shown += drives.drive_findings(machines.drives)
    shown += [found.of_pending(pending, store.verdict)] if pending else []
    closed = [one for one in machines.members if one.number in machines.hosts.maintenance]
    shown += map(found.of_maintenance, closed)
    store = replace(store, verdict=found.during_maintenance(store.verdict, devices, closed))
    if machines.keys is not None:
        store = replace(store, verdict=while_shut_out(store.verdict, devices, machines.keys))
    objects = of_objects_only(with_clocks(store.verdict, clocks), shown)
    verdict, others = with_findings(objects, shown)
    if machines.is_refused and (refusal := next((one for one in shown if one.kind == UNLISTED), None)):
        # All else would blame the other nodes for being down.
        verdict = replace(verdict, level=refusal.level, text=refusal.text, remedy=refusal.remedy, detail="")
        others = []

    # The verdict speaks of these already.
    implied = [found.of_node_down(member) for address, member in down.items() if address in holders]
    implied += found.store_findings(of_objects_only(store.verdict, shown), clocks, store.forecast)
    implied += found.device_findings((device, figures) for device, figures in devices if device.node not in down)

    unknown = {*_unknown(store, machines, cloud), *(f"device-down:{address}" for address in down)}
    unknown |= {f"device-{k}:{one.node}/{one.name}" for one, said in devices if not said for k in ("fenced", "full")}
    unknown |= {"clocks"} if len(clocks.offsets_s) < clocks.machine_count else set()
    unknown |= {"ring-disks"} if ring and not ring.known else set()
    return Health(
        verdict,
        others,
        worst_first([*implied, *shown]),
        frozenset(unknown),
        objects,
        ring,
        cloud,
        [
            *machines.controllers,
            *(Controller(name, "", answers=False) for name in machines.absent_controllers if machines.assigned.entries),
        ],
        [service for _, service in silent],
        pending,
        store,
        machines,
    )


def _cloud_of(machines: Machines) -> CloudHealth | None:
    if not (answer := machines.judgement.get("answer")):
        return None
    from cattrs import structure

    from scheduler.lifecycle.health.report import CloudHealth

    return structure(answer, CloudHealth)


def _silent(machines: Machines) -> Iterator[tuple[str, SilentService]]:
    """Each with its machine's address."""
    yield from ((machines.settings.node, service) for service in machines.silent)
    for member, report in machines.others:
        for name, pid in (report.silent if report else {AGENT: 0}).items():
            yield member.place.address, SilentService(name, pid, str(member))


def _service_findings(machines: Machines, silent: Sequence[tuple[str, SilentService]]) -> Iterator[Finding]:
    for address, service in silent:
        (finding,) = of_all_silent([service], _proxy_title(machines.settings))
        yield replace(finding, subject=f"{address}/{service.name}")
    yield from found.crash_findings(machines.settings.node, crashed_services(machines.services))
    for member, report in machines.others:
        yield from found.crash_findings(member.place.address, report.crashed if report else ())


def _address_findings(machines: Machines) -> Iterator[Finding]:
    if not (address := machines.hosts.address):
        return
    states = list(filter(None, (machines.address, *(report.address for report in machines.reports.values()))))
    remedy = "`ringstead node cluster-address show` says why"
    if not any(state.get("held") for state in states):
        yield Finding(Level.ATTENTION, f"no node has the cluster's address {address}", remedy, "address-down")
    elif states[1:] and all(state.get("held") or state.get("problem") for state in states):
        yield Finding(Level.ATTENTION, f"no other node could take {address} over", remedy, "address-spare")


def _netboot_findings(machines: Machines) -> Iterator[Finding]:
    states = {machines.settings.node: machines.netboot}
    states |= {member.place.address: report.netboot for member, report in machines.others if report}
    yield from found.netboot_findings(states)


def _cloud_findings(ring: Ring, machines: Machines, cloud: CloudHealth | None) -> Iterator[Finding]:
    # Without a record of nodes, only a standby can tell that a controller is active on another machine.
    if machines.record or not (machines.is_node or machines.cloud.get("holder_alive")):
        assigned, can_fail_over = machines.assigned, survives_a_node(ring)
        yield from controller_findings(
            machines.controllers,
            machines.absent_controllers,
            has_hosts=bool(machines.hosts.ports),
            wants_standby=can_fail_over and assigned.policy != MANUAL and not assigned.obstacle(machines.members),
        )
    news = machines.judgement
    figures = news.get("figures", {})
    if problems := cloud.pool_problems if cloud else figures.get("pool_problems"):
        yield found.of_pools_down(problems)
    if held := cloud.held_tasks if cloud else figures.get("held"):
        yield found.of_held_tasks(held)
    if cloud:
        yield from map(found.of_concern, cloud.concerns)
    elif news.get("active") and "answer" not in news and not figures:
        yield found.of_unknown_servers()
    yield from found.job_findings(machines.jobs or ())


def _unknown(store: StoreFacts, machines: Machines, cloud: CloudHealth | None) -> Iterator[str]:
    yield from cloud.unknown if cloud else () if "answer" in machines.judgement else _OF_CONTROLLER
    if machines.is_node and machines.record is None:
        yield from _OF_NODES
    if machines.is_node and machines.keys is None:
        yield from (CLUSTER_KEY, UNLISTED)
    yield from drives.unknown_of(machines.drives)
    for member, report in machines.others:
        if report is None:
            yield from (f"{kind}:{member.place.address}" for kind in ("service", "controller-down", "netboot"))
    if not any(one.active for one in machines.controllers):
        yield from ("controller-down", "servers-unknown")
    if machines.jobs is None:
        yield "controller-job"
    for job in machines.jobs or ():
        if job["success_age_s"] is None:  # a restart of the controller does not show that the job works again
            yield f"controller-job:{job['name']}"
    if store.links is None or not store.links.complete:
        yield "replication"
    if store.backups is None:
        yield CONTROL_BACKUP
    if store.verdict.level >= Level.FEWER_COPIES:
        yield "disks-filling"


async def _who_is_behind(cluster: Cluster, answers: Mapping[int, Statistics | None]) -> str:
    """Which other nodes do not have the newest ring; empty if all do that answer."""
    newest = cluster.rings[0].epoch
    behind = []
    up = {number: replica for number, replica in cluster.replicas.items() if answers.get(number)}
    for source in {source.node: source for source in sources_of(up) if source.client.connected}.values():
        held = (await source.client.call(GetRings(), timeout_s=ASK_S_MAX)).held
        if held and held[0].epoch < newest:
            behind.append(
                f"{source.node} still has epoch {held[0].epoch}, not {newest} (`ringstead status` there says why)"
            )
    return ", ".join(behind)


def _ring_problem(machines: Machines) -> str:
    """What keeps the services of this node from following the ring, as they say themselves."""
    for name, operation in ((_proxy_title(machines.settings), "statistics"), ("daemons", "rings")):
        if problem := machines.ask_process(name, operation).get("ring_problem"):
            return str(problem)
    return ""


def _proxy_title(settings: ServiceConfig) -> str:
    return settings.title if isinstance(settings, ProxyConfig) else "proxy-1"

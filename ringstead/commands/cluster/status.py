"""`ringstead status`: the verdict on the cluster, then what each device says of itself, which processes run, and what waits.

The first line and the exit code say whether there is anything to do (`proxy/monitoring/health/verdict.py`), the rest
why. It covers servers, routers and controllers too (`ringstead.health.survey`). What does not answer is shown as
down, not waited for.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import click

from proxy.monitoring.health.forecast import Forecast
from ringstead.commands.access import Target, open_cluster, run_command
from ringstead.commands.cluster.daemon_output import daemon_table
from ringstead.commands.cluster.device_status import (
    DeviceStatus,
    device_statuses,
    device_table,
    require_one_up,
    with_fragments,
    with_reasons,
)
from ringstead.commands.figures import size_text
from ringstead.commands.output import count_text
from ringstead.one_machine.layout import DataDirectory
from ringstead.processes.liveness import SilentService
from ringstead.processes.sockets import tcp_address
from ringstead.settings.config import ProxyConfig
from ringstead_common.duration_text import forecast_duration
from storage_node.cluster_time import ClockReport

if TYPE_CHECKING:
    from proxy.monitoring.health.capacity import Room
    from proxy.monitoring.health.verdict import HealthVerdict
    from proxy.sites.watch import LinkReport
    from proxy.store.store import ObjectStore
    from ringstead.alerts.report import AlertReport
    from ringstead.control_data.scheduled.report import BackupReport
    from ringstead.health.controllers import Controller
    from ringstead.health.drives import NodeDrives
    from ringstead.health.repair import RepairProgress
    from ringstead.health.survey import Health
    from ringstead.node.pending import Pending
    from ringstead.processes.findings import Finding
    from ringstead.rings.change import Progress
    from scheduler.lifecycle.health.report import CloudHealth
    from scheduler.pools.safety.ring import RingHealth

EXIT_CODES: Final = (0, 0, 3, 4)
"""By the verdict's level: 3 where data has fewer copies, 4 where requests fail. 1 is left to "no device answers"."""
EXIT_FAILING: Final = EXIT_CODES[-1]
EXIT_STRICT: Final = EXIT_CODES[-2]
_Ask: TypeAlias = Callable[[str, str], dict[str, Any]]
_COLOURS: Final = ("green", "yellow", "yellow", "red")


@dataclass(frozen=True)
class ClusterStatus:
    endpoint: str
    epoch: int
    replicas: float
    devices: list[DeviceStatus]
    services: list[dict[str, Any]]
    """From the supervisor; empty where there is none."""
    rebalance: Progress
    """How far a move to a newer ring is."""
    daemons: dict[str, Any]
    """What each daemon of this node tells of itself; empty when their process does not answer."""
    controller: dict[str, Any]
    """What the controller of servers and volumes does; empty where none answers."""
    verdict: HealthVerdict
    """What all this means for clients and data."""
    ring_problem: str
    """What keeps a node from following the ring; empty if nothing does."""
    forecast: Forecast | None = None
    """When the first disk will be full; None in the first hours."""
    silent: list[SilentService] = field(default_factory=list)
    """Services that are there and do not answer, on this machine and on other nodes."""
    pending: Pending | None = None
    """Nodes and disks that wait for `ringstead node apply`."""
    findings: list[Finding] = field(default_factory=list)
    """What else needs the operator, besides what the verdict says."""
    clocks: ClockReport = field(default_factory=lambda: ClockReport({}, 0))
    """How far each machine's clock is off."""
    devices_failing: bool = False
    """Requests fail for want of devices. Then daemons wait, and the room that is left means nothing."""
    bodies: Mapping[str, int] = field(default_factory=dict)
    """The `BodyCounts` of the nodes that answer, by name."""
    replication: LinkReport | None = None
    """The links to other sites; None while requests fail for want of devices."""
    now_us: int = 0
    """The cluster's time, by which the age of their backlogs is judged."""
    is_copy: bool = False
    ring_disks: RingHealth | None = None
    """None if the cluster has no storage `ring`."""
    cloud: CloudHealth | None = None
    """None without pools, and while no controller answers."""
    controllers: list[Controller] = field(default_factory=list)
    problems: list[Finding] = field(default_factory=list)
    """All findings, also those that the verdict speaks of."""
    alerts: AlertReport | None = None
    """None in a copy, and while that can't be read."""
    jobs: list[dict[str, Any]] | None = None
    """The active controller's periodic jobs; None if it does not report them."""
    repair: RepairProgress | None = None
    """None while nothing is repaired or moved."""
    control_backups: BackupReport | None = None
    """None in a copy, and while that can't be read."""
    drives: list[NodeDrives] = field(default_factory=list)
    """The physical drives of all machines."""

    @property
    def has_outage(self) -> bool:
        """Whether a host, server, router, pool or the controller is down."""
        return any(finding.is_outage for finding in self.problems)

    @property
    def healthy(self) -> bool:
        """Every device is up and takes writes, no service, job or ring disk is in trouble, and nothing is down."""
        job_fails = any(finding.kind == "controller-job" for finding in self.problems)
        troubles = job_fails or (self.ring_disks and self.ring_disks.troubles)
        return all(device.well for device in self.devices) and not self.silent and not troubles and not self.has_outage


def show_status(data: Path, config: Path | None, *, as_json: bool, strict: bool = False) -> None:
    """Print it, and end with an exit code that says how it is. Raises RingsteadError where there is no cluster.

    Scripts wait for a cluster with this command, and one device may be down then: that is no failure unless `strict`.
    """
    from proxy.monitoring.health.clocks import wrong_clocks
    from ringstead.commands.cluster.status_replication import links_json

    settings = Target(data, config).settings()
    found = run_command(lambda: _gather(settings))
    if as_json:
        shown = {**asdict(found), "rebalance": found.rebalance.as_json(), "verdict": _verdict_json(found.verdict)}
        shown["replication"] = links_json(found.replication, found.now_us) if found.replication else None
        shown["problems"] = [{**asdict(one), "level": one.level.name.lower(), "key": one.key} for one in found.problems]
        shown["drives"] = [node.as_json() for node in found.drives]
        del shown["now_us"]
        click.echo(json.dumps({**shown, "findings": list(map(str, found.findings)), "healthy": found.healthy}))
    else:
        _print(found)
    require_one_up(found.devices, "node start" if _is_node(settings) else "up")
    cloud_waits = found.has_outage or any(
        finding.kind in ("tasks-held", "work-held", "controller-job") for finding in found.problems
    )
    lacks_keys = any(finding.kind == "backup-keys" and finding.level for finding in found.problems)
    lacks_backup = lacks_keys or (found.control_backups and found.control_backups.findings)
    needs_operator = lacks_backup or found.silent or wrong_clocks(found.clocks) or cloud_waits
    is_fetching = found.ring_disks and found.ring_disks.disks.get("fetching")
    code = EXIT_CODES[found.verdict.level] or (EXIT_STRICT if needs_operator or is_fetching else 0)
    click.get_current_context().exit(code if strict or code == EXIT_FAILING else 0)


def _is_node(settings: ProxyConfig) -> bool:
    return DataDirectory(settings.ring_file.parent).member_file.exists()


async def _gather(settings: ProxyConfig) -> ClusterStatus:
    from proxy.store.store import ObjectStore
    from ringstead.alerts.report import AlertReport, read_known
    from ringstead.health.survey import survey_cluster
    from ringstead.processes.findings import with_findings
    from ringstead.rings.change import progress
    from ringstead.rings.in_force import load_generations
    from ringstead.settings.master_keys import MasterKeyFile

    async with open_cluster(settings) as cluster:
        store = ObjectStore(cluster, master_keys=lambda: MasterKeyFile(settings).load())
        health = await survey_cluster(settings, store)
        facts, machines, now_us = health.store, health.machines, store.now_us()
        ring, clocks, devices = cluster.rings[0], cluster.time.report(), device_statuses(cluster, facts.statistics)
        known = None if cluster.is_copy else await read_known(settings.socket_dir, store)
        of_keys = await _key_findings(store, settings, health)
    alerts = AlertReport.of(known, now_us / 1e6) if known else None
    undelivered = alerts.findings if alerts else []
    verdict, others = with_findings(health.verdict, [*health.others, *undelivered, *of_keys])
    closed = [
        disk.id for one, said in machines.others if said for disk in one.disks if disk.name not in said.open_disks
    ]
    host = settings.node if machines.is_node and settings.listen in ("0.0.0.0", "::") else settings.listen
    scheme = "https" if machines.is_node and settings.tls_certificate_file else "http"
    move = progress(settings, load_generations(settings.ring_file), ask_replicator=bool(machines.daemons))
    return ClusterStatus(
        f"{scheme}://{tcp_address(host, settings.port)}",
        ring.epoch,
        ring.replica_count,
        with_reasons(with_fragments(devices, facts.census), settings, closed),
        machines.services,
        replace(move, waits=tuple(map(str, facts.waits))),
        machines.daemons,
        _controller_figures(machines.ask_process),
        verdict,
        facts.ring_problem,
        facts.forecast,
        health.silent,
        health.pending,
        others,
        clocks,
        EXIT_CODES[facts.verdict.level] == EXIT_FAILING,
        facts.census.counts._asdict(),
        facts.links,
        now_us,
        cluster.is_copy,
        health.ring,
        health.cloud,
        health.controllers,
        [*health.findings, *undelivered, *of_keys],
        alerts,
        machines.jobs,
        machines.repair,
        facts.backups,
        machines.drives,
    )


async def _key_findings(store: ObjectStore, settings: ProxyConfig, health: Health) -> list[Finding]:
    """Return the findings about keys that could be lost. A copy has none, nor has a store that is shown as down."""
    from proxy.monitoring.health.verdict import Level
    from ringstead.control_data.key_backups import key_backup_findings
    from ringstead.health.backup_keys import backup_key_findings

    backups = health.store.backups
    is_down = backups is None and health.store.verdict.level is Level.FAILING
    if is_down or store.cluster.is_copy:
        return []
    of_disks = health.ring.master_ids if health.ring else ()
    is_scheduled = backups is not None and backups.schedule is not None and "paused" not in backups.problems
    of_master_keys = await key_backup_findings(store, settings, of_disks, is_scheduled=is_scheduled)
    return [*await backup_key_findings(store), *of_master_keys]


def _controller_figures(ask_process: _Ask) -> dict[str, Any]:
    """Return the controller's statistics, with `role` where its database is replicated. A standby has nothing else."""
    figures = ask_process("controller", "statistics")
    role = ask_process("controller", "controller.role") if figures else {}
    if "active" not in role:
        return figures
    return {**(figures if role["active"] else {}), "role": role}


def _print(found: ClusterStatus) -> None:
    from rich.console import Console

    from ringstead.commands.cluster.alerts import status_text
    from ringstead.commands.cluster.status_replication import link_lines
    from ringstead.health.drives import FINDING_KINDS, summary_text
    from ringstead.rings.progress_text import progress_text

    console = Console(soft_wrap=True, highlight=False)
    verdict = found.verdict

    def say(sentence: str, style: str = "") -> None:
        """Wrapped at words on a terminal; one line for programs that read it."""
        console.print(sentence, style=style, markup=False, emoji=False, soft_wrap=not console.is_terminal)

    colour = "yellow" if (verdict.caveat or found.problems) and not verdict.level else _COLOURS[verdict.level]
    say(str(verdict), "red" if found.has_outage else colour)
    if verdict.detail:
        say(verdict.detail)
    for finding in found.findings:
        say(str(finding), "red" if finding.is_outage else _COLOURS[max(1, finding.level)])
    console.print(f"{found.endpoint}  ring epoch {found.epoch}, {found.replicas:g} replicas{_room_text(found)}")
    if found.forecast is not None:
        say(_forecast_line(found.forecast), "yellow" if found.forecast.soon else "")
    for line, style in _policy_lines(found):
        say(line, style)
    if verdict.caveat:
        say(verdict.caveat, "yellow")
    console.print()
    console.print(device_table(found.devices))
    for device in found.devices:
        for remark in device.remarks:
            say(remark, "yellow")
    console.print()
    for service in found.services:
        if service["state"] != "ready":
            say(_unready_line(service), "yellow")
    if found.services:
        deaths = sum(service["deaths"] for service in found.services)
        silent = sum(not service.node for service in found.silent)
        running = sum(service["state"] == "ready" and not service.get("suspended") for service in found.services)
        hanging = f", [red]{silent} {'does' if silent == 1 else 'do'} not answer[/]" if silent else ""
        console.print(f"processes  {running} running{hanging}, {count_text(deaths, 'restart')}")
    if len(found.clocks.offsets_s) > 1:
        say(_clocks_line(found.clocks))
    if drives := summary_text(found.drives):
        has_trouble = any(one.kind in FINDING_KINDS for one in found.problems)
        is_unwatched = any(node.remark for node in found.drives)
        say(f"drives     {drives} (`ringstead drive list`)", "yellow" if has_trouble or is_unwatched else "")
    ring_problem = found.ring_problem or found.rebalance.problem
    if ring_problem and ring_problem not in verdict.text:
        say(f"rings      {ring_problem}", "red")
    elif found.rebalance.under_way:
        console.print(f"rebalance  {progress_text(found.rebalance)} (`ringstead rebalance`)")
    if found.repair:
        say(f"repair     {found.repair.text}", "yellow" if found.repair.paused else "")
    for line, style in link_lines(found.replication, found.now_us) if found.replication else ():
        say(line, style)
    has_several_nodes = len({device.node for device in found.devices}) > 1
    if found.alerts and (found.alerts.targets or found.alerts.heartbeats or has_several_nodes):
        say(f"alerts     {status_text(found.alerts)}", "yellow" if found.alerts.muted_until_s else "")
    if backups := found.control_backups:
        say(f"backups    control data: {backups.text}", "yellow" if backups.problems else "")
    if found.daemons:
        console.print(daemon_table(found.daemons, impeded=found.devices_failing))
    else:
        console.print("daemons    [red]do not answer[/]")
    if found.controller:
        console.print(_controller_line(found.controller))
    if found.controllers[bool(found.controller) :]:
        say(f"{'' if found.controller else 'controller':11}{', '.join(map(str, found.controllers))}")
    if found.jobs:
        states = Counter(job["state"] for job in found.jobs)
        counts = ", ".join(f"{count} {state}" for state, count in states.most_common())
        say(f"jobs       {counts}", "yellow" if states.keys() != {"ok"} else "")
    if found.cloud and found.cloud.text:
        say(f"servers    {found.cloud.text}")
    if found.ring_disks:
        say(f"ring disks {found.ring_disks.text}", "yellow" if found.ring_disks.troubles else "")
        if found.ring_disks.checksums_text:
            say(f"           {found.ring_disks.checksums_text}")
        if found.ring_disks.encryption_text:
            say(f"           {found.ring_disks.encryption_text}")
    for pool, reason in found.controller.get("mark_refusals", {}).items():
        say(_marks_line(pool, reason), "yellow")
    if found.controller.get("suggests_ring"):
        console.print("new disks  are not on the ring by default; `ringstead volume storage default ring` changes that")


def _policy_lines(found: ClusterStatus) -> list[tuple[str, str]]:
    """One for each layout and one for the daemons' counts, with their colours."""
    from proxy.monitoring.health.bodies import BodyCounts

    lines = []
    for one in found.verdict.layouts:
        room = f"; room for {_amount(one.room)}" if one.room and not found.devices_failing else ""
        if one.lost or not one.readable:
            style = "red"
        else:
            style = "yellow" if one.degraded or one.diverted else ""
        lines.append((f"{one.title}: {one.text}{room}", style))
    counts = BodyCounts.total([found.bodies])
    if counts.unreadable or counts.lost_bodies:
        lines.append((counts.text, "red"))
    elif any(counts):
        lines.append((counts.text, "yellow" if counts.degraded else ""))
    return lines


def _amount(room: Room) -> str:
    size = size_text(room.size_bytes)
    return f"at least {size}" if room.at_least else size


def _marks_line(pool: str, reason: str) -> str:
    """No finding: a pool's user may have a lesser role on purpose."""
    return (
        f"pool {pool} keeps no marks of tasks ({reason.removeprefix(f'pool {pool}: ')}), so a database that is put back "
        "by hand can repeat them; give its user the role pool-operator"
    )


def _clocks_line(clocks: ClockReport) -> str:
    """The spread of the clocks that agree, and the offset of each other one."""
    from proxy.monitoring.health.clocks import wrong_clocks

    wrong = wrong_clocks(clocks)
    right_s = [offset_s for machine, offset_s in clocks.offsets_s.items() if machine not in wrong]
    spread_s = max(right_s, default=0.0) - min(right_s, default=0.0)
    agreeing = [f"{len(right_s)} of {clocks.machine_count} agree within {spread_s:.3f} s"] if len(right_s) > 1 else []
    shown = wrong if agreeing else clocks.offsets_s
    return "clocks     " + ", ".join([*agreeing, *(f"{name} {offset_s:+.1f} s" for name, offset_s in shown.items())])


def _room_text(found: ClusterStatus) -> str:
    room = found.verdict.room
    if room is None or found.devices_failing:
        return ""
    data = "replicated data" if found.verdict.layouts else "data"
    return f", room for {_amount(room)} more {data}"


def _forecast_line(forecast: Forecast) -> str:
    growth = f"{size_text(round(forecast.bytes_per_day))} more a day, " if forecast.full_in_s else ""
    return f"{forecast} ({growth}measured over {forecast_duration(forecast.observed_s)})"


def _verdict_json(verdict: HealthVerdict) -> dict[str, Any]:
    room = verdict.room
    return {
        "level": verdict.level.name.lower(),
        "text": str(verdict),
        "detail": verdict.detail,
        "copies": verdict.copies,
        "copies_wanted": verdict.wanted,
        "lost_partitions": verdict.lost_partitions,
        "room_bytes": room.size_bytes if room else None,
        "full_first": {"node": room.first_full.node, "device": room.first_full.name} if room else None,
        "layouts": [one.as_json() for one in verdict.layouts],
    }


def _unready_line(service: dict[str, Any]) -> str:
    """A service that is not at work, with the reason if it died; supervisors of earlier versions give none."""
    reason = service.get("last_words", "") if service["deaths"] else ""
    return f"{service['name']} is {service['state']}" + (f"; it ended before: {reason}" if reason else "")


def _controller_line(figures: dict[str, Any]) -> str:
    from rich.markup import escape

    if "error" in figures:
        return f"controller [red]{escape(str(figures['error']))}[/]"
    role = figures.get("role", {"active": True, "problem": ""})
    if not role["active"]:
        return f"controller {escape(role['text'])}"
    uncopied = f", [red]its database is not replicated: {escape(role['problem'])}[/]" if role["problem"] else ""
    down = f", [red]{figures['pools_down']} do not answer[/]" if figures["pools_down"] else ""
    defects = f", [red]{figures['defects']} defects (see its log)[/]" if figures["defects"] else ""
    held = f", [yellow]{figures['held']} held[/]" if figures.get("held") else ""
    servers, pools = count_text(figures["servers"], "server"), count_text(figures["pools"], "pool")
    return f"controller {servers}, {pools}{down}, {count_text(figures['open'], 'task')}{held}{defects}{uncopied}"

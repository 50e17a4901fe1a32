"""`ringstead status`: the verdict on the cluster, then what each device says of itself, which processes run, and what waits.

The first line and the exit code say whether there is anything to do (`proxy/monitoring/health/verdict.py`), the rest
why. Silent services and changes that wait for approval count too (status_findings.py). What does not answer is shown as
down, not waited for.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import click
import trio

from proxy.monitoring.health.forecast import Forecast, rough_duration
from ringstead.commands.access import Target, open_cluster, run_command
from ringstead.commands.cluster.daemon_output import daemon_table
from ringstead.commands.cluster.device_status import (
    ASK_TIMEOUT_S,
    DeviceStatus,
    device_statuses,
    device_table,
    require_one_up,
    with_fragments,
    with_reasons,
)
from ringstead.commands.figures import size_text
from ringstead.commands.output import count_text
from ringstead.errors import ClusterDown
from ringstead.one_machine.layout import DataDirectory
from ringstead.processes.control import ask, control_path
from ringstead.processes.liveness import PROBE_TIMEOUT_S, SilentService, silent_services
from ringstead.processes.sockets import tcp_address
from ringstead.settings.config import ProxyConfig
from storage_node.cluster_time import ClockReport

if TYPE_CHECKING:
    from proxy.monitoring.health.capacity import Room
    from proxy.monitoring.health.verdict import Verdict
    from proxy.sites.watch import LinkReport
    from proxy.store.replicas.cluster import Cluster
    from ringstead.commands.cluster.status_findings import Finding
    from ringstead.node.pending import Pending
    from ringstead.node.record import Member
    from ringstead.processes.ring_disks import News
    from ringstead.rings.change import Progress
    from scheduler.lifecycle.safety.ring import RingHealth

EXIT_CODES: Final = (0, 0, 3, 4)
"""By the verdict's level: 3 where data has fewer copies, 4 where requests fail. 1 is left to "no device answers"."""
EXIT_FAILING: Final = EXIT_CODES[-1]
EXIT_STRICT: Final = EXIT_CODES[-2]
_Ask: TypeAlias = Callable[[str, str], dict[str, Any]]
_COLOURS: Final = ("green", "yellow", "yellow", "red")


@dataclass(frozen=True)
class ClusterStatus:
    """Everything that the command shows."""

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
    verdict: Verdict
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

    @property
    def healthy(self) -> bool:
        """Every device is up and takes writes, no service hangs, and no disk on the ring is in trouble."""
        troubles = self.ring_disks and self.ring_disks.troubles
        return all(device.well for device in self.devices) and not self.silent and not troubles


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
        del shown["now_us"]
        click.echo(json.dumps({**shown, "findings": list(map(str, found.findings)), "healthy": found.healthy}))
    else:
        _print(found)
    require_one_up(found.devices, "node start" if _is_node(settings) else "up")
    cloud_waits = found.controller.get("held") or found.controller.get("pools_down")
    needs_operator = found.silent or wrong_clocks(found.clocks) or cloud_waits
    code = EXIT_CODES[found.verdict.level] or (EXIT_STRICT if needs_operator else 0)
    click.get_current_context().exit(code if strict or code == EXIT_FAILING else 0)


def _is_node(settings: ProxyConfig) -> bool:
    return DataDirectory(settings.ring_file.parent).member_file.exists()


async def _gather(settings: ProxyConfig) -> ClusterStatus:
    from proxy.monitoring.health.asking import ask_statistics, states_of, up_in
    from proxy.monitoring.health.bodies import BodyCounts, layout_health
    from proxy.monitoring.health.capacity import room_of
    from proxy.monitoring.health.census import CensusTaker
    from proxy.monitoring.health.clocks import with_clocks
    from proxy.monitoring.health.room_history import RoomHistory
    from proxy.monitoring.health.verdict import judge
    from proxy.store.policy_table import PolicyTable
    from proxy.store.store import ObjectStore
    from ringstead.commands.cluster.status_findings import of_copy, of_held_tasks, of_pending, of_pools_down, of_wait
    from ringstead.commands.cluster.status_replication import link_findings, read_links
    from ringstead.processes.findings import of_all_silent, with_findings
    from ringstead.processes.ring_disks import local_news, of_objects_only, ring_findings
    from ringstead.rings.change import progress
    from ringstead.rings.in_force import load_generations
    from ringstead.rings.move_rules import Conditions, layouts_in_use, waits
    from ringstead.rings.policy_advice import known_policies

    on_node = _is_node(settings)
    here: list[SilentService] = []

    async def probe() -> None:
        here.extend(await silent_services(settings.socket_dir))

    async with trio.open_nursery() as nursery, open_cluster(settings) as cluster:
        nursery.start_soon(probe)
        answers = await ask_statistics(cluster, ASK_TIMEOUT_S)
        devices, states = device_statuses(cluster, answers), states_of(cluster, answers)
        rings, clocks = cluster.rings, cluster.time.report()
        behind = await _who_is_behind(cluster)
        store = ObjectStore(cluster)
        census = await CensusTaker(store).take(up_in(states), sizes=True)
        forecast = await RoomHistory(store).soonest(room_of(rings[0], states), layout_health(census, rings[0], states))
        pending, elsewhere, counted, closed, news, unasked = (
            await _ask_nodes(settings, cluster, devices) if on_node else (None, [], [], [], [], [])
        )
        can_read = EXIT_CODES[judge(rings, states).level] != EXIT_FAILING
        held_up = []
        if len(rings) > 1 and up_in(states):
            table = await known_policies(store) if can_read else PolicyTable()
            held_up = waits(rings, Conditions(states, layouts_in_use(table, census)))
        links, now_us = await read_links(settings, store) if can_read else None, store.now_us()

    def ask_process(name: str, operation: str) -> dict[str, Any]:
        return {} if any(service.name == name for service in here) else _ask_process(settings, name, operation)

    daemons = ask_process("daemons", "status").get("daemons", {})
    unsettled = daemons.get("replicator", {}).get("statistics", {}).get("backlog", 0)
    problem = _ring_problem(settings, ask_process) or behind
    census = replace(census, counts=BodyCounts.total([BodyCounts.of_daemons(daemons)._asdict(), *counted]))
    verdict = with_clocks(judge(rings, states, unsettled=unsettled, problem=problem, census=census), clocks)
    devices_failing = EXIT_CODES[verdict.level] == EXIT_FAILING
    silent = [*here, *elsewhere]
    findings = of_all_silent(silent, settings.title)
    controller = _controller_figures(ask_process)
    news += local_news(settings.socket_dir, settings.ring_file.parent, ask_controller=bool(controller))
    ring_disks = await _ring_health(news, unasked, settings.cluster_key_file)
    findings += (of_ring := ring_findings(ring_disks))
    findings += map(of_wait, held_up)
    if pending is not None:
        findings.append(of_pending(pending, verdict))
    if controller.get("pools_down"):
        findings.append(of_pools_down(controller["pools_down"], controller.get("pool_problems", {})))
    if controller.get("held"):
        findings.append(of_held_tasks(controller["held"]))
    if cluster.is_copy:
        findings.insert(0, of_copy())
    elif links is not None:
        findings += link_findings(links)
    verdict, findings = with_findings(of_objects_only(verdict, of_ring), findings)
    host = settings.node if on_node and settings.listen in ("0.0.0.0", "::") else settings.listen
    scheme = "https" if on_node and settings.tls_certificate_file else "http"
    move = progress(settings, load_generations(settings.ring_file), ask_replicator=bool(daemons))
    return ClusterStatus(
        f"{scheme}://{tcp_address(host, settings.port)}",
        rings[0].epoch,
        rings[0].replica_count,
        with_reasons(with_fragments(devices, census), settings, closed),
        ask_process("supervisor", "status").get("services", []),
        replace(move, waits=tuple(map(str, held_up))),
        daemons,
        controller,
        verdict,
        problem,
        forecast,
        silent,
        pending,
        findings,
        clocks,
        devices_failing,
        census.counts._asdict(),
        links,
        now_us,
        cluster.is_copy,
        ring_disks,
    )


async def _ask_nodes(
    settings: ProxyConfig, cluster: Cluster, devices: list[DeviceStatus]
) -> tuple[Pending | None, list[SilentService], list[Mapping[str, int]], list[int], list[News], list[Member]]:
    """What waits for approval, and other nodes' silent services, counts of bodies, ids of closed disks and ring news.

    Last come the other nodes that were not asked, if the cluster has hosts. Nothing without the record.
    """
    from proxy.store.model import StoreError
    from proxy.store.store import ObjectStore
    from ringstead.node.pending import pending_changes
    from ringstead.node.protocol import ask_reports
    from ringstead.node.registry import Registry
    from ringstead.node.state import AGENT

    record, has_hosts, registry = None, True, Registry(ObjectStore(cluster))
    with suppress(StoreError), trio.move_on_after(ASK_TIMEOUT_S):
        record = await registry.read()
        has_hosts = bool((await registry.read_hosts()).ports)
    if record is None:
        return None, [], [], [], [], []
    up = {device.node for device in devices if device.up} - {settings.node}
    running = [member for member in record.members if member.place.address in up]
    reports = await ask_reports(running, settings.cluster_key_file, PROBE_TIMEOUT_S + ASK_TIMEOUT_S)
    silent = [
        SilentService(name, pid, str(member))
        for member in running
        for name, pid in (reports[member.number].silent if member.number in reports else {AGENT: 0}).items()
    ]
    closed = [
        disk.id
        for member in running
        for disk in member.disks
        if member.number in reports and disk.name not in reports[member.number].open_disks
    ]
    bodies, news = [each.bodies for each in reports.values()], [each.ring_disks for each in reports.values()]
    unasked = [member for member in record.members if has_hosts and member.place.address not in {*up, settings.node}]
    return pending_changes(record, cluster.rings[0]), silent, bodies, closed, news, unasked


async def _ring_health(news: list[News], unasked: list[Member], key_file: Path) -> RingHealth | None:
    """Nodes without an object disk that answers may be down, so they are asked only if no controller has told."""
    from ringstead.processes.ring_disks import health_of

    if unasked and not any(news):
        from ringstead.node.protocol import ask_reports

        reports = await ask_reports(unasked, key_file, ASK_TIMEOUT_S)
        news = [*news, *(report.ring_disks for report in reports.values())]
    return health_of(news)


async def _who_is_behind(cluster: Cluster) -> str:
    """Which other nodes do not have the newest ring; empty if all do that answer."""
    from ringstead.rings.spread import sources_of
    from storage_node.wire.operations import GetRings

    newest = cluster.rings[0].epoch
    behind = []
    for source in {source.node: source for source in sources_of(cluster.replicas) if source.client.connected}.values():
        held = (await source.client.call(GetRings(), timeout_s=ASK_TIMEOUT_S)).held
        if held and held[0].epoch < newest:
            behind.append(
                f"{source.node} still has epoch {held[0].epoch}, not {newest} (`ringstead status` there says why)"
            )
    return ", ".join(behind)


def _ring_problem(settings: ProxyConfig, ask_process: _Ask) -> str:
    """What keeps the services of this node from following the ring, as they say themselves."""
    for name, operation in ((settings.title, "statistics"), ("daemons", "rings")):
        problem = ask_process(name, operation).get("ring_problem")
        if problem:
            return str(problem)
    return ""


def _controller_figures(ask_process: _Ask) -> dict[str, Any]:
    """With `role` where its database is replicated; a standby has nothing else."""
    figures = ask_process("controller", "statistics")
    role = ask_process("controller", "controller.role") if figures else {}
    if "active" not in role:
        return figures
    return {**(figures if role["active"] else {}), "role": role}


def _ask_process(settings: ProxyConfig, name: str, operation: str) -> dict[str, Any]:
    try:
        return ask(control_path(settings.socket_dir, name), operation, timeout_s=ASK_TIMEOUT_S)
    except ClusterDown:
        return {}


def _print(found: ClusterStatus) -> None:
    from rich.console import Console

    from ringstead.commands.cluster.status_replication import link_lines
    from ringstead.rings.progress_text import progress_text

    console = Console(soft_wrap=True, highlight=False)
    verdict = found.verdict

    def say(sentence: str, style: str = "") -> None:
        """Wrapped at words on a terminal; one line for programs that read it."""
        console.print(sentence, style=style, markup=False, emoji=False, soft_wrap=not console.is_terminal)

    say(str(verdict), "yellow" if verdict.caveat and not verdict.level else _COLOURS[verdict.level])
    if verdict.detail:
        say(verdict.detail)
    for finding in found.findings:
        say(str(finding), _COLOURS[finding.level])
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
    ring_problem = found.ring_problem or found.rebalance.problem
    if ring_problem and ring_problem not in verdict.text:
        say(f"rings      {ring_problem}", "red")
    elif found.rebalance.under_way:
        console.print(f"rebalance  {progress_text(found.rebalance)} (`ringstead rebalance`)")
    for line, style in link_lines(found.replication, found.now_us) if found.replication else ():
        say(line, style)
    if found.daemons:
        console.print(daemon_table(found.daemons, impeded=found.devices_failing))
    else:
        console.print("daemons    [red]do not answer[/]")
    if found.controller:
        console.print(_controller_line(found.controller))
    if found.ring_disks:
        say(f"ring disks {found.ring_disks.text}", "yellow" * bool(found.ring_disks.troubles))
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
        style = "red" if one.lost or not one.readable else "yellow" * (one.degraded or one.diverted)
        lines.append((f"{one.title}: {one.text}{room}", style))
    counts = BodyCounts.total([found.bodies])
    return lines + [
        (counts.text, "red" if counts.unreadable or counts.lost_bodies else "yellow" * bool(counts.degraded))
    ] * any(counts)


def _amount(room: Room) -> str:
    return f"{'at least ' * room.at_least}{size_text(room.size_bytes)}"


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
    agreeing = [f"{len(right_s)} of {clocks.machine_count} agree within {spread_s:.3f} s"] * (len(right_s) > 1)
    shown = wrong if agreeing else clocks.offsets_s
    return "clocks     " + ", ".join([*agreeing, *(f"{name} {offset_s:+.1f} s" for name, offset_s in shown.items())])


def _room_text(found: ClusterStatus) -> str:
    room = found.verdict.room
    if room is None or found.devices_failing:
        return ""
    return f", room for {_amount(room)} more {'replicated ' * bool(found.verdict.layouts)}data"


def _forecast_line(forecast: Forecast) -> str:
    growth = f"{size_text(round(forecast.bytes_per_day))} more a day, " if forecast.full_in_s else ""
    return f"{forecast} ({growth}measured over {rough_duration(forecast.observed_s)})"


def _verdict_json(verdict: Verdict) -> dict[str, Any]:
    """For programs."""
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

"""`ringstead status`: the verdict on the cluster, then what each device says of itself, which processes run, and what waits.

The first line and the exit code say whether there is anything to do (`proxy/monitoring/health/verdict.py`), the rest
why. What does not answer is shown as down, not waited for.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from proxy.monitoring.health.forecast import Forecast, rough_duration
from ringstead.commands.access import Target, open_cluster, run_command
from ringstead.commands.cluster.daemon_output import daemon_table
from ringstead.commands.cluster.device_status import (
    ASK_TIMEOUT_S,
    DeviceStatus,
    device_statuses,
    device_table,
    require_one_up,
    with_reasons,
)
from ringstead.commands.figures import size_text
from ringstead.commands.output import count_text
from ringstead.errors import ClusterDown
from ringstead.one_machine.layout import DataDirectory
from ringstead.processes.control import ask, control_path
from ringstead.processes.sockets import tcp_address
from ringstead.settings.config import ProxyConfig

if TYPE_CHECKING:
    from proxy.monitoring.health.verdict import Verdict
    from proxy.store.replicas.cluster import Cluster
    from ringstead.rings.change import Progress

EXIT_CODES: Final = (0, 0, 3, 4)
"""By the verdict's level: 3 where data has fewer copies, 4 where requests fail. 1 is left to "no device answers"."""
EXIT_FAILING: Final = EXIT_CODES[-1]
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

    @property
    def healthy(self) -> bool:
        """Every device is up and takes writes."""
        return all(device.well for device in self.devices)


def show_status(data: Path, config: Path | None, *, as_json: bool, strict: bool = False) -> None:
    """Print it, and end with an exit code that says how it is. Raises RingsteadError where there is no cluster.

    Scripts wait for a cluster with this command, and one device may be down then: that is no failure unless `strict`.
    """
    settings = Target(data, config).settings()
    found = run_command(lambda: _gather(settings))
    if as_json:
        shown = {**asdict(found), "rebalance": found.rebalance.as_json(), "verdict": _verdict_json(found.verdict)}
        click.echo(json.dumps({**shown, "healthy": found.healthy}))
    else:
        _print(found)
    require_one_up(found.devices)
    code = EXIT_CODES[found.verdict.level]
    click.get_current_context().exit(code if strict or code == EXIT_FAILING else 0)


async def _gather(settings: ProxyConfig) -> ClusterStatus:
    from proxy.monitoring.health.asking import ask_statistics, states_of
    from proxy.monitoring.health.capacity import room_of
    from proxy.monitoring.health.room_history import RoomHistory
    from proxy.monitoring.health.verdict import judge
    from proxy.store.store import ObjectStore
    from ringstead.rings.change import progress
    from ringstead.rings.in_force import load_generations

    async with open_cluster(settings) as cluster:
        answers = await ask_statistics(cluster, ASK_TIMEOUT_S)
        devices, states = device_statuses(cluster, answers), states_of(cluster, answers)
        rings = cluster.rings
        behind = await _who_is_behind(cluster)
        forecast = await RoomHistory(ObjectStore(cluster)).forecast(room_of(rings[0], states))
    daemons = _ask_process(settings, "daemons", "status").get("daemons", {})
    unsettled = daemons.get("replicator", {}).get("statistics", {}).get("backlog", 0)
    problem = _ring_problem(settings) or behind
    on_node = DataDirectory(settings.ring_file.parent).member_file.exists()
    host = settings.node if on_node and settings.listen in ("0.0.0.0", "::") else settings.listen
    scheme = "https" if on_node and settings.tls_certificate_file else "http"
    return ClusterStatus(
        f"{scheme}://{tcp_address(host, settings.port)}",
        rings[0].epoch,
        rings[0].replica_count,
        with_reasons(devices, settings),
        _ask_process(settings, "supervisor", "status").get("services", []),
        progress(settings, load_generations(settings.ring_file)),
        daemons,
        _controller_figures(settings),
        judge(rings, states, unsettled=unsettled, problem=problem),
        problem,
        forecast,
    )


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


def _ring_problem(settings: ProxyConfig) -> str:
    """What keeps the services of this node from following the ring, as they say themselves."""
    for name, operation in ((settings.title, "statistics"), ("daemons", "rings")):
        problem = _ask_process(settings, name, operation).get("ring_problem")
        if problem:
            return str(problem)
    return ""


def _controller_figures(settings: ProxyConfig) -> dict[str, Any]:
    """With `role` where its database is replicated; a standby has nothing else."""
    figures = _ask_process(settings, "controller", "statistics")
    role = _ask_process(settings, "controller", "controller.role") if figures else {}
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

    from ringstead.rings.progress_text import progress_text

    console = Console(soft_wrap=True, highlight=False)
    verdict = found.verdict

    def say(sentence: str, style: str = "") -> None:
        """Wrapped at words on a terminal; one line for programs that read it."""
        console.print(sentence, style=style, markup=False, soft_wrap=not console.is_terminal)

    say(str(verdict), _COLOURS[verdict.level])
    if verdict.detail:
        say(verdict.detail)
    console.print(f"{found.endpoint}  ring epoch {found.epoch}, {found.replicas:g} replicas{_room_text(verdict)}")
    if found.forecast is not None:
        say(_forecast_line(found.forecast), "yellow" if found.forecast.soon else "")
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
        console.print(f"processes  {len(found.services)}, {deaths} died and were started again")
    ring_problem = found.ring_problem or found.rebalance.problem
    if ring_problem and ring_problem not in verdict.text:
        say(f"rings      {ring_problem}", "red")
    elif found.rebalance.under_way:
        console.print(f"rebalance  {progress_text(found.rebalance)} (`ringstead rebalance`)")
    if found.daemons:
        console.print(daemon_table(found.daemons, impeded=_is_failing(verdict)))
    else:
        console.print("daemons    [red]do not answer[/]")
    if found.controller:
        console.print(_controller_line(found.controller))


def _is_failing(verdict: Verdict) -> bool:
    return EXIT_CODES[verdict.level] == EXIT_FAILING


def _room_text(verdict: Verdict) -> str:
    room = verdict.room
    if room is None or _is_failing(verdict):
        return ""
    return f", room for {'at least ' * room.at_least}{size_text(room.size_bytes)} more data"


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
        "room_bytes": room.size_bytes if room else None,
        "full_first": {"node": room.first_full.node, "device": room.first_full.name} if room else None,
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
    servers, pools = count_text(figures["servers"], "server"), count_text(figures["pools"], "pool")
    return f"controller {servers}, {pools}{down}, {count_text(figures['open'], 'task')}{defects}{uncopied}"

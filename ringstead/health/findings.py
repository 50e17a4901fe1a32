"""The findings about devices, nodes, tasks and pools (see `ringstead.processes.findings`). Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from proxy.monitoring.health.clocks import clock_problem
from proxy.monitoring.health.forecast import Forecast
from proxy.monitoring.health.names import listed
from proxy.monitoring.health.verdict import HealthVerdict, Level
from proxy.sites.watch import LinkReport, trouble_text
from ring.topology import Device
from ringstead.node.pending import Pending
from ringstead.node.record import Member
from ringstead.processes.findings import Finding
from ringstead.rings.move_rules import Wait
from ringstead.settings.isolation import OFF_IN_COPY, PROMOTE
from ringstead_common.control_characters import escape_unprintable
from storage_node.cluster_time import ClockReport
from storage_node.wire.operations import Statistics

if TYPE_CHECKING:
    from scheduler.lifecycle.health.report import Concern


def store_findings(verdict: HealthVerdict, clocks: ClockReport, forecast: Forecast | None) -> Iterator[Finding]:
    """The verdict on the objects, the clocks and the forecast, each as a finding unless it is fine."""
    if verdict.level:
        yield Finding(
            verdict.level, verdict.text, verdict.remedy or verdict.detail or "see `ringstead status`", "objects"
        )
    text, remedy = clock_problem(clocks)
    if text:
        yield Finding(Level.ATTENTION, text, remedy, "clocks")
    if forecast and forecast.soon:
        yield Finding(Level.ATTENTION, str(forecast), "add disks or delete data", "disks-filling")


def device_findings(devices: Iterable[tuple[Device, Statistics | None]]) -> Iterator[Finding]:
    """One for each device that is down, fenced or full."""
    for device, figures in devices:
        if figures is None:
            state, text, remedy = "down", "is down", "start it, or replace it if it has failed"
        elif figures.fenced:
            state, text = "fenced", f"takes no writes ({figures.fenced})"
            remedy = f"replace it, or run `ringstead device release {device.name}` there"
        elif figures.full:
            state, text, remedy = "full", "is full", "add disks or delete data"
        else:
            continue
        name = f"{device.node}/{device.name}"
        yield Finding(Level.ATTENTION, f"disk {name} {text}", remedy, f"device-{state}", name)


def crash_findings(address: str, services: Iterable[str]) -> Iterator[Finding]:
    """Devices and controllers have findings of their own."""
    for name in services:
        if not name.startswith(("storage", "controller")):
            text = f"{name} on {address} has died and is not back yet"
            yield Finding(Level.ATTENTION, text, "see its log", "service", f"{address}/{name}")


def netboot_findings(states: Mapping[str, Mapping[str, Any]]) -> Iterator[Finding]:
    """`states` are those of the boot services that answer, by their nodes' addresses."""
    remedy = "see `ringstead machine netboot show`"
    for address, state in states.items():
        if problem := state.get("problem"):
            text = escape_unprintable(f"machines cannot boot from {address}: {problem}")
            yield Finding(Level.ATTENTION, text, remedy, "netboot", address)
    if not (turned_on := [state for state in states.values() if state.get("interface")]):
        return
    if not any(state["has_interface"] for state in turned_on):
        text = f"network boot is on, but no running node has the interface {turned_on[0]['interface']}"
        yield Finding(Level.ATTENTION, text, remedy, "netboot", "interface")
    elif not any(state["has_installer"] for state in turned_on):
        text = "network boot is on, but there is no installer"
        yield Finding(Level.ATTENTION, text, "run `ringstead machine image`", "netboot", "installer")


def link_findings(report: LinkReport) -> list[Finding]:
    """Return at most one finding, however many links to other sites have trouble."""
    if not (troubled := report.troubled):
        return []
    several = f"replication to {len(troubled):,} targets is blocked or failing"
    text = several if len(troubled) > 1 else escape_unprintable(trouble_text(troubled[0]))
    return [Finding(Level.ATTENTION, text, "see `ringstead bucket replicate`", "replication")]


def of_node_down(member: Member) -> Finding:
    """Neither its agent nor any of its disks answers."""
    remedy = "start it, or remove it if it is gone for good"
    return Finding(Level.ATTENTION, f"node {member} is down", remedy, "node-down", member.place.address)


def of_maintenance(member: Member) -> Finding:
    """The operator has taken the node out of service."""
    remedy = f"`ringstead node maintenance off {member.name}` ends that"
    return Finding(
        Level.ATTENTION, f"{member.name} is in maintenance", remedy, "node-maintenance", member.place.address
    )


def during_maintenance(
    verdict: HealthVerdict, devices: Iterable[tuple[Device, Statistics | None]], closed: Iterable[Member]
) -> HealthVerdict:
    """Take the advice to remove nodes out of the verdict, if only nodes in maintenance are down."""
    names = {member.place.address: member.name for member in closed}
    down = {device.node for device, figures in devices if figures is None}
    if not down or not down <= names.keys() or not verdict.advises_removal:
        return verdict
    in_maintenance = listed(sorted(names[node] for node in down), "and")
    return replace(verdict, detail=f"down for maintenance: {in_maintenance}", advises_removal=False)


def of_concern(concern: Concern) -> Finding:
    level = Level.WELL if concern.is_advice else Level.ATTENTION
    return Finding(
        level, escape_unprintable(concern.text), escape_unprintable(concern.remedy), concern.kind, concern.subject
    )


def job_findings(jobs: Iterable[Mapping[str, Any]]) -> Iterator[Finding]:
    """One for each of the controller's periodic jobs that fails or is stuck."""
    for job in jobs:
        if job["state"] == "failing":
            text, remedy = f"fails ({job['error']})", "see the controller's log"
        elif job["state"] == "stuck":
            text = f"has been stuck for {job['running_s'] // 60:,.0f} minutes"
            remedy = "see the controller's log, and restart it"
        else:
            continue
        text = escape_unprintable(f"the controller's job {job['name']} {text}")
        yield Finding(Level.ATTENTION, text, remedy, "controller-job", job["name"])


def of_unknown_servers() -> Finding:
    """A controller is active, but its judgement failed or came too late."""
    text = "the controller does not report the state of the servers"
    return Finding(Level.ATTENTION, text, "see its log", "servers-unknown")


def of_pending(pending: Pending, verdict: HealthVerdict) -> Finding:
    """Data that would have more copies after the approval has fewer than it should."""
    names = [*pending.nodes, *pending.disks]
    text = f"{listed(names, 'and')} {'holds' if len(names) == 1 else 'hold'} no data yet"
    level = Level.FEWER_COPIES if verdict.wanted < pending.copies else Level.ATTENTION
    if level == Level.FEWER_COPIES:
        text = f"{verdict.copies} of {pending.copies} copies: {text}"
    return Finding(level, text, "run `ringstead node apply`", "pending")


def of_wait(wait: Wait) -> Finding:
    """A ring move does not end until the operator acts."""
    return Finding(Level.ATTENTION, wait.text, wait.remedy, "move", wait.kind)


def of_copy() -> Finding:
    return Finding(Level.ATTENTION, f"this cluster is a copy: {OFF_IN_COPY}", PROMOTE, "copy")


def of_held_tasks(count: int) -> Finding:
    """The controller does not run these tasks until the operator decides."""
    text = "1 task is held, because it" if count == 1 else f"{count} tasks are held, because they"
    remedy = "see `ringstead task list`, then `ringstead task run` or `ringstead task drop`"
    return Finding(Level.ATTENTION, f"{text} may have run already, or killed controllers", remedy, "tasks-held")


def of_pools_down(problems: Mapping[str, str]) -> Finding:
    """Return the finding about pools that don't answer, so that their servers and volumes can't be managed.

    `problems` is by name.
    """
    if len(problems) == 1:
        ((name, problem),) = problems.items()
        text = f"pool {name} does not answer ({problem.removeprefix(f'pool {name}: ')})"
    else:
        text = f"pools {listed(sorted(problems), 'and')} do not answer"
    whose = "its" if len(problems) == 1 else "each one's"
    return Finding(
        Level.ATTENTION, text, f"check {whose} master and the network to it, and see `ringstead pool list`", "pool-down"
    )

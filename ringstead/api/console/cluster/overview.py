"""The first page: whether anything is down or at risk, then capacity, traffic, backups and tasks.

Administrators see the cluster, everybody else their project.

Invariants:
- The headline is green only if nothing is down, nothing has a single copy, and every part has answered.
- The page is most needed when something is broken. A part that fails or hangs becomes a line that says so.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final

import trio

from proxy.monitoring.health.room_history import RoomHistory
from proxy.monitoring.health.verdict import HealthVerdict, Level
from proxy.sites.watch import trouble_text
from proxy.store.bucket_settings.quota_limits import ACCOUNT_QUOTA, quota_of
from proxy.store.model import NoSuchAccount, StoreError
from ringstead.api.console.cloud.server_health import project_findings
from ringstead.api.console.cloud.things import database_parts, link, pools_of
from ringstead.api.console.cluster import ring_disks
from ringstead.api.console.cluster.backup_summary import BackupSummaries, backup_tile
from ringstead.api.console.cluster.charts import chart
from ringstead.api.console.cluster.health import HealthWatch, finding_cell, health_facts
from ringstead.api.console.cluster.host_tiles import host_tiles
from ringstead.api.console.cluster.layouts import layout_tables, stored_bytes
from ringstead.api.console.cluster.survey import TONES, Survey, sentence, survey
from ringstead.api.console.frame.routes import SIGNED_IN, Menu, Routes, cloud
from ringstead.api.console.frame.view import (
    Beside,
    Block,
    Button,
    Cell,
    Code,
    Facts,
    Link,
    Meter,
    Notice,
    Page,
    Size,
    Table,
    Tile,
)
from ringstead.api.console.frame.visit import Visit
from ringstead.api.console.site_links import visible_links
from ringstead.health.findings import of_concern
from ringstead.health.survey import Health
from ringstead.processes.findings import Finding, worst_first
from ringstead.processes.ring_disks import of_objects_only, ring_findings
from ringstead.settings.sizes import size_text
from ringstead_common.duration_text import forecast_duration, short_duration
from scheduler.answers.projects import QuotaDetails
from scheduler.errors import ErrorKind, ServiceError
from scheduler.pools.safety.ring import RingHealth
from scheduler.records.types import ServerRecord, TaskRecord
from scheduler.requests.backups import ShowProtection
from scheduler.requests.databases import ListDatabases
from scheduler.requests.projects import ShowQuota
from scheduler.requests.servers import SummarizeServers
from scheduler.requests.stats import ListHostStats, ListStorageUsage
from scheduler.requests.tasks import ListFailed, ListTasks, WaitForTask
from scheduler.service.infrastructure.database_health import database_concerns
from scheduler.tasks.holds import is_held
from scheduler.tasks.task_names import stage_text, task_text

routes = Routes()

PART_S_MAX: Final = 4.0
CONCERNS_SHOWN: Final = 8
_DRAWN_APART: Final = (
    "objects:", "clocks:", "device-", "disks-filling:", "ring-disks:", "replication:", "tasks-held:", "backup-failed:",
)  # fmt: skip
"""The keys of findings for which this page asks by itself, so that it shows them however long other machines take."""
_NO_CONTROLLER: Final = Finding(Level.ATTENTION, "servers can't be shown or managed", "try again soon", "no-controller")
HEADLINES: Final = {
    Level.WELL: "All data is safe",
    Level.ATTENTION: "No copy is missing, but the cluster needs attention",
    Level.FEWER_COPIES: "Some data has fewer copies than it should",
    Level.FAILING: "Requests are failing",
}


@dataclass
class _Parts:
    survey: Survey
    project: str
    """Empty: all."""
    concerns: list[Cell] = field(default_factory=list)
    tiles: list[Block] = field(default_factory=list)
    charts: list[Block] = field(default_factory=list)
    rest: list[Block] = field(default_factory=list)
    ring: RingHealth | None = None
    health: Health | None = None
    findings: list[Finding] = field(default_factory=list)
    host_tiles: list[Block] = field(default_factory=list)


@routes.page("/", "Overview", SIGNED_IN, menu=Menu("", "home"))
async def overview(visit: Visit) -> Page:
    visit.shared(HealthWatch).begin()
    parts = _Parts(await survey(visit), "" if visit.admin else visit.project)
    if visit.admin:
        parts.concerns += _concerns(parts.survey)
        parts.charts += _traffic(visit)
        await _add("Capacity", _capacity, visit, parts)
    elif visit.user.iam is None and not visit.user.guest:
        await _add("Storage", _project_storage, visit, parts)
    await _add("Disks on the ring", _ring_disks, visit, parts)
    await _health(visit, parts)
    if visit.may("server.list"):
        await _add("The state of servers", _server_health, visit, parts)
        await _add("The state of databases", _database_health, visit, parts)
        await _add("Servers", _hosts if visit.admin else _project_servers, visit, parts)
        await _add("Failures", _failures, visit, parts)
        await _add("Tasks", _tasks, visit, parts)
        await _add("Backups", _backups, visit, parts)
    if parts.survey.verdict.level != Level.FAILING:
        await _add("Replication", _replication, visit, parts)
    rows: list[Block] = [Beside(row) for row in (parts.tiles, parts.host_tiles) if row]
    if (health := parts.health) and (health.cloud or health.machines.hosts.ports):
        rows.append(Beside([health_facts(health, parts.survey.verdict), *parts.rest]))
        parts.rest.clear()
    rows += layout_tables(parts.survey) if visit.admin else []
    rows += [Beside(row) for row in (parts.charts, [*parts.rest, _endpoints(visit)]) if row]
    return Page("Overview", [*_statements(visit, parts), *rows], styles=["cluster.css"])


@routes.query("/task", cloud("task.show"))
async def task_progress(visit: Visit) -> dict[str, object]:
    task = await visit.ask(WaitForTask(visit.integer("id"), project="" if visit.admin else visit.project))
    words = stage_text(task)
    return {
        "state": task.state.value,
        "stage": task.stage,
        "stage_text": words,
        "progress": task.progress,
        "error": task.error,
    }


async def _add(what: str, part: Callable[[Visit, _Parts], Awaitable[None]], visit: Visit, parts: _Parts) -> None:
    try:
        with trio.fail_after(PART_S_MAX):
            await part(visit, parts)
    except (StoreError, ServiceError, trio.TooSlowError) as error:
        parts.concerns.append(f"{what} can't be shown in full: {str(error) or 'no answer in time'}.")


def headline(verdict: HealthVerdict, *, has_concerns: bool) -> Notice:
    """Green only if nothing below it says otherwise."""
    if verdict.lost and verdict.level != Level.FAILING:
        return Notice("Some objects are lost", "bad", buttons=[Button("/services")])
    if verdict.level == Level.WELL and verdict.caveat:
        return Notice("One disk failure can lose data", "warn", buttons=[Button("/devices")])
    if verdict.level == Level.WELL and has_concerns:
        return Notice("No object is missing a copy", buttons=[Button("/topology")])
    return Notice(HEADLINES[verdict.level], TONES[verdict.level], buttons=[Button("/topology")])


def _ring_headline(ring: RingHealth | None, findings: Sequence[Finding], verdict: HealthVerdict) -> Notice | None:
    """Return a headline about the disks on the ring, if they are worse off than the objects."""
    states = {trouble.state for trouble in ring.troubles} if ring else set()
    text = next((text for state, text in ring_disks.HEADLINES.items() if state in states), "")
    level = max((finding.level for finding in findings), default=Level.WELL)
    return Notice(text, TONES[level]) if text and level > verdict.level else None


def worst_headline(first: Notice, findings: Sequence[Finding], level: Level) -> Notice:
    """The headline on the data, whose `level` is given, unless the findings are worse. They come worst first."""
    if first.tone == "bad":
        return first
    if down := next((one for one in findings if one.is_outage or one.level == Level.FAILING), None):
        return Notice(down.headline, "bad")
    if findings and (findings[0].level > level or first.tone != "warn"):
        return Notice(findings[0].headline, "warn")
    return first


def _statements(visit: Visit, parts: _Parts) -> Iterator[Notice]:
    of_ring, findings = ring_findings(parts.ring), worst_first(parts.findings)
    verdict = of_objects_only(parts.survey.verdict, [*of_ring, *findings])
    said = [str(verdict), verdict.detail] if visit.admin else []
    said.insert(0 if verdict.level == Level.WELL else len(said), verdict.caveat)  # first the reason for the headline
    first = _ring_headline(parts.ring, of_ring, verdict) or headline(verdict, has_concerns=bool(parts.concerns))
    first = worst_headline(first, findings, max([verdict.level, *(one.level for one in of_ring)]))
    reasons = [one for one in findings if one.is_outage or one.headline == first.text][:CONCERNS_SHOWN]
    grave = [str(one) for one in of_ring if visit.admin and one.level >= Level.FEWER_COPIES]
    yield replace(first, details=[*map(finding_cell, reasons), *map(sentence, (*grave, *said))])
    if concerns := [*(finding_cell(one) for one in findings if one not in reasons), *parts.concerns]:
        more = [f"And {len(concerns) - CONCERNS_SHOWN:,} more."] if concerns[CONCERNS_SHOWN:] else []
        yield Notice("Needs attention", "warn", [*concerns[:CONCERNS_SHOWN], *more])


def _concerns(found: Survey) -> Iterator[Link]:
    for disk in found.disks:
        if disk.state.tone in ("warn", "bad"):
            yield Link(f"Device {disk.title} is {disk.state.text}.", "/devices")
        elif disk.figures and disk.figures.corrupt:
            yield Link(f"Device {disk.title} has returned corrupt data. Check its disk.", "/devices")
    if counted := found.census.counts.text:
        yield Link(f"This machine's daemons report: {counted}.", "/services")
    if len(found.rings) > 1:
        yield Link("Data is moving to a new ring.", "/ring")
    if not found.daemons:
        yield Link("The background services of this machine don't answer. Its repairs have stopped.", "/services")
    for name, daemon in found.daemons.items():
        if daemon["failing"] or daemon["statistics"]["paused"]:
            yield Link(f"The {name} is {'failing' if daemon['failing'] else 'paused'}.", "/services")
    for process in found.processes:
        if (state := found.process_state(process)) != "ready":
            yield Link(f"Process {process['name']} is {state}.", "/services")


def _traffic(visit: Visit) -> Iterator[Block]:
    if samples := visit.backend.request_rates.samples:
        times_s, requests, errors, received, sent = zip(*samples, strict=True)
        note = "proxies of this machine"
        yield chart("Requests", times_s, {"All": requests, "Errors": errors}, lambda rate: f"{rate:,.1f}/s", note)
        yield chart("Traffic", times_s, {"In": received, "Out": sent}, lambda rate: f"{size_text(rate)}/s", note)


def _stored(found: Survey) -> Tile:
    if not any(disk.figures for disk in found.disks):
        return Tile("Stored", "Unknown", "No device answers")
    used = size_text(sum(disk.used_bytes for disk in found.disks))
    note = f"{used} with {'redundancy' if found.census.held else 'copies'}"
    return Tile(
        "Stored", Size(stored_bytes(found)), "Estimated: a device is down or filling" if found.unmeasured else note
    )


async def _capacity(visit: Visit, parts: _Parts) -> None:
    disks, room, now_s = parts.survey.disks, parts.survey.verdict.room, visit.backend.clock()
    up = Link(f"{sum(disk.figures is not None for disk in disks):,} of {len(disks):,}", "/devices")
    parts.tiles += [
        Tile("Devices up", up, f"Zones: {len({disk.zone for disk in disks})}"),
        _stored(parts.survey),
    ]
    if room is None:
        return
    history, layouts = RoomHistory(visit.backend.store), parts.survey.verdict.layouts
    samples = await history.samples()
    ahead, note = await history.soonest(room, layouts), "No forecast yet"
    if ahead is not None:
        note = "Not filling up" if ahead.full_in_s is None else f"Full in about {forecast_duration(ahead.full_in_s)}"
        if ahead.soon:
            parts.concerns.append(Link(f"{note}: add devices or delete data.", "/devices"))
        left = {"Now": [*(one.room_bytes for one in samples), room.size_bytes]}
        parts.charts.append(chart("Room left", [*(one.time_s for one in samples), now_s], left, size_text, note))
    title = "Room if replicated" if layouts else "Room left"
    if room.at_least:
        title += ", at least"
    parts.tiles.append(Tile(title, Size(room.size_bytes), note))


async def _project_storage(visit: Visit, parts: _Parts) -> None:
    buckets, objects, size_bytes, quota = 0, 0, 0, None
    with suppress(NoSuchAccount):
        info = await visit.backend.store.head_account(visit.user.account)
        buckets, objects, size_bytes = info.container_count, info.object_count, info.size_bytes
        quota = quota_of(info.metadata, ACCOUNT_QUOTA)
    parts.tiles += [
        Tile("Buckets", Link(f"{buckets:,}", "/buckets"), f"Objects: {objects:,}"),
        Tile("Stored", Size(size_bytes), _quota(size_bytes, quota.size_bytes if quota else None, size_text)),
    ]


async def cloud_quota(visit: Visit, project: str) -> QuotaDetails | None:
    """Return a project's quota in the cloud; None without a cloud, and if its name is good for buckets only."""
    if visit.backend.cloud is None:
        return None
    try:
        found = await visit.ask(ShowQuota(project))
    except ServiceError as error:
        if error.kind is ErrorKind.INVALID:
            return None
        raise
    return found


async def _project_servers(visit: Visit, parts: _Parts) -> None:
    found = await cloud_quota(visit, visit.project)
    if found is None:
        return
    parts.tiles += [
        Tile("Servers", Link(f"{found.usage.servers:,}", "/servers"), _quota(found.usage.servers, found.quota.servers)),
        Tile("Volumes", Link(f"{found.usage.volumes:,}", "/volumes"), _quota(found.usage.volumes, found.quota.volumes)),
    ]


def _quota(used: int, limit: int | None, text: Callable[[int], str] = str) -> Cell:
    return "No quota" if limit is None else Meter(used / limit if limit else 1, f"of {text(limit)}")


async def _hosts(visit: Visit, parts: _Parts) -> None:
    stats = await visit.ask(ListHostStats())
    told = {one.subject for one in parts.findings if one.kind.startswith("host-")}
    closed = (one.host for one in stats if one.host.state != "up" and one.host.name not in told)
    parts.concerns += [Link(f"Host {host.name}: {host.state}.", "/hosts") for host in closed]
    parts.host_tiles += host_tiles(stats, await visit.ask(ListStorageUsage()))


async def _health(visit: Visit, parts: _Parts) -> None:
    """Members learn only that something is down."""
    health, problem = await visit.shared(HealthWatch).result()
    if problem:
        parts.concerns.append(problem if visit.admin else "The cluster's health can't be shown in full.")
    if health and visit.admin:
        here = f"service:{visit.backend.proxy.node}/"
        parts.health = health
        parts.findings += [one for one in health.findings if not one.key.startswith((*_DRAWN_APART, here))]
    elif health and any(one.is_outage or one.kind.endswith("-down") for one in health.findings):
        parts.concerns.append("A part of the cluster is down. Administrators see which.")
    is_told = any(one.kind == _NO_CONTROLLER.kind for one in parts.findings)
    if visit.backend.cloud is None and visit.backend.has_cloud() and not is_told:
        parts.findings.append(_NO_CONTROLLER)


async def _server_health(visit: Visit, parts: _Parts) -> None:
    """The servers' health for members, and for administrators while the survey says nothing of the servers."""
    if parts.health is None or parts.health.cloud is None:
        servers = await visit.ask(SummarizeServers(parts.project))
        records = [one.record for one in servers]
        parts.findings += project_findings(records, pools_of(visit).links, await database_parts(visit))


async def _database_health(visit: Visit, parts: _Parts) -> None:
    if parts.health is None or parts.health.cloud is None:
        parts.findings += map(of_concern, database_concerns(await visit.ask(ListDatabases(parts.project))))


async def _ring_disks(visit: Visit, parts: _Parts) -> None:
    parts.ring = await ring_disks.ring_health(visit)
    if parts.ring and visit.admin:
        lesser = (finding for finding in ring_findings(parts.ring) if finding.level < Level.FEWER_COPIES)
        parts.concerns += [Link(sentence(str(finding)), "/storage") for finding in lesser]
        parts.tiles.append(ring_disks.ring_tile(parts.ring))


async def _failures(visit: Visit, parts: _Parts) -> None:
    for record in await visit.ask(ListFailed(parts.project)):
        kind, path = ("Server", "/servers/show") if isinstance(record, ServerRecord) else ("Volume", "/volumes/show")
        named, owner = link(record, path), "" if parts.project else f" of project {record.project}"
        parts.concerns.append(replace(named, text=f"{kind} {named.text}{owner} has failed."))


async def _backups(visit: Visit, parts: _Parts) -> None:
    found = await visit.shared(BackupSummaries).get(parts.project, lambda: visit.ask(ShowProtection(parts.project)))
    if parts.health and not (found and found.problems):  # the survey also knows of failed backups without a schedule
        parts.findings += [one for one in parts.health.findings if one.kind == "backup-failed"]
    if found is None:
        parts.tiles.append(Tile("Backed up", "…", "Counting backups"))
        return
    parts.concerns += [Link(problem, "/backups", {"all": "1"}) for problem in found.problems]
    if found.count is not None:
        parts.tiles.append(backup_tile(found.count, found.ages_s))


async def _replication(visit: Visit, parts: _Parts) -> None:
    """A remote's trouble is a concern. It leaves the headline alone, which is about the data here."""
    report, now_us = await visible_links(visit), visit.backend.store.now_us()
    for status in report.troubled:
        text = sentence(trouble_text(status))
        of_bucket = Link(text, "/buckets/replication", {"bucket": status.container.decode()})
        parts.concerns.append(Link(text, "/replication/link", {"id": status.link.id}) if visit.admin else of_bucket)
    if not report.complete:
        parts.concerns.append("Replication can't be shown in full: no answer in time.")
    if report.statuses:
        in_sync = sum(one.state == "in sync" for one in report.statuses)
        oldest_s = report.oldest_s(now_us)
        note = (
            f"Oldest item: {short_duration(oldest_s)}"
            if oldest_s
            else f"{in_sync:,} of {len(report.statuses):,} in sync"
        )
        parts.tiles.append(Tile("Replication backlog", Link(f"{report.backlog:,}", "/replication"), note))


def _task_title(task: TaskRecord) -> str:
    return f"{task_text(task)} {task.data.subject_name}".rstrip()


async def _tasks(visit: Visit, parts: _Parts) -> None:
    tasks = await visit.ask(ListTasks(project=parts.project))
    parts.concerns += [
        Link(f"Task {task.id} ({_task_title(task)}) is {task.error}.", "/") for task in tasks if is_held(task)
    ]
    parts.rest.append(
        Table(
            tasks,
            {
                "Task": _task_title,
                "Project": lambda task: task.project,
                "Progress": lambda task: Meter(task.progress, task.error or stage_text(task), progress=True),
                "Age": lambda task: short_duration(max(0.0, visit.backend.store.now_us() / 1e6 - task.created_s)),
            },
            title="Running tasks",
            empty="No task is running.",
        )
    )


def _endpoints(visit: Visit) -> Facts:
    store, own = visit.backend.store_url(visit.request), visit.backend.url(visit.request)
    addresses = {"S3": store, "Swift": f"{store}/auth/v1.0", "OpenStack": f"{own}/identity/v3"}
    return Facts("Endpoints", {name: Code(address, copy=True) for name, address in addresses.items()})

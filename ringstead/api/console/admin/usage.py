"""The report of `ringstead usage`, by month. Administrators see all projects, others their own."""

from __future__ import annotations

import csv
import io
from dataclasses import astuple, fields
from datetime import UTC, datetime

from starlette.responses import Response

from proxy.metering.counters import Counters
from proxy.metering.ledger import Ledger
from ringstead.api.console.frame.routes import Menu, Routes, Rule
from ringstead.api.console.frame.view import Button, Page, Refused, Size, Table
from ringstead.api.console.frame.visit import Visit
from ringstead.api.core import rights
from ringstead.api.usage.report import Period, ProjectUsage, parse_period, report
from scheduler.requests.projects import ShowUsage

routes = Routes()

_DAY_S = 86_400
_READER = Rule("reader", lambda visit: rights.is_reader(visit.user))


def _month(at_s: float, form: str = "%Y-%m") -> str:
    return format(datetime.fromtimestamp(at_s, UTC), form)


def _period(visit: Visit) -> Period:
    """The month that the query names; by default this one."""
    now_s = visit.backend.clock()
    try:
        first = parse_period(_month(parse_period(visit.text("month", ""), "", now_s).start_s), "", now_s)
        return parse_period(_month(first.start_s), _month(first.start_s + 31 * _DAY_S), now_s)
    except ValueError:
        raise Refused("Name a month that has begun, such as 2026-11.") from None


async def _report(visit: Visit, month: Period) -> list[ProjectUsage]:
    backend, project = visit.backend, "" if visit.admin else visit.project
    period = Period(month.start_s, min(month.end_s, backend.clock()))
    cloud = (await visit.ask(ShowUsage(*period, project))).totals() if backend.has_cloud() else {}
    return await report(Ledger(backend.store, Counters(backend.proxy.socket_dir)), cloud, period, project)


@routes.page("/usage", "Usage", _READER, menu=Menu("", "chart-bar", 10))
async def usage(visit: Visit) -> Page:
    month = _period(visit)
    lines, ended = await _report(visit, month), month.end_s < visit.backend.clock()
    objects = Table(
        lines,
        {
            "Project": lambda one: one.project,
            "GiB-hours": lambda one: one.object_gib_hours,
            "Reads": lambda one: one.reads,
            "Writes": lambda one: one.writes,
            "Received": lambda one: Size(one.received_bytes),
            "Sent": lambda one: Size(one.sent_bytes),
        },
        title="Objects",
        empty="Nothing was stored or requested.",
    )
    servers = Table(
        [one for one in lines if one.server_hours or one.volume_gib_hours or one.backup_gib_hours],
        {
            "Project": lambda one: one.project,
            "Server hours": lambda one: one.server_hours,
            "vCPU hours": lambda one: one.vcpu_hours,
            "Memory GiB-hours": lambda one: one.memory_gib_hours,
            "Disk GiB-hours": lambda one: one.disk_gib_hours,
            "Volume GiB-hours": lambda one: one.volume_gib_hours,
            "Backup GiB-hours": lambda one: one.backup_gib_hours,
        },
        title="Servers and volumes",
        empty="There were none.",
        name="server-",
    )
    buttons = [Button("/usage", {"month": _month(month.start_s - 1)}, "Previous month")]
    if ended:
        buttons.append(Button("/usage", {"month": _month(month.end_s)}, "Next month"))
    buttons.append(Button("/usage/export", {"month": _month(month.start_s)}))
    subtitle = f"{_month(month.start_s, '%B %Y')}{'' if ended else ' so far'}, in UTC."
    tables = [objects, servers] if visit.backend.cloud else [objects]
    return Page("Usage", tables, subtitle=subtitle, buttons=buttons, live=not ended)


@routes.page("/usage/export", "Export CSV", _READER)
async def export(visit: Visit) -> Response:
    month, text = _period(visit), io.StringIO()
    writer = csv.writer(text)
    writer.writerow(field.name for field in fields(ProjectUsage))
    for line in await _report(visit, month):
        is_formula = line.project.lstrip().startswith(("=", "+", "-", "@"))
        project = f"'{line.project}" if is_formula else line.project
        writer.writerow([project, *astuple(line)[1:]])
    headers = {"Content-Disposition": f'attachment; filename="usage-{_month(month.start_s)}.csv"'}
    return Response(text.getvalue(), 200, headers, "text/csv")

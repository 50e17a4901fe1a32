"""The usage report at /usage/v1, and its servers in the form of Nova's os-simple-tenant-usage."""

from __future__ import annotations

from proxy.metering.counters import Counters
from proxy.metering.ledger import Ledger
from ringstead.api.core.call import Call, Json, time_us, time_z
from ringstead.api.core.errors import ApiError
from ringstead.api.core.routes import Api, Routes, Rule
from ringstead.api.usage.report import Period, parse_period, report
from scheduler.answers.projects import UsageHistory
from scheduler.claims.history import Span
from scheduler.requests.projects import ShowUsage
from scheduler.requests.servers import ListServers

routes = Routes("/v1")
compute_routes = Routes("/v2.1/os-simple-tenant-usage")
API = Api("usage", [routes])


@routes.get("/projects", Rule.ADMIN)
async def list_usage(call: Call) -> Json:
    return await _report(call, "")


@routes.get("/projects/{project}", Rule.READER)
async def show_usage(call: Call) -> Json:
    return await _report(call, _own_project(call))


async def _report(call: Call, project: str) -> Json:
    backend, period = call.backend, _period(call)
    cloud = (await call.ask(ShowUsage(*period, project))).totals() if backend.has_cloud() else {}
    lines = await report(Ledger(backend.store, Counters(backend.proxy.socket_dir)), cloud, period, project)
    return {"start": time_z(period.start_s), "end": time_z(period.end_s), "projects": lines}


@compute_routes.get("", Rule.ADMIN)
async def list_tenant_usage(call: Call) -> Json:
    return {"tenant_usages": await _tenant_usages(call, "", detailed=call.query.flag("detailed", False))}


@compute_routes.get("/{project}", Rule.READER)
async def show_tenant_usage(call: Call) -> Json:
    return {"tenant_usage": next(iter(await _tenant_usages(call, _own_project(call), detailed=True)), {})}


async def _tenant_usages(call: Call, project: str, *, detailed: bool) -> list[Json]:
    """The first page has everything. Clients ask on with the last server as the marker until a page is empty."""
    if call.query.text("marker", ""):
        return []
    history = await call.ask(ShowUsage(*_period(call), project))
    states = {each.record.id: each.record.state.value for each in await call.ask(ListServers(project=project))}
    spans = history.by_project()
    return [
        {
            "tenant_id": name,
            "start": time_us(history.start_s),
            "stop": time_us(history.end_s),
            "total_hours": total["server_hours"],
            "total_vcpus_usage": total["vcpu_hours"],
            "total_memory_mb_usage": total["memory_gib_hours"] * 1024,
            "total_local_gb_usage": total["disk_gib_hours"],
            **({"server_usages": _server_usages(history, spans[name], states)} if detailed else {}),
        }
        for name, total in history.totals().items()
        if total["server_hours"]
    ]


def _server_usages(history: UsageHistory, spans: list[Span], states: dict[str, str]) -> list[Json]:
    """One entry for each server, with its last size."""
    servers: dict[str, list[Span]] = {}
    for span in spans:
        if span.vcpus:
            servers.setdefault(span.owner, []).append(span)
    return [
        {
            "instance_id": server_id,
            "name": (last := own[-1]).name,
            "tenant_id": last.project,
            "flavor": last.flavor,
            "state": states.get(server_id, "terminated"),
            "vcpus": last.vcpus,
            "memory_mb": last.memory_mib,
            "local_gb": -(-last.disk_bytes // 1024**3),
            "hours": sum(span.hours(history.start_s, history.end_s) for span in own),
            "uptime": int((last.end_s or history.end_s) - own[0].start_s),
            "started_at": time_us(own[0].start_s),
            "ended_at": last.end_s and time_us(last.end_s),
        }
        for server_id, own in servers.items()
    ]


def _own_project(call: Call) -> str:
    project = call.path("project")
    if project != call.project and not call.admin:
        raise ApiError(403, "only administrators may see the usage of another project")
    return project


def _period(call: Call) -> Period:
    try:
        return parse_period(call.query.text("start", ""), call.query.text("end", ""), call.backend.clock())
    except ValueError as error:
        raise ApiError(400, str(error)) from None

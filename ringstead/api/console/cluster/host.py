"""The page of one host."""

from __future__ import annotations

from collections.abc import Iterator

from ringstead.api.console.cloud.meters import cpu_cell, memory_cell
from ringstead.api.console.cloud.things import state_badge
from ringstead.api.console.cluster.fencing import failure_notices
from ringstead.api.console.cluster.hosts import ACTIONS, host_memory, host_state, host_vcpus, offers
from ringstead.api.console.cluster.load import SHORT_PERIODS, STYLES, load_charts, period_of
from ringstead.api.console.cluster.storage import usage_columns
from ringstead.api.console.frame.routes import CLOUD_ADMIN, Routes
from ringstead.api.console.frame.view import (
    Beside,
    Block,
    Button,
    Cell,
    Code,
    Facts,
    Link,
    Notice,
    Page,
    Size,
    Table,
    Time,
)
from ringstead.api.console.frame.visit import Visit
from scheduler.answers.hosts import HostStats
from scheduler.formats.public_names import zone_label
from scheduler.records.types import ServerState
from scheduler.requests.stats import ListServerStats, ListStorageUsage, ShowHostStats

routes = Routes()


@routes.page("/hosts/show", "Host", CLOUD_ADMIN)
async def show(visit: Visit) -> Page:
    period = period_of(visit)
    stats, series = await visit.ask(ShowHostStats(visit.exact("name"), period))
    host = stats.host
    servers = Table(
        await visit.ask(ListServerStats(host=host.id)),
        {
            "Name": lambda one: Link(one.name, "/servers/metrics", {"name": one.id, "project": one.project}),
            "Project": lambda one: one.project,
            "State": lambda one: host_state(host) if host.is_down else state_badge(ServerState(one.state)),
            "CPU": lambda one: cpu_cell(one.load, one.vcpus),
            "Memory": lambda one: memory_cell(one.load, one.memory_bytes),
        },
        title="Servers",
        empty="No servers are here.",
        name="server-",
    )
    storage = Table(
        [one for one in await visit.ask(ListStorageUsage()) if host.id in one.storage.host_ids],
        usage_columns(),
        title="Storage",
        empty="It reaches no storage.",
        name="storage-",
    )
    charts = load_charts(period, series, host.processors, stats.memory_bytes)
    return Page(
        host.name,
        [*(await failure_notices(visit, [host]) or _notices(stats)), _facts(stats), *charts, servers, storage],
        subtitle=host_state(host),
        buttons=[Button(path, {"name": host.id}) for path in ACTIONS if offers(host, path)],
        crumbs=[Link("Hosts", "/hosts")],
        styles=STYLES,
        live=period in SHORT_PERIODS,
    )


def _notices(stats: HostStats) -> Iterator[Notice]:
    if stats.host.is_down:
        yield Notice("It cannot be reached", "bad", [stats.host.problem, "This page shows what was last known."])
    elif stats.problem:
        yield Notice("Its load cannot be measured", "warn", [stats.problem])


def _facts(stats: HostStats) -> Block:
    host, facts = stats.host, stats.facts
    machine: dict[str, Cell] = {
        "Hypervisor": stats.hypervisor,
        "Version of its pool": host.version,
        "Address": Code(facts.address) if facts and facts.address else "",
        "CPUs": host.processors,
        "Memory": Size(stats.memory_bytes),
        "Booted": Time(facts.booted_s if facts else 0),
    }
    placement: dict[str, Cell] = {
        "Zone": Link(zone_label(host.zone), "/topology", {"zone": host.zone}),
        "Pool": host.pool,
        "Memory claimed": host_memory(host),
        "vCPUs claimed": host_vcpus(host),
        "Tags": ", ".join(host.tags),
        "ID": Code(host.id),
    }
    return Beside([Facts("Machine", machine), Facts("Placement", placement)])

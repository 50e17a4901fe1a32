"""The tab of a server with its graphs."""

from __future__ import annotations

from dataclasses import replace

from ringstead.api.console.cloud import things
from ringstead.api.console.cloud.servers import server_page
from ringstead.api.console.cluster.load import STYLES, load_charts, period_of
from ringstead.api.console.frame.routes import Routes, cloud
from ringstead.api.console.frame.view import Notice, Page
from ringstead.api.console.frame.visit import Visit
from scheduler.requests.servers import ShowServer
from scheduler.requests.stats import ShowServerStats

routes = Routes()


@routes.page("/servers/metrics", "Metrics", cloud("server.stats-show"))
async def metrics(visit: Visit) -> Page:
    server, _ = await visit.ask(ShowServer(*things.shown(visit)))
    period = period_of(visit)
    stats, series = await visit.ask(ShowServerStats(server.record.id, server.record.project, period))
    blocks = load_charts(period, series, stats.vcpus, stats.memory_bytes)
    if stats.load is None and not server.silence:
        blocks.insert(
            0, Notice("No current measurements", details=["Metrics appear within a minute after the server starts."])
        )
    return replace(server_page(visit, server, blocks), styles=STYLES)

"""The tabs with the graphs of a server, a volume and a load balancer."""

from __future__ import annotations

from dataclasses import replace

from ringstead.api.console.cloud import balancers, things, volumes
from ringstead.api.console.cloud.servers import server_page
from ringstead.api.console.cluster.load import (
    SHORT_PERIODS,
    STYLES,
    balancer_charts,
    load_charts,
    period_of,
    volume_charts,
)
from ringstead.api.console.frame.routes import Routes, cloud
from ringstead.api.console.frame.view import Block, Notice, Page
from ringstead.api.console.frame.visit import Visit
from scheduler.requests.balancers import ShowBalancer
from scheduler.requests.servers import ShowServer
from scheduler.requests.stats import ShowBalancerStats, ShowServerStats, ShowVolumeStats
from scheduler.requests.volumes import ShowVolume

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
    return replace(server_page(visit, server, blocks), styles=STYLES, live=period in SHORT_PERIODS)


@routes.page("/volumes/metrics", "Metrics", cloud("volume.stats-show"))
async def volume_metrics(visit: Visit) -> Page:
    volume, period = await visit.ask(ShowVolume(*things.shown(visit))), period_of(visit)
    stats, series = await visit.ask(ShowVolumeStats(volume.record.id, volume.record.project, period))
    idle = Notice("No current measurements", details=["A volume is measured while a running server has it."])
    blocks: list[Block] = [idle] if stats.load is None else []
    blocks += volume_charts(period, series)
    return replace(volumes.volume_page(volume, blocks), styles=STYLES, live=period in SHORT_PERIODS)


@routes.page(f"{balancers.PATH}/metrics", "Metrics", cloud("load-balancer.stats-show"))
async def balancer_metrics(visit: Visit) -> Page:
    balancer, period = await visit.ask(ShowBalancer(*things.shown(visit))), period_of(visit)
    stats, series = await visit.ask(ShowBalancerStats(balancer.record.id, balancer.record.project, period))
    idle = Notice("No current measurements", details=["Running listeners are measured, except for UDP."])
    blocks: list[Block] = [idle] if stats.load is None else []
    blocks += balancer_charts(period, series)
    return replace(balancers.balancer_page(balancer, blocks), styles=STYLES, live=period in SHORT_PERIODS)

"""What projects may hold and do hold, and figures of the controller that answers."""

from __future__ import annotations

from dataclasses import fields, replace
from typing import Final

from scheduler.answers.projects import QuotaDetails, Statistics
from scheduler.drivers.replication import RING_SR
from scheduler.errors import RequestError
from scheduler.lifecycle.held_operations import held_count
from scheduler.placement.claim import Quota, Role
from scheduler.pools.storage_choice import read_default
from scheduler.records import store
from scheduler.records.types import PoolRecord
from scheduler.requests.projects import SetQuota, ShowQuota, ShowStatistics
from scheduler.service.service import Context, handles
from scheduler.tasks.task_guard import mark_refusals
from scheduler.transactions.operations import check_name, open_task_count

_NOT_CONNECTED: Final = "not connected; the controller's log says why"


@handles(ShowQuota)
async def show_quota(request: ShowQuota, context: Context) -> QuotaDetails:
    return await _quota(context, request.project)


@handles(SetQuota)
async def set_quota(request: SetQuota, context: Context) -> QuotaDetails:
    quota = (await _quota(context, request.project)).quota
    for name in [each.name for each in fields(Quota)]:
        value = getattr(request, name)
        if value is not None and value < -1:
            raise RequestError(f"{name} {value}: a quota is a number, or -1 for the default")
        if value is not None:
            quota = replace(quota, **{name: None if value == -1 else value})
    tools = context.tools
    await tools.database.block(lambda: tools.claims.set_quota(request.project, quota))
    return await _quota(context, request.project)


async def _quota(context: Context, project: str) -> QuotaDetails:
    check_name("project", project)
    tools = context.tools
    if getattr(tools.claims, "engine", None) is not tools.database.engine:
        return QuotaDetails(project, *await tools.database.block(lambda: tools.claims.quota(project)))
    return QuotaDetails(project, *await tools.database.block_cached(tools.claims.quota, project))


@handles(ShowStatistics)
async def show_statistics(request: ShowStatistics, context: Context) -> Statistics:
    controller = context.controller
    pools = await controller.read(lambda connection: store.all_of(connection, PoolRecord))
    links = controller.tools.pools.links
    problems = {pool.name: links[pool.id].problem if pool.id in links else _NOT_CONNECTED for pool in pools}
    problems = {name: problem for name, problem in problems.items() if problem}
    claims = await controller.tools.database.block(lambda: list(controller.tools.claims.all()))
    has_ring = any(sr.sr_id == RING_SR for sr in controller.chooser.srs())
    return Statistics(
        controller.executor.statistics(),
        servers=sum(1 for claim in claims if claim.project and claim.host is not None and claim.role is Role.HELD),
        pools=len(pools),
        pools_down=len(problems),
        open_tasks=await controller.read(open_task_count),
        held_tasks=await controller.read(held_count),
        pool_problems=problems,
        mark_refusals=mark_refusals(controller.tools.pools),
        suggests_ring=has_ring and not await controller.read(read_default),
    )

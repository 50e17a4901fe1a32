"""What projects may hold and do hold, and figures of the controller that answers."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, fields, replace
from typing import ClassVar, Final

from scheduler.drivers.replication import RING_SR
from scheduler.errors import RequestError
from scheduler.lifecycle.executor import ExecutorStatistics
from scheduler.lifecycle.held_operations import held_count
from scheduler.lifecycle.operations import check_name, open_task_count
from scheduler.lifecycle.storage_choice import read_default
from scheduler.lifecycle.task_guard import mark_refusals
from scheduler.placement.claim import ProjectUsage, Quota, Role
from scheduler.records import store
from scheduler.records.types import PoolRecord
from scheduler.service.service import Context, Request

_NOT_CONNECTED: Final = "not connected; the controller's log says why"


@dataclass(frozen=True, slots=True)
class QuotaDetails:
    """A project's quota, and what is used of it."""

    project: str
    quota: Quota
    usage: ProjectUsage


@dataclass(frozen=True)
class ShowQuota(Request[QuotaDetails]):
    """What a project may hold and what it does hold."""

    action: ClassVar[str] = "quota.show"
    project: str

    async def perform(self, context: Context) -> QuotaDetails:
        return await _quota(context, self.project)


@dataclass(frozen=True)
class SetQuota(Request[QuotaDetails]):
    """Set what is named; None stays as it is, and -1 is no limit."""

    action: ClassVar[str] = "quota.set"
    project: str
    servers: int | None = None
    vcpus: int | None = None
    memory_mib: int | None = None
    volumes: int | None = None
    disk_bytes: int | None = None

    async def perform(self, context: Context) -> QuotaDetails:
        quota = (await _quota(context, self.project)).quota
        for name in [each.name for each in fields(Quota)]:
            value = getattr(self, name)
            if value is not None and value < -1:
                raise RequestError(f"{name} {value}: a quota is a number, or -1 for none")
            if value is not None:
                quota = replace(quota, **{name: None if value == -1 else value})
        tools = context.controller.tools
        await tools.database.block(lambda: tools.claims.set_quota(self.project, quota))
        return await _quota(context, self.project)


async def _quota(context: Context, project: str) -> QuotaDetails:
    check_name("project", project)
    tools = context.controller.tools
    if getattr(tools.claims, "engine", None) is not tools.database.engine:
        return QuotaDetails(project, *await tools.database.block(lambda: tools.claims.quota(project)))
    return QuotaDetails(project, *await tools.database.block_cached(tools.claims.quota, project))


@dataclass(frozen=True, slots=True)
class Statistics:
    """`executor` is this controller's, the rest the cloud's. `open_tasks` counts those that are not done."""

    executor: ExecutorStatistics
    servers: int
    pools: int
    pools_down: int
    open_tasks: int
    held_tasks: int = 0
    """Open tasks that wait for the operator."""
    pool_problems: Mapping[str, str] = field(default_factory=dict)
    """By name, why each pool that is down cannot be used."""
    mark_refusals: Mapping[str, str] = field(default_factory=dict)
    """By name, why a pool did not permit the last mark of a task."""
    suggests_ring: bool = False
    """The ring could be the default storage, and the operator has not decided."""


@dataclass(frozen=True)
class ShowStatistics(Request[Statistics]):
    """For `ringstead status`."""

    action: ClassVar[str] = "cloud.statistics"

    async def perform(self, context: Context) -> Statistics:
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

"""Offloading a shelved server, and bringing it back. `scheduler.lifecycle.offloading` has the design."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from scheduler.lifecycle import change_operations as changes
from scheduler.service.servers import ServerWork, begin_work
from scheduler.service.service import Context, InProject
from scheduler.service.tasks import await_claim


@dataclass(frozen=True)
class OffloadServer(InProject[ServerWork]):
    """Give back the memory and vCPUs of a shelved server. Its disks and addresses stay."""

    action: ClassVar[str] = "server.offload"

    async def perform(self, context: Context) -> ServerWork:
        return await begin_work(context, lambda d: changes.offload_server(d, self.name, self.project))


@dataclass(frozen=True)
class UnshelveServer(InProject[ServerWork]):
    """Start it. An offloaded one claims a host first: in `zone` if that is given, which becomes its zone."""

    action: ClassVar[str] = "server.unshelve"
    zone: str = ""

    async def perform(self, context: Context) -> ServerWork:
        work = await begin_work(context, lambda d: changes.unshelve_server(d, self.name, self.project, self.zone))
        if work.server.record.is_offloaded:
            await await_claim(context.controller, work.task_id, f"server {work.server.record.name} stays offloaded")
        return work

"""A whole controller on one of the model hosts, and its successors. They share a database that loses nothing."""

from __future__ import annotations

import sys
import uuid
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager, suppress
from functools import cache
from types import SimpleNamespace
from unittest.mock import patch

import trio

from scheduler.claims.sql import SqlClaims
from scheduler.drivers.hypervisor import HypervisorError
from scheduler.errors import SchedulerError
from scheduler.libvirt.agent.servers import building, takeover
from scheduler.libvirt.controller.driver import LibvirtPool
from scheduler.libvirt.controller.hosts import Member
from scheduler.libvirt.wire import Access, Agent
from scheduler.lifecycle import controller
from scheduler.lifecycle.failover import keeper
from scheduler.lifecycle.servers.new_server import NewServer
from scheduler.pools.chooser import RingChooser, TrackedClaims
from scheduler.pools.links import Pools
from scheduler.pools.pool_notes import DatabaseNotes
from scheduler.records import store
from scheduler.records.types import PoolRecord, TaskRecord, TaskState
from scheduler.requests.base import Request
from scheduler.requests.servers import CreateServer, SetServer
from scheduler.service.service import Caller
from scheduler.sql.database import Database
from scheduler.tasks import executor, periodic
from scheduler.tasks.tools import Tools
from tests.scheduler.lifecycle import world as records
from tests.sim.areas.failover.hosts import GIB, SERVER_MIB, Host, Site
from tests.sim.world import Violation, World

SETTINGS = controller.ControllerSettings(look_s=6.0, executor=executor.ExecutorSettings(poll_s=1.0))
"""Looks at the pools cost most of a run."""
OUTAGES = {
    **dict.fromkeys(("pools", "housekeeping"), SchedulerError),
    **dict.fromkeys(("failover", "fencing", "networks"), (SchedulerError, HypervisorError)),
    **dict.fromkeys(("store-audit", "ring-disks"), HypervisorError),
}
"""The errors that a lost host may cause in each periodic job. Any other is a defect, though the runner would retry it."""


@cache
def _database() -> tuple[records.World, bytes]:
    """One engine for all runs, since it keeps the compiled statements."""
    first = records.World(zones=0)
    pool = PoolRecord("hosts", "hosts", "libvirt://cluster", "", "cluster-key", 0, 0, 0.0)
    first.ask(lambda transaction: store.add(transaction.connection, pool))
    first.ask(lambda transaction: records.create_flavor(transaction, "one", SERVER_MIB, 1, GIB))
    return first, first.save()


class Cloud:
    """`home` is the machine of the controller."""

    def __init__(self, site: Site, nursery: trio.Nursery) -> None:
        self.site, self.world, self.nursery = site, site.world, nursery
        self.database, empty = _database()
        self.database.go_back(empty)
        self.database.claims = SqlClaims(self.database.engine, self.database.now_s)
        self.database.new_id = lambda: str(uuid.uuid4())
        self.home, self._scope = site.hosts[0], trio.CancelScope()

    async def start_controller(self, home: Host) -> None:
        """It knows only what the database says."""
        self.stop_controller()
        self.world.note(f"a controller starts on {home.name}")
        shared, chooser = self.database, RingChooser(self.database.claims, trio.current_time)
        database, claims = Database(shared.engine, in_threads=False), TrackedClaims(shared.claims, chooser.apply)
        tools = Tools(database, claims, Pools(lambda _: pool), chooser, shared.shelf, shared.now_s, shared.new_id)
        members = [Member(host.name, f"unix:/nonexistent/{host.name}") for host in self.site.hosts]
        pool = LibvirtPool("hosts", "cluster", Access(b""), lambda: members, DatabaseNotes(tools.database, "hosts"))
        self.controller = controller.Controller(home.name, tools, chooser, lambda _: pool, SETTINGS)
        self.home, self._scope = home, trio.CancelScope()

        async def run(task_status: trio.TaskStatus[None]) -> None:
            with self._scope:
                await self.controller.run(task_status=task_status)

        await self.nursery.start(run)

    def stop_controller(self) -> None:
        self._scope.cancel()

    async def ask(self, request: Request):
        return await self.database.service(self.controller).ask(Caller("root", admin=True), request)

    async def create(self, name: str, host: Host, order: int = 0, restart: str = "", **wanted: object) -> None:
        """A server on the ring. Its build has begun."""
        await self.ask(CreateServer(NewServer(name, "demo", "one", "debian", storage="ring", host=host.name, **wanted)))
        if order or restart:
            await self.ask(SetServer(name, "demo", restart, order))

    def open_tasks(self) -> list[str]:
        found = self.database.ask(
            lambda transaction: store.all_of(transaction.connection, TaskRecord, state=TaskState.OPEN)
        )
        return [f"task {task.kind} is at {task.stage}: {task.error}" for task in found]

    async def until_none(self, limit_s: float, problems: Callable[[], list[str]]) -> None:
        """Raises Violation if there are still problems after that time."""
        deadline_s = trio.current_time() + limit_s
        while found := problems():
            if trio.current_time() >= deadline_s:
                raise Violation(
                    f"after {limit_s:.0f} s: {found}; {self.open_tasks()}; {self.controller.failover.stranded}"
                )
            await trio.sleep(1.0)

    async def until_running(self, limit_s: float, *names: str) -> None:
        await self.until_none(
            limit_s, lambda: [f"{name} is down" for name in sorted({*names} - self.site.running().keys())]
        )


@asynccontextmanager
async def model_cloud(world: World, zones: tuple[int, ...], server_count: int) -> AsyncIterator[Cloud]:
    """With the ring configured. A defect that the controller would only log ends the run."""

    async def call(agent: Agent, call, *_):
        return await site.host(agent.name).call(cloud.home, call)

    def note(event: str, **fields: object) -> None:
        world.note(f"{event} {fields}")

    def fail_job(job, error: Exception, now_s: float, fail=periodic._PeriodicJob.fail) -> None:
        if ExceptionGroup(job.name, [error]).split(OUTAGES.get(job.name.partition("/")[0], ()))[1]:
            world.fail(error)
        fail(job, error, now_s)

    site = Site(world, zones, server_count)
    log = SimpleNamespace(exception=lambda *_, **__: world.fail(sys.exception()), info=note, warning=note)
    with ExitStack() as stack:
        for owner, name, value in (
            (Agent, "call", call),
            (periodic._PeriodicJob, "fail", fail_job),
            (controller, "suppress", lambda *kinds: suppress(*{*kinds} - {Exception})),  # around the first poll
            (building, "_cut_unrecorded", lambda *_: trio.lowlevel.checkpoint()),
            *((module, "cut", Host.cut) for module in (building, takeover)),
            *((module, "log", log) for module in (controller, executor, keeper, periodic)),
        ):
            stack.enter_context(patch.object(owner, name, value))
        async with trio.open_nursery() as nursery:
            cloud = Cloud(site, nursery)
            nursery.start_soon(site.run)
            await cloud.start_controller(site.hosts[0])
            await cloud.until_none(
                30, lambda: [f"{host.name} lacks the ring" for host in site.hosts if not host.digest]
            )
            await cloud.controller.refresher.poll()
            yield cloud
            nursery.cancel_scope.cancel()

"""Controllers that share a database and a pool. Each can die or stall around any transaction or change of the pool."""

from __future__ import annotations

import sys
import uuid
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager
from copy import deepcopy
from dataclasses import replace
from functools import cache, partial
from types import ModuleType, SimpleNamespace
from typing import Any
from unittest.mock import patch

import trio
from sqlalchemy import Engine

from ringstead.api.core.rights import may
from scheduler.claims.sql import SqlClaims
from scheduler.drivers.hypervisor import HypervisorError
from scheduler.errors import ErrorKind, ServiceError
from scheduler.lifecycle import controller
from scheduler.records.secrets import PoolSecrets
from scheduler.requests.base import Request
from scheduler.service.service import Caller
from scheduler.stacks.engine import run, runner
from scheduler.tasks import executor, periodic
from scheduler.testing.hypervisor_memory import MemoryHypervisor
from scheduler.testing.networking_memory import MemoryNetworking
from scheduler.testing.pool_memory import MemoryPool
from tests.scheduler.lifecycle import world as records
from tests.sim.deadly import DeadlyStep
from tests.sim.world import World

ALICE, OPERATOR = Caller("demo:alice", "demo"), Caller("root", admin=True)
LOG_IN = "a request of the stack"
SECRETS = PoolSecrets(bytes(32))
SETTINGS = controller.ControllerSettings(
    look_s=15.0,
    executor=executor.ExecutorSettings(poll_s=3.0),
    self_service=controller.SelfService(vlans=range(100, 120), router_image="debian"),
)
"""Polls cost most of an idle second."""


@cache
def _first(pool_count: int) -> tuple[records.World, bytes, Any]:
    """One engine for all runs, since it keeps the compiled statements."""
    first = records.World(zones=pool_count, hosts=1, memory_gib=16, sr_gib=100, engine=_engine())
    return first, first.save(), first.pools


def _engine() -> Engine:
    """Without an explicit BEGIN, sqlite3 commits a savepoint that is the first write of a transaction."""
    engine = records.memory_engine()
    database = engine.raw_connection().driver_connection
    engine.dialect.do_begin = lambda _: database.execute("BEGIN")
    return engine


class Process:
    """One life of a controller."""

    def __init__(self, cloud: Cloud, name: str) -> None:
        self.cloud, self.name, self.scope, self.stalled_until_s = cloud, name, trio.CancelScope(), 0.0
        self.is_ready = trio.Event()
        drivers = {key: cloud.connect(pool, self._step) for key, pool in cloud.database.pools.items()}
        tools, chooser = cloud.database.tools(self._step)
        tools.pools.links.clear()
        buckets = cloud.buckets and partial(cloud.buckets, self)
        self.controller = controller.Controller(
            name, replace(tools, secrets=SECRETS, buckets=buckets), chooser, lambda pool: drivers[pool.id], SETTINGS
        )
        self.service = cloud.database.service(self.controller, may)
        self.service.present_rights = self._present_rights

    async def run(self) -> None:
        with self.scope:
            async with trio.open_nursery() as self.nursery:
                await self.nursery.start(self.controller.run)
                self.nursery.start_soon(self.service.stacks.run)
                await trio.sleep(0.1)
                self.is_ready.set()
        self.is_ready.set()

    async def _present_rights(self, caller: Caller) -> Caller:
        """Each request of a stack begins here."""
        await self._survive(LOG_IN, "")
        return await self.cloud.present_rights(caller)

    async def _survive(self, verb: str, subject: str) -> None:
        """Every second successor has another name, and so waits for the leases."""
        deadly = self.cloud.deadly
        if deadly and self is self.cloud.active and deadly.kills(verb, subject):
            self.scope.cancel()
            self.cloud.start(self.name if deadly.death_count % 2 else "")
            await trio.lowlevel.checkpoint()

    async def _step(self, verb: str, step: str, subject: str) -> None:
        await self._survive(verb, subject)
        cloud, is_change = self.cloud, verb not in ("database", "inventory", "read_marks", "find_server")
        if cloud.has_changed() or is_change:
            cloud.on_change()
        if is_change or step == "before":
            await trio.sleep(0.05 if is_change else 0)
        if self.stalled_until_s > trio.current_time() and verb == "database":
            await trio.sleep_until(self.stalled_until_s)
        await trio.lowlevel.checkpoint_if_cancelled()
        if is_change and cloud.pool_errors:
            raise cloud.pool_errors.pop()


class Cloud:
    """`active` takes the requests. `on_change` is called after each commit, and at each step of a change of the pool."""

    pool_count = 1

    def __init__(self, world: World, nursery: trio.Nursery, buckets: Callable | None) -> None:
        self.world, self.nursery, self.buckets = world, nursery, buckets
        self.database, empty, pools = _first(self.pool_count)
        self.database.go_back(empty)
        self.database.pools = deepcopy(pools)
        self.database.claims = SqlClaims(self.database.engine, self.database.now_s)
        self.database.new_id = lambda: str(uuid.uuid4())
        self.pool, self.sql = self.database.pools["p1"], self.database.engine.raw_connection().driver_connection
        self.on_change: Callable[[], None] = lambda: None
        self.pool_errors: list[HypervisorError] = []
        self.has_rights, self._change_count = True, -1
        self.deadly: DeadlyStep | None = None
        self.processes: list[Process] = []
        self.start()

    def connect(self, pool: MemoryPool, step: records.Step) -> MemoryHypervisor:
        hypervisor = MemoryHypervisor(pool, step=step)
        hypervisor.networking = MemoryNetworking(pool, step)
        return hypervisor

    def start(self, name: str = "") -> None:
        self.active = Process(self, name or f"controller{len(self.processes)}")
        self.processes.append(self.active)
        self.nursery.start_soon(self.active.run)

    def has_changed(self) -> bool:
        before, self._change_count = self._change_count, self.sql.total_changes
        return before != self._change_count

    async def present_rights(self, caller: Caller) -> Caller:
        if caller.user == ALICE.user and not self.has_rights:
            raise ServiceError(ErrorKind.FORBIDDEN, "alice is no longer a member")
        return caller

    async def ask(self, request: Request[Any], caller: Caller = ALICE) -> Any:
        """The answer, or the ServiceError. None if the controller dies first."""
        process, answers, ended = self.active, [None], trio.Event()

        async def serve() -> None:
            try:
                answers.append(await process.service.ask(caller, request))
            except ServiceError as error:
                answers.append(error)
            except Exception as error:
                self.world.fail(error)
            finally:
                ended.set()

        await process.is_ready.wait()
        if not process.scope.cancel_called:
            process.nursery.start_soon(serve)
            await ended.wait()
        if not request.is_read:
            self.world.counts[f"operation: {type(request).__name__}"] += 1
            self.world.note(f"{request.action}: {answers[-1] if isinstance(answers[-1], Exception) else 'sent'}")
        return answers[-1]


@contextmanager
def failing_on_defects(world: World, *modules: ModuleType, expected: tuple[type, ...] = ()) -> Iterator[None]:
    """A defect that these modules would only log ends the run. So does a periodic job's error that is not `expected`."""

    def fail_job(job, error: Exception, now_s: float, fail=periodic._PeriodicJob.fail) -> None:
        if ExceptionGroup(job.name, [error]).split((HypervisorError, *expected))[1]:
            world.fail(error)
        fail(job, error, now_s)

    def fail(*_: object, **__: object) -> None:
        world.fail(sys.exception())

    log = SimpleNamespace(exception=fail, error=fail, info=lambda *_, **__: None)
    log.warning = lambda event, **fields: world.note(f"{event} {fields}")
    with ExitStack() as stack:
        stack.enter_context(patch.object(periodic._PeriodicJob, "fail", fail_job))
        for module in modules:
            stack.enter_context(patch.object(module, "log", log))
        yield


@asynccontextmanager
async def model_cloud(world: World, buckets: Callable | None = None, kind: type[Cloud] = Cloud) -> AsyncIterator[Cloud]:
    """`buckets` is `Tools.buckets`, given the process first."""
    with failing_on_defects(world, controller, executor, periodic, run, runner):
        async with trio.open_nursery() as nursery:
            yield kind(world, nursery, buckets)
            nursery.cancel_scope.cancel()

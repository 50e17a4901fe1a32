"""Controllers that share a database, a pool, guests and a store. Each can die or stall around any of its steps."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import Context, ContextVar
from copy import copy, deepcopy
from functools import cache
from typing import Any

import trio

from scheduler.claims.sql import SqlClaims
from scheduler.drivers.hypervisor import HypervisorError
from scheduler.errors import ServiceError
from scheduler.requests.base import Request
from scheduler.service.service import Caller
from tests.scheduler.lifecycle import world as records
from tests.sim.deadly import DeadlyStep
from tests.sim.world import World
from tests.support.database_models import ModelRepositories
from tests.support.databases import MEMBER, DatabaseCloud, model_world

IS_SPARED = ContextVar("is_spared", default=False)
"""Set for users' requests that call a guest. Only the engine's work is held after deaths, so no guest kills these."""


@cache
def _first() -> tuple[records.World, bytes]:
    """One engine for all runs, since it keeps the compiled statements."""
    first = model_world()
    return first, first.save()


class _SteppedStore:
    """The repositories, with a step before each change."""

    def __init__(self, store: ModelRepositories, step: records.Step) -> None:
        self._store, self._step = store, step

    def __getattr__(self, verb: str) -> Callable:
        async def call(*arguments: object) -> object:
            if verb in ("put", "grant", "revoke", "purge", "put_piece", "delete_pieces"):
                await self._step("store", verb, "")
            return await getattr(self._store, verb)(*arguments)

        return call


class Process:
    """One life of a controller. Its clock is `skew_s` ahead, and it knows that. Leases follow one shared clock."""

    def __init__(self, cloud: Cloud, name: str, skew_s: float) -> None:
        self.cloud, self.name, self.skew_s, self.stalled_until_s = cloud, name, skew_s, 0.0
        self.scope, self.is_ready = trio.CancelScope(), trio.Event()

    async def run(self) -> None:
        cloud = self.cloud
        clock = {"now_s": lambda: cloud.now_s() + self.skew_s, "is_time_agreed": lambda: not self.skew_s}
        with self.scope:
            async with trio.open_nursery() as self.nursery:
                self.api = DatabaseCloud(cloud.database, self.nursery)
                self.api.repositories, self.api.guests = _SteppedStore(cloud.store, self._step), cloud.guests
                await self.api.start(self.name, self._step, lease_clock=lambda _: cloud.now_s(), **clock)
                self.is_ready.set()
        self.is_ready.set()

    async def _step(self, verb: str, step: str, subject: str) -> None:
        cloud, is_change = self.cloud, verb not in ("database", "inventory", "read_marks", "find_server")
        if cloud.deadly and self is cloud.active and not IS_SPARED.get() and cloud.deadly.kills(verb, subject):
            self.scope.cancel()
            cloud.start(self.name if cloud.deadly.death_count % 2 else "", self.skew_s)
            await trio.lowlevel.checkpoint()
        if cloud.has_changed() or is_change:
            cloud.on_change()
        if is_change or step == "before":
            await trio.sleep(0.05 if is_change else 0)
        if self.stalled_until_s > trio.current_time() and verb in ("database", "guest", "store"):
            await trio.sleep_until(self.stalled_until_s)
        await trio.lowlevel.checkpoint_if_cancelled()
        if is_change and verb != "store" and cloud.pool_errors:
            raise cloud.pool_errors.pop()


class Cloud:
    """`active` takes the requests. `on_change` is called after each commit, and at each change of the pool or a guest.

    Days pass in jumps of all clocks, by `ahead_s`.
    """

    def __init__(self, world: World, nursery: trio.Nursery) -> None:
        self.world, self.nursery, self.ahead_s = world, nursery, 0.0
        first, empty = _first()
        self.database = database = copy(first)
        database.go_back(empty)
        database.pools, database.now_s = deepcopy(first.pools), self.now_s
        database.claims = SqlClaims(database.engine, self.now_s)
        models = DatabaseCloud(database, nursery)
        self.pool, self.store, self.guests = models.pool, models.repositories, models.guests
        self.sql = database.engine.raw_connection().driver_connection
        self.on_change: Callable[[], None] = lambda: None
        self.pool_errors: list[HypervisorError] = []
        self.deadly: DeadlyStep | None = None
        self.processes: list[Process] = []
        self._change_count = -1
        self.start()

    def now_s(self) -> float:
        return records.EPOCH_S + self.world.now_s + self.ahead_s

    def start(self, name: str = "", skew_s: float = 0.0) -> None:
        self.active = Process(self, name or f"controller{len(self.processes)}", skew_s)
        self.processes.append(self.active)
        Context().run(self.nursery.start_soon, self.active.run)  # a fault strikes inside another controller's request

    def has_changed(self) -> bool:
        before, self._change_count = self._change_count, self.sql.total_changes
        return before != self._change_count

    async def ask(self, request: Request[Any], caller: Caller = MEMBER) -> Any:
        """The answer, or the ServiceError. None if the controller dies first."""
        process, answers, ended = self.active, [None], trio.Event()

        async def serve() -> None:
            try:
                answers.append(await process.api.ask(request, caller))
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
        self.world.counts[f"operation: {type(request).__name__}"] += 1
        result = answers[-1] if isinstance(answers[-1], Exception) else "sent"
        self.world.note(f"{request.action} {request.resource.name}: {result}")
        return answers[-1]

"""A running controller over one simulated pool, for the tests of `pool check`."""

from __future__ import annotations

import time
import uuid
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
import trio

from ringstead.api.core.rights import may
from scheduler.answers.pools import ExerciseProgress
from scheduler.claims.sql import SqlClaims
from scheduler.drivers.checks import Finding, Status
from scheduler.exercise import steps
from scheduler.lifecycle.controller import Controller, ControllerSettings
from scheduler.pools.chooser import RingChooser, TrackedClaims
from scheduler.pools.links import Pools
from scheduler.records import store
from scheduler.records.secrets import PoolSecrets
from scheduler.records.types import PoolRecord
from scheduler.requests import images
from scheduler.requests.base import Request
from scheduler.requests.pools import CheckPool, ExercisePool, WatchExercise
from scheduler.service.service import Caller, CloudService
from scheduler.sql.database import Database
from scheduler.tasks.executor import ExecutorSettings
from scheduler.tasks.tools import Tools
from scheduler.xen.driver import XenPool
from scheduler.xensim.model.database import Row
from tests.scheduler.lifecycle.world import Shelf, memory_engine
from tests.scheduler.xen.simulated import MIB, Simulation, simulation

MADE = ("VM", "VDI", "VBD", "VIF", "network", "PIF", "VLAN")
"""The classes of which an exercise makes objects."""


@dataclass
class CheckedCloud:
    """The pool `p1` with NBD, and the image `debian`. `settings` change those of new connections."""

    sim: Simulation
    nursery: trio.Nursery
    settings: dict[str, Any]
    engine: Any = field(default_factory=memory_engine)
    shelf: Shelf = field(default_factory=lambda: Shelf({"debian": b"an operating system".ljust(MIB, b".")}))

    def change(self, row: Row, **fields: Any) -> None:
        """Change an object of the pool behind everybody's back."""
        self.sim.pool().database.set(row, **fields)
        self.sim.settle()

    def named(self, class_name: str, name: str) -> Row:
        """The object whose name begins so."""
        return next(row for row in self.sim.rows(class_name) if row["name_label"].startswith(name))

    def connect(self, _record: PoolRecord, _password: str = "") -> XenPool:
        """A new connection."""
        return self.sim.xen_pool(**self.settings)

    async def start(self) -> None:
        """Start a controller on the database."""
        claims = SqlClaims(self.engine, time.time)
        chooser = RingChooser(claims, time.monotonic)
        database, tracked = Database(self.engine, in_threads=False), TrackedClaims(claims, chooser.apply)
        self.tools = Tools(
            database, tracked, Pools(self.connect), chooser, self.shelf, time.time, lambda: str(uuid.uuid4())
        )
        settings = ControllerSettings(executor=ExecutorSettings(lease_s=600, poll_s=0.05))
        self.controller = Controller("one", self.tools, chooser, self.connect, settings)
        self.service = CloudService(self.controller, self.shelf, PoolSecrets(bytes(32)), self.connect, may)
        self._scope, self._ended = trio.CancelScope(), trio.Event()

        async def run(task_status: trio.TaskStatus[None]) -> None:
            with self._scope:
                await self.controller.run(task_status=task_status)
            self._ended.set()

        await self.nursery.start(run)
        await self.controller.refresher.poll()

    async def kill(self) -> None:
        """End the controller wherever it is."""
        self._scope.cancel()
        await self._ended.wait()

    async def ask(self, request: Request[Any]) -> Any:
        """As an operator."""
        return await self.service.ask(Caller("root", admin=True), request)

    async def inspect(self) -> tuple[Finding, ...]:
        """The findings of `pool check`."""
        return (await self.ask(CheckPool("p1"))).findings

    async def exercise(self, image: str = "", sr: str = "") -> tuple[Finding, ...]:
        """The findings of an exercise."""
        return await self.ended(await self.ask(ExercisePool("p1", image, sr)))

    async def ended(self, progress: ExerciseProgress, *, stop: bool = False) -> tuple[Finding, ...]:
        """The findings of an exercise that was started."""
        while not progress.ended:
            progress = await self.ask(WatchExercise(progress.task_id, stop))
        return progress.findings

    async def until(self, condition: Callable[[], object]) -> None:
        """Wait for something in the simulator."""
        with trio.fail_after(60):
            while not condition():
                await trio.sleep(0.01)

    def contents(self) -> dict[str, object]:
        """All that an exercise must leave as it was."""
        pool = self.sim.pool()
        return {
            **{name: {row.ref for row in self.sim.rows(name)} for name in MADE},
            "marks": dict(pool.row["other_config"]),
            "enabled": [host["enabled"] for host in self.sim.rows("host")],
            "flows": [flow for flows in pool.flows.values() for flow in flows],
            "claims": list(self.tools.claims.all()),
        }


def only_steps(monkeypatch: pytest.MonkeyPatch, *names: str) -> None:
    """Leave out all steps but these and those that they need: a whole exercise takes some ten seconds."""
    kept: list[steps.Step] = []
    for step in reversed(steps.STEPS):
        if step.name in names or any(step.act in later.needs for later in kept):
            kept.insert(0, step)
    assert {step.name for step in kept} >= set(names)
    monkeypatch.setattr(steps, "STEPS", tuple(kept))


def with_status(findings: Iterable[Finding], *statuses: Status) -> dict[str, Finding]:
    """By subject."""
    return {each.subject: each for each in findings if each.status in statuses}


@asynccontextmanager
async def checked_cloud(folder: Path, **shape: Any) -> AsyncIterator[CheckedCloud]:
    """Until the block ends. `shape` is that of `simulation`."""
    async with simulation(folder, **shape) as sim, trio.open_nursery() as nursery:
        cloud = CheckedCloud(sim, nursery, {"fingerprints": (sim.fingerprint(0),)} if sim.scheme == "https" else {})
        cloud.change(cloud.named("network", "Pool-wide"), purpose=("nbd",))
        with cloud.engine.begin() as connection:
            store.add(connection, PoolRecord("p1", "p1", "simulated", "root", "off", 1, 1, 0.0))
        await cloud.start()
        await cloud.ask(images.RegisterImage("debian", "raw", MIB, MIB, "debian", "md5"))
        yield cloud
        nursery.cancel_scope.cancel()

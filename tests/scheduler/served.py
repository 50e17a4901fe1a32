"""The cloud service over simulated pools on real sockets, in the test's own process: disks have real bytes."""

from __future__ import annotations

import math
import time
import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import trio

from scheduler.answers.servers import ServerDetails
from scheduler.claims.sql import SqlClaims
from scheduler.lifecycle.controller import Controller, ControllerSettings
from scheduler.lifecycle.observed.repair import compare
from scheduler.lifecycle.servers.new_server import NewServer
from scheduler.placement.settings import PlacementSettings
from scheduler.pools.chooser import RingChooser, TrackedClaims
from scheduler.pools.links import Pools
from scheduler.records import store
from scheduler.records.origin import settle_origin
from scheduler.records.schema import open_database, sqlite_url
from scheduler.records.secrets import PoolSecrets
from scheduler.records.types import PoolRecord, TaskRecord, TaskState
from scheduler.requests import images, servers
from scheduler.requests.base import Request
from scheduler.requests.tasks import ListTasks
from scheduler.service.service import Caller, CloudService
from scheduler.sql.database import Database
from scheduler.tasks.executor import ExecutorSettings
from scheduler.tasks.tools import Tools
from scheduler.xensim.model.database import Row
from tests.scheduler.lifecycle.world import Shelf
from tests.scheduler.xen.simulated import MIB, Simulation, content_of, simulation

IMAGE = b"an operating system\0".ljust(MIB, b".")


@dataclass
class ServedCloud:
    """Two pools of two hosts, with the flavor `small` and the image `debian`."""

    sim: Simulation
    controller: Controller
    service: CloudService
    shelf: Shelf

    async def ask(self, request: Request[Any]) -> Any:
        """As an administrator."""
        return await self.service.ask(Caller("root", admin=True), request)

    async def attempt(self, request: Request[Any]) -> TaskRecord:
        """The request's task, once it has ended."""
        return await self.controller.await_task((await self.ask(request)).task_id, math.inf)

    async def do(self, request: Request[Any]) -> TaskRecord:
        """The same, and it has succeeded."""
        task = await self.attempt(request)
        assert task.state is TaskState.DONE, task
        return task

    async def idle(self) -> None:
        """Until no task is open."""
        while tasks := await self.ask(ListTasks()):
            await self.controller.await_task(tasks[0].id, math.inf)

    async def create(self, name: str, **wanted: Any) -> None:
        """A server in the project `demo`."""
        defaults = {"flavor": "small", "image": "debian", "zone": "z1"}
        await self.do(servers.CreateServer(NewServer(name, "demo", **{**defaults, **wanted})))

    async def server(self, name: str) -> ServerDetails:
        """As it is recorded."""
        return (await self.ask(servers.ShowServer(name)))[0]

    async def add_image(self, name: str, content: bytes, image_format: str = "raw", **more: Any) -> None:
        """With these bytes."""
        self.shelf.objects[name] = content
        await self.ask(images.RegisterImage(name, image_format, len(content), len(content), name, "md5", **more))

    async def differences(self) -> list[str]:
        """What the reconciler finds."""
        return [each.text for each in await compare(self.controller.tools, pause_s=0)]

    def rows(self, class_name: str, name: str) -> list[Row]:
        """The VMs or VDIs of that name in all pools, without snapshots."""
        found = [*self.sim.rows(class_name, 0), *self.sim.rows(class_name, 1)]
        return [row for row in found if row["name_label"] == name and not row["is_a_snapshot"]]

    def devices(self, name: str) -> dict[str, str]:
        """The names of the disks and CDs in a VM of the first pool, by position."""
        (vm,), database = self.rows("VM", name), self.sim.pool().database
        vbds = [vbd for vbd in database.all("VBD", vm["VBDs"]) if not vbd["empty"]]
        return {vbd["userdevice"]: database.get("VDI", vbd["VDI"])["name_label"] for vbd in vbds}

    def disk(self, name: str) -> bytes:
        """What the pool's only disk of that name holds."""
        (vdi,) = self.rows("VDI", name)
        return content_of(self.sim, vdi)


@asynccontextmanager
async def served_cloud(
    folder: Path, may=lambda *question: True, *, in_threads: bool = False
) -> AsyncIterator[ServedCloud]:
    """Until the block ends."""
    async with simulation(folder, pools=2) as sim, trio.open_nursery() as nursery:

        def connect(record: PoolRecord, password: str = "") -> Any:
            return sim.xen_pool(record.zone - 1)

        engine, shelf = open_database(sqlite_url(folder / "controller.db"), one_connection=True), Shelf()
        with engine.begin() as connection:
            settle_origin(connection)  # a new cloud's controller starts before it has pools
            for zone in (1, 2):
                store.add(connection, PoolRecord(f"p{zone}", f"p{zone}", "simulated", "root", "off", 1, zone, 0.0))
        claims = SqlClaims(engine, time.time)
        chooser = RingChooser(claims, time.monotonic, settings=PlacementSettings(choice_count=1))
        ids = (str(uuid.uuid5(uuid.NAMESPACE_OID, str(number))) for number in range(1 << 30))
        database, tracked = Database(engine, in_threads=in_threads), TrackedClaims(claims, chooser.apply)
        tools = Tools(
            database,
            tracked,
            Pools(connect),
            chooser,
            shelf,
            time.time,
            lambda: next(ids),
            secrets=PoolSecrets(bytes(32)),
        )
        # The simulator shares this thread, and copying a large disk would outlast a normal lease.
        controller = Controller(
            "one", tools, chooser, connect, ControllerSettings(executor=ExecutorSettings(lease_s=600))
        )
        await nursery.start(controller.run)
        await controller.refresher.poll()
        service = CloudService(controller, shelf, PoolSecrets(bytes(32)), connect, may)
        cloud = ServedCloud(sim, controller, service, shelf)
        await cloud.ask(images.CreateFlavor("small", 256, 1, 8 * MIB))
        await cloud.add_image("debian", IMAGE)
        yield cloud
        nursery.cancel_scope.cancel()
    engine.dispose()

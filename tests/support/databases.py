"""Managed databases in a cloud that runs in the test's own process, with model guests. It works on a mock clock.

async with database_cloud() as cloud:  # the project `demo` has the network `app`, behind a router
    shop = await cloud.create("shop")
    cloud.guest(shop).commit("a row")
"""

from __future__ import annotations

import time
import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any
from unittest.mock import patch

import trio

from ringstead.api.core.rights import may
from scheduler.answers.databases import DatabaseDetails
from scheduler.claims.sql import SqlClaims
from scheduler.drivers.traits import Traits
from scheduler.errors import ErrorKind, ServiceError
from scheduler.lifecycle.controller import Controller, ControllerSettings
from scheduler.managed_databases.guest_protocol import ENGINE_PROPERTY, VERSION_PROPERTY
from scheduler.managed_databases.image.features import NO_FEATURES, Features
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
from scheduler.records import store
from scheduler.records.infrastructure.pool_notes import write_note
from scheduler.records.network.networks import Protection
from scheduler.records.secrets import PoolSecrets
from scheduler.records.types import PoolRecord
from scheduler.requests import databases, images, networks, routers
from scheduler.requests.base import Request
from scheduler.service.network import routers as router_handlers
from scheduler.service.service import Caller
from scheduler.tasks.executor import ExecutorSettings
from scheduler.testing.hypervisor_memory import no_fault
from tests.scheduler.lifecycle.world import GIB, World, memory_engine
from tests.support.database_models import ModelDriver, ModelGuest, ModelGuests, ModelRepositories

MEMBER, OPERATOR = Caller("demo:alice", "demo"), Caller("root", admin=True)
SETTINGS = ControllerSettings(look_s=15.0, executor=ExecutorSettings(poll_s=3.0))
"""Polls cost most of an idle second."""


def model_world() -> World:
    """One pool of three libvirt hosts, and an empty database."""
    engine = memory_engine()
    sqlite = engine.raw_connection().driver_connection
    engine.dialect.do_begin = lambda _: sqlite.execute("BEGIN")  # or a savepoint would commit
    world = World(zones=1, hosts=3, memory_gib=8, sr_gib=200, engine=engine)
    world.claims, world.new_id = SqlClaims(engine, world.now_s), lambda: str(uuid.uuid4())
    pool = world.pools["p1"]
    del pool.srs["p1-shared"]
    pool.traits = Traits(grows_attached_disks=True, disk_prefix="vd", hypervisor="kvm")
    with engine.begin() as connection:
        write_note(connection, "", "origin", b"0.5")  # a new cloud's controller starts before it has pools
        store.change(connection, PoolRecord, "p1", url="libvirt://cluster")
    return world


def image_request(version: str, features: Features = NO_FEATURES) -> images.RegisterImage:
    """For an operator to send."""
    name, properties = f"postgresql-{version}", {ENGINE_PROPERTY: "postgresql", VERSION_PROPERTY: version}
    return images.RegisterImage(
        name, "raw", 8, 300 << 20, "image-1", "md5", properties=properties | features.properties()
    )


class DatabaseCloud:
    """`service` and `controller` are those of the controller that was started last."""

    def __init__(self, world: World, nursery: trio.Nursery) -> None:
        self.world, self.pool, self._nursery = world, world.pools["p1"], nursery
        self.repositories = ModelRepositories(lambda: self.world.now_s())
        self.guests = ModelGuests(self.pool, self.repositories)

    async def start(self, name: str = "one", step=no_fault, **more_tools: Any) -> trio.CancelScope:
        """Run a new controller. `step` is called around each transaction, and each change of the pool or a guest."""
        tools, chooser = self.world.tools(step)
        tools.pools.links.clear()
        driver, secrets = ModelDriver(self.guests, step), PoolSecrets(self.world.keys)
        self.controller = controller = Controller(
            name, replace(tools, secrets=secrets, **more_tools), chooser, lambda _: driver, SETTINGS, secrets=secrets
        )
        self.service = service = self.world.service(controller, may)
        service.databases.repositories = self.repositories

        async def run(task_status) -> None:
            async with trio.open_nursery() as nursery:
                await nursery.start(controller.run)
                await controller.refresher.poll()
                nursery.start_soon(service.databases.run)
                task_status.started(nursery.cancel_scope)

        self.scope = await self._nursery.start(run)
        return self.scope

    async def set_up(self) -> None:
        """The flavors `small` and `medium`, an image, and the networks `app` and `public`."""
        await self.ask(images.CreateFlavor("medium", 2048, 2, 20 * GIB), OPERATOR)
        await self.add_image("15.18")
        public = NewNetwork(overlay=True, external=True)
        await self.ask(networks.CreateNetwork("public", "default", public, NewSubnet("192.0.2.0/24")), OPERATOR)
        app = NewNetwork(overlay=True, protection=Protection.SECURITY_GROUPS)
        await self.ask(networks.CreateNetwork("app", "demo", app, NewSubnet("10.0.0.0/24")), OPERATOR)
        with patch.object(router_handlers, "START_S_MAX", 0):  # no model host says that it runs the router
            await self.ask(routers.CreateRouter("edge", "demo", "public", "", "", ("app",)))

    async def add_image(self, version: str, features: Features = NO_FEATURES) -> str:
        """Returns its id."""
        return (await self.ask(image_request(version, features), OPERATOR)).id

    async def ask(self, request: Request[Any], caller: Caller = MEMBER) -> Any:
        return await self.service.ask(caller, request)

    async def create(self, name: str, **fields: Any) -> DatabaseDetails:
        """An instance that runs. `fields` are those of CreateDatabase."""
        usual = {} if {"source", "backup"} & fields.keys() else {"flavor": "small", "size_bytes": GIB, "network": "app"}
        return await self.do(databases.CreateDatabase(name, "demo", **usual | fields))

    async def do(self, request: Request[DatabaseDetails]) -> DatabaseDetails:
        """A change, which succeeds."""
        details = await self.settled((await self.ask(request)).record.id)
        assert details.is_healthy, details.record
        assert not details.record.fault, details.record
        return details

    async def show(self, name: str, wait_s: float = 0) -> DatabaseDetails:
        return await self.ask(databases.ShowDatabase(name, wait_s=wait_s), OPERATOR)

    async def settled(self, name: str) -> DatabaseDetails:
        """Once its last change has ended."""
        with trio.fail_after(3600):
            while not (details := await self.show(name, 20)).is_settled:
                pass
        return details

    async def delete(self, name: str, force: bool = False) -> None:
        """Returns once it is gone."""
        await self.gone((await self.ask(databases.DeleteDatabase(name, "demo", force))).record.id)

    async def gone(self, name: str) -> None:
        with trio.fail_after(3600):
            try:
                while True:
                    await self.show(name, 20)
            except ServiceError as error:
                if error.kind is not ErrorKind.NOT_FOUND:
                    raise

    def guest(self, instance: DatabaseDetails) -> ModelGuest:
        return self.guests[instance.record.volume_id]


@asynccontextmanager
async def database_cloud(*, real_time: bool = False) -> AsyncIterator[DatabaseCloud]:
    """With the real rights. `real_time` is for tests without a mock clock."""
    world = model_world()
    if real_time:
        world.now_s = time.time
    async with trio.open_nursery() as nursery:
        cloud = DatabaseCloud(world, nursery)
        await cloud.start()
        await cloud.set_up()
        yield cloud
        nursery.cancel_scope.cancel()

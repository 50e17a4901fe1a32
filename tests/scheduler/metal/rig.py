"""Whole controllers with the service, over model machines and a model cluster, on trio's mock clock."""

from __future__ import annotations

import uuid
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from contextvars import Context
from copy import copy
from dataclasses import replace
from functools import cache
from typing import Any
from unittest.mock import patch

import trio

from ringstead.api.core.rights import may
from scheduler.answers.machines import MachineDetails
from scheduler.bmc import power
from scheduler.bmc.login import BmcError, BmcLogin
from scheduler.errors import ServiceError
from scheduler.lifecycle.controller import Controller, ControllerSettings
from scheduler.records.secrets import PoolSecrets
from scheduler.requests import machines
from scheduler.service.service import Caller
from scheduler.tasks.executor import ExecutorSettings
from tests.scheduler.lifecycle.world import EPOCH_S, World, memory_engine
from tests.scheduler.metal.models import ModelMachine, ModelSite

OPERATOR = Caller("root", admin=True)
DISKS = {"SSD": 20, "HDD1": 4000, "HDD2": 4000}


@cache
def _first() -> tuple[World, bytes]:
    """One engine for all rigs, since it keeps the compiled statements."""
    world = World(zones=0, engine=memory_engine())
    return world, world.save()


class Process:
    """One life of a controller, whose clock is `skew_s` ahead."""

    def __init__(self, rig: Rig, name: str, skew_s: float) -> None:
        self.rig, self.name, self.skew_s = rig, name, skew_s
        self.scope, self.is_ready = trio.CancelScope(), trio.Event()

    async def run(self) -> None:
        world = self.rig.world
        tools, chooser = world.tools(self._step)
        clocks = {"now_s": lambda: world.now_s() + self.skew_s, "lease_clock": lambda _: world.now_s()}
        tools = replace(tools, secrets=PoolSecrets(bytes(32)), site=self.rig.site, **clocks)
        settings = ControllerSettings(executor=ExecutorSettings(lease_s=20.0, poll_s=2.0))
        controller = Controller(self.name, tools, chooser, None, settings)
        with self.scope:
            async with trio.open_nursery() as self.nursery:
                await self.nursery.start(controller.run)
                self.service = world.service(controller, may)
                self.is_ready.set()
        self.is_ready.set()

    async def _step(self, verb: str, step: str, subject: str) -> None:
        self.rig.on_step()
        await trio.lowlevel.checkpoint()


class Rig:
    """The image `debian` needs 1 GiB. `on_step` is called before and after each transaction."""

    def __init__(self, nursery: trio.Nursery) -> None:
        first, empty = _first()
        self.world, self.nursery, self.site, self.began_s = copy(first), nursery, ModelSite(), trio.current_time()
        self.world.go_back(empty)
        numbers = iter(range(1, 1 << 30))
        self.world.new_id = lambda: str(uuid.uuid5(uuid.NAMESPACE_OID, str(next(numbers))))
        self.world.now_s = lambda: EPOCH_S + trio.current_time() - self.began_s
        self.models: dict[str, ModelMachine] = {}
        self.processes: list[Process] = []
        self.on_step: Callable[[], None] = lambda: None
        self.start()

    def start(self, name: str = "one", skew_s: float = 0.0) -> None:
        """A controller that takes the requests from now on."""
        self.active = Process(self, name, skew_s)
        self.processes.append(self.active)
        Context().run(self.nursery.start_soon, self.active.run)  # a fault strikes inside another controller's request

    def restart(self, database: bytes | None = None, skew_s: float = 0.0) -> None:
        """Kill all controllers, and start one, perhaps on an earlier database."""
        for each in self.processes:
            each.scope.cancel()
        if database is not None:
            self.world.go_back(database)
        self.start(self.active.name, skew_s)

    async def attempt(self, request: Any, caller: Caller = OPERATOR) -> Any:
        """The answer, or the ServiceError. None if the controller dies first."""
        process, answers, ended = self.active, [None], trio.Event()

        async def serve() -> None:
            try:
                answers.append(await process.service.ask(caller, request))
            except ServiceError as error:
                answers.append(error)
            finally:
                ended.set()

        await process.is_ready.wait()
        if not process.scope.cancel_called:
            process.nursery.start_soon(serve)
            await ended.wait()
        return answers[-1]

    async def ask(self, request: Any, caller: Caller = OPERATOR) -> Any:
        """Raises ServiceError."""
        if isinstance(answer := await self.attempt(request, caller), ServiceError):
            raise answer
        return answer

    def model(self, name: str, disks: dict[str, int] | None = None) -> ModelMachine:
        """A machine that is off, and unknown to the cloud. Its serial numbers begin with its name."""
        sizes = {f"{name}-{serial}": size_gb for serial, size_gb in (disks or DISKS).items()}
        self.models[name] = ModelMachine(len(self.models) + 1, self.site, self.nursery, self.attempt, sizes)
        return self.models[name]

    async def enrol(self, name: str, disks: dict[str, int] | None = None, *, has_bmc: bool = True) -> ModelMachine:
        """A machine that is available, and runs an approved installer."""
        model = self.model(name, disks)
        if has_bmc:
            await self.ask(machines.AddMachine(name, model.url, "admin", model.password))
            assert not (await self.do(machines.InspectMachine(name))).record.fault
        else:
            model.press()
            await self.until(lambda: model.screen)
            await self.ask(machines.AddMachine(name, key=model.key))
        return model

    async def settled(self, name: str) -> MachineDetails:
        """Once it has no task."""
        while not isinstance(shown := await self.attempt(machines.ShowMachine(name)), MachineDetails) or shown.work:
            await trio.sleep(2)
        return shown

    async def do(self, request: Any) -> MachineDetails:
        await self.ask(request)
        return await self.settled(request.name)

    async def join(self, name: str, **wanted: Any) -> MachineDetails:
        """Plan, and approve the plan."""
        plan = await self.ask(machines.PlanJoin(name, **wanted))
        return await self.do(machines.JoinMachine(name, plan.setup, plan.key, wanted.get("erase_devices", ())))

    async def until(self, condition: Callable[[], object]) -> None:
        with trio.fail_after(3600):
            while not condition():
                await trio.sleep(0.5)

    def connect(self, login: BmcLogin) -> ModelMachine:
        model = next(each for each in self.models.values() if each.url == str(login.address))
        if login.password != model.password:
            raise BmcError(f"{login.address} refuses the user {login.user}; check its password and its rights")
        return model


@asynccontextmanager
async def open_rig() -> AsyncIterator[Rig]:
    """Errors of the block leave it ungrouped."""
    try:
        async with trio.open_nursery() as nursery:
            rig = Rig(nursery)
            with patch.object(power, "connect", rig.connect):
                yield rig
                nursery.cancel_scope.cancel()
    except ExceptionGroup as group:
        raise group.exceptions[0] from None

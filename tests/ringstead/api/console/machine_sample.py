"""The console of a cloud with model machines, which boot at once and never finish writing."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from unittest.mock import patch

import trio

from scheduler.bmc import power
from scheduler.errors import ServiceError
from scheduler.formats import installer_protocol as protocol
from scheduler.requests import machines
from tests.ringstead.api.console.browser import ODD_NAME
from tests.ringstead.api.support import ServedApi, served_api
from tests.scheduler.metal import models
from tests.scheduler.metal.models import ModelMachine, ModelSite
from tests.scheduler.metal.rig import OPERATOR
from tests.support.waiting import TIMEOUT_S


@dataclass
class MachineSample:
    api: ServedApi
    site: ModelSite
    nursery: trio.Nursery
    by_url: dict[str, ModelMachine] = field(default_factory=dict)

    async def ask(self, request):
        return await self.api.cloud.service.ask(OPERATOR, request)

    async def _attempt(self, request):
        with suppress(ServiceError):
            return await self.ask(request)

    async def until(self, request, holds):
        """The first answer of which that holds."""
        with trio.fail_after(TIMEOUT_S):
            while not holds(answer := await self.ask(request)):
                await trio.sleep(0.05)
        return answer

    async def settled(self, name: str):
        return await self.until(machines.ShowMachine(name), lambda shown: shown.work is None)

    def model(self) -> ModelMachine:
        """It is off. One of its disks has a label that is markup."""
        number = len(self.by_url) + 1
        odd = f"ZC1{number}8KXQ"
        sizes = {f"S4EVNX0R{number}12345": 480, f"ZC1{number}7HPD": 4000, odd: 4000}
        model = ModelMachine(number, self.site, self.nursery, self._attempt, sizes)
        contents = ("gpt", f'ext4 "{ODD_NAME}"')
        model.disks[odd] = replace(model.disks[odd], model="ST4000NM0035", is_rotational=True, contents=contents)
        self.by_url[model.url] = model
        return model

    async def newcomer(self) -> ModelMachine:
        (model := self.model()).press()
        await self.until(machines.ListNewcomers(), lambda found: any(each.key == model.key for each in found))
        return model

    async def start_join(self, name: str) -> ModelMachine:
        """Afterwards it has written two fifths of its system."""
        model = await self.newcomer()
        await self.ask(machines.AddMachine(name, model.url, "admin", model.password, key=model.key))
        plan = await self.ask(machines.PlanJoin(name, "z2"))
        await self.ask(machines.JoinMachine(name, plan.setup, plan.key))
        await self.until(machines.ShowMachine(name), lambda shown: shown.work.step == "working")
        model._report = protocol.Report(model.orders[0].id, "writing the system", 2 << 28, 5 << 28)
        await self.until(machines.ShowMachine(name), lambda shown: shown.work.total_bytes)
        return model

    async def fail(self, name: str, model: ModelMachine) -> None:
        error = f"the disk {next(iter(model.disks))} can't be written: Input/output error"
        model._report = protocol.Report(model.orders[0].id, is_ended=True, error=error)
        await self.settled(name)

    async def add_rack(self) -> None:
        """A machine that is joining, one that has failed, one that waits for its button, a node and a newcomer."""
        await self.start_join("joining")
        await self.fail("failed", await self.start_join("failed"))
        await self.ask(machines.AddMachine("manual", macs=(self.model().mac,)))
        await self.ask(machines.InspectMachine("manual"))
        await self.ask(machines.AddMachine("first", node="n1"))
        await self.newcomer()


@asynccontextmanager
async def served_machines(folder: Path) -> AsyncIterator[MachineSample]:
    """It has no machine yet."""
    async with served_api(folder) as api, trio.open_nursery() as nursery:
        sample = MachineSample(api, ModelSite(), nursery)
        object.__setattr__(api.cloud.controller.tools, "site", sample.site)
        with (
            patch.object(power, "connect", lambda login: sample.by_url[str(login.address)]),
            patch.multiple(models, BOOT_S=0, WRITE_S=math.inf),
            patch.object(protocol, "CALL_S", 0.2),
        ):
            yield sample
            nursery.cancel_scope.cancel()

"""What the actions on a machine share: its records, and the orders to its installer.

Problem: a stage can be repeated, aborted, or taken over by another controller, while its installer works on.

Invariants:
- `commit` and `give_order` change nothing unless the task is still this controller's, and is not aborted.
- An order has the same id on every attempt.
- Silence is measured by this controller's own timer, from when it began to wait. So neither a wrong clock nor the time
  without a controller counts against an installer.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import wraps
from typing import Final

import trio
from sqlalchemy import Connection

from scheduler.bmc import power
from scheduler.bmc.login import BmcError, BmcLogin
from scheduler.formats.installer_protocol import Order
from scheduler.metal import installers
from scheduler.metal.installers import Fleet
from scheduler.metal.machines import change_machine, login_of
from scheduler.metal.power import services_of
from scheduler.metal.tasks import marks
from scheduler.records import store
from scheduler.records.infrastructure.machines import InstallerRecord, MachineRecord
from scheduler.records.secrets import PoolSecrets
from scheduler.records.types import TaskRecord
from scheduler.tasks.machine import Event
from scheduler.tasks.machine_services import ClusterUnavailable, MachineServices
from scheduler.tasks.task_data.machines import MachineData
from scheduler.tasks.task_kinds import Action
from scheduler.tasks.tools import Change, Job, Outcome
from scheduler.transactions.operations import WrongStateForThis

ATTEMPTS_MAX: Final = 8
"""Of a stage: about a minute, for a BMC or a store that does not answer."""
POLL_S: Final = 1.0
DOUBT_S: Final = 20.0
"""After this much silence the BMC is asked whether the power is still on."""
SILENT_S_MAX: Final = 180.0
BOOT_S_MAX: Final = 1200.0
"""Large servers test their memory for minutes."""


@dataclass(frozen=True)
class MachineStage:
    """One stage of a task on a machine, with the records as they were when it began."""

    job: Job
    data: MachineData
    machine: MachineRecord
    login: BmcLogin | None

    @property
    def services(self) -> MachineServices:
        """The cluster around the controller. Raises WrongStateForThis if there is none."""
        return services_of(self.job.tools)

    @property
    def secrets(self) -> PoolSecrets:
        assert self.job.tools.secrets is not None
        return self.job.tools.secrets

    def change(self, **changes: object) -> Change:
        """Return a change that sets these fields of the machine's record. `commit` or an `Outcome` applies it."""
        return lambda connection: change_machine(connection, self.machine.id, self.job.tools.now_s(), **changes)

    async def fleet(self) -> Fleet:
        """Read all machines and running installers afresh."""
        tools = self.job.tools
        return await tools.database.transact(lambda connection: Fleet.read(connection, tools.now_s()))

    async def installer(self) -> InstallerRecord:
        """Read the record of the task's installer afresh. Raises WrongStateForThis if it is gone."""
        database = self.job.tools.database
        found = await database.look_up(lambda connection: store.find(connection, InstallerRecord, self.data.key))
        if found is None:
            raise WrongStateForThis("its installer is gone; repeat the command")
        return found

    async def commit(self, *changes: Change) -> None:
        """Apply the changes in one transaction, if the task is still this controller's and is not aborted.

        Without changes it just checks that. Raises LostLease and WrongStateForThis.
        """

        def apply(connection: Connection) -> None:
            self.job.fenced(connection)
            task = store.find(connection, TaskRecord, self.job.task.id)
            if task is None or task.cancelled:
                raise WrongStateForThis("it was aborted")
            for change in changes:
                change(connection)

        await self.job.tools.database.transact(apply)

    async def show_sighting(self, sighting: str) -> None:
        """Store a line on what is seen of a silent machine in the task's data, where whoever follows the task sees it."""

        def change(connection: Connection) -> None:
            task = store.get(connection, TaskRecord, self.job.task.id)
            data = replace(MachineData.of(task.data), sighting=sighting)
            store.change(connection, TaskRecord, task.id, data=data)

        await self.commit(change)

    async def give_order(self, order: Order, *changes: Change) -> None:
        """Store an order for the task's installer, in one transaction with `changes`."""

        def give(connection: Connection) -> None:
            installers.give_order(connection, self.secrets, self.data.key, order)

        await self.commit(give, *changes)

    def order_id(self, step: str) -> str:
        """Return the id of this task's order for a step. It is the same on every attempt."""
        return f"{self.data.nonce}/{step}"

    async def is_off(self) -> bool:
        """Tell whether the BMC says that the machine is off. False without a BMC, or while it does not answer."""
        with suppress(BmcError):
            return self.login is not None and await power.connect(self.login).is_off()
        return False


class Silence:
    """Measures how long an installer has not called."""

    def __init__(self) -> None:
        self._call_count = -1
        self._heard_s = trio.current_time()
        self._asked_s = 0.0

    def measure(self, installer: InstallerRecord | None = None) -> float:
        """Return the seconds of silence so far. They start anew if `installer` has called since the last look at it."""
        if installer is not None and installer.call_count != self._call_count:
            self._call_count = installer.call_count
            self._heard_s = trio.current_time()
        return trio.current_time() - self._heard_s

    def is_in_doubt(self) -> bool:
        """Tell whether it is time to ask the BMC about the power. That is true once for each DOUBT_S of silence."""
        if trio.current_time() - max(self._heard_s, self._asked_s) < DOUBT_S:
            return False
        self._asked_s = trio.current_time()
        return True


def action(act: Callable[[MachineStage], Awaitable[Outcome]]) -> Action:
    """Turn a function of a `MachineStage` into a task's action, which reads the machine's records first.

    The stage is tried again if the BMC or the store fails. If the task is from a restored database, its data says so.
    """

    @wraps(act)
    async def perform(job: Job) -> Outcome:
        def read(connection: Connection) -> MachineStage:
            assert job.tools.secrets is not None
            machine = store.get(connection, MachineRecord, job.task.subject)
            return MachineStage(job, job.data(MachineData), machine, login_of(connection, job.tools.secrets, machine))

        try:
            stage = await job.tools.database.transact(read)
            return await act(stage)
        except (BmcError, ClusterUnavailable) as error:
            return Outcome(Event.AGAIN, str(error))
        except marks.Outdated as error:
            return Outcome(Event.IMPOSSIBLE, str(error), MachineData(is_outdated=True))

    return perform

"""One run: an operator checks, deploys, erases, joins and reinstalls two machines.

Faults strike after a random number of steps. Then the faults end. Each task must end, and each machine must become
a node by the usual commands.

Invariants:
- A disk is written only for a request that names it, by an order that came while it was open. No request writes it twice.
- A device that the ring needs is never written, and neither is the disk with somebody's files.
- A machine that runs a system loses power only for an open request.
- A check that passes leaves no media, and the boot device as it was.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextvars import Context
from dataclasses import dataclass, field, replace
from functools import partial

import trio

from ringstead.control_data import held_tasks
from scheduler.answers.machines import JoinPlan, MachineDetails
from scheduler.errors import SchedulerError, ServiceError
from scheduler.lifecycle import controller
from scheduler.records.infrastructure.machines import MachineState
from scheduler.requests import machines, tasks
from scheduler.tasks import executor, periodic
from tests.scheduler.metal.models import ModelMachine
from tests.scheduler.metal.rig import Rig, open_rig
from tests.sim.areas.stacks.cloud import failing_on_defects
from tests.sim.world import Violation, World

SETTLE_S_MAX = 900.0
DISKS = {"SSD": 20, "HDD": 4000, "FILES": 10}


@dataclass
class Permit:
    """What the operator's open request allows."""

    disks: set[str] = field(default_factory=set)
    is_open: bool = False


class Story:
    def __init__(self, world: World, rig: Rig, kinds: tuple[str, ...]) -> None:
        self.world, self.rig, self.kinds, self.random = world, rig, kinds, world.stream("story")
        self.permits: dict[str, Permit] = {}
        self._ordered: dict[str, set[str]] = {}
        """By machine: what its last order may write. An installer that is cut off does not hear of an abort."""
        self.copies: list[bytes] = []
        """Of the database, from moments of earlier work."""
        self._due: list[tuple[int, str]] = []
        self._step_count = self._fault_count = 0
        self._name, self._button = "a", ""

    async def run(self) -> None:
        for name, has_bmc in (("a", True), ("b", self.world.choice("BMC", self.random.random() < 0.5))):
            model = await self.rig.enrol(name, DISKS, has_bmc=has_bmc)
            model.disks[f"{name}-FILES"] = replace(model.disks[f"{name}-FILES"], contents=("ntfs",))
            model.on_event, self.permits[name] = partial(self._check, name, model), Permit()
        await trio.sleep(5)
        for name in self.permits:
            await self._do(machines.InspectMachine(name))
        self.rig.on_step = self._on_step
        for operation in self.world.choice("operations", self.random.choices(list(OPERATIONS), k=5)):
            self._name = self.world.choice("machine", self.random.choice("ab"))
            count = self.random.choice((0, 1, 1, 2)) * bool(self.kinds)
            self._due = sorted(
                (self._step_count + self.random.randint(1, self.random.choice((30, 150, 400))), kind)
                for kind in self.random.choices(self.kinds, k=count)
            )
            await OPERATIONS[operation](self)
            self._due = []
            await self._settle_all()
        self.world.note("all heals")
        for name in self.permits:
            self._name = name
            await self._make_node()

    async def _settle_all(self) -> None:
        while self._fault_count:
            await trio.sleep(1)
        for name in self.permits:
            await self._settle(name)
        await trio.sleep(20)
        await self._settle_nodes()

    async def _settle_nodes(self) -> None:
        """The operator starts a node that is off."""
        for model in self.rig.models.values():
            if model._system == "node" and model.runs != "node":
                model.device = "disk"
                model.press()
                await trio.sleep(20)

    async def _make_node(self) -> None:
        """What a restored database has forgotten, the operator tells it."""
        name, model = self._name, self.rig.models[self._name]
        if model.runs == "node" and model.node in self.rig.site.members:
            await self._do(machines.SetMachine(name, node=model.node))
        else:
            await self._do(machines.SetMachine(name, node=""))
            await self._do(machines.InspectMachine(name, restart=True))
            if (await self._settle(name)).record.state is MachineState.DEPLOYED:
                await self.undeploy(f"{name}-SSD")
            device, members = model.disks[f"{name}-HDD"].device, self.rig.site.members.values()
            if node := next((each for each in members if each.is_in_ring and device in each.devices), None):
                await self._do(machines.SetMachine(name, node=node.name))
                await self.join(system_disk=f"{name}-SSD", erase_devices=(f"{name}-SSD",))
            else:
                await self._join_anew()
        record = (await self._settle(name)).record
        if (record.state, model.runs) != (MachineState.NODE, "node"):
            raise Violation(
                f"{name} is {record.state.value}, runs {model.runs!r}, and has not become a node: {record.fault}"
            )

    async def _join_anew(self) -> None:
        name, address = self._name, f"192.0.2.{100 + self.rig.models[self._name].number}"
        left = [each.name for each in self.rig.site.members.values() if each.address == address]
        disks = {"system_disk": f"{name}-SSD", "data_disks": (f"{name}-HDD",)}
        await self.join(replaces="".join(left), erase_devices=(f"{name}-SSD", f"{name}-HDD"), **disks)

    # -------------------------------------------------------------------------------------------------------- operator

    async def _do(self, request, *disks: str) -> object:
        self.permits[request.name], self._button = Permit(set(disks), is_open=True), ""
        answer = await self.rig.attempt(request)
        self.world.counts[f"operation: {type(request).__name__}"] += 1
        self.world.note(f"{request.action} {request.name}: {answer if isinstance(answer, ServiceError) else 'sent'}")
        shown = await self._settle(request.name)
        self.world.note(f"     {shown.record.state.value} {shown.record.fault}")
        return answer

    async def _settle(self, name: str) -> MachineDetails:
        """Run held tasks without a look, and press the button for an open request."""
        deadline_s = trio.current_time() + SETTLE_S_MAX
        while trio.current_time() < deadline_s:
            shown = await self.rig.attempt(machines.ShowMachine(name))
            if isinstance(shown, MachineDetails):
                if shown.work is None:
                    self.permits[name].is_open = False
                    return shown
                if shown.work.held:
                    await self.rig.attempt(tasks.RunTask(shown.work.task_id))
                if "restart it now" in shown.work.prompt and self.permits[name].is_open and not self._button:
                    self._button = name
                    self.rig.models[name].press()
            await trio.sleep(3)
        raise Violation(f"the task of {name} does not end: {shown}")

    async def deploy(self) -> None:
        serial = f"{self._name}-{self.random.choice(('SSD', 'SSD', 'HDD'))}"
        await self._do(
            machines.DeployMachine(self._name, "debian", serial, erase_devices=(serial,), rebuild=True), serial
        )

    async def undeploy(self, *disks: str) -> None:
        ours = (f"{self._name}-SSD", f"{self._name}-HDD")
        await self._do(machines.UndeployMachine(self._name, disks, erase_devices=ours), *ours)

    async def join(self, **wanted) -> None:
        shown = await self._settle(self._name)
        if not (shown.is_approved or (shown.bmc and shown.record.node)):
            await self._do(machines.InspectMachine(self._name))
        plan = await self.rig.attempt(machines.PlanJoin(self._name, "z4", **wanted))
        if not isinstance(plan, JoinPlan):
            self.world.note(f"no plan for {self._name}: {plan}")
            return
        request = machines.JoinMachine(self._name, plan.setup, plan.key, wanted.get("erase_devices", ()))
        await self._do(request, plan.setup.system_disk, *plan.setup.data_disks)
        self.rig.site.apply()

    async def check(self) -> None:
        model = self.rig.models[self._name]
        device, process_count = model.device, len(self.rig.processes)
        started = await self._do(machines.CheckMachine(self._name, restart=True, boot_minutes=1))
        record = (await self._settle(self._name)).record
        may_be_forgotten = RESTORE in self.kinds and len(self.rig.processes) > process_count
        has_passed = isinstance(started, MachineDetails) and not record.fault and not may_be_forgotten
        if has_passed and (model.media or model.device != device):
            raise Violation(f"the check of {self._name} has left media {model.media!r} and the device {model.device!r}")

    async def cycle(self) -> None:
        await self._do(
            machines.PowerMachine(self._name, self.world.choice("power", self.random.choice(("cycle", "off"))))
        )

    # ---------------------------------------------------------------------------------------------------------- checks

    def _check(self, name: str, model: ModelMachine, kind: str, subject: str) -> None:
        permit, members, wrong = self.permits[name], self.rig.site.members.values(), ""
        self.world.note(f"     {name}: {kind} {subject.rpartition('/')[2]}")
        if kind == "order":
            self._ordered[name] = permit.disks if permit.is_open else set()
        elif kind == "write":
            if subject not in self._ordered[name] or subject.endswith("FILES"):
                wrong = f"{subject} is written without a request"
            if any(node.is_in_ring and model.disks[subject].device in node.devices for node in members):
                wrong = f"{subject} is written, and the ring needs its device"
            self._ordered[name].discard(subject)
        elif kind == "cut" and subject in ("image", "node") and not permit.is_open:
            wrong = f"{name} loses power without a request"
        if wrong:
            self.world.fail(Violation(wrong))

    # ---------------------------------------------------------------------------------------------------------- faults

    def _on_step(self) -> None:
        self._step_count += 1
        if self._step_count % 23 == 0 and RESTORE in self.kinds:
            self.copies.append(self.rig.world.save())
        if self._due and self._due[0][0] <= self._step_count:
            _, kind = self._due.pop(0)
            self.world.note(kind)
            self.world.counts[f"fault: {kind}"] += 1
            self._fault_count += 1
            Context().run(self.rig.nursery.start_soon, self._await, FAULTS[kind](self))

    async def _await(self, work: Awaitable[None] | None) -> None:
        if work is not None:
            await work
        self._fault_count -= 1

    async def _after(self, seconds_max: float, end: Callable[[], object]) -> None:
        await trio.sleep(self.random.uniform(0, seconds_max))
        end()

    def _compete(self) -> Awaitable[None]:
        old = self.rig.active
        self.rig.start(f"controller{len(self.rig.processes)}")
        return self._after(40, old.scope.cancel)

    def _skew(self) -> Awaitable[None]:
        def fail_over(skew_s: float = 0.0) -> None:
            self.rig.restart(held_tasks.with_leases_ended(self.rig.world.save()), skew_s)

        fail_over(self.random.choice((-1, 1)) * self.random.choice((300.0, 900 * 86400.0)))
        return self._after(30, fail_over)

    def _restore(self) -> Awaitable[None]:
        """To a moment of this or of earlier work, now or after it. A copied file holds no task."""

        def go_back() -> None:
            copy = self.random.choice(self.copies[-self.random.choice((3, 12, 1000)) :] or [self.rig.world.save()])
            self.world.note("the database goes back")
            self.rig.restart(
                held_tasks.with_tasks_held(copy, held_tasks.RESTORED) if self.random.random() < 0.3 else copy
            )

        return self._after(self.random.choice((0, 150)), go_back)

    def _cut_power(self) -> Awaitable[None] | None:
        (model := self.rig.models[self._name]).unplug()
        return self._after(30, lambda: model.is_on or model.press()) if self.random.random() < 0.6 else None

    def _interrupt(self, part: Callable[[Story], object], name: str) -> Awaitable[None]:
        setattr(subject := part(self), name, False)
        return self._after(self.random.choice((10, 100)), partial(setattr, subject, name, True))

    async def _abort(self) -> None:
        await self.rig.attempt(machines.AbortMachine(self._name))


OPERATIONS: dict[str, Callable[[Story], Awaitable[None]]] = {
    **dict.fromkeys(("deploy", "deploy again"), Story.deploy),
    **dict.fromkeys(("join", "reinstall"), Story.join),
    "undeploy": Story.undeploy,
    "cycle": Story.cycle,
    "check": Story.check,
}
CRASH, RESTORE = "a controller crashes", "the database is restored"
FAULTS: dict[str, Callable[[Story], Awaitable[None] | None]] = {
    CRASH: lambda story: story.rig.restart(),
    "two controllers compete": Story._compete,
    "a controller's clock is wrong": Story._skew,
    RESTORE: Story._restore,
    "a machine loses power": Story._cut_power,
    "a BMC is silent": partial(Story._interrupt, part=lambda story: story.rig.models[story._name], name="bmc_is_up"),
    "a cable is pulled": partial(Story._interrupt, part=lambda story: story.rig.models[story._name], name="has_cable"),
    "the store is unavailable": partial(Story._interrupt, part=lambda story: story.rig.site, name="is_up"),
    "the operator aborts": Story._abort,
}


async def run(world: World, busy_s: float, kinds: tuple[str, ...] | None, heal_s: float) -> None:
    """See `Area.main`. A run takes as long as it needs."""
    world.choice("power", None)  # not every run gets to this choice
    with failing_on_defects(world, controller, executor, periodic, expected=(SchedulerError,)):
        async with open_rig() as rig:
            await Story(world, rig, () if kinds is None else kinds or tuple(FAULTS)).run()

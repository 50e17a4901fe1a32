"""One run: a stack is created and updated. Then faults end, and it must converge and be deleted completely.

An operation is either quiet, and must follow its plan, or is disturbed after a random number of steps.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any

import trio

from ringstead.control_data import held_tasks
from scheduler.drivers.hypervisor import Refused, Unreachable
from scheduler.errors import ServiceError
from scheduler.leases import lease
from scheduler.leases.attempts import CAUSE, HELD, HOLD_AFTER
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
from scheduler.requests import networks, ports, routers, servers, stacks, tasks, volumes
from scheduler.requests.base import Request
from scheduler.requests.stack_plans import PlanStack
from scheduler.stacks.state import Node
from tests.sim.areas.stacks import designs
from tests.sim.areas.stacks.checks import Checks
from tests.sim.areas.stacks.cloud import LOG_IN, OPERATOR, Cloud, model_cloud
from tests.sim.deadly import TASK_VERBS, DeadlyStep
from tests.sim.world import Violation, World

STACK = ("app", "demo")
ALL_DATA = ("data", "group", "scaling")
POOL_FAILURE = "made to fail"
REST_S_MAX = 400.0
"""And as much again for each controller that a step kills: suspects wait for their turns."""


class Story:
    """`good` is the design that the cloud is known to match, if any."""

    def __init__(self, cloud: Cloud, kinds: tuple[str, ...]) -> None:
        self.cloud, self.world, self.checks, self.kinds = cloud, cloud.world, Checks(cloud), kinds
        self.random, self.knobs = self.world.stream("faults"), self.world.choice("knobs", {})
        self.design, self.good = designs.draw(self.random), None
        self._due: list[tuple[int, str]] = []
        self._step_count, self._busy_count, self.seen = 0, 0, set()
        self._deadly: list[DeadlyStep] = []
        self._fault_count = 0
        cloud.on_change = self._on_change

    async def prepare(self) -> None:
        public = NewNetwork(pool_network="lan", external=True), NewSubnet("192.0.2.0/24")
        await self.cloud.ask(networks.CreateNetwork("foreign", "admin", *public), OPERATOR)
        self._external_id = (await self.cloud.ask(volumes.CreateVolume("foreign", "demo", 1 << 30))).volume.record.id
        await self._rest()

    async def quiet_round(self, *, is_repeated: bool = False) -> None:
        before, source = self.checks.nodes(), designs.source_of(self.design, self._external_id)
        plan = await self.cloud.ask(PlanStack(*STACK, source, converge=self.good is None))
        # If the port stays, its MAC is known, and the plan foresees the mistake that the design has on purpose.
        unexpected = [each for each in getattr(plan, "problems", ()) if "resources.broken." not in each]
        if isinstance(plan, ServiceError) or unexpected or designs.SECRET in repr(plan):
            raise Violation(f"the plan is wrong: {getattr(plan, 'problems', None) or plan}")
        consent = tuple(each.path for each in plan.resources if each.data_at_risk)
        await self._apply(consent, rolls_back=self.design["broken"], converge=self.good is None)
        await self._rest()
        if not is_repeated and self._reports_earlier_failure(before):
            await self.quiet_round(is_repeated=True)
            return
        if not self.design["broken"]:
            self._require_complete()
            self.checks.follows(plan, before)
            self.good = self.design
        if self.good:
            self._require_complete()
            self.checks.matches(self.good)

    async def disturbed_round(self) -> None:
        earlier, self.good = self.good or self.checks.stack() is None, None
        kinds = self.random.choices(self.kinds, k=self.random.choice((1, 2, 3)))
        self._disturb(*kinds)
        is_refused = isinstance(await self._update(), ServiceError)
        await self._rest()
        stack = self.checks.stack()
        if stack and stack.action == "DELETE":  # it takes no update any more
            await self._delete()
            await self._rest()
        if (
            earlier
            and {*kinds} <= HARMLESS
            and not (is_refused or self.design["broken"] or "would destroy" in stack.reason)
        ):
            self._require_complete()
            if stack.action != "ROLLBACK":
                self.good = self.design
                self.checks.matches(self.good)

    async def scaling_round(self) -> None:
        """Grow the group and shrink it again, as alarms do. Each is disturbed by crashes, if the run has faults."""
        for policy in ("grow", "shrink"):
            if self.kinds:
                self._disturb(self.random.choice((CRASH, FAILOVER, STALL)), steps_max=8)
            await self._ask(stacks.SignalStackResource(*STACK, policy))
            await self._rest()
        self.checks.matches(self.good)

    async def finish(self) -> None:
        is_restored = RESTORE in self.seen  # what the pool has gained or lost since then is for `reconcile`
        if self.good is None and not is_restored:
            self.design = self.design | {"broken": False}
            await self.quiet_round()
            await self.cloud.ask(stacks.CheckStack(*STACK))
            await self._rest()
            self._require_complete()
        if is_restored:  # the operator removes the VMs that the database has forgotten
            known = self.checks.values("SELECT id FROM servers")
            self.cloud.pool.vms = {key: vm for key, vm in self.cloud.pool.vms.items() if vm.server_id in known}
        await self._delete()
        self._disturb(*[CRASH] * bool(self.kinds), steps_max=12)
        await self._rest()
        if is_restored and (stack := self.checks.stack()) and "a VM is on network" in stack.reason:
            await self._delete()  # the database had forgotten that NIC, and its server is gone by now
            await self._rest()
        if stack := self.checks.stack():
            raise Violation(f"the stack is not deleted: {stack.reason}")
        self.checks.nothing_is_left(in_pool=not is_restored)

    def vary(self) -> None:
        """A canary fixes knobs. It gives a pair for one that takes turns."""
        fixed = {
            key: each[self.design[key] == each[0]] if isinstance(each, tuple) else each
            for key, each in self.knobs.items()
        }
        self.design = designs.vary(self.design, self.random) | fixed

    def _reports_earlier_failure(self, before: Mapping[str, Node]) -> bool:
        """Whether the update has resumed an interrupted creation, whose task the pool had made fail meanwhile.

        It must not replace that resource, because its plan did not say so. The next update does.
        """
        was_interrupted = any(each.state.phase == "creating" and not each.state.fault for each in before.values())
        return was_interrupted and POOL_FAILURE in self.checks.stack().reason

    def _require_complete(self) -> None:
        if (stack := self.checks.stack()).status != "COMPLETE":
            raise Violation(f"{stack.action}_{stack.status}: {stack.reason}")

    async def _rest(self) -> None:
        work = "SELECT action FROM stacks WHERE is_due UNION ALL SELECT kind || error FROM tasks WHERE state = 'open'"
        began_s = trio.current_time()
        while (found := self.checks.values(work)) or self._busy_count:
            death_count = sum(each.death_count for each in self._deadly)
            if trio.current_time() > began_s + REST_S_MAX * (1 + death_count):
                raise Violation(f"the work does not end: {found}")
            await trio.sleep(0.5)
            self._check_holds()
            for task_id in self.checks.values("SELECT id FROM tasks WHERE state = 'open' AND data LIKE '%\"held\"%'"):
                await self.cloud.ask(tasks.RunTask(task_id), OPERATOR)
        self._due, self.cloud.pool_errors, self.cloud.has_rights, self.checks.last_task_id = [], [], True, None
        self._deadly, self.cloud.deadly = [], None
        self.checks.at_rest()

    def _check_holds(self) -> None:
        """Only the work with the deadly step is held. That step is harmless once the operator runs its task."""
        has_task = bool(self.checks.values(f"SELECT id FROM tasks WHERE state = 'open' AND error LIKE '%{CAUSE}%'"))
        has_stack = bool(self.checks.values(f"SELECT id FROM stacks WHERE reason LIKE '{HELD}%'"))
        verbs = {each.verb for each in self._deadly}
        if has_task and verbs.isdisjoint(TASK_VERBS):
            raise Violation("an innocent task is held")
        if has_stack and LOG_IN not in verbs:
            raise Violation("an innocent stack is held")
        if has_task:
            self.cloud.deadly = None

    # ---------------------------------------------------------------------------------------------------------- users

    async def _apply(self, consent: tuple[str, ...], *, rolls_back: bool, converge: bool = False) -> Any:
        self.world.note(f"wanted: {self.design}, consent for {consent}")
        self.checks.has_consent |= bool(consent)
        source, answer = designs.source_of(self.design, self._external_id), None
        update = stacks.UpdateStack(*STACK, source, converge=converge, destroy_data=consent, rolls_back=rolls_back)
        while answer is None:
            answer = await self._ask(
                update if self.checks.stack() else stacks.CreateStack(*STACK, source, rolls_back=rolls_back)
            )
        return answer

    async def _ask(self, request: Request[Any]) -> Any:
        """A user's new request makes the stack's work legitimate again."""
        self.checks.last_task_id = None
        return await self.cloud.ask(request)

    async def _update(self) -> Any:
        self.vary()
        return await self._apply(self.random.choice(((), ALL_DATA)), rolls_back=self.random.random() < 0.5)

    async def _delete(self) -> None:
        self.checks.has_consent = self.checks.is_deleting = True
        await self._ask(stacks.DeleteStack(*STACK))

    async def _cancel(self) -> None:
        await self._ask(stacks.CancelStack(*STACK, roll_back=self.random.random() < 0.7))

    async def _signal(self) -> None:
        for _ in range(3):
            await self._ask(stacks.SignalStackResource(*STACK, self.random.choice(("grow", "grow", "shrink"))))
            await trio.sleep(self.random.uniform(0, 2))

    async def _meddle(self) -> None:
        requests = {
            "server": servers.DeleteServer,
            "scaled": ports.DeletePort,
            "port": self.random.choice((ports.DeletePort, partial(ports.UpdatePort, security_groups=()))),
            "subnet": networks.DeleteSubnet,
            "net": partial(networks.UpdateNetwork, new_name="renamed"),
            "floating": self.random.choice((routers.DetachFloatingIp, partial(routers.DeleteFloatingIp, detach=True))),
            "data": volumes.DetachVolume,
        }
        if found := [(key, name) for key, name in self.checks.resources().items() if name in requests]:
            key, name = self.random.choice(found)
            await self._ask(requests[name](key, "demo"))

    # --------------------------------------------------------------------------------------------------------- faults

    def _disturb(self, *kinds: str, steps_max: int = 35) -> None:
        self._fault_count = len(kinds)
        self._due = sorted((self._step_count + self.random.randint(1, steps_max), each) for each in kinds)

    def _on_change(self) -> None:
        try:
            self.checks.always()
        except Violation as violation:
            self.world.fail(violation)
        self._step_count += 1
        if self._due and self._due[0][0] <= self._step_count:
            _, kind = self._due.pop(0)
            self.world.note(kind)
            self.world.counts[f"fault: {kind}"] += 1
            self.seen.add(kind)
            if work := FAULTS[kind](self):
                self._busy_count += 1
                self.cloud.nursery.start_soon(self._await, work)

    async def _await(self, work: Awaitable[None]) -> None:
        await work
        self._busy_count -= 1

    def _crash(self, *, returns: bool) -> None:
        self.cloud.active.scope.cancel()
        self.cloud.start(self.cloud.active.name if returns else "")

    def _make_deadly(self, *verbs: str) -> None:
        """Progress elsewhere in the work starts the count again, and so does each other fault's request."""
        self.cloud.deadly = DeadlyStep(self.world, verbs, (HOLD_AFTER + 2) * self._fault_count)
        self._deadly.append(self.cloud.deadly)

    def _stall(self) -> Awaitable[None]:
        """It wakes up during or after its successor's work, and works beside it for a while."""

        async def end() -> None:
            await trio.sleep_until(old.stalled_until_s + 3)
            old.scope.cancel()

        old = self.cloud.active
        old.stalled_until_s = trio.current_time() + self.random.uniform(lease.STACK.length_s, lease.STACK.length_s + 6)
        self.cloud.start()
        return end()

    def _fail_pool(self) -> None:
        self.cloud.pool_errors += [self.random.choice((Refused, Unreachable))(POOL_FAILURE) for _ in range(2)]

    async def _revoke(self) -> None:
        """Requests that are under way may still arrive."""
        self.cloud.has_rights = False
        await trio.sleep(0.01)
        self._forbid_tasks()

    def _forbid_tasks(self) -> None:
        if self._busy_count == 1 and STALL not in self.seen:
            self.checks.last_task_id = self.checks.values("SELECT max(id) FROM tasks")[0]

    async def _restore(self) -> None:
        image = self.cloud.database.save()
        await trio.sleep(self.random.uniform(0, 4))
        self.world.note("the database goes back")
        for each in self.cloud.processes:
            each.scope.cancel()
        self.cloud.database.go_back(held_tasks.with_tasks_held(image, held_tasks.RESTORED))
        self.checks.untouchable &= self.checks.resources().keys()
        self.checks.kept = set()
        self._forbid_tasks()
        self.cloud.start(self.cloud.active.name)


CRASH, STALL, RESTORE = "a controller crashes", "a controller stalls", "the database is restored"
FAILOVER, REVOCATION = "a controller is replaced", "the user loses the rights"
DEADLY_STACK, DEADLY_TASK = "a stack kills controllers", "a task kills controllers"
FAULTS: dict[str, Callable[[Story], Awaitable[None] | None]] = {
    CRASH: partial(Story._crash, returns=True),
    FAILOVER: partial(Story._crash, returns=False),
    STALL: Story._stall,
    "policies are signalled": Story._signal,
    "another update arrives": Story._update,
    "the operation is cancelled": Story._cancel,
    "the stack is deleted": Story._delete,
    "a resource is changed outside": Story._meddle,
    "the pool fails": Story._fail_pool,
    REVOCATION: Story._revoke,
    RESTORE: Story._restore,
    DEADLY_STACK: lambda story: story._make_deadly(LOG_IN),
    DEADLY_TASK: lambda story: story._make_deadly(*TASK_VERBS),
}
HARMLESS = {*list(FAULTS)[:4]}
"""These must not make an operation fail."""


async def run(world: World, busy_s: float, kinds: tuple[str, ...] | None, heal_s: float) -> None:
    """See `Area.main`. A run takes as long as it needs."""
    async with model_cloud(world) as cloud:
        story = Story(cloud, () if kinds is None else kinds or (*FAULTS, CRASH, "another update arrives"))
        await story.prepare()
        for share in (0.35, 0.8):
            if RESTORE in story.seen:
                break
            if story.kinds and world.choice("disturbed", story.random.random() < share):
                await story.disturbed_round()
            else:
                story.vary()
                await story.quiet_round()
        if story.good and story.good["scaling"] and RESTORE not in story.seen:
            await story.scaling_round()
        await story.finish()

"""One run: users create, change, restore and delete instances, and faults strike after a random number of steps.

Then the faults end. Every instance must settle, and its deletion and the end of its retention must leave nothing.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from contextvars import Context
from functools import partial

import trio

from ringstead.control_data import held_tasks
from scheduler.drivers.hypervisor import Refused, Unreachable
from scheduler.errors import SchedulerError
from scheduler.leases.attempts import HOLD_AFTER, SUSPECT_AFTER
from scheduler.leases.lease import DATABASES
from scheduler.lifecycle import controller
from scheduler.managed_databases.engine import worker
from scheduler.managed_databases.guest_protocol import Phase
from scheduler.managed_databases.problems import is_held
from scheduler.records.applications.databases import DatabaseRecord
from scheduler.requests import databases, tasks
from scheduler.tasks import executor, periodic
from tests.sim.areas.databases.checks import DAY_S, RETENTION_DAYS, Checks
from tests.sim.areas.databases.cloud import Cloud
from tests.sim.areas.databases.transfers import Transfers
from tests.sim.areas.stacks.cloud import failing_on_defects
from tests.sim.deadly import DeadlyStep
from tests.sim.world import Violation, World
from tests.support.database_models import ModelGuest
from tests.support.databases import GIB, OPERATOR, image_request

SETTLE_S_MAX = 400.0
INSTANCES_MAX = 3


class Story:
    def __init__(self, cloud: Cloud, kinds: tuple[str, ...]) -> None:
        self.cloud, self.world, self.checks, self.kinds = cloud, cloud.world, Checks(cloud), kinds
        self.random, self.seen = self.world.stream("story"), set[str]()
        self.transfers = Transfers(self.checks)
        self._due: list[tuple[int, str]] = []
        self._deadly: list[DeadlyStep] = []
        self._doomed: set[str] = set()
        self._step_count = self._fault_count = 0

    async def run(self) -> None:
        await self.cloud.active.is_ready.wait()
        await self.cloud.active.api.set_up()
        self.cloud.on_change = self._on_change
        drawn = self.random.choices(list(OPERATIONS), k=4)
        for index, operation in enumerate(("create", *self.world.choice("operations", drawn))):
            count = self.random.choice((1, 1, 2, 3)) * bool(self.kinds)
            self._disturb(*self.random.choices(self.kinds, k=count))
            async with trio.open_nursery() as nursery:
                self._start_transfers(nursery)
                await OPERATIONS[operation](self)
            await self._until_none(self.checks.work, self.random.choice((1.0, 60.0, 60.0)) if index else 90.0)
        await self._heal()
        await self._require_none(self.checks.unsettled, "not settled")
        self._check_failures()
        for record in self.checks.present[::-1]:
            await self._delete(record, force=False)
        await self._require_none(self.checks.work, "not deleted")
        self.cloud.ahead_s += RETENTION_DAYS * DAY_S
        await self._require_none(self.checks.leftovers, "left over")

    async def _heal(self) -> None:
        self._due = []
        while self._fault_count:
            await trio.sleep(1)
            await self._operate()
        self.cloud.pool_errors = []
        self.world.note("all heals")

    def _check_failures(self) -> None:
        for record in self.checks.present if self.seen <= HARMLESS else ():
            may_fail = record.source.is_copy and OUTAGE in self.seen  # a failed export is not repeated
            may_fail = may_fail or record.name in self._doomed
            if (record.fault and not may_fail) or record.last_test.passed is False:
                raise Violation(f"{record.name} has failed without a reason: {record.fault or record.last_test.text}")

    async def _require_none(self, found: Callable[[], list[str]], what: str) -> None:
        if not await self._until_none(found, SETTLE_S_MAX):
            raise Violation(f"{what}: {found()}")

    async def _until_none(self, found: Callable[[], list[str]], within_s: float) -> bool:
        deadline_s = trio.current_time() + within_s
        while found():
            if trio.current_time() >= deadline_s:
                return False
            await trio.sleep(1)
            await self._operate()
        return True

    async def _operate(self) -> None:
        """After a restore an operator runs the held tasks, and users give up the logs of guests that are gone."""
        for task_id in self.checks.values("SELECT id FROM tasks WHERE state = 'open' AND data LIKE '%\"held\"%'"):
            await self.cloud.ask(tasks.RunTask(task_id), OPERATOR)
        for record in self.checks.present:
            if is_held(record):
                await self._release(record)
            elif record.id in self.checks.forgotten and "--force" in record.fault:
                await self._delete(record, force=True)

    async def _release(self, record: DatabaseRecord) -> None:
        """Its guest is harmless from now on. A copy also calls the guest of its source."""
        called = {each.server_id for each in self.checks.present if each.id in (record.id, record.source.repository_id)}
        if called.isdisjoint(each.subject for each in self._deadly):
            raise Violation(f"{record.name} is held, though its guest has killed nobody")
        self.cloud.deadly = None
        await self.cloud.ask(databases.RestartDatabase(record.name, "demo"))

    # ---------------------------------------------------------------------------------------------------------- users

    def _pick(self) -> DatabaseRecord | None:
        found = [each for each in self.checks.present if not each.tested_id]
        return self.random.choice(found) if found else None

    def _new_name(self) -> str:
        return f"db{self.world.next_number()}"

    async def create(self) -> None:
        if len(self.checks.present) < INSTANCES_MAX:
            more = {"is_public": self.random.random() < 0.3, "retention_days": RETENTION_DAYS, "version": "15"}
            await self.cloud.ask(databases.CreateDatabase(self._new_name(), "demo", "small", GIB, "app", **more))

    async def restore(self) -> None:
        if sources := self.checks.values("SELECT id FROM database_repositories ORDER BY name"):
            moment_s = self.random.choice((None, self.cloud.now_s() - self.random.uniform(0, 2)))
            source = self.random.choice(sources)
            await self.cloud.ask(databases.CreateDatabase(self._new_name(), "demo", source=source, moment_s=moment_s))

    async def change(self, kind: str) -> None:
        if (record := self._pick()) is None:
            await self.create()
            return
        name = record.name, "demo"
        requests = {
            "resize": databases.ResizeDatabase(*name, "medium" if record.flavor == "small" else "small"),
            "grow": databases.ResizeDatabase(*name, size_bytes=record.size_bytes + GIB),
            "restart": databases.RestartDatabase(*name),
            "set": databases.UpdateDatabase(*name, allowed=("10.9.0.0/16",), is_public=not record.public_network_id),
            "upgrade": databases.UpgradeDatabase(*name),
            "copy": databases.UpgradeDatabase(*name, "16", self._new_name()),
            "test": databases.TestDatabaseRestore(*name),
            "back up": databases.CreateDatabaseBackup(self._new_name(), "demo", record.name),
        }
        if kind in ("upgrade", "copy"):
            version = f"{16 if kind == 'copy' else record.version}.{100 + self.world.next_number()}"
            await self.cloud.ask(image_request(version), OPERATOR)
        await self.cloud.ask(requests[kind])

    async def copy_broken(self) -> None:
        """The source of a copy stays broken until that copy has ended, however it does."""
        await self._heal()
        record = self._pick()
        if record is None or (guest := self.checks.guest(record)) is None:
            return
        how = self.world.choice("breakage", self.random.choice(("is_silent", "loses_exports")))
        name = self._new_name()
        self.world.note(f"{record.name} {how.replace('_', ' ')}")
        self._doomed.add(name)
        await self._until_none(self.checks.work, 60.0)
        setattr(guest, how, True)
        await self.cloud.ask(image_request(f"16.{100 + self.world.next_number()}"), OPERATOR)
        await self.cloud.ask(databases.UpgradeDatabase(record.name, "demo", "16", name))
        self._disturb(*self.random.choices(self.kinds, k=min(1, len(self.kinds))))

        def unended() -> list[str]:
            return [each for each in self.checks.work() if each.startswith(f"{name}:")]

        await self._until_none(unended, 30.0)
        await self._heal()
        await self._require_none(unended, "the copy does not end")
        setattr(guest, how, False)

    def _start_transfers(self, nursery: trio.Nursery) -> None:
        in_use = [each for each in self.checks.present if self.checks.known[each.id].is_in_use and not each.tested_id]
        if self.world.choice("transfers", self.transfers.random.random() < 0.3) and in_use:
            nursery.start_soon(self.transfers.run_both, self.transfers.random.choice(in_use))

    async def delete(self) -> None:
        if record := self._pick():
            await self._delete(record, force=self.world.choice("force", self.random.random() < 0.2))

    async def _delete(self, record: DatabaseRecord, *, force: bool) -> None:
        known = self.checks.known[record.id]
        known.is_asked, known.is_forced = True, known.is_forced or force
        await self.cloud.ask(databases.DeleteDatabase(record.name, "demo", force))

    async def wait(self) -> None:
        """Test restores become due, and retentions may end."""
        await self._until_none(self.checks.work, 60.0)
        self.cloud.ahead_s += self.world.choice("days", self.random.choice((0.6, 1.1))) * DAY_S
        self.world.note(f"it is {self.cloud.ahead_s / DAY_S:.1f} days later")
        await trio.sleep(31)

    def _commit(self) -> None:
        for known in self.checks.known.values():
            guest = self.checks.guest(known.record) if known.is_in_use else None
            if guest and guest.phase is Phase.RUNNING and not guest.is_silent:
                guest.commit(self._step_count)

    # --------------------------------------------------------------------------------------------------------- faults

    def _disturb(self, *kinds: str) -> None:
        steps_max = self.random.choice((4, 12, 30))
        self._due = sorted(self._due + [(self._step_count + self.random.randint(1, steps_max), each) for each in kinds])

    def _on_change(self) -> None:
        try:
            self.checks.always()
        except Violation as violation:
            self.world.fail(violation)
        self._step_count += 1
        self._commit()
        if self._due and self._due[0][0] <= self._step_count:
            _, kind = self._due.pop(0)
            self.world.note(kind)
            self.world.counts[f"fault: {kind}"] += 1
            self.seen.add(kind)
            if work := FAULTS[kind](self):
                self._fault_count += 1
                Context().run(self.cloud.nursery.start_soon, self._await, work)

    async def _await(self, work: Awaitable[None]) -> None:
        await work
        self._fault_count -= 1

    async def _after(self, seconds: float, end: Callable[[], object]) -> None:
        await trio.sleep(seconds)
        end()

    def _crash(self, *, returns: bool) -> None:
        self.cloud.active.scope.cancel()
        self.cloud.start(self.cloud.active.name if returns else "")

    async def _make_deadly(self) -> None:
        """The next guest that is called kills its callers. A user's request starts the count again."""
        self.cloud.deadly = deadly = DeadlyStep(self.world, ("guest",), SUSPECT_AFTER + 3 * HOLD_AFTER)
        self._deadly.append(deadly)
        seen = -1
        while deadly.death_count > seen and self.cloud.deadly is deadly:
            seen = deadly.death_count
            await trio.sleep(90)
        if self.cloud.deadly is deadly:
            self.cloud.deadly = None

    def _compete(self, *, stalls: bool) -> Awaitable[None]:
        """A second controller takes the requests. A stalled one wakes up during or after its work."""
        old, stall_s = self.cloud.active, self.random.uniform(DATABASES.length_s, DATABASES.length_s + 40) * stalls
        old.stalled_until_s = trio.current_time() + stall_s
        self.cloud.start()
        return self._after(stall_s + (3 if stalls else 20), old.scope.cancel)

    def _replace_all(self, image: bytes, skew_s: float = 0.0) -> None:
        for each in self.cloud.processes:
            each.scope.cancel()
        self.cloud.database.go_back(image)
        self.cloud.start(self.cloud.active.name, skew_s)

    def _skew(self) -> Awaitable[None]:
        """The controller fails over to a node with a wrong clock, and later back."""

        def fail_over(skew_s: float = 0.0) -> None:
            self._replace_all(held_tasks.with_leases_ended(self.cloud.database.save()), skew_s)

        fail_over(self.random.choice((-1, 1)) * self.random.choice((300.0, 900 * DAY_S)))
        return self._after(self.random.uniform(5, 30), fail_over)

    def _restore(self) -> Awaitable[None]:
        def go_back() -> None:
            self.world.note("the database goes back")
            self.checks.always()
            self.checks.forgotten |= {
                key for key, each in self.checks.known.items() if before.get(key) != _life(each.record)
            }
            self._replace_all(held_tasks.with_tasks_held(image, held_tasks.RESTORED))

        image, before = self.cloud.database.save(), {each.id: _life(each) for each in self.checks.present}
        return self._after(self.random.uniform(0, 10), go_back)

    def _fail_pool(self) -> None:
        self.cloud.pool_errors += [self.random.choice((Refused, Unreachable))("made to fail") for _ in range(2)]

    def _cut_store(self) -> Awaitable[None]:
        self.cloud.store.is_up = False
        return self._after(self.random.uniform(1, 40), partial(setattr, self.cloud.store, "is_up", True))

    def _upset_guest(self, how: str) -> Awaitable[None] | None:
        if not (guests := [guest for each in self.checks.present if (guest := self.checks.guest(each))]):
            return None
        guest = self.random.choice(guests)
        if how == "reboot":
            guest.jobs, guest.started_with = {}, None
        field, value, usual = ("lie", self._lie(guest), b"") if how == "lie" else ("is_silent", True, False)
        setattr(guest, field, value)
        return self._after(self.random.uniform(1, 40 if how == "hang" else 8), partial(setattr, guest, field, usual))

    def _lie(self, guest: ModelGuest) -> bytes:
        """An intruder can withhold its own log, so no lie names a moment that the store has."""
        jobs = [{"id": each.operation_id, "state": "done", "moment_s": 1e10} for each in self.checks.present]
        status = {"phase": "running", "digest": (guest.config or {}).get("digest", ""), "has_data": bool(guest.data)}
        lies = {
            "nonsense": {"phase": ["running"]},
            "no data": status | {"phase": "unconfigured", "has_data": False},
            "failed": status | {"phase": "failed"},
            "archived": status | {"jobs": jobs, "phase": "stopped"},
        }
        lie = self.random.choice(list(lies))
        self.world.note(f"     {lie}")
        return json.dumps({"answer": lies[lie]}).encode()


def _life(record: DatabaseRecord) -> object:
    """Differs if the pool or the store may have changed in between."""
    return (record.generation, record.state) if record.applied_generation == record.generation else object()


OPERATIONS: dict[str, Callable[[Story], Awaitable[None]]] = {
    "create": Story.create,
    **dict.fromkeys(("restore", "restore again"), Story.restore),
    **dict.fromkeys(("delete", "delete another"), Story.delete),
    "wait": Story.wait,
    "copy a broken one": Story.copy_broken,
    **{
        kind: partial(Story.change, kind=kind)
        for kind in ("resize", "grow", "restart", "set", "upgrade", "copy", "test", "back up")
    },
}
CRASH, FAILOVER, OUTAGE = "a controller crashes", "a controller is replaced", "the store is unavailable"
DEADLY = "a guest kills controllers"
FAULTS: dict[str, Callable[[Story], Awaitable[None] | None]] = {
    CRASH: partial(Story._crash, returns=True),
    FAILOVER: partial(Story._crash, returns=False),
    "a controller stalls": partial(Story._compete, stalls=True),
    "two controllers compete": partial(Story._compete, stalls=False),
    "a guest reboots": partial(Story._upset_guest, how="reboot"),
    "a guest hangs": partial(Story._upset_guest, how="hang"),
    OUTAGE: Story._cut_store,
    "a guest lies": partial(Story._upset_guest, how="lie"),
    "the pool fails": Story._fail_pool,
    "a controller's clock is wrong": Story._skew,
    "the database is restored": Story._restore,
    DEADLY: Story._make_deadly,
}
HARMLESS = {*list(FAULTS)[:7]}
"""These must not make a change or a test restore fail."""


async def run(world: World, busy_s: float, kinds: tuple[str, ...] | None, heal_s: float) -> None:
    """See `Area.main`. A run takes as long as it needs."""
    for name in ("force", "days", "breakage"):  # not every run gets to these choices
        world.choice(name, None)
    with failing_on_defects(world, controller, executor, periodic, worker, expected=(SchedulerError,)):
        async with trio.open_nursery() as nursery:
            await Story(Cloud(world, nursery), () if kinds is None else kinds or tuple(FAULTS)).run()
            nursery.cancel_scope.cancel()

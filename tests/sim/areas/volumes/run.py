"""One run: operations on a volume and a server, each disturbed after a random number of steps.

Between two operations users write to their disks. So a stale controller that puts an older copy back is noticed.
"""

from __future__ import annotations

import itertools
from collections.abc import Awaitable, Callable
from contextvars import Context
from functools import partial

import trio

from ringstead.control_data import held_tasks
from scheduler.drivers.hypervisor import Refused, Unreachable
from scheduler.lifecycle.backups import planner
from scheduler.lifecycle.servers.new_server import NewServer
from scheduler.lifecycle.volumes.volume_operations import register_image
from scheduler.records.disk_ids import FlavorDisk
from scheduler.records.types import ImageRecord, SnapshotRecord, TaskRecord, TaskState
from scheduler.requests import images, server_changes, servers, tasks, volumes
from scheduler.tasks import holds
from tests.sim.areas.stacks.cloud import OPERATOR, SETTINGS, Cloud, model_cloud
from tests.sim.areas.volumes.checks import Checks
from tests.sim.areas.volumes.cloud import TwoPools
from tests.sim.world import Violation, World

DATA, WEB = ("data", "demo"), ("web", "demo")
GIB, MIB = 1 << 30, 1 << 20
FLAVORS = {"plain": (0, 0), "roomy": (GIB, 4 * MIB), "larger": (2 * GIB, 8 * MIB)}
"""The sizes of the ephemeral disk and of swap."""
ROUND_COUNT = 5
REST_S_MAX = 400.0


class Story:
    def __init__(self, cloud: Cloud) -> None:
        self.cloud, self.world, self.database = cloud, cloud.world, cloud.database
        self.checks, self.random = Checks(cloud.database), cloud.world.stream("faults")
        self.is_restored = False
        self._names = (f"n{number}" for number in itertools.count())
        self._due: list[tuple[int, str]] = []
        self._step_count = self._busy_count = 0
        cloud.on_change = self._on_change

    async def prepare(self) -> None:
        self.database.shelf.objects = {"image-1": b"an image"}
        self.database.ask(lambda transaction: register_image(transaction, "tiny", "raw", 8, MIB, "image-1", "md5"))
        for name, (ephemeral_bytes, swap_bytes) in FLAVORS.items():
            flavor = images.CreateFlavor(name, 256, 1, 2 * MIB, ephemeral_bytes=ephemeral_bytes, swap_bytes=swap_bytes)
            await self.cloud.ask(flavor, OPERATOR)
        await self.cloud.ask(servers.CreateServer(NewServer(*WEB, self.random.choice([*FLAVORS]), "tiny")))
        await self.cloud.ask(volumes.CreateVolume(*DATA, 2 * MIB))
        await self._rest()
        for _ in range(self.random.choice((1, 2))):
            self._write()
            await self.cloud.ask(volumes.SnapshotVolume(*DATA, name := next(self._names)))
            await self._rest()
            (snapshot,) = (each for each in self.database.records(SnapshotRecord) if each.name == name)
            self.checks.written[snapshot.id] = self.checks.written[snapshot.volume_id]

    async def round(self, operation: str, faults: list[str]) -> None:
        """An operation that meets only harmless faults must succeed."""
        self._write()
        request, steps_max = OPERATIONS[operation]
        self._due = sorted((self._step_count + self.random.randint(1, steps_max), each) for each in faults)
        earlier = {each.id for each in self._tasks(TaskState.FAILED)}
        answer = await request(self)
        await self._rest()
        if self.is_restored:  # what the pools have gained or lost since then is for `reconcile`
            return
        self.checks.at_rest()
        errors = [each.error for each in self._tasks(TaskState.FAILED) if each.id not in earlier]
        if {*faults} <= HARMLESS and (errors or isinstance(answer, Exception)):
            raise Violation(f"the {operation} has failed: {errors or answer}")

    async def finish(self) -> None:
        """The sweeps remove all temporary disks, and no others."""
        await trio.sleep(60)
        self.checks.always()
        if (left := self.checks.leftovers()) and not self.is_restored:
            raise Violation(f"the disks {left} are left")

    async def keep_sweeping(self) -> None:
        """As the backup planner does, which runs only with an object store."""
        while True:
            await trio.sleep(self.random.uniform(1, 10))
            if (process := self.cloud.active).is_ready.is_set():
                process.nursery.start_soon(planner.sweep, process.controller.tools)

    def _tasks(self, state: TaskState) -> list[TaskRecord]:
        return [each for each in self.database.records(TaskRecord) if each.state is state]

    async def _rest(self) -> None:
        deadline_s = trio.current_time() + REST_S_MAX
        while (found := self._tasks(TaskState.OPEN)) or self._busy_count:
            if trio.current_time() > deadline_s:
                raise Violation(f"the work does not end: {[(each.kind, each.stage, each.error) for each in found]}")
            for task in filter(holds.is_held, found):
                await self.cloud.ask(tasks.RunTask(task.id), OPERATOR)
            await trio.sleep(0.5)
        self._due, self.cloud.pool_errors = [], []

    # ---------------------------------------------------------------------------------------------------------- users

    def _write(self) -> None:
        server = self.database.server("web")
        self.checks.write(self.database.volume("data").id)
        self.checks.write(server.disk_id)
        if FlavorDisk.EPHEMERAL in server.flavor_disks:
            self.checks.write(FlavorDisk.EPHEMERAL.of(server.disk_id))

    async def _move(self) -> object:
        here = self.database.volume("data").sr_id
        srs = [sr for pool in self.database.pools.values() for sr in pool.srs if sr != here]
        return await self.cloud.ask(volumes.MoveVolume(*DATA, sr=self.random.choice(srs)), OPERATOR)

    async def _resize(self) -> object:
        others = [name for name in FLAVORS if name != self.database.server("web").flavor]
        return await self.cloud.ask(server_changes.ResizeServer(*WEB, self.random.choice(others)))

    async def _save(self) -> object:
        name = next(self._names)
        requests = images.CaptureImage(name, "demo", "web"), images.UploadVolume(*DATA, name)
        return await self.cloud.ask(self.random.choice(requests))

    async def _delete_image(self) -> None:
        """The newest. If the controller dies before it answers, the object may stay."""
        if own := [each for each in self.database.records(ImageRecord) if each.project]:
            answer = await self.cloud.ask(images.DeleteImage(max(own, key=lambda each: each.created_s).id, "demo"))
            if isinstance(answer, ImageRecord):
                self.checks.removed_objects.add(answer.object_name)

    async def _delete_snapshot(self) -> None:
        if found := [each for each in self.database.records(SnapshotRecord) if each.id in self.checks.written]:
            snapshot = self.random.choice(found)
            mark = self.checks.written.pop(snapshot.id)
            if isinstance(await self.cloud.ask(volumes.DeleteVolumeSnapshot(*DATA, snapshot.id)), Exception):
                self.checks.written[snapshot.id] = mark

    # --------------------------------------------------------------------------------------------------------- faults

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
            if work := Context().run(FAULTS[kind], self):  # outside the request in which it strikes
                self._busy_count += 1
                Context().run(self.cloud.nursery.start_soon, self._await, work)

    async def _await(self, work: Awaitable[object]) -> None:
        await work
        self._busy_count -= 1

    def _crash(self, *, returns: bool) -> None:
        self.cloud.active.scope.cancel()
        self.cloud.start(self.cloud.active.name if returns else "")

    def _stall(self) -> None:
        """It wakes up during its successor's work on this operation or a later one, and works beside it for a while."""
        old = self.cloud.active
        old.stalled_until_s = trio.current_time() + SETTINGS.executor.lease_s + self.random.uniform(0, 12)
        old.scope.deadline = old.stalled_until_s + 5
        self.cloud.start()

    def _fail_pool(self) -> None:
        self.cloud.pool_errors.append(self.random.choice((Refused, Unreachable))("made to fail"))

    async def _restore(self) -> None:
        image = self.database.save()
        await trio.sleep(self.random.uniform(0, 4))
        self.world.note("the database goes back")
        for each in self.cloud.processes:
            each.scope.cancel()
        self.database.go_back(held_tasks.with_tasks_held(image, held_tasks.RESTORED))
        self.is_restored = True
        self.cloud.start(self.cloud.active.name)


OPERATIONS = {"move": (Story._move, 60), "resize": (Story._resize, 30), "save": (Story._save, 12)}
"""Each with about the number of its steps."""
IMAGE_DELETION = "an image is deleted"
FAULTS: dict[str, Callable[[Story], Awaitable[object] | None]] = {
    "a controller crashes": partial(Story._crash, returns=True),
    "a controller is replaced": partial(Story._crash, returns=False),
    "a controller stalls": Story._stall,
    "the pool fails": Story._fail_pool,
    IMAGE_DELETION: Story._delete_image,
    "a snapshot is deleted": Story._delete_snapshot,
    "another move arrives": Story._move,
    "the database is restored": Story._restore,
}
HARMLESS = {*list(FAULTS)[:2]}


async def run(world: World, busy_s: float, kinds: tuple[str, ...] | None, heal_s: float) -> None:
    """See `Area.main`. A run takes as long as it needs."""
    async with model_cloud(world, kind=TwoPools) as cloud:
        story = Story(cloud)
        await story.prepare()
        cloud.nursery.start_soon(story.keep_sweeping)
        for _ in range(ROUND_COUNT):
            operation = world.choice("operation", story.random.choice((*OPERATIONS, "move")))
            count = 0 if kinds is None else story.random.choice((1, 2))
            await story.round(operation, story.random.choices(kinds or [*FAULTS], k=count))
            if story.is_restored:
                break
        await story.finish()

"""Tasks whose stages kill the controller, beside innocent ones. The kinds are made up; the executor is the real one."""

from __future__ import annotations

from collections import Counter
from itertools import pairwise

import pytest
import trio

from scheduler.leases import handover
from scheduler.leases.attempts import HOLD_AFTER
from scheduler.lifecycle import held_operations
from scheduler.lifecycle.servers import server_operations
from scheduler.records.infrastructure.attempts import AttemptRecord
from scheduler.records.types import ServerRecord, TaskData, TaskRecord, TaskState
from scheduler.tasks import executor, holds, tasks
from scheduler.tasks.machine import Event, step
from scheduler.tasks.task_kinds import TaskKind
from scheduler.tasks.tools import Job, Outcome
from tests.scheduler.lifecycle.world import World

LIVES_MAX = 30


class Lives:
    """A task's subject is what each of its stages does: `kill SECONDS` or `work SECONDS`, and any further words."""

    def __init__(self) -> None:
        self.world = World()
        self.death_count, self.runs = 0, Counter[str]()
        self.is_deadly = True
        self.on_start = lambda: None

    def kind(self, name: str, stage_count: int = 1, **more: bool) -> TaskKind:
        names = [*map(str, range(stage_count)), "done"]
        stages = {name: step(self._act, then=then, attempts_max=None) for name, then in pairwise(names)}
        return TaskKind(name, name, TaskData, destructive=False, stages=stages, **more)

    async def _act(self, job: Job) -> Outcome:
        verb, seconds, *words = job.task.subject.split()
        self.runs[job.task.subject] += 1
        if "hesitantly" in words and self.runs[job.task.subject] % 2:
            return Outcome(Event.AGAIN, "not yet")
        await trio.sleep(float(seconds))
        if verb == "kill" and self.is_deadly:
            await self.die()
        return Outcome()

    async def die(self) -> None:
        self.death_count += 1
        self.scope.cancel()
        await trio.lowlevel.checkpoint()

    def submit(self, subject: str, kind: str = "short") -> int:
        return self.world.ask(lambda each: tasks.submit(each.connection, kind, subject, "demo", {}, each.now_s)).id

    def held(self) -> list[str]:
        return [task.subject for task in self.world.records(TaskRecord) if holds.is_held(task)]

    async def live(self, within_s: float, step=None) -> bool:
        """One process. True once each task has ended or is held."""
        self.world.ask(lambda each: handover.after_crash(each.connection, "one"))
        self.on_start()
        tools = (await self.world.hands(step=step))._tools
        async with trio.open_nursery() as nursery:
            self.scope = nursery.cancel_scope
            self.scope.relative_deadline = within_s
            nursery.start_soon(executor.Executor(tools, "one", executor.ExecutorSettings(200.0, 5.0, 3)).run)
            while any(t.state is TaskState.OPEN and not holds.is_held(t) for t in self.world.records(TaskRecord)):
                await trio.sleep(5)
            self.scope.cancel()
            return True
        return False

    async def settle(self, step=None) -> None:
        for _ in range(LIVES_MAX):
            if await self.live(3600, step):
                return
        raise AssertionError("the controllers keep dying")


@pytest.fixture
def lives(monkeypatch):
    made = Lives()
    for kind in (made.kind("short"), made.kind("long", 8), made.kind("recovery", is_recovery=True)):
        monkeypatch.setitem(executor.KINDS, kind.name, kind)
    monkeypatch.setattr(executor, "END_MARKS_S", 3600.0)
    return made


@pytest.mark.parametrize("deadly", ["kill 1", "kill 40", "kill 1 hesitantly"])
@pytest.mark.parametrize("position", [0, 1])
async def test_only_the_deadly_task_is_held(autojump_clock, lives, deadly, position):
    """Its neighbour needs longer than any turn, and runs before or after it."""
    subjects = ["work 400"]
    subjects.insert(position, deadly)
    for subject in subjects:
        lives.submit(subject)
    await lives.settle()
    assert lives.held() == [deadly]
    assert lives.death_count <= HOLD_AFTER + 1
    assert not lives.world.records(AttemptRecord)


async def test_progress_starts_the_count_again(autojump_clock, lives):
    """Controllers die in every stage, and more often in all than a single stage may."""
    number = lives.submit("work 10", "long")
    while not await lives.live(15):
        pass
    assert lives.world.task(number).state is TaskState.DONE
    assert lives.runs["work 10"] > 2 * HOLD_AFTER


async def test_clean_stops_hold_nothing(autojump_clock, lives):
    """However often they interrupt one stage."""
    lives.submit("work 10")
    for _ in range(2 * HOLD_AFTER):
        await lives.live(1)
        lives.world.ask(lambda each: handover.after_clean_stop(each.connection, "one"))
    assert (lives.held(), lives.runs["work 10"]) == ([], 2 * HOLD_AFTER)


async def test_others_work_cannot_get_a_recovery_held(autojump_clock, lives):
    """A project sends new deadly work to each of twelve controllers, and gives up its old work."""

    def send() -> None:
        lives.world.ask(lambda each: tasks.cancel_open(each.connection, f"kill 1 number {lives.death_count - 1}"))
        if lives.death_count < 12:
            lives.submit(f"kill 1 number {lives.death_count}")

    number, lives.on_start = lives.submit("work 5", "recovery"), send
    await lives.settle()
    assert (lives.world.task(number).state, lives.runs["work 5"]) == (TaskState.DONE, 13)


async def test_a_deadly_recovery_is_held_too(autojump_clock, lives):
    """Its neighbour is not."""
    lives.submit("work 400")
    lives.submit("kill 1", "recovery")
    await lives.settle()
    assert (lives.held(), lives.death_count) == (["kill 1"], HOLD_AFTER)


async def test_waiting_suspects_delay_no_new_task(autojump_clock, lives):
    """They fill all of the executor's places."""
    for index in range(3):
        lives.submit(f"work 100 {index}")
    for _ in range(2):
        await lives.live(1)
    number = lives.submit("work 1")
    await lives.live(8)
    assert lives.world.task(number).state is TaskState.DONE


@pytest.mark.parametrize("way_out", ["run", "drop", "delete"])
async def test_a_held_build_is_reported_and_has_a_way_out(autojump_clock, lives, way_out):
    """The server's owner sees why. The operator can continue or end the task, and the owner can delete the server."""

    async def deadly(verb: str, _step: str, _subject: str) -> None:
        if verb == "create_server":
            await lives.die()

    world = lives.world
    _, task = world.create("web")
    await lives.settle(deadly)
    assert lives.death_count == HOLD_AFTER
    assert world.server("web").fault.startswith(
        "held: controllers kept dying while they worked on it. `ringstead task run"
    )
    ways = {
        "run": lambda each: held_operations.run_task(each, task.id, ()),
        "drop": lambda each: held_operations.drop_task(each, task.id),
        "delete": lambda each: server_operations.delete_server(each, "web", "demo"),
    }
    world.ask(ways[way_out])
    await lives.settle()
    states = [(each.state.value, bool(each.fault)) for each in world.records(ServerRecord)]
    assert states == {"run": [("active", False)], "drop": [("error", True)], "delete": []}[way_out]

"""Every kind of task is declared whole, and one that only a newer version knows is neither run nor trusted."""

from __future__ import annotations

from pathlib import Path

import pytest
from trio.testing import MockClock

from ringstead.commands.cloud.printing import stage_text
from ringstead.services.controller import answers
from scheduler.records.tables import TASKS
from scheduler.records.types import TaskData, TaskState
from scheduler.tasks.machine import WORKING
from scheduler.tasks.task_kinds import MODULES, TaskKind, all_kinds, kind_of
from tests.scheduler.lifecycle.test_machine import task_at
from tests.scheduler.lifecycle.world import World

ROOT = Path(__file__).parents[3]


def test_no_kind_is_harmless_by_default() -> None:
    """A kind must say whether it is destructive, and an unknown one is."""
    with pytest.raises(TypeError, match="destructive"):
        TaskKind("polish", "polish server", TaskData)  # type: ignore[call-arg]
    assert kind_of("polish").destructive


def test_every_module_with_kinds_is_listed() -> None:
    """A module that is missing from `MODULES` is found before its first task is submitted."""
    files = [path for path in (ROOT / "scheduler").rglob("*.py") if ".with_stages(" in path.read_text()]
    assert {".".join(path.relative_to(ROOT).with_suffix("").parts) for path in files} == set(MODULES)


def test_every_stage_has_words() -> None:
    """Only the stage `do` relies on its task's verb, and none shows its stored name."""
    for kind in all_kinds().values():
        for name, stage in kind.stages.items():
            assert name == "do" or stage.words not in ("", name, WORKING), (kind.name, name)


def test_commands_show_the_words_that_the_controller_sends() -> None:
    """A stage keeps its name if the controller does not know it, or is too old to send words."""
    assert stage_text(answers.task(task_at("build", "claim"))) == "choosing a host"
    for kind in ("build", "new-kind"):
        assert stage_text(answers.task(task_at(kind, "polish"))) == "polish"
    assert [stage_text({"stage": stage}) for stage in ("claim", "do")] == ["claim", WORKING]


@pytest.mark.parametrize("newer", [{"kind": "polish"}, {"stage": "polish"}])
async def test_a_task_of_a_newer_version_waits(newer: dict[str, str], autojump_clock: MockClock) -> None:
    """It stays open and says why, and other tasks go on."""
    world = World()
    (_, unknown), (_, known) = world.create("one"), world.create("two")
    world.ask(lambda transaction: transaction.connection.execute(TASKS.update().filter_by(id=unknown.id), newer))
    await (await world.hands()).run_until_idle()
    assert (world.task(unknown.id).state, world.task(known.id).state) == (TaskState.OPEN, TaskState.DONE)
    assert "needs a newer controller" in world.task(unknown.id).error


async def test_a_task_that_a_wrong_clock_has_put_off_is_taken(autojump_clock: MockClock) -> None:
    """A backup from such a time would otherwise wait for years. A usual pause is kept."""
    world = World()
    (_, years), (_, minute) = world.create("one"), world.create("two")
    for task, pause_s in ((years, 1e8), (minute, 60.0)):
        later = TASKS.update().filter_by(id=task.id).values(not_before_s=world.now_s() + pause_s)
        world.ask(lambda transaction, later=later: transaction.connection.execute(later))
    await (await world.hands()).run_until_idle()
    assert (world.task(years.id).state, world.task(minute.id).state) == (TaskState.DONE, TaskState.OPEN)

"""A resource whose step kills each controller."""

from __future__ import annotations

import pytest
import trio

from scheduler.leases import handover
from scheduler.leases.attempts import HOLD_AFTER
from scheduler.records import store
from scheduler.records.infrastructure.attempts import AttemptRecord
from scheduler.requests.stacks import CheckStack, FindStack, ResumeStack, SuspendStack
from scheduler.requests.stats import ShowCloudHealth
from scheduler.service.service import Caller
from tests.scheduler.stacks.engine.conftest import template, thing


async def restart(stacks) -> None:
    await stacks.crash()
    await stacks.service.tools.database.transact(lambda connection: handover.after_crash(connection, "one"))
    stacks.start()


async def count_deaths(stacks, things, monkeypatch, verb: str) -> int:
    """Restart the engine whenever the resource `bad` gets this call, until it no longer does. `slow` takes long."""
    died, real = trio.Event(), getattr(things, verb)

    async def deadly(step, *more):
        if step.name == "bad":
            await trio.sleep(0.1)
            died.set()
            await trio.sleep_forever()
        await trio.sleep(70 if step.name == "slow" else 0)
        return await real(step, *more)

    with monkeypatch.context() as patch:
        patch.setattr(things, verb, deadly)
        for count in range(3 * HOLD_AFTER):
            with trio.move_on_after(100):
                await died.wait()
            if not died.is_set():
                return count
            died = trio.Event()
            await restart(stacks)
    raise AssertionError("the controllers keep dying")


async def concerns(stacks) -> list[str]:
    health = await stacks.service.ask(Caller("root", admin=True), ShowCloudHealth())
    return [each.text for each in health.concerns] if health else []


@pytest.mark.parametrize("way_out", ["update", "delete"])
async def test_a_deadly_stack_is_halted_and_its_neighbour_is_not(autojump_clock, stacks, things, monkeypatch, way_out):
    """Its owner and the operator are told. It is not rolled back, and takes an update or a deletion."""
    wanted = template(a=thing(), bad=thing("a"))
    await stacks.create("other", template(slow=thing()), expect=None)
    await stacks.create("s", wanted, rolls_back=True, expect=None)
    assert await count_deaths(stacks, things, monkeypatch, "create") == HOLD_AFTER
    await stacks.settled("other", "CREATE_COMPLETE")
    assert (await stacks.settled("s", "CREATE_FAILED")).reason.endswith("To go on, update the stack, or delete it")
    assert await concerns(stacks) == [
        "stack s of project demo is held, because controllers kept dying while they worked on it"
    ]
    await (stacks.update("s", wanted) if way_out == "update" else stacks.delete("s"))
    assert len(things.alive) == (3 if way_out == "update" else 1)
    assert not await concerns(stacks)
    assert not await stacks.service.tools.database.transact(lambda connection: store.all_of(connection, AttemptRecord))


@pytest.mark.parametrize(("way_out", "state"), [(SuspendStack, "SUSPEND_COMPLETE"), (ResumeStack, "RESUME_COMPLETE")])
async def test_a_held_suspension_names_what_the_stack_takes(
    autojump_clock, stacks, things, monkeypatch, way_out, state
):
    """It would refuse an update."""
    await stacks.create("s", template(bad=thing()))
    await stacks.do(SuspendStack, "s")
    assert await count_deaths(stacks, things, monkeypatch, "suspend") == HOLD_AFTER
    advice = "suspend the stack again, resume it, or delete it"
    assert (await stacks.settled("s", "SUSPEND_FAILED")).reason.endswith(advice)
    health = await stacks.service.ask(Caller("root", admin=True), ShowCloudHealth())
    assert health.concerns[0].remedy.endswith(advice)
    await stacks.do(way_out, "s", expect=state)
    assert not await concerns(stacks)


async def test_checking_a_resource_again_is_no_progress(autojump_clock, stacks, things, monkeypatch):
    """Each run of a check begins with the resources that earlier runs have finished."""
    await stacks.create("s", template(a=thing(), bad=thing("a")))
    await stacks.do(CheckStack, "s")
    assert await count_deaths(stacks, things, monkeypatch, "observe") == HOLD_AFTER
    await stacks.settled("s", "CHECK_FAILED")


async def test_a_stack_that_makes_progress_outlives_any_number_of_crashes(autojump_clock, stacks):
    """Each controller finishes one resource."""
    await stacks.create("s", template(r0=thing(), **{f"r{n + 1}": thing(f"r{n}") for n in range(9)}), expect=None)
    for _ in range(9):
        await trio.sleep(1.4)
        await restart(stacks)
    assert (await stacks.do(FindStack, "s")).state == "CREATE_IN_PROGRESS"
    await stacks.settled("s", "CREATE_COMPLETE")

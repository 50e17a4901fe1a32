"""A cancel without rollback begins no step, and lets the running ones finish."""

from __future__ import annotations

from unittest import mock

import trio

from scheduler.requests.stacks import CancelStack, FindStack
from tests.scheduler.stacks.engine.conftest import template, thing


def slow(wait_s, **more):
    return {"type": "OS::Heat::TestResource", "properties": {"wait_secs": wait_s}, **more}


async def states(stacks):
    return {path: each.state for path, each in (await stacks.resources("s")).items()}


async def test_running_steps_finish_also_beside_a_nested_stack(autojump_clock, stacks):
    files = {"n.yaml": template(first=slow(5), later=slow(0, depends_on="first"))}
    wanted = template(long=slow(60), later=slow(0, depends_on="long"), nested={"type": "n.yaml"})
    await stacks.create("s", wanted, files=files, expect=None, timeout_s=600)
    await trio.sleep(1)
    answer = await stacks.do(CancelStack, "s", roll_back=False)
    assert (answer.state, answer.reason) == ("CREATE_FAILED", "Stack CREATE cancelled")
    assert (await stacks.settled("s", "CREATE_FAILED")).reason == answer.reason
    assert await states(stacks) == {
        "long": "CREATE_COMPLETE",
        "later": "INIT_COMPLETE",
        "nested": "CREATE_FAILED",
        "nested/first": "CREATE_COMPLETE",
        "nested/later": "INIT_COMPLETE",
    }
    nested = await stacks.do(FindStack, (await stacks.ids("s"))["nested"])
    assert (nested.timeout_s, nested.updated_s) == (600, 0)
    await stacks.update("s", wanted, files=files)


async def test_an_endless_step_is_stopped_by_a_second_cancel_a_crash_or_a_deletion(autojump_clock, stacks):
    async def crash():
        await stacks.crash()
        stacks.start()

    endless = {"type": "OS::Heat::TestResource", "properties": {"action_wait_secs": {"create": -1}}}
    for stop in (lambda: stacks.do(CancelStack, "s", roll_back=False), crash, None):
        await stacks.create("s", template(a=endless), expect=None)
        await trio.sleep(1)
        await stacks.do(CancelStack, "s", roll_back=False)
        await trio.sleep(30)
        assert await states(stacks) == {"a": "CREATE_IN_PROGRESS"}
        began_s = trio.current_time()
        if stop:
            await stop()
            await stacks.settled("s", "CREATE_FAILED")
            assert await states(stacks) == {"a": "CREATE_FAILED"}
        await stacks.delete("s")
        assert trio.current_time() - began_s < 60


async def test_a_step_at_a_hook_does_not_go_on(autojump_clock, stacks, things):
    environment = {"resource_registry": {"resources": {"a": {"hooks": "pre-create"}}}}
    await stacks.create("s", template(a=thing()), environment=environment, expect=None)
    await trio.sleep(1)
    await stacks.do(CancelStack, "s", roll_back=False, expect="CREATE_FAILED")
    assert (things.alive, (await stacks.resources("s"))["a"].hook) == ({}, "")


async def test_an_event_does_not_repeat_its_resource(autojump_clock, stacks):
    await stacks.create("s", template(a=thing(fails=True, label="x")), expect="CREATE_FAILED")
    assert "a CREATE_FAILED no luck with x" in await stacks.events("s")


async def test_no_deletion_begins_after_a_cancel_that_another_controller_took(autojump_clock, stacks, things):
    """That one can't wake the engine, whose next look comes after the running step has ended."""
    brief = {"type": "OS::Heat::TestResource", "properties": {"action_wait_secs": {"delete": 0.4}}}
    wanted = template(disk=thing(has_data=True), brief=brief | {"depends_on": "disk"})
    await stacks.create("s", wanted)
    disk = (await stacks.ids("s"))["disk"]
    await stacks.delete("s", expect=None)
    await trio.sleep(0.2)
    with mock.patch.object(stacks.service.stacks, "wake"):
        await stacks.do(CancelStack, "s", roll_back=False)
    await stacks.settled("s", "DELETE_FAILED")
    await stacks.update("s", wanted)
    assert (list(things.alive), things.log) == ([disk], ["create disk"])

"""Creation, update, rollback and deletion, and what they may destroy."""

import pytest
import trio

from scheduler.errors import ServiceError
from scheduler.requests.stacks import CancelStack, MarkStackResource, ResumeStack, SuspendStack
from tests.scheduler.stacks.engine.conftest import template, thing

PAIR = template(a=thing(), b=thing("a"))


async def test_independent_resources_are_made_together_and_deleted_backwards(autojump_clock, stacks, things):
    """Thirty resources take as long as their longest chain, and an equal update does nothing."""
    began_s, wanted = trio.current_time(), template(a=thing(), **{f"b{n}": thing("a") for n in range(29)})
    await stacks.create("s", wanted)
    assert trio.current_time() - began_s < 3
    await stacks.update("s", wanted)
    assert len(things.log) == 30
    await stacks.delete("s")
    assert (things.alive, things.log[-1]) == ({}, "delete a")


async def test_a_replaced_resource_goes_after_its_users_have_moved(autojump_clock, stacks, things):
    """This also holds when its user is outside its nested stack."""
    outer = template(n={"type": "n.yaml"}, b=thing("n"))
    inner = {"outputs": {"OS::stack_id": {"value": {"get_resource": "a"}}}}
    await stacks.create("s", outer, files={"n.yaml": inner | template(a=thing())})
    await stacks.update("s", outer, files={"n.yaml": inner | template(a=thing(fixed="2"))})
    assert things.log[2:] == ["create a", "update b", "delete a"]


async def test_old_resources_keep_their_order_through_an_updated_value(autojump_clock, stacks, things):
    """The old user goes first, though only the value's earlier state links the two."""
    value = {"type": "OS::Heat::Value", "properties": {"value": {"get_resource": "a"}}}
    user = {"type": things.name, "properties": {key: {"get_attr": ["v", "value"]} for key in ("uses", "fixed")}}
    await stacks.create("s", template(a=thing(), v=value, b=user))
    await stacks.update("s", template(a=thing(fixed="2"), v=value, b=user))
    assert [each[:10] for each in (await stacks.events("s"))[-5:-1]] == [
        "b DELETE_I",
        "b DELETE_C",
        "a DELETE_I",
        "a DELETE_C",
    ]


@pytest.mark.parametrize("is_automatic", [True, False])
async def test_going_back_reuses_the_replaced_resource(autojump_clock, stacks, things, is_automatic):
    """A rollback, or an update to the old template, restores the ids and undoes the update that has failed halfway."""
    await stacks.create("s", PAIR, rolls_back=is_automatic)
    before, broken = dict(things.alive), template(a=thing(fixed="2"), b=thing("a", fails=True), c=thing())
    await stacks.update("s", broken, expect="ROLLBACK_COMPLETE" if is_automatic else "UPDATE_FAILED")
    if not is_automatic:
        await stacks.update("s", PAIR)
    assert (things.alive, things.released) == (before, set())


async def test_a_failed_creation_is_repaired_or_rolled_back(autojump_clock, stacks, things):
    """A rollback deletes even data that the creation has made; an update replaces only what has failed."""
    broken = template(a=thing(has_data=True), b=thing("a", fails=True, label="x"))
    await stacks.create("r", broken, rolls_back=True, expect="ROLLBACK_COMPLETE")
    assert not things.alive
    failed = await stacks.create("s", broken, expect="CREATE_FAILED")
    assert failed.reason == "Resource CREATE failed: resources.b: no luck with x"
    await stacks.update("s", PAIR)
    assert things.log[-3:] == ["update a", "delete b", "create b"]


async def test_a_failure_or_timeout_ends_steps_that_wait(autojump_clock, stacks):
    """They are marked as aborted, and a short timeout does not prevent the deletion."""
    waiting = {"type": "OS::Heat::TestResource", "properties": {"action_wait_secs": {"create": -1, "delete": 3}}}
    await stacks.create("f", template(w=waiting, a=thing(fails=True)), expect="CREATE_FAILED")
    late = await stacks.create("t", template(w=waiting), timeout_s=2, expect="CREATE_FAILED")
    assert (late.reason, (await stacks.resources("t"))["w"].reason) == ("Timed out after 2 s", "CREATE aborted")
    await stacks.delete("t")


@pytest.mark.parametrize("after", [template(), template(a=thing(fixed="2"))])
async def test_data_goes_only_with_consent(autojump_clock, stacks, things, after):
    """Data that appears after the request stops the step, and a tag's consent is not stored."""
    outer = template(n={"type": "n.yaml", "depends_on": "slow"}, slow=thing())
    await stacks.create("s", outer, files={"n.yaml": template(a=thing())}, tags=("blue",))
    old = (await stacks.ids("s"))["n/a"]
    outer["resources"]["slow"] = thing(label="2")
    await stacks.update("s", outer, files={"n.yaml": after}, expect=None)
    things.alive[old]["has_data"] = True
    assert "--destroy-data n/a" in (await stacks.settled("s", "UPDATE_FAILED")).reason
    assert old in things.alive.keys() - things.released
    assert (await stacks.update("s", outer, files={"n.yaml": after}, tags=("destroy-data:n/a",))).tags == ("blue",)
    assert old not in things.alive


async def test_retained_and_external_resources_stay(autojump_clock, stacks, things):
    """Neither is deleted, and a stack can't disown or adopt a resource through external_id."""
    await stacks.create("s", template(a=thing() | {"deletion_policy": "Retain"}))
    await stacks.delete("s")
    (kept,) = things.alive
    await stacks.create("missing", template(a=thing() | {"external_id": "nothing"}), expect="CREATE_FAILED")
    await stacks.create("s", external := template(a=thing() | {"external_id": kept}, b=thing("a")))
    await stacks.update("s", PAIR)
    await stacks.update("s", external, expect="UPDATE_FAILED")
    await stacks.delete("s")
    assert list(things.alive) == [kept]


@pytest.mark.parametrize("checks_first", [True, False])
async def test_outside_changes_are_repaired(autojump_clock, stacks, things, checks_first):
    """An update repairs what a check has found, or looks for itself with `converge`."""
    await stacks.create("s", wanted := template(a=thing(label="1"), b=thing("a")))
    ids = await stacks.ids("s")
    things.alive[ids["a"]]["label"] = "2"
    del things.alive[ids["b"]]
    if checks_first:
        await stacks.check("s", "CHECK_FAILED")
        assert [each.reason for each in (await stacks.resources("s")).values()] == [
            "resources.a: label: it is 2",
            "resources.b: it no longer exists",
        ]
    await stacks.update("s", wanted, converge=not checks_first)
    await stacks.check("s")
    assert (await stacks.ids("s"))["a"] == ids["a"]


async def test_an_unhealthy_resource_is_replaced(autojump_clock, stacks, things):
    """A mark that is taken back replaces nothing."""
    await stacks.create("s", PAIR)
    for name, is_unhealthy in (("a", True), ((await stacks.ids("s"))["b"], True), ("a", False)):
        await stacks.do(MarkStackResource, "s", name, is_unhealthy)
    await stacks.update("s", PAIR)
    assert things.log[2:] == ["create b", "delete b"]


async def test_suspend_and_resume_follow_the_dependencies(autojump_clock, stacks, things):
    """A suspended stack takes no update."""
    await stacks.create("s", template(n={"type": "n.yaml"}), files={"n.yaml": PAIR})
    await stacks.do(SuspendStack, "s", expect="SUSPEND_COMPLETE")
    with pytest.raises(ServiceError, match="resume it first"):
        await stacks.update("s", PAIR)
    await stacks.do(ResumeStack, "s", expect="RESUME_COMPLETE")
    assert things.log[2:] == ["suspend b", "suspend a", "resume a", "resume b"]


async def test_a_cancelled_creation_is_finished_by_the_next_update(autojump_clock, stacks, things):
    """The interrupted resource keeps its id."""
    await stacks.create("s", PAIR, expect=None)
    await trio.sleep(1.7)
    await stacks.do(CancelStack, "s", roll_back=False, expect="CREATE_FAILED")
    before = set(things.alive)
    await stacks.update("s", PAIR)
    assert set(things.alive) == before


async def test_each_hook_pauses_once(autojump_clock, stacks, things):
    """A restart neither skips a hook nor raises it again."""
    hooks = [f"{when}-{action}" for action in ("create", "update", "delete") for when in ("pre", "post")]
    given = {"environment": {"resource_registry": {"resources": {"a": {"hooks": hooks}}}}, "expect": None}

    async def pass_hooks(index):
        for done, hook in enumerate(hooks[2 * index : 2 * index + 2]):
            await trio.sleep(3)
            await stacks.crash()
            stacks.start()
            await trio.sleep(2)
            assert ((await stacks.resources("s"))["a"].hook, bool(things.log)) == (hook, bool(done))
            await stacks.signal("s", "a", {"unset_hook": hook})
        assert (await stacks.settled(stack.id)).status == "COMPLETE"
        things.log.clear()

    stack = await stacks.create("s", template(a=thing()), **given)
    await pass_hooks(0)
    await stacks.update("s", template(a=thing(label="2")), **given)
    await pass_hooks(1)
    await stacks.delete("s", expect=None)
    await pass_hooks(2)
    events = [each for each in await stacks.events(stack.id) if "Hook" in each]
    assert (len(events), events[0]) == (12, "a INIT_COMPLETE CREATE paused until Hook pre-create is cleared")


async def test_a_restricted_action_leaves_the_resource_alone(autojump_clock, stacks, things):
    """The other action still works."""
    environment = {"resource_registry": {"resources": {"a": {"restricted_actions": "replace"}}}}
    await stacks.create("s", template(a=thing()))
    failed = await stacks.update("s", template(a=thing(fixed="2")), environment=environment, expect="UPDATE_FAILED")
    assert "replace is restricted" in failed.reason
    await stacks.update("s", template(a=thing(label="2")), environment=environment)
    assert things.log == ["create a", "update a"]

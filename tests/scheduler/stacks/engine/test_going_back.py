"""What a rollback, or an update after a failed deletion, must leave alone."""

from dataclasses import replace

import pytest

from scheduler.requests.guests import ListKeyPairs
from scheduler.requests.servers import ListGroups
from scheduler.requests.stacks import CancelStack
from scheduler.service.service import Caller
from scheduler.service.stack import reading
from scheduler.stacks.resource_type import ResourceFailed
from tests.scheduler.stacks.engine.conftest import scaling, template, thing


@pytest.fixture
def refusing(things, monkeypatch):
    """The cloud refuses to delete the resource `held`."""

    async def delete(step, delete=things.delete):
        if step.name == "held":
            raise ResourceFailed("it is in use")
        await delete(step)

    monkeypatch.setattr(things, "delete", delete)


async def test_what_could_not_be_deleted_can_be_retained(autojump_clock, stacks, things, refusing):
    """An update keeps it and its nested stack, and creates again what is gone."""
    outer, inner = template(n={"type": "n.yaml"}), template(held=thing(has_data=True), b=thing("held"))
    await stacks.create("s", outer, files={"n.yaml": inner})
    await stacks.delete("s", "DELETE_FAILED")
    inner["resources"]["held"]["deletion_policy"] = "Retain"
    await stacks.update("s", outer, files={"n.yaml": inner})
    await stacks.delete("s")
    assert things.log[2:] == ["delete b", "create b", "delete b"]


async def test_a_rollback_spares_the_copy_of_deleted_data(autojump_clock, stacks, things, refusing):
    """The update fails after it has deleted the original."""
    await stacks.create("s", template(old=thing(has_data=True), held=thing()), rolls_back=True)
    await stacks.update("s", template(copy=thing(has_data=True)), destroy_data=("old",), expect="ROLLBACK_FAILED")
    assert (await stacks.ids("s"))["copy"] in things.alive


@pytest.mark.parametrize("size", ["desired_capacity", "min_size"])
async def test_a_rollback_takes_only_the_added_members(autojump_clock, stacks, things, size):
    """The older ones stay, also one that a policy has added."""
    wanted = scaling(thing(has_data=True))
    (properties := wanted["resources"]["group"]["properties"])[size] = 1
    await stacks.create("s", wanted, rolls_back=True)
    await stacks.signal("s", "up")
    await stacks.settled("s")
    before, properties[size] = set(things.alive), 4
    wanted["resources"]["bad"] = thing(fails=True) | {"depends_on": "group"}
    await stacks.update("s", wanted, expect="ROLLBACK_COMPLETE")
    assert (set(things.alive), len(before)) == (before, 2)


async def test_an_administrator_who_cancels_lends_no_rights(autojump_clock, stacks, things, monkeypatch):
    """The rollback applies a member's template, which has failed for lack of rights."""
    monkeypatch.setattr(things, "create", lambda step: step.ask(ListGroups("other")))
    failed = await stacks.create("s", template(a=thing()), expect="CREATE_FAILED")
    waiting = {"type": "OS::Heat::TestResource", "properties": {"action_wait_secs": {"create": -1}}}
    await stacks.update("s", template(w=waiting), expect=None)
    again = await replace(stacks, caller=Caller("root", "demo", True)).do(CancelStack, "s", expect="ROLLBACK_FAILED")
    assert "internal error" not in failed.reason + again.reason
    root, bad = replace(stacks, caller=Caller("root", "demo", True)), waiting | {"properties": {"fail": True}}
    own = await root.update("s", template(w=bad), rolls_back=True, expect="ROLLBACK_FAILED")
    assert "may not" in own.reason


async def test_a_retained_key_pair_makes_no_way(autojump_clock, stacks):
    """Its replacement would need its name."""
    key = {"type": "OS::Nova::KeyPair", "deletion_policy": "Retain", "properties": {"name": "k"}}
    await stacks.create("s", template(k=key))
    before = await stacks.ask(ListKeyPairs("demo"))
    key["properties"]["save_private_key"] = True
    await stacks.update("s", template(k=key), rolls_back=True, expect="ROLLBACK_COMPLETE")
    assert await stacks.ask(ListKeyPairs("demo")) == before


async def test_a_failed_update_shows_a_reader_no_earlier_secret(autojump_clock, stacks, monkeypatch):
    """The new template has no secret, but the resource still holds the old one."""
    value = {"type": "OS::Heat::Value", "properties": {"value": {"get_param": "p"}}, "depends_on": "a"}
    outputs = {"outputs": {"o": {"value": {"get_attr": ["v", "value"]}}}}
    hidden = {"parameters": {"p": {"type": "string", "hidden": True}}}
    await stacks.create("s", template(a=thing(), v=value) | outputs | hidden, {"p": "sesame"})
    value["properties"]["value"] = "public"
    await stacks.update("s", template(a=thing(fails=True), v=value) | outputs, expect="UPDATE_FAILED")
    assert await stacks.outputs("s") == {"o": "sesame"}
    monkeypatch.setattr(reading, "_may_change", lambda *_: False)
    assert await stacks.outputs("s") == {"o": reading.MASK}

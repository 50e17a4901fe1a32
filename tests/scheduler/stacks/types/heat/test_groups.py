"""Resource groups, through the engine."""

import pytest
import trio

from tests.scheduler.stacks.types.heat.conftest import heat, template

pytestmark = pytest.mark.slow

MEMBER = heat("TestResource", value="v%index%")


async def test_attributes_and_removal(stacks, autojump_clock):
    """A member is removed by name or by reference, and its name stays unused until the mode is `update`."""
    outputs = {
        "list": ["g", "output"],
        "map": ["g", "attributes", "output"],
        "one": ["g", "resource.2.output"],
        "refs": ["g", "refs"],
        "removed": ["g", "removed_rsrc_list"],
    }

    async def apply(change, **more):
        await change("s", template(outputs, g=heat("ResourceGroup", count=3, resource_def=MEMBER, **more)))
        return await stacks.outputs("s")

    first = await apply(stacks.create)
    assert (first["list"], first["map"]["1"], first["one"]) == (["v0", "v1", "v2"], "v1", "v2")
    second = await apply(stacks.update, removal_policies=[{"resource_list": [0, first["refs"][1], "unknown"]}])
    assert (second["list"], second["removed"], second["refs"][0]) == (["v2", "v3", "v4"], ["0", "1"], first["refs"][2])
    assert await apply(stacks.update) == second
    assert (await apply(stacks.update, removal_policies_mode="update"))["list"] == first["list"]
    await stacks.delete("s")


async def test_a_group_of_groups(stacks, autojump_clock):
    """Each level has its own index, and passes attributes on."""
    inner = heat("ResourceGroup", count=2, index_var="%j%", resource_def=heat("Value", value="%index%%j%"))
    await stacks.create("s", template({"all": ["g", "value"]}, g=heat("ResourceGroup", count=2, resource_def=inner)))
    assert await stacks.outputs("s") == {"all": [["00", "01"], ["10", "11"]]}


async def test_a_changed_file_rolls_and_resumes_after_a_crash(stacks, autojump_clock):
    """Members that wait for their turn keep the old file. An update that changes nothing has no pauses."""
    policy = {"batch_create": {"max_batch_size": 2, "pause_time": 5}, "rolling_update": {"pause_time": 5}}
    group = heat("ResourceGroup", count=3, resource_def={"type": "m.yaml"}) | {"update_policy": policy}
    member = template({"text": ["r", "output"]}, r=heat("TestResource", value={"get_file": "text"}))
    wanted, new = template({"all": ["g", "text"]}, g=group), {"m.yaml": member, "text": "new"}
    await stacks.create("s", wanted, files=new | {"text": "old"}, expect=None)
    await trio.sleep(3)
    assert sorted(await stacks.ids("s")) == ["g", "g/0", "g/0/r", "g/1", "g/1/r"]
    await stacks.settled("s", "CREATE_COMPLETE")
    await stacks.update("s", wanted, files=new, expect=None)
    await trio.sleep(3)
    await stacks.crash()
    assert [(await stacks.attributes("s", f"g/{name}/r"))["output"] for name in "012"] == ["new", "old", "old"]
    stacks.start()
    await stacks.settled("s", "UPDATE_COMPLETE")
    assert await stacks.outputs("s") == {"all": ["new"] * 3}
    with trio.fail_after(3):
        await stacks.update("s", wanted, files=new | {"unrelated": "file"})

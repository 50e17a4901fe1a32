"""What becomes of the data of a member that leaves its scaling group."""

from __future__ import annotations

import pytest
import trio

from scheduler.errors import ServiceError
from scheduler.requests.stack_plans import PlanStack, PlanStackDeletion
from scheduler.requests.stacks import ShowStackResource
from tests.scheduler.stacks.engine.conftest import scaling, template, thing
from tests.support.stacks import source_of

DELETE = {"deletion_policy": "Delete"}


def files(label="one", **more):
    return {"m.yaml": template(disk=thing(has_data=True) | more, app=thing("disk", label=label))}


def group(size, *, policy=None, **more):
    wanted = scaling({"type": "m.yaml"})
    wanted["resources"]["group"]["properties"] |= {"desired_capacity": size, **more}
    wanted["resources"]["group"] |= policy or {}
    return wanted


async def kept(stacks):
    return [each for each in (await stacks.resources("s")).values() if each.is_kept]


async def shrink(stacks):
    await stacks.signal("s", "down")
    await stacks.settled("s")


async def test_a_signal_keeps_the_data_until_the_stack_is_deleted(autojump_clock, stacks, things):
    await stacks.create("s", group(2), files=files())
    disk = (await stacks.ids("s"))["group/member-1/disk"]
    await shrink(stacks)
    (one,) = await kept(stacks)
    assert (one.physical_id, one.path) == (disk, f"group.member-1.disk-{disk[-8:]}")
    assert (len(things.alive), (await stacks.outputs("s"))["size"]) == (3, 1)
    event = f"{one.name} UPDATE_COMPLETE Kept when group/member-1 left its group: its data"
    assert event in await stacks.events("s", nested_depth=0)
    assert (await stacks.do(ShowStackResource, "s", one.name)).is_kept
    await stacks.check("s")
    plan = await stacks.do(PlanStack, "s", source_of(template()))
    assert one.path not in [each.path for each in plan.resources]
    await stacks.update("s", template(), destroy_data=("group",))
    assert list(things.alive) == [disk]
    (planned,) = (await stacks.do(PlanStackDeletion, "s")).resources
    assert (planned.path, planned.data_at_risk) == (one.path, "its data")
    await stacks.delete("s")
    assert not things.alive


async def test_an_update_keeps_what_its_plan_says_also_with_consent(autojump_clock, stacks, things):
    await stacks.create("s", group(2), files=files())
    plan = await stacks.do(PlanStack, "s", source_of(group(1), files=files()))
    (retained,) = (each for each in plan.resources if each.action == "retain")
    assert not plan.warnings
    await stacks.update("s", group(1), files=files(), destroy_data=("group",))
    (one,) = await kept(stacks)
    assert retained.reason.endswith(f"keeps its data as its resource {one.name}")
    assert one.physical_id in things.alive


@pytest.mark.parametrize(("of_group", "of_disk"), [(DELETE, {}), ({}, DELETE)])
async def test_the_template_can_say_to_delete_it(autojump_clock, stacks, things, of_group, of_disk):
    await stacks.create("s", group(2, policy=of_group), files=files(**of_disk))
    plan = await stacks.do(PlanStack, "s", source_of(group(1, policy=of_group), files=files(**of_disk)))
    assert "the group shrinks, which destroys its data" in [each.reason for each in plan.resources]
    await shrink(stacks)
    assert (len(things.alive), await kept(stacks)) == (2, [])


async def test_a_retained_group_gives_nothing_up(autojump_clock, stacks, things):
    await stacks.create("s", group(2, policy={"deletion_policy": "Retain"}), files=files())
    await shrink(stacks)
    await stacks.delete("s")
    assert len(things.alive) == 3


async def test_a_group_from_before_format_5_deletes_and_its_plan_warns(autojump_clock, stacks, things):
    tools = stacks.service.tools
    object.__setattr__(tools, "has_format_5", lambda: False)
    assert (await stacks.do(PlanStack, "s", source_of(group(2), files=files()))).warnings
    await stacks.create("s", group(2), files=files())
    object.__setattr__(tools, "has_format_5", lambda: True)
    (warning,) = (await stacks.do(PlanStack, "s", source_of(group(2), files=files()))).warnings
    assert warning.startswith("group: when this group shrinks, also by an alarm, it deletes")
    assert not (await stacks.do(PlanStack, "s", source_of(group(2, policy=DELETE), files=files()))).warnings
    await stacks.update("s", group(2), files=files("two"))
    await shrink(stacks)
    assert (len(things.alive), await kept(stacks)) == (2, [])


async def test_what_is_deleted_or_adopted_leaves_the_list(autojump_clock, stacks, things):
    await stacks.create("s", group(3), files=files())
    await stacks.update("s", group(1), files=files())
    deleted, adopted = await kept(stacks)
    del things.alive[deleted.physical_id]
    assert [each.name for each in await kept(stacks)] == [adopted.name]
    wanted = group(1)
    wanted["resources"]["mine"] = thing() | {"external_id": adopted.physical_id}
    await stacks.update("s", wanted, files=files())
    await stacks.delete("s")
    assert list(things.alive) == [adopted.physical_id]


async def test_spares_keep_their_data_and_a_rollback_only_undoes_its_own(autojump_clock, stacks, things):
    rolling = {"rolling_updates": {"min_in_service": 1}}
    await stacks.create("s", group(1, **rolling), files=files())
    await stacks.update("s", group(1, **rolling), files=files("two"))
    assert [each.name.rpartition("-")[0] for each in await kept(stacks)] == ["group.spare-1.disk"]
    before = set(things.alive)
    failing = group(3, **rolling)
    failing["resources"]["bad"] = thing(fails=True) | {"depends_on": "group"}
    await stacks.update("s", failing, files=files("two"), rolls_back=True, expect="ROLLBACK_COMPLETE")
    assert set(things.alive) == before


@pytest.mark.medium
async def test_a_crash_at_any_moment_keeps_it_once(autojump_clock, stacks, things):
    for tenths in range(0, 14, 2):
        await stacks.create("s", group(2), files=files())
        disk = (await stacks.ids("s"))["group/member-1/disk"]
        await stacks.signal("s", "down")
        await trio.sleep(tenths / 10)
        await stacks.crash()
        stacks.start()
        await stacks.settled("s")
        assert [each.physical_id for each in await kept(stacks)] == [disk]
        assert len(things.alive) == 3
        await stacks.delete("s")


@pytest.mark.medium
async def test_a_resource_group_needs_consent_instead(autojump_clock, stacks):
    def wanted(count):
        properties = {"count": count, "resource_def": {"type": "m.yaml"}}
        return template(group={"type": "OS::Heat::ResourceGroup", "properties": properties})

    await stacks.create("s", wanted(2), files=files())
    with pytest.raises(ServiceError, match="--destroy-data group/1/disk"):
        await stacks.update("s", wanted(1), files=files())


@pytest.mark.medium
async def test_what_a_failed_update_has_adopted_outlives_the_stack(autojump_clock, stacks, things):
    await stacks.create("s", group(2), files=files())
    await shrink(stacks)
    (adopted,) = await kept(stacks)
    wanted = group(1)
    wanted["resources"]["mine"] = thing() | {"external_id": adopted.physical_id}
    wanted["resources"]["bad"] = thing(fails=True) | {"depends_on": "mine"}
    await stacks.update("s", wanted, files=files(), expect="UPDATE_FAILED")
    assert adopted.path not in [each.path for each in (await stacks.do(PlanStackDeletion, "s")).resources]
    await stacks.delete("s")
    assert list(things.alive) == [adopted.physical_id]

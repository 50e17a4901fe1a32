"""Scaling groups of servers."""

import pytest

from scheduler.leases import handover
from scheduler.leases.attempts import ATTEMPTS, HELD, HOLD_AFTER, SUSPECT_AFTER
from scheduler.records import store
from scheduler.records.applications.stacks import StackRecord
from scheduler.records.infrastructure.attempts import AttemptRecord
from scheduler.requests.servers import DeleteServer, ListServers
from scheduler.requests.stack_plans import PlanStack
from scheduler.requests.volumes import ListVolumes
from scheduler.stacks.engine.healing import LEASE_KEY, Healer
from tests.scheduler.stacks.types.compute.conftest import delete_all, ref, resource, server, template, volume
from tests.support.stacks import source_of

pytestmark = pytest.mark.slow


async def test_zones_stay_even_and_only_a_member_without_data_is_replaced(cloud, stacks):
    """Both groups lose a server. A report ends the grace period, because this cloud runs on the real clock."""
    files = {"m.yaml": template(x=server(), disk=volume())}

    def wanted(size):
        sizes = {"min_size": 1, "max_size": 4}
        web = resource("Heat::AutoScalingGroup", resource=server(), desired_capacity=size, **sizes)
        return template(web=web, db=resource("Heat::AutoScalingGroup", resource={"type": "m.yaml"}, **sizes))

    await stacks.create("s", wanted(4), files=files)
    await stacks.update("s", wanted(2), files=files)
    ids = await stacks.ids("s")
    web = [path for path in ids if path.startswith("web/")]
    zones = {each.record.id: each.zone for each in await cloud.ask(ListServers())}
    assert len({zones[ids[path]] for path in web}) == 2
    for path in (web[0], "db/member-1/x"):
        await cloud.do(DeleteServer(ids[path], "demo"))
        await stacks.signal("s", path.split("/")[0], {"reason_data": {"unhealthy_members": [{"id": ids[path]}]}})
    engine = stacks.service.stacks
    await Healer("test", engine.tools, engine.secrets, engine.log_in, engine.scopes)._check_all()
    await stacks.settled("s")
    assert (await stacks.ids("s")).keys() ^ ids.keys() == {web[0], "web/member-5"}
    assert any("member-1 is unhealthy, but holds data" in each for each in await stacks.events("s"))


async def test_a_stack_is_held_if_controllers_keep_dying_in_the_check_of_its_group(stacks):
    """The last controller has died in it too."""
    await stacks.create(
        "s", template(web=resource("Heat::AutoScalingGroup", resource=server(), min_size=1, max_size=1))
    )
    engine = stacks.service.stacks
    database = engine.tools.database
    (stack,) = await database.transact(lambda connection: store.all_of(connection, StackRecord))

    def count_deaths(connection):
        handover.after_clean_stop(connection, engine._name)
        connection.execute(ATTEMPTS.delete())
        store.add(connection, AttemptRecord(f"healing/{LEASE_KEY}", "", "", SUSPECT_AFTER))
        store.add(connection, AttemptRecord(f"healing/{stack.id}", "dead", str(stack.operation), HOLD_AFTER - 1))

    await database.transact(count_deaths)
    await Healer("next", engine.tools, engine.secrets, engine.log_in, engine.scopes)._run_once()
    held = await database.transact(lambda connection: store.get(connection, StackRecord, stack.id))
    assert held.status == "FAILED"
    assert held.reason.startswith(HELD)


async def test_a_member_leaves_its_volumes_unless_they_go_with_its_server(cloud, stacks):
    """The plan says which. What is kept is detached, and goes with the stack."""
    scratch = {"volume_id": ref("scratch"), "delete_on_termination": True, "boot_index": -1}
    plug = resource("Cinder::VolumeAttachment", instance_uuid=ref("x"), volume_id=ref("disk"))
    member = template(x=server(block_device_mapping_v2=[scratch]), scratch=volume(), disk=volume(), plug=plug)
    files = {"m.yaml": member}

    def wanted(size):
        return template(
            db=resource("Heat::AutoScalingGroup", resource={"type": "m.yaml"}, min_size=size, max_size=size)
        )

    await stacks.create("s", wanted(1), files=files)
    disk = (await stacks.ids("s"))["db/member-1/disk"]
    plan = await stacks.do(PlanStack, "s", source_of(wanted(0), files=files))
    assert [each.path for each in plan.resources if each.action == "retain"] == ["db/member-1/disk"]
    await stacks.update("s", wanted(0), files=files)
    assert [(each.record.id, each.server) for each in await cloud.ask(ListVolumes())] == [(disk, "")]
    await delete_all(stacks, cloud)


async def test_a_kept_volume_that_is_adopted_by_its_name_outlives_the_stack(cloud, stacks):
    def group(size):
        return resource("Heat::AutoScalingGroup", resource=volume(), min_size=size, max_size=size)

    await stacks.create("s", template(g=group(1)))
    await stacks.update("s", template(g=group(0)))
    (kept,) = await cloud.ask(ListVolumes())
    await stacks.update("s", template(g=group(0), mine=volume() | {"external_id": kept.record.name}))
    await stacks.delete("s")
    assert [each.record.id for each in await cloud.ask(ListVolumes())] == [kept.record.id]

"""Scaling groups of servers."""

import pytest

from scheduler.leases import handover
from scheduler.leases.attempts import ATTEMPTS, HELD, HOLD_AFTER, SUSPECT_AFTER
from scheduler.records import store
from scheduler.records.attempts import AttemptRecord
from scheduler.records.stacks import StackRecord
from scheduler.requests.servers import DeleteServer, ListServers
from scheduler.stacks.engine.healing import LEASE_KEY, Healer
from tests.scheduler.stacks.types.compute.conftest import resource, server, template, volume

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

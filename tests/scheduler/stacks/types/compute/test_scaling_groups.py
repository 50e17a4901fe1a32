"""Scaling groups of servers."""

import pytest

from scheduler.requests.servers import DeleteServer, ListServers
from scheduler.stacks.engine.healing import Healer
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
    await Healer(engine.tools, engine.secrets, engine.log_in, engine.scopes)._check_all()
    await stacks.settled("s")
    assert (await stacks.ids("s")).keys() ^ ids.keys() == {web[0], "web/member-5"}
    assert any("member-1 is unhealthy, but holds data" in each for each in await stacks.events("s"))

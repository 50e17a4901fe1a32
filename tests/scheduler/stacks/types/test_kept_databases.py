"""The database instance of a member that leaves its scaling group."""

from __future__ import annotations

import pytest

from scheduler.requests.databases import ListDatabases
from scheduler.requests.networks import ListNetworks
from scheduler.requests.stack_plans import PlanStack
from tests.scheduler.stacks.types.compute.conftest import ref, resource, template
from tests.support.databases import database_cloud
from tests.support.stacks import running_stacks, source_of

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("autojump_clock")]
NETWORK = {
    "net": resource("Neutron::Net"),
    "subnet": resource("Neutron::Subnet", network=ref("net"), cidr="10.9.0.0/24"),
}
INSTANCE = resource("Trove::Instance", flavor="small", size=1, networks=[{"network": ref("net")}])


def group(member: dict, size: int) -> dict:
    return resource("Heat::AutoScalingGroup", resource=member, min_size=size, max_size=size)


async def test_it_stays_with_its_members_own_network():
    files = {"m.yaml": template(**NETWORK, db=INSTANCE)}
    async with database_cloud() as cloud, running_stacks(cloud.service) as stacks:
        networks = await cloud.ask(ListNetworks("demo"))
        await stacks.create("s", template(g=group({"type": "m.yaml"}, 1)), files=files)
        await stacks.update("s", template(g=group({"type": "m.yaml"}, 0)), files=files)
        kept = [each.name.split("-")[1] for each in (await stacks.resources("s")).values() if each.is_kept]
        assert kept == ["1.db", "1.net", "1.subnet"]
        assert len(await cloud.ask(ListDatabases("demo"))) == 1
        await stacks.delete("s")
        assert not await cloud.ask(ListDatabases("demo"))
        assert len(await cloud.ask(ListNetworks("demo"))) == len(networks)


async def test_it_keeps_the_stacks_subnet_in_use():
    def wanted(size: int) -> dict:
        return template(**NETWORK, g=group(INSTANCE, size) | {"depends_on": "subnet"})

    async with database_cloud() as cloud, running_stacks(cloud.service) as stacks:
        await stacks.create("s", wanted(1))
        await stacks.update("s", wanted(0))
        (problem,) = (await stacks.do(PlanStack, "s", source_of(template()))).problems
        assert problem.startswith("subnet: the kept g.member-1-")
        await stacks.delete("s")
        assert not await cloud.ask(ListDatabases("demo"))

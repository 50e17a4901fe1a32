"""Images and aggregates, and the words of other clouds."""

from __future__ import annotations

from dataclasses import replace

import pytest

from scheduler.images.allow_list import AllowList
from scheduler.lifecycle.self_service import SelfService
from scheduler.records.types import Firmware, ImageState
from scheduler.requests.hosts import ListAggregates, ListHosts, SetAggregate
from scheduler.requests.images import ListImages, ShowImage
from scheduler.requests.stack_plans import PlanStack
from tests.ringstead.api.test_image_import import mirror
from tests.scheduler.stacks.types.compute.conftest import ref, resource, server, template, volume
from tests.support.stacks import source_of

pytestmark = pytest.mark.slow


def image(url: str) -> dict:
    labels = {"hw_firmware_type": "uefi"}
    made = resource(
        "Glance::WebImage", location=url, disk_format="raw", container_format="bare", extra_properties=labels
    )
    return template(image=made)


async def test_an_image_is_downloaded_and_deleted(stacks, cloud):
    """Only from where the operator allows. A failed one leaves nothing either."""
    before = await cloud.ask(ListImages())
    with mirror() as web:
        plan = await stacks.do(PlanStack, "s", source_of(image(f"{web.url}/disk")))
        assert "image_import_allow" in plan.problems[0]
        cloud.controller.self_service = SelfService(image_imports=AllowList.parse([f"{web.url}/"]))
        assert not (await stacks.do(PlanStack, "s", source_of(image(f"{web.url}/disk")))).problems
        await stacks.create("s", image(f"{web.url}/disk"))
        record = (await stacks.ask(ShowImage((await stacks.ids("s"))["image"], "demo"))).record
        assert (record.state, record.project, record.firmware) == (ImageState.READY, "demo", Firmware.UEFI)
        failed = await stacks.update("s", image(f"{web.url}/absent"), expect="UPDATE_FAILED")
    assert "404" in failed.reason
    await stacks.delete("s")
    assert await cloud.ask(ListImages()) == before


async def test_an_aggregate_follows_its_template(stacks, cloud):
    """Only for an administrator."""
    first, second, *_ = sorted(each.name for each in await cloud.ask(ListHosts()))

    def aggregate(host: str, **metadata: str) -> dict:
        return template(fast=resource("Nova::HostAggregate", name="fast", hosts=[host], metadata=metadata))

    assert (await stacks.do(PlanStack, "s", source_of(aggregate(first)))).problems
    stacks.caller = replace(stacks.caller, admin=True)
    await stacks.create("s", aggregate(first, ssd="yes"))
    await stacks.update("s", aggregate(second, gpu="yes"))
    (found,) = await cloud.ask(ListAggregates())
    assert ([each.name for each in found.hosts], found.record.metadata) == ([second], {"gpu": "yes"})
    await cloud.ask(SetAggregate("fast", add_host=first))
    await stacks.check("s", expect="CHECK_FAILED")
    await stacks.delete("s")
    assert not await cloud.ask(ListAggregates())


async def test_a_server_as_other_clouds_describe_it(stacks):
    """The zone `nova` is any zone."""
    wanted = template(web=server(availability_zone="nova", admin_user="ubuntu"), data=volume(availability_zone="nova"))
    await stacks.create("s", wanted)
    server_id = (await stacks.ids("s"))["web"]
    urls = (await stacks.attributes("s", "web"))["console_urls"]
    assert urls["novnc"] == f"https://api.test/console/servers/console?name={server_id}&project=demo"
    wanted["resources"]["web"]["properties"]["admin_user"] = "debian"
    await stacks.update("s", wanted)
    assert (await stacks.ids("s"))["web"] == server_id


async def test_what_a_template_creates_can_be_used_by_its_name(stacks, cloud):
    """The plan is clean, and the users wait for it, wherever they are written."""
    by_name = {"image": "own", "networks": [{"network": "lan"}], "security_groups": ["open"]}
    group = resource("Heat::ResourceGroup", count=1, resource_def=server(**by_name))
    with mirror() as web:
        allowed = AllowList.parse([f"{web.url}/"])
        cloud.controller.self_service = SelfService(vlans=range(100, 110), image_imports=allowed)
        made = image(f"{web.url}/disk")["resources"]["image"]
        made["properties"] |= {"name": "own", "extra_properties": {}}
        provided = {
            "image": made,
            "net": resource("Neutron::Net", name="lan"),
            "subnet": resource("Neutron::Subnet", network=ref("net"), cidr="10.9.0.0/24"),
            "rules": resource("Neutron::SecurityGroup", name="open"),
        }
        for members in (group, group | {"depends_on": list(provided)}):
            wanted = template(a=members, b=server(**by_name), c=volume(image="own"), **provided)
            plan = await stacks.do(PlanStack, "s", source_of(wanted))
            assert plan.problems == ()
        requires = {each.path: each.requires for each in plan.resources}
        assert (requires["b"], requires["c"]) == (("image", "net", "rules", "subnet"), ("image",))
        del wanted["resources"]["a"]
        await stacks.create("s", wanted)
    assert (await stacks.do(PlanStack, "s", source_of(wanted))).problems == ()


async def test_a_name_that_nothing_provides_is_refused(stacks):
    """Neither a resource of another kind provides it, nor the one that asks for it."""
    wanted = template(
        a=server(name="own", image="own"),
        b=server(networks=[{"network": "own"}]),
        c=volume(name="own", source_volid="own"),
    )
    problems = (await stacks.do(PlanStack, "s", source_of(wanted))).problems
    assert len(problems) == 3
    for noun in ("image", "network", "volume"):
        assert any(f"there is no {noun} 'own'" in each for each in problems)

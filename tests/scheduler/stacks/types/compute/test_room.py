"""What a plan says about quotas and room is what happens when it is applied."""

from __future__ import annotations

from typing import Any

import pytest

from scheduler.errors import ServiceError
from scheduler.lifecycle.self_service import SelfService
from scheduler.requests.images import CreateFlavor
from scheduler.requests.projects import SetNetworkQuota, SetQuota
from scheduler.requests.stack_plans import PlanStack
from tests.scheduler.served import ServedCloud
from tests.scheduler.stacks.types.compute.conftest import ref, resource, server, template, volume
from tests.support.sizes import full_size_only
from tests.support.stacks import Stacks, source_of

pytestmark = pytest.mark.slow


async def problems(stacks: Stacks, wanted: dict) -> tuple[str, ...]:
    return (await stacks.do(PlanStack, "s", source_of(wanted))).problems


async def agree(stacks: Stacks, fits: dict, too_much: dict, cause: str) -> None:
    """The plan names the one cause, before and after the part that fits exists."""
    await stacks.create("s", template())
    assert await problems(stacks, fits) == ()
    (before,) = await problems(stacks, too_much)
    await stacks.update("s", fits)
    (after,) = await problems(stacks, too_much)
    assert all(cause in each and "pool1" not in each and "pool2" not in each for each in (before, after))
    await stacks.update("s", too_much, expect="UPDATE_FAILED")
    await stacks.delete("s")


def copies(count: int, each: dict, **more: Any) -> dict:
    return template(**{f"r{number}": each for number in range(count)}, **more)


@full_size_only
async def test_room_at_the_boundary(cloud: ServedCloud, stacks: Stacks) -> None:
    """A zone has two hosts. Each takes one large server, or one member of a group that is only planned."""
    await cloud.ask(CreateFlavor("half", cloud.controller.chooser.hosts()[0].memory_limit_mib // 2, 1, 8 << 20))
    half, small = (server(flavor=name, availability_zone="z1") for name in ("half", "small"))
    await agree(stacks, copies(2, half, x=small), copies(2, half, x=half), "lack free memory")
    member, group = server(availability_zone="z1", scheduler_hints={"group": ref("g")}), resource("Nova::ServerGroup")
    await agree(stacks, copies(2, member, g=group), copies(4, member, g=group), "server group")
    most = max(each.limit_bytes for each in cloud.controller.chooser.srs()) >> 30
    await agree(stacks, copies(1, volume(size=most - 1)), copies(1, volume(size=most + 1)), "storage lacks room")


async def test_quotas_at_the_boundary(cloud: ServedCloud, stacks: Stacks) -> None:
    """Counted and claimed quotas hold for the sum, and for growth."""
    await cloud.ask(SetQuota("demo", vcpus=2, disk_bytes=2 << 30))
    await agree(stacks, copies(2, server()), copies(1, server(), r1=server(flavor="large")), "quota for vCPUs is 2")
    await agree(stacks, copies(2, volume()), copies(2, volume(size=2)), "quota for disk is 2,048 MiB")
    await cloud.ask(SetNetworkQuota("demo", {"ports": 1}))
    await agree(stacks, copies(1, server()), copies(2, server()), "quota for ports is 1")


async def test_mistakes_are_named_before_anything_changes(cloud: ServedCloud, stacks: Stacks) -> None:
    """Either validation or the plan finds each."""
    await cloud.add_image("huge", bytes(9 << 20))
    await stacks.create("s", template(x=server()))
    pairs = {"allowed_address_pairs": [{"ip_address": "10.0.0.0/8"}]}
    for words, wrong in {
        "resize": server(image="huge"),
        "no availability zone": server(availability_zone="z9"),
        "something to boot from": server(image=None),
        "chooses the bus": server(block_device_mapping_v2=[{"volume_size": 1, "disk_bus": "ide"}]),
        "one IP address": server(networks=[{"network": "private", "fixed_ip": "ten"}]),
        "XCP-ng": server(networks=[{"network": "private", "port_extra_properties": pairs}]),
        "not valid YAML": server(user_data="#cloud-config\na: ["),
        "needs a size": volume(size=None),
        "no volume type": volume(volume_type="gold"),
        "in quotes": {"type": "Ringstead::BackupSchedule", "properties": {"tags": ["a"], "at": 1320}},
    }.items():
        try:
            (text,) = await problems(stacks, template(x=wrong))
        except ServiceError as error:
            text = str(error)
        assert words in text


async def test_spares_and_router_vms_count(cloud: ServedCloud, stacks: Stacks) -> None:
    def group(label: str, in_service: int) -> dict:
        sizes = {"min_size": 1, "max_size": 1, "rolling_updates": {"min_in_service": in_service}}
        return template(g=resource("Heat::AutoScalingGroup", resource=server(metadata={"a": label}), **sizes))

    await cloud.ask(SetQuota("demo", servers=1))
    await stacks.create("s", group("one", 1))
    assert await problems(stacks, group("two", 0)) == ()
    (problem,) = await problems(stacks, group("two", 1))
    assert "quota for servers is 1" in problem
    await stacks.update("s", group("two", 1), expect="UPDATE_FAILED")
    await stacks.delete("s")
    cloud.controller.self_service = SelfService(router_image="debian", router_flavor="small")
    router = resource("Neutron::Router")
    await agree(stacks, copies(1, router), copies(2, router), "quota for servers is 1")

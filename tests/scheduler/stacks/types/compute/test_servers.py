"""Servers in stacks: changes in place, replacements, rollbacks and repeated steps."""

from __future__ import annotations

from typing import Any

import pytest
import trio.testing

from scheduler.drivers.hypervisor import Refused
from scheduler.errors import ErrorKind, ServiceError
from scheduler.lifecycle.servers.labels import Labels
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
from scheduler.records import store
from scheduler.records.types import ServerRecord, ServerState
from scheduler.requests.guests import ListKeyPairs, ShowUserData
from scheduler.requests.networks import CreateNetwork, RemoveCard, ShowNetwork
from scheduler.requests.ports import ListPorts
from scheduler.requests.routers import CreateFloatingIp, CreateRouter
from scheduler.requests.servers import DeleteServer, ListServers, SetServer
from scheduler.requests.stacks import ResumeStack, SuspendStack
from scheduler.requests.tasks import ListTasks
from scheduler.requests.volumes import CreateVolume, ListVolumes
from scheduler.transactions import references
from tests.scheduler.served import ServedCloud
from tests.scheduler.stacks.types.compute.conftest import delete_all, ref, resource, roll_back, server, template, volume
from tests.support.sizes import full_size_only
from tests.support.stacks import Stacks

pytestmark = pytest.mark.slow


@pytest.fixture
def lost_answers(cloud: ServedCloud, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each change that a step asks for is made, but its first answer is lost. So the engine repeats the step."""
    ask, seen = cloud.service.ask, set()

    async def losing(caller, request, *more, **named):
        answer = await ask(caller, request, *more, **named)
        if not (caller.admin or request.is_read or request.action.startswith("stack") or repr(request) in seen):
            seen.add(repr(request))
            raise ServiceError(ErrorKind.UNAVAILABLE, "the answer is lost")
        return answer

    monkeypatch.setattr(cloud.service, "ask", losing)


async def test_a_server_changes_in_place(cloud: ServedCloud, lost_answers: None, stacks: Stacks) -> None:
    """It keeps its id and address, and repeated steps resize and rebuild it once."""
    config = resource("Heat::SoftwareConfig", config="#!/bin/sh\ntrue\n")
    await stacks.create("s", template(c=config, x=server(user_data=ref("c"), metadata={"a": 1}, tags=["old"])))
    before = await stacks.attributes("s", "x")
    key = (await stacks.ids("s"))["x"]
    assert await stacks.ask(ShowUserData(key, "demo")) == b"#!/bin/sh\ntrue\n"
    new = {"user_data": "#!/bin/sh\r\nid\r\n", "user_data_update_policy": "REBUILD", "metadata": {"b": [1]}}
    await stacks.update("s", template(x=server(name="my_web", flavor="large", image="alpine", **new)))
    found = await cloud.server("my_web")
    assert (found.record.id, found.record.flavor, found.image) == (key, "large", "alpine")
    assert (found.record.metadata, found.record.tags) == ({"b": "[1]"}, ())
    assert (await stacks.attributes("s", "x"))["networks"]["private"] == [before["first_address"]]
    tasks = await cloud.ask(ListTasks(ended=True, subject=key))
    assert [each.kind for each in tasks] == ["build", "rename", "resize", "rebuild"]
    await stacks.check("s")
    await stacks.do(SuspendStack, "s", expect="SUSPEND_COMPLETE")
    assert (await cloud.server(key)).record.state is ServerState.SUSPENDED
    await stacks.do(ResumeStack, "s", expect="RESUME_COMPLETE")
    await delete_all(stacks, cloud)


@full_size_only
async def test_ports_stay_while_they_suit_and_drift_is_repaired(cloud: ServedCloud, stacks: Stacks) -> None:
    """Another way to name a NIC changes nothing. What was changed outside comes back."""

    async def ports(*networks: dict, **fields: Any) -> list[str]:
        await stacks.update("s", template(x=server(name="x", networks=networks)), **fields)
        return [each["port"] for each in (await stacks.attributes("s", "x"))["addresses"].get("private", ())]

    await stacks.create("s", template(x=server(name="x")))
    net, (port,) = {"uuid": "private"}, await cloud.ask(ListPorts())
    first, second = await ports(net, net | {"fixed_ip": "10.7.0.33"})
    assert await ports({"subnet": port.addresses[0].subnet_id}, {"port": first}) == [port.record.id, second]
    assert await ports(net | {"fixed_ip": "10.7.0.33"}) == [second]
    await cloud.do(RemoveCard("x", "demo", second))
    await cloud.ask(SetServer("x", "demo", labels=Labels(metadata={"a": "b"})))
    await stacks.check("s", "CHECK_FAILED")
    assert await ports(net | {"fixed_ip": "10.7.0.33"}, converge=True) == [second]
    await stacks.check("s")
    assert await ports({"allocate_network": "none"}) == []
    await ports(net | {"port_extra_properties": {"value_specs": {"description": "back"}}})
    assert [each.record.description for each in await cloud.ask(ListPorts())] == ["back"]
    await cloud.do(DeleteServer("x", "demo"))
    await delete_all(stacks, cloud)


@pytest.mark.parametrize("boots_from_volume", [False, True])
async def test_a_replacement_takes_over_and_gives_back(
    cloud: ServedCloud, stacks: Stacks, boots_from_volume: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Ports, addresses and volumes go to the new server, and return in a rollback. No volume is deleted."""

    def version(text: str) -> dict:
        disk = {"device_name": "vda" if boots_from_volume else "vdb", "volume_id": ref("v")}
        return template(
            p=resource("Neutron::Port", network="private"),
            v=volume(size=None, image="debian"),
            w=volume(size=None, image="debian"),
            a=resource("Cinder::VolumeAttachment", instance_uuid=ref("x"), volume_id=ref("w")),
            x=server(
                user_data=text,
                networks=[{"port": ref("p")}, {"network": "private", "fixed_ip": "10.7.0.50"}],
                block_device_mapping=[disk | {"delete_on_termination": True}],
            ),
        )

    async def state() -> tuple:
        (found,) = await cloud.ask(ListServers())
        volumes = {each.id: each.delete_with_server for each in found.volumes}
        return found.record.id, found.record.state, volumes, found.status.addresses

    await stacks.create("s", version("one"))
    before, check_free = await state(), references.check_free
    await cloud.controller.refresher.poll(fresh=True)
    stale = {before[0]: [each.inventory for each in cloud.controller.tools.pools.links.values()]}

    def check_once_with_the_old_vm(connection, kind, chosen, project, pools) -> None:
        check_free(connection, kind, chosen, project, stale.pop(chosen, pools))

    monkeypatch.setattr(references, "check_free", check_once_with_the_old_vm)
    await roll_back(stacks, version("two"), destroy_data=("x",))
    assert await state() == before
    await stacks.update("s", version("two"), destroy_data=("x",))
    after = await state()
    assert (after[0] != before[0], after[1:]) == (True, before[1:])
    await delete_all(stacks, cloud)


async def test_a_failed_server_lets_its_port_change(
    cloud: ServedCloud, stacks: Stacks, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The port is updated before the server is replaced, so a refusal would fail every such update."""

    def version(address: str) -> dict:
        port = resource("Neutron::Port", network="private", fixed_ips=[{"ip_address": address}])
        return template(p=port, x=server(name="x", networks=[{"port": ref("p")}]))

    async def refuse(*arguments: object) -> None:
        raise Refused("made to fail")

    with monkeypatch.context() as patch:
        for link in cloud.controller.tools.pools.links.values():
            patch.setattr(link.hypervisor, "create_server", refuse)
        await stacks.create("s", version("10.7.0.50"), expect="CREATE_FAILED")
    assert (await cloud.server("x")).record.state is ServerState.ERROR
    await stacks.update("s", version("10.7.0.51"))
    assert (await cloud.server("x")).record.state is ServerState.ACTIVE
    assert (await stacks.attributes("s", "x"))["networks"]["private"] == ["10.7.0.51"]
    await delete_all(stacks, cloud)


async def test_a_failed_server_keeps_the_port_of_its_vm(cloud: ServedCloud, stacks: Stacks) -> None:
    """A dropped build leaves such a record. The guest still uses its address."""
    await stacks.create("s", template(x=server(name="x")))
    (port,) = await cloud.ask(ListPorts())
    key, failed = port.record.server_id, {"state": ServerState.ERROR, "pool_id": "", "host_id": ""}
    await cloud.controller.refresher.poll(fresh=True)
    await cloud.controller.tools.database.transact(lambda c: store.change(c, ServerRecord, key, **failed))
    with pytest.raises(ServiceError, match="server x is error"):
        await cloud.ask(RemoveCard("x", "demo", port.record.id))


async def test_a_rolled_back_server_spares_a_volume_that_it_found(cloud: ServedCloud, stacks: Stacks) -> None:
    """That holds despite delete_on_termination. Its new volume goes with it."""
    await cloud.do(CreateVolume("mine", "demo", 8 << 20))
    await stacks.create("s", template())
    disks = [each | {"delete_on_termination": True} for each in ({"image": "debian"}, {"volume_id": "mine"})]
    await roll_back(stacks, template(x=server(image=None, block_device_mapping_v2=disks)))
    assert [each.record.name for each in await cloud.ask(ListVolumes())] == ["mine"]


@full_size_only
async def test_a_deletion_during_a_build_leaves_nothing(cloud: ServedCloud, stacks: Stacks) -> None:
    """Its port and its new volume go, too."""
    disks = [{"volume_size": 1, "delete_on_termination": True}]
    await stacks.create("s", template(x=server(block_device_mapping_v2=disks), v=volume()), expect=None)
    while not await cloud.ask(ListServers()):
        await trio.testing.wait_all_tasks_blocked()
    await delete_all(stacks, cloud)


async def test_members_of_a_scaling_group_are_spread(cloud: ServedCloud, stacks: Stacks) -> None:
    """They cover all hosts, also after all were replaced."""

    def version(text: str) -> dict:
        group = resource("Heat::AutoScalingGroup", min_size=4, max_size=4, resource=server(user_data=text))
        group["properties"]["rolling_updates"] = {"max_batch_size": 1}
        return template(g=group)

    for change, text in ((stacks.create, "one"), (stacks.update, "two")):
        await change("s", version(text))
        assert len({each.record.host_id for each in await cloud.ask(ListServers())}) == 4
    assert await cloud.differences() == []


@full_size_only
async def test_named_key_pairs_and_groups_can_be_replaced(stacks: Stacks) -> None:
    """A rollback brings the old key back under its name."""

    def version(saves: bool, policy: str) -> dict:
        key = resource("Nova::KeyPair", name="k", save_private_key=saves, type="ssh" if saves else "x509")
        return template(k=key, g=resource("Nova::ServerGroup", name="g", policies=[policy]))

    await stacks.create("s", version(True, "affinity"))
    (before,) = await stacks.ask(ListKeyPairs("demo"))
    await roll_back(stacks, version(False, "anti-affinity"))
    assert [(each.name, each.public_key) for each in await stacks.ask(ListKeyPairs("demo"))] == [
        ("k", before.public_key)
    ]
    await stacks.check("s")
    await stacks.delete("s")
    assert not await stacks.ask(ListKeyPairs("demo"))


@full_size_only
async def test_a_floating_ip_follows_the_server(cloud: ServedCloud, stacks: Stacks) -> None:
    """It leads to the replacement, and to nothing once the template no longer names it."""
    await cloud.do(CreateNetwork("public", "admin", NewNetwork(vlan=9, external=True), NewSubnet("192.0.2.0/24")))
    (subnet,) = (await cloud.ask(ShowNetwork("private"))).subnets
    await cloud.do(CreateRouter("r", "demo", "public", "small", "debian", (subnet.record.id,), zone="z1"))
    floating = await stacks.ask(CreateFloatingIp("", "demo", "public"))
    for change, text, key in (
        (stacks.create, "a", floating.id),
        (stacks.update, "b", floating.id),
        (stacks.update, "b", None),
    ):
        await change("s", template(x=server(user_data=text, networks=[{"network": "private", "floating_ip": key}])))
        assert (await stacks.attributes("s", "x"))["networks"]["private"][1:] == [floating.name] * bool(key)

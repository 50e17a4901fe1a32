"""Every front end over a pool that spans zones and has QEMU's traits."""

from __future__ import annotations

import json
import time
from dataclasses import replace

import pytest
import trio
from click.testing import CliRunner

from ringstead.api.core.call import time_us
from ringstead.commands.cloud.client import Controller
from ringstead.commands.cloud.volume.volumes import volume
from ringstead.processes.control import serve_control
from ringstead.services.controller.control_api import control_operations
from scheduler.drivers.hypervisor import NextSr
from scheduler.drivers.replication import RING_SR
from scheduler.drivers.traits import DiskLimits
from scheduler.records.disk_ids import is_companion
from scheduler.requests.storage import ListVolumeTypes
from scheduler.testing.hypervisor_memory import MemoryHypervisor
from tests.ringstead.api.compute.conftest import SERVERS, VOLUMES, Demo, new_server
from tests.ringstead.api.console.visitor import new_visitor
from tests.ringstead.api.support import served_api
from tests.ringstead.api.test_ec2 import ec2_of
from tests.ringstead.api.test_front_ends import ringstead
from tests.scheduler.lifecycle.world import GIB, MIB
from tests.scheduler.ring_copies import silence
from tests.scheduler.spanning import spanning_cloud

pytestmark = pytest.mark.slow


@pytest.fixture
async def demo(tmp_path, memory_path, monkeypatch):
    """With the controller's socket, where commands find it."""
    serving = served_api(tmp_path, make_cloud=lambda folder, may: spanning_cloud(may=may))
    async with serving as api, trio.open_nursery() as nursery:
        await nursery.start(serve_control, memory_path / "controller", control_operations(api.cloud.service))
        monkeypatch.setattr(Controller, "_find", lambda _: memory_path / "controller")
        yield Demo(api, await api.user(), await api.user(name="root", admin=True))
        nursery.cancel_scope.cancel()


async def test_names_come_from_the_pool(demo):
    """Hypervisor, zones, root device and disk bus."""
    blank = {"source_type": "blank", "destination_type": "volume", "volume_size": 1}
    wanted = {"networks": "none", "availability_zone": "z2"}
    body = new_server(**wanted, block_device_mapping_v2=[blank | {"disk_bus": "xen"}])
    assert "the hosts have virtio" in str(await demo.call("POST", SERVERS, body, status=400))
    path = await demo.server(**wanted, block_device_mapping_v2=[blank | {"disk_bus": "virtio"}])
    server = (await demo.root.get(path, headers={"OpenStack-API-Version": "compute 2.79"})).json()["server"]
    assert (server["OS-EXT-SRV-ATTR:root_device_name"], server["OS-EXT-AZ:availability_zone"]) == ("/dev/vda", "z2")
    hosts = (await demo.root.get("/compute/v2.1/os-hypervisors/detail")).json()["hypervisors"]
    assert {each["hypervisor_type"] for each in hosts} == {"QEMU"}
    ec2 = await ec2_of(demo.api, name="carol")
    for view in (*await ec2.instances(), *(await ec2("DescribeImages"))["Images"]):
        assert (view["Hypervisor"], view["RootDeviceName"]) == ("kvm", "/dev/vda")
    zones = (await ec2("DescribeAvailabilityZones"))["AvailabilityZones"]
    assert [each["ZoneName"] for each in zones] == ["z1", "z2", "z3"]
    assert (await ringstead("host list")).count(" kvm ") == 3


async def test_an_attached_volume_grows_through_each_front_end(demo):
    """Cinder needs microversion 3.42 for it."""
    cloud = demo.api.cloud
    volume_id = (await demo.call("POST", VOLUMES, {"volume": {"name": "data", "size": 1}}))["volume"]["id"]
    await demo.settle()
    await cloud.create("web", volumes=["data"])

    async def size_gib():
        await demo.settle()
        return cloud.pool.disk_of(volume_id).size_bytes // GIB

    for version, status in (("3.41", 400), ("3.42", 202)):
        headers = {"OpenStack-API-Version": f"volume {version}"}
        answer = await demo.alice.post(
            f"{VOLUMES}/{volume_id}/action", json={"os-extend": {"new_size": 2}}, headers=headers
        )
        assert answer.status_code == status, answer.text
    assert await size_gib() == 2
    await ringstead("volume extend data 3G --project demo")
    assert await size_gib() == 3
    ec2 = await ec2_of(demo.api, name="carol")
    await ec2("ModifyVolume", VolumeId=(await ec2("DescribeVolumes"))["Volumes"][0]["VolumeId"], Size=4)
    assert await size_gib() == 4
    await (await new_visitor(demo.api, name="dave")).do("/volumes/extend", name=volume_id, size="5 GiB")
    assert await size_gib() == 5


async def test_limits_are_set_through_each_front_end(demo):
    """A QoS spec's changes reach its types until a type's limits are set directly."""

    async def stored():
        (kind,) = await demo.api.cloud.ask(ListVolumeTypes())
        return kind.iops, kind.bytes_per_s, bool(kind.qos_spec_id)

    await ringstead("volume type create slow --sr shared")
    made = await demo.root.post("/volume/v3/qos-specs", json={"qos_specs": {"name": "q", "total_iops_sec": "100"}})
    path = f"/volume/v3/qos-specs/{made.json()['qos_specs']['id']}"
    assert (await demo.root.get(f"{path}/associate?vol_type_id=slow")).status_code == 202
    await demo.root.put(path, json={"qos_specs": {"total_bytes_sec": MIB}})
    assert await stored() == (100, MIB, True)
    assert [each["name"] for each in (await demo.root.get(f"{path}/associations")).json()["qos_associations"]] == [
        "slow"
    ]
    assert "disassociate it first" in (await demo.root.delete(path)).text
    assert (await demo.root.put(path, json={"qos_specs": {"consumer": "back-end"}})).status_code == 400
    volume = await demo.api.cloud.new_volume("data", type="slow")
    assert demo.api.cloud.pool.disk_of(volume.record.id).limits == DiskLimits(100, MIB)
    assert (await demo.root.head(f"{path}/disassociate_all")).status_code == 405
    await demo.root.get(f"{path}/disassociate_all")
    assert await stored() == (0, 0, False)
    audited, _ = await demo.api.backend.audit.search("volume API GET", "", 10)
    assert sorted(each.target for each in audited) == [f"{path}/associate", f"{path}/disassociate_all"]

    await demo.root.get(f"{path}/associate?vol_type_id=slow")
    said = await ringstead("volume type set slow --bandwidth 50MiB")
    assert said == "volume type slow: shared (hosts); at most 100 IOPS, 50.0 MiB/s\n"
    assert await stored() == (100, 50 * MIB, False)
    console = await new_visitor(demo.api, name="dave", admin=True)
    await console.do("/volumes/types/edit", name="slow", srs="shared", iops="", bandwidth="2 MiB")
    assert "2.0 MiB/s" in (await console.get("/volumes/types")).text
    assert json.loads(await ringstead("volume type list --json"))[0]["iops"] == 0


async def test_each_front_end_asks_for_the_ring(demo):
    """Each server and volume that names it lies there, and so do those that follow the operator's default."""
    cloud = demo.api.cloud
    cloud.pool.add_ring()
    await cloud.poll()
    await ringstead("volume create cli --size 1G --storage ring --project demo")
    await demo.call("POST", VOLUMES, {"volume": {"name": "cinder", "size": 1, "volume_type": "ring"}})
    hint = {"os:scheduler_hints": {"storage": "ring"}}
    await demo.call("POST", SERVERS, new_server(name="nova", networks="none") | hint)
    boot = {"source_type": "image", "uuid": "debian", "destination_type": "volume", "boot_index": 0}
    await demo.call("POST", SERVERS, new_server(name="boot", networks="none", block_device_mapping_v2=[boot]) | hint)
    ec2 = await ec2_of(demo.api, name="carol")
    await ec2("CreateVolume", AvailabilityZone="z1", Size=1, VolumeType="ring")
    (image,) = (await ec2("DescribeImages"))["Images"]
    root = [{"DeviceName": "/dev/vda", "Ebs": {"VolumeType": "ring"}}]
    wanted = {"ImageId": image["ImageId"], "InstanceType": "small", "MinCount": 1, "MaxCount": 1}
    await ec2("RunInstances", BlockDeviceMappings=root, **wanted)
    console = await new_visitor(demo.api, name="dave")
    await console.do("/servers/create", new_name="console", flavor="small", image="debian", storage="ring")
    await cloud.create("converted")
    await console.do("/servers/migrate", name="converted", zone="z2", storage="ring")
    assert "new disks go on shared storage" in await ringstead("volume storage default")
    assert await ringstead("volume storage default ring") == "default storage: ring; new disks go on the ring\n"
    await ringstead("volume create usual --size 1G --project demo")
    await demo.settle()
    assert [disk.sr for disk in cloud.pool.disks.values() if not is_companion(disk.disk_id)] == [RING_SR] * 9
    assert {len(disk.stores) for disk in cloud.pool.disks.values()} == {3}


async def test_a_volume_that_is_refused_late_leaves_no_record(demo, monkeypatch):
    """Its command has waited and told why, so the same command works later. The API keeps it, as Cinder does."""

    async def refuse(*_):
        raise NextSr("too few hosts answer")

    with monkeypatch.context() as patch:
        patch.setattr(MemoryHypervisor, "create_disk", refuse)
        words = ["create", "data", "--size", "1G", "--project", "demo", "--wait"]
        result = await trio.to_thread.run_sync(CliRunner().invoke, volume, words)
        assert "failed" in str(result.exception)
        await demo.call("POST", VOLUMES, {"volume": {"name": "kept", "size": 1}})
        await demo.settle()
    listed = (await demo.call("GET", f"{VOLUMES}/detail"))["volumes"]
    assert [(each["name"], each["status"]) for each in listed] == [("kept", "error")]
    await ringstead("volume create data --size 1G --project demo --wait")


async def test_administrators_see_the_uptime_and_the_last_heartbeat(demo):
    """A host that falls silent keeps the time of its last answer."""
    cloud = demo.api.cloud
    cloud.pool.hosts["h1"] = replace(cloud.pool.hosts["h1"], booted_s=time.time() - 2 * 86400 - 3660)
    await cloud.poll()
    version = {"OpenStack-API-Version": "compute 2.53"}
    uptime = "/compute/v2.1/os-hypervisors/h1/uptime"
    assert (await demo.root.get(uptime, headers=version)).json()["hypervisor"]["uptime"].endswith(" up 2 days,  1:01")
    await silence(cloud, "h1")
    assert (await demo.root.get(uptime, headers=version)).status_code == 400
    answers = [(await demo.root.get("/compute/v2.1/os-services?host=h1")).json()["services"] for _ in range(2)]
    assert answers[0] == answers[1]
    assert (answers[0][0]["state"], answers[0][0]["updated_at"] > time_us(time.time() - 600)) == ("down", True)

"""What a guest on XCP-ng is told of its zone and its tagged devices, also after it was offloaded."""

from __future__ import annotations

import json
from typing import Any

import pytest

from scheduler.first_boot.devices import guest_devices
from scheduler.requests.volumes import CreateVolume
from tests.ringstead.api.compute.conftest import SERVERS, Demo, new_server
from tests.scheduler.xen.simulated import MIB

pytestmark = pytest.mark.slow


def meta_data_in(drive: bytes) -> dict[str, Any]:
    """A config drive's `meta_data.json`."""
    return json.loads(next(part for part in drive.split(b"\0") if b"launch_index" in part))


async def volume(demo: Demo, name: str) -> str:
    work = await demo.api.cloud.ask(CreateVolume(name, "demo", 8 * MIB, zone="z1", bootable=True))
    await demo.settle()
    return work.volume.record.id


async def network(demo: Demo) -> str:
    return (await demo.call("GET", "/network/v2.0/networks"))["networks"][0]["id"]


async def test_tags_reach_the_drive_and_the_attachments(demo: Demo) -> None:
    """Only tagged devices are listed. A volume that is attached again has the tag of that request, or none."""
    data, plain, net = await volume(demo, "data"), await volume(demo, "plain"), await network(demo)
    disks = [
        {"source_type": "image", "destination_type": "local", "uuid": "debian", "boot_index": 0, "tag": "boot"},
        {"source_type": "volume", "uuid": plain},
        {"source_type": "volume", "uuid": data, "tag": "Büro db"},
    ]
    path = await demo.server(block_device_mapping_v2=disks, networks=[{"uuid": net}, {"uuid": net, "tag": "back"}])
    front, back = (await demo.call("GET", f"{path}/os-interface"))["interfaceAttachments"]
    meta, cloud = meta_data_in(demo.api.cloud.disk("web config drive")), demo.api.cloud
    nic, root, disk = meta["devices"]
    assert (meta["availability_zone"], meta["project_id"], meta["uuid"]) == ("z1", "demo", path.rpartition("/")[2])
    assert (front["tag"], back["tag"], nic["mac"], nic["tags"]) == (None, "back", back["mac_addr"], ["back"])
    assert (root["tags"], root["path"]) == (["boot"], "/dev/xvda")
    assert cloud.devices("web")[disk["address"][3]] == "data"
    assert (disk["type"], disk["bus"], disk["serial"], disk["tags"]) == ("disk", "xen", data, ["Büro db"])

    async def attached(**fields: str) -> str | None:
        await demo.call("DELETE", f"{path}/os-volume_attachments/{data}")
        body = {"volumeAttachment": {"volumeId": data, **fields}}
        made = await demo.call("POST", f"{path}/os-volume_attachments", body)
        assert made == await demo.call("GET", f"{path}/os-volume_attachments/{data}")
        return made["volumeAttachment"]["tag"]

    assert [await attached(tag="again"), await attached()] == ["again", None]
    added = await demo.call("POST", f"{path}/os-interface", {"interfaceAttachment": {"net_id": net, "tag": "late"}})
    assert added["interfaceAttachment"]["tag"] == "late"
    await cloud.controller.refresher.poll()
    await cloud.controller.watcher.poll()
    record = (await cloud.server("web")).record  # the metadata service reads this
    assert sorted(each.tag for each in guest_devices(record.device_tags, record.device_places)) == [
        "back",
        "boot",
        "late",
    ]


async def test_tags_follow_novas_microversions(demo: Demo) -> None:
    """With Nova's gaps after 2.32. A bad tag leaves no server."""
    net = await network(demo)

    async def refused(version: str, word: str, **fields: Any) -> None:
        answer = await demo.call("POST", SERVERS, new_server(**fields), status=400, version=version)
        assert word in answer["badRequest"]["message"], answer

    def blank(tag: str) -> list[dict[str, Any]]:
        return [{"source_type": "blank", "destination_type": "volume", "volume_size": 1, "tag": tag}]

    for version, word in (("2.31", "2.32"), ("2.37", "2.42"), ("2.41", "2.42")):
        await refused(version, word, networks=[{"uuid": net, "tag": "a"}])
    await refused("2.33", "2.42", block_device_mapping_v2=blank("a"))
    for tag in ("", "a,b", "a/b", "x" * 61):
        await refused("2.42", "tag", networks=[{"uuid": net}], block_device_mapping_v2=blank(tag))
    assert (await demo.call("GET", SERVERS))["servers"] == []
    made = await demo.call("POST", SERVERS, new_server(networks=[{"uuid": net, "tag": "a"}]), version="2.36")
    await demo.settle()
    late = {"interfaceAttachment": {"net_id": net, "tag": "b"}}
    await demo.call("POST", f"{SERVERS}/{made['server']['id']}/os-interface", late, status=400, version="2.48")


async def test_an_offloaded_server_returns_in_another_zone(demo: Demo) -> None:
    """With its disk, and a config drive that names the new zone."""
    path, cloud = await demo.server(config_drive=True), demo.api.cloud
    before = cloud.disk("web root")

    async def act(name: str, arguments: Any = None, **more: Any) -> tuple[str, bool, str]:
        await demo.call("POST", f"{path}/action", {name: arguments}, **more)
        await demo.settle()
        shown = (await demo.call("GET", path))["server"]
        return shown["status"], bool(shown["hostId"]), shown["OS-EXT-AZ:availability_zone"]

    elsewhere = {"availability_zone": "z2"}
    assert await act("shelveOffload", status=409) == ("ACTIVE", True, "z1")
    assert await act("shelve") == await act("unshelve", elsewhere, status=409) == ("SHELVED", True, "z1")
    assert await act("shelveOffload") == ("SHELVED_OFFLOADED", False, "z1")
    await act("unshelve", elsewhere, status=400, version="2.76")
    await act("unshelve", {"availability_zone": "z9"}, status=400)
    await act("os-getVNCConsole", {"type": "novnc"}, status=409, version="2.1")
    assert await act("unshelve", elsewhere) == ("ACTIVE", True, "z2")
    assert (cloud.disk("web root"), meta_data_in(cloud.disk("web config drive"))["availability_zone"]) == (before, "z2")
    actions = (await demo.call("GET", f"{path}/os-instance-actions"))["instanceActions"]
    assert [each["action"] for each in actions] == ["unshelve", "shelveOffload", "shelve", "create"]
    assert await cloud.differences() == []


async def test_a_server_boots_from_the_older_mapping(demo: Demo) -> None:
    """The volume named vda is the boot disk. An entry needs a source, and the two forms can't be mixed."""
    data, root = await volume(demo, "data"), await volume(demo, "root")
    mapping = [
        {"device_name": "vdb", "volume_id": data},
        {"device_name": "/dev/vda", "volume_id": root, "delete_on_termination": "True", "volume_size": ""},
    ]
    both = {"block_device_mapping": mapping, "block_device_mapping_v2": [{"source_type": "volume", "uuid": data}]}
    for wrong in (both, {"block_device_mapping": [{"device_name": "vda"}]}):
        await demo.call("POST", SERVERS, new_server(**wrong), status=400)
    path = await demo.server(imageRef="", block_device_mapping=mapping)
    attached = (await demo.call("GET", path))["server"]["os-extended-volumes:volumes_attached"]
    assert {each["id"]: each["delete_on_termination"] for each in attached} == {root: True, data: False}
    assert demo.api.cloud.devices("web")["0"] == "root"

"""What Kubernetes' drivers read in a real guest: its id, its zone, and where its tagged devices are."""

from __future__ import annotations

import json
from functools import partial
from pathlib import Path

import pytest
import trio

from scheduler.first_boot import keys
from scheduler.images.prepare import prepare
from scheduler.requests import images, server_changes
from scheduler.requests.guests import ShowConsoleLog
from scheduler.requests.hosts import DisableHost, EnableHost
from scheduler.requests.servers import MigrateServer, OffloadServer, UnshelveServer
from tests.ringstead.api.support import served_api
from tests.scheduler.libvirt.test_cloud import VERSION, bridge_network, create, libvirt_cloud
from tests.scheduler.xen.simulated import MIB
from tests.support.guest import READY, demo_image
from tests.support.hosts import TestHosts, needs_hosts
from tests.support.sizes import full_size_only
from tests.support.waiting import TIMEOUT_S

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, full_size_only]

READ_DRIVE = "mount -r /dev/vdb2 /mnt && cat /mnt/openstack/latest/meta_data.json && umount /mnt"


@pytest.fixture
def hosts():
    with TestHosts(2) as made:
        yield made


async def test_a_guest_finds_what_its_drive_names(hosts: TestHosts, tmp_path: Path) -> None:
    """The addresses and serial numbers are true. It keeps them, and its files, when it is unshelved on another host."""
    public, private = keys.generate("test")
    (key := tmp_path / "key").touch(0o600)
    key.write_text(private)
    async with served_api(tmp_path, make_cloud=partial(libvirt_cloud, hosts)) as api:
        cloud, nova = api.cloud, await api.user()
        nova.headers.update(VERSION)
        cloud.shelf.objects["demo"] = image = prepare(demo_image(), tmp_path).disks[0].path.read_bytes()
        await cloud.ask(images.RegisterImage("demo", "vhd", len(image), 96 * MIB, "demo", "md5"))
        await nova.post("/compute/v2.1/os-keypairs", json={"keypair": {"name": "mine", "public_key": public.line}})
        blank = {"source_type": "blank", "destination_type": "volume", "volume_size": 1, "tag": "data"}
        wanted = {"networks": [{"uuid": await bridge_network(api), "tag": "front"}], "block_device_mapping_v2": [blank]}
        server_id = await create(api, nova, "web", imageRef="demo", key_name="mine", **wanted)
        first = await cloud.server("web")
        (mac,) = (each for each in first.record.device_tags if ":" in each)

        async def ssh(script: str) -> str:
            return (await trio.to_thread.run_sync(hosts.ssh, mac, key, script)).strip()

        async def check_guest() -> None:
            with trio.fail_after(3 * TIMEOUT_S):
                while READY.decode() not in await cloud.ask(ShowConsoleLog("web", "demo")):
                    await trio.sleep(0.5)
            meta, server = json.loads(await ssh(READ_DRIVE)), await cloud.server("web")
            nic, disk = meta["devices"]
            assert (meta["uuid"], f"r1{meta['availability_zone']}") == (server_id, server.zone)
            assert (nic["tags"], disk["tags"], disk["serial"]) == (["front"], ["data"], server.volumes[0].id)
            found = await ssh(
                f"cat /sys/class/dmi/id/product_uuid /sys/bus/pci/devices/{nic['address']}/virtio*/net/*/address;"
                f"ls /sys/bus/pci/devices/{disk['address']}/virtio*/block;"
                f"basename $(readlink /dev/disk/by-id/virtio-{disk['serial'][:20]})"
            )
            assert found.split() == [server_id, mac, "vdc", "vdc"]

        await check_guest()
        await ssh("echo kept >file; sync")
        await cloud.do(server_changes.ShelveServer("web", "demo"))
        await cloud.do(OffloadServer("web", "demo"))
        await cloud.ask(DisableHost(first.host))
        await cloud.do(UnshelveServer("web", "demo"))
        await check_guest()
        assert ((await cloud.server("web")).host != first.host, await ssh("cat file")) == (True, "kept")
        await cloud.ask(EnableHost(first.host))
        await cloud.do(MigrateServer("web", "demo", first.host))
        assert await ssh("cat /sys/class/dmi/id/product_serial") == server_id
        assert await cloud.differences() == []

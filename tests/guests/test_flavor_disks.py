"""A real guest uses the swap and ephemeral disks of its flavor."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest
import trio

from scheduler.drivers.replication import RING, RING_SR
from scheduler.first_boot import keys
from scheduler.images.prepare import prepare
from scheduler.pools.storage_choice import write_default
from scheduler.requests import images, server_changes
from scheduler.requests.guests import ShowConsoleLog
from scheduler.requests.servers import DeleteServer, MigrateServer
from tests.ringstead.api.support import served_api
from tests.scheduler.libvirt.test_cloud import VERSION, bridge_network, create, libvirt_cloud
from tests.scheduler.xen.simulated import MIB
from tests.support.guest import READY, demo_image
from tests.support.hosts import TestHosts, needs_hosts
from tests.support.sizes import full_size_only
from tests.support.waiting import TIMEOUT_S

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, full_size_only]

WEB = ("web", "demo")
USE = "mount -t ext4 /dev/vdb /mnt && swapon /dev/vdc && grep SwapTotal /proc/meminfo && ls /mnt"


@pytest.fixture(params=["ring", "local"])
def hosts(request):
    with TestHosts(3, ring=True) if request.param == "ring" else TestHosts(2) as made:
        yield made


async def test_a_guest_mounts_and_swaps(hosts: TestHosts, tmp_path: Path) -> None:
    """Its file survives a live move and a resize, after which the file system grows online. A rebuild erases it."""
    public, private = keys.generate("test")
    (key := tmp_path / "key").touch(0o600)
    key.write_text(private)
    if hosts.has_ring:
        await hosts.configure_ring()
    async with served_api(tmp_path, make_cloud=partial(libvirt_cloud, hosts)) as api:
        cloud, nova = api.cloud, await api.user()
        nova.headers.update(VERSION)
        await cloud.controller.tools.database.transact(lambda c: write_default(c, RING if hosts.has_ring else "local"))
        await cloud.controller.refresher.poll()  # placement learns of the default
        cloud.shelf.objects["demo"] = image = prepare(demo_image(), tmp_path).disks[0].path.read_bytes()
        await cloud.ask(images.RegisterImage("demo", "vhd", len(image), 96 * MIB, "demo", "md5"))
        for name, size in (("one", 1), ("two", 2)):
            await cloud.ask(images.CreateFlavor(name, 256, 1, 0, ephemeral_bytes=size << 30, swap_bytes=size * 8 * MIB))
        await nova.post("/compute/v2.1/os-keypairs", json={"keypair": {"name": "mine", "public_key": public.line}})
        networks = [{"uuid": await bridge_network(api), "tag": "front"}]
        await create(api, nova, "web", flavorRef="one", imageRef="demo", key_name="mine", networks=networks)
        (mac,) = (await cloud.server("web")).record.device_tags

        async def ssh(script: str) -> list[str]:
            return (await trio.to_thread.run_sync(hosts.ssh, mac, key, script)).split()

        async def use_after_boot(count: int = 1) -> list[str]:
            """Each host has a log of its own, in which `count` boots have ended."""
            with trio.fail_after(3 * TIMEOUT_S):
                while (await cloud.ask(ShowConsoleLog(*WEB))).count(READY.decode()) < count:
                    await trio.sleep(0.5)
            return await ssh(USE)

        assert await use_after_boot() == ["SwapTotal:", "8188", "kB", "lost+found"]
        await ssh("echo kept >/mnt/file; sync")
        await cloud.do(MigrateServer(*WEB))
        await cloud.do(server_changes.ResizeServer(*WEB, "two", or_hard=True))
        assert await use_after_boot() == ["SwapTotal:", "16380", "kB", "file", "lost+found"]
        await ssh("resize2fs /dev/vdb && umount /mnt && e2fsck -fn /dev/vdb")
        await cloud.do(server_changes.RebuildServer(*WEB))
        assert await use_after_boot(2) == ["SwapTotal:", "16380", "kB", "lost+found"]
        own = [disk for disk in (await hosts.pool().inventory(fresh=True)).disks if disk.server_id]
        assert ([disk.sr == RING_SR for disk in own], await cloud.differences()) == ([hosts.has_ring] * 4, [])
        await cloud.do(DeleteServer(*WEB))
        assert [disk.name for disk in (await hosts.pool().inventory(fresh=True)).disks if disk.server_id] == []

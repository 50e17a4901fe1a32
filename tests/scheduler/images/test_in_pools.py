"""Images in pools: cached and cloned, as CDs, and with their firmware."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest
import trio

from scheduler.drivers.hypervisor import DiskSpec, PoolInventory
from scheduler.lifecycle.observed.image_copies import sweep
from scheduler.lifecycle.servers.new_server import NewServer
from scheduler.records.compute.templates import Template
from scheduler.records.disk_ids import cached_image
from scheduler.records.types import Firmware
from scheduler.requests import images, server_changes, servers, volumes
from scheduler.xen.api.tasks import Tasks
from tests.scheduler.images.samples import ISO
from tests.scheduler.served import IMAGE, served_cloud
from tests.scheduler.xen.simulated import MIB, Image, content_of, shared_sr, simulation
from tests.scheduler.xen.test_crashes import Death

pytestmark = pytest.mark.slow


async def test_an_image_is_uploaded_once_and_attracts_servers(tmp_path: Path) -> None:
    """Servers built at the same time and a volume share one upload; the copy goes with the image, and the clones stay."""
    async with served_cloud(tmp_path) as cloud:
        uploads = cloud.sim.pool().faults.order({"method": "http.import_raw_vdi", "delay_s": 0.001, "count": 100})
        async with trio.open_nursery() as nursery:
            for name in "ab":
                nursery.start_soon(cloud.create, name)
        await cloud.do(volumes.CreateVolume("v", "demo", 4 * MIB, zone="z1", image="debian"))
        assert uploads.left == 99
        assert await cloud.differences() == []
        await cloud.controller.refresher.poll()
        await sweep(cloud.controller.tools)
        report = await cloud.ask(servers.ExplainPlacement(NewServer("c", "demo", "small", "debian")))
        drawn = {report.hosts[each.host_id].pool_id for each in report.verdicts if dict(each.weights).get("image")}
        assert drawn == {pool for pool, _ in (await cloud.ask(images.ShowImage("debian"))).cached_on} == {"p1"}
        assert len(cloud.sim.disks()) == 4
        await cloud.ask(images.DeleteImage("debian"))
        await sweep(cloud.controller.tools)
        assert len(cloud.sim.disks()) == 3
        assert cloud.disk("a root") == cloud.disk("b root") == IMAGE.ljust(8 * MIB, b"\0")


def volume_spec(inventory: PoolInventory) -> DiskSpec:
    """From an image that may be cached."""
    return DiskSpec("v", "v", 4 * MIB, shared_sr(inventory).uuid, Image(IMAGE), image_id="debian")


async def test_a_clone_outlives_its_controller(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The next controller takes over the clone that a dead one began, and leaves no other."""

    async def die(*_: object) -> None:
        raise Death

    async with simulation(tmp_path) as sim:
        spec = volume_spec(await sim.xen_pool().inventory())
        with monkeypatch.context() as patch:
            patch.setattr(Tasks, "result", die)
            with pytest.raises(Death):
                await sim.xen_pool().create_disk(spec)
        await sim.xen_pool().create_disk(spec)
        disks = (await sim.xen_pool().inventory()).disks
        assert sorted(cached_image(disk.disk_id) or disk.disk_id for disk in disks) == ["debian", "v"]


async def test_the_cache_gives_way_on_full_storage(tmp_path: Path) -> None:
    """Without room for a clone, the copy is removed and the disk uploaded directly."""
    async with simulation(tmp_path) as sim:
        pool = sim.xen_pool()
        sim.fault("VDI.clone", error=["SR_FULL", "2", "1"])
        await pool.create_disk(replace(volume_spec(await pool.inventory()), size_bytes=2 * MIB))
        assert [content_of(sim, vdi) for vdi in sim.disks()] == [IMAGE + bytes(MIB)]


async def test_installing_from_an_iso(tmp_path: Path) -> None:
    """The server has an empty disk and the ISO as a CD, which goes on request, with a move, and with the server."""
    async with served_cloud(tmp_path) as cloud:
        await cloud.add_image("installer", ISO, "iso")
        for name in "abc":
            await cloud.create(name, image="installer")
        assert cloud.devices("a") == {"0": "a root", "3": "a CD"}
        assert cloud.disk("a CD").startswith(ISO)
        assert cloud.disk("a root") == bytes(8 * MIB)
        assert await cloud.differences() == []
        await cloud.do(servers.SnapshotServer("a", "demo", "installed"))
        await cloud.do(server_changes.EjectIso("a", "demo"))
        await cloud.do(servers.RevertServer("a", "demo", "installed"))
        assert "ejected" in (await cloud.do(servers.MigrateServer("b", "demo", zone="z2"))).data["notices"][0]
        await cloud.do(servers.DeleteServer("c", "demo"))
        assert [cloud.rows("VDI", f"{name} CD") for name in "abc"] == [[], [], []]
        assert [(await cloud.server(name)).record.iso for name in "ab"] == ["", ""]


async def test_secure_boot_only_where_it_is_enforced(tmp_path: Path) -> None:
    """A server has its image's firmware, and is not built in a pool without certificates."""
    async with served_cloud(tmp_path) as cloud:
        await cloud.add_image("signed", IMAGE, firmware=Firmware.SECURE_BOOT)
        cloud.sim.pool().database.set(cloud.sim.rows("pool")[0], other_config={"sim:no-uefi-certificates": ""})
        refused = await cloud.attempt(servers.CreateServer(NewServer("a", "demo", "small", "signed", zone="z1")))
        assert "no certificates" in refused.error
        await cloud.create("b", image="signed", zone="")
        (vm,) = cloud.sim.servers(1)
        assert (vm["HVM_boot_params"]["firmware"], vm["platform"]["secureboot"]) == ("uefi", "true")


async def test_a_windows_template_keeps_its_devices(tmp_path: Path) -> None:
    """A server has the vendor device, and under UEFI a TPM. One that has a TPM is not rebuilt for a BIOS."""
    async with served_cloud(tmp_path) as cloud:
        stored = Template({"vtpm": "true"}, {"EFI-variables-backend": "other"}, has_vendor_device=True)
        await cloud.add_image("windows", IMAGE, firmware=Firmware.UEFI, template=stored)
        await cloud.create("uefi", image="windows")
        await cloud.create("bios", image="windows", firmware=Firmware.BIOS)
        uefi, bios = cloud.sim.servers()
        assert [(vm["has_vendor_device"], len(vm["VTPMs"])) for vm in (uefi, bios)] == [(True, 1), (True, 0)]
        assert "EFI-variables-backend" not in uefi["NVRAM"]
        root = cloud.rows("VDI", "uefi root")
        assert (
            "has a TPM"
            in (await cloud.attempt(server_changes.RebuildServer("uefi", "demo", firmware=Firmware.BIOS))).error
        )
        assert (cloud.rows("VDI", "uefi root"), uefi["power_state"]) == (root, "Running")

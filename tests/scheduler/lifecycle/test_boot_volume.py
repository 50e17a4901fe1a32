"""Servers whose first disk is a volume."""

from __future__ import annotations

import pytest

from scheduler.first_boot.servers import FirstBoot
from scheduler.lifecycle.servers.labels import Labels
from scheduler.lifecycle.servers.new_server import BlockDevice, NewServer
from scheduler.records.compute.first_boot import FirstBootRecord
from scheduler.records.types import ServerRecord
from scheduler.requests import backups, images, server_changes, servers, volumes
from tests.scheduler.site import MIB, Site

pytestmark = pytest.mark.slow


async def test_the_volume_survives_all_that_happens_to_its_server(site: Site) -> None:
    """A failed first host, a resize, a move, a restore and the deletion; a backup brings back tags and first boot."""
    content = await site.volume("system", image="debian")
    site.sim.fault("VM.start_on", error=["HOST_DISABLED", "x"], count=1)
    await site.server("web", image="", boot_volume="system", first_boot=FirstBoot("www"), labels=Labels(("prod",)))
    (vbd,) = (each for each in site.rows("VBD") if each["VDI"] == site.vdi("system").ref)
    assert (vbd["userdevice"], vbd["bootable"], vbd["currently_attached"]) == ("0", True, True)
    for request in (
        volumes.DetachVolume("system", "demo"),
        servers.SnapshotServer("web", "demo", "one"),
        server_changes.RebuildServer("web", "demo", "debian"),
        server_changes.ResizeServer("web", "demo", disk_bytes=16 * MIB),
    ):
        assert "boots from volume system" in await site.refused(request)
    await site.ask(images.CreateFlavor("large", 512, 2, 64 * MIB))
    await site.do(server_changes.ResizeServer("web", "demo", "large"))
    await site.do(servers.MigrateServer("web", "demo", zone="z2"))
    assert [disk.name for disk in (await site.backup("night", server="web")).disks] == ["root"]
    site.write("system", 0)
    await site.do(backups.RestoreIntoServer("night", "demo", "web"))
    assert site.tools.claims.quota("demo")[1].disk_bytes == 8 * MIB
    (before,) = site.records(FirstBootRecord)
    await site.do(servers.DeleteServer("web", "demo"))
    await site.do(backups.RestoreNewServer("night", "demo", "web"))
    (after,) = site.records(FirstBootRecord)
    assert (after.instance_id, after.hostname, site.records(ServerRecord)[0].tags) == (
        before.instance_id,
        "www",
        ("prod",),
    )
    assert (site.read("system"), site.read("web"), await site.leftovers()) == (content, content, [])


async def test_a_deletion_during_the_build_removes_its_new_volume(site: Site) -> None:
    """Although the volume was to outlive the server: it was never handed over."""
    site.sim.fault("VM.start_on", error=["OTHER_OPERATION_IN_PROGRESS", "VM", "x"])
    wanted = NewServer("web", "demo", "small", block_devices=[BlockDevice(image="debian", boot=True)])
    build = (await site.ask(servers.CreateServer(wanted))).task_id
    while not (await site.controller.await_task(build, 0.05)).attempt:
        continue
    assert site.vdi("web-root")["VBDs"]
    await site.do(servers.DeleteServer("web", "demo"))
    assert (await site.ask(volumes.ListVolumes()), list(site.tools.claims.all()), await site.leftovers()) == (
        (),
        [],
        [],
    )

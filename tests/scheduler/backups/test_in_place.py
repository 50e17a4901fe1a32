"""Lost servers and volumes come back under their old records."""

from __future__ import annotations

from dataclasses import replace

import pytest

from scheduler.backups.losses import choose_contents
from scheduler.drivers.hypervisor import PowerAction, Refused
from scheduler.records.types import ServerRecord, ServerState, TaskRecord, TaskState, VolumeRecord, VolumeState
from scheduler.records.volume.backups import BackupRecord
from scheduler.requests import backups, pools, servers, volumes
from tests.scheduler.site import Site
from tests.support.task_actions import ACTIONS

pytestmark = pytest.mark.slow


async def web_with_data(site: Site) -> dict[str, int]:
    """A server with a volume and a backup. Returns what its disks hold."""
    await site.server("web")
    await site.volume("data")
    await site.do(volumes.AttachVolume("data", "demo", "web"))
    contents = {"web": site.write("web", 0), "data": site.read("data")}
    await site.backup("nightly", server="web")
    return contents


async def lose(site: Site, *names: str) -> None:
    """Remove servers and volumes behind the controller's back."""
    pool = site.tools.pools.hypervisor("p1")
    for name in names:
        for server in site.records(ServerRecord, name=name):
            await pool.destroy_server(server.id)
        for volume in site.records(VolumeRecord, name=name):
            await pool.delete_disk(volume.id)


async def lost(site: Site) -> dict:
    return {each.name: each for each in (await site.ask(backups.CheckForLosses())).found}


async def restore(site: Site, name: str) -> TaskRecord:
    task_id = await site.ask(backups.RestoreLost((await lost(site))[name].id))
    await site.settle()
    return site.records(TaskRecord, id=task_id)[0]


def places(site: Site) -> list[tuple]:
    found = [(each.id, each.state, each.disk_id, each.image_id) for each in site.records(ServerRecord)]
    return found + [(each.id, each.state, each.server_id, each.device) for each in site.records(VolumeRecord)]


async def test_a_server_returns_with_its_ids_its_volume_and_its_data(site):
    """It needs no image, a repeated request finds the same task, and the reconciler finds nothing amiss."""
    contents, before = await web_with_data(site), places(site)
    macs = [vif["MAC"] for vif in site.rows("VIF")]
    await lose(site, "web", "data")
    site.tools.images.objects.clear()
    found = await lost(site)
    assert (found["data"].server_id, len(found["web"].disk_ids)) == (found["web"].id, 2)
    task_id = await site.ask(backups.RestoreLost(found["web"].id))
    assert await site.ask(backups.RestoreLost(found["web"].id)) == task_id
    await site.settle()
    assert ({name: site.read(name) for name in contents}, places(site)) == (contents, before)
    assert [vif["MAC"] for vif in site.rows("VIF")] == macs
    assert (await lost(site), await site.leftovers()) == ({}, [])


async def test_a_volume_that_has_survived_is_attached_and_not_written(site):
    """It keeps what was written after the backup."""
    contents, before = await web_with_data(site), places(site)
    contents["data"] = site.write("data", 0)
    await lose(site, "web")
    assert (await restore(site, "web")).state is TaskState.DONE
    assert ({name: site.read(name) for name in contents}, places(site)) == (contents, before)


async def test_a_failed_restore_leaves_everything_lost_and_can_be_repeated(site, monkeypatch):
    """No record is removed, and the volume stays the server's."""

    async def refuse(job):
        raise Refused("no")

    contents = await web_with_data(site)
    await lose(site, "web", "data")
    with monkeypatch.context() as patch:
        patch.setitem(ACTIONS, "attach_volumes", refuse)
        assert (await restore(site, "web")).state is TaskState.FAILED
    assert (await lost(site))["data"].server_id
    assert (await restore(site, "web")).state is TaskState.DONE
    assert {name: site.read(name) for name in contents} == contents
    assert (site.records(ServerRecord)[0].state, await site.leftovers()) == (ServerState.STOPPED, [])


async def test_a_volume_stays_lost_when_its_server_is_deleted_after_a_failed_restore(site, monkeypatch):
    """It does not become available without a disk, and can still be restored."""

    async def refuse(job):
        raise Refused("no")

    contents = await web_with_data(site)
    await lose(site, "web", "data")
    with monkeypatch.context() as patch:
        patch.setitem(ACTIONS, "attach_volumes", refuse)
        assert (await restore(site, "web")).state is TaskState.FAILED
    await site.do(servers.DeleteServer("web", "demo"))
    assert [(each.state, each.server_id) for each in site.records(VolumeRecord)] == [(VolumeState.ERROR, "")]
    assert (await restore(site, "data")).state is TaskState.DONE
    assert site.read("data") == contents["data"]


async def test_volumes_come_back_alone_or_stay_lost(site):
    """One without a backup does not keep its server from returning. A recorded loss is restored like a shown one."""
    await web_with_data(site)
    await site.volume("scratch")
    await site.do(volumes.AttachVolume("scratch", "demo", "web"))
    content = await site.volume("archive")
    await site.backup("of-archive", volume="archive")
    await lose(site, "web", "data", "scratch", "archive")
    await site.ask(pools.Reconcile(fix=True))
    assert "scratch has no backup" in (await restore(site, "web")).data.notices[0]
    assert (await restore(site, "archive")).state is TaskState.DONE
    assert site.read("archive") == content
    (scratch,) = (await lost(site)).values()
    assert "no good backup here" in await site.refused(backups.RestoreLost(scratch.id))
    assert [(each.state, each.server_id) for each in site.records(VolumeRecord, name="scratch")] == [
        (VolumeState.ERROR, "")
    ]


async def test_nothing_is_built_over_what_may_exist(site):
    """Neither over a server that runs, nor beside its surviving disk, nor while a pool is silent."""
    await web_with_data(site)
    (server,) = site.records(ServerRecord)
    assert "no lost server or volume" in await site.refused(backups.RestoreLost(server.id))
    await site.do(servers.SwitchServer("web", "demo", PowerAction.CUT))
    site.xe[0]("VM.destroy", site.xe[0]("VM.get_by_uuid", site.vm("web")["uuid"]))
    assert "disks have survived" in await site.refused(backups.RestoreLost(server.id))

    async def silent(*_, **__):
        raise Refused("down")

    await site.tools.pools.hypervisor("p1").delete_disk(server.disk_id)
    site.tools.pools.hypervisor("p2").inventory = silent
    assert "pool p2 does not answer" in await site.refused(backups.RestoreLost(server.id))


async def test_disks_are_of_one_instant_where_a_backup_has_them_all(site):
    """A newer backup of the volume alone does not split a server, and another project's is never used."""
    await web_with_data(site)
    (nightly,), own = site.records(BackupRecord), await site.backup("own", volume="data")
    root, data = (disk.disk_id for disk in nightly.disks)
    assert choose_contents([root, data], "demo", [nightly, own]) == {root: (nightly, 0), data: (nightly, 1)}
    assert choose_contents([data], "demo", [nightly, own]) == {data: (own, 0)}
    assert choose_contents([data], "demo", [replace(own, project="other")]) == {}

"""Backups from request to restored bytes, through the driver, simulated pools and a real object store."""

from __future__ import annotations

import math
import uuid

import pytest
from sqlalchemy import delete, update

from scheduler.backups.policy import DAY_S
from scheduler.backups.vhd import BLOCK_BYTES, ZEROS
from scheduler.lifecycle.backups.schedules import ScheduleSettings
from scheduler.lifecycle.observed.store_audit import StoreAudit
from scheduler.lifecycle.servers.labels import Labels
from scheduler.records.tables import BACKUPS, TASKS
from scheduler.records.types import ServerRecord, TaskRecord, TaskState, VolumeRecord
from scheduler.records.volume.backups import BackupRecord, BackupState
from scheduler.requests import backups, projects, servers, volumes
from scheduler.tasks.tasks import forget_closed
from tests.scheduler.site import MIB, Site
from tests.support.sizes import full_size_only

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("purpose", ["nbd", ""])
async def test_later_backups_hold_the_changes_and_need_no_earlier_one(site: Site, purpose: str) -> None:
    """Changed and zeroed blocks are restored, only they are read where NBD is served, and unused blocks are freed."""
    if purpose:
        site.serve_nbd(purpose)
    await site.volume("data")
    site.write("data", 0)
    await site.backup("first", volume="data")
    site.write("data", 0, ZEROS[:5000])
    content = site.write("data", 8 * MIB - 1, b"x")
    second = await site.backup("second", volume="data")
    assert second.read_bytes == (MIB if purpose else 3 * BLOCK_BYTES)
    assert 0 < second.stored_bytes < 1000
    assert ("network-param-add" in second.note) == (not purpose) == (not site.vdi("data")["cbt_enabled"])
    await site.do(backups.DeleteBackup("first", "demo"))
    assert len(await site.objects.names("data/")) == 4  # two patches, a leaf and a branch
    await site.do(backups.RestoreNewVolume("second", "demo", "copy", zone="z2"))
    assert site.read("copy") == content
    await site.do(backups.DeleteBackup("second", "demo"))
    assert await site.objects.names("") == await site.leftovers() == site.records(BackupRecord) == []
    assert not any(vdi["is_a_snapshot"] for vdi in site.rows("VDI"))


async def test_the_planner_frees_a_snapshot_that_stayed_in_use(site: Site) -> None:
    """The backup ends well without, and the next one still builds on it."""
    site.serve_nbd()
    await site.volume("data")
    site.sim.fault("VDI.data_destroy", error=["OPERATION_NOT_ALLOWED", "in use"], count=1)
    await site.backup("first", volume="data")
    assert await site.leftovers() == []
    assert [vdi["type"] for vdi in site.rows("VDI") if vdi["is_a_snapshot"]] == ["cbt_metadata"]
    assert (await site.backup("second", volume="data")).read_bytes == 0


async def test_no_bios_backup_is_restored_into_a_server_with_a_tpm(site: Site) -> None:
    """The server would not start again, so its disks stay."""
    await site.server("web")
    await site.backup("night", server="web")
    later = site.write("web", 0)
    site.sim.pool().database.add("VTPM", VM=site.vm("web").ref)
    assert "has a TPM" in (await site.attempt(backups.RestoreIntoServer("night", "demo", "web"))).error
    assert site.read("web") == later


async def test_a_volume_attached_after_its_servers_backup_shows_as_unprotected(site: Site) -> None:
    """The server's next backup covers it."""

    async def rows() -> dict[str, str]:
        return {one.name: one.backup for one in await site.ask(backups.ShowProtection())}

    await site.volume("data")
    await site.server("web")
    await site.backup("first", server="web")
    await site.do(volumes.AttachVolume("data", "demo", "web"))
    assert await rows() == {"web": "first", "data": ""}
    await site.backup("second", server="web")
    assert await rows() == {"web": "second"}


async def test_interrupted_tracking_loses_nothing(site: Site) -> None:
    """What was written while another tool had tracking switched off is in the next backup."""
    site.serve_nbd()
    await site.volume("data")
    await site.backup("first", volume="data")
    assert (await site.backup("unchanged", volume="data")).read_bytes == 0
    site.xe[0]("VDI.disable_cbt", site.vdi("data").ref)
    content = site.write("data", 0)
    assert "was read whole" in (await site.backup("second", volume="data")).note
    site.write("data", 7 * MIB)
    await site.do(backups.RestoreIntoVolume("second", "demo", "data"))
    assert site.read("data") == content


@full_size_only
async def test_a_server_is_restored_in_place_and_as_a_new_one(site: Site) -> None:
    """Both have the disks and firmware of the backup and run; snapshots and moves work as before."""
    site.serve_nbd()
    data = await site.volume("data")
    await site.server("web", volumes=["data"])
    site.xe[0]("VM.set_HVM_boot_params", site.vm("web").ref, {"firmware": "uefi"})
    root = site.write("web", 5 * MIB)
    await site.backup("night", server="web")
    later_root, later_data = site.write("web", 7 * MIB), site.write("data", 0)
    await site.do(servers.SnapshotServer("web", "demo", "noon"))
    await site.do(backups.RestoreIntoServer("night", "demo", "web", ("root",)))
    assert (site.read("web"), site.read("data"), site.vm("web")["power_state"]) == (root, later_data, "Running")
    await site.do(servers.RevertServer("web", "demo", "noon"))
    assert site.read("web") == later_root
    await site.do(servers.MigrateServer("web", "demo", zone="z2"))
    await site.do(backups.RestoreIntoServer("night", "demo", "web"))
    assert (site.read("web"), site.read("data")) == (root, data)

    await site.do(servers.DeleteServer("web", "demo"))
    request = backups.RestoreNewServer("night", "demo", "web", zone="z2", id=str(uuid.UUID(int=1)))
    assert (await site.do(request)).id == (await site.ask(request)).task_id
    assert (site.read("web"), site.read("web-data")) == (root, data)
    assert (site.vm("web")["power_state"], site.vm("web")["HVM_boot_params"]) == ("Running", {"firmware": "uefi"})
    assert await site.leftovers() == []


@full_size_only
async def test_a_new_server_without_room_for_its_volumes_is_removed(site: Site) -> None:
    """Nothing of a restore that fails half-way stays."""
    await site.volume("data")
    await site.server("web", volumes=["data"])
    await site.backup("night", server="web")
    await site.ask(projects.SetQuota("demo", volumes=1))
    assert "volume twin-data could not" in (await site.attempt(backups.RestoreNewServer("night", "demo", "twin"))).error
    assert [each.name for kind in (ServerRecord, VolumeRecord) for each in site.records(kind)] == ["web", "data"]
    assert "name one: root, data" in await site.refused(backups.RestoreNewVolume("night", "demo", "one"))
    assert "in-use" in await site.refused(backups.RestoreIntoVolume("night", "demo", "data", "data"))
    assert "no backup" in await site.refused(backups.RestoreNewServer("night", "other-project", "twin"))
    await site.do(volumes.DetachVolume("data", "demo"))
    assert "not attached" in await site.refused(backups.RestoreIntoServer("night", "demo", "web"))
    assert await site.leftovers() == []


async def test_lost_answers_are_survived(site: Site) -> None:
    """The connection breaks after each call that a backup and an exchange of disks make."""
    site.serve_nbd()
    await site.server("web")
    content = site.write("web", 5 * MIB)
    for method in ("VDI.enable_cbt", "VDI.snapshot", "VDI.set_other_config", "VDI.data_destroy"):
        site.sim.fault(method, cut="after", count=1)
    site.sim.fault("http.export_raw_vdi", cut="during", count=1)
    await site.backup("night", server="web")
    site.write("web", 0)
    for method in ("VBD.destroy", "VDI.destroy", "VBD.create", "VDI.set_other_config"):
        site.sim.fault(method, cut="after", count=1)
    await site.do(backups.RestoreIntoServer("night", "demo", "web"))
    assert (site.read("web"), site.sim.faults_left(), await site.leftovers()) == (content, 0, [])
    assert [(v["userdevice"], v["bootable"]) for v in site.rows("VBD") if v["VDI"] == site.vdi("web").ref] == [
        ("0", True)
    ]


async def test_damage_is_found_and_repaired(site: Site) -> None:
    """A wrong patch damages both backups that have it, a restore leaves its target alone, and the next backup repairs it."""
    site.serve_nbd()
    await site.volume("data")
    await site.backup("first", volume="data")
    await site.backup("second", volume="data")
    sizes = await site.objects.sizes("data/")
    await site.objects.put(max(sizes, key=sizes.get), b"something else")
    assert "checksum" in (await site.attempt(backups.VerifyBackup("first", "demo"))).error
    assert [each.state for each in site.records(BackupRecord)] == [BackupState.DAMAGED] * 2
    content = site.write("data", 0)
    assert "checksum" in (await site.attempt(backups.RestoreIntoVolume("second", "demo", "data"))).error
    assert site.read("data") == content
    assert "stored again" in (await site.backup("third", volume="data")).note
    await site.do(backups.VerifyBackup("second", "demo"))
    await site.do(backups.VerifyBackup("first", "demo", restore=True))
    assert len(site.records(BackupRecord, state=BackupState.AVAILABLE)) == 3
    assert await site.leftovers() == []


async def test_a_lock_holds_without_the_database(site: Site) -> None:
    """The store keeps a locked backup, shared blocks included, and a scan finds it after its record was lost."""
    content = await site.volume("data")
    await site.backup("plain", volume="data")
    await site.backup("locked", volume="data", lock_s=DAY_S)
    assert "locked until" in await site.refused(backups.DeleteBackup("locked", "demo"))
    with site.engine.begin() as connection:
        connection.execute(update(BACKUPS).values(locked_until_s=0))
    assert (await site.attempt(backups.DeleteBackup("locked", "demo"))).state is TaskState.FAILED
    with site.engine.begin() as connection:
        connection.execute(delete(BACKUPS).where(BACKUPS.c.name == "locked"))
    await site.do(backups.DeleteBackup("plain", "demo"))
    assert [await site.objects.delete(name) for name in await site.objects.names("")] == [False] * 4
    assert [each.name for each in (await site.ask(backups.ScanBackups())).found] == ["locked"]
    await site.do(backups.RestoreNewVolume("locked", "demo", "copy"))
    assert site.read("copy") == content


async def test_a_schedule_makes_tests_and_expires_backups(site: Site) -> None:
    """One backup a day; a failure is shown, deletes nothing and is tried again."""
    site.ahead_s = DAY_S - site.tools.now_s() % DAY_S + 60
    await site.volume("data")
    await site.volume("forgotten")
    await site.ask(backups.CreateSchedule("nightly", "demo", ScheduleSettings(volumes=("data",), keep_last=2)))
    await site.settle()
    for _ in range(4):
        await site.plan()
        await site.plan()
        site.ahead_s += DAY_S
    kept = await site.ask(backups.ListBackups())
    assert [(int((site.tools.now_s() - each.created_s) / DAY_S), bool(each.tested_s)) for each in kept] == [
        (4, True),
        (2, False),
        (1, False),
    ]
    site.sim.fault("VDI.snapshot", error=["SR_FULL", "1", "0"], count=1)
    await site.plan()
    await site.plan()
    data, forgotten = await site.ask(backups.ShowProtection())
    assert (data.backup, data.age_s // DAY_S, forgotten.age_s) == (kept[-1].name, 1, None)
    assert "failed" in data.problem
    site.ahead_s += 3600
    await site.plan()
    await site.plan()
    assert (await site.ask(backups.ShowProtection()))[0].problem == ""
    assert [each.state for each in site.records(BackupRecord)] == [BackupState.AVAILABLE] * 3
    for wrong in ({"keep_last": 0}, {"every_s": 0}, {"lock_s": 10**12}, {"volumes": ()}, {"servers": ("nobody",)}):
        assert await site.refused(backups.SetSchedule("nightly", "demo", ScheduleSettings(**wrong)))


async def test_a_tag_covers_later_servers(site: Site) -> None:
    """The backup of one that is tagged later is locked, and can be deleted after its lock, before its blocks can."""
    week_s = 7 * DAY_S
    site.ahead_s = -(site.tools.now_s() % week_s) - week_s
    await site.ask(backups.CreateSchedule("prod", "demo", ScheduleSettings(tags=("prod",), lock_s=week_s)))
    await site.server("web")
    await site.plan()
    assert site.records(BackupRecord) == []
    await site.ask(servers.SetServer("web", "demo", labels=Labels(("prod",))))
    await site.plan()
    (made,) = site.records(BackupRecord, state=BackupState.AVAILABLE)
    assert "locked until" in await site.refused(backups.DeleteBackup(made.name, "demo"))
    site.ahead_s = 0
    await site.do(backups.DeleteBackup(made.name, "demo"))
    assert await site.ask(backups.ListBackups()) == ()
    assert [each.state for each in site.records(BackupRecord)] == [BackupState.DELETED]
    assert [name.partition("/")[0] for name in await site.objects.names("")] == ["data"] * 3


async def test_a_backup_whose_data_is_gone_is_not_shown_as_verified(site: Site) -> None:
    """The audit finds a missing manifest, and a scan finds missing blocks."""
    await site.volume("data")
    gone, kept = await site.backup("gone", volume="data"), await site.backup("kept", volume="data")
    await site.objects.delete(f"manifests/{gone.source_id}/{gone.id}")
    await StoreAudit(site.tools).check_backups()
    found = [(each.state, bool(each.verified_s)) for each in site.records(BackupRecord)]
    assert found == [(BackupState.DAMAGED, False), (BackupState.AVAILABLE, True)]
    with site.engine.begin() as connection:
        connection.execute(delete(BACKUPS))
    await site.objects.delete((await site.objects.names("data/"))[0])
    (scanned,) = (await site.ask(backups.ScanBackups())).found
    assert (scanned.id, scanned.state) == (kept.id, BackupState.DAMAGED)


async def test_a_repeated_backup_task_keeps_the_first_content(site: Site) -> None:
    """The database has gone back to the task's first stage; the next backup still has all changes."""
    site.serve_nbd()
    first = await site.volume("data")
    await site.backup("first", volume="data")
    later = site.write("data", 5 * MIB)
    with site.engine.begin() as connection:
        connection.execute(update(TASKS).where(TASKS.c.kind == "backup").values(state="open", stage="snapshot"))
    await site.settle()
    await site.backup("second", volume="data")
    for name, content in (("first", first), ("second", later)):
        await site.do(backups.RestoreNewVolume(name, "demo", f"from-{name}"))
        assert site.read(f"from-{name}") == content
    with site.engine.begin() as connection:
        forget_closed(connection, math.inf)
    assert [task.kind for task in site.records(TaskRecord)] == ["backup", "backup"]

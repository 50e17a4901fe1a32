"""Reverts, uploads, clones and backups of snapshots: the bytes that result, also if the controller dies on the way."""

from __future__ import annotations

import hashlib
import itertools
import subprocess
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio
from sqlalchemy import update

from scheduler.drivers.hypervisor import TryAgain
from scheduler.images import qemu
from scheduler.lifecycle.images import saved_images
from scheduler.lifecycle.self_service import SelfService
from scheduler.lifecycle.servers.new_server import BlockDevice
from scheduler.lifecycle.volumes.volume_operations import Notes
from scheduler.records import store
from scheduler.records.tables import TASKS, VOLUMES
from scheduler.records.types import (
    Firmware,
    ImageRecord,
    ImageState,
    ServerRecord,
    SnapshotRecord,
    TaskRecord,
    VolumeRecord,
)
from scheduler.records.volume.backup_notes import BackupNotesRecord
from scheduler.requests import backups, images, server_changes, servers, volumes
from scheduler.requests.backups import BackUpVolume, RestoreVolumeBackup
from scheduler.requests.images import UploadVolume
from scheduler.tasks import holds
from scheduler.tasks.machine import Event
from scheduler.tasks.tasks import forget_closed
from scheduler.tasks.tools import Job, Outcome
from tests.scheduler.images.samples import UEFI_DISK
from tests.scheduler.site import MIB, Site
from tests.scheduler.xen.simulated import content_of
from tests.support.task_actions import ACTION_NAMES, ACTIONS

pytestmark = pytest.mark.slow


async def snapshot(site: Site, name: str) -> str:
    """The id of a new snapshot of the volume `data`."""
    await site.do(volumes.SnapshotVolume("data", "demo", name))
    return site.records(SnapshotRecord, name=name)[0].id


async def back_up(site: Site, **wanted: Any) -> str:
    """The id of a new backup of the volume `data`."""
    made = await site.ask(BackUpVolume("data", "demo", **wanted))
    await site.settle()
    return made.record.id


class Delay:
    """Makes an action wait for `go`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
        self.reached, self.go, self._action = trio.Event(), trio.Event(), ACTIONS[name]
        monkeypatch.setitem(ACTIONS, name, self._run)

    async def _run(self, job: Job) -> Outcome:
        self.reached.set()
        await self.go.wait()
        return await self._action(job)


class Death:
    """Cancels a stage right after its `at`-th call to a pool. The stage is then begun anew, as another controller would."""

    def __init__(self, site: Site, monkeypatch: pytest.MonkeyPatch, kind: str) -> None:
        self.at, self.struck, self._scope = 0, False, None
        for name in ACTION_NAMES[kind].values():
            monkeypatch.setitem(ACTIONS, name, self._mortal(ACTIONS[name]))
        context = site.tools.pools.hypervisor("p1")._context
        for verb in ("call", "task"):
            monkeypatch.setattr(context, verb, self._counted(getattr(context, verb)))

    def _mortal(self, action: Callable[[Job], Any]) -> Callable[[Job], Any]:
        async def run(job: Job) -> Outcome:
            with trio.CancelScope() as self._scope:
                try:
                    return await action(job)
                finally:
                    self._scope = None
            return Outcome(Event.AGAIN, "the controller died")

        return run

    def _counted(self, verb: Callable[..., Any]) -> Callable[..., Any]:
        async def run(*arguments: Any, **more: Any) -> Any:
            answer = await verb(*arguments, **more)
            if self._scope is not None:
                self.at -= 1
                if self.at == 0:
                    self.struck = True
                    self._scope.cancel()
                    await trio.lowlevel.checkpoint()
            return answer

        return run


@pytest.mark.parametrize("kind", ["volume-revert", "volume-restore"])
async def test_an_overwrite_survives_a_death_at_every_call(
    site: Site, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    """The volume has the old content in one disk, its snapshot is still whole, and nothing is left over."""
    content = await site.volume("data")
    kept = await snapshot(site, "kept")
    if kind == "volume-revert":
        request = volumes.RevertVolume("data", "demo", kept)
    else:
        request = RestoreVolumeBackup(await back_up(site), "demo", "data")
    death = Death(site, monkeypatch, kind)
    for at in itertools.count(1):
        death.at, death.struck = at, False
        site.write("data", 0)
        await site.do(request)
        assert site.read("data") == content, at
        if not death.struck:
            break
    assert at > 5
    await site.do(volumes.CreateVolume("copy", "demo", snapshot=kept))
    assert (site.read("copy"), await site.leftovers()) == (content, [])


async def test_an_upload_survives_a_death_at_every_call(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """The image has the volume's bytes, and no snapshot is left over."""
    await site.do(volumes.CreateVolume("data", "demo", MIB, zone="z1"))
    site.write("data", 0)
    content, death = content_of(site.sim, site.vdi("data")), Death(site, monkeypatch, "volume-upload")
    for at in itertools.count(1):
        death.at, death.struck = at, False
        await site.do(UploadVolume("data", "demo", f"saved{at}"))
        (image,) = site.records(ImageRecord, name=f"saved{at}")
        assert hash(site.tools.images.objects.pop(image.object_name)) == hash(content), at
        assert not any(vdi["is_a_snapshot"] for vdi in site.rows("VDI")), at
        if not death.struck:
            break
    assert at > 3


async def test_a_revert_is_not_repeated_when_the_database_goes_back(site: Site) -> None:
    """The task is held, and what was written after the revert stays."""
    await site.volume("data")
    task = await site.do(volumes.RevertVolume("data", "demo", await snapshot(site, "kept")))
    later = site.write("data", 0)
    older = {key: task.data[key] for key in ("snapshot", "scratch", "pool")}
    with site.engine.begin() as connection:
        connection.execute(update(TASKS).where(TASKS.c.id == task.id).values(state="open", stage="fill", data=older))
    site.controller.executor.wake()
    while not holds.is_held(site.records(TaskRecord, id=task.id)[0]):
        assert (await site.controller.await_task(task.id, 0.05)).stage == "fill"
    assert site.read("data") == later


async def test_a_revert_that_is_refused_or_fails_changes_nothing(site: Site) -> None:
    """It needs the newest snapshot and a detached volume. A volume that has grown keeps its size."""
    await site.volume("data")
    older, newer = await snapshot(site, "older"), await snapshot(site, "newer")
    later = site.write("data", 0)
    assert "not the newest" in await site.refused(volumes.RevertVolume("data", "demo", older))
    site.sim.fault("VDI.copy", error=["OPERATION_NOT_ALLOWED", "no"], count=1)
    assert (await site.attempt(volumes.RevertVolume("data", "demo", newer))).error
    assert (site.read("data"), await site.leftovers()) == (later, [])
    await site.do(volumes.ExtendVolume("data", "demo", 16 * MIB))
    await site.do(volumes.RevertVolume("data", "demo", newer))
    assert int(site.vdi("data")["virtual_size"]) == 16 * MIB
    await site.server("web", volumes=["data"])
    assert "is in-use" in await site.refused(volumes.RevertVolume("data", "demo", newer))


@pytest.mark.parametrize("saved_as", ["backup", "clone"])
async def test_a_volume_is_not_overwritten_before_its_accepted_copy_is_made(
    site: Site, monkeypatch: pytest.MonkeyPatch, saved_as: str
) -> None:
    """Whoever saves a volume and then reverts, restores or deletes it must not lose what it held."""
    await site.volume("data")
    kept, backup = await snapshot(site, "kept"), await back_up(site)
    later = site.write("data", 0)
    go = Delay(monkeypatch, "create_volume" if saved_as == "clone" else "snapshot_for_backup").go
    requests = [volumes.RevertVolume("data", "demo", kept), RestoreVolumeBackup(backup, "demo", "data")]
    requests.append(backups.RestoreIntoVolume(backup, "demo", "data"))
    if saved_as == "backup":
        made = await site.ask(BackUpVolume("data", "demo"))
        requests.append(volumes.DeleteVolume("data", "demo"))
    else:
        await site.ask(volumes.CreateVolume("copy", "demo", source="data"))
    for request in requests:
        assert "wait until" in await site.refused(request)
    go.set()
    await site.settle()
    await site.do(requests[0])
    if saved_as == "backup":
        await site.do(volumes.CreateVolume("copy", "demo", backup=made.record.id))
    assert site.read("copy") == later != site.read("data")


@pytest.mark.parametrize(("saved", "restored"), [("data", "data"), ("data", "web"), ("web", "web")])
async def test_a_restore_does_not_overtake_the_commands_backup(
    site: Site, monkeypatch: pytest.MonkeyPatch, saved: str, restored: str
) -> None:
    """It is refused until the backup has its snapshots. From then on it does not change what the backup holds."""
    await site.volume("data")
    if restored == "web":
        await site.server("web", volumes=["data"])
    source = {"server" if saved == "web" else "volume": saved}
    await site.backup("old", **source)
    later = site.write("data", 0)
    snapshots, export = Delay(monkeypatch, "snapshot_for_backup"), Delay(monkeypatch, "export_backup")
    await site.ask(backups.CreateBackup("new", "demo", **source))
    restore = (backups.RestoreIntoServer if restored == "web" else backups.RestoreIntoVolume)("old", "demo", restored)
    others = [servers.RevertServer("web", "demo", "any"), server_changes.RebuildServer("web", "demo")]
    for request in (restore, *(others if saved == "web" else ())):
        assert "backup new has not taken its snapshots" in await site.refused(request)
    snapshots.go.set()
    await export.reached.wait()
    assert not (await site.controller.await_task((await site.ask(restore)).task_id, 120)).error
    assert site.read("data") != later
    export.go.set()
    await site.settle()
    await site.do(backups.RestoreNewVolume("new", "demo", "copy", "data"))
    assert site.read("copy") == later


async def test_the_newest_snapshot_is_the_one_taken_last(site: Site) -> None:
    """Also if the clock was ahead when an earlier one was taken, and old tasks were removed since."""
    await site.volume("data")
    older, newer = await snapshot(site, "older"), await snapshot(site, "newer")
    with site.engine.begin() as connection:
        store.change(connection, SnapshotRecord, older, created_s=site.tools.now_s() + 3600)
        assert forget_closed(connection, site.tools.now_s() + 3600)
    assert "not the newest" in await site.refused(volumes.RevertVolume("data", "demo", older))
    await site.do(volumes.RevertVolume("data", "demo", newer))


async def test_only_a_restore_that_succeeds_makes_a_volume_bootable(site: Site) -> None:
    """The flag and the image metadata change together with the content."""
    await site.do(volumes.CreateVolume("data", "demo", 8 * MIB, image="debian", zone="z1"))
    await site.volume("target")
    request = RestoreVolumeBackup(await back_up(site), "demo", "target")
    site.sim.fault("VDI.create", error=["OPERATION_NOT_ALLOWED", "no"], count=1)
    assert (await site.attempt(request)).error
    (target,) = site.records(VolumeRecord, name="target")
    assert (target.bootable, target.image_metadata) == (False, {})
    await site.do(request)
    (target,) = site.records(VolumeRecord, name="target")
    assert (target.bootable, target.image_metadata["image_name"]) == (True, "debian")


@pytest.mark.parametrize("described", [True, False])
async def test_a_restored_boot_volume_keeps_its_firmware(site: Site, described: bool) -> None:
    """Also if the volume knew only its image's id, as those do that a server's build has made."""
    await site.ask(images.RegisterImage("efi", "raw", MIB, MIB, "debian", "md5", Firmware.UEFI))
    await site.do(volumes.CreateVolume("data", "demo", 8 * MIB, image="efi", zone="z1"))
    if not described:
        with site.engine.begin() as connection:
            connection.execute(update(VOLUMES).values(image_metadata={}))
    await site.do(volumes.CreateVolume("copy", "demo", backup=await back_up(site), zone="z1"))
    await site.server("web", image="", boot_volume="copy")
    assert site.vm("web")["HVM_boot_params"].get("firmware") == "uefi"


@pytest.mark.parametrize("way", ["clone", "block device"])
async def test_a_copy_of_a_built_boot_volume_keeps_its_firmware(site: Site, way: str) -> None:
    """The original knows only its image's id."""
    await site.ask(images.RegisterImage("efi", "raw", MIB, MIB, "debian", "md5", Firmware.UEFI))
    await site.do(volumes.CreateVolume("data", "demo", 8 * MIB, image="efi", zone="z1"))
    with site.engine.begin() as connection:
        connection.execute(update(VOLUMES).values(image_metadata={}))
    if way == "clone":
        await site.do(volumes.CreateVolume("copy", "demo", source="data"))
        await site.server("web", image="", boot_volume="copy")
    else:
        await site.server(
            "web", image="", block_devices=[BlockDevice(snapshot=await snapshot(site, "kept"), boot=True)]
        )
    assert site.vm("web")["HVM_boot_params"].get("firmware") == "uefi"


async def test_a_built_boot_volume_keeps_its_firmware_without_its_image(site: Site) -> None:
    """So do the clones and snapshots that are made after the image was deleted."""
    await site.ask(images.RegisterImage("efi", "raw", MIB, MIB, "debian", "md5", Firmware.UEFI))
    await site.server("web", image="", block_devices=[BlockDevice(image="efi", size_bytes=8 * MIB, boot=True)])
    await site.do(servers.DeleteServer("web", "demo"))
    await site.ask(images.DeleteImage("efi"))
    await site.do(volumes.CreateVolume("copy", "demo", source="web-root"))
    await site.do(volumes.SnapshotVolume("web-root", "demo", "kept"))
    sources = {
        "a": {"volume": "web-root"},
        "b": {"volume": "copy"},
        "c": {"snapshot": site.records(SnapshotRecord)[0].id},
    }
    for name, source in sources.items():
        await site.server(name, image="", block_devices=[BlockDevice(**source, boot=True)])
    assert [site.vm(name)["HVM_boot_params"].get("firmware") for name in sources] == ["uefi"] * 3


async def test_a_backup_of_a_snapshot_has_the_snapshots_content(site: Site) -> None:
    """It outlives the snapshot, and the volume's next backup still reads only the changes."""
    site.serve_nbd()
    first = await site.volume("data")
    kept = await snapshot(site, "kept")
    site.write("data", 0)
    await back_up(site)
    made = await site.ask(BackUpVolume("data", "demo", Notes("any/name"), snapshot=kept))
    assert "being backed up" in await site.refused(volumes.DeleteVolumeSnapshot("data", "demo", kept))
    await site.settle()
    await site.do(volumes.DeleteVolumeSnapshot("data", "demo", kept))
    assert await site.leftovers() == []
    await site.do(volumes.CreateVolume("copy", "demo", backup=made.record.id))
    assert site.read("copy") == first
    assert (await site.ask(backups.ShowBackup(await back_up(site, incremental=True)))).read_bytes == 0
    assert "not fit in" in await site.refused(volumes.CreateVolume("small", "demo", MIB, backup=made.record.id))
    await site.do(backups.DeleteBackup(made.record.id, "demo"))
    assert site.records(BackupNotesRecord, id=made.record.id) == []


async def test_an_attached_volume_is_cloned(site: Site) -> None:
    """Through a snapshot that does not stay."""
    content = await site.volume("data")
    await site.server("web", volumes=["data"])
    await site.do(volumes.CreateVolume("copy", "demo", source="data"))
    assert not any(vdi["is_a_snapshot"] for vdi in site.rows("VDI"))
    assert (site.read("copy"), await site.leftovers()) == (content, [])


@pytest.mark.parametrize("image_format", ["raw", "vhd", "qcow2"])
async def test_an_uploaded_volume_is_an_image_of_its_bytes(site: Site, tmp_path: Path, image_format: str) -> None:
    """The file has the format and the digest that the image shows, and a volume made from it has the same content."""
    if image_format == "qcow2" and not qemu.is_installed():
        pytest.skip("needs qemu-img")
    content = await site.volume("data")
    await site.server("web", volumes=["data"])
    assert "with force" in await site.refused(UploadVolume("data", "demo", "saved", image_format))
    await site.do(UploadVolume("data", "demo", "saved", image_format, force=True))
    (image,) = site.records(ImageRecord, name="saved")
    file = site.tools.images.objects[image.upload_object]
    assert (image.as_uploaded.format, image.upload_sha512) == (image_format, hashlib.sha512(file).hexdigest())
    if image_format == "qcow2":
        (tmp_path / "file").write_bytes(file)
        words = ["qemu-img", "convert", "-f", "qcow2", "-O", "raw", tmp_path / "file", tmp_path / "raw"]
        await trio.run_process(words, stdin=subprocess.DEVNULL)
        assert (tmp_path / "raw").read_bytes() == content_of(site.sim, site.vdi("data"))
    await site.do(volumes.CreateVolume("copy", "demo", image="saved"))
    assert (site.read("copy"), await site.leftovers()) == (content, [])


@pytest.mark.parametrize("image_format", ["raw", "vhd"])
async def test_an_uploaded_volume_is_inspected_like_a_file(site: Site, image_format: str) -> None:
    """UEFI is detected, and an archive is no raw image."""
    await site.volume("data")
    site.write("data", 0, UEFI_DISK)
    await site.do(UploadVolume("data", "demo", "efi", image_format))
    assert site.records(ImageRecord, name="efi")[0].firmware is Firmware.UEFI
    site.write("data", 0, b"PK\x03\x04")
    task = await site.attempt(UploadVolume("data", "demo", "zip", image_format))
    assert ("it is a zip archive" in task.error) == (image_format == "raw")


@pytest.mark.parametrize("moment", ["before", "during", "at the end", "before a death"])
@pytest.mark.parametrize(
    "request_", [images.CaptureImage("saved", "demo", "web", "raw"), UploadVolume("data", "demo", "saved")]
)
async def test_deleting_an_image_ends_its_saving(
    site: Site, monkeypatch: pytest.MonkeyPatch, request_: Any, moment: str
) -> None:
    """The copying stops, no object or snapshot is left, and neither server nor volume gets a fault."""
    await site.volume("data")
    await site.server("web")
    library, completed = site.tools.images, []
    before, save = {*library.objects}, library.save
    delay = Delay(monkeypatch, "freeze_volume" if isinstance(request_, UploadVolume) else "freeze_disk")
    monkeypatch.setattr(saved_images, "CHECK_EVERY_BYTES", 1 if moment == "during" else 1 << 40)

    async def delete_and_save(name: str, pieces: AsyncIterator[bytes]) -> tuple[int, str]:
        await site.ask(images.DeleteImage("saved", "demo"))
        completed.append(await save(name, pieces))
        if moment == "before a death":
            raise TryAgain("the controller died")
        return completed[-1]

    monkeypatch.setattr(library, "save", delete_and_save)
    await site.ask(request_)
    if moment == "before":
        await site.ask(images.DeleteImage("saved", "demo"))
    delay.go.set()
    await site.settle()
    assert len(completed) == (moment not in ("before", "during"))
    assert ({*library.objects}, site.records(ImageRecord, name="saved")) == (before, [])
    assert not any(vdi["is_a_snapshot"] for vdi in site.rows("VDI"))
    assert {each.fault for kind in (VolumeRecord, ServerRecord) for each in site.records(kind)} == {""}


async def test_an_upload_obeys_the_limit_on_images(site: Site) -> None:
    """A raw one is refused at once. The size of a VHD is known only later, and its image is then in error."""
    await site.volume("data")
    site.controller.self_service = SelfService(image_bytes_max=MIB)
    assert "does not fit" in await site.refused(UploadVolume("data", "demo", "saved"))
    assert "remaining space" in (await site.attempt(UploadVolume("data", "demo", "saved", "vhd"))).error
    assert site.records(ImageRecord, name="saved")[0].state is ImageState.ERROR
    assert await site.leftovers() == []


async def test_volumes_without_a_zone_stay_together_while_there_is_room(site: Site) -> None:
    """They go to the zone of the project's oldest volume, and elsewhere once that is full."""
    await site.volume("first", zone="z2")
    for name in "abc":
        await site.do(volumes.CreateVolume(name, "demo", MIB, with_others=True))
    assert {each.pool_id for each in site.records(VolumeRecord)} == {"p2"}
    book = site.tools.chooser.book_volume

    def without_z2(request: Any, key: str, **more: Any) -> Any:
        return book(replace(request, excluded_sr_ids=frozenset(site.tools.pools.srs_outside("p1"))), key, **more)

    site.tools.chooser.book_volume = without_z2
    await site.do(volumes.CreateVolume("last", "demo", MIB, with_others=True))
    assert site.records(VolumeRecord, name="last")[0].pool_id == "p1"

"""Backups from request to restored bytes on real libvirt hosts (zone z3), beside simulated XenAPI pools."""

from __future__ import annotations

import subprocess
import traceback
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest
import trio
from sqlalchemy import update

from scheduler.backups.vhd import BLOCK_BYTES
from scheduler.drivers.hypervisor import PowerAction
from scheduler.libvirt.nvram import Nvram
from scheduler.lifecycle.backups.export import _Export
from scheduler.lifecycle.backups.operations import snapshot_id
from scheduler.lifecycle.clones.request import NewClone
from scheduler.lifecycle.servers.new_server import NewServer
from scheduler.records.hardware import VirtualHardware
from scheduler.records.tables import TASKS
from scheduler.records.types import Firmware, ServerRecord, SnapshotRecord, VolumeRecord
from scheduler.records.volume.backups import BackupRecord
from scheduler.requests import backups, images, servers, volumes
from scheduler.requests.backups import BackUpVolume
from scheduler.requests.images import UploadVolume
from scheduler.requests.servers import CloneServer
from tests.scheduler.libvirt.idle import MIB, domains_of, until, write_through_qemu
from tests.scheduler.site import Site, running_site
from tests.support.exports import exported
from tests.support.guest import IDLE_READY, READY, demo_image, idle_disk
from tests.support.hosts import BRIDGE, TestHosts, needs_hosts
from tests.support.sizes import full_size_only
from tests.support.tpm import endorsement_key, needs_swtpm

pytestmark = [pytest.mark.cluster, needs_hosts]

PROMPTING = idle_disk().replace(IDLE_READY, b"idle login: ")


@pytest.fixture(scope="module")
def hosts() -> Iterator[TestHosts]:
    with TestHosts(2, zone=3) as made:
        yield made


@pytest.fixture
async def site(tmp_path: Path, hosts: TestHosts) -> AsyncIterator[Site]:
    """With the image `idle`, which shows a login prompt."""
    async with hosts.running_pool() as pool, running_site(tmp_path, hosts=pool) as made:
        await add_image(made, "idle", PROMPTING)
        yield made
        for vm in (await pool.inventory(fresh=True)).vms:
            await pool.destroy_server(vm.server_id)
        for disk_id in list(pool.hosts.view.disks):
            await pool.delete_disk(disk_id)


async def add_image(site: Site, name: str, content: bytes) -> None:
    """A raw one."""
    site.tools.images.objects[name] = content
    await site.ask(images.RegisterImage(name, "raw", len(content), len(content), name, "md5"))


def server(site: Site, name: str) -> ServerRecord:
    """Its record."""
    return site.records(ServerRecord, name=name)[0]


def pool_of(site: Site) -> Any:
    """The libvirt driver."""
    return site.tools.pools.hypervisor("hosts")


def write(site: Site, hosts: TestHosts, name: str, position: int, mib: int, value: int) -> None:
    """Into a running server's disk."""
    host = hosts.named(site.tools.pools.host(server(site, name).host_id).name)
    write_through_qemu(host, server(site, name).id, position, mib * MIB, 512, value)


async def holds(site: Site, name: str) -> dict[int, int]:
    """The first byte of each MiB after the first, where it is not zero, of a volume or root disk in any pool."""
    (record,) = (*site.records(ServerRecord, name=name), *site.records(VolumeRecord, name=name))
    pool = site.tools.pools.hypervisor(record.pool_id)
    await pool.snapshot_disk(getattr(record, "disk_id", record.id), "scratch-look", "look")
    data = await exported(pool, "scratch-look")
    await until(lambda: is_clean(site))
    return {mib: value for mib, value in enumerate(data[::MIB]) if mib and value}


async def is_clean(site: Site) -> bool:
    """After a sweep: whether the reconciler is content, and no temporary disk, server or claim is left."""
    found = await site.leftovers()
    seen = await site.tools.pools.poll("hosts", fresh=True)
    ids = [
        *(d.disk_id for d in seen.disks),
        *(vm.server_id for vm in seen.vms),
        *(c.owner for c in site.tools.claims.all()),
    ]
    return not found and not any(each.startswith(("backup-", "scratch-")) for each in ids)


async def test_a_server_is_backed_up_in_increments_and_restored_on_both_kinds(site: Site, hosts: TestHosts) -> None:
    """Also after the database has gone back. The test restore boots it without a NIC."""
    await site.do(volumes.CreateVolume("data", "demo", 8 * MIB, zone="z3"))
    await site.server("web", image="idle", zone="z3", volumes=["data"])
    write(site, hosts, "web", 0, 3, 1)
    assert "file systems were not frozen" in (await site.backup("first", server="web")).note
    write(site, hosts, "web", 1, 5, 2)
    with site.engine.begin() as connection:
        connection.execute(update(TASKS).where(TASKS.c.kind == "backup").values(state="open", stage="snapshot"))
    await site.settle()
    second = await site.backup("second", server="web")
    assert (second.read_bytes, second.increments) == (BLOCK_BYTES, 1)

    tested = await site.do(backups.VerifyBackup("second", "demo", restore=True))
    assert "booted without a network, and its serial console showed a login prompt" in tested.data.notices[0]
    assert tested.data.notices[0] in site.records(BackupRecord, name="second")[0].note
    assert sum(len(domains_of(host)) for host in hosts.hosts) == 1

    refusal = await site.refused(backups.RestoreNewServer("second", "demo", "twin", zone="z1"))
    assert f"was on network {BRIDGE!r}, which no pool in zone z1 has; choose another with --network" in refusal
    network = site.tools.pools.seen("p1").networks[0].name
    task = await site.do(backups.RestoreNewServer("second", "demo", "twin", zone="z1", network=network))
    assert "its first disk is /dev/xvda" in " ".join(task.data.notices)
    assert (await holds(site, "twin"), await holds(site, "twin-data")) == ({3: 1}, {5: 2})
    assert "acpi" in site.vm("twin")["platform"]


async def test_a_backup_reads_only_the_host_of_its_source(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """With one of each server a minute, asking all hosts would cost servers times hosts."""
    await site.server("web", image="idle", zone="z3")
    hosts, asked = pool_of(site).hosts, []
    refresh = hosts.refresh

    async def noted(wanted: Any = None, **options: Any) -> Any:
        calls = {frame.name for frame in traceback.extract_stack()}
        if calls & {"snapshot_for_backup", "export_backup", "tidy_backup"}:
            asked.append(wanted)
        return await refresh(wanted, **options)

    monkeypatch.setattr(hosts, "refresh", noted)
    await site.backup("first", server="web")
    assert asked
    assert all(wanted == [server(site, "web").host_id] for wanted in asked)


@full_size_only
async def test_snapshots_that_are_taken_anew_during_the_export_are_not_mixed(
    site: Site, hosts: TestHosts, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A stalled attempt takes them after the first disk was read. The backup has both disks of the later instant."""
    await site.do(volumes.CreateVolume("data", "demo", 8 * MIB, zone="z3"))
    await site.server("web", image="idle", zone="z3", volumes=["data"])
    whole = _Export._store

    async def then_late_call(export: _Export, *given: Any) -> Any:
        monkeypatch.setattr(_Export, "_store", whole)
        written, (backup,) = await whole(export, *given), site.records(BackupRecord)
        for position in (0, 1):
            write(site, hosts, "web", position, 3, 1)
        wanted = [(disk.disk_id, snapshot_id(backup.id, index), "late") for index, disk in enumerate(backup.disks)]
        await pool_of(site).backups.snapshot_together(wanted)
        return written

    monkeypatch.setattr(_Export, "_store", then_late_call)
    await site.backup("night", server="web")
    await site.do(backups.RestoreNewServer("night", "demo", "twin", zone="z3", stopped=True))
    assert (await holds(site, "twin"), await holds(site, "twin-data")) == ({3: 1}, {3: 1})


async def test_a_backup_from_xcp_ng_is_restored_with_its_firmware(site: Site) -> None:
    """As a new server, and into that server after its firmware has changed. UEFI variables stay behind."""
    await site.server("web", firmware=Firmware.UEFI)
    site.write("web", 5 * MIB, b"\7")
    await site.backup("night", server="web")
    task = await site.do(backups.RestoreNewServer("night", "demo", "twin", zone="z3", network=BRIDGE, stopped=True))
    assert all(words in " ".join(task.data.notices) for words in ("/dev/vda", "UEFI variables do not carry over"))
    verbs, twin = pool_of(site).backups, server(site, "twin")
    uefi = await verbs.boot_settings(twin.id)
    assert uefi["firmware"] == "uefi"
    await verbs.set_boot_settings(twin.id, {**uefi, "firmware": "bios"})
    await site.do(backups.RestoreIntoServer("night", "demo", "twin"))
    assert (await verbs.boot_settings(twin.id), await holds(site, "twin")) == (uefi, {5: 7})

    await site.backup("back", server="twin")
    site.xe[0]("VM.hard_shutdown", site.vm("web").ref)
    site.xe[0]("VM.set_HVM_boot_params", site.vm("web").ref, {"firmware": "bios"})
    await site.do(backups.RestoreIntoServer("back", "demo", "web"))
    assert site.vm("web")["HVM_boot_params"]["firmware"] == "uefi"


@full_size_only
async def test_a_volume_moves_between_storages_and_pools(site: Site) -> None:
    """One copy is left each time. A backup after a restore says why it reads the whole disk."""
    await site.volume("data")
    site.write("data", 3 * MIB, b"\1")
    await site.do(volumes.MoveVolume("data", "demo", zone="z3"))
    await site.backup("first", volume="data")
    (volume,) = site.records(VolumeRecord)
    other = next(sr.uuid for sr in site.tools.pools.seen("hosts").srs if sr.uuid != volume.sr_id)
    await site.do(volumes.MoveVolume("data", "demo", sr=other))
    assert [(disk.disk_id, disk.sr) for disk in pool_of(site).hosts.view.copies] == [(volume.id, other)]
    await site.do(backups.RestoreIntoVolume("first", "demo", "data"))
    assert "read whole: it was resized, replaced or moved" in (await site.backup("second", volume="data")).note
    await site.do(volumes.MoveVolume("data", "demo", zone="z2"))
    assert (await holds(site, "data"), pool_of(site).hosts.view.copies) == ({3: 1}, [])


@full_size_only
async def test_snapshots_move_with_their_volume(site: Site) -> None:
    """To a host, to another host, and back to XCP-ng. Each keeps its content, and belongs to the volume."""
    await site.volume("data")
    for value in (1, 2):
        site.write("data", 3 * MIB, bytes([value]))
        await site.do(volumes.SnapshotVolume("data", "demo", str(value)))
    site.write("data", 3 * MIB, b"\3")
    await site.do(volumes.MoveVolume("data", "demo", zone="z3"))
    (volume,), snapshots = site.records(VolumeRecord), site.records(SnapshotRecord)
    other = next(sr.uuid for sr in site.tools.pools.seen("hosts").srs if sr.uuid != volume.sr_id)
    await site.do(volumes.MoveVolume("data", "demo", sr=other))
    found = sorted((disk.disk_id, disk.snapshot_of, disk.sr) for disk in pool_of(site).hosts.view.copies)
    assert found == sorted([(volume.id, "", other), *((each.id, volume.id, other) for each in snapshots)])
    await site.do(volumes.MoveVolume("data", "demo", zone="z2"))
    assert (await holds(site, "data"), pool_of(site).hosts.view.copies) == ({3: 3}, [])
    for each in snapshots:
        await site.do(volumes.CreateVolume(each.name, "demo", snapshot=each.id))
        assert await holds(site, each.name) == {3: int(each.name)}


@full_size_only
async def test_a_guest_is_frozen_for_its_backup_and_boots_in_the_test(
    site: Site, hosts: TestHosts, tmp_path: Path
) -> None:
    """What the guest had only in its cache is in the backup, and it can write again afterwards."""
    await trio.run_process(["qemu-img", "convert", "-f", "qcow2", "-O", "raw", demo_image(), tmp_path / "demo"])
    await add_image(site, "demo", (tmp_path / "demo").read_bytes())
    await site.ask(images.CreateFlavor("demo", 128, 1, 96 * MIB))
    await site.do(servers.CreateServer(NewServer("web", "demo", "demo", "demo", zone="z3")))
    web, pool = server(site, "web"), pool_of(site)
    host = hosts.named(site.tools.pools.host(web.host_id).name)

    async def is_up() -> bool:
        await pool.inventory(fresh=True)
        return READY in await pool.serial_ports.log(web.id) and bool(pool.networking.guests()[web.id].tools)

    await until(is_up)
    host.write_in_guest(web.vm_uuid, "/root/cached", b"cached")
    assert (await site.backup("night", server="web")).note == "file systems were frozen"
    assert host.ask_guest(web.vm_uuid, "fsfreeze-status") == "thawed"
    await site.do(servers.SwitchServer("web", "demo", PowerAction.CUT))

    await site.do(backups.RestoreNewVolume("night", "demo", "copy", zone="z3"))
    data = await exported(pool, site.records(VolumeRecord)[0].id)
    (tmp_path / "root").write_bytes(data[root_offset(data) :])
    read = subprocess.run(["debugfs", "-R", "cat /root/cached", tmp_path / "root"], capture_output=True, check=True)
    assert read.stdout == b"cached"

    (notice,) = (await site.do(backups.VerifyBackup("night", "demo", restore=True))).data.notices
    assert notice.startswith("test restore: booted without a network, and its ")
    assert await is_clean(site)


def root_offset(disk: bytes) -> int:
    """Where its ext4 file system begins."""
    return next(at for at in range(0, len(disk), MIB) if disk[at + 1080 : at + 1082] == b"\x53\xef")


async def test_an_attached_volume_is_grown_and_copied_and_then_reverted(site: Site, hosts: TestHosts) -> None:
    """A clone and an image have the present content; the snapshot's backup and the reverted volume have the earlier one."""
    await site.do(volumes.CreateVolume("data", "demo", 8 * MIB, zone="z3"))
    await site.server("web", image="idle", zone="z3", volumes=["data"])
    write(site, hosts, "web", 1, 3, 1)
    await site.do(volumes.SnapshotVolume("data", "demo", "kept"))
    kept = site.records(SnapshotRecord)[0].id
    await site.do(volumes.ExtendVolume("data", "demo", 16 * MIB))
    write(site, hosts, "web", 1, 12, 2)
    await site.do(volumes.CreateVolume("clone", "demo", source="data"))
    await site.do(UploadVolume("data", "demo", "saved", "qcow2", force=True))
    await site.do(volumes.CreateVolume("from-image", "demo", image="saved", zone="z3"))
    backup = await site.ask(BackUpVolume("data", "demo", snapshot=kept))
    await site.settle()
    await site.do(volumes.CreateVolume("from-backup", "demo", 32 * MIB, backup=backup.record.id, zone="z3"))
    await site.do(servers.DeleteServer("web", "demo"))
    await site.do(volumes.RevertVolume("data", "demo", kept))
    await site.do(volumes.CreateVolume("from-snapshot", "demo", snapshot=kept))
    await site.do(volumes.DeleteVolumeSnapshot("data", "demo", kept))
    assert [await holds(site, name) for name in ("clone", "from-image")] == [{3: 1, 12: 2}] * 2
    assert [await holds(site, name) for name in ("data", "from-backup", "from-snapshot")] == [{3: 1}] * 3


async def test_a_running_server_and_its_snapshot_are_cloned(site: Site, hosts: TestHosts) -> None:
    """Each clone has the disks and boot settings of its instant, and outlives its source."""
    await site.do(volumes.CreateVolume("data", "demo", 8 * MIB, zone="z3"))
    await site.server("web", image="idle", zone="z3", volumes=["data"])
    write(site, hosts, "web", 0, 3, 1)
    await site.do(servers.SnapshotServer("web", "demo", "old"))
    for position in (0, 1):
        write(site, hosts, "web", position, 5, 2)
    await site.do(CloneServer("web", "demo", NewClone("now")))
    await site.do(servers.SwitchServer("web", "demo", PowerAction.CUT))
    verbs, web = pool_of(site).backups, server(site, "web")
    boot = await verbs.boot_settings(web.id)
    await verbs.set_boot_settings(web.id, {**boot, "firmware": "uefi"})
    task = await site.do(CloneServer("web", "demo", NewClone("then", snapshot="old")))
    assert task.data.notices == ("server then lacks volume data, which is not in the snapshot",)
    assert await verbs.boot_settings(server(site, "then").id) == boot
    await site.do(servers.DeleteServer("web", "demo"))
    assert [await holds(site, name) for name in ("then", "now", "now-data")] == [{3: 1}, {3: 1, 5: 2}, {5: 2}]


@full_size_only
@needs_swtpm
async def test_a_clone_has_the_keys_of_its_sources_tpm(site: Site) -> None:
    """Also after it has started."""
    await site.server("web", image="idle", zone="z3", hardware=VirtualHardware(tpm=True))
    await site.do(CloneServer("web", "demo", NewClone("twin", start=True)))
    found = [await pool_of(site).hosts.vm(server(site, name).id) for name in ("web", "twin")]
    original, copy = (endorsement_key(Nvram.unpack(each.report.nvram).tpm) for each in found)
    assert original == copy

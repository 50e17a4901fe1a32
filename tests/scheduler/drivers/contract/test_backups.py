"""`BackupVerbs`: changed blocks, and putting a restored disk in the place of another."""

from __future__ import annotations

import json

import pytest

from scheduler.backups.vhd import BLOCK_BYTES
from scheduler.drivers.capabilities import BACKUP_DISK, SCRATCH_DISK, backup_verbs
from scheduler.drivers.hypervisor import Hardware, PowerAction, WrongState
from scheduler.records.types import Firmware
from tests.scheduler.drivers.contract.rig import Rig

pytestmark = pytest.mark.needs("backups")


@pytest.mark.parametrize("runs", [True, False])
async def test_changed_blocks_are_listed_and_read(rig: Rig, runs: bool) -> None:
    """The older snapshot needs no data for it, and the newer one does not see later writes."""
    backups, older, newer = backup_verbs(rig.pool), f"{BACKUP_DISK}1", f"{BACKUP_DISK}2"
    await (rig.running if runs else rig.halted)()
    assert [await backups.track_changes("s1-root") for _ in range(2)] == ["", ""]
    await rig.pool.snapshot_disk("s1-root", older, "first")
    for _ in range(2):
        await backups.drop_data(older)
    await rig.write("s1-root", b"new", BLOCK_BYTES + 512)
    await rig.pool.snapshot_disk("s1-root", newer, "second")
    await rig.write("s1-root", b"too late", BLOCK_BYTES + 512)
    assert await backups.changed_blocks(older, newer, BLOCK_BYTES) == [1]
    async with backups.open_snapshot(newer) as read:
        assert await read(BLOCK_BYTES, 1024) == bytes(512) + b"new".ljust(512, b"\0")
        assert await read(0, 512) == b"root".ljust(512, b"\0")
    for snapshot_id in (older, newer, newer):
        await backups.discard(snapshot_id)
    assert list(await rig.disks()) == ["s1-root"]


async def test_a_restored_disk_takes_the_place_of_the_old_one(rig: Rig) -> None:
    """It gets the id, owner and position, but not under a running server."""
    backups, scratch = backup_verbs(rig.pool), f"{SCRATCH_DISK}1"
    await rig.running(disks=(rig.disk_spec("d2"),))
    await rig.volume(scratch, b"restored")
    with pytest.raises(WrongState):
        await backups.replace_disk("s1-root", scratch)
    await rig.pool.power("s1", PowerAction.CUT)
    for _ in range(2):
        await backups.replace_disk("s1-root", scratch)
    await backups.discard(scratch)
    assert {key: disk.server_id for key, disk in (await rig.disks()).items()} == {"s1-root": "s1", "d2": "s1"}
    assert await rig.holds("s1-root") == b"restored"
    vm = await rig.pool.power("s1", PowerAction.START, rig.here)
    assert [disk.disk_id for disk in sorted(vm.disks, key=lambda disk: disk.device)] == ["s1-root", "d2"]


async def test_a_volume_and_its_snapshot_are_replaced_from_other_storage(rig: Rig) -> None:
    """The scratch disk's snapshot takes the old one's id, and belongs to the volume. Each step can be repeated."""
    backups, (new, staged, frozen) = backup_verbs(rig.pool), (f"{SCRATCH_DISK}{index}" for index in range(3))
    await rig.volume("v1", b"original", rig.local[rig.here])
    await rig.pool.snapshot_disk("v1", "snap", "kept")
    await rig.volume(new, b"earlier", rig.shared)
    await rig.pool.snapshot_disk(new, frozen, "kept")
    await rig.volume(staged, b"later", rig.shared)
    for disk_id, scratch in ((new, staged), *[("snap", frozen), ("v1", new)] * 2):
        await backups.replace_disk(disk_id, scratch)
    found = {key: (disk.sr, disk.snapshot_of, await rig.holds(key)) for key, disk in (await rig.disks()).items()}
    assert found == {"v1": (rig.shared, "", b"later"), "snap": (rig.shared, "v1", b"earlier")}


async def test_boot_settings_carry_over_to_another_server(rig: Rig) -> None:
    """They survive JSON, in which a backup keeps them."""
    backups = backup_verbs(rig.pool)
    await rig.halted("s1", hardware=Hardware(Firmware.UEFI))
    await rig.halted("s2")
    settings = await backups.boot_settings("s1")
    assert await backups.boot_settings("s2") != settings
    await backups.set_boot_settings("s2", json.loads(json.dumps(settings)))
    assert await backups.boot_settings("s2") == settings

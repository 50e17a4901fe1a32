"""Snapshots of disks and of servers, and going back to one."""

from __future__ import annotations

from dataclasses import replace

import pytest

from scheduler.drivers.hypervisor import Gone, PowerAction, PowerState, WrongState
from tests.scheduler.drivers.contract.rig import Rig, padded


async def test_a_snapshot_of_a_disk_never_changes(rig: Rig) -> None:
    """It is made once, on the same SR, can be copied, and outlives its source."""
    await rig.volume("v1", b"old", rig.shared)
    made = await rig.pool.snapshot_disk("v1", "snap", "before")
    assert (made.disk_id, made.snapshot_of, made.name) == ("snap", "v1", "before")
    assert (made.sr, made.server_id) == (rig.shared, "")
    await rig.write("v1", b"new")
    assert (await rig.pool.snapshot_disk("v1", "snap", "before")).uuid == made.uuid
    await rig.pool.create_disk(replace(rig.disk_spec("v2", sr=rig.shared), copy_of="snap"))
    assert await rig.holds("v1") == b"new"
    await rig.pool.delete_disk("v1")
    assert await rig.read("snap") == padded(b"old")
    await rig.pool.delete_disk("snap")
    assert await rig.holds("v2") == b"old"
    await rig.pool.delete_disk("v2")
    assert await rig.is_empty()


async def test_a_disk_in_use_is_exported_through_a_snapshot(rig: Rig) -> None:
    """The disk itself is refused while its server runs, and keeps its content when the snapshot is deleted."""
    await rig.running()
    await rig.write("s1-root", b"then")
    with pytest.raises(WrongState):
        await rig.read("s1-root")
    await rig.pool.snapshot_disk("s1-root", "snap", "image")
    await rig.write("s1-root", b" and now", 4)
    assert await rig.read("snap") == padded(b"then")
    await rig.pool.delete_disk("snap")
    await rig.pool.power("s1", PowerAction.CUT)
    assert await rig.holds("s1-root") == b"then and now"


@pytest.mark.parametrize("runs", [True, False])
async def test_reverting_restores_own_disks_only(rig: Rig, runs: bool) -> None:
    """The server is halted afterwards, its disks keep their ids, and its volume keeps what was written since."""
    await (rig.running if runs else rig.halted)(disks=(rig.disk_spec("d2", b"data"),))
    await rig.volume()
    await rig.pool.attach_disk("s1", "v1")
    await rig.pool.snapshot_server("s1", "snap", "before")
    for disk_id in ("s1-root", "d2", "v1"):
        await rig.write(disk_id, b"later")
    await rig.pool.snapshot_server("s1", "snap", "before")
    assert sorted((vm.server_id, vm.snapshot_id) for vm in await rig.vms()) == [("s1", ""), ("s1", "snap")]
    assert sorted(disk.snapshot_of for disk in await rig.all_disks() if disk.snapshot_of) == ["d2", "s1-root"]
    for _ in range(2):
        await rig.pool.revert_server("s1", "snap")
    vm = await rig.vm()
    assert (vm.power, vm.snapshot_id, vm.unfinished) == (PowerState.HALTED, "", False)
    assert not any(disk.plugged for disk in vm.disks)
    contents = {disk_id: await rig.holds(disk_id) for disk_id in await rig.attached()}
    assert contents == {"s1-root": b"root", "d2": b"data", "v1": b"later"}
    assert (await rig.pool.power("s1", PowerAction.START, rig.here)).power is PowerState.RUNNING


async def test_snapshots_of_a_server_are_independent(rig: Rig) -> None:
    """The server goes back and forth between them, and deleting one changes neither the other nor the server."""
    await rig.halted()
    for name in ("one", "two"):
        await rig.write("s1-root", f"{name}!".encode())
        await rig.pool.snapshot_server("s1", name, name)
    await rig.pool.revert_server("s1", "one")
    for _ in range(2):
        await rig.pool.delete_server_snapshot("one")
    assert await rig.holds("s1-root") == b"one!"
    with pytest.raises(Gone):
        await rig.pool.revert_server("s1", "one")
    await rig.pool.revert_server("s1", "two")
    await rig.pool.delete_server_snapshot("two")
    assert await rig.holds("s1-root") == b"two!"
    assert (len(await rig.vms()), len(await rig.all_disks())) == (1, 1)


async def test_no_server_reverts_to_the_snapshot_of_another(rig: Rig) -> None:
    """To that server the snapshot is Gone."""
    await rig.halted("s1")
    await rig.halted("s2")
    await rig.pool.snapshot_server("s1", "snap", "of s1")
    with pytest.raises(Gone):
        await rig.pool.revert_server("s2", "snap")

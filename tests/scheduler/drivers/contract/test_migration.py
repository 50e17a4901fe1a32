"""Moves between the hosts of a pool, with and without shared storage."""

from __future__ import annotations

import pytest

from scheduler.drivers.hypervisor import Gone, Migration, NextHost, NextSr, PowerAction, PowerState
from tests.scheduler.drivers.contract.rig import Rig

pytestmark = pytest.mark.needs("migration")


async def with_root_disk(rig: Rig) -> Migration:
    """A move of s1 to the second host and its own SR."""
    return Migration(rig.there, {"s1-root": rig.local[rig.there]}, ticket=await rig.pool.prepare_receive(rig.there))


async def test_a_running_server_moves_on_shared_storage(rig: Rig) -> None:
    """It runs on the other host with the same disk; a repetition succeeds."""
    await rig.running(sr=rig.shared)
    await rig.write("s1-root", b"used")
    seen: list[float] = []
    await rig.pool.migrate("s1", Migration(rig.there), seen.append)
    await rig.pool.migrate("s1", Migration(rig.there))
    assert [(vm.server_id, vm.power, vm.host) for vm in await rig.vms()] == [("s1", PowerState.RUNNING, rig.there)]
    assert seen[-1] == 1.0
    await rig.pool.power("s1", PowerAction.CUT)
    assert (list(await rig.disks()), await rig.holds("s1-root")) == (["s1-root"], b"used")


@pytest.mark.parametrize("runs", [True, False])
async def test_a_server_moves_with_the_disks_that_are_named(rig: Rig, runs: bool) -> None:
    """Ids, owners and content are kept, nothing stays behind, and a shared volume stays where it is."""
    before = await (rig.running if runs else rig.halted)()
    await rig.volume("v1", b"volume", rig.shared)
    await rig.pool.attach_disk("s1", "v1")
    await rig.write("s1-root", b"used")
    move = await with_root_disk(rig)
    for _ in range(2):
        await rig.pool.migrate("s1", move)
    assert [(vm.power, vm.cards) for vm in await rig.vms()] == [(before.power, before.cards)]
    assert sorted((disk.disk_id, disk.sr, disk.server_id) for disk in await rig.all_disks()) == [
        ("s1-root", rig.local[rig.there], "s1"),
        ("v1", rig.shared, ""),
    ]
    assert (await rig.pool.power("s1", PowerAction.START, rig.there)).host == rig.there
    await rig.pool.power("s1", PowerAction.CUT)
    assert {key: await rig.holds(key) for key in await rig.attached()} == {"s1-root": b"used", "v1": b"volume"}


@pytest.mark.parametrize("runs", [True, False])
async def test_snapshots_move_with_their_server(rig: Rig, runs: bool) -> None:
    """The server goes back to one on its new host."""
    await (rig.running if runs else rig.halted)()
    await rig.pool.snapshot_server("s1", "snap", "before")
    await rig.write("s1-root", b"later")
    await rig.pool.migrate("s1", await with_root_disk(rig))
    assert {disk.sr for disk in await rig.all_disks()} == {rig.local[rig.there]}
    await rig.pool.revert_server("s1", "snap")
    assert await rig.holds("s1-root") == b"root"


@pytest.mark.needs("local_disks")
async def test_a_move_that_cannot_work_changes_nothing(rig: Rig) -> None:
    """A disk that the other host does not reach, a disabled host and a missing server are each told."""
    await rig.running()
    before = (await rig.vms(), list(await rig.disks()))
    with pytest.raises((NextHost, NextSr)):
        await rig.pool.migrate("s1", Migration(rig.there))
    move = await with_root_disk(rig)
    with pytest.raises(Gone):
        await rig.pool.migrate("s9", move)
    await rig.pool.set_host_enabled(rig.there, False)
    with pytest.raises(NextHost):
        await rig.pool.migrate("s1", move)
    assert (await rig.vms(), list(await rig.disks())) == before

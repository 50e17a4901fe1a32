"""Destroying disks that still have a VBD, and images that a pool cannot read."""

from __future__ import annotations

import pytest

from scheduler.drivers.hypervisor import DiskSpec, PowerAction, Refused, TryAgain, WrongState
from scheduler.xen.driver import XenPool
from scheduler.xen.verbs import disks
from scheduler.xensim.model.database import Row
from scheduler.xensim.model.latency import Latencies
from tests.scheduler.images.samples import unstreamable_vhds, vhd
from tests.scheduler.xen.simulated import MIB, Image, Simulation, server_spec, shared_sr


@pytest.fixture
async def volume(sim: Simulation, pool: XenPool, monkeypatch: pytest.MonkeyPatch) -> Row:
    """The volume `v`, and the halted server `s1`."""
    monkeypatch.setattr(disks, "RELEASE_RETRY_S", 0.01)
    inventory = await pool.inventory()
    await pool.create_disk(DiskSpec("v", "v", 2 * MIB, shared_sr(inventory).uuid))
    [vdi] = sim.disks()
    await pool.create_server(server_spec(inventory), inventory.hosts[0].uuid)
    return vdi


def join(sim: Simulation, vm: str, vdi: Row, *, plugged: bool = False) -> None:
    """A VBD that somebody else has made."""
    sim.pool().database.add(
        "VBD", VM=vm, VDI=vdi.ref, userdevice="7", mode="RO", type="Disk", currently_attached=plugged
    )
    sim.settle()


async def test_a_vbd_that_a_transfer_left_is_no_obstacle(sim: Simulation, pool: XenPool, volume: Row) -> None:
    """The volume can be attached, detached and deleted."""
    join(sim, sim.host(0)["control_domain"], volume)
    await pool.attach_disk("s1", "v")
    await pool.detach_disk("s1", "v")
    await pool.delete_disk("v")
    assert volume not in sim.disks()


@pytest.mark.parametrize(("ours", "runs"), [(True, True), (True, False), (False, True), (False, False)])
async def test_an_unplugged_volume_stays_for_a_vm_that_will_use_it(
    sim: Simulation, pool: XenPool, volume: Row, ours: bool, runs: bool
) -> None:
    """It is deleted only from a running server of ours, where an interrupted detach leaves it so."""
    [vm] = sim.servers()
    if runs:
        await pool.power("s1", PowerAction.START)
    if not ours:
        sim.pool().database.set(vm, other_config={})
    join(sim, vm.ref, volume)
    with pytest.raises(WrongState, match="is in the VM 'server s1'"):
        await pool.remove_disk(volume.uuid)
    if ours and runs:
        await pool.delete_disk("v")
    else:
        with pytest.raises(WrongState, match="is in the VM 'server s1'"):
            await pool.delete_disk("v")
    assert (volume not in sim.disks()) == (ours and runs)


@pytest.mark.medium
async def test_a_snapshot_is_freed_once_its_export_has_let_go(sim: Simulation, pool: XenPool, volume: Row) -> None:
    """With tracking its data is destroyed, and later the rest."""
    sim.pool().database.set(volume, cbt_enabled=True)
    await pool.snapshot_disk("v", "t", "t")
    sim.pool().latencies = Latencies(factor=0.001, release_s=400.0)
    for free, left in ((pool.backups.drop_data, ["cbt_metadata"]), (pool.delete_disk, [])):
        disk_id = "t" if left else "v"
        async with pool.export_disk(disk_id, "vhd") as pieces:
            assert [piece async for piece in pieces]
        await free(disk_id)
        assert [vdi["type"] for vdi in sim.disks() if vdi["name_label"] == disk_id] == left


async def test_a_disk_that_a_host_keeps_is_tried_again_later(
    sim: Simulation, pool: XenPool, volume: Row, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Tasks repeat after TryAgain, and give up after WrongState."""
    monkeypatch.setattr(disks, "RELEASE_S_MAX", 0.0)
    join(sim, sim.host(0)["control_domain"], volume, plugged=True)
    with pytest.raises(TryAgain, match="still reading or writing"):
        await pool.delete_disk("v")


@pytest.mark.medium
async def test_a_stored_vhd_that_cannot_be_streamed_is_refused(sim: Simulation, pool: XenPool) -> None:
    """Before a disk is made, and with the remedy; also if the file comes in small pieces."""
    sr = shared_sr(await pool.inventory()).uuid
    for content in unstreamable_vhds().values():
        with pytest.raises(Refused, match="create the image again"):
            await pool.create_disk(DiskSpec("v", "v", 0, sr, Image(content, "vhd", 700)))
    assert sim.disks() == []
    await pool.create_disk(DiskSpec("v", "v", 0, sr, Image(vhd(), "vhd")))

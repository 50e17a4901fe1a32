"""What others made is reported and never changed, until it is adopted."""

from __future__ import annotations

import pytest

from scheduler.drivers.capabilities import disown_verbs
from scheduler.drivers.hypervisor import Adoption, Gone, PowerAction, PowerState, Refused
from tests.scheduler.drivers.contract.rig import DISK_BYTES, MEMORY_BYTES, Rig

pytestmark = pytest.mark.needs("adoption")


async def test_foreign_things_are_reported_and_left_alone(rig: Rig) -> None:
    """They have no ids, and neither their uuids nor their names reach them."""
    theirs = await rig.stranger(b"theirs")
    [vm], [disk] = await rig.vms(), await rig.all_disks()
    assert (vm.uuid, vm.server_id, vm.memory_bytes) == (theirs.vm, "", MEMORY_BYTES)
    assert [(each.disk, each.disk_id) for each in vm.disks] == [(theirs.disk, "")]
    assert (disk.uuid, disk.disk_id, disk.size_bytes) == (theirs.disk, "", DISK_BYTES)
    with pytest.raises(Refused):
        await rig.pool.remove_vm(theirs.vm)
    with pytest.raises(Refused):
        await rig.pool.remove_disk(theirs.disk)
    for name in (theirs.vm, "theirs"):
        assert await rig.pool.find_server(name) is None
        await rig.pool.destroy_server(name)
        await rig.pool.delete_disk(name)
    assert (await rig.vms(), await rig.all_disks()) == ([vm], [disk])


@pytest.mark.parametrize("as_volume", [False, True])
async def test_an_adopted_vm_is_a_server(rig: Rig, as_volume: bool) -> None:
    """It keeps its uuid and content, and starts; its disk goes with it unless that became a volume."""
    theirs = await rig.stranger(b"theirs")
    adoption = Adoption(theirs.vm, "s1", **{"volumes" if as_volume else "disks": {theirs.disk: "d1"}})
    for _ in range(2):
        vm = await rig.pool.adopt_server(adoption)
        assert (vm.uuid, vm.server_id, [disk.disk_id for disk in vm.disks]) == (theirs.vm, "s1", ["d1"])
    assert (len(await rig.vms()), len(await rig.all_disks()), await rig.holds("d1")) == (1, 1, b"theirs")
    assert (await rig.pool.power("s1", PowerAction.START, rig.here)).power is PowerState.RUNNING
    await rig.pool.destroy_server("s1")
    assert (await rig.vms(), [disk.disk_id for disk in await rig.all_disks()]) == ([], ["d1"] if as_volume else [])


async def test_what_has_an_owner_is_not_adopted(rig: Rig) -> None:
    """A server gets no second VM, a VM no second server, a disk no second id, and an id no second disk."""
    ours, theirs = await rig.halted(), await rig.stranger(b"theirs")
    root = ours.disks[0].disk
    before = (await rig.vms(), await rig.all_disks())
    for adoption, error in (
        (Adoption(theirs.vm, "s1", {theirs.disk: "d1"}), Refused),
        (Adoption(ours.uuid, "s2"), Refused),
        (Adoption(theirs.vm, "s2", {theirs.disk: "d1", root: "d2"}), Refused),
        (Adoption(theirs.vm, "s2", {theirs.disk: "s1-root"}), Refused),
        (Adoption("no-such-vm", "s2"), Gone),
    ):
        with pytest.raises(error):
            await rig.pool.adopt_server(adoption)
    for uuid, disk_id, error in ((root, "d1", Refused), (theirs.disk, "s1-root", Refused), ("no-disk", "d1", Gone)):
        with pytest.raises(error):
            await rig.pool.adopt_disk(uuid, disk_id)
    assert (await rig.vms(), await rig.all_disks()) == before


async def test_an_adopted_disk_is_a_volume(rig: Rig) -> None:
    """It keeps its content, and can be attached and deleted."""
    uuid = await rig.foreign_disk(b"theirs")
    for _ in range(2):
        await rig.pool.adopt_disk(uuid, "v1")
    assert [(disk.disk_id, disk.server_id) for disk in await rig.all_disks()] == [("v1", "")]
    assert await rig.holds("v1") == b"theirs"
    await rig.running()
    assert (await rig.pool.attach_disk("s1", "v1")).plugged
    await rig.pool.destroy_server("s1")
    await rig.pool.delete_disk("v1")
    assert await rig.is_empty()


@pytest.mark.needs("disowning")
@pytest.mark.parametrize("runs", [True, False])
async def test_a_disowned_server_is_foreign(rig: Rig, runs: bool) -> None:
    """Nothing is stopped or deleted, not even by a later `destroy_server`, and it can be adopted again."""
    vm = await (rig.running if runs else rig.halted)()
    await rig.volume("v1", b"volume")
    await rig.pool.attach_disk("s1", "v1")
    for _ in range(2):
        await disown_verbs(rig.pool).disown("s1", vm.uuid, ["v1"])
    await rig.pool.destroy_server("s1")
    [foreign] = await rig.vms()
    assert (foreign.uuid, foreign.server_id, foreign.power) == (vm.uuid, "", vm.power)
    assert [disk.disk_id for disk in await rig.all_disks()] == ["", ""]
    root, volume = (disk.disk for disk in foreign.disks)
    assert (await rig.pool.adopt_server(Adoption(vm.uuid, "s2", {root: "d1"}, {volume: "v2"}))).power is vm.power
    await rig.pool.power("s2", PowerAction.CUT)
    assert (await rig.holds("d1"), await rig.holds("v2")) == (b"root", b"volume")

"""Copies of what is ours: clones, copies, snapshots and restored backups have our tags, and are left alone."""

from __future__ import annotations

from typing import Any

import pytest

from scheduler.drivers.hypervisor import DiskSpec, Migration, PowerAction, PowerState, Refused, WrongState
from scheduler.xen.driver import XenPool
from scheduler.xen.pool import tags
from scheduler.xensim.model.database import Row
from tests.scheduler.xen.simulated import MIB, Simulation, local_sr, server_spec, shared_sr


async def operator(pool: XenPool, method: str, *args: Any) -> Any:
    """A call that another tool makes."""
    return await pool._context.task(method, *args)


def is_there(sim: Simulation, class_name: str, ref: str) -> bool:
    """Whether an object exists."""
    return any(row.ref == ref for row in sim.rows(class_name))


def disks_of(sim: Simulation, vm: str) -> list[str]:
    """References of a VM's disks."""
    return [str(vbd["VDI"]) for vbd in sim.rows("VBD") if vbd["VM"] == vm and vbd["type"] == "Disk"]


async def server_with_volume(pool: XenPool) -> None:
    """A halted server s1 with a volume v1."""
    inventory = await pool.inventory()
    await pool.create_server(server_spec(inventory), inventory.hosts[0].uuid)
    await pool.create_disk(DiskSpec("v1", "volume", 8 * MIB, shared_sr(inventory).uuid))
    await pool.attach_disk("s1", "v1")


async def test_a_clone_is_nobodys(sim: Simulation, pool: XenPool) -> None:
    """The server starts, not its clone; the server's removal and that of the volume leave the clone with its disks."""
    await server_with_volume(pool)
    [vm] = sim.servers()
    clone = await operator(pool, "VM.clone", vm.ref, "a copy")
    copies = disks_of(sim, clone)
    found = await pool.power("s1", PowerAction.START)
    assert (found.uuid, found.power) == (vm.uuid, PowerState.RUNNING)
    facts = {each.uuid: each for each in (await pool.inventory(fresh=True)).vms}
    assert len(facts) == 2
    assert [(each.server_id, each.copy_of) for uuid, each in facts.items() if uuid != vm.uuid] == [("", "s1")]
    await operator(pool, "VM.start", clone, False, False)
    await pool.destroy_server("s1")
    await pool.delete_disk("v1")
    [left] = sim.servers()
    assert (left.ref, left["power_state"]) == (clone, "Running")
    assert sorted(disk.ref for disk in sim.disks()) == sorted(copies)
    await pool.destroy_server("s1")
    with pytest.raises(Refused):
        await pool.remove_vm(left.uuid)
    for disk in sim.disks():
        with pytest.raises(Refused):
            await pool.remove_disk(disk.uuid)
    assert len(sim.disks()) == 2


@pytest.mark.parametrize("method", ["VDI.clone", "VDI.copy", "VDI.snapshot"])
async def test_a_copy_of_a_volume_is_nobodys(sim: Simulation, pool: XenPool, method: str) -> None:
    """The volume is deleted, and its copy stays."""
    inventory = await pool.inventory()
    await pool.create_disk(DiskSpec("v1", "volume", 8 * MIB, shared_sr(inventory).uuid))
    [volume] = sim.disks()
    args = (volume["SR"],) if method == "VDI.copy" else ()
    copy = await operator(pool, method, volume.ref, *args)
    assert sorted(disk.disk_id for disk in (await pool.inventory(fresh=True)).disks) == ["", "v1"]
    await pool.delete_disk("v1")
    await pool.delete_disk("v1")
    assert [disk.ref for disk in sim.disks()] == [copy]


@pytest.mark.parametrize("method", ["VDI.clone", "VDI.copy"])
async def test_a_copy_of_a_disk_that_is_being_made(
    sim: Simulation, pool: XenPool, monkeypatch: pytest.MonkeyPatch, method: str
) -> None:
    """A copy from the moment before the disk had its UUID stays, also when the disk is gone and made again."""
    inventory = await pool.inventory()
    sign, copies = pool._context.sign_new, []

    async def copy_first(class_name: str, ref: str, *marks: Any) -> None:
        args = (row(sim, "VDI", ref)["SR"],) if method == "VDI.copy" else ()
        copies.append(await operator(pool, method, ref, *args))
        await sign(class_name, ref, *marks)

    monkeypatch.setattr(pool._context, "sign_new", copy_first)
    spec = DiskSpec("v1", "volume", 8 * MIB, shared_sr(inventory).uuid)
    for _ in range(2):
        await pool.create_disk(spec)
        await pool.delete_disk("v1")
    assert sorted(disk.ref for disk in sim.disks()) == sorted(copies)
    disks = (await pool.inventory(fresh=True)).disks
    assert {(disk.disk_id, disk.copy_of, disk.unnamed) for disk in disks} == {("", "v1", False)}
    assert not sim.rows("task")


async def test_snapshots_of_other_tools_stay(sim: Simulation, pool: XenPool) -> None:
    """A backup's snapshot has our tags, also one that is taken after ours: only ours goes with the server."""
    await server_with_volume(pool)
    [vm] = sim.servers()
    await pool.snapshot_server("s1", "n1", "ours")
    theirs = await operator(pool, "VM.snapshot", vm.ref, "backup", [])
    await pool.delete_server_snapshot("n1")
    await pool.delete_server_snapshot("n1")
    assert is_there(sim, "VM", theirs)
    await pool.snapshot_server("s1", "n2", "ours")
    await pool.revert_server("s1", "n2")
    later = await operator(pool, "VM.snapshot", vm.ref, "backup 2", [])
    await pool.destroy_server("s1")
    assert {each.ref for each in sim.servers()} == {theirs, later}
    assert all(is_there(sim, "VDI", disk) for disk in (*disks_of(sim, theirs), *disks_of(sim, later)))


def put_in(vm: str, disk: str) -> dict[str, Any]:
    """What `VBD.create` is told."""
    return {"VM": vm, "VDI": disk, "userdevice": "5", "mode": "RW", "type": "Disk", "bootable": False, "empty": False}


async def test_a_disk_in_somebodys_vm_stays_there(sim: Simulation, pool: XenPool) -> None:
    """The server goes, and the other VM keeps the root disk that an operator has put into it."""
    await server_with_volume(pool)
    [vm] = sim.servers()
    [root] = [disk for disk in sim.disks() if disk["other_config"]["ringstead-disk"] == "s1-root"]
    clone = await operator(pool, "VM.clone", vm.ref, "rescue")
    vbd = await operator(pool, "VBD.create", put_in(clone, root.ref))
    await pool.destroy_server("s1")
    assert [each.ref for each in sim.servers()] == [clone]
    assert is_there(sim, "VDI", root.ref)
    assert is_there(sim, "VBD", vbd)


async def test_a_refused_way_back_leaves_the_server_running(sim: Simulation, pool: XenPool) -> None:
    """`VM.revert` would throw away a disk that an operator has put into the server: nothing is done, its power included."""
    inventory = await pool.inventory()
    await server_with_volume(pool)
    await pool.snapshot_server("s1", "n1", "ours")
    [vm] = [each for each in sim.servers() if not each["is_a_snapshot"]]
    [volume] = [disk for disk in sim.disks() if disk["other_config"]["ringstead-disk"] == "v1"]
    theirs = await operator(pool, "VDI.copy", volume.ref, volume["SR"])
    await operator(pool, "VBD.create", put_in(vm.ref, theirs))
    await pool.power("s1", PowerAction.START, inventory.hosts[0].uuid)
    with pytest.raises(WrongState, match="detach it first"):
        await pool.revert_server("s1", "n1")
    found = await pool.find_server("s1")
    assert found is not None
    assert found.power is PowerState.RUNNING
    assert "v1" in {disk.disk_id for disk in found.disks}
    assert is_there(sim, "VDI", theirs)


async def test_a_disk_of_somebody_else_does_not_move_along(sim: Simulation, pool: XenPool) -> None:
    """A move that would take it to another SR is refused before anything is done; one that leaves it there is not."""
    inventory = await pool.inventory()
    await server_with_volume(pool)
    [vm] = sim.servers()
    [volume] = [disk for disk in sim.disks() if disk["other_config"]["ringstead-disk"] == "v1"]
    local = local_sr(inventory, inventory.hosts[0])
    theirs = await operator(
        pool, "VDI.copy", volume.ref, next(sr.ref for sr in sim.rows("SR") if sr.uuid == local.uuid)
    )
    await operator(pool, "VBD.create", put_in(vm.ref, theirs))
    await pool.power("s1", PowerAction.START, inventory.hosts[0].uuid)
    before = {disk.ref: disk["SR"] for disk in sim.disks()}
    there = inventory.hosts[1].uuid
    away = Migration(there, {"s1-root": shared_sr(inventory).uuid}, {}, await pool.prepare_receive(there))
    with pytest.raises(WrongState, match=row(sim, "VDI", theirs).uuid):
        await pool.migrate("s1", away)
    assert {disk.ref: disk["SR"] for disk in sim.disks()} == before
    here = inventory.hosts[0].uuid
    await pool.migrate(
        "s1", Migration(here, {"s1-root": shared_sr(inventory).uuid}, {}, await pool.prepare_receive(here))
    )
    assert row(sim, "VDI", theirs)["SR"] == before[theirs]


@pytest.mark.medium
async def test_a_disk_that_another_tool_moved_is_known_again(sim: Simulation, pool: XenPool) -> None:
    """It has another UUID then; it goes with its server, and a volume can be taken out and deleted."""
    inventory = await pool.inventory()
    await server_with_volume(pool)
    await pool.power("s1", PowerAction.START, inventory.hosts[0].uuid)
    shared = next(sr for sr in sim.rows("SR") if sr.uuid == shared_sr(inventory).uuid)
    local = next(sr for sr in sim.rows("SR") if sr.uuid == local_sr(inventory, inventory.hosts[0]).uuid)
    for vbd in [vbd for vbd in sim.rows("VBD") if vbd["type"] == "Disk"]:
        sim.pool().database.set(vbd, other_config={})  # it was taken out and put back
    sim.settle()
    await pool.inventory(fresh=True)
    for disk in sim.disks():
        await operator(pool, "VDI.pool_migrate", disk.ref, (local if disk["SR"] == shared.ref else shared).ref, {})
    found = await pool.find_server("s1")
    assert found is not None
    assert sorted(disk.disk_id for disk in found.disks) == ["s1-root", "v1"]
    await pool.detach_disk("s1", "v1")
    [volume] = [disk for disk in (await pool.inventory(fresh=True)).disks if disk.disk_id == "v1"]
    assert volume.sr == local.uuid
    await pool.destroy_server("s1")
    assert [disk.uuid for disk in sim.disks()] == [volume.uuid]
    await pool.delete_disk("v1")
    assert sim.disks() == []


async def test_a_copy_that_keeps_a_half_built_servers_name(sim: Simulation, pool: XenPool) -> None:
    """Its tags name another UUID, so it stays with its disks when the build is undone, and when that is done again."""
    await server_with_volume(pool)
    [vm] = sim.servers()
    name = tags.birth_name(pool._context.cluster, "s1", int(vm["other_config"][tags.BUILD]))
    await pool._context.call("VM.set_name_label", vm.ref, name)
    await pool._context.call("VM.add_to_other_config", vm.ref, tags.UNFINISHED, "true")
    copy = await operator(pool, "VM.clone", vm.ref, name)
    snapshot = await operator(pool, "VM.snapshot", vm.ref, name, [])
    disks = disks_of(sim, copy)
    await pool.destroy_server("s1")
    await pool.destroy_server("s1")
    assert {each.ref for each in sim.servers()} == {copy, snapshot}
    assert disks_of(sim, copy) == disks
    assert all(is_there(sim, "VDI", disk) for disk in disks)


@pytest.mark.parametrize("marked", [False, True])
async def test_a_copy_from_before_the_tags_were_on(sim: Simulation, pool: XenPool, marked: bool) -> None:
    """Two VMs may be what one build has made: neither is removed, and both are named, until the copy is renamed."""
    name = tags.birth_name(pool._context.cluster, "s1", 7)
    [template] = [vm for vm in sim.rows("VM") if vm["name_label"] == "Alpine Linux 3"]
    made = await operator(pool, "VM.clone", template.ref, name)
    copy = await operator(pool, "VM.clone", made, name)
    uuids = [row(sim, "VM", ref).uuid for ref in (made, copy)]
    if marked:
        await pool._context.sign("VM", made, tags.for_server(pool._context.cluster, "s1", 7))
    with pytest.raises(WrongState) as refused:
        await pool.destroy_server("s1")
    assert all(uuid in str(refused.value) for uuid in uuids)
    assert is_there(sim, "VM", made)
    assert is_there(sim, "VM", copy)
    await pool._context.call("VM.set_name_label", copy, "mine")
    await pool.destroy_server("s1")
    assert not is_there(sim, "VM", made)
    assert is_there(sim, "VM", copy)
    assert all(is_there(sim, "VDI", disk) for disk in disks_of(sim, copy))


async def test_going_back_with_another_tool(sim: Simulation, pool: XenPool) -> None:
    """`VM.revert` gives the VM new disks and old tags: it is the server still, with its disks."""
    await server_with_volume(pool)
    [vm] = sim.servers()
    await pool.snapshot_server("s1", "n1", "ours")
    theirs = await operator(pool, "VM.snapshot", vm.ref, "backup", [])
    for snapshot in [each.ref for each in sim.servers() if each["is_a_snapshot"]]:
        await operator(pool, "VM.revert", snapshot)
        found = await pool.find_server("s1")
        assert found is not None
        assert found.uuid == vm.uuid
        assert {disk.disk_id for disk in found.disks} >= {"s1-root"}
    await pool.destroy_server("s1")
    assert [each.ref for each in sim.servers()] == [theirs]


async def test_a_template_made_of_a_copy(sim: Simulation, pool: XenPool) -> None:
    """A server that is built from it is that server alone, whatever tags the template has."""
    await server_with_volume(pool)
    [vm] = sim.servers()
    template = await operator(pool, "VM.clone", vm.ref, "golden")
    sim.pool().database.set(row(sim, "VM", template), is_a_template=True)
    sim.settle()
    inventory = await pool.inventory(fresh=True)
    assert "golden" in inventory.templates
    root = DiskSpec("s2-root", "root", 64 * MIB, local_sr(inventory, inventory.hosts[0]).uuid)
    made = await pool.create_server(server_spec(inventory, "s2", root=root, template="golden"), inventory.hosts[0].uuid)
    assert [disk.disk_id for disk in made.disks] == ["s2-root", "s2-root-1"]
    await pool.destroy_server("s2")
    assert {each.ref for each in sim.servers()} == {vm.ref, template}
    assert all(is_there(sim, "VDI", disk) for disk in disks_of(sim, template))
    assert len(disks_of(sim, vm.ref)) == 2


def row(sim: Simulation, class_name: str, ref: str) -> Row:
    """An object."""
    return next(each for each in sim.rows(class_name) if each.ref == ref)

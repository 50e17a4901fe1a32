"""What is in the pools already: identified by the records after an upgrade, or taken over by an operator's order."""

from __future__ import annotations

from dataclasses import replace

import pytest

from scheduler.drivers.hypervisor import AttachedDisk, DiskFacts, PowerState, VmFacts
from scheduler.lifecycle.adoption import takeover_operations
from scheduler.lifecycle.adoption.takeover_operations import Found
from scheduler.lifecycle.observed import repair
from scheduler.lifecycle.observed.reconcile import DifferenceKind, foreign
from scheduler.lifecycle.observed.refresh import Refresher
from scheduler.lifecycle.observed.watch import Watcher
from scheduler.lifecycle.servers import server_operations
from scheduler.lifecycle.volumes import volume_operations
from scheduler.records import store
from scheduler.records.types import ServerRecord, ServerState, TaskState, VolumeRecord
from scheduler.tasks.tools import Tools
from scheduler.testing.pool_memory import MemoryPool
from scheduler.transactions import operations
from tests.scheduler.lifecycle.invariants import check_settled
from tests.scheduler.lifecycle.observed.test_reconcile import a_world, in_mock_time, vm_of
from tests.scheduler.lifecycle.world import GIB, World, work_until_closed


def forget_identities(world: World) -> None:
    """As an earlier version left it: tags that name no UUID, and records that know none."""
    for pool in world.pools.values():
        pool.vms = {uuid: unnamed_vm(vm) for uuid, vm in pool.vms.items()}
        pool.disks = {uuid: unnamed_disk(disk) for uuid, disk in pool.disks.items()}
    with world.engine.begin() as connection:
        for server in store.all_of(connection, ServerRecord):
            store.change(connection, ServerRecord, server.id, vm_uuid="")
        for volume in store.all_of(connection, VolumeRecord):
            store.change(connection, VolumeRecord, volume.id, disk_uuid="")


def unnamed_vm(vm: VmFacts) -> VmFacts:
    """A VM as the driver reports it before it is identified."""
    disks = tuple(replace(disk, disk_id="") for disk in vm.disks)
    return replace(vm, server_id="", copy_of=vm.server_id, unnamed=True, disks=disks)


def unnamed_disk(disk: DiskFacts) -> DiskFacts:
    """A disk likewise."""
    return replace(disk, disk_id="", server_id="", copy_of=disk.disk_id, unnamed=True)


def vm_of_record(world: World) -> tuple[str, str]:
    """Pool and uuid of the VM that claims to be the server."""
    return next((pool.uuid, vm.uuid) for pool in world.pools.values() for vm in pool.vms.values() if vm.copy_of)


def clone(pool: MemoryPool, uuid: str, name: str) -> str:
    """What an operator's `VM.clone` makes of a VM: the same tags, other UUIDs, other disks."""
    vm, disks = pool.vms[uuid], []
    for attached in vm.disks:
        disk = pool.disks[attached.disk]
        copy = replace(disk, uuid=f"{disk.uuid}-{name}", disk_id="", server_id="", copy_of=disk.copy_of or disk.disk_id)
        pool.disks[copy.uuid] = copy
        disks.append(replace(attached, disk=copy.uuid, disk_id="", plugged=False))
    made = replace(vm, uuid=name, name=name, server_id="", copy_of=vm.copy_of or vm.server_id, disks=tuple(disks))
    pool.vms[name] = replace(made, power=PowerState.HALTED, host="")
    return name


async def looked(tools: Tools, chooser: object) -> None:
    """A controller's look at the pools, and what follows from it."""
    await Refresher(tools.database, tools.claims, tools.pools, chooser).poll()  # type: ignore[arg-type]
    await Watcher(tools).poll()


def test_an_upgrade_identifies_what_is_there() -> None:
    """Server, root disk and volume are known again after one poll, and all is in order."""

    async def work() -> None:
        world = await a_world()
        hands = await world.hands()
        world.ask(lambda transaction: volume_operations.attach_volume(transaction, "data", "demo", "first"))
        await hands.run_until_idle()
        forget_identities(world)
        pool = world.pools[vm_of_record(world)[0]]
        theirs = DiskFacts("theirs", next(iter(pool.srs)), "put in by somebody", GIB)
        pool.disks["theirs"] = theirs
        vm = pool.vms[vm_of_record(world)[1]]
        pool.vms[vm.uuid] = replace(vm, disks=(*vm.disks, AttachedDisk("theirs", "xvdz", False)))
        await looked(*world.tools())
        await looked(*world.tools())
        assert pool.disks["theirs"] == theirs
        check_settled(world)
        assert world.server("first").vm_uuid == vm_of(world)[1]
        assert world.volume("data").disk_uuid
        tools, _ = world.tools()
        assert await repair.compare(tools, pause_s=0.1) == []

    in_mock_time(work)


def test_of_two_that_claim_to_be_a_server_neither_is_touched() -> None:
    """Both UUIDs are shown, nothing is repaired, a deletion waits; the operator names one, which is deleted, and the other
    stays."""

    async def work() -> None:
        world = await a_world()
        pool_id, uuid = vm_of(world)
        pool = world.pools[pool_id]
        forget_identities(world)
        clone(pool, uuid, "backup")
        before = (dict(pool.vms), dict(pool.disks))
        await looked(*world.tools())
        tools, _ = world.tools()
        found = await repair.compare(tools, pause_s=0.1)
        [unclear] = [each for each in found if each.kind is DifferenceKind.AMBIGUOUS]
        assert uuid in unclear.text
        assert "backup" in unclear.text
        await repair.repair(tools, found)
        _, deletion = world.ask(lambda transaction: server_operations.delete_server(transaction, "first", "demo"))
        hands = await world.hands()
        await hands.run_until_idle()
        assert world.task(deletion.id).state is TaskState.OPEN
        assert uuid in world.task(deletion.id).error
        assert "backup" in world.task(deletion.id).error
        assert (pool.vms, pool.disks) == before
        pool.vms["other"] = replace(pool.vms["backup"], uuid="other", copy_of="", unnamed=False)
        with pytest.raises(operations.Busy):
            world.ask(
                lambda transaction: takeover_operations.adopt_server(
                    transaction, "first", "demo", Found(pool_id, "other")
                )
            )
        server = world.server("first").id
        named = Found(pool_id, uuid, may_be=server)
        _, task = world.ask(lambda transaction: takeover_operations.adopt_server(transaction, "first", "demo", named))
        assert task.id == deletion.id
        assert (await work_until_closed(hands, world, task)).state is TaskState.DONE
        assert server not in {each.id for each in world.records(ServerRecord)}
        assert uuid not in pool.vms
        assert pool.vms["backup"] == before[0]["backup"]
        assert all(disk.disk in pool.disks for disk in pool.vms["backup"].disks)

    in_mock_time(work)


def test_a_volumes_deletion_goes_on_with_the_disk_that_is_named() -> None:
    """It waits as long as two disks may be the volume; the other one stays."""

    async def work() -> None:
        world = await a_world()
        forget_identities(world)
        volume = world.volume("data").id
        pool, disk = next((p, d) for p in world.pools.values() for d in p.disks.values() if d.copy_of == volume)
        pool.disks["copy"] = replace(disk, uuid="copy")
        hands = await world.hands()
        _, deletion = world.ask(lambda transaction: volume_operations.delete_volume(transaction, "data", "demo"))
        await hands.run_until_idle()
        assert disk.uuid in world.task(deletion.id).error
        named = Found(pool.uuid, disk.uuid, may_be=volume)
        _, task = world.ask(lambda transaction: takeover_operations.adopt_volume(transaction, "data", "demo", named))
        assert task.id == deletion.id
        assert (await work_until_closed(hands, world, task)).state is TaskState.DONE
        assert world.records(VolumeRecord) == []
        assert disk.uuid not in pool.disks
        assert "copy" in pool.disks

    in_mock_time(work)


def test_a_clone_becomes_a_server_of_its_own() -> None:
    """With the size that it has, its disks and a claim; the first server keeps what it had."""

    async def work() -> None:
        world = await a_world()
        pool_id, uuid = vm_of(world)
        clone(world.pools[pool_id], uuid, "copy")
        tools, _ = world.tools()
        assert await repair.compare(tools, pause_s=0.1) == []
        assert [(each.noun, each.uuid, each.copy_of) for each in foreign(await repair.read_state(tools))] == [
            ("VM", "copy", "first")
        ]
        hands = await world.hands()
        found = Found(pool_id, "copy", 512 << 20, 1, GIB)
        _, task = world.ask(lambda transaction: takeover_operations.adopt_server(transaction, "second", "demo", found))
        task = await work_until_closed(hands, world, task)
        assert task.state is TaskState.DONE, task.error
        assert (world.server("second").state, world.server("second").vm_uuid) == (ServerState.STOPPED, "copy")
        check_settled(world)

    in_mock_time(work)


def test_a_restored_backup_takes_the_place_of_a_lost_server() -> None:
    """Not by itself: the server is reported as lost, with the copy's UUID, and goes on with it when told to."""

    async def work() -> None:
        world = await a_world()
        pool_id, uuid = vm_of(world)
        pool = world.pools[pool_id]
        clone(pool, uuid, "restored")
        for attached in pool.vms.pop(uuid).disks:
            del pool.disks[attached.disk]
        await looked(*world.tools())
        tools, _ = world.tools()
        [lost] = await repair.compare(tools, pause_s=0.1)
        assert lost.kind is DifferenceKind.SERVER_WITHOUT_VM
        assert "restored" in lost.text
        await repair.repair(tools, [lost])
        assert pool.vms["restored"].server_id == ""
        hands = await world.hands()
        _, task = world.ask(
            lambda transaction: takeover_operations.adopt_server(
                transaction, "first", "demo", Found(pool_id, "restored")
            )
        )
        assert (await work_until_closed(hands, world, task)).state is TaskState.DONE
        assert world.server("first").state is ServerState.STOPPED
        check_settled(world)

    in_mock_time(work)


@pytest.mark.parametrize("known", [True, False])
def test_a_vm_without_a_record(known: bool) -> None:
    """One that came back under its old UUID after its server was deleted is foreign; one that no record ever knew is for an
    operator to decide. Neither is removed."""

    async def work() -> None:
        world = await a_world()
        pool_id, uuid = vm_of(world)
        pool = world.pools[pool_id]
        vm, disks = pool.vms[uuid], [pool.disks[disk.disk] for disk in pool.vms[uuid].disks]
        if known:
            hands = await world.hands()
            world.ask(lambda transaction: server_operations.delete_server(transaction, "first", "demo"))
            await hands.run_until_idle()
            assert uuid not in pool.vms
        else:
            vm = replace(vm, server_id="from-later")
            pool.vms.pop(uuid)
            pool.disks = {key: disk for key, disk in pool.disks.items() if not disk.server_id}
            server = world.server("first").id
            with world.engine.begin() as connection:
                store.remove(connection, ServerRecord, server)
        pool.vms[uuid] = vm
        pool.disks |= {disk.uuid: disk for disk in disks}
        tools, _ = world.tools()
        found = await repair.compare(tools, pause_s=0.1)
        await repair.repair(tools, found)
        assert pool.vms[uuid] == vm
        assert all(pool.disks[disk.uuid] == disk for disk in disks)
        assert (uuid in {each.uuid for each in foreign(await repair.read_state(tools))}) is known

    in_mock_time(work)

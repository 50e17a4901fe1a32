"""A database that goes back in time: nothing destructive runs twice, and nothing forgotten is destroyed."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import pytest
import trio
from trio.testing import MockClock

from ringstead.control_data import held_tasks
from scheduler.drivers.hypervisor import NextHost, PowerAction, PowerState, Refused, TryAgain, Unreachable
from scheduler.drivers.replication import RING_SR
from scheduler.errors import ServiceError
from scheduler.lifecycle import held_operations
from scheduler.lifecycle.observed import repair
from scheduler.lifecycle.observed.reconcile import Remedy
from scheduler.lifecycle.servers import server_operations, snapshot_operations
from scheduler.lifecycle.volumes import volume_operations
from scheduler.records.types import ServerState, TaskRecord, TaskState, VolumeRecord
from scheduler.requests import projects, servers, volumes
from scheduler.requests.tasks import DropTask, RunTask
from scheduler.service.service import Caller
from scheduler.tasks import holds, tasks
from scheduler.tasks.executor import END_MARKS_S
from scheduler.tasks.task_guard import NONCES_KEPT, seen_marks
from scheduler.tasks.task_kinds import all_kinds
from scheduler.transactions import operations
from scheduler.transactions.operations import TransactionContext
from tests.scheduler.lifecycle.invariants import check_settled
from tests.scheduler.lifecycle.world import GIB, Step, World
from tests.scheduler.spanning import ring_world

ROOT = Caller("root", admin=True)
REQUESTS: dict[str, Callable[[TransactionContext], tuple[object, TaskRecord]]] = {
    "revert": lambda transaction: snapshot_operations.revert_server(transaction, "db", "demo", "monday"),
    "reset": lambda transaction: server_operations.power(transaction, "db", "demo", PowerAction.RESET),
    "migrate": lambda transaction: server_operations.migrate_server(transaction, "db", "demo", [], ""),
    "delete": lambda transaction: server_operations.delete_server(transaction, "db", "demo"),
    "snapshot-delete": lambda transaction: snapshot_operations.delete_snapshot(transaction, "db", "demo", "monday"),
    "volume-create": lambda transaction: volume_operations.create_volume(transaction, "data", "demo", GIB),
}


async def work(world: World) -> None:
    """A new controller does all that it can."""
    await (await world.hands()).run_until_idle()


async def a_world() -> World:
    """The server `db`, with the snapshot `monday`."""
    world = World()
    world.create("db")
    await work(world)
    write(world, b"monday")
    world.ask(lambda transaction: snapshot_operations.snapshot_server(transaction, "db", "demo", "monday"))
    await work(world)
    return world


def write(world: World, content: bytes) -> None:
    server = world.server("db")
    pool = world.pools[server.pool_id]
    pool.contents[pool.disk_of(server.disk_id).uuid] = content


def read(world: World) -> bytes:
    server = world.server("db")
    pool = world.pools[server.pool_id]
    return pool.contents[pool.disk_of(server.disk_id).uuid]


def pools_state(world: World) -> list[object]:
    return [(dict(pool.vms), dict(pool.disks), dict(pool.contents)) for pool in world.pools.values()]


async def held_revert() -> tuple[World, TaskRecord]:
    """A revert that has run, after which the guest wrote `tuesday`; the database has forgotten that it ran."""
    world = await a_world()
    _, task = world.ask(REQUESTS["revert"])
    older = world.save()
    await work(world)
    write(world, b"tuesday")
    world.go_back(older)
    await work(world)
    return world, world.task(task.id)


def test_no_kind_of_task_may_run_twice_by_oversight() -> None:
    """Only the kinds in this list declare themselves harmless."""
    assert {name for name, kind in all_kinds().items() if not kind.destructive} == {
        "adopt", "adopt-vm", "attach", "backup", "backup-prune", "backup-recover", "backup-test", "backup-verify", "disown",
        "drain", "extend", "failover", "level", "network-create", "network-delete", "network-extend", "nic-add",
        "nic-remove", "pool-check", "rename", "restart", "snapshot", "snapshot-backup", "volume-adopt", "volume-snapshot",
    }  # fmt: skip


@pytest.mark.parametrize("name", REQUESTS)
async def test_a_task_that_has_run_is_held(name: str, autojump_clock: MockClock) -> None:
    """It changes no pool, also after a second restore, and says how to go on."""
    world = await a_world()
    _, task = world.ask(REQUESTS[name])
    older = world.save()
    await work(world)
    before = pools_state(world)
    for _ in range(2):
        world.go_back(older)
        await work(world)
        world.ask(lambda transaction: tasks.hurry(transaction.connection, task.subject))
        await work(world)
        assert holds.is_held(world.task(task.id))
        assert pools_state(world) == before
    assert f"`ringstead task run {task.id}`" in world.task(task.id).error


@pytest.mark.medium
async def test_no_copy_of_the_database_repeats_a_revert(autojump_clock: MockClock) -> None:
    """Whichever step of the task the copy is from, the guest's later writes stay."""
    world, copies = await a_world(), []

    async def copy(verb: str, step: str, subject: str) -> None:
        copies.append(world.save())

    world.ask(REQUESTS["revert"])
    await (await world.hands(step=copy)).run_until_idle()
    write(world, b"tuesday")
    await trio.sleep(60)
    for older in copies:
        world.go_back(older)
        await work(world)
        assert read(world) == b"tuesday"


async def crash_before_end_mark(world: World, task: TaskRecord, meanwhile: Step | None = None) -> bytes:
    """The controller dies right after the task's last commit. Returns the database from the middle of the last stage."""
    copies = []

    async def step(verb: str, step: str, subject: str) -> None:
        if world.task(task.id).state is not TaskState.OPEN:
            life.cancel()
            await trio.lowlevel.checkpoint()
        if meanwhile is not None:
            await meanwhile(verb, step, subject)
        copies.append(world.save())

    with trio.CancelScope() as life:
        await (await world.hands(step=step)).run_until_idle()
    assert life.cancelled_caught
    return copies[-1]


@pytest.mark.parametrize("beside", ["nothing", "another task"])
async def test_a_restart_writes_the_end_mark(beside: str, autojump_clock: MockClock) -> None:
    """So a copy from the last stage of a detachment does not take the volume from the guest that has it again."""
    world = await a_world()
    world.ask(lambda transaction: volume_operations.create_volume(transaction, "data", "demo", GIB, near="db"))
    await work(world)
    world.ask(lambda transaction: volume_operations.attach_volume(transaction, "data", "demo", "db"))
    await work(world)

    async def meanwhile(verb: str, step: str, subject: str) -> None:
        if beside == "another task" and (verb, step) == ("detach_disk", "answer"):
            world.ask(lambda transaction: volume_operations.create_volume(transaction, "other", "demo", GIB, near="db"))
            await work(world)

    _, task = world.ask(lambda transaction: volume_operations.detach_volume(transaction, "data", "demo"))
    older = await crash_before_end_mark(world, task, meanwhile)
    assert len(world.records(VolumeRecord)) == 1 + (beside == "another task")
    world.ask(lambda transaction: volume_operations.attach_volume(transaction, "data", "demo", "db"))
    await work(world)
    before = pools_state(world)
    world.go_back(older)
    await trio.sleep(60)
    await work(world)
    assert pools_state(world) == before
    assert holds.is_held(world.task(task.id))


@pytest.mark.parametrize("name", ["snapshot-delete", "migrate"])
async def test_a_running_controller_makes_up_for_an_end_mark(name: str, autojump_clock: MockClock) -> None:
    """The pool did not take it at first, or the task's last stage did not touch the pool."""
    world, copies = await a_world(), []
    _, task = world.ask(REQUESTS[name])
    failures = [Unreachable("no answer")]

    async def step(verb: str, step: str, subject: str) -> None:
        if world.task(task.id).state is TaskState.OPEN:
            copies.extend([world.save()] * (step == "answer"))
        elif verb == "write_mark" and failures:
            raise failures.pop()

    with trio.move_on_after(4 * END_MARKS_S):
        await world.controller(step=step).run()
    assert (world.task(task.id).state, failures) == (TaskState.DONE, [])
    world.go_back(copies[-1])
    await trio.sleep(60)
    await work(world)
    assert holds.is_held(world.task(task.id))


async def test_a_reset_without_a_result_is_held(autojump_clock: MockClock) -> None:
    """Also if the database is put back before any controller could write the end mark. The operator can still run it."""
    world, resets = await a_world(), []

    async def count(verb: str, step: str, subject: str) -> None:
        resets.extend([subject] * ((verb, step) == ("power", "answer")))

    _, task = world.ask(REQUESTS["reset"])
    world.go_back(await crash_before_end_mark(world, task, count))
    await trio.sleep(60)
    await (await world.hands(step=count)).run_until_idle()
    assert (len(resets), holds.is_held(world.task(task.id))) == (1, True)
    world.ask(lambda transaction: held_operations.run_task(transaction, task.id, []))
    await (await world.hands(step=count)).run_until_idle()
    assert (len(resets), world.task(task.id).state) == (2, TaskState.DONE)


async def test_a_reset_that_the_pool_put_off_is_tried_again(autojump_clock: MockClock) -> None:
    """That attempt has a result, so nothing is held."""
    world = await a_world()

    async def busy(verb: str, step: str, subject: str) -> None:
        if verb == "power":
            raise TryAgain("busy")

    _, task = world.ask(REQUESTS["reset"])
    await (await world.hands(step=busy)).run_until_idle()
    await trio.sleep(60)
    await work(world)
    assert world.task(task.id).state is TaskState.DONE


async def test_a_lost_answer_does_not_repeat_a_revert(autojump_clock: MockClock) -> None:
    """The server has started and its guest has written, though the controller has not heard so."""
    world = await a_world()

    async def lose(verb: str, step: str, subject: str) -> None:
        if (verb, step) == ("power", "answer"):
            write(world, b"tuesday")
            raise Unreachable("no answer")

    _, task = world.ask(REQUESTS["revert"])
    await (await world.hands(step=lose)).run_until_idle()
    await trio.sleep(60)
    await work(world)
    assert (world.task(task.id).state, read(world)) == (TaskState.DONE, b"tuesday")


async def test_new_requests_are_not_held_and_clear_no_older_one(autojump_clock: MockClock) -> None:
    """A task from after the restore runs, and the one that waited in the older database is still held."""
    world = await a_world()
    _, task = world.ask(REQUESTS["revert"])
    world.ask(lambda transaction: tasks.take(transaction.connection, "dead", world.now_s(), 20))
    older = world.save()
    await trio.sleep(30)
    await work(world)
    world.go_back(older)
    world.ask(lambda transaction: tasks.take(transaction.connection, "dead", world.now_s(), 20))
    await trio.sleep(1)
    _, build = world.create("new", zone=f"r1z{world.server('db').pool_id[1]}")
    await work(world)
    await trio.sleep(30)
    await work(world)
    assert (world.task(build.id).state, holds.is_held(world.task(task.id))) == (TaskState.DONE, True)


async def test_the_operator_runs_a_held_task(autojump_clock: MockClock) -> None:
    """Until then the server takes no other request, and the refusal says why."""
    world, task = await held_revert()
    with pytest.raises(operations.Busy, match="may have run already"):
        world.ask(REQUESTS["reset"])
    controller = world.controller()
    async with trio.open_nursery() as nursery:
        await nursery.start(controller.run)
        cloud = world.service(controller)
        assert (await cloud.ask(ROOT, projects.ShowStatistics())).held_tasks == 1
        await cloud.ask(ROOT, RunTask(task.id))
        assert (await controller.await_task(task.id, 60)).state is TaskState.DONE
        for request in (RunTask(task.id), DropTask(task.id), DropTask(1 << 70)):
            with pytest.raises(ServiceError, match=r"is not held|no task"):
                await cloud.ask(ROOT, request)
        nursery.cancel_scope.cancel()
    assert read(world) == b"monday"


async def test_a_task_that_the_operator_has_run_is_held_again(autojump_clock: MockClock) -> None:
    """The permission does not hold for a database that goes back to the moment after it was given."""
    world, task = await held_revert()
    tools, _ = world.tools()
    await repair.compare(tools, pause_s=0)
    world.ask(lambda transaction: held_operations.run_task(transaction, task.id, seen_marks(tools.pools)))
    older = world.save()
    await work(world)
    write(world, b"wednesday")
    world.go_back(older)
    await work(world)
    assert (holds.is_held(world.task(task.id)), read(world)) == (True, b"wednesday")


async def run_and_fail(world: World, task: TaskRecord, failing: str, error: Exception | None) -> TaskRecord:
    """The operator runs a held task, and the pool refuses that verb once."""
    errors = [error] if error else []

    async def step(verb: str, *_: str) -> None:
        if verb == failing and errors:
            raise errors.pop()

    await work(world)
    marks = holds.parse_marks(world.pools["p1"].task_marks)
    world.ask(lambda transaction: held_operations.run_task(transaction, task.id, marks))
    await (await world.hands(step=step)).run_until_idle()
    assert not errors
    return world.task(task.id)


@pytest.mark.parametrize("error", [Refused("no"), NextHost("no")], ids=["for good", "on that host"])
@pytest.mark.parametrize("failing", ["create_server", "power"])
async def test_a_held_build_that_fails_keeps_the_disks(failing: str, error: Exception, autojump_clock) -> None:
    """It is held again, and can still succeed."""
    world, saved = World(zones=1), {}

    async def save(*_: str) -> None:
        saved.setdefault(world.task(task.id).stage, world.save())

    _, task = world.create("db")
    await (await world.hands(step=save)).run_until_idle()
    write(world, b"tuesday")
    world.go_back(held_tasks.with_tasks_held(saved["create"], held_tasks.RESTORED))
    after = await run_and_fail(world, task, failing, error)
    assert holds.is_held(after)
    assert "keeps the disks that may exist: no" in after.error
    assert (await run_and_fail(world, task, "", None)).state is TaskState.DONE
    assert read(world) == b"tuesday"


async def test_a_held_build_makes_no_vm_around_disks_that_exist(autojump_clock) -> None:
    """The ring can keep the disks of a VM whose host is gone. A new VM that failed would take them along."""
    world, saved = World(zones=1), {}

    async def save(*_: str) -> None:
        saved.setdefault(world.task(task.id).stage, world.save())

    _, task = world.create("db")
    await (await world.hands(step=save)).run_until_idle()
    world.go_back(held_tasks.with_tasks_held(saved["create"], held_tasks.RESTORED))
    pool = world.pools["p1"]
    pool.vms.clear()
    disks = dict(pool.disks)
    after = await run_and_fail(world, task, "", None)
    assert holds.is_held(after)
    assert "the server's disks exist" in after.error
    assert (pool.vms, pool.disks) == ({}, disks)


@pytest.mark.parametrize("left", ["the disk", "a silent host", "an incomplete list", "nothing"])
async def test_a_held_creation_rolls_back_only_if_nothing_can_exist(left: str, autojump_clock) -> None:
    """A volume is guarded like a server."""
    world = World(zones=1)
    _, task = world.ask(REQUESTS["volume-create"])
    older, pool = world.save(), world.pools["p1"]
    await work(world)
    world.go_back(older)
    if left != "the disk":
        pool.disks.clear()
    if left == "a silent host":
        pool.hosts["p1h2"] = replace(pool.hosts["p1h2"], live=False)
    if left == "an incomplete list":
        pool.srs.update({key: replace(sr, unlisted="two zones are silent") for key, sr in pool.srs.items()})
    disks = dict(pool.disks)
    after = await run_and_fail(world, task, "create_disk", Refused("no"))
    assert (holds.is_held(after), pool.disks) == (left != "nothing", disks)


@pytest.mark.parametrize("kind", ["volume", "server"])
async def test_a_held_creation_makes_no_disk_that_the_ring_may_hide(kind: str, autojump_clock) -> None:
    """It is held again while the list is incomplete, and finds its disk afterwards."""
    world = ring_world()
    if kind == "volume":
        _, task = world.ask(lambda each: volume_operations.create_volume(each, "data", "demo", GIB, storage="ring"))
    else:
        _, task = world.create("db", storage="ring")
    older, pool = world.save(), world.pools["hosts"]
    await work(world)
    world.go_back(older)
    vms, disks, ring = dict(pool.vms), dict(pool.disks), pool.srs[RING_SR]
    assert {disk.sr for disk in disks.values()} == {RING_SR}
    pool.vms.clear()
    pool.disks.clear()
    pool.srs[RING_SR] = replace(ring, unlisted="two zones are silent")

    async def run() -> TaskRecord:
        await work(world)
        marks = holds.parse_marks(pool.task_marks)
        world.ask(lambda transaction: held_operations.run_task(transaction, task.id, marks))
        await work(world)
        return world.task(task.id)

    assert (holds.is_held(await run()), pool.disks) == (True, {})
    pool.vms.update(vms)
    pool.disks.update(disks)
    pool.srs[RING_SR] = ring
    assert ((await run()).state, pool.disks.keys()) == (TaskState.DONE, disks.keys())


async def test_the_operator_drops_a_held_task(autojump_clock: MockClock) -> None:
    """No pool changes, and the server takes requests again."""
    world, task = await held_revert()
    assert world.ask(lambda transaction: held_operations.drop_task(transaction, task.id)).state is TaskState.FAILED
    await trio.sleep(1)
    _, stop = world.ask(lambda transaction: server_operations.power(transaction, "db", "demo", PowerAction.SHUT_DOWN))
    await work(world)
    assert (world.task(stop.id).state, read(world)) == (TaskState.DONE, b"tuesday")
    check_settled(world)


async def test_a_dropped_deletion_leaves_a_usable_server(autojump_clock: MockClock) -> None:
    """It was held although it had not run, because a later task had."""
    world = await a_world()
    _, task = world.ask(REQUESTS["delete"])
    world.ask(lambda transaction: tasks.take(transaction.connection, "dead", world.now_s(), 20))
    older = world.save()
    world.create("other")
    await work(world)
    world.go_back(older)
    await trio.sleep(30)
    await work(world)
    world.ask(lambda transaction: held_operations.drop_task(transaction, task.id))
    tools, _ = world.tools()
    await repair.repair(tools, await repair.compare(tools))
    assert (world.server("db").state, read(world)) == (ServerState.ACTIVE, b"monday")


async def test_marks_do_not_pile_up(autojump_clock: MockClock) -> None:
    """Neither in a pool nor in a task whose stage is tried again and again."""
    world = await a_world()

    async def fail(verb: str, step: str, subject: str) -> None:
        if verb == "destroy_server":
            raise Unreachable("no answer")

    _, task = world.ask(REQUESTS["delete"])
    hands = await world.hands(step=fail)
    for _ in range(2 * NONCES_KEPT):
        await hands.run_until_idle()
        await trio.sleep(60)
    assert len(world.task(task.id).data.marks) <= NONCES_KEPT + 1
    assert sum(len(pool.task_marks) for pool in world.pools.values()) == 1


async def test_what_was_forgotten_stays_and_can_be_adopted(autojump_clock: MockClock) -> None:
    """`reconcile --fix` leaves a forgotten server, volume and snapshot; `adopt` records them under their old ids."""
    world = World()
    older = world.save()
    world.create("db")
    world.ask(REQUESTS["volume-create"])
    await work(world)
    world.ask(lambda transaction: volume_operations.snapshot_volume(transaction, "data", "demo", "monday"))
    await work(world)
    server, volume, before = world.server("db"), world.volume("data"), pools_state(world)
    world.go_back(older)
    tools, _ = world.tools()
    found = await repair.compare(tools)
    await repair.repair(tools, found)
    assert [each.remedy for each in found].count(Remedy.LOOK) == 3
    assert pools_state(world) == before
    controller = world.controller()
    async with trio.open_nursery() as nursery:
        await nursery.start(controller.run)
        await trio.sleep(1)
        cloud = world.service(controller)
        await cloud.ask(ROOT, servers.AdoptServer("db", "demo", server.vm_uuid))
        await cloud.ask(ROOT, volumes.AdoptVolume("data", "demo", volume.disk_uuid))
        await trio.sleep(60)
        nursery.cancel_scope.cancel()
    again = world.server("db")
    assert (again.id, again.disk_id, world.volume("data").id) == (server.id, server.disk_id, volume.id)
    assert world.pools[server.pool_id].vms[server.vm_uuid].power is PowerState.RUNNING
    assert len(await repair.compare(tools)) == 1  # the snapshot


@pytest.mark.parametrize("detached", [False, True])
async def test_only_an_attached_volume_goes_with_its_server(detached: bool, autojump_clock: MockClock) -> None:
    """The database may have forgotten that it was detached."""
    world = await a_world()
    world.ask(lambda transaction: volume_operations.create_volume(transaction, "data", "demo", GIB, near="db"))
    await work(world)
    world.ask(
        lambda transaction: volume_operations.attach_volume(transaction, "data", "demo", "db", delete_with_server=True)
    )
    await work(world)
    older = world.save()
    if detached:
        world.ask(lambda transaction: volume_operations.detach_volume(transaction, "data", "demo"))
        await work(world)
    world.go_back(older)
    await trio.sleep(1)
    world.ask(REQUESTS["delete"])
    await work(world)
    assert sum(len(pool.disks) for pool in world.pools.values()) == detached


@pytest.mark.parametrize("trouble", ["pool is away", "VM is gone"])
async def test_a_detached_volume_outlives_a_troubled_deletion(trouble: str, autojump_clock: MockClock) -> None:
    """It stays also if the first attempt fails, or if the database has forgotten the server's deletion too."""
    world = await a_world()
    world.ask(lambda transaction: volume_operations.create_volume(transaction, "data", "demo", GIB, near="db"))
    await work(world)
    world.ask(
        lambda transaction: volume_operations.attach_volume(transaction, "data", "demo", "db", delete_with_server=True)
    )
    await work(world)
    older = world.save()
    world.ask(lambda transaction: volume_operations.detach_volume(transaction, "data", "demo"))
    await work(world)
    if trouble == "VM is gone":
        world.ask(REQUESTS["delete"])
        await work(world)
    world.go_back(older)
    await trio.sleep(1)

    async def away(verb: str, step: str, subject: str) -> None:
        if trouble == "pool is away" and verb == "read_marks":
            raise Unreachable("no answer")

    _, task = world.ask(REQUESTS["delete"])
    await (await world.hands(step=away)).run_until_idle()
    await trio.sleep(60)
    await work(world)
    assert world.task(task.id).state is TaskState.DONE
    assert sum(len(pool.disks) for pool in world.pools.values()) == 1

"""Faults that the simulator's area `databases` meets only in rare seeds."""

from dataclasses import replace
from unittest.mock import patch

import pytest
import trio

from ringstead.control_data import held_tasks
from scheduler.drivers.hypervisor import NextHost, PowerAction, Refused
from scheduler.errors import ServiceError
from scheduler.leases.attempts import HELD, HOLD_AFTER, SUSPECT_AFTER
from scheduler.leases.lease import DATABASES
from scheduler.managed_databases.engine.converge import PATIENCE_S
from scheduler.managed_databases.engine.step import Step
from scheduler.managed_databases.guest_protocol import Job, Phase, Status
from scheduler.records import store
from scheduler.records.applications.databases import DatabaseRecord, DatabaseState
from scheduler.records.types import ServerRecord, TaskRecord
from scheduler.requests import databases as requests
from scheduler.requests.servers import SwitchServer
from scheduler.requests.stats import ShowCloudHealth
from scheduler.requests.tasks import RunTask
from tests.support.database_models import ModelDriver, ModelGuest
from tests.support.databases import GIB, OPERATOR, database_cloud

pytestmark = pytest.mark.slow

SHOP = requests.CreateDatabase("shop", "demo", "small", GIB, "app")


async def test_a_stalled_grant_brings_back_no_key(autojump_clock, monkeypatch):
    """Another controller has deleted the instance meanwhile."""
    async with database_cloud() as cloud:
        grant, has_stalled, goes_on = cloud.repositories.grant, trio.Event(), trio.Event()

        async def stall(*arguments):
            monkeypatch.undo()
            has_stalled.set()
            with trio.CancelScope(shield=True):
                await goes_on.wait()
                return await grant(*arguments)

        monkeypatch.setattr(cloud.repositories, "grant", stall)
        await cloud.ask(SHOP)
        await has_stalled.wait()
        cloud.scope.cancel()
        await cloud.start("two")
        await cloud.delete("shop")
        goes_on.set()
        await trio.sleep(1)
        assert cloud.repositories.keys == {}


async def test_older_records_build_nothing_on_a_volume_with_data(autojump_clock):
    """Not even before the hosts have answered: the rollback of that build would delete the volume."""
    async with database_cloud() as cloud:
        await cloud.ask(SHOP)
        saved, shop = cloud.world.save(), await cloud.settled("shop")
        cloud.scope.cancel()
        cloud.world.go_back(saved)
        cloud.repositories.buckets.clear()  # or the backups would show the data
        await cloud.start()
        cloud.controller.tools.pools.links["p1"].inventory = None
        assert "`ringstead reconcile`" in (await cloud.settled("shop")).record.fault
        assert cloud.world.records(TaskRecord) == []
        assert shop.record.volume_id in {disk.disk_id for disk in cloud.pool.disks.values()}


async def test_older_records_build_nothing_while_the_volumes_host_is_away(autojump_clock):
    """The backups show that the instance has had data. They can be restored, and a deletion needs force."""
    async with database_cloud() as cloud:
        await cloud.ask(SHOP)
        saved, _ = cloud.world.save(), await cloud.settled("shop")
        cloud.scope.cancel()
        cloud.world.go_back(saved)
        cloud.pool.vms.clear()
        cloud.pool.disks.clear()
        await cloud.start()
        assert "restore the instance" in (await cloud.settled("shop")).record.fault
        assert cloud.world.records(TaskRecord) == []
        await cloud.create("again", source="shop")
        await assert_deletion_waits(cloud, "shop")
        await cloud.delete("shop", force=True)


async def assert_deletion_waits(cloud, name):
    await cloud.ask(requests.DeleteDatabase(name, "demo"))
    await trio.sleep(40)
    assert "--force" in (await cloud.show(name)).record.fault


async def test_a_held_build_makes_no_second_volume(autojump_clock):
    """The host that has the first one is away."""
    saved = []

    async def step(*_):
        if not saved and cloud.world.records(TaskRecord):
            saved.append(cloud.world.save())

    async with database_cloud() as cloud:
        cloud.scope.cancel()
        await cloud.start(step=step)
        await cloud.create("shop")
        cloud.scope.cancel()
        cloud.world.go_back(held_tasks.with_tasks_held(saved[0], held_tasks.RESTORED))
        host = cloud.pool.vms.popitem()[1].host
        cloud.pool.hosts[host] = replace(cloud.pool.hosts[host], live=False)
        cloud.pool.disks.clear()
        await cloud.start()
        await cloud.ask(RunTask(1), OPERATOR)
        await trio.sleep(30)
        assert "a host that does not answer" in (await cloud.show("shop")).record.fault
        assert not cloud.pool.disks
        await assert_deletion_waits(cloud, "shop")


async def test_a_restore_whose_guest_fell_silent_may_have_data(autojump_clock, monkeypatch):
    """The guest has its source, so its users may have committed since. It has taken no backup yet."""
    answer = ModelGuest.answer

    def fall_silent(guest, verb, call):
        guest.is_silent |= verb == "Configure" and bool(call["source"])
        return answer(guest, verb, call)

    async with database_cloud() as cloud:
        await cloud.create("shop")
        await cloud.delete("shop")
        monkeypatch.setattr(ModelGuest, "answer", fall_silent)
        monkeypatch.setattr(ModelGuest, "_archive", lambda _: False)
        monkeypatch.setattr("scheduler.managed_databases.engine.converge.SILENT_S_MAX", 10)
        await cloud.ask(requests.CreateDatabase("again", "demo", source="shop"))
        await trio.sleep(40)
        again = await cloud.show("again")
        assert (again.record.has_data, again.record.state) == (False, DatabaseState.BUILDING)
        assert "has not answered" in again.record.fault
        await assert_deletion_waits(cloud, "again")

        monkeypatch.setattr(ModelGuest, "answer", answer)
        monkeypatch.setattr(ModelGuest, "status", lambda *_: Status(Phase.STARTING))  # its volume is not mounted yet
        cloud.guest(again).is_silent = False
        await trio.sleep(40)
        assert (await cloud.show("again")).record.report.phase == "starting"


@pytest.mark.parametrize("stage", ["create", "start", "undo"])
async def test_a_held_build_is_not_rolled_back(autojump_clock, stage):
    """The restored records are from that stage. When the build fails it is held again, and can still succeed."""
    saved, errors = {}, [NextHost("the host is full")]

    async def step(verb, *_):
        if verb != "database":
            for task in cloud.world.records(TaskRecord):
                saved.setdefault(task.stage, cloud.world.save())
        if verb == "power" and errors:
            raise errors.pop()

    async with database_cloud() as cloud:
        cloud.scope.cancel()
        await cloud.start(step=step)
        await cloud.create("shop")
        cloud.scope.cancel()
        disks = {*cloud.pool.disks}
        cloud.world.go_back(held_tasks.with_tasks_held(saved[stage], held_tasks.RESTORED))
        errors.append(Refused("the host is full"))
        await cloud.start(step=step)
        await cloud.ask(RunTask(1), OPERATOR)
        await trio.sleep(30)
        assert "keeps the database's volume: the host is full" in (await cloud.show("shop")).record.fault
        errors.clear()
        await cloud.ask(RunTask(1), OPERATOR)
        assert (await cloud.settled("shop")).is_healthy
        assert {*cloud.pool.disks} == disks


async def test_a_change_ends_if_the_guest_was_shut_down_for_a_forgotten_deletion(autojump_clock):
    """The fault names the remedies."""
    async with database_cloud() as cloud:
        cloud.guest(await cloud.create("shop")).is_finished = True
        await cloud.ask(requests.UpdateDatabase("shop", "demo", retention_days=3))
        assert "shut down for a deletion" in (await cloud.settled("shop")).record.fault


async def test_a_deletion_ends_if_its_servers_tasks_are_forgotten(autojump_clock, monkeypatch):
    """A wrong clock can remove them as soon as the server is gone."""
    async with database_cloud() as cloud:
        server_id, tasks = (await cloud.create("shop")).record.server_id, Step.tasks

        async def remembered(step, subject):
            is_forgotten = subject == server_id and not cloud.world.records(ServerRecord)
            return [] if is_forgotten else await tasks(step, subject)

        monkeypatch.setattr(Step, "tasks", remembered)
        await cloud.delete("shop")
        assert (cloud.pool.vms, cloud.pool.disks) == ({}, {})


async def test_a_deletion_ends_if_its_disk_is_refused_more_room(autojump_clock, monkeypatch):
    """The last transactions are archived from the disk as it is."""
    refused = []

    async def refuse(driver, disk_id, size_bytes):
        refused.append(size_bytes)
        raise Refused("the storage is full")

    async with database_cloud() as cloud:
        guest = cloud.guest(await cloud.create("shop"))
        guest.commit("last")
        guest.is_silent = True
        monkeypatch.setattr(ModelDriver, "resize_disk", refuse)
        await cloud.ask(requests.DeleteDatabase("shop", "demo"))
        await cloud.ask(requests.ResizeDatabase("shop", "demo", size_bytes=2 * GIB))
        await trio.sleep(60)
        assert set(refused) == {2 * GIB}
        guest.is_silent = False
        await cloud.gone("shop")
        monkeypatch.undo()
        assert cloud.guest(await cloud.create("again", source="shop")).values == ["last"]


async def test_a_copy_of_a_silent_instance_fails(autojump_clock, monkeypatch):
    """Until then that instance can't be deleted."""
    monkeypatch.setattr("scheduler.managed_databases.engine.converge.SILENT_S_MAX", 2 * DATABASES.length_s)
    async with database_cloud() as cloud:
        cloud.guest(await cloud.create("shop")).is_silent = True
        await cloud.add_image("16.1")
        await cloud.ask(requests.UpgradeDatabase("shop", "demo", "16", "new"))
        assert (await cloud.settled("new")).record.state is DatabaseState.ERROR
        await cloud.delete("shop", force=True)


async def test_a_finished_copy_needs_no_export(autojump_clock):
    """The records are from before its export, and its source is gone."""
    async with database_cloud() as cloud:
        await cloud.create("shop")
        await cloud.add_image("16.1")
        new = (await cloud.do(requests.UpgradeDatabase("shop", "demo", "16", "new"))).record
        await cloud.delete("shop")
        with cloud.world.engine.begin() as connection:
            store.change(connection, DatabaseRecord, new.id, source=replace(new.source, view=""))
        await cloud.ask(requests.RestartDatabase("new", "demo"))
        assert not (await cloud.settled("new")).record.fault


async def test_a_wrong_clock_starts_no_test_restore(autojump_clock):
    """Its result would lie in the future, and put off all later tests."""
    async with database_cloud() as cloud:
        await cloud.create("shop")
        cloud.scope.cancel()
        await cloud.start(now_s=lambda: cloud.world.now_s() + 1e8, is_time_agreed=lambda: False)
        await trio.sleep(40)
        assert [each.last_test.at_s for each in cloud.world.records(DatabaseRecord)] == [0]


async def test_a_long_restore_has_no_fault(autojump_clock, monkeypatch):
    """A fault would make it count as stuck, and end the command that waits for it."""
    async with database_cloud() as cloud:
        await cloud.create("shop")
        monkeypatch.setattr("scheduler.managed_databases.engine.converge.PATIENCE_S", -1)
        with patch.object(Step, "record_progress", autospec=True, side_effect=Step.record_progress) as record_progress:
            await cloud.create("again", source="shop")
        assert {each.kwargs["fault"] for each in record_progress.call_args_list} == {""}


async def test_a_slow_initdb_has_no_fault(autojump_clock, monkeypatch):
    async with database_cloud() as cloud:
        prepare, end_s = ModelGuest._prepare, trio.current_time() + 2 * PATIENCE_S
        monkeypatch.setattr(ModelGuest, "_prepare", lambda *args: trio.current_time() > end_s and prepare(*args))
        with patch.object(Step, "record_progress", autospec=True, side_effect=Step.record_progress) as record_progress:
            await cloud.create("shop")
        assert {each.kwargs["fault"] for each in record_progress.call_args_list} == {""}


async def test_a_copy_of_an_instance_without_a_server_fails(autojump_clock):
    """The controller's database was restored, and has forgotten that server."""
    async with database_cloud() as cloud:
        shop = await cloud.create("shop", version="15")
        await cloud.add_image("16.1")
        await cloud.ask(requests.UpgradeDatabase("shop", "demo", "16", "copy"))
        cloud.world.ask(lambda each: store.change(each.connection, DatabaseRecord, shop.record.id, server_id="gone"))
        assert "the server of shop has no record" in (await cloud.settled("copy")).record.fault
        with pytest.raises(ServiceError, match="the server of shop has no record"):
            await cloud.ask(requests.UpgradeDatabase("shop", "demo", "16", "another"))


async def test_a_copy_of_a_held_instance_that_is_stopped_fails(autojump_clock, monkeypatch):
    """No worker renews the report of that instance."""
    monkeypatch.setattr("scheduler.managed_databases.engine.converge.SILENT_S_MAX", 2 * DATABASES.length_s)
    async with database_cloud() as cloud:
        shop = (await cloud.create("shop")).record
        await cloud.add_image("16.1")
        cloud.world.ask(lambda each: store.change(each.connection, DatabaseRecord, shop.id, fault=HELD))
        await cloud.ask(SwitchServer(shop.server_id, "demo", PowerAction.SHUT_DOWN), OPERATOR)
        await trio.sleep(10)
        await cloud.ask(requests.UpgradeDatabase("shop", "demo", "16", "copy"))
        assert (await cloud.settled("copy")).record.fault == "shop exports nothing: the instance's server is stopped"


@pytest.mark.parametrize("stuck", ["export", "import"])
async def test_a_copy_that_makes_no_progress_fails_at_its_deadline(autojump_clock, monkeypatch, stuck):
    async with database_cloud() as cloud:
        await cloud.create("shop", test_every_days=0)
        await cloud.add_image("16.1")
        if stuck == "export":
            monkeypatch.setattr(ModelGuest, "_run_job", lambda _, job_id, kind: Job(job_id, "running"))
        else:
            monkeypatch.setattr(ModelGuest, "_prepare", lambda *_: None)
        await cloud.ask(requests.UpgradeDatabase("shop", "demo", "16", "copy"))
        await trio.sleep(70)
        waiting = (await cloud.show("copy")).record
        assert waiting.state is DatabaseState.BUILDING
        asked_s = waiting.created_s - 3 * 86400
        cloud.world.ask(lambda each: store.change(each.connection, DatabaseRecord, waiting.id, created_s=asked_s))
        failed = (await cloud.settled("copy")).record
        assert failed.fault == f"the copy of shop had not ended after 3 days; it was {waiting.stage}"


@pytest.mark.parametrize("way_out", ["restart", "delete"])
async def test_a_deadly_instance_is_held_and_its_neighbour_is_not(autojump_clock, way_out):
    """Its owner and the operator are told. A restart continues its build, and a deletion works."""
    died = trio.Event()

    async def deadly(verb, _step, subject):
        if verb == "guest" and subject == shop.record.server_id:
            died.set()
            await trio.sleep_forever()

    async with database_cloud() as cloud:
        await cloud.create("other")
        shop = await cloud.ask(SHOP)
        for death_count in range(20):  # noqa: B007
            cloud.scope.cancel()
            died = trio.Event()
            await cloud.start(step=deadly)
            with trio.move_on_after(100):
                await died.wait()
            if not died.is_set():
                break
        assert death_count <= SUSPECT_AFTER + HOLD_AFTER
        assert (await cloud.show("shop")).record.fault == f"{HELD}. Restart the instance to go on, or delete it"
        concerns = (await cloud.ask(ShowCloudHealth(), OPERATOR)).concerns
        assert [(each.kind, each.subject) for each in concerns if HELD in each.text] == [
            ("database-stuck", shop.record.id)
        ]
        await cloud.do(requests.RestartDatabase("other", "demo"))
        cloud.scope.cancel()
        await cloud.start()
        await (cloud.do(requests.RestartDatabase("shop", "demo")) if way_out == "restart" else cloud.delete("shop"))

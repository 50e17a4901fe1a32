"""Schedules of many servers and short intervals: slots, retries, pruning, tests and the quota."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, patch

import pytest
import trio
from trio.testing import MockClock

from scheduler.backups.policy import DAY_S
from scheduler.errors import ErrorKind, ServiceError
from scheduler.lifecycle.backups import agenda, counting, slots
from scheduler.lifecycle.backups.operations import create_backup
from scheduler.lifecycle.backups.schedules import ScheduleSettings
from scheduler.lifecycle.health.facts import backup_problems, read_facts
from scheduler.records import store
from scheduler.records.schema import open_database
from scheduler.records.types import ServerRecord, ServerState, TaskState
from scheduler.records.volume.backups import BackupRecord, BackupState, ScheduleRecord
from scheduler.requests import backups, projects, tasks, volumes
from tests.scheduler.backups.fleet import BACKUP_BYTES, MIDNIGHT_S, Fleet
from tests.scheduler.lifecycle.world import MIB

pytestmark = pytest.mark.medium


async def problems(fleet: Fleet) -> list[str]:
    """What `backup status` says, which the cloud's health must say too."""
    found = [each.problem for each in await fleet.ask(backups.ShowProtection()) if each.problem]
    facts = await read_facts(fleet.tools, fleet.controller.servers)
    assert [text for _, text in await backup_problems(fleet.tools, facts)] == found
    return found


@pytest.mark.slow
async def test_each_server_gets_each_minute_within_its_hosts_limit(autojump_clock: MockClock) -> None:
    """A host's twenty backups of ten seconds fit into a minute only if each free slot is used at once."""
    async with Fleet(40, 2, backup_s=lambda server, is_first: 1.0 if is_first else 10.0).running() as fleet:
        await fleet.schedule()
        await trio.sleep(4 * 60 - 1)
    assert all(fleet.minutes(f"s{number}") == [0, 1, 2, 3] for number in range(40))
    assert fleet.most_at_once(lambda run: int(run.server[1:]) % 2 == 0) == slots.OF_HOST.count_max
    assert fleet.most_at_once(lambda run: True) == 2 * slots.OF_HOST.count_max


@pytest.mark.parametrize(("is_libvirt", "has_format_5"), [(False, True), (True, False)])
async def test_the_controller_limits_the_data_that_passes_it(
    autojump_clock: MockClock, is_libvirt: bool, has_format_5: bool
) -> None:
    """That is so on XCP-ng, and on libvirt hosts until the upgrade is finished."""
    async with Fleet(40, 10, is_libvirt=is_libvirt, has_format_5=has_format_5).running() as fleet:
        await fleet.schedule()
        await trio.sleep(119)
    assert fleet.most_at_once(lambda run: run.start_s < 60) == slots.OF_CONTROLLER.long_count_max
    assert fleet.most_at_once(lambda run: run.start_s >= 60) == slots.OF_CONTROLLER.count_max


async def test_first_backups_and_tests_starve_nobody(autojump_clock: MockClock) -> None:
    """Six new servers take an hour each, and the old ones' own tests take three minutes. The old ones miss no minute."""
    old = ("s0", "s1")
    async with Fleet(8, 1, backup_s=lambda server, is_first: 2.0 if server in old else 3600.0).running() as fleet:
        await fleet.schedule("old", servers=old, test_every_s=7 * DAY_S)
        await trio.sleep(70)
        await fleet.schedule("new", servers=tuple(f"s{number}" for number in range(2, 8)))
        await trio.sleep_until(6 * 60 - 1)
    assert [fleet.minutes(server) for server in old] == [list(range(6))] * 2
    assert len(fleet.of_kind("test")) == 2
    assert len([run for run in fleet.of_kind("backup") if run.server not in old]) == slots.OF_HOST.long_count_max


async def test_a_failed_backup_is_retried_within_its_minute(autojump_clock: MockClock) -> None:
    """`status` shows the failure until then."""
    async with Fleet(1, 1, fails=lambda kind, server: 60 < trio.current_time() < 70).running() as fleet:
        await fleet.schedule()
        await trio.sleep(70)
        assert ["failed: no luck" in each for each in await problems(fleet)] == [True]
        await trio.sleep(49)
        assert await problems(fleet) == []
    assert [round(run.start_s) for run in fleet.runs] == [0, 60, 75]


async def test_backups_leave_room_for_other_tasks(autojump_clock: MockClock) -> None:
    """A hundred backups that somebody asks for don't make a new volume wait."""
    async with Fleet(100, 10, backup_s=lambda server, is_first: 3600.0).running() as fleet:
        await fleet.controller.refresher.poll()
        for number in range(100):
            await fleet.ask(backups.CreateBackup("", "demo", f"s{number}"))
        work = await fleet.ask(volumes.CreateVolume("data", "demo", MIB))
        assert (await fleet.ask(tasks.WaitForTask(work.task_id, 5.0))).state is TaskState.DONE
    assert len(fleet.runs) == 64


async def test_a_frequent_schedule_freezes_for_its_first_backup_and_the_days_last(autojump_clock: MockClock) -> None:
    """A daily one freezes each time."""
    async with Fleet(1, 1, start_s=MIDNIGHT_S - 180).running() as fleet:
        often = await fleet.schedule()
        daily = await fleet.schedule("daily", every_s=DAY_S)
        await trio.sleep(5 * 60 - 1)
    assert [run.freeze for run in fleet.runs if run.schedule_id == often] == [True, False, True, False, False]
    assert [run.freeze for run in fleet.runs if run.schedule_id == daily] == [True, True]


@pytest.mark.slow
async def test_frequent_backups_thin_out_and_leave_little_behind(autojump_clock: MockClock) -> None:
    """Three hours end with the last three backups and the hours' last ones. Lists and histories show nothing else."""
    async with Fleet(1, 1).running() as fleet:
        await fleet.schedule(keep_last=3, keep_hourly=3)
        await trio.sleep(3 * 3600 + 10 * 60 - 30)
        listed = await fleet.ask(backups.ListBackups())
        assert [int(each.created_s - fleet.start_s) // 60 for each in listed] == [119, 179, 187, 188, 189]
        (source,) = await fleet.ask(backups.ListBackupSources())
        waiting = [each for each in fleet.world.records(BackupRecord) if each.state is BackupState.DELETING]
        assert 0 < len(waiting) < 15
        assert (source.count, source.stored_bytes) == (5, (5 + len(waiting)) * BACKUP_BYTES)
        assert await fleet.ask(tasks.ListHistory("s0", "demo")) == ()
    assert fleet.minutes("s0") == list(range(190))
    assert len(fleet.of_kind("prune")) == 12
    assert len(fleet.tasks()) < 40


async def test_expired_backups_go_at_once_when_their_schedule_is_paused(autojump_clock: MockClock) -> None:
    """No later backup would complete their batch."""
    async with Fleet(1, 1).running() as fleet:
        await fleet.schedule(keep_last=1)
        await trio.sleep(200)
        assert (len(fleet.world.records(BackupRecord)), fleet.of_kind("prune")) == (4, [])
        await fleet.ask(backups.SetSchedule("often", "demo", ScheduleSettings(paused=True)))
        await trio.sleep(5)
        assert len(fleet.world.records(BackupRecord)) == 1


async def test_a_prune_that_keeps_failing_does_not_spin(autojump_clock: MockClock) -> None:
    """It is repeated every ten seconds."""
    async with Fleet(1, 1, prune_s=0.0, fails=lambda kind, server: kind == "prune").running() as fleet:
        await fleet.schedule(keep_last=1)
        await trio.sleep(70)
        await fleet.ask(backups.SetSchedule("often", "demo", ScheduleSettings(paused=True)))
        await trio.sleep(35)
    assert len(fleet.of_kind("prune")) == 4


@pytest.mark.parametrize("passes", [True, False])
async def test_a_test_restore_outlasts_keep_last(autojump_clock: MockClock, passes: bool) -> None:
    """Its backup stays while it runs and afterwards, so that it is not repeated and its result stays in `status`."""
    async with Fleet(1, 1, fails=lambda kind, server: kind == "test" and not passes).running() as fleet:
        await fleet.schedule(keep_last=1, test_every_s=7 * DAY_S)
        await trio.sleep(20 * 60 - 1)
        tested, newest = await fleet.ask(backups.ListBackups())
        assert (bool(tested.tested_s), bool(newest.tested_s)) == (True, False)
        assert ["did not boot" in each for each in await problems(fleet)] == ([] if passes else [True])
    assert len(fleet.of_kind("test")) == 1
    assert fleet.minutes("s0") == list(range(20))


async def test_two_schedules_lock_and_expire_their_own_backups(autojump_clock: MockClock) -> None:
    """Frequent backups are locked briefly and go when that ends. The daily one stays, with its long lock."""
    async with Fleet(1, 1).running() as fleet:
        await fleet.schedule("daily", every_s=DAY_S, lock_s=30 * DAY_S, keep_last=1)
        await fleet.schedule(lock_s=150, keep_last=1)
        await trio.sleep(10 * 60 + 40)
        listed = await fleet.ask(backups.ListBackups())
    found = [(int(each.created_s - fleet.start_s) // 60, each.locked_until_s - each.created_s) for each in listed]
    assert found == [(0, 30 * DAY_S), (9, 150), (10, 150)]


async def test_a_quota_stops_new_backups_and_nothing_else(autojump_clock: MockClock) -> None:
    """`status` says why. Retention and deletion make room, and the schedule goes on."""
    async with Fleet(1, 1).running() as fleet:
        await fleet.ask(projects.SetNetworkQuota("demo", {"backup_bytes": 3 * BACKUP_BYTES}))
        await fleet.schedule(keep_last=5)
        await trio.sleep(5 * 60 + 10)
        assert fleet.minutes("s0") == [0, 1, 2]
        assert ["take 3.0 MiB, and its quota is 3.0 MiB" in each for each in await problems(fleet)] == [True]
        with pytest.raises(ServiceError) as refusal:
            await fleet.ask(backups.CreateBackup("", "demo", "s0"))
        assert refusal.value.kind is ErrorKind.QUOTA
        await fleet.ask(backups.DeleteBackup((await fleet.ask(backups.ListBackups()))[0].name, "demo"))
        await trio.sleep(20)
        assert fleet.minutes("s0") == [0, 1, 2, 5]
        await fleet.ask(backups.SetSchedule("often", "demo", ScheduleSettings(keep_last=2)))
        await trio.sleep_until(9 * 60 + 30)
        assert fleet.minutes("s0") == [0, 1, 2, 5, 6, 7, 8, 9]
        assert await problems(fleet) == []
        assert (await fleet.ask(projects.ShowNetworkQuota("demo"))).used["backup_bytes"] == 2 * BACKUP_BYTES


async def test_hourly_retention_waits_for_the_upgrade(autojump_clock: MockClock) -> None:
    """A controller of release 0.4 would delete the hourly backups."""
    async with Fleet(1, 1, has_format_5=False).running() as fleet:
        with pytest.raises(ServiceError, match="upgrade finish"):
            await fleet.schedule(keep_hourly=24)
        await fleet.schedule(keep_hourly=0)


async def test_rounds_look_only_at_sources_that_have_changed(autojump_clock: MockClock) -> None:
    """One server's minutes don't cost a look at the twenty others."""
    async with Fleet(21, 3).running() as fleet:
        await fleet.schedule("daily", every_s=DAY_S)
        await fleet.schedule(servers=("s0",))
        await trio.sleep(50)
        with patch.object(agenda.Agenda, "look", autospec=True, side_effect=agenda.Agenda.look) as look:
            await trio.sleep(5 * 60)
    assert Counter(call.args[2] for call in look.call_args_list) == {"s0": 5}


async def test_retention_goes_by_the_stored_schedule(autojump_clock: MockClock) -> None:
    """Another controller has raised `keep_last` since the planner read the schedules."""
    async with Fleet(1, 1).running() as fleet:
        schedule_id = await fleet.schedule(keep_last=1)
        await trio.sleep(61)
        with fleet.world.engine.begin() as connection:
            store.change(connection, ScheduleRecord, schedule_id, keep_last=2)
        await trio.sleep(30)
        assert len(await fleet.ask(backups.ListBackups())) == 2


@pytest.mark.parametrize("jump_s", [-400 * DAY_S, 400 * DAY_S])
async def test_schedules_go_on_after_a_jump_of_the_clock(autojump_clock: MockClock, jump_s: int) -> None:
    """What the planner remembers has times of the old clock."""
    async with Fleet(1, 1).running() as fleet:
        await fleet.schedule()
        await trio.sleep(90)
        fleet.start_s += jump_s
        await trio.sleep(149)
    assert fleet.minutes("s0") == [0, 1, 1, 2, 3]


async def test_a_schedule_that_fails_is_not_hidden_by_another(autojump_clock: MockClock) -> None:
    """The hourly backup has the long lock, and the frequent ones after it succeed."""
    async with Fleet(1, 1, fails=lambda kind, server: trio.current_time() < 30).running() as fleet:
        await fleet.schedule("hourly", every_s=3600, lock_s=DAY_S)
        await fleet.schedule()
        await trio.sleep(150)
        assert ["failed: no luck" in each for each in await problems(fleet)] == [True]


async def test_a_first_backup_is_late_from_when_the_schedule_covers_its_source(autojump_clock: MockClock) -> None:
    """The servers are old, and no first backup ends. `s1` gets its tag later, and `s2` has no disks."""
    fleet = Fleet(3, 1, backup_s=lambda server, is_first: 3600.0)
    with fleet.world.engine.begin() as connection:
        store.change(connection, ServerRecord, "s1", tags=[])
        store.change(connection, ServerRecord, "s2", state=ServerState.ERROR)
    late = "schedule often is more than one interval behind with its first backup"
    async with fleet.running():
        await fleet.schedule()
        await trio.sleep(110)
        assert await problems(fleet) == []
        with fleet.world.engine.begin() as connection:
            store.change(connection, ServerRecord, "s1", tags=["all"], updated_s=fleet.tools.now_s())
        await trio.sleep(20)
        assert await problems(fleet) == [late]
        await trio.sleep(110)
        assert await problems(fleet) == [late, late]


async def test_a_schedule_that_was_changed_under_a_wrong_clock_can_be_late(autojump_clock: MockClock) -> None:
    async with Fleet(1, 1, backup_s=lambda server, is_first: 3600.0).running() as fleet:
        await fleet.schedule()
        with fleet.world.engine.begin() as connection:
            (schedule,) = store.all_of(connection, ScheduleRecord)
            store.change(connection, ScheduleRecord, schedule.id, changed_s=fleet.tools.now_s() + 400 * DAY_S)
        await trio.sleep(130)
        assert await problems(fleet) == ["schedule often is more than one interval behind with its first backup"]


async def test_a_missing_first_backup_is_not_hidden_by_another_schedule(autojump_clock: MockClock) -> None:
    """The daily schedule has a good backup, which is newer than two minutes."""
    async with Fleet(1, 1, backup_s=lambda server, is_first: 2.0 if is_first else 3600.0).running() as fleet:
        await fleet.schedule("daily", every_s=DAY_S)
        await fleet.schedule()
        await trio.sleep(130)
        with fleet.world.engine.begin() as connection:
            (daily,) = store.all_of(connection, BackupRecord, state=BackupState.AVAILABLE)
            store.change(connection, BackupRecord, daily.id, created_s=fleet.tools.now_s())
        assert await problems(fleet) == ["schedule often is more than one interval behind with its first backup"]


async def test_manual_backups_do_not_stop_the_schedules(autojump_clock: MockClock) -> None:
    """Somebody queues slow backups of four servers on the host, and several of each."""
    async with Fleet(5, 1, backup_s=lambda server, is_first: 2.0 if server == "s0" else 3600.0).running() as fleet:
        for number in range(12):
            await fleet.ask(backups.CreateBackup(f"b{number}", "demo", server=f"s{1 + number % 4}"))
        await fleet.schedule(servers=("s0",))
        await trio.sleep(179)
    assert fleet.minutes("s0") == [0, 1, 2]


async def test_schedules_go_on_while_manual_backups_fill_the_executor(autojump_clock: MockClock) -> None:
    """A test restore and a prune start too. The one would keep its slot, and the other its source's queue."""
    async with Fleet(71, 10, backup_s=lambda server, is_first: 2.0 if server == "s0" else 86400.0).running() as fleet:
        for number in range(1, 71):
            await fleet.ask(backups.CreateBackup("", "demo", f"s{number}"))
        await fleet.schedule(servers=("s0",), every_s=900, keep_last=1, test_every_s=900)
        await trio.sleep(2 * 900 + 60)
    assert fleet.minutes("s0") == [0, 15, 30]
    assert {run.kind for run in fleet.runs if run.server == "s0"} == {"backup", "test", "prune"}
    assert len([run for run in fleet.runs if run.server != "s0"]) == 64


async def test_retention_keeps_the_backup_that_was_made_last(autojump_clock: MockClock) -> None:
    """The clock has gone back, so another has the latest date."""
    async with Fleet(1, 1).running() as fleet:
        await fleet.schedule(keep_last=1)
        await trio.sleep(70)
        fleet.start_s -= 200
        await fleet.ask(backups.SetSchedule("often", "demo", ScheduleSettings(paused=True)))
        (schedule,) = fleet.world.records(ScheduleRecord)
        server = fleet.world.server("s0")
        last, _ = await fleet.controller.request(lambda t: create_backup(t, server, schedule_id=schedule.id))
        await fleet.ask(backups.SetSchedule("often", "demo", ScheduleSettings(paused=False)))
        await trio.sleep(30)
        assert [each.id == last.id for each in await fleet.ask(backups.ListBackups())] == [True, False]


@pytest.mark.cluster
async def test_schedules_work_on_postgresql(autojump_clock: MockClock, postgresql: Any) -> None:
    """This runs every query of the planner, the lists, the health and the usage."""
    url = postgresql.new_url()
    engine = open_database(url)
    try:
        async with Fleet(1, 1, engine=engine).running() as fleet:
            await fleet.ask(projects.SetNetworkQuota("demo", {"backup_bytes": 1 << 40}))
            await fleet.schedule(keep_last=2, every_s=300, test_every_s=DAY_S)
            await trio.sleep(30 * 60 - 30)
            tested, earlier, newest = await fleet.ask(backups.ListBackups(source="s0"))
            page = backups.ListBackups(newest=1, before_s=newest.created_s, before_id=newest.id)
            assert await fleet.ask(page) == (earlier,)
            assert [(each.count, each.oldest_s) for each in await fleet.ask(backups.ListBackupSources())] == [
                (3, tested.created_s)
            ]
            assert [each.task.kind for each in await fleet.ask(tasks.ListHistory("s0", "demo"))] == ["backup-test"]
            assert (await problems(fleet), len(fleet.of_kind("prune"))) == ([], 1)
            objects = SimpleNamespace(sizes=AsyncMock(return_value={"one": 1 << 30}))
            await counting.count_sources(replace(fleet.tools, backups=objects))
            now_s = fleet.tools.now_s()
            await fleet.controller.read(lambda c: counting.sample(c, now_s - 3600, fleet.tools.new_id))
            assert (await fleet.ask(projects.ShowUsage(0, now_s))).backup_gib_hours == {"demo": pytest.approx(3)}
    finally:
        engine.dispose()
        postgresql.drop(url)

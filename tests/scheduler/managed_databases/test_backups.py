"""Restores, named backups, test restores and retention, with model guests."""

import pytest
import trio

from scheduler.errors import ServiceError
from scheduler.records.applications.databases import DatabaseBackupState, DatabaseRecord, DatabaseState
from scheduler.records.types import ServerRecord
from scheduler.requests import databases as requests
from scheduler.requests.backups import ShowProtection
from scheduler.requests.stats import ShowCloudHealth
from tests.support.databases import OPERATOR, database_cloud

pytestmark = pytest.mark.slow
DAY_S = 86400


def leap(cloud, seconds):
    """The time of day jumps, so that no poll runs meanwhile."""
    now_s = cloud.world.now_s
    cloud.world.now_s = lambda: now_s() + seconds
    vars(cloud.service.tools)["now_s"] = cloud.world.now_s


@pytest.mark.fast
async def test_a_restore_has_what_was_committed_before_its_moment(autojump_clock):
    """The moment may be newer than the archive, and the new instance has the old one's properties."""
    async with database_cloud() as cloud:
        shop = await cloud.create("shop", flavor="medium", settings={"work_mem": "9MB"}, retention_days=3)
        await trio.sleep(2)
        moment_s = cloud.guest(shop).commit("before")
        await trio.sleep(1)
        cloud.guest(shop).commit("after")
        before = await cloud.create("before", source="shop", moment_s=moment_s)
        assert cloud.guest(before).values == ["before"]
        record = before.record
        assert (record.flavor, record.settings, record.retention_days) == ("medium", {"work_mem": "9MB"}, 3)
        assert before.repository.bucket != shop.repository.bucket
        assert cloud.guest(await cloud.create("latest", source="shop")).values == ["before", "after"]


@pytest.mark.parametrize("offset_s", [-3600, 3600])
async def test_a_moment_outside_the_range_is_refused_with_the_range(offset_s, autojump_clock):
    """The range is rounded inward."""
    async with database_cloud() as cloud:
        await cloud.create("shop")
        await trio.sleep(70)
        request = requests.CreateDatabase("x", "demo", source="shop", moment_s=cloud.world.now_s() + offset_s)
        with pytest.raises(ServiceError, match=r"from 2023-11-14 22:13:\d\d UTC to 2023-11-14 22:14:\d\d UTC"):
            await cloud.ask(request)


async def test_backups_outlive_their_instance_until_their_retention_ends(autojump_clock):
    """They have its last transaction, also when its name is used again."""
    async with database_cloud() as cloud:
        shop = await cloud.create("shop", retention_days=2, test_every_days=0)
        await trio.sleep(2)
        moment_s = cloud.guest(shop).commit("last")
        await cloud.delete("shop")
        await trio.sleep(2)
        await cloud.create("shop", test_every_days=0)
        leap(cloud, DAY_S)
        await trio.sleep(310)
        assert cloud.guest(await cloud.create("old", source="shop", moment_s=moment_s)).values == ["last"]
        leap(cloud, DAY_S)
        await trio.sleep(310)
        assert shop.repository.bucket not in cloud.repositories.buckets
        assert shop.record.id not in {each.id for each in await cloud.ask(requests.ListDatabaseRepositories("demo"))}


async def test_a_named_backup_restores_its_moment_and_expires_with_it(autojump_clock):
    """An incremental one has the last as its parent."""
    async with database_cloud() as cloud:
        shop = await cloud.create("shop", retention_days=1, test_every_days=0)
        for name in ("first", "second"):
            cloud.guest(shop).commit(name)
            await cloud.ask(requests.CreateDatabaseBackup(name, "demo", "shop", is_incremental=True))
            await trio.sleep(5)
        second, first = await cloud.ask(requests.ListDatabaseBackups("demo"))
        assert (first.parent_id, second.parent_id, second.state) == ("", first.id, DatabaseBackupState.COMPLETED)
        assert cloud.guest(await cloud.create("old", backup="first", test_every_days=0)).values == ["first"]
        leap(cloud, DAY_S + 60)
        await trio.sleep(90)
        assert await cloud.ask(requests.ListDatabaseBackups("demo")) == ()


async def test_a_restore_inherits_the_growth_limit_and_the_schedules(autojump_clock):
    """Also from a deleted instance. Options outrank them, and a test restore has none."""

    def upkeep(record):
        return record.size_bytes_max >> 30, record.backup_every_hours, record.test_every_days

    async with database_cloud() as cloud:
        await cloud.create("shop", size_bytes_max=3 << 30, is_public=True)
        await cloud.do(requests.UpdateDatabase("shop", "demo", backup_every_hours=6, test_every_days=0))
        await cloud.ask(requests.TestDatabaseRestore("shop", "demo"))
        with trio.fail_after(60):
            while not (scratch := [each for each in cloud.world.records(DatabaseRecord) if each.tested_id]):
                await trio.sleep(0.01)
        assert upkeep(scratch[0]) == (0, 24, 7)
        assert scratch[0].settings == {"max_logical_replication_workers": "0"}
        await cloud.delete("shop")
        for name, options, expected in (
            ("same", {}, (3, 6, 0)),
            ("chosen", {"size_bytes_max": 0, "test_every_days": 2}, (0, 6, 2)),
            ("large", {"size_bytes": 4 << 30}, (0, 6, 0)),
        ):
            record = (await cloud.ask(requests.CreateDatabase(name, "demo", source="shop", **options))).record
            assert (upkeep(record), record.public_network_id) == (expected, "")


async def test_a_lagging_archive_is_a_problem_until_it_has_caught_up(autojump_clock):
    """It is judged by the store."""
    async with database_cloud() as cloud:
        await cloud.create("shop")
        cloud.repositories.is_up = False
        await trio.sleep(330)
        (problem,) = (await cloud.show("shop")).problems
        assert (problem.kind, "503" in problem.text) == ("archive", True)
        cloud.repositories.is_up = True
        await trio.sleep(65)
        assert (await cloud.show("shop")).problems == ()


async def test_test_restores_follow_their_schedule_and_leave_nothing(autojump_clock):
    """One that fails is a problem of the tested instance."""
    async with database_cloud() as cloud:
        await cloud.create("shop")
        leap(cloud, DAY_S)
        await trio.sleep(90)
        assert (await cloud.show("shop")).record.last_test.passed
        grant = cloud.repositories.grant
        cloud.repositories.grant = lambda project, key, bucket, _: grant(project, key, bucket, None)
        await cloud.ask(requests.TestDatabaseRestore("shop", "demo"))
        await trio.sleep(60)
        (problem,) = (await cloud.show("shop")).problems
        assert "test restore failed: pgBackRest can't read" in problem.text
        assert [each.state for each in cloud.world.records(DatabaseRecord)] == [DatabaseState.ACTIVE]
        assert (len(cloud.pool.vms), len(cloud.repositories.buckets), len(cloud.repositories.keys)) == (1, 1, 1)


async def test_status_knows_that_an_instance_with_one_copy_has_backups(autojump_clock):
    """Its server has none of its own."""
    async with database_cloud() as cloud:
        await cloud.create("shop")
        await trio.sleep(15)
        texts = [each.text for each in (await cloud.ask(ShowCloudHealth(), OPERATOR)).concerns]
        assert [each for each in texts if "shop" in each] == [
            "server shop-db of database shop has a disk with a single copy, but a backup"
        ]


async def test_backup_status_shows_an_instances_own_backups_for_its_parts(autojump_clock):
    """The scratch instance of a test restore needs none."""
    async with database_cloud() as cloud:
        await cloud.create("shop")
        await trio.sleep(15)
        await cloud.ask(requests.TestDatabaseRestore("shop", "demo"))
        with trio.fail_after(60):
            while len(cloud.world.records(ServerRecord)) < 2:
                await trio.sleep(0.01)
        (row,) = await cloud.ask(ShowProtection("demo"))
        assert (row.name, row.database, row.problem) == ("shop-db", "shop", "")
        assert row.age_s < 120
        parts = await cloud.ask(requests.ListDatabaseParts("demo"))
        assert {(each.name, each.is_test) for each in parts} == {("shop", False), ("shop", True)}
        await trio.sleep(60)
        cloud.repositories.is_up = False
        await trio.sleep(400)
        (row,) = await cloud.ask(ShowProtection("demo"))
        assert row.tested_s
        assert "not archived" in row.problem

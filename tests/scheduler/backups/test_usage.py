"""What backups take in the store."""

from __future__ import annotations

import itertools
from unittest.mock import patch

import pytest
from sqlalchemy import delete, insert

from scheduler.backups.policy import DAY_S
from scheduler.claims.history import SPANS
from scheduler.lifecycle.backups import counting, usage
from scheduler.lifecycle.backups.schedules import ScheduleSettings
from scheduler.records import store
from scheduler.records.tables import BACKUP_USAGE, BACKUPS
from scheduler.records.types import TaskRecord
from scheduler.records.volume.backups import BackupSampleRecord, BackupUsageRecord
from scheduler.requests import backups, projects
from tests.scheduler.lifecycle.world import GIB, MIB, memory_engine
from tests.scheduler.site import Site


async def shown_bytes(site: Site) -> list[int | None]:
    """The figures in the list of sources."""
    return [each.stored_bytes for each in await site.ask(backups.ListBackupSources())]


async def true_bytes(site: Site) -> int:
    """The sum of all objects of backups."""
    found = await site.objects.sizes("")
    return sum(size_bytes for name, size_bytes in found.items() if not name.startswith("keys/"))


def test_a_figure_follows_what_is_added_and_freed() -> None:
    """It never falls below zero, and a count replaces it."""
    with memory_engine().begin() as connection:
        found = []
        for added_bytes in (700, 300, -400, -5000):
            usage.add_stored(connection, "web", "demo", added_bytes)
            found.append(store.get(connection, BackupUsageRecord, "web").stored_bytes)
        assert found == [700, 1000, 600, 0]
        usage.set_stored(connection, "web", "demo", 1 << 40)
        assert store.get(connection, BackupUsageRecord, "web").stored_bytes == 1 << 40


@pytest.mark.slow
async def test_the_figure_is_that_of_the_store(site: Site) -> None:
    """That holds after backups and a deletion, and once counted also for an earlier release's backups and after a scan."""
    await site.volume("data")
    await site.backup("first", volume="data")
    site.write("data", 0)
    await site.backup("second", volume="data")
    await site.do(backups.DeleteBackup("first", "demo"))
    assert await shown_bytes(site) == [await true_bytes(site)]
    with site.engine.begin() as connection:
        connection.execute(delete(BACKUP_USAGE))
    assert await shown_bytes(site) == [None]
    await counting.count_sources(site.tools)
    assert await shown_bytes(site) == [await true_bytes(site)]

    (figure,) = site.records(BackupUsageRecord)
    with site.engine.begin() as connection:
        connection.execute(delete(BACKUPS))
        usage.set_stored(connection, figure.id, "demo", 1)
    await site.ask(backups.ScanBackups())
    await counting.count_sources(site.tools)
    assert await shown_bytes(site) == [await true_bytes(site)]

    await site.do(backups.DeleteBackup("second", "demo"))
    await counting.count_sources(site.tools)
    assert site.records(BackupUsageRecord) == []


@pytest.mark.slow
async def test_a_frequent_schedule_frees_its_expired_backups_in_one_prune(site: Site) -> None:
    """With real tasks: the test restore passes, the figure stays true, and the newest backup restores."""
    site.ahead_s = 600 - site.tools.now_s() % 600
    site.serve_nbd()
    await site.volume("data")
    settings = ScheduleSettings(volumes=("data",), every_s=600, keep_last=1)
    await site.ask(backups.CreateSchedule("often", "demo", settings))
    await site.settle()
    await site.plan()
    for number in range(3):
        site.ahead_s += 600
        content = site.write("data", number * MIB)
        await site.plan()
        await site.plan()
    tested, newest = await site.ask(backups.ListBackups())
    assert (bool(tested.tested_s), tested.test_fault) == (True, "")
    assert [task.kind for task in site.records(TaskRecord)].count("backup-prune") == 1
    assert len(await site.objects.names("manifests/")) == 2
    assert await shown_bytes(site) == [await true_bytes(site)]
    await site.do(backups.RestoreNewVolume(newest.name, "demo", "copy"))
    assert (site.read("copy"), await site.leftovers()) == (content, [])


@pytest.mark.slow
async def test_a_count_beside_a_backup_is_repeated(site: Site) -> None:
    """It would lack the bytes that the backup has added meanwhile. An undisturbed one lasts for a week."""
    await site.volume("data")
    await site.backup("first", volume="data")
    sizes = site.objects.sizes

    async def disturbed(prefix: str) -> dict[str, int]:
        found = await sizes(prefix)
        if prefix.startswith("manifests/"):
            site.write("data", 0)
            await site.do(backups.CreateBackup("", "demo", "", "data"))
        return found

    with patch.object(site.objects, "sizes", disturbed):
        await counting.count_sources(site.tools)
    assert (await shown_bytes(site), site.records(BackupUsageRecord)[0].counted_s) == ([await true_bytes(site)], 0)
    counted_s = []
    for days in (0, 6, 2):
        site.ahead_s += days * DAY_S
        await counting.count_sources(site.tools)
        counted_s.append(site.records(BackupUsageRecord)[0].counted_s)
    assert 0 < counted_s[0] == counted_s[1] < counted_s[2]


@pytest.mark.slow
async def test_backups_are_in_the_usage_report(site: Site) -> None:
    """Also for a project that has nothing else."""
    start_s = site.tools.now_s()
    with site.engine.begin() as connection:
        usage.set_stored(connection, "gone", "shop", 3 * GIB)
        counting.sample(connection, start_s, site.tools.new_id)
    site.ahead_s += DAY_S
    report = await site.ask(projects.ShowUsage(start_s, start_s + 7200))
    assert report.totals() == {"shop": {"backup_gib_hours": pytest.approx(6)}}
    assert (await site.ask(projects.ShowUsage(start_s, start_s + 7200, "demo"))).totals() == {}


@pytest.mark.slow
async def test_a_claim_without_a_project_is_not_in_the_usage_report(site: Site) -> None:
    """File readers and test restores have such claims."""
    now_s = site.tools.now_s()
    with site.engine.begin() as connection:
        for project in ("", "shop"):
            span = {"owner": f"of-{project}", "project": project, "vcpus": 1, "memory_mib": 1024, "disk_bytes": 0}
            connection.execute(insert(SPANS).values(**span, start_s=now_s - 3600))
    assert (await site.ask(projects.ShowUsage(0, now_s))).totals().keys() == {"shop"}


def test_a_sample_holds_until_the_next() -> None:
    """Changes count by the hour, an outage leaves no gap, and periods in a row add up."""
    ids = map(str, itertools.count())
    with memory_engine().begin() as connection:
        for hour, size_gib in ((1, 2), (1.5, 9), (2, 4), (3, 4), (10, 1), (10.5, 0)):
            usage.set_stored(connection, "web", "demo", size_gib * GIB)
            counting.sample(connection, hour * 3600, ids.__next__)
        assert store.count_of(connection, BackupSampleRecord) == 4
        periods = ((0, 24), (0, 5), (5, 24), (11, 24), (5, 4))
        found = [counting.gib_hours(connection, start * 3600, end * 3600) for start, end in periods]
        assert found == [{"demo": 34.5}, {"demo": 14}, {"demo": 20.5}, {}, {}]

"""Restores that start at once, on a pool in memory: what is refused, what is shown, and when the backup may go."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import asdict, dataclass, replace

import pytest
import trio

from ringstead.commands.cloud.safety import safety_pairs
from ringstead.services.controller import answers
from scheduler.backups.manifest import Manifest
from scheduler.backups.origins import backup_disk
from scheduler.backups.repository import Repository
from scheduler.backups.stored_disks import DiskOrigin
from scheduler.drivers.origins import FetchFacts
from scheduler.drivers.replication import RING_SR
from scheduler.errors import ServiceError
from scheduler.lifecycle.backups.lazy_restores import LIST_S, LOOK_S
from scheduler.pools.safety.disks import Safety
from scheduler.records import store
from scheduler.records.volume.backups import BackupDisk, BackupRecord, BackupState, SourceKind
from scheduler.requests.backups import DeleteBackup, RestoreNewVolume
from scheduler.requests.storage import ShowRingHealth
from scheduler.requests.volumes import DeleteVolume
from tests.ringstead.api.console.visitor import new_visitor
from tests.ringstead.api.support import served_api
from tests.scheduler.ring_copies import change_disk, silence
from tests.scheduler.service.test_ring_upkeep import ring_cloud
from tests.scheduler.spanning import SpanningCloud
from tests.support.small_backups import MemoryStore

GIB = 1 << 30
MANIFEST = "manifests/source/b1"
RESTORE = RestoreNewVolume("night", "demo", "data", start_now=True)


@dataclass
class Site:
    """It has the backup `night` of a volume that was not on the ring."""

    cloud: SpanningCloud
    objects: MemoryStore

    @property
    def pins(self) -> list[str]:
        return [name for name in self.objects.objects if name.startswith("pins/")]

    @property
    def disk(self):
        (disk,) = self.cloud.pool.disks.values()
        return disk

    async def report(self, **facts) -> None:
        await change_disk(self.cloud, "data", fetch=replace(self.disk.replication.fetch, **facts))


@asynccontextmanager
async def running_site() -> AsyncIterator[Site]:
    objects = MemoryStore()
    contents = (asdict(BackupDisk("source", "old", GIB, "uuid")),)
    source = SourceKind.VOLUME, "source", "old"
    record = BackupRecord("b1", "night", "demo", *source, BackupState.AVAILABLE, 0.0, contents=contents)
    await Repository(objects, "source").write_manifest(Manifest(record, ({},), {}))
    async with ring_cloud(3, backups=objects) as (cloud, driver):
        await cloud.controller.tools.database.transact(lambda connection: store.add(connection, record))
        site = Site(cloud, objects)
        create_disk = driver.create_disk

        async def create_lazy_disk(spec, progress):
            assert site.pins, "the pin comes first"
            await create_disk(spec, progress)
            driver._change(spec.disk_id, fetch=FetchFacts(spec.origin))
            return site.disk

        driver.create_disk = create_lazy_disk
        yield site


@pytest.mark.medium
async def test_a_deleted_backup_stays_until_its_disk_has_fetched_it(autojump_clock) -> None:
    async with running_site() as site:
        await site.cloud.do(RESTORE)
        origin = site.disk.replication.fetch.origin
        assert (site.disk.sr, backup_disk(origin), origin.size_bytes) == (RING_SR, DiskOrigin("source", "b1", 0), GIB)
        await site.cloud.do(DeleteBackup("night", "demo"))
        await trio.sleep(3 * LOOK_S)
        assert site.pins
        assert MANIFEST in site.objects.objects

        await change_disk(site.cloud, "data", fetch=None)
        await trio.sleep(6 * LOOK_S)
        assert site.objects.objects == {}


@pytest.mark.medium
async def test_a_pin_goes_only_when_its_disk_is_known_to_be_deleted(autojump_clock) -> None:
    """Neither hosts that are silent nor a disk that is missing are evidence."""
    async with running_site() as site:
        cloud = site.cloud
        await cloud.do(RESTORE)
        await trio.sleep(2 * LOOK_S)
        disk, hosts = site.disk, dict(cloud.pool.hosts)
        del cloud.pool.disks[disk.uuid]
        await cloud.poll()
        await trio.sleep(3 * LOOK_S)
        assert site.pins

        cloud.pool.disks[disk.uuid] = disk
        await cloud.do(DeleteVolume("data", "demo"))
        await silence(cloud, *hosts)
        await trio.sleep(3 * LOOK_S)
        assert site.pins

        cloud.pool.hosts.update(hosts)
        await cloud.poll()
        await trio.sleep(2 * LOOK_S)
        assert list(site.objects.objects) == [MANIFEST]


@pytest.mark.medium
async def test_a_pin_that_a_failed_restore_has_left_is_found(autojump_clock) -> None:
    """Pins of other kinds of holders stay."""
    async with running_site() as site:
        await trio.sleep(2 * LOOK_S)
        for holder in ("disk-never-made", "something-else"):
            await Repository(site.objects, "source").pin("b1", holder)
        await trio.sleep(LIST_S + LOOK_S)
        assert site.pins == ["pins/source/b1/something-else"]


@pytest.mark.medium
async def test_a_disk_that_is_lazy_again_gets_its_pin_back(autojump_clock) -> None:
    """As after a recovery from a copy that went away during the fetch."""
    async with running_site() as site:
        await site.cloud.do(RESTORE)
        pins, fetch = site.pins, site.disk.replication.fetch
        await trio.sleep(2 * LOOK_S)
        await change_disk(site.cloud, "data", fetch=None)
        await trio.sleep(3 * LOOK_S)
        assert not site.pins

        await change_disk(site.cloud, "data", fetch=fetch)
        await trio.sleep(2 * LOOK_S)
        assert site.pins == pins


async def test_the_disk_is_not_called_safe_and_shows_its_progress(autojump_clock) -> None:
    async with running_site() as site:

        async def status() -> tuple[str, list[str]]:
            health = await site.cloud.ask(ShowRingHealth())
            return health.text, [f"{each.text}; {each.remedy}" for each in health.troubles]

        await site.cloud.do(RESTORE)
        await site.report(fetched_bytes=GIB // 4, left_bytes=GIB // 4, is_paused=True)
        line = "1 ring disk still needs its backup, 50% fetched (volume data); "
        paused = "the fetch is paused; run `ringstead volume ring set --resume-fetch`"
        assert await status() == ("1 fetching", [line + paused])
        safety = (await site.cloud.volume("data")).safety
        assert (safety.state, safety.survives_host) == (Safety.FETCHING, True)
        shown = dict(safety_pairs(answers._safety(safety)))
        assert shown["fetched"] == "50% of backup night (256.0 MiB fetched, 256.0 MiB left), paused"

        await site.report(problem="host h1 has no store")
        assert (await status())[1][0].endswith("until the backup can be read: host h1 has no store")
        assert "h1" not in (await site.cloud.volume("data")).safety.without_hosts().fetch.problem

        await change_disk(site.cloud, "data", fetch=None)
        assert await status() == ("1 safe", [])


async def test_it_is_refused_before_the_upgrade_is_finished_and_without_a_ring(autojump_clock) -> None:
    async with running_site() as site:
        vars(site.cloud.controller.tools)["has_format_5"] = lambda: False
        with pytest.raises(ServiceError, match="needs `ringstead upgrade finish`"):
            await site.cloud.ask(RESTORE)

        del site.cloud.pool.srs[RING_SR]
        await site.cloud.poll()
        with pytest.raises(ServiceError, match="only disks on the ring can start at once"):
            await site.cloud.ask(RESTORE)
        assert (site.pins, site.cloud.pool.disks) == ([], {})


@pytest.mark.slow
async def test_the_console_offers_it(tmp_path) -> None:
    @asynccontextmanager
    async def make_cloud(folder, may):
        async with running_site() as site:
            yield site.cloud

    async with served_api(tmp_path, make_cloud=make_cloud) as api:
        member = await new_visitor(api)
        await member.press("/backups/all", "Restore as new volume", start_now="on")
        await api.cloud.idle()
        (disk,) = api.cloud.pool.disks.values()
        assert disk.replication.fetch.origin.title == "backup night"

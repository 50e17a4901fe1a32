"""What an operator is told about sectors that no copy has intact, and the command that writes them."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path

import pytest
import trio

from ringstead.api.core.rights import may
from ringstead.commands.cloud import client
from ringstead.commands.cloud.safety import safety_pairs
from ringstead.commands.cloud.volume.ring_upkeep import ring
from ringstead.processes.control import serve_control
from ringstead.services.controller import answers
from ringstead.services.controller.control_api import control_operations
from scheduler.backups.manifest import Manifest
from scheduler.backups.repository import Repository
from scheduler.backups.vhd import BLOCK_BYTES
from scheduler.drivers.origins import FetchFacts, Origin
from scheduler.drivers.replication import LostRange
from scheduler.errors import ServiceError
from scheduler.lifecycle.ring_upkeep.lost_sectors import LISTED_MAX
from scheduler.pools.safety.disks import Safety
from scheduler.pools.safety.lost import LOSSES_MAX
from scheduler.records import store
from scheduler.records.volume.backups import BackupDisk, BackupRecord, BackupState, SourceKind
from scheduler.requests.ring_upkeep import GiveUpFetches, RepairRingDisks
from scheduler.requests.servers import SnapshotServer
from scheduler.requests.storage import ShowRingHealth
from scheduler.requests.volumes import AttachVolume, SnapshotVolume
from scheduler.service.service import Caller
from tests.scheduler.service.test_ring_upkeep import RingPool, ring_cloud
from tests.scheduler.spanning import SpanningCloud
from tests.support.command_line import call

SECTOR = LostRange(8192, 4096)


class Objects(dict[str, bytes]):
    """As much of a `BackupStore` as writing and reading one backup needs."""

    async def put(self, name, data, **options):
        self[name] = data

    async def get(self, name, *, certain=True):
        return super().get(name)


@dataclass
class Site:
    """The server `web` and the volume `data` are on the ring. `written` has what each lost offset got."""

    cloud: SpanningCloud
    driver: RingPool
    objects: Objects
    lost: dict[str, list[LostRange]] = field(default_factory=dict)
    written: dict[int, bytes | None] = field(default_factory=dict)

    def disk(self, name: str):
        (disk,) = (disk for disk in self.cloud.pool.disks.values() if disk.name == name)
        return disk

    def _list(self, disk_id: str) -> None:
        self.driver._change(disk_id, lost=tuple(self.lost[disk_id][:LISTED_MAX]))

    async def lose(self, disk, *ranges: LostRange) -> None:
        self.lost[disk.disk_id] = list(ranges)
        self._list(disk.disk_id)
        await self.cloud.poll()

    async def rewrite_lost(self, disk_id, offset, length, data) -> None:
        first = self.lost[disk_id].pop(0)
        assert offset == first.offset
        assert data is None or len(data) == length
        if length < first.length:
            self.lost[disk_id].insert(0, LostRange(offset + length, first.length - length))
        self.written[offset] = data
        self._list(disk_id)

    async def back_up(self, name: str, disk, value: int, created_s: float, project: str = "demo") -> None:
        """A backup in which the disk's first block is filled with `value`, and the rest with zeros."""

        async def blocks():
            yield 0, bytes([value]) * BLOCK_BYTES

        contents = (asdict(BackupDisk(disk.disk_id, disk.name, disk.size_bytes, disk.uuid)),)
        source = SourceKind.VOLUME, disk.disk_id, disk.name
        record = BackupRecord(f"id-{name}", name, project, *source, BackupState.AVAILABLE, created_s, contents=contents)
        repository = Repository(self.objects, disk.disk_id)
        stored = await repository.write_disk(blocks(), {}, set(), lambda _: None)
        await repository.write_manifest(Manifest(record, (stored.blocks,), {}))
        await self.cloud.controller.tools.database.transact(lambda c: store.add(c, record))

    async def lines(self) -> list[str]:
        return [f"{each.text}; {each.remedy}" for each in (await self.cloud.ask(ShowRingHealth())).troubles]

    async def refusal(self, **wanted) -> str:
        with pytest.raises(ServiceError) as caught:
            await self.cloud.ask(RepairRingDisks("data", "demo", **wanted))
        return str(caught.value)


@asynccontextmanager
async def ring_site() -> AsyncIterator[Site]:
    objects = Objects()
    async with ring_cloud(3, backups=objects) as (cloud, driver):
        await cloud.create("web", storage="ring")
        await cloud.new_volume("data", storage="ring")
        site = Site(cloud, driver, objects)
        driver.rewrite_lost = site.rewrite_lost
        yield site


async def test_status_names_the_disk_the_range_the_backup_and_the_command(autojump_clock) -> None:
    """Such a disk is not safe, and `show` lists what it has lost."""
    async with ring_site() as site:
        await site.lose(site.disk("data"), SECTOR)
        await site.lose(site.disk("web root"), LostRange(0, 512), SECTOR)
        await site.back_up("older", site.disk("data"), 1, 0.0)
        await site.back_up("newer", site.disk("data"), 2, 60.0)
        of_volume, of_server = await site.lines()
        assert of_volume == (
            "volume data in project demo has lost 4 KiB at offset 8192, so reads there fail; its newest backup is newer "
            "of 1970-01-01 00:01 UTC: run `ringstead volume ring repair data --project demo --from-backup`, or use `--zero`"
        )
        assert of_server == (
            "disk web root of server web in project demo has lost 512 bytes at offset 0 and 4 KiB at offset 8192, so "
            "reads there fail; it has no backup, so fill the gap with zeros: "
            "`ringstead volume ring repair web --server --project demo --zero`"
        )
        health = await site.cloud.ask(ShowRingHealth())
        assert (health.text, health.lost_bytes) == ("2 damaged", {"disk": 8704, "snapshot": 0})
        shown = dict(safety_pairs(answers.volume(await site.cloud.volume("data"))["safety"]))
        assert (shown["lost"], shown["checksums"]) == ("4 KiB at offset 8192", "not yet")


async def test_status_counts_the_losses_that_it_does_not_list(autojump_clock) -> None:
    """The report travels to every node, so it must not grow with the disks."""
    async with ring_site() as site:
        for number in range(LOSSES_MAX + 2):
            await site.cloud.new_volume(f"v{number}", storage="ring")
            await site.lose(site.disk(f"v{number}"), SECTOR)
        lines = await site.lines()
        assert len(lines) == LOSSES_MAX + 1
        assert lines[-1].startswith("2 more disks or snapshots have lost sectors")


async def test_a_loss_that_only_a_snapshot_has_is_remedied_by_deleting_it(autojump_clock) -> None:
    """The snapshot is named once its disk is repaired, and that disk is safe."""
    async with ring_site() as site:
        await site.cloud.do(SnapshotVolume("data", "demo", "before"))
        (snapshot,) = (disk for disk in site.cloud.pool.disks.values() if disk.snapshot_of)
        await site.lose(site.disk("data"), SECTOR)
        await site.lose(snapshot, SECTOR)
        assert len(await site.lines()) == 1
        assert (await site.cloud.ask(RepairRingDisks("data", "demo", zero=True))).damaged_snapshots == ("before",)
        (line,) = await site.lines()
        assert line == (
            "snapshot before of volume data in project demo has lost 4 KiB at offset 8192, but the volume itself has "
            "not; delete the snapshot: `ringstead volume snapshot data before --project demo --delete`"
        )
        assert (await site.cloud.volume("data")).safety.state is Safety.SAFE
        assert "only its snapshot before has" in await site.refusal(zero=True)


async def test_a_servers_snapshot_is_named_as_its_user_names_it(autojump_clock) -> None:
    """Its disks have other names."""
    async with ring_site() as site:
        await site.cloud.do(SnapshotServer("web", "demo", "monday"))
        (snapshot,) = (disk for disk in site.cloud.pool.disks.values() if disk.snapshot_of)
        await site.lose(snapshot, SECTOR)
        assert (await site.lines())[0].endswith("`ringstead server snapshot web monday --project demo --delete`")


async def test_lost_sectors_get_what_the_backup_has_at_their_offset(autojump_clock) -> None:
    """The newest backup is the default. A range is cut where a backup's block ends, and a block that it lacks is zeros."""
    async with ring_site() as site:
        await site.back_up("older", site.disk("data"), 1, 0.0)
        await site.back_up("newer", site.disk("data"), 2, 60.0)
        for backup, value in (("", b"\2"), ("older", b"\1")):
            await site.lose(site.disk("data"), LostRange(BLOCK_BYTES - 512, 1024))
            assert (await site.cloud.ask(RepairRingDisks("data", "demo", backup=backup))).is_done
            assert site.written == {BLOCK_BYTES - 512: value * 512, BLOCK_BYTES: bytes(512)}


async def test_only_a_whole_backup_of_this_disk_is_used(autojump_clock) -> None:
    """One from before a rebuild has to be named. Nothing is written after a refusal, and members may not ask."""
    async with ring_site() as site:
        assert await site.refusal(zero=True) == "data has no lost sectors"
        await site.lose(site.disk("data"), SECTOR)
        await site.back_up("other", site.disk("web root"), 1, 0.0)
        await site.back_up("theirs", site.disk("data"), 1, 0.0, project="rival")
        assert "has no backup" in await site.refusal()
        assert "is not a backup of disk data" in await site.refusal(backup="other")
        assert "there is no backup" in await site.refusal(backup="id-theirs")
        assert "either zeros or" in await site.refusal(backup="other", zero=True)
        await site.back_up("rebuilt", replace(site.disk("data"), uuid="earlier"), 1, 0.0)
        assert "use `--from-backup rebuilt`" in await site.refusal()
        site.objects.update({name: b"rot" for name in site.objects if name.startswith("blocks/")})
        assert "does not match its checksum" in await site.refusal(backup="rebuilt")
        service = site.cloud.world.service(site.cloud.controller, may)
        with pytest.raises(ServiceError, match=r"may not|only administrators"):
            await service.ask(Caller("ann", "demo"), RepairRingDisks("data", "demo", zero=True))
        assert site.written == {}


async def test_a_repair_that_changes_nothing_ends_with_an_error(autojump_clock) -> None:
    """Otherwise the command would repeat it for ever."""

    async def ignore(*arguments) -> None:
        pass

    async with ring_site() as site:
        site.driver.rewrite_lost = ignore
        await site.lose(site.disk("data"), SECTOR)
        assert "still lists the written sectors as lost" in await site.refusal(zero=True)


async def test_the_command_goes_on_until_nothing_is_listed(memory_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Of a server, it first repairs the disks that have a backup, and then says what to do with the others."""
    socket = memory_path / "controller.control"
    monkeypatch.setattr(client.Controller, "_find", lambda _: socket)

    async def run(line: str) -> str:
        answer = await trio.to_thread.run_sync(call, ring, f"repair web --server --project demo {line}".split())
        return f"{answer.out}{answer.error}"

    async with ring_site() as site:
        await site.driver.nursery.start(serve_control, socket, control_operations(site.cloud.service))
        await site.cloud.do(AttachVolume("data", "demo", "web"))
        await site.back_up("night", site.disk("web root"), 7, 0.0)
        await site.lose(site.disk("web root"), *(LostRange(number * 1024, 512) for number in range(100)))
        await site.lose(site.disk("data"), SECTOR)
        assert await run("") == await run("--zero --from-backup") == "give either --from-backup or --zero"
        assert (await run("--from-backup=")).startswith("the name after --from-backup is empty")
        assert (await run("--from-backup")).splitlines() == [
            "web root: restored 32 KiB in 64 ranges from offset 0, as backup night had them at 1970-01-01 00:00 UTC",
            "web root: restored 18 KiB in 36 ranges from offset 65536, as backup night had them at 1970-01-01 00:00 UTC",
            "disk data has no backup; `--zero` fills its lost sectors with zeros",
        ]
        assert (await run("--zero")).startswith("data: filled 4 KiB in 1 range from offset 8192 with zeros\nweb lists")
        assert await site.lines() == []
        await site.lose(site.disk("data"), *(LostRange(number * 1024, 512) for number in range(LISTED_MAX)))
        assert "More may be lost than hosts could list" in await run("--zero")


async def test_only_a_failing_fetch_is_given_up_and_only_if_accepted(memory_path: Path, monkeypatch) -> None:
    socket = memory_path / "controller.control"
    monkeypatch.setattr(client.Controller, "_find", lambda _: socket)
    given_up = []

    async def give_up_origin(disk_id: str) -> None:
        given_up.append(disk_id)

    async def run(line: str = "") -> str:
        line = f"repair data --project demo --give-up-fetch {line}"
        answer = await trio.to_thread.run_sync(call, ring, line.split())
        return f"{answer.out}{answer.error}"

    async with ring_site() as site:
        await site.driver.nursery.start(serve_control, socket, control_operations(site.cloud.service))
        site.driver.give_up_origin = give_up_origin
        disk_id = site.disk("data").disk_id
        fetch = FetchFacts(Origin("other", "", 4096, "backup night"))
        site.driver._change(disk_id, fetch=fetch)
        assert "there is nothing to give up" in await run("--yes")

        site.driver._change(disk_id, fetch=replace(fetch, problem="its manifest is missing"))
        assert "without --from-backup and --zero" in await run("--zero --yes")
        assert "nothing was changed; --yes accepts the loss" in await run()
        with pytest.raises(ServiceError, match="have changed meanwhile"):
            await site.cloud.ask(GiveUpFetches("data", "demo", accepted=(site.disk("web root").disk_id,)))
        service = site.cloud.world.service(site.cloud.controller, may)
        with pytest.raises(ServiceError, match=r"may not|only administrators"):
            await service.ask(Caller("ann", "demo"), GiveUpFetches("data", "demo", accepted=(disk_id,)))
        assert given_up == []
        assert "data no longer waits for its backup" in await run("--yes")
        assert given_up == [disk_id]

"""Lazy disks in real disk services, which read real backups through a backup worker."""

from __future__ import annotations

from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import asdict
from random import Random

import pytest
import trio

from bench.disks.hosts import MIB, SERVER, all_current
from ringstead.settings.cluster_key import load_wire_key
from scheduler.backups.manifest import Manifest
from scheduler.backups.origins import origin_of
from scheduler.backups.repository import Repository
from scheduler.backups.stored_disks import DiskOrigin
from scheduler.backups.transfer import OpenSnapshot, StoreOrder, store_disk
from scheduler.backups.vhd import BLOCK_BYTES
from scheduler.drivers.hypervisor import HypervisorError, Refused
from scheduler.drivers.replication import LostRange
from scheduler.libvirt.blocks import allocated_blocks
from scheduler.libvirt.calls import ring
from scheduler.libvirt.model import Disk
from scheduler.libvirt.ring_disks import fetching
from scheduler.libvirt.wire import Access
from scheduler.records.volume.backups import BackupDisk, BackupRecord, BackupState, SourceKind
from tests.scheduler.libvirt.ring_disks.services import services
from tests.scheduler.libvirt.ring_disks.workers.test_processes import lending_hosts, until_workers
from tests.support.backup_worker import running_worker
from tests.support.small_backups import KEYS, MemoryStore

pytestmark = [pytest.mark.medium, pytest.mark.usefixtures("short_waits", "quick_records")]

ACCESS = Access(b"key")
SIZE_BYTES = 9 * MIB
"""It ends within a block."""
TEXT = b"a guest's secret" * 256
BLOCKS = {
    0: (TEXT + Random(1).randbytes(MIB)).ljust(BLOCK_BYTES, b"\0"),
    2: Random(2).randbytes(BLOCK_BYTES),
    4: Random(3).randbytes(MIB).ljust(BLOCK_BYTES, b"\0"),
}
CONTENT = b"".join(BLOCKS.get(index, bytes(BLOCK_BYTES)) for index in range(5))[:SIZE_BYTES]
ORIGIN = origin_of(DiskOrigin("source", "b1", 0), SIZE_BYTES, "night")


@pytest.fixture
def quick_records(monkeypatch):
    monkeypatch.setattr(fetching, "RECORD_EVERY_S", 0.05)


async def blocks():
    for block in BLOCKS.items():
        yield block


class Snapshot:
    @asynccontextmanager
    async def whole(self):
        yield list(BLOCKS), blocks()

    @asynccontextmanager
    async def open(self):
        async def read(offset, length):
            return CONTENT[offset : offset + length]

        yield OpenSnapshot(read)


async def stored_backup(backup_format: int) -> MemoryStore:
    """Return a store with ORIGIN. In format 2 it is encrypted."""
    store = MemoryStore()
    contents = (asdict(BackupDisk("source", "old", SIZE_BYTES, "uuid")),)
    source = SourceKind.VOLUME, "source", "old"
    record = BackupRecord("b1", "night", "demo", *source, BackupState.AVAILABLE, 0.0, contents=contents)
    repository = Repository(store, "source")
    if backup_format == 1:
        written = await repository.write_disk(blocks(), {}, set(), lambda _: None)
        await repository.write_manifest(Manifest(record, (written.blocks,), {}))
    else:
        order = StoreOrder("source", "b1", KEYS[0].id, 1, "source", SIZE_BYTES)
        stored = await store_disk(store, order, Snapshot(), lambda _: None)
        await repository.write_manifest(Manifest(record, (), {}, (stored.tree,), KEYS[0].id, 1))
    return store


async def create(host) -> None:
    disk = Disk("disk", "owner", "uuid", ring.RING_SR, "disk", SIZE_BYTES, copies=("sr-a", "sr-b", "sr-c"))
    await host.call(ring.CreateLazyRingDisk(disk, origin=ORIGIN))
    await host.change(unfinished=False, holder=host.name, attached_to=SERVER)


async def pause(hosts, *, is_paused: bool) -> None:
    for host in hosts:
        await host.configure(pauses_fetches=is_paused)


async def read_all(host, disk_id: str = "disk") -> bytes:
    async with host.open(disk_id, "") as disk:
        return b"".join([await disk.read(offset, MIB) for offset in range(0, SIZE_BYTES, MIB)])


@pytest.mark.parametrize("backup_format", [1, 2])
async def test_an_encrypted_disk_is_used_and_moved_while_it_fetches(tmp_path, backup_format: int) -> None:
    store = await stored_backup(backup_format)
    async with services(tmp_path, access=ACCESS, encrypts=True) as hosts, AsyncExitStack() as workers:
        a, b, c = hosts
        for host in (a, b):
            await workers.enter_async_context(running_worker(host.folder, ACCESS, store))
        await pause(hosts, is_paused=True)
        await create(a)
        await a.snapshot("old")
        async with a.open() as disk:
            await disk.write(4 * MIB + 512, TEXT)
            assert await disk.read(0, len(TEXT)) == TEXT
            await a.until(lambda each: (each.fetch.fetched_bytes, each.fetch.left_bytes) == (2 * MIB, 4 * MIB))
            assert await allocated_blocks(disk) == [0, 2, 4]

        await b.change(holder="b")
        assert await read_all(c, "old") == CONTENT
        await pause(hosts, is_paused=False)
        await b.until(lambda each: each.fetch is None and all_current(each))
        store.objects.clear()
        assert await read_all(c) == CONTENT[: 4 * MIB + 512] + TEXT + CONTENT[4 * MIB + 512 + len(TEXT) :]
        assert not [path for host in hosts for path in host.files() if TEXT[:32] in path.read_bytes()]


@pytest.mark.parametrize("backup_format", [1, 2])
async def test_a_damaged_block_is_lost_and_the_others_are_fetched(tmp_path, backup_format: int) -> None:
    store = await stored_backup(backup_format)
    largest = max(store.objects, key=lambda name: len(store.objects[name]))
    store.objects[largest] = store.objects[largest][:-1]
    async with services(tmp_path, access=ACCESS) as (a, _, _), running_worker(a.folder, ACCESS, store):
        await create(a)
        await a.until(lambda each: each.fetch is None and each.lost == (LostRange(4 * MIB, 2 * MIB),))
        async with a.open() as disk:
            assert await disk.read(8 * MIB, MIB) == CONTENT[8 * MIB :]
            with pytest.raises(HypervisorError):
                await disk.read(5 * MIB, 512)


async def test_a_missing_worker_or_manifest_is_reported_and_loses_nothing(tmp_path) -> None:
    store = await stored_backup(2)
    manifest = store.objects.pop("manifests/source/b1")
    async with services(tmp_path, access=ACCESS) as (a, _, _):
        await create(a)
        await a.until(lambda each: "the backup worker of host a does not answer" in each.fetch.problem)
        async with running_worker(a.folder, ACCESS, store):
            await a.until(lambda each: "the manifest of backup b1 is missing" in each.fetch.problem)
            store.objects["manifests/source/b1"] = manifest
            await a.until(lambda each: each.fetch is None)
        assert await read_all(a) == CONTENT


async def test_no_lazy_disk_is_made_that_an_earlier_release_could_open(tmp_path) -> None:
    async with services(tmp_path, checksums=False) as (a, _, _):
        with pytest.raises(Refused, match="cannot start a disk from its backup yet"):
            await create(a)
        assert await a.find() is None


@pytest.mark.cluster
@pytest.mark.slow
async def test_a_disk_that_is_lent_to_a_worker_goes_on_fetching(tmp_path) -> None:
    """The backup is out of reach until the disk has moved."""
    store = await stored_backup(2)
    async with lending_hosts(tmp_path, lenders="a") as (a, _, _, guests):

        async def keep_busy() -> None:
            async with a.open() as disk:
                while True:
                    await disk.write(0, TEXT)
                    await trio.sleep(0.005)

        await create(a)
        guests.start_soon(keep_busy)
        (worker,) = await until_workers(a, 1)
        async with running_worker(a.folder, Access(load_wire_key(a.key_file)), store):
            assert await read_all(a) == CONTENT
            await a.until(lambda each: each.fetch is None)
        assert await read_all(a) == CONTENT
        assert [each.pid for each in await a.workers()] == [worker.pid]


@pytest.mark.parametrize("restarts", [False, True])
async def test_an_origin_that_is_given_up_leaves_zeros_and_keeps_the_rest(
    tmp_path, monkeypatch, restarts: bool
) -> None:
    """A read that waits gets them too. Neither a paused fetch nor another writer holds that up."""
    store = await stored_backup(2)
    async with services(tmp_path, access=ACCESS) as hosts:
        a, b, c = hosts
        await pause(hosts, is_paused=True)
        await create(a)
        await a.call(ring.TrackRingDisk(await a.find()))
        await a.snapshot("old")
        async with a.open() as disk, running_worker(a.folder, ACCESS, store):
            await disk.write(0, TEXT[::-1])
            await disk.read(4 * MIB, 512)
            await a.until(lambda each: each.fetch.fetched_bytes == 2 * MIB)
        expected = TEXT[::-1].ljust(4 * MIB, b"\0") + BLOCKS[2] + bytes(3 * MIB)

        async def read_zeros() -> None:
            async with a.open() as disk:
                assert await disk.read(8 * MIB, 512) == bytes(512)

        if restarts:
            with monkeypatch.context() as patched:
                patched.setattr(fetching.Fetcher, "give_up", lambda _: None)
                await c.call(ring.GiveUpOrigin("disk"))
            await b.change(holder="b")
        else:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(read_zeros)
                await a.until(lambda each: each.fetch.problem)
                await c.call(ring.GiveUpOrigin("disk"))
        assert await read_all(c) == expected
        await b.until(lambda each: each.fetch is None and not each.lost)
        assert await read_all(c) == expected
        await c.snapshot("new")
        with pytest.raises(Refused, match="lost"):
            await c.call(ring.RingChanges("old", "new"))

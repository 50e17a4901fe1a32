"""The worker's transfers between disk services and a store in this process, and who does the work when."""

from __future__ import annotations

import random
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from scheduler.backups.errors import MissingKey
from scheduler.backups.host_transfers import NoWorker
from scheduler.backups.stored_disks import TreeDisk
from scheduler.backups.transfer import StoreOrder
from scheduler.backups.tree_reader import TreeReader, store_loader
from scheduler.backups.vhd import BLOCK_BYTES
from scheduler.drivers.hypervisor import Refused, TryAgain
from scheduler.libvirt.calls import ring
from scheduler.libvirt.calls.backup_data import StoreBlocks, StoreSnapshot
from scheduler.libvirt.controller.verbs.backup_transfers import worker_errors
from scheduler.libvirt.wire import Access
from scheduler.lifecycle.backups import transfers
from tests.scheduler.libvirt.ring_disks.services import services
from tests.support.backup_worker import running_worker
from tests.support.small_backups import KEYS, MemoryStore

KEY = KEYS[0]
SIZE = 24 * BLOCK_BYTES + 512
ORDER = StoreOrder("source", "backup", KEY.id, 1, "disk", SIZE)


class RestartingStore(MemoryStore):
    """Runs `restart` before its first write."""

    restart = None

    async def put(self, name: str, data: bytes, **options: float) -> None:
        restart, self.restart = self.restart, None
        if restart is not None:
            await restart()
        await super().put(name, data, **options)


@pytest.mark.slow
async def test_a_backup_outlasts_a_restart_of_the_disk_service(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """More blocks have data than a transfer holds at once, so some are read afterwards."""
    monkeypatch.setattr("scheduler.libvirt.ring_disks.service.PEERS_STOP_S", 0.0)
    written = {index: random.Random(index).randbytes(512) for index in range(0, 25, 2)}
    store = RestartingStore()
    async with services(tmp_path) as (host, *_), running_worker(tmp_path, Access(b"key"), store) as worker:
        await host.create(size_bytes=SIZE)
        async with host.open() as guest:
            for index, data in written.items():
                await guest.write(index * BLOCK_BYTES, data)
            await guest.flush()
        await host.snapshot("snapshot")

        async def restart() -> None:
            await host.stop()
            await host.start()

        store.restart = restart
        stored = await worker.call(StoreBlocks(ORDER, await host.call(ring.ExportRingDisk("snapshot"))))
    disk = TreeDisk(TreeReader("source", store_loader(store, KEY, certain=True)), stored.tree, SIZE)
    assert await disk.indexes() == list(written)
    for index, data in written.items():
        assert await disk.block(index) == data.ljust(BLOCK_BYTES, b"\0")


async def test_a_key_that_the_host_lacks_is_raised_as_itself(tmp_path: Path) -> None:
    call = StoreBlocks(replace(ORDER, key_id="f" * 16), ring.Export(str(tmp_path / "none"), "none"))
    async with running_worker(tmp_path, Access(b"key"), MemoryStore()) as worker:
        with pytest.raises(MissingKey), worker_errors(call):
            await worker.call(call)


async def test_an_agent_of_an_earlier_release_has_no_worker(tmp_path: Path) -> None:
    call = StoreSnapshot("sr", "snapshot", ORDER)
    async with running_worker(tmp_path, Access(b"key"), MemoryStore(), handlers={}) as earlier:
        with pytest.raises(NoWorker), worker_errors(call):
            await earlier.call(call)


@pytest.mark.parametrize(
    ("is_upgraded", "error", "raised"),
    [
        (True, TryAgain("the worker has ended"), "the worker has ended"),
        (True, Refused("the worker has failed"), "the worker has failed"),
        (True, NoWorker("it has none"), "the controller reads"),
        (False, Refused("the host was asked"), "the controller reads"),
    ],
)
async def test_the_controller_moves_the_data_only_if_no_worker_may(
    is_upgraded: bool, error: Exception, raised: str
) -> None:
    async def store(*_: object) -> None:
        raise error

    def export_disk(*_: object) -> None:
        raise Refused("the controller reads")

    tools = SimpleNamespace(backups=MemoryStore(), has_format_5=lambda: is_upgraded)
    pool = SimpleNamespace(backup_transfers=SimpleNamespace(store=store), export_disk=export_disk)
    with pytest.raises((Refused, TryAgain), match=raised):
        await transfers.store_snapshot(tools, pool, "snapshot", ORDER, lambda done: None)

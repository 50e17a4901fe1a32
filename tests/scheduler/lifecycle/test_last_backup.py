"""A deletion right after a backup request, in seeded histories with two controllers that die at random.

Invariants: the accepted backup becomes available, and the deletion ends, also if the backup fails or never ends.
"""

from __future__ import annotations

from dataclasses import replace
from random import Random
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from scheduler.lifecycle import server_operations, volume_operations
from scheduler.lifecycle.actions.table import ACTIONS
from scheduler.lifecycle.backups.operations import create_backup
from scheduler.lifecycle.machine import Event
from scheduler.lifecycle.operations import BlockDevice
from scheduler.lifecycle.tools import Job, Outcome
from scheduler.records.backups import BackupRecord, BackupState
from scheduler.records.types import ServerRecord, TaskRecord, TaskState, VolumeRecord
from scheduler.testing.hypervisor_memory import MemoryHypervisor
from tests.scheduler.lifecycle.invariants import check_settled
from tests.scheduler.lifecycle.test_histories import LEASE_S, Fate, History
from tests.scheduler.lifecycle.world import MIB, World, work_until_closed

pytestmark = pytest.mark.slow


class Objects(dict[str, bytes]):
    """What making a backup needs of a `BackupStore`."""

    async def put(self, name: str, data: bytes) -> None:
        self[name] = data

    async def get(self, name: str, *, certain: bool = True) -> bytes | None:
        return super().get(name)


class Verbs:
    """What making a backup needs of a pool that tracks no changes."""

    def __init__(self, pool: MemoryHypervisor) -> None:
        self.drop_data = pool.delete_disk

    async def track_changes(self, disk_id: str) -> str:
        return "not simulated"

    async def boot_settings(self, server_id: str) -> dict[str, Any]:
        return {}


class Cloud(World):
    """A world whose controllers can make backups."""

    def __init__(self) -> None:
        super().__init__(hosts=1, zones=1)
        self.objects = Objects()

    def tools(self, step: Any = None) -> Any:
        tools, chooser = super().tools(step)
        for link in tools.pools.links.values():
            link.hypervisor.backups = Verbs(link.hypervisor)
        return replace(tools, backups=self.objects), chooser

    def back_up(self, name: str, **wanted: Any) -> None:
        source = self.server(name) if name == "web" else self.volume(name)
        self.ask(lambda desk: create_backup(desk, source, **wanted))

    def delete(self, name: str) -> TaskRecord:
        delete = server_operations.delete_server if name == "web" else volume_operations.delete_volume
        return self.ask(lambda desk: delete(desk, name, "demo"))[1]


@pytest.fixture
async def cloud(monkeypatch: pytest.MonkeyPatch) -> Cloud:
    """With the server `web`, the volume `web-0` that is deleted with it, and the detached volume `data`."""

    async def inline(function: Any, *arguments: Any) -> Any:
        return function(*arguments)

    monkeypatch.setattr(trio.to_thread, "run_sync", inline)  # the clock would jump while a thread hashes
    made = Cloud()
    made.create("web", block_devices=[BlockDevice(size_bytes=MIB, delete_with_server=True)])
    made.ask(lambda desk: volume_operations.create_volume(desk, "data", "demo", MIB))
    await (await made.hands()).run_until_idle()
    return made


@pytest.mark.parametrize("seed", range(8))
async def test_a_deletion_loses_no_accepted_backup(autojump_clock: MockClock, cloud: Cloud, seed: int) -> None:
    """Whichever stage the backups have reached, and also if a scheduled one is ahead in their queue."""
    random, fate = Random(seed), Fate(cloud, History([], seed, 0.0, 0.01))

    async def keep_executor(name: str) -> None:
        while True:
            with trio.CancelScope() as life:
                await (await cloud.hands(name, fate.of(life), LEASE_S)).run()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(keep_executor, "one")
        nursery.start_soon(keep_executor, "two")
        for name in random.sample(("web", "web-0", "data"), random.randint(1, 3)):
            if random.random() < 0.3:
                cloud.back_up(name, schedule_id="nightly")
            cloud.back_up(name)
        for name in ("web", "data"):
            await trio.sleep(random.choice((0.0, 0.0, 2.0, 10.0)))
            cloud.delete(name)
        with trio.fail_after(2000):
            while any(task.state is TaskState.OPEN for task in cloud.records(TaskRecord)):
                await trio.sleep(1.0)
        nursery.cancel_scope.cancel()
    for backup in cloud.records(BackupRecord):
        assert (backup.state, backup.fault) == (BackupState.AVAILABLE, "")
        assert len(backup.disks) == (2 if backup.source_name == "web" else 1)
    assert cloud.records(ServerRecord) == cloud.records(VolumeRecord) == []
    check_settled(cloud)


@pytest.mark.parametrize("name", ["web", "data"])
@pytest.mark.parametrize(("backup", "least_s", "most_s"), [("hangs", 30, 40), ("fails", 5, 15), ("is scheduled", 0, 1)])
async def test_no_backup_blocks_a_deletion_for_good(
    autojump_clock: MockClock,
    cloud: Cloud,
    monkeypatch: pytest.MonkeyPatch,
    name: str,
    backup: str,
    least_s: float,
    most_s: float,
) -> None:
    """The wait ends with the backup or at its limit, and is not begun anew by a server's second pass."""

    async def export(job: Job) -> Outcome:
        await trio.sleep(5 if backup == "fails" else 1e9)
        return Outcome(Event.IMPOSSIBLE, "the disk cannot be read")

    monkeypatch.setitem(ACTIONS, "export_backup", export)
    monkeypatch.setattr("scheduler.lifecycle.backups.deletions.WAIT_ATTEMPTS_MAX", 6)
    cloud.back_up(name, schedule_id="nightly" if backup == "is scheduled" else "")
    deletion = await work_until_closed(await cloud.hands(), cloud, cloud.delete(name))
    assert deletion.state is TaskState.DONE
    assert least_s <= deletion.finished_s - deletion.created_s <= most_s

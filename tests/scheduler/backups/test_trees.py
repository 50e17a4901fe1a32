"""Backups of format 2 through their real tasks: what they cost, what they lock, and what their deletion leaves."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from random import Random

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st

from scheduler.backups import locks
from scheduler.backups.errors import Damaged
from scheduler.backups.policy import DAY_S
from scheduler.backups.repository import Repository
from scheduler.backups.tree import SLICES
from scheduler.drivers.hypervisor import TryAgain
from scheduler.lifecycle.backups import operations, planner
from scheduler.lifecycle.volumes import volume_operations
from scheduler.records.types import TaskRecord, TaskState
from scheduler.records.volume.backups import BackupRecord, BackupState, BackupUsageRecord
from scheduler.tasks.executor import Executor
from scheduler.transactions.operations import InUse
from tests.scheduler.lifecycle.world import EPOCH_S, World
from tests.support.sizes import FULL_SIZE
from tests.support.small_backups import (
    BLOCK_BYTES,
    DISK_BYTES,
    KEYS,
    SLICE_BYTES,
    MemoryStore,
    TrackingPool,
    blocks_of,
    restored,
    small_blocks,
)

HOUR_S = 3600


@pytest.fixture(autouse=True, scope="module")
def _small_blocks() -> Iterator[None]:
    with small_blocks():
        yield


class Volume:
    """A volume with its pool, its store and a controller, on a clock that only the test turns."""

    async def create(self) -> Volume:
        self.now_s, self.has_format_5 = EPOCH_S, True
        self.world = World(hosts=1, zones=1)
        self.world.now_s = lambda: self.now_s
        self.world.ask(lambda transaction: volume_operations.create_volume(transaction, "data", "demo", DISK_BYTES))
        await (await self.world.hands()).run_until_idle()
        self.record = self.world.volume("data")
        self.store = MemoryStore(lambda: self.now_s)
        self.repository = Repository(self.store, self.record.id)
        tools, _ = self.world.tools()
        self.pool = tools.pools.links["p1"].hypervisor = TrackingPool(self.world.pools["p1"])
        self._executor = Executor(replace(tools, backups=self.store, has_format_5=lambda: self.has_format_5), "one")
        return self

    def fill(self, block_count: int) -> None:
        for index in range(block_count * SLICES):
            self.pool.write(index, 1)

    async def settle(self) -> None:
        await self._executor.run_until_idle()
        while waiting := [task for task in self.world.records(TaskRecord) if task.state is TaskState.OPEN]:
            self.now_s = max(self.now_s, *(task.not_before_s for task in waiting))
            await self._executor.run_until_idle()
        assert not self._executor.statistics().defects

    async def back_up(self, after_s: float = 60.0, **options: object) -> BackupRecord:
        self.now_s += after_s
        made, _ = self.world.ask(lambda transaction: operations.create_backup(transaction, self.record, **options))
        await self.settle()
        return self.now(made)

    async def delete(self, backup: BackupRecord) -> None:
        self.world.ask(lambda transaction: operations.delete_backup(transaction, backup.id, "demo"))
        await self.settle()

    async def pay_debts(self, after_s: float) -> None:
        self.now_s += after_s
        self.world.ask(planner.plan)
        await self.settle()

    def now(self, backup: BackupRecord) -> BackupRecord:
        return next(each for each in self.world.records(BackupRecord) if each.id == backup.id)

    def backups(self) -> list[BackupRecord]:
        return [each for each in self.world.records(BackupRecord) if each.state is BackupState.AVAILABLE]

    async def restores(self, backup: BackupRecord) -> bool:
        expected = blocks_of(self.pool.snapshots[operations.snapshot_id(backup.id, 0)])
        return await restored(self.store, self.record.id, backup.id) == expected

    async def needed(self, backup: BackupRecord) -> set[str]:
        """The names that a restore reads."""
        names: set[str] = set()
        self.store.before = lambda method, name: names.add(name)
        assert await self.restores(backup)
        self.store.before = lambda method, name: None
        return names

    def requests(self) -> Counter[str]:
        """Those since the last call."""
        counts, self.store.requests = self.store.requests, Counter()
        return counts

    async def first_patch(self, backup: BackupRecord, index: int = 0) -> str:
        manifest = await self.repository.read_manifest(backup.id)
        reader = await self.repository.tree_reader(manifest, certain=True)
        return (await reader.block(manifest.trees[0], index)).patches[0].ref.name(self.record.id)


@pytest.fixture
async def volume() -> Volume:
    return await Volume().create()


async def test_the_costs_do_not_grow_with_the_disk() -> None:
    """Making, locking and deleting a backup of one changed slice takes the same requests on 4 blocks and on 64."""
    costs = []
    for block_count in (4, 64):
        volume = await Volume().create()
        volume.fill(block_count)
        await volume.back_up(lock_s=DAY_S)
        volume.requests()
        volume.pool.write(0, 2)
        changed = await volume.back_up()
        volume.pool.write(0, 3)
        await volume.back_up(lock_s=HOUR_S)
        await volume.delete(changed)
        assert changed.read_bytes == SLICE_BYTES
        costs.append(volume.requests())
    assert costs[0] == costs[1]
    assert (costs[0]["put"], costs[0]["delete"]) == (2 * 4, 4)


async def test_an_unchanged_disk_stores_only_a_manifest(volume: Volume) -> None:
    """That is so even if the pool has lost its tracking, and everything is read."""
    volume.fill(5)
    await volume.back_up()
    assert (await volume.back_up()).read_bytes == 0
    volume.pool.lose_tracking()
    volume.requests()
    whole = await volume.back_up()
    assert (whole.read_bytes, whole.stored_bytes, volume.requests()["put"]) == (5 * BLOCK_BYTES, 0, 1)


@pytest.mark.parametrize("slice_index", [3, 200 * SLICES], ids=["data", "hole"])
async def test_a_change_that_the_pool_missed_is_found_within_a_round(volume: Volume, slice_index: int) -> None:
    """Weekly backups have compared the whole disk after 30 days, and say why they read it all."""
    volume.fill(2)
    await volume.back_up()
    volume.pool.write(slice_index, 9, is_tracked=False)
    made = [await volume.back_up(7 * DAY_S) for _ in range(5)]
    assert await volume.restores(made[-1])
    assert any("was read whole" in each.note for each in made)


async def test_the_share_repairs_a_lost_patch_under_its_lock(volume: Volume) -> None:
    """The earlier backup restores again, and nobody is bothered."""
    volume.fill(2)
    first = await volume.back_up(lock_s=100 * DAY_S)
    name = await volume.first_patch(first)
    del volume.store.objects[name]
    second = await volume.back_up(DAY_S)
    assert "1 damaged objects of disk data were stored again" in second.note
    assert await volume.restores(first)
    assert volume.store.locks[name] >= first.locked_until_s


@pytest.mark.parametrize("lost", ["patch", "leaf"])
async def test_damage_that_the_disk_cannot_repair_marks_the_backups_that_have_it(volume: Volume, lost: str) -> None:
    """The new backup is whole, and so is the one from before the damaged object."""
    older = await volume.back_up()
    volume.fill(1)
    damaged = [await volume.back_up(), await volume.back_up()]
    manifest = await volume.repository.read_manifest(damaged[0].id)
    leaf = await (await volume.repository.tree_reader(manifest, certain=True)).leaf_ref(manifest.trees[0], 0)
    name = await volume.first_patch(damaged[0]) if lost == "patch" else leaf.name(volume.record.id)
    del volume.store.objects[name]
    volume.pool.write(0, 2)
    put = volume.store.put

    async def put_without_answer(name: str, data: bytes, **options: object) -> None:
        await put(name, data, **options)
        if options.get("only_new"):
            raise TryAgain("the answer was lost")

    volume.store.put = put_without_answer
    newest = await volume.back_up(DAY_S)
    assert volume.backups() == [older, newest]
    assert all(name in volume.now(each).fault for each in damaged)
    assert await volume.restores(newest)
    await volume.delete(older)
    assert older.id not in {each.id for each in volume.world.records(BackupRecord)}


async def test_a_backup_that_is_made_beside_a_failed_verification_is_marked_too(volume: Volume) -> None:
    """It shares the damaged patch. The one after it repairs them all."""
    volume.fill(8)
    first = await volume.back_up()
    del volume.store.objects[await volume.first_patch(first, 7)]

    def verify_before_the_seal(method: str, name: str) -> None:
        if method == "get" and name in volume.store.objects and name.startswith("manifests/") and first.id not in name:
            volume.store.before = lambda method, name: None
            volume.world.ask(lambda transaction: operations.verify_backup(transaction, first.id, "demo", restore=False))
            raise TryAgain("the verification comes first")

    volume.store.before = verify_before_the_seal
    beside = await volume.back_up()
    assert beside.state is BackupState.DAMAGED
    assert await volume.restores(await volume.back_up())
    assert await volume.restores(beside)


async def test_a_deletion_reads_the_pages_of_only_one_later_backup() -> None:
    """Beyond one manifest each, twelve later backups cost no more than two."""
    costs = []
    for count in (2, 12):
        volume = await Volume().create()
        volume.fill(2)
        for number in range(count + 1):
            volume.pool.write(0, number + 2)
            await volume.back_up()
        volume.requests()
        await volume.delete(volume.backups()[0])
        costs.append(volume.requests()["get"] - count)
        assert all([await volume.restores(each) for each in volume.backups()])
    assert costs[0] == costs[1]


async def test_changes_are_not_taken_from_a_snapshot_that_was_replaced(volume: Volume) -> None:
    """A stalled controller takes the last backup's snapshot anew, after a write."""
    volume.fill(2)
    first = await volume.back_up()
    volume.pool.write(SLICES, 7)
    await volume.pool.snapshot_disk(volume.record.id, operations.snapshot_id(first.id, 0), "late")
    second = await volume.back_up()
    assert "snapshot was replaced" in second.note
    assert await volume.restores(second)


async def test_a_locked_backup_stores_again_what_it_cannot_lock(volume: Volume) -> None:
    """A patch of its base is gone, outside its share."""
    volume.fill(8)
    first = await volume.back_up()
    del volume.store.objects[await volume.first_patch(first, 7)]
    assert await volume.restores(await volume.back_up(lock_s=DAY_S))


async def test_nothing_is_freed_while_a_remaining_backup_cannot_be_read(volume: Volume) -> None:
    """Its damaged leaf may name the deleted backup's patches. They go when that backup does."""
    volume.fill(2)
    first = await volume.back_up()
    volume.pool.write(0, 2)
    second = await volume.back_up()
    shared = await volume.first_patch(first, 1)
    for name in await volume.store.names(f"data/{volume.record.id}/{second.id}/"):
        volume.store.objects[name] = b"rot"
    await volume.delete(first)
    assert shared in volume.store.objects
    with pytest.raises(Damaged):
        await volume.restores(second)
    await volume.delete(second)
    assert (volume.store.objects, volume.world.records(BackupRecord)) == ({}, [])


async def test_a_pinned_backup_is_deleted_but_keeps_its_data(volume: Volume) -> None:
    """It is hidden at once, and its data goes after the pin."""
    volume.fill(2)
    backup = await volume.back_up()
    await volume.repository.pin(backup.id, "disk-1")
    await volume.delete(backup)
    await volume.pay_debts(2 * HOUR_S)
    assert volume.now(backup).state is BackupState.DELETED
    assert await volume.restores(backup)
    await volume.repository.unpin(backup.id, "disk-1")
    await volume.pay_debts(2 * HOUR_S)
    assert (volume.store.objects, volume.world.records(BackupRecord)) == ({}, [])


async def test_backups_of_both_formats_live_side_by_side(volume: Volume) -> None:
    """The first format is written until the upgrade ends. A locked backup of it outlives the deletion of later ones."""
    volume.has_format_5 = False
    volume.fill(2)
    old = await volume.back_up(lock_s=DAY_S)
    assert {name.partition("/")[0] for name in volume.store.objects} == {"blocks", "manifests"}
    before = dict(volume.store.objects)
    volume.has_format_5 = True
    new = await volume.back_up()
    assert (await volume.repository.read_manifest(new.id)).has_trees
    assert await volume.restores(new)
    await volume.delete(new)
    assert volume.store.objects == before
    assert await volume.restores(old)


async def test_a_cluster_that_encrypts_never_writes_the_first_format(volume: Volume) -> None:
    """Whether the upgrade has ended is unknown while no device answers."""
    volume.has_format_5, volume.store.in_force = False, KEYS[0]
    assert (await volume.repository.read_manifest((await volume.back_up()).id)).is_encrypted


def test_old_objects_are_locked_again_about_once_a_week() -> None:
    """Under a lock of an hour each minute, for three weeks. No manifest needs more than a few entries."""
    held: tuple[locks.Locked, ...] = ()
    relocks, until_s = 0, 0.0
    for number in range(1, 21 * 1440):
        needed_s = EPOCH_S + 60 * number + HOUR_S
        plan = locks.extend(held, number, needed_s, HOUR_S)
        held = plan.locks
        if not plan.covered:
            relocks, until_s = relocks + 1, plan.until_s
        assert needed_s <= locks.locked_until_s(held, 1) <= until_s <= needed_s + 7 * DAY_S
        assert len(held) <= 5
    assert relocks <= 8


async def _history(random: Random) -> None:
    volume = await Volume().create()

    def sometimes_fail(method: str, name: str) -> None:
        if random.random() < failure_rate:
            raise TryAgain("the store is away")

    for _ in range(14):
        failure_rate = random.choice((0.0, 0.0, 0.03, 0.3))
        volume.store.before = sometimes_fail
        volume.now_s += random.choice((0, 60, HOUR_S, 3 * DAY_S))
        for _ in range(random.choice((0, 1, 3, 12))):
            volume.pool.write(random.randrange(6 * SLICES), random.randrange(3))
        if random.random() < 0.1:
            volume.pool.lose_tracking()
        if random.random() < 0.1:
            volume.store.in_force = random.choice(KEYS)
        if (backups := volume.backups()) and random.random() < 0.4:
            failure_rate = min(failure_rate, 0.03)  # a deletion is repeated until it succeeds
            with suppress(InUse):
                await volume.delete(random.choice(backups))
        else:
            await volume.back_up(lock_s=random.choice((0, 0, HOUR_S, 20 * DAY_S)), full=random.random() < 0.1)
        for backup in volume.backups():
            needed = await volume.needed(backup)
            assert min(volume.store.locks.get(name, 0.0) for name in needed) >= backup.locked_until_s
    volume.store.before = lambda method, name: None
    volume.now_s += 30 * DAY_S
    await volume.delete(await volume.back_up())
    for backup in volume.world.records(BackupRecord):
        if backup.state is BackupState.FAILED:
            await volume.delete(backup)
    await volume.pay_debts(2 * DAY_S)
    assert volume.world.records(BackupRecord) == volume.backups()
    await volume.repository.collect_garbage([])
    assert volume.store.objects.keys() == {name for each in volume.backups() for name in await volume.needed(each)}
    for backup in volume.backups():
        await volume.delete(backup)
    assert volume.store.objects == {}
    assert not any(each.stored_bytes for each in volume.world.records(BackupUsageRecord))


@pytest.mark.slow
@settings(max_examples=300 if FULL_SIZE else 15, deadline=None, derandomize=True)
@given(st.integers(0, 1 << 32))
def test_any_history_keeps_what_is_needed_and_frees_the_rest(seed: int) -> None:
    """With writes, new keys, locks, deletions and failing requests, each backup restores under its lock."""
    trio.run(_history, Random(seed))


async def test_deletions_free_all_garbage_without_a_sweep_and_the_figure_stays_true(volume: Volume) -> None:
    """No listing of the data is needed, in whatever order backups go."""
    random = Random(1)
    for _ in range(8):
        for _ in range(6):
            volume.pool.write(random.randrange(6 * SLICES), random.randrange(3))
        await volume.back_up()
    for backup in random.sample(volume.backups(), 7):
        listed: list[str] = []
        volume.store.before = lambda method, name: listed.append(name) if method == "list" else None  # noqa: B023
        await volume.delete(backup)
        assert not any(prefix.startswith("data/") for prefix in listed)
        assert volume.store.objects.keys() == {name for each in volume.backups() for name in await volume.needed(each)}
        (usage,) = volume.world.records(BackupUsageRecord)
        assert usage.stored_bytes == sum(map(len, volume.store.objects.values()))

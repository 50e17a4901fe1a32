"""Backups of a volume: the real planner, tasks and repository on the simulated store, with a pool in memory.

The volume's blocks take few values, so the garbage collector deletes blocks that the next backup needs again. Each request
to the store goes through any proxy, and is given up after a while though it may still take effect. The controller's clock
runs fast, so that a run has many intervals, and it jumps in both directions. In some runs the blocks' replicas are split
(splits.py): one misses most deletions, and is at times the only one that the controller can read. With an even seed
the operator also recovers deleted backups from another site.

Invariants: a backup that is listed as available restores byte for byte, and retention never removes the last good one.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, contextmanager, nullcontext, suppress
from dataclasses import replace
from hashlib import sha256
from random import Random
from typing import Any
from unittest.mock import patch

import trio

from proxy.store.store import ObjectStore
from ringstead.services.controller import backup_store
from ringstead.services.controller.backup_store import StoreBackups
from scheduler.backups import policy, repository, vhd
from scheduler.backups.manifest import Damaged, Manifest, encode
from scheduler.backups.repository import Repository
from scheduler.drivers.hypervisor import DiskFacts, Gone, ImageFormat, TryAgain
from scheduler.errors import SchedulerError
from scheduler.formats.zstd import zstd
from scheduler.lifecycle.backups import operations, planner, recovery, schedules
from scheduler.lifecycle.volumes import volume_operations
from scheduler.records.volume.backups import BackupRecord, BackupState
from scheduler.tasks import tasks
from scheduler.tasks.executor import Executor, ExecutorSettings
from scheduler.tasks.tools import LostLease
from scheduler.testing.hypervisor_memory import MemoryHypervisor
from scheduler.transactions.operations import TransactionContext
from tests.scheduler.lifecycle.world import EPOCH_S, MIB
from tests.scheduler.lifecycle.world import World as Cloud
from tests.sim.area import MILD, Area, Canary, small
from tests.sim.clients import Action, Clients
from tests.sim.cluster import Lost, Proxy, SimCluster
from tests.sim.splits import Side, Split
from tests.sim.world import Unsettled, Violation

BLOCK_BYTES = 4096
BLOCK_VALUES = 3
SPEED = 600
"""Seconds on the controller's clock in each second of the run."""
INTERVAL_S = 2 * SPEED
ROUND_S = 0.5
PATIENCE_S = 4.0
"""After this the controller gives a request up."""

Content = dict[int, bytes]


@contextmanager
def small_blocks() -> Iterator[None]:
    """Blocks that cost nothing to hash."""
    sizes = {"BLOCK_BYTES": BLOCK_BYTES, "ZEROS": bytes(BLOCK_BYTES)}
    with patch.multiple(repository, **sizes), patch.multiple(vhd, **sizes):
        yield


class Pool(MemoryHypervisor):
    """A pool with one volume, which exports snapshots and tracks no changes."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.backups = self
        self.content: Content = {}
        self.snapshots: dict[str, Content] = {}

    async def track_changes(self, disk_id: str) -> str:
        return "not simulated"

    async def drop_data(self, snapshot_id: str) -> None:
        await self.delete_disk(snapshot_id)

    async def snapshot_disk(self, disk_id: str, snapshot_id: str, name: str) -> DiskFacts:
        self.snapshots[snapshot_id] = dict(self.content)
        return await super().snapshot_disk(disk_id, snapshot_id, name)

    def export_disk(self, disk_id: str, image_format: ImageFormat) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        if disk_id not in self.snapshots:
            raise Gone(disk_id)
        content = self.snapshots[disk_id]

        async def blocks() -> vhd.Blocks:
            for block in sorted(content.items()):
                yield block

        return vhd.VhdImage(MIB, sorted(content), blocks).open()


class OtherSite:
    """A replica bucket that keeps every backup that was ever good."""

    def __init__(self) -> None:
        self.backups: dict[str, BackupRecord] = {}
        self._objects: dict[str, bytes] = {}

    def keep(self, backup: BackupRecord, content: Content) -> None:
        self.backups[backup.id] = backup
        blocks = {index: sha256(data).digest() for index, data in content.items()}
        self._objects[f"manifests/{backup.source_id}/{backup.id}"] = encode(Manifest(backup, (blocks,), {}))
        for index, data in content.items():
            self._objects[f"blocks/{backup.source_id}/{blocks[index].hex()}"] = zstd.compress(data)

    async def versions(self, name: str, bytes_max: int) -> AsyncIterator[bytes]:
        yield self._objects[name]

    arrivals = versions


class Backups(Clients):
    """A controller with a schedule, a guest that writes, and an operator who makes, deletes and restores backups."""

    expected = (TryAgain, Lost, LostLease)

    def __init__(self, cluster: SimCluster, random: Random) -> None:
        super().__init__(cluster, clients=1, pause_s=1.0)
        self._random = random
        self._skew_s = 0.0
        self._route = 0
        self._block_count = random.choice((1, 1, 2))
        is_split = self._world.choice("split blocks", random.random() < 0.4)
        self._split = Split(cluster, random, _is_block) if is_split else None
        self._reads_from: Side = "both"
        self._stores: dict[Proxy, StoreBackups] = {}
        self._restored = ""
        self._other_site = OtherSite()
        self._recovers = self._world.choice("recover", self._world.seed % 2 == 0)
        self._good: list[str] = []
        """Ids of the schedule's backups, in the order in which they became available."""

    async def prepare(self) -> None:
        while not all(machine.device and not machine.device.filling for machine in self._cluster.machines):
            await trio.sleep(0.5)
        await trio.sleep(self._cluster.shape.learn_s)
        self._cloud = cloud = Cloud(hosts=1, zones=1)
        cloud.now_s = lambda: EPOCH_S + SPEED * self._world.now_s + self._skew_s
        cloud.ask(lambda transaction: volume_operations.create_volume(transaction, "data", "demo", MIB))
        await (await cloud.hands()).run_until_idle()
        self._volume = cloud.volume("data")
        tools, _ = cloud.tools()
        self._pool = tools.pools.links["p1"].hypervisor = Pool(cloud.pools["p1"])
        tools = replace(tools, replica_buckets=lambda _: nullcontext(self._other_site))
        self._tools = replace(tools, backups=Routed(self._request), lease_clock=lambda _: self._world.now_s)
        keep_last = self._random.choice((1, 1, 2))
        wanted = schedules.ScheduleSettings(volumes=("data",), every_s=INTERVAL_S, keep_last=keep_last, test_every_s=0)
        cloud.ask(lambda transaction: schedules.create_schedule(transaction, "often", "demo", wanted))
        await self._tools.backups.names("")

    async def run(self) -> None:
        executor = Executor(self._tools, "controller", ExecutorSettings(lease_s=60.0))
        with small_blocks(), self._split.lasting() if self._split else nullcontext():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(super().run)
                while not self.stopping:
                    self._write()
                    self._cloud.ask(planner.plan)
                    self._check_records()
                    self._reads_from = self._random.choice(("minority", "both"))
                    await executor.run_until_idle()
                    self._reads_from = "both"
                    self._check_records()
                    if self._split:  # a later backup may store a missing block again
                        await self._restore_newest()
                    await trio.sleep(ROUND_S)
        if executor.statistics().defects:
            raise Violation("an action failed unforeseen")

    async def _request(self, what: str, function: Callable[[StoreBackups], Awaitable[Any]]) -> Any:
        """One request of the controller to the store."""
        proxies, random = self._cluster.proxies, self._random
        if not proxies:
            raise TryAgain("no proxy runs")
        if self._route not in proxies or random.random() < 0.25:
            self._route = random.choice(sorted(proxies))
        proxy = proxies[self._route]
        if self._split and what.startswith("get blocks"):
            proxy = self._split.on(self._reads_from, proxy)
        elif self._split and what.startswith("delete blocks") and random.random() < 0.8:
            proxy = self._split.on("majority", proxy)
        objects = self._stores.setdefault(proxy, StoreBackups(proxy.store))
        chance = 0.15 if what.startswith("delete blocks") else 0.01
        interruption = self.draw_interruption(random, chance, 16, (6.0, 12.0))

        async def request(_: ObjectStore) -> Any:
            return await function(objects)

        outcome: Any = Lost()
        with trio.move_on_after(PATIENCE_S):
            outcome = await self.ask(what[:48], proxy, request, interruption)
        if isinstance(outcome, Exception):
            raise TryAgain("no answer") if isinstance(outcome, Lost) else outcome
        return outcome

    # --------------------------------------------------------------------------------------------------------- workload

    def _actions(self) -> list[tuple[int, Action]]:
        usual = [(2, self._jump), (1, self._by_hand), (2, self._delete), (2, self._restore)]
        return usual + [(3, self._recover)] * self._recovers

    def _write(self) -> None:
        data = bytes([self._random.randint(1, BLOCK_VALUES)]) * BLOCK_BYTES
        self._pool.content[self._random.randrange(self._block_count)] = data

    async def _jump(self, random: Random, _: Proxy) -> None:
        self._skew_s = 0.0 if self._skew_s else random.choice((-1, 1, 1)) * random.choice((3, 5000)) * INTERVAL_S
        self._world.note(f"     the controller's clock is off by {self._skew_s} s")
        self._world.counts["fault: the controller's clock jumps"] += 1
        self._cloud.ask(lambda transaction: tasks.hurry(transaction.connection, operations.queue_of(self._volume.id)))

    async def _by_hand(self, random: Random, _: Proxy) -> None:
        full = random.random() < 0.5
        self._operate(lambda transaction: operations.create_backup(transaction, self._volume, full=full))

    async def _delete(self, random: Random, _: Proxy) -> None:
        for backup in [each for each in self._cloud.records(BackupRecord) if not each.schedule_id][:1]:
            self._operate(lambda transaction: operations.delete_backup(transaction, backup.id, "demo"))  # noqa: B023

    async def _recover(self, random: Random, _: Proxy) -> None:
        good = {each.id for each in policy.good(self._cloud.records(BackupRecord))}
        if lost := [each for each in self._other_site.backups.values() if each.id not in good]:
            self._world.counts["operation: recover a backup"] += 1
            self._operate(lambda transaction: recovery.begin_recovery(transaction, random.choice(lost), "vault", None))

    async def _restore(self, random: Random, _: Proxy) -> None:
        if backups := policy.good(self._cloud.records(BackupRecord)):
            with suppress(TryAgain):
                await self._check_restore(random.choice(backups))

    async def _restore_newest(self) -> None:
        for backup in policy.good(self._cloud.records(BackupRecord)):
            if backup.id in self._good[-1:] and backup.id != self._restored:
                with suppress(TryAgain):
                    await self._check_restore(backup)
                    self._restored = backup.id

    def _operate(self, request: Callable[[TransactionContext], object]) -> None:
        with suppress(SchedulerError):
            self._cloud.ask(request)

    # ------------------------------------------------------------------------------------------------------- invariants

    def _check_records(self) -> None:
        backups = {each.id: each for each in self._cloud.records(BackupRecord) if each.schedule_id}
        new = sorted({each.id for each in policy.good(backups.values())} - set(self._good))
        self._good += new
        for backup_id in new:
            self._other_site.keep(backups[backup_id], self._pool.snapshots[operations.snapshot_id(backup_id, 0)])
        self._world.counts["operation: scheduled backup"] += len(new)
        if self._good and backups.get(self._good[-1]) not in policy.good(backups.values()):
            raise Violation(f"retention has removed {self._good[-1]}, the last good backup")

    async def _check_restore(self, backup: BackupRecord) -> None:
        stored = Repository(self._tools.backups, backup.source_id)
        try:
            image = stored.image(await stored.read_manifest(backup.id), 0)
            restored: object = {index: data async for index, data in image.blocks()}
        except Damaged as error:
            restored = str(error)
        is_listed = any(each.id == backup.id for each in policy.good(self._cloud.records(BackupRecord)))
        if is_listed and restored != self._pool.snapshots[operations.snapshot_id(backup.id, 0)]:
            raise Violation(f"backup {backup.id} is listed as verified, and does not restore: {str(restored)[:80]}")

    async def check_healed(self) -> None:
        with small_blocks():
            for backup in self._cloud.records(BackupRecord):
                try:
                    if backup.state is BackupState.AVAILABLE:
                        await self._check_restore(backup)
                except TryAgain as error:
                    raise Unsettled(str(error)) from error


def _is_block(_: Side, operation: Any) -> bool:
    return b"/blocks/" in getattr(operation, "key", b"")


class Routed:
    """A `BackupStore` that hands each call to `request`."""

    def __init__(self, request: Callable[[str, Callable[[StoreBackups], Awaitable[Any]]], Awaitable[Any]]) -> None:
        self._request = request

    def __getattr__(self, method: str) -> Callable[..., Awaitable[Any]]:
        def call(name: str, *more: Any, **options: Any) -> Awaitable[Any]:
            return self._request(f"{method} {name}", lambda objects: getattr(objects, method)(name, *more, **options))

        return call


# --------------------------------------------------------------------------------------------------------------- canaries


@contextmanager
def dates_decide() -> Iterator[None]:
    """Retention does not know in which order backups were made."""
    expired = policy.expired
    with patch.object(policy, "expired", lambda *arguments: expired(*arguments[:3])):
        yield


@contextmanager
def future_is_newest() -> Iterator[None]:
    """The same, and a date in the future counts."""
    with dates_decide(), patch.multiple(policy, SKEW_S_MAX=1e18, is_due=lambda *_: True):
        yield


@contextmanager
def any_replica_vouches_for_a_block() -> Iterator[None]:
    """A block that can be read is not stored again, and a minority's answer counts."""
    write_disk = Repository.write_disk
    digests = {sha256(bytes([value + 1]) * BLOCK_BYTES).digest() for value in range(BLOCK_VALUES)}

    async def write(self: Repository, *arguments: Any, reusable: object = ()) -> repository.Written:
        return await write_disk(self, *arguments, reusable=digests)

    with patch.object(Repository, "write_disk", write), patch.object(backup_store, "_certain", lambda info: info):
        yield


AREA = Area(
    Backups,
    busy_s=30.0,
    kinds=("a machine is cut off", "the network is cut in two", "a link is cut one way", "a process is killed"),
    fault_intervals_s=(3.0, 8.0),
    shape=lambda shape, random: replace(small(shape, random), daemons=()),
    canaries=(
        Canary(
            "a backup from the future is the newest",
            (1,),
            replaced=future_is_newest,
            kinds=MILD,
            focus={"split blocks": False},
        ),
        Canary("retention goes by dates alone", (1,), replaced=dates_decide, kinds=MILD, focus={"split blocks": False}),
        Canary(
            "a degraded read skips a block",
            (3,),
            replaced=any_replica_vouches_for_a_block,
            kinds=MILD,
            focus={"split blocks": True},
        ),
    ),
)

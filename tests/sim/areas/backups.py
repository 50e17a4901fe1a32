"""Backups of a volume: the real planner, tasks, transfers and collector on the simulated store, with a pool in memory.

The guest writes few values to few slices, so the same content comes back after its patch was deleted. The pool tracks
changes, and at times loses them. Each request to the store goes through any proxy, and is given up after a while though it
may still take effect. The controller's clock runs fast, so that a run has many intervals, and it jumps in both directions.
The controller dies, or is taken over while it goes on. A host finishes its transfer even if nobody waits for it. Some runs
begin with format 1, and some get new keys. In some the data's replicas are split (splits.py): one misses most deletions,
and is at times the only one that the controller can read. The operator pins backups as a lazy disk does, and with an even
seed also recovers deleted backups from another site.

Invariants: a backup that is listed as available, or is pinned, restores byte for byte. Retention never removes the last
good one.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import replace
from random import Random
from typing import Any
from unittest.mock import patch

import outcome
import trio

from proxy.store.store import ObjectStore
from ringstead.services.controller import backup_store
from ringstead.services.controller.backup_store import StoreBackups
from scheduler.backups import collector, policy, transfer, tree
from scheduler.backups.errors import Damaged
from scheduler.backups.repository import Repository
from scheduler.backups.sealing import PLAIN, BackupKey
from scheduler.drivers.hypervisor import TryAgain
from scheduler.errors import SchedulerError
from scheduler.lifecycle.backups import operations, planner, recovery, schedules, transfers
from scheduler.lifecycle.volumes import volume_operations
from scheduler.records.volume.backups import BackupRecord, BackupState
from scheduler.tasks import tasks
from scheduler.tasks.executor import Executor, ExecutorSettings
from scheduler.tasks.tools import LostLease
from scheduler.transactions.operations import TransactionContext
from tests.scheduler.lifecycle.world import EPOCH_S
from tests.scheduler.lifecycle.world import World as Cloud
from tests.sim.area import MILD, Area, Canary, small
from tests.sim.clients import Action, Clients
from tests.sim.cluster import Lost, Proxy, SimCluster
from tests.sim.splits import Side, Split
from tests.sim.world import Unsettled, Violation
from tests.support.small_backups import DISK_BYTES, KEYS, TrackingPool, blocks_of, restored, small_blocks

SLICE_VALUES = 3
SPEED = 600
"""Seconds on the controller's clock in each second of the run."""
INTERVAL_S = 2 * SPEED
ROUND_S = 0.5
PATIENCE_S = 4.0
"""After this the controller gives a request up."""
LEASE_S = 60.0


class OtherSite:
    """A replica bucket that keeps the first version of every object."""

    def __init__(self) -> None:
        self.backups: dict[str, BackupRecord] = {}
        self.objects: dict[str, bytes] = {}

    async def names(self, prefix: str) -> set[str]:
        return {name for name in self.objects if name.startswith(prefix)}

    async def versions(self, name: str, bytes_max: int) -> AsyncIterator[bytes]:
        if name in self.objects:
            yield self.objects[name]

    arrivals = versions

    async def expects_signed(self) -> bool:
        return False

    async def signers(self) -> set[str]:
        return {key.id for key in KEYS}


class Backups(Clients):
    """A controller with a schedule, a guest that writes, and an operator who makes, deletes and restores backups."""

    expected = (TryAgain, Lost, LostLease)

    def __init__(self, cluster: SimCluster, random: Random) -> None:
        super().__init__(cluster, clients=1, pause_s=1.0)
        self._random = random
        self._skew_s = 0.0
        self._route = 0
        self._slices = random.sample(range(5 * tree.SLICES), random.choice((1, 3))) + [0, 1][: random.randint(1, 2)]
        self._has_format_5 = self._world.choice("format 5", random.random() < 0.75)
        self._takes_over = self._world.choice("take over", random.random() < 0.6)
        self._lease_skew_s = 0.0
        self._executors: list[Executor] = []
        self._working = trio.CancelScope()
        self._pinned: list[BackupRecord] = []
        is_split = self._world.choice("split blocks", random.random() < 0.4)
        self._split = Split(cluster, random, _is_data) if is_split else None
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
        cloud.ask(lambda transaction: volume_operations.create_volume(transaction, "data", "demo", DISK_BYTES))
        await (await cloud.hands()).run_until_idle()
        self._volume = cloud.volume("data")
        tools, _ = cloud.tools()
        self._pool = tools.pools.links["p1"].hypervisor = TrackingPool(cloud.pools["p1"])
        tools = replace(tools, replica_buckets=lambda _: nullcontext(self._other_site))
        tools = replace(tools, has_format_5=lambda: self._has_format_5)
        self._store = Routed(self._request, self._other_site)
        self._tools = replace(tools, backups=self._store, lease_clock=lambda _: self._world.now_s + self._lease_skew_s)
        keep_last = self._random.choice((1, 1, 2))
        wanted = schedules.ScheduleSettings(volumes=("data",), every_s=INTERVAL_S, keep_last=keep_last, test_every_s=0)
        cloud.ask(lambda transaction: schedules.create_schedule(transaction, "often", "demo", wanted))
        await self._tools.backups.names("")

    async def run(self) -> None:
        with (
            small_blocks(),
            patch.object(transfer, "ROUND_S", 4 * INTERVAL_S),
            patch.object(transfers, "store_disk", self._store_on_host),
            self._split.lasting() if self._split else nullcontext(),
        ):
            async with trio.open_nursery() as self._nursery:
                self._nursery.start_soon(super().run)
                self._start_controller()
                while not self.stopping:
                    self._write()
                    self._cloud.ask(planner.plan)
                    self._check_records()
                    self._reads_from = self._random.choice(("minority", "both"))
                    await self._work()
                    self._reads_from = "both"
                    self._check_records()
                    if self._split:  # a later backup may store a missing object again
                        await self._restore_newest()
                    await trio.sleep(ROUND_S)
        if any(executor.statistics().defects for executor in self._executors):
            raise Violation("an action failed unforeseen")

    def _start_controller(self) -> None:
        name = f"controller-{len(self._executors)}"
        self._executors.append(Executor(self._tools, name, ExecutorSettings(lease_s=LEASE_S)))

    async def _work(self) -> None:
        """Let the newest controller work until it is idle, or another one has taken over."""
        self._working = working = trio.CancelScope()
        self._is_over = is_over = trio.Event()

        async def work(executor: Executor) -> None:
            with working:
                await executor.run_until_idle()
            is_over.set()

        self._nursery.start_soon(work, self._executors[-1])
        await is_over.wait()

    async def _store_on_host(self, *arguments: Any) -> transfer.StoredTree:
        """Store a disk as a host does: it goes on when the controller has gone."""
        results, is_done = [], trio.Event()

        async def work() -> None:
            results.append(await outcome.acapture(transfer.store_disk, *arguments))
            is_done.set()

        self._nursery.start_soon(work)
        await is_done.wait()
        return results[0].unwrap()

    async def _request(self, what: str, function: Callable[[StoreBackups], Awaitable[Any]]) -> Any:
        """One request of the controller to the store."""
        proxies, random = self._cluster.proxies, self._random
        if not proxies:
            raise TryAgain("no proxy runs")
        if self._route not in proxies or random.random() < 0.25:
            self._route = random.choice(sorted(proxies))
        proxy = proxies[self._route]
        is_deletion = what.startswith(("delete blocks", "delete data"))
        if self._split and what.startswith(("get blocks", "get data")):
            proxy = self._split.on(self._reads_from, proxy)
        elif self._split and is_deletion and random.random() < 0.8:
            proxy = self._split.on("majority", proxy)
        objects = self._stores.setdefault(proxy, StoreBackups(proxy.store))
        chance = 0.05 if is_deletion or what.startswith("put manifests") else 0.004
        interruption = self.draw_interruption(random, chance, 16, (6.0, 12.0))

        async def request(_: ObjectStore) -> Any:
            return await function(objects)

        answer: Any = Lost()
        with trio.move_on_after(PATIENCE_S):
            answer = await self.ask(what[:48], proxy, request, interruption)
        if isinstance(answer, Exception):
            raise TryAgain("no answer") if isinstance(answer, Lost) else answer
        return answer

    # --------------------------------------------------------------------------------------------------------- workload

    def _actions(self) -> list[tuple[int, Action]]:
        usual = [(2, self._jump), (1, self._by_hand), (2, self._delete), (2, self._restore), (2, self._pin)]
        usual += [(1, self._upgrade), (1, self._lose_tracking)]
        return usual + [(3, self._recover)] * self._recovers + [(3, self._take_over)] * self._takes_over

    def _write(self) -> None:
        for _ in range(self._random.choice((0, 1, 1, 3))):
            self._pool.write(self._random.choice(self._slices), self._random.randint(0, SLICE_VALUES))

    async def _take_over(self, random: Random, _: Proxy) -> None:
        """Another controller gets the leases. The old one is dead, or notices it only at its next renewal."""
        is_dead = random.random() < 0.5
        self._world.counts[f"fault: the controller {'dies' if is_dead else 'is taken over'}"] += 1
        self._world.note(f"     another controller takes over; the old one is dead: {is_dead}")
        if is_dead:
            self._working.cancel()
        self._lease_skew_s += 2 * LEASE_S
        self._start_controller()
        self._is_over.set()

    async def _upgrade(self, random: Random, _: Proxy) -> None:
        if self._has_format_5:
            self._store.in_force = random.choice(KEYS)
        self._has_format_5 = True

    async def _lose_tracking(self, random: Random, _: Proxy) -> None:
        self._pool.lose_tracking()

    async def _pin(self, random: Random, _: Proxy) -> None:
        """Pin a backup, or read a pinned one and then perhaps let it go."""
        repository = Repository(self._store, self._volume.id)
        with suppress(TryAgain):
            if self._pinned:
                await self._check_restore(self._pinned[0])
                if random.random() < 0.4:
                    await repository.unpin(self._pinned.pop().id, "disk")
            elif backups := policy.good(self._cloud.records(BackupRecord)):
                backup = random.choice(backups)
                await repository.pin(backup.id, "disk")
                if backup in self._cloud.records(BackupRecord):  # a task that names it would have kept it so
                    self._pinned.append(backup)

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
            self._other_site.backups[backup_id] = backups[backup_id]
        self._world.counts["operation: scheduled backup"] += len(new)
        if self._good and backups.get(self._good[-1]) not in policy.good(backups.values()):
            raise Violation(f"retention has removed {self._good[-1]}, the last good backup")

    async def _check_restore(self, backup: BackupRecord) -> None:
        try:
            found: object = await restored(self._store, backup.source_id, backup.id)
        except Damaged as error:
            found = str(error)
        is_listed = any(
            each.id == backup.id for each in (*policy.good(self._cloud.records(BackupRecord)), *self._pinned)
        )
        if is_listed and found != blocks_of(self._pool.snapshots[operations.snapshot_id(backup.id, 0)]):
            raise Violation(f"backup {backup.id} is listed or pinned, and does not restore: {str(found)[:120]}")

    async def check_healed(self) -> None:
        with small_blocks():
            for backup in self._cloud.records(BackupRecord):
                try:
                    if backup.state is BackupState.AVAILABLE or backup.id in {each.id for each in self._pinned}:
                        await self._check_restore(backup)
                except TryAgain as error:
                    raise Unsettled(str(error)) from error


def _is_data(_: Side, operation: Any) -> bool:
    return any(prefix in getattr(operation, "key", b"") for prefix in (b"/blocks/", b"/data/"))


class Routed:
    """A `BackupStore` that hands each call to `request`, and gives the other site a copy of what it stores."""

    def __init__(
        self, request: Callable[[str, Callable[[StoreBackups], Awaitable[Any]]], Awaitable[Any]], other_site: OtherSite
    ) -> None:
        self.in_force = PLAIN
        self._request = request
        self._other_site = other_site

    def __getattr__(self, method: str) -> Callable[..., Awaitable[Any]]:
        def call(name: str, *more: Any, **options: Any) -> Awaitable[Any]:
            return self._request(f"{method} {name}", lambda objects: getattr(objects, method)(name, *more, **options))

        return call

    async def put(self, name: str, data: bytes, **options: Any) -> None:
        await self._request(f"put {name}", lambda objects: objects.put(name, data, **options))
        self._other_site.objects.setdefault(name, data)

    async def current_key(self) -> BackupKey:
        return self.in_force

    async def key(self, key_id: str) -> BackupKey:
        return next(key for key in (PLAIN, *KEYS) if key.id == key_id)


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
    """In format 1, a block that can be read is not stored again, and a minority's answer counts."""
    write_disk = Repository.write_disk

    class Everything:
        def __contains__(self, digest: bytes) -> bool:
            return True

    async def write(self: Repository, *arguments: Any, reusable: object = ()) -> Any:
        return await write_disk(self, *arguments, reusable=Everything())

    with (
        patch.object(Repository, "write_disk", write),
        patch.object(backup_store, "require_certain", lambda info: info),
        patch.object(Backups, "_upgrade", Backups._lose_tracking),
    ):
        yield


@contextmanager
def only_shared_pages_protect() -> Iterator[None]:
    """The collector does not look into the remaining backups' own pages."""
    by_place = collector._by_place
    with patch.object(collector, "_by_place", lambda *pages: [(dead, []) for dead, _ in by_place(*pages)]):
        yield


@contextmanager
def pins_are_ignored() -> Iterator[None]:
    """A deleted backup's data goes although a disk still fetches it."""

    async def pinned(self: Repository) -> set[str]:
        return set()

    with patch.object(Repository, "pinned", pinned):
        yield


AREA = Area(
    Backups,
    busy_s=70.0,
    kinds=("a machine is cut off", "the network is cut in two", "a link is cut one way", "a process is killed"),
    fault_intervals_s=(6.0, 20.0),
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
            focus={"split blocks": True, "format 5": False, "take over": False},
        ),
        Canary(
            "a shared patch is collected",
            (1,),
            replaced=only_shared_pages_protect,
            kinds=MILD,
            focus={"split blocks": False, "format 5": True},
        ),
        Canary("a pin keeps nothing", (1,), replaced=pins_are_ignored, kinds=MILD, focus={"split blocks": False}),
    ),
)

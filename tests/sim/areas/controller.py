"""Two controllers whose database goes back in time: by failover, by a restored backup, and by a copied file.

Each has a SQLite file and runs in a proxy's process, with the real lease and replication on the simulated store. The
active one runs the real scheduler on pools in memory. An operator makes requests, switches controllers off, promotes the
standby, restores, runs `reconcile --fix`, and decides on held tasks.

Invariants:
- A revert of a server or volume destroys a guest's writes at most once for each request.
- No acknowledged server, volume or snapshot is destroyed without a request.
- At most one controller is active, and one that was replaced never acts.
- No controller starts without a database.
- A controller starts with an intact database, also if the file was growing and shrinking.
- With a journal, only a restore loses an answered request or holds a task that has killed no controller.
- With a journal, a step that kills each controller is held after five deaths, on whichever machines they were.
"""

from __future__ import annotations

import itertools
import math
import sqlite3
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import patch

import trio

from proxy.store.model import StoreError
from proxy.store.store import ObjectStore
from ringstead.control_data import held_tasks
from ringstead.control_data.group_commit import GroupCommit
from ringstead.control_data.journal import Journal
from ringstead.control_data.replication import NoCopy, Replaced, Replication
from ringstead.control_data.sqlite_file import SqliteFile
from ringstead.control_data.stored_database import StoredDatabase
from scheduler.claims.sql import SqlClaims
from scheduler.drivers.hypervisor import Gone, PowerState, Refused, Unreachable
from scheduler.errors import SchedulerError
from scheduler.leases import attempts, handover
from scheduler.lifecycle import held_operations
from scheduler.lifecycle.actions import server_snapshots
from scheduler.lifecycle.backups import planner
from scheduler.lifecycle.clones.request import NewClone, clone_server
from scheduler.lifecycle.observed import reconcile, repair
from scheduler.lifecycle.observed.refresh import Refresher
from scheduler.lifecycle.servers import creation_operations, server_operations, snapshot_operations
from scheduler.lifecycle.servers.new_server import NewServer
from scheduler.lifecycle.volumes import volume_operations
from scheduler.records import store
from scheduler.records.infrastructure.pool_notes import write_note
from scheduler.records.schema import sqlite_url
from scheduler.records.types import ServerRecord, ServerState, SnapshotRecord, TaskRecord, VolumeRecord, VolumeState
from scheduler.requests.volumes import RevertVolume
from scheduler.service.volume.volumes import submit_revert
from scheduler.sql import space
from scheduler.sql.database import open_engine
from scheduler.tasks import holds, tasks
from scheduler.tasks.executor import Executor, ExecutorSettings
from scheduler.tasks.task_guard import TaskGuard, seen_marks
from scheduler.tasks.tools import Job, Outcome, Tools
from scheduler.testing.hypervisor_memory import MemoryHypervisor
from scheduler.transactions.operations import TransactionContext
from tests.scheduler.lifecycle.world import GIB
from tests.scheduler.lifecycle.world import World as Cloud
from tests.sim.area import MILD, Area, Canary, small
from tests.sim.clients import Action, Clients
from tests.sim.cluster import CLUSTER_KEY, Lost, Proxy, SimCluster
from tests.sim.deadly import DeadlyStep
from tests.sim.interruptions import Interruption
from tests.sim.world import Violation
from tests.support.task_actions import ACTIONS

LEASE_S = 5.0
TICK_S = 1.0
LATE_COPY_S = 12.0
"""How long the first copy of the database takes where it is late."""
FAILURES = (StoreError, OSError)
HABITS = {
    "all": {
        "revert": 5,
        "create": 2,
        "snapshot": 1,
        "delete": 1,
        "decide": 3,
        "fail over": 1,
        "restore": 2,
        "reconcile": 2,
    },
    "reverts": {"revert": 5, "decide": 1},
    "restores": {"revert": 4, "decide": 2, "restore": 3},
    "repairs": {"create": 5, "snapshot": 1, "delete": 1, "decide": 1, "restore": 3, "reconcile": 4},
    "failovers": {"revert": 2, "decide": 2, "fail over": 2},
    "volume reverts": {"revert volume": 5, "decide": 3, "fail over": 1, "restore": 3, "reconcile": 1},
    "clones": {"clone": 5, "delete clone": 2, "decide": 3, "fail over": 1, "restore": 2, "reconcile": 1},
}
"""What the operator does, with weights. Two seeds in eight draw "all"."""
DEADLY_HABIT = {"create": 3, "revert": 1, "decide": 1}
"""Where a creation kills controllers."""
JOURNAL_FOCUS = {"habit": "failovers", "automatic failover": True, "journal": True}


@dataclass
class Node:
    """A controller's machine."""

    number: int
    path: Path
    is_on: bool = True
    promoted: bool = False
    boots_cut_off: bool = False
    down_until_s: float = 0.0
    life: trio.CancelScope = field(default_factory=trio.CancelScope)
    ended: trio.Event | None = None
    """Set when its process has closed the database."""


class Exchanges:
    """The verbs of `BackupVerbs` for a volume's revert and a clone. `replaced` hears of each disk that loses its content."""

    def __init__(self, hypervisor: MemoryHypervisor, replaced: Callable[[str], None]) -> None:
        self._hypervisor = hypervisor
        self._replaced = replaced
        self.discard = hypervisor.delete_disk

    async def boot_settings(self, server_id: str) -> dict[str, Any]:
        return {}

    async def set_boot_settings(self, server_id: str, settings: dict[str, Any]) -> None:
        """Pools in memory have no firmware."""

    async def replace_disk(self, disk_id: str, scratch_id: str) -> None:
        pool = self._hypervisor._pool
        await self._hypervisor._begin("replace_disk", disk_id)
        if scratch := pool.disk_of(scratch_id):
            del pool.disks[pool.disk_of(disk_id).uuid]
            pool.disks[scratch.uuid] = replace(scratch, disk_id=disk_id)
            self._replaced(disk_id)
        await self._hypervisor._answer("replace_disk", disk_id, None)


class Controllers(Clients):
    """The controllers, the operator, and what the guests would notice."""

    def __init__(self, cluster: SimCluster, random: Random) -> None:
        super().__init__(cluster, clients=1, pause_s=0.8)
        self._random = random
        self._automatic = self._world.choice("automatic failover", random.random() < 0.4)
        self._keeps_marks = self._world.choice("pools keep marks", random.random() < 0.7)
        self._habit = self._world.choice("habit", random.choice((*HABITS, "all")))
        self._copy_is_late = self._world.choice("first copy is late", random.random() < 0.3) and not self._automatic
        self._has_journal = self._automatic and self._world.choice("journal", random.random() < 0.8)
        self._shrinks = self._world.choice("the database shrinks", random.random() < 0.5)
        self._has_deadly_step = self._world.choice("deadly step", self._world.stream("deadly").random() < 0.15)
        deaths_max = attempts.HOLD_AFTER if self._has_journal else math.inf
        self._deadly = DeadlyStep(self._world, ("create_disk", "create_server") * self._has_deadly_step, deaths_max)
        self._answered: set[tuple[int, str, float]] = set()
        """The tasks that the operator was shown since the last restore."""
        self._was_restored = False
        self._asked = trio.Event()
        self._nodes = [Node(number, cluster.folder / f"controller{number}" / "controller.db") for number in (0, 1)]
        self._holder = self._nodes[0]
        """The last that became active."""
        self._tools: Tools | None = None
        """The active controller's, while there is one."""
        self._has_started = False
        self._backup = b""
        self._reconciles = False
        self._names = (f"n{number}" for number in itertools.count())
        self._acknowledged: set[str] = set()
        self._doomed: set[str] = set()
        """Disk ids whose deletion was requested."""
        self._reverts: Counter[str] = Counter()
        """By server or volume: requested and not carried out."""
        self._written: set[str] = set()
        """Servers that have run since their last revert."""

    async def prepare(self) -> None:
        while not all(machine.device and not machine.device.filling for machine in self._cluster.machines):
            await trio.sleep(0.5)
        await trio.sleep(self._cluster.shape.learn_s)
        self._cloud = cloud = Cloud(hosts=1, memory_gib=16)
        cloud.claims = SqlClaims(cloud.engine, cloud.now_s)
        executor = await cloud.hands()
        cloud.create("db")
        await executor.run_until_idle()
        cloud.ask(lambda transaction: snapshot_operations.snapshot_server(transaction, "db", "demo", "monday"))
        await executor.run_until_idle()
        if self._habit == "volume reverts":
            cloud.ask(lambda transaction: volume_operations.create_volume(transaction, "data", "demo", GIB))
            await executor.run_until_idle()
            cloud.ask(lambda transaction: volume_operations.snapshot_volume(transaction, "data", "demo", "kept"))
            await executor.run_until_idle()
        SqliteFile(self._holder.path).install(cloud.save())
        self._cluster.patches.enter_context(patch.multiple(space, SPARE_BYTES=0, STEP_PAGES=16))
        self._engines = [open_engine(sqlite_url(node.path)) for node in self._nodes]

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            first, standby = self._nodes
            nursery.start_soon(self._supervise, first)
            await trio.sleep(TICK_S)
            while not self._has_started and not self.stopping:
                await trio.sleep(TICK_S)
            if self._has_started:  # a standby is added to a cloud that has run
                nursery.start_soon(self._supervise, standby)
                await trio.sleep(TICK_S)
            await super().run()
            for node in self._nodes:
                await self._switch_off(node)
            nursery.cancel_scope.cancel()

    # ------------------------------------------------------------------------------------------------------ controllers

    async def _supervise(self, node: Node) -> None:
        while True:
            is_up = node.is_on and trio.current_time() >= node.down_until_s
            if is_up and (proxy := self._cluster.proxies.get(node.number)):
                with suppress(Lost):
                    await proxy.call(partial(self._live, node, proxy))
            await trio.sleep(TICK_S)

    async def _live(self, node: Node, proxy: Proxy, objects: ObjectStore) -> None:
        """One process of a controller."""
        if not node.is_on:
            return
        node.life, node.ended = trio.CancelScope(), trio.Event()
        try:
            with node.life, closing(SqliteFile(node.path)) as file, suppress(Replaced):
                if node.boots_cut_off:  # the process ends, and its successor finds no network
                    node.boots_cut_off = False
                    await self._cluster.interrupt(proxy.process, Interruption("cut", 1, 20.0))
                    await self._cluster.interrupt(proxy.process, Interruption("die", 1))
                    await trio.sleep_forever()
                lease = Replication(
                    file,
                    StoredDatabase(objects, CLUSTER_KEY),
                    name=str(node.number),
                    lease_s=LEASE_S,
                    automatic=self._automatic,
                    shares_file=self._was_restored,  # as on a node, except that this would undo the operator's restores
                    random_bytes=proxy.process.random_bytes,
                    may_journal=lambda: self._has_journal,
                )
                while not await self._activate(node, lease):
                    await trio.sleep(TICK_S)
                await self._be_active(node, lease)
        finally:
            node.ended.set()

    async def _activate(self, node: Node, lease: Replication) -> bool:
        try:
            with suppress(*FAILURES):
                return await lease.activate(promoted=node.promoted)
        except NoCopy:
            self._world.note(f"     controller {node.number} finds no copy to take over with")
            self._world.counts["operation: refused promotion"] += 1
            node.promoted = False
        return False

    async def _be_active(self, node: Node, lease: Replication) -> None:
        self._world.note(f"     controller {node.number} is active")
        self._world.counts["operation: takeover"] += node is not self._holder
        if self._tools is not None or not (node is self._holder or node.promoted or self._automatic):
            raise Violation(f"controller {node.number} has become active, though {self._holder.number} has replaced it")
        if not lease.file.exists:
            raise Violation(f"controller {node.number} has become active with an empty database")
        delay_s = LATE_COPY_S if self._copy_is_late and not self._has_started else 0.0
        self._holder, node.promoted, cloud = node, False, self._cloud
        cloud.engine = self._engines[node.number]
        cloud.claims = SqlClaims(cloud.engine, cloud.now_s)
        with cloud.engine.begin() as connection:
            if (verdict := connection.exec_driver_sql("PRAGMA integrity_check(1)").scalar()) != "ok":
                raise Violation(f"controller {node.number} has become active with a damaged database: {verdict}")
        tools, chooser = cloud.tools(self._step)
        for link in () if self._keeps_marks else tools.pools.links.values():
            link.hypervisor.task_marks = None
        for link in tools.pools.links.values():
            link.hypervisor.backups = Exchanges(link.hypervisor, partial(self._count_revert, "volume"))
        self._tools, self._has_started = tools, True
        try:
            async with trio.open_nursery() as nursery:
                if self._has_journal:
                    self._check_nothing_is_lost()
                    attempt = partial(_attempt, nursery.cancel_scope)
                    commits = GroupCommit(lease, attempt)
                    tools.database._replicated = commits.wait
                    nursery.start_soon(_repeat, commits.copy)
                    nursery.start_soon(_repeat, partial(attempt, lease.renew))
                    nursery.start_soon(self._answer, tools)
                else:
                    nursery.start_soon(_replicate, lease, nursery.cancel_scope, delay_s)
                if self._shrinks:
                    nursery.start_soon(_repeat, partial(self._grow_and_shrink, tools))
                nursery.start_soon(_watch, lease, nursery.cancel_scope)
                cloud.ask(lambda transaction: tasks.give_back_all(transaction.connection, "controller"))
                await (refresher := Refresher(tools.database, tools.claims, tools.pools, chooser)).poll()
                executor = Executor(tools, "controller", ExecutorSettings(lease_s=60.0))
                while not executor.statistics().defects:
                    await trio.sleep(TICK_S)
                    await executor.run_until_idle()
                    if self._habit == "clones":
                        await refresher.poll()
                        await planner.sweep(tools)
                    if self._reconciles:
                        self._reconciles = False
                        self._world.counts["operation: reconcile --fix"] += 1
                        await repair.repair(tools, await repair.compare(tools, pause_s=0.1))
                raise Violation("an action failed unforeseen")
        finally:
            self._tools = None
            cloud.engine.dispose()

    async def _grow_and_shrink(self, tools: Tools) -> None:
        """Take a step of the real shrinking. When that has ended, replace one large row by a smaller or larger one."""
        if await tools.database.block(partial(space.shrink, tools.database.engine)):
            self._world.counts["operation: the database shrinks"] += 1
        else:
            filler = self._random.randbytes(self._random.choice((100, 50_000, 250_000)))
            await tools.database.transact(lambda connection: write_note(connection, "filler", "filler", filler))

    async def _answer(self, tools: Tools) -> None:
        """Show the operator the tasks after each request."""
        while True:
            self._asked = trio.Event()
            shown = await tools.database.transact(lambda connection: store.all_of(connection, TaskRecord))
            self._answered |= set(map(_identity, shown))
            self._check_nothing_is_lost()
            await self._asked.wait()

    async def _step(self, verb: str, step: str, subject: str) -> None:
        """Between any two changes of a pool."""
        if verb == "database":
            await trio.lowlevel.checkpoint()
            return
        self._check_pools(verb, step, subject)
        if self._deadly.kills(verb, subject):
            self._holder.life.cancel()
            if self._automatic and self._deadly.death_count == 2:  # the standby takes over
                self._holder.down_until_s = trio.current_time() + 2 * LEASE_S
        await trio.sleep(0.02)
        if self._cluster.faulty and verb != "inventory" and self._random.random() < (0.25 if verb == "power" else 0.01):
            self._world.counts["fault: a pool fails"] += 1
            raise Refused("made to fail") if (verb, step) == ("power", "begin") else Unreachable("no answer")

    # --------------------------------------------------------------------------------------------------------- operator

    def _actions(self) -> list[tuple[int, Action]]:
        requests = {
            "revert": self._revert,
            "revert volume": self._revert_volume,
            "create": self._create,
            "snapshot": self._snapshot,
            "delete": self._delete,
            "clone": self._clone,
            "delete clone": self._delete_clone,
            "decide": self._decide,
        }
        actions: dict[str, Action] = {name: partial(self._request, draw) for name, draw in requests.items()}
        actions |= {"fail over": self._fail_over, "restore": self._restore, "reconcile": self._reconcile}
        habit = DEADLY_HABIT if self._has_deadly_step else HABITS[self._habit]
        return [(weight, actions[name]) for name, weight in habit.items()]

    async def _request(self, draw: Callable[[Random, TransactionContext], object], random: Random, _: Proxy) -> None:
        if self._tools is None:
            return
        self._acknowledge()
        with suppress(SchedulerError):
            self._cloud.ask(partial(draw, random))
            self._asked.set()
            self._world.note(f"     the operator asks for {draw.__name__}")
            self._world.counts[f"operation: {draw.__name__[1:]}"] += 1
            if not self._backup or random.random() < 0.5:
                await trio.sleep(random.choice((0.0, 0.0, 0.5)))
                self._back_up()

    def _back_up(self) -> None:
        if self._tools is not None:
            with closing(sqlite3.connect(self._holder.path)) as database:
                self._backup = database.serialize()

    def _revert(self, random: Random, transaction: TransactionContext) -> None:
        self._reverts[snapshot_operations.revert_server(transaction, "db", "demo", "monday")[0].id] += 1

    def _revert_volume(self, random: Random, transaction: TransactionContext) -> None:
        snapshot = _any(random, transaction, SnapshotRecord, lambda each: bool(each.volume_id))
        self._reverts[submit_revert(RevertVolume("data", "demo", snapshot.id), transaction)[0].id] += 1

    def _create(self, random: Random, transaction: TransactionContext) -> None:
        if random.random() < 0.4:
            creation_operations.create_server(transaction, NewServer(next(self._names), "demo", "small", "debian"))
        else:
            volume_operations.create_volume(transaction, next(self._names), "demo", GIB)

    def _snapshot(self, random: Random, transaction: TransactionContext) -> None:
        volume_operations.snapshot_volume(
            transaction, _any(random, transaction, VolumeRecord).id, "demo", next(self._names)
        )

    def _delete(self, random: Random, transaction: TransactionContext) -> None:
        volume, _ = volume_operations.delete_volume(transaction, _any(random, transaction, VolumeRecord).id, "demo")
        disks = [disk for pool in self._cloud.pools.values() for disk in pool.disks.values()]
        self._doomed |= {volume.id, *(disk.disk_id for disk in disks if disk.snapshot_of == volume.id)}

    def _clone(self, random: Random, transaction: TransactionContext) -> None:
        assert self._tools is not None
        source = _any(random, transaction, ServerRecord, lambda each: each.state is ServerState.ACTIVE)
        if inventory := self._tools.pools.links[source.pool_id].inventory:
            with suppress(Gone):  # a restored database shows a server that was deleted
                clone_server(transaction, source, NewClone(next(self._names), start=True), inventory, by_operator=True)

    def _delete_clone(self, random: Random, transaction: TransactionContext) -> None:
        clone = _any(random, transaction, ServerRecord, lambda each: each.name != "db")
        self._doomed.add(server_operations.delete_server(transaction, clone.id, "demo")[0].disk_id)

    def _decide(self, random: Random, transaction: TransactionContext) -> None:
        """On a held task. To run a revert again is a new request for it."""
        assert self._tools is not None
        task = _any(random, transaction, TaskRecord, holds.is_held)
        if task.kind in ("revert", "volume-revert", "volume-delete") and random.random() < 0.5:
            held_operations.run_task(transaction, task.id, seen_marks(self._tools.pools))
            self._reverts[task.subject] = max(1, self._reverts[task.subject])
        else:
            held_operations.drop_task(transaction, task.id)

    async def _reconcile(self, random: Random, _: Proxy) -> None:
        """The active controller does it between two tasks."""
        self._reconciles = True

    async def _fail_over(self, random: Random, _: Proxy) -> None:
        """The active controller's machine loses power. It stays off until it is replaced, or the promotion is refused."""
        old, new = self._holder, self._nodes[1 - self._holder.number]
        self._world.note(f"     controller {old.number} is switched off")
        await self._switch_off(old)
        new.promoted = not self._automatic
        while self._holder is old and (self._automatic or new.promoted) and not self.stopping:
            await trio.sleep(TICK_S)
        old.is_on = self._holder is not old or not self.stopping
        old.boots_cut_off = self._cluster.faulty and random.random() < 0.5

    async def _restore(self, random: Random, _: Proxy) -> None:
        """With `ringstead restore`; or by copying the file back, which only the pools' marks reveal."""
        if not self._backup or self._tools is None:
            return
        node, image, by_hand = self._holder, self._backup, self._keeps_marks and random.random() < 0.7
        self._world.note(f"     the database of {node.number} is restored{' by hand' * by_hand}")
        self._world.counts["fault: the database is restored"] += 1
        await self._switch_off(node)
        self._answered, self._was_restored = set(), True
        self._deadly.deaths_max = math.inf
        SqliteFile(node.path).install(image if by_hand else held_tasks.with_tasks_held(image, held_tasks.RESTORED))
        node.is_on = True

    async def _switch_off(self, node: Node) -> None:
        if self._tools is not None:
            self._acknowledge()
        node.is_on = False
        node.life.cancel()
        if node.ended is not None:
            await node.ended.wait()

    # ------------------------------------------------------------------------------------------------------- invariants

    def _acknowledge(self) -> None:
        """What the operator sees as ready gets data."""
        records = self._cloud.records
        self._acknowledged |= {each.disk_id for each in records(ServerRecord) if each.state is ServerState.ACTIVE}
        self._acknowledged |= {each.id for each in records(VolumeRecord) if each.state is VolumeState.AVAILABLE}
        self._acknowledged |= {each.id for each in records(SnapshotRecord) if each.volume_id}

    def _check_nothing_is_lost(self) -> None:
        present = self._cloud.records(TaskRecord)
        if lost := sorted(self._answered - set(map(_identity, present))):
            self._world.fail(Violation(f"the answered tasks {lost} are lost"))
        is_guilty = self._deadly.death_count >= attempts.SUSPECT_AFTER
        innocent = (task for task in present if not (is_guilty and task.subject == self._deadly.subject))
        if not self._was_restored and (held := [task.id for task in innocent if holds.is_held(task)]):
            self._world.fail(Violation(f"the tasks {held} are held, though no change can be missing"))

    def _count_revert(self, noun: str, subject: str) -> None:
        self._reverts[subject] -= 1
        if self._reverts[subject] < 0:
            self._world.fail(Violation(f"{noun} {subject} was reverted a second time for one request"))

    def _check_pools(self, verb: str = "", step: str = "", subject: str = "") -> None:
        pools = self._cloud.pools.values()
        if (verb, step) == ("revert_server", "answer") and subject in self._written:
            self._written.remove(subject)
            self._count_revert("server", subject)
        self._written |= {vm.server_id for pool in pools for vm in pool.vms.values() if vm.power is PowerState.RUNNING}
        present = {disk.disk_id for pool in pools for disk in pool.disks.values()}
        if lost := sorted(self._acknowledged - self._doomed - present):
            self._world.fail(Violation(f"disks {lost} were destroyed without a request"))

    async def check_healed(self) -> None:
        self._check_pools()


def _any(random: Random, transaction: TransactionContext, kind: type[Any], suits: Callable[[Any], bool] = bool) -> Any:
    found = [each for each in store.all_of(transaction.connection, kind) if suits(each)]
    if not found:
        raise SchedulerError("there is none")
    return random.choice(found)


def _identity(task: TaskRecord) -> tuple[int, str, float]:
    return task.id, task.kind, task.created_s


async def _attempt(controller: trio.CancelScope, step: Callable[[], Awaitable[None]]) -> bool:
    try:
        with suppress(*FAILURES):
            await step()
            return True
    except Replaced:
        controller.cancel()
    return False


async def _repeat(step: Callable[[], Awaitable[object]]) -> None:
    while True:
        await step()
        await trio.sleep(TICK_S)


async def _replicate(lease: Replication, controller: trio.CancelScope, delay_s: float) -> None:
    await trio.sleep(delay_s)
    with suppress(Replaced):
        while True:
            with suppress(*FAILURES):
                await lease.copy()
            await trio.sleep(TICK_S)
    controller.cancel()


async def _watch(lease: Replication, controller: trio.CancelScope) -> None:
    while lease.deadline_s > trio.current_time():
        await trio.sleep(min(LEASE_S, lease.deadline_s - trio.current_time()))
    controller.cancel()


# --------------------------------------------------------------------------------------------------------------- canaries


async def _no_guard(guard: TaskGuard) -> None:
    """Tasks are neither checked nor marked."""


async def _no_wait(commits: GroupCommit, version: object) -> None:
    """Changes are copied in the background."""


async def _no_replay(journal: Journal, journal_id: int, image: object, renew: object = None) -> None:
    """The image stays as its blocks have it."""


@contextmanager
def restores_hold_nothing() -> Iterator[None]:
    """A restored or fetched database is installed as it is."""
    with patch.object(held_tasks, "_hold", lambda database, cause: False):
        yield


@contextmanager
def revert_in_one_stage() -> Iterator[None]:
    """A revert starts the server before it records that the disks are back."""

    async def revert(job: Job) -> Outcome:
        await server_snapshots.revert_server(replace(job, task=tasks.with_data(job.task, {"cards": []})))
        return await server_snapshots.revert_server(replace(job, task=tasks.with_data(job.task, {"reverted": True})))

    with patch.dict(ACTIONS, revert_server=revert):
        yield


@contextmanager
def start_without_store() -> Iterator[None]:
    """A controller that was active when it stopped starts although it can't read the head."""
    activate = Replication.activate

    async def start(lease: Replication, *, promoted: bool) -> bool:
        try:
            return await activate(lease, promoted=promoted)
        except StoreError:
            if lease.may_start_without_store:
                return True
            raise

    with patch.object(Replication, "activate", start):
        yield


AREA = Area(
    Controllers,
    busy_s=40.0,
    kinds=("a machine is cut off", "the network is cut in two", "a process is killed", "connections are reset"),
    fault_intervals_s=(10.0, 20.0),
    shape=lambda shape, random: replace(small(shape, random), daemons=()),
    canaries=(
        Canary(
            "a commit is answered before it is stored",
            (7,),
            replaced=lambda: patch.object(GroupCommit, "wait", _no_wait),
            kinds=MILD,
            focus=JOURNAL_FOCUS,
        ),
        Canary(
            "a takeover skips the journal",
            (3,),
            replaced=lambda: patch.object(Journal, "replay", _no_replay),
            kinds=MILD,
            focus=JOURNAL_FOCUS,
        ),
        Canary(
            "deaths are not counted",
            (2,),
            replaced=lambda: patch.object(handover, "after_crash", handover.after_clean_stop),
            kinds=MILD,
            focus=JOURNAL_FOCUS | {"deadly step": True},
        ),
        Canary(
            "reconcile deletes what is forgotten",
            (7,),
            replaced=lambda: patch.object(reconcile, "_is_leftover", lambda state, disk: True),
            kinds=MILD,
            focus={"habit": "repairs"},
        ),
        Canary(
            "pools witness nothing",
            (2,),
            replaced=lambda: patch.object(TaskGuard, "before_stage", _no_guard),
            kinds=MILD,
            focus={"habit": "restores", "pools keep marks": True},
        ),
        Canary(
            "a volume's revert is not witnessed",
            (2,),
            replaced=lambda: patch.object(TaskGuard, "before_stage", _no_guard),
            kinds=MILD,
            focus={"habit": "volume reverts", "pools keep marks": True},
        ),
        Canary(
            "a restore holds nothing",
            (4,),
            replaced=restores_hold_nothing,
            kinds=MILD,
            focus={"habit": "restores", "pools keep marks": False},
        ),
        Canary(
            "a revert is one stage",
            (4,),
            replaced=revert_in_one_stage,
            kinds=MILD,
            focus={"habit": "reverts", "pools keep marks": False},
        ),
        Canary(
            "a replaced controller starts without the store",
            (1,),
            replaced=start_without_store,
            kinds=MILD,
            focus={"habit": "failovers", "automatic failover": False, "first copy is late": False},
        ),
        Canary(
            "a standby is promoted without a copy",
            (1,),
            replaced=lambda: patch.object(Replication, "_require_copy", lambda lease: None),
            kinds=MILD,
            focus={"habit": "failovers", "automatic failover": False, "first copy is late": True},
        ),
    ),
)

"""A controller: watches pools, runs tasks and accepts requests. Any number of controllers share one database.

Problem: an operator's request must be on disk before it is answered, and be carried out even if this process dies right
then; and one pool that hangs must not hold up another.

Idea: three things run side by side: the executor, a poll of every pool every few seconds, and a poll of the list of
pools itself (another controller may have added one). Requests are transactions: they write records and tasks and wake
the executor. All state is in the database.

Start: leases under this controller's name are released, since the process that held them has ended. Then the
pools are looked at, for so long as it takes each to answer or fail, before the first task is taken up: a task that
finds its pool "not seen yet" would only wait.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final, TypeVar, cast

import structlog
import trio
from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError

from ring.topology import Device
from scheduler.drivers.access import KnownHosts, access_verbs
from scheduler.drivers.hypervisor import Hypervisor, HypervisorError
from scheduler.drivers.network_plan import Cluster
from scheduler.errors import SchedulerError
from scheduler.leases import handover
from scheduler.lifecycle.backups.file_readers import FileReaders
from scheduler.lifecycle.backups.lazy_restores import PinKeeper
from scheduler.lifecycle.backups.planner import Planner, run_planner
from scheduler.lifecycle.failover.fencing import Fencer
from scheduler.lifecycle.failover.keeper import FailoverKeeper
from scheduler.lifecycle.failover.returns import keep_returning
from scheduler.lifecycle.health.room import RoomCheck
from scheduler.lifecycle.images.image_transfers import ImageTransfers
from scheduler.lifecycle.metrics.monitor import Monitor
from scheduler.lifecycle.observed.image_copies import keep_sweeping
from scheduler.lifecycle.observed.refresh import Refresher
from scheduler.lifecycle.observed.store_audit import StoreAudit
from scheduler.lifecycle.observed.watch import Watcher
from scheduler.lifecycle.ring_upkeep.keeper import keep_ring
from scheduler.lifecycle.self_service import SelfService
from scheduler.lifecycle.servers.default_flavors import add_to_new_cloud
from scheduler.lifecycle.servers.hardware_choice import is_upgraded
from scheduler.lifecycle.servers.summaries import Summaries
from scheduler.lifecycle.volumes.volume_limits import keep_limits
from scheduler.networks.guest_services import store_settings
from scheduler.networks.nodes import Nodes
from scheduler.networks.operations import keeper
from scheduler.networks.operations.node_addresses import record_nodes
from scheduler.placement.resources import THIN_RATIO, VCPU_RATIO
from scheduler.pools import known_hosts
from scheduler.pools.chooser import RingChooser
from scheduler.pools.links import PoolLink
from scheduler.pools.storage_choice import ring_problem
from scheduler.records import store
from scheduler.records.caches.server_cache import ServerCache
from scheduler.records.compute.guest_services import GuestServicesRecord
from scheduler.records.origin import settle_origin
from scheduler.records.secrets import PoolSecrets, login_stamp
from scheduler.records.types import PoolRecord, TaskRecord, TaskState
from scheduler.tasks import tasks
from scheduler.tasks.executor import Executor, ExecutorSettings
from scheduler.tasks.task_kinds import kind_of
from scheduler.tasks.tools import Tools
from scheduler.transactions.operations import TransactionContext

T = TypeVar("T")

log = structlog.get_logger("scheduler.controller")

FIRST_POLL_S: Final = 8.0
KEEP_TASKS_S: Final = 30 * 86400.0
"""How long ended tasks, and idempotency keys, are kept."""
HOUSEKEEPING_S: Final = 3600.0
HOUSEKEEPING_RETRY_S: Final = 30.0


@dataclass(frozen=True)
class ControllerSettings:
    """How a controller works: `look_s` is how often pools are looked at, `executor` how it works on tasks, `vcpu_ratio` how
    many vCPUs a host without a ratio of its own gives out per processor, `thin_ratio` how many bytes of disks thin
    storage gives out per byte."""

    look_s: float = 2.0
    executor: ExecutorSettings = field(default_factory=ExecutorSettings)
    vcpu_ratio: float = VCPU_RATIO
    thin_ratio: float = THIN_RATIO
    self_service: SelfService = field(default_factory=SelfService)
    networks: Cluster = field(default_factory=Cluster)
    """What holds for all networks on libvirt hosts. Its `hosts` are left empty."""
    guest_services: GuestServicesRecord = field(default_factory=GuestServicesRecord)


class Controller:
    """One controller. `connect` makes the connection to a pool from its record (it knows the password); `enter` brings hosts
    and SRs into the ring's topology, where there is one to be written here. With `secrets`, what pools report about their
    hosts is stored. `nodes` lists the cluster's nodes, or returns None while it can't."""

    def __init__(
        self,
        name: str,
        tools: Tools,
        chooser: RingChooser,
        connect: Callable[[PoolRecord], Hypervisor],
        settings: ControllerSettings | None = None,
        *,
        enter: Callable[[list[Device]], Mapping[str, int]] | None = None,
        secrets: PoolSecrets | None = None,
        nodes: Callable[[], Nodes | None] = Nodes,
    ) -> None:
        self._nodes = nodes
        self.name = name
        self._secrets = secrets
        self._syncing = trio.Lock()
        self.tools = tools
        self.chooser = chooser
        self._connect = connect
        self._settings = settings or ControllerSettings()
        self.self_service = self._settings.self_service
        self.network_settings = self._settings.networks
        self.executor = Executor(tools, name, self._settings.executor)
        self.servers = servers = ServerCache()
        self.refresher = Refresher(
            tools.database,
            tools.claims,
            tools.pools,
            chooser,
            enter,
            vcpu_ratio=self._settings.vcpu_ratio,
            thin_ratio=self._settings.thin_ratio,
            servers=servers,
        )
        self.watcher = Watcher(tools, servers)
        self.backup_planner = Planner(tools, servers, self.executor)
        self.image_transfers = ImageTransfers(tools)
        self.file_readers = FileReaders(tools)
        self.fencer = None if secrets is None else Fencer(tools, secrets)
        self.failover = FailoverKeeper(tools, self.refresher, self.executor)
        self.summaries = Summaries(servers)
        self.monitor = Monitor(tools)
        """Measures only while somebody runs it."""
        self.room = RoomCheck(tools)
        self.is_from_before_0_4 = False
        """Known once it has started."""
        self._scopes: dict[str, trio.CancelScope] = {}
        self._nursery: trio.Nursery | None = None

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Work until cancelled; started as soon as requests can be taken."""
        database = self.tools.database
        await self._until_answered(lambda: database.transact(lambda c: tasks.give_back_all(c, self.name)))
        await self._until_answered(
            lambda: database.transact(lambda c: store_settings(c, self._settings.guest_services))
        )
        self.is_from_before_0_4 = await self._until_answered(lambda: database.transact(settle_origin))
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            audit = StoreAudit(self.tools)
            nursery.start_soon(audit.run)
            await self._until_answered(self.sync_pools)
            await self._until_answered(lambda: record_nodes(self.tools, self._nodes()))
            task_status.started()
            with trio.move_on_after(FIRST_POLL_S), suppress(Exception):  # the job `pools` repeats and reports it
                await self._until_answered(self.refresher.poll)
                await self._until_answered(self.watcher.poll)
            await nursery.start(self.executor.run)
            nursery.start_soon(self.tools.jobs.repeat, "pools", self._poll_pools, self._settings.look_s)
            nursery.start_soon(self.failover.run)
            nursery.start_soon(self._keep_house)
            nursery.start_soon(self.image_transfers.run)
            nursery.start_soon(keep_returning, self.tools, self.chooser)
            nursery.start_soon(keep_sweeping, self.tools)
            nursery.start_soon(keep_limits, self.tools, self._settings.look_s)
            if self.fencer is not None:
                nursery.start_soon(self.fencer.run)
            if self.tools.backups is not None:
                nursery.start_soon(self.file_readers.run)
                nursery.start_soon(PinKeeper(self.tools).run)
                nursery.start_soon(run_planner, self.tools, lambda: audit.backups_checked, self.backup_planner)

    async def add_default_flavors(self) -> None:
        """Give a new cloud its flavors. Like the other steps of the start, this waits for a database that fails."""
        await self._until_answered(lambda: self.tools.database.transact(add_to_new_cloud))

    async def _until_answered(self, step: Callable[[], Awaitable[T]]) -> T:
        """Repeat a step of the start while the database fails, as when another controller holds a lock for too long."""
        while True:
            try:
                return await step()
            except DBAPIError as error:
                log.warning("the database cannot be used now", reason=str(error.orig))
            await trio.sleep(self._settings.look_s)

    async def _poll_pools(self) -> None:
        await self.sync_pools()
        await self.refresher.poll()
        await self.watcher.poll()
        await record_nodes(self.tools, self._nodes())

    async def _keep_house(self) -> None:
        async def run_once() -> None:
            before_s = self.tools.now_s() - KEEP_TASKS_S
            await self.tools.database.transact(lambda c: tasks.forget_closed(c, before_s))
            await self.tools.database.transact(handover.forget_ended)
            await self.tools.database.block(lambda: self.tools.claims.forget_keys(before_s))

        await self.tools.jobs.repeat("housekeeping", run_once, HOUSEKEEPING_S, retry_s=HOUSEKEEPING_RETRY_S)

    # --------------------------------------------------------------------------------------------------------------- pools

    async def sync_pools(self) -> None:
        """Follow the pools that were added, changed or removed, by whichever controller, and share their known hosts."""
        async with self._syncing:
            links = self.tools.pools.links
            stored = await self.read(_pools_with_stamps)
            for pool_id in links.keys() - stored.keys():
                await self.unlink(pool_id)
            for record, stamp in stored.values():
                link = links.get(record.id)
                if link and link.login_stamp == stamp and replace(record, networks=link.record.networks) == link.record:
                    link.record = record  # what its networks are called is nothing to the connection
                    if self._secrets is not None:
                        await known_hosts.share(self.tools.database, self._secrets, link)
                    continue
                try:
                    await self._use_login(record, stamp)
                except (SchedulerError, HypervisorError, ValueError) as error:
                    log.warning("a pool cannot be used", pool=record.name, reason=str(error))
                    # The old connection must not go on with trust that the operator has withdrawn.
                    if link and link.record.verify != record.verify:
                        await self.unlink(record.id)

    async def _use_login(self, record: PoolRecord, stamp: bytes) -> None:
        """Connect as the record says. A driver that is in use stays, if it can, so that its tasks go on."""
        known, secrets = KnownHosts(), self._secrets
        if secrets is not None:
            known = await self.read(lambda connection: known_hosts.load(connection, secrets, record.id))
        hypervisor, links = self._connect(record), self.tools.pools.links
        if access := access_verbs(hypervisor):
            access.remember(known)
        if access and record.id in links and (in_use := access_verbs(links[record.id].hypervisor)):
            in_use.switch_to(access)
        else:
            await self.unlink(record.id)
            self.link(record, hypervisor)
        link = links[record.id]
        link.record = record
        link.login_stamp = stamp
        link.known = known

    def link(self, record: PoolRecord, hypervisor: Hypervisor) -> None:
        """Follow a pool from now on."""
        assert self._nursery is not None
        link = PoolLink(record, hypervisor, is_upgraded=lambda: is_upgraded(self.tools))
        self.tools.pools.links[record.id] = link
        scope = self._scopes[record.id] = trio.CancelScope()
        self._nursery.start_soon(self._follow, scope, record, hypervisor)
        self._nursery.start_soon(
            keeper.keep, self.tools, record.id, self._settings.look_s, self.network_settings, self._secrets
        )
        self._nursery.start_soon(keep_ring, self.tools, link, self._settings.look_s)

    async def unlink(self, pool_id: str) -> None:
        self.tools.pools.links.pop(pool_id, None)
        scope = self._scopes.pop(pool_id, None)
        if scope is not None:
            scope.cancel()

    async def _follow(self, scope: trio.CancelScope, record: PoolRecord, hypervisor: Hypervisor) -> None:
        with scope:
            try:
                await hypervisor.run()
            except HypervisorError as error:
                log.warning("a pool is not followed any more", pool=record.name, reason=str(error))
            finally:
                with trio.CancelScope(shield=True), trio.move_on_after(5):
                    await hypervisor.close()

    # ------------------------------------------------------------------------------------------------------------ requests

    async def request(self, work: Callable[[TransactionContext], T]) -> T:
        """Carry out a request in one transaction, and wake the executor."""
        tools = self.tools
        zones, problem, upgraded = tools.pools.zones(), ring_problem(tools.pools), partial(is_upgraded, tools)

        def carry_out(connection: Connection) -> T:
            return work(
                TransactionContext(
                    connection, tools.now_s(), tools.new_id, zones, ring_problem=problem, is_upgraded=upgraded
                )
            )

        answer = await self.tools.database.transact(carry_out)
        self.executor.wake()
        return answer

    def start_soon(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run work that outlives its request and ends with the controller. It must raise nothing."""
        assert self._nursery is not None
        self._nursery.start_soon(work)

    async def read(self, work: Callable[[Connection], T]) -> T:
        return await self.tools.database.transact(work)

    async def records(self, kind: type[T], project: str = "", record_id: str = "") -> Sequence[T]:
        """All of a kind, or those of a project. For lists that clients poll: see `Database.read_cached`."""
        return await self.tools.database.read_cached(store.of_project, cast("Hashable", kind), project, record_id)

    async def await_task(self, task_id: int, within_s: float) -> TaskRecord:
        """The task, once it has ended or the time is over. NoSuchRecord."""
        return await self._await(task_id, within_s, lambda task: False)

    async def await_place(self, task_id: int, within_s: float) -> TaskRecord:
        """The task, once it has left its first stage, in which it finds a place and claims it, or the time is over."""
        return await self._await(task_id, within_s, lambda task: task.stage != kind_of(task.kind).first)

    async def _await(self, task_id: int, within_s: float, far_enough: Callable[[TaskRecord], bool]) -> TaskRecord:
        with trio.move_on_after(within_s):
            while True:
                step = self.executor.next_step(task_id)
                task = await self._task(task_id)
                if task.state is not TaskState.OPEN or far_enough(task):
                    return task
                with trio.move_on_after(self._settings.executor.poll_s):
                    await step.wait()
        return await self._task(task_id)

    async def _task(self, task_id: int) -> TaskRecord:
        task = await self.tools.database.look_up(lambda connection: store.find(connection, TaskRecord, task_id))
        if task is None:
            raise store.NoSuchRecord(f"there is no task {task_id}")
        return task


def _pools_with_stamps(connection: Connection) -> dict[str, tuple[PoolRecord, bytes]]:
    return {pool.id: (pool, login_stamp(connection, pool.id)) for pool in store.all_of(connection, PoolRecord)}

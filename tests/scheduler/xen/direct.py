"""A cloud over simulated pools in one thread: the lifecycle, the driver and the simulator, without sockets between them.

Each call of the driver is served at once by the simulator's dispatch, in which nothing takes time. So a history of
thousands of steps runs in minutes and is the same whenever it is run.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any

import trio
from trio.testing import MockClock

from scheduler.lifecycle.observed.refresh import Refresher
from scheduler.lifecycle.observed.watch import Watcher
from scheduler.lifecycle.volumes.volume_operations import create_flavor
from scheduler.pools.chooser import RingChooser, TrackedClaims
from scheduler.pools.links import PoolLink, Pools
from scheduler.records import store
from scheduler.records.types import PoolRecord, TaskRecord, TaskState
from scheduler.sql.database import Database
from scheduler.tasks.executor import Executor
from scheduler.tasks.tools import Tools
from scheduler.testing.claims_memory import MemoryClaims
from scheduler.transactions.operations import TransactionContext
from scheduler.xen import driver
from scheduler.xen.api.errors import failure
from scheduler.xen.api.session import PoolSession, is_read, on_the_wire
from scheduler.xen.api.settings import Address, PoolSettings
from scheduler.xensim.dispatch import serve
from scheduler.xensim.layout import PoolPlan, build
from scheduler.xensim.model.disks import Disks
from scheduler.xensim.model.failure import Failure
from scheduler.xensim.model.latency import INSTANT
from scheduler.xensim.model.pool import Account, Pool
from scheduler.xensim.site import SimulatedPools
from tests.scheduler.lifecycle.world import EPOCH_S, GIB, Shelf, memory_engine

CLUSTER = "c1"


def plain(value: Any) -> Any:
    """An answer as a client gets it: dicts, lists and values of its own."""
    if isinstance(value, Mapping):
        return {str(key): plain(item) for key, item in value.items()}
    if isinstance(value, list | tuple | set | frozenset):
        return [plain(item) for item in value]
    return value


class Calls:
    """One client's calls to one pool. Raises Failure."""

    def __init__(self, site: SimulatedPools, pool: Pool) -> None:
        self._site = site
        self.pool = pool
        self._session = str(serve(pool, pool.master, "session.login_with_password", ["root", "root"], site))

    def __call__(self, method: str, *args: Any) -> Any:
        arguments = [self._session, *(on_the_wire(arg) for arg in args)]
        return plain(serve(self.pool, self.pool.master, method, arguments, self._site))


class DirectSession(PoolSession):
    """The driver's session, served in place. `changes` is told before each call that changes something."""

    def __init__(self, settings: PoolSettings, *, calls: Calls, changes: Callable[[], None]) -> None:
        super().__init__(settings)
        self._calls = calls
        self._changes = changes

    async def call(self, method: str, *args: Any, timeout_s: float | None = None) -> Any:
        """See `PoolSession.call`."""
        await trio.lowlevel.checkpoint()
        if not is_read(method.removeprefix("Async.")) and not method.startswith("task."):
            self._changes()
        try:
            return self._calls(method, *args)
        except Failure as error:
            raise failure(list(error.description), self.settings.name) from None


class Cloud:
    """Pools in zones r1z1 and r1z2, two hosts each, and one controller's tools."""

    def __init__(self, folder: Path, changes: Callable[[], None] = lambda: None) -> None:
        self.clock_s = 0.0
        self.numbers = 0
        self.engine = memory_engine()
        pools = [self._pool(folder, number) for number in (1, 2)]
        self.site = SimulatedPools(pools)
        claims = MemoryClaims(self.now_s)
        self.chooser = RingChooser(claims, self.now_s)
        links = {}
        for pool in pools:
            record = PoolRecord(pool.name, pool.name, "simulated", "root", "off", 1, len(links) + 1, EPOCH_S)
            with self.engine.begin() as connection:
                store.add(connection, record)
            links[record.id] = PoolLink(record, self._driver(pool, changes))
        self.tools = Tools(
            Database(self.engine, in_threads=False),
            TrackedClaims(claims, self.chooser.apply),
            Pools(lambda record: links[record.id].hypervisor, links),
            self.chooser,
            Shelf(),
            self.now_s,
            self.new_id,
        )
        self._watcher = Watcher(self.tools)
        self._refresher = Refresher(self.tools.database, self.tools.claims, self.tools.pools, self.chooser)
        self.ask(lambda transaction: create_flavor(transaction, "small", 256, 1, GIB))

    def _pool(self, folder: Path, number: int) -> Pool:
        pool = Pool(
            f"pool{number}",
            clock=self.now_s,
            disks=Disks(folder / "disks"),
            seed=f"seed {number}",
            latencies=INSTANT,
            account=Account("root", "root"),
        )
        build(pool, PoolPlan(pool.name, tuple(f"10.0.{number}.{host}" for host in (1, 2))))
        for host in pool.database.rows("host"):
            pool.urls[host.ref] = f"http://{host['address']}"
        return pool

    def _driver(self, pool: Pool, changes: Callable[[], None]) -> driver.XenPool:
        address = Address("http", str(pool.master["address"]), 80)
        settings = PoolSettings(pool.name, (address,), "root", "root")
        session, driver.PoolSession = (
            driver.PoolSession,
            partial(  # type: ignore[misc, assignment]
                DirectSession, calls=Calls(self.site, pool), changes=changes
            ),
        )
        try:
            made = driver.XenPool(settings, CLUSTER)
        finally:
            driver.PoolSession = session  # type: ignore[misc]
        made._follower.probe_all = _no_probe  # type: ignore[method-assign, assignment]
        return made

    def now_s(self) -> float:
        """The time: that of the run, after all runs before it."""
        try:
            return EPOCH_S + self.clock_s + trio.current_time()
        except RuntimeError:
            return EPOCH_S + self.clock_s

    def new_id(self) -> str:
        """Ids that are the same in every run."""
        self.numbers += 1
        return f"id-{self.numbers:06d}"

    def ask(self, work: Callable[[TransactionContext], Any]) -> Any:
        """A request."""
        with self.engine.begin() as connection:
            return work(TransactionContext(connection, self.now_s(), self.new_id, frozenset({(1, 1), (1, 2)})))

    def records(self, kind: type[Any]) -> list[Any]:
        """All records of a kind."""
        with self.engine.begin() as connection:
            return store.all_of(connection, kind)

    def run(self, work: Callable[[], Any]) -> Any:
        """Run it on a clock that jumps."""

        async def timed() -> Any:
            try:
                return await work()
            finally:
                self.clock_s += trio.current_time()

        return trio.run(timed, clock=MockClock(autojump_threshold=0))

    async def poll(self) -> None:
        """Look at the pools, as a controller does every few seconds."""
        await self._refresher.poll()
        await self._watcher.poll()

    async def settle(self, within_s: float = 300.0) -> None:
        """Work until no task is open, or the time is over: what has to wait for an operator stays open."""
        executor = Executor(self.tools, "one")
        with trio.move_on_after(within_s):
            while any(task.state is TaskState.OPEN for task in self.records(TaskRecord)):
                await self.poll()
                await executor.run_until_idle()
                await trio.sleep(5)


async def _no_probe(*, max_age_s: float = 0.0) -> None:
    """Hosts live as the pool says."""

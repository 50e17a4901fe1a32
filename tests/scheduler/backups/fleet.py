"""Many servers under backup schedules, on trio's mock clock.

The planner, the executor, the requests and the database are real. The tasks on backups are models: they take time and change
the records, but move no data. So a test can run hours of schedules, and `bench.backup_schedules` can measure them.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from typing import Any
from unittest.mock import patch

import trio
from sqlalchemy import Connection, Engine

from scheduler.backups.policy import DAY_S
from scheduler.drivers.table import LIBVIRT
from scheduler.lifecycle.backups import usage
from scheduler.lifecycle.backups.schedules import ScheduleSettings
from scheduler.lifecycle.controller import Controller, ControllerSettings
from scheduler.records import store
from scheduler.records.quotas import project_bytes
from scheduler.records.types import ServerRecord, ServerState, TaskRecord
from scheduler.records.volume.backups import BackupRecord, BackupState
from scheduler.requests.backups import CreateSchedule
from scheduler.requests.base import Request
from scheduler.service.service import Caller
from scheduler.tasks.executor import ExecutorSettings
from scheduler.tasks.machine import DONE, FAILED, Event, step
from scheduler.tasks.task_data.backups import BackupData, NewBackupData, PruneData
from scheduler.tasks.task_kinds import all_kinds
from scheduler.tasks.tools import Job, Outcome
from tests.scheduler.lifecycle.world import GIB, MIB, World, memory_engine

MIDNIGHT_S = 20_000 * DAY_S
BACKUP_BYTES = MIB


@dataclass
class Run:
    """A task's work, with times in seconds since the fleet's start."""

    kind: str
    server: str
    start_s: float
    end_s: float = float("inf")
    freeze: bool = False
    schedule_id: str = ""


@dataclass
class Fleet:
    """Servers `s0`, `s1`, … with the tag `all`, dealt out to the hosts `h0`, `h1`, … Each backup adds BACKUP_BYTES.

    backup_s   how long a server's backup takes, given its name and whether it is its first
    fails      whether a run of this kind for this server fails
    """

    server_count: int
    host_count: int
    is_libvirt: bool = True
    start_s: float = MIDNIGHT_S + 3600
    backup_s: Callable[[str, bool], float] = lambda server, is_first: 2.0
    test_s: float = 180.0
    prune_s: float = 3.0
    fails: Callable[[str, str], bool] = lambda kind, server: False
    has_format_5: bool = True
    engine: Engine = field(default_factory=memory_engine)
    runs: list[Run] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.world = world = World(hosts=1, zones=1, engine=self.engine)
        world.now_s = lambda: self.start_s + trio.current_time()
        tools, chooser = world.tools()
        self.tools = replace(tools, has_format_5=lambda: self.has_format_5)
        link = self.tools.pools.links["p1"]
        link.record = replace(link.record, url=LIBVIRT.url if self.is_libvirt else "https://pool")
        settings = ControllerSettings(executor=ExecutorSettings(lease_s=3600, poll_s=600))  # so nothing relies on polls
        self.controller = Controller("one", self.tools, chooser, lambda record: link.hypervisor, settings)
        self._service = world.service(self.controller)
        self._backed_up: set[str] = set()
        with world.engine.begin() as connection:
            project_bytes.install(connection)
            for number in range(self.server_count):
                name, host = f"s{number}", f"h{number % self.host_count}"
                server = ServerRecord(name, name, "demo", ServerState.ACTIVE, 512, 1, GIB, f"{name}-disk", "small", 0.0)
                store.add(connection, replace(server, pool_id="p1", host_id=host, tags=("all",)))

    @asynccontextmanager
    async def running(self) -> AsyncIterator[Fleet]:
        """Run the executor and the planner."""
        actions = {"backup": self._back_up, "backup-test": self._test, "backup-prune": self._prune}
        kinds = {
            name: all_kinds()[name].with_stages(do=step(action, "working", DONE, FAILED))
            for name, action in actions.items()
        }
        with patch.dict(all_kinds(), kinds):
            async with trio.open_nursery() as nursery:
                await nursery.start(self.controller.executor.run)
                nursery.start_soon(self.controller.backup_planner.run)
                yield self
                statuses = self.tools.jobs.statuses()
                nursery.cancel_scope.cancel()
        assert [each for each in statuses if each.error] == []

    async def ask(self, request: Request[Any]) -> Any:
        """As an administrator."""
        return await self._service.ask(Caller("root", admin=True), request)

    async def schedule(self, name: str = "often", **settings: Any) -> str:
        """Create a schedule, by default of all servers, each minute, and without tests. Return its id."""
        defaults = {"tags": None if "servers" in settings else ("all",), "every_s": 60, "test_every_s": 0}
        made = await self.ask(CreateSchedule(name, "demo", ScheduleSettings(**defaults | settings)))
        return str(made.record.id)

    def of_kind(self, kind: str, server: str = "") -> list[Run]:
        """The runs of one kind, of all servers or of one."""
        return [run for run in self.runs if run.kind == kind and server in ("", run.server)]

    def minutes(self, server: str) -> list[int]:
        """The minutes in which the server's backups began."""
        return [int(run.start_s // 60) for run in self.of_kind("backup", server)]

    def most_at_once(self, counts: Callable[[Run], bool]) -> int:
        """The highest number of such backups and tests that ran at the same time."""
        runs = [run for run in self.runs if run.kind != "prune" and counts(run)]
        count = highest = 0
        for _, change in sorted([*((run.start_s, 1) for run in runs), *((run.end_s, -1) for run in runs)]):
            count += change
            highest = max(highest, count)
        return highest

    def tasks(self) -> list[TaskRecord]:
        """All that the database has."""
        return self.world.records(TaskRecord)

    async def _work(self, run: Run, duration_s: float) -> bool:
        self.runs.append(run)
        await trio.sleep(duration_s)
        run.end_s = _elapsed_s()
        return not self.fails(run.kind, run.server)

    async def _backup_of(self, job: Job) -> BackupRecord:
        return await job.tools.database.transact(lambda c: store.get(c, BackupRecord, job.data(BackupData).backup))

    async def _back_up(self, job: Job) -> Outcome:
        backup, data, taken_s = await self._backup_of(job), job.data(NewBackupData), job.tools.now_s()
        server = backup.source_id
        run = Run("backup", server, _elapsed_s(), freeze=data.freeze, schedule_id=backup.schedule_id)
        if not await self._work(run, self.backup_s(server, server not in self._backed_up)):
            failure = _change(backup.id, state=BackupState.FAILED, fault="no luck")
            return Outcome(Event.IMPOSSIBLE, "no luck", changes=[failure])
        self._backed_up.add(server)
        sealed = _change(
            backup.id,
            state=BackupState.AVAILABLE,
            created_s=taken_s,
            verified_s=job.tools.now_s(),
            stored_bytes=BACKUP_BYTES,
            locked_until_s=taken_s + data.lock_s if data.lock_s else 0.0,
            contents=[{"disk_id": "d" * 36, "name": "root", "size_bytes": GIB, "uuid": "u" * 36, "volume_type": ""}],
        )
        return Outcome(changes=[sealed, lambda c: usage.add_stored(c, server, "demo", BACKUP_BYTES)])

    async def _test(self, job: Job) -> Outcome:
        backup = await self._backup_of(job)
        has_passed = await self._work(Run("test", backup.source_id, _elapsed_s()), self.test_s)
        fault = "" if has_passed else "it did not boot"
        return Outcome(changes=[_change(backup.id, tested_s=job.tools.now_s(), test_fault=fault)])

    async def _prune(self, job: Job) -> Outcome:
        server, transact = job.data(PruneData).source, job.tools.database.transact
        marked = await transact(lambda c: store.all_of(c, BackupRecord, source_id=server, state=BackupState.DELETING))
        if not await self._work(Run("prune", server, _elapsed_s()), self.prune_s):
            return Outcome(Event.IMPOSSIBLE, "no luck")

        def remove(connection: Connection) -> None:
            for backup in marked:
                store.remove(connection, BackupRecord, backup.id)
                usage.add_stored(connection, server, "demo", -backup.stored_bytes)

        return Outcome(changes=[remove])


def _change(backup_id: str, **values: Any) -> Callable[[Connection], object]:
    return lambda connection: store.change(connection, BackupRecord, backup_id, **values)


def _elapsed_s() -> float:
    """The time since the start, rounded, because the time of day has fewer decimals."""
    return round(trio.current_time(), 3)

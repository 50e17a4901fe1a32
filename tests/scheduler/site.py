"""A controller over two simulated pools and a real object store, whose work a test drives step by step.

Waiting between attempts takes no time: the controller's clock is turned forward instead.
"""

from __future__ import annotations

import itertools
import random
import time
import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio
from sqlalchemy import event

from ringstead.services.controller.backup_store import StoreBackups
from scheduler.claims.sql import SqlClaims
from scheduler.drivers.hypervisor import Hypervisor
from scheduler.drivers.table import LIBVIRT
from scheduler.errors import ServiceError
from scheduler.lifecycle.backups import planner
from scheduler.lifecycle.controller import Controller, ControllerSettings
from scheduler.lifecycle.observed.repair import compare
from scheduler.lifecycle.servers.new_server import NewServer
from scheduler.pools.chooser import RingChooser, TrackedClaims
from scheduler.pools.links import PoolLink, Pools
from scheduler.records import store
from scheduler.records.secrets import PoolSecrets
from scheduler.records.types import PoolRecord, ServerRecord, TaskRecord, TaskState, VolumeRecord
from scheduler.records.volume.backups import BackupRecord
from scheduler.requests import backups, images, servers, volumes
from scheduler.requests.base import Request
from scheduler.service.service import Caller, CloudService, May
from scheduler.sql.database import Database
from scheduler.tasks.executor import ExecutorSettings
from scheduler.tasks.tools import Tools
from scheduler.xensim.model import storage
from scheduler.xensim.model.database import Row
from scheduler.xensim.model.pool import Account
from tests.scheduler.lifecycle.world import Shelf, memory_engine
from tests.scheduler.xen.direct import Calls
from tests.scheduler.xen.simulated import MIB, Simulation, content_of, simulation
from tests.support.small_cluster import small_cluster


class Site:
    """Pools p1 and p2 in zones z1 and z2. `xe` has an operator's calls to each. `hosts` is a libvirt pool beside them."""

    def __init__(self, sim: Simulation, objects: StoreBackups, may: May, hosts: Hypervisor | None = None) -> None:
        self.sim, self.objects, self.ahead_s = sim, objects, 0.0
        self.engine, self._random = memory_engine(), random.Random(1)
        # Without it, sqlite3 commits a savepoint that is the first write of a transaction.
        event.listen(self.engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
        links = {}
        for index, name in enumerate(("p1", "p2")):
            sim.pool(index).account = Account()
            record = PoolRecord(name, name, "simulated", "root", "off", 1, index + 1, 0.0)
            links[name] = PoolLink(record, sim.xen_pool(index, password="root"))
            with self.engine.begin() as connection:
                store.add(connection, record)
        if hosts is not None:
            links["hosts"] = PoolLink(PoolRecord("hosts", "hosts", LIBVIRT.url, "", "off", 1, 1, 0.0), hosts)
            with self.engine.begin() as connection:
                store.add(connection, links["hosts"].record)
        self.xe = [Calls(sim.site, pool) for pool in sim.site.pools]
        claims, shelf = SqlClaims(self.engine, time.time), Shelf({"debian": b"an operating system".ljust(MIB, b".")})
        chooser, pools = RingChooser(claims, time.monotonic), Pools(lambda record: links[record.id].hypervisor, links)
        ids = (str(uuid.uuid5(uuid.NAMESPACE_OID, str(number))) for number in itertools.count())
        self.tools = Tools(
            Database(self.engine, in_threads=False),
            TrackedClaims(claims, chooser.apply),
            pools,
            chooser,
            shelf,
            lambda: time.time() + self.ahead_s,
            lambda: next(ids),
            lambda _: time.time(),
            backups=objects,
        )
        settings = ControllerSettings(executor=ExecutorSettings(lease_s=600))
        self.controller = Controller("one", self.tools, chooser, pools.link, settings)
        self.service = CloudService(self.controller, shelf, PoolSecrets(bytes(32)), pools.link, may)

    async def ask(self, request: Request[Any]) -> Any:
        """As an administrator."""
        return await self.service.ask(Caller("root", admin=True), request)

    async def refused(self, request: Request[Any]) -> str:
        """Why it is."""
        with pytest.raises(ServiceError) as caught:
            await self.ask(request)
        return str(caught.value)

    async def attempt(self, request: Request[Any]) -> TaskRecord:
        """The request's task, once all work has ended."""
        task_id = (await self.ask(request)).task_id
        await self.settle()
        return self.records(TaskRecord, id=task_id)[0]

    async def do(self, request: Request[Any]) -> TaskRecord:
        """The same, and it has succeeded."""
        task = await self.attempt(request)
        assert task.state is TaskState.DONE, task
        return task

    async def settle(self) -> None:
        """Until no task is open."""
        while waiting := self.records(TaskRecord, state=TaskState.OPEN):
            assert all(task.attempt < 20 and "a defect" not in task.error for task in waiting), waiting
            if (wait_s := max(task.not_before_s for task in waiting) - self.tools.now_s()) > 0:
                await self.controller.refresher.poll()
                self.ahead_s += wait_s
                self.controller.executor.wake()
            await self.controller.await_task(waiting[0].id, 0.05)

    async def plan(self) -> None:
        """A round of the planner, and the work that it starts."""
        await self.controller.request(planner.plan)
        await self.settle()

    async def leftovers(self) -> list[str]:
        """After a sweep: what the reconciler finds, and temporary disks that take space."""
        await self.controller.refresher.poll()
        await planner.sweep(self.tools)
        ids = [
            vdi["other_config"].get("ringstead-disk", "") for vdi in self.rows("VDI") if vdi["type"] != "cbt_metadata"
        ]
        found = [each.text for each in await compare(self.tools, pause_s=0)]
        return found + [each for each in ids if each.startswith(("backup-", "scratch-"))]

    def records(self, kind: type[Any], **where: Any) -> list[Any]:
        """From the database."""
        with self.engine.begin() as connection:
            return store.all_of(connection, kind, **where)

    def rows(self, class_name: str) -> list[Row]:
        """Of both pools."""
        return [*self.sim.rows(class_name, 0), *self.sim.rows(class_name, 1)]

    def vm(self, name: str) -> Row:
        """The only one of that name."""
        (found,) = (vm for vm in self.rows("VM") if vm["name_label"] == name and not vm["is_a_snapshot"])
        return found

    def vdi(self, name: str) -> Row:
        """A volume's disk, or a server's root disk; there is exactly one."""
        ids = [each.disk_id for each in self.records(ServerRecord, name=name)]
        ids += [each.id for each in self.records(VolumeRecord, name=name)]
        (found,) = (
            v for v in self.rows("VDI") if v["other_config"].get("ringstead-disk") in ids and not v["is_a_snapshot"]
        )
        return found

    def read(self, name: str) -> int:
        """A hash of all that such a disk holds."""
        return hash(content_of(self.sim, self.vdi(name)))

    def write(self, name: str, offset: int, data: bytes = b"") -> int:
        """As its guest would; what `read` says then."""
        with self.sim.pool().disks.open(storage.key_of(self.vdi(name)), write=True) as disk:
            disk.write(offset, data or self._random.randbytes(5000))
        return self.read(name)

    def serve_nbd(self, purpose: str = "nbd") -> None:
        """In the first pool."""
        self.xe[0]("network.add_purpose", self.sim.rows("PIF")[0]["network"], purpose)

    async def server(self, name: str, **wanted: Any) -> None:
        """In the project `demo`."""
        defaults = {"flavor": "small", "image": "debian", "zone": "z1"}
        await self.do(servers.CreateServer(NewServer(name, "demo", **{**defaults, **wanted})))

    async def volume(self, name: str, **wanted: Any) -> int:
        """With something written to it."""
        await self.do(volumes.CreateVolume(name, "demo", 8 * MIB, **{"zone": "z1", **wanted}))
        return self.write(name, 3 * MIB)

    async def backup(self, name: str, **wanted: Any) -> BackupRecord:
        """Once it is available."""
        await self.do(backups.CreateBackup(name, "demo", **wanted))
        return self.records(BackupRecord, name=name)[0]


@asynccontextmanager
async def running_site(
    folder: Path, may: May = lambda *question: True, hosts: Hypervisor | None = None
) -> AsyncIterator[Site]:
    """With the flavor `small` and the image `debian`."""
    async with simulation(folder, pools=2) as sim, small_cluster(1) as cluster, trio.open_nursery() as nursery:
        site = Site(sim, StoreBackups(cluster.store), may, hosts)
        await site.controller.refresher.poll()
        await nursery.start(site.controller.executor.run)
        await site.ask(images.CreateFlavor("small", 256, 1, 8 * MIB))
        await site.ask(images.RegisterImage("debian", "raw", MIB, MIB, "debian", "md5"))
        yield site
        nursery.cancel_scope.cancel()

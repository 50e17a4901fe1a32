"""The console of a cloud with managed databases, whose guests are models."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import trio

from scheduler.answers.databases import DatabaseDetails, LogicalDatabase, NewUser
from scheduler.managed_databases.engine.worker import RECORD_S
from scheduler.managed_databases.guest_protocol import Backup
from scheduler.records import store
from scheduler.records.applications.databases import DatabaseBackupState, DatabaseRecord, RepositoryRecord
from scheduler.requests import databases
from tests.ringstead.api.support import ServedApi, served_api
from tests.support.databases import DatabaseCloud, database_cloud
from tests.support.waiting import TIMEOUT_S

DAY_S = 86_400


@dataclass
class DatabaseSample:
    api: ServedApi
    cloud: DatabaseCloud

    async def until(self, request, holds):
        """The first answer of which that holds."""
        with trio.fail_after(TIMEOUT_S):
            while not holds(answer := await self.cloud.ask(request)):
                await trio.sleep(0.05)
        return answer

    async def back_up(self, instance: str, name: str) -> DatabaseDetails:
        """Afterwards its record has the guest's latest figures."""
        backup = await self.cloud.ask(databases.CreateDatabaseBackup(name, "demo", instance))
        await self.until(
            databases.ListDatabaseBackups(id=backup.id), lambda found: found[0].state is DatabaseBackupState.COMPLETED
        )
        details = await self.cloud.show(instance)
        old = replace(details.record.report, at_s=details.record.report.at_s - RECORD_S)
        earliest_s, latest_s = await self.cloud.repositories.moments(details.repository)

        def age(connection) -> None:
            store.change(connection, DatabaseRecord, details.record.id, report=old)
            store.change(connection, RepositoryRecord, details.record.id, earliest_s=earliest_s, latest_s=latest_s)

        await self.cloud.controller.read(age)
        return await self.cloud.do(databases.UpdateDatabase(instance, "demo"))

    async def add_old_instance(self, name: str, day_count: int = 5, **fields) -> DatabaseDetails:
        """It has had a base backup every day, and has a named one."""
        user = NewUser("app", "a password", ("app",))
        instance = await self.cloud.create(name, databases=(LogicalDatabase("app"),), users=(user,), **fields)
        guest, bucket = self.cloud.guest(instance), self.cloud.repositories.buckets[instance.repository.bucket]
        times_s = [instance.record.created_s - days * DAY_S for days in range(day_count, 0, -1)]
        guest.backups[:0] = [Backup(True, at_s, 4 << 20) for at_s in times_s]
        bucket.moments[:0] = [(at_s, guest.data) for at_s in times_s]
        return await self.back_up(name, f"{name}-before-migration")

    async def add_shop(self) -> None:
        """Also an instance with a nearly full disk, and a deleted one."""
        await self.add_old_instance("wiki")
        await self.cloud.delete("wiki")
        await self.add_old_instance("shop", is_public=True, settings={"work_mem": "8MB"}, size_bytes_max=4 << 30)
        self.cloud.guest(await self.cloud.create("reports")).used_bytes = 950 << 20
        await self.back_up("reports", "monthly")


@asynccontextmanager
async def served_databases(folder: Path) -> AsyncIterator[DatabaseSample]:
    """It has an image and the network `app`, but no instance yet."""
    async with served_api(folder, make_cloud=lambda *_: database_cloud(real_time=True)) as api:
        yield DatabaseSample(api, api.cloud)

"""Backups, restores and schedules: what can be asked for.

A request that names an `id` can be repeated, and is answered with the same backup, server or volume.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import ClassVar

from sqlalchemy import Connection

from scheduler import references
from scheduler.backups import policy
from scheduler.backups.repository import Repository, stored_backups
from scheduler.errors import RequestError, SchedulerError
from scheduler.lifecycle.backups import operations, planner, recovery, restores, schedules
from scheduler.lifecycle.backups.description import RestoredServer
from scheduler.lifecycle.backups.operations import Source
from scheduler.lifecycle.backups.schedules import ScheduleSettings
from scheduler.lifecycle.creation_operations import first_task
from scheduler.lifecycle.networking.hosts import check_unmanaged
from scheduler.lifecycle.operations import TransactionContext, check_id, check_zone
from scheduler.lifecycle.task_data import Uses
from scheduler.records import store
from scheduler.records.backups import BackupRecord, BackupState, ScheduleRecord, SourceKind
from scheduler.records.types import ServerRecord, TaskRecord, VolumeRecord, VolumeState
from scheduler.service.server_details import server_details
from scheduler.service.servers import ServerWork
from scheduler.service.service import Context, InProject, Request
from scheduler.service.tasks import await_claim
from scheduler.service.volumes import VolumeWork, volume_details


@dataclass(frozen=True, slots=True)
class BackupWork:
    """A backup, and the task that works on it."""

    backup: BackupRecord
    task_id: int


async def _begin(context: Context, work: Callable[[TransactionContext], tuple[BackupRecord, TaskRecord]]) -> BackupWork:
    backup, task = await context.controller.request(work)
    return BackupWork(backup, task.id)


def _of(project: str) -> dict[str, str]:
    return {"project": project} if project else {}


@dataclass(frozen=True)
class CreateBackup(InProject[BackupWork]):
    """Of a server with its volumes, or of one volume. `name` may be empty. `full` reads whole disks; for `lock_s` nobody can
    delete it."""

    action: ClassVar[str] = "backup.create"
    server: str = ""
    volume: str = ""
    lock_s: int = 0
    full: bool = False
    id: str = ""

    async def perform(self, context: Context) -> BackupWork:
        if bool(self.server) == bool(self.volume):
            raise RequestError("a backup is of a server or of a volume: name one of the two")
        context.require("server" if self.server else "volume", self.server or self.volume, self.project)
        pools = context.inventories()

        def create(desk: TransactionContext) -> tuple[BackupRecord, TaskRecord]:
            connection = desk.connection
            if known := references.repeated(connection, BackupRecord, check_id(self.id), self.project, pools):
                for task in store.all_of(connection, TaskRecord, subject=operations.queue_of(known.source_id)):
                    if Uses.of(task.data).backup == known.id:
                        return known, task
            source: Source
            if self.server:
                source = references.owned(connection, ServerRecord, self.server, self.project, lock=True)
            else:
                source = references.owned(connection, VolumeRecord, self.volume, self.project, lock=True)
            return operations.create_backup(
                desk, source, name=self.name, lock_s=self.lock_s, full=self.full, id_=self.id
            )

        return await _begin(context, create)


@dataclass(frozen=True)
class ListBackups(Request[tuple[BackupRecord, ...]]):
    """The oldest first. `source` is the id of a server or volume, its name, or the name that it had."""

    action: ClassVar[str] = "backup.list"
    project: str = ""
    source: str = ""

    async def perform(self, context: Context) -> tuple[BackupRecord, ...]:
        def read(connection: Connection) -> list[BackupRecord]:
            ids = {self.source, *(each.id for each in store.all_of(connection, ServerRecord, name=self.source))}
            return [
                each
                for each in store.all_of(connection, BackupRecord, **_of(self.project))
                if each.state is not BackupState.DELETED
                and (self.source in ("", each.source_name) or each.source_id in ids)
            ]

        return context.visible("backup", sorted(await context.controller.read(read), key=lambda each: each.created_s))


@dataclass(frozen=True)
class ShowBackup(Request[BackupRecord]):
    """One."""

    action: ClassVar[str] = "backup.show"
    name: str
    project: str = ""

    async def perform(self, context: Context) -> BackupRecord:
        project = context.searched(self.project)
        backup = await context.controller.read(lambda c: operations.named_backup(c, self.name, project))
        context.require("backup", backup.name, backup.project)
        return backup


@dataclass(frozen=True)
class VerifyBackup(InProject[BackupWork]):
    """Check every block; with `restore`, by a test restore."""

    action: ClassVar[str] = "backup.verify"
    restore: bool = False

    async def perform(self, context: Context) -> BackupWork:
        return await _begin(
            context, lambda d: operations.verify_backup(d, self.name, self.project, restore=self.restore)
        )


@dataclass(frozen=True)
class DeleteBackup(InProject[BackupWork]):
    """Any that is not locked; no other backup depends on it."""

    action: ClassVar[str] = "backup.delete"

    async def perform(self, context: Context) -> BackupWork:
        return await _begin(context, lambda d: operations.delete_backup(d, self.name, self.project))


@dataclass(frozen=True, slots=True)
class Scan:
    """The backups that were recorded again, and a sentence for each that could not be read."""

    found: tuple[BackupRecord, ...]
    problems: tuple[str, ...]


@dataclass(frozen=True)
class ScanBackups(Request[Scan]):
    """Record the backups of all projects that the object store has and the database lacks."""

    action: ClassVar[str] = "backup.scan"

    async def perform(self, context: Context) -> Scan:
        objects = operations.backup_store(context.controller.tools)
        known = {each.id for each in await context.controller.read(lambda c: store.all_of(c, BackupRecord))}
        found, problems = [], []

        async def record(backup: BackupRecord) -> BackupRecord:
            backup = await context.controller.read(lambda c: operations.with_free_name(c, backup))
            await context.controller.request(lambda desk: store.add(desk.connection, backup))
            return backup

        blocks: dict[str, set[bytes]] = {}
        for source_id, backup_id in await stored_backups(objects):
            if backup_id in known:
                continue
            repository = Repository(objects, source_id)
            if source_id not in blocks:
                blocks = {source_id: await repository.stored_digests()}
            try:
                manifest = await repository.read_manifest(backup_id)
                backup = manifest.record
                if missing := manifest.digests() - blocks[source_id]:
                    fault = f"{len(missing)} of its blocks are not in the object store"
                    backup = replace(backup, state=BackupState.DAMAGED, fault=fault, verified_s=0.0)
                found.append(await record(backup))
            except SchedulerError as error:
                problems.append(str(error))
        return Scan(tuple(found), tuple(problems))


@dataclass(frozen=True)
class RecoverBackup(Request[BackupWork]):
    """Copy a backup from `bucket`, which is `BUCKET` or `REMOTE/BUCKET`. For administrators only.

    `backup` is the record in its manifest there, with the project that gets it. The task is 0 if it is available already.
    """

    action: ClassVar[str] = "backup-replica.recover"
    backup: BackupRecord
    bucket: str

    async def perform(self, context: Context) -> BackupWork:
        wanted, repository = self.backup, operations.repository_of(context.controller.tools, self.backup)
        stored = await repository.read_manifest(wanted.id) if await repository.has_manifest(wanted.id) else None
        backup, task = await context.request(lambda desk: recovery.begin_recovery(desk, wanted, self.bucket, stored))
        return BackupWork(backup, task.id if task else 0)


@dataclass(frozen=True, slots=True)
class Protection:
    """How well a server or volume is backed up.

    backup, age_s   its newest verified backup, and the age of the data in it; empty and None without one
    tested_s        when a test restore last succeeded
    problem         why the last backup or test failed, or that a schedule is behind
    """

    kind: SourceKind
    id: str
    name: str
    project: str
    schedules: tuple[str, ...]
    backup: str
    age_s: float | None
    tested_s: float
    problem: str


@dataclass(frozen=True)
class ShowProtection(Request[tuple[Protection, ...]]):
    """Of every server, and of every volume that is detached, missing from its server's backup, or backed up by itself."""

    action: ClassVar[str] = "backup.status"
    project: str = ""

    async def perform(self, context: Context) -> tuple[Protection, ...]:
        def read(connection: Connection) -> tuple[Protection, ...]:
            where, now_s = _of(self.project), context.controller.tools.now_s()
            backups = planner.by_source(store.all_of(connection, BackupRecord, **where))
            covering: dict[str, list[ScheduleRecord]] = {}
            for schedule in store.all_of(connection, ScheduleRecord, paused=False, **where):
                for source in schedules.sources_of(connection, schedule):
                    covering.setdefault(source.id, []).append(schedule)
            volumes = context.visible("volume", store.all_of(connection, VolumeRecord, **where))
            sources: list[Source] = [*context.visible("server", store.all_of(connection, ServerRecord, **where))]
            sources += [
                each
                for each in volumes
                if each.id in backups
                or each.id in covering
                or not _shares_protection(each, backups.get(each.server_id or "", []), now_s)
            ]
            return tuple(_protection(s, covering.get(s.id, []), backups.get(s.id, []), now_s) for s in sources)

        return await context.controller.read(read)


def _shares_protection(volume: VolumeRecord, of_server: list[BackupRecord], now_s: float) -> bool:
    """Whether its server's row speaks for the volume too. It doesn't if the volume was attached after the last backup."""
    newest = next(iter(policy.good(of_server, now_s)), None)
    return bool(volume.server_id) and (newest is None or any(disk.disk_id == volume.id for disk in newest.disks))


def _protection(
    source: Source, covering: list[ScheduleRecord], backups: list[BackupRecord], now_s: float
) -> Protection:
    newest = next(iter(policy.good(backups, now_s)), None)
    return Protection(
        SourceKind.SERVER if isinstance(source, ServerRecord) else SourceKind.VOLUME,
        source.id,
        source.name,
        source.project,
        schedules=tuple(each.name for each in covering),
        backup=newest.name if newest else "",
        age_s=max(0.0, now_s - newest.created_s) if newest else None,
        tested_s=max((each.tested_s for each in backups if not each.test_fault), default=0.0),
        problem=policy.problem(covering, backups, now_s),
    )


# -------------------------------------------------------------------------------------------------------------- restoring


@dataclass(frozen=True)
class RestoreNewServer(InProject[ServerWork]):
    """A new server from the backup `name`; see `RestoredServer`."""

    action: ClassVar[str] = "backup.restore-new-server"
    server: str
    zone: str = ""
    network: str = ""
    disks: tuple[str, ...] = ()
    stopped: bool = False
    id: str = ""

    async def perform(self, context: Context) -> ServerWork:
        context.require("server", self.server, self.project)
        controller = context.controller
        wanted = RestoredServer(
            self.server, self.zone, self.network, self.disks, self.stopped, check_id(self.id), context.is_operator
        )
        backup = await controller.read(lambda c: operations.complete_backup(c, self.name, self.project))
        manifest = await operations.repository_of(controller.tools, backup).read_manifest(backup.id, certain=False)
        await controller.refresher.look()
        seen = context.inventories()
        macs = {mac for inventory in seen for vm in inventory.vms for mac, _ in vm.cards}

        def create(desk: TransactionContext) -> tuple[int, ServerWork]:
            connection = desk.connection
            if known := references.repeated(connection, ServerRecord, self.id, self.project, seen):
                begun = {task.kind: task.id for task in store.all_of(connection, TaskRecord, subject=known.id)}
                if {"build", "restore-new"} <= begun.keys():
                    return begun["build"], ServerWork(server_details(connection, known), begun["restore-new"])
            if self.network and not references.named_network(
                connection, self.network, self.project, pools_too=wanted.pool_networks
            ):
                check_unmanaged(connection, controller.tools.pools, self.network, self.project)
            if not self.network and wanted.pool_networks:
                restores.check_networks(controller.tools.pools, manifest, self.zone)
            server, build, last = restores.to_new_server(desk, manifest, wanted, macs)
            return build.id, ServerWork(server_details(connection, server), last.id)

        build_id, answer = await context.request(create)
        await await_claim(controller, build_id, f"server {self.server} is not created")
        return answer


@dataclass(frozen=True)
class RestoreIntoServer(InProject[ServerWork]):
    """Replace a server's disks, or only `disks`, by those of the backup `name`. It runs afterwards if it runs now."""

    action: ClassVar[str] = "backup.restore-into-server"
    server: str
    disks: tuple[str, ...] = ()

    async def perform(self, context: Context) -> ServerWork:
        context.require("server", self.server, self.project)

        def begin(desk: TransactionContext) -> ServerWork:
            backup = operations.complete_backup(desk.connection, self.name, self.project)
            server, task = restores.into_server(desk, backup, self.server, self.disks)
            return ServerWork(server_details(desk.connection, server), task.id)

        return await context.request(begin)


@dataclass(frozen=True)
class RestoreNewVolume(InProject[VolumeWork]):
    """A new volume from one disk of the backup `name`; `zone`, `near` and `type` as in `CreateVolume`."""

    action: ClassVar[str] = "backup.restore-new-volume"
    volume: str
    disk: str = ""
    zone: str = ""
    near: str = ""
    type: str = ""
    id: str = ""

    async def perform(self, context: Context) -> VolumeWork:
        context.require("volume", self.volume, self.project)
        pools = context.inventories()

        def create(desk: TransactionContext) -> VolumeWork:
            connection, volume_id = desk.connection, check_id(self.id) or desk.new_id()
            known = references.repeated(connection, VolumeRecord, self.id, self.project, pools)
            task = first_task(desk, known.id) if known else None
            if task is None:
                backup = operations.complete_backup(connection, self.name, self.project)
                index = restores.one_disk(backup, self.disk)
                host = references.owned(connection, ServerRecord, self.near, self.project).host_id if self.near else ""
                size_bytes, zone = backup.disks[index].size_bytes, check_zone(desk, self.zone)
                volume = VolumeRecord(
                    volume_id, self.volume, self.project, VolumeState.CREATING, size_bytes, desk.now_s, self.type, zone
                )
                task = restores.to_new_volume(desk, backup, index, volume, host)
            return VolumeWork(
                volume_details(connection, references.owned(connection, VolumeRecord, volume_id, self.project)), task.id
            )

        answer = await context.request(create)
        await await_claim(context.controller, answer.task_id, f"volume {self.volume} is not created")
        return answer


@dataclass(frozen=True)
class RestoreIntoVolume(InProject[VolumeWork]):
    """Replace the content of a detached volume by one disk of the backup `name`."""

    action: ClassVar[str] = "backup.restore-into-volume"
    volume: str
    disk: str = ""

    async def perform(self, context: Context) -> VolumeWork:
        context.require("volume", self.volume, self.project)

        def begin(desk: TransactionContext) -> VolumeWork:
            backup = operations.complete_backup(desk.connection, self.name, self.project)
            volume, task = restores.into_volume(desk, backup, self.volume, self.disk)
            return VolumeWork(volume_details(desk.connection, volume), task.id)

        return await context.request(begin)


# -------------------------------------------------------------------------------------------------------------- schedules


@dataclass(frozen=True, slots=True)
class ScheduleDetails:
    """A schedule, the names of what it covers now, and when its next interval begins."""

    record: ScheduleRecord
    covers: tuple[str, ...]
    next_s: float


def _details(desk: TransactionContext, schedule: ScheduleRecord) -> ScheduleDetails:
    names = tuple(source.name for source in schedules.sources_of(desk.connection, schedule))
    return ScheduleDetails(schedule, names, policy.interval_start_s(schedule, desk.now_s) + schedule.every_s)


@dataclass(frozen=True)
class CreateSchedule(InProject[ScheduleDetails]):
    """Its first backups begin at once."""

    action: ClassVar[str] = "backup-schedule.create"
    settings: ScheduleSettings

    async def perform(self, context: Context) -> ScheduleDetails:
        def create(desk: TransactionContext) -> ScheduleDetails:
            schedule = schedules.create_schedule(desk, self.name, self.project, self.settings)
            planner.plan(desk, expire=False)
            return _details(desk, schedule)

        return await context.controller.request(create)


@dataclass(frozen=True)
class SetSchedule(InProject[ScheduleDetails]):
    """A new retention applies to its existing backups, a new lock only to later ones."""

    action: ClassVar[str] = "backup-schedule.set"
    settings: ScheduleSettings

    async def perform(self, context: Context) -> ScheduleDetails:
        return await context.controller.request(
            lambda d: _details(d, schedules.set_schedule(d, self.name, self.project, self.settings))
        )


@dataclass(frozen=True)
class ListSchedules(Request[tuple[ScheduleDetails, ...]]):
    """All, or those of a project."""

    action: ClassVar[str] = "backup-schedule.list"
    project: str = ""

    async def perform(self, context: Context) -> tuple[ScheduleDetails, ...]:
        def read(desk: TransactionContext) -> tuple[ScheduleDetails, ...]:
            found = store.all_of(desk.connection, ScheduleRecord, **_of(self.project))
            return tuple(_details(desk, each) for each in context.visible("backup-schedule", found))

        return await context.controller.request(read)


@dataclass(frozen=True)
class DeleteSchedule(InProject[ScheduleDetails]):
    """Its backups stay until somebody deletes them."""

    action: ClassVar[str] = "backup-schedule.delete"

    async def perform(self, context: Context) -> ScheduleDetails:
        def delete(desk: TransactionContext) -> ScheduleDetails:
            schedule = references.owned(desk.connection, ScheduleRecord, self.name, self.project, lock=True)
            store.remove(desk.connection, ScheduleRecord, schedule.id)
            return _details(desk, schedule)

        return await context.controller.request(delete)

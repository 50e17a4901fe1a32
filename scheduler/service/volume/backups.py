"""Backups, restores and schedules: what can be asked for.

A request that names an `id` can be repeated, and is answered with the same backup, server or volume.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from typing import Final

import trio
from sqlalchemy import Connection

from scheduler.answers.servers import ServerWork
from scheduler.answers.storage import BackupSource, BackupWork, Protection, Scan, ScheduleDetails, VolumeWork
from scheduler.backups import policy
from scheduler.backups.manifest import Damaged, Manifest
from scheduler.backups.repository import Repository, stored_backups
from scheduler.drivers.hypervisor import HypervisorError
from scheduler.errors import RequestError, SchedulerError
from scheduler.lifecycle.backups import latest, operations, planner, recovery, restores, schedules, usage
from scheduler.lifecycle.backups.description import RestoredServer
from scheduler.lifecycle.backups.lazy_restores import check_can_start_now
from scheduler.lifecycle.backups.operations import Source
from scheduler.managed_databases.problems import problems_of
from scheduler.networks.operations.hosts import check_unmanaged
from scheduler.records import store
from scheduler.records.applications.databases import DatabaseRecord, RepositoryRecord
from scheduler.records.types import ServerRecord, TaskRecord, VolumeRecord, VolumeState
from scheduler.records.volume.backups import BackupRecord, BackupState, BackupUsageRecord, ScheduleRecord, SourceKind
from scheduler.requests.backups import (
    CreateBackup,
    CreateSchedule,
    DeleteBackup,
    DeleteSchedule,
    ListBackups,
    ListBackupSources,
    ListSchedules,
    RecoverBackup,
    RestoreIntoServer,
    RestoreIntoVolume,
    RestoreNewServer,
    RestoreNewVolume,
    ScanBackups,
    SetSchedule,
    ShowBackup,
    ShowBackupEncryption,
    ShowProtection,
    VerifyBackup,
)
from scheduler.service.repeats import placed, repeatable, task_id_of
from scheduler.service.server_details import server_details
from scheduler.service.service import Context, handles
from scheduler.service.tasks import await_claim
from scheduler.service.volume import backup_lists
from scheduler.service.volume.volumes import created_volume, volume_details
from scheduler.transactions import references
from scheduler.transactions.operations import TransactionContext, WrongStateForThis, check_zone

MANIFEST_S_MAX: Final = 2.0
"""A store that does not answer must not hold up `backup show`."""


async def _begin(context: Context, work: Callable[[TransactionContext], tuple[BackupRecord, TaskRecord]]) -> BackupWork:
    backup, task = await context.controller.request(work)
    return BackupWork(backup, task.id)


def _of(project: str) -> dict[str, str]:
    return {"project": project} if project else {}


def _backup_work(transaction: TransactionContext, backup: BackupRecord) -> BackupWork | None:
    task_id = task_id_of(transaction, operations.queue_of(backup.source_id), "backup", backup=backup.id)
    is_deleted = backup.state in (BackupState.DELETING, BackupState.DELETED)
    return None if is_deleted and not task_id else BackupWork(backup, task_id)


@handles(CreateBackup)
@repeatable(BackupRecord, _backup_work)
async def create_backup(request: CreateBackup, context: Context) -> BackupWork:
    if bool(request.server) == bool(request.volume):
        raise RequestError("a backup is of a server or of a volume: name one of the two")
    context.require("server" if request.server else "volume", request.server or request.volume, request.project)

    def create(transaction: TransactionContext) -> tuple[BackupRecord, TaskRecord]:
        connection = transaction.connection
        source: Source
        if request.server:
            source = references.owned(connection, ServerRecord, request.server, request.project, lock=True)
        else:
            source = references.owned(connection, VolumeRecord, request.volume, request.project, lock=True)
        return operations.create_backup(
            transaction, source, name=request.name, lock_s=request.lock_s, full=request.full, id_=request.id
        )

    return await _begin(context, context.with_free_ids(create))


@handles(ListBackups)
async def list_backups(request: ListBackups, context: Context) -> tuple[BackupRecord, ...]:
    if request.newest < 0:
        raise RequestError("the number of backups to list can't be negative")
    wanted = backup_lists.Filter(request.project, request.source, request.source_id)
    before = (request.before_s, request.before_id) if request.before_id else None
    return context.visible(
        "backup", await context.read(lambda c: backup_lists.backups(c, wanted, request.newest, before))
    )


@handles(ListBackupSources)
async def list_backup_sources(request: ListBackupSources, context: Context) -> tuple[BackupSource, ...]:
    wanted = backup_lists.Filter(request.project, request.source, request.source_id)
    return context.visible("backup", await context.read(lambda c: backup_lists.sources(c, wanted)))


@handles(ShowBackup)
async def show_backup(request: ShowBackup, context: Context) -> BackupRecord:
    project = context.searched(request.project)
    backup = await context.read(lambda c: operations.named_backup(c, request.name, project))
    context.require("backup", backup.name, backup.project)
    return backup


@handles(ShowBackupEncryption)
async def show_backup_encryption(request: ShowBackupEncryption, context: Context) -> bool | None:
    backup = await show_backup(ShowBackup(request.name, request.project), context)
    repository = operations.repository_of(context.tools, backup)
    with trio.move_on_after(MANIFEST_S_MAX), suppress(Damaged, HypervisorError):
        return await repository.is_encrypted(backup.id)
    return None


@handles(VerifyBackup)
async def verify_backup(request: VerifyBackup, context: Context) -> BackupWork:
    return await _begin(
        context, lambda d: operations.verify_backup(d, request.name, request.project, restore=request.restore)
    )


@handles(DeleteBackup)
async def delete_backup(request: DeleteBackup, context: Context) -> BackupWork:
    return await _begin(context, lambda d: operations.delete_backup(d, request.name, request.project))


@handles(ScanBackups)
async def scan_backups(request: ScanBackups, context: Context) -> Scan:
    objects = operations.backup_store(context.tools)
    known = {each.id for each in await context.read(lambda c: store.all_of(c, BackupRecord))}
    found, problems = [], []

    async def record(backup: BackupRecord) -> BackupRecord:
        backup = await context.read(lambda c: operations.with_free_name(c, backup))
        await context.controller.request(lambda transaction: store.add(transaction.connection, backup))
        await context.controller.request(
            lambda transaction: usage.count_again(transaction.connection, backup.source_id)
        )
        return backup

    censuses: dict[str, Callable[[Manifest], Awaitable[int]]] = {}
    for source_id, backup_id in await stored_backups(objects):
        if backup_id in known:
            continue
        repository = Repository(objects, source_id)
        if source_id not in censuses:
            censuses = {source_id: await repository.census()}
        try:
            manifest = await repository.read_manifest(backup_id)
            backup = manifest.record
            try:
                missing_count = await censuses[source_id](manifest)
                fault = f"{missing_count} of its objects are not in the object store" if missing_count else ""
            except Damaged as error:
                fault = str(error)
            if fault:
                backup = replace(backup, state=BackupState.DAMAGED, fault=fault, verified_s=0.0)
            found.append(await record(backup))
        except SchedulerError as error:
            problems.append(str(error))
    return Scan(tuple(found), tuple(problems))


@handles(RecoverBackup)
async def recover_backup(request: RecoverBackup, context: Context) -> BackupWork:
    wanted, repository = request.backup, operations.repository_of(context.tools, request.backup)
    stored = await repository.read_manifest(wanted.id) if await repository.has_manifest(wanted.id) else None

    def begin(transaction: TransactionContext) -> tuple[BackupRecord, TaskRecord | None]:
        usage.count_again(transaction.connection, wanted.source_id)
        return recovery.begin_recovery(transaction, wanted, request.bucket, stored, request.allow_unsigned)

    backup, task = await context.request(begin)
    return BackupWork(backup, task.id if task else 0)


@handles(ShowProtection)
async def show_protection(request: ShowProtection, context: Context) -> tuple[Protection, ...]:
    def read(connection: Connection) -> tuple[Protection, ...]:
        where, now_s = _of(request.project), context.tools.now_s()
        servers = store.all_of(connection, ServerRecord, **where)
        active = store.all_of(connection, ScheduleRecord, paused=False, **where)
        covered = schedules.sources_by_schedule(connection, active, servers)
        covering: dict[str, list[ScheduleRecord]] = {}
        for schedule in active:
            for source in covered[schedule.id]:
                covering.setdefault(source.id, []).append(schedule)
        volumes = context.visible("volume", store.all_of(connection, VolumeRecord, **where))
        sources: list[Source] = [*context.visible("server", servers)]
        backups = latest.telling_backups(connection, {each.id for each in (*sources, *volumes)}, covering, now_s)
        sizes = {each.id: each.stored_bytes for each in store.all_of(connection, BackupUsageRecord, **where)}
        over_quota = usage.quota_problems(connection)
        sources += [
            each
            for each in volumes
            if each.id in backups
            or each.id in covering
            or not _shares_protection(each, backups.get(each.server_id or "", []), now_s)
        ]
        instances = store.all_of(connection, DatabaseRecord, **where)
        part_ids = {key for each in instances for key in each.part_ids}
        with_data = {each.server_id: each for each in instances if each.has_data and not each.tested_id}
        found = []
        for source in sources:
            if source.id in with_data:
                found.append(_database_protection(connection, source, with_data[source.id], now_s))
            elif source.id not in part_ids:
                protection = _protection(source, covering.get(source.id, []), backups.get(source.id, []), now_s)
                quota_problem = over_quota.get(source.project, "") if source.id in covering else ""
                problem = quota_problem or protection.problem
                found.append(replace(protection, problem=problem, stored_bytes=sizes.get(source.id)))
        return tuple(found)

    return await context.read(read)


def _database_protection(connection: Connection, server: Source, instance: DatabaseRecord, now_s: float) -> Protection:
    """An instance's own backups stand for its server and its volume. Their age is that of the latest moment."""
    repository = store.find(connection, RepositoryRecord, instance.id)
    latest_s = repository.latest_s if repository else 0.0
    kinds = ("archive", "backup", "test") if instance.last_test.passed is False else ("archive", "backup")
    problems = [each.text for each in problems_of(instance, repository, now_s) if each.kind in kinds]
    return Protection(
        SourceKind.SERVER,
        server.id,
        server.name,
        server.project,
        schedules=(),
        backup="archived log" if latest_s else "",
        age_s=max(0.0, now_s - latest_s) if latest_s else None,
        tested_s=instance.last_test.at_s if instance.last_test.passed else 0.0,
        problem=problems[0] if problems else "",
        database=instance.name,
    )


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
        problem=policy.problem(covering, backups, now_s, schedules.covered_since(source, covering, now_s)),
    )


# -------------------------------------------------------------------------------------------------------------- restoring


def _restored_server(transaction: TransactionContext, server: ServerRecord) -> ServerWork | None:
    build, restore = (task_id_of(transaction, server.id, kind) for kind in ("build", "restore-new"))
    return None if build and not restore else ServerWork(server_details(transaction.connection, server), restore)


@handles(RestoreNewServer)
@repeatable(ServerRecord, _restored_server, wait=placed)
async def restore_new_server(request: RestoreNewServer, context: Context) -> ServerWork:
    context.require("server", request.server, request.project)
    controller = context.controller
    wanted = RestoredServer(
        request.server,
        request.zone,
        request.network,
        request.disks,
        request.stopped,
        request.id,
        context.is_operator,
        request.start_now,
    )
    backup = await controller.read(lambda c: operations.complete_backup(c, request.name, request.project))
    manifest = await operations.repository_of(controller.tools, backup).read_manifest(backup.id, certain=False)
    await controller.refresher.poll()
    macs = {mac for inventory in context.inventories() for vm in inventory.vms for mac, _ in vm.cards}

    def create(transaction: TransactionContext) -> tuple[int, ServerWork]:
        connection = transaction.connection
        if request.start_now:
            check_can_start_now(transaction, controller.tools, request.zone)
        if request.network and not references.named_network(
            connection, request.network, request.project, pools_too=wanted.pool_networks
        ):
            check_unmanaged(connection, controller.tools.pools, request.network, request.project)
        if not request.network and wanted.pool_networks:
            restores.check_networks(controller.tools.pools, manifest, request.zone)
        server, build, last = restores.to_new_server(transaction, manifest, wanted, macs)
        return build.id, ServerWork(server_details(connection, server), last.id)

    build_id, answer = await context.request(create)
    await await_claim(controller, build_id, f"server {request.server} is not created")
    return answer


@handles(RestoreIntoServer)
async def restore_into_server(request: RestoreIntoServer, context: Context) -> ServerWork:
    context.require("server", request.server, request.project)

    def begin(transaction: TransactionContext) -> ServerWork:
        backup = operations.complete_backup(transaction.connection, request.name, request.project)
        server, task = restores.into_server(transaction, backup, request.server, request.disks)
        return ServerWork(server_details(transaction.connection, server), task.id)

    return await context.request(begin)


@handles(RestoreNewVolume)
@repeatable(VolumeRecord, created_volume, wait=placed)
async def restore_new_volume(request: RestoreNewVolume, context: Context) -> VolumeWork:
    context.require("volume", request.volume, request.project)

    def create(transaction: TransactionContext) -> VolumeWork:
        connection, volume_id = transaction.connection, request.id or transaction.new_id()
        backup = operations.complete_backup(connection, request.name, request.project)
        index = restores.one_disk(backup, request.disk)
        if request.start_now:
            check_can_start_now(transaction, context.tools, request.zone)
        host = (
            references.mentioned(connection, ServerRecord, request.near, request.project).host_id
            if request.near
            else ""
        )
        size_bytes, zone = backup.disks[index].size_bytes, check_zone(transaction, request.zone)
        volume = VolumeRecord(
            volume_id,
            request.volume,
            request.project,
            VolumeState.CREATING,
            size_bytes,
            transaction.now_s,
            request.type,
            zone,
        )
        task = restores.to_new_volume(transaction, backup, index, volume, host, start_now=request.start_now)
        return VolumeWork(volume_details(connection, store.get(connection, VolumeRecord, volume_id)), task.id)

    answer = await context.request(create)
    await await_claim(context.controller, answer.task_id, f"volume {request.volume} is not created")
    return answer


@handles(RestoreIntoVolume)
async def restore_into_volume(request: RestoreIntoVolume, context: Context) -> VolumeWork:
    context.require("volume", request.volume, request.project)

    def begin(transaction: TransactionContext) -> VolumeWork:
        backup = operations.complete_backup(transaction.connection, request.name, request.project)
        volume, task = restores.into_volume(transaction, backup, request.volume, request.disk)
        return VolumeWork(volume_details(transaction.connection, volume), task.id)

    return await context.request(begin)


# -------------------------------------------------------------------------------------------------------------- schedules


def _details(transaction: TransactionContext, schedule: ScheduleRecord) -> ScheduleDetails:
    return _details_of(schedule, schedules.sources_of(transaction.connection, schedule), transaction.now_s)


def _details_of(schedule: ScheduleRecord, sources: list[Source], now_s: float) -> ScheduleDetails:
    names = tuple(source.name for source in sources)
    return ScheduleDetails(schedule, names, policy.interval_start_s(schedule, now_s) + schedule.every_s)


async def _change_schedule(
    context: Context, change: Callable[[TransactionContext], ScheduleDetails]
) -> ScheduleDetails:
    details = await context.controller.request(change)
    context.controller.backup_planner.reread_schedules()
    return details


def _check_hourly(context: Context, settings: schedules.ScheduleSettings) -> None:
    """Refuse hourly retention while a controller of release 0.4 can take over. It would delete those backups."""
    if settings.keep_hourly and not context.tools.has_format_5():
        raise WrongStateForThis(
            "hourly backups can be kept only when all nodes run this release; run `ringstead upgrade finish` first"
        )


@handles(CreateSchedule)
@repeatable(ScheduleRecord, _details)
async def create_schedule(request: CreateSchedule, context: Context) -> ScheduleDetails:
    _check_hourly(context, request.settings)

    def create(transaction: TransactionContext) -> ScheduleDetails:
        schedule = schedules.create_schedule(
            transaction, request.name, request.project, request.settings, id_=request.id
        )
        planner.start_first_backups(transaction, schedule)
        return _details(transaction, schedule)

    return await _change_schedule(context, context.with_free_ids(create))


@handles(SetSchedule)
async def set_schedule(request: SetSchedule, context: Context) -> ScheduleDetails:
    _check_hourly(context, request.settings)
    return await _change_schedule(
        context, lambda d: _details(d, schedules.set_schedule(d, request.name, request.project, request.settings))
    )


@handles(ListSchedules)
async def list_schedules(request: ListSchedules, context: Context) -> tuple[ScheduleDetails, ...]:
    def read(transaction: TransactionContext) -> tuple[ScheduleDetails, ...]:
        connection, where = transaction.connection, _of(request.project)
        found = context.visible("backup-schedule", store.all_of(connection, ScheduleRecord, **where))
        servers = store.all_of(connection, ServerRecord, **where) if found else []
        covered = schedules.sources_by_schedule(connection, found, servers)
        return tuple(_details_of(each, covered[each.id], transaction.now_s) for each in found)

    return await context.controller.request(read)


@handles(DeleteSchedule)
async def delete_schedule(request: DeleteSchedule, context: Context) -> ScheduleDetails:
    def delete(transaction: TransactionContext) -> ScheduleDetails:
        schedule = references.owned(transaction.connection, ScheduleRecord, request.name, request.project, lock=True)
        store.remove(transaction.connection, ScheduleRecord, schedule.id)
        return _details(transaction, schedule)

    return await _change_schedule(context, delete)

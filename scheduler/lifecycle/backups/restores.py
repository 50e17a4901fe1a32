"""Requests to restore a backup: as a new server or volume, or into one that exists.

A new server or volume is made by the usual task, with the backup in the place of an image (`restored_image`), so placement,
quotas and rollback are the usual ones. A second task, queued behind a server's build, adds its volumes and starts it.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace

from ringstead_common.messages import short
from scheduler.backups.manifest import Manifest
from scheduler.drivers.hypervisor import Gone, ImageSource
from scheduler.drivers.replication import RING
from scheduler.errors import RequestError
from scheduler.formats.public_names import zone_label
from scheduler.lifecycle.backups import description
from scheduler.lifecycle.backups.notes import check_overwritable
from scheduler.lifecycle.backups.operations import complete_backup, repository_of
from scheduler.lifecycle.backups.transfers import backup_image
from scheduler.lifecycle.volumes.volume_operations import idle_volume, type_id_of
from scheduler.networks.operations.hosts import candidates
from scheduler.pools.links import Pools
from scheduler.pools.placement_requests import parse_zone
from scheduler.records import store
from scheduler.records.types import ServerRecord, ServerState, TaskRecord, VolumeRecord, VolumeState
from scheduler.records.volume.backups import BackupRecord, SourceKind
from scheduler.tasks.task_data.backups import BackupData, RestoreData, RestoreNewData, RestoreServerData
from scheduler.tasks.task_data.common import NewDiskData
from scheduler.tasks.task_data.servers import BuildData
from scheduler.tasks.task_data.storage import VolumeCreateData
from scheduler.tasks.tools import Job
from scheduler.transactions.operations import (
    NAME_CHARACTERS_MAX,
    TransactionContext,
    check_name,
    check_no_backup_waits,
    check_not_offloaded,
    idle_server,
)


async def read_backup(job: Job) -> BackupRecord:
    """The backup that the task names. Gone."""
    backup = await job.tools.database.transact(lambda c: store.find(c, BackupRecord, job.data(BackupData).backup))
    if backup is None:
        raise Gone(f"backup {job.data(BackupData).backup} has no record")
    return backup


async def read_manifest(job: Job, *, certain: bool = False) -> Manifest:
    """The manifest of the task's backup; `certain`: by a majority of its replicas. Raises Gone, Damaged."""
    backup = await read_backup(job)
    return await repository_of(job.tools, backup).read_manifest(backup.id, certain=certain)


async def restored_image(job: Job) -> ImageSource | None:
    """The content of the disk that a task makes, if that comes from a backup."""
    if not job.data(NewDiskData).backup:
        return None
    manifest = await read_manifest(job)
    return backup_image(job.tools, manifest, job.data(NewDiskData).disk_index)


def disk_indexes(backup: BackupRecord, names: Sequence[str]) -> list[int]:
    """Which of its disks are meant; all if none is named. RequestError."""
    known = [disk.name for disk in backup.disks]
    for name in names:
        if name not in known:
            raise RequestError(f"backup {backup.name} has no disk {short(name)!r}; it has {', '.join(known)}")
    return [index for index, name in enumerate(known) if not names or name in names]


def one_disk(backup: BackupRecord, name: str) -> int:
    """The disk of that name, or its only one. RequestError."""
    indexes = disk_indexes(backup, [name] if name else [])
    if len(indexes) > 1:
        raise RequestError(
            f"backup {backup.name} has several disks; name one: {', '.join(d.name for d in backup.disks)}"
        )
    return indexes[0]


def check_networks(pools: Pools, manifest: Manifest, zone: str) -> None:
    """Raise RequestError if the server was on a pool network that no pool in `zone` has. An empty zone means any."""
    hosts = set(pools.hosts_in(parse_zone(zone)))
    links = [
        link for link in pools.links.values() if not link.inventory or hosts & {h.uuid for h in link.inventory.hosts}
    ]
    if not links or not all(link.inventory for link in links):
        return
    for name in (nic["network"] for nic in manifest.server.get("cards", ()) if not nic["has_port"]):
        if not any(candidates(link, name) for link in links):
            there = sorted({each.name for link in links if link.inventory for each in link.inventory.networks})
            listed = f" ({', '.join(there[:5])})" if there else ""
            raise RequestError(
                f"the server of backup {manifest.record.name} was on network {name!r}, which no pool"
                f"{f' in zone {zone_label(zone)}' if zone else ''} has; choose another with --network"
                f"{listed}, or map it with `ringstead pool set --network`"
            )


def to_new_server(
    transaction: TransactionContext,
    manifest: Manifest,
    wanted: description.RestoredServer,
    macs_in_pools: Collection[str],
) -> tuple[ServerRecord, TaskRecord, TaskRecord]:
    """The server, its build, and the task that ends the restore. RequestError, NameTaken."""
    backup = complete_backup(transaction.connection, manifest.record.id, manifest.record.project)
    if backup.source_kind is not SourceKind.SERVER:
        raise RequestError(f"backup {backup.name} is of a volume; restore it as a volume")
    volumes: list[tuple[int, str, str]] = []
    for index in sorted(set(disk_indexes(backup, wanted.disks)) - {0}):
        name = f"{wanted.name[:40]}-{backup.disks[index].name}"[: NAME_CHARACTERS_MAX - 9].strip()
        volume_id = transaction.new_id()
        taken = store.count_of(transaction.connection, VolumeRecord, project=backup.project, name=name)
        if taken or any(name == other for _, _, other in volumes):
            name += f"-{volume_id[-8:]}"
        volumes.append((index, volume_id, name))
    server, plain_nics, notices = description.add_server(transaction, manifest, wanted, macs_in_pools)
    root = BuildData(backup=backup.id, plain_cards=tuple(plain_nics), stopped=True, start_now=wanted.start_now)
    build = transaction.submit("build", server.id, server.project, **root)
    data = RestoreNewData(
        backup=backup.id,
        volumes=tuple(volumes),
        start=not wanted.stopped,
        notices=tuple(notices),
        start_now=wanted.start_now,
    )
    return server, build, transaction.submit("restore-new", server.id, server.project, **data)


def to_new_volume(
    transaction: TransactionContext,
    backup: BackupRecord,
    index: int,
    volume: VolumeRecord,
    near_host: str = "",
    *,
    start_now: bool = False,
) -> TaskRecord:
    """Record the volume and have it made from that disk. RequestError, NameTaken."""
    check_name("volume", volume.name)
    store.add(transaction.connection, replace(volume, type_id=type_id_of(transaction, volume.type)))
    storage = RING if start_now else ""
    data = VolumeCreateData(
        near_host=near_host, storage=storage, backup=backup.id, disk_index=index, start_now=start_now
    )
    return transaction.submit("volume-create", volume.id, volume.project, **data)


def into_server(
    transaction: TransactionContext, backup: BackupRecord, name: str, disks: Sequence[str]
) -> tuple[ServerRecord, TaskRecord]:
    """The root disk replaces that of any server; each other disk replaces itself, and must be in that server."""
    server = idle_server(transaction, name, backup.project, [ServerState.ACTIVE, ServerState.STOPPED])
    check_not_offloaded(server)
    volumes = {volume.id: volume for volume in store.all_of(transaction.connection, VolumeRecord, server_id=server.id)}
    for volume in volumes.values():
        transaction.not_busy("volume", volume.name, volume.id)
    targets: dict[str, int] = {}
    for index in disk_indexes(backup, disks):
        disk = backup.disks[index]
        if index == 0 and backup.source_kind is SourceKind.SERVER:
            targets[server.disk_id] = index
        elif disk.disk_id not in targets and (disk.disk_id in volumes or disk.disk_id.startswith(server.disk_id)):
            targets[disk.disk_id] = index
        else:
            raise RequestError(
                f"disk {disk.name} of backup {backup.name} is not attached to server {server.name}; attach it, name "
                "the other disks only, or restore to a new server"
            )
    check_no_backup_waits(transaction.connection, server)
    for volume_id in sorted(targets.keys() & volumes.keys()):
        check_overwritable(transaction.connection, volumes[volume_id])
    runs = server.state is ServerState.ACTIVE
    data = RestoreServerData(
        backup=backup.id, targets=targets, pool=server.pool_id, start=runs, scratch=transaction.new_id()
    )
    return server, transaction.submit("restore", server.id, server.project, **data)


def into_volume(
    transaction: TransactionContext, backup: BackupRecord, name: str, disk: str
) -> tuple[VolumeRecord, TaskRecord]:
    """One disk replaces the content of a detached volume."""
    volume = idle_volume(transaction, name, backup.project, VolumeState.AVAILABLE)
    check_overwritable(transaction.connection, volume)
    targets = {volume.id: one_disk(backup, disk)}
    store.change(transaction.connection, VolumeRecord, volume.id, blank=False)
    data = RestoreData(backup=backup.id, targets=targets, pool=volume.pool_id, scratch=transaction.new_id())
    return volume, transaction.submit("volume-restore", volume.id, volume.project, **data)

"""Actions that restore a backup.

Into a server or volume that exists: new disks are filled and read back beside the old ones while the server runs on. Only
then is it switched off and are the disks exchanged, which is retried until it is done. A restore that fails before that
has changed nothing.

As a new server: its build has restored the root disk. If a volume cannot be restored, all of it is deleted.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import trio
from sqlalchemy import Connection

from old_imports import renamed_in
from scheduler.drivers.boot_settings import (
    UNNAMED_KIND,
    firmware_of,
    hardware_of,
    is_paravirtualised,
    kind_of,
    kind_of_pool,
    restore_boot_settings,
)
from scheduler.drivers.capabilities import backup_verbs
from scheduler.drivers.changes import can_change, change_verbs
from scheduler.drivers.hypervisor import DiskSpec, Gone, Hardware, Hypervisor, NextSr, PowerAction, Refused
from scheduler.drivers.replication import RING_SR
from scheduler.errors import RequestError
from scheduler.lifecycle.actions.backups import part_of, room_by_sr, take_room_beside
from scheduler.lifecycle.actions.changes import Subject, configure_restored
from scheduler.lifecycle.actions.server_power import TURN_POLL_S, start_again
from scheduler.lifecycle.actions.servers import read_server
from scheduler.lifecycle.backups.description import config_drive_id
from scheduler.lifecycle.backups.operations import scratch_id
from scheduler.lifecycle.backups.restores import read_backup, read_manifest, to_new_volume
from scheduler.lifecycle.backups.transfers import assert_restored, backup_image
from scheduler.lifecycle.volumes.volume_limits import apply_limits
from scheduler.lifecycle.volumes.volume_operations import delete_volume
from scheduler.records import store
from scheduler.records.types import (
    Firmware,
    ServerOptions,
    ServerRecord,
    ServerState,
    TaskData,
    VolumeRecord,
    VolumeState,
)
from scheduler.records.volume.backup_notes import BackupNotesRecord
from scheduler.records.volume.backups import SourceKind
from scheduler.tasks.machine import DONE, FAILED, Event, step, until_done
from scheduler.tasks.task_data.backups import RestoreData, RestoreNewData, RestoreProgress, RestoreServerData
from scheduler.tasks.task_data.common import StartData
from scheduler.tasks.task_data.servers import DeleteData
from scheduler.tasks.task_kinds import TaskKind
from scheduler.tasks.tasks import open_task
from scheduler.tasks.tools import Job, Outcome
from scheduler.transactions.operations import TransactionContext


async def fill_disks(job: Job) -> Outcome:
    """A scratch disk with the backup's content beside each disk that is to be replaced, of that disk's size."""
    manifest, pool_id = await read_manifest(job), job.task.data.pool
    present = {disk.disk_id: disk for disk in (await job.tools.pools.poll(pool_id, fresh=True)).disks}
    hypervisor = job.tools.pools.hypervisor(pool_id)
    with_root = manifest.record.source_kind is SourceKind.SERVER and 0 in job.data(RestoreData).targets.values()
    if with_root and can_change(hypervisor):
        await _check_firmware(hypervisor, job.task.subject, manifest.server["boot"])
    room, specs = await room_by_sr(job), {}
    for disk_id, index in job.data(RestoreData).targets.items():
        disk, old = manifest.record.disks[index], present.get(disk_id)
        if old is None:
            raise Gone(f"the pool does not have disk {disk.name} any more; restore to a new server or volume")
        if old.size_bytes < disk.size_bytes:
            raise RequestError(f"disk {disk.name} of the backup has {disk.size_bytes:,} bytes; grow {old.name} first")
        image = backup_image(job.tools, manifest, index)
        scratch = scratch_id(job.task, index)
        specs[index] = DiskSpec(scratch, old.name, old.size_bytes, old.sr, image, copies=old.copies, stands_for=disk_id)
        if specs[index].disk_id not in present and not take_room_beside(room, old):
            raise NextSr(f"the storage of {old.name} has no room for a second copy; restore to a new server or volume")
    for position, (index, spec) in enumerate(specs.items()):
        await hypervisor.create_disk(spec, part_of(job.progress, position, len(specs)))
        await assert_restored(job.tools, hypervisor, spec.disk_id, manifest, index)
    if not with_root:
        return Outcome(data=RestoreProgress(boot={}, fields={}))
    return Outcome(
        data=RestoreProgress(boot=manifest.server["boot"], fields={"firmware": manifest.server["fields"]["firmware"]})
    )


async def _check_firmware(hypervisor: Hypervisor, server_id: str, boot: Mapping[str, Any]) -> None:
    """Raise if the server cannot take the backup's firmware. This runs first: exchanging disks cannot be undone.

    A UEFI backup from XCP-ng needs no check in an XCP-ng pool, which takes those settings unchanged.
    """
    firmware = firmware_of(boot)
    present = await backup_verbs(hypervisor).boot_settings(server_id)
    kinds = {kind_of(boot), kind_of(present)}
    if firmware is Firmware.DEFAULT or kinds != {UNNAMED_KIND}:
        virtual = None if UNNAMED_KIND in kinds else hardware_of(boot)
        await change_verbs(hypervisor).check_hardware(Hardware(firmware or Firmware.BIOS, virtual=virtual), server_id)
    if len(kinds) > 1 and is_paravirtualised(present):
        raise RequestError("the server is paravirtualised (PV) and the backup is not; restore it as a new server")


async def exchange_disks(job: Job) -> Outcome:
    """The scratch disks take the places of the old ones."""
    verbs = backup_verbs(job.tools.pools.hypervisor(job.task.data.pool))
    for disk_id, index in job.data(RestoreData).targets.items():
        await verbs.replace_disk(disk_id, scratch_id(job.task, index))
    await apply_limits(job.tools, job.task.data.pool, job.data(RestoreData).targets)

    def describe(connection: Connection) -> None:
        for notes in store.all_of(connection, BackupNotesRecord, id=job.data(RestoreData).backup):
            values: dict[str, Any] = (
                {"bootable": True, "image_metadata": notes.image_metadata} if notes.bootable else {}
            )
            values |= {"metadata": notes.volume_metadata} if notes.volume_metadata else {}
            if values:
                store.change(connection, VolumeRecord, job.task.subject, **values)

    return Outcome(data=RestoreProgress(boot={}), changes=[describe])


async def exchange_server_disks(job: Job) -> Outcome:
    """Exchange the disks in a server that is switched off for it. Its guest is asked first: it may have disks that stay."""
    hypervisor, server_id = job.tools.pools.hypervisor(job.task.data.pool), job.task.subject
    await hypervisor.power(server_id, PowerAction.CUT if job.task.attempt else PowerAction.SHUT_DOWN)
    await exchange_disks(job)
    boot, subject, changes = job.data(RestoreData).boot, await Subject.of(job), []
    notices = await restore_boot_settings(hypervisor, server_id, boot)
    if boot and kind_of(boot) == kind_of_pool(hypervisor) and hardware_of(boot) != subject.server.options.hardware:
        saved = ServerOptions.of((await read_manifest(job)).server["options"])
        changes = await subject.hardware_changes(hardware_of(boot), saved.chosen_hardware)
    return Outcome(
        data=RestoreProgress(boot={}, notices=(*job.task.data.notices, *notices)),
        changes=[
            *changes,
            lambda c: store.change(
                c, ServerRecord, server_id, state=ServerState.STOPPED, **job.data(RestoreData).fields
            ),
        ],
    )


async def start_restored(job: Job) -> Outcome:
    """Start the restored server if it ran before, or is new and not asked to stay off."""
    return await start_again(job) if job.data(StartData).start else Outcome()


async def restore_volumes(job: Job) -> Outcome:
    """Have the new server's volumes made where its host reaches them, and wait for that."""
    server, _, _ = await read_server(job)
    if server.state is ServerState.ERROR:
        raise Refused(server.fault)
    backup, wanted = await read_backup(job), job.data(RestoreNewData).volumes
    start_now = job.data(RestoreNewData).start_now
    srs = [sr for sr in job.tools.chooser.srs() if server.host_id in sr.host_ids]
    offered = {name for sr in srs if sr.sr_id == RING_SR or not start_now for name in sr.volume_types}

    def submit(connection: Connection) -> None:
        job.fenced(connection)
        transaction = TransactionContext(connection, job.tools.now_s(), job.tools.new_id)
        for index, volume_id, name in wanted:
            if store.find(connection, VolumeRecord, volume_id) is None:
                disk = backup.disks[index]
                kind = disk.volume_type if disk.volume_type in offered else ""
                volume = VolumeRecord(
                    volume_id,
                    name,
                    server.project,
                    VolumeState.CREATING,
                    disk.size_bytes,
                    transaction.now_s,
                    kind,
                    attached_s=transaction.now_s,
                )
                to_new_volume(transaction, backup, index, volume, server.host_id, start_now=start_now)

    def unfinished(connection: Connection) -> list[float]:
        for _, volume_id, name in wanted:
            volume = store.find(connection, VolumeRecord, volume_id)
            if volume is None or volume.state is VolumeState.ERROR:
                raise Refused(f"volume {name} could not be restored: {volume.fault if volume else 'it was deleted'}")
        return [1 - task.progress for _, volume_id, _ in wanted if (task := open_task(connection, volume_id))]

    await job.tools.database.transact(submit)
    while left := await job.tools.database.transact(unfinished):
        job.progress(1 - sum(left) / len(wanted))
        await trio.sleep(TURN_POLL_S)
    return Outcome()


async def assemble_server(job: Job) -> Outcome:
    """Give the new server its firmware settings, and its volumes and config drive in their old order."""
    server, _, _ = await read_server(job)
    hypervisor = job.tools.pools.hypervisor(server.pool_id)
    saved, drive = (await read_manifest(job)).server, config_drive_id(server)
    notices = await restore_boot_settings(hypervisor, server.id, saved["boot"])
    order, place = [key for _, key, _ in job.data(RestoreNewData).volumes], saved.get("disks_before_drive", 0)
    if place and any(disk.disk_id == drive for disk in (await job.tools.pools.poll(server.pool_id, fresh=True)).disks):
        await hypervisor.detach_disk(server.id, drive)  # the build has given it a volume's device name
        order.insert(place, drive)
    await apply_limits(job.tools, server.pool_id, order)
    attached = {key: await hypervisor.attach_disk(server.id, key) for key in order}
    attached.pop(drive, None)

    def note(connection: Connection) -> None:
        for key, disk in attached.items():
            store.change(
                connection, VolumeRecord, key, state=VolumeState.IN_USE, server_id=server.id, device=disk.device
            )

    return Outcome(data=TaskData(notices=(*job.task.data.notices, *notices)), changes=[note])


async def undo_restore(job: Job) -> Outcome:
    """Have the new server and its volumes deleted. One whose build failed stays in error, like any other."""
    if job.data(RestoreNewData).in_place:
        return Outcome()

    def submit(connection: Connection) -> None:
        transaction = TransactionContext(connection, job.tools.now_s(), job.tools.new_id)
        server = store.find(connection, ServerRecord, job.task.subject, lock=True)
        if server is not None and server.state not in (ServerState.ERROR, ServerState.DELETING):
            store.change(connection, ServerRecord, server.id, state=ServerState.DELETING)
            transaction.submit("delete", server.id, server.project, **DeleteData(vm=server.vm_uuid))
        for _, volume_id, _ in job.data(RestoreNewData).volumes:
            if (volume := store.find(connection, VolumeRecord, volume_id)) is not None and not volume.server_id:
                delete_volume(transaction, volume.id, volume.project)

    return Outcome(changes=[submit])


KINDS: Final = (
    TaskKind("restore", "restore server", RestoreServerData, destructive=True, delays_start=True).with_stages(
        fill=step(fill_disks, "copying data", "exchange", exhausted=Event.NEXT),
        exchange=until_done(exchange_server_disks, "switching to the restored data", "configure"),
        configure=step(configure_restored, "applying settings", "start"),
        start=step(start_restored, "finishing", DONE, exhausted=Event.NEXT),
    ),
    TaskKind("restore-new", "restore server", RestoreNewData, destructive=True, delays_start=True).with_stages(
        volumes=step(restore_volumes, "restoring volumes", "assemble", "undo", exhausted=Event.NEXT),
        assemble=step(assemble_server, "setting up the server", "start", "undo", attempts_max=None),
        start=step(start_restored, "finishing", DONE, exhausted=Event.NEXT),
        undo=until_done(undo_restore, "rolling back", FAILED),
    ),
    TaskKind("volume-restore", "restore volume", RestoreData, destructive=True).with_stages(
        fill=step(fill_disks, "copying data", "exchange", exhausted=Event.NEXT),
        exchange=until_done(exchange_disks, "switching to the restored data", DONE),
    ),
)


__getattr__ = renamed_in(__name__)

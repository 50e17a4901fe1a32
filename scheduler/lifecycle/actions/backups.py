"""Actions that make, verify, test and delete backups.

A backup goes through `snapshot`, `export`, `seal` and `tidy`. Export stores the data, reads it back, and only then
writes the manifest. A backup whose manifest exists keeps its snapshots and its content, also if the database has gone back
to an earlier stage.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import asdict, replace
from functools import partial
from typing import Any, Final

from sqlalchemy import Connection

from old_imports import renamed_in
from scheduler.backups.manifest import BlockMap, Damaged, Manifest
from scheduler.backups.repository import block_map
from scheduler.backups.vhd import exported
from scheduler.drivers.boot_settings import require_whole
from scheduler.drivers.capabilities import Consistency, backup_verbs, instant_verbs
from scheduler.drivers.hypervisor import (
    DiskFacts,
    DiskSpec,
    Gone,
    Hypervisor,
    NextSr,
    PoolInventory,
    Refused,
    TryAgain,
)
from scheduler.drivers.replication import RING_SR
from scheduler.lifecycle.backups import boot_test, damage, description, usage
from scheduler.lifecycle.backups.export import export_trees, read_disk_id
from scheduler.lifecycle.backups.list_export import COPY_SHARE as COPY_SHARE
from scheduler.lifecycle.backups.list_export import export_lists, newest_manifest
from scheduler.lifecycle.backups.operations import Source, queue_of, repository_of, scratch_id, snapshot_id
from scheduler.lifecycle.backups.pruning import PRUNE_AGAIN_S as PRUNE_AGAIN_S
from scheduler.lifecycle.backups.pruning import prune_backups as prune_backups
from scheduler.lifecycle.backups.restores import read_backup, read_manifest
from scheduler.lifecycle.backups.transfers import assert_restored, backup_image
from scheduler.lifecycle.backups.transfers import part_of as part_of
from scheduler.pools.storage_choice import saved_type
from scheduler.records import store
from scheduler.records.types import ServerRecord, TaskData, VolumeRecord
from scheduler.records.volume.backups import ROOT, BackupDisk, BackupRecord, BackupState, SourceKind
from scheduler.tasks import tasks
from scheduler.tasks.machine import DONE, FAILED, Event, step, until_done
from scheduler.tasks.task_data.backups import BackupData, BackupProgress, NewBackupData, PruneData, VerifyData
from scheduler.tasks.task_kinds import TaskKind
from scheduler.tasks.tools import Change, Job, Outcome
from scheduler.transactions.operations import TransactionContext

FAILURES_KEPT: Final = 3
"""Records of a schedule's failed backups of one source."""
_TEST_NOTE: Final = "test restore: "
_CONSISTENCY_NOTES: Final = {
    Consistency.FROZEN: "file systems were frozen",
    Consistency.NOT_FROZEN: "file systems were not frozen: that needs a running guest whose qemu-guest-agent answers",
}


def _change(backup_id: str, **values: Any) -> Change:
    return lambda connection: store.change(connection, BackupRecord, backup_id, **values)


# ---------------------------------------------------------------------------------------------------------------- making


async def snapshot_for_backup(job: Job) -> Outcome:
    """Snapshot all disks: at one instant, or one right after the other. A repetition takes all anew."""
    backup = await read_backup(job)
    source, volumes = await job.tools.database.transact(lambda c: _idle_source(c, backup))
    if await repository_of(job.tools, backup).has_manifest(backup.id):
        return Outcome(data=TaskData(pool=source.pool_id))
    hypervisor = job.tools.pools.hypervisor(source.pool_id)
    verbs = backup_verbs(hypervisor)
    if isinstance(source, ServerRecord):
        inventory = await _inventory(job, source.pool_id, server_ids=[source.id])
    else:
        inventory = await _inventory(job, source.pool_id, disk_ids=[source.id])
    disks, notes = _disks_of(source, volumes, inventory)
    described: dict[str, Any] = {}
    if isinstance(source, ServerRecord):
        described = await job.tools.database.transact(lambda c: description.describe(c, source, inventory))
        described[boot_test.SIGN] = await boot_test.sign_of_life(hypervisor, source.id)
    await job.tools.database.transact(job.fenced)  # a successor may be reading the snapshots by now
    instant = instant_verbs(hypervisor)
    present = {disk.disk_id for disk in inventory.disks}
    untracked = []
    for index, disk in enumerate(disks):
        # Looking for a missing disk asks every host. `snapshot_together` replaces one that the inventory lacks.
        if instant is None or snapshot_id(backup.id, index) in present:
            await hypervisor.delete_disk(snapshot_id(backup.id, index))
        if reason := await verbs.track_changes(disk.disk_id):
            untracked.append(index)
            notes.append(f"whole disks are read: {reason}")
    taken_s = job.tools.now_s()
    wanted = [(d.disk_id, snapshot_id(backup.id, i), f"backup {backup.name} {d.name}") for i, d in enumerate(disks)]
    if instant is None:
        for each in wanted:
            await hypervisor.snapshot_disk(*each)
    else:
        freeze = job.data(NewBackupData).freeze
        consistency = await instant.snapshot_together(wanted, freeze=freeze)
        if freeze and consistency in _CONSISTENCY_NOTES:
            notes.append(_CONSISTENCY_NOTES[consistency])
        elif consistency is Consistency.NOT_FROZEN:
            notes.append("file systems were not frozen: a frequent schedule does that once a day")
    if isinstance(source, ServerRecord):  # after the disks, so that a TPM has every key that they depend on
        described["boot"] = await verbs.boot_settings(source.id)
        require_whole(described["boot"])
    return Outcome(
        data=BackupProgress(pool=source.pool_id, described=described, untracked=tuple(untracked), notices=tuple(notes)),
        changes=[_change(backup.id, contents=[asdict(disk) for disk in disks], created_s=taken_s)],
    )


async def _inventory(
    job: Job, pool_id: str, *, server_ids: Iterable[str] = (), disk_ids: Iterable[str] = ()
) -> PoolInventory:
    """Return a pool's inventory that is fresh at least for these servers, their disks, and these disks."""
    hypervisor = job.tools.pools.hypervisor(pool_id)
    instant = instant_verbs(hypervisor)
    if instant is None:
        return await job.tools.pools.poll(pool_id, fresh=True)
    await instant.refresh(server_ids, disk_ids)
    return await hypervisor.inventory()


async def find_snapshot_for_backup(job: Job) -> Outcome:
    """Note the size of the volume's snapshot that is backed up. No changes are tracked for it, so it is read whole."""
    backup, data = await read_backup(job), job.data(NewBackupData)
    for disk in (await job.tools.pools.poll(data.pool, fresh=True)).disks:
        if disk.disk_id == data.snapshot:
            found = replace(backup.disks[0], size_bytes=disk.size_bytes, uuid=disk.uuid)
            return Outcome(data=BackupProgress(untracked=(0,)), changes=[_change(backup.id, contents=[asdict(found)])])
    raise Gone(f"the pool does not have the snapshot of backup {backup.name}")


def _idle_source(connection: Connection, backup: BackupRecord) -> tuple[Source, list[VolumeRecord]]:
    """The source and its volumes, once no task works on them. Gone, TryAgain."""
    volume = store.find(connection, VolumeRecord, backup.source_id)
    source = volume or store.find(connection, ServerRecord, backup.source_id)
    if source is None:
        raise Gone(f"{backup.source_kind.value} {backup.source_name} was deleted")
    volumes = [volume] if volume else store.all_of(connection, VolumeRecord, server_id=source.id)
    if tasks.open_subjects(connection) & {source.id, *(key for each in volumes for key in (each.id, each.server_id))}:
        raise TryAgain(f"{backup.source_kind.value} {source.name} is busy with another task")
    return source, volumes


def _disks_of(
    source: Source, volumes: Sequence[VolumeRecord], inventory: PoolInventory
) -> tuple[list[BackupDisk], list[str]]:
    """What is backed up, and a note for each disk that is not. Gone."""
    ids, notes = [source.id], []
    names = {volume.id: f"{ROOT}-volume" if volume.name == ROOT else volume.name for volume in volumes}
    if isinstance(source, ServerRecord):
        inside = description.vm_of(source, inventory).disks
        ids = [source.disk_id, *(each.disk_id for each in inside if description.is_data_disk(source, each.disk_id))]
        notes = [f"disk {each.disk} is not Ringstead's and was left out" for each in inside if not each.disk_id]
        names[source.disk_id] = ROOT
    facts = {disk.disk_id: disk for disk in inventory.disks}
    if ids[0] not in facts:
        raise Gone(f"pool {inventory.name} does not have the disk of {source.name}")
    named = {volume.id: volume.type for volume in volumes}
    types = {key: saved_type(named.get(key, ""), facts[key].sr) for key in ids}
    return [
        BackupDisk(key, names.get(key, f"disk{index}"), facts[key].size_bytes, facts[key].uuid, types[key])
        for index, key in enumerate(ids)
    ], notes


async def export_backup(job: Job) -> Outcome:
    """Store and verify the data, then write the manifest."""
    backup = await read_backup(job)
    repository = repository_of(job.tools, backup)
    faults: dict[str, str] = {}
    has_base = False
    is_new = not await repository.has_manifest(backup.id)
    if not is_new:
        manifest = await repository.read_manifest(backup.id)
        await damage.verify(job.tools, manifest, job.progress)
    else:
        key = await repository.store.current_key()
        before = await _instant_of(job, backup)
        if key.is_secret or job.tools.has_format_5():
            result = await export_trees(job, backup, key)
            manifest, faults = replace(result.manifest, snapshots=tuple(sorted(before))), result.faults
        else:
            manifest, has_base = await export_lists(job, backup)
        if await _instant_of(job, backup) != before:
            raise TryAgain(f"the snapshots of backup {backup.name} were taken anew while they were read")

    def note_damage(connection: Connection) -> None:
        """Record it now: a repetition would find the manifest, and not look again."""
        job.fenced(connection)
        damage.mark_damaged(faults, connection)

    await job.tools.database.transact(note_damage)
    await repository.write_manifest(manifest, only_new=is_new)  # one that was found may be on a single replica
    note = manifest.record.note
    return Outcome(data=BackupProgress(described={}, has_base=has_base, notices=(note,) if note else ()))


async def _instant_of(job: Job, backup: BackupRecord) -> set[str]:
    """Return the uuids of the backup's snapshots. Raises TryAgain if one is missing.

    A stalled earlier attempt can replace the snapshots at any time, so the export compares their uuids before and after.
    """
    ids = {read_disk_id(job, backup, index) for index in range(len(backup.disks))}
    inventory = await _inventory(job, job.task.data.pool, disk_ids=sorted(ids))
    if len(uuids := {disk.uuid for disk in inventory.disks if disk.disk_id in ids}) < len(ids):
        raise TryAgain(f"a snapshot of backup {backup.name} is missing")
    return uuids


async def seal_backup(job: Job) -> Outcome:
    """Lock it if that was asked for, and record it as available."""
    backup = await read_backup(job)
    repository = repository_of(job.tools, backup)
    manifest, manifest_bytes = await repository.read_sized_manifest(backup.id)
    record = manifest.record
    if record.locked_until_s and manifest.has_trees:
        await repository.lock_manifest(manifest)  # the export has locked the rest
    elif record.locked_until_s:
        base = await newest_manifest(job, record) if job.data(NewBackupData).has_base else None
        await repository.lock(manifest, base)

    def count(connection: Connection) -> None:
        usage.add_stored(connection, record.source_id, record.project, record.stored_bytes + manifest_bytes)

    return Outcome(changes=[_change(record.id, **asdict(record)), count])


async def tidy_backup(job: Job) -> Outcome:
    """Free the snapshots' space. `leftovers` removes the change logs of earlier backups."""
    backup = await read_backup(job)
    verbs = backup_verbs(job.tools.pools.hypervisor(job.task.data.pool))
    for index in range(len(backup.disks)):
        await verbs.drop_data(snapshot_id(backup.id, index))
    return Outcome()


async def fail_backup(job: Job) -> Outcome:
    """Record why. Its blocks stay for the next attempt until it is deleted; `leftovers` removes its snapshots."""
    backup = await read_backup(job)

    def forget_older_failures(connection: Connection) -> None:
        where = {"source_id": backup.source_id, "schedule_id": backup.schedule_id, "state": BackupState.FAILED}
        failed = sorted(store.all_of(connection, BackupRecord, **where), key=lambda each: each.created_s)
        for each in failed[:-FAILURES_KEPT] if backup.schedule_id else ():
            store.change(connection, BackupRecord, each.id, state=BackupState.DELETING)

    failure = _change(backup.id, state=BackupState.FAILED, fault=job.task.data.reason)
    return Outcome(data=BackupProgress(described={}), changes=[failure, forget_older_failures])


# -------------------------------------------------------------------------------------------------------------- checking


def _damaged(job: Job, manifest: Manifest | None, error: Damaged) -> Outcome:
    """Record that the task's backup is damaged, and have the backups found that share the block.

    That is done in the queue of new backups, since the one that is being made may share it too.
    """
    backup_id = job.data(BackupData).backup
    changes = [_change(backup_id, state=BackupState.DAMAGED, fault=str(error))]
    if manifest is not None and manifest.has_trees and isinstance(error, damage.DamagedDisk):
        queue = queue_of(manifest.record.source_id)
        data = VerifyData(backup=backup_id, scratch="", damaged_disk=error.disk_id, damaged_block=error.index)

        def follow_up(connection: Connection) -> None:
            transaction = TransactionContext(connection, job.tools.now_s(), job.tools.new_id)
            transaction.submit("backup-verify", queue, job.task.project, **data)

        changes.append(follow_up)
    return Outcome(Event.IMPOSSIBLE, str(error), changes=changes)


def _verified(job: Job, **more: Any) -> Outcome:
    values = {"state": BackupState.AVAILABLE, "verified_s": job.tools.now_s(), "fault": "", **more}
    return Outcome(changes=[_change(job.data(BackupData).backup, **values)])


async def verify_backup(job: Job) -> Outcome:
    """Read every block of the backup, or one damaged block in all backups of its source."""
    data = job.data(VerifyData)
    if data.damaged_disk:
        found_in = await read_manifest(job, certain=True)
        faults = await damage.sharing_damage(job.tools, found_in, {data.damaged_disk: [data.damaged_block]})
        return Outcome(changes=[partial(damage.mark_damaged, faults)])
    manifest = None
    try:
        manifest = await read_manifest(job, certain=True)
        await damage.verify(job.tools, manifest, job.progress)
    except Damaged as error:
        return _damaged(job, manifest, error)
    return _verified(job)


async def restore_for_test(job: Job) -> Outcome:
    """Restore the disks, read them back, and delete them. A server is booted in between, if a host has room for it."""
    manifest, result = None, ""
    try:
        manifest = await read_manifest(job, certain=True)
        if manifest.record.source_kind is SourceKind.VOLUME:
            await _restore_disks(job, manifest)
        else:
            try:
                result = await boot_test.boot(job, manifest)
            except boot_test.NoPlace as error:
                result = f"not booted: {error}"
                await _restore_disks(job, manifest)
        # A restore reads from any replica, which proves nothing about a majority.
        await damage.verify(job.tools, manifest, job.progress)
    except Damaged as error:
        return _damaged(job, manifest, error)
    notices = (_TEST_NOTE + result,) if result else ()
    note = "; ".join(filter(None, (await _own_note(job), *notices)))
    outcome = _verified(job, tested_s=job.tools.now_s(), test_fault="", note=note)
    return replace(outcome, data=TaskData(notices=notices))


async def _restore_disks(job: Job, manifest: Manifest) -> None:
    """One at a time, each to the storage that has most room."""
    for index, disk in enumerate(manifest.record.disks):
        unfit = {RING_SR, *(sr.sr_id for sr in job.tools.chooser.srs() if not sr.allows(disk.size_bytes))}
        rooms = ((room, sr_id) for sr_id, room in (await room_by_sr(job)).items() if sr_id not in unfit)
        room, sr_id = max(rooms, default=(0, ""))
        if room < disk.size_bytes:
            raise NextSr(f"no storage has {disk.size_bytes:,} bytes free for a test restore of disk {disk.name}")
        hypervisor = job.tools.pools.hypervisor(job.tools.pools.pool_of_sr(sr_id))
        image = backup_image(job.tools, manifest, index)
        spec = DiskSpec(scratch_id(job.task, index), f"test of {manifest.record.name}", disk.size_bytes, sr_id, image)
        await hypervisor.create_disk(spec, part_of(job.progress, index, len(manifest.record.disks)))
        await assert_restored(job.tools, hypervisor, spec.disk_id, manifest, index)
        await hypervisor.delete_disk(spec.disk_id)


async def _own_note(job: Job) -> str:
    """The backup's note without the result of an earlier test."""
    backup = await job.tools.database.transact(lambda c: store.find(c, BackupRecord, job.data(BackupData).backup))
    return "" if backup is None else backup.note.partition(_TEST_NOTE)[0].removesuffix("; ")


async def fail_test(job: Job) -> Outcome:
    """Record why, and remove the test's server. If its pool is down, `leftovers` does that later."""
    data = job.data(BackupData)
    await boot_test.remove(job)
    values = {"tested_s": job.tools.now_s(), "test_fault": data.reason or "failed", "note": await _own_note(job)}
    return Outcome(changes=[_change(data.backup, **values)])


async def room_by_sr(job: Job) -> dict[str, int]:
    """The bytes that nobody has claimed, of each SR that takes disks."""
    _, srs = await job.tools.database.block(job.tools.claims.usage)
    return {each.limit.sr_id: each.limit.size_bytes - each.size_bytes for each in srs if each.limit.is_open}


def take_room_beside(room: dict[str, int], disk: DiskFacts) -> bool:
    """Subtract a second copy of the disk from `room_by_sr`; False if it does not fit. Stores that are away do not count."""
    sr_ids = [sr_id for sr_id in disk.copies if sr_id in room] or [disk.sr]
    room.update({sr_id: room.get(sr_id, 0) - disk.size_bytes for sr_id in sr_ids})
    return all(room[sr_id] >= 0 for sr_id in sr_ids)


async def assert_content(hypervisor: Hypervisor, disk_id: str, expected: BlockMap) -> None:
    """Raise Refused unless the disk holds exactly these blocks."""
    async with exported(hypervisor, disk_id) as vhd:
        found = await block_map(vhd.blocks())
    if found != expected:
        raise Refused(f"pool {hypervisor.name}: a disk does not hold what was written to it; check its storage")


KINDS: Final = (
    TaskKind("backup", "back up", NewBackupData, destructive=False).with_stages(
        snapshot=step(
            snapshot_for_backup, "taking a snapshot", "export", "fail", attempts_max=10, exhausted=Event.NEXT
        ),
        export=step(export_backup, "copying data", "seal", "fail", attempts_max=10, exhausted=Event.NEXT),
        seal=step(seal_backup, "completing the backup", "tidy", "fail", attempts_max=None),
        tidy=step(tidy_backup, "cleaning up", DONE, DONE, exhausted=Event.NEXT),
        fail=until_done(fail_backup, "rolling back", FAILED),
    ),
    TaskKind("snapshot-backup", "back up snapshot", NewBackupData, destructive=False).with_stages(
        find=step(
            find_snapshot_for_backup, "finding the snapshot", "export", "fail", attempts_max=10, exhausted=Event.NEXT
        ),
        export=step(export_backup, "copying data", "seal", "fail", attempts_max=10, exhausted=Event.NEXT),
        seal=step(seal_backup, "completing the backup", DONE, "fail", attempts_max=None),
        fail=until_done(fail_backup, "rolling back", FAILED),
    ),
    TaskKind("backup-verify", "verify backup", VerifyData, destructive=False).with_stages(do=step(verify_backup)),
    TaskKind("backup-test", "test backup", VerifyData, destructive=False).with_stages(
        restore=step(restore_for_test, "restoring to temporary disks", DONE, "fail", exhausted=Event.NEXT),
        fail=until_done(fail_test, "cleaning up", FAILED),
    ),
    TaskKind("backup-prune", "delete backups", PruneData, destructive=False).with_stages(
        do=step(prune_backups, attempts_max=None)
    ),
)


__getattr__ = renamed_in(__name__)

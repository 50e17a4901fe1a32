"""Actions that make, verify, test and delete backups.

A backup goes through `snapshot`, `export`, `seal` and `tidy`. Export stores the blocks, reads them back, and only then
writes the manifest: a backup that exists has been verified. A backup whose manifest exists keeps its snapshots and its
content, also if the database has gone back to an earlier stage. Changed block tracking only saves reading: whatever goes
wrong with it, the whole disk is read instead.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from typing import Any, Final

from sqlalchemy import Connection

from old_imports import renamed_in
from scheduler.backups import policy
from scheduler.backups.manifest import BlockMap, Damaged, Manifest
from scheduler.backups.repository import Repository, Written, block_map
from scheduler.backups.vhd import BLOCK_BYTES, Blocks, exported
from scheduler.drivers.boot_settings import require_whole
from scheduler.drivers.capabilities import Consistency, backup_verbs, instant_verbs
from scheduler.drivers.hypervisor import (
    DiskFacts,
    DiskSpec,
    Gone,
    Hypervisor,
    HypervisorError,
    NextSr,
    PoolInventory,
    Progress,
    Refused,
    TryAgain,
)
from scheduler.drivers.replication import RING_SR
from scheduler.lifecycle.backups import boot_test, description
from scheduler.lifecycle.backups.operations import Source, backup_store, repository_of, scratch_id, snapshot_id
from scheduler.lifecycle.backups.restores import read_backup, read_manifest
from scheduler.pools.storage_choice import saved_type
from scheduler.records import store
from scheduler.records.types import ServerRecord, TaskData, VolumeRecord
from scheduler.records.volume.backup_notes import BackupNotesRecord
from scheduler.records.volume.backups import ROOT, BackupDisk, BackupRecord, BackupState, SourceKind
from scheduler.tasks import tasks
from scheduler.tasks.machine import DONE, FAILED, Event, step, until_done
from scheduler.tasks.task_data.backups import BackupData, BackupProgress, NewBackupData, PruneData, VerifyData
from scheduler.tasks.task_kinds import TaskKind
from scheduler.tasks.tools import Change, Job, Outcome

COPY_SHARE: Final = 0.7
"""A share of an export's progress; the rest is verification."""
PRUNE_AGAIN_S: Final = 3600.0
FAILURES_KEPT: Final = 3
"""Records of a schedule's failed backups of one source."""
_TEST_NOTE: Final = "test restore: "
_CONSISTENCY_NOTES: Final = {
    Consistency.FROZEN: "file systems were frozen",
    Consistency.NOT_FROZEN: "file systems were not frozen: that needs a running guest whose qemu-guest-agent answers",
}


def _change(backup_id: str, **values: Any) -> Change:
    return lambda connection: store.change(connection, BackupRecord, backup_id, **values)


def part_of(progress: Progress, index: int, count: int) -> Progress:
    """The progress of one of several equal parts."""
    return lambda done: progress((index + done) / count)


# ---------------------------------------------------------------------------------------------------------------- making


async def snapshot_for_backup(job: Job) -> Outcome:
    """Snapshot all disks: at one instant, or one right after the other. A repetition takes all anew."""
    backup = await read_backup(job)
    source, volumes = await job.tools.database.transact(lambda c: _idle_source(c, backup))
    if await repository_of(job.tools, backup).has_manifest(backup.id):
        return Outcome(data=TaskData(pool=source.pool_id))
    hypervisor = job.tools.pools.hypervisor(source.pool_id)
    verbs = backup_verbs(hypervisor)
    inventory = await job.tools.pools.poll(source.pool_id, fresh=True)
    disks, notes = _disks_of(source, volumes, inventory)
    described: dict[str, Any] = {}
    if isinstance(source, ServerRecord):
        described = await job.tools.database.transact(lambda c: description.describe(c, source, inventory))
        described[boot_test.SIGN] = await boot_test.sign_of_life(hypervisor, source.id)
    untracked = []
    for index, disk in enumerate(disks):
        await hypervisor.delete_disk(snapshot_id(backup.id, index))
        if reason := await verbs.track_changes(disk.disk_id):
            untracked.append(index)
            notes.append(f"whole disks are read: {reason}")
    taken_s = job.tools.now_s()
    wanted = [(d.disk_id, snapshot_id(backup.id, i), f"backup {backup.name} {d.name}") for i, d in enumerate(disks)]
    if (instant := instant_verbs(hypervisor)) is None:
        for each in wanted:
            await hypervisor.snapshot_disk(*each)
    elif note := _CONSISTENCY_NOTES.get(await instant.snapshot_together(wanted)):
        notes.append(note)
    if isinstance(source, ServerRecord):  # after the disks, so that a TPM has every key that they depend on
        described["boot"] = await verbs.boot_settings(source.id)
        require_whole(described["boot"])
    return Outcome(
        data=BackupProgress(pool=source.pool_id, described=described, untracked=tuple(untracked), notices=tuple(notes)),
        changes=[_change(backup.id, contents=[asdict(disk) for disk in disks], created_s=taken_s)],
    )


async def find_snapshot_for_backup(job: Job) -> Outcome:
    """Note the size of the volume's snapshot that is backed up. No changes are tracked for it, so it is read whole."""
    backup, data = await read_backup(job), job.data(NewBackupData)
    for disk in (await job.tools.pools.poll(data.pool, fresh=True)).disks:
        if disk.disk_id == data.snapshot:
            found = replace(backup.disks[0], size_bytes=disk.size_bytes, uuid=disk.uuid)
            return Outcome(data=BackupProgress(untracked=(0,)), changes=[_change(backup.id, contents=[asdict(found)])])
    raise Gone(f"the pool does not have the snapshot of backup {backup.name}")


def _read_disk_id(job: Job, backup: BackupRecord, index: int) -> str:
    return job.data(NewBackupData).snapshot or snapshot_id(backup.id, index)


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
    """Store and verify the blocks, then write the manifest."""
    backup = await read_backup(job)
    repository = repository_of(job.tools, backup)
    if await repository.has_manifest(backup.id):
        manifest, has_base = await repository.read_manifest(backup.id), False
        await repository.verify(manifest.digests(), job.progress)
    else:
        before = await _instant_of(job, backup)
        manifest, has_base = await _export(job, backup)
        if await _instant_of(job, backup) != before:
            raise TryAgain(f"the snapshots of backup {backup.name} were taken anew while they were read")
    await repository.write_manifest(manifest)  # one that was found may be on a single replica
    note = manifest.record.note
    return Outcome(data=BackupProgress(described={}, has_base=has_base, notices=(note,) if note else ()))


async def _instant_of(job: Job, backup: BackupRecord) -> set[str]:
    """The uuids of the backup's snapshots, if the pool takes them at one instant. Raises TryAgain if one is missing.

    A stalled earlier attempt can replace the snapshots at any time, so the export compares their uuids before and after.
    """
    if instant_verbs(job.tools.pools.hypervisor(job.task.data.pool)) is None:
        return set()
    ids = {_read_disk_id(job, backup, index) for index in range(len(backup.disks))}
    inventory = await job.tools.pools.poll(job.task.data.pool, fresh=True)
    if len(uuids := {disk.uuid for disk in inventory.disks if disk.disk_id in ids}) < len(ids):
        raise TryAgain(f"a snapshot of backup {backup.name} is missing")
    return uuids


async def _export(job: Job, backup: BackupRecord) -> tuple[Manifest, bool]:
    """The manifest, and whether it was built on the newest backup."""
    newest = await _newest_manifest(job, backup)
    if newest is not None and not job.data(NewBackupData).full:
        with suppress(Damaged):  # a block that it shares with older backups is bad: storing it again repairs those too
            return await _Export(job, backup, newest).run(), True
    return await _Export(job, backup, None, newest.digests() if newest else ()).run(), False


async def _newest_manifest(job: Job, backup: BackupRecord) -> Manifest | None:
    others = await job.tools.database.transact(lambda c: store.all_of(c, BackupRecord, source_id=backup.source_id))
    for newest in policy.good(others, job.tools.now_s())[:1]:
        with suppress(Damaged):
            return await repository_of(job.tools, backup).read_manifest(newest.id)
    return None


class _Export:
    """One attempt to store a backup's snapshots. Blocks of `base` count as stored, `reusable` ones once they are read."""

    def __init__(self, job: Job, backup: BackupRecord, base: Manifest | None, reusable: Collection[bytes] = ()) -> None:
        self._job = job
        self._backup = backup
        self._base = base
        self._reusable = reusable
        self._repository = repository_of(job.tools, backup)
        self._hypervisor = job.tools.pools.hypervisor(job.task.data.pool)
        self._known = set() if base is None else base.digests()
        self._notes = list(job.task.data.notices)
        self._increments = 0

    async def run(self) -> Manifest:
        """Copy the backup's disks to the store, verify them, and return the manifest. Raises Damaged."""
        job, backup, count = self._job, self._backup, len(self._backup.disks)
        written = []
        for index in range(count):
            progress = part_of(lambda done: job.progress(done * COPY_SHARE), index, count)
            written.append(await self._incremental(index, progress) or await self._whole(index, progress))
        manifest = Manifest(backup, tuple(each.blocks for each in written), job.data(NewBackupData).described)
        await self._repository.verify(
            manifest.digests(), lambda done: job.progress(COPY_SHARE + done * (1 - COPY_SHARE))
        )
        lock_s = job.data(NewBackupData).lock_s
        record = replace(
            backup,
            state=BackupState.AVAILABLE,
            read_bytes=sum(each.read_bytes for each in written),
            stored_bytes=sum(each.stored_bytes for each in written),
            increments=self._increments,
            verified_s=job.tools.now_s(),
            locked_until_s=backup.created_s + lock_s if lock_s else 0.0,
            blocks_locked_until_s=policy.blocks_locked_until_s(backup.created_s, lock_s) if lock_s else 0.0,
            note="; ".join(dict.fromkeys(self._notes)),
        )
        return replace(manifest, record=record)

    async def _whole(self, index: int, progress: Progress) -> Written:
        async with exported(self._hypervisor, _read_disk_id(self._job, self._backup, index)) as vhd:
            return await self._repository.write_disk(
                vhd.blocks(), {}, self._known, lambda n: progress(n / len(vhd.offsets)), reusable=self._reusable
            )

    async def _incremental(self, index: int, progress: Progress) -> Written | None:
        """Copy only the blocks of a disk that have changed since the base backup.

        Return None if the changes are not known.
        """
        base, disk = self._base, self._backup.disks[index]
        if (
            base is None
            or base.record.increments >= policy.INCREMENTS_MAX
            or index in self._job.data(NewBackupData).untracked
        ):
            return None
        earlier = {(each.uuid, each.size_bytes): position for position, each in enumerate(base.record.disks)}
        if (position := earlier.get((disk.uuid, disk.size_bytes))) is None:
            if any(each.disk_id == disk.disk_id for each in base.record.disks):
                self._notes.append(f"disk {disk.name} was read whole: it was resized, replaced or moved")
            return None
        try:
            written = await self._changes(index, snapshot_id(base.record.id, position), base.blocks[position], progress)
        except HypervisorError as error:
            self._notes.append(f"disk {disk.name} was read whole: {error}")
            return None
        self._increments = base.record.increments + 1
        return written

    async def _changes(self, index: int, older: str, onto: BlockMap, progress: Progress) -> Written:
        verbs, snapshot = backup_verbs(self._hypervisor), snapshot_id(self._backup.id, index)
        size_bytes = self._backup.disks[index].size_bytes
        changed = await verbs.changed_blocks(older, snapshot, BLOCK_BYTES)
        async with verbs.open_snapshot(snapshot) as read:

            async def blocks() -> Blocks:
                for block in changed:
                    offset = block * BLOCK_BYTES
                    yield block, (await read(offset, min(BLOCK_BYTES, size_bytes - offset))).ljust(BLOCK_BYTES, b"\0")

            return await self._repository.write_disk(blocks(), onto, self._known, lambda n: progress(n / len(changed)))


async def seal_backup(job: Job) -> Outcome:
    """Lock it if that was asked for, and record it as available."""
    manifest = await read_manifest(job, certain=True)
    record = manifest.record
    if record.locked_until_s:
        base = await _newest_manifest(job, record) if job.data(NewBackupData).has_base else None
        await repository_of(job.tools, record).lock(manifest, base)
    return Outcome(changes=[_change(record.id, **asdict(record))])


async def tidy_backup(job: Job) -> Outcome:
    """Free the snapshots' space. The planner removes the change logs of earlier backups."""
    backup = await read_backup(job)
    verbs = backup_verbs(job.tools.pools.hypervisor(job.task.data.pool))
    for index in range(len(backup.disks)):
        await verbs.drop_data(snapshot_id(backup.id, index))
    return Outcome()


async def fail_backup(job: Job) -> Outcome:
    """Record why. Its blocks stay for the next attempt until it is deleted; the planner removes its snapshots."""
    backup = await read_backup(job)

    def forget_older_failures(connection: Connection) -> None:
        where = {"source_id": backup.source_id, "schedule_id": backup.schedule_id, "state": BackupState.FAILED}
        failed = sorted(store.all_of(connection, BackupRecord, **where), key=lambda each: each.created_s)
        for each in failed[:-FAILURES_KEPT] if backup.schedule_id else ():
            store.change(connection, BackupRecord, each.id, state=BackupState.DELETING)

    failure = _change(backup.id, state=BackupState.FAILED, fault=job.task.data.reason)
    return Outcome(data=BackupProgress(described={}), changes=[failure, forget_older_failures])


# -------------------------------------------------------------------------------------------------------------- checking


def _damaged(job: Job, error: Damaged) -> Outcome:
    change = _change(job.data(BackupData).backup, state=BackupState.DAMAGED, fault=str(error))
    return Outcome(Event.IMPOSSIBLE, str(error), changes=[change])


def _verified(job: Job, **more: Any) -> Outcome:
    values = {"state": BackupState.AVAILABLE, "verified_s": job.tools.now_s(), "fault": "", **more}
    return Outcome(changes=[_change(job.data(BackupData).backup, **values)])


async def verify_backup(job: Job) -> Outcome:
    """Read every block of the backup."""
    try:
        manifest = await read_manifest(job, certain=True)
        await repository_of(job.tools, manifest.record).verify(manifest.digests(), job.progress)
    except Damaged as error:
        return _damaged(job, error)
    return _verified(job)


async def restore_for_test(job: Job) -> Outcome:
    """Restore the disks, read them back, and delete them. A server is booted in between, if a host has room for it."""
    try:
        manifest, result = await read_manifest(job, certain=True), ""
        if manifest.record.source_kind is SourceKind.VOLUME:
            await _restore_disks(job, manifest)
        else:
            try:
                result = await boot_test.boot(job, manifest, assert_content)
            except boot_test.NoPlace as error:
                result = f"not booted: {error}"
                await _restore_disks(job, manifest)
        # A restore reads from any replica, which proves nothing about a majority.
        await repository_of(job.tools, manifest.record).verify(manifest.digests(), job.progress)
    except Damaged as error:
        return _damaged(job, error)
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
        image = repository_of(job.tools, manifest.record).image(manifest, index)
        spec = DiskSpec(scratch_id(job.task, index), f"test of {manifest.record.name}", disk.size_bytes, sr_id, image)
        await hypervisor.create_disk(spec, part_of(job.progress, index, len(manifest.blocks)))
        await assert_content(hypervisor, spec.disk_id, manifest.blocks[index])
        await hypervisor.delete_disk(spec.disk_id)


async def _own_note(job: Job) -> str:
    """The backup's note without the result of an earlier test."""
    backup = await job.tools.database.transact(lambda c: store.find(c, BackupRecord, job.data(BackupData).backup))
    return "" if backup is None else backup.note.partition(_TEST_NOTE)[0].removesuffix("; ")


async def fail_test(job: Job) -> Outcome:
    """Record why, and remove the test's server. If its pool is down, the planner does that later."""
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


# -------------------------------------------------------------------------------------------------------------- deleting


async def prune_backups(job: Job) -> Outcome:
    """Delete the manifests of the backups that are marked, then the blocks that no other needs."""
    source_id, later_s = job.data(PruneData).source, job.tools.now_s() + PRUNE_AGAIN_S
    repository = Repository(backup_store(job.tools), source_id)
    backups = await job.tools.database.transact(lambda c: store.all_of(c, BackupRecord, source_id=source_id))
    marked = [each for each in backups if each.state in (BackupState.DELETING, BackupState.DELETED)]
    locked = [each for each in marked if not await repository.delete_manifest(each.id)]
    notices, is_clean = [], False
    try:
        recorded = [each.id for each in (*policy.good(backups), *locked)]
        is_clean = await repository.collect_garbage(recorded, lambda: job.tools.database.transact(job.fenced))
    except Damaged as error:
        notices.append(f"no space was freed: {error}; delete that backup")

    def note(connection: Connection) -> None:
        for each in marked:
            if each not in locked:
                store.remove(connection, BackupNotesRecord, each.id)
            if each in locked:  # by the storage nodes' clocks, which decide
                store.change(connection, BackupRecord, each.id, state=BackupState.AVAILABLE, locked_until_s=later_s)
            elif is_clean or (each.state is BackupState.DELETED and each is not last):
                store.remove(connection, BackupRecord, each.id)
            else:
                values = {"name": each.id, "blocks_locked_until_s": max(later_s, each.blocks_locked_until_s)}
                store.change(connection, BackupRecord, each.id, state=BackupState.DELETED, **values)

    last = max(
        (each for each in marked if each not in locked), key=lambda each: each.blocks_locked_until_s, default=None
    )
    if locked:
        return Outcome(Event.IMPOSSIBLE, f"the object store still locks backup {locked[0].name}", changes=[note])
    return Outcome(data=TaskData(notices=tuple(notices)), changes=[note])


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

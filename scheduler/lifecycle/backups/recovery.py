"""Takes a backup out of a replica bucket into this cluster: the request, and the actions of its task.

Problem: until its manifest is written, a backup's blocks are garbage to the collector.

Idea: the task waits in its source's queue, like a new backup. So it never runs beside a collection, and it outlives the
controller. If it fails, its record stays as `failed`, and deleting that frees its blocks.

Rejected: copying in the command, and `backup scan` afterwards. Nothing would hold the collector off.

Invariants:
- A manifest that is here keeps its content. Only its missing or damaged objects are fetched.
- An object that was lost comes back with the longest lock of the backups that share it.
- The task itself decides whether a manifest may be unsigned. The bucket can have changed since the command's survey.
- A source and all its backups belong to one project, because the backups share blocks.
- A backup that this cluster had no record of gets no lock and no schedule. So a drill can be cleaned up, and retention
  does not delete what was just fetched.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import aclosing, suppress
from dataclasses import replace
from functools import partial
from typing import Final

import trio
from sqlalchemy import Connection

from scheduler.backups import locks, policy
from scheduler.backups.errors import Damaged, MissingKey
from scheduler.backups.manifest import Manifest
from scheduler.backups.parallel import for_each
from scheduler.backups.replica import Replica, ReplicaBucket, Trust
from scheduler.backups.repository import Repository
from scheduler.backups.tree_copy import TreeCopy
from scheduler.drivers.hypervisor import Refused
from scheduler.errors import SchedulerError
from scheduler.lifecycle.backups.operations import COMPLETE, queue_of, repository_of, with_free_name
from scheduler.lifecycle.backups.restores import read_backup, read_manifest
from scheduler.records import store
from scheduler.records.types import ServerRecord, TaskRecord, TaskState, VolumeRecord
from scheduler.records.volume.backups import BackupRecord, BackupState
from scheduler.tasks.machine import DONE, FAILED, step, until_done
from scheduler.tasks.task_data.backups import RecoverData
from scheduler.tasks.task_data.common import Uses
from scheduler.tasks.task_kinds import TaskKind
from scheduler.tasks.tools import Job, Outcome
from scheduler.transactions.operations import Busy, InUse, TransactionContext, check_name

KIND: Final = "backup-recover"
NEIGHBOURS_MAX: Final = 32
"""The backups nearest in time whose blocks are reused without being written again."""
TREE_NEIGHBOURS_MAX: Final = 4
"""The same for format 2, where the next backup before or after has all that any other shares."""


def begin_recovery(
    transaction: TransactionContext,
    wanted: BackupRecord,
    bucket: str,
    stored: Manifest | None,
    allow_unsigned: bool | None = None,
) -> tuple[BackupRecord, TaskRecord | None]:
    """Record a backup from a replica bucket, and submit the task that copies it here.

    `stored` is its manifest in this cluster. No task is needed if it is available already. Raises InUse, Busy,
    RequestError.
    """
    connection = transaction.connection
    store.lock_name(connection, wanted.source_id)
    known = store.find(connection, BackupRecord, wanted.id, lock=True)
    queue = store.all_of(connection, TaskRecord, subject=queue_of(wanted.source_id), state=TaskState.OPEN)
    if known is not None and known.source_id != wanted.source_id:
        raise InUse(f"backup {known.name} has the same id here, and is of another source")
    if known is not None and known.state in (BackupState.DELETING, BackupState.DELETED):
        if queue or known.state is BackupState.DELETING:
            raise Busy(f"backup {wanted.name} is being deleted here; try again when that is done")
        store.remove(connection, BackupRecord, known.id)
        known = None
    _check_project(connection, wanted, stored)
    if known is None:
        known = with_free_name(connection, stored.record if stored else _as_new(wanted))
        known = replace(known, state=BackupState.CREATING)
        store.add(connection, known)
    elif known.state is BackupState.AVAILABLE and stored is not None:
        return known, None
    elif running := [task for task in queue if Uses.of(task.data).backup == wanted.id]:
        if running[0].kind != KIND:
            raise Busy(f"task {running[0].id} works on backup {known.name}; try again when it has ended")
        if allow_unsigned is False and RecoverData.of(running[0].data).allow_unsigned is not False:
            raise Busy(f"task {running[0].id} may take an unsigned backup {known.name}; try again when it has ended")
        return known, running[0]
    else:
        known = replace(known, state=BackupState.DAMAGED if known.state in COMPLETE else BackupState.CREATING)
        store.change(connection, BackupRecord, known.id, state=known.state)
    data = RecoverData(backup=known.id, bucket=bucket, allow_unsigned=allow_unsigned)
    return known, transaction.submit(KIND, queue_of(known.source_id), known.project, **data)


def _as_new(backup: BackupRecord) -> BackupRecord:
    check_name("backup", backup.name)
    return replace(backup, schedule_id="", locked_until_s=0.0, blocks_locked_until_s=0.0, verified_s=0.0)


def _check_project(connection: Connection, wanted: BackupRecord, stored: Manifest | None) -> None:
    backups = store.all_of(connection, BackupRecord, source_id=wanted.source_id)
    owners = {each.project for each in backups if each.state is not BackupState.DELETED}
    owners.update(each.project for each in store.all_of(connection, ServerRecord, id=wanted.source_id))
    owners.update(each.project for each in store.all_of(connection, VolumeRecord, id=wanted.source_id))
    owners.update([stored.record.project] if stored else [])
    if others := owners - {wanted.project}:
        raise InUse(
            f"project {min(others)} has {wanted.source_name} or backups of it; recover into that project, or delete those"
        )


async def fetch_backup(job: Job) -> Outcome:
    """Store and verify the data, then write the manifest."""
    backup, open_bucket = await read_backup(job), job.tools.replica_buckets
    if open_bucket is None:
        raise SchedulerError("this controller can't read replicated backups")
    repository = repository_of(job.tools, backup)
    async with open_bucket(job.data(RecoverData).bucket) as bucket:
        replica = Replica(bucket, backup.source_id, await _trust(job, repository, bucket))
        is_repair = await repository.has_manifest(backup.id)
        if is_repair:
            manifest = await repository.read_manifest(backup.id)
        else:
            found = await replica.manifest(backup.id)
            manifest = _as_stored_here(found, backup, job.tools.now_s(), is_signed=replica.trust.is_signed(found))
        if manifest.has_trees:
            await _take_trees(job, repository, replica, manifest, is_repair=is_repair)
        else:
            digests = await trio.to_thread.run_sync(manifest.digests)
            reusable = digests if is_repair else await _reusable(job, backup, digests)
            locked_until_s = await _block_locks(job, repository, digests)
            await repository.take_blocks(digests, reusable, replica.block, job.progress, locked_until_s)
    await job.tools.database.transact(job.fenced)
    await repository.write_manifest(manifest, only_new=not is_repair)  # one that was found may be on a single replica
    return Outcome()


async def _trust(job: Job, repository: Repository, bucket: ReplicaBucket) -> Trust:
    consent = job.data(RecoverData).allow_unsigned
    accepts_unsigned = not await bucket.expects_signed() if consent is None else consent
    signers = await bucket.signers()
    return Trust(repository.store.key, lambda backup_id: accepts_unsigned, lambda backup_id, key_id: key_id in signers)


def _as_stored_here(found: Manifest, backup: BackupRecord, now_s: float, *, is_signed: bool) -> Manifest:
    """Return the bucket's manifest with this cluster's record and locks.

    Its deletion has to sweep: failed attempts can leave objects, and an unsigned tree can name an object at another place.
    """
    record = replace(backup, state=BackupState.AVAILABLE, contents=found.record.contents, fault="")
    if not found.has_trees:
        return replace(found, record=record)
    until_s = max(record.locked_until_s, record.blocks_locked_until_s)
    locked = (locks.Locked(found.number, until_s, locks.STEP_S_MAX),) if record.locked_until_s > now_s else ()
    base_digest = found.base_digest if is_signed else b""  # the collector believes it
    return replace(found, record=record, locks=locked, needs_sweep=True, base_digest=base_digest)


async def _take_trees(
    job: Job, repository: Repository, replica: Replica, manifest: Manifest, *, is_repair: bool
) -> None:
    """Store a backup's objects of format 2, and lock them as its manifest says."""
    if not (is_repair or job.tools.has_format_5()):
        raise Refused("this backup can be recovered once all nodes are upgraded; run `ringstead upgrade finish`")
    neighbours = [] if is_repair else [each async for each in _neighbours(job, manifest.record, TREE_NEIGHBOURS_MAX)]
    read_claims = partial(_lock_claims, job, repository, manifest.key_id, neighbours, is_repair=is_repair)
    copy = TreeCopy(repository, replica, await replica.key(manifest.key_id), read_claims, is_repair=is_repair)
    await copy.run(manifest, neighbours, job.progress)
    if locks.locked_until_s(manifest.locks, 0) > job.tools.now_s():
        await repository.lock_trees(manifest, covered=0)


async def _lock_claims(
    job: Job, repository: Repository, key_id: str, neighbours: Sequence[Manifest], *, is_repair: bool
) -> list[locks.Locked]:
    """Return the locks in force that the manifests with this key claim.

    A repair reads all manifests. For a new backup its neighbours stand for the good ones, because they have all that it
    shares with those. Otherwise each of thousands of recoveries would read all earlier ones.
    """
    prefix = repository.manifest_prefix
    ids = {name.removeprefix(prefix) for name in await repository.store.names(prefix)}
    if not is_repair:
        records = await job.tools.database.transact(
            lambda connection: store.all_of(connection, BackupRecord, source_id=repository.source_id)
        )
        ids -= {each.id for each in policy.good(records)}
    claims = {claim for each in neighbours if each.key_id == key_id for claim in each.locks}

    async def add_claims(backup_id: str) -> None:
        with suppress(Damaged, MissingKey):  # no backup builds on it
            manifest = await repository.read_manifest(backup_id)
            if manifest.key_id == key_id:
                claims.update(manifest.locks)

    await for_each(add_claims, sorted(ids))
    now_s = job.tools.now_s()
    return [claim for claim in claims if claim.until_s > now_s]


async def _neighbours(job: Job, backup: BackupRecord, count_max: int) -> AsyncGenerator[Manifest]:
    """Yield the manifests of the source's good backups that are nearest in time."""
    others = await job.tools.database.transact(lambda c: store.all_of(c, BackupRecord, source_id=backup.source_id))
    for other in sorted(policy.good(others), key=lambda each: abs(each.created_s - backup.created_s))[:count_max]:
        try:
            manifest = await repository_of(job.tools, other).read_manifest(other.id)
        except (Damaged, MissingKey):
            continue
        yield manifest


async def _reusable(job: Job, backup: BackupRecord, digests: set[bytes]) -> set[bytes]:
    found: set[bytes] = set()
    async with aclosing(_neighbours(job, backup, NEIGHBOURS_MAX)) as manifests:
        async for manifest in manifests:
            await trio.to_thread.run_sync(found.update, _shared(manifest, digests))
    return found


async def _block_locks(job: Job, repository: Repository, digests: set[bytes]) -> dict[bytes, float]:
    """Return until when the backups here have locked those of these blocks that they share.

    A block that was lost has lost its lock, and later backups believe that their base's blocks are locked.
    """
    records = await job.tools.database.transact(lambda c: store.all_of(c, BackupRecord, source_id=repository.source_id))
    locked = [each for each in records if each.blocks_locked_until_s > job.tools.now_s()]
    found: dict[bytes, float] = {}
    merging = trio.CapacityLimiter(1)

    def merge(manifest: Manifest, until_s: float) -> None:
        for digest in _shared(manifest, digests):
            found[digest] = max(found.get(digest, 0.0), until_s)

    async def add_locks(other: BackupRecord) -> None:
        with suppress(Damaged, MissingKey):
            manifest = await repository.read_manifest(other.id)
            await trio.to_thread.run_sync(merge, manifest, other.blocks_locked_until_s, limiter=merging)

    await for_each(add_locks, locked)
    return found


def _shared(manifest: Manifest, digests: set[bytes]) -> Iterator[bytes]:
    return (digest for disk in manifest.blocks for digest in disk.values() if digest in digests)


async def seal_recovered(job: Job) -> Outcome:
    """Lock it again if this cluster had locked it, and record it as available."""
    manifest, now_s = await read_manifest(job, certain=True), job.tools.now_s()
    record = manifest.record
    repository = repository_of(job.tools, record)
    if record.locked_until_s > now_s and manifest.has_trees:
        await repository.lock_manifest(manifest)  # the rest is locked already
    elif record.locked_until_s > now_s:
        await repository.lock(manifest, None)
    values = {"state": BackupState.AVAILABLE, "contents": list(record.contents), "verified_s": now_s, "fault": ""}
    return Outcome(changes=[lambda connection: store.change(connection, BackupRecord, record.id, **values)])


async def fail_recovery(job: Job) -> Outcome:
    """Record why. Its blocks stay for the next attempt."""
    backup = await read_backup(job)
    state = BackupState.FAILED if backup.state is BackupState.CREATING else backup.state
    return Outcome(
        changes=[lambda c: store.change(c, BackupRecord, backup.id, state=state, fault=job.task.data.reason)]
    )


KINDS: Final = (
    TaskKind(KIND, "recover backup", RecoverData, destructive=False).with_stages(
        fetch=step(fetch_backup, "copying data", "seal", "fail", attempts_max=10),
        seal=step(seal_recovered, "completing the backup", DONE, "fail", attempts_max=None),
        fail=until_done(fail_recovery, "rolling back", FAILED),
    ),
)

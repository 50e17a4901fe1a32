"""Writing the sectors of a disk on the ring that no copy has intact: from a backup, or as zeros.

Problem: a read of such a sector fails, and QEMU then pauses the guest. Restoring the whole disk would undo all that was
written since the backup.

Idea: only the lost ranges are taken from the backup. The disk service writes those of their sectors that are still lost.
So a write of the guest is never undone, and a request can be repeated. The guest's host keeps retrying the read, and so
resumes the guest.

Rejected: a task. The work is small, and the disk's own list of lost ranges says what is left. One request does a bounded
part, and the command repeats it.

Invariant: a disk only gets data from a backup of that disk, in its own project.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from scheduler.backups import policy
from scheduler.backups.repository import Repository
from scheduler.backups.store import BackupStore
from scheduler.drivers.hypervisor import DiskFacts, WrongState
from scheduler.drivers.replication import LostRange, RingVerbs
from scheduler.errors import RequestError
from scheduler.records.volume.backups import BackupRecord

PIECE_BYTES: Final = 2 << 20
"""The size of a backup's block, so that each piece costs one read from the store."""
PIECES_MAX: Final = 64
"""What one request writes: at most 128 MiB."""
LISTED_MAX: Final = 64
"""How many ranges hosts list of a disk and its snapshots together."""


@dataclass(frozen=True, slots=True)
class Rewritten:
    """What one disk got. `backup` is empty for zeros."""

    disk: str
    ranges: tuple[LostRange, ...]
    backup: str = ""
    backup_s: float = 0.0
    """When the backup was taken."""


@dataclass(frozen=True, slots=True)
class SectorRepair:
    """The result of one request."""

    rewritten: Rewritten
    is_done: bool
    """Whether none of the disks lists a lost range any more."""
    damaged_snapshots: tuple[str, ...] = ()
    """The names of their snapshots that have lost sectors."""
    was_list_full: bool = False
    """Hosts listed as many ranges as they can. Others may only show after a scrub, or once the snapshots are deleted."""


@dataclass(frozen=True, slots=True)
class FailedFetch:
    """A disk that cannot read the backup from which it has started."""

    disk_id: str
    disk: str
    origin: str
    problem: str
    left_bytes: int | None
    """How much data it lacks, if that is known."""


def newest_backup(backups: Iterable[BackupRecord], disk_id: str, now_s: float) -> BackupRecord | None:
    """Find the newest good backup that has this disk. That of a server has its volumes too. Pure."""
    return next((each for each in policy.good(backups, now_s) if _index_in(each, disk_id) is not None), None)


def choose_newest(
    damaged: Sequence[DiskFacts], backups: Sequence[BackupRecord], now_s: float
) -> tuple[DiskFacts, BackupRecord]:
    """Choose the first disk that has a backup, with its newest one. Pure. Raises WrongState.

    A rebuilt disk keeps its id, but shares no content with its earlier backups. So such a backup has to be named.
    """
    for disk in damaged:
        backup = newest_backup(backups, disk.disk_id, now_s)
        if backup is None:
            continue
        if all(each.uuid != disk.uuid for each in backup.disks):
            raise WrongState(
                f"disk {disk.name} was rebuilt, restored or moved after its newest backup; "
                f"if that still has the right data, use `--from-backup {backup.name}`"
            )
        return disk, backup
    raise WrongState(f"disk {damaged[0].name} has no backup; `--zero` fills its lost sectors with zeros")


def choose_in(damaged: Sequence[DiskFacts], backup: BackupRecord) -> DiskFacts:
    """Choose the first disk that this backup has. Pure. Raises RequestError."""
    for disk in damaged:
        if _index_in(backup, disk.disk_id) is not None:
            return disk
    raise RequestError(f"backup {backup.name} is not a backup of disk {damaged[0].name}; name another, or use `--zero`")


def is_list_full(disks: Iterable[DiskFacts], disk_id: str) -> bool:
    """Whether a disk and its snapshots may have lost more than is listed. Pure."""
    listed: set[LostRange] = set()
    for disk in disks:
        if disk_id in (disk.disk_id, disk.snapshot_of) and disk.replication is not None:
            listed.update(disk.replication.lost)
    return len(listed) >= LISTED_MAX


def pieces_of(ranges: Iterable[LostRange]) -> Iterator[LostRange]:
    """Cut the ranges at the multiples of PIECE_BYTES. Pure."""
    for each in ranges:
        offset = each.offset
        end = each.offset + each.length
        while offset < end:
            length = min(end - offset, PIECE_BYTES - offset % PIECE_BYTES)
            yield LostRange(offset, length)
            offset += length


async def write_zeros(verbs: RingVerbs, disk: DiskFacts, pieces: Sequence[LostRange]) -> Rewritten:
    """Fill these pieces with zeros. Raises HypervisorError."""
    for piece in pieces:
        await verbs.rewrite_lost(disk.disk_id, piece.offset, piece.length, None)
    return Rewritten(disk.name, tuple(pieces))


async def write_from_backup(
    verbs: RingVerbs, disk: DiskFacts, pieces: Sequence[LostRange], backup: BackupRecord, store: BackupStore
) -> Rewritten:
    """Fill these pieces as the backup has them. Raises Damaged, HypervisorError.

    Where the disk has grown since, they get zeros.
    """
    repository = Repository(store, backup.source_id)
    manifest = await repository.read_manifest(backup.id, certain=False)
    disk_index = _index_in(manifest.record, disk.disk_id)
    assert disk_index is not None
    for piece in pieces:
        data = await repository.read(manifest, disk_index, piece.offset, piece.length)
        await verbs.rewrite_lost(disk.disk_id, piece.offset, piece.length, data)
    return Rewritten(disk.name, tuple(pieces), backup.name, backup.created_s)


def _index_in(backup: BackupRecord, disk_id: str) -> int | None:
    """Return a disk's place among a backup's disks, or None if the backup does not have it."""
    return next((index for index, each in enumerate(backup.disks) if each.disk_id == disk_id), None)

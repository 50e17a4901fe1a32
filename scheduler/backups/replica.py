"""Backups in a bucket that they were replicated to: which are complete, and how one is copied back.

Problem: replication copies objects in any order, so a manifest can be there before its blocks. And whoever has the
bucket's keys can cover a locked object with a delete marker or with junk.

Idea: trust only checksums. A backup is complete if the bucket lists every block that its manifest names. Any version of a
block that matches its name will do. A manifest can be forged, so the first whole one that arrived counts.

Invariant: the bucket is only read. `ReplicaBucket` has no method that writes.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import AsyncGenerator, Callable, Collection, Iterable
from contextlib import AbstractAsyncContextManager, aclosing
from dataclasses import dataclass
from functools import partial
from typing import Final, Protocol, TypeAlias, TypeVar

import trio

from scheduler.backups.manifest import Damaged, Manifest, decode
from scheduler.backups.repository import BLOCKS_AT_ONCE, batches, gather, unpack_block
from scheduler.backups.vhd import BLOCK_BYTES
from scheduler.drivers.hypervisor import Progress, Refused
from scheduler.errors import SchedulerError
from scheduler.records.volume.backups import BackupRecord

T = TypeVar("T")

MANIFEST_BYTES_MAX: Final = 1 << 30
"""A manifest takes 20 MB for each TiB of data."""
_MANIFEST_NAME: Final = re.compile(r"manifests/([\w-]{1,64})/([\w-]{1,64})", re.ASCII)


class ReplicaBucket(Protocol):
    """A bucket here or at a remote. Methods raise TryAgain after a passing failure, and Refused after any other."""

    async def names(self, prefix: str) -> set[str]:
        """The names of the objects that have a version with data."""
        ...

    def versions(self, name: str, bytes_max: int) -> AsyncGenerator[bytes]:
        """The data of an object's versions, the newest first. Larger ones are left out."""
        ...

    def arrivals(self, name: str, bytes_max: int) -> AsyncGenerator[bytes]:
        """Yield an object's versions in the order of their arrival in the bucket, which no sender can choose."""
        ...


OpenBucket: TypeAlias = Callable[[str], AbstractAsyncContextManager[ReplicaBucket]]
"""Takes `BUCKET` or `REMOTE/BUCKET`."""


@dataclass(frozen=True, slots=True)
class Found:
    """One backup in a bucket. `record` is None if its manifest can't be read."""

    source_id: str
    id: str
    record: BackupRecord | None
    missing_count: int = 0
    damage: str = ""

    @property
    def state(self) -> str:
        return "damaged" if self.damage else "incomplete" if self.missing_count else "complete"

    @property
    def problem(self) -> str:
        """Why it can't be restored; empty if it can."""
        return self.damage or (f"it lacks {self.missing_count:,} of its blocks" if self.missing_count else "")


class Replica:
    """The blocks and manifests of one source in a bucket."""

    def __init__(self, bucket: ReplicaBucket, source_id: str) -> None:
        self._bucket = bucket
        self._source_id = source_id
        self._blocks = f"blocks/{source_id}/"

    async def manifest(self, backup_id: str) -> Manifest:
        """Return a backup's manifest, from the first version to arrive that is sound.

        Raises Damaged, and SchedulerError for a later format.
        """
        name, check = f"manifests/{self._source_id}/{backup_id}", partial(_checked_manifest, self._source_id, backup_id)
        return await self._first_good(
            self._bucket.arrivals(name, MANIFEST_BYTES_MAX), check, f"the manifest of backup {backup_id}"
        )

    async def block(self, digest: bytes) -> bytes:
        """Fetch a block and check it. It stays compressed. Raises Damaged."""
        name, check = self._blocks + digest.hex(), partial(_checked_block, digest)
        return await self._first_good(
            self._bucket.versions(name, 2 * BLOCK_BYTES), check, f"block {digest.hex()[:16]} of the backup"
        )

    async def survey(self, backup_ids: Iterable[str], progress: Progress, *, verify: bool) -> list[Found]:
        """Find out for each backup whether it is complete, and whether it is damaged.

        `verify` reads each block once. `progress` is told the number of backups that are done.
        """
        listed, found, whole = await self._bucket.names(self._blocks), list[Found](), set[bytes]()
        for backup_id in backup_ids:
            record, missing_count, damage = None, 0, ""
            try:
                manifest = await self.manifest(backup_id)
                record, digests = manifest.record, manifest.digests()
                missing_count = sum(self._blocks + digest.hex() not in listed for digest in digests)
                unread = sorted(digests - whole) if verify and not missing_count else []
                for number, batch in enumerate(batches(unread)):
                    progress(len(found) + number * BLOCKS_AT_ONCE / len(unread))
                    await gather(self.block, batch)
                    whole.update(batch)
            except (SchedulerError, Refused) as error:  # a bucket can refuse single objects
                damage = str(error)
            found.append(Found(self._source_id, backup_id, record, missing_count, damage))
            progress(len(found))
        return found

    async def _first_good(self, versions: AsyncGenerator[bytes], check: Callable[[bytes], T], subject: str) -> T:
        failure: SchedulerError = Damaged(f"{subject} is missing")
        async with aclosing(versions):
            async for data in versions:
                try:
                    return await trio.to_thread.run_sync(check, data)
                except SchedulerError as error:
                    failure = error
        raise failure


async def survey(bucket: ReplicaBucket, progress: Progress, *, verify: bool = False) -> list[Found]:
    """All backups of a bucket, the oldest first. Objects with other names are ignored."""
    ids, found = defaultdict[str, list[str]](list), list[Found]()
    for match in filter(None, map(_MANIFEST_NAME.fullmatch, sorted(await bucket.names("manifests/")))):
        ids[match[1]].append(match[2])
    count = sum(map(len, ids.values()))
    for source_id, backup_ids in ids.items():
        replica = Replica(bucket, source_id)
        found.extend(await replica.survey(backup_ids, lambda n: progress((len(found) + n) / count), verify=verify))
    return sorted(found, key=lambda each: each.record.created_s if each.record else float("inf"))


def choose(found: Collection[Found], sources: Collection[str], backups: Collection[str], project: str) -> list[Found]:
    """Return the backups that match each filter that is not empty.

    A source is named by its id, or by any name that it has had.
    """
    source_ids = {
        each.source_id
        for each in found
        if (not sources or each.source_id in sources or (each.record and each.record.source_name in sources))
        and (not project or (each.record and each.record.project == project))
    }
    return [
        each
        for each in found
        if each.source_id in source_ids
        and (not project or each.record is None or each.record.project == project)
        and (not backups or each.id in backups or (each.record and each.record.name in backups))
    ]


def _checked_block(digest: bytes, packed: bytes) -> bytes:
    unpack_block(packed, digest)
    return packed


def _checked_manifest(source_id: str, backup_id: str, data: bytes) -> Manifest:
    manifest = decode(data, backup_id)
    record = manifest.record
    if (record.source_id, record.id, len(record.disks)) != (source_id, backup_id, len(manifest.blocks)):
        raise Damaged(f"the manifest of backup {backup_id} does not describe that backup")
    return manifest

"""Backups in a bucket that they were replicated to: which are genuine and complete, and how their objects are read.

Problem: replication copies objects in any order, so a manifest can be there before its data. And whoever has the bucket's
keys can add objects, and can cover a locked one with a delete marker or with junk.

Idea: a backup is complete if the bucket lists every object that its manifest names. A backup is *signed* if it is
encrypted with a key of the cluster that fills the bucket: only a holder of the key can have made an object that opens under
its name, so any version that opens will do. So will any version of a block of format 1 that matches its name. Everything
else can be forged. Of that, the first sound version to arrive counts, and only if the caller accepts unsigned backups.

Invariants:
- The bucket is only read. `ReplicaBucket` has no method that writes.
- A manifest that is neither signed nor accepted is not parsed, and a signed one wins over any that is not.
- A survey reads a page once, however many backups share it.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Iterable
from contextlib import AbstractAsyncContextManager, aclosing
from dataclasses import dataclass
from functools import partial
from typing import Final, Protocol, TypeAlias, TypeVar

import trio

from scheduler.backups.errors import Damaged, Missing, MissingKey
from scheduler.backups.manifest import Manifest, claims_format_1, decode, key_id_of, manifest_name
from scheduler.backups.parallel import BLOCKS_AT_ONCE, batches, for_each, gather
from scheduler.backups.repository import unpack_block
from scheduler.backups.sealing import PLAIN, BackupKey, sealed_bytes_max
from scheduler.backups.tree import Block, Patch, Ref, Tree, data_prefix
from scheduler.backups.tree_reader import Census, TreeReader
from scheduler.backups.vhd import BLOCK_BYTES
from scheduler.drivers.hypervisor import Progress, Refused
from scheduler.errors import SchedulerError
from scheduler.records.volume.backups import BackupRecord

T = TypeVar("T")

MANIFEST_BYTES_MAX: Final = 1 << 30
"""A manifest of format 1 takes 20 MB for each TiB of data."""
UNSIGNED: Final = "unsigned"
NO_KEY: Final = "no key"
"""States of a backup that was not read."""
_MANIFEST_NAME: Final = re.compile(r"manifests/([\w-]{1,64})/([\w-]{1,64})", re.ASCII)


class Unsigned(SchedulerError):
    """The operator's choice: a backup is not signed, so somebody who can write to its bucket could have made it."""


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

    async def expects_signed(self) -> bool:
        """Tell whether it has sealed backup keys, or this cluster has sent encrypted backups there."""
        ...

    async def signers(self) -> set[str]:
        """Return the ids of this cluster's keys that sign backups there."""
        ...


OpenBucket: TypeAlias = Callable[[str], AbstractAsyncContextManager[ReplicaBucket]]
"""Takes `BUCKET` or `REMOTE/BUCKET`."""


async def _no_key(key_id: str) -> BackupKey:
    raise MissingKey(f"this cluster lacks the backup key {key_id}")


@dataclass(frozen=True, slots=True)
class Trust:
    """Which manifests count.

    find_key           returns the secret key with an id. Raises MissingKey
    accepts_unsigned   tells by a backup's id whether it may be unsigned
    signs              tells by the ids of a backup and of its secret key whether that key is a signature
    """

    find_key: Callable[[str], Awaitable[BackupKey]] = _no_key
    accepts_unsigned: Callable[[str], bool] = lambda backup_id: True
    signs: Callable[[str, str], bool] = lambda backup_id, key_id: False

    def is_signed(self, manifest: Manifest) -> bool:
        return manifest.is_encrypted and self.signs(manifest.record.id, manifest.key_id)


WITHOUT_KEYS: Final = Trust()


@dataclass(frozen=True, slots=True)
class Found:
    """One backup in a bucket. `record` is None if its manifest can't be read.

    damage    why it can't be used, unless objects are only missing
    key_id    the key that has encrypted it; empty if none has
    unread    UNSIGNED or NO_KEY, if that is why there is no record
    """

    source_id: str
    id: str
    record: BackupRecord | None
    missing_count: int = 0
    damage: str = ""
    key_id: str = ""
    unread: str = ""
    is_signed: bool = False

    @property
    def state(self) -> str:
        return self.unread or ("damaged" if self.damage else "incomplete" if self.missing_count else "complete")

    @property
    def problem(self) -> str:
        """Why it can't be restored; empty if it can."""
        return self.damage or (f"it lacks {self.missing_count:,} of its blocks" if self.missing_count else "")


class Replica:
    """The data and manifests of one source in a bucket."""

    def __init__(self, bucket: ReplicaBucket, source_id: str, trust: Trust = WITHOUT_KEYS) -> None:
        self.source_id = source_id
        self.block_prefix = f"blocks/{source_id}/"
        self._bucket = bucket
        self.trust = trust

    async def manifest(self, backup_id: str) -> Manifest:
        """Return a backup's manifest: a signed version, or else the first sound one to arrive.

        Raises Damaged, MissingKey, Unsigned, and SchedulerError for a later format.
        """
        unsigned: Manifest | None = None
        missing_key: MissingKey | None = None
        failure: SchedulerError | None = None
        name = manifest_name(self.source_id, backup_id)
        async with aclosing(self._bucket.arrivals(name, MANIFEST_BYTES_MAX)) as versions:
            async for data in versions:
                try:
                    key_id = await trio.to_thread.run_sync(key_id_of, data)
                    key = await self.key(key_id)
                    if key.is_secret and self.trust.signs(backup_id, key.id):
                        return await self._decode(backup_id, data, key)
                    if not self.trust.accepts_unsigned(backup_id):
                        raise _refusal(name, key, is_manifest=bool(key_id) or claims_format_1(data))
                    if unsigned is None and missing_key is None:
                        unsigned = await self._decode(backup_id, data, key)
                except MissingKey as error:
                    missing_key = missing_key or error
                except SchedulerError as error:
                    failure = failure or error
        if unsigned is None:
            raise missing_key or failure or Missing(f"the manifest of backup {backup_id} is missing")
        return unsigned

    async def key(self, key_id: str) -> BackupKey:
        """Return the key that a manifest names. Raises MissingKey."""
        return PLAIN if key_id in ("", PLAIN.id) else await self.trust.find_key(key_id)

    async def block(self, digest: bytes) -> bytes:
        """Fetch a block of format 1 and check it. It stays compressed. Raises Damaged."""
        versions = self._bucket.versions(self.block_prefix + digest.hex(), 2 * BLOCK_BYTES)
        return await _first_good(versions, partial(_checked_block, digest), f"block {digest.hex()[:16]} of the backup")

    async def fetch(self, key: BackupKey, name: str, bytes_max: int) -> tuple[bytes, bytes]:
        """Fetch and authenticate a patch or page. Return it as it is stored, and its content. Raises Damaged."""
        read = self._bucket.versions if key.is_secret else self._bucket.arrivals
        versions = read(name, sealed_bytes_max(bytes_max))
        return await _first_good(versions, lambda data: (data, key.unseal(name, data, bytes_max)), f"object {name}")

    async def survey(self, backup_ids: Iterable[str], progress: Progress, *, verify: bool) -> list[Found]:
        """Find out for each backup whether it is complete, and whether it is damaged.

        `verify` reads each object once. `progress` is told the number of backups that are done.
        """
        blocks = await self._bucket.names(self.block_prefix)
        listed = blocks | await self._bucket.names(data_prefix(self.source_id))
        examination = _Examination(self, listed, verify=verify)
        found: list[Found] = []
        ids = list(backup_ids)
        for batch in ([each] for each in ids) if blocks else batches(ids):  # a manifest of format 1 can be large
            for read in await gather(self._manifest_or_failure, batch):
                if isinstance(read, Manifest):
                    read = await examination.examine(read, lambda share: progress(len(found) + share))
                found.append(read)
                progress(len(found))
        return found

    async def _manifest_or_failure(self, backup_id: str) -> Manifest | Found:
        try:
            return await self.manifest(backup_id)
        except (SchedulerError, Refused) as error:  # a bucket can refuse single objects
            unread = UNSIGNED if isinstance(error, Unsigned) else NO_KEY if isinstance(error, MissingKey) else ""
            return Found(self.source_id, backup_id, None, damage=str(error), unread=unread)

    async def _decode(self, backup_id: str, data: bytes, key: BackupKey) -> Manifest:
        manifest = await trio.to_thread.run_sync(decode, data, backup_id, self.source_id, key)
        record = manifest.record
        disk_count = len(manifest.trees or manifest.blocks)
        if (record.source_id, record.id, len(record.disks)) != (self.source_id, backup_id, disk_count):
            raise Damaged(f"the manifest of backup {backup_id} does not describe that backup")
        return manifest


class _Examination:
    """Checks the backups of one source against the listed names, and with `verify` against their data."""

    def __init__(self, replica: Replica, listed: Collection[str], *, verify: bool) -> None:
        self._replica = replica
        self._listed = listed
        self._verifies = verify
        self._whole_digests: set[bytes] = set()
        self._trees: dict[str, _TreeExamination] = {}
        """By the key's id. What opens with the public key says nothing about a signed backup."""

    async def examine(self, manifest: Manifest, progress: Progress) -> Found:
        record = manifest.record
        missing_count, damage = 0, ""
        try:
            missing_count = await (self._of_trees if manifest.has_trees else self._of_lists)(manifest, progress)
        except (SchedulerError, Refused) as error:
            damage = str(error)
        key_id = manifest.key_id if manifest.is_encrypted else ""
        is_signed = self._replica.trust.is_signed(manifest)
        return Found(record.source_id, record.id, record, missing_count, damage, key_id, is_signed=is_signed)

    async def _of_lists(self, manifest: Manifest, progress: Progress) -> int:
        digests = manifest.digests()
        missing_count = sum(self._replica.block_prefix + digest.hex() not in self._listed for digest in digests)
        unread = sorted(digests - self._whole_digests) if self._verifies and not missing_count else []
        for number, batch in enumerate(batches(unread)):
            progress(number * BLOCKS_AT_ONCE / len(unread))
            await gather(self._replica.block, batch)
            self._whole_digests.update(batch)
        return missing_count

    async def _of_trees(self, manifest: Manifest, progress: Progress) -> int:
        if manifest.key_id not in self._trees:
            key = await self._replica.key(manifest.key_id)
            self._trees[key.id] = _TreeExamination(self._replica, key, self._listed)
        trees = self._trees[manifest.key_id]
        missing_count = sum([await trees.missing_count(disk) for disk in manifest.trees])
        if self._verifies and not missing_count:
            for number, disk in enumerate(manifest.trees):
                progress(number / len(manifest.trees))
                await trees.verify(disk)
        return missing_count


class _TreeExamination:
    """Checks the trees that one key has sealed. It remembers what is whole, and what is damaged."""

    def __init__(self, replica: Replica, key: BackupKey, listed: Collection[str]) -> None:
        self._replica = replica
        self._key = key
        self._reader = TreeReader(replica.source_id, self._load)
        self._census = Census(listed)
        self._whole: set[Ref] = set()
        self._damage: dict[str, str] = {}

    async def missing_count(self, disk: Tree) -> int:
        return await self._census.missing_count(self._reader, disk)

    async def verify(self, disk: Tree) -> None:
        """Read what no earlier call has found whole. Raises Damaged."""
        for branch_index, branch_ref in disk.branches.items():
            if branch_ref in self._whole:
                continue
            for leaf_index, leaf_ref in (await self._reader.branch(branch_ref, branch_index)).items():
                if leaf_ref in self._whole:
                    continue
                leaf = await self._reader.leaf(leaf_ref, leaf_index)
                await for_each(
                    self._verify_patch, [(block, patch) for block in leaf.values() for patch in block.patches]
                )
                self._whole.add(leaf_ref)
            self._whole.add(branch_ref)

    async def _verify_patch(self, place: tuple[Block, Patch]) -> None:
        block, patch = place
        if patch.ref not in self._whole:
            await self._reader.slices(block, patch)
            self._whole.add(patch.ref)

    async def _load(self, name: str, bytes_max: int) -> bytes:
        if name in self._damage:
            raise Damaged(self._damage[name])
        try:
            _, content = await self._replica.fetch(self._key, name, bytes_max)
        except Damaged as error:
            self._damage[name] = str(error)
            raise
        return content


async def survey(
    bucket: ReplicaBucket, progress: Progress, *, verify: bool = False, trust: Trust = WITHOUT_KEYS
) -> list[Found]:
    """All backups of a bucket, the oldest first. Objects with other names are ignored."""
    ids, found = defaultdict[str, list[str]](list), list[Found]()
    for match in filter(None, map(_MANIFEST_NAME.fullmatch, sorted(await bucket.names("manifests/")))):
        ids[match[1]].append(match[2])
    count = sum(map(len, ids.values()))
    for source_id, backup_ids in ids.items():
        replica = Replica(bucket, source_id, trust)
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


def _refusal(name: str, key: BackupKey, *, is_manifest: bool) -> SchedulerError:
    """Return the error for an object that had to be a signed manifest."""
    if key.is_secret:
        return Unsigned("it is not signed, because nothing shows that the bucket's own cluster has made its key")
    if is_manifest:
        return Unsigned("it is not signed, because it is not encrypted")
    return Damaged(f"object {name} is no manifest: it was damaged or altered, or a later version of Ringstead made it")


async def _first_good(versions: AsyncGenerator[bytes], check: Callable[[bytes], T], subject: str) -> T:
    """Return what `check` makes of the first version that it does not refuse. Raises Damaged."""
    failure: Damaged = Missing(f"{subject} is missing")
    async with aclosing(versions):
        async for data in versions:
            try:
                return await trio.to_thread.run_sync(check, data)
            except Damaged as error:
                failure = error
    raise failure


def _checked_block(digest: bytes, packed: bytes) -> bytes:
    unpack_block(packed, digest)
    return packed

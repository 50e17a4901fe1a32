"""Copies the trees of one backup from a replica bucket into this cluster's store.

Problem: backups of a source share most objects, so recovering many of them must cost their differences. And an object that
is here already may be garbage that is half-way through its deletion.

Idea: objects keep their names and their sealed bytes. What a *neighbour*, a good backup here, has at the same place is left
out, with all below it. Any other object is taken from this store if it is whole there, or else from the bucket, and is
written.

Invariants:
- An object is written only after it has been authenticated and checked against its place in the tree. It is then read back.
- An object from the bucket is stored with the lock that the manifests here claim for it. Later backups inherit the claim.
- An object that opens with another secret key of the source is never replaced. A forged tree could name it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import TypeVar

import trio

from scheduler.backups.errors import Damaged, MissingKey
from scheduler.backups.locks import Locked, locked_until_s
from scheduler.backups.manifest import Manifest, key_id_of
from scheduler.backups.parallel import for_each
from scheduler.backups.replica import Replica
from scheduler.backups.repository import Repository
from scheduler.backups.sealing import PLAIN, BackupKey
from scheduler.backups.tree import Block, Patch, Ref, block_bytes
from scheduler.backups.tree_reader import TreeReader, patch_refs, store_loader
from scheduler.drivers.hypervisor import Progress

P = TypeVar("P")


class TreeCopy:
    """One attempt to copy a backup with this key. With `is_repair` its manifest is here, and whole objects stay.

    `read_claims` returns the locks in force of the manifests here that may name a missing object. It is called at most once.
    """

    def __init__(
        self,
        repository: Repository,
        replica: Replica,
        key: BackupKey,
        read_claims: Callable[[], Awaitable[Sequence[Locked]]],
        *,
        is_repair: bool,
    ) -> None:
        self._repository = repository
        self._replica = replica
        self._key = key
        self._is_repair = is_repair
        self._reader = TreeReader(repository.source_id, self._load)
        self._local = TreeReader(repository.source_id, store_loader(repository.store, key, certain=True))
        self._unwritten: dict[str, bytes] = {}
        """The objects that are loaded, and wait for their check."""
        self._fetched: set[str] = set()
        self._read_claims = read_claims
        self._claims: Sequence[Locked] | None = None
        self._reading_claims = trio.Lock()
        self._other_keys: list[BackupKey] | None = None

    async def run(self, manifest: Manifest, neighbours: Sequence[Manifest], progress: Progress) -> None:
        """Store all objects of a manifest. Raises Damaged, TryAgain, Refused."""
        their_disks = [disk for each in neighbours if each.key_id == self._key.id for disk in each.trees]
        branches = [place for disk in manifest.trees for place in disk.branches.items()]
        for done_count, (index, ref) in enumerate(branches):
            theirs = {disk.branches[index] for disk in their_disks if index in disk.branches}
            if ref not in theirs:
                await self._copy_branch(ref, index, theirs, partial(_report, progress, done_count, len(branches)))

    async def _copy_branch(self, ref: Ref, index: int, theirs: set[Ref], progress: Progress) -> None:
        branch = await self._reader.branch(ref, index)
        await self._write(ref)
        their_branches = await _readable(self._local.branch, theirs, index)
        for number, (leaf_index, leaf_ref) in enumerate(branch.items()):
            progress(number / len(branch))
            their_leaves = {each[leaf_index] for each in their_branches if leaf_index in each}
            if leaf_ref not in their_leaves:
                await self._copy_leaf(leaf_ref, leaf_index, their_leaves)

    async def _copy_leaf(self, ref: Ref, index: int, theirs: set[Ref]) -> None:
        leaf = await self._reader.leaf(ref, index)
        await self._write(ref)
        shared = {each for page in await _readable(self._local.leaf, theirs, index) for each in patch_refs(page)}
        places = [(block, patch) for block in leaf.values() for patch in block.patches if patch.ref not in shared]
        await for_each(self._copy_patch, places)

    async def _copy_patch(self, place: tuple[Block, Patch]) -> None:
        block, patch = place
        await self._reader.slices(block, patch)
        await self._write(patch.ref)

    async def _load(self, name: str, bytes_max: int) -> bytes:
        """Return an object's content, and keep its sealed bytes if they have to be written."""
        present = await self._repository.store.get(name)
        if present is not None:
            if (content := await _opened(self._key, name, present, bytes_max)) is not None:
                if not self._is_repair:
                    self._unwritten[name] = present
                return content
            await self._check_unowned(name, present)
        self._unwritten[name], content = await self._replica.fetch(self._key, name, bytes_max)
        self._fetched.add(name)
        return content

    async def _write(self, ref: Ref) -> None:
        name = ref.name(self._repository.source_id)
        sealed = self._unwritten.pop(name, None)
        if sealed is None:
            return
        until_s = await self._claimed_until_s(ref) if name in self._fetched else 0.0
        self._fetched.discard(name)
        await self._repository.store.put(name, sealed, locked_until_s=until_s)
        if await self._repository.store.get(name) != sealed:
            raise Damaged(f"object {name} does not match its checksum after it was stored")

    async def _claimed_until_s(self, ref: Ref) -> float:
        """Return until when a manifest here may count on an object's lock; 0 if none does."""
        async with self._reading_claims:
            if self._claims is None:
                self._claims = await self._read_claims()
        return locked_until_s(self._claims, ref.number)

    async def _check_unowned(self, name: str, present: bytes) -> None:
        """Raise Damaged if an object belongs to a backup here that has another secret key."""
        if self._other_keys is None:
            self._other_keys = await self._read_other_keys()
        for key in self._other_keys:
            if await _opened(key, name, present, block_bytes()) is not None:
                raise Damaged(f"object {name} belongs to another backup here, which has another key")

    async def _read_other_keys(self) -> list[BackupKey]:
        store = self._repository.store
        names = await store.names(self._repository.manifest_prefix)
        key_ids = {await trio.to_thread.run_sync(key_id_of, await store.get(name) or b"") for name in names}
        keys = []
        for key_id in sorted(key_ids - {"", PLAIN.id, self._key.id}):
            with suppress(MissingKey):
                keys.append(await store.key(key_id))
        return keys


def _report(progress: Progress, done_count: int, branch_count: int, share_of_branch: float) -> None:
    progress((done_count + share_of_branch) / branch_count)


async def _opened(key: BackupKey, name: str, sealed: bytes, bytes_max: int) -> bytes | None:
    with suppress(Damaged):
        return await trio.to_thread.run_sync(key.unseal, name, sealed, bytes_max)
    return None


async def _readable(read: Callable[[Ref, int], Awaitable[P]], refs: Iterable[Ref], index: int) -> list[P]:
    """Return those of the neighbours' pages at a place that are not damaged."""
    pages = []
    for ref in refs:
        with suppress(Damaged):
            pages.append(await read(ref, index))
    return pages

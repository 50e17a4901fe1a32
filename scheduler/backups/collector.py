"""Deletes the objects that deleted backups leave behind.

Problem: retention deletes a backup each minute, and must not read or list the whole disk for that.

Idea: an object can be in another tree only at the same place. So `free` compares the deleted trees with the remaining ones
from the top, and descends only where a page is in no remaining tree. It needs the deleted manifests, which only its caller's
memory has. Whatever a crash, a lock or a failed attempt leaves, `sweep` finds by listing.

Invariants:
- The manifests are deleted before any of their objects.
- Every manifest in the store protects its objects, also one that has no record: the database may be older than the store.
- An object is deleted only after the caller has confirmed that no backup or recovery of the source has begun meanwhile.
- If a page of a recorded backup can't be read, nothing that it might name is deleted. One of a backup that is known to be
  damaged, or has no record, names nothing: else it would stop all collection until that backup expires.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol, TypeVar

import trio

from scheduler.backups import tree
from scheduler.backups.errors import Damaged
from scheduler.backups.manifest import Manifest
from scheduler.backups.parallel import for_each
from scheduler.backups.store import BackupStore, Confirm
from scheduler.backups.tree import Ref
from scheduler.backups.tree_reader import TreeReader, patch_refs

P = TypeVar("P")


class Backups(Protocol):
    """What the collector needs of a `scheduler.backups.repository.Repository`."""

    store: BackupStore
    source_id: str
    block_prefix: str
    manifest_prefix: str

    async def read_manifest(self, backup_id: str) -> Manifest: ...

    async def tree_reader(self, manifest: Manifest, *, certain: bool) -> TreeReader: ...


@dataclass(frozen=True, slots=True)
class Collected:
    """What a collection has done. `kept_bytes` is all that the source still has in the store; only a sweep knows it."""

    freed_bytes: int
    locked_bytes: int
    is_clean: bool
    kept_bytes: int | None = None


@dataclass(frozen=True, slots=True)
class _Page:
    """A page at its place, with the reader that has its key."""

    ref: Ref
    index: int
    reader: TreeReader
    recorded_as: str
    """The name of a recorded backup that has it, or empty."""


class Collector:
    """One collection of a source's garbage. `recorded` has the ids of the backups that must have a manifest.

    Methods raise TryAgain, MissingKey, and Damaged if a remaining backup can't be read.
    """

    def __init__(self, repository: Backups, recorded: Collection[str], confirm: Confirm | None) -> None:
        self._repository = repository
        self._store = repository.store
        self._source_id = repository.source_id
        self._recorded = frozenset(recorded)
        self._confirm = confirm
        self._readers: dict[str, TreeReader] = {}
        self._freed_bytes = 0
        self._locked_bytes = 0
        self._is_clean = True

    async def free(self, deleted: Sequence[Manifest]) -> Collected:
        """Delete the objects of these deleted backups of format 2 that no other backup has."""
        manifests: list[Manifest] = []

        async def note(manifest: Manifest) -> None:
            if manifest.has_trees:
                manifests.append(manifest)

        await self._for_each_manifest(note)
        newest = max(manifest.number for manifest in deleted)
        deciding = await trio.to_thread.run_sync(_deciding, manifests, self._recorded, newest)
        remaining = [page for manifest in deciding for page in await self._branches(manifest)]
        dead = [page for manifest in deleted for page in await self._branches(manifest)]
        for dead_branches, live_branches in await trio.to_thread.run_sync(_by_place, dead, remaining):
            dead_leaves = await self._below(dead_branches, _leaves, is_dead=True)
            live_leaves = await self._below(live_branches, _leaves)
            for dead_pages, live_pages in _by_place(dead_leaves, live_leaves):
                dead_patches = await self._below(dead_pages, _patches, is_dead=True)
                needed = self._sizes(await self._below(live_pages, _patches))
                unused = {name: size for name, size in self._sizes(dead_patches).items() if name not in needed}
                await self._delete(unused | self._sizes(page.ref for page in dead_pages))
            await self._delete(self._sizes(page.ref for page in dead_branches))
        return Collected(self._freed_bytes, self._locked_bytes, self._is_clean)

    async def sweep(self) -> Collected:
        """Delete every object of the source, of either format, that no manifest names."""
        unused = await self._store.sizes(self._repository.block_prefix)
        unused |= await self._store.sizes(tree.data_prefix(self._source_id))
        listed_bytes = sum(unused.values())
        branches: list[_Page] = []

        def keep_blocks(manifest: Manifest) -> None:
            for digest in manifest.digests():
                unused.pop(self._repository.block_prefix + digest.hex(), None)

        async def keep(manifest: Manifest) -> None:
            if manifest.blocks:
                await trio.to_thread.run_sync(keep_blocks, manifest)
            branches.extend(await self._branches(manifest))

        await self._for_each_manifest(keep)
        for branch_pages in (await trio.to_thread.run_sync(_grouped, branches)).values():
            leaves = await self._below(branch_pages.values(), _leaves)
            for leaf_pages in _grouped(leaves).values():
                patches = await self._below(leaf_pages.values(), _patches)
                for name in (*self._sizes(patches), *self._sizes(page.ref for page in leaf_pages.values())):
                    unused.pop(name, None)
            for name in self._sizes(page.ref for page in branch_pages.values()):
                unused.pop(name, None)
        await self._delete(unused)
        manifest_bytes = sum((await self._store.sizes(self._repository.manifest_prefix)).values())
        kept_bytes = listed_bytes - self._freed_bytes + manifest_bytes
        return Collected(self._freed_bytes, self._locked_bytes, self._is_clean, kept_bytes)

    async def _for_each_manifest(self, work: Callable[[Manifest], Awaitable[None]]) -> None:
        """Read the manifests that are listed or recorded. They are not kept, since those of format 1 are large."""
        prefix = self._repository.manifest_prefix
        listed = {name.removeprefix(prefix) for name in await self._store.names(prefix)}

        async def read(backup_id: str) -> None:
            await work(await self._repository.read_manifest(backup_id))

        await for_each(read, sorted(listed | self._recorded))

    async def _branches(self, manifest: Manifest) -> list[_Page]:
        if not manifest.has_trees:
            return []
        if manifest.key_id not in self._readers:
            self._readers[manifest.key_id] = await self._repository.tree_reader(manifest, certain=True)
        reader = self._readers[manifest.key_id]
        name = manifest.record.name if manifest.record.id in self._recorded else ""
        return [_Page(ref, index, reader, name) for disk in manifest.trees for index, ref in disk.branches.items()]

    async def _below(
        self, pages: Iterable[_Page], read: Callable[[_Page], Awaitable[list[P]]], *, is_dead: bool = False
    ) -> list[P]:
        """Return what these pages name."""
        found: list[P] = []
        for page in pages:
            try:
                found += await read(page)
            except Damaged as error:
                if is_dead:
                    self._is_clean = False
                elif page.recorded_as:
                    raise Damaged(f"backup {page.recorded_as} is damaged: {error}") from error
        return found

    def _sizes(self, refs: Iterable[Ref]) -> dict[str, int]:
        return {ref.name(self._source_id): ref.stored_bytes for ref in refs}

    async def _delete(self, sizes: Mapping[str, int]) -> None:
        async def delete(name: str) -> None:
            if await self._store.delete(name, self._confirm):
                self._freed_bytes += sizes[name]
            else:
                self._locked_bytes += sizes[name]
                self._is_clean = False

        await for_each(delete, sizes)


def _deciding(remaining: Sequence[Manifest], recorded: Collection[str], newest: int) -> list[Manifest]:
    """Return the backups that together have every remaining object with a number up to `newest`.

    A later backup has such objects only from its base. So it need not be looked at while a recorded backup has the base's
    trees. Of a thousand backups in a row, only the first is left.
    """
    lowest: dict[bytes, int] = {}
    for manifest in sorted(remaining, key=lambda each: -each.number):
        if manifest.record.id in recorded:
            lowest[manifest.trees_digest()] = manifest.number
    return [each for each in remaining if each.number <= max(newest, lowest.get(each.base_digest, each.number))]


async def _leaves(page: _Page) -> list[_Page]:
    branch = await page.reader.branch(page.ref, page.index)
    return [_Page(ref, index, page.reader, page.recorded_as) for index, ref in branch.items()]


async def _patches(page: _Page) -> list[Ref]:
    return patch_refs(await page.reader.leaf(page.ref, page.index))


def _grouped(pages: Iterable[_Page]) -> dict[int, dict[tuple[str, bytes], _Page]]:
    """Group pages by their place, and keep one of each name: a recorded backup's, if there is one."""
    groups: dict[int, dict[tuple[str, bytes], _Page]] = {}
    for page in sorted(pages, key=lambda each: (each.index, each.recorded_as)):
        groups.setdefault(page.index, {})[page.ref.writer, page.ref.tag] = page
    return groups


def _by_place(dead: Iterable[_Page], live: Iterable[_Page]) -> list[tuple[list[_Page], list[_Page]]]:
    """Return, for each place with pages that only deleted backups have, those pages and the remaining backups' pages."""
    live_groups = _grouped(live)
    pairs = []
    for index, pages in _grouped(dead).items():
        kept = live_groups.get(index, {})
        if unshared := [page for name, page in pages.items() if name not in kept]:
            pairs.append((unshared, list(kept.values())))
    return pairs

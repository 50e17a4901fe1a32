"""Reads the pages and patches of one source's trees, from this cluster's store or from a replica bucket.

Invariant: every slice that is returned has matched the digest in its leaf.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Container
from typing import Any, Final, TypeAlias, TypeVar, cast

import msgpack
import trio

from scheduler.backups import tree
from scheduler.backups.errors import Damaged, Missing
from scheduler.backups.parallel import gather
from scheduler.backups.sealing import BackupKey
from scheduler.backups.store import BackupStore
from scheduler.backups.tree import Block, Branch, Leaf, Patch, Ref, Tree

P = TypeVar("P")
Load: TypeAlias = Callable[[str, int], Awaitable[bytes]]
"""Returns the authenticated content of the object with a name, of at most so many bytes. Raises Damaged."""

PAGES_KEPT: Final = 128
"""A decoded page takes up to 100 KiB."""


def store_loader(store: BackupStore, key: BackupKey, *, certain: bool) -> Load:
    """Return what loads objects from this cluster's store. Unless `certain`, any replica may answer."""

    async def load(name: str, bytes_max: int) -> bytes:
        sealed = await store.get(name, certain=certain)
        if sealed is None and not certain:  # that replica may only have missed the write
            sealed = await store.get(name)
        if sealed is None:
            raise Missing(f"object {name} of the backup is missing")
        return await trio.to_thread.run_sync(key.unseal, name, sealed, bytes_max)

    return load


class TreeReader:
    """Keeps the pages that it has used last. Methods raise Damaged, and what `load` raises."""

    def __init__(self, source_id: str, load: Load) -> None:
        self.source_id = source_id
        self._load = load
        self._pages: dict[tuple[str, Ref, int], Any] = {}
        self._loading = trio.Lock()

    async def branch(self, ref: Ref | None, branch_index: int) -> Branch:
        """Return a branch; an empty one for None."""
        return {} if ref is None else await self._page("branch", ref, branch_index, tree.decode_branch)

    async def leaf(self, ref: Ref | None, leaf_index: int) -> Leaf:
        """Return a leaf; an empty one for None."""
        return {} if ref is None else await self._page("leaf", ref, leaf_index, tree.decode_leaf)

    async def _page(self, kind: str, ref: Ref, index: int, decode: Callable[[bytes, int], P]) -> P:
        key = kind, ref, index
        if key not in self._pages:
            async with self._loading:  # the blocks of one leaf are asked for together
                if key not in self._pages:
                    name = ref.name(self.source_id)
                    data = await self._load(name, tree.PAGE_BYTES_MAX)
                    try:
                        self._pages[key] = decode(data, index)
                    except (ValueError, TypeError, msgpack.UnpackException):
                        raise Damaged(f"object {name} is not the {kind} that the backup names") from None
        page = self._pages[key] = self._pages.pop(key)
        if len(self._pages) > PAGES_KEPT:
            del self._pages[next(iter(self._pages))]
        return cast("P", page)

    async def leaf_ref(self, disk: Tree, leaf_index: int) -> Ref | None:
        """Find a disk's leaf. None if all its blocks are zeros."""
        branch_index = tree.branch_of(leaf_index)
        branch = await self.branch(disk.branches.get(branch_index), branch_index)
        return branch.get(leaf_index)

    async def block(self, disk: Tree, index: int) -> Block:
        """Return the entry of a disk's block. That of a hole has no patches."""
        leaf_index = tree.leaf_of(index)
        leaf = await self.leaf(await self.leaf_ref(disk, leaf_index), leaf_index)
        return leaf.get(index, Block())

    async def indexes(self, disk: Tree, first: int, end: int) -> list[int]:
        """Return the indexes in a range of the blocks that have data, ascending."""
        leaf_indexes = range(tree.leaf_of(first), tree.leaf_of(end - 1) + 1)
        branch_indexes = range(tree.branch_of(leaf_indexes.start), tree.branch_of(leaf_indexes.stop - 1) + 1)
        found: list[int] = []
        for branch_index in sorted(filter(branch_indexes.__contains__, disk.branches)):
            branch = await self.branch(disk.branches[branch_index], branch_index)
            for leaf_index in sorted(filter(leaf_indexes.__contains__, branch)):
                leaf = await self.leaf(branch[leaf_index], leaf_index)
                found += sorted(index for index in leaf if first <= index < end)
        return found

    async def slices(self, block: Block, patch: Patch) -> dict[int, bytes]:
        """Fetch one patch of a block, and return the slices that the block takes from it."""
        name = patch.ref.name(self.source_id)
        data = await self._load(name, patch.held.bit_count() * tree.SLICE_BYTES)

        def used_slices() -> dict[int, bytes]:
            held = tree.cut(data, patch.held)
            used = {position: held[position] for position in tree.positions(patch.used)}
            if block.differences(tree.digests_of(used)):
                raise Damaged(f"object {name} does not match its checksum in the backup")
            return used

        return await trio.to_thread.run_sync(used_slices)

    async def data(self, block: Block) -> bytes:
        """Fetch a block."""
        slices: dict[int, bytes] = {}
        for found in await gather(lambda patch: self.slices(block, patch), block.patches):
            slices.update(found)
        return tree.joined(slices)

    async def refs(self, disk: Tree, is_wanted: Callable[[Ref], bool]) -> AsyncGenerator[Ref]:
        """Yield the wanted objects of a disk, each page before what it names. An unwanted page is not opened."""
        for branch_index, branch_ref in disk.branches.items():
            if not is_wanted(branch_ref):
                continue
            yield branch_ref
            for leaf_index, leaf_ref in (await self.branch(branch_ref, branch_index)).items():
                if not is_wanted(leaf_ref):
                    continue
                yield leaf_ref
                for patch_ref in patch_refs(await self.leaf(leaf_ref, leaf_index)):
                    if is_wanted(patch_ref):
                        yield patch_ref


class Census:
    """Counts the objects of trees that are not among the listed names. It reads a page once, however many trees have it."""

    def __init__(self, listed: Container[str]) -> None:
        self._listed = listed
        self._counts: dict[Ref, int] = {}

    async def missing_count(self, reader: TreeReader, disk: Tree) -> int:
        """Return how many objects of a disk are missing. A missing page counts as one. Raises Damaged."""

        async def of_page(ref: Ref, index: int, below: Callable[[Ref, int], Awaitable[int]]) -> int:
            if ref not in self._counts:
                is_listed = ref.name(reader.source_id) in self._listed
                self._counts[ref] = await below(ref, index) if is_listed else 1
            return self._counts[ref]

        async def below_leaf(ref: Ref, index: int) -> int:
            patches = patch_refs(await reader.leaf(ref, index))
            return sum(each.name(reader.source_id) not in self._listed for each in patches)

        async def below_branch(ref: Ref, index: int) -> int:
            branch = await reader.branch(ref, index)
            return sum([await of_page(leaf, leaf_index, below_leaf) for leaf_index, leaf in branch.items()])

        return sum([await of_page(ref, index, below_branch) for index, ref in disk.branches.items()])


def patch_refs(leaf: Leaf) -> list[Ref]:
    """Return the patches that a leaf names."""
    return [patch.ref for block in leaf.values() for patch in block.patches]

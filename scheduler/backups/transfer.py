"""Stores one disk of a backup in format 2. It runs on the disk's host, or in the controller.

The blocks that have changed, or all, are read and compared with the base's tree. The slices that differ become patches. A
leaf is stored as soon as its last block is, so memory does not grow with the disk.

Invariants:
- Every object that is stored is read back.
- A base's object is named again only if its digests are the disk's, or the pool says that its slices have not changed.
- Under the name of another backup only the very content is written that the name stands for.
"""

from __future__ import annotations

import re
import struct
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager
from dataclasses import dataclass, field, replace
from typing import Final, Protocol, TypeAlias

import trio

from scheduler.backups import tree
from scheduler.backups.errors import Damaged, Missing
from scheduler.backups.locks import Locked, locked_until_s
from scheduler.backups.parallel import for_each
from scheduler.backups.sealing import BackupKey
from scheduler.backups.store import BackupStore
from scheduler.backups.stored_disks import Damage, blocks_in
from scheduler.backups.tree import Block, Branch, Patch, Ref, Slices, Tree
from scheduler.backups.tree_reader import TreeReader, store_loader
from scheduler.backups.vhd import Blocks, exported
from scheduler.drivers.capabilities import ReadAt, backup_verbs
from scheduler.drivers.hypervisor import Hypervisor, Progress

ROUND_S: Final = 30 * 86400
"""In this time the backups of a disk have compared all of it with the store."""
_ELAPSED_S_MIN: Final = 60.0
"""So that a round goes on while the clock stands still or goes back."""
DAMAGE_COUNT_MAX: Final = 100
"""How many damaged blocks an answer lists."""
_PLACE: Final = struct.Struct(">cQQ")

Allocated: TypeAlias = Callable[[int, int], Awaitable[Sequence[int]]]
"""Returns the indexes in a range of the blocks that may have data."""


@dataclass(frozen=True, slots=True)
class Share:
    """The part of each disk that a backup verifies, in rounds: `start` is below 1, and `end` at most 1 above it."""

    start: float = 0.0
    end: float = 0.0

    @classmethod
    def after(cls, start: float, elapsed_s: float) -> Share:
        """Return the share of a backup that is made this long after the one whose share ended at `start`."""
        return cls(start, start + min(1.0, max(_ELAPSED_S_MIN, elapsed_s) / ROUND_S))

    @property
    def ends_round(self) -> bool:
        return self.end >= 1.0

    def ranges(self, size_bytes: int) -> tuple[range, range]:
        """Return the indexes of its blocks: up to the end of the disk, and again from its start."""
        count = blocks_in(size_bytes)
        first = int(self.start * count)
        end = int(self.end * count)
        return range(first, min(end, count)), range(max(0, end - count))


@dataclass(frozen=True)
class StoreOrder:
    """What to store. It can travel in a call.

    number    the backup's: one more than its base's
    base      this disk in the base, which has the same key
    changed   see `changed_slices`; None if the changes since the base are not known
    locks     the base's, for the objects of it that have to be stored again
    """

    source_id: str
    backup_id: str
    key_id: str
    number: int
    disk_id: str
    size_bytes: int
    base: Tree = field(default_factory=Tree)
    changed: bytes | None = None
    share: Share = Share()
    locks: tuple[Locked, ...] = ()


@dataclass(frozen=True)
class StoredTree:
    """What was stored. It can travel in an answer.

    whole_reason   why the whole disk was read although changes were given
    repaired       the base's patches that were damaged, and are stored again
    damage         the base's blocks that stay damaged. The new tree does not depend on them
    """

    tree: Tree
    read_bytes: int
    stored_bytes: int
    whole_reason: str = ""
    repaired: tuple[Ref, ...] = ()
    damage: tuple[Damage, ...] = ()


@dataclass(frozen=True)
class OpenSnapshot:
    """Random access to a snapshot. `allocated` is None if the pool can't tell its holes."""

    read: ReadAt
    allocated: Allocated | None = None


class Snapshot(Protocol):
    """The disk that is stored. Everything raises HypervisorError."""

    def whole(self) -> AbstractAsyncContextManager[tuple[Sequence[int], Blocks]]:
        """Give the indexes of the blocks that may have data, and those blocks in any order."""
        ...

    def open(self) -> AbstractAsyncContextManager[OpenSnapshot]: ...


@dataclass(frozen=True)
class PoolSnapshot:
    """A `Snapshot` that is read through a pool's driver."""

    hypervisor: Hypervisor
    snapshot_id: str

    @asynccontextmanager
    async def whole(self) -> AsyncIterator[tuple[Sequence[int], Blocks]]:
        async with exported(self.hypervisor, self.snapshot_id) as vhd:
            yield list(vhd.offsets), vhd.blocks()

    @asynccontextmanager
    async def open(self) -> AsyncIterator[OpenSnapshot]:
        async with backup_verbs(self.hypervisor).open_snapshot(self.snapshot_id) as read:
            yield OpenSnapshot(read)


class _ReadWhole(Exception):
    """The changes are not enough to build on the base."""


def changed_slices(indexes: Iterable[int], unit_bytes: int, size_bytes: int) -> bytes:
    """Return a byte for each block up to the last changed one, with a bit for each slice that may have changed.

    `indexes` count units of a slice or of a block.
    """
    unit_slices = unit_bytes // tree.SLICE_BYTES
    changed = bytearray(blocks_in(size_bytes))
    for unit in indexes:
        index, position = divmod(unit * unit_slices, tree.SLICES)
        if index < len(changed):
            changed[index] |= (1 << unit_slices) - 1 << position
    return bytes(changed).rstrip(b"\0")


async def store_disk(store: BackupStore, order: StoreOrder, snapshot: Snapshot, progress: Progress) -> StoredTree:
    """Store a snapshot, and return its tree. Raises HypervisorError, MissingKey, and Damaged if it can't be read back."""
    key = await store.key(order.key_id)
    if order.changed is None:
        return await _Transfer(store, key, order, progress).store_whole(snapshot)
    first_attempt = _Transfer(store, key, order, progress)
    try:
        return await first_attempt.store_changes(snapshot, order.changed)
    except _ReadWhole as reason:
        stored = await _Transfer(store, key, replace(order, changed=None), progress).store_whole(snapshot)
        return replace(stored, whole_reason=str(reason), repaired=(*first_attempt.repaired, *stored.repaired))


class _Transfer:
    """One attempt to store a disk."""

    def __init__(self, store: BackupStore, key: BackupKey, order: StoreOrder, progress: Progress) -> None:
        self.repaired: list[Ref] = []
        self._store = store
        self._key = key
        self._order = order
        self._progress = progress
        self._reader = TreeReader(order.source_id, store_loader(store, key, certain=True))
        self._share = order.share.ranges(order.size_bytes)
        self._is_whole = order.changed is None
        self._changes: dict[int, int] = {}
        """The bits of the slices that the pool reports as changed, by block."""
        self._waiting: Counter[int] = Counter()
        """How many blocks of each leaf are still to be stored."""
        self._entries: dict[int, dict[int, Block]] = {}
        """The blocks that are stored, of the leaves that are not yet."""
        self._leaves: dict[int, Ref | None] = {}
        self._damage: dict[int, Damage] = {}
        self._block_count = 0 if self._is_whole else order.base.block_count
        self._read_bytes = 0
        self._stored_bytes = 0

    async def store_whole(self, snapshot: Snapshot) -> StoredTree:
        """Read every block that may have data."""
        async with snapshot.whole() as (indexes, blocks):

            async def read() -> AsyncGenerator[tuple[int, Slices]]:
                async with aclosing(blocks):
                    async for index, data in blocks:
                        self._read_bytes += len(data)
                        yield index, tree.cut(data)

            await self._store_blocks(indexes, read())
        return await self._finish()

    async def store_changes(self, snapshot: Snapshot, changed: bytes) -> StoredTree:
        """Read the changed slices, and the blocks of the share. Raises _ReadWhole."""
        self._changes = await trio.to_thread.run_sync(_by_block, changed)
        if self._changes or any(self._share):
            async with snapshot.open() as opened:
                wanted = self._changes | dict.fromkeys(await self._shared_blocks(opened), tree.ALL_SLICES)
                await self._store_blocks(list(wanted), self._read_slices(opened.read, wanted))
        return await self._finish()

    async def _shared_blocks(self, opened: OpenSnapshot) -> set[int]:
        """Return the blocks of the share that have data in the base or on the disk. Raises _ReadWhole."""
        if opened.allocated is None and self._order.share.ends_round:
            raise _ReadWhole("that is done every 30 days")  # a missed write to a hole would stay unseen for ever
        found = {index for index in self._changes if self._is_shared(index)}
        for indexes in filter(None, self._share):
            try:
                found.update(await self._reader.indexes(self._order.base, indexes.start, indexes.stop))
            except Damaged as error:
                raise _ReadWhole(str(error)) from error
            if opened.allocated is not None:
                found.update(await opened.allocated(indexes.start, indexes.stop))
        return found

    def _is_shared(self, index: int) -> bool:
        return any(index in indexes for indexes in self._share)

    async def _read_slices(self, read: ReadAt, wanted: Mapping[int, int]) -> AsyncGenerator[tuple[int, Slices]]:
        """Yield the slices with a bit of each block. Neighbours are read together."""
        for index, bits in sorted(wanted.items()):
            slices: dict[int, bytes] = {}
            for run in _runs(bits):
                offset = index * tree.block_bytes() + next(tree.positions(run)) * tree.SLICE_BYTES
                length = min(run.bit_count() * tree.SLICE_BYTES, self._order.size_bytes - offset)
                data = await read(offset, length) if length > 0 else b""
                self._read_bytes += len(data)
                slices.update(tree.cut(data, run))
            yield index, slices

    async def _store_blocks(self, indexes: Sequence[int], blocks: AsyncGenerator[tuple[int, Slices]]) -> None:
        """Store these blocks, and each leaf after its last one."""
        self._waiting = Counter(map(tree.leaf_of, indexes))
        done_count = 0

        async def store(block: tuple[int, Slices]) -> None:
            nonlocal done_count
            index, slices = block
            leaf_index = tree.leaf_of(index)
            entry = await self._store_block(index, slices)
            self._entries.setdefault(leaf_index, {})[index] = entry
            self._waiting[leaf_index] -= 1
            if not self._waiting[leaf_index]:
                await self._store_leaf(leaf_index)
            done_count += 1
            self._progress(done_count / len(indexes))

        await for_each(store, blocks)
        assert done_count == len(indexes), "the snapshot gave other blocks than it had listed"

    async def _store_block(self, index: int, slices: Slices) -> Block:
        """Store those of the slices that the base lacks, and return the block's entry."""
        _, base_leaf = await self._base_leaf(tree.leaf_of(index))
        old = base_leaf.get(index, Block())
        digests = await trio.to_thread.run_sync(tree.digests_of, slices)
        replaced = old.differences(digests)
        if not self._is_whole and replaced & ~self._changes.get(index, 0):
            raise _ReadWhole(f"block {index} differs from the last backup, and the pool had not reported that")
        if self._is_shared(index):
            for patch in old.patches:
                if not await self._verify(index, old, patch, slices, digests):
                    replaced |= patch.used
        held = sum(1 << position for position in tree.positions(replaced) if digests[position])
        if not held:
            return old.changed(digests, replaced, None)
        tag = self._patch_tag(index, self._order.number, held, digests)
        ref = await self._put(tag, _patch_data(held, slices))
        return old.changed(digests, replaced, Patch(ref, held, held))

    async def _verify(self, index: int, old: Block, patch: Patch, slices: Slices, digests: Mapping[int, bytes]) -> bool:
        """Tell whether a base's patch is whole. A damaged one is first stored again, if the disk has its content."""
        try:
            await self._reader.slices(old, patch)
        except Damaged as error:
            if self._patch_tag(index, patch.ref.number, patch.held, digests) != patch.ref.tag:
                self._note_damage(index, error)
                return False
            until_s = locked_until_s(self._order.locks, patch.ref.number)
            await self._put_as(patch.ref.name(self._order.source_id), _patch_data(patch.held, slices), until_s)
            self.repaired.append(patch.ref)
        return True

    async def _base_branch(self, branch_index: int) -> tuple[Ref | None, Branch]:
        """Return a branch of the base. One that is damaged counts as empty if the whole disk is read."""
        ref = self._order.base.branches.get(branch_index)
        first_block = tree.first_block_of(tree.first_leaf_of(branch_index))
        try:
            return ref, await self._reader.branch(ref, branch_index)
        except Damaged as error:
            self._lose_page(first_block, error)
            return None, {}

    async def _base_leaf(self, leaf_index: int) -> tuple[Ref | None, tree.Leaf]:
        """Return a leaf of the base, like `_base_branch`."""
        _, branch = await self._base_branch(tree.branch_of(leaf_index))
        ref = branch.get(leaf_index)
        try:
            return ref, await self._reader.leaf(ref, leaf_index)
        except Damaged as error:
            self._lose_page(tree.first_block_of(leaf_index), error)
            return None, {}

    def _lose_page(self, first_block: int, error: Damaged) -> None:
        if not self._is_whole:
            raise _ReadWhole(str(error)) from error
        self._note_damage(first_block, error)

    def _note_damage(self, index: int, error: Damaged) -> None:
        if len(self._damage) < DAMAGE_COUNT_MAX:
            self._damage[index] = Damage(index, str(error))

    async def _store_leaf(self, leaf_index: int) -> None:
        old_ref, old = await self._base_leaf(leaf_index)
        kept = {} if self._is_whole else old
        entries = {**kept, **self._entries.pop(leaf_index)}
        leaf = {index: block for index, block in entries.items() if block.patches}
        self._block_count += len(leaf) - len(kept)
        if leaf == old:
            self._leaves[leaf_index] = old_ref
        else:
            self._leaves[leaf_index] = await self._put_page(b"L", leaf_index, tree.encode_leaf(leaf)) if leaf else None

    async def _finish(self) -> StoredTree:
        """Store the branches that have changed."""
        changes: dict[int, dict[int, Ref | None]] = {}
        for leaf_index, leaf_ref in self._leaves.items():
            changes.setdefault(tree.branch_of(leaf_index), {})[leaf_index] = leaf_ref
        branches: dict[int, Ref | None] = {} if self._is_whole else dict(self._order.base.branches)
        for branch_index, leaves in sorted(changes.items()):
            old_ref, old = await self._base_branch(branch_index)
            branch = _present(leaves if self._is_whole else {**old, **leaves})
            if branch == old:
                branches[branch_index] = old_ref
            elif branch:
                branches[branch_index] = await self._put_page(b"B", branch_index, tree.encode_branch(branch))
            else:
                branches[branch_index] = None
        return StoredTree(
            Tree(_present(branches), self._block_count),
            self._read_bytes,
            self._stored_bytes,
            repaired=tuple(self.repaired),
            damage=tuple(self._damage.values()),
        )

    def _tag(self, kind: bytes, index: int, number: int, content: bytes) -> bytes:
        return self._key.tag(_PLACE.pack(kind, index, number) + self._order.disk_id.encode() + b"\0" + content)

    def _patch_tag(self, index: int, number: int, held: int, digests: Mapping[int, bytes]) -> bytes:
        content = bytes([held]) + b"".join(digests[position] for position in tree.positions(held))
        return self._tag(b"P", index, number, content)

    async def _put_page(self, kind: bytes, index: int, page: bytes) -> Ref:
        return await self._put(self._tag(kind, index, self._order.number, page), page)

    async def _put(self, tag: bytes, plain: bytes) -> Ref:
        """Store an object of this backup."""
        ref = Ref(self._order.backup_id, self._order.number, tag, 0)
        stored_bytes = await self._put_as(ref.name(self._order.source_id), plain)
        self._stored_bytes += stored_bytes
        return replace(ref, stored_bytes=stored_bytes)

    async def _put_as(self, name: str, plain: bytes, until_s: float = 0.0) -> int:
        """Seal and store an object, read it back, and return its size. Raises Damaged."""
        sealed = await trio.to_thread.run_sync(self._key.seal, name, plain)
        await self._store.put(name, sealed, locked_until_s=until_s)
        found = await self._store.get(name)
        if found is None:
            raise Missing(f"object {name} of the backup is missing")
        # A stalled attempt may just have stored the same content with another nonce.
        if found != sealed and await trio.to_thread.run_sync(self._key.unseal, name, found, len(plain)) != plain:
            raise Damaged(f"object {name} does not match its checksum in the backup")
        return len(sealed)


def _by_block(changed: bytes) -> dict[int, int]:
    return {found.start(): found[0][0] for found in re.finditer(rb"[^\0]", changed)}


def _patch_data(held: int, slices: Slices) -> bytes:
    return b"".join(slices[position] for position in tree.positions(held))


def _present(refs: Mapping[int, Ref | None]) -> dict[int, Ref]:
    return {index: ref for index, ref in refs.items() if ref is not None}


def _runs(bits: int) -> list[int]:
    """Split bits into runs of neighbours."""
    runs: list[int] = []
    for position in tree.positions(bits):
        if runs and runs[-1] >> (position - 1) & 1:
            runs[-1] |= 1 << position
        else:
            runs.append(1 << position)
    return runs

"""One disk of a stored backup, for random access, whatever its format."""

from __future__ import annotations

import hashlib
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass
from typing import Protocol

import trio

from scheduler.backups import tree, vhd
from scheduler.backups.errors import Damaged
from scheduler.backups.manifest import BlockMap
from scheduler.backups.parallel import batches, for_each, gather
from scheduler.backups.tree import Tree
from scheduler.backups.tree_reader import TreeReader
from scheduler.backups.vhd import Blocks, VhdImage
from scheduler.drivers.hypervisor import ImageFormat, Progress


@dataclass(frozen=True, slots=True)
class DiskOrigin:
    """Names a disk of a backup in this cluster's store."""

    source_id: str
    backup_id: str
    disk_index: int


@dataclass(frozen=True, slots=True)
class Damage:
    """A block of a disk that can't be read from the store, and why."""

    index: int
    reason: str


class StoredDisk(Protocol):
    """Methods raise Damaged and TryAgain."""

    size_bytes: int
    block_count: int
    """How many blocks have data."""

    async def block(self, index: int) -> bytes:
        """Fetch and check a block of BLOCK_BYTES. A hole is zeros."""
        ...

    async def indexes(self, first: int = 0, end: int | None = None) -> list[int]:
        """Return the indexes in a range of the blocks that have data, ascending."""
        ...

    async def matches(self, index: int, data: bytes) -> bool:
        """Tell whether a block that is not all zeros is the backup's, without fetching that."""
        ...


class TreeDisk:
    """A disk of format 2."""

    def __init__(self, reader: TreeReader, disk: Tree, size_bytes: int) -> None:
        self.size_bytes = size_bytes
        self.block_count = disk.block_count
        self._reader = reader
        self._tree = disk

    async def block(self, index: int) -> bytes:
        return await self._reader.data(await self._reader.block(self._tree, index))

    async def indexes(self, first: int = 0, end: int | None = None) -> list[int]:
        last = blocks_in(self.size_bytes)
        return await self._reader.indexes(self._tree, first, last if end is None else min(end, last))

    async def matches(self, index: int, data: bytes) -> bool:
        block = await self._reader.block(self._tree, index)
        return not block.differences(await trio.to_thread.run_sync(lambda: tree.digests_of(tree.cut(data))))


class ListedDisk:
    """A disk of format 1. `fetch` returns the block with a digest."""

    def __init__(self, digests: BlockMap, size_bytes: int, fetch: Callable[[bytes], Awaitable[bytes]]) -> None:
        self.size_bytes = size_bytes
        self.block_count = len(digests)
        self._digests = digests
        self._fetch = fetch

    async def block(self, index: int) -> bytes:
        digest = self._digests.get(index)
        return vhd.ZEROS if digest is None else await self._fetch(digest)

    async def indexes(self, first: int = 0, end: int | None = None) -> list[int]:
        wanted = range(first, blocks_in(self.size_bytes) if end is None else end)
        if len(wanted) < len(self._digests):
            return [index for index in wanted if index in self._digests]
        return sorted(index for index in self._digests if index in wanted)

    async def matches(self, index: int, data: bytes) -> bool:
        digest = await trio.to_thread.run_sync(hashlib.sha256, data)
        return digest.digest() == self._digests.get(index)


@dataclass(frozen=True)
class BackupImage:
    """A backup's disk as a pool imports it: an `ImageSource`. A host that reaches the store can fetch `origin` itself."""

    origin: DiskOrigin
    disk_bytes: int
    block_count: int
    open_disk: Callable[[], Awaitable[StoredDisk]]
    format: ImageFormat = "vhd"
    for_hosts: bool = False
    """Whether hosts may be asked to fetch it. They may once the upgrade is finished."""

    @property
    def size_bytes(self) -> int:
        """The size of the file."""
        return VhdImage(self.disk_bytes, range(self.block_count), self.blocks).size_bytes

    @asynccontextmanager
    async def open(self) -> AsyncIterator[AsyncIterator[bytes]]:
        disk = await self.open_disk()
        indexes = await all_indexes(disk)
        async with VhdImage(self.disk_bytes, indexes, lambda: read_blocks(disk, indexes)).open() as pieces:
            yield pieces

    async def blocks(self) -> Blocks:
        """Yield the blocks that have data, ascending."""
        disk = await self.open_disk()
        async with aclosing(read_blocks(disk, await all_indexes(disk))) as blocks:
            async for block in blocks:
                yield block


def blocks_in(size_bytes: int) -> int:
    """Return how many blocks a disk of that size has."""
    return -(-size_bytes // vhd.BLOCK_BYTES)


async def all_indexes(disk: StoredDisk) -> list[int]:
    """Return the indexes of all blocks with data. Raises Damaged if the manifest states another number."""
    indexes = await disk.indexes()
    if len(indexes) != disk.block_count:
        raise Damaged(f"the backup's disk has {len(indexes):,} blocks, but its manifest states {disk.block_count:,}")
    return indexes


async def read_blocks(disk: StoredDisk, indexes: list[int]) -> Blocks:
    """Yield these blocks, in this order."""
    for batch in batches(indexes):
        for block in zip(batch, await gather(disk.block, batch), strict=True):
            yield block


async def find_damage(disk: StoredDisk, progress: Progress) -> Damage | None:
    """Fetch and check every block, and return the first one that fails."""
    found: list[Damage] = []
    done_count = 0

    async def check(index: int) -> None:
        nonlocal done_count
        try:
            await disk.block(index)
        except Damaged as error:
            found.append(Damage(index, str(error)))
            raise
        done_count += 1
        progress(min(1.0, done_count / max(1, disk.block_count)))

    for first in range(0, blocks_in(disk.size_bytes), tree.LEAF_BLOCKS):
        try:
            await for_each(check, await disk.indexes(first, first + tree.LEAF_BLOCKS))
        except Damaged as error:
            return found[0] if found else Damage(first, str(error))
        await trio.lowlevel.checkpoint()
    return None


class _Differs(Exception):
    """Ends a comparison."""


async def has_content(disk: StoredDisk, blocks: Blocks) -> bool:
    """Tell whether these blocks, with zeros between them, are the backup's disk."""
    count = 0

    async def compare(block: tuple[int, bytes]) -> None:
        nonlocal count
        index, data = block
        if data != vhd.ZEROS:
            if not await disk.matches(index, data):
                raise _Differs
            count += 1

    try:
        await for_each(compare, blocks)
    except _Differs:
        return False
    return count == disk.block_count

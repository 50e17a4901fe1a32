"""Backups of tiny blocks: a pool with one volume that tracks changes, and a store in memory whose clock a test turns."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager
from typing import Any
from unittest.mock import patch

import trio

from scheduler.backups import repository, tree, vhd
from scheduler.backups.errors import Missing, MissingKey
from scheduler.backups.repository import Repository
from scheduler.backups.sealing import PLAIN, BackupKey
from scheduler.drivers.capabilities import ReadAt
from scheduler.drivers.hypervisor import DiskFacts, Gone, ImageFormat, Refused, TryAgain
from scheduler.lifecycle.backups import list_export
from scheduler.testing.hypervisor_memory import MemoryHypervisor

SLICE_BYTES = 512
BLOCK_BYTES = tree.SLICES * SLICE_BYTES
DISK_BYTES = 1 << 20
LEAF_BLOCKS = 2
BRANCH_LEAVES = 2
KEYS = tuple(BackupKey(f"{number:016x}", bytes([number]) * 32) for number in (1, 2))

Content = dict[int, int]
"""The byte that fills each slice of a disk. Slices of zeros are left out."""


@contextmanager
def small_blocks() -> Iterator[None]:
    """Blocks that cost nothing to hash, and pages that a few of them fill."""
    sizes = {"BLOCK_BYTES": BLOCK_BYTES, "ZEROS": bytes(BLOCK_BYTES)}
    pages = {"LEAF_BLOCKS": LEAF_BLOCKS, "BRANCH_LEAVES": BRANCH_LEAVES}
    with (
        patch.multiple(repository, **sizes),
        patch.multiple(vhd, **sizes),
        patch.multiple(list_export, BLOCK_BYTES=BLOCK_BYTES),
        patch.multiple(tree, SLICE_BYTES=SLICE_BYTES, _ZEROS=bytes(SLICE_BYTES), **pages),
    ):
        yield


def bytes_of(content: Content, offset: int, length: int) -> bytes:
    slices = range(offset // SLICE_BYTES, (offset + length) // SLICE_BYTES)
    return b"".join(bytes([content.get(index, 0)]) * SLICE_BYTES for index in slices)


def blocks_of(content: Content) -> dict[int, bytes]:
    """The blocks that have data."""
    indexes = sorted({index // tree.SLICES for index in content})
    return {index: bytes_of(content, index * BLOCK_BYTES, BLOCK_BYTES) for index in indexes}


async def restored(store: Any, source_id: str, backup_id: str) -> dict[int, bytes]:
    """The blocks of a backup's first disk. Raises Damaged."""
    stored = Repository(store, source_id)
    image = stored.image(await stored.read_manifest(backup_id), 0)
    return {index: data async for index, data in image.blocks()}


class TrackingPool(MemoryHypervisor):
    """A pool with one volume. `snapshots` keeps the content of every snapshot that was ever taken."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.backups = self
        self.content: Content = {}
        self.snapshots: dict[str, Content] = {}
        self._written: list[int] = []
        self._marks: dict[str, int] = {}

    def write(self, slice_index: int, value: int, *, is_tracked: bool = True) -> None:
        self.content[slice_index] = value
        if not value:
            del self.content[slice_index]
        if is_tracked:
            self._written.append(slice_index)

    def lose_tracking(self) -> None:
        self._marks.clear()

    async def track_changes(self, disk_id: str) -> str:
        return ""

    async def changed_blocks(self, older: str, newer: str, block_bytes: int) -> list[int]:
        if older not in self._marks or newer not in self._marks:
            raise Refused("the changes are not known")
        written = self._written[self._marks[older] : self._marks[newer]]
        return sorted({index * SLICE_BYTES // block_bytes for index in written})

    async def drop_data(self, snapshot_id: str) -> None:
        await self.delete_disk(snapshot_id)

    async def snapshot_disk(self, disk_id: str, snapshot_id: str, name: str) -> DiskFacts:
        facts = await super().snapshot_disk(disk_id, snapshot_id, name)
        self.snapshots[snapshot_id] = dict(self.content)
        self._marks[snapshot_id] = len(self._written)
        return facts

    @asynccontextmanager
    async def open_snapshot(self, snapshot_id: str) -> AsyncIterator[ReadAt]:
        content = self._content_of(snapshot_id)

        async def read(offset: int, length: int) -> bytes:
            return bytes_of(content, offset, length)

        yield read

    def export_disk(self, disk_id: str, image_format: ImageFormat) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        data = blocks_of(self._content_of(disk_id))

        async def blocks() -> vhd.Blocks:
            for block in data.items():
                yield block

        return vhd.VhdImage(DISK_BYTES, list(data), blocks).open()

    def _content_of(self, snapshot_id: str) -> Content:
        if snapshot_id not in self.snapshots:
            raise Gone(snapshot_id)
        return self.snapshots[snapshot_id]


class MemoryStore:
    """A `BackupStore`. `requests` counts the calls of each method, and the names that listings return."""

    def __init__(self, now_s: Callable[[], float] = lambda: 0.0) -> None:
        self.objects: dict[str, bytes] = {}
        self.locks: dict[str, float] = {}
        self.requests: Counter[str] = Counter()
        self.in_force = PLAIN
        self.before: Callable[[str, str], None] = lambda method, name: None
        """Called before each request. It may raise."""
        self._now_s = now_s

    async def _begin(self, method: str, name: str) -> None:
        await trio.lowlevel.checkpoint()
        self.before(method, name)
        self.requests[method] += 1

    async def put(self, name: str, data: bytes, *, locked_until_s: float = 0.0, only_new: bool = False) -> None:
        await self._begin("put", name)
        if only_new and name in self.objects:
            raise TryAgain(f"{name} exists")
        self.locks[name] = max(locked_until_s, self.locks.get(name, 0.0) if name in self.objects else 0.0)
        self.objects[name] = data

    async def get(self, name: str, *, certain: bool = True) -> bytes | None:
        await self._begin("get", name)
        return self.objects.get(name)

    async def lock(self, name: str, until_s: float) -> None:
        await self._begin("lock", name)
        if name not in self.objects:
            raise Missing(name)
        self.locks[name] = max(until_s, self.locks.get(name, 0.0))

    async def delete(self, name: str, confirm: Any = None) -> bool:
        await self._begin("delete", name)
        if confirm is not None:
            await confirm()
        if self.locks.get(name, 0.0) > self._now_s():
            return False
        self.objects.pop(name, None)
        self.locks.pop(name, None)
        return True

    async def names(self, prefix: str) -> list[str]:
        return list(await self.sizes(prefix))

    async def sizes(self, prefix: str) -> dict[str, int]:
        await self._begin("list", prefix)
        found = {name: len(data) for name, data in sorted(self.objects.items()) if name.startswith(prefix)}
        self.requests["listed"] += len(found)
        return found

    async def current_key(self) -> BackupKey:
        return self.in_force

    async def key(self, key_id: str) -> BackupKey:
        for key in (PLAIN, *KEYS):
            if key.id == key_id:
                return key
        raise MissingKey(key_id)

    async def lock_key(self, key_id: str, until_s: float) -> None:
        self.locks[key_id] = max(until_s, self.locks.get(key_id, 0.0))

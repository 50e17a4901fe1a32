"""The backups of one server or volume in the object store.

Problem: a nightly backup must cost what changed, any backup must be deletable, and locked objects cannot be rewritten.

Idea: a disk is cut into blocks, each stored once under its SHA-256, compressed. A manifest lists all blocks of a backup, so
none depends on another (docs/decisions/backups-are-lists-of-blocks.md).

    blocks/SOURCE/SHA256      a Zstandard frame
    manifests/SOURCE/BACKUP   see `scheduler.backups.manifest`

Invariants:
- Every block that is read is checked against its name.
- A manifest is written after its blocks and deleted before them.
- A backup reuses only blocks that a good backup names. Any other may be half-way through a deletion, and is written anew.
- `collect_garbage` deletes a block only after its caller has confirmed that no backup of the source has begun meanwhile.
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Protocol, TypeAlias, TypeVar

import trio

from scheduler.backups.manifest import BlockMap, Damaged, Manifest, decode, encode
from scheduler.backups.vhd import BLOCK_BYTES, ZEROS, Blocks, VhdImage
from scheduler.drivers.hypervisor import Progress
from scheduler.formats.zstd import zstd

T = TypeVar("T")
R = TypeVar("R")
Confirm: TypeAlias = Callable[[], Awaitable[None]]
"""Raises if the caller may no longer delete."""

BLOCKS_AT_ONCE: Final = 8
"""Hides the store's latency, and bounds the memory of a transfer."""


class BackupStore(Protocol):
    """Objects by name. Every method raises TryAgain while the store cannot answer for certain."""

    async def put(self, name: str, data: bytes) -> None:
        """Store it durably. No deletion that began earlier removes it."""
        ...

    async def get(self, name: str, *, certain: bool = True) -> bytes | None:
        """Return an object's content, or None if there is no such object.

        Unless `certain`, any replica may answer, though the object may be deleted.
        """
        ...

    async def lock(self, name: str, until_s: float) -> None:
        """Keep anybody from deleting an object before `until_s`. This never shortens a lock."""
        ...

    async def delete(self, name: str, confirm: Confirm | None = None) -> bool:
        """Whether it is gone: False if it is locked. Deletes only what was stored before `confirm` returned."""
        ...

    async def names(self, prefix: str) -> list[str]:
        """All names that begin with `prefix`."""
        ...


@dataclass
class Written:
    blocks: dict[int, bytes] = field(default_factory=dict)
    read_bytes: int = 0
    stored_bytes: int = 0


class Repository:
    """Reads and writes the blocks and manifests of one server or volume."""

    def __init__(self, store: BackupStore, source_id: str) -> None:
        self._store = store
        self._blocks = f"blocks/{source_id}/"
        self._manifests = f"manifests/{source_id}/"

    async def write_disk(
        self, blocks: Blocks, onto: BlockMap, known: set[bytes], progress: Progress, *, reusable: Collection[bytes] = ()
    ) -> Written:
        """Store blocks that replace those of `onto`. Digests in `known` count as stored, and new ones are added to it.
        Those in `reusable`, which a good backup must name, are stored only if they are damaged. `progress` is told the
        number of blocks."""
        written = Written(dict(onto))

        async def write(block: tuple[int, bytes]) -> None:
            index, data = block
            written.read_bytes += len(data)
            if data == ZEROS:
                written.blocks.pop(index, None)
                return
            digest = written.blocks[index] = await digest_of(data)
            if digest not in known:
                known.add(digest)
                if not (digest in reusable and await self._is_whole(digest)):
                    packed = await trio.to_thread.run_sync(zstd.compress, data)
                    await self._store.put(self._blocks + digest.hex(), packed)
                    written.stored_bytes += len(packed)

        batch: list[tuple[int, bytes]] = []
        async with aclosing(blocks):
            async for block in blocks:
                batch.append(block)
                if len(batch) == BLOCKS_AT_ONCE:
                    await gather(write, batch)
                    batch.clear()
                    progress(written.read_bytes // BLOCK_BYTES)
        await gather(write, batch)
        return written

    async def take_blocks(
        self,
        digests: Collection[bytes],
        reusable: Collection[bytes],
        fetch: Callable[[bytes], Awaitable[bytes]],
        progress: Progress,
    ) -> None:
        """Store these blocks and read them back. `fetch` gives one that is not whole here, compressed and checked.

        One that is here but not `reusable`, which a manifest must name, is written again from itself. Raises Damaged.
        """

        async def take(digest: bytes) -> None:
            name = self._blocks + digest.hex()
            packed = await self._store.get(name) or b""
            try:
                await trio.to_thread.run_sync(unpack_block, packed, digest)
                if digest in reusable:
                    return
            except Damaged:
                packed = await fetch(digest)
            await self._store.put(name, packed)
            await self._read_block(digest)

        for number, batch in enumerate(batches(await _ordered(digests))):
            progress(number * BLOCKS_AT_ONCE / len(digests))
            await gather(take, batch)

    async def _is_whole(self, digest: bytes) -> bool:
        try:
            await self._read_block(digest)
        except Damaged:
            return False
        return True

    async def _read_block(self, digest: bytes, *, certain: bool = True) -> bytes:
        packed = await self._store.get(self._blocks + digest.hex(), certain=certain)
        if packed is None:
            raise Damaged(f"block {digest.hex()[:16]} of the backup is missing")
        return await trio.to_thread.run_sync(unpack_block, packed, digest)

    async def verify(self, digests: Collection[bytes], progress: Progress) -> None:
        """Read these blocks. Raises Damaged."""
        for number, batch in enumerate(batches(await _ordered(digests))):
            progress(number * BLOCKS_AT_ONCE / len(digests))
            await gather(self._read_block, batch)

    async def read(self, manifest: Manifest, disk_index: int, offset: int, length: int) -> bytes:
        """Read a range of a disk from any replica. Blocks that the manifest does not list are zeros. Raises Damaged."""
        first, start = divmod(offset, BLOCK_BYTES)
        last = (offset + length - 1) // BLOCK_BYTES
        blocks = []
        for index in range(first, last + 1):
            digest = manifest.blocks[disk_index].get(index)
            blocks.append(ZEROS if digest is None else await self._read_block(digest, certain=False))
        return b"".join(blocks)[start : start + length]

    def image(self, manifest: Manifest, disk_index: int) -> VhdImage:
        """A disk as a pool imports it. Reading it raises Damaged. Any replica will do, since each block is checked."""
        digests = manifest.blocks[disk_index]
        indexes = sorted(digests)

        async def blocks() -> Blocks:
            for batch in batches(indexes):
                found = await gather(partial(self._read_block, certain=False), [digests[index] for index in batch])
                for block in zip(batch, found, strict=True):
                    yield block

        return VhdImage(manifest.record.disks[disk_index].size_bytes, indexes, blocks)

    async def write_manifest(self, manifest: Manifest) -> None:
        """Store a backup's manifest. From then on the backup exists."""
        await self._store.put(self._manifests + manifest.record.id, await trio.to_thread.run_sync(encode, manifest))

    async def has_manifest(self, backup_id: str) -> bool:
        """Whether the backup exists, whole or not."""
        return await self._store.get(self._manifests + backup_id) is not None

    async def stored_digests(self) -> set[bytes]:
        """The digests of all blocks that are listed. None is read."""
        return {bytes.fromhex(name.removeprefix(self._blocks)) for name in await self._store.names(self._blocks)}

    async def read_manifest(self, backup_id: str, *, certain: bool = True) -> Manifest:
        """Fetch and decode a backup's manifest. Raises Damaged. A restore needs no `certain` answer."""
        data = await self._store.get(self._manifests + backup_id, certain=certain)
        if data is None:
            raise Damaged(f"the manifest of backup {backup_id} is missing")
        return await trio.to_thread.run_sync(decode, data, backup_id)

    async def lock(self, manifest: Manifest, base: Manifest | None) -> None:
        """Lock a backup as its record says, leaving out blocks that `base` has locked for long enough."""
        until_s, digests = manifest.record.blocks_locked_until_s, manifest.digests()
        if base is not None and base.record.blocks_locked_until_s >= until_s:
            digests -= base.digests()
        for batch in batches(await _ordered(digests)):
            await gather(lambda digest: self._store.lock(self._blocks + digest.hex(), until_s), batch)
        await self._store.lock(self._manifests + manifest.record.id, manifest.record.locked_until_s)

    async def delete_manifest(self, backup_id: str) -> bool:
        """Whether it is gone: False if it is locked."""
        return await self._store.delete(self._manifests + backup_id)

    async def collect_garbage(self, recorded: Iterable[str], confirm: Confirm | None = None) -> bool:
        """Delete the blocks that no manifest names; False if locks keep some.

        Manifests that are not among the `recorded` backups count too: the database may be older than the store. Raises
        Damaged, before deleting anything, if a manifest cannot be read.
        """
        listed = {name.removeprefix(self._manifests) for name in await self._store.names(self._manifests)}
        unused = dict.fromkeys(await self._store.names(self._blocks))

        def keep(manifest: Manifest) -> None:
            for digest in manifest.digests():
                unused.pop(self._blocks + digest.hex(), None)

        for backup_id in sorted(listed.union(recorded)):
            await trio.to_thread.run_sync(keep, await self.read_manifest(backup_id))
        delete = partial(self._store.delete, confirm=confirm)
        gone = [await gather(delete, batch) for batch in batches(sorted(unused))]
        return all(map(all, gone))


async def stored_backups(store: BackupStore) -> list[tuple[str, str]]:
    """Return the source id and backup id of every manifest."""
    return [(name.split("/")[1], name.split("/")[2]) for name in await store.names("manifests/")]


async def digest_of(data: bytes) -> bytes:
    """The digest that names a block."""
    return (await trio.to_thread.run_sync(hashlib.sha256, data)).digest()


async def block_map(blocks: Blocks) -> BlockMap:
    """What a manifest would say of a disk."""
    async with aclosing(blocks):
        return {index: await digest_of(data) async for index, data in blocks if data != ZEROS}


def unpack_block(packed: bytes, digest: bytes) -> bytes:
    """Decompress a stored block, which is one frame. No more than a block is expanded. Raises Damaged."""
    frame = zstd.ZstdDecompressor()
    try:
        is_block = zstd.get_frame_info(packed).decompressed_size == BLOCK_BYTES
        data = frame.decompress(packed, BLOCK_BYTES + 1) if is_block else b""
    except zstd.ZstdError:
        data = b""
    is_whole = frame.eof and not frame.unused_data
    if not is_whole or hashlib.sha256(data).digest() != digest:
        raise Damaged(f"block {digest.hex()[:16]} of the backup does not match its checksum")
    return data


async def _ordered(digests: Collection[bytes]) -> list[bytes]:
    """Sort the digests in a thread, in parts: one sort of a full disk's four million would stop all threads for many
    seconds.
    """

    def work() -> list[bytes]:
        parts: list[list[bytes]] = [[] for _ in range(256)]
        for digest in digests:
            parts[digest[0]].append(digest)
        return [digest for part in parts for digest in sorted(part)]

    return await trio.to_thread.run_sync(work)


def batches(items: Sequence[T]) -> Iterable[Sequence[T]]:
    """Split the items into batches of the size that a transfer works on at once."""
    return (items[start : start + BLOCKS_AT_ONCE] for start in range(0, len(items), BLOCKS_AT_ONCE))


async def gather(work: Callable[[T], Awaitable[R]], items: Sequence[T]) -> list[R]:
    """The results in order. The first error is raised as itself, not in a group, once all have ended."""
    results: dict[int, R] = {}
    errors: list[Exception] = []

    async def run(position: int) -> None:
        try:
            results[position] = await work(items[position])
        except Exception as error:
            errors.append(error)

    async with trio.open_nursery() as nursery:
        for position in range(len(items)):
            nursery.start_soon(run, position)
    if errors:
        raise errors[0]
    return [results[position] for position in range(len(items))]

"""The backups of one server or volume in the object store, in both formats.

    manifests/SOURCE/BACKUP      see `scheduler.backups.manifest`
    data/SOURCE/BACKUP/TAG       format 2: patches and pages (docs/decisions/backups-are-trees-of-patches.md)
    blocks/SOURCE/SHA256         format 1: a Zstandard frame (docs/decisions/backups-are-lists-of-blocks.md)
    pins/SOURCE/BACKUP/HOLDER    empty

New backups have format 1 only until `ringstead upgrade finish`; a recovery writes it later too.
`scheduler.backups.transfer` writes format 2.

Invariants:
- Every block that is read is checked against its digest.
- A manifest is written after its data and deleted before it.
- A backup reuses only data that another backup names. Any other may be half-way through a deletion, and is written anew.
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import aclosing
from dataclasses import dataclass, field
from functools import partial

import trio

from scheduler.backups import locks
from scheduler.backups.collector import Collector
from scheduler.backups.errors import Damaged, Missing
from scheduler.backups.manifest import BlockMap, Manifest, decode, encode, key_id_of, manifest_name
from scheduler.backups.parallel import BLOCKS_AT_ONCE as BLOCKS_AT_ONCE
from scheduler.backups.parallel import R as R
from scheduler.backups.parallel import T as T
from scheduler.backups.parallel import batches as batches
from scheduler.backups.parallel import for_each
from scheduler.backups.parallel import gather as gather
from scheduler.backups.sealing import PLAIN, BackupKey
from scheduler.backups.store import BackupStore as BackupStore
from scheduler.backups.store import Confirm
from scheduler.backups.stored_disks import BackupImage, DiskOrigin, ListedDisk, StoredDisk, TreeDisk
from scheduler.backups.tree import Ref, data_prefix
from scheduler.backups.tree_reader import Census, TreeReader, store_loader
from scheduler.backups.vhd import BLOCK_BYTES, ZEROS, Blocks
from scheduler.drivers.hypervisor import Progress
from scheduler.formats.zstd import zstd


@dataclass
class Written:
    blocks: dict[int, bytes] = field(default_factory=dict)
    read_bytes: int = 0
    stored_bytes: int = 0


class Repository:
    """Reads and writes the data and manifests of one server or volume. Methods raise TryAgain and MissingKey."""

    def __init__(self, store: BackupStore, source_id: str) -> None:
        self.store = store
        self.source_id = source_id
        self.block_prefix = f"blocks/{source_id}/"
        self.manifest_prefix = manifest_name(source_id, "")
        self._pin_prefix = f"pins/{source_id}/"

    # ------------------------------------------------------------------------------------------------------- manifests

    async def write_manifest(self, manifest: Manifest, *, only_new: bool = False) -> None:
        """Store a backup's manifest. From then on the backup exists. With `only_new` it never replaces one."""
        data = await trio.to_thread.run_sync(encode, manifest, await self._key(manifest.key_id))
        await self.store.put(self.manifest_prefix + manifest.record.id, data, only_new=only_new)

    async def has_manifest(self, backup_id: str) -> bool:
        """Whether the backup exists, whole or not."""
        return await self.store.get(self.manifest_prefix + backup_id) is not None

    async def read_manifest(self, backup_id: str, *, certain: bool = True) -> Manifest:
        """Fetch and decode a backup's manifest. Raises Damaged. A restore needs no `certain` answer."""
        manifest, _ = await self.read_sized_manifest(backup_id, certain=certain)
        return manifest

    async def read_sized_manifest(self, backup_id: str, *, certain: bool = True) -> tuple[Manifest, int]:
        """Return a manifest like `read_manifest`, and the bytes that it takes in the store."""
        data = await self.store.get(self.manifest_prefix + backup_id, certain=certain)
        if data is None:
            raise Missing(f"the manifest of backup {backup_id} is missing")
        key = await self._key(await trio.to_thread.run_sync(key_id_of, data))
        return await trio.to_thread.run_sync(decode, data, backup_id, self.source_id, key), len(data)

    async def is_encrypted(self, backup_id: str) -> bool:
        """Tell whether a backup names a secret key. Its manifest is not parsed. Raises Missing."""
        data = await self.store.get(self.manifest_prefix + backup_id, certain=False)
        if data is None:
            raise Missing(f"the manifest of backup {backup_id} is missing")
        return await trio.to_thread.run_sync(key_id_of, data) not in ("", PLAIN.id)

    async def delete_manifest(self, backup_id: str, confirm: Confirm | None = None) -> bool:
        """Whether it is gone: False if it is locked."""
        return await self.store.delete(self.manifest_prefix + backup_id, confirm)

    async def _key(self, key_id: str) -> BackupKey:
        return PLAIN if key_id in ("", PLAIN.id) else await self.store.key(key_id)

    # --------------------------------------------------------------------------------------------------------- reading

    async def tree_reader(self, manifest: Manifest, *, certain: bool) -> TreeReader:
        """Return a reader with the key of a manifest of format 2."""
        return TreeReader(self.source_id, store_loader(self.store, await self._key(manifest.key_id), certain=certain))

    async def disk(self, manifest: Manifest, disk_index: int, *, certain: bool = False) -> StoredDisk:
        """Open a disk of a backup. Unless `certain`, any replica will do, since each block is checked."""
        size_bytes = manifest.record.disks[disk_index].size_bytes
        if manifest.has_trees:
            return TreeDisk(await self.tree_reader(manifest, certain=certain), manifest.trees[disk_index], size_bytes)
        return ListedDisk(manifest.blocks[disk_index], size_bytes, partial(self._read_block, certain=certain))

    async def open_disk(self, backup_id: str, disk_index: int, *, certain: bool = False) -> StoredDisk:
        """Read a backup's manifest, and open one of its disks like `disk`. Raises Damaged."""
        return await self.disk(await self.read_manifest(backup_id, certain=certain), disk_index, certain=certain)

    async def read(self, manifest: Manifest, disk_index: int, offset: int, length: int) -> bytes:
        """Read a range of a disk from any replica. Beyond its end are zeros. Raises Damaged."""
        disk = await self.disk(manifest, disk_index)
        first, start = divmod(offset, BLOCK_BYTES)
        last = (offset + length - 1) // BLOCK_BYTES
        blocks = [await disk.block(index) for index in range(first, last + 1)]
        return b"".join(blocks)[start : start + length]

    def image(self, manifest: Manifest, disk_index: int) -> BackupImage:
        """A disk as a pool imports it. Reading it raises Damaged."""
        count = manifest.trees[disk_index].block_count if manifest.has_trees else len(manifest.blocks[disk_index])
        origin = DiskOrigin(self.source_id, manifest.record.id, disk_index)
        size_bytes = manifest.record.disks[disk_index].size_bytes
        return BackupImage(origin, size_bytes, count, partial(self.disk, manifest, disk_index))

    async def census(self) -> Callable[[Manifest], Awaitable[int]]:
        """List the source's data, and return what counts the objects that a backup lacks of it. That raises Damaged."""
        digests = await self.stored_digests()
        census = Census(set(await self.store.names(data_prefix(self.source_id))))

        async def missing_count(manifest: Manifest) -> int:
            if not manifest.has_trees:
                return len(manifest.digests() - digests)
            reader = await self.tree_reader(manifest, certain=True)
            return sum([await census.missing_count(reader, disk) for disk in manifest.trees])

        return missing_count

    # -------------------------------------------------------------------------------------------------- locks and pins

    async def lock(self, manifest: Manifest, base: Manifest | None) -> None:
        """Lock a backup as its manifest says, leaving out blocks that a `base` of format 1 has locked for long enough.

        Tasks lock format 2 in separate steps. Code for an earlier release calls this with any manifest that it has read.
        """
        until_s = manifest.record.blocks_locked_until_s
        if manifest.has_trees:
            await self.lock_trees(manifest, covered=0)
        else:
            digests = manifest.digests()
            if base is not None and base.record.blocks_locked_until_s >= until_s:
                digests -= base.digests()
            for batch in batches(await _ordered(digests)):
                await gather(lambda digest: self.store.lock(self.block_prefix + digest.hex(), until_s), batch)
        await self.lock_manifest(manifest)

    async def lock_manifest(self, manifest: Manifest) -> None:
        await self.store.lock(self.manifest_prefix + manifest.record.id, manifest.record.locked_until_s)

    async def lock_trees(self, manifest: Manifest, *, covered: int) -> None:
        """Lock the key, and the objects above the number `covered`, as `Manifest.locks` says. Raises Damaged."""
        reader = await self.tree_reader(manifest, certain=True)
        await self.store.lock_key(manifest.key_id, locks.locked_until_s(manifest.locks, 0))
        for disk in manifest.trees:
            await for_each(partial(self._lock_object, manifest), reader.refs(disk, lambda ref: ref.number > covered))

    async def _lock_object(self, manifest: Manifest, ref: Ref) -> None:
        """Lock one object as `Manifest.locks` says, if that covers it. Raises Missing."""
        if until_s := locks.locked_until_s(manifest.locks, ref.number):
            await self.store.lock(ref.name(self.source_id), until_s)

    async def pin(self, backup_id: str, holder: str) -> None:
        """Keep a backup's manifest and data, even after its deletion.

        Only a task that names the backup can be sure that no deletion is under way.
        """
        await self.store.put(f"{self._pin_prefix}{backup_id}/{holder}", b"")

    async def unpin(self, backup_id: str, holder: str) -> None:
        """Remove a pin, if it is there."""
        await self.store.delete(f"{self._pin_prefix}{backup_id}/{holder}")

    async def pinned(self) -> set[str]:
        """Return the ids of the backups that have a pin."""
        return {name.split("/")[2] for name in await self.store.names(self._pin_prefix)}

    async def collect_garbage(self, recorded: Iterable[str], confirm: Confirm | None = None) -> bool:
        """Delete the data that no manifest names; False if locks keep some. See `Collector.sweep`."""
        return (await Collector(self, set(recorded), confirm).sweep()).is_clean

    # -------------------------------------------------------------------------------------------- blocks of format 1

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
                    await self.store.put(self.block_prefix + digest.hex(), packed)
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
        locked_until_s: Mapping[bytes, float] | None = None,
    ) -> None:
        """Store these blocks and read them back. `fetch` gives one that is not whole here, compressed and checked.

        One that is here but not `reusable`, which a manifest must name, is written again from itself. One that is
        written gets its lock from `locked_until_s`. Raises Damaged.
        """
        ends_s = locked_until_s or {}

        async def take(digest: bytes) -> None:
            name = self.block_prefix + digest.hex()
            packed = await self.store.get(name) or b""
            try:
                await trio.to_thread.run_sync(unpack_block, packed, digest)
                if digest in reusable:
                    return
            except Damaged:
                packed = await fetch(digest)
            await self.store.put(name, packed, locked_until_s=ends_s.get(digest, 0.0))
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
        packed = await self.store.get(self.block_prefix + digest.hex(), certain=certain)
        if packed is None:
            raise Missing(f"block {digest.hex()[:16]} of the backup is missing")
        return await trio.to_thread.run_sync(unpack_block, packed, digest)

    async def verify(self, digests: Collection[bytes], progress: Progress) -> None:
        """Read these blocks. Raises Damaged."""
        for number, batch in enumerate(batches(await _ordered(digests))):
            progress(number * BLOCKS_AT_ONCE / len(digests))
            await gather(self._read_block, batch)

    async def stored_digests(self) -> set[bytes]:
        """The digests of all blocks that are listed. None is read."""
        names = await self.store.names(self.block_prefix)
        return {bytes.fromhex(name.removeprefix(self.block_prefix)) for name in names}


async def stored_backups(store: BackupStore) -> list[tuple[str, str]]:
    """Return the source id and backup id of every manifest."""
    return [(name.split("/")[1], name.split("/")[2]) for name in await store.names("manifests/")]


async def stored_pins(store: BackupStore) -> list[tuple[str, str, str]]:
    """Return the source id, the backup id and the holder of every pin."""
    parts = (name.split("/", 3) for name in await store.names("pins/"))
    return [(source_id, backup_id, holder) for _, source_id, backup_id, holder in parts]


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

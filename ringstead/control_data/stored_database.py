"""The scheduler's database in the object store: blocks, and a head that lists them and names the active controller.

Problem: a copy must be made every second, cost little, and be whole whenever its writer dies.

Idea: shadow paging. Each block has two slots. A changed block goes to the slot that the head does not list, and one
conditional write of the head switches to all new blocks. Slots carry the term of their writer, so a controller that was
replaced cannot overwrite its successor's blocks.

With automatic failover the head also names a journal of later changes (journal.py), and the lease is renewed by a
heartbeat beside it. Neither locks the head, so a controller that dies seldom leaves a lock for its successor to wait for.

Rejected: blocks named by their content (several deletions a second, each a tombstone for two weeks).

Invariants: the head is a stored record (`proxy.store.records.stored`), so it never goes back and is written only if
unchanged; blocks are encrypted, and checked against the head's digests.
"""

from __future__ import annotations

import io
import zlib
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import BinaryIO, Final, NamedTuple, TypeVar

import msgpack
import trio
import xxhash

from proxy.store.encryption.sealing import Sealer
from proxy.store.model import NoSuchContainer, NoSuchObject, PutObjectRequest, Unavailable
from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from proxy.store.records.ballots import Ballots
from proxy.store.records.stored import is_locked
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesBody
from ringstead.control_data.journal import Journal
from ringstead.errors import RingsteadError
from ringstead_common.cluster_keys import ClusterKeys

T = TypeVar("T")

CONTAINER: Final = b"\x00scheduler-database"
BLOCK_BYTES: Final = 96 * 1024
"""Small enough to be written in one message."""
BLOCKS_AT_ONCE: Final = 16
"""They share the devices' syncs. This also bounds the memory that a copy takes."""
FORMAT: Final = 1
JOURNAL_FORMAT: Final = 2
"""The format of a head with a journal or a heartbeat. Release 0.3 can't read it."""
_HEAD: Final = ObjectName(RESERVED_ACCOUNT, CONTAINER, b"head")
_CHANGED: Final = "the scheduler's database changed while it was read; try again"


class Block(NamedTuple):
    """The place and digest of one piece of the image."""

    term: str
    number: int
    slot: int
    digest: bytes

    @property
    def name(self) -> bytes:
        """The name of the block's object."""
        return f"{self.term}/{self.number}.{self.slot}".encode()


@dataclass(frozen=True, slots=True)
class Head:
    """The newest complete copy, and the lease."""

    term: str
    """Random; new whenever another controller takes over, and at each start of one that keeps a journal."""
    token: str = ""
    """Random; new with every write. Whoever noted it before the write is the holder."""
    holder: str = ""
    """`TITLE on ADDRESS`."""
    lease_s: float = 0.0
    """The holder renews the lease within this time. 0: it has stopped."""
    automatic: bool = False
    """The holder stops by itself if it cannot renew the lease, so others may take over without an operator."""
    blocks: tuple[Block, ...] = ()
    etag: str = field(default="", compare=False)
    """Empty before the first write."""
    timestamp: int = field(default=0, compare=False)
    """The timestamp of its write. It is higher than that of every earlier head."""
    has_heartbeat: bool = False
    """The holder renews the lease without writing the head."""
    journal_id: int = 0
    """The id of the changes that follow the blocks; 0 if there is no journal."""
    complete: bool = False
    """Blocks and journal have every change that was answered or acted on."""
    failed_over: tuple[str, int] | None = None
    """The last holder that was replaced without having stopped, and when, in seconds since 1970."""

    @property
    def node(self) -> str:
        """The address of the holder's machine."""
        return self.holder.rpartition(" on ")[2]


def blocks_with(digests: Sequence[bytes], head: Head) -> tuple[Block, ...]:
    """The blocks of a new image: those of the head where nothing changed, free slots elsewhere."""
    blocks = []
    for number, digest in enumerate(digests):
        old = head.blocks[number] if number < len(head.blocks) else Block("", number, 1, b"")
        blocks.append(old if old.digest == digest else Block(head.term, number, 1 - old.slot, digest))
    return tuple(blocks)


def blocks_of(image: bytes, head: Head) -> tuple[Block, ...]:
    """`blocks_with` for an image in memory."""
    starts = range(0, len(image), BLOCK_BYTES)
    return blocks_with([xxhash.xxh3_128_digest(image[start : start + BLOCK_BYTES]) for start in starts], head)


class StoredDatabase:
    """The copy in one cluster's store. Methods raise StoreError."""

    def __init__(self, store: ObjectStore, cluster_key: bytes | ClusterKeys) -> None:
        self._store = store
        self._sealer = Sealer(cluster_key, b"ringstead scheduler database 1")
        self._ballots = Ballots(store.cluster)
        self._heartbeat = 0
        self._known: Head | None = None
        """The last head that was read or written. One with a heartbeat seldom changes, so it is not even fetched again."""
        self.journal = Journal(store.cluster, self._sealer, lambda index: _name(f"journal/{index}"))
        self.now_us = store.now_us

    async def head(self) -> Head | None:
        """Read the head record; None if no controller has written one. Raises RingsteadError for a later format."""
        known = self._known
        try:
            record = await self._store.records.read(
                _HEAD, known_etag=known.etag if known and known.has_heartbeat else ""
            )
        except Unavailable as error:
            if is_locked(error):
                raise
            raise Unavailable("too few devices answer to tell which controller is active") from error
        if record.data is None:
            return None
        if known and known.etag == record.etag:
            return known if known.has_heartbeat else replace(known, timestamp=record.timestamp)
        version, *values = msgpack.unpackb(record.data, use_list=False)
        if version not in (FORMAT, JOURNAL_FORMAT):
            raise RingsteadError(
                "the stored database was written by a later version of Ringstead; upgrade this machine"
            )
        term, token, holder, lease_s, automatic, blocks, *later = values
        blocks = tuple(Block(*block) for block in blocks)
        head = Head(term, token, holder, lease_s, automatic, blocks, record.etag, record.timestamp, *later)
        self._known = head
        return head

    async def write_head(self, head: Head) -> Head:
        """Replace the head that has `head.etag`. Raises PreconditionFailed if another controller was quicker."""
        values = head.term, head.token, head.holder, head.lease_s, head.automatic, head.blocks
        later = head.has_heartbeat, head.journal_id, head.complete, head.failed_over
        fields = (JOURNAL_FORMAT, *values, *later) if head.has_heartbeat or head.journal_id else (FORMAT, *values)
        record = await self._store.records.replace(_HEAD, head.etag, msgpack.packb(fields))
        head = replace(head, etag=record.etag, timestamp=record.timestamp)
        self._known = head if fields[0] == JOURNAL_FORMAT else Head(*values, record.etag, record.timestamp)
        return head

    async def heartbeat(self, head: Head) -> int:
        """A number that rises with each `write_heartbeat` of that head's term."""
        return await self._ballots.highest(_name(head.term)) if head.has_heartbeat else 0

    async def write_heartbeat(self, head: Head) -> None:
        """Tell a majority that the holder is alive. The heartbeat is a ballot: full devices take it, and reclaim it."""

        async def attempt(timestamp: int) -> None:
            self._heartbeat = timestamp
            await self._ballots.store(_name(head.term), timestamp)

        await self._ballots.bid(attempt, self._heartbeat)

    async def write_piece(self, block: Block, piece: bytes) -> bool:
        """Store a block's content. Returns whether a majority of its primaries has it, without handoffs."""
        data = self._sealer.seal(await trio.to_thread.run_sync(zlib.compress, piece, 1), block.name)
        info = await self._store.put_object(
            RESERVED_ACCOUNT, CONTAINER, block.name, BytesBody(data), PutObjectRequest(exempt=True)
        )
        return not info.consistency.degraded

    async def write_block(self, block: Block, image: bytes) -> bool:
        """`write_piece` for an image in memory."""
        start = block.number * BLOCK_BYTES
        return await self.write_piece(block, image[start : start + BLOCK_BYTES])

    async def discard(self, blocks: Sequence[Block]) -> None:
        """Delete both slots of blocks that the head no longer lists in either, all at the same time."""
        await for_each(self._delete, [block._replace(slot=slot) for block in blocks for slot in (0, 1)])

    async def _delete(self, block: Block) -> None:
        with suppress(NoSuchObject):
            await self._store.delete_object(RESERVED_ACCOUNT, CONTAINER, block.name)

    async def image(self, head: Head) -> bytes:
        """`fetch` into memory, for small databases."""
        image = io.BytesIO()
        await self.fetch(head, image)
        return image.getvalue()

    async def fetch(self, head: Head, image: BinaryIO) -> None:
        """Write the database that the head lists to a file. Raises Unavailable if it was overwritten meanwhile.

        Blocks that the file has already are not read again, so a second attempt costs only what has changed.
        """
        await self.fetch_blocks(head, image)
        await self.journal.replay(head.journal_id, image)
        if head.journal_id and ((now := await self.head()) is None or now.journal_id != head.journal_id):
            raise Unavailable(_CHANGED)

    async def fetch_blocks(self, head: Head, image: BinaryIO) -> None:
        """`fetch` without the journal."""
        missing = await trio.to_thread.run_sync(_missing_blocks, head.blocks, image)
        for batch in batches(missing):
            sealed = await for_each(self._read_block, batch)
            await trio.to_thread.run_sync(self._put_into, image, batch, sealed)

    async def is_whole(self, head: Head) -> bool:
        """Whether the store has every block that the head lists. A loss of disks may leave the head and some of them."""
        try:
            for batch in batches(head.blocks):
                sealed = await for_each(self._read_block, batch)
                if None in map(self._piece, batch, sealed):
                    break
            else:
                return bool(head.blocks)
        except (NoSuchObject, NoSuchContainer):
            pass
        if await self.head() != head:
            raise Unavailable(_CHANGED)
        return False

    def _piece(self, block: Block, sealed: bytes) -> bytes | None:
        """A block's content; None if its slot holds another."""
        piece = zlib.decompress(self._sealer.open(sealed, block.name))
        return piece if xxhash.xxh3_128_digest(piece) == block.digest else None

    async def _read_block(self, block: Block) -> bytes:
        _, data = await self._store.read_object(RESERVED_ACCOUNT, CONTAINER, block.name)
        return bytes(data)

    def _put_into(self, image: BinaryIO, blocks: Sequence[Block], sealed: Sequence[bytes]) -> None:
        for block, data in zip(blocks, sealed, strict=True):
            if (piece := self._piece(block, data)) is None:
                raise Unavailable(_CHANGED)
            image.seek(block.number * BLOCK_BYTES)
            image.write(piece)
            if len(piece) < BLOCK_BYTES:
                image.truncate()


def _missing_blocks(blocks: Sequence[Block], image: BinaryIO) -> list[Block]:
    """Cut off what the file has beyond the blocks, and return those that it lacks. Blocks."""
    image.truncate(min(image.seek(0, io.SEEK_END), len(blocks) * BLOCK_BYTES))
    image.seek(0)
    return [block for block in blocks if xxhash.xxh3_128_digest(image.read(BLOCK_BYTES)) != block.digest]


def batches(blocks: Sequence[Block]) -> list[Sequence[Block]]:
    """Split blocks into the groups that are read, written or deleted at the same time."""
    return [blocks[start : start + BLOCKS_AT_ONCE] for start in range(0, len(blocks), BLOCKS_AT_ONCE)]


async def for_each(step: Callable[[Block], Awaitable[T]], blocks: Sequence[Block]) -> list[T]:
    """Run a step for all blocks at the same time. When all have ended, return the results or raise the first error."""
    results: dict[Block, T] = {}
    errors: list[Exception] = []

    async def run(block: Block) -> None:
        try:
            results[block] = await step(block)
        except Exception as error:
            errors.append(error)

    async with trio.open_nursery() as nursery:
        for block in blocks:
            nursery.start_soon(run, block)
    if errors:
        raise errors[0]
    return [results[block] for block in blocks]


def _name(text: str) -> ObjectName:
    return ObjectName(RESERVED_ACCOUNT, CONTAINER, text.encode())

"""The scheduler's database in the object store: blocks, and a head that lists them and names the active controller.

Problem: a copy must be made every second, cost little, and be whole whenever its writer dies.

Idea: shadow paging. Each block has two slots. A changed block goes to the slot that the head does not list, and one
conditional write of the head switches to all new blocks. Slots carry the term of their writer, so a controller that was
replaced cannot overwrite its successor's blocks.

Rejected: blocks named by their content (several deletions a second, each a tombstone for two weeks).

Invariants: the head is a stored record (`proxy.store.records.stored`), so it never goes back and is written only if
unchanged; blocks are encrypted, and checked against the head's digests.
"""

from __future__ import annotations

import zlib
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

import msgpack
import xxhash

from proxy.store.model import NoSuchObject, PutObjectRequest, Unavailable
from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from proxy.store.records.stored import is_locked
from proxy.store.sealing import Sealer
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesBody
from ringstead.errors import RingsteadError

CONTAINER: Final = b"\x00scheduler-database"
BLOCK_BYTES: Final = 96 * 1024
"""Small enough to be written in one message."""
FORMAT: Final = 1
_HEAD: Final = ObjectName(RESERVED_ACCOUNT, CONTAINER, b"head")


class Block(NamedTuple):
    """Where one piece of the image is."""

    term: str
    number: int
    slot: int
    digest: bytes

    @property
    def name(self) -> bytes:
        """Its object."""
        return f"{self.term}/{self.number}.{self.slot}".encode()


@dataclass(frozen=True, slots=True)
class Head:
    """The newest complete copy, and the lease."""

    term: str
    """Random; new whenever another controller takes over."""
    token: str = ""
    """Random; new with every write. Whoever noted it before the write is the holder."""
    holder: str = ""
    """For people."""
    lease_s: float = 0.0
    """The holder writes again within this time. 0: it has stopped."""
    automatic: bool = False
    """The holder stops by itself if it cannot renew the lease, so others may take over without an operator."""
    blocks: tuple[Block, ...] = ()
    etag: str = field(default="", compare=False)
    """Empty before the first write."""


def blocks_of(image: bytes, head: Head) -> tuple[Block, ...]:
    """The blocks of a new image: those of the head where nothing changed, free slots elsewhere."""
    blocks = []
    for number, start in enumerate(range(0, len(image), BLOCK_BYTES)):
        digest = xxhash.xxh3_128_digest(image[start : start + BLOCK_BYTES])
        old = head.blocks[number] if number < len(head.blocks) else Block("", number, 1, b"")
        blocks.append(old if old.digest == digest else Block(head.term, number, 1 - old.slot, digest))
    return tuple(blocks)


class StoredDatabase:
    """The copy in one cluster's store. Methods raise StoreError."""

    def __init__(self, store: ObjectStore, cluster_key: bytes) -> None:
        self._store = store
        self._sealer = Sealer(cluster_key, b"ringstead scheduler database 1")

    async def head(self) -> Head | None:
        """None if no controller has written one. Raises RingsteadError for a later format."""
        try:
            record = await self._store.records.read(_HEAD)
        except Unavailable as error:
            if is_locked(error):
                raise
            raise Unavailable("too few devices answer to tell which controller is active") from error
        if record.data is None:
            return None
        version, *values = msgpack.unpackb(record.data)
        if version != FORMAT:
            raise RingsteadError(
                "the stored database was written by a later version of Ringstead; upgrade this machine"
            )
        term, token, holder, lease_s, automatic, blocks = values
        return Head(term, token, holder, lease_s, automatic, tuple(Block(*block) for block in blocks), record.etag)

    async def write_head(self, head: Head) -> Head:
        """Replace the head that has `head.etag`. Raises PreconditionFailed if another controller was quicker."""
        data = msgpack.packb((FORMAT, head.term, head.token, head.holder, head.lease_s, head.automatic, head.blocks))
        return replace(head, etag=(await self._store.records.replace(_HEAD, head.etag, data)).etag)

    async def write_block(self, block: Block, image: bytes) -> None:
        """Store that block of the image."""
        start = block.number * BLOCK_BYTES
        data = self._sealer.seal(zlib.compress(image[start : start + BLOCK_BYTES], 1), block.name)
        await self._store.put_object(RESERVED_ACCOUNT, CONTAINER, block.name, BytesBody(data), PutObjectRequest())

    async def discard(self, blocks: Sequence[Block]) -> None:
        """Delete both slots of blocks that earlier terms wrote and the head no longer lists."""
        for block in blocks:
            for slot in (0, 1):
                with suppress(NoSuchObject):
                    await self._store.delete_object(RESERVED_ACCOUNT, CONTAINER, block._replace(slot=slot).name)

    async def image(self, head: Head) -> bytes:
        """The database that the head lists. Raises Unavailable if it was overwritten meanwhile."""
        pieces = []
        for block in head.blocks:
            _, data = await self._store.read_object(RESERVED_ACCOUNT, CONTAINER, block.name)
            pieces.append(zlib.decompress(self._sealer.open(bytes(data), block.name)))
            if xxhash.xxh3_128_digest(pieces[-1]) != block.digest:
                raise Unavailable("the scheduler's database changed while it was read; try again")
        return b"".join(pieces)

"""A batch: decided writes on their way from decide() to publish()."""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import TYPE_CHECKING

from storage_node.device.files.record import HEADER_BYTES, Record, pack
from storage_node.wire.operations import Locked, Written

if TYPE_CHECKING:
    from storage_node.device.files.blob import BlobWriter
    from storage_node.device.files.index import IndexedCatalog

ROOM_FOR_NOTHING, ROOM_FOR_DELETES, ROOM_FOR_RECORDS, ROOM_FOR_ALL = range(4)
"""What the device has free space for (see reserve.py). Each includes those before it."""

_new_record = tuple.__new__
"""Half of what the constructor of a NamedTuple costs (0.5 us instead of 0.9), and it is called for every write."""


@dataclass(slots=True)
class Counters:
    """How much there is. A batch has one too, of changes."""

    objects: int = 0
    tombstones: int = 0
    containers: int = 0
    """Live ones."""
    accounts: int = 0
    rows: int = 0
    """Live rows of live and deleted catalogs."""
    blobs: int = 0
    blob_bytes: int = 0
    forgotten: int = 0
    """Names of which the log holds a version that must not come back."""

    def add(self, other: Counters) -> None:
        self.objects += other.objects
        self.tombstones += other.tombstones
        self.containers += other.containers
        self.accounts += other.accounts
        self.rows += other.rows
        self.blobs += other.blobs
        self.blob_bytes += other.blob_bytes
        self.forgotten += other.forgotten

    def values(self) -> list[int]:
        """The figures in the order of their declaration."""
        return [getattr(self, item.name) for item in fields(self)]


class LoadedCatalog:
    """A catalog that operations of this batch read or changed."""

    __slots__ = ("catalog", "changed", "digest_before", "hash", "index_key", "live_before", "space")

    def __init__(self, catalog: IndexedCatalog, space: int, hash_: bytes, index_key: bytes, digest: int) -> None:
        self.catalog = catalog
        self.space = space
        self.hash = hash_
        self.index_key = index_key
        self.digest_before = digest
        self.live_before = catalog.live
        self.changed = False


class Batch:
    """Opaque to callers but for `needs_sync`. What it holds becomes the device's state at publish(), or never."""

    __slots__ = (
        "answers",
        "catalogs",
        "counters",
        "durable",
        "failure",
        "fd",
        "freed_blobs",
        "hidden_rows",
        "live",
        "locked",
        "offset",
        "records",
        "released",
        "room",
        "seed",
        "segment",
        "start",
        "synced",
        "toggles",
        "uncached",
        "writers",
        "writes",
    )

    def __init__(self, room: int) -> None:
        self.answers: list[Written | Locked] = []
        self.writes: dict[bytes, bytes] = {}
        """Index keys and their new values."""
        self.records: list[bytes] = []
        self.released: list[tuple[bytes, bytes]] = []
        """Bodies that a record no longer names: the hash of the first fragment, and the record's key."""
        self.catalogs: dict[bytes, LoadedCatalog] = {}
        self.room = room
        """From ROOM_FOR_NOTHING to ROOM_FOR_ALL."""
        self.segment = -1
        """Where the records go; -1 until there is one."""
        self.fd = -1
        self.seed = 0
        self.start = 0
        self.offset = 0
        """Behind the last record so far."""
        self.durable = 0
        self.live: dict[int, int] = {}
        self.toggles: list[tuple[int, int, int]] = []
        """(space, bucket, digest) to XOR."""
        self.counters = Counters()
        self.freed_blobs: list[bytes] = []
        """Blobs that nothing names any more once this is published."""
        self.hidden_rows = 0
        """Rows that were deleted: until the next checkpoint listings walk over what hides them in the index."""
        self.writers: list[BlobWriter] = []
        """Of the PutBlobs: used up, whatever became of them."""
        self.locked: list[bytes] = []
        """Hashes that operations of this batch locked."""
        self.uncached: list[tuple[int, int]] = []
        """Offset and length of the records that leave the page cache once they are synced."""
        self.synced = False
        self.failure: Written | None = None
        """Set where the batch could not be written or synced: what every operation of it is answered."""

    def append(
        self,
        kind: int,
        hash_: bytes,
        key: bytes,
        timestamp: int,
        timestamp_2: int,
        *,
        flags: int = 0,
        size: int = 0,
        extra: int = 0,
        meta: bytes = b"",
        data: bytes = b"",
    ) -> Record:
        """Add a record, which will stand at the log's end. What each field means for its kind is said in record.py."""
        offset = self.offset
        length = HEADER_BYTES + len(key) + len(meta) + len(data)
        record = _new_record(
            Record,
            (offset, length, self.durable, kind, flags, timestamp, timestamp_2, size, extra, hash_, key, meta, data),
        )
        self.records.append(pack(self.seed, record))
        self.offset = offset + length
        return record

    @property
    def needs_sync(self) -> bool:
        """Whether there are unsynced records. If there were only locks, or all was refused, sync() returns at once."""
        return bool(self.records) and not self.synced

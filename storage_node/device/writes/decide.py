"""Validates write operations, decides which of them apply, and makes their log records and answers.

Problem: operations arrive in any order, repeated, late, or from concurrent writers; all replicas must end in the same state.

Idea: newest wins, for everything, by the timestamps that the operations carry: an operation that is older than what is
there is answered NEWER and changes nothing. The code here is pure except for lookups: records go to the batch, and the
device writes them. Input is validated here, whoever sent it.

Rules that are not obvious:
- An equal timestamp is NEWER as well (with that timestamp): an exact repetition can be told from a conflict by it.
- A catalog is created once: of several creations while it lives the earliest stays its `created`, in whatever order they
  come; the latest is kept as `touched`, and a deletion before it is late, hence NEWER. So is a deletion before any
  metadata item, which would outlive it on a replica that misses the deletion.
- A deletion is recorded even if there is nothing to delete, so that an older creation that arrives later has no effect.
- The exception is a transition: the same version with later metadata that name another body replaces the data too. For the
  same reason new metadata apply only to an entry with the body that they name.
- Locks are memory only: a restart forgets them and the writer is told LOCK_LOST.
- New metadata waits for a lock (LOCKED) whatever its timestamp: the lock's holder may be deleting the data because of what
  the metadata said, and unlike a new object it can't come after that.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from storage_node.device.files.blob import BlobWriter, PutBlob
from storage_node.device.files.catalog import merge_items, pack_items, unpack_items
from storage_node.device.files.index import BLOB_ENTRY_BYTES, ENTRY_BYTES, decode_entry, unpack_entry, unpack_row
from storage_node.device.files.log import PlaceGone
from storage_node.device.files.record import (
    BLOB,
    CATALOG,
    FLAG_DELETED,
    FLAG_MANIFEST,
    HEADER_BYTES,
    OBJECT,
    ROW,
    SPACE_SHIFT,
    TOMBSTONE,
)
from storage_node.device.reads.view import COLLISION
from storage_node.device.writes.apply import Applier
from storage_node.device.writes.batch import ROOM_FOR_ALL, ROOM_FOR_DELETES, LoadedCatalog
from storage_node.device.writes.replica import ReplicaOperations
from storage_node.device.writes.reserve import CLUSTER_RECORD_KEY as CLUSTER_RECORD_KEY
from storage_node.device.writes.reserve import room_for_catalog, room_for_object, room_for_row, room_for_update
from storage_node.device.writes.retention import BY_BALLOT, DETAIL, RELEASED, is_kept, is_released, refuses_metadata
from storage_node.errors import CorruptData
from storage_node.fragments import body_id_of, entry_index_key, is_fragment
from storage_node.timestamp import TIMESTAMP_MAX, wall_clock_us
from storage_node.wire.operations import (
    HASH_BYTES,
    KEY_BYTES_MAX,
    META_BYTES_MAX,
    ROW_NAME_BYTES_MAX,
    SHARED_BYTES,
    SMALL_BYTES_MAX,
    DeleteByBallot,
    DeleteCatalog,
    DeleteObject,
    DeleteReleased,
    ForgetCatalog,
    ForgetObject,
    ForgetRow,
    JoinCatalog,
    Locked,
    LockObject,
    PutCatalog,
    PutFragment,
    PutObject,
    PutRow,
    PutRows,
    RewriteRecord,
    Space,
    Status,
    UnlockObject,
    UpdateHeldObject,
    UpdateObject,
    Written,
)

if TYPE_CHECKING:
    from storage_node.device.files.index import IndexedEntry
    from storage_node.device.reads.view import View
    from storage_node.device.settings import DeviceSettings

COUNT_MAX = (1 << 63) - 1

_APPLIED = Written(Status.APPLIED)
_MISSING = Written(Status.MISSING)
_FULL = Written(Status.FULL)
_BAD_ROW = Written(Status.REFUSED, detail="a row's space, name, timestamps, counts or payload are out of range")
_TOMBSTONE_META = {DeleteObject: b"", DeleteReleased: RELEASED, DeleteByBallot: BY_BALLOT}
_RowFields = tuple[bytes, int, int, bool, int, int, bytes]


class Decider(Applier):
    """Decides operations one by one into `batch`."""

    def __init__(
        self,
        view: View,
        settings: DeviceSettings,
        now_ms: Callable[[], int],
        wall_us: Callable[[], int] = wall_clock_us,
    ) -> None:
        super().__init__(view)
        self._settings = settings
        self._small_bytes_max = max(SMALL_BYTES_MAX, settings.inline_bytes_max)
        self._now_ms = now_ms
        self._wall_us = wall_us
        self._locks: dict[bytes, tuple[int, int]] = {}
        """First half of the hash, which an object shares with its versions -> (timestamp, when it expires in ms)."""
        replica = ReplicaOperations(self)
        self.handlers: dict[type, Callable[[Any], Written | Locked]] = {
            PutObject: self._put_object,
            PutFragment: self._put_fragment,
            DeleteObject: self._delete_object,
            DeleteReleased: self._delete_object,
            DeleteByBallot: self._delete_object,
            UpdateObject: self._update_object,
            UpdateHeldObject: self._update_held_object,
            LockObject: self._lock_object,
            UnlockObject: self._unlock_object,
            PutCatalog: self._put_catalog,
            DeleteCatalog: self._delete_catalog,
            PutRow: self._put_row,
            PutRows: self._put_rows,
            PutBlob: self._put_blob,
            JoinCatalog: replica.join_catalog,
            ForgetObject: replica.forget_object,
            ForgetRow: replica.forget_row,
            ForgetCatalog: replica.forget_catalog,
            RewriteRecord: replica.rewrite_record,
        }

    # ------------------------------------------------------------------------------------------------------------- locks

    def _held(self, hash_: bytes) -> int:
        """The timestamp of the lock on an object, 0 if there is none."""
        half = hash_[:SHARED_BYTES]
        held = self._locks.get(half)
        if held is None:
            return 0
        if held[1] <= self._now_ms():
            del self._locks[half]
            return 0
        return held[0]

    def _lock_refuses(self, hash_: bytes, timestamp: int, lock: int | None) -> Written | None:
        """What a lock, or the lack of one, answers to a write."""
        held = self._held(hash_)
        if lock is not None:
            return None if held == lock else Written(Status.LOCK_LOST, held)
        return Written(Status.NEWER, held) if held > timestamp else None

    def _refuses(
        self, hash_: bytes, key: bytes, timestamp: int, meta: bytes, lock: int | None, room_min: int
    ) -> Written | None:
        """The answer to a write or deletion that is malformed, has no room or is barred by a lock; else None."""
        problem = _entry_problem(hash_, key, timestamp, meta)
        if problem:
            return Written(Status.REFUSED, detail=problem)
        if self.batch.room < room_min:
            return _FULL
        if lock is not None or self._locks:
            return self._lock_refuses(hash_, timestamp, lock)
        return None

    def _lock_object(self, operation: LockObject) -> Locked:
        hash_, key, timestamp, lease_ms = operation
        problem = _entry_problem(hash_, key, timestamp, b"")
        if problem:
            return Locked(Status.REFUSED, detail=problem)
        held = self._held(hash_)
        if held and held != timestamp:
            return Locked(Status.LOCKED, held)
        value = self.lookup(b"\x00" + hash_)
        entry = None
        if value is not None:
            item = decode_entry(value)
            if item.key != key:
                return Locked(Status.REFUSED, detail=COLLISION)
            entry = item.entry()
            if item.meta_timestamp >= timestamp:
                return Locked(Status.NEWER, item.meta_timestamp, entry)
        if not held and len(self._locks) >= self._settings.lock_count_max:
            self.expire_locks()
            if len(self._locks) >= self._settings.lock_count_max:
                return Locked(Status.BUSY, detail="too many locks")
        lease_ms = max(0, min(lease_ms, self._settings.lock_lease_ms_max))
        self._locks[hash_[:SHARED_BYTES]] = (timestamp, self._now_ms() + lease_ms)
        self.batch.locked.append(hash_)
        return Locked(Status.APPLIED, self._wall_us(), entry)

    def _unlock_object(self, operation: UnlockObject) -> Written:
        half = operation.hash[:SHARED_BYTES]
        held = self._locks.get(half)
        if held is not None and held[0] == operation.timestamp:
            del self._locks[half]
        return _APPLIED

    def expire_locks(self) -> None:
        """Forget the locks whose lease is over."""
        now = self._now_ms()
        self._locks = {half: held for half, held in self._locks.items() if held[1] > now}

    def drop_locks(self, hashes: list[bytes]) -> None:
        """Forget these locks: the batch that took them came to nothing."""
        for hash_ in hashes:
            self._locks.pop(hash_[:SHARED_BYTES], None)

    # ----------------------------------------------------------------------------------------------------------- objects

    def _put_object(self, operation: PutObject) -> Written:
        data = operation.data
        if len(data) > self._small_bytes_max:
            return Written(Status.REFUSED, detail=f"{len(data)} bytes of data in a PutObject")
        return self._put(operation, OBJECT, len(data), data)

    def _put_fragment(self, operation: PutFragment) -> Written:
        if not is_fragment(operation.key):
            return Written(Status.REFUSED, detail="the key of a PutFragment is not a fragment's")
        data = bytes(operation.data)
        return self._put(PutObject(*operation[:4], data), OBJECT, len(data), data)

    def _put_blob(self, operation: PutBlob) -> Written:
        """Decide a write like PutObject, whose data is in a finished writer."""
        writer = operation.writer
        if not isinstance(writer, BlobWriter) or not writer.finished:
            return Written(Status.REFUSED, detail="the writer of a PutBlob is not finished")
        self.batch.writers.append(writer)
        if writer.in_memory:
            data = writer.take_data()
            return self._put(operation, OBJECT, len(data), data)
        return self._put(operation, BLOB, writer.size_bytes, writer.blob_id, writer.table_checksum)

    def _put(self, operation: PutObject | PutBlob, kind: int, size: int, data: bytes, checksum: int = 0) -> Written:
        """`data` and `checksum` as the record has them: for a blob its id, and its table's."""
        hash_, key, timestamp, meta, _, manifest, lock, meta_timestamp = operation
        room_min = ROOM_FOR_ALL if self.batch.room == ROOM_FOR_ALL else self._room_for(hash_, key, meta, size)
        refused = self._refuses(hash_, key, timestamp, meta, lock, room_min)
        if refused is not None:
            return refused
        batch = self.batch
        old = self.lookup(entry_index_key(hash_, key))
        answer = _APPLIED
        if old is not None:
            answer = self._replace(hash_, old, key, timestamp)
            if answer.status == Status.NEWER and answer.timestamp == timestamp < meta_timestamp:
                answer = self._swap_body(decode_entry(old), meta, meta_timestamp, copy=lock is None) or answer
            if answer.status != Status.APPLIED:
                return answer
        # A copy of another replica's object comes with metadata that was updated since.
        meta_timestamp = meta_timestamp if meta_timestamp > timestamp else timestamp
        flags = FLAG_MANIFEST if manifest else 0
        record = batch.append(
            kind,
            hash_,
            key,
            timestamp,
            meta_timestamp,
            flags=flags,
            size=size,
            extra=checksum,
            meta=meta,
            data=data,
        )
        self.apply_entry(old, batch.segment, record)
        if record.length > SMALL_BYTES_MAX and is_fragment(key) and self._settings.direct_writes:
            batch.uncached.append((record.offset, record.length))
        if lock is not None:
            self._locks.pop(hash_[:SHARED_BYTES], None)
        return answer

    def _room_for(self, hash_: bytes, key: bytes, meta: bytes, size: int) -> int:
        old = self.lookup(entry_index_key(hash_, key)) if len(hash_) == HASH_BYTES else None
        return room_for_object(key, meta, size, replaces=old is not None and not decode_entry(old).deleted)

    def _swap_body(self, item: IndexedEntry, meta: bytes, meta_timestamp: int, *, copy: bool) -> Written | None:
        """The answer to a write of the version that is there, if it is a later one with another body."""
        if item.deleted or item.meta_timestamp >= meta_timestamp or body_id_of(item.meta) == body_id_of(meta):
            return None
        if refuses_metadata(item.meta, meta, self._wall_us(), copy=copy):
            return Written(Status.REFUSED, item.timestamp, DETAIL)
        self._release_body(item.key, item.meta)
        return Written(Status.APPLIED, item.timestamp)

    def _release_body(self, key: bytes, meta: bytes) -> None:
        if body_id := body_id_of(meta):
            self.batch.released.append((body_id + b"\x00", key))

    def _replace(
        self, hash_: bytes, old: bytes, key: bytes, timestamp: int, *, released: bool = False, overrules: bool = False
    ) -> Written:
        """Whether a write may take the place of `old`, and what it is told of it. `overrules`: no object lock counts."""
        _, _, _, kind, flags, key_bytes, old_timestamp, _, size = unpack_entry(old)
        key_start = BLOB_ENTRY_BYTES if kind == BLOB else ENTRY_BYTES
        if old[key_start : key_start + key_bytes] != key:
            return Written(Status.REFUSED, detail=COLLISION)
        if old_timestamp >= timestamp:
            return Written(Status.NEWER, old_timestamp)
        if kind == TOMBSTONE:
            return _APPLIED
        meta_start = key_start + key_bytes
        if (
            old[meta_start : meta_start + 1] == RELEASED
            and not overrules
            and is_kept(old[meta_start:], self._wall_us(), released=released)
        ):
            return Written(Status.REFUSED, old_timestamp, DETAIL)
        if not size:
            self._release_body(key, old[meta_start:])
        if not flags & FLAG_MANIFEST:
            return Written(Status.APPLIED, old_timestamp)
        try:
            return Written(Status.APPLIED, old_timestamp, "", self._data_of(hash_, decode_entry(old)))
        except (CorruptData, PlaceGone, OSError) as error:
            # The write goes on; whoever would clean up behind the manifest is told that it can't be read.
            self.view.note_rot(hash_, key)
            return Written(Status.APPLIED, old_timestamp, f"the replaced manifest can't be read: {error}")

    def _data_of(self, hash_: bytes, item: IndexedEntry) -> bytes:
        """An entry's data, from this very batch if it is not written yet."""
        batch = self.batch
        if item.kind == OBJECT and item.segment == batch.segment and item.offset >= batch.start:
            at = batch.start
            for raw in batch.records:
                if at == item.offset:
                    return raw[len(raw) - item.size :]
                at += len(raw)
        return self.view.object_data(hash_, item)

    def _delete_object(self, operation: DeleteObject | DeleteReleased | DeleteByBallot) -> Written:
        hash_, key, timestamp, lock = operation
        meta = _TOMBSTONE_META[type(operation)]
        refused = self._refuses(hash_, key, timestamp, b"", lock, ROOM_FOR_DELETES)
        if refused is not None:
            return refused
        if is_fragment(key):
            return Written(Status.REFUSED, detail="a fragment is forgotten, not deleted")
        old = self.lookup(b"\x00" + hash_)
        answer = _MISSING
        if old is not None:
            released = is_released(meta, timestamp, unpack_entry(old)[7])
            answer = self._replace(
                hash_, old, key, timestamp, released=released, overrules=meta == BY_BALLOT and lock is None
            )
            if answer.status != Status.APPLIED:
                return answer
            if answer.timestamp == 0:
                answer = _MISSING
        record = self.batch.append(TOMBSTONE, hash_, key, timestamp, timestamp, flags=FLAG_DELETED, meta=meta)
        self.apply_entry(old, self.batch.segment, record)
        if lock is not None:
            self._locks.pop(hash_[:SHARED_BYTES], None)
        return answer

    def _update_held_object(self, operation: UpdateHeldObject) -> Written:
        hash_, timestamp = operation.hash, operation.timestamp
        held = self._held(hash_)
        if held != timestamp:
            return Written(Status.LOCK_LOST, held)
        half = hash_[:SHARED_BYTES]
        lock = self._locks.pop(half)
        answer = self._update_object(UpdateObject(*operation), copy=False)
        if answer.status != Status.APPLIED:
            self._locks[half] = lock
        return answer

    def _update_object(self, operation: UpdateObject, *, copy: bool = True) -> Written:
        hash_, key, data_timestamp, timestamp, meta = operation
        problem = _entry_problem(hash_, key, timestamp, meta)
        if problem:
            return Written(Status.REFUSED, detail=problem)
        if self.batch.room < ROOM_FOR_DELETES:
            return _FULL
        if self._locks and (held := self._held(hash_)):
            return Written(Status.LOCKED, held)
        old = self.lookup(entry_index_key(hash_, key))
        if old is None:
            return _MISSING
        item = decode_entry(old)
        if item.key != key:
            return Written(Status.REFUSED, detail=COLLISION)
        if item.kind == TOMBSTONE or item.timestamp != data_timestamp:
            return Written(Status.MISSING, item.timestamp)
        if item.meta_timestamp >= timestamp:
            return Written(Status.NEWER, item.meta_timestamp)
        if body_id_of(item.meta) != body_id_of(meta):
            return Written(Status.MISSING, item.timestamp)
        if item.meta[:1] == RELEASED and refuses_metadata(item.meta, meta, self._wall_us(), copy=copy):
            return Written(Status.REFUSED, item.timestamp, DETAIL)
        if self.batch.room < room_for_update(item.meta, meta):
            return _FULL
        try:
            data = item.blob_id if item.kind == BLOB else self._data_of(hash_, item)
        except (CorruptData, PlaceGone, OSError) as error:
            self.view.note_rot(hash_, key)
            return Written(Status.CORRUPT, detail=str(error))
        record = self.batch.append(
            item.kind,
            hash_,
            key,
            item.timestamp,
            timestamp,
            flags=item.flags,
            size=item.size,
            extra=item.blob_checksum,
            meta=meta,
            data=data,
        )
        self.apply_entry(old, self.batch.segment, record)
        return Written(Status.APPLIED, item.timestamp)

    # ---------------------------------------------------------------------------------------------------------- catalogs

    def _put_catalog(self, operation: PutCatalog) -> Written:
        space, hash_, key, timestamp, changes, create = operation
        problem = _catalog_problem(space, hash_, key, timestamp) or _items_problem(changes)
        if problem:
            return Written(Status.REFUSED, detail=problem)
        loaded = self.load_catalog(space, hash_, key)
        if self.batch.room < room_for_catalog(key, changes, exists=loaded is not None and loaded.catalog.live):
            return _FULL
        if loaded is None:
            if not create:
                return _MISSING
            meta = pack_items(merge_items({}, changes, 0))
            if len(meta) > META_BYTES_MAX:
                return Written(Status.REFUSED, detail=f"{len(meta)} bytes of metadata")
            loaded = self.new_catalog(space, hash_, key)
            self._write_catalog(loaded, timestamp, 0, timestamp, meta)
            return _APPLIED
        found = loaded.catalog
        if found.key != key:
            return Written(Status.REFUSED, detail=COLLISION)
        if not found.live and not create:
            return Written(Status.MISSING, found.deleted)
        if timestamp <= found.deleted:
            return Written(Status.NEWER, found.deleted)
        before = found.created if found.live else 0
        created = min(before or timestamp, timestamp) if create else before
        touched = max(found.touched, timestamp) if create else found.touched
        try:
            meta = pack_items(merge_items(unpack_items(found.meta), changes, found.deleted))
        except CorruptData as error:
            return Written(Status.CORRUPT, detail=str(error))
        if len(meta) > META_BYTES_MAX:
            return Written(Status.REFUSED, detail=f"{len(meta)} bytes of metadata")
        if (created, touched, meta) != (found.created, found.touched, found.meta):
            self._write_catalog(loaded, created, found.deleted, touched, meta)
        return Written(Status.APPLIED, before)

    def _delete_catalog(self, operation: DeleteCatalog) -> Written:
        space, hash_, key, timestamp = operation
        problem = _catalog_problem(space, hash_, key, timestamp)
        if problem:
            return Written(Status.REFUSED, detail=problem)
        if self.batch.room < ROOM_FOR_DELETES:
            return _FULL
        loaded = self.load_catalog(space, hash_, key)
        if loaded is None:
            self._write_catalog(self.new_catalog(space, hash_, key), 0, timestamp, 0, b"")
            return _MISSING
        found = loaded.catalog
        if found.key != key:
            return Written(Status.REFUSED, detail=COLLISION)
        if not found.live:
            if timestamp > found.deleted:
                self._write_catalog(loaded, found.created, timestamp, found.touched, b"")
            return _MISSING
        used = max(found.created, found.touched)
        if not found.row_count:  # only NOT_EMPTY makes the deleter undo what other replicas took
            with suppress(CorruptData):  # items that can't be read outlive nothing
                used = max([used, *(set_at for _, set_at in unpack_items(found.meta).values())])
        if timestamp <= used:
            return Written(Status.NEWER, used)
        if found.row_count:
            return Written(Status.NOT_EMPTY, found.created)
        answer = Written(Status.APPLIED, found.created)
        self._write_catalog(loaded, found.created, timestamp, found.touched, b"")
        return answer

    def _write_catalog(self, loaded: LoadedCatalog, created: int, deleted: int, touched: int, meta: bytes) -> None:
        key, flags = loaded.catalog.key, loaded.space << SPACE_SHIFT
        record = self.batch.append(CATALOG, loaded.hash, key, created, deleted, flags=flags, size=touched, meta=meta)
        self.apply_catalog(loaded, self.batch.segment, record)

    # -------------------------------------------------------------------------------------------------------------- rows

    def _put_row(self, operation: PutRow) -> Written:
        return self._write_rows(operation[0], operation[1], (operation[2:9],), operation[9])

    def _put_rows(self, operation: PutRows) -> Written:
        return self._write_rows(*operation, False)

    def _write_rows(self, space: int, hash_: bytes, rows: Iterable[_RowFields], replica: bool) -> Written:
        if (space != 1 and space != 2) or len(hash_) != HASH_BYTES:
            return _BAD_ROW
        batch, answer, refused = self.batch, _APPLIED, None
        room, loaded = batch.room, self.load_catalog(space, hash_)
        for name, timestamp, sub_timestamp, deleted, object_count, size_bytes, payload in rows:
            if not (
                0 < len(name) <= ROW_NAME_BYTES_MAX
                and 0 < timestamp <= TIMESTAMP_MAX
                and 0 <= sub_timestamp <= TIMESTAMP_MAX
                and 0 <= object_count <= COUNT_MAX
                and 0 <= size_bytes <= COUNT_MAX
                and len(payload) <= META_BYTES_MAX
            ):
                return _BAD_ROW
            if room < ROOM_FOR_DELETES:
                return _FULL
            if loaded is None:
                return Written(Status.NO_CATALOG)
            if loaded.catalog.created <= loaded.catalog.deleted and not (replica and deleted):
                return Written(Status.NO_CATALOG, loaded.catalog.deleted)
            old_key, old = self.find_row(space, hash_, name)
            if room < ROOM_FOR_ALL and not deleted:
                replaces = old is not None and unpack_row(old)[4:6] < (timestamp, sub_timestamp)
                if room < room_for_row(loaded.catalog.key, name, size_bytes, replaces=replaces):
                    refused = _FULL  # deleted rows that follow are written all the same
                    continue
            answer = _APPLIED
            if old is not None:
                _, _, _, old_flags, old_timestamp, old_sub, _, _ = unpack_row(old)
                if (old_timestamp, old_sub) >= (timestamp, sub_timestamp):
                    answer = Written(Status.NEWER, old_timestamp)
                    continue
                if not old_flags & FLAG_DELETED:
                    answer = tuple.__new__(Written, (_APPLIED.status, old_timestamp, "", None))
            flags = (FLAG_DELETED if deleted else 0) | space << SPACE_SHIFT
            record = batch.append(
                ROW,
                hash_,
                name,
                timestamp,
                sub_timestamp,
                flags=flags,
                size=size_bytes,
                extra=object_count,
                meta=payload,
            )
            self.apply_row(loaded, old_key, old, batch.segment, record)
        return refused or answer


def _entry_problem(hash_: bytes, key: bytes, timestamp: int, meta: bytes) -> str:
    """What is wrong with an object operation; empty if nothing is."""
    if len(hash_) == HASH_BYTES and 0 < len(key) <= KEY_BYTES_MAX and 0 < timestamp <= TIMESTAMP_MAX:
        return "" if len(meta) <= META_BYTES_MAX else f"{len(meta)} bytes of metadata"
    return f"a hash of {len(hash_)} bytes, a key of {len(key)}, timestamp {timestamp}"


def _catalog_problem(space: int, hash_: bytes, key: bytes, timestamp: int) -> str:
    if space not in (Space.CONTAINER, Space.ACCOUNT):
        return f"space {space} has no catalogs"
    return _entry_problem(hash_, key, timestamp, b"")


def _items_problem(changes: dict[bytes, tuple[bytes, int]]) -> str:
    for name, (value, timestamp) in changes.items():
        if not isinstance(name, bytes) or not isinstance(value, bytes) or not 0 < timestamp <= TIMESTAMP_MAX:
            return "metadata items are bytes to (bytes, timestamp)"
    return ""


assert HEADER_BYTES + KEY_BYTES_MAX + META_BYTES_MAX + 16 * 1024 * 1024 < 24 * 1024 * 1024

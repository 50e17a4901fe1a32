"""Applying log records to the index: shared by live operations, replay and compaction.

Problem: counters, digests, totals and live bytes must be exactly the same whether an operation is applied live or its
record is replayed after a crash. Two implementations would diverge.

Idea: whoever makes a record, or reads one from the log, gives it to `apply_entry`, `apply_row` or `apply_catalog`. They
compute what the old state contributed, take it out, and put the new one in; all of it goes to a Batch.

Invariants: a lookup sees the batch's own writes, then `recent`, then `index`. Each of 00..02 and 10..1a has one record; its
length counts as live in its segment, nothing else does.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from storage_node.device.files import rows
from storage_node.device.files.digest import catalog_digest, row_digest, stored_digest
from storage_node.device.files.index import (
    BLOB_REFERENCE,
    BLOB_TAG,
    DEAD_ROW_BIT,
    DEAD_ROW_TAGS,
    ENTRY_BYTES,
    FORGET_TAG,
    FORGOTTEN,
    PLACE,
    REMOVED,
    ROW_TAGS,
    SPACE_TAGS,
    IndexedCatalog,
    decode_catalog,
    decode_entry,
    pack_entry,
    pack_row,
    unpack_entry,
    unpack_row,
)
from storage_node.device.files.record import BLOB, FLAG_DELETED, TOMBSTONE, Record
from storage_node.device.writes.batch import Batch, LoadedCatalog
from storage_node.fragments import entry_index_key
from storage_node.wire.operations import PENDING_PREFIX, Space

if TYPE_CHECKING:
    from storage_node.device.reads.view import View

_unpack_place = PLACE.unpack_from
_pack_place = PLACE.pack


class Applier:
    """Changes of state, gathered in `batch`."""

    def __init__(self, view: View) -> None:
        self.view = view
        self.batch = Batch(0)
        self._last_catalog: tuple[bytes, LoadedCatalog] | None = None
        """The last one that was written, with its value: the next batch often has rows for it too."""

    def lookup(self, key: bytes) -> bytes | None:
        """The newest value of an index key, None if there is none."""
        value = self.batch.writes.get(key)
        if value is None:
            view = self.view
            value = view.recent.get(key)
            if value is None:
                value = view.index.get(key)
        return value or None

    def count_live(self, segment: int, length: int) -> None:
        """`length` more live bytes in a segment (fewer, if negative)."""
        live = self.batch.live
        live[segment] = live.get(segment, 0) + length

    # ----------------------------------------------------------------------------------------------------------- objects

    def apply_entry(self, old: bytes | None, segment: int, record: Record) -> None:
        """Let an object's entry be what a record of that segment says. `old` is its value before, or None."""
        offset, length, _, kind, flags, timestamp, meta_timestamp, size, checksum, hash_, key, meta, data = record
        batch = self.batch
        counters = batch.counters
        index_key = entry_index_key(hash_, key)
        space = index_key[0]
        digest = stored_digest(space, hash_, timestamp, meta_timestamp, kind == TOMBSTONE)
        if old is not None:
            old_segment, _, old_length, old_kind, _, _, old_timestamp, old_meta_timestamp, old_size = unpack_entry(old)
            self.count_live(old_segment, -old_length)
            digest ^= stored_digest(space, hash_, old_timestamp, old_meta_timestamp, old_kind == TOMBSTONE)
            if old_kind == TOMBSTONE:
                counters.tombstones -= 1
            else:
                counters.objects -= 1
                if old_kind == BLOB:
                    self._free_blob(old[ENTRY_BYTES : ENTRY_BYTES + 16], old_size, data if kind == BLOB else b"")
        live = batch.live
        live[segment] = live.get(segment, 0) + length
        value = pack_entry(segment, offset, length, kind, flags, len(key), timestamp, meta_timestamp, size)
        if kind == TOMBSTONE:
            counters.tombstones += 1
        else:
            counters.objects += 1
            if kind == BLOB:
                counters.blobs += 1
                counters.blob_bytes += size
                value += BLOB_REFERENCE.pack(data, checksum)
                batch.writes[BLOB_TAG + data] = hash_
        batch.toggles.append((space, hash_[0] << 8 | hash_[1], digest))
        batch.writes[index_key] = value + key + meta

    def _free_blob(self, blob_id: bytes, size: int, kept: bytes) -> None:
        self.batch.counters.blobs -= 1
        self.batch.counters.blob_bytes -= size
        if blob_id != kept:
            self.batch.writes[BLOB_TAG + blob_id] = REMOVED
            self.batch.freed_blobs.append(blob_id)

    # ---------------------------------------------------------------------------------------------------------- catalogs

    def load_catalog(self, space: int, hash_: bytes, key: bytes = b"") -> LoadedCatalog | None:
        """The catalog as this batch has it so far; None if there is none.

        One that was made by replayed rows alone, its own record lost, has no key yet and takes `key`.
        """
        index_key = SPACE_TAGS[space] + hash_
        loaded = self.batch.catalogs.get(index_key)
        if loaded is None:
            value = self.lookup(index_key)
            if value is None:
                return None
            last, self._last_catalog = self._last_catalog, None
            if last is not None and last[0] == value and last[1].index_key == index_key:
                loaded = last[1]
            else:
                found = decode_catalog(value)
                digest = catalog_digest(hash_, found.created, found.deleted, found.digest, found.meta)
                loaded = LoadedCatalog(found, space, hash_, index_key, digest)
            self.batch.catalogs[index_key] = loaded
        if not loaded.catalog.key:
            loaded.catalog.key = key
        return loaded

    def new_catalog(self, space: int, hash_: bytes, key: bytes) -> LoadedCatalog:
        """A catalog that was not there before, still without state."""
        index_key = SPACE_TAGS[space] + hash_
        loaded = LoadedCatalog(IndexedCatalog(key), space, hash_, index_key, 0)
        self.batch.catalogs[index_key] = loaded
        return loaded

    def apply_catalog(self, loaded: LoadedCatalog, segment: int, record: Record) -> None:
        """Let a catalog's own state be what a record of that segment says; its totals stay."""
        found = loaded.catalog
        if found.length:
            self.count_live(found.segment, -found.length)
        found.segment = segment
        found.offset = record.offset
        found.length = record.length
        self.count_live(segment, record.length)
        found.created = record.timestamp
        found.deleted = record.timestamp_2
        found.touched = record.size
        found.meta = record.meta
        loaded.changed = True

    def finish_catalogs(self) -> None:
        """Write the changed catalogs of the batch: once, however many rows they were given."""
        batch = self.batch
        for loaded in batch.catalogs.values():
            if not loaded.changed:
                continue
            found = loaded.catalog
            digest = catalog_digest(loaded.hash, found.created, found.deleted, found.digest, found.meta)
            batch.toggles.append((loaded.space, loaded.hash[0] << 8 | loaded.hash[1], digest ^ loaded.digest_before))
            value = batch.writes[loaded.index_key] = found.encode()
            live = found.live
            if change := live - loaded.live_before:
                if loaded.space == Space.CONTAINER:
                    batch.counters.containers += change
                else:
                    batch.counters.accounts += change
            loaded.digest_before = digest
            loaded.live_before = live
            loaded.changed = False
            self._last_catalog = value, loaded
        batch.catalogs = {}

    # -------------------------------------------------------------------------------------------------------------- rows

    def find_row(self, space: int, hash_: bytes, name: bytes) -> tuple[bytes, bytes | None]:
        """Return a row's index key and value.

        For a missing row, return the key that it would have as a live one, and None.
        """
        if len(name) <= rows.PIECE_BYTES:
            place = hash_ + name
            index_key, dead_key = ROW_TAGS[space] + place, DEAD_ROW_TAGS[space] + place
        else:
            index_key = rows.row_key(rows.row_base(space, hash_), name)
            dead_key = rows.row_twin(index_key)
        value = self.lookup(index_key)
        if value is None:
            value = self.lookup(dead_key)
            if value is not None:
                return dead_key, value
        return index_key, value

    def apply_row(self, loaded: LoadedCatalog, old_key: bytes, old: bytes | None, segment: int, record: Record) -> None:
        """Let a row be what a record of that segment says, and its catalog's totals accordingly.

        `old_key` and `old` are what `find_row` gave.
        """
        offset, length, _, _, flags, timestamp, sub_timestamp, size_bytes, object_count, _, name, payload, _ = record
        deleted = flags & FLAG_DELETED
        batch = self.batch
        found = loaded.catalog
        loaded.changed = True
        digest = row_digest(name, timestamp, sub_timestamp, deleted)
        index_key = old_key
        if deleted != (old_key[0] & DEAD_ROW_BIT != 0):
            index_key = rows.row_twin(old_key)
        if old is not None:
            old_segment, _, old_length, old_flags, old_timestamp, old_sub, old_count, old_size = unpack_row(old)
            self.count_live(old_segment, -old_length)
            digest ^= row_digest(name, old_timestamp, old_sub, old_flags & 1)
            if not old_flags & 1:
                found.row_count -= 1
                found.object_count -= old_count
                found.size_bytes -= old_size
                batch.counters.rows -= 1
            if index_key != old_key:
                batch.writes[old_key] = REMOVED
                batch.hidden_rows += deleted
        if len(name) > rows.PIECE_BYTES:
            self.write_pointers(loaded.space, loaded.hash, name)
        live = batch.live
        live[segment] = live.get(segment, 0) + length
        if not deleted:
            found.row_count += 1
            found.object_count += object_count
            found.size_bytes += size_bytes
            batch.counters.rows += 1
        found.digest ^= digest
        newest = timestamp if timestamp > sub_timestamp else sub_timestamp
        if newest > found.newest_row and not name.startswith(PENDING_PREFIX):
            found.newest_row = newest
        batch.writes[index_key] = (
            pack_row(segment, offset, length, deleted, timestamp, sub_timestamp, object_count, size_bytes) + payload
        )

    def write_pointers(self, space: int, hash_: bytes, name: bytes) -> None:
        """Lead to a long name in the environment that it is now written to, whether or not the other one does already.

        To its live row and to its tombstone: where one took the other's place a walk has to meet what hides the old one.
        The value says in which batch: one that changed since a checkpoint's snapshot must not be trimmed with it, since
        what it leads to changed as well.
        """
        value = _pack_place(max(self.batch.segment, 0), self.batch.start, 0)
        for pointer in rows.pointer_keys(rows.row_base(space, hash_), name):
            self.batch.writes[pointer] = self.batch.writes[rows.row_twin(pointer)] = value

    # -------------------------------------------------------------------------------------------------------- forgetting

    def remove_entry(self, hash_: bytes, old: bytes) -> None:
        """Let there be no entry; `old` is its value."""
        batch = self.batch
        segment, _, length, kind, _, _, timestamp, meta_timestamp, size = unpack_entry(old)
        self.count_live(segment, -length)
        if kind == TOMBSTONE:
            batch.counters.tombstones -= 1
        else:
            batch.counters.objects -= 1
            if kind == BLOB:
                self._free_blob(old[ENTRY_BYTES : ENTRY_BYTES + 16], size, b"")
        index_key = entry_index_key(hash_, decode_entry(old).key)
        digest = stored_digest(index_key[0], hash_, timestamp, meta_timestamp, kind == TOMBSTONE)
        batch.toggles.append((index_key[0], hash_[0] << 8 | hash_[1], digest))
        batch.writes[index_key] = REMOVED

    def remove_row(self, loaded: LoadedCatalog, index_key: bytes, old: bytes, name: bytes) -> None:
        """Let there be no such row; `old` is its value."""
        found = loaded.catalog
        loaded.changed = True
        segment, _, length, flags, timestamp, sub_timestamp, object_count, size_bytes = unpack_row(old)
        self.count_live(segment, -length)
        if not flags & 1:
            found.row_count -= 1
            found.object_count -= object_count
            found.size_bytes -= size_bytes
            self.batch.counters.rows -= 1
        found.digest ^= row_digest(name, timestamp, sub_timestamp, flags & 1)
        if len(name) > rows.PIECE_BYTES:
            self.write_pointers(loaded.space, loaded.hash, name)
        self.batch.writes[index_key] = REMOVED

    def remove_catalog(self, loaded: LoadedCatalog) -> None:
        """Let there be no such catalog; it has no rows."""
        batch = self.batch
        found = loaded.catalog
        if found.length:
            self.count_live(found.segment, -found.length)
        batch.toggles.append((loaded.space, loaded.hash[0] << 8 | loaded.hash[1], loaded.digest_before))
        if loaded.space == Space.CONTAINER:
            batch.counters.containers -= loaded.live_before
        else:
            batch.counters.accounts -= loaded.live_before
        batch.writes[loaded.index_key] = REMOVED
        del batch.catalogs[loaded.index_key]

    def apply_forget(self, index_key: bytes, segment: int, record: Record) -> None:
        """Remember that nothing counts that was kept under a key before a position of the log, the record's `extra`."""
        self.drop_forget(index_key)
        self.count_live(segment, record.length)
        self.batch.counters.forgotten += 1
        self.batch.writes[FORGET_TAG + index_key] = FORGOTTEN.pack(segment, record.offset, record.length, record.extra)

    def drop_forget(self, index_key: bytes) -> None:
        """Remember it no longer, if it was: the log holds nothing from before."""
        value = self.lookup(FORGET_TAG + index_key)
        if value is not None:
            segment, _, length = _unpack_place(value)
            self.count_live(segment, -length)
            self.batch.counters.forgotten -= 1
            self.batch.writes[FORGET_TAG + index_key] = REMOVED

    # -------------------------------------------------------------------------------------------------------- compaction

    def apply_copy(self, index_key: bytes, old: bytes, segment: int, offset: int, length: int) -> None:
        """Let a value point at a copy of its record."""
        old_segment, _, old_length = _unpack_place(old)
        self.count_live(old_segment, -old_length)
        self.count_live(segment, length)
        self.batch.writes[index_key] = _pack_place(segment, offset, length) + old[PLACE.size :]


Installer = Applier
"""Its name in released versions."""

"""Members of 0.1.0's Installer, Decider and Replayer, which took a record's fields one by one."""

from __future__ import annotations

from typing import Any

from old_imports.members import extension
from storage_node.device.files.record import FLAG_DELETED, Record, encode
from storage_node.device.writes.apply import Applier
from storage_node.device.writes.batch import LoadedCatalog
from storage_node.device.writes.decide import Decider

Place = tuple[int, int, int]
"""Segment, offset and length of a record."""


def _record(place: Place, **fields: Any) -> Record:
    return Record(place[1], place[2], 0, 0, 0, 0, 0, 0, 0, b"", b"", b"", b"")._replace(**fields)


@extension
class _Installer(Applier):
    def install_entry(
        self, hash_: bytes, old: bytes | None, place: Place, kind: int, flags: int, timestamp: int, meta_timestamp: int,
        size: int, key: bytes, meta: bytes, blob_id: bytes = b"", blob_checksum: int = 0,
    ) -> None:  # fmt: skip
        """Let an object's entry be this. `old` is its value before, or None."""
        fields = (kind, flags, timestamp, meta_timestamp, size, blob_checksum, hash_, key, meta, blob_id)
        self.apply_entry(old, place[0], Record(place[1], place[2], 0, *fields))

    def install_catalog(
        self, loaded: LoadedCatalog, place: Place, created: int, deleted: int, touched: int, meta: bytes
    ) -> None:
        """Let a catalog's own state be this; its totals stay."""
        self.apply_catalog(
            loaded, place[0], _record(place, timestamp=created, timestamp_2=deleted, size=touched, meta=meta)
        )

    def install_row(
        self, loaded: LoadedCatalog, index_key: bytes, old: bytes | None, place: Place, deleted: int, name: bytes,
        timestamp: int, sub_timestamp: int, object_count: int, size_bytes: int, payload: bytes,
    ) -> None:  # fmt: skip
        """Let a row be this, and its catalog's totals accordingly."""
        if old is None:  # deleted rows have keys of their own now, where a caller of 0.1.0 does not look
            index_key, old = self.find_row(loaded.space, loaded.hash, name)
        flags = FLAG_DELETED if deleted else 0
        fields = (flags, timestamp, sub_timestamp, size_bytes, object_count, loaded.hash, name, payload, b"")
        self.apply_row(loaded, index_key, old, place[0], Record(place[1], place[2], 0, 0, *fields))

    def install_forget(self, index_key: bytes, place: Place, position: int) -> None:
        """Remember that nothing counts that was kept under a key before a position of the log."""
        self.apply_forget(index_key, place[0], _record(place, extra=position))

    def install_copy(self, index_key: bytes, old: bytes, place: Place) -> None:
        """Let a value point at a copy of its record."""
        self.apply_copy(index_key, old, *place)


@extension
class _Decider(Decider):
    def append(
        self, kind: int, flags: int, hash_: bytes, timestamp: int, timestamp_2: int, size: int, extra: int, key: bytes,
        meta: bytes, data: bytes,
    ) -> Place:  # fmt: skip
        """Add a record to the batch; gives its place."""
        batch, offset = self.batch, self.batch.offset
        raw = encode(
            batch.seed, offset, batch.durable, kind, flags, hash_, timestamp, timestamp_2, size, extra, key, meta, data
        )
        batch.records.append(raw)
        batch.offset = offset + len(raw)
        return batch.segment, offset, len(raw)

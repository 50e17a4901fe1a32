"""What the devices of a running cluster hold, read from their directories."""

from __future__ import annotations

from pathlib import Path

from replicator.comparing.listing import HASH_LAST
from storage_node.device.reads.reader import LocalReader
from storage_node.wire.operations import HASH_BYTES, Catalog, FoundEntries, ListEntries, ObjectEntry, Space, Status


def contents(
    path: Path, spaces: tuple[Space, ...] = (Space.OBJECT, Space.CONTAINER, Space.ACCOUNT)
) -> dict[tuple[Space, bytes, bytes], ObjectEntry | Catalog]:
    """A device's entries of these spaces, by space, hash and key."""
    reader = LocalReader(path)
    found = {}
    try:
        for space in spaces:
            start: bytes | None = bytes(HASH_BYTES)
            while start is not None:
                answer = reader.read(ListEntries(space, start, None, 1000))
                assert isinstance(answer, FoundEntries)
                assert answer.status == Status.FOUND
                for hash_, key, entry in answer.entries:
                    found[space, hash_, key] = entry
                last = int.from_bytes(answer.entries[-1].hash, "big") if answer.entries else HASH_LAST
                start = (last + 1).to_bytes(HASH_BYTES, "big") if answer.truncated and last < HASH_LAST else None
    finally:
        reader.close()
    return found

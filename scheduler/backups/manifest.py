"""A backup's manifest: all that is needed to restore it without the controller's database.

Format: a line with magic and version, the SHA-256 of the rest, and a msgpack map.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Any, Final, TypeAlias

import msgpack

from scheduler.errors import SchedulerError
from scheduler.records.backups import BackupRecord, BackupState, SourceKind

_MAGIC: Final = b"ringstead backup "
_VERSION: Final = b"1"

BlockMap: TypeAlias = Mapping[int, bytes]
"""The SHA-256 of each block of a disk that is not all zeros, by index."""


class Damaged(SchedulerError):
    """The store's: a part of a backup is missing or wrong. Use another backup."""


@dataclass(frozen=True)
class Manifest:
    """`blocks` has a map for each of the record's disks; `server` describes the server, and is empty for a volume."""

    record: BackupRecord
    blocks: tuple[BlockMap, ...]
    server: Mapping[str, Any]

    def digests(self) -> set[bytes]:
        return {digest for disk in self.blocks for digest in disk.values()}


def encode(manifest: Manifest) -> bytes:
    record = manifest.record
    fields = {**asdict(record), "source_kind": record.source_kind.value, "state": record.state.value}
    body: bytes = msgpack.packb({"record": fields, "blocks": manifest.blocks, "server": manifest.server})
    return _MAGIC + _VERSION + b"\n" + hashlib.sha256(body).digest() + body


def decode(data: bytes, backup_id: str) -> Manifest:
    """The reverse. Raises Damaged, and SchedulerError for a later format."""
    line, _, rest = data.partition(b"\n")
    if not line.startswith(_MAGIC) or hashlib.sha256(rest[32:]).digest() != rest[:32]:
        raise Damaged(f"the manifest of backup {backup_id} does not match its checksum")
    if line != _MAGIC + _VERSION:
        raise SchedulerError(f"backup {backup_id} was made by a later version of Ringstead; upgrade this controller")
    found = msgpack.unpackb(rest[32:], strict_map_key=False)
    fields = found["record"]
    fields.update(
        source_kind=SourceKind(fields["source_kind"]),
        state=BackupState(fields["state"]),
        contents=tuple(fields["contents"]),
    )
    return Manifest(BackupRecord(**fields), tuple(found["blocks"]), found["server"])

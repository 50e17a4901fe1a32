"""A backup's manifest: all that is needed to restore it without the controller's database.

Format: a line with magic and version, the SHA-256 of the rest, and a msgpack map.

A manifest from another site's bucket can be anything, checksum included. One byte of msgpack can make an object of 64
bytes, and `unpackb` keeps the GIL. So it is read in parts: the descriptions have a limit on their values, and a block map
can hold only numbers and digests. A worker process would not help, because the controller needs the whole result.
"""

from __future__ import annotations

import hashlib
import io
from collections.abc import Mapping, Sized
from dataclasses import asdict, dataclass
from itertools import islice
from typing import Any, Final, TypeAlias, get_type_hints

import msgpack

from scheduler.errors import SchedulerError
from scheduler.records.volume.backups import BackupDisk, BackupRecord, BackupState, SourceKind

_MAGIC: Final = b"ringstead backup "
_VERSION: Final = b"1"
_DIGEST_BYTES: Final = 32
VALUES_MAX: Final = 200_000
"""In the record and the server's description together. The largest server has a few thousand."""
_ITEMS_MAX: Final = 10_000
"""Of one list or map among them. msgpack allocates a list before it reads the items."""
_TEXT_CHARACTERS_MAX: Final = 1 << 16
_DISKS_MAX: Final = 1000
_INDEX_MAX: Final = 1 << 32
_BLOCKS_AT_ONCE: Final = 10_000
"""Other threads get the GIL between these."""
_NUMBER_MAX: Final[dict[object, float]] = {int: 2**62, float: 1e11}
"""A float is a time, and must be one that can be printed."""
_HINTS: Final[dict[type, dict[str, Any]]] = {kind: get_type_hints(kind) for kind in (BackupRecord, BackupDisk)}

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
    """Read what `encode` wrote. Raises Damaged, and SchedulerError for a later format."""
    line = data[:64].partition(b"\n")[0]
    body_at = len(line) + 1 + _DIGEST_BYTES
    digest = hashlib.sha256(memoryview(data)[body_at:]).digest()
    if not line.startswith(_MAGIC) or digest != data[len(line) + 1 : body_at]:
        raise Damaged(f"the manifest of backup {backup_id} does not match its checksum")
    if line != _MAGIC + _VERSION:
        raise SchedulerError(f"backup {backup_id} was made by a later version of Ringstead; upgrade this controller")
    try:
        return _Body(data, body_at).manifest()
    except (ValueError, TypeError, KeyError, msgpack.UnpackException):
        raise Damaged(f"the manifest of backup {backup_id} does not describe that backup") from None


class _Body:
    """Reads the msgpack map front to back. Methods raise ValueError, TypeError, KeyError and UnpackException."""

    def __init__(self, data: bytes, offset: int) -> None:
        self._file = io.BytesIO(data)
        self._offset = offset
        self._value_count = 0

    def manifest(self) -> Manifest:
        found: dict[str, Any] = {}
        for _ in range(self._length(is_map=True, length_max=16)):
            key = self._value()
            found[key] = self._block_maps() if key == "blocks" else self._value()
        return Manifest(_record(found["record"]), found["blocks"], dict(found["server"]))

    def _unpacker(self, **options: object) -> msgpack.Unpacker:
        self._file.seek(self._offset)
        return msgpack.Unpacker(self._file, read_size=1 << 16, strict_map_key=False, **options)

    def _length(self, *, is_map: bool, length_max: int) -> int:
        unpacker = self._unpacker()
        length: int = unpacker.read_map_header() if is_map else unpacker.read_array_header()
        self._offset += unpacker.tell()
        if length > length_max:
            raise ValueError("too many items")
        return length

    def _value(self) -> Any:
        unpacker = self._unpacker(
            list_hook=self._counted, object_hook=self._counted, max_array_len=_ITEMS_MAX, max_map_len=_ITEMS_MAX
        )
        value = unpacker.unpack()
        self._offset += unpacker.tell()
        return value

    def _counted(self, items: Sized) -> Sized:
        self._value_count += 1 + len(items)
        if self._value_count > VALUES_MAX:
            raise ValueError("too many values")
        return items

    def _block_maps(self) -> tuple[BlockMap, ...]:
        return tuple(self._block_map() for _ in range(self._length(is_map=False, length_max=_DISKS_MAX)))

    def _block_map(self) -> BlockMap:
        count = self._length(is_map=True, length_max=_INDEX_MAX)
        unpacker = self._unpacker(max_array_len=0, max_map_len=0, max_str_len=0, max_bin_len=_DIGEST_BYTES)
        blocks: dict[int, bytes] = {}
        while wanted_count := min(count - len(blocks), _BLOCKS_AT_ONCE):
            values = list(islice(unpacker, 2 * wanted_count))
            indexes, digests = values[::2], values[1::2]
            if set(map(type, indexes)) != {int} or min(indexes) < 0 or max(indexes) > _INDEX_MAX:
                raise ValueError("no index of a block")
            if set(map(type, digests)) != {bytes} or set(map(len, digests)) != {_DIGEST_BYTES}:
                raise ValueError("no digest")
            count_before = len(blocks)
            blocks.update(zip(indexes, digests, strict=True))
            if len(blocks) != count_before + wanted_count:
                raise ValueError("a block is missing or repeated")
        self._offset += unpacker.tell()
        return blocks


def _record(stored: Mapping[str, Any]) -> BackupRecord:
    """Check the types, so that a list of backups can be sorted and shown whatever one of them says."""
    fields = dict(stored)
    fields.update(
        source_kind=SourceKind(fields["source_kind"]),
        state=BackupState(fields["state"]),
        contents=tuple(fields["contents"]),
    )
    record = BackupRecord(**fields)
    for each in (record, *record.disks):
        for name, hint in _HINTS[type(each)].items():
            _check_type(getattr(each, name), hint)
    return record


def _check_type(value: Any, hint: object) -> None:
    if hint is str and not (isinstance(value, str) and len(value) <= _TEXT_CHARACTERS_MAX):
        raise TypeError("no text")
    if hint in (int, float) and not (type(value) in (int, hint) and 0 <= value <= _NUMBER_MAX[hint]):
        raise ValueError("no size or time")

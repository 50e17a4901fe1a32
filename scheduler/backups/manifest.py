"""A backup's manifest: all that is needed to restore it without the controller's database.

Format: a line with magic and version, the SHA-256 of the rest, and a msgpack map. In format 1 the map lists every block. In
format 2 it has the roots of trees, and is sealed; the id of its key comes before it.

An unsigned manifest from another site's bucket can be anything, checksum included. One byte of msgpack can make an object
of 64 bytes, and `unpackb` keeps the GIL. So it is read in parts: the descriptions have a limit on their values, and a block
map can hold only numbers and digests. A worker process would not help, because the controller needs the whole result.
"""

from __future__ import annotations

import hashlib
import io
from collections.abc import Mapping, Sized
from dataclasses import asdict, dataclass, fields
from itertools import islice
from typing import Any, Final, TypeAlias, get_type_hints

import msgpack

from scheduler.backups.errors import Damaged as Damaged
from scheduler.backups.locks import Locked
from scheduler.backups.sealing import KEY_ID_BYTES, PLAIN, BackupKey
from scheduler.backups.tree import Tree, tree_of, tree_row
from scheduler.errors import SchedulerError
from scheduler.records.volume.backups import BackupDisk, BackupRecord, BackupState, SourceKind

_MAGIC: Final = b"ringstead backup "
_LISTS: Final = _MAGIC + b"1"
_TREES: Final = _MAGIC + b"2"
PLAIN_BYTES_MAX: Final = 64 << 20
"""The content of a manifest of format 2. A server's UEFI variables and TPM take a few megabytes at most."""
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


@dataclass(frozen=True)
class Manifest:
    """`server` describes the server, and is empty for a volume.

    In format 1, `blocks` has a map for each of the record's disks. The other fields belong to format 2:

    trees          one for each of the record's disks
    key_id         the key of the manifest and of all its objects; empty in format 1
    number         one more than that of its base
    locks          which of its objects are locked until when
    verified_to    where the share of the disks ends that it has verified, 0..1
    base_digest    the `trees_digest` of its base; empty if it has none
    snapshots      the uuids of the snapshots that it has read
    needs_sweep    attempts may have left objects that no tree names, so its deletion has to list them
    """

    record: BackupRecord
    blocks: tuple[BlockMap, ...]
    server: Mapping[str, Any]
    trees: tuple[Tree, ...] = ()
    key_id: str = ""
    number: int = 0
    locks: tuple[Locked, ...] = ()
    verified_to: float = 0.0
    needs_sweep: bool = False
    base_digest: bytes = b""
    snapshots: tuple[str, ...] = ()

    @property
    def has_trees(self) -> bool:
        """Whether it has format 2."""
        return bool(self.key_id)

    @property
    def is_encrypted(self) -> bool:
        """Whether only a secret key opens it, or could have made it."""
        return self.key_id not in ("", PLAIN.id)

    def trees_digest(self) -> bytes:
        """Return what stands for all objects of a manifest of format 2."""
        return hashlib.sha256(msgpack.packb([tree_row(each) for each in self.trees])).digest()

    def digests(self) -> set[bytes]:
        """Return the digests of all blocks of a manifest of format 1."""
        return {digest for disk in self.blocks for digest in disk.values()}


def manifest_name(source_id: str, backup_id: str) -> str:
    return f"manifests/{source_id}/{backup_id}"


def encode(manifest: Manifest, key: BackupKey = PLAIN) -> bytes:
    """Return a manifest as it is stored. One of format 2 needs its key."""
    record = manifest.record
    values = {**asdict(record), "source_kind": record.source_kind.value, "state": record.state.value}
    if not manifest.has_trees:
        return _framed(_LISTS, msgpack.packb({"record": values, "blocks": manifest.blocks, "server": manifest.server}))
    assert key.id == manifest.key_id
    content = {
        "record": values,
        "server": manifest.server,
        "trees": [tree_row(each) for each in manifest.trees],
        "number": manifest.number,
        "locks": [(each.number, each.until_s, each.step_s) for each in manifest.locks],
        "verified_to": manifest.verified_to,
        "needs_sweep": manifest.needs_sweep,
        "base_digest": manifest.base_digest,
        "snapshots": manifest.snapshots,
    }
    sealed = key.seal(manifest_name(record.source_id, record.id), msgpack.packb(content))
    return _framed(_TREES, bytes.fromhex(key.id) + sealed)


def _framed(line: bytes, body: bytes) -> bytes:
    return line + b"\n" + hashlib.sha256(body).digest() + body


def claims_format_1(data: bytes) -> bool:
    """Tell whether an object begins like a manifest of format 1."""
    return data.startswith(_LISTS + b"\n")


def key_id_of(data: bytes) -> str:
    """Return the id of the key that a stored manifest claims to have; empty for format 1, and for what is no manifest."""
    start = len(_TREES) + 1 + _DIGEST_BYTES
    key_id = data[start : start + KEY_ID_BYTES]
    is_whole = hashlib.sha256(memoryview(data)[start:]).digest() == data[start - _DIGEST_BYTES : start]
    return key_id.hex() if data.startswith(_TREES + b"\n") and len(key_id) == KEY_ID_BYTES and is_whole else ""


def decode(data: bytes, backup_id: str, source_id: str = "", key: BackupKey = PLAIN) -> Manifest:
    """Read what `encode` wrote. Format 2 needs the source's id, and the key that `key_id_of` names.

    Raises Damaged, and SchedulerError for a later format.
    """
    line = data[:64].partition(b"\n")[0]
    body_at = len(line) + 1 + _DIGEST_BYTES
    digest = hashlib.sha256(memoryview(data)[body_at:]).digest()
    if not line.startswith(_MAGIC) or digest != data[len(line) + 1 : body_at]:
        raise Damaged(f"the manifest of backup {backup_id} does not match its checksum")
    if line not in (_LISTS, _TREES):
        raise SchedulerError(f"backup {backup_id} was made by a later version of Ringstead; upgrade this controller")
    try:
        if line == _LISTS:
            found = _Body(data, body_at).values()
            return Manifest(_record(found["record"]), found["blocks"], dict(found["server"]))
        if data[body_at : body_at + KEY_ID_BYTES].hex() != key.id:
            raise ValueError("another key")
        plain = key.unseal(manifest_name(source_id, backup_id), data[body_at + KEY_ID_BYTES :], PLAIN_BYTES_MAX)
        return _with_trees(_Body(plain, 0).values(), key.id, source_id, backup_id)
    except (ValueError, TypeError, KeyError, msgpack.UnpackException):
        raise Damaged(f"the manifest of backup {backup_id} does not describe that backup") from None


def _with_trees(found: Mapping[str, Any], key_id: str, source_id: str, backup_id: str) -> Manifest:
    """Return a manifest of format 2. Fields that a later release adds are left out."""
    known = {each.name for each in fields(BackupRecord)}
    record = _record({name: value for name, value in dict(found["record"]).items() if name in known})
    trees = tuple(map(tree_of, found["trees"]))
    locks = tuple(Locked(*row) for row in found["locks"])
    for each in locks:
        _check_type(each.number, int)
        _check_type(each.until_s, float)
        _check_type(each.step_s, int)
    _check_type(found["number"], int)
    if (record.source_id, record.id, len(record.disks)) != (source_id, backup_id, len(trees)):
        raise ValueError("another backup")
    if not 0 <= found["verified_to"] < 1:
        raise ValueError("no share")
    base_digest, snapshots = found.get("base_digest", b""), tuple(found.get("snapshots", ()))
    if type(base_digest) is not bytes or any(type(each) is not str for each in snapshots):
        raise TypeError("no digest, or no uuid")
    return Manifest(
        record,
        blocks=(),
        server=dict(found["server"]),
        trees=trees,
        key_id=key_id,
        number=found["number"],
        locks=locks,
        verified_to=found["verified_to"],
        needs_sweep=bool(found["needs_sweep"]),
        base_digest=base_digest,
        snapshots=snapshots,
    )


class _Body:
    """Reads the msgpack map front to back. Methods raise ValueError, TypeError, KeyError and UnpackException."""

    def __init__(self, data: bytes, offset: int) -> None:
        self._file = io.BytesIO(data)
        self._offset = offset
        self._value_count = 0

    def values(self) -> dict[str, Any]:
        found: dict[str, Any] = {}
        for _ in range(self._length(is_map=True, length_max=16)):
            key = self._value()
            found[key] = self._block_maps() if key == "blocks" else self._value()
        return found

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
    values = dict(stored)
    values.update(
        source_kind=SourceKind(values["source_kind"]),
        state=BackupState(values["state"]),
        contents=tuple(values["contents"]),
    )
    record = BackupRecord(**values)
    for each in (record, *record.disks):
        for name, hint in _HINTS[type(each)].items():
            _check_type(getattr(each, name), hint)
    return record


def _check_type(value: Any, hint: object) -> None:
    if hint is str and not (isinstance(value, str) and len(value) <= _TEXT_CHARACTERS_MAX):
        raise TypeError("no text")
    if hint in (int, float) and not (type(value) in (int, hint) and 0 <= value <= _NUMBER_MAX[hint]):
        raise ValueError("no size or time")

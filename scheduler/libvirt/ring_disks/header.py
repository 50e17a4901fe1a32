"""A copy's header: its promise, its epoch and the record.

Problem: a copy must keep its promise through a torn write or a damaged file. And a full file system must still take a
tombstone.

Idea: the header is stored twice, with a checksum, in place, in files that are padded to reserve room.

Invariants:
- One file is synced before the other is written. So a torn write leaves one good file.
- A damaged file is written first, so that the last good one is never at risk.
- `save` and `load` leave a header equal and synced in both files. So a damaged file does not bring back an older promise.
"""

from __future__ import annotations

import errno
import struct
from dataclasses import dataclass, field
from typing import Final

import xxhash

from scheduler.libvirt.omitted_fields import OMITTED_IF_DEFAULT
from scheduler.libvirt.ring_disks.files import Files
from scheduler.libvirt.ring_disks.record import Record
from scheduler.libvirt.wire import pack, unpack

NAMES: Final = ("header.0", "header.1")
FORMAT: Final = 1
FORMAT_WITH_CHECKSUMS: Final = 2
"""The same fields. Earlier releases refuse it, since their writes would leave the checksums behind."""
FORMAT_WITH_KEYS: Final = 3
"""The layout has keys. A version that would drop them, and serve the ciphertext, refuses it."""
_MAGIC: Final = b"RSRD"
_START: Final = struct.Struct("<4sIIQ")
"""Magic, format, length and checksum of the rest."""
_RESERVED_BYTES: Final = 8 << 10
_BODY_BYTES_MAX: Final = 16 << 20
"""How much is read on the word of a length that may be damaged."""


@dataclass(frozen=True, slots=True)
class Header:
    """What a copy stores about itself. See `Status` for the fields that they share."""

    identity: str = ""
    """`Files.identity` when it was written."""
    promised: int = 0
    joined: int = 0
    record: Record | None = None
    is_restored: bool = False
    boot: str = ""
    """The host's boot in which it joined. Empty once a write has failed."""
    list_id: int = field(default=0, metadata=OMITTED_IF_DEFAULT)


def save(files: Files, header: Header) -> None:
    """Write and sync both header files, one after the other. Blocks. Raises OSError."""
    body = pack(header)
    data = _START.pack(_MAGIC, _format_of(header.record), len(body), xxhash.xxh3_64_intdigest(body)) + body
    names = NAMES if _is_whole(files, NAMES[1]) else reversed(NAMES)
    for name in names:
        files.write(name, 0, data.ljust(_RESERVED_BYTES, b"\0"))
        files.sync(name)


def _format_of(record: Record | None) -> int:
    """Return the earliest format that can hold a record."""
    if record is None or not record.checksums:
        return FORMAT
    return FORMAT_WITH_KEYS if record.layout.keys else FORMAT_WITH_CHECKSUMS


def _is_whole(files: Files, name: str) -> bool:
    """Tell whether a header file can be read, and matches its checksum."""
    try:
        _, _, length, _ = _START.unpack(files.read(name, 0, _START.size))
        data = files.read(name, 0, _START.size + min(length, _BODY_BYTES_MAX))
        return _verified(data) is not None
    except OSError:
        return False


def load(files: Files) -> Header | None:
    """Return a copy's header, or None if both files are missing or damaged. Blocks. Raises OSError.

    The files differ only after a crash in `save`. They are made equal first, or a second crash could undo what this returns.
    """
    sizes = files.sizes()
    found: list[bytes | None] = []
    errors = []
    for name in NAMES:
        size_bytes = max(sizes.get(name, 0), _START.size)
        try:
            found.append(_verified(files.read(name, 0, size_bytes)))
        except OSError as error:
            found.append(None)
            errors.append(error)
    data = found[0] or found[1]
    if data is None:
        if errors:
            raise errors[0]
        return None
    _, version, _, _ = _START.unpack_from(data)
    if version not in (FORMAT, FORMAT_WITH_CHECKSUMS, FORMAT_WITH_KEYS):
        raise OSError(errno.EINVAL, f"a copy is in format {version}, which needs a later version of Ringstead")
    if found[0] != found[1]:
        good, other = NAMES if found[0] else reversed(NAMES)
        files.sync(good)
        files.write(other, 0, data.ljust(_RESERVED_BYTES, b"\0"))
    for name in NAMES:
        files.sync(name)
    header: Header = unpack(data[_START.size :], Header)
    return header


def _verified(data: bytes) -> bytes | None:
    """Return a header file's bytes without their padding, or None if the magic or the checksum is wrong."""
    magic, _, length, checksum = _START.unpack_from(data)
    end = _START.size + length
    is_whole = magic == _MAGIC and xxhash.xxh3_64_intdigest(data[_START.size : end]) == checksum
    return data[:end] if is_whole else None

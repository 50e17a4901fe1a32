"""Small records as files that survive a power cut: each is replaced whole, and has a format number and a checksum.

The functions block.
"""

from __future__ import annotations

import json
import os
import uuid
from pathlib import Path
from typing import Any, Final, TypeVar

import xxhash
from cattrs.errors import BaseValidationError
from cattrs.preconf.json import make_converter

from scheduler.drivers.hypervisor import Refused
from scheduler.libvirt.omitted_fields import omitting_defaults

T = TypeVar("T")

FORMAT: Final = 1
_CONVERTER: Final = omitting_defaults(make_converter())


class Unreadable(Refused):
    """A record is damaged, or a later version wrote it. It never counts as missing."""


def encode_record(record: Any) -> bytes:
    """Encode a record with its format and checksum, as JSON so that an operator can read it."""
    fields = _CONVERTER.unstructure(record)
    return json.dumps({"format": FORMAT, "checksum": _checksum(fields), "record": fields}, indent=1).encode()


def decode_record(data: bytes, kind: type[T], where: object) -> T:
    """Check and decode what `encode_record` wrote. Raises Unreadable, naming `where`."""
    try:
        stored = json.loads(data)
        if stored["format"] != FORMAT:
            raise Unreadable(f"{where} is in format {stored['format']}, which needs a later version of Ringstead")
        if stored["checksum"] != _checksum(stored["record"]):
            raise ValueError("wrong checksum")
        return _CONVERTER.structure(stored["record"], kind)
    except (ValueError, KeyError, TypeError, BaseValidationError) as error:
        raise Unreadable(f"{where} is damaged ({error}); restore it from a backup") from error


def _checksum(fields: Any) -> str:
    return str(xxhash.xxh3_64_hexdigest(json.dumps(fields, sort_keys=True).encode()))


def read_record(path: Path, kind: type[T]) -> T | None:
    """Read a record from its file; None if there is no such file. Raises Unreadable, OSError."""
    try:
        return decode_record(path.read_bytes(), kind, path)
    except FileNotFoundError:
        return None


def write_record(path: Path, record: Any) -> None:
    """Replace a record's file, durably and atomically. Raises OSError."""
    write_file(path, encode_record(record))


def write_file(path: Path, data: bytes, mode: int = 0o640) -> None:
    """Replace a file durably. After a crash the file is the old one or the new one. Raises OSError."""
    partial = path.with_name(f".{path.name}.{uuid.uuid4().hex[:8]}.partial")
    try:
        with open(os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode), "wb") as file:
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        partial.replace(path)
    finally:
        partial.unlink(missing_ok=True)
    sync(path.parent)


def sync(path: Path) -> None:
    """Make a file's content, or a folder's names, durable."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)

"""The file that `ringstead backup cluster` writes: a gzipped tar, so that it can be read without Ringstead.

    manifest.json   format, time, where it was made, and the list of files
    files/PATH      settings, keys and topology, under their absolute paths
    records.json    users and other records of the store, in base64
    controller.db   the scheduler's records as a SQLite database, wherever they came from

Invariant: `loads` has checked the checksum of the whole file before it returns anything. Nothing is unpacked to disk here.
"""

from __future__ import annotations

import base64
import gzip
import io
import json
import tarfile
import zlib
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from ringstead.errors import UsageError

FORMAT: Final = 1
BYTES_MAX: Final = 2 * 1024**3
"""Packed or not: a backup is held in memory."""


@dataclass(frozen=True, slots=True)
class SavedFile:
    """A file, or a symbolic link to a disk."""

    path: Path
    mode: int
    owner: str
    group: str
    link: str = ""
    data: bytes = field(default=b"", repr=False)


@dataclass(frozen=True, slots=True)
class SavedRecord:
    """A quota, a bucket, or an object of the reserved account, whose `kind` is its container's name without the NUL."""

    kind: str
    name: str
    content_type: str
    data: bytes = field(repr=False)


@dataclass(frozen=True, slots=True)
class Places:
    folder: Path
    proxy_file: Path
    key_file: Path
    controller_file: Path | None


@dataclass(frozen=True, slots=True)
class Backup:
    """A backup of everything but objects."""

    time_s: int
    node: str
    places: Places
    files: tuple[SavedFile, ...]
    records: tuple[SavedRecord, ...]
    scheduler: bytes = field(repr=False)
    """Empty in a cluster without a controller."""


def dumps(backup: Backup) -> bytes:
    places = backup.places
    manifest = {
        "format": FORMAT,
        "time_s": backup.time_s,
        "node": backup.node,
        "places": [places.folder, places.proxy_file, places.key_file, places.controller_file],
        "files": [[one.path, one.mode, one.owner, one.group, one.link] for one in backup.files],
    }
    records = [[one.kind, one.name, one.content_type, base64.b64encode(one.data).decode()] for one in backup.records]
    members = {
        "manifest.json": json.dumps(manifest, default=str).encode(),
        **{f"files{one.path}": one.data for one in backup.files if not one.link},
        "records.json": json.dumps(records).encode(),
        "controller.db": backup.scheduler,
    }
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as tar:
        for name, data in members.items():
            info = tarfile.TarInfo(name)
            info.size, info.mode, info.mtime = len(data), 0o600, backup.time_s
            tar.addfile(info, io.BytesIO(data))
    if packed.tell() > BYTES_MAX:
        raise UsageError(f"the backup would be larger than {BYTES_MAX >> 30} GiB, and could not be restored")
    return gzip.compress(packed.getbuffer(), 6)


def loads(content: bytes) -> Backup:
    """The reverse of `dumps`. Raises UsageError."""
    try:
        members = _members(content)
        manifest = json.loads(members["manifest.json"])
        if manifest["format"] != FORMAT:
            raise UsageError("the backup was written by a later version of Ringstead; restore it with that one")
        folder, proxy, key, controller = manifest["places"]
        places = Places(_path(folder), _path(proxy), _path(key), _path(controller) if controller else None)
        files = tuple(
            SavedFile(_path(path), mode & 0o666, owner, group, link, b"" if link else members[f"files{path}"])
            for path, mode, owner, group, link in manifest["files"]
        )
        records = tuple(
            SavedRecord(kind, name, content_type, base64.b64decode(data))
            for kind, name, content_type, data in json.loads(members["records.json"])
        )
        return Backup(int(manifest["time_s"]), manifest["node"], places, files, records, members["controller.db"])
    except (zlib.error, tarfile.TarError, ValueError, KeyError, TypeError, RecursionError):
        raise UsageError(
            "this is not a whole file of `ringstead backup cluster`: it is damaged, cut off or still encrypted "
            "(for servers and volumes, use `ringstead backup restore`)"
        ) from None


def _members(content: bytes) -> dict[str, bytes]:
    inflater = zlib.decompressobj(wbits=31)
    plain = inflater.decompress(content, BYTES_MAX + 1)
    if not inflater.eof:
        raise ValueError("cut off or too large")
    with tarfile.open(fileobj=io.BytesIO(plain), mode="r:") as tar:
        return {one.name: plain[one.offset_data : one.offset_data + one.size] for one in tar if one.isreg()}


def _path(text: str) -> Path:
    path = Path(text)
    if not path.is_absolute() or ".." in path.parts:
        raise ValueError(text)
    return path

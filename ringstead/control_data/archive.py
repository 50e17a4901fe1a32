"""The file that `ringstead backup cluster` writes: a gzipped tar, so that it can be read without Ringstead.

    manifest.json   format, time, where it was made, and the list of files
    files/PATH      settings, keys and topology, under their absolute paths
    records.json    users and other records of the store, in base64
    controller.db   the scheduler's records as a SQLite database, wherever they came from
    nodes.json      what each joined node has of its own; earlier releases neither write nor read it

It is written and read front to back, and the database passes from file to file, so its size costs no memory.

Invariant: `read` has checked the checksum of the whole file before it parses or returns anything. No name in the archive
chooses where a file is written.
"""

from __future__ import annotations

import base64
import gzip
import io
import json
import os
import shutil
import tarfile
import tempfile
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import IO, Final

from ring.durable import sync_directory
from ringstead.errors import UsageError

FORMAT: Final = 1
BYTES_MAX: Final = 2 * 1024**3
"""Of everything but the database, since that is held in memory."""
_DATABASE: Final = "controller.db"
_PIECE_BYTES: Final = 64 * 1024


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
    scheduler: bytes | Path = field(repr=False)
    """A SQLite database, or a temporary file that holds it. Empty bytes in a cluster without a controller."""
    nodes: bytes = field(default=b"", repr=False)
    """See `ringstead.node.own_files`. Empty without joined nodes, and in a backup of an earlier release."""

    def scheduler_image(self) -> bytes:
        """The whole database in memory. Raises OSError."""
        return self.scheduler.read_bytes() if isinstance(self.scheduler, Path) else self.scheduler


@contextmanager
def new_file(path: Path) -> Iterator[IO[bytes]]:
    """A file for its owner only, which appears durably when the block ends well. Raises OSError."""
    descriptor, draft = tempfile.mkstemp(prefix=f".{path.name}.", dir=path.parent)
    try:
        with open(descriptor, "wb") as file:
            yield file
            file.flush()
            os.fsync(descriptor)
        os.replace(draft, path)
    finally:
        Path(draft).unlink(missing_ok=True)
    sync_directory(path.parent)


def dumps(backup: Backup) -> bytes:
    """The archive of a backup that fits into memory."""
    packed = io.BytesIO()
    write(backup, packed)
    return packed.getvalue()


def loads(content: bytes) -> Backup:
    """The reverse of `dumps`. Raises UsageError."""
    with tempfile.TemporaryDirectory() as folder:
        backup = read(io.BytesIO(content), Path(folder))
        return replace(backup, scheduler=backup.scheduler_image())


def write(backup: Backup, file: IO[bytes] | io.RawIOBase) -> None:
    """Write the archive to a file or pipe. Raises UsageError and OSError."""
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
        "nodes.json": backup.nodes,
    }
    if sum(map(len, members.values())) > BYTES_MAX:
        raise UsageError(f"files and records take more than {BYTES_MAX >> 30} GiB, and could not be restored")
    with (
        gzip.GzipFile("", "wb", 6, file, backup.time_s) as packed,
        tarfile.open(fileobj=packed, mode="w|", bufsize=_PIECE_BYTES) as tar,
    ):
        for name, content in (*members.items(), (_DATABASE, backup.scheduler)):
            with content.open("rb") if isinstance(content, Path) else io.BytesIO(content) as source:
                info = tarfile.TarInfo(name)
                info.size = source.seek(0, os.SEEK_END)
                info.mode = 0o600
                info.mtime = backup.time_s
                source.seek(0)
                tar.addfile(info, source)


def read(file: IO[bytes], scratch: Path) -> Backup:
    """Read an archive. Its database becomes a file in the folder `scratch`. Raises UsageError and OSError."""
    database = scratch / _DATABASE
    try:
        members = _unpack(file, database)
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
        scheduler = database if database.stat().st_size else b""
        nodes = members.get("nodes.json", b"")
        return Backup(int(manifest["time_s"]), manifest["node"], places, files, records, scheduler, nodes)
    except (zlib.error, gzip.BadGzipFile, EOFError, tarfile.TarError, ValueError, KeyError, TypeError, RecursionError):
        raise UsageError(
            "this is not a whole file of `ringstead backup cluster`: it is damaged, cut off or still encrypted "
            "(for servers and volumes, use `ringstead backup restore`)"
        ) from None


def _unpack(file: IO[bytes], database: Path) -> dict[str, bytes]:
    """Write the database to that path, and return the other members."""
    members, room_bytes = {}, BYTES_MAX
    with gzip.GzipFile(mode="rb", fileobj=file) as plain, tarfile.open(fileobj=plain, mode="r|") as tar:
        for member in tar:
            content = tar.extractfile(member) if member.isreg() and not member.issparse() else None
            if content is None:
                continue
            if member.name == _DATABASE:
                with database.open("wb") as copy:
                    shutil.copyfileobj(content, copy, _PIECE_BYTES)
                members[_DATABASE] = b""
                continue
            room_bytes -= member.size
            if room_bytes < 0:
                raise ValueError("too large")
            members[member.name] = content.read()
        while plain.read(_PIECE_BYTES):  # the checksum is at the end
            pass
    if _DATABASE not in members:
        raise KeyError(_DATABASE)
    return members


def _path(text: str) -> Path:
    path = Path(text)
    if not path.is_absolute() or ".." in path.parts:
        raise ValueError(text)
    return path

"""Finds the keys that MinIO's listings hide, in the names of its files.

Problem: MinIO keeps an object as a directory with a file `xl.meta`, and a listing does not enter such a directory. So
`report/2024.csv` is served but not listed while `report` has any version. No S3 request reveals it.

Idea: look for an `xl.meta` below another one: on a drive, or in the archive of `mc support inspect`. The file also names
the key's versions. These are only hints; `hidden` asks the server about each.

Source: cmd/metacache-walk.go and cmd/xl-storage-format-v2.go of MinIO.

Invariant: drives are only read.
"""

from __future__ import annotations

import json
import os
import uuid
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final
from zipfile import ZipFile

import msgpack

from proxy.store.version_names import NULL
from ringstead.errors import UsageError

META: Final = "xl.meta"
_FORMAT: Final = ".minio.sys/format.json"
_MAGIC: Final = b"XL2 \x01\x00\x03\x00"
_SLASH: Final = "__XLDIR__"
"""Stands for the slash at the end of a key."""


@dataclass
class Hints:
    """Keys of one bucket that may be hidden."""

    versions: dict[str, dict[str, int]] = field(default_factory=dict)
    """By key: ids of versions, with their times in microseconds, or 0."""
    doubt: str = ""
    """Why there may be more; empty if the search was complete."""

    def add(self, folder: str, meta: bytes) -> None:
        """Take in an `xl.meta` from this folder of the bucket."""
        versions = self.versions.setdefault(key_of(folder), {})
        try:
            versions |= _versions_in(meta)
        except (ValueError, TypeError, msgpack.UnpackException):
            self.doubt = f"the versions in {folder}/{META} cannot be read"


def key_of(folder: str) -> str:
    """The key that is stored in this folder of a bucket."""
    return folder.removesuffix(_SLASH) + "/" if folder.endswith(_SLASH) else folder


def parents(key: str) -> Iterator[str]:
    """The keys that would hide this one."""
    return (key[:index] for index, letter in enumerate(key[:-1]) if letter == "/")


def check_drives(drives: Sequence[Path]) -> None:
    """Check that these are drives of MinIO, with one of each erasure set of their pools. Raises UsageError."""
    given, sets = set(), set()
    for drive in drives:
        try:
            layout = json.loads((drive / _FORMAT).read_bytes())["xl"]
            given.add(layout["this"])
            sets |= {frozenset(members) for members in layout["sets"]}
        except (OSError, ValueError, KeyError, TypeError) as error:
            raise UsageError(f"--from-drive {drive}: name a drive of MinIO, with a readable {_FORMAT}") from error
    if lacking := sum(members.isdisjoint(given) for members in sets):
        raise UsageError(f"--from-drive: name one drive of each erasure set; {lacking} of {len(sets)} are missing")


def search_drives(drives: Sequence[Path], bucket: str) -> Hints:
    """Walk through a bucket's directories."""
    hints = Hints()
    for root in (drive / bucket for drive in drives):
        pending = [("", False)]
        while pending:
            folder, below_object = pending.pop()
            try:
                with os.scandir(root / folder) as entries:
                    is_folder = {entry.name: entry.is_dir(follow_symlinks=False) for entry in entries}
                is_object = is_folder.get(META) is False
                if is_object and below_object:
                    hints.add(folder, (root / folder / META).read_bytes())
            except OSError as error:
                if not (folder and isinstance(error, FileNotFoundError)):  # else it was deleted meanwhile
                    hints.doubt = f"{root / folder}: {error.strerror}"
                continue
            pending += [
                (os.path.join(folder, name), below_object or is_object) for name in is_folder if is_folder[name]
            ]
    return hints


def search_archive(archive: ZipFile, bucket: str) -> Hints:
    """Look through an archive with the `xl.meta` files of a bucket that is not empty, from all drives."""
    names = archive.namelist()
    roots = [f"{name.removesuffix(_FORMAT)}{bucket}/" for name in names if name.endswith(f"/{_FORMAT}")]
    files = {
        name: name[len(root) : -len(META) - 1]
        for root in roots
        for name in names
        if name.startswith(root) and name.endswith(f"/{META}")
    }
    folders = set(files.values())
    hints = Hints()
    for name, folder in files.items():
        if not folders.isdisjoint(parents(folder)):
            hints.add(folder, archive.read(name))
    if not folders or "GetRawData-err.txt" in names:
        hints.doubt = "MinIO's search of its drives failed"
    return hints


def _versions_in(meta: bytes) -> dict[str, int]:
    if not meta.startswith(_MAGIC):
        raise ValueError("another format")
    outer, inner = msgpack.Unpacker(), msgpack.Unpacker()
    outer.feed(meta[len(_MAGIC) :])
    inner.feed(outer.unpack())
    _, _, _, *headers_and_bodies = inner
    versions = {}
    for header in headers_and_bodies[::2]:
        raw_id, modified_ns, *_ = msgpack.unpackb(header)
        name = str(uuid.UUID(bytes=raw_id)) if any(raw_id) else NULL
        versions[name] = modified_ns // 1_000_000 * 1000  # listings show milliseconds
    return versions

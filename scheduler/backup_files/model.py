"""Questions to a file reader, and its replies. All text in them is escaped as in `names.py`."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum


class EntryKind(StrEnum):
    FILE = "file"
    FOLDER = "folder"
    LINK = "link"
    SPECIAL = "special"
    """A device, pipe or socket, or something that can't be described."""


@dataclass(frozen=True)
class Question:
    """Asks for a part of a listing or of a download. It can be repeated, also to another reader of the same backup.

    after    the name of the last entry that was received; empty at first
    offset   if that entry is a file of a download that is not complete, where it goes on
    prefix   a listing has only the names that begin with it
    """

    path: str
    is_download: bool = False
    after: str = ""
    offset: int = 0
    prefix: str = ""


@dataclass(frozen=True)
class FileSystem:
    """A partition, a logical volume or a whole disk. Its `name` is the first part of its files' paths.

    kind          as `blkid` calls it, such as `ext4` or `crypto_LUKS`
    disk_number   the place of its disk in the backup, from 1; 0 for a logical volume
    problem       why it can't be read, as far as that is known without mounting it
    """

    name: str
    kind: str
    label: str
    size_bytes: int
    disk_number: int
    problem: str = ""


@dataclass(frozen=True)
class Entry:
    """A file, folder or link. In a download, `name` is its path below what was asked for, which is itself called `.`."""

    name: str
    kind: EntryKind
    size_bytes: int = 0
    mode: int = 0
    uid: int = 0
    gid: int = 0
    modified_s: int = 0
    target: str = ""
    problem: str = ""


@dataclass(frozen=True)
class Piece:
    """An entry of a download, with a part of its content. What the pieces of a file leave out is zeros."""

    entry: Entry
    offset: int = 0
    data: bytes = field(default=b"", repr=False)

    @property
    def is_last(self) -> bool:
        """Whether its entry has no further piece."""
        return bool(self.entry.problem) or self.offset + len(self.data) >= self.entry.size_bytes


@dataclass(frozen=True)
class Reply:
    """The answer to a `Question`. The path `/` has `file_systems`, a listing has `entries`, and a download has `pieces`.

    path            the whole path of what was found, after following links
    is_folder       in a listing: the entries are inside `path`. Otherwise the one entry is `path` itself
    problem         why there is no answer; with `is_missing`, the backup has nothing at the path
    warning         why the answer may be out of date
    is_pending      the reader is starting or still working; ask the same again
    fetched_bytes   what the reader has fetched from the object store since it started
    """

    path: str = ""
    file_systems: tuple[FileSystem, ...] = ()
    entries: tuple[Entry, ...] = ()
    pieces: tuple[Piece, ...] = ()
    is_folder: bool = False
    has_more: bool = False
    problem: str = ""
    is_missing: bool = False
    warning: str = ""
    is_pending: bool = False
    fetched_bytes: int = 0

"""Turns a download into a stream of bytes: a file's content, or a tar archive of a folder.

The archive is made here from checked pieces, never by the reader. It has only files, folders and symbolic links, all
below one top folder. `tar` does not miss the end marker, so an archive that breaks off must end inside a member.
"""

from __future__ import annotations

import tarfile
from collections.abc import Iterator
from typing import Final

from scheduler.backup_files import names
from scheduler.backup_files.download import BadDownload, place_of, why_skipped
from scheduler.backup_files.model import Entry, EntryKind, Piece

NOTES_MAX: Final = 1000
"""How many of the entries that were left out an archive names."""
_ZEROS: Final = bytes(1 << 20)
_TYPES: Final = {EntryKind.FILE: tarfile.REGTYPE, EntryKind.FOLDER: tarfile.DIRTYPE, EntryKind.LINK: tarfile.SYMTYPE}


class Content:
    """Yields the bytes of files from their pieces, with zeros for holes."""

    def __init__(self) -> None:
        self.offset = 0
        """How much of the present file was yielded; 0 between files."""

    def chunks(self, piece: Piece) -> Iterator[bytes]:
        """Yield what a piece adds. Raises BadDownload if the file can't be read to its end."""
        if piece.entry.problem:
            raise BadDownload(f"a part of a file is missing: {piece.entry.problem}")
        for at in range(self.offset, piece.offset, len(_ZEROS)):
            yield _ZEROS[: piece.offset - at]
        yield piece.data
        self.offset = 0 if piece.is_last else piece.offset + len(piece.data)

    def end(self) -> bytes:
        """Return what follows the last piece: nothing."""
        return b""

    def broken_end(self) -> bytes:
        """Return what follows a failure: nothing."""
        return b""


class Archive:
    """Yields a tar archive whose top folder has the name `top`."""

    def __init__(self, top: bytes) -> None:
        assert names.is_name(top)
        self._top = top
        self._content = Content()
        self._notes: list[str] = []
        self._is_inside_member = False

    def chunks(self, piece: Piece) -> Iterator[bytes]:
        """Yield what a piece adds. Raises BadDownload if a file whose head was sent can't be read to its end."""
        entry = piece.entry
        if not self._is_inside_member:
            if reason := why_skipped(piece):
                if len(self._notes) < NOTES_MAX:
                    self._notes.append(f"{entry.name}: {reason}\n")
                return
            yield _head(b"/".join((self._top, *place_of(entry.name))), entry)
            self._is_inside_member = True
        yield from self._content.chunks(piece)
        if piece.is_last:
            yield _padding(entry.size_bytes)
            self._is_inside_member = False

    def end(self) -> bytes:
        """Return the end of the archive. Beside the top folder, a text file lists what was left out."""
        marker = bytes(2 * tarfile.BLOCKSIZE)
        if not self._notes:
            return marker
        text = "".join(self._notes).encode()
        head = _head(self._top + b".left-out.txt", Entry("", EntryKind.FILE, len(text), 0o644))
        return head + text + _padding(len(text)) + marker

    def broken_end(self) -> bytes:
        """Return what follows a failure, so that `tar` fails too: the head of a file whose content never comes."""
        if self._is_inside_member:
            return b""  # a head would be taken for the content that is missing
        return _head(self._top + b".incomplete", Entry("", EntryKind.FILE, tarfile.BLOCKSIZE, 0o644))


def _head(path: bytes, entry: Entry) -> bytes:
    member = tarfile.TarInfo(path.decode(errors="surrogateescape"))
    member.type = _TYPES[entry.kind]
    member.size = entry.size_bytes
    member.mode = entry.mode & 0o777
    member.uid = entry.uid
    member.gid = entry.gid
    member.mtime = entry.modified_s
    if entry.kind is EntryKind.LINK:
        member.linkname = names.unescape(entry.target).decode(errors="surrogateescape")
    return member.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")


def _padding(size_bytes: int) -> bytes:
    return bytes(-size_bytes % tarfile.BLOCKSIZE)

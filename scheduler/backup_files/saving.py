"""Writes a download to the user's disk.

Problem: a download can break off, and its names and links are a guest's.

Idea: it grows in a new, private folder beside its target, and gets its name when it is whole. Every entry is created
exclusively, by its own name in an open folder, so no link is ever followed. That also holds where the local file system
takes two names for the same.

Invariants: nothing is written outside that folder. No device is made, no set-user-id bit is set, and no owner is changed.
"""

from __future__ import annotations

import errno
import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from scheduler.backup_files import names
from scheduler.backup_files.download import place_of, why_skipped
from scheduler.backup_files.model import Entry, EntryKind, Piece

_CONTENT: Final = "incomplete"
"""The download's name inside the private folder."""
_REFUSALS: Final = {
    errno.ENAMETOOLONG: "its name is too long for this machine",  # those of NTFS and FAT can have over 255 bytes
    errno.EEXIST: "the target's file system takes its name for that of another entry",
    **dict.fromkeys(
        (errno.EINVAL, errno.EILSEQ, errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS),
        "the target's file system allows no such name or link",
    ),
}
"""The errors of creating an entry that concern only that entry."""


class Saver:
    """Writes the pieces that a `Download` has checked. The methods raise OSError."""

    def __init__(self, folder: Path, target: Path) -> None:
        self.target = target
        self.skipped: list[Piece] = []
        self.file_count = 0
        self.size_bytes = 0
        self._root = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
        self._folders: list[tuple[int, Entry]] = []
        """The open folders that lead to the present entry."""
        self._file: int | None = None
        self._refused: tuple[bytes, ...] = ()
        """The last place that the local file system has refused."""

    def write(self, piece: Piece) -> None:
        """Write the next piece. A file that turns out to be unreadable is removed again."""
        place = place_of(piece.entry.name)
        if self._refused and place[: len(self._refused)] == self._refused:
            return
        try:
            self._write(piece, place)
        except OSError as error:
            is_created = self._file is not None
            if error.errno not in _REFUSALS or is_created or not place:
                raise
            self._refused = place
            self.skipped.append(Piece(replace(piece.entry, problem=_REFUSALS[error.errno])))

    def _write(self, piece: Piece, place: tuple[bytes, ...]) -> None:
        entry = piece.entry
        self._leave_folders(len(place))
        parent = self._folders[-1][0] if place else self._root
        name = place[-1] if place else _CONTENT.encode()
        if why_skipped(piece):
            self.skipped.append(replace(piece, data=b""))
            if self._file is not None:
                self._close_file()
                os.unlink(name, dir_fd=parent)
        elif entry.kind is EntryKind.FOLDER:
            os.mkdir(name, 0o700, dir_fd=parent)
            self._folders.append((os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent), entry))
        elif entry.kind is EntryKind.LINK:
            os.symlink(names.unescape(entry.target), name, dir_fd=parent)
        else:
            self._write_file(piece, parent, name)

    def _write_file(self, piece: Piece, parent: int, name: bytes) -> None:
        if self._file is None:
            self._file = os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=parent)
        written = 0
        while written < len(piece.data):
            written += os.pwrite(self._file, piece.data[written:], piece.offset + written)
        if piece.is_last:
            os.ftruncate(self._file, piece.entry.size_bytes)
            _set_attributes(self._file, piece.entry, piece.entry.mode & 0o777)
            self._close_file()
            self.file_count += 1
            self.size_bytes += piece.entry.size_bytes

    def _close_file(self) -> None:
        file, self._file = self._file, None
        if file is not None:
            os.close(file)

    def _leave_folders(self, depth: int) -> None:
        """Close the folders below a depth. The user keeps all rights to them, so that they can be moved and removed."""
        while len(self._folders) > depth:
            folder, entry = self._folders.pop()
            _set_attributes(folder, entry, entry.mode & 0o777 | 0o700)
            os.close(folder)

    def close(self) -> None:
        """Close all that is open."""
        self._leave_folders(0)
        os.close(self._root)
        self._close_file()


def _set_attributes(descriptor: int, entry: Entry, mode: int) -> None:
    with suppress(OSError):  # FAT and some network file systems refuse
        os.fchmod(descriptor, mode)
    with suppress(OSError):
        os.utime(descriptor, (entry.modified_s, entry.modified_s))


@contextmanager
def saving(target: Path, *, replaces: bool = False) -> Iterator[Saver]:
    """Yield a saver whose work appears at `target` if the block ends without an error, and is removed otherwise.

    With `replaces`, a file takes the place of an existing file. Raises OSError, such as FileExistsError.
    """
    folder = Path(tempfile.mkdtemp(prefix=".ringstead-download-", dir=target.parent))
    try:
        saver = Saver(folder, target)
        try:
            yield saver
        finally:
            saver.close()
        _publish(folder / _CONTENT, target, replaces)
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def _publish(content: Path, target: Path, replaces: bool) -> None:
    """Give a finished download its name."""
    if content.is_file() and not content.is_symlink():
        with suppress(PermissionError), content.open("rb") as file:
            os.fsync(file.fileno())
    if not replaces and os.path.lexists(target):
        raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), str(target))
    content.rename(target)

"""Follows a download, and refuses one that could lead its writer astray.

Problem: a download comes from a VM that a guest may have taken over. It is written to a user's disk, or into an archive
that some other program unpacks.

Idea: the pieces must be a walk of one tree in the order of its names. So no name comes twice, and everything is inside a
folder of the same download. Nothing can be below a link, and no link can take the place of a folder.
"""

from __future__ import annotations

from dataclasses import replace

from scheduler.backup_files import names
from scheduler.backup_files.guest.protocol import DEPTH_MAX, TOP
from scheduler.backup_files.model import EntryKind, Piece, Question, Reply


class BadDownload(Exception):
    """The reader's: its pieces are not those of one tree."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"the download was stopped, because {reason}; the file system may be damaged or crafted")


def place_of(name: str) -> tuple[bytes, ...]:
    """Return the names that lead from the top of a download to an entry. Raises BadDownload."""
    place = () if name == TOP else tuple(names.unescape(name).split(b"/"))
    if len(place) > DEPTH_MAX or not all(map(names.is_name, place)):
        raise BadDownload(f"no file can have the name {name[:200]}")
    return place


def why_skipped(piece: Piece) -> str:
    """Return why an entry is left out of a download, or nothing."""
    entry = piece.entry
    if entry.kind is EntryKind.SPECIAL or (entry.kind is EntryKind.LINK and not entry.target):
        return entry.problem or "it is a device, a pipe or a socket"
    return entry.problem


class Download:
    """The state of one download. Send `question`, and give the reply to `take`, until `question` is None."""

    def __init__(self, path: str) -> None:
        self.question: Question | None = Question(path, is_download=True)
        self._last: Piece | None = None
        self._order: tuple[str, ...] = ()
        """The last entry's place, as the reader sorts it."""

    def take(self, reply: Reply) -> tuple[Piece, ...]:
        """Check a reply, and return its pieces. Raises BadDownload."""
        assert self.question is not None
        if reply.is_pending:
            return ()
        for piece in reply.pieces:
            self._check(piece)
            self._last = piece
        last = self._last
        if last is None or not (last.is_last or reply.has_more):
            raise BadDownload("it ended too early")
        offset = 0 if last.is_last else last.offset + len(last.data)
        self.question = replace(self.question, after=last.entry.name, offset=offset) if reply.has_more else None
        return reply.pieces

    def _check(self, piece: Piece) -> None:
        last, entry = self._last, piece.entry
        is_inside = piece.offset + len(piece.data) <= entry.size_bytes
        if not is_inside or not (piece.data or piece.is_last):
            raise BadDownload(f"the content of {entry.name} does not fit its size")
        if last is not None and not last.is_last:
            if replace(entry, problem="") != last.entry or piece.offset < last.offset + len(last.data):
                raise BadDownload(f"a part of {last.entry.name} is missing")
            return
        order = tuple(name.decode(errors="surrogateescape") for name in place_of(entry.name))
        if not self._may_follow(order):
            raise BadDownload(f"{entry.name} is not in its place")
        self._order = order

    def _may_follow(self, order: tuple[str, ...]) -> bool:
        """Tell whether an entry comes later than the last one, and is directly inside a folder that is still open."""
        if self._last is None:
            return not order
        is_folder = self._last.entry.kind is EntryKind.FOLDER and not self._last.entry.problem
        deepest = self._order if is_folder else self._order[:-1]
        if not (is_folder or self._order):
            return False
        return order > self._order and order[:-1] == deepest[: len(order) - 1]

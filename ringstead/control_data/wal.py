"""The pages that SQLite's last commits have changed, read from its write-ahead log.

Problem: comparing a whole database with its copy costs too much for every commit.

Idea: the log lists the changed pages (https://sqlite.org/fileformat2.html#the_write_ahead_log). It is read as SQLite reads
it after a crash: frames count up to the last commit whose checksums are right. That needs no lock. When SQLite starts the
log anew, the caller takes a whole image instead.

Rejected: the index in the `-shm` file (closing that file would end this process's locks on it); logging statements (they
would have to be deterministic).

Invariant: changes end at a commit, and include every commit that had returned before the read began.
"""

from __future__ import annotations

import io
import struct
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

_HEADER_BYTES: Final = 32
_FRAME: Final = struct.Struct(">II8sII")
"""The page's number; the database's page count if this frame commits; the log's salt; the running checksum."""


class Position(NamedTuple):
    """How far a log was read."""

    header: bytes
    """Shorter than a header if there is no log."""
    offset: int = _HEADER_BYTES
    last_frame: bytes = b""
    """The header of the frame before `offset`. SQLite overwrites a commit whose sync has failed."""


class Changes(NamedTuple):
    """What some commits did to the file."""

    size_bytes: int
    pages: list[tuple[int, bytes]]
    """Each with its offset. Empty if there was no commit."""

    def apply(self, image: bytearray) -> None:
        """Update an image from before, or from any time between, these commits."""
        if self.pages:
            image.extend(bytes(max(0, self.size_bytes - len(image))))
            for offset, page in self.pages:
                image[offset : offset + len(page)] = page
            del image[self.size_bytes :]

    def write_to(self, image: BinaryIO) -> None:
        """Update an image from before, or from any time between, these commits. Blocks. Raises OSError."""
        if self.pages:
            for offset, page in self.pages:
                image.seek(offset)
                image.write(page)
            image.truncate(self.size_bytes)


def start_of_log(database: Path) -> Position:
    """The position before the first frame. Blocks. Raises OSError."""
    with _open(database) as log:
        return Position(log.read(_HEADER_BYTES))


def read_changes(database: Path, since: Position) -> tuple[Changes, Position] | None:
    """The commits after a position; None if the log can't tell. Blocks. Raises OSError."""
    if len(since.header) < _HEADER_BYTES:
        return None
    page_bytes = int.from_bytes(since.header[8:12], "big")
    with _open(database) as log:
        if since.last_frame:
            log.seek(since.offset - page_bytes - _FRAME.size)
            if log.read(_FRAME.size) != since.last_frame:
                return None
        found = _read_commits(log, since, page_bytes)
    return found if start_of_log(database).header == since.header else None


def _read_commits(log: BinaryIO, position: Position, page_bytes: int) -> tuple[Changes, Position]:
    header, frame_bytes = position.header, _FRAME.size + page_bytes
    word_pairs = ">II" if header[3] & 1 else "<II"
    first, second = struct.unpack(">II", (position.last_frame or header)[-8:])
    size_bytes, committed, pending = 0, dict[int, bytes](), dict[int, bytes]()
    log.seek(position.offset)
    while len(frame := log.read(frame_bytes)) == frame_bytes:
        number, page_count, salt, *checksum = _FRAME.unpack_from(frame)
        if salt != header[16:24]:
            break
        page = frame[_FRAME.size :]
        for even, odd in struct.iter_unpack(word_pairs, frame[:8] + page):
            first = (first + even + second) & 0xFFFFFFFF
            second = (second + odd + first) & 0xFFFFFFFF
        if checksum != [first, second]:
            break
        pending[(number - 1) * page_bytes] = page
        if page_count:
            committed |= pending
            pending.clear()
            size_bytes, position = page_count * page_bytes, Position(header, log.tell(), frame[: _FRAME.size])
    return Changes(size_bytes, sorted(committed.items())), position


def _open(database: Path) -> BinaryIO:
    try:
        return open(f"{database.resolve()}-wal", "rb")
    except FileNotFoundError:
        return io.BytesIO()

"""The pages that SQLite's last commits have changed, read from its write-ahead log.

Problem: comparing a whole database with its copy costs too much for every commit.

Idea: the log lists the changed pages (https://sqlite.org/fileformat2.html#the_write_ahead_log). It is read as SQLite reads
it after a crash: frames count up to the last commit whose checksums are right. That needs no lock. When SQLite starts the
log anew, it raises the salt by one and overwrites the file from its beginning. So the unread end of the earlier log is
usually still there. If it is not, the caller compares the whole database.

Rejected: the index in the `-shm` file (closing that file would end this process's locks on it); logging statements (they
would have to be deterministic); a lock that keeps SQLite from starting a new log (it would grow while the store is away).

Invariant: changes end at a commit, and include every commit that had returned before the read began.
"""

from __future__ import annotations

import io
import struct
from collections.abc import Iterator
from functools import cache
from itertools import takewhile
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

_HEADER_BYTES: Final = 32
_SALT: Final = slice(16, 24)
_FRAME: Final = struct.Struct(">II8sII")
"""The page's number; the database's page count if this frame commits; the log's salt; the running checksum."""
_WORD: Final = 0xFFFFFFFF
_FRAMES_AT_ONCE: Final = 64


class Changes(NamedTuple):
    """What some commits did to the file."""

    size_bytes: int
    pages: list[tuple[int, bytes]]
    """Each with its offset. Empty if there was no commit."""

    def write_to(self, image: BinaryIO) -> None:
        """Update an image from before, or from any time between, these commits. Blocks. Raises OSError."""
        if self.pages:
            for offset, page in self.pages:
                image.seek(offset)
                image.write(page)
            image.truncate(self.size_bytes)


class LogReader:
    """Follows the log of one database. Methods block, and raise OSError."""

    def __init__(self, database: Path) -> None:
        self._path = f"{database.resolve()}-wal"
        self._begin(b"")

    def advance(self) -> set[int] | None:
        """Read the new commits. Returns the numbers of the pages that they may have changed; None if the log can't tell."""
        changed: set[int] | None = set()
        while True:
            with self._open() as log:
                header = log.read(_HEADER_BYTES)
                if not self._is_current(log, header):
                    rest = self._rest_of_earlier_log(log, header)
                    changed = None if changed is None or rest is None else changed | rest
                    self._begin(header)
                pages = self._read_commits(log) if len(header) == _HEADER_BYTES else set()
            changed = None if changed is None else changed | pages
            if self._present_header() == header:
                return changed

    def pages(self, numbers: range) -> dict[int, bytes]:
        """Return those of these pages that the log had at the last `advance`.

        The caller holds a read transaction from before that. SQLite then starts a new log only if the database's file has
        all of this one, and nothing is returned.
        """
        if not (logged := [number for number in numbers if number in self._offsets]):
            return {}
        found = {}
        with self._open() as log:
            for number in logged:
                log.seek(self._offsets[number])
                found[number] = log.read(self._page_bytes)
        return found if self._present_header() == self._header else {}

    def _begin(self, header: bytes) -> None:
        self._header = header
        """Shorter than a header if there is no log."""
        self._page_bytes = int.from_bytes(header[8:12], "big")
        self._end = _HEADER_BYTES
        self._last_commit: list[bytes] = []
        """The headers of the frames before `_end`."""
        self._offsets: dict[int, int] = {}
        """Where the newest content of each page is."""
        self._has_reached_end = False
        """Whether the last read was stopped by the end of the file. `journal_size_limit` cuts it within a frame."""
        self.page_count = 0
        """The database's size after the last commit; 0 if this log has none."""

    def _is_current(self, log: BinaryIO, header: bytes) -> bool:
        """Whether all that was read still stands. SQLite overwrites a commit whose sync has failed."""
        return len(header) == _HEADER_BYTES and header == self._header and self._last_frames(log) == self._last_commit

    def _rest_of_earlier_log(self, log: BinaryIO, header: bytes) -> set[int] | None:
        """The pages that the log before this header has changed since it was last read; None if that is unknown."""
        if len(header) < _HEADER_BYTES or not self._last_commit or header[8:12] != self._header[8:12]:
            return None
        if int.from_bytes(header[16:20], "big") != (int.from_bytes(self._header[16:20], "big") + 1) & _WORD:
            return None
        commit, last_offset = self._last_commit, self._end - self._page_bytes - _FRAME.size
        for now, then in zip(self._last_frames(log), commit, strict=True):
            if now != then and now[8:16] != header[_SALT]:
                return None
        pages = self._read_commits(log)
        log.seek(last_offset)
        is_overwritten = log.read(_FRAME.size) != commit[-1]
        is_cut = (log.seek(0, io.SEEK_END) - _HEADER_BYTES) % (_FRAME.size + self._page_bytes) != 0
        if is_overwritten or (is_cut and self._has_reached_end):
            return None
        # The last commit that was known may have failed after it was written.
        return pages | {_FRAME.unpack(frame)[0] for frame in commit}

    def _last_frames(self, log: BinaryIO) -> list[bytes]:
        """The frame headers that the file now has in the place of the last commit."""
        frame_bytes, found = _FRAME.size + self._page_bytes, []
        for offset in range(self._end - len(self._last_commit) * frame_bytes, self._end, frame_bytes):
            log.seek(offset)
            found.append(log.read(_FRAME.size))
        return found

    def _read_commits(self, log: BinaryIO) -> set[int]:
        """Go on to the last whole commit. Returns the numbers of the pages on the way."""
        changed, frames, offsets = set[int](), list[bytes](), dict[int, int]()
        for offset, frame in self._valid_frames(log):
            number, page_count, *_ = _FRAME.unpack(frame)
            frames.append(frame)
            offsets[number] = offset + _FRAME.size
            if page_count:
                changed.update(offsets)
                self._offsets.update(offsets)
                self._end = offsets[number] + self._page_bytes
                self._last_commit = frames
                self.page_count = page_count
                frames, offsets = [], {}
        return changed

    def _valid_frames(self, log: BinaryIO) -> Iterator[tuple[int, bytes]]:
        """The offsets and headers of the next frames whose salt and checksum are right.

        It stops where the file ends now, or a fast writer could keep it reading for ever.
        """
        salt, frame_bytes = self._header[_SALT], _FRAME.size + self._page_bytes
        word_type = ">u4" if self._header[3] & 1 else "<u4"
        weights, (of_first, of_both, of_second) = _checksum_factors(self._page_bytes)
        first, second = struct.unpack(">II", (self._last_commit[-1] if self._last_commit else self._header)[-8:])
        self._has_reached_end = False
        for start in range(self._end, log.seek(0, io.SEEK_END), _FRAMES_AT_ONCE * frame_bytes):
            log.seek(start)
            data = log.read(_FRAMES_AT_ONCE * frame_bytes)
            places = range(0, len(data) - frame_bytes + 1, frame_bytes)
            frames = [*takewhile(lambda frame: frame[8:16] == salt, (data[at : at + _FRAME.size] for at in places))]
            words = np.frombuffer(data, word_type, len(frames) * len(weights)).reshape(-1, len(weights))
            for place, frame, (to_first, to_second) in zip(places, frames, (words @ weights).tolist(), strict=False):
                first, second = (
                    (of_first * first + of_both * second + to_first) & _WORD,
                    (of_both * first + of_second * second + to_second) & _WORD,
                )
                if (first, second) != _FRAME.unpack(frame)[3:]:
                    return
                yield start + place, frame
            if len(frames) < len(places):
                return
            if len(frames) < _FRAMES_AT_ONCE:
                break
        self._has_reached_end = True

    def _present_header(self) -> bytes:
        with self._open() as log:
            return log.read(_HEADER_BYTES)

    def _open(self) -> BinaryIO:
        try:
            return open(self._path, "rb", buffering=0)
        except FileNotFoundError:
            return io.BytesIO()


@cache
def _checksum_factors(page_bytes: int) -> tuple[NDArray[np.uint32], tuple[int, int, int]]:
    """What each word of a frame adds to the two sums of the checksum, and the factors of the sums before the frame.

    SQLite adds each word and the other sum to the two sums in turn. So a word counts with a Fibonacci number, by its
    distance from the end. A product of matrices then replaces the loop. Salt and checksum don't count.
    """
    count = (8 + page_bytes) // 4
    fibonacci = [0, 1]
    for _ in range(count):
        fibonacci.append((fibonacci[-1] + fibonacci[-2]) & _WORD)
    weights = [(fibonacci[distance], fibonacci[distance + 1]) for distance in reversed(range(count))]
    weights[2:2] = [(0, 0)] * ((_FRAME.size - 8) // 4)
    return np.array(weights, np.uint32), (fibonacci[count - 1], fibonacci[count], fibonacci[count + 1])

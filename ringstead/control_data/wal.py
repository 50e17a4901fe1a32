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
from functools import cache
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

_HEADER_BYTES: Final = 32
_SALT: Final = slice(16, 24)
_FRAME: Final = struct.Struct(">II8sII")
"""The page's number; the database's page count if this frame commits; the log's salt; the running checksum."""
_WORD: Final = 0xFFFFFFFF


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
        """Those of these pages that the log had at the last `advance`.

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
        header, frame_bytes = self._header, _FRAME.size + self._page_bytes
        word_pairs = ">II" if header[3] & 1 else "<II"
        sums = struct.unpack(">II", (self._last_commit[-1] if self._last_commit else header)[-8:])
        changed, frames, offsets = set[int](), list[bytes](), dict[int, int]()
        log.seek(self._end)
        while len(frame := log.read(frame_bytes)) == frame_bytes:
            number, page_count, salt, *checksum = _FRAME.unpack_from(frame)
            if salt != header[_SALT]:
                break
            sums = _checksum(_checksum(sums, frame[:8], word_pairs), frame[_FRAME.size :], word_pairs)
            if checksum != [*sums]:
                break
            frames.append(frame[: _FRAME.size])
            offsets[number] = log.tell() - self._page_bytes
            if page_count:
                changed.update(offsets)
                self._offsets.update(offsets)
                self._end, self._last_commit, self.page_count = log.tell(), frames, page_count
                frames, offsets = [], {}
        self._has_reached_end = len(frame) < frame_bytes
        return changed

    def _present_header(self) -> bytes:
        with self._open() as log:
            return log.read(_HEADER_BYTES)

    def _open(self) -> BinaryIO:
        try:
            return open(self._path, "rb", buffering=0)
        except FileNotFoundError:
            return io.BytesIO()


def _checksum(sums: tuple[int, ...], data: bytes, word_pairs: str) -> tuple[int, int]:
    """SQLite's running checksum, continued over the data."""
    first, second = sums
    if data == bytes(len(data)):  # a large deletion logs hundreds of megabytes of such pages
        before, middle, after = _factors_of_zeros(len(data) // 8)
        return (before * first + middle * second) & _WORD, (middle * first + after * second) & _WORD
    for even, odd in struct.iter_unpack(word_pairs, data):
        first = (first + even + second) & _WORD
        second = (second + odd + first) & _WORD
    return first, second


@cache
def _factors_of_zeros(pair_count: int) -> tuple[int, int, int]:
    """Each pair of zeros takes the sums two steps along a Fibonacci sequence. These are F(2n - 1), F(2n) and F(2n + 1)."""
    before, middle = 1, 0
    for _ in range(2 * pair_count):
        before, middle = middle, (before + middle) & _WORD
    return before, middle, (before + middle) & _WORD

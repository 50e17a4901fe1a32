"""Reads what has changed in a SQLite database that is in use: its pages for the journal, and its blocks for an image.

Problem: a copy of the whole database, to find a few changed blocks, costs its size in memory and time.

Idea: a read transaction keeps SQLite from moving later commits into the database's file. That file, with the log's pages
on top, is then a *snapshot* that can be read in any order. The log says which pages have changed, so only their blocks get
new digests. The whole database is read, a block at a time, only at first and when the log can't tell.

A block has other pages beside the changed ones. Each page's digest is kept, so one that the disk has damaged is noticed
before it replaces a good copy. The digests take 2 MiB for each GiB.

Rejected: a second file that follows the log (it needs the room twice, also on a full disk).

Invariant: every page of an image either comes from a commit, or was there when SQLite last checked the whole database.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from typing import Final

import xxhash

from ringstead.control_data.sqlite_file import SqliteFile
from ringstead.control_data.wal import Changes, LogReader
from ringstead.errors import RingsteadError

UNIT_BYTES: Final = 4096
"""What one digest covers. It is SQLite's usual page, and divides a block."""


class Snapshots:
    """The snapshots of one database, one at a time. Methods block, and raise RingsteadError and OSError."""

    def __init__(self, file: SqliteFile, block_bytes: int) -> None:
        self._file = file
        self._block_bytes = block_bytes
        self._log = LogReader(file.path)
        self._transaction = ExitStack()
        self._page_bytes = self._size_bytes = 0
        self._changed_units: set[int] | None = None
        """Since the digests were computed; None if any may have changed."""
        self._digested_bytes = 0
        self._unit_digests = array("Q")
        self._block_digests: list[bytes] = []

    def changes(self, pages_max: int) -> Changes | None:
        """The commits since the last snapshot; None if they are unknown, or have more pages than that."""
        try:
            if (numbers := self._begin()) is None or len(numbers) > pages_max:
                return None
            offsets = sorted((number - 1) * self._page_bytes for number in numbers)
            pages = [(offset, self._read(offset, self._page_bytes)) for offset in offsets if offset < self._size_bytes]
            return Changes(self._size_bytes, pages)
        finally:
            self.end()

    def begin_image(self) -> Sequence[bytes]:
        """Take a snapshot, and return the digests of its blocks. Call `end` afterwards, also after an error."""
        self._begin()
        changed, self._changed_units = self._changed_units, None
        if changed is None or not self._digest_changes(changed):
            self._file.check()
            self._digest(range(self._block_count), None)
        self._changed_units = set()
        self._digested_bytes = self._size_bytes
        return tuple(self._block_digests)

    def blocks(self, numbers: Iterable[int]) -> list[bytes]:
        """Read blocks of the image that was begun."""
        pieces = []
        for number in numbers:
            pieces.append(self._read(number * self._block_bytes, self._block_bytes))
            if xxhash.xxh3_128_digest(pieces[-1]) != self._block_digests[number]:
                self._changed_units = None
                raise RingsteadError(f"{self._file.path} has changed without a commit")
        return pieces

    def end(self) -> None:
        """End the snapshot, so that SQLite can empty its log. It does not block."""
        self._transaction.close()

    @property
    def _block_count(self) -> int:
        return -(-self._size_bytes // self._block_bytes)

    def _begin(self) -> set[int] | None:
        """Take a snapshot. Returns the numbers of the pages that differ from the last one's, if they are known."""
        self._page_bytes, page_count = self._transaction.enter_context(self._file.reading())
        changed, self._changed_units = self._changed_units, None  # a failed read of the log loses track
        numbers = self._log.advance()
        self._size_bytes = (self._log.page_count or page_count) * self._page_bytes
        if changed is None or numbers is None:
            return None
        for number in numbers:
            end = number * self._page_bytes
            changed.update(range((end - self._page_bytes) // UNIT_BYTES, -(-end // UNIT_BYTES)))
        self._changed_units = changed
        return numbers

    def _digest_changes(self, changed_units: set[int]) -> bool:
        """Update the digests. Returns False if something else has changed too."""
        if self._size_bytes != self._digested_bytes:
            first = min(self._size_bytes - 1, self._digested_bytes) // UNIT_BYTES
            changed_units.update(range(first, -(-self._size_bytes // UNIT_BYTES)))
        numbers = {unit * UNIT_BYTES // self._block_bytes for unit in changed_units}
        return self._digest(sorted(number for number in numbers if number < self._block_count), changed_units)

    def _digest(self, numbers: Iterable[int], changed_units: set[int] | None) -> bool:
        """Compute the digests of these blocks. Stops with False at a unit that differs, and is not among the changed."""
        unit_count = -(-self._size_bytes // UNIT_BYTES)
        del self._unit_digests[unit_count:], self._block_digests[self._block_count :]
        self._unit_digests.extend([0] * (unit_count - len(self._unit_digests)))
        self._block_digests.extend([b""] * (self._block_count - len(self._block_digests)))
        for number in numbers:
            start = number * self._block_bytes
            piece = memoryview(self._read(start, self._block_bytes))
            self._block_digests[number] = xxhash.xxh3_128_digest(piece)
            for unit, offset in enumerate(range(0, len(piece), UNIT_BYTES), start // UNIT_BYTES):
                digest = xxhash.xxh3_64_intdigest(piece[offset : offset + UNIT_BYTES])
                if changed_units is not None and unit not in changed_units and digest != self._unit_digests[unit]:
                    return False
                self._unit_digests[unit] = digest
        return True

    def _read(self, offset: int, size_bytes: int) -> bytes:
        """Bytes of the snapshot; fewer at its end."""
        page_bytes, end = self._page_bytes, min(offset + size_bytes, self._size_bytes)
        numbers = range(offset // page_bytes + 1, -(-end // page_bytes) + 1)
        start, length = (numbers.start - 1) * page_bytes, len(numbers) * page_bytes
        logged = self._log.pages(numbers)
        pages = bytearray(self._file.read(start, length).ljust(length, b"\x00"))
        for number, page in logged.items():
            place = (number - numbers.start) * page_bytes
            pages[place : place + page_bytes] = page
        return bytes(pages[offset - start : end - start])

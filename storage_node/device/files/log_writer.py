"""The end of the log: appending batches, and making room for them ahead of their need.

Problem: the fdatasync behind each batch is what a write waits for. A file that grows, or whose blocks were only reserved,
has its metadata journalled with every fdatasync; and a new segment costs several syncs at once.

Idea: background work (`prepare_ahead`) fills the file with zeros some megabytes ahead of the writer and syncs them, and
makes the next segment when this one is half full. The batch then overwrites blocks that exist: its fdatasync is the
data and nothing else. Measured on ext4, three devices on one disk: 2,900 syncs a second each instead of 1,400, at half the
processor time. The price is that the log is written twice; `zero_ahead_bytes` 0 switches it off, for file systems that copy
on write and gain nothing. It also pauses while batches are large, as with fragments of bodies: writing those twice costs
more than their few syncs save.

Invariants:
- Whatever is written at or behind `_zeroed` is written under `_ahead`: the thread that fills zeros in never meets a batch.
- A segment is left synced and cut to its length, before the next one takes a record: zeros at the end of a segment that
  others follow are damage.
- A failed append leaves nothing behind, or says that it could not even do that.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from storage_node.device.files.disk import WRITE_NEW, Disk, write_all
from storage_node.device.files.log import (
    SEGMENT_HEADER_BYTES,
    SEGMENT_NUMBER_MAX,
    Position,
    pack_segment_header,
    segment_name,
)

ZERO_STEP_BYTES = 1 << 20
"""Zeros written and synced at once: what a batch may have to wait behind."""
_ZEROS = bytes(ZERO_STEP_BYTES)
LARGE_BATCH_BYTES = 64 * 1024
"""No zeros are written while the average batch is longer than this."""
_BATCH_WEIGHT = 1 / 32
"""Of the latest batch in that average."""


class AppendStuck(Exception):
    """Half a batch stands at the log's end and can't be cut off: the device must be fenced."""


@dataclass(slots=True)
class _Prepared:
    """A segment made ahead."""

    number: int
    fd: int
    seed: int
    zeroed: int


class LogWriter:
    """`prepare` opens room for one batch, `append` writes it; the caller syncs `fd`, then sets `durable`."""

    def __init__(
        self,
        disk: Disk,
        directory: str,
        uuid: bytes,
        segment_bytes: int,
        next_number: int,
        random_bytes: Callable[[int], bytes] = os.urandom,
        zero_ahead_bytes: int = 0,
    ) -> None:
        self._disk = disk
        self._directory = directory
        self._uuid = uuid
        self._segment_bytes = segment_bytes
        self._random_bytes = random_bytes
        self._zero_ahead_bytes = zero_ahead_bytes
        self._ahead = threading.Lock()
        self._prepared: _Prepared | None = None
        self._zeroed = 0
        """Bytes of this segment's file that exist: written, or zeros."""
        self._batch_bytes = 0.0
        self.next_number = next_number
        self.number = -1
        """Of the segment being written; -1 before the first write."""
        self.fd = -1
        self.seed = 0
        self.offset = 0
        """Where the next batch goes."""
        self.durable = 0
        """Bytes of this segment known to be on stable storage."""

    @property
    def position(self) -> Position:
        """The position of the next record, which may be in a segment that is not begun yet."""
        return Position(self.next_number, SEGMENT_HEADER_BYTES) if self.fd < 0 else Position(self.number, self.offset)

    @property
    def _wanted_zero_bytes(self) -> int:
        return 0 if self._batch_bytes > LARGE_BATCH_BYTES else self._zero_ahead_bytes

    def wants_ahead(self, low: bool = True) -> bool:
        """prepare_ahead has something to do; with `low`, only if it is time to begin with it."""
        if self.fd < 0:
            return False
        wanted = self._wanted_zero_bytes // 4 if low else self._wanted_zero_bytes
        if self._zeroed < min(self.offset + wanted, self._segment_bytes):
            return True
        if self.offset * 2 <= self._segment_bytes:
            return False
        prepared = self._prepared
        return prepared is None or prepared.zeroed < min(self._wanted_zero_bytes, self._segment_bytes)

    def prepare_ahead(self) -> None:
        """Do one step of what is wanted ahead. May run in another thread; blocks. Raises OSError."""
        with self._ahead:
            zeroed = max(self._zeroed, self.offset)
            stop = min(self.offset + self._wanted_zero_bytes, self._segment_bytes)
            if self.fd >= 0 and zeroed < stop:
                self._zeroed = self._fill(self.fd, zeroed, stop)
            elif self._prepared is None:
                self._prepared = self._create_segment()
            else:
                prepared = self._prepared
                stop = min(self._wanted_zero_bytes, self._segment_bytes)
                if prepared.zeroed < stop:
                    prepared.zeroed = self._fill(prepared.fd, prepared.zeroed, stop)

    def _fill(self, fd: int, start: int, stop: int) -> int:
        """A step of zeros; gives where the next one begins."""
        stop = min(stop, start + ZERO_STEP_BYTES)
        write_all(self._disk, fd, [memoryview(_ZEROS)[: stop - start]], start)
        self._disk.fdatasync(fd)
        return stop

    def prepare(self, *, early: bool = False) -> None:
        """See that there is a segment with room; with `early`, a new one. Raises OSError (the log is then as before)."""
        if self.fd >= 0 and self.offset < self._segment_bytes and not early:
            return
        # Only a synced segment may be followed by another one; one batch is under way at a time, so this one is.
        assert self.fd < 0 or self.durable == self.offset
        with self._ahead:
            if self._prepared is None:
                self._prepared = self._create_segment()
            if self.fd >= 0:
                self._leave()
            prepared, self._prepared = self._prepared, None
            self.next_number = prepared.number + 1
            self.number = prepared.number
            self.fd = prepared.fd
            self.seed = prepared.seed
            self._zeroed = prepared.zeroed
            self.offset = self.durable = SEGMENT_HEADER_BYTES

    def _leave(self) -> None:
        """Give the segment its length and let go of it."""
        if self._zeroed > self.offset:
            self._disk.ftruncate(self.fd, self.offset)
            self._disk.fdatasync(self.fd)
            self._zeroed = self.offset
        self._disk.close(self.fd)
        self.fd = -1

    def _create_segment(self) -> _Prepared:
        """Make the next segment's file, durably."""
        number = self.next_number
        assert number <= SEGMENT_NUMBER_MAX
        path = f"{self._directory}/{segment_name(number)}"
        seed = int.from_bytes(self._random_bytes(8), "little")
        fd = self._disk.open(path, WRITE_NEW)
        try:
            write_all(self._disk, fd, [pack_segment_header(number, self._uuid, seed)], 0)
            self._disk.fdatasync(fd)
            self._disk.sync_directory(self._directory)
        except BaseException:
            self._disk.close(fd)
            self._disk.unlink(path)
            raise
        return _Prepared(number, fd, seed, SEGMENT_HEADER_BYTES)

    def append(self, records: list[bytes], length: int) -> None:
        """Write a batch of `length` bytes at `offset`.

        Raises OSError; then nothing of it is in the file, unless `AppendStuck` says that not even that could be done.
        """
        end = self.offset + length
        try:
            if end <= self._zeroed:
                write_all(self._disk, self.fd, records, self.offset)
            else:
                with self._ahead:
                    write_all(self._disk, self.fd, records, self.offset)
                    self._zeroed = max(self._zeroed, end)
        except OSError:
            self._take_back()
            raise
        self.offset = end
        self._batch_bytes += _BATCH_WEIGHT * (length - self._batch_bytes)

    def _take_back(self) -> None:
        """Nothing of the last batch may stay."""
        with self._ahead:
            try:
                self._disk.ftruncate(self.fd, self.offset)
            except OSError as error:
                raise AppendStuck(f"segment {self.number}: half a batch at {self.offset} can't be cut off") from error
            self._zeroed = self.offset

    def close(self) -> None:
        """Let go of the files; a segment made ahead and never used is removed. Idempotent."""
        with self._ahead:
            prepared, self._prepared = self._prepared, None
            if prepared is not None:
                self._disk.close(prepared.fd)
                # Without records it is removed when the device is opened the next time, if not now.
                with suppress(OSError):
                    self._disk.unlink(f"{self._directory}/{segment_name(prepared.number)}")
            if self.fd >= 0:
                if self._zeroed > self.offset:
                    with suppress(OSError):
                        self._disk.ftruncate(self.fd, self.offset)
                self._disk.close(self.fd)
                self.fd = -1
                self.next_number = self.number + 1

"""The ordered stream of a writer's requests. It outlives elections, during which requests wait.

Requests take callbacks instead of tasks, because a task for each would cost more than all else on the path. A callback gets
None or False only if the writer has ended for good, or if no current copy can read a block.

Invariants:
- All copies get all changes in one order.
- A change is acknowledged only when all current copies have applied it.
- Every change since the last acknowledged flush is in the log, and is sent again after an election.
- The log stays small enough for the copies to sync it in about a second; see `speed`.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from operator import attrgetter
from random import Random
from typing import Final, TypeAlias, TypeVar

import trio

from scheduler.drivers.hypervisor import Refused, TryAgain
from scheduler.libvirt.ring_disks import speed
from scheduler.libvirt.ring_disks.geometry import SECTOR_BYTES
from scheduler.libvirt.ring_disks.link import Link, Signal
from scheduler.libvirt.ring_disks.messages import FLUSH, LOSE, OK, READ, REQUEST, UNREADABLE, WRITE, ZERO
from scheduler.libvirt.ring_disks.spans import Buffer, Spans

T = TypeVar("T")
Done: TypeAlias = Callable[[bool], None]
Got: TypeAlias = Callable[[Buffer | None], None]

FLUSH_BYTES: Final = 32 << 20
"""After so much, the stream flushes by itself."""
LOG_BYTES_MAX: Final = 64 << 20
"""Also how far a learner may lag."""
_ENTRY_BYTES: Final = 1 << 10
"""What a change counts for beside its data."""
_BATCHED_BYTES_MAX: Final = 32 << 10
"""Copying a larger change into a batch costs more than it saves."""
_DAMAGED_MAX: Final = 64
_ACKNOWLEDGED: Final = attrgetter("acknowledged")
_FLUSH: Final = REQUEST.pack(FLUSH, 0, 0, 0, 0)


class Superseded(TryAgain):
    """The writer has ended, because another one has taken over or it was closed."""

    def __init__(self, message: str) -> None:
        super().__init__(message, "STALE")  # the host that forwarded the step sees only the code


class Lost(Refused):
    """No current copy can read a block."""

    def __init__(self) -> None:
        super().__init__("no copy has a block of the disk intact; `ringstead status` says which")


@dataclass
class _TimedFlush:
    """The one flush whose duration is being measured on each current copy."""

    position: int
    cell_count: int
    sent_s: float
    took_s: dict[str, float] = field(default_factory=dict)
    """By store, for the current copies that have answered."""


def ignore(result: object) -> None:
    """Do nothing. It is the callback for callers that need none."""


class Stream:
    """The reads, writes and flushes of one writer, on their way to the copies.

    `wake_writer` is called for the first request after `is_idle` was set, and when damage was met. `on_flush_timed` gets the
    time that each current copy took for a flush.
    """

    def __init__(
        self, random: Random, wake_writer: Callable[[], None], on_flush_timed: Callable[[dict[str, float]], None]
    ) -> None:
        self._random = random
        self._wake_writer = wake_writer
        self._on_flush_timed = on_flush_timed
        self.changed = Signal()
        self.is_idle = False
        self.is_ended = False
        self.is_full = False
        """Whether too few copies have room. Callers then hold back writes that may need some."""
        self.position = 0
        """Grows with each change and flush, by about its bytes."""
        self.request_count = 0
        self.read_count = 0
        """How many reads are in flight."""
        self.damaged: list[tuple[int, int, int]] = []
        """File, offset and length of requests in which a copy has met damage."""
        self._current: list[Link] = []
        self._targets: list[Link] = []
        """The current copies and the learners. Empty during an election."""
        self._log: deque[tuple[int, int, int, int, int, Buffer]] = deque()
        """Position, kind, file, offset, length and data."""
        self._pending: deque[tuple[int, Done]] = deque()
        """The position and callback of each change and flush that is not acknowledged yet."""
        self._parked: list[Callable[[], None]] = []
        """Reads that wait for an election."""
        self._flush_sent = 0
        self.flushed = 0
        """The position up to which all changes are durable."""
        self._watchers: list[tuple[int, Spans]] = []
        self._room_until = LOG_BYTES_MAX
        self._hold_count = 0
        self._cells: set[tuple[int, int]] = set()
        """The file and number of each cell that was written since the last flush was sent."""
        self._flushing_cells = 0
        self._window = speed.CELLS_AT_FIRST
        """After so many cells, the stream flushes by itself."""
        self._timed: _TimedFlush | None = None
        self._is_batching = False
        self._batch: list[Buffer] = []
        """The heads and bodies of the changes that wait for `end_batch`."""
        self._batch_positions: list[int | None] = []

    # ------------------------------------------------------------------------------------------------------- requests

    @property
    def has_room(self) -> bool:
        """Whether more changes may be sent. Otherwise wait for `changed`."""
        has_room = self.position < self._room_until and self._flushing_cells < 2 * self._window
        return (has_room and not self._hold_count) or self.is_ended

    @property
    def has_unflushed(self) -> bool:
        """Whether a change was made after the last flush was sent."""
        return self.position > self._flush_sent

    @property
    def has_log(self) -> bool:
        """Whether a change is not known to be durable."""
        return bool(self._log)

    @property
    def has_unacknowledged(self) -> bool:
        """Whether a change has not been applied by all current copies."""
        return bool(self._log and self._pending) and self._log[-1][0] >= self._pending[0][0]

    def is_held_back_by(self, learner: Link) -> bool:
        """Tell whether a learner lags as far as it may."""
        return self.position >= learner.acknowledged + LOG_BYTES_MAX

    @contextmanager
    def holding(self) -> Iterator[None]:
        """Keep `has_room` false within the block, so that guests' new requests wait."""
        self._hold_count += 1
        try:
            yield
        finally:
            self._hold_count -= 1
            self.changed.notify()

    def begin_batch(self) -> None:
        """Collect small changes, so that each link gets them as one buffer. No task may run before `end_batch`."""
        self._is_batching = True

    def end_batch(self) -> None:
        """Send the changes that were collected, and collect no more."""
        self._is_batching = False
        if self._batch:
            self._send_batch()

    def _send_batch(self) -> None:
        """Send the changes that were collected. Any other request must do that first, to keep the order."""
        requests = b"".join(self._batch)
        for link in self._targets:
            link.send_all(requests, self._batch_positions)
        self._batch.clear()
        self._batch_positions.clear()

    def write(self, file: int, offset: int, length: int, data: Buffer | None, done: Done = ignore) -> None:
        """Send a write to all copies. Data of None stands for zeros.

        `done` gets True once all current copies have applied it, without a sync. It gets False if the writer has ended.
        """
        if data is None:
            self._send_change(ZERO, file, offset, length, b"", done)
        else:
            self._send_change(WRITE, file, offset, length, data, done)

    def lose(self, file: int, offset: int, length: int, done: Done = ignore) -> None:
        """Mark the sectors of a range as lost on all copies, in order with the writes. The disk must have checksums."""
        self._send_change(LOSE, file, offset, length, b"", done)

    def _send_change(self, kind: int, file: int, offset: int, length: int, data: Buffer, done: Done) -> None:
        """Append a change to the log, and send it to the copies. Flush if too much is unsynced by now."""
        if self.is_ended:
            done(False)
            return
        position = self.position + _ENTRY_BYTES + len(data)
        self.position = position
        self._log.append((position, kind, file, offset, length, data))
        self._pending.append((position, done))
        self._send(kind, file, offset, length, data, position)
        cells = self._cells
        cell_bytes = speed.CELL_BYTES
        cells.add((file, offset // cell_bytes))
        if len(data) > cell_bytes:
            cells.update((file, at // cell_bytes) for at in range(offset, offset + length, cell_bytes))
        if len(cells) >= self._window or position - self._flush_sent > FLUSH_BYTES:
            self.flush()

    def _send(self, kind: int, file: int, offset: int, length: int, data: Buffer, position: int | None) -> None:
        """Send one change, with a new random tag, to the current copies and the learners. Tell the file's watchers.

        A copy's reply acknowledges the stream up to `position`. That is None for a change that is sent again.
        """
        head = REQUEST.pack(kind, file, offset, length, self._random.getrandbits(64))
        if self._is_batching and len(data) <= _BATCHED_BYTES_MAX:
            self._batch += head, data
            self._batch_positions.append(position)
        else:
            if self._batch:
                self._send_batch()
            for link in self._targets:
                link.send(head, data, position)
        for watched, spans in self._watchers:
            if watched == file and self._targets:
                spans.add(offset, offset + length)
        self._count_request()

    def _count_request(self) -> None:
        """Count one request, and wake the writer if it was idle."""
        self.request_count += 1
        if self.is_idle:
            self.is_idle = False
            self._wake_writer()

    def flush(self, done: Done = ignore) -> None:
        """Make all earlier changes durable on all current copies, and then call `done`. It does not wait."""
        if self.is_ended:
            done(False)
            return
        position = self.position + 1
        self.position = position
        self._flush_sent = position
        cell_count = len(self._cells)
        self._cells.clear()
        self._flushing_cells += cell_count
        self._pending.append((position, partial(self._on_flushed, position, cell_count, done)))
        if self._targets:
            self._send_flush(position)
        self._count_request()

    def flush_changes(self, done: Done) -> None:
        """Like `flush`, but share a flush that is in flight if no change has followed that."""
        if self._pending and self.position == self._flush_sent:
            self._pending.append((self.position, done))
        else:
            self.flush(done)

    def _send_flush(self, position: int) -> None:
        """Send a flush to the current copies, and to the learners that have answered their last one. Begin to time it."""
        if self._batch:
            self._send_batch()
        for link in self._current:
            link.send(_FLUSH, b"", position)
        # Learners sync too, or their unsynced data would stall the next election. A slow one must not collect a queue.
        for link in self._targets[len(self._current) :]:
            if link.acknowledged >= link.flush_sent:
                link.flush_sent = position
                link.send(_FLUSH, b"", position)
        if self._timed is None and self._flushing_cells:
            self._timed = _TimedFlush(position, self._flushing_cells, trio.current_time())

    def _on_flushed(self, position: int, cell_count: int, done: Done, is_done: bool) -> None:
        """Drop the changes that a flush has made durable from the log, and call the flush's `done`."""
        self.flushed = position
        self._flushing_cells -= cell_count
        while self._log and self._log[0][0] < position:
            self._log.popleft()
        done(is_done)

    def read(self, file: int, offset: int, length: int, got: Got, kind: int = READ, tag: int = 0) -> None:
        """Read a range from the first current copy that can, and pass the data to `got`, or None if no copy can.

        `kind` may also be EXTENTS, with the greatest number of extents as the `tag`.
        """
        if self._batch:
            self._send_batch()
        self.read_count += 1
        self._read(REQUEST.pack(kind, file, offset, length, tag), got, 0)
        self._count_request()

    def _read(self, head: bytes, got: Got, index: int) -> None:
        """Send a packed read request to the current copy at `index`, or park it during an election.

        If no copy is left to ask, it reads the range in halves.
        """
        if self.is_ended:
            self._finish_read(got, None)
        elif not self._targets:
            self._parked.append(partial(self._read, head, got, 0))
        elif index < len(self._current):
            self._current[index].send(head, b"", partial(self._on_read, head, got, index))
        else:
            self._read_in_halves(head, got)

    def _finish_read(self, got: Got, data: Buffer | None) -> None:
        """Count a read as ended, and pass its result to `got`."""
        self.read_count -= 1
        got(data)

    def _on_read(self, head: bytes, got: Got, index: int, outcome: int, body: Buffer) -> None:
        """Handle a copy's reply to a read: pass the data on, or ask the next copy. After a failed link, begin again."""
        if outcome == OK:
            self.read_count -= 1
            got(body)
            return
        kind, file, offset, length, _ = REQUEST.unpack(head)
        if outcome == UNREADABLE and kind == READ and index == 0:
            self.note_damage(file, offset, length)
        next_index = index + 1 if outcome == UNREADABLE else 0
        self._read(head, got, next_index)

    def note_damage(self, file: int, offset: int, length: int) -> None:
        """Have a range compared and corrected soon."""
        if len(self.damaged) < _DAMAGED_MAX:
            self.damaged.append((file, offset, length))
            self._wake_writer()

    def _read_in_halves(self, head: bytes, got: Got) -> None:
        """Read a range that no copy can read whole as two halves. Each copy may still have the part that another lacks."""
        kind, file, offset, length, _ = REQUEST.unpack(head)
        half = length // (2 * SECTOR_BYTES) * SECTOR_BYTES
        if kind != READ or not half:
            self._finish_read(got, None)
            return

        def got_first(first: Buffer | None) -> None:
            if first is None:
                self._finish_read(got, None)
            else:
                self.read(file, offset + half, length - half, partial(got_second, bytes(first)))

        def got_second(first: bytes, second: Buffer | None) -> None:
            self._finish_read(got, None if second is None else first + second)

        self.read(file, offset, half, got_first)

    async def wait(self, begin: Callable[[Callable[[T], None]], None]) -> T:
        """Start a request by calling `begin` with a callback, and return the result that the callback gets.

        Raises Superseded if the writer has ended, and Lost if no copy can read.
        """
        results: list[T] = []
        ended = trio.Event()

        def done(result: T) -> None:
            results.append(result)
            ended.set()

        begin(done)
        await ended.wait()
        result = results[0]
        if result is not None and result is not False:
            return result
        if self.is_ended:
            raise Superseded("the disk has another writer")
        raise Lost

    async def fetch(self, file: int, offset: int, length: int, kind: int = READ, tag: int = 0) -> bytes:
        """Read a range as `read` does, wait for it, and return the bytes. Raises Superseded and Lost."""
        body: Buffer | None = await self.wait(partial(self.read, file, offset, length, kind=kind, tag=tag))
        return bytes(body or b"")

    @contextmanager
    def watching(self, file: int) -> Iterator[Spans]:
        """Yield a set that collects the ranges of a file that are changed within the block."""
        written = Spans()
        watcher = file, written
        self._watchers.append(watcher)
        try:
            yield written
        finally:
            self._watchers.remove(watcher)

    # ---------------------------------------------------------------------------------------------------------- links

    def resume(self, current: list[Link], learners: list[Link], files: Collection[int]) -> None:
        """Go on with a new epoch's links: send the log again and flush it, and then send the parked reads.

        Reads go to the first of `current`. `files` are those that the set still has.
        """
        self._current = current
        self._targets = [*current, *learners]
        self._timed = None
        for link in learners:
            link.acknowledged = self.flushed
        if self._log or self._pending:
            self._replay_log(files)
            self.flush()
        self._retry_parked_reads()

    def _replay_log(self, files: Collection[int]) -> None:
        """Send the log's changes to these files again, newest first.

        Only the last value of each byte is sent, so a crash half way takes back nothing that was acknowledged.
        """
        covered: defaultdict[int, Spans] = defaultdict(Spans)
        for _, kind, file, offset, length, data in reversed(self._log):
            if file not in files:
                continue
            for start, end in covered[file].gaps(offset, offset + length):
                part = memoryview(data)[start - offset : end - offset]
                self._send(kind, file, start, end - start, part, None)
            covered[file].add(offset, offset + length)

    def _retry_parked_reads(self) -> None:
        """Start the reads again that have waited for an election."""
        parked = self._parked
        self._parked = []
        for retry in parked:
            retry()

    def pause(self) -> None:
        """Send nothing more until `resume`. What all current copies still answer is acknowledged."""
        self._targets = []

    def on_replies(self, link: Link) -> None:
        """Acknowledge the requests that all current copies have answered, after a link has got replies or has failed.

        A failed learner gets no more requests. If a current copy has failed, nobody does until `resume`.
        """
        if link.failure and link in self._targets:
            if link in self._current:
                self._targets = []
            else:
                self._targets = [each for each in self._targets if each is not link]
        while link.damaged:
            damage = link.damaged.pop()
            if link in self._current:
                self.note_damage(*damage)
        if self._timed is not None and link.acknowledged >= self._timed.position and link in self._current:
            self._note_flush_time(self._timed, link)
        pending = self._pending
        if pending and self._current:
            applied = min(map(_ACKNOWLEDGED, self._current))
            while pending and pending[0][0] <= applied:
                _, done = pending.popleft()
                done(True)
        oldest = self.flushed
        for learner in self._targets[len(self._current) :]:
            oldest = min(oldest, learner.acknowledged)
        self._room_until = oldest + LOG_BYTES_MAX
        self.changed.notify()

    def _note_flush_time(self, timed: _TimedFlush, link: Link) -> None:
        """Note a copy's time for the timed flush. After the last copy's, adapt the window and tell the writer."""
        took_s = timed.took_s.setdefault(link.store, trio.current_time() - timed.sent_s)
        if len(timed.took_s) == len(self._current):
            self._timed = None
            self._window = speed.next_window(self._window, timed.cell_count, took_s)
            self._on_flush_timed(timed.took_s)

    def end(self) -> None:
        """Fail all requests, and all later ones."""
        self.is_ended = True
        self._targets = []
        self._current = []
        while self._pending:
            _, done = self._pending.popleft()
            done(False)
        self._log.clear()
        self._retry_parked_reads()
        self.changed.notify()

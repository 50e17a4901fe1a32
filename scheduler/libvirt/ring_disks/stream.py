"""The ordered stream of a writer's requests. It outlives elections, during which requests wait.

Requests take callbacks instead of tasks, because a task for each would cost more than all else on the path. A callback gets
None or False only if the writer has ended for good, or if no current copy can read a block.

Invariants:
- All copies get all changes in one order.
- A change is acknowledged only when all current copies have applied it.
- Every change since the last acknowledged flush is in the log, and is sent again after an election.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from functools import partial
from random import Random
from typing import Final, TypeAlias, TypeVar

import trio

from scheduler.drivers.hypervisor import Refused, TryAgain
from scheduler.libvirt.ring_disks.link import Link, Signal
from scheduler.libvirt.ring_disks.messages import FLUSH, OK, READ, REQUEST, UNREADABLE, WRITE, ZERO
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
_UNREADABLE_MAX: Final = 64
_FLUSH: Final = REQUEST.pack(FLUSH, 0, 0, 0, 0)


class Superseded(TryAgain):
    """The writer has ended, because another one has taken over or it was closed."""

    def __init__(self, message: str) -> None:
        super().__init__(message, "STALE")  # the host that forwarded the step sees only the code


def ignore(result: object) -> None:
    """A callback for those who need none."""


class Stream:
    """`roused` is called for the first request after `is_idle` was set."""

    def __init__(self, random: Random, roused: Callable[[], None]) -> None:
        self._random, self._roused = random, roused
        self.changed = Signal()
        self.is_idle = False
        self.is_ended = False
        self.position = 0
        """Grows with each change and flush, by about its bytes."""
        self.request_count = 0
        self.read_count = 0
        """How many reads are in flight."""
        self.unreadable: list[tuple[int, int, int]] = []
        """File, offset and length of reads that a copy has failed."""
        self._current: list[Link] = []
        self._targets: list[Link] = []
        """The current copies and the learners. Empty during an election."""
        self._log: deque[tuple[int, int, int, int, Buffer | None]] = deque()
        """Position, file, offset, length, and the data or None for zeros."""
        self._pending: deque[tuple[int, Done]] = deque()
        self._parked: list[Callable[[], None]] = []
        self._flush_sent = 0
        self.flushed = 0
        """The position up to which all changes are durable."""
        self._watchers: list[tuple[int, Spans]] = []
        self._room_until = LOG_BYTES_MAX

    # ------------------------------------------------------------------------------------------------------- requests

    @property
    def has_room(self) -> bool:
        """Whether more changes may be sent. Otherwise wait for `changed`."""
        return self.position < self._room_until or self.is_ended

    @property
    def has_unflushed(self) -> bool:
        """Whether a change was made after the last flush was sent."""
        return self.position > self._flush_sent

    def write(self, file: int, offset: int, length: int, data: Buffer | None, done: Done = ignore) -> None:
        """Data of None stands for zeros."""
        if self.is_ended:
            done(False)
            return
        position = self.position = self.position + _ENTRY_BYTES + (0 if data is None else length)
        self._log.append((position, file, offset, length, data))
        self._pending.append((position, done))
        self._send(file, offset, length, data, position)
        if position - self._flush_sent > FLUSH_BYTES:
            self.flush()

    def _send(self, file: int, offset: int, length: int, data: Buffer | None, position: int | None) -> None:
        head = REQUEST.pack(ZERO if data is None else WRITE, file, offset, length, self._random.getrandbits(64))
        for link in self._targets:
            link.send(head, data or b"", position)
        for watched, spans in self._watchers:
            if watched == file and self._targets:
                spans.add(offset, offset + length)
        self._count()

    def _count(self) -> None:
        self.request_count += 1
        if self.is_idle:
            self.is_idle = False
            self._roused()

    def flush(self, done: Done = ignore) -> None:
        """Make all earlier changes durable on all current copies."""
        if self.is_ended:
            done(False)
            return
        position = self.position = self._flush_sent = self.position + 1
        self._pending.append((position, partial(self._trim, position, done)))
        for link in self._targets:  # learners too, or their unsynced data would stall the next election
            link.send(_FLUSH, b"", position)
        self._count()

    def _trim(self, position: int, done: Done, is_done: bool) -> None:
        self.flushed = position
        while self._log and self._log[0][0] < position:
            self._log.popleft()
        done(is_done)

    def read(self, file: int, offset: int, length: int, got: Got, kind: int = READ, tag: int = 0) -> None:
        """From the first current copy that can. `kind` may also be EXTENTS."""
        self.read_count += 1
        self._read(REQUEST.pack(kind, file, offset, length, tag), got, 0)
        self._count()

    def _read(self, head: bytes, got: Got, index: int) -> None:
        if self.is_ended or (self._targets and index >= len(self._current)):
            self.read_count -= 1
            got(None)
        elif self._targets:
            self._current[index].send(head, b"", partial(self._on_read, head, got, index))
        else:
            self._parked.append(partial(self._read, head, got, 0))

    def _on_read(self, head: bytes, got: Got, index: int, outcome: int, body: Buffer) -> None:
        if outcome == OK:
            self.read_count -= 1
            got(body)
            return
        kind, file, offset, length, _ = REQUEST.unpack(head)
        if outcome == UNREADABLE and kind == READ and len(self.unreadable) < _UNREADABLE_MAX:
            self.unreadable.append((file, offset, length))
        self._read(head, got, index + 1 if outcome == UNREADABLE else 0)

    async def wait(self, begin: Callable[[Callable[[T], None]], None]) -> T:
        """The result of a request that takes a callback. Raises Superseded, and Refused if no copy can read."""
        results: list[T] = []
        ended = trio.Event()

        def done(result: T) -> None:
            results.append(result)
            ended.set()

        begin(done)
        await ended.wait()
        if results[0] is None or results[0] is False:
            raise Superseded("the disk has another writer") if self.is_ended else Refused("no copy can read a block")
        return results[0]

    async def fetch(self, file: int, offset: int, length: int, kind: int = READ, tag: int = 0) -> bytes:
        """`read`, for a task. Raises as `wait`."""
        body: Buffer | None = await self.wait(partial(self.read, file, offset, length, kind=kind, tag=tag))
        return bytes(body or b"")

    @contextmanager
    def watching(self, file: int) -> Iterator[Spans]:
        """What is sent to the copies for that file meanwhile."""
        watcher = file, Spans()
        self._watchers.append(watcher)
        try:
            yield watcher[1]
        finally:
            self._watchers.remove(watcher)

    # ---------------------------------------------------------------------------------------------------------- links

    def resume(self, current: list[Link], learners: list[Link], files: Collection[int]) -> None:
        """After an election. Reads go to the first of `current`.

        Only the last value of each byte is sent again, so a crash half way takes back nothing that was acknowledged.
        """
        self._current, self._targets = current, [*current, *learners]
        for link in learners:
            link.acknowledged = self.flushed
        if self._log or self._pending:
            covered: defaultdict[int, Spans] = defaultdict(Spans)
            for _, file, offset, length, data in reversed(self._log):
                for start, end in covered[file].gaps(offset, offset + length) if file in files else ():
                    part = None if data is None else memoryview(data)[start - offset : end - offset]
                    self._send(file, start, end - start, part, None)
                covered[file].add(offset, offset + length)
            self.flush()
        self._unpark()

    def _unpark(self) -> None:
        parked, self._parked = self._parked, []
        for again in parked:
            again()

    def pause(self) -> None:
        """Send nothing more. What all current copies still answer is acknowledged."""
        self._targets = []

    def heard(self, link: Link) -> None:
        """A link has got replies, or has failed."""
        if link.failure and link in self._targets:
            self._targets = [] if link in self._current else [each for each in self._targets if each is not link]
        if self._pending and self._current:
            position, pending = min([each.acknowledged for each in self._current]), self._pending
            while pending and pending[0][0] <= position:
                pending.popleft()[1](True)
        learners = self._targets[len(self._current) :]
        self._room_until = min([self.flushed, *(each.acknowledged for each in learners)]) + LOG_BYTES_MAX
        self.changed.notify()

    def end(self) -> None:
        """Fail all requests, and all later ones."""
        self.is_ended, self._targets, self._current = True, [], []
        while self._pending:
            self._pending.popleft()[1](False)
        self._log.clear()
        self._unpark()
        self.changed.notify()

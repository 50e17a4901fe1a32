"""A writer's connection to one copy.

Problem: a writer has many requests in flight at each copy. Sending must not wait, and each reply must find its request.

Idea: a copy answers requests in their order. So a link keeps a queue with one waiter for each request, and each reply
goes to the oldest.

Invariants:
- A link that has failed stays failed; the next election makes new ones.
- Every `Answer` ends with its reply or with the link's failure. A link has no timeout; links.py fails the silent ones.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from typing import Protocol, TypeAlias

import trio

from scheduler.libvirt.ring_disks.messages import DAMAGE, FAILED, OK, REFUSED, REPLY, REQUEST
from scheduler.libvirt.ring_disks.record import Status
from scheduler.libvirt.ring_disks.spans import Buffer

Waiter: TypeAlias = int | Callable[[int, Buffer], None] | None
"""What a reply does: it acknowledges the stream up to a position, or calls a function with its outcome and body."""
Take: TypeAlias = Callable[[memoryview], tuple[int, int]]
"""Handles the whole messages in a buffer, which never changes. Returns the bytes that it has used, and how many it needs
from there on; 0 to stop."""


class Pipe(Protocol):
    """A connection whose sending never waits. Callers limit what they have in flight."""

    def send(self, data: Buffer) -> None:
        """Queue data for sending. It must not change afterwards. On a broken pipe it is dropped."""
        ...

    async def feed(self, take: Take, start: Buffer = b"") -> memoryview:
        """Pass `start` and all that arrives to `take`, until that needs no more. Return what it has left.

        Raises OSError at the end, and what `take` raises.
        """
        ...

    def close(self) -> None:
        """Close the connection. What has not been sent is dropped, and `feed` raises."""
        ...


class LinkFailed(Exception):
    """A copy does not answer, has failed, or obeys another writer."""


class Signal:
    """Wakes all tasks that wait for a change."""

    def __init__(self) -> None:
        self._lot = trio.lowlevel.ParkingLot()

    def notify(self) -> None:
        """Wake all tasks that wait in `until`. It is cheap if nobody waits."""
        if self._lot:
            self._lot.unpark_all()

    async def until(self, condition: Callable[[], object]) -> None:
        """Wait until `condition` is true, testing it after each `notify`. It returns at once if that holds already."""
        while not condition():
            await self._lot.park()


class Answer:
    """The reply to a request that has been sent."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self._arrived = trio.Event()
        self._outcome = FAILED
        self._body = b""
        self.arrived_s = 0.0

    def __call__(self, outcome: int, body: Buffer) -> None:
        """Take the reply, and wake the task that waits for it."""
        self._outcome = outcome
        self._body = bytes(body)
        self.arrived_s = trio.current_time()
        self._arrived.set()

    async def readable(self) -> bytes | None:
        """Wait for the reply, and return its body, or None if the copy could not read its disk. Raises LinkFailed."""
        await self._arrived.wait()
        if self._outcome >= REFUSED:
            raise LinkFailed(self._link.failure)
        return self._body if self._outcome == OK else None

    async def get(self) -> bytes:
        """Wait for the reply, and return its body. Raises LinkFailed. A copy that cannot read its disk fails its link."""
        body = await self.readable()
        if body is None:
            self._link.fail("it cannot read its disk")
            raise LinkFailed(self._link.failure)
        return body


class Link:
    """Sends requests to one copy, and passes its replies on.

    `on_replies` is called after each batch of replies, and after the link has failed.
    """

    def __init__(self, store: str, pipe: Pipe, on_replies: Callable[[Link], None]) -> None:
        self.store = store
        self._pipe = pipe
        self._on_replies = on_replies
        self.waiting: deque[Waiter] = deque()
        self.acknowledged = 0
        """The position in the stream up to which the copy has applied it."""
        self.batch_count = 0
        self.failure = ""
        self.is_refused = False
        """It failed because another writer has the copy's promise."""
        self.status = Status(store, "")
        """What the copy said when it promised."""
        self.damaged: list[tuple[int, int, int]] = []
        """File, offset and length of writes that have met a damaged block. `on_replies` empties it."""
        self.flush_sent = 0
        """The position of the last flush that was sent to a learner."""

    def send(self, head: bytes, body: Buffer, waiter: Waiter) -> None:
        """Send a packed request, and queue the `waiter` for its reply. The link must not have failed."""
        self.waiting.append(waiter)
        self._pipe.send(head)
        if body:
            self._pipe.send(body)

    def send_all(self, requests: Buffer, waiters: Iterable[Waiter]) -> None:
        """Send several packed requests with their bodies, and queue one waiter for each. The link must not have failed."""
        self.waiting.extend(waiters)
        self._pipe.send(requests)

    def ask(
        self, kind: int, file: int = 0, offset: int = 0, length: int = 0, tag: int = 0, body: Buffer = b""
    ) -> Answer:
        """Send a request now, behind all earlier ones, and return its future reply. On a failed link that fails too."""
        answer = Answer(self)
        if self.failure:
            answer(FAILED, b"")
        else:
            self.send(REQUEST.pack(kind, file, offset, length or len(body), tag), body, answer)
        return answer

    def fail(self, reason: str) -> None:
        """Close the link for that reason, and fail all requests that wait. Later calls do nothing."""
        if self.failure:
            return
        self.failure = reason
        self._pipe.close()
        waiting = self.waiting
        self.waiting = deque()
        self._on_replies(self)
        for waiter in waiting:
            if callable(waiter):
                waiter(FAILED, b"")

    async def run(self) -> None:
        """Pass replies on, until the link fails or this is cancelled."""
        try:
            await self._pipe.feed(self._take)
        except OSError as error:
            self.fail(str(error.strerror or error))
        finally:
            self.fail("the connection was closed")

    def _take(self, buffer: memoryview) -> tuple[int, int]:
        """Pass each whole reply in a buffer to its waiter, and then call `on_replies`. It is a `Take`."""
        if not buffer:
            return 0, REPLY.size
        used_bytes, needed_bytes = self._dispatch(buffer)
        self.batch_count += 1
        self._on_replies(self)
        return used_bytes, needed_bytes

    def _dispatch(self, buffer: memoryview) -> tuple[int, int]:
        """Pass each whole reply in a buffer to its waiter. Return the bytes used, and those that the next reply needs."""
        at = 0
        size = len(buffer)
        head_bytes = REPLY.size
        while size - at >= head_bytes and not self.failure:
            outcome, length = REPLY.unpack_from(buffer, at)
            body_at = at + head_bytes
            end = body_at + length
            if end > size:
                return at, end - at
            if outcome >= REFUSED:
                self.is_refused = outcome == REFUSED
                reason = bytes(buffer[body_at:end]).decode(errors="replace")
                self.fail(reason or "another writer has it")
            else:
                waiter = self.waiting.popleft()
                if callable(waiter):
                    waiter(outcome, buffer[body_at:end])
                else:
                    self.acknowledged = waiter or self.acknowledged
                    if length:
                        self.damaged.append(DAMAGE.unpack_from(buffer, body_at))
            at = end
        return at, 0 if self.failure else head_bytes

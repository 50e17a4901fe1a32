"""`Pipe` on real sockets, with or without TLS.

Problem: a guest's request goes to three copies. With a task that sends for each, most of its time went to the scheduler.

Idea: sending only appends to a list, and the poller sends each list at once. Receiving by `feed` wakes no task either. TLS
needs a system call for each record, so the socket is corked meanwhile, and the other end wakes once for all of them.
"""

from __future__ import annotations

import errno
import select
import socket
import ssl
from collections import deque
from dataclasses import dataclass
from itertools import islice
from typing import Final

import trio

from scheduler.libvirt.ring_disks.link import Take
from scheduler.libvirt.ring_disks.poller import current_poller
from scheduler.libvirt.ring_disks.spans import Buffer

_LARGE_BYTES: Final = 64 << 10
"""A larger message is received straight into a buffer of its own."""
_VECTORS_MAX: Final = 512
RECORD_BYTES: Final = 16 << 10
"""The record size of TLS."""
_NOTHING: Final = memoryview(b"")
_BLOCKED: Final = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


@dataclass(slots=True)
class _Feed:
    """A call of `feed` that is running."""

    take: Take
    task: trio.lowlevel.Task
    error: BaseException | None = None


def _aborted() -> OSError:
    return OSError(errno.ECONNABORTED, "the connection was closed")


class SocketPipe:
    """A `Pipe` on a socket, which it owns."""

    def __init__(self, connection: socket.socket) -> None:
        connection.setblocking(False)
        self.socket = connection
        self._secure = connection if isinstance(connection, ssl.SSLSocket) else None
        self._poller = current_poller()
        self._watched_events = 0
        self._unsent: deque[Buffer] = deque()
        self.unsent_bytes = 0
        self._is_due = False
        """Whether the poller is going to send what is queued."""
        self._is_full = False
        self._is_broken = False
        self._is_closed = False
        self._emptied = trio.lowlevel.ParkingLot()
        self._feed: _Feed | None = None
        self._buffer = _NOTHING
        """It begins with what `feed` has received and not passed on. For a large message it has room for all of that."""
        self._buffered_bytes = 0
        self._needed_bytes = 0

    def _watch(self) -> None:
        """Tell the poller which events of the socket matter now."""
        events = select.EPOLLIN if self._feed is not None else 0
        if self._is_full:
            events |= select.EPOLLOUT
        if events != self._watched_events:
            self._watched_events = events
            self._poller.watch(self.socket.fileno(), events, self._on_ready)

    def _on_ready(self, events: int) -> None:
        """Send and receive, as far as the socket's events allow. An error counts as both."""
        if self._is_full and events != select.EPOLLIN:
            self._push()
        feed = self._feed
        if feed is not None and events != select.EPOLLOUT:
            try:
                self._feed_once(feed.take)
                while self._secure is not None and self._feed is feed and self._secure.pending():
                    self._feed_once(feed.take)
            except Exception as error:  # `feed` raises it
                feed.error = error
                self._end_feed()

    # -------------------------------------------------------------------------------------------------------- sending

    def send(self, data: Buffer) -> None:
        """Queue data, to be sent before the event loop next waits. On a broken pipe it is dropped."""
        if not self._is_broken:
            self._unsent.append(data)
            self.unsent_bytes += len(data)
            if not self._is_due:
                self._is_due = True
                self._poller.due.append(self._push)

    def _push(self) -> None:
        """Send what the socket takes now, and have the poller call again for the rest. An error breaks the pipe."""
        is_full = False
        try:
            if self._secure is None:
                self._send_vectors()
            elif self.unsent_bytes > RECORD_BYTES:
                self._send_corked()
            else:
                self._send_records()
        except _BLOCKED:
            is_full = True
        except OSError:
            self._break()  # the receiving task finds out too
        self._is_due = is_full
        if is_full != self._is_full:
            self._is_full = is_full
            self._watch()
        if not is_full and self._emptied:
            self._poller.call_soon(self._emptied.unpark_all)

    def _send_vectors(self) -> None:
        """Send the queue without TLS, many buffers in each system call. Raises what the socket raises."""
        unsent = self._unsent
        while unsent:
            count = self.socket.sendmsg(islice(unsent, _VECTORS_MAX))
            self.unsent_bytes -= count
            if not self.unsent_bytes:
                unsent.clear()
                return
            while count >= len(unsent[0]):
                count -= len(unsent.popleft())
            unsent[0] = memoryview(unsent[0])[count:]

    def _send_corked(self) -> None:
        """Send several records of TLS in as few packets as possible. Raises what the socket raises."""
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)
        try:
            self._send_records()
        finally:
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 0)

    def _send_records(self) -> None:
        """Send the queue through TLS. Raises what the socket raises.

        After a blocked write, TLS needs the same bytes again. They stay the first in the queue.
        """
        unsent = self._unsent
        while unsent:
            if len(unsent) > 1 and len(unsent[0]) < RECORD_BYTES:
                self._join_record()
            first = unsent[0]
            count = self.socket.send(first)
            self.unsent_bytes -= count
            if count < len(first):
                unsent[0] = memoryview(first)[count:]
            else:
                unsent.popleft()

    def _join_record(self) -> None:
        """Join the queue's first buffers into one record."""
        unsent = self._unsent
        pieces = []
        room = RECORD_BYTES
        while unsent and room:
            piece = unsent.popleft()
            if len(piece) > room:
                whole = memoryview(piece)
                unsent.appendleft(whole[room:])
                piece = whole[:room]
            pieces.append(piece)
            room -= len(piece)
        unsent.appendleft(b"".join(pieces))

    def _break(self) -> None:
        """Drop all that is queued, and all that is sent from now on."""
        self._is_broken = True
        self.unsent_bytes = 0
        self._unsent.clear()

    async def sent(self) -> None:
        """Wait until the kernel has everything."""
        while self._unsent:
            await self._emptied.park()

    # ------------------------------------------------------------------------------------------------------ receiving

    async def feed(self, take: Take, start: Buffer = b"") -> memoryview:
        """Pass `start` and all that arrives to `take`, until that needs no more. Return what it has left.

        Raises OSError at the end, and what `take` raises. After a cancellation, `unfed` has what is left.
        """
        self._pass_on(take, memoryview(start))
        while self._needed_bytes and self._secure is not None and not self._is_closed and self._secure.pending():
            self._feed_once(take)
        if not self._needed_bytes:
            return self._buffer
        if self._is_closed:
            raise _aborted()
        feed = _Feed(take, trio.lowlevel.current_task())
        self._feed = feed
        self._watch()
        await trio.lowlevel.wait_task_rescheduled(self._cancel_feed)
        if feed.error is not None:
            raise feed.error
        return self._buffer

    @property
    def unfed(self) -> bytes:
        """What `feed` has received, and `take` has not used."""
        return bytes(self._buffer[: self._buffered_bytes])

    def _feed_once(self, take: Take) -> None:
        """Receive what has arrived, and pass it on if it is enough. Raises OSError at the end."""
        if self._needed_bytes > _LARGE_BYTES:
            self._buffered_bytes += self._receive_into(self._buffer[self._buffered_bytes :])
        else:
            scratch = self._poller.scratch
            arrived = scratch[: self._receive_into(scratch)]
            self._buffer = memoryview(b"".join((self._buffer, arrived)))
            self._buffered_bytes = len(self._buffer)
        if self._buffered_bytes >= self._needed_bytes:
            self._pass_on(take, self._buffer)
            if not self._needed_bytes:
                self._end_feed()

    def _pass_on(self, take: Take, buffer: memoryview) -> None:
        """Call `take`, and keep what it leaves."""
        used_bytes, needed_bytes = take(buffer)
        rest = buffer[used_bytes:]
        self._needed_bytes = needed_bytes
        self._buffered_bytes = len(rest)
        if needed_bytes > _LARGE_BYTES:
            self._buffer = memoryview(bytearray(needed_bytes))
            self._buffer[: len(rest)] = rest
        else:
            self._buffer = rest or _NOTHING  # an empty view would keep its whole buffer alive

    def _end_feed(self) -> None:
        """Let the call of `feed` return, if one is running."""
        feed = self._feed
        if feed is not None:
            self._feed = None
            self._watch()
            trio.lowlevel.reschedule(feed.task)

    def _cancel_feed(self, raise_cancel: object) -> trio.lowlevel.Abort:
        self._feed = None
        self._watch()
        return trio.lowlevel.Abort.SUCCEEDED

    async def receive_exactly(self, size_bytes: int, start: Buffer = b"") -> bytearray:
        """Return `start` followed by what arrives next: exactly `size_bytes` in all. It does not read ahead."""
        whole = bytearray(size_bytes)
        count = len(start)
        whole[:count] = start
        with memoryview(whole) as view:
            while count < size_bytes:
                await self._readable()
                count += self._receive_into(view[count:])
        return whole

    async def _readable(self) -> None:
        """Wait until there may be something to receive. Raises OSError if this end has closed the pipe."""
        try:
            if self._secure is not None and self._secure.pending():
                await trio.lowlevel.checkpoint()
            elif not self._is_closed:
                await trio.lowlevel.wait_readable(self.socket)
        except trio.ClosedResourceError:
            pass
        if self._is_closed:
            raise _aborted()

    def _receive_into(self, view: memoryview) -> int:
        """Receive what has arrived into a buffer, without blocking, and return its length. Raises OSError at the end."""
        count = 0
        try:
            while received := self.socket.recv_into(view[count:]):
                count += received
                if self._secure is None or received < RECORD_BYTES or count == len(view):
                    return count
        except _BLOCKED:
            return count
        if not count:
            raise OSError(errno.ECONNRESET, "the other end has closed the connection")
        return count

    def require_open(self) -> None:
        """Raise OSError if either end has closed the connection, even while data is left to read."""
        poll = select.poll()
        if not self._is_closed:
            poll.register(self.socket, select.POLLHUP)
        if self._is_closed or poll.poll(0):
            raise OSError(errno.ECONNRESET, "the connection was closed")

    def close(self) -> None:
        """Close the socket, drop what is queued, and wake all who wait. Later calls do nothing."""
        if not self._is_closed:
            self._is_closed = True
            self._break()
            self._emptied.unpark_all()
            self._is_full = False
            if self._feed is not None:
                self._feed.error = _aborted()
            self._end_feed()
            self._watch()
            trio.lowlevel.notify_closing(self.socket)
            self.socket.close()

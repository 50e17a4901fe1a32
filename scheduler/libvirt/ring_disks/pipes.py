"""`Pipe` on real sockets, with or without TLS.

Problem: a guest's request goes to three copies. With a task that sends for each, most of its time went to the scheduler.

Idea: sending only appends to a list. Once in each turn of the event loop, all lists go to their sockets with one system call
each. A task is needed only while a socket is full.
"""

from __future__ import annotations

import errno
import select
import socket
import ssl
from collections import deque
from contextlib import suppress
from itertools import islice
from typing import Final

import trio

from scheduler.libvirt.ring_disks.spans import Buffer

_SCRATCH_BYTES: Final = 256 << 10
_VECTORS_MAX: Final = 512
_RECORD_BYTES: Final = 16 << 10
"""The record size of TLS."""
_BLOCKED: Final = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


class _Sender(trio.abc.Instrument):
    """Sends what all pipes have queued, just before the event loop waits. It also has their shared buffer for receiving."""

    def __init__(self) -> None:
        self.due: list[SocketPipe] = []
        self.scratch = memoryview(bytearray(_SCRATCH_BYTES))

    def before_io_wait(self, timeout: float) -> None:
        """Push each pipe that has data queued. Trio calls this once in each turn of its loop."""
        while self.due:
            self.due.pop().push()


_SENDER: Final = trio.lowlevel.RunVar[_Sender]("sender")


def _sender() -> _Sender:
    """Return this event loop's sender. The first call installs it."""
    try:
        return _SENDER.get()
    except LookupError:
        sender = _Sender()
        _SENDER.set(sender)
        trio.lowlevel.add_instrument(sender)
        return sender


class SocketPipe:
    """A `Pipe` on a socket, which it owns."""

    def __init__(self, connection: socket.socket) -> None:
        connection.setblocking(False)
        self.socket = connection
        self._is_secure = isinstance(connection, ssl.SSLSocket)
        self._sender = _sender()
        self._token = trio.lowlevel.current_trio_token()
        self._unsent: deque[Buffer] = deque()
        self.unsent_bytes = 0
        self._is_due = False
        """Whether the sender or a task is going to send what is queued."""
        self._is_broken = False
        self._is_closed = False
        self._emptied = trio.lowlevel.ParkingLot()

    def send(self, data: Buffer) -> None:
        """Queue data, to be sent at the end of this turn of the event loop. On a broken pipe it is dropped."""
        if not self._is_broken:
            self._unsent.append(data)
            self.unsent_bytes += len(data)
            if not self._is_due:
                self._is_due = True
                self._sender.due.append(self)

    def push(self) -> None:
        """Send what the socket takes now, and leave the rest to a task."""
        if not self._try_to_send():
            self._token.run_sync_soon(trio.lowlevel.spawn_system_task, self._drain)
        elif self._emptied:
            self._token.run_sync_soon(self._emptied.unpark_all)

    async def _drain(self) -> None:
        """Keep sending as the socket takes more, until nothing is queued. Then wake those who wait in `sent`."""
        with suppress(trio.ClosedResourceError):
            while not self._try_to_send():
                await trio.lowlevel.wait_writable(self.socket)
        self._emptied.unpark_all()

    def _try_to_send(self) -> bool:
        """Send as much as the socket takes without blocking. Return False if some is left. An error breaks the pipe."""
        unsent = self._unsent
        try:
            while unsent:
                count = self._send_record() if self._is_secure else self.socket.sendmsg(islice(unsent, _VECTORS_MAX))
                self.unsent_bytes -= count
                if not self.unsent_bytes:
                    unsent.clear()
                while unsent and count >= len(unsent[0]):
                    count -= len(unsent.popleft())
                if unsent and count:
                    unsent[0] = memoryview(unsent[0])[count:]
        except _BLOCKED:
            return False
        except OSError:
            self._break()  # the receiving task finds out too
        self._is_due = False
        return True

    def _send_record(self) -> int:
        """Send the first queued buffer through TLS, after joining small ones into one record. Return the bytes sent.

        After a blocked write, TLS needs the same bytes again. They stay the first in the list.
        """
        unsent = self._unsent
        if len(unsent) > 1 and len(unsent[0]) < _RECORD_BYTES:
            pieces = []
            room = _RECORD_BYTES
            while unsent and room:
                piece = memoryview(unsent.popleft())
                if len(piece) > room:
                    unsent.appendleft(piece[room:])
                pieces.append(piece[:room])
                room -= len(pieces[-1])
            unsent.appendleft(b"".join(pieces))
        return self.socket.send(unsent[0])

    def _break(self) -> None:
        """Drop all that is queued, and all that is sent from now on."""
        self._is_broken = True
        self.unsent_bytes = 0
        self._unsent.clear()

    async def sent(self) -> None:
        """Wait until the kernel has everything."""
        while self._unsent:
            await self._emptied.park()

    async def receive(self, start: Buffer, size_bytes: int) -> Buffer:
        """Return `start` followed by what arrives next: at least `size_bytes` in all. Raises OSError at the end.

        It always gives other tasks a turn.
        """
        if size_bytes > _SCRATCH_BYTES // 4:
            return await self.receive_exactly(size_bytes, start)
        scratch = self._sender.scratch
        data = bytes(start)
        while True:
            await self._readable()
            data += scratch[: self._receive_into(scratch)]
            if len(data) >= size_bytes:
                return data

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
            if self._is_secure and self.socket.pending():  # type: ignore[attr-defined]
                await trio.lowlevel.checkpoint()
            elif not self._is_closed:
                await trio.lowlevel.wait_readable(self.socket)
        except trio.ClosedResourceError:
            pass
        if self._is_closed:
            raise OSError(errno.ECONNABORTED, "the connection was closed")

    def _receive_into(self, view: memoryview) -> int:
        """Receive what has arrived into a buffer, without blocking, and return its length. Raises OSError at the end."""
        count = 0
        try:
            while received := self.socket.recv_into(view[count:]):
                count += received
                if not self._is_secure or received < _RECORD_BYTES or count == len(view):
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
            trio.lowlevel.notify_closing(self.socket)
            self.socket.close()

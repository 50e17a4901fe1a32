"""One client's socket: non-blocking calls first, waiting only where they would block, with counters for timeouts.

Problem: a socket layer that checks for cancellation and schedules around every call costs more than the calls do.

Idea: try the call. Only if it would block, record what is waited for (the server checks that for timeouts, see `timeouts`)
and let trio wait. A call that never blocks never yields to other tasks either, so a busy connection has to yield whenever
it has used up a budget of bytes.

Rejected: trio.SocketStream (two checkpoints a call), cancel scopes with deadlines around reads (three microseconds each).

Invariants:
- Once `expire` was called, nothing waits for this client again: every wait raises `TooSlow`.
- What is kept of a client that sends faster than it is served is one read's worth (`buffer`); the rest stays in the kernel.
"""

from __future__ import annotations

import contextlib
import socket
import struct
from collections.abc import Callable
from typing import Final

import trio

from proxy.http.leaders import Waits, park
from proxy.http.timeouts import ClientTimeout, Wait

HEAD_READ_BYTES: Final = 64 * 1024
"""One read while a head is expected: enough for the largest, and for a small object's body behind it."""
BUDGET_BYTES: Final = 1024 * 1024
"""Moved without yielding to other tasks."""

RESET_AT_CLOSE: Final = struct.pack("ii", 1, 0)


class TooSlow(Exception):
    """The client was waited for until its time was up (or the server stops)."""


class ClientGone(Exception):
    """The connection is broken. Not an OSError, so that one of a handler is never taken for it."""


class ReadsTooSlowly(TooSlow):
    """The client did not take what was sent to it."""


class ClientSocket:
    """The socket, what was read ahead from it, and what the sweep wants to know."""

    __slots__ = (
        "_closed",
        "_fd",
        "_parked_for_body",
        "_recv",
        "_send",
        "_sendmsg",
        "_waits_before",
        "budget",
        "buffer",
        "client",
        "expired",
        "received_bytes",
        "requests",
        "sent_bytes",
        "socket",
        "timeout",
        "waits",
        "waits_for",
    )  # fmt: skip

    scheme = "http"
    """How the client came."""
    tls_version = ""
    """Such as "1.3", after the handshake."""

    def __init__(self, connected: socket.socket, client: str) -> None:
        self._closed = False
        self.socket = connected
        self._fd = connected.fileno()
        self._sendmsg = connected.sendmsg
        self._recv: Callable[[int], bytes] = connected.recv
        self._send: Callable[[bytes | memoryview], int] = connected.send
        self.client = client
        self.buffer = b""
        """Received and not yet used: what belongs to the next head, or to the body."""
        self.received_bytes = 0
        self.sent_bytes = 0
        self.requests = 0
        self.budget = BUDGET_BYTES
        self.waits = Waits()
        self._waits_before = 0
        """Waits before the request that is being served: after one that had none the connection is parked."""
        self.waits_for = Wait.NOTHING
        self._parked_for_body = False
        self.expired = False
        self.timeout = ClientTimeout()

    async def wait_request(self, crowded: bool = False) -> None:
        """Wait until the next request begins, or the end. `crowded`: a cohort is likely. Raises `TooSlow`."""
        waits = self.waits
        waits.expected = waits.count != self._waits_before
        if waits.expected and not crowded:
            waits.in_cohort = False
            await self.wait_readable(Wait.REQUEST)
        else:
            if self.expired:
                raise TooSlow
            self.waits_for = Wait.REQUEST
            await park()
            self.waits_for = Wait.NOTHING
            if self.expired:
                raise TooSlow
            self.budget = BUDGET_BYTES
        self._waits_before = waits.count

    async def park_for_body(self) -> None:
        """Wait for a body with no task, to rejoin a cohort. Only where `stages.enter` is allowed. Raises `TooSlow`."""
        if not self.expired:
            self.waits_for = Wait.BODY
            self._parked_for_body = True
            await park()
            self.waits_for = Wait.NOTHING
            self._parked_for_body = False
        if self.expired:
            raise TooSlow

    async def wait_readable(self, wait: Wait) -> None:
        """Wait until there is something to read, or the end. Raises `TooSlow`."""
        if self.expired:
            raise TooSlow
        self.waits_for = wait
        try:
            await trio.lowlevel.wait_readable(self._fd)
        except trio.ClosedResourceError:
            raise TooSlow from None
        finally:
            self.waits_for = Wait.NOTHING
        self.budget = BUDGET_BYTES

    async def wait_writable(self, wait: Wait) -> None:
        """Wait until there is room to send, or the end. Raises `ReadsTooSlowly`."""
        if self.expired:
            raise ReadsTooSlowly
        self.waits_for = wait
        try:
            await trio.lowlevel.wait_writable(self._fd)
        except trio.ClosedResourceError:
            raise ReadsTooSlowly from None
        finally:
            self.waits_for = Wait.NOTHING
        self.budget = BUDGET_BYTES

    def take(self, size_max: int) -> bytes:
        """What is there, up to so many bytes; b"" at the end. Raises BlockingIOError for nothing yet, `ClientGone`."""
        try:
            data = self._recv(size_max)
        except BlockingIOError:
            raise
        except OSError as error:
            raise ClientGone(str(error)) from error
        self.received_bytes += len(data)
        self.budget -= len(data)
        return data

    async def receive(self, size_max: int, wait: Wait) -> bytes:
        """Up to so many bytes from the socket; b"" at the end. Raises `TooSlow`, `ClientGone`."""
        if self.budget < 0:
            await self.step_back()
        while True:
            try:
                return self.take(size_max)
            except BlockingIOError:
                await self.wait_readable(wait)

    async def step_back(self) -> None:
        """Let other tasks run."""
        self.budget = BUDGET_BYTES
        await trio.lowlevel.checkpoint()

    def give(self, data: bytes | memoryview) -> int:
        """Send as much as there is room for, and return the number of bytes. Raises `ClientGone`."""
        try:
            sent = self._send(data)
        except BlockingIOError:
            return 0
        except OSError as error:
            raise ClientGone(str(error)) from error
        self.sent_bytes += sent
        self.budget -= sent
        return sent

    async def send(self, data: bytes | memoryview) -> None:
        """Send all of the data. Raises `ReadsTooSlowly`, `ClientGone`."""
        if self.budget < 0:
            await self.step_back()
        sent = self.give(data)
        if sent < len(data):
            await self.send_rest(data, sent)

    async def send_parts(self, *parts: bytes | memoryview) -> None:
        """All of them, in order, in one call where the kernel takes them. Raises `ReadsTooSlowly`, `ClientGone`."""
        if self.budget < 0:
            await self.step_back()
        try:
            sent = self._sendmsg(parts)
        except BlockingIOError:
            sent = 0
        except OSError as error:
            raise ClientGone(str(error)) from error
        self.sent_bytes += sent
        self.budget -= sent
        for part in parts:
            if sent >= len(part):
                sent -= len(part)
            else:
                await self.send_rest(part, sent)
                sent = 0

    async def send_rest(self, data: bytes | memoryview, done: int) -> None:
        """All of it but the first `done` bytes. Raises `ReadsTooSlowly`, `ClientGone`."""
        with memoryview(data) as view:
            while done < len(view):
                sent = self.give(view[done:])
                if not sent:
                    await self.wait_writable(Wait.SEND)
                done += sent

    def expire(self) -> None:
        """The client's time is up: whoever waits for it gets `TooSlow`, now and ever after."""
        self.expired = True
        trio.lowlevel.notify_closing(self._fd)
        if self.at_rest or self._parked_for_body:
            with contextlib.suppress(OSError):
                self.socket.shutdown(socket.SHUT_RD)  # so that who is parked is called

    @property
    def at_rest(self) -> bool:
        """Nothing of a request has come, nor of a response is left to be sent."""
        return self.waits_for is Wait.REQUEST or (self.waits_for is Wait.HEAD and not self.buffer)

    @property
    def has_come(self) -> bool:
        """Something to be read lies in the kernel: whoever is at rest is about to be served."""
        try:
            return bool(self.socket.recv(1, socket.MSG_PEEK))
        except OSError:  # nothing, or it is broken
            return False

    async def linger(self, bytes_max: int) -> None:
        """Say that we are done, then read and drop what the client is still sending, within bounds.

        Closing at once, with bytes unread, would make the kernel reset the connection, and the client's might drop our
        last response before the client has read it.
        """
        with contextlib.suppress(OSError, ClientGone, TooSlow):
            self.socket.shutdown(socket.SHUT_WR)
            while bytes_max > 0:
                data = await self.receive(HEAD_READ_BYTES, Wait.LINGER)
                if not data:
                    return
                bytes_max -= len(data)

    def close(self, reset: bool = False) -> None:
        """Close the socket; with `reset` so that the client sees an error, not an end. Idempotent."""
        if self._closed:
            return
        self._closed = True
        trio.lowlevel.notify_closing(self._fd)
        if reset:
            with contextlib.suppress(OSError):
                self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET_AT_CLOSE)
        self.socket.close()

"""A writer's way to a copy in its own process.

Problem: through a socket, the kernel copies each write twice, and wakes the copy's thread for each part of a large one.

Idea: the requests stay in memory, in a queue that both ends share. The socket pair carries one byte that wakes the thread,
and the replies. So either end still sees when the other closes.

Invariant: a request's head and its body are in one buffer, or in two that follow each other in the same list.
"""

from __future__ import annotations

import socket
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from typing import TypeAlias

from scheduler.libvirt.ring_disks.answering import BATCH_BYTES
from scheduler.libvirt.ring_disks.copy import Request
from scheduler.libvirt.ring_disks.messages import REQUEST
from scheduler.libvirt.ring_disks.pipes import SocketPipe
from scheduler.libvirt.ring_disks.session import Session, parse
from scheduler.libvirt.ring_disks.spans import Buffer

Shared: TypeAlias = deque[list[Buffer]]


class OwnCopyPipe(SocketPipe):
    """The writer's end. Only a `Link` may send on it."""

    def __init__(self, connection: socket.socket, shared: Shared) -> None:
        super().__init__(connection)
        self._shared = shared

    def _send_vectors(self) -> None:
        """Pass the whole queue to the copy's thread, and wake that. Raises what the socket raises."""
        if not self._unsent:
            return
        self._shared.append(list(self._unsent))
        self._unsent.clear()
        self.unsent_bytes = 0
        with suppress(BlockingIOError):  # the socket is full of earlier bytes, which wake it too
            self.socket.send(b"!")

    def _break(self) -> None:
        """Also drop what the thread has not begun, because a drive that hangs would keep that in memory."""
        super()._break()
        self._shared.clear()


def answer_own_requests(connection: socket.socket, session: Session, shared: Shared) -> None:
    """Pass the shared requests to the session in batches, until the writer or the session ends. Blocks."""
    while connection.recv(4096):
        while buffers := _next_buffers(shared):
            for batch in _batches(buffers):
                if not session.handle(batch):
                    return


def _next_buffers(shared: Shared) -> list[Buffer]:
    """Take the oldest list from the queue, which the other thread may empty at any time."""
    try:
        return shared.popleft() if shared else []
    except IndexError:
        return []


def _batches(buffers: list[Buffer]) -> Iterator[list[Request]]:
    """Yield the requests in these buffers, in batches of a limited size. So a slow drive still shows progress."""
    batch: list[Request] = []
    size_bytes = 0
    remaining = iter(buffers)
    for buffer in remaining:
        requests, used_bytes, _ = parse(memoryview(buffer))
        if used_bytes < len(buffer):
            body = next(remaining)
            kind, file, offset, length, tag = REQUEST.unpack(buffer)
            requests.append((kind, file, offset, length, tag, body))
        for request in requests:
            batch.append(request)
            size_bytes += REQUEST.size + len(request[5])
            if size_bytes >= BATCH_BYTES:
                yield batch
                batch = []
                size_bytes = 0
    if batch:
        yield batch

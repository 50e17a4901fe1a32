"""The loop of a copy's thread: it reads a writer's requests from a blocking socket, and passes them on in batches.

Problem: TLS returns one record for each read, which is four small writes. Answering those by themselves wakes the writer
eight times for a guest's full queue.

Idea: after a full record, go on reading while more has arrived.
"""

from __future__ import annotations

import select
import socket
import ssl
from typing import Final

from scheduler.libvirt.ring_disks.pipes import RECORD_BYTES
from scheduler.libvirt.ring_disks.session import Session, parse

BATCH_BYTES: Final = 132 << 10
"""That is 32 writes of 4 KiB with their heads. The buffer grows for a larger request."""


def answer_requests(connection: socket.socket, session: Session) -> None:
    """Receive requests and pass them to the session in batches, until the writer or the session ends. Blocks."""
    is_secure = isinstance(connection, ssl.SSLSocket)
    poll = select.poll()
    poll.register(connection, select.POLLIN)
    view = memoryview(bytearray(BATCH_BYTES))
    count = 0
    needed = 1
    while received := connection.recv_into(view[count:]):
        count += received
        if count < needed:
            continue
        may_have_more = is_secure and received == RECORD_BYTES and count < BATCH_BYTES
        if may_have_more and poll.poll(0):
            continue
        requests, used, needed = parse(view[:count])
        if not session.handle(requests):
            return
        rest = view[used:count]
        count -= used
        if needed > len(view):
            view = memoryview(bytearray(needed))
        view[:count] = rest

"""Runs `storage_node.http_client` on a socket that a thread has opened.

Threads connect, verify the certificate and log in. After that the socket is used without blocking, because a build makes
dozens of small XenAPI calls, and a thread for each would cost more than the call.

Invariant: a request is sent at most once, and not at all by a task that was already cancelled.
"""

from __future__ import annotations

import socket
import ssl
from dataclasses import dataclass
from typing import Final

import trio

from storage_node.http_client import Exchange

RECEIVE_BYTES: Final = 64 << 10


async def exchange(line: socket.socket, request: bytes, bytes_max: int) -> Exchange:
    """Send a request and read its whole answer. The socket is left non-blocking. Raises OSError, HTTPException, TooLong."""
    await trio.lowlevel.checkpoint_if_cancelled()
    if line.getblocking():
        line.setblocking(False)
    answer = Exchange(_SocketStream(line), bytes_max)
    await answer.run(request)
    return answer


@dataclass(slots=True)
class _SocketStream:
    line: socket.socket

    async def send_all(self, data: bytes | memoryview) -> None:
        line, rest = self.line, memoryview(data)
        while rest:
            try:
                rest = rest[line.send(rest) :]
            except (BlockingIOError, ssl.SSLWantWriteError):
                await trio.lowlevel.wait_writable(line)
            except ssl.SSLWantReadError:
                await trio.lowlevel.wait_readable(line)

    async def receive_some(self) -> bytes:
        line = self.line
        while True:
            # TLS may hold decrypted bytes, which the kernel knows nothing of.
            if not (isinstance(line, ssl.SSLSocket) and line.pending()):
                await trio.lowlevel.wait_readable(line)
            try:
                return line.recv(RECEIVE_BYTES)
            except (BlockingIOError, ssl.SSLWantReadError):
                continue
            except ssl.SSLWantWriteError:
                await trio.lowlevel.wait_writable(line)

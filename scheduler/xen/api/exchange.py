"""One HTTP request and its answer on an open connection, in trio's own thread.

Problem: a build makes dozens of small XenAPI calls. Handing each to a thread, and reading its headers with `http.client`,
costs several times more than the call itself.

Idea: threads still connect, verify the certificate and log in. Once a connection is open, its socket is used without
blocking, and llhttp reads the answer. The errors are those of `http.client`, so the caller treats both ways alike.

Invariant: a request is sent at most once, and not at all by a task that was already cancelled.
"""

from __future__ import annotations

import http.client
import socket
import ssl
from typing import Final

import httptools
import trio

HEAD_BYTES_MAX: Final = 64 << 10
RECEIVE_BYTES: Final = 64 << 10


class TooLong(Exception):
    """The pool's: its answer is longer than the caller allows."""


class Answer:
    """An answer as far as it has arrived. The `on_` methods are llhttp's callbacks."""

    def __init__(self) -> None:
        self.parser = httptools.HttpResponseParser(self)
        self.status = 0
        """0 until the head is complete."""
        self.reason = b""
        self.pieces: list[bytes] = []
        self.ends_with_connection = True
        self.is_complete = False
        self.keeps_connection = False

    def on_status(self, reason: bytes) -> None:
        """A piece of the reason phrase."""
        self.reason += reason

    def on_header(self, name: bytes, _value: bytes) -> None:
        """Only the headers that delimit the body matter."""
        if name.lower() in (b"content-length", b"transfer-encoding"):
            self.ends_with_connection = False

    def on_headers_complete(self) -> None:
        """The status is known."""
        if self.is_complete:
            raise ValueError("two answers to one request")
        self.status = self.parser.get_status_code()

    def on_body(self, piece: bytes) -> None:
        """A piece of the body, without the framing of chunks."""
        self.pieces.append(piece)

    def on_message_complete(self) -> None:
        """An interim answer, such as 100 Continue, is passed over."""
        self.is_complete = self.status >= 200
        self.keeps_connection = self.parser.should_keep_alive()


async def exchange(line: socket.socket, request: bytes, bytes_max: int) -> Answer:
    """Send a request and read its whole answer. The socket is left non-blocking. Raises OSError, HTTPException, TooLong."""
    await trio.lowlevel.checkpoint_if_cancelled()
    if line.getblocking():
        line.setblocking(False)
    await _send(line, memoryview(request))
    answer, size_bytes = Answer(), 0
    try:
        while not answer.is_complete:
            if size_bytes > (bytes_max if answer.status else HEAD_BYTES_MAX):
                raise TooLong(f"an answer of more than {size_bytes - 1} bytes")
            if not (data := await _receive(line)):
                _check_end(answer)
                break
            size_bytes += len(data)
            answer.parser.feed_data(data)
    except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
        raise http.client.BadStatusLine(str(error)) from None
    finally:
        del answer.parser  # the cycle would keep the body in memory until the collector runs
    return answer


def _check_end(answer: Answer) -> None:
    if answer.status < 200:
        raise http.client.RemoteDisconnected("no answer")
    if not answer.ends_with_connection:
        raise http.client.IncompleteRead(b"")
    answer.keeps_connection = False


async def _send(line: socket.socket, rest: memoryview) -> None:
    while rest:
        try:
            rest = rest[line.send(rest) :]
        except (BlockingIOError, ssl.SSLWantWriteError):
            await trio.lowlevel.wait_writable(line)
        except ssl.SSLWantReadError:
            await trio.lowlevel.wait_readable(line)


async def _receive(line: socket.socket) -> bytes:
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

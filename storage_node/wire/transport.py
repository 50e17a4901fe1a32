"""Sockets, plain and TLS, as the wire uses them: try first, wait only when it would block.

Problem: a system call that succeeds at once costs a microsecond; asking the event loop to wait for it first costs ten.
And the hot path runs in callbacks (see hub.py), which cannot wait at all.

Idea: a `Transport` has `try_` calls that never wait and say when they would have to, and two `wait_` calls for tasks. TLS is
the same behind the same calls: OpenSSL on memory buffers (`ssl.SSLObject`), so that there is no second code path above.

The proxy's HTTP server serves HTTPS through `TlsTransport` as well: it is handed in there, see proxy/certificates.py.

Rejected: trio.SocketStream (a checkpoint and a lock for each call); trio.SSLStream (async only: it could not be driven from
a callback).

Errors: OSError (ssl.SSLError is one) when the connection is broken; end of file is b"" or 0.
"""

from __future__ import annotations

import errno
import socket
import ssl
from collections.abc import Sequence
from contextlib import suppress
from typing import Protocol

import trio

from storage_node.wire.frames import Buffer

_TLS_READ_BYTES = 64 * 1024
_TLS_WRITE_BYTES = 64 * 1024
_RECORD_BYTES = 16 * 1024
"""The most that one TLS record holds, and so the most that OpenSSL gives at once."""


class Transport(Protocol):
    """One connection. Not for several tasks at once. Call `handshake()` first."""

    async def handshake(self) -> None:
        """Agree on keys, where there are any to agree on. Raises ssl.SSLError, OSError; cancel it to limit its time."""
        ...

    def fileno(self) -> int:
        """The file descriptor, for epoll."""
        ...

    def try_receive(self, bytes_max: int) -> bytes | None:
        """What has come; b"" at the end of the stream; None if nothing has. Raises OSError."""
        ...

    def try_receive_into(self, buffers: Sequence[memoryview]) -> int | None:
        """The same into buffers, filled in order: the number of bytes, 0 at the end. Raises OSError."""
        ...

    def try_send(self, data: Buffer) -> int:
        """Send what can be sent at once: the number of bytes taken, perhaps 0. Raises OSError."""
        ...

    def try_send_vector(self, buffers: Sequence[Buffer]) -> int:
        """The same for several buffers in one go."""
        ...

    @property
    def holds_output(self) -> bool:
        """Bytes that were taken wait to be sent: call try_send (with nothing, if need be) when it is writable."""
        ...

    async def wait_readable(self) -> None:
        """Wait until try_receive would give something."""
        ...

    async def wait_writable(self) -> None:
        """Wait until try_send would take something."""
        ...

    def shut_down(self) -> None:
        """Let both ends find the connection broken, without closing the descriptor."""
        ...

    def close(self) -> None:
        """Closing twice is harmless."""
        ...


class SocketTransport:
    __slots__ = ("_sock",)

    def __init__(self, sock: socket.socket) -> None:
        self._sock = sock

    async def handshake(self) -> None:
        """Nothing to agree on."""

    def fileno(self) -> int:
        return self._sock.fileno()

    def try_receive(self, bytes_max: int) -> bytes | None:
        """See Transport."""
        try:
            return self._sock.recv(bytes_max)
        except BlockingIOError:
            return None

    def try_receive_into(self, buffers: Sequence[memoryview]) -> int | None:
        """See Transport."""
        try:
            return self._sock.recvmsg_into(buffers)[0]
        except BlockingIOError:
            return None

    def try_send(self, data: Buffer) -> int:
        """See Transport."""
        try:
            return self._sock.send(data)
        except BlockingIOError:
            return 0

    def try_send_vector(self, buffers: Sequence[Buffer]) -> int:
        """See Transport."""
        try:
            return self._sock.sendmsg(buffers)
        except BlockingIOError:
            return 0

    @property
    def holds_output(self) -> bool:
        return False

    async def wait_readable(self) -> None:
        """See Transport."""
        await trio.lowlevel.wait_readable(self._sock)

    async def wait_writable(self) -> None:
        """See Transport."""
        await trio.lowlevel.wait_writable(self._sock)

    def shut_down(self) -> None:
        """See Transport."""
        with suppress(OSError):
            self._sock.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        if self._sock.fileno() >= 0:
            trio.lowlevel.notify_closing(self._sock)
            self._sock.close()


class TlsTransport:
    """TLS over a plain socket."""

    def __init__(
        self, sock: socket.socket, context: ssl.SSLContext, server_hostname: str | None, received: bytes = b""
    ) -> None:
        """`server_hostname` is None on the server's side. `received` was read from the socket already."""
        self._socket = SocketTransport(sock)
        self._incoming = ssl.MemoryBIO()
        self._incoming.write(received)
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(
            self._incoming, self._outgoing, server_side=server_hostname is None, server_hostname=server_hostname
        )
        self._cipher = b""
        self._plain = bytearray()

    async def handshake(self) -> None:
        """See Transport."""
        while not self.try_handshake():
            if self._cipher:
                await self._socket.wait_writable()
            else:
                await self._socket.wait_readable()

    @property
    def version(self) -> str:
        """The protocol that the handshake agreed on, such as "TLSv1.3"; empty before that."""
        return self._tls.version() or ""

    def try_handshake(self) -> bool:
        """Take the handshake as far as it goes without waiting: whether it is done.

        If not, call it again once the socket is writable (where this `holds_output`) or readable. Raises ssl.SSLError, and
        then the peer has been told why; OSError.
        """
        self._push()
        while not self._cipher:
            try:
                self._tls.do_handshake()
                wanted = False
            except ssl.SSLWantReadError:
                wanted = True
            except ssl.SSLError:
                with suppress(OSError):
                    self._push()  # the alert
                raise
            self._push()
            if not wanted:
                return not self._cipher
            data = self._socket.try_receive(_TLS_READ_BYTES)
            if data is None:
                return False
            if not data:
                raise ConnectionResetError(errno.ECONNRESET, "closed in the TLS handshake")
            self._incoming.write(data)
        return False

    def fileno(self) -> int:
        return self._socket.fileno()

    def try_receive(self, bytes_max: int) -> bytes | None:
        """See Transport. Gives all that was decrypted, so that nothing lingers where epoll does not see it."""
        if self._plain:
            plain = bytes(self._plain)
            self._plain.clear()
            return plain
        data = self._socket.try_receive(bytes_max)
        if data:
            self._incoming.write(data)
        ended = data == b""
        pieces: list[bytes] = []
        try:
            while piece := self._tls.read(_RECORD_BYTES):
                pieces.append(piece)
                if not self._incoming.pending and not self._tls.pending():
                    break  # asking for more would cost an exception
            else:
                ended = True  # close_notify: the peer may leave its socket open until it has ours
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLZeroReturnError:  # the same once we have sent ours
            ended = True
        self._push()
        if pieces:
            return pieces[0] if len(pieces) == 1 else b"".join(pieces)
        return b"" if ended else None

    def try_receive_into(self, buffers: Sequence[memoryview]) -> int | None:
        """See Transport."""
        data = self.try_receive(_TLS_READ_BYTES)
        if not data:
            return None if data is None else 0
        count = 0
        for buffer in buffers:
            part = data[count : count + len(buffer)]
            buffer[: len(part)] = part
            count += len(part)
        self._plain += data[count:]
        return count

    def try_send(self, data: Buffer) -> int:
        """See Transport."""
        return self.try_send_vector((data,))

    def try_send_vector(self, buffers: Sequence[Buffer]) -> int:
        """See Transport. Buffers that are small leave together."""
        self._push()
        total = 0
        if self._cipher:
            return total
        for buffer in buffers:
            part = memoryview(buffer)[: _TLS_WRITE_BYTES - total]
            if len(part):
                try:
                    total += self._tls.write(part)
                except ssl.SSLWantReadError:
                    break
            if len(part) < len(buffer):
                break
        self._push()
        return total

    @property
    def holds_output(self) -> bool:
        """Whether encrypted bytes wait."""
        return bool(self._cipher)

    @property
    def held_bytes(self) -> int:
        """How many encrypted bytes wait."""
        return len(self._cipher)

    def _push(self) -> None:
        """Send what is encrypted, as far as it goes."""
        if self._outgoing.pending:
            self._cipher += self._outgoing.read()
        if self._cipher:
            self._cipher = self._cipher[self._socket.try_send(self._cipher) :]

    async def wait_readable(self) -> None:
        """See Transport."""
        if self._plain:
            await trio.lowlevel.checkpoint()
            return
        await self._socket.wait_readable()

    async def wait_writable(self) -> None:
        """See Transport."""
        await self._socket.wait_writable()

    def try_end(self) -> None:
        """Send close_notify, for protocols whose peers could take a cut for an end. Nothing can be sent after it."""
        with suppress(OSError, ValueError):  # it is broken, or was never begun
            self._tls.unwrap()
        with suppress(OSError):
            self._push()

    def shut_down(self) -> None:
        """See Transport."""
        self._socket.shut_down()

    def close(self) -> None:
        """Idempotent. Sends no close_notify: every frame says its own length, so a cut is never taken for an end."""
        self._socket.close()


async def receive(transport: Transport, bytes_max: int) -> bytes:
    """Wait for bytes; b"" at the end of the stream. Raises OSError."""
    while (data := transport.try_receive(bytes_max)) is None:
        await transport.wait_readable()
    return data


async def receive_into(transport: Transport, buffers: Sequence[memoryview]) -> int:
    """Wait for bytes and put them into buffers; 0 at the end of the stream. Raises OSError."""
    while (count := transport.try_receive_into(buffers)) is None:
        await transport.wait_readable()
    return count


async def send_all(transport: Transport, data: Buffer) -> None:
    """Send all of the data, waiting for room as needed. Raises OSError."""
    count = transport.try_send(data)
    if count < len(data) or transport.holds_output:
        rest = memoryview(data)[count:]
        while len(rest) or transport.holds_output:
            await transport.wait_writable()
            rest = rest[transport.try_send(rest) :]


async def send_frame(transport: Transport, header: bytes, data: memoryview) -> None:
    """Send a header and the data behind it, uncopied. `data` is of single bytes. Raises OSError."""
    count = transport.try_send_vector((header, data))
    if count < len(header):
        await send_all(transport, header[count:])
        count = len(header)
    count -= len(header)
    if count < len(data) or transport.holds_output:
        await send_all(transport, data[count:])

"""A client's socket with TLS on it, and how a connection comes to have one.

Problem: HTTP and HTTPS share one port (plain on the machine itself, encrypted from outside), and plain HTTP must not become
slower for it.

Idea: the first byte of a TLS connection is 0x16, with which no HTTP request begins. Where a server has a certificate, a
connection checks its first bytes once, before its first request, and then uses either the `ClientSocket` that it has or a
`TlsClientSocket` in its place, which has the same methods. Plain requests take the same code path as without a certificate.

The encryption itself is passed in (`Tls.begin`): it is the one that connections between nodes use. This package
imports no other package of the project, so that it can be read, tested and used by itself.

Rejected: a second port for HTTPS (one more setting and one more hole in the firewall, and clients must be told of both);
MSG_PEEK for the first byte (one more system call for each connection).

Invariants:
- A connection is parked only when everything that was decrypted has been used: epoll sees the kernel's bytes, not ours.
- `give` counts a byte as sent once its encrypted form has left, so that nothing is left behind when a response is over,
  and slow readers are seen as they are.
- A handshake counts as a part of the first request's head: the same time limit, the same place in the order of who gives
  way. What the client sent of it is the `buffer` of the wire meanwhile.
- Only a connection that ended in order sends close_notify. A response that broke off can't be taken for a whole one.
"""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from proxy.http.client_socket import HEAD_READ_BYTES, ClientGone, ClientSocket
from proxy.http.timeouts import Wait

TLS_BEGINS: Final = 0x16
"""The type of a handshake record (RFC 8446, section 5.1), and no character of an HTTP method."""
READ_BYTES: Final = 64 * 1024
"""Encrypted bytes read at once: four records. What OpenSSL's buffers have grown to stays with an idle connection."""

_REASONS: Final = {
    "TLSV1_ALERT_UNKNOWN_CA": "the client does not trust the certificate's issuer",
    "SSLV3_ALERT_BAD_CERTIFICATE": "the client does not accept the certificate",
    "SSLV3_ALERT_CERTIFICATE_UNKNOWN": "the client does not accept the certificate",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "the client found the certificate expired",
    "UNSUPPORTED_PROTOCOL": "the client does not support TLS 1.2 or later",
    "NO_SHARED_CIPHER": "the client has no cipher in common with this server",
}
"""The meanings of the OpenSSL errors that operators meet."""


class TlsStream(Protocol):
    """TLS on a connected socket, without waiting. Calls raise OSError when the connection is broken."""

    @property
    def held_bytes(self) -> int:
        """Encrypted bytes that the socket had no room for. Any call that sends, sends them first."""

    @property
    def version(self) -> str:
        """The protocol that the handshake agreed on, such as "TLSv1.3"."""

    def try_handshake(self) -> bool:
        """Go on with the handshake: whether it is done. Raises ssl.SSLError where the two can't agree."""

    def try_receive(self, bytes_max: int) -> bytes | None:
        """All that is decrypted after a read of so many bytes; b"" at the end, None for nothing yet."""

    def try_send(self, data: bytes | memoryview) -> int:
        """Encrypt and send: how many bytes were taken."""

    def try_send_vector(self, buffers: Sequence[bytes | memoryview]) -> int:
        """Send several buffers in one go, like `try_send`."""

    def try_end(self) -> None:
        """Tell the client that nothing follows (close_notify)."""


@dataclass(frozen=True, slots=True)
class Tls:
    """What a server needs for HTTPS."""

    begin: Callable[[socket.socket, bytes], TlsStream]
    """Put TLS on a socket from which so many bytes were read already."""
    takes_plain: Callable[[str], bool]
    """Whether a client, named by its address, may still speak plain HTTP."""


class HandshakeFailed(Exception):
    """The client and the server did not agree on keys. The message is for the log: the client was told by TLS's means."""


class TlsClientSocket(ClientSocket):
    """A `ClientSocket` whose bytes are encrypted on the way."""

    __slots__ = ("_owed_bytes", "_rest", "_tls", "tls_version")

    scheme = "https"

    def __init__(self, plain: ClientSocket, tls: TlsStream) -> None:
        """Takes the place of `plain`, whose buffered bytes `tls` has."""
        super().__init__(plain.socket, plain.client)
        self._tls = tls
        self.tls_version = ""
        self._rest = b""
        """Decrypted, and more than was asked for."""
        self._owed_bytes = 0
        """Taken by `tls`, and not yet counted as sent."""
        self._recv = self._receive_decrypted
        self._send = self._send_encrypted
        self.buffer = plain.buffer
        self.waits = plain.waits
        self.timeout = plain.timeout
        self.expired = plain.expired

    async def shake_hands(self) -> None:
        """Agree on keys. Raises `HandshakeFailed`, `TooSlow`."""
        try:
            while not self._tls.try_handshake():
                if self._tls.held_bytes:
                    await self.wait_writable(Wait.HEAD)
                else:
                    await self.wait_readable(Wait.HEAD)
        except ssl.SSLError as error:
            reason = error.reason or str(error)
            raise HandshakeFailed(_REASONS.get(reason) or reason.replace("_", " ").lower()) from error
        except OSError as error:
            raise HandshakeFailed("the client closed the connection; it may not trust the certificate") from error
        self.tls_version = self._tls.version.removeprefix("TLSv")
        self.buffer = b""

    async def wait_request(self, crowded: bool = False) -> None:
        """See `ClientSocket`. A request that came with the last one's body is here already."""
        if not self._rest:
            await super().wait_request(crowded)
        elif self.budget < 0:
            await self.step_back()

    async def park_for_body(self) -> None:
        if not self._rest:
            await super().park_for_body()

    def _receive_decrypted(self, size_max: int) -> bytes:
        """What `recv` of a socket does."""
        data: bytes | None = self._rest
        if not data:
            data = self._tls.try_receive(READ_BYTES)
            if data is None:
                raise BlockingIOError
        self._rest = data[size_max:]
        return data[:size_max]

    def _send_encrypted(self, data: bytes | memoryview) -> int:
        """What `send` of a socket does. As long as it gives less than all, it is called again with the rest."""
        tls = self._tls
        if self._owed_bytes:
            tls.try_send(b"")
        else:
            self._owed_bytes = tls.try_send(data)
        held_bytes = tls.held_bytes
        if not held_bytes:
            sent, self._owed_bytes = self._owed_bytes, 0
            return sent
        # Encrypted bytes are more than plain ones: while some are held, some are owed.
        sent = max(0, self._owed_bytes - held_bytes)
        self._owed_bytes -= sent
        return sent

    async def send_parts(self, *parts: bytes | memoryview) -> None:
        """See `ClientSocket`. Small parts share a record with what follows them."""
        if self.budget < 0:
            await self.step_back()
        try:
            taken = self._tls.try_send_vector(parts)
        except OSError as error:
            raise ClientGone(str(error)) from error
        self.sent_bytes += taken
        self.budget -= taken
        for part in parts:
            if taken >= len(part):
                taken -= len(part)
            else:
                await self.send_rest(part, taken)
                taken = 0
        while self._tls.held_bytes:
            await self.wait_writable(Wait.SEND)
            self.give(b"")

    async def linger(self, bytes_max: int) -> None:
        """See `ClientSocket`. What still comes is dropped as it is, encrypted."""
        self._tls.try_end()
        self._recv = self.socket.recv
        await super().linger(bytes_max)

    def close(self, reset: bool = False) -> None:
        if not reset:
            self._tls.try_end()
        super().close(reset)


async def choose_socket(wire: ClientSocket, tls: Tls) -> ClientSocket | None:
    """Read a new connection's first bytes: the wire to go on with, None where its plain HTTP is not wanted.

    A `TlsClientSocket` has to `shake_hands` first. Raises `TooSlow`, `ClientGone`.
    """
    wire.buffer = first = wire.buffer or await wire.receive(HEAD_READ_BYTES, Wait.HEAD)
    if not first or first[0] != TLS_BEGINS:
        return wire if not first or tls.takes_plain(wire.client) else None
    return TlsClientSocket(wire, tls.begin(wire.socket, first))

"""A read-only NBD client: the only way to read parts of a disk from a pool.

Pools speak the fixed newstyle handshake and simple replies. The export's name holds a session, so with TLS it is sent only
after the host has shown the certificate that XenAPI named for it.

Rejected: libnbd, whose binding blocks and needs a system library, for one request type.

Sources: the NBD project's proto.md; xapi's `ocaml/nbd/src/main.ml`.
"""

from __future__ import annotations

import ssl
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

import trio

from scheduler.drivers.hypervisor import Refused, Unreachable

STALL_S: Final = 60.0
_OPTION: Final = struct.Struct(">8sII")
_REQUEST: Final = struct.Struct(">IHHQQI")
_REQUEST_MAGIC, _REPLY_MAGIC = 0x25609513, 0x67446698
_FIXED_NEWSTYLE: Final = 1
_EXPORT_NAME, _STARTTLS = 1, 5
_ACK: Final = 1
_READ, _DISCONNECT = 0, 2


class NbdClient:
    """One connection; `where` names it in messages. Raises Unreachable and Refused."""

    def __init__(self, stream: trio.abc.Stream, where: str) -> None:
        self._stream = stream
        self._where = where
        self.size_bytes = 0

    async def handshake(self, export: str, certificate: str | None) -> None:
        """Choose an export; over TLS if the host's certificate (PEM) is given."""
        with self._step():
            magic, flags = struct.unpack(">16sH", await self._receive(18))
            if magic != b"NBDMAGICIHAVEOPT" or not flags & _FIXED_NEWSTYLE:
                raise Refused(f"{self._where} does not speak fixed newstyle NBD")
            await self._stream.send_all(struct.pack(">I", _FIXED_NEWSTYLE))
            if certificate is not None:
                await self._start_tls(certificate)
            name = export.encode()
            await self._stream.send_all(_OPTION.pack(b"IHAVEOPT", _EXPORT_NAME, len(name)) + name)
            (self.size_bytes,) = struct.unpack(">Q126x", await self._receive(134))

    async def _start_tls(self, certificate: str) -> None:
        await self._stream.send_all(_OPTION.pack(b"IHAVEOPT", _STARTTLS, 0))
        if struct.unpack(">8xIII", await self._receive(20)) != (_STARTTLS, _ACK, 0):
            raise Refused(f"{self._where} refuses TLS")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False  # this one certificate is trusted, whatever names it has
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        context.load_verify_locations(cadata=certificate)
        secure = self._stream = trio.SSLStream(self._stream, context, https_compatible=True)
        await secure.do_handshake()

    async def read(self, offset: int, length: int) -> bytes:
        """Exactly these bytes."""
        with self._step():
            await self._stream.send_all(_REQUEST.pack(_REQUEST_MAGIC, 0, _READ, offset, offset, length))
            magic, error, cookie = struct.unpack(">IIQ", await self._receive(16))
            if (magic, error, cookie) != (_REPLY_MAGIC, 0, offset):
                raise Refused(f"{self._where} cannot read at byte {offset}: error {error}")
            return await self._receive(length)

    async def aclose(self) -> None:
        """Disconnect, and give the host a moment to release the disk."""
        try:
            with trio.move_on_after(5), suppress(trio.BrokenResourceError):
                if self.size_bytes:
                    await self._stream.send_all(_REQUEST.pack(_REQUEST_MAGIC, 0, _DISCONNECT, 0, 0, 0))
                    await self._stream.receive_some()
        finally:
            await trio.aclose_forcefully(self._stream)

    async def _receive(self, length: int) -> bytes:
        data = bytearray()
        while len(data) < length:
            if not (piece := await self._stream.receive_some(length - len(data))):
                raise Unreachable(f"{self._where} closed the connection")
            data += piece
        return bytes(data)

    @contextmanager
    def _step(self) -> Iterator[None]:
        try:
            with trio.fail_after(STALL_S):
                yield
        except trio.TooSlowError:
            raise Unreachable(f"{self._where} did not answer in {STALL_S:.0f} s") from None
        except (trio.BrokenResourceError, OSError, ValueError) as error:
            raise Unreachable(f"{self._where}: {error.__cause__ or error}") from None

"""An NBD client: it reads and writes parts of a disk, and asks which parts hold data or have changed.

Pools speak the fixed newstyle handshake and simple replies. The export's name holds a session there, so with TLS it is
sent only after the host has shown the certificate that XenAPI named for it. Extents need structured replies, which QEMU has.

Rejected: libnbd, whose binding blocks and needs a system library.

Sources: the NBD project's proto.md; xapi's `ocaml/nbd/src/main.ml`.
"""

from __future__ import annotations

import errno
import struct
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final

import trio

from ringstead_common.tls import pinned_context
from scheduler.drivers.hypervisor import NextSr, Refused, Unreachable

STALL_S: Final = 60.0
ALLOCATION: Final = "base:allocation"
"""The context in which an extent's flags can have `READS_AS_ZEROS`. In `qemu:dirty-bitmap:NAME` they can have `DIRTY`."""
READS_AS_ZEROS: Final = 2
DIRTY: Final = 1
_OPTION: Final = struct.Struct(">8sII")
_REQUEST: Final = struct.Struct(">IHHQQI")
_REQUEST_MAGIC, _REPLY_MAGIC, _CHUNK_MAGIC = 0x25609513, 0x67446698, 0x668E33EF
_FIXED_NEWSTYLE: Final = 1
_EXPORT_NAME, _STARTTLS, _STRUCTURED_REPLIES, _SET_CONTEXTS = 1, 5, 8, 10
_ACK, _CONTEXT = 1, 4
_READ, _WRITE, _DISCONNECT, _FLUSH, _ZERO, _BLOCK_STATUS = 0, 1, 2, 3, 6, 7
_LAST_CHUNK: Final = 1
_DATA, _STATUS, _ERROR = 1, 5, 1 << 15
_STATUS_BYTES_MAX: Final = (4 << 30) - (2 << 20)
"""How much of a disk one request for extents covers. Its length has 32 bits."""
_FLUSH_S_MAX: Final = 600.0


class NbdClient:
    """One connection; `where` names it in messages. Raises Unreachable and Refused."""

    def __init__(self, stream: trio.abc.Stream, where: str) -> None:
        self._stream = stream
        self._where = where
        self._contexts: dict[str, bytes] = {}
        self._turn = trio.Lock()
        self.size_bytes = 0

    async def handshake(self, export: str, certificate: str | None, contexts: Sequence[str] = ()) -> None:
        """Choose an export; over TLS if the host's certificate (PEM) is given. `contexts` are for `blocks_with`."""
        with self._step():
            magic, flags = struct.unpack(">16sH", await self._receive(18))
            if magic != b"NBDMAGICIHAVEOPT" or not flags & _FIXED_NEWSTYLE:
                raise Refused(f"{self._where} does not speak fixed newstyle NBD")
            await self._stream.send_all(struct.pack(">I", _FIXED_NEWSTYLE))
            if certificate is not None:
                await self._start_tls(certificate)
            if contexts:
                await self._choose_contexts(export, contexts)
            name = export.encode()
            await self._stream.send_all(_OPTION.pack(b"IHAVEOPT", _EXPORT_NAME, len(name)) + name)
            (self.size_bytes,) = struct.unpack(">Q126x", await self._receive(134))

    async def _start_tls(self, certificate: str) -> None:
        await self._stream.send_all(_OPTION.pack(b"IHAVEOPT", _STARTTLS, 0))
        if struct.unpack(">8xIII", await self._receive(20)) != (_STARTTLS, _ACK, 0):
            raise Refused(f"{self._where} refuses TLS")
        context = pinned_context(certificate)
        secure = self._stream = trio.SSLStream(self._stream, context, https_compatible=True)
        await secure.do_handshake()

    async def _choose_contexts(self, export: str, contexts: Sequence[str]) -> None:
        await self._stream.send_all(_OPTION.pack(b"IHAVEOPT", _STRUCTURED_REPLIES, 0))
        if struct.unpack(">12xII", await self._receive(20)) != (_ACK, 0):
            raise Refused(f"{self._where} does not report extents")
        body = _counted(export) + struct.pack(">I", len(contexts)) + b"".join(map(_counted, contexts))
        await self._stream.send_all(_OPTION.pack(b"IHAVEOPT", _SET_CONTEXTS, len(body)) + body)
        while True:
            kind, length = struct.unpack(">12xII", await self._receive(20))
            reply = await self._receive(length)
            if kind != _CONTEXT:
                return
            self._contexts[reply[4:].decode()] = reply[:4]

    async def read(self, offset: int, length: int) -> bytes:
        """Read exactly `length` bytes."""
        chunks = await self._ask(_READ, offset, length)
        data = [(int.from_bytes(body[:8], "big") - offset, body[8:]) for kind, body in chunks if kind == _DATA]
        if len(data) == 1 and len(data[0][1]) == length:
            return data[0][1]
        whole = bytearray(length)
        for start, piece in data:
            whole[start : start + len(piece)] = piece
        return bytes(whole)

    async def write(self, offset: int, data: bytes) -> None:
        """Write at most 32 MiB at the offset. Raises NextSr if the storage is full."""
        await self._ask(_WRITE, offset, len(data), data)

    async def zero(self, offset: int, length: int) -> None:
        """Make these bytes read as zeros, and free their space if the storage can."""
        await self._ask(_ZERO, offset, length)

    async def flush(self) -> None:
        """Make what was written durable."""
        await self._ask(_FLUSH, 0, 0)

    async def blocks_with(
        self, context: str, flag: int, block_bytes: int, *, is_set: bool = True, first: int = 0, end: int | None = None
    ) -> list[int]:
        """The indexes of the blocks in which any byte has that flag, or lacks it; ascending, from `first` to `end`."""
        if context not in self._contexts:
            raise Refused(f"{self._where} does not know {context}")
        found: list[int] = []
        offset = first * block_bytes
        limit = self.size_bytes if end is None else min(self.size_bytes, end * block_bytes)
        while offset < limit:
            chunks = await self._ask(_BLOCK_STATUS, offset, min(_STATUS_BYTES_MAX, limit - offset))
            extents = b"".join(
                body[4:] for kind, body in chunks if (kind, body[:4]) == (_STATUS, self._contexts[context])
            )
            if not extents:
                raise Refused(f"{self._where} reports no extent at byte {offset}")
            for length, flags in struct.iter_unpack(">II", extents):
                stop = min(offset + length, limit)
                if bool(flags & flag) == is_set and stop > offset:
                    found += range(max(offset // block_bytes, found[-1] + 1 if found else 0), -(-stop // block_bytes))
                offset = stop
            if found:  # the rest of a block that is found needs no request
                offset = max(offset, (found[-1] + 1) * block_bytes)
        return found

    async def _ask(self, command: int, offset: int, length: int, data: bytes = b"") -> list[tuple[int, bytes]]:
        """The kinds and bodies of the reply's chunks. A simple reply to a read counts as one chunk."""
        async with self._turn:
            with self._step(_FLUSH_S_MAX if command == _FLUSH else STALL_S):
                await self._stream.send_all(_REQUEST.pack(_REQUEST_MAGIC, 0, command, offset, offset, length) + data)
                chunks: list[tuple[int, bytes]] = []
                while True:
                    magic, word, cookie = struct.unpack(">IIQ", await self._receive(16))
                    if magic not in (_REPLY_MAGIC, _CHUNK_MAGIC) or cookie != offset:
                        raise Refused(f"{self._where} sent the wrong reply to the request for byte {offset}")
                    if magic == _REPLY_MAGIC:
                        self._check(word, command, offset)
                        data = await self._receive(length if command == _READ else 0)
                        return [(_DATA, offset.to_bytes(8, "big") + data)]
                    body = await self._receive(int.from_bytes(await self._receive(4), "big"))
                    if word & _ERROR:
                        self._check(int.from_bytes(body[:4], "big") or errno.EIO, command, offset)
                    chunks.append((word & 0xFFFF, body))
                    if word >> 16 & _LAST_CHUNK:
                        return chunks

    def _check(self, error: int, command: int, offset: int) -> None:
        if error == errno.ENOSPC:
            raise NextSr(f"{self._where}: the storage is full")
        if error:
            verb = "write" if command in (_WRITE, _FLUSH, _ZERO) else "read"
            raise Refused(f"{self._where} cannot {verb} at byte {offset}: error {error}")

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
    def _step(self, limit_s: float = 0.0) -> Iterator[None]:
        limit_s = limit_s or STALL_S
        try:
            with trio.fail_after(limit_s):
                yield
        except trio.TooSlowError:
            raise Unreachable(f"{self._where} did not answer in {limit_s:.0f} s") from None
        except (trio.BrokenResourceError, OSError, ValueError) as error:
            raise Unreachable(f"{self._where}: {error.__cause__ or error}") from None


def _counted(text: str) -> bytes:
    return struct.pack(">I", len(text.encode())) + text.encode()

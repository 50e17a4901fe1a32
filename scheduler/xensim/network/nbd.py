"""Disks over NBD, read-only, as xapi's `ocaml/nbd/src/main.ml` serves them.

The export's name is `/VDI?session_id=SESSION`. TLS is required if a network has the purpose `nbd`, and refused with
`insecure_nbd`. Real hosts listen at port 10809; these may share an address, so each takes a free port.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Any, Final

import trio

from scheduler.xensim.calls.session import find_session
from scheduler.xensim.model import storage
from scheduler.xensim.model.database import Row
from scheduler.xensim.model.disks import OpenDisk
from scheduler.xensim.model.failure import Failure
from scheduler.xensim.model.pool import Pool
from scheduler.xensim.network.certificate import HostCertificates
from scheduler.xensim.network.transfer import transferring

OPTION_BYTES_MAX: Final = 4096
READ_BYTES_MAX: Final = 32 << 20
_EXPORT_NAME, _STARTTLS = 1, 5
_ACK, _UNSUPPORTED = 1, 0x80000001
_FIXED_NEWSTYLE: Final = 1
_READ_ONLY: Final = 3
_EINVAL: Final = 22


class NbdServer:
    """The NBD service of one host. `settle` is called after it has changed the pool."""

    def __init__(
        self,
        pool: Pool,
        host: Row,
        address: str,
        settle: Callable[[], None],
        certificates: HostCertificates | None = None,
    ) -> None:
        self._certificates = certificates or HostCertificates()
        self._pool = pool
        self._host = host
        self._address = address
        self._settle = settle

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        listeners = await trio.open_tcp_listeners(0, host=self._address)
        port = listeners[0].socket.getsockname()[1]

        def describe() -> dict[str, Any]:
            cert = self._certificates.pem(self._host)
            return {"address": self._address, "port": port, "cert": cert, "subject": self._address}

        self._pool.nbd_servers[self._host.ref] = describe
        task_status.started()
        await trio.serve_listeners(self._serve, listeners)

    async def _serve(self, stream: trio.abc.Stream) -> None:
        pool = self._pool
        purposes = {purpose for network in pool.database.rows("network") for purpose in network["purpose"]}
        if not purposes or self._host.ref in pool.dead:
            return
        try:
            stream, export = await self._handshake(stream, needs_tls="nbd" in purposes)
            uuid, _, session = export.removeprefix("/").partition("?session_id=")
            find_session(pool, session)
            vdi = pool.database.by_uuid("VDI", uuid)
            with transferring(pool, self._host, vdi, None, write=False), pool.disks.open(storage.key_of(vdi)) as disk:
                self._settle()
                await stream.send_all(struct.pack(">QH124x", disk.size_bytes, _READ_ONLY))
                await _answer_reads(stream, disk)
        except (Failure, EOFError, trio.BrokenResourceError):
            pass  # the protocol's only way to refuse an export is to close
        self._settle()

    async def _handshake(self, stream: trio.abc.Stream, *, needs_tls: bool) -> tuple[trio.abc.Stream, str]:
        await stream.send_all(struct.pack(">16sH", b"NBDMAGICIHAVEOPT", _FIXED_NEWSTYLE))
        await _receive(stream, 4)
        while True:
            magic, option, length = struct.unpack(">8sII", await _receive(stream, 16))
            if magic != b"IHAVEOPT" or length > OPTION_BYTES_MAX or (needs_tls and option == _EXPORT_NAME):
                raise EOFError
            data = await _receive(stream, length)
            if option == _EXPORT_NAME:
                return stream, data.decode(errors="replace")
            accepted = needs_tls and option == _STARTTLS
            await stream.send_all(struct.pack(">QIII", 0x3E889045565A9, option, _ACK if accepted else _UNSUPPORTED, 0))
            if accepted:
                context = self._certificates.of(self._host).context
                stream, needs_tls = trio.SSLStream(stream, context, server_side=True, https_compatible=True), False


async def _answer_reads(stream: trio.abc.Stream, disk: OpenDisk) -> None:
    """Answer read requests until any other request comes."""
    while True:
        magic, _, command, cookie, offset, length = struct.unpack(">IHHQQI", await _receive(stream, 28))
        if magic != 0x25609513 or command != 0:
            return
        valid = length <= READ_BYTES_MAX and offset + length <= disk.size_bytes
        head = struct.pack(">IIQ", 0x67446698, 0 if valid else _EINVAL, cookie)
        await stream.send_all(head + (disk.read(offset, length) if valid else b""))


async def _receive(stream: trio.abc.Stream, length: int) -> bytes:
    data = b""
    while len(data) < length:
        if not (piece := await stream.receive_some(length - len(data))):
            raise EOFError
        data += piece
    return data

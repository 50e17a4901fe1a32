"""The disk that the agent has given to the worker, through NBD."""

from __future__ import annotations

import socket
import struct
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing, asynccontextmanager
from functools import partial
from typing import Final, TypeVar

import trio

from scheduler.backups.transfer import OpenSnapshot
from scheduler.backups.vhd import BLOCK_BYTES, Blocks
from scheduler.drivers.hypervisor import Unreachable
from scheduler.drivers.nbd import ALLOCATION, NbdClient
from scheduler.libvirt.agent.channel import CallerLeft, Channel
from scheduler.libvirt.blocks import allocated_blocks, read_block
from scheduler.libvirt.calls.ring import Export
from storage_node.wire.sockets import unix_name

T = TypeVar("T")

RECONNECT_S: Final = 10.0
"""How long a read waits for a disk service that restarts. QEMU waits as long."""
_RETRY_S: Final = 0.2
_RING_READ_BYTES: Final = 256 << 10
"""The guest's requests wait while the disk service decrypts a read. That takes about 1 ms for this size."""
_DESCRIPTOR: Final = struct.Struct("i")


async def connect(export: Export | None, channel: Channel, where: str) -> NbdClient:
    """Connect to the export, or else take the connection that follows the call. Raises HypervisorError."""
    try:
        if export is None:
            stream = await _received(channel)
        else:
            with unix_name(export.socket) as path:
                stream = await trio.open_unix_socket(path)
        stream.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, BLOCK_BYTES)  # a write then takes one turn of the loop
    except OSError as error:
        raise Unreachable(f"{where}: {error.strerror}") from error
    client = NbdClient(stream, where)
    try:
        await client.handshake("" if export is None else export.name, None, (ALLOCATION,))
    except BaseException:
        await trio.aclose_forcefully(stream)
        raise
    return client


async def _received(channel: Channel) -> trio.SocketStream:
    """Take the connection that the agent sends. Raises CallerLeft, OSError."""
    caller = channel.unframed()
    assert isinstance(caller, trio.SocketStream)
    _, extras, _, _ = await caller.socket.recvmsg(1, socket.CMSG_SPACE(_DESCRIPTOR.size), socket.MSG_CMSG_CLOEXEC)
    if not extras:
        raise CallerLeft("the agent has sent no disk")
    (descriptor,) = _DESCRIPTOR.unpack(extras[0][2])
    return trio.SocketStream(trio.socket.socket(fileno=descriptor))


class ReadDisk:
    """A disk that does not change, as a `Snapshot`. One task at a time may read. Methods raise HypervisorError."""

    def __init__(self, export: Export | None, channel: Channel, where: str) -> None:
        self._export = export
        self._channel = channel
        self._where = where
        self._client: NbdClient | None = None

    async def aclose(self) -> None:
        client, self._client = self._client, None
        if client is not None:
            await client.aclose()

    async def _ask(self, request: Callable[[NbdClient], Awaitable[T]]) -> T:
        """Make a request. The disk service closes its connections when it restarts or a writer ends, so repeat it then."""
        deadline_s = trio.current_time() + RECONNECT_S
        while True:
            try:
                self._client = self._client or await connect(self._export, self._channel, self._where)
                return await request(self._client)
            except Unreachable:
                if self._export is None or trio.current_time() > deadline_s:
                    raise
            await self.aclose()
            await trio.sleep(_RETRY_S)

    async def _read(self, offset: int, length: int) -> bytes:
        end = offset + length
        piece_bytes = length if self._export is None else _RING_READ_BYTES
        pieces = [
            await self._ask(partial(NbdClient.read, offset=start, length=min(piece_bytes, end - start)))
            for start in range(offset, end, piece_bytes)
        ]
        return b"".join(pieces)

    async def _allocated(self, first: int = 0, end: int | None = None) -> Sequence[int]:
        return await self._ask(lambda client: allocated_blocks(client, first, end))

    async def _block(self, index: int) -> bytes:
        data = await self._ask(lambda client: read_block(client, index))
        return data.ljust(BLOCK_BYTES, b"\0")

    @asynccontextmanager
    async def whole(self) -> AsyncIterator[tuple[Sequence[int], Blocks]]:
        async def blocks() -> Blocks:
            for index in indexes:
                yield index, await self._block(index)

        indexes = await self._allocated()
        async with aclosing(blocks()) as found:
            yield indexes, found

    @asynccontextmanager
    async def open(self) -> AsyncIterator[OpenSnapshot]:
        yield OpenSnapshot(self._read, self._allocated)

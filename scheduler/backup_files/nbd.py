"""Serves a backup's disks to a file reader's QEMU by NBD, read-only.

Problem: a file system that meets an I/O error may go on without a word, and show fewer files than it has.

Idea: a read never fails. It waits for a store that is away. If a block is damaged, or the wait is too long, the server
raises, and its caller ends the reader.

It offers the fixed newstyle handshake and simple replies. `scheduler.libvirt.ring_disks.nbd` is built around a ring
disk's writer, and has much that is not needed here. Source: the NBD project's proto.md.
"""

from __future__ import annotations

import errno
import struct
from collections import OrderedDict
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import trio

from ringstead_common.waiting import Backoff
from scheduler.backups.stored_disks import StoredDisk
from scheduler.backups.vhd import BLOCK_BYTES
from scheduler.drivers.hypervisor import TryAgain

CACHED_BLOCKS_MAX: Final = 16
"""For each reader. A guest reads a block in many small requests, and its own cache keeps only what it asked for."""
STORE_AWAY_S_MAX: Final = 60.0
_READS_MAX: Final = 8
_READ_BYTES_MAX: Final = 32 << 20
_OPTION_BYTES_MAX: Final = 4096
_OPTION: Final = struct.Struct(">8sII")
_OPTION_REPLY: Final = struct.Struct(">QIII")
_REQUEST: Final = struct.Struct(">IHHQQI")
_REPLY: Final = struct.Struct(">IIQ")
_REQUEST_MAGIC: Final = 0x25609513
_REPLY_MAGIC: Final = 0x67446698
_OPTION_MAGIC: Final = 0x3E889045565A9
_FIXED_NEWSTYLE: Final = 1
_EXPORT_NAME: Final = 1
_UNSUPPORTED: Final = (1 << 31) + 1
_READ_ONLY: Final = 1 | 1 << 1
_READ: Final = 0


class _Closed(Exception):
    """The client has left, or has broken the protocol."""


class DiskServer:
    """Exports each disk under its place in the backup, counted from 1."""

    def __init__(self, disks: Sequence[StoredDisk]) -> None:
        self._disks = {str(number).encode(): disk for number, disk in enumerate(disks, 1)}
        self._cached: OrderedDict[tuple[bytes, int], bytes] = OrderedDict()
        self._fetching: dict[tuple[bytes, int], trio.Event] = {}
        self._reads = trio.Semaphore(_READS_MAX)

    async def serve(self, stream: trio.abc.Stream) -> None:
        """Answer one client until it leaves. Raises a group with Damaged, MissingKey or TryAgain."""
        sending = trio.Lock()

        async def read(export: bytes, cookie: int, offset: int, length: int) -> None:
            if length <= _READ_BYTES_MAX and offset + length <= self._disks[export].size_bytes:
                reply = _REPLY.pack(_REPLY_MAGIC, 0, cookie) + await self._read(export, offset, length)
            else:
                reply = _REPLY.pack(_REPLY_MAGIC, errno.EINVAL, cookie)
            with suppress(trio.BrokenResourceError):
                async with sending:
                    await stream.send_all(reply)
            self._reads.release()

        async with stream, trio.open_nursery() as nursery:
            with suppress(_Closed, trio.BrokenResourceError):
                export = await self._negotiate(stream)
                while True:
                    magic, _, kind, cookie, offset, length = _REQUEST.unpack(await _receive(stream, _REQUEST.size))
                    if magic != _REQUEST_MAGIC or kind != _READ:  # a read-only client has one other request: to leave
                        break
                    await self._reads.acquire()
                    nursery.start_soon(read, export, cookie, offset, length)

    async def _negotiate(self, stream: trio.abc.Stream) -> bytes:
        """Refuse all options until the client names an export, and return that name."""
        await stream.send_all(b"NBDMAGICIHAVEOPT" + struct.pack(">H", _FIXED_NEWSTYLE))
        await _receive(stream, 4)
        while True:
            _, option, length = _OPTION.unpack(await _receive(stream, _OPTION.size))
            if length > _OPTION_BYTES_MAX:
                raise _Closed
            body = await _receive(stream, length)
            if option != _EXPORT_NAME:
                await stream.send_all(_OPTION_REPLY.pack(_OPTION_MAGIC, option, _UNSUPPORTED, 0))
            elif body in self._disks:
                await stream.send_all(struct.pack(">QH124x", self._disks[body].size_bytes, _READ_ONLY))
                return body
            else:
                raise _Closed

    async def _read(self, export: bytes, offset: int, length: int) -> bytes:
        data = bytearray()
        while len(data) < length:
            index, start = divmod(offset + len(data), BLOCK_BYTES)
            data += memoryview(await self._block(export, index))[start : start + length - len(data)]
        return bytes(data)

    async def _block(self, export: bytes, index: int) -> bytes:
        """Return a block from the cache, and fetch it unless another request is doing so."""
        key = (export, index)
        while key in self._fetching:
            await self._fetching[key].wait()
        if key not in self._cached:
            self._fetching[key] = trio.Event()
            self._cached[key] = await _fetch(self._disks[export], index)  # an error ends all requests
            self._fetching.pop(key).set()
        self._cached.move_to_end(key)
        if len(self._cached) > CACHED_BLOCKS_MAX:
            self._cached.popitem(last=False)
        return self._cached[key]


async def _fetch(disk: StoredDisk, index: int) -> bytes:
    """Fetch a block, and wait for a store that is away."""
    deadline_s = trio.current_time() + STORE_AWAY_S_MAX
    backoff = Backoff(0.2, 5.0)
    while True:
        try:
            return await disk.block(index)
        except TryAgain:
            if trio.current_time() > deadline_s:
                raise
        await trio.sleep(backoff.next_s())


async def _receive(stream: trio.abc.Stream, length: int) -> bytes:
    data = b""
    while len(data) < length:
        if not (piece := await stream.receive_some(length - len(data))):
            raise _Closed
        data += piece
    return data

"""The NBD server through which QEMU and tools reach a disk.

Problem: a guest must outlast a writer that ends and a ring that is full, and should see no I/O error from either.

Idea: requests are answered in any order. If the writer ends, the connection is closed, and the client repeats its
requests on a new one. While the ring is full, a guest's writes wait aside, up to a limit, so that its other requests go
on.

Invariants:
- A request that had to wait is submitted only if its client is still there. So it can't overtake a successor's writes.
- Writes that wait for room keep their order, and later writes queue behind them. Trims and zeroing do not.
- A request that `fail_requests` has answered gets no second reply.
- A client leaves for another process only when all that was received of it is answered.

It offers the fixed newstyle handshake, flush, FUA, trim, zeroing, and `base:allocation` with structured replies.
Source: the NBD project's proto.md.
"""

from __future__ import annotations

import errno
import struct
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

import trio

from scheduler.drivers.hypervisor import HypervisorError, Refused
from scheduler.drivers.nbd import ALLOCATION
from scheduler.libvirt.ring_disks.calls import Opening
from scheduler.libvirt.ring_disks.exports import Export
from scheduler.libvirt.ring_disks.geometry import SECTOR_BYTES
from scheduler.libvirt.ring_disks.link import Signal
from scheduler.libvirt.ring_disks.pipes import SocketPipe
from scheduler.libvirt.ring_disks.spans import Buffer
from scheduler.libvirt.ring_disks.volume import Volume
from scheduler.libvirt.wire import first_error

PAYLOAD_BYTES_MAX: Final = 32 << 20
"""What every NBD server must take. Clients that ask are told less, so that a slow network still shows progress."""
_PAYLOAD_BYTES: Final = 4 << 20
_OPTION_BYTES_MAX: Final = 16 << 10
_READING_BYTES_MAX: Final = 64 << 20
_WAITING_BYTES_MAX: Final = 64 << 20
"""Further writes to a full ring fail, which pauses the guest."""
_REQUEST: Final = struct.Struct(">IHHQQI")
_REPLY: Final = struct.Struct(">IIQ")
_CHUNK: Final = struct.Struct(">IHHQI")
_DATA_CHUNK: Final = struct.Struct(">IHHQIQ")
_REQUEST_MAGIC: Final = 0x25609513
_REPLY_MAGIC: Final = 0x67446698
_CHUNK_MAGIC: Final = 0x668E33EF
_OPTION_MAGIC: Final = 0x3E889045565A9

# The options of the handshake.
_EXPORT_NAME: Final = 1
_ABORT: Final = 2
_INFO: Final = 6
_GO: Final = 7
_STRUCTURED_REPLIES: Final = 8
_SET_CONTEXTS: Final = 10

# The replies to options.
_ACK: Final = 1
_INFORMATION: Final = 3
_CONTEXT: Final = 4
_UNSUPPORTED: Final = (1 << 31) + 1
_UNKNOWN: Final = (1 << 31) + 6

# The flags of the handshake, and of an export.
_FIXED_NEWSTYLE: Final = 1
_NO_ZEROES: Final = 2
_FLAGS: Final = 1 | 1 << 2 | 1 << 3 | 1 << 5 | 1 << 6 | 1 << 11
"""There are flags; flush, FUA, trim, zeroing, fast zeroing."""

# The kinds of requests, and their one flag that matters here.
_READ: Final = 0
_WRITE: Final = 1
_DISCONNECT: Final = 2
_FLUSH: Final = 3
_TRIM: Final = 4
_ZERO: Final = 6
_BLOCK_STATUS: Final = 7
_FUA: Final = 1

# Structured replies: the flag of the last chunk, the kinds of chunks, and the state of an extent.
_LAST: Final = 1
_DATA: Final = 1
_STATUS: Final = 5
_ERROR: Final = (1 << 15) + 1
_HOLE_OF_ZEROS: Final = 3


@dataclass(frozen=True)
class ClientState:
    """All that another process needs to go on with a client between two requests."""

    opening: Opening
    size_bytes: int
    has_written: bool
    is_structured: bool
    failing_for_s: float


class Connection:
    """Serves one NBD client. `find` opens an export by its name, and raises HypervisorError."""

    def __init__(self, pipe: SocketPipe, find: Callable[[str], Awaitable[Export]]) -> None:
        self._pipe = pipe
        self._find = find
        self.export: Export | None = None
        self._is_structured = False
        self._reading_bytes = 0
        self._volume: Volume | None = None
        self._open_cookies: set[int] = set()
        """The cookies of the requests that the volume has."""
        self._waiting = trio.CancelScope()
        self._failing_until_s = 0.0
        self._without_room: deque[tuple[Volume, int, int, int, bytes]] = deque()
        """The volume, flags, cookie, offset and data of the writes that wait for room."""
        self._waiting_bytes = 0
        self._put_aside = Signal()
        self._between_requests = trio.CancelScope()

    def state(self) -> ClientState:
        """Return what `resume` needs, after `run` has returned True."""
        export = self.export
        assert export is not None
        failing_for_s = max(0.0, self._failing_until_s - trio.current_time())
        return ClientState(export.opening, export.size_bytes, export.has_written, self._is_structured, failing_for_s)

    def resume(self, export: Export, state: ClientState) -> None:
        """Take over a client from another process, so that `run` has no handshake."""
        self.export = export
        export.size_bytes = state.size_bytes
        export.has_written = state.has_written
        self._is_structured = state.is_structured
        if state.failing_for_s:
            self.fail_requests(state.failing_for_s)

    def wake(self) -> None:
        """Have `run` notice that its export's `is_leaving` has changed."""
        self._between_requests.cancel()

    def fail_requests(self, for_s: float) -> None:
        """Fail all requests in flight with EIO, and the new ones for `for_s` too. See `FailRequests`.

        A failed write may still take effect, but only before the client's next one.
        """
        failed = self._open_cookies
        self._open_cookies = set()  # a new set, since the client uses these cookies again
        for cookie in failed:
            self._fail(cookie, errno.EIO)
        self._without_room.clear()
        self._waiting_bytes = 0
        self._failing_until_s = trio.current_time() + for_s
        self._waiting.cancel()

    async def run(self) -> bool:
        """Negotiate an export, and serve its requests until the client disconnects. Raises nothing.

        Return True if it has stopped between two requests instead, because the export `is_leaving`. The pipe then stays
        open, and `run` may be called again.
        """
        has_left = False
        try:
            export = self.export or await self._negotiate()
            if export is not None:
                with first_error():
                    async with trio.open_nursery() as nursery:
                        nursery.start_soon(self._write_when_room, export)
                        has_left = await self._transmit(export)
                        nursery.cancel_scope.cancel()
            await self._pipe.sent()
        except (OSError, HypervisorError, struct.error):
            has_left = False
        finally:
            if not has_left:
                self._pipe.close()
            if self.export is not None:
                self.export.close()
        return has_left

    async def _negotiate(self) -> Export | None:
        """Answer the client's options, and return the export that it chooses. None if it gives up or breaks the protocol."""
        pipe = self._pipe

        def reply(kind: int, body: bytes = b"") -> None:
            """Send a reply to the option that was last received."""
            pipe.send(struct.pack(">QIII", _OPTION_MAGIC, option, kind, len(body)) + body)

        pipe.send(b"NBDMAGICIHAVEOPT" + struct.pack(">H", _FIXED_NEWSTYLE | _NO_ZEROES))
        (flags,) = struct.unpack(">I", await pipe.receive_exactly(4))
        while True:
            await pipe.sent()
            magic, option, length = struct.unpack(">8sII", await pipe.receive_exactly(16))
            if magic != b"IHAVEOPT" or length > _OPTION_BYTES_MAX or option == _ABORT:
                return None
            body = await pipe.receive_exactly(length)
            if option == _EXPORT_NAME:
                export = await self._find(body.decode(errors="replace"))
                self.export = export
                padding = b"" if flags & _NO_ZEROES else bytes(124)
                pipe.send(struct.pack(">QH", export.size_bytes, _FLAGS) + padding)
                return export
            if option in (_INFO, _GO):
                name_length = int.from_bytes(body[:4], "big")
                name = body[4 : 4 + name_length].decode(errors="replace")
                try:
                    export = await self._find(name)
                except HypervisorError as error:
                    reply(_UNKNOWN, str(error).encode())
                    continue
                reply(_INFORMATION, struct.pack(">HQH", 0, export.size_bytes, _FLAGS))
                reply(_INFORMATION, struct.pack(">HIII", 3, SECTOR_BYTES, 4096, _PAYLOAD_BYTES))
                reply(_ACK)
                if option == _GO:
                    self.export = export
                    return export
            elif option == _STRUCTURED_REPLIES or (option == _SET_CONTEXTS and self._is_structured):
                self._is_structured = True
                if ALLOCATION.encode() in body:
                    reply(_CONTEXT, struct.pack(">I", 1) + ALLOCATION.encode())
                reply(_ACK)
            else:
                reply(_UNSUPPORTED)

    async def _serve_until_wait(self, export: Export, rest: Buffer) -> memoryview | None:
        """Serve `rest` and what arrives, until a request has to wait. Return a buffer that begins with all of that one.

        If the export is leaving, it reads to the end of a request, and returns None once all are answered.
        """
        pipe = self._pipe
        while True:
            if not export.is_leaving:
                with trio.CancelScope() as self._between_requests:
                    return await pipe.feed(partial(self._take, export), rest)
                rest = pipe.unfed
            elif rest:
                buffer = memoryview(rest)
                used_bytes, needed_bytes = self._take(export, buffer)
                rest = buffer[used_bytes:]
                if not needed_bytes:
                    return rest
                if rest:
                    rest = await pipe.receive_exactly(needed_bytes, rest)
            else:
                with trio.CancelScope() as self._between_requests:
                    await self._until(lambda: not self._open_cookies)
                    await pipe.sent()
                    pipe.require_open()
                    return None

    async def _transmit(self, export: Export) -> bool:
        """Receive requests and submit them, without waiting for their results. Return as `run` does."""
        rest: Buffer = b""
        while True:
            buffer = await self._serve_until_wait(export, rest)
            if buffer is None:
                return True
            _, flags, kind, cookie, offset, length = _REQUEST.unpack_from(buffer)
            end = _REQUEST.size + length if kind == _WRITE else _REQUEST.size
            data = buffer[_REQUEST.size : end]
            rest = buffer[end:]
            if kind == _DISCONNECT:
                await self._until(lambda: len(self._open_cookies) <= len(self._without_room))
                return False
            if self._reading_bytes + self._pipe.unsent_bytes > _READING_BYTES_MAX:
                with trio.CancelScope() as self._waiting:
                    await self._until(lambda: not self._reading_bytes or self._is_failing())
                await self._pipe.sent()
            if not self._serve_now(export, flags, kind, cookie, offset, length, data):
                with trio.CancelScope() as self._waiting:
                    await self._submit_later(export, flags, kind, cookie, offset, length, data)
                if self._waiting.cancelled_caught:
                    self._fail(cookie, errno.EIO)
                self._pipe.require_open()  # the client may have died meanwhile, with more requests in the buffer

    def _take(self, export: Export, buffer: memoryview) -> tuple[int, int]:
        """Serve the whole requests in a buffer as one batch, and stop before one that has to wait. It is a `Take`."""
        if self._volume is None:
            return self._serve_all(export, buffer)
        stream = self._volume.stream
        stream.begin_batch()
        try:
            return self._serve_all(export, buffer)
        finally:
            stream.end_batch()

    def _serve_all(self, export: Export, buffer: memoryview) -> tuple[int, int]:
        """Do the work of `_take`. Raises Refused."""
        at = 0
        size = len(buffer)
        head_bytes = _REQUEST.size
        while size - at >= head_bytes:
            magic, flags, kind, cookie, offset, length = _REQUEST.unpack_from(buffer, at)
            if magic != _REQUEST_MAGIC or (kind == _WRITE and length > PAYLOAD_BYTES_MAX):
                raise Refused("the client does not speak NBD")
            data_at = at + head_bytes
            end = data_at + length if kind == _WRITE else data_at
            if end > size:
                return at, end - at
            if kind == _DISCONNECT or self._reading_bytes + self._pipe.unsent_bytes > _READING_BYTES_MAX:
                return at, 0
            if not self._serve_now(export, flags, kind, cookie, offset, length, buffer[data_at:end]):
                return at, 0
            at = end
        return at, head_bytes

    def _serve_now(
        self, export: Export, flags: int, kind: int, cookie: int, offset: int, length: int, data: Buffer
    ) -> bool:
        """Submit a request or fail it. Return False if it has to wait for `_submit_later`."""
        if not _is_valid(kind, offset, length, export.size_bytes):
            self._fail(cookie, errno.EINVAL)
        elif self._failing_until_s and self._is_failing():
            self._fail(cookie, errno.EIO)
        elif kind != _BLOCK_STATUS and (volume := export.ready(writes=kind != _READ)) is not None:
            self._submit(export, volume, flags, kind, cookie, offset, length, data)
        else:
            return False
        return True

    def _is_failing(self) -> bool:
        """Tell whether new requests must still fail, after `fail_requests`."""
        return trio.current_time() < self._failing_until_s

    async def _until(self, condition: Callable[[], bool]) -> None:
        """Wait for a condition that the end of requests brings about. It returns at once if none was ever submitted."""
        if self._volume is not None:
            await self._volume.stream.changed.until(condition)

    async def _submit_later(
        self, export: Export, flags: int, kind: int, cookie: int, offset: int, length: int, data: Buffer
    ) -> None:
        """Serve a request that has to wait: for a volume that is ready, for another host, or for a block status."""
        try:
            if kind == _BLOCK_STATUS:
                await self._send_block_status(export, cookie, offset, length)
                return
            if kind == _FLUSH and not export.opening.server_id and not export.has_written:
                self._pipe.send(_REPLY.pack(_REPLY_MAGIC, 0, cookie))  # a tool that has only read
                return
            volume = await export.locate(writes=kind != _READ)
            if isinstance(volume, Volume):
                self._pipe.require_open()  # a dead client's writes must not overtake its successor's
                self._submit(export, volume, flags, kind, cookie, offset, length, data)
            else:
                self._send_data(cookie, offset, await export.read(offset, length))
        except HypervisorError as error:
            self._fail(cookie, errno.EPERM if isinstance(error, Refused) else errno.EIO)

    async def _send_block_status(self, export: Export, cookie: int, offset: int, length: int) -> None:
        """Reply with the first extent of a range: its length, and whether it is a hole."""
        found = await export.next_data(offset, offset + length)
        start, end = found or (offset + length, 0)
        extent = (start - offset, _HOLE_OF_ZEROS) if start > offset else (end - offset, 0)
        self._pipe.send(_CHUNK.pack(_CHUNK_MAGIC, _LAST, _STATUS, cookie, 12) + struct.pack(">III", 1, *extent))

    def _submit(
        self, export: Export, volume: Volume, flags: int, kind: int, cookie: int, offset: int, length: int, data: Buffer
    ) -> None:
        """Pass a request to a volume that is ready. A callback replies to the client later."""
        self._volume = volume
        self._open_cookies.add(cookie)
        if kind == _READ:
            self._reading_bytes += length
            got = partial(self._on_read, self._open_cookies, cookie, offset, length)
            volume.read(export.chain, offset, length, got, is_guest=export.is_guest)
        elif kind == _FLUSH:
            volume.stream.flush_changes(partial(self._on_done, self._open_cookies, cookie))
        elif kind == _WRITE and (volume.stream.is_full or self._without_room):
            self._put_write_aside(export, volume, flags, cookie, offset, data)
        else:
            done = partial(self._on_done, self._open_cookies, cookie)
            payload = data if kind == _WRITE else None
            volume.write(export.chain[0], offset, length, payload, done, syncs=bool(flags & _FUA))

    def _put_write_aside(
        self, export: Export, volume: Volume, flags: int, cookie: int, offset: int, data: Buffer
    ) -> None:
        """Queue a guest's write until the ring has room. A tool's write fails with ENOSPC, and so does one too many."""
        if not export.opening.server_id or self._waiting_bytes > _WAITING_BYTES_MAX:
            self._open_cookies.remove(cookie)
            self._fail(cookie, errno.ENOSPC)
            return
        self._without_room.append((volume, flags, cookie, offset, bytes(data)))
        self._waiting_bytes += len(data)
        self._put_aside.notify()

    async def _write_when_room(self, export: Export) -> None:
        """Submit the queued writes in order, as the ring gets room. Runs until cancelled.

        If it raises, the connection ends, and the client repeats the writes.
        """
        while True:
            await self._put_aside.until(lambda: self._without_room)
            first = self._without_room[0]
            volume, flags, cookie, offset, data = first
            await export.wait_for_room(volume)
            if self._without_room and self._without_room[0] is first:
                self._pipe.require_open()
                self._without_room.popleft()
                self._waiting_bytes -= len(data)
                done = partial(self._on_done, self._open_cookies, cookie)
                volume.write(export.chain[0], offset, len(data), data, done, syncs=bool(flags & _FUA))

    def _on_done(self, open_cookies: set[int], cookie: int, is_done: bool) -> None:
        """Reply to a write, trim or flush that has ended, unless `fail_requests` has answered it already."""
        if open_cookies is not self._open_cookies:
            return
        open_cookies.discard(cookie)
        if is_done:
            self._pipe.send(_REPLY.pack(_REPLY_MAGIC, 0, cookie))
        else:  # the writer has ended: the client connects again, and repeats the request
            self._pipe.close()

    def _on_read(self, open_cookies: set[int], cookie: int, offset: int, length: int, data: Buffer | None) -> None:
        """Reply to a read with its data or with EIO, unless `fail_requests` has answered it already.

        If the writer has ended, it closes the connection, so that the client repeats the read.
        """
        self._reading_bytes -= length
        if open_cookies is not self._open_cookies:
            return
        open_cookies.discard(cookie)
        if data is None and self._volume is not None and self._volume.stream.is_ended:
            self._pipe.close()
        elif data is None:
            self._fail(cookie, errno.EIO)
        else:
            self._send_data(cookie, offset, data)

    def _send_data(self, cookie: int, offset: int, data: Buffer) -> None:
        """Send the successful reply to a read."""
        if self._is_structured:
            self._pipe.send(_DATA_CHUNK.pack(_CHUNK_MAGIC, _LAST, _DATA, cookie, 8 + len(data), offset))
        else:
            self._pipe.send(_REPLY.pack(_REPLY_MAGIC, 0, cookie))
        self._pipe.send(data)

    def _fail(self, cookie: int, number: int) -> None:
        """Reply to a request with that error number."""
        if self._is_structured:
            self._pipe.send(_CHUNK.pack(_CHUNK_MAGIC, _LAST, _ERROR, cookie, 6) + struct.pack(">IH", number, 0))
        else:
            self._pipe.send(_REPLY.pack(_REPLY_MAGIC, number, cookie))


def _is_valid(kind: int, offset: int, length: int, size_bytes: int) -> bool:
    """Tell whether a request is of a known kind, and covers whole sectors within a disk of that size."""
    if kind == _FLUSH:
        return True
    is_known = kind in (_WRITE, _TRIM, _ZERO, _BLOCK_STATUS) or (kind == _READ and length <= PAYLOAD_BYTES_MAX)
    is_aligned = (offset | length) % SECTOR_BYTES == 0
    return is_known and is_aligned and length > 0 and offset + length <= size_bytes

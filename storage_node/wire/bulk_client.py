"""The client's end of bulk connections: transfers, and the pool of connections that they use. The conversation: bulk.py.

Problem: a connection costs two round trips of handshake, so it is kept for the next transfer; but one that is kept may have
died meanwhile, or hold bytes of a transfer that was given up.

Idea: only a transfer that came to its end in order gives its connection back; every other way out closes it, which tells
the server all that it needs to know. Before a kept connection is used it is asked, without waiting, whether it has
anything to say: a live one has not.

Transfers go at the pace of clients, who pause. Connections are few, and the server cuts off what does not move: so a read
that nobody goes on with gives its connection back, and asks for the rest of that version when it is wanted; a write, which
cannot be begun anew, sends an empty piece now and then. A transfer whose client is only slow keeps its connection, but lets
another begin beside it. Each project has its share of the connections (shares.py).

Invariants: a transfer owns its connection alone; after `commit`, `abort`, `aclose`, a failure or a cancellation it owns
none.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from math import inf
from typing import Any

import trio

from storage_node.wire.bulk import (
    ANSWERS,
    CHUNK_BYTES,
    Block,
    BulkMessageKind,
    BulkReader,
    as_bytes_view,
    make_block,
    message,
)
from storage_node.wire.codec import decode_message
from storage_node.wire.connect import Opened, Peer, dial
from storage_node.wire.fields import VALIDATORS, BeginWrite, OpenRead, PutBlobHeader, TransferEnd, wrong
from storage_node.wire.frames import ANSWER_FRAME_BYTES_MAX, Buffer, FrameReader, ProtocolError, raw_header
from storage_node.wire.handshake import HandshakeError, Purpose
from storage_node.wire.operations import Found, ObjectEntry, Status, Written
from storage_node.wire.settings import ClientSettings
from storage_node.wire.shares import Place, Shares
from storage_node.wire.transport import Transport, receive, send_all

_RECEIVE_BYTES = 64 * 1024
_VECTOR_COUNT_MAX = 128
"""Buffers in one sendmsg, well below the kernel's IOV_MAX."""


class BulkFailed(Exception):
    """A transfer cannot go on. `status`: UNREACHABLE, FULL, FENCED, BUSY, CORRUPT ..."""

    def __init__(self, status: int, detail: str) -> None:
        super().__init__(f"{Status(status).name}: {detail}")
        self.status = status
        self.detail = detail


class _BulkConnection:
    """An open bulk connection, between transfers or in one."""

    __slots__ = ("idle_since_s", "next_id", "place", "transport", "used", "version")

    def __init__(self, transport: Transport, version: int) -> None:
        self.transport = transport
        self.version = version
        """Of the protocol, as agreed with the device."""
        self.next_id = 0
        self.used = False
        """It has served a transfer before."""
        self.idle_since_s = 0.0
        self.place: Place | None = None
        """What its transfer holds of its project's share."""

    def begin(self) -> int:
        """The id of its next transfer."""
        self.next_id += 1
        return self.next_id

    @property
    def alive(self) -> bool:
        """Whether the connection is still open, and has said nothing unasked."""
        try:
            return self.transport.try_receive(1) is None
        except OSError:
            return False


class BulkPool:
    """Bulk connections to one device: some idle, a bounded number in use."""

    def __init__(
        self, peer: Peer, settings: ClientSettings, dial: Callable[[Peer, Purpose], Awaitable[Opened]] = dial
    ) -> None:
        self._dial = dial
        self.peer = peer
        self.settings = settings
        self._idle: deque[_BulkConnection] = deque()
        self.shares = Shares(settings.bulk_connections_max, settings.bulk_slow_max)
        self.transfers: dict[_Transfer, None] = {}
        """Those that have a connection. In order, so that a simulated run can be repeated."""

    def try_acquire(self) -> _BulkConnection | None:
        """A kept connection, if one is to be had without waiting."""
        if not self._idle or not self._idle[-1].alive or (place := self.shares.try_take()) is None:
            return None
        connection = self._idle.pop()
        connection.place = place
        return connection

    async def acquire(self, fresh: bool = False) -> _BulkConnection:
        """A connection of one's own; `fresh`: not one that was kept. Give it back by release() or discard().

        Raises BulkFailed: UNREACHABLE, or BUSY when the project's share is in use for long.
        """
        try:
            with trio.fail_after(self.settings.bulk_stall_s):
                place = await self.shares.take()
        except trio.TooSlowError:
            raise BulkFailed(Status.BUSY, "too many transfers to this device") from None
        try:
            connection = (None if fresh else self._take_idle()) or await self._connect()
        except BaseException:
            self.shares.give_back(place)
            raise
        connection.place = place
        return connection

    def _take_idle(self) -> _BulkConnection | None:
        while self._idle:
            connection = self._idle.pop()
            if connection.alive:
                return connection
            connection.transport.close()
        return None

    async def _connect(self) -> _BulkConnection:
        try:
            with trio.fail_after(self.settings.connect_timeout_s):
                opened = await self._dial(self.peer, Purpose.BULK)
        except trio.TooSlowError:
            raise BulkFailed(Status.UNREACHABLE, f"{self.peer.address} does not answer") from None
        except (OSError, HandshakeError, ProtocolError) as error:
            raise BulkFailed(Status.UNREACHABLE, f"{self.peer.address}: {error}") from None
        return _BulkConnection(opened.transport, opened.agreed.version)

    def release(self, connection: _BulkConnection) -> None:
        """Keep it for the next transfer: the last one came to its end in order."""
        connection.used = True
        connection.idle_since_s = trio.current_time()
        self._idle.append(connection)
        self._vacate(connection)

    def discard(self, connection: _BulkConnection) -> None:
        connection.transport.close()
        self._vacate(connection)

    def _vacate(self, connection: _BulkConnection) -> None:
        place, connection.place = connection.place, None
        assert place is not None
        self.shares.give_back(place)

    def maintain_paused(self) -> None:
        """See to transfers that nobody goes on with. Called every moment."""
        for transfer in list(self.transfers):
            rested_s = trio.current_time() - transfer.rests_since_s
            if rested_s >= self.settings.bulk_slow_s:
                transfer.mark_slow()
            transfer.maintain(rested_s)

    def close_idle(self, older_than_s: float = 0.0) -> None:
        """Close what was not used for so long."""
        while self._idle and trio.current_time() - self._idle[0].idle_since_s >= older_than_s:
            self._idle.popleft().transport.close()


class _Transfer:
    """One transfer, for as long as it owns its connection."""

    def __init__(self, pool: BulkPool, connection: _BulkConnection) -> None:
        self._pool = pool
        self.rests_since_s = inf
        """When it last moved; infinity while it is at work."""
        self._use(connection)

    def maintain(self, rested_s: float) -> None:
        """Nobody has gone on with it for so long."""

    def mark_slow(self) -> None:
        """Mark this transfer's client as slow, so that another transfer may begin. See `Shares.mark_slow`."""
        if self._connection is not None and self._connection.place is not None:
            self._pool.shares.mark_slow(self._connection.place)

    def _use(self, connection: _BulkConnection) -> None:
        self._pool.transfers[self] = None
        self._connection: _BulkConnection | None = connection
        self._transport = connection.transport
        self._version = connection.version
        self._id = connection.begin()

    @contextmanager
    def _guard(self, timeout_s: float) -> Iterator[None]:
        """Whatever goes wrong inside ends the transfer. Raises BulkFailed for what the peer or the network did."""
        if self._connection is None:
            raise BulkFailed(Status.REFUSED, "this transfer is over")
        self.rests_since_s = inf
        try:
            with trio.CancelScope(relative_deadline=timeout_s) as scope:
                yield
            if scope.cancelled_caught:
                raise trio.TooSlowError
            self.rests_since_s = trio.current_time()
        except trio.TooSlowError:
            self._discard()
            raise BulkFailed(Status.UNREACHABLE, f"{self._pool.peer.address} does not move") from None
        except (OSError, ProtocolError) as error:
            self._discard()
            raise BulkFailed(Status.UNREACHABLE, f"{self._pool.peer.address}: {error}") from None
        except trio.ClosedResourceError:  # another task aborted it
            raise BulkFailed(Status.REFUSED, "this transfer is over") from None
        except BaseException:
            self._discard()
            raise

    def _discard(self) -> None:
        self._pool.transfers.pop(self, None)
        connection, self._connection = self._connection, None
        if connection is not None:
            self._pool.discard(connection)

    def _release(self) -> None:
        self._pool.transfers.pop(self, None)
        connection, self._connection = self._connection, None
        if connection is not None:
            self._pool.release(connection)

    def _read_message(self, payload: Buffer, expected: tuple[BulkMessageKind, ...]) -> tuple[BulkMessageKind, Any]:
        transfer_id, kind, value = decode_message(payload, ANSWERS)
        if transfer_id != self._id or kind not in expected:
            raise ProtocolError(f"message {kind} of transfer {transfer_id} is out of place")
        return BulkMessageKind(kind), value


class BulkWrite(_Transfer):
    """An object's data on its way to one device. Ends with commit() or abort()."""

    def __init__(self, pool: BulkPool, connection: _BulkConnection) -> None:
        super().__init__(pool, connection)
        self._answers = FrameReader(ANSWER_FRAME_BYTES_MAX)
        self._unsent: list[Buffer] = [message(self._id, BulkMessageKind.BEGIN_WRITE, BeginWrite(), self._version)]
        self.failure: BulkFailed | None = None
        """What `push` has met. The next `offer` raises it."""
        self.rests_since_s = trio.current_time()

    async def begin(self) -> None:
        """Announce the transfer now. Without this call the announcement leaves with the first data."""
        with self._guard(self._pool.settings.bulk_stall_s):
            await self._send_unsent()

    async def send(self, data: Buffer) -> None:
        """Send the next bytes; waits while the device does not keep up. `data` is not kept.

        Raises BulkFailed as soon as the device has refused the write or cannot be reached; the transfer is over then.
        """
        view = as_bytes_view(data)
        for start in range(0, len(view), CHUNK_BYTES):
            await self.send_block(make_block(view[start : start + CHUNK_BYTES]))

    async def send_block(self, block: Block) -> None:
        """The same for data that was made a block, so that several devices share its checksum. Raises BulkFailed."""
        if not self.offer((block,)):
            await self.flush()

    def offer(self, blocks: Iterable[Block]) -> bool:
        """Queue blocks and send what the socket takes at once. False: call `flush` next. Raises BulkFailed."""
        if self._connection is None:
            raise BulkFailed(Status.REFUSED, "this transfer is over")
        self.rests_since_s = trio.current_time()
        sent = self.push(blocks)
        if self.failure is not None:
            self._discard()
            raise self.failure
        return sent

    def lend(self) -> None:
        """Leave the connection to a thread that calls `push`, until the next `offer` or `abort`."""
        self.rests_since_s = inf

    def push(self, blocks: Iterable[Block] = ()) -> bool:
        """`offer` for a thread: whether nothing is left to send. Sets `failure` instead of raising."""
        if self.failure is not None:
            return False
        for block in blocks:
            self._unsent += block
        try:
            self._check_for_failure()
            return self._push()
        except (OSError, ProtocolError) as error:
            self.failure = BulkFailed(Status.UNREACHABLE, f"{self._pool.peer.address}: {error}")
        except BulkFailed as error:
            self.failure = error
        return False

    def fileno(self) -> int:
        """The socket that `push` needs room in."""
        return self._transport.fileno()

    async def flush(self) -> None:
        """Wait until all that was offered is sent. Raises BulkFailed."""
        with self._guard(self._pool.settings.bulk_stall_s):
            await self._send_unsent()

    async def _send_unsent(self) -> None:
        while not self._push():
            await self._transport.wait_writable()

    def _push(self) -> bool:
        """Send without waiting; whether nothing is left. Raises OSError."""
        unsent, transport = self._unsent, self._transport
        while unsent or transport.holds_output:
            left = count = transport.try_send_vector(unsent[:_VECTOR_COUNT_MAX])
            while unsent and left >= len(unsent[0]):
                left -= len(unsent.pop(0))
            if left:
                unsent[0] = memoryview(unsent[0])[left:]
            if not count:
                break
        return not unsent and not transport.holds_output

    def maintain(self, rested_s: float) -> None:
        """Show the server that somebody is still there: with data of no length, which changes nothing."""
        if rested_s >= self._pool.settings.bulk_pause_s:
            if not self._unsent:
                self._unsent.append(_NO_DATA)
            with suppress(OSError):  # the next bytes will find out
                self._push()
            self.rests_since_s = trio.current_time()

    async def commit(self, header: PutBlobHeader) -> Written:
        """Make what was sent the object. APPLIED when it is on stable storage. Raises BulkFailed.

        After UNREACHABLE, or when it is cancelled, the object may or may not have been stored.
        """
        with self._guard(self._pool.settings.bulk_commit_timeout_s):
            if not VALIDATORS[PutBlobHeader](header):
                raise BulkFailed(Status.REFUSED, str(wrong("PutBlobHeader", tuple(header))))
            self._unsent.append(message(self._id, BulkMessageKind.COMMIT, header, self._version))
            await self._send_unsent()
            while True:
                data = await receive(self._transport, _RECEIVE_BYTES)
                written = self._take_answer(data)
                if written is not None:
                    break
        self._release()
        return written

    async def abort(self) -> None:
        """Give it up: the device keeps nothing. Idempotent; does nothing after commit()."""
        self._discard()
        await trio.lowlevel.checkpoint()

    def _check_for_failure(self) -> None:
        """See, without waiting, whether the device has given up on the transfer."""
        data = self._transport.try_receive(_RECEIVE_BYTES)
        if data is not None:
            written = self._take_answer(data)
            if written is not None:
                raise BulkFailed(written.status, written.detail)

    def _take_answer(self, data: bytes) -> Written | None:
        if not data:
            raise ConnectionResetError("the server closed the connection")
        payloads = self._answers.feed(data)
        if not payloads:
            return None
        if len(payloads) > 1 or self._answers.held_bytes:
            raise ProtocolError("more than one answer to a write")
        written: Written = self._read_message(payloads[0], (BulkMessageKind.WRITTEN,))[1]
        return written


class BulkRead(_Transfer):
    """Bytes of one version of an object on their way from one device. Ends with its last byte, or aclose()."""

    def __init__(self, pool: BulkPool, connection: _BulkConnection) -> None:
        super().__init__(pool, connection)
        self._reader = BulkReader(self._transport, keep=True)
        self._left_bytes = 0
        self._rest: OpenRead | None = None
        """What to ask for to go on, while it has no connection."""
        self._request: OpenRead | None = None
        self.entry: ObjectEntry = _NOTHING
        """What is being read."""

    async def begin(self, request: OpenRead) -> Status:
        """Ask for it: FOUND, or why not, and then the transfer is over. Called by open_read. Raises BulkFailed."""
        with self._guard(self._pool.settings.bulk_stall_s):
            await send_all(self._transport, message(self._id, BulkMessageKind.READ, request, self._version))
            payload = await self._next(is_data=False)
            found: Found = self._read_message(payload, (BulkMessageKind.OPENED,))[1]
            self._request = request
            if found.status == Status.FOUND:
                if found.entry is None:
                    raise ProtocolError("found, but no entry")
                self.entry = found.entry
                stop = self.entry.size_bytes if request.stop is None else min(request.stop, self.entry.size_bytes)
                self._left_bytes = max(0, stop - request.start)
                if not self._left_bytes:
                    await self._take_end()
        if not self._left_bytes:
            self._finish()
        return Status(found.status)

    def maintain(self, rested_s: float) -> None:
        """Give the connection back until the next `read`, which begins anew where this one stands."""
        if rested_s < self._pool.settings.bulk_pause_s or self._request is None:
            return
        size_bytes = self.entry.size_bytes
        stop = size_bytes if self._request.stop is None else min(self._request.stop, size_bytes)
        self._rest = self._request._replace(timestamp=self.entry.timestamp, start=stop - self._left_bytes, stop=stop)
        self._discard()

    async def _resume(self, rest: OpenRead) -> None:
        """Ask for the rest on another connection. Raises BulkFailed."""
        self._rest = None
        self._use(await self._pool.acquire(fresh=True))
        self._reader = BulkReader(self._transport, keep=True)
        status = await self.begin(rest)
        if status != Status.FOUND:
            raise BulkFailed(status, "the rest is gone since its reader paused")

    async def read(self) -> bytes | memoryview:
        """The next bytes, verified, at most CHUNK_BYTES of them; b"" at the end. They stay valid.

        Raises BulkFailed: CORRUPT when the device cannot give the rest, UNREACHABLE when it is gone.
        """
        if not self._left_bytes:
            await trio.lowlevel.checkpoint()
            return b""
        if self._rest is not None:
            await self._resume(self._rest)
        with self._guard(self._pool.settings.bulk_stall_s):
            data = await self._next(is_data=True)
            if not 0 < len(data) <= self._left_bytes:
                raise ProtocolError(f"{len(data)} bytes where {self._left_bytes} are left")
            self._left_bytes -= len(data)
            if not self._left_bytes:
                await self._take_end()
        if not self._left_bytes:
            self._finish()
        return data

    async def aclose(self) -> None:
        """Ask for no more. Idempotent."""
        self._rest = None
        self._discard()
        await trio.lowlevel.checkpoint()

    async def _next(self, is_data: bool) -> memoryview:
        """The payload of the next frame, which has to be of that kind. Raises BulkFailed when the transfer ends early."""
        received = await self._reader.next()
        if received is None:
            raise ConnectionResetError("the server closed the connection")
        got_data, payload = received
        if got_data and not is_data:
            raise ProtocolError("object data where a message was expected")
        if is_data and not got_data:
            end: TransferEnd = self._read_message(payload, (BulkMessageKind.END,))[1]
            raise BulkFailed(end.status, end.detail)
        return payload

    async def _take_end(self) -> None:
        """Receive the message with which the server confirms the last byte. Raises BulkFailed."""
        end: TransferEnd = self._read_message(await self._next(is_data=False), (BulkMessageKind.END,))[1]
        if end.status != Status.FOUND:
            raise BulkFailed(end.status, end.detail)

    def _finish(self) -> None:
        if self._reader.idle:
            self._release()
        else:
            self._discard()


_NO_DATA = raw_header(b"")
_NOTHING = ObjectEntry(0, 0, True, 0, b"")


async def open_write(pool: BulkPool) -> BulkWrite:
    """Begin to send an object's data. Raises BulkFailed."""
    for fresh in (False, True):
        connection = await pool.acquire(fresh)
        kept = connection.used
        write = BulkWrite(pool, connection)
        try:
            await write.begin()
            return write
        except BulkFailed:
            if not kept:
                raise
    raise AssertionError("a fresh connection was kept")


async def open_read(pool: BulkPool, request: OpenRead) -> BulkRead | Status:
    """Begin to read an object's data, or say why not."""
    if not VALIDATORS[OpenRead](request):
        return Status.REFUSED
    for fresh in (False, True):
        kept = False
        try:
            connection = await pool.acquire(fresh)
            kept = connection.used
            read = BulkRead(pool, connection)
            status = await read.begin(request)
            return read if status == Status.FOUND else status
        except BulkFailed as error:
            if not kept:  # one that was kept may have died meanwhile: that says nothing of the server
                return Status(error.status)
    return Status.UNREACHABLE

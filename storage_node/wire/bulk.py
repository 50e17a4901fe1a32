"""Bulk connections: one transfer of object data at a time, the connection kept for the next. What both ends share.

Problem: a gigabyte a second must pass through without being copied more often than the kernel does, without holding more
of it than a chunk, and a transfer that breaks off must leave nothing behind.

The conversation, each line one frame (messages are `[transfer id, kind, fields]`, DATA is raw):

    write   client: BEGIN_WRITE, DATA..., COMMIT(PutBlobHeader)         server: WRITTEN(Written)
    read    client: READ(OpenRead)                                      server: OPENED(Found), DATA..., END(TransferEnd)

The etag is known only when all data was sent, so the header comes with COMMIT. A write that fails on the way (no room) is
answered WRITTEN early; the server then skips what still comes of it. To abort, the client closes the connection: nothing of
the object had a name yet. Transfer ids keep a late answer from being taken for the next transfer's.

Flow control is the socket's: each end stops reading when it cannot go on, and holds one chunk.

Each DATA frame carries its own checksum (frames.py), checked in transit at both ends, besides those that the device keeps
on disk: the two cover different ways of going wrong.

Rejected: bulk data multiplexed with requests (a slow client's transfer would hold up every other answer, or need windows of
its own); chunks that start where the last ended in one large buffer (a copy of each; `recvmsg` into the payload and the
next header behind it needs none).
"""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum
from typing import NamedTuple

from storage_node.wire.codec import VERSION, pack, spoken
from storage_node.wire.fields import BeginWrite, OpenRead, PutBlobHeader, TransferEnd
from storage_node.wire.frames import (
    HEADER,
    HEADER_BYTES,
    RAW_FLAG,
    Buffer,
    ProtocolError,
    check_payload,
    frame,
    raw_header,
)
from storage_node.wire.operations import Found, Written
from storage_node.wire.transport import Transport

CHUNK_BYTES = 256 * 1024
"""Most that one DATA frame carries, and what each end holds of a transfer. No message is longer
but a Written with a replaced manifest, which its receiver reads by other means."""


class BulkMessageKind(IntEnum):
    """What a message of a bulk connection says."""

    BEGIN_WRITE = 1
    COMMIT = 2
    READ = 3
    WRITTEN = 4
    OPENED = 5
    END = 6


REQUESTS: dict[int, type] = {
    BulkMessageKind.BEGIN_WRITE: BeginWrite,
    BulkMessageKind.COMMIT: PutBlobHeader,
    BulkMessageKind.READ: OpenRead,
}
ANSWERS: dict[int, type] = {
    BulkMessageKind.WRITTEN: Written,
    BulkMessageKind.OPENED: Found,
    BulkMessageKind.END: TransferEnd,
}


def message(transfer_id: int, kind: BulkMessageKind, value: tuple[object, ...], version: int = VERSION) -> bytes:
    """A frame of one message, for a peer that speaks this version of the protocol."""
    return frame(pack((transfer_id, int(kind), spoken(value, version))))


class StreamEnded(ConnectionResetError):
    """The peer closed the connection between two frames."""


class BulkReader:
    """Reads frames from a bulk connection, the payload straight to where it stays.

    With `keep`, each DATA payload gets memory of its own; without, it is valid until the next frame is read.
    `before_wait` is called once for each frame that has to be waited for, so that only those pay for a deadline.
    """

    __slots__ = (
        "_before_wait", "_buffer", "_checksum", "_header", "_header_bytes", "_keep", "_payload", "_payload_bytes",
        "_transport", "_word", "place",
    )  # fmt: skip

    def __init__(self, transport: Transport, keep: bool, before_wait: Callable[[], None] = lambda: None) -> None:
        self._before_wait = before_wait
        self._transport = transport
        self._keep = keep
        self._buffer = memoryview(bytearray(CHUNK_BYTES))
        self._header = memoryview(bytearray(HEADER_BYTES))
        self._payload: memoryview | None = None
        """Of the frame whose header has come."""
        self._header_bytes = self._payload_bytes = self._word = self._checksum = 0
        self.place: Callable[[int], memoryview | None] | None = None
        """Gives the memory for a DATA payload of that length, or None to leave it to the reader."""

    @property
    def idle(self) -> bool:
        """Whether nothing of a next frame has come."""
        return not self._header_bytes and self._payload is None

    async def next(self) -> tuple[bool, memoryview] | None:
        """The next frame: (whether it is DATA, payload), verified; None if the stream ended in order before it.

        Raises OSError when the connection breaks, ProtocolError for what is no frame.
        """
        try:
            if (received := self.try_next()) is None:
                self._before_wait()
            while received is None:
                await self._transport.wait_readable()
                received = self.try_next()
        except StreamEnded:
            return None
        return received

    def try_next(self) -> tuple[bool, memoryview] | None:
        """`next` without waiting, in any thread: None if the frame has not come whole. Also raises StreamEnded."""
        if self._payload is None:
            while self._header_bytes < HEADER_BYTES:
                if not (count := self._receive(self._header[self._header_bytes :])):
                    return None
                self._header_bytes += count
            self._payload = self._begin_payload()
        payload = self._payload
        while self._payload_bytes < len(payload):  # the same calls take what has come of the next header
            if not (count := self._receive(payload[self._payload_bytes :], self._header)):
                return None
            self._payload_bytes += count
        self._header_bytes = self._payload_bytes - len(payload)
        self._payload = None
        check_payload(self._word, self._checksum, payload)
        return bool(self._word & RAW_FLAG), payload

    def _begin_payload(self) -> memoryview:
        self._word, self._checksum = HEADER.unpack(self._header)
        self._header_bytes = self._payload_bytes = 0
        length = self._word & ~RAW_FLAG
        if length > CHUNK_BYTES:
            raise ProtocolError(f"a frame of {length} bytes on a bulk connection; at most {CHUNK_BYTES} are allowed")
        if self._word & RAW_FLAG:
            if self.place is not None and (placed := self.place(length)) is not None:
                return placed
            if self._keep:
                return memoryview(bytearray(length))
        return self._buffer[:length]

    def _receive(self, *buffers: memoryview) -> int | None:
        count = self._transport.try_receive_into(buffers)
        if count == 0 and self.idle:
            raise StreamEnded("the peer closed the connection")
        if count == 0:
            raise ConnectionResetError("the peer closed the connection in the middle of a frame")
        return count


class Block(NamedTuple):
    """Object data ready to be sent, to one device or to several: checksummed once."""

    header: bytes
    data: memoryview
    """At most CHUNK_BYTES."""


def make_block(data: Buffer) -> Block:
    """`data` of at most CHUNK_BYTES as a block. It is not copied, and must not change until it is sent."""
    view = as_bytes_view(data)
    if len(view) > CHUNK_BYTES:
        raise ValueError(f"a block of {len(view)} bytes; at most {CHUNK_BYTES} go into a frame")
    return Block(raw_header(view), view)


def as_bytes_view(data: Buffer) -> memoryview:
    """A view of single bytes, whatever the buffer's items are."""
    view = memoryview(data)
    return view if view.format == "B" and view.ndim == 1 else view.cast("B")

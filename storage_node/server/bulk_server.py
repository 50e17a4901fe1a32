"""The server's end of a bulk connection. The conversation is in bulk.py.

A session holds one chunk of memory and at most one open BlobWriter or ObjectReader. Whatever ends it (the peer, a broken
frame, a stall, the server's close), the writer is aborted: without its PutBlob nothing has a name.

Data is received straight into the writer's buffer. Once it needs a file, a thread takes the transfer, and keeps it while the
peer keeps up (wire/bursts.py). So one hand-over usually serves for creating, writing and syncing the file. Only the event
loop commits.
"""

from __future__ import annotations

from functools import partial
from math import inf

import trio

from storage_node.device.device import BlobWriter, Device, ObjectReader, PutBlob
from storage_node.errors import CorruptData, DeviceError, DeviceFull
from storage_node.fragments import PROTOCOL_OF_FRAGMENTS, body_id_of
from storage_node.server.group_commit import GroupCommit
from storage_node.wire.bulk import CHUNK_BYTES, REQUESTS, BulkMessageKind, BulkReader, as_bytes_view, message
from storage_node.wire.bursts import Burst, Bursts
from storage_node.wire.codec import VERSION, decode_message
from storage_node.wire.fields import OpenRead, PutBlobHeader, TransferEnd
from storage_node.wire.frames import MESSAGE_BYTES_MAX, ProtocolError, raw_header
from storage_node.wire.operations import Answer, Found, Status, Written
from storage_node.wire.settings import ServerSettings
from storage_node.wire.transport import Transport, send_all, send_frame

FRAMES_A_TURN = 32
"""Taken in before other connections get their turn, however small they are."""


class _Waiting:
    """Waits for the answer of one commit."""

    __slots__ = ("_event", "_value")

    def __init__(self) -> None:
        self._event = trio.Event()
        self._value: Answer | None = None

    def answer(self, token: int, answer: Answer) -> None:
        self._value = answer
        self._event.set()

    async def wait(self) -> None:
        await self._event.wait()

    @property
    def written(self) -> Written:
        assert isinstance(self._value, Written)
        return self._value


class BulkSession:
    """Serves one bulk connection of one device until it ends."""

    def __init__(
        self,
        device: Device,
        committer: GroupCommit,
        transport: Transport,
        settings: ServerSettings,
        version: int = VERSION,
    ) -> None:
        """`version`: of the protocol, as agreed with the client."""
        self._version = version
        self.device = device
        self._committer = committer
        self._transport = transport
        self._settings = settings
        self._reader = BulkReader(transport, keep=False, before_wait=self._allow_silence)
        self._scope = trio.CancelScope()
        self.last_writes: list[tuple[bytes, bytes]] = []
        """Hash and key of the object that this client wrote here last."""
        self.busy = False
        """In the middle of a transfer."""

    def stop(self) -> None:
        """End the session; a transfer in the middle is cut off."""
        self._scope.cancel()

    async def run(self) -> None:
        """Run until the peer goes or stalls, or breaks the protocol (ProtocolError), or the connection breaks (OSError)."""
        with self._scope:
            while True:
                self.busy = False
                received = await self._reader.next()
                if received is None:
                    return
                self.busy = True
                self._allow_silence()
                is_data, payload = received
                if is_data:
                    raise ProtocolError("object data outside of a transfer")
                transfer_id, kind, value = decode_message(payload, REQUESTS)
                if kind == BulkMessageKind.BEGIN_WRITE:
                    await self._write(transfer_id)
                elif kind == BulkMessageKind.READ:
                    await self._read(transfer_id, value)
                else:
                    raise ProtocolError("a commit without a transfer")

    def _allow_silence(self) -> None:
        self._allow(self._settings.transfer_stall_s_max if self.busy else self._settings.silence_s_max)

    def _allow(self, seconds: float) -> None:
        """Cut the session off unless something moves within that time."""
        self._scope.deadline = trio.current_time() + seconds

    # ------------------------------------------------------------------------------------------------------------ writes

    async def _write(self, transfer_id: int) -> None:
        writer: BlobWriter | None = None
        try:
            try:
                writer = self.device.open_write()
                ended = await self._receive(transfer_id, writer)
            except DeviceError as error:
                await self._send_written(transfer_id, _failure(error))
                await self._receive(transfer_id, None)
            else:
                written = ended if isinstance(ended, Written) else await self._commit(writer, ended)
                await self._send_written(transfer_id, written)
        finally:
            if writer is not None:
                writer.abort()

    async def _receive(self, transfer_id: int, writer: BlobWriter | None) -> PutBlobHeader | Written:
        """Take a write's data up to its commit; without a writer, skip it.

        Gives the commit, or the answer if the file could not be finished. Raises DeviceError for an earlier failure.
        """
        bursts, frame_count = Bursts(), 0
        self._reader.place = None if writer is None else writer.space
        try:
            while not isinstance(received := _of_write(transfer_id, await self._reader.next()), PutBlobHeader):
                frame_count += 1
                if not frame_count % FRAMES_A_TURN:
                    self._allow_silence()
                    await trio.lowlevel.checkpoint()
                if writer is None or writer.try_write(received):
                    continue
                self._scope.deadline = inf  # a burst ends by itself when nothing moves
                ended = await bursts.run(partial(self._write_burst, transfer_id, writer, received))
                self._allow_silence()
                if ended is not None:
                    return ended
            return received
        finally:
            self._reader.place = None

    def _write_burst(
        self, transfer_id: int, writer: BlobWriter, data: memoryview, burst: Burst
    ) -> PutBlobHeader | Written | None:
        """Write `data` and the frames that follow it. It runs in a thread, and a step is one buffer.

        Once the commit has come, this finishes the writer, and returns as `_receive`.
        """
        while True:
            flushes = not writer.fits(len(data))
            writer.write(data)
            if not (burst.next_step() if flushes else burst.goes_on()):
                return None
            while (frame := self._reader.try_next()) is None:
                if not burst.wait_readable(self._transport.fileno()):
                    return None
            received = _of_write(transfer_id, frame)
            if isinstance(received, PutBlobHeader):
                return _finish(writer) or received
            data = received

    async def _commit(self, writer: BlobWriter, header: PutBlobHeader) -> Written:
        self._scope.deadline = inf  # the disk takes the time that it takes
        if not writer.finished:
            failure = _finish(writer) if writer.in_memory else await trio.to_thread.run_sync(_finish, writer)
            if failure is not None:
                return failure
        waiting = _Waiting()
        blob = PutBlob(
            header.hash,
            header.key,
            header.timestamp,
            header.meta,
            writer,
            header.manifest,
            header.lock,
            header.meta_timestamp,
        )
        if not self._committer.submit(blob, waiting, 0):
            return Written(Status.BUSY, detail="too many writes wait for this device")
        self.last_writes = [(header.hash, header.key)]
        # Not to be cut off by stop(): the commit is on its way, and the writer belongs to it now.
        with trio.CancelScope(shield=True):
            await waiting.wait()
        return waiting.written

    async def _send_written(self, transfer_id: int, written: Written) -> None:
        if written.replaced_manifest is not None and len(written.replaced_manifest) > MESSAGE_BYTES_MAX // 2:
            written = written._replace(replaced_manifest=None, detail="the replaced manifest is too long to return")
        self._allow(self._settings.transfer_stall_s_max)
        await send_all(self._transport, message(transfer_id, BulkMessageKind.WRITTEN, written, self._version))

    # ------------------------------------------------------------------------------------------------------------- reads

    async def _read(self, transfer_id: int, request: OpenRead) -> None:
        self._allow(self._settings.transfer_stall_s_max)
        reader = self.device.open_read(request.hash, request.key, request.timestamp)
        if self._version < PROTOCOL_OF_FRAGMENTS and not isinstance(reader, Status) and body_id_of(reader.entry.meta):
            reader.close()  # an earlier release would take the record's empty data for the object's bytes
            reader = Status.MISSING
        if isinstance(reader, Status):
            await send_all(self._transport, message(transfer_id, BulkMessageKind.OPENED, Found(reader), self._version))
            return
        try:
            stop = reader.entry.size_bytes
            if request.stop is not None:
                stop = min(stop, request.stop)
            found = Found(Status.FOUND, reader.entry)
            await send_all(self._transport, message(transfer_id, BulkMessageKind.OPENED, found, self._version))
            end = await self._send_data(reader, request.start, stop)
            await send_all(self._transport, message(transfer_id, BulkMessageKind.END, end, self._version))
        finally:
            reader.close()

    async def _send_data(self, reader: ObjectReader, start: int, stop: int) -> TransferEnd:
        while start < stop:
            # Up to the next multiple of the chunk, since the device verifies whole chunks.
            piece_stop = min(stop, start - start % CHUNK_BYTES + CHUNK_BYTES)
            try:
                data = reader.try_read(start, piece_stop)
                if data is None:
                    data = await trio.to_thread.run_sync(reader.read, start, piece_stop)
            except CorruptData as error:
                return TransferEnd(Status.CORRUPT, str(error)[:1000])
            except OSError as error:
                return TransferEnd(Status.CORRUPT, f"the disk can no longer read it: {error}"[:1000])
            if len(data) != piece_stop - start:
                return TransferEnd(Status.CORRUPT, f"the device gave {len(data)} of {piece_stop - start} bytes")
            self._allow(self._settings.transfer_stall_s_max)
            view = as_bytes_view(data)
            await send_frame(self._transport, raw_header(view), view)
            await trio.lowlevel.checkpoint()  # a fast peer must not keep all others waiting
            start = piece_stop
        return TransferEnd(Status.FOUND)


def _of_write(transfer_id: int, frame: tuple[bool, memoryview] | None) -> memoryview | PutBlobHeader:
    """The data in a write's next frame, or its commit."""
    if frame is None:
        raise ConnectionResetError("the peer closed the connection in the middle of a write")
    is_data, payload = frame
    if is_data:
        return payload
    commit_id, kind, value = decode_message(payload, REQUESTS)
    if kind != BulkMessageKind.COMMIT or commit_id != transfer_id:
        raise ProtocolError("neither data nor the commit of this transfer")
    assert isinstance(value, PutBlobHeader)
    return value


def _finish(writer: BlobWriter) -> Written | None:
    """Make the writer's data durable; the answer if that fails."""
    try:
        writer.finish()
    except DeviceError as error:
        return _failure(error)
    return None


def _failure(error: DeviceError) -> Written:
    return Written(Status.FULL if isinstance(error, DeviceFull) else Status.FENCED, detail=str(error)[:1000])

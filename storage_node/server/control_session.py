"""The server's end of a control connection: requests in, answers out, in whatever order they are ready.

Reads are answered in place: what they need is nearly always in memory, a thread would cost more than the read, and a cold
one waits for one access to the disk. (Bulk reads, which are long, go to a thread where they would wait.)

A client may send a thousand listings in one frame: after SLICE_S of answering reads the rest waits, unread input with it,
until the other connections had their turn.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from time import perf_counter
from typing import Any

import trio

from storage_node.device.device import Device
from storage_node.device.files.suspects import WRITES_MAX
from storage_node.fragments import PROTOCOL_OF_FRAGMENTS, body_id_of
from storage_node.repair_time import RepairLimits
from storage_node.server.group_commit import GroupCommit
from storage_node.server.recalls import Recalls
from storage_node.wire.codec import READS, VERSION, decode_requests, encode_answer
from storage_node.wire.connection import Connection
from storage_node.wire.fields import Ping
from storage_node.wire.frames import REQUEST_FRAME_BYTES_MAX
from storage_node.wire.hub import Hub
from storage_node.wire.operations import (
    SHORT_FRAGMENT_BYTES_MAX,
    Answer,
    ConfirmRecall,
    DeleteByBallot,
    DeleteObject,
    DeleteReleased,
    Found,
    FoundNewest,
    FoundRings,
    GetRings,
    LimitRepair,
    Locked,
    LockObject,
    PutObject,
    ReadOperation,
    RecallSettings,
    Status,
    UpdateHeldObject,
    UpdateObject,
    Written,
)
from storage_node.wire.remembered import is_old_copy
from storage_node.wire.settings import ServerSettings
from storage_node.wire.transport import Transport

RECEIVE_BYTES = SHORT_FRAGMENT_BYTES_MAX + 16 * 1024
"""Requests that are taken in at a time. A frame that comes in two reads is copied once more, and costs another wake-up."""
SLICE_S = 0.005
"""How long reads of one client are answered before others get their turn."""
_LISTED = frozenset((PutObject, DeleteObject, DeleteReleased, DeleteByBallot, UpdateObject, UpdateHeldObject))
_BUSY = "too many requests wait for this device"


class ControlSession:
    """Serves one client of one device."""

    def __init__(
        self,
        device: Device,
        committer: GroupCommit,
        hub: Hub,
        transport: Transport,
        settings: ServerSettings,
        nursery: trio.Nursery,
        on_lost: Callable[[ControlSession, Exception], None],
        rings: Callable[[GetRings], FoundRings],
        version: int = VERSION,
        recalls: Recalls | None = None,
        repair_limits: RepairLimits | None = None,
    ) -> None:
        """`nursery` is where requests are served that had to wait for their turn; `rings` answers GetRings.

        `version`: of the protocol, as agreed with the client. `recalls`: shared by all sessions of the device.
        """
        self._version = version
        self.device = device
        self._committer = committer
        self._settings = settings
        self._nursery = nursery
        self._on_lost = on_lost
        self._rings = rings
        self._recalls = recalls or Recalls()
        self._repair_limits = repair_limits or RepairLimits()
        self._connection = Connection(
            hub, transport, REQUEST_FRAME_BYTES_MAX, self._on_payload, self._lost, self._go_on, RECEIVE_BYTES
        )
        self._requests: deque[tuple[int, Any]] = deque()
        """What came and was not looked at yet."""
        self._working_off = False
        self._writes = 0
        self.last_writes: deque[tuple[bytes, bytes]] = deque(maxlen=WRITES_MAX)
        """Hash and key of the objects that this client wrote last: it writes their rows elsewhere after that."""
        self._quiet = False
        self._received_bytes = -1
        self._sent_bytes = -1
        self._heard_s = 0.0
        self._taken_s = 0.0

    def start(self) -> None:
        self._recalls.add(self._connection, self._version)
        self._connection.start()

    @property
    def unanswered(self) -> bool:
        """Whether requests wait for their answers, or answers to be sent."""
        waiting = self._requests or self._writes or self._connection.unsent_bytes
        return bool(waiting) and not self._connection.closed

    def quiesce(self) -> None:
        """Stop reading from the client."""
        self._quiet = True
        if not self._connection.closed:
            self._connection.pause_reading()

    def close(self) -> None:
        """Closing twice is harmless."""
        self._recalls.remove(self._connection)
        self._connection.close()

    @property
    def misled(self) -> bool:
        """Whether the client cannot know that the device was put back to an older state: the handshake turns it away now."""
        return self._version < 2 and is_old_copy(self.device.filling)

    def is_dead(self, now_s: float) -> bool:
        """Whether the peer has been silent, or has taken nothing of what waits for it, for too long. Ask regularly."""
        connection = self._connection
        if connection.received_bytes != self._received_bytes or not connection.reading:
            self._received_bytes = connection.received_bytes
            self._heard_s = now_s
        if connection.sent_bytes != self._sent_bytes or not connection.unsent_bytes:
            self._sent_bytes = connection.sent_bytes
            self._taken_s = now_s
        return (
            now_s - self._heard_s > self._settings.silence_s_max
            or now_s - self._taken_s > self._settings.transfer_stall_s_max
        )

    def answer(self, token: int, answer: Answer) -> None:
        """Answer a write (called by the group commit)."""
        self._writes -= 1
        self._connection.queue(encode_answer(token, answer, self._version))

    def _lost(self, error: Exception) -> None:
        self._recalls.remove(self._connection)
        self._on_lost(self, error)

    def _answer_recall(self, request_id: int, answer: Written) -> None:
        if not self._connection.closed:
            self._connection.queue(encode_answer(request_id, answer, self._version))

    def _on_payload(self, payload: memoryview) -> None:
        self._requests.extend(decode_requests(payload))
        if not self._working_off and self._connection.unsent_bytes <= self._settings.unsent_bytes_max:
            self._serve_some()
            self._go_on()

    def _serve_some(self) -> None:
        """Serve what came, for about SLICE_S and up to the limit on what waits to be sent."""
        read = self.device.read if self._version >= PROTOCOL_OF_FRAGMENTS else self._read_for_earlier_release
        submit = self._committer.submit
        connection, requests = self._connection, self._requests
        unsent_bytes_max, version = self._settings.unsent_bytes_max, self._version
        stop_s = perf_counter() + SLICE_S
        while requests:
            request_id, operation = requests.popleft()
            kind = type(operation)
            if kind in READS:
                connection.queue(encode_answer(request_id, read(operation), version))
                if perf_counter() > stop_s or connection.unsent_bytes > unsent_bytes_max:
                    return
            elif kind is Ping:
                connection.queue(encode_answer(request_id, Written(Status.APPLIED, self.device.wall_us()), version))
            elif kind is GetRings:
                connection.queue(encode_answer(request_id, self._rings(operation), version))
            elif kind is RecallSettings:
                self._recalls.begin(operation, partial(self._answer_recall, request_id))
            elif kind is ConfirmRecall and operation.ended:
                self._recalls.remove(connection, ended=True)
            elif kind is ConfirmRecall:
                self._recalls.confirm(connection)
            elif kind is LimitRepair:
                lowest = self._repair_limits.note(operation.percent, trio.current_time())
                connection.queue(encode_answer(request_id, Written(Status.APPLIED, lowest), version))
            elif submit(operation, self, request_id):
                self._writes += 1
                if kind in _LISTED:
                    self.last_writes.append(operation[:2])
            else:
                busy = (Locked if kind is LockObject else Written)(Status.BUSY, detail=_BUSY)
                connection.queue(encode_answer(request_id, busy, version))

    def _read_for_earlier_release(self, operation: ReadOperation) -> Answer:
        """Read, but leave out the data of a record that names a body.

        An earlier release would take that empty data for the object's bytes.
        """
        answer = self.device.read(operation)
        if isinstance(answer, (Found, FoundNewest)) and answer.entry is not None and body_id_of(answer.entry.meta):
            return answer._replace(data=None)
        return answer

    def _go_on(self) -> None:
        """Read on, serve on, or wait for the peer. Call it after a slice, and when the peer has taken its answers."""
        connection = self._connection
        if connection.closed or self._working_off:
            return
        too_much = connection.unsent_bytes > self._settings.unsent_bytes_max
        if not too_much and not self._requests:
            if not connection.reading and not self._quiet:
                connection.resume_reading()
            return
        if connection.reading:
            connection.pause_reading()
        if not too_much:
            self._working_off = True
            self._nursery.start_soon(self._work_off)

    async def _work_off(self) -> None:
        """Serve what is left, in turn with the others."""
        connection, unsent_bytes_max = self._connection, self._settings.unsent_bytes_max
        while self._requests and not connection.closed and connection.unsent_bytes <= unsent_bytes_max:
            await trio.lowlevel.checkpoint()
            self._serve_some()
        self._working_off = False
        self._go_on()

"""The client of one device: requests out, answers to callbacks, over one connection that is kept up.

Problem: a proxy sends each request to three or six devices at once and wants a majority of answers, thousands of times a
second. A task, a cancel scope and a lock for each costs more than the device's work; a device that died or hangs must cost
a request nothing at all.

Idea: `submit` is a plain function. It packs the request, notes who is to be called, and returns; what was submitted in one
turn of the event loop leaves with one send (see hub.py). Answers are matched by request id and handed to their callbacks
as they are read. Time-outs are found by one sweep over what waits, not by a timer for each. Everything that can go wrong
is an answer: UNREACHABLE (no connection, lost, late), BUSY (too much waits), REFUSED (beyond a limit).

A device that dies closes its connection: all that waits is answered UNREACHABLE in that moment. One that hangs (a stopped
process, a machine that is gone without a word) shows by silence: while requests wait nothing at all is heard, not even the
answer to a ping. The client then *suspects* it: what waits is answered UNREACHABLE, and what comes as well, until
something is heard. A single slow request, while other answers or pings come, makes nobody suspect.

Rejected: an asyncio-like future for each request (a callback is half the cost, and a quorum needs to count, not to wait for
each); direct sends in `submit` (a system call a request instead of one a turn); sending a request again after a
reconnect (the caller knows whether another device would do as well, and which writes may be repeated).

Whether the device is *filled* (has all that it ever acknowledged) is known from the handshake on; while it is not, it is
asked again every FILLING_POLL_S. Answers come in order: what was answered before it was filled is heard before that.
The handshake does not say whether such a device is a replacement, so it counts as connected only after its first answer.

What a device has may have been deleted where its directory was put back to an older state. So the first question on each
connection is whether the device has come as far as is remembered of it (progress.py), and `old_copy` says what came of that;
how far it is now is asked every PROGRESS_POLL_S. Who knows more than this process can give it as `remembered`.

Invariants: `on_answer` is called exactly once for each submit, with an answer of the operation's own type (see
operations.py), possibly before submit returns; the bytes and the number of waiting requests are bounded.
"""

from __future__ import annotations

import os
import random
import ssl
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple, overload

import outcome
import structlog
import trio

from ringstead_common.waiting import backoff_s
from storage_node.wire.bulk_client import BulkFailed, BulkPool, BulkRead, BulkWrite, open_read, open_write
from storage_node.wire.codec import (
    PROTOCOL_OF_RECALLS,
    ROUTES,
    UNASKED,
    Request,
    Route,
    decode_answers,
    pack,
    pack_before_data,
    refusal,
    spoken,
)
from storage_node.wire.connect import Opened, Peer, dial
from storage_node.wire.connection import Connection
from storage_node.wire.fields import DECODERS, OpenRead, Ping, PutBlobHeader
from storage_node.wire.frames import ANSWER_FRAME_BYTES_MAX, Buffer, ProtocolError
from storage_node.wire.handshake import Agreed, HandshakeError, Purpose, check_key
from storage_node.wire.hub import REST_S, REST_TICKS, TICK_S, EpollHub, Hub
from storage_node.wire.operations import (
    Answer,
    CheckProgress,
    ConfirmRecall,
    DeleteByBallot,
    DeleteCatalog,
    DeleteObject,
    DeleteReleased,
    ForgetCatalog,
    ForgetObject,
    ForgetRow,
    Found,
    FoundCatalog,
    FoundDigests,
    FoundEntries,
    FoundNewest,
    FoundRings,
    FoundRows,
    FoundStatistics,
    GetCatalog,
    GetDigests,
    GetNewest,
    GetObject,
    GetRings,
    GetRows,
    GetStatistics,
    JoinCatalog,
    ListEntries,
    ListRows,
    Locked,
    LockObject,
    MarkFilled,
    PutCatalog,
    PutFragment,
    PutObject,
    PutRow,
    PutRows,
    RecallSettings,
    RewriteRecord,
    Statistics,
    Status,
    UnlockObject,
    UpdateHeldObject,
    UpdateObject,
    Written,
)
from storage_node.wire.remembered import FIRST, Remembered, is_old_copy, is_replacement
from storage_node.wire.settings import ClientSettings
from storage_node.wire.shares import Shares
from storage_node.wire.sockets import parse_address

__all__ = ["BulkFailed", "BulkRead", "BulkWrite", "DeviceClient", "PutBlobHeader"]

TIMEOUT_S = 5.0
FILLING_POLL_S = 1.0
PROGRESS_POLL_S = 10.0
_ARRAY_OF_3 = b"\x93"
_STEADY_S = 1.0
"""A connection that lasted this long was no failed attempt."""

log = structlog.get_logger("storage_node")


class _Waiting(NamedTuple):
    """A request that has no answer yet."""

    on_answer: Callable[[Any], None]
    route: Route
    sent_tick: int
    deadline_tick: int
    size_bytes: int


def _shortest_limit_s(settings: ClientSettings) -> float:
    return min(settings.hang_s / 2, settings.ping_s, settings.bulk_pause_s, settings.bulk_idle_s)


class DeviceClient:
    """One device, wherever it is. Start `run` in a nursery; use it from the same thread.

    `address` is "unix:/path" or "ip:port"; `ssl_context` is used for the latter. Clients of one process should share a
    `hub` (which its owner runs): without one, run() makes its own. `device_uuid`, where known, makes sure that it is that
    very device. `random` gives floats in 0..1 for the back-off, `random_bytes` nonces,
    `dial` opens connections; time is trio's clock. `on_change` is called when `connected` or `replacement` may have changed.
    `on_recall` gets the key of each catalog whose cached settings must be dropped, and `on_connect` is called for each new
    connection.
    """

    def __init__(
        self,
        address: str,
        device_name: str,
        cluster_key: bytes,
        *,
        hub: Hub | None = None,
        settings: ClientSettings | None = None,
        ssl_context: ssl.SSLContext | None = None,
        device_uuid: bytes = b"",
        ring_epoch: Callable[[], int] = lambda: 0,
        random_bytes: Callable[[int], bytes] = os.urandom,
        random: Callable[[], float] = random.random,
        dial: Callable[[Peer, Purpose], Awaitable[Opened]] = dial,
        remembered: Remembered | None = None,
        on_change: Callable[[], None] = lambda: None,
        on_recall: Callable[[bytes], None] = lambda _: None,
        on_connect: Callable[[], None] = lambda: None,
    ) -> None:
        parse_address(address)
        self._peer = Peer(
            address, device_name, check_key(cluster_key), device_uuid, ssl_context, ring_epoch, random_bytes
        )
        self._settings = settings or ClientSettings()
        self._rest_s = REST_S if _shortest_limit_s(self._settings) > REST_S else 0.0
        """How long the hub may leave it alone."""
        self._on_change = on_change
        self._on_recall = on_recall
        self._on_connect = on_connect
        self._own_hub = hub is None
        self._hub = hub or EpollHub()
        self._random = random
        self._connection: Connection | None = None
        self._usable: Connection | None = None
        """The connection, unless it is suspected or `replacement` is not known yet."""
        self._replacement_known = False
        self._introduced = trio.Event()
        """Set when the first question for a filling device's state has been answered or has failed."""
        self._lost = trio.Event()
        self._waiting: dict[int, _Waiting] = {}
        self._waiting_bytes = 0
        self._next_id = 1
        self._next_deadline_tick = 0
        self._heard_tick = self._turn_tick = 0
        self._pinged = False
        self._suspected_tick = 0
        self._dial = dial
        self._pool = BulkPool(self._peer, self._settings, dial)
        self.agreed: Agreed | None = None
        """What the last handshake agreed on."""
        self.version = 1
        """Of the protocol, as the last handshake agreed on it: what a newer one brought is not sent to the device."""
        self.filled = False
        """Whether what the device does not have may count as not being there: see MarkFilled."""
        self.old_copy = False
        """Whether what the device has may have been deleted: its directory was put back to an older state."""
        self.replacement = False
        """Whether the device is being filled in the place of one that held data. False while it is not connected."""
        self.first_filling = False
        """Whether the device is new, and has lost nothing since it was made. False while it is not connected."""
        self.takes_writes = True
        """False if the device was full or fenced when it last reported its state."""
        self.remembered = remembered or Remembered()
        """Of the device and of others that lay at its place before."""
        self._checked = False
        """The device has said whether it has come as far as that."""
        self._poll_tick = 0
        """When to ask it again."""
        self.last_error = "not connected yet"
        """Why it is not connected, if it is not."""

    def __repr__(self) -> str:
        state = "connected" if self.connected else self.last_error
        return f"<DeviceClient {self._peer.device_name} at {self._peer.address}: {state}>"

    @property
    def address(self) -> str:
        return self._peer.address

    @property
    def device_name(self) -> str:
        """Which of the server's devices it is."""
        return self._peer.device_name

    @property
    def connected(self) -> bool:
        """Whether a request sent now has a good chance: there is a connection, and the device is not suspected."""
        return self._usable is not None

    @property
    def waiting_bytes(self) -> int:
        """The size of the requests that are not answered yet."""
        return self._waiting_bytes

    @property
    def checked(self) -> bool:
        """Whether the device is there, and has said whether it has come as far as is remembered of it."""
        return self._connection is not None and self._checked

    @property
    def peer_ring_epoch(self) -> int:
        """Epoch of the newest ring that the device's server had when it last connected; 0 if unknown."""
        return self.agreed.peer_ring_epoch if self.agreed is not None else 0

    @property
    def in_flight(self) -> int:
        """Requests that wait for their answers."""
        return len(self._waiting)

    # ---------------------------------------------------------------------------------------------------------- requests

    def submit(
        self,
        operation: Request,
        on_answer: Callable[[Any], None],
        timeout_s: float = TIMEOUT_S,
        packed: bytes = b"",
    ) -> None:
        """Send a request; never blocks. `on_answer` gets its answer, once, perhaps before this returns.

        It must not raise (that would end `run`), and may submit. Time-outs are kept to about 0.1 s.
        `packed`: what `pack_for_all` made of the operation.
        """
        route = ROUTES[type(operation)]
        connection = self._usable
        if connection is None:
            on_answer(route.answer(Status.UNREACHABLE, detail=self.last_error))
            return
        if route.since > self.version:
            detail = f"the device speaks version {self.version} of the protocol, which lacks {type(operation).__name__}"
            on_answer(route.answer(Status.REFUSED, detail=detail))
            return
        if not packed and not route.valid(operation):
            on_answer(route.answer(Status.REFUSED, detail=refusal(operation)))
            return
        self._send(connection, route, operation, on_answer, int(timeout_s / TICK_S) + 2, packed)

    def _send(
        self,
        connection: Connection,
        route: Route,
        operation: Request,
        on_answer: Callable[[Any], None],
        timeout_ticks: int,
        packed: bytes = b"",
    ) -> None:
        request_id = self._next_id
        data: Buffer | None = None
        if packed and self.version > 1:
            message = _ARRAY_OF_3 + pack(request_id) + packed
        elif type(operation) is PutFragment:
            message, data = pack_before_data(request_id, operation), operation.data
        else:
            message = pack((request_id, route.opcode, spoken(operation, self.version)))
        size_bytes = len(message) if data is None else len(message) + len(data)
        waiting, settings = self._waiting, self._settings
        if len(waiting) >= settings.in_flight_max or self._waiting_bytes + size_bytes > settings.in_flight_bytes_max:
            on_answer(route.answer(Status.BUSY, detail="too many requests to this device wait for an answer"))
            return
        self._next_id = request_id + 1
        self._waiting_bytes += size_bytes
        if not connection.flush_asked:  # the first request of this turn
            self._turn_tick = self._hub.ticks
        now_tick = self._turn_tick
        deadline_tick = now_tick + timeout_ticks
        if not waiting or deadline_tick < self._next_deadline_tick:
            self._next_deadline_tick = deadline_tick
            if timeout_ticks <= REST_TICKS:
                self._hub.add_tick(self._on_tick)
        waiting[request_id] = tuple.__new__(_Waiting, (on_answer, route, now_tick, deadline_tick, size_bytes))
        if data is None:
            connection.queue(message)
        else:
            connection.send_long(message, data)

    @overload
    async def call(
        self,
        operation: PutObject
        | DeleteObject
        | UpdateObject
        | UpdateHeldObject
        | PutFragment
        | DeleteReleased
        | DeleteByBallot
        | UnlockObject
        | PutCatalog
        | DeleteCatalog
        | PutRow
        | PutRows
        | JoinCatalog
        | ForgetObject
        | ForgetRow
        | ForgetCatalog
        | RewriteRecord
        | MarkFilled
        | CheckProgress
        | RecallSettings
        | Ping,
        timeout_s: float = TIMEOUT_S,
    ) -> Written: ...
    @overload
    async def call(self, operation: LockObject, timeout_s: float = TIMEOUT_S) -> Locked: ...
    @overload
    async def call(self, operation: GetObject, timeout_s: float = TIMEOUT_S) -> Found: ...
    @overload
    async def call(self, operation: GetNewest, timeout_s: float = TIMEOUT_S) -> FoundNewest: ...
    @overload
    async def call(self, operation: GetCatalog, timeout_s: float = TIMEOUT_S) -> FoundCatalog: ...
    @overload
    async def call(self, operation: ListRows | GetRows, timeout_s: float = TIMEOUT_S) -> FoundRows: ...
    @overload
    async def call(self, operation: GetDigests, timeout_s: float = TIMEOUT_S) -> FoundDigests: ...
    @overload
    async def call(self, operation: ListEntries, timeout_s: float = TIMEOUT_S) -> FoundEntries: ...
    @overload
    async def call(self, operation: GetStatistics, timeout_s: float = TIMEOUT_S) -> FoundStatistics: ...
    @overload
    async def call(self, operation: GetRings, timeout_s: float = TIMEOUT_S) -> FoundRings: ...

    async def call(self, operation: Request, timeout_s: float = TIMEOUT_S) -> Answer:
        """Send a request and wait for its answer. When it is cancelled, a write may or may not be done."""
        await trio.lowlevel.checkpoint_if_cancelled()
        answered: list[Answer] = []
        task: trio.lowlevel.Task | None = None

        def on_answer(answer: Answer) -> None:
            nonlocal task
            if task is None:
                answered.append(answer)
            else:
                waiting_task, task = task, None
                trio.lowlevel.reschedule(waiting_task, outcome.Value(answer))

        def abort(_: Callable[[], None]) -> trio.lowlevel.Abort:
            nonlocal task
            task = None
            return trio.lowlevel.Abort.SUCCEEDED

        self.submit(operation, on_answer, timeout_s)
        if answered:
            await trio.lowlevel.cancel_shielded_checkpoint()
            return answered[0]
        task = trio.lowlevel.current_task()
        answer: Answer = await trio.lowlevel.wait_task_rescheduled(abort)
        return answer

    # --------------------------------------------------------------------------------------------------------- transfers

    @property
    def shares(self) -> Shares:
        """The places of its transfers. Whoever opens transfers to several devices does so within `shares.queued`."""
        return self._pool.shares

    def try_open_write(self) -> BulkWrite | None:
        """`open_write` on a connection that was kept; None if that would have to wait."""
        connection = self._pool.try_acquire() if self._usable is not None else None
        return None if connection is None else BulkWrite(self._pool, connection)

    async def open_write(self) -> BulkWrite:
        """Begin to send a large object's data. Raises BulkFailed at once when the device is not connected."""
        if self._usable is None:
            await trio.lowlevel.checkpoint()
            raise BulkFailed(Status.UNREACHABLE, self.last_error)
        return await open_write(self._pool)

    async def open_read(
        self, hash_: bytes, key: bytes, timestamp: int | None = None, start: int = 0, stop: int | None = None
    ) -> BulkRead | Status:
        """Begin to read bytes start..stop (None: the end) of an object, of that very version if a timestamp is given.

        A Status says why not: MISSING, CORRUPT, UNREACHABLE, BUSY ...
        """
        if self._usable is None:
            await trio.lowlevel.checkpoint()
            return Status.UNREACHABLE
        return await open_read(self._pool, OpenRead(hash_, key, timestamp, start, stop))

    # ------------------------------------------------------------------------------------------------------- connection

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Keep the connection up until cancelled. Started when the first attempt has succeeded or failed."""
        async with trio.open_nursery() as nursery:
            if self._own_hub:
                await nursery.start(self._hub.run)
            self._hub.add_tick(self._on_tick)
            try:
                await self._keep_connected(task_status)
            finally:
                self._hub.remove_tick(self._on_tick)
                if self._connection is not None:
                    self._confirm_recall(ended=True)
                    self._connection.close()
                self._end("the client is closed")
                self._pool.close_idle()

    async def _keep_connected(self, task_status: trio.TaskStatus[None]) -> None:
        started = False
        failures = 0
        while True:
            opened = await self._connect()
            if opened is not None:
                self._begin(opened)
                if not self._replacement_known and self._connection is not None:
                    await self._introduced.wait()
            if not started:
                started = True
                task_status.started()
            began_s = trio.current_time()
            if opened is not None:
                await self._lost.wait()
            failures = 0 if trio.current_time() - began_s >= _STEADY_S else failures + 1
            delay_s = backoff_s(failures + 1, self._settings.retry_s_min, self._settings.retry_s_max)
            await trio.sleep(delay_s * (0.5 + self._random() / 2))

    async def _connect(self) -> Opened | None:
        try:
            with trio.fail_after(self._settings.connect_timeout_s):
                return await self._dial(self._peer, Purpose.CONTROL)
        except trio.TooSlowError:
            self._note(f"{self._peer.address} does not answer")
        except HandshakeError as error:
            self._note(f"{self._peer.address}: {error}")
        except (OSError, ProtocolError) as error:
            self._note(f"{self._peer.address}: {error}")
        return None

    def _note(self, reason: str) -> None:
        if reason != self.last_error:
            log.warning("a device is not reachable", device=self._peer.device_name, reason=reason)
        self.last_error = reason

    def _begin(self, opened: Opened) -> None:
        self._on_connect()
        self._lost = trio.Event()
        self.agreed = opened.agreed
        self.version = opened.agreed.version
        self.filled = not opened.agreed.filling
        self.old_copy = opened.agreed.old_copy
        self._poll_tick = self._hub.ticks
        self._heard_tick = self._hub.ticks
        self._pinged = False
        self._connection = Connection(
            self._hub, opened.transport, ANSWER_FRAME_BYTES_MAX, self._on_payload, self._on_lost
        )
        self._replacement_known = self.filled
        self._introduced = trio.Event()
        if self._replacement_known:
            self._usable = self._connection
            self._on_change()
        else:
            self._suspected_tick = self._hub.ticks  # without an answer it is closed as a suspected one is
            self.last_error = f"{self._peer.address}: the device has not reported its state yet"
        self._checked = self.version == 1  # such a device knows nothing of it
        self._connection.start()
        if self.version > 1 and self._connection is not None:  # start() may have found it closed
            self._check_progress(self._connection, opened.agreed.device_uuid)
        if opened.agreed.filling and self._connection is not None:
            self._poll_state(self._connection, self._hub.ticks)

    def _on_payload(self, payload: memoryview) -> None:
        self._heard_tick = self._hub.ticks
        waiting = self._waiting
        for request_id, fields in decode_answers(payload):
            request = waiting.get(request_id)
            if request is None:
                if request_id == UNASKED and self.version >= PROTOCOL_OF_RECALLS:
                    self._on_recall(DECODERS[RecallSettings](fields).key)
                    self._confirm_recall()
                elif not 0 < request_id < self._next_id:
                    raise ProtocolError(f"an answer to request {request_id}, which was never sent")
                continue  # it came too late
            answer = request.route.decode_answer(fields)
            del waiting[request_id]
            self._waiting_bytes -= request.size_bytes
            request.on_answer(answer)
        if self._usable is None and self._replacement_known and self._connection and not self._connection.closed:
            self._usable = self._connection
            self._on_change()

    def _confirm_recall(self, *, ended: bool = False) -> None:
        if self._connection is not None and self.version >= PROTOCOL_OF_RECALLS:
            self._connection.queue(pack((UNASKED, ROUTES[ConfirmRecall].opcode, ConfirmRecall(ended))))

    def _on_lost(self, error: Exception) -> None:
        self._note(f"{self._peer.address}: {error}")
        self._end(self.last_error)

    def _end(self, reason: str) -> None:
        """The connection is gone: answer all that waits."""
        self._connection = self._usable = None
        self.replacement = self.first_filling = False
        self._on_change()
        self.last_error = reason
        waiting, self._waiting = self._waiting, {}
        self._waiting_bytes = 0
        self._lost.set()
        for request in waiting.values():
            request.on_answer(request.route.answer(Status.UNREACHABLE, detail=reason))

    # -------------------------------------------------------------------------------------------------------- time-outs

    def _on_tick(self) -> bool:
        now_tick = self._hub.ticks
        self._check_times(now_tick)
        return self._may_rest(now_tick)

    def _may_rest(self, now_tick: int) -> bool:
        """Whether nothing can become due within REST_S."""
        if not self._rest_s or self._pool.transfers:
            return False
        if self._connection is not None and not (self.connected and self.filled):
            return False
        if not self._waiting:
            return True
        then_tick = now_tick + REST_TICKS
        waited_s = (then_tick - next(iter(self._waiting.values())).sent_tick) * TICK_S
        return then_tick < self._next_deadline_tick and waited_s <= self._settings.hang_s / 2

    def _check_times(self, now_tick: int) -> None:
        if self._waiting and now_tick >= self._next_deadline_tick:
            self._sweep(now_tick)
        connection = self._connection
        if connection is None:
            return
        silent_s = (now_tick - self._heard_tick) * TICK_S
        if self._usable is not None and self._waiting:
            self._check_for_hang(connection, now_tick)
        if self._usable is None:
            if (now_tick - self._suspected_tick) * TICK_S > self._settings.suspect_s_max:
                connection.close()
                self._on_lost(TimeoutError(f"nothing heard for {silent_s:.1f} s"))
        else:
            if silent_s > self._settings.ping_s - self._rest_s and not self._pinged:
                self._ping(connection)
            if self._poll_is_due(now_tick):
                self._poll_state(connection, now_tick)
        self._pool.maintain_paused()
        self._pool.close_idle(self._settings.bulk_idle_s)

    def _poll_is_due(self, now_tick: int) -> bool:
        """Whether it is time to ask the device for its state."""
        ago_s = (now_tick - self._poll_tick) * TICK_S
        return ago_s >= FILLING_POLL_S and (not self.filled or (self.version > 1 and ago_s >= PROGRESS_POLL_S))

    def _check_progress(self, connection: Connection, uuid: bytes) -> None:
        """Ask whether the device has come as far as is remembered of it. This precedes every other question."""
        known = self.remembered.question(uuid)
        self._checked = not known

        def on_answer(answer: Written) -> None:
            if connection is self._connection and answer.status != Status.UNREACHABLE:
                self._checked = True
                if answer.status == Status.NEWER:
                    self.filled = False
                    self.old_copy = True
                    self.first_filling = False

        timeout_ticks = int(self._settings.ping_timeout_s / TICK_S) + 1
        if known:
            self._send(connection, ROUTES[CheckProgress], CheckProgress(known), on_answer, timeout_ticks)
        else:
            self.remembered.note(uuid, b"")

    def note_state(self, statistics: Statistics) -> None:
        """What the device has just said of itself. It need not be asked again so soon."""
        self._poll_tick = self._hub.ticks
        self.filled = not statistics.filling
        self.old_copy = is_old_copy(statistics.filling)
        self.first_filling = statistics.filling.startswith(FIRST)
        self._replacement_known = True
        if self.replacement != is_replacement(statistics.filling):
            self.replacement = not self.replacement
            self._on_change()
        self.takes_writes = not statistics.full and not statistics.fenced
        if self._checked:
            self.remembered.note(statistics.uuid, statistics.progress)

    def _poll_state(self, connection: Connection, now_tick: int) -> None:
        """Ask whether it is filled, and how far it has come."""
        self._poll_tick = now_tick

        def on_answer(answer: FoundStatistics) -> None:
            found = answer.statistics
            if connection is self._connection and found is not None:
                self.note_state(found)
            self._introduced.set()

        timeout_ticks = int(self._settings.ping_timeout_s / TICK_S) + 1
        self._send(connection, ROUTES[GetStatistics], GetStatistics(), on_answer, timeout_ticks)

    def _check_for_hang(self, connection: Connection, now_tick: int) -> None:
        """Requests wait: has anything been heard since the oldest of them was sent?"""
        oldest = next(iter(self._waiting.values()))
        silent_s = (now_tick - max(self._heard_tick, oldest.sent_tick)) * TICK_S
        if silent_s <= self._settings.hang_s / 2:
            return
        if silent_s <= self._settings.hang_s:
            if not self._pinged:
                self._ping(connection)
            return
        waiting, self._waiting = self._waiting, {}
        self._waiting_bytes = 0
        self._suspect(now_tick)
        for request in waiting.values():
            request.on_answer(request.route.answer(Status.UNREACHABLE, detail=f"nothing heard for {silent_s:.1f} s"))

    def _sweep(self, now_tick: int) -> None:
        """Answer what is late, and find when to look again."""
        late: list[_Waiting] = []
        next_deadline_tick = now_tick + (1 << 30)
        for request_id, request in list(self._waiting.items()):
            if request.deadline_tick <= now_tick:
                del self._waiting[request_id]
                self._waiting_bytes -= request.size_bytes
                late.append(request)
            elif request.deadline_tick < next_deadline_tick:
                next_deadline_tick = request.deadline_tick
        self._next_deadline_tick = next_deadline_tick
        if any(request.sent_tick >= self._heard_tick for request in late):
            self._suspect(now_tick)
        for request in late:
            request.on_answer(request.route.answer(Status.UNREACHABLE, detail="no answer in time"))

    def _suspect(self, now_tick: int) -> None:
        """Nothing was heard since a request that is now late was sent."""
        if self._usable is None or self._connection is None:
            return
        self._usable = None
        self._on_change()
        self._suspected_tick = now_tick
        self._note(f"{self._peer.address}: no answer in time")
        if not self._pinged:
            self._ping(self._connection)

    def _ping(self, connection: Connection) -> None:
        self._pinged = True

        def on_answer(answer: Written) -> None:
            self._pinged = False

        self._send(connection, ROUTES[Ping], Ping(), on_answer, int(self._settings.ping_timeout_s / TICK_S) + 1)

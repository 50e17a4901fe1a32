"""The HTTP/1.1 server: listeners, connections, timeouts of slow clients, and graceful shutdown.

Problem: one Python process must answer tens of thousands of small requests a second and transfer gigabytes a second, and
must withstand clients that are broken, slow or hostile.

Idea: one coroutine per connection, which blocks only where the socket does (`client_socket`), run by a small pool of tasks
(`leaders`); heads parsed by llhttp (`head`); slow clients found by one periodic check per server, not a timer per read
(`timeouts`). Several processes share a port (`listeners`).

Invariants:
- At most `connection_count_max` connections; each holds bounded memory.
- A stopped server finishes what runs, up to its deadline, and leaves no socket open.
"""

from __future__ import annotations

import contextlib
import errno
import os
import socket
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import inf
from typing import Final

import structlog
import trio

from proxy.http.client_socket import ClientSocket
from proxy.http.connection import Connection
from proxy.http.eviction import too_many_paused, who_gives_way
from proxy.http.head import HeadParser, HttpError
from proxy.http.leaders import TaskPool
from proxy.http.limits import HttpLimits
from proxy.http.message import Handler, Response
from proxy.http.responses import Stamps, render_last
from proxy.http.service import AccessLog, Counters, ErrorRenderer, Meter, RejectionLog, Relay, Service, no_meter
from proxy.http.timeouts import Wait
from proxy.http.tls_socket import Tls
from storage_node.polling import next_poll

log = structlog.get_logger("proxy.http")

ACCEPT_BATCH: Final = 64
ACCEPT_PAUSE_S: Final = 0.1
AT_WORK_S: Final = 0.05
"""Between two searches for connections that could give way, where the last has found none."""
STOP_S: Final = 30.0
OUT_OF_RESOURCES: Final = frozenset((errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM))


@dataclass(frozen=True, slots=True)
class HttpStatistics:
    """What a server has done since it was made, and what it holds."""

    connections: int
    """Open now."""
    requests: int
    """Whose heads were parsed."""
    refused: int
    """Answered with an error by the HTTP layer: malformed, too long, too late."""
    failed: int
    """Handlers and response streams that raised."""
    expired: int
    """Connections whose client was too slow, or idle for too long."""
    turned_away: int
    """Connections beyond the limit."""
    displaced: int
    """Idle connections that gave way to new ones."""


def plain_error(error: HttpError, transaction_id: str) -> Response:
    """The response to an error when the server's owner has no better: a line of text."""
    return Response(error.status, [(b"Content-Type", b"text/plain; charset=utf-8")], f"{error.message}\n".encode())


class HttpServer:
    """Serves HTTP/1.0 and 1.1 on listening sockets.

    `handler` is awaited once per request. `render_error` makes the responses to requests that
    never reach it and to its failures; `access_log` is called once per response, `rejection_log` once per error. `clock`
    gives seconds since 1970. With `tls` it serves HTTPS too, at the same sockets. `cohorts` is for a handler that
    keeps the invariant of `stages`.
    """

    def __init__(
        self,
        handler: Handler,
        limits: HttpLimits = HttpLimits(),  # noqa: B008 (frozen)
        *,
        render_error: ErrorRenderer = plain_error,
        access_log: AccessLog | None = None,
        rejection_log: RejectionLog | None = None,
        clock: Callable[[], float] = time.time,
        random_bytes: Callable[[int], bytes] = os.urandom,
        tls: Tls | None = None,
        meter: Meter = no_meter,
        cohorts: bool = False,
        relay: Relay | None = None,
    ) -> None:
        self._limits = limits
        self._connections: dict[Connection, None] = {}
        """Oldest first."""
        self._leaving: set[Connection] = set()
        """Those that gave way and are about to close."""
        self._extra_count = 0
        """Connections that may exceed the limit for now: every idle client has just sent a request, which is served."""
        self._all_at_work_until_s = -inf
        """Nobody could give way; that is not looked at again before this time."""
        self._counters = Counters()
        self._stop = trio.Event()
        self._stop_s = STOP_S
        self._service = Service(
            handler=handler,
            limits=limits,
            stamps=Stamps(clock, random_bytes),
            parser=HeadParser(limits),
            render_error=render_error,
            access_log=access_log,
            counters=self._counters,
            rejection_log=rejection_log,
            meter=meter,
            cohorts=cohorts,
            tls=tls,
            relay=relay,
        )

    def statistics(self) -> HttpStatistics:
        counters = self._counters
        return HttpStatistics(
            connections=len(self._connections),
            requests=counters.requests + sum(connection.wire.requests for connection in self._connections),
            refused=counters.refused,
            failed=counters.failed,
            expired=counters.expired,
            turned_away=counters.turned_away,
            displaced=counters.displaced,
        )

    def use_tls(self, tls: Tls | None) -> None:
        """Serve connections with this from now on; those that there are keep what they have."""
        self._service.tls = tls

    def stop(self, deadline_s: float = STOP_S) -> None:
        """Take no more connections, let running requests finish for so many seconds, then make `serve` return."""
        self._stop_s = deadline_s
        self._service.stopping = True
        self._stop.set()

    async def serve(
        self,
        listeners: Sequence[socket.socket],
        *,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Serve until `stop`, or cancelled (which breaks connections off). Owns the listeners, and closes them."""
        pool: TaskPool | None = None
        try:
            async with trio.open_nursery() as clients:
                pool = TaskPool(clients)
                async with trio.open_nursery() as keepers:
                    for listener in listeners:
                        listener.setblocking(False)
                        keepers.start_soon(self._accept, listener, pool)
                    keepers.start_soon(self._sweep)
                    task_status.started()
                    await self._stop.wait()
                    keepers.cancel_scope.cancel()
                for listener in listeners:
                    # Who is in the queue was told that it is connected: it gets its answer.
                    self._accept_all(listener, pool, self._limits.connection_count_max)
                    listener.close()
                clients.start_soon(self._finish, clients.cancel_scope)
                clients.cancel_scope.deadline = trio.current_time() + self._stop_s
        finally:
            if pool is not None:
                pool.close()
            for connection in tuple(self._connections):  # that never said anything
                connection.wire.close(reset=True)
            self._connections.clear()
            for listener in listeners:
                listener.close()

    async def _finish(self, serving: trio.CancelScope) -> None:
        """Keep closing idle connections, and sweeping slow ones, until all have gone; then cancel the task pool."""
        while self._connections:
            for connection in tuple(self._connections):
                wire = connection.wire
                if wire.at_rest and not wire.expired and not wire.has_come:
                    wire.expire()
            self._sweep_once(0.05)
            await trio.sleep(0.05)
        serving.cancel()

    async def _accept(self, listener: socket.socket, pool: TaskPool) -> None:
        """Take connections off one listener's queue for ever."""
        while True:
            try:
                if self._accept_all(listener, pool, ACCEPT_BATCH):
                    await trio.lowlevel.checkpoint()
                else:
                    await trio.lowlevel.wait_readable(listener)
            except OSError as error:
                if error.errno not in OUT_OF_RESOURCES:
                    raise
                if not self._make_room():
                    log.warning("out of file descriptors or memory: no new connections for a moment", error=str(error))
                await trio.sleep(ACCEPT_PAUSE_S)

    def _accept_all(self, listener: socket.socket, pool: TaskPool, count_max: int) -> bool:
        """Accept up to so many. True: there may be more."""
        for _ in range(count_max):
            try:
                connected, address = listener.accept()
            except BlockingIOError:
                return False
            except OSError as error:
                if error.errno in OUT_OF_RESOURCES:
                    raise
                continue  # that client has gone again: the errors of a connection come out of accept, too
            connected.setblocking(False)
            is_full = len(self._connections) - len(self._leaving) >= self._limits.connection_count_max
            if is_full and not self._make_room():
                self._turn_away(connected, client_name(address))
                continue
            if connected.family != socket.AF_UNIX:
                with contextlib.suppress(OSError):
                    connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection = self._new_connection(ClientSocket(connected, client_name(address)))
            connection.wire.waits_for = Wait.HEAD
            self._connections[connection] = None
            pool.add(connected.fileno(), connection.wire.waits, self._serve_client(connection))
        return True

    def _new_connection(self, wire: ClientSocket) -> Connection:
        """A subclass may serve its clients with another kind of connection."""
        return Connection(self._service, wire)

    async def _serve_client(self, connection: Connection) -> None:
        connection.wire.waits_for = Wait.NOTHING
        try:
            await connection.run()
        finally:
            self._connections.pop(connection, None)
            self._leaving.discard(connection)

    def _make_room(self) -> bool:
        """Close idle connections in favour of new ones. False: all are at work."""
        if self._extra_count:
            self._extra_count -= 1
            return True
        now_s = trio.current_time()
        if now_s < self._all_at_work_until_s:
            return False
        wires = [connection.wire for connection in self._connections]
        chosen = set(who_gives_way(wires))
        if chosen:
            self._displace(chosen)
        elif any(wire.at_rest and not wire.expired for wire in wires):
            self._extra_count = ACCEPT_BATCH
        else:
            self._all_at_work_until_s = now_s + AT_WORK_S
            return False
        return True

    def _displace(self, wires: set[ClientSocket]) -> None:
        self._leaving.update(connection for connection in self._connections if connection.wire in wires)
        self._counters.displaced += len(wires)
        for wire in wires:
            wire.expire()

    def _turn_away(self, connected: socket.socket, client: str) -> None:
        """Say 503 to a client that is one too many, as far as the kernel takes it at once."""
        self._counters.turned_away += 1
        tls = self._service.tls
        if tls is not None and not tls.takes_plain(client):
            connected.close()  # it could not read that
            return
        transaction_id = self._service.stamps.transaction_id()
        response = self._service.render_error(HttpError(503, "too many connections; try again"), transaction_id)
        with connected, contextlib.suppress(OSError):
            connected.send(render_last(response, self._service.stamps, transaction_id))
            connected.shutdown(socket.SHUT_WR)
            connected.recv(65536)  # what came already would turn the close into a reset

    async def _sweep(self) -> None:
        """Find the clients that are too slow, once an interval."""
        interval_s = self._limits.sweep_interval_s
        before_s = trio.current_time()
        while True:
            await next_poll(interval_s)
            now_s = trio.current_time()
            # A process that was stopped for a while (a debugger, a suspended machine) does not blame its clients.
            self._sweep_once(min(now_s - before_s, 2 * interval_s))
            before_s = now_s

    def _sweep_once(self, elapsed_s: float) -> None:
        limits = self._limits
        sending_count = 0
        for connection in self._connections:
            wire = connection.wire
            sending_count += wire.waits_for is Wait.SEND
            moved_bytes = wire.received_bytes + wire.sent_bytes
            if (
                wire.timeout.is_over(wire.waits_for, wire.requests, moved_bytes, elapsed_s, limits)
                and not wire.expired
                and not (wire.at_rest and wire.has_come)
            ):
                self._counters.expired += 1
                wire.expire()
        if sending_count > limits.paused_count_max:
            wires = [connection.wire for connection in self._connections]
            self._displace(set(too_many_paused(wires, limits.paused_count_max)))


def client_name(address: object) -> str:
    """A peer's address as logs show it."""
    if isinstance(address, tuple) and len(address) >= 2:
        return f"[{address[0]}]:{address[1]}" if ":" in address[0] else f"{address[0]}:{address[1]}"
    return "unix"

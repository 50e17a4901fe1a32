"""A task pool that serves connections: whichever task waits for input (the leader) also serves it.

Problem: with a task for each connection every request costs a registration with epoll, a suspension and a resumption in the
event loop, some 7 us, before a byte of it is read. And a small GET that is answered from this machine's own disks waits for
nothing: it does not need an event loop.

Idea (leader and followers, as Schmidt and others described it in 2000): a connection is served by a coroutine that belongs
to no task. While it waits for its next request it is parked, its socket registered once in the pool's own epoll. One task,
the leader, waits for that epoll and runs the coroutines that are ready, one after the other. A request that never has to
wait is answered there. The first time that a coroutine has to wait (for a device, for a body, for room in the socket) the
leader stays with it until its connection is parked again. Another task becomes the leader, and each of the other ready
connections gets a task of its own at once, so that the requests that they send to devices leave together.

A connection whose last request had to wait is not parked: its next request will probably wait too, so its task keeps waiting
for it. So writers cost what they would cost with a task each, and readers cost less.

Parking is a trap of our own: the coroutine yields it, and it is handled here instead of being passed on to trio. All other
traps are passed on to trio, from the task that runs the coroutine. Trio requires that a coroutine does not change tasks
while a cancel scope or a nursery is open in it. That holds, since it changes tasks only while it is parked.

Rejected: callbacks that parse and answer simple requests and wake a task for the rest (two ways to serve a request, of which
the tests would mostly see one); running coroutines with another task's identity (trio's internals).

Invariants:
- A coroutine is run by one task at a time, and parks only where no cancel scope is open around it.
- There is one leader, as long as the pool runs.
- Every coroutine that was handed to `add` has ended or been closed when `close()` returns.
"""

from __future__ import annotations

import select
from collections import deque
from collections.abc import Callable, Coroutine, Generator
from types import coroutine
from typing import Any, Final

import trio

READY_MAX: Final = 64
"""Connections served before the rest of the process gets its turn."""
IDLE_MAX: Final = 64
"""Idle tasks that are kept for the next request that has to wait."""

_PARKED: Final = object()


@coroutine
def park() -> Generator[object, None, None]:
    """Wait until the connection's socket has something to read. Only in a coroutine that a `TaskPool` runs."""
    yield _PARKED


class Waits:
    """How often a coroutine has waited for something of trio's: by that it can tell whether a request did."""

    __slots__ = ("count",)

    def __init__(self) -> None:
        self.count = 0


class PooledConnection:
    """A connection in a `TaskPool`: its socket, and the coroutine that serves it (`life`, the argument's released name)."""

    __slots__ = ("coroutine", "fd", "parked", "waits", "watched")

    def __init__(self, fd: int, waits: Waits, life: Coroutine[Any, Any, None]) -> None:
        self.fd = fd
        self.waits = waits
        self.coroutine = life
        self.parked = True
        self.watched = False
        """Registered with epoll."""


class TaskPool:
    """Serves connections in tasks of a nursery."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self._epoll = select.epoll()
        self._connections: dict[int, PooledConnection] = {}
        self._idle: list[_Worker] = []
        nursery.start_soon(self._work, None)

    def add(self, fd: int, waits: Waits, serve: Coroutine[Any, Any, None]) -> None:
        """Serve one more connection: run `serve` once its socket has something to read, and count its waits."""
        connection = self._connections[fd] = PooledConnection(fd, waits, serve)
        self._watch(connection)

    def close(self) -> None:
        """Close every coroutine that is parked; after the nursery has ended. Idempotent."""
        for connection in list(self._connections.values()):
            connection.coroutine.close()
        self._connections.clear()
        self._epoll.close()

    async def _work(self, connection: PooledConnection | None) -> None:
        """One task: serves the connection that it was given, or leads, and is then idle until it is woken."""
        worker = _Worker()
        while True:
            if connection is None:
                connection, trap = await self._lead()
            else:
                trap = self._begin(connection)
            if trap is not None:
                going = _go_on(connection, trap)
                trap = (
                    None  # what it waited for first may hold a whole body, and the connection may stay open for hours
                )
                try:
                    parked = await going
                except BaseException:
                    self._connections.pop(connection.fd, None)
                    raise
                if parked:
                    self._park(connection)
                else:
                    self._ended(connection)
            if len(self._idle) >= IDLE_MAX:
                return
            connection = await worker.wait(self._idle)

    async def _lead(self) -> tuple[PooledConnection, object]:
        """Serve ready connections until one has to wait; -> that one and its trap. The others were given to other tasks."""
        epoll, connections = self._epoll, self._connections
        ready: deque[PooledConnection] = deque()
        while True:
            await trio.lowlevel.wait_readable(epoll.fileno())
            for fd, _ in epoll.poll(0, READY_MAX):
                connection = connections.get(fd)
                if connection is None:  # see `_ended`
                    continue
                if connection.parked:
                    connection.parked = False
                    ready.append(connection)
                elif connection.watched:  # a task serves it already and reads its socket until it is parked again
                    epoll.unregister(fd)
                    connection.watched = False
            while ready:
                connection = ready.popleft()
                trap = self._begin(connection)
                if trap is not None:
                    while ready:
                        self._assign(ready.popleft())
                    self._assign(None)
                    return connection, trap

    def _begin(self, connection: PooledConnection) -> object | None:
        """Run a connection that was parked: None if it is parked again or has ended, else the trap of what it waits for."""
        try:
            trap: object = connection.coroutine.send(None)
        except StopIteration:
            self._ended(connection)
            return None
        if trap is _PARKED:
            self._park(connection)
            return None
        return trap

    def _assign(self, connection: PooledConnection | None) -> None:
        """Have another task serve this connection, or lead."""
        if self._idle:
            self._idle.pop().wake(connection)
        else:
            self._nursery.start_soon(self._work, connection)

    def _park(self, connection: PooledConnection) -> None:
        connection.parked = True
        if not connection.watched:
            self._watch(connection)

    def _watch(self, connection: PooledConnection) -> None:
        self._epoll.register(connection.fd, select.EPOLLIN)
        connection.watched = True

    def _ended(self, connection: PooledConnection) -> None:
        """Its socket is closed. Epoll still reports its number while a child process that is starting holds a copy."""
        if self._connections.get(connection.fd) is connection:
            del self._connections[connection.fd]


class _Worker:
    """One task of the pool, while it is idle."""

    __slots__ = ("_assigned", "_task")

    def __init__(self) -> None:
        self._assigned: PooledConnection | None = None
        self._task: trio.lowlevel.Task | None = None

    async def wait(self, idle: list[_Worker]) -> PooledConnection | None:
        """Wait until woken; -> the connection to serve, or None to lead."""

        def abort(_: Callable[[], None]) -> trio.lowlevel.Abort:
            idle.remove(self)
            return trio.lowlevel.Abort.SUCCEEDED

        self._task = trio.lowlevel.current_task()
        idle.append(self)
        await trio.lowlevel.wait_task_rescheduled(abort)
        return self._assigned

    def wake(self, assigned: PooledConnection | None) -> None:
        """Give it work; it is no longer in the list of idle tasks."""
        assert self._task is not None
        self._assigned = assigned
        trio.lowlevel.reschedule(self._task)


@coroutine
def _go_on(connection: PooledConnection, trap: object) -> Generator[object, Any, bool]:
    """Continue a coroutine in this task from a trap of trio's: True once it is parked, False once it has ended."""
    send, waits = connection.coroutine.send, connection.waits
    try:
        while trap is not _PARKED:
            waits.count += 1
            value = yield trap
            trap = send(value)
    except StopIteration:
        return False
    return True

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

Connections that are ready together form a cohort, and take turns at each stage of their requests (see `stages`). A request
that has waited rejoins at its next stage: the first task that gets there runs all that were woken in the same turn. If a
connection's last request waited, it gets a task of its own for the operation, and the leader goes on.

A connection whose last request had to wait, and was nearly alone, is not parked: its next request will probably wait too, so
its task keeps waiting for it. That saves a single writer the change of leaders.

Parking and stages are traps of our own: the coroutine yields them, and they are handled here. All other traps are passed on
to trio, from the task that runs the coroutine. Trio requires that a coroutine does not change tasks while a cancel scope or
a nursery is open in it. That holds, since it changes tasks only at our traps. Its context variables move with it.

Rejected: callbacks that parse and answer simple requests and wake a task for the rest (two ways to serve a request, of which
the tests would mostly see one); running coroutines with another task's identity (trio's internals).

Invariants:
- A coroutine is run by one task at a time, and parks or enters a stage only where no cancel scope is open around it.
- There is one leader, as long as the pool runs.
- Every coroutine that was handed to `add` has ended or been closed when `close()` returns.
"""

from __future__ import annotations

import select
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Generator
from contextvars import copy_context
from enum import Enum, auto
from types import coroutine
from typing import Any, Final

import trio

from proxy.http.stages import COHORT_MIN, OPERATE, RECEIVE, STAGE_COUNT

READY_MAX: Final = 64
"""Connections served before the rest of the process gets its turn."""
IDLE_MAX: Final = 64
"""Idle tasks that are kept for the next request that has to wait."""

_PARKED: Final = object()


class _Job(Enum):
    """What a task does if it is not given a connection."""

    LEAD = auto()
    RUN_STAGES = auto()


@coroutine
def park() -> Generator[object, None, None]:
    """Wait until the connection's socket has something to read. Only in a coroutine that a `TaskPool` runs."""
    yield _PARKED


class Waits:
    """How often a coroutine has waited for something of trio's: by that it can tell whether a request did."""

    __slots__ = ("count", "expected", "in_cohort")

    def __init__(self) -> None:
        self.count = 0
        self.expected = False
        """Its last request waited, so the next one probably will."""
        self.in_cohort = False
        """Enough other connections were ready when it was last unparked, or will wait together with it."""


class PooledConnection:
    """A connection in a `TaskPool`: its socket, and the coroutine that serves it (`life`, the argument's released name)."""

    __slots__ = ("context", "coroutine", "fd", "parked", "waits", "watched")

    def __init__(self, fd: int, waits: Waits, life: Coroutine[Any, Any, None]) -> None:
        self.fd = fd
        self.waits = waits
        self.coroutine = life
        self.context = copy_context()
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
        self._stages: list[deque[PooledConnection]] = [deque() for _ in range(STAGE_COUNT)]
        """The connections that are ready to run each stage."""
        self._stages_due = False
        """A task is about to run them."""
        nursery.start_soon(self._work, _Job.LEAD)

    def add(self, fd: int, waits: Waits, serve: Coroutine[Any, Any, None]) -> None:
        """Serve one more connection: run `serve` once its socket has something to read, and count its waits."""
        connection = self._connections[fd] = PooledConnection(fd, waits, serve)
        self._watch(connection)

    def close(self) -> None:
        """Close every coroutine that is parked; after the nursery has ended. Idempotent."""
        for connection in list(self._connections.values()):
            connection.context.run(connection.coroutine.close)
        self._connections.clear()
        self._epoll.close()

    async def _work(self, job: PooledConnection | _Job) -> None:
        """One task: does its job, stays with a connection that has to wait, and is then idle until it is woken."""
        worker = _Worker()
        while True:
            if isinstance(job, PooledConnection):
                await self._follow(job, None)
            elif job is _Job.LEAD:
                await (await self._lead())
            else:
                self._stages_due = False
                if following := self._run_stages():
                    await following
            if not self._stages_due and any(self._stages):
                self._stages_due = True
                job = _Job.RUN_STAGES
                await trio.lowlevel.cancel_shielded_checkpoint()  # the other tasks of this turn add theirs
            elif len(self._idle) < IDLE_MAX:
                job = await worker.wait(self._idle)
            else:
                return

    async def _lead(self) -> Awaitable[None]:
        """Serve ready connections until one has to wait, and have another task lead then. Returns as `_run_stages`."""
        epoll, connections, ready = self._epoll, self._connections, self._stages[RECEIVE]
        while True:
            await trio.lowlevel.wait_readable(epoll.fileno())
            events = epoll.poll(0, READY_MAX)
            in_cohort = len(events) >= COHORT_MIN
            for fd, _ in events:
                connection = connections.get(fd)
                if connection is None:  # see `_ended`
                    continue
                if connection.parked:
                    connection.parked = False
                    connection.waits.in_cohort = in_cohort or connection.waits.expected
                    ready.append(connection)
                elif connection.watched:  # a task serves it already and reads its socket until it is parked again
                    epoll.unregister(fd)
                    connection.watched = False
            if following := self._run_stages():
                self._assign(_Job.LEAD)
                return following

    def _run_stages(self) -> Awaitable[None] | None:
        """Run the ready connections, stage by stage. If one has to wait, this task must await the result at once."""
        stages = self._stages
        while any(stages):
            for ready in filter(None, stages):
                operating = ready is stages[OPERATE]
                while ready:
                    connection = ready.popleft()
                    if operating and connection.waits.expected:
                        self._assign(connection)  # all start in one turn, so what they send to devices shares a frame
                        continue
                    try:
                        trap = connection.context.run(connection.coroutine.send, None)
                    except StopIteration:
                        self._ended(connection)
                        continue
                    if type(trap) is int:
                        stages[trap].append(connection)
                    elif trap is _PARKED:
                        self._park(connection)
                    else:
                        self._hand_over(ready)
                        return self._follow(connection, trap)
        return None

    def _hand_over(self, ready: deque[PooledConnection]) -> None:
        """Leave all to other tasks. The rest of this stage will probably wait too, so each gets its own."""
        while ready:
            self._assign(ready.popleft())
        if not self._stages_due and any(self._stages):
            self._stages_due = True
            self._assign(_Job.RUN_STAGES)

    @coroutine
    def _follow(self, connection: PooledConnection, trap: object) -> Generator[object, Any, None]:
        """Run a connection in this task until it parks, enters a stage or ends. `trap`: what it waits for already."""
        run, send, waits = connection.context.run, connection.coroutine.send, connection.waits
        try:
            if trap is None:
                trap = run(send, None)
            while trap is not _PARKED:
                if type(trap) is int:
                    self._stages[trap].append(connection)
                    return
                waits.count += 1
                trap = run(send, (yield trap))
        except StopIteration:
            self._ended(connection)
        except BaseException:
            self._ended(connection)
            raise
        else:
            self._park(connection)

    def _assign(self, job: PooledConnection | _Job) -> None:
        """Have another task do this."""
        if self._idle:
            self._idle.pop().wake(job)
        else:
            self._nursery.start_soon(self._work, job)

    def _park(self, connection: PooledConnection) -> None:
        connection.parked = True
        if not connection.watched:
            self._watch(connection)

    def _watch(self, connection: PooledConnection) -> None:
        self._epoll.register(connection.fd, select.EPOLLIN)
        connection.watched = True

    def _ended(self, connection: PooledConnection) -> None:
        """Forget a connection whose socket is closed.

        Epoll still reports its number while a child process that is starting holds a copy.
        """
        if self._connections.get(connection.fd) is connection:
            del self._connections[connection.fd]


class _Worker:
    """One task of the pool, while it is idle."""

    __slots__ = ("_assigned", "_task")

    def __init__(self) -> None:
        self._assigned: PooledConnection | _Job = _Job.LEAD
        self._task: trio.lowlevel.Task | None = None

    async def wait(self, idle: list[_Worker]) -> PooledConnection | _Job:
        """Wait until woken; -> its next job."""

        def abort(_: Callable[[], None]) -> trio.lowlevel.Abort:
            idle.remove(self)
            return trio.lowlevel.Abort.SUCCEEDED

        self._task = trio.lowlevel.current_task()
        idle.append(self)
        await trio.lowlevel.wait_task_rescheduled(abort)
        return self._assigned

    def wake(self, assigned: PooledConnection | _Job) -> None:
        """Give it work; it is no longer in the list of idle tasks."""
        assert self._task is not None
        self._assigned = assigned
        trio.lowlevel.reschedule(self._task)

"""One place where all connections of a process wait: sockets that are ready are served by callbacks, not by tasks.

Problem: a proxy talks to a dozen devices, a storage process to a dozen proxies. With a task for each connection, every
wake-up of a socket costs about 8 us in the event loop (registering with epoll, suspending, resuming) before it does
anything, and each device's requests leave in a system call of their own, whenever its task comes to run.

Idea: the hub has an epoll of its own in which each socket is registered once and stays. trio waits for that one descriptor;
when it is readable one task serves every ready socket by calling its handler. Output is collected: what was queued while
the event loop ran its tasks is sent at the end of that turn, right before trio looks for input (the documented instrument
hook `before_io_wait`), one send for each connection that has something. Nobody is woken for it.

Measured (16 sockets ready at once, each sent to and read): 1.0 us a socket on top of its two system calls, where a task for
each socket takes 6.6 us. With a single socket the two cost the same.

Rejected: a reader and a writer task for each connection (above); a flusher task (one more turn of the loop for each batch,
and an epoll call for that turn); threads.

`Hub` says what connections need of it, so that a simulation can serve those of a whole cluster without a kernel; `EpollHub`
is the one described here.

Handlers never block and raise nothing but bugs: those end `run()`, since a process that has lost track of its requests must
not go on. `ticks` count about every TICK_S for time-outs of many requests at once: cheaper than a deadline for each.
While no time-out is near, the hub rests and reads the ticks off the clock. A stall of this process counts as one tick or one
rest at most, so that devices are not blamed for it. Between rests only those who have something due are called, so one
transfer does not cost a call for each device of the cluster.
"""

from __future__ import annotations

import select
from collections.abc import Callable
from time import perf_counter
from typing import Protocol, TypeVar

import outcome
import trio

from storage_node.polling import next_poll_s
from storage_node.wire.threads import Threads

TICK_S = 0.05
"""How often on_tick callbacks run: the precision of time-outs on the wire."""
REST_S = 1.0
"""How often they run while none of them has anything due sooner."""
REST_TICKS = round(REST_S / TICK_S)
STAY_S = 0.015
"""The longest that a hub waits for further writes without giving the event loop a turn."""
_EVENTS_MAX = 64
"""Sockets served before the rest of the process gets its turn."""

Result = TypeVar("Result")

READABLE = select.EPOLLIN
WRITABLE = select.EPOLLOUT


class Handler(Protocol):
    """What the hub calls when a socket is ready."""

    def on_ready(self, events: int) -> None:
        """`events` is READABLE, WRITABLE or both; errors and hang-ups are reported as READABLE."""
        ...


class Hub(Protocol):
    """Serves connections for as long as `run()` runs. All methods belong to the thread of that trio run."""

    @property
    def ticks(self) -> int:
        """Counts up about every TICK_S while the hub runs."""
        ...

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None: ...

    def close(self) -> None:
        """Let go of what it holds. After run() has ended; idempotent."""
        ...

    def register(self, fd: int, handler: Handler, events: int = READABLE) -> None:
        """Serve a connection (by its transport's fileno()) from now on."""
        ...

    def change(self, fd: int, events: int) -> None:
        """Wait for other events on a registered connection."""
        ...

    def unregister(self, fd: int) -> None:
        """Serve a connection no more; before it is closed."""
        ...

    def call_later(self, function: Callable[[], None], *, first: bool = False) -> None:
        """Call it at the end of this turn of the event loop. It may send, and must not raise.

        A task that it wakes runs only with the next input or timer. `first`: what it queues joins this turn's frames.
        """
        ...

    def call_after_input(self, function: Callable[[], None]) -> bool:
        """For a handler: call it once all ready sockets are served, and send what it queues at once. It may wake tasks.

        Outside a handler nothing happens, and the result is False.
        """
        ...

    def add_tick(self, function: Callable[[], bool | None]) -> None:
        """Call it about every TICK_S. Once it returns True, the next call may take REST_S, unless it is added again."""
        ...

    def remove_tick(self, function: Callable[[], bool | None]) -> None:
        """Removing a function twice is harmless."""
        ...


class EpollHub(trio.abc.Instrument):
    """The kernel's sockets, by epoll. See Hub.

    A turn of the event loop costs a sixth of a lone commit. So after a commit the hub waits for the next one in its own
    epoll, while `may_stay` says that nothing else in the process is urgent. Timers and new connections wait up to STAY_S.
    """

    def __init__(self, may_stay: Callable[[], bool] | None = None) -> None:
        self._may_stay = may_stay
        self._epoll = select.epoll()
        self._handlers: dict[int, Handler] = {}
        self._later: list[Callable[[], None]] = []
        self._after_input: list[Callable[[], None]] | None = None
        self._on_tick: dict[Callable[[], bool | None], None] = {}
        self._awake: dict[Callable[[], bool | None], None] = {}
        """Those of them that want the next tick."""
        self._tick_wanted = trio.Event()
        self._failure: Exception | None = None
        self._threads: Threads | None = None
        self.running = False
        self._ticks = 0
        self._rests_since_s: float | None = None
        self._now_s: Callable[[], float] = trio.current_time

    @property
    def ticks(self) -> int:
        if self._rests_since_s is None:
            return self._ticks
        rested = round((self._now_s() - self._rests_since_s) / TICK_S)
        return self._ticks + min(rested, REST_TICKS)

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        if self.running:
            raise RuntimeError("the hub runs already")
        self.running = True
        trio.lowlevel.add_instrument(self)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._serve)
                nursery.start_soon(self._tick)
                task_status.started()
        finally:
            threads = self._threads
            self._threads = None
            self._after_input = None
            self.running = False
            if threads is not None:
                self.unregister(threads.fd)
                await threads.close()
            trio.lowlevel.remove_instrument(self)
            self._run_later()

    def close(self) -> None:
        self._epoll.close()

    def register(self, fd: int, handler: Handler, events: int = READABLE) -> None:
        self._epoll.register(fd, events)
        self._handlers[fd] = handler

    def change(self, fd: int, events: int) -> None:
        self._epoll.modify(fd, events)

    def unregister(self, fd: int) -> None:
        del self._handlers[fd]
        self._epoll.unregister(fd)

    def call_later(self, function: Callable[[], None], *, first: bool = False) -> None:
        if first:
            self._later.insert(0, function)
        else:
            self._later.append(function)

    def call_after_input(self, function: Callable[[], None]) -> bool:
        if self._after_input is None:
            return False
        self._after_input.append(function)
        return True

    def call_in_thread(self, work: Callable[[], Result], done: Callable[[outcome.Outcome[Result]], None]) -> bool:
        """Run `work` in a thread, and then `done` as by `call_after_input`. False: the hub does not run."""
        if not self.running:
            return False
        if self._threads is None:
            self._threads = Threads(self.call_after_input)
            self.register(self._threads.fd, self._threads)
        self._threads.start(work, done)
        return True

    def add_tick(self, function: Callable[[], bool | None]) -> None:
        self._on_tick[function] = self._awake[function] = None
        self._tick_wanted.set()

    def remove_tick(self, function: Callable[[], bool | None]) -> None:
        self._on_tick.pop(function, None)
        self._awake.pop(function, None)

    def before_io_wait(self, timeout: float) -> None:
        """trio's hook at the end of each turn."""
        if self._later:
            try:
                self._run_later()
            except Exception as error:  # trio would drop the hook and go on: the next tick raises it where it counts
                self._failure = error

    def _run_later(self) -> None:
        while self._later:
            later, self._later = self._later, []
            for function in later:
                function()

    async def _serve(self) -> None:
        poll, fd = self._epoll.poll, self._epoll.fileno()
        while True:
            await trio.lowlevel.wait_readable(fd)
            committed = self._handle(poll(0, _EVENTS_MAX))
            if committed and self._may_stay is not None and not trio.lowlevel.current_statistics().tasks_runnable:
                until_s = perf_counter() + STAY_S
                while committed and (left_s := until_s - perf_counter()) > 0 and self._may_stay():
                    committed = self._handle(poll(left_s, _EVENTS_MAX))

    def _handle(self, ready: list[tuple[int, int]]) -> bool:
        """Serve these sockets; whether a handler asked for a call after the input."""
        after_input = self._after_input = []
        for fd, events in ready:
            handler = self._handlers.get(fd)
            if handler is not None:
                handler.on_ready(events if events in (READABLE, WRITABLE) else _plain(events))
        for function in after_input:  # each may add another
            function()
            self._run_later()
        self._after_input = None
        return bool(after_input)

    async def _tick(self) -> None:
        self._now_s = trio.lowlevel.current_clock().current_time
        may_rest, all_called_tick = True, 0
        while True:
            if may_rest:
                await self._rest()
            if not may_rest or self._tick_wanted.is_set():
                await trio.sleep(TICK_S)
                self._ticks += 1
                self._tick_wanted = trio.Event()
            if self._failure is not None:
                raise self._failure
            call_all = may_rest or not self._awake or self._ticks - all_called_tick >= REST_TICKS
            if call_all:
                all_called_tick = self._ticks
            due = list(self._on_tick if call_all else self._awake)
            self._awake = {}
            for function in due:
                if not function() and function in self._on_tick:
                    self._awake[function] = None
            may_rest = call_all and not self._awake

    async def _rest(self) -> None:
        self._rests_since_s = self._now_s()
        try:
            with trio.move_on_at(next_poll_s(REST_S)):
                await self._tick_wanted.wait()
        finally:
            self._ticks = self.ticks
            self._rests_since_s = None


def _plain(events: int) -> int:
    plain = events & (READABLE | WRITABLE)
    if events & ~(READABLE | WRITABLE):
        plain |= READABLE
    return plain

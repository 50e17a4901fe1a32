"""One task that serves all pipes of an event loop, by callbacks.

Problem: a guest's request wakes the writer four times, for the request and for three replies. Waking a task costs several
times as much as the work that follows.

Idea: the pipes' sockets are in an epoll of their own, which one task watches. Once awake, it goes on by itself: it calls the
pipes whose sockets are ready, sends all that they have queued, and waits for more.

Invariants:
- It waits on sockets alone, and only while no other task is known to have work.
- After its slice of time it begins no further round. So timers and other sockets are late by little more than that.
- The slice is shortest after another task has had work, because more is likely to follow. It then doubles, up to a limit.
- What a pipe has queued is pushed before the poller or the event loop waits.
"""

from __future__ import annotations

import select
import time
from collections.abc import Callable
from typing import Final

import trio

_SLICE_S_MIN: Final = 0.002
"""The poller waits for half a slice between rounds, and the shortest wait of epoll is 1 ms."""
_SLICE_S_MAX: Final = 0.016
"""It spans several flushes, so that a guest's requests seldom wait for a turn of the event loop."""


class Poller(trio.abc.Instrument):
    """Calls pipes when their sockets are ready, and when their queues are to be sent. Callbacks must not raise."""

    def __init__(self) -> None:
        self.due: list[Callable[[], None]] = []
        """Each sends one pipe's queue. They are called once, the last one first."""
        self.scratch = memoryview(bytearray(256 << 10))
        """A buffer for receiving, which any pipe may use until it next waits or calls others."""
        self._slice_s = _SLICE_S_MIN
        self._epoll = select.epoll()
        self._callbacks: dict[int, Callable[[int], None]] = {}
        self._token = trio.lowlevel.current_trio_token()
        self._has_other_work = False
        self._task = trio.lowlevel.spawn_system_task(self._run)

    def watch(self, descriptor: int, events: int, on_ready: Callable[[int], None]) -> None:
        """Call `on_ready` with a socket's events while it has any of these. Set them to 0 before the socket is closed."""
        if not events:
            del self._callbacks[descriptor]
            self._epoll.unregister(descriptor)
        elif descriptor in self._callbacks:
            self._epoll.modify(descriptor, events)
        else:
            self._epoll.register(descriptor, events)
            self._callbacks[descriptor] = on_ready

    def call_soon(self, function: Callable[[], object]) -> None:
        """Call a function in the next turn of the event loop. A callback in `due` can wake tasks only in this way."""
        self._has_other_work = True
        self._token.run_sync_soon(function)

    def before_io_wait(self, timeout: float) -> None:
        """Send what tasks have queued. Trio calls this once in each turn of its loop, with 0 if a task can run."""
        self._has_other_work = not timeout
        self._push()

    def task_scheduled(self, task: trio.lowlevel.Task) -> None:
        """Note that a task can run."""
        if task is not self._task:
            self._has_other_work = True
            self._slice_s = _SLICE_S_MIN

    def _push(self) -> None:
        while self.due:
            self.due.pop()()

    async def _run(self) -> None:
        """Serve the sockets until the event loop ends."""
        while True:
            await trio.lowlevel.wait_readable(self._epoll)
            self._serve_slice()

    def _serve_slice(self) -> None:
        """Serve rounds of ready sockets, until they are quiet, another task has work, or the time is over."""
        callbacks = self._callbacks
        slice_s = self._slice_s
        self._slice_s = min(2 * slice_s, _SLICE_S_MAX)
        end_s = time.monotonic() + slice_s
        wait_s = 0.0
        while ready := self._epoll.poll(wait_s):
            for descriptor, events in ready:
                if descriptor in callbacks:  # an earlier callback may have closed it
                    callbacks[descriptor](events)
            self._push()
            if self._has_other_work or time.monotonic() > end_s:
                return
            wait_s = slice_s / 2


_POLLER: Final = trio.lowlevel.RunVar[Poller]("poller")


def current_poller() -> Poller:
    """Return this event loop's poller. The first call starts it."""
    try:
        return _POLLER.get()
    except LookupError:
        poller = Poller()
        _POLLER.set(poller)
        trio.lowlevel.add_instrument(poller)
        return poller

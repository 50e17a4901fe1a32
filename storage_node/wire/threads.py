"""Threads for the hub's blocking calls.

Problem: a call through trio's threads takes three turns of the event loop, which cost more than a commit. And a thread
that is woken through a Python lock finds the interpreter busy, and has to be woken a second time.

Idea: both directions use an eventfd. Writing to one releases the interpreter first, and the hub waits for the end of a
call as it waits for a socket.

Invariants: every call has a thread at once, so a disk that hangs holds up no other; `done` is called exactly once, in the
event loop's thread, and at the latest by `close`.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Callable
from functools import partial
from threading import Thread
from typing import Any, TypeVar

import outcome
import trio

Result = TypeVar("Result")


class Threads:
    """The hub's handler for `fd`. `defer` is its `call_after_input`."""

    def __init__(self, defer: Callable[[Callable[[], None]], bool]) -> None:
        self._defer = defer
        self._calls: deque[tuple[Callable[[], Any], Callable[[Any], None]]] = deque()
        self._ended: deque[Callable[[], None]] = deque()
        self._threads: list[Thread] = []
        self._running_count = 0
        self._calls_fd = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_SEMAPHORE)
        self.fd = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_SEMAPHORE)

    def start(self, work: Callable[[], Result], done: Callable[[outcome.Outcome[Result]], None]) -> None:
        """Call `work` in a thread, and then `done`."""
        if self._running_count == len(self._threads):
            thread = Thread(target=self._work, name="hub", daemon=True)
            thread.start()
            self._threads.append(thread)
        self._running_count += 1
        self._calls.append((work, done))
        os.eventfd_write(self._calls_fd, 1)

    def _work(self) -> None:
        while os.eventfd_read(self._calls_fd) and self._calls:
            work, done = self._calls.popleft()
            self._ended.append(partial(done, outcome.capture(work)))
            del work, done  # an idle thread must not keep a batch in memory
            os.eventfd_write(self.fd, 1)

    def on_ready(self, events: int = 0) -> None:
        """One call has ended."""
        os.eventfd_read(self.fd)
        self._running_count -= 1
        if not self._defer(self._deliver):
            self._deliver()

    def _deliver(self) -> None:
        self._ended.popleft()()

    async def close(self) -> None:
        """Wait for the calls that are under way, even if cancelled, and end the threads."""
        with trio.CancelScope(shield=True):
            while self._running_count:
                await trio.lowlevel.wait_readable(self.fd)
                self.on_ready()
        while self._ended:  # the hub has failed before it made the deferred calls
            self._deliver()
        os.eventfd_write(self._calls_fd, len(self._threads))
        for thread in self._threads:
            thread.join()
        os.close(self._calls_fd)
        os.close(self.fd)

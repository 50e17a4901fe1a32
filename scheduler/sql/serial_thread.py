"""Runs blocking functions one after the other in one worker thread.

Problem: SQLite runs one transaction at a time. With `trio.to_thread`, each waiting transaction holds a thread, and those
wake each other to pass the connection on. That costs more than a short transaction.

Idea: the functions wait in a queue. One thread of trio's cache works through it, and goes back when it is empty.

Invariant: a cancelled caller's function either never begins, or is waited for to its end.
"""

from __future__ import annotations

import contextvars
import threading
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

import outcome
import trio
from trio.lowlevel import Abort, Task, TrioToken

T = TypeVar("T")


class SerialThread:
    """A queue of blocking functions. They must not wait for each other."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._waiting: OrderedDict[Task, tuple[TrioToken, Callable[[], Any]]] = OrderedDict()
        self._is_working = False

    async def run(self, work: Callable[[], T]) -> T:
        """Return what `work` returns, or raise what it raises."""
        await trio.lowlevel.checkpoint_if_cancelled()
        task = trio.lowlevel.current_task()
        with self._lock:
            if not self._is_working:
                trio.lowlevel.start_thread_soon(self._work, lambda _: None)
                self._is_working = True
            self._waiting[task] = trio.lowlevel.current_trio_token(), partial(contextvars.copy_context().run, work)

        def abort(_: object) -> Abort:
            with self._lock:
                return Abort.SUCCEEDED if self._waiting.pop(task, None) else Abort.FAILED

        result: T = await trio.lowlevel.wait_task_rescheduled(abort)
        return result

    def _work(self) -> None:
        while True:
            with self._lock:
                if not self._waiting:
                    self._is_working = False
                    return
                task, (token, work) = self._waiting.popitem(last=False)
            with suppress(trio.RunFinishedError):
                token.run_sync_soon(trio.lowlevel.reschedule, task, outcome.capture(work))

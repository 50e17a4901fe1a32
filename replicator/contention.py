"""Slows background work while other processes want the processor.

Idea: the kernel counts how long a thread was ready to run and had to wait. That time may be only a share of each second.
On a machine with spare processors it is near zero, and nothing is slowed. A pause ends early when a processor falls idle.

Rejected: a higher niceness. It would hold for the whole process, and so for repairs too.

Source: Documentation/scheduler/sched-stats.rst of Linux, and proc_stat(5).
"""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import Final

import trio

from replicator.pace import Bucket

WAITING_SHARE: Final = 0.15
_READ_INTERVAL_S: Final = 0.005
_IDLE_CHECK_S: Final = 0.1
_IDLE_SHARE: Final = 0.7
"""Of one processor, between two checks."""
_COUNTED_S_MAX: Final = 0.3
"""The counted time of one reading: after a long break, the rest was other daemons' work."""


def run_queue_s() -> float:
    """How long this thread has waited for a processor; 0 if the kernel does not say."""
    try:
        return int(Path("/proc/thread-self/schedstat").read_bytes().split()[1]) / 1e9
    except OSError:
        return 0.0


def idle_s() -> float:
    """How long the processors that this thread may use have been idle, in all; 0 if the kernel does not say."""
    try:
        own = {b"cpu%d" % number for number in os.sched_getaffinity(0)}
        lines = [line.split() for line in Path("/proc/stat").read_bytes().splitlines() if line.startswith(b"cpu")]
    except OSError:
        return 0.0
    return sum(int(words[4]) for words in lines if words[0] in own) / os.sysconf("SC_CLK_TCK")


class Contention:
    """Shared by the tasks of one daemon."""

    def __init__(self, waited_s: Callable[[], float] = run_queue_s, idled_s: Callable[[], float] = idle_s) -> None:
        self._idled_s = idled_s
        self._pausing = trio.Lock()
        self._waited_s = waited_s
        self._last_s = waited_s()
        self._read_s = 0.0
        self._bucket = Bucket(WAITING_SHARE, 0.0)

    async def back_off(self) -> None:
        """Wait before the next piece of work, if the processors are busy."""
        before_s, now_s = self._last_s, trio.current_time()
        if now_s >= self._read_s + _READ_INTERVAL_S:
            self._last_s = self._waited_s()
            self._read_s = now_s
        if wait_s := self._bucket.take(min(self._last_s - before_s, _COUNTED_S_MAX), now_s):
            await self._pause(now_s + wait_s, self._bucket)

    async def _pause(self, until_s: float, bucket: Bucket) -> None:
        """One task at a time watches the processors. A new bucket forgives what all of them owe."""
        async with self._pausing:
            while self._bucket is bucket and trio.current_time() + _IDLE_CHECK_S < until_s:
                before_s, began_s = self._idled_s(), trio.current_time()
                await trio.sleep(_IDLE_CHECK_S)
                if self._idled_s() - before_s >= _IDLE_SHARE * (trio.current_time() - began_s):
                    self._bucket = Bucket(WAITING_SHARE, trio.current_time())
        if self._bucket is bucket:
            await trio.sleep_until(until_s)

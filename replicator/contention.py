"""Slows background work while other processes want the processor.

Idea: the kernel counts how long a thread was ready to run and had to wait. That time may be only a share of each second.
On a machine with spare processors it is near zero, and nothing is slowed.

Rejected: a higher niceness. It would hold for the whole process, and so for repairs too.

Source: Documentation/scheduler/sched-stats.rst of Linux.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final

import trio

from replicator.pace import Bucket

WAITING_SHARE: Final = 0.15
_READ_INTERVAL_S: Final = 0.005
_COUNTED_S_MAX: Final = 0.3
"""The counted time of one reading: after a long break, the rest was other daemons' work."""


def run_queue_s() -> float:
    """How long this thread has waited for a processor; 0 if the kernel does not say."""
    try:
        return int(Path("/proc/thread-self/schedstat").read_bytes().split()[1]) / 1e9
    except OSError:
        return 0.0


class Contention:
    """Shared by the tasks of one daemon."""

    def __init__(self, waited_s: Callable[[], float] = run_queue_s) -> None:
        self._waited_s = waited_s
        self._last_s = waited_s()
        self._read_s = 0.0
        self._bucket = Bucket(WAITING_SHARE, 0.0)

    async def back_off(self) -> None:
        """Wait before the next piece of work, if the processors are busy."""
        before_s, now_s = self._last_s, trio.current_time()
        if now_s >= self._read_s + _READ_INTERVAL_S:
            self._last_s, self._read_s = self._waited_s(), now_s
        if wait_s := self._bucket.take(min(self._last_s - before_s, _COUNTED_S_MAX), now_s):
            await trio.sleep(wait_s)

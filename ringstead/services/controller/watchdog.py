"""Ends a controller's process when its lease runs out.

Problem: a frozen controller wakes up in the middle of its work, long after another has taken over. Cancelling its tasks is
no remedy: a cancelled build removes its VM, which the successor may have finished.

Idea: the process ends without any cleanup, as in a crash. A kernel timer backs that up. Its signal kills a process that
hangs, and one that was stopped before it runs another instruction.
"""

from __future__ import annotations

import os
import signal
import sys
from typing import Final, NoReturn

import structlog

log = structlog.get_logger("ringstead.controller")

SWITCH_S: Final = 0.001
"""A renewal needs the GIL dozens of times, and waits this long for a busy thread each time. Python's default is 5 ms."""


class Watchdog:
    """Has the kernel kill this process if it hangs beyond its lease. It takes SIGALRM."""

    def arm(self, within_s: float) -> None:
        """Have the kernel kill the process after this time, unless this is called again."""
        sys.setswitchinterval(SWITCH_S)
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.setitimer(signal.ITIMER_REAL, max(within_s, 1e-3))  # 0 would stop the timer

    def disarm(self) -> None:
        """Stop the timer, because the process holds no lease any more."""
        signal.setitimer(signal.ITIMER_REAL, 0)

    def end(self, reason: str) -> NoReturn:
        """Log the reason and exit at once."""
        try:
            log.error("service ends", reason=reason)
            print(f"ringstead: {reason}", file=sys.stderr, flush=True)
        finally:
            os._exit(1)

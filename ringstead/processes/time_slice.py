"""How long the kernel lets a thread run while others wait for its core.

From Linux 6.12 on, a thread that wakes up interrupts one with a longer slice. Their shares of the processor stay the same.
The default is 0.7 to 3 ms, by the number of cores. Earlier kernels ignore the wish.

Source: sched_setattr(2).
"""

from __future__ import annotations

import ctypes
import os
import platform
import struct
from typing import Final

_SYS_SCHED_SETATTR: Final = {"x86_64": 314, "aarch64": 274}
_ATTRIBUTES: Final = struct.Struct("=IIQiIQQQ")
"""Size, policy, flags, niceness, priority, runtime, deadline and period."""


def ask_for_slice(slice_s: float) -> None:
    """Set the slice of this thread, and of those that it starts. Where that is impossible, nothing happens."""
    number = _SYS_SCHED_SETATTR.get(platform.machine())
    if number is None or os.sched_getscheduler(0) != os.SCHED_OTHER:
        return
    niceness = os.getpriority(os.PRIO_PROCESS, 0)
    attributes = _ATTRIBUTES.pack(_ATTRIBUTES.size, os.SCHED_OTHER, 0, niceness, 0, round(slice_s * 1e9), 0, 0)
    ctypes.CDLL(None).syscall(ctypes.c_long(number), ctypes.c_long(0), attributes, ctypes.c_long(0))

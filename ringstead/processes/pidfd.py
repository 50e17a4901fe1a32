"""Process descriptors, also in builds of Python that lack them, such as conda-forge's.

Those were compiled with old kernel headers, so the system calls are made by number there.
"""

from __future__ import annotations

import os
import signal
from typing import Final

_SYS_PIDFD_SEND_SIGNAL: Final = 424
_SYS_PIDFD_OPEN: Final = 434
"""From asm-generic/unistd.h; x86 has the same."""


def pidfd_open(pid: int) -> int:
    """See `os.pidfd_open`."""
    return os.pidfd_open(pid) if hasattr(os, "pidfd_open") else _syscall(_SYS_PIDFD_OPEN, pid, 0)


def pidfd_send_signal(descriptor: int, number: int) -> None:
    """See `signal.pidfd_send_signal`."""
    if hasattr(signal, "pidfd_send_signal"):
        signal.pidfd_send_signal(descriptor, number)
    else:
        _syscall(_SYS_PIDFD_SEND_SIGNAL, descriptor, number, 0, 0)


def _syscall(*arguments: int) -> int:
    import ctypes

    result: int = ctypes.CDLL(None, use_errno=True).syscall(*map(ctypes.c_long, arguments))
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result

"""What every service process does around its work: die with its supervisor, say when it is ready, stop when asked.

Problem: a supervisor that is killed with SIGKILL can tidy up nothing, and services that outlive it hold devices and ports
against the next start.

Idea: the kernel does it. A supervised child asks for SIGKILL at its parent's death (`PR_SET_PDEATHSIG`) as its first
act, then looks whether the parent that started it is still the parent, which closes the race of a death before the call.
The store is made for being killed at any instruction, so SIGKILL is safe, and it is certain even for a child that hangs.
Readiness is one line on a pipe whose number comes in the environment, so a supervisor needs neither polling nor a port.

Rejected: an end-of-file on a pipe to tell children of the supervisor's death (a hung child does not read it); process
groups killed by a wrapper (the wrapper dies just the same); cgroups (they want root or systemd).

Invariants:
- The signal is bound to the death of the *thread* that started the child, so supervisors start children from their main
  thread.
- Children live in process groups of their own: a Ctrl-C at the terminal reaches the supervisor, which stops them in order.
"""

from __future__ import annotations

import contextlib
import ctypes
import gc
import os
import signal
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from typing import Final

import trio

from ringstead.processes.heap import manage_heap
from storage_node.polling import poll_in_step

PARENT_VARIABLE: Final = "RINGSTEAD_PARENT_PID"
READY_VARIABLE: Final = "RINGSTEAD_READY_FD"
SETTINGS_VARIABLE: Final = "RINGSTEAD_PARENT_SETTINGS"
"""In TOML, for a child that must have the settings with which its parent runs."""
READY_LINE: Final = b"ready\n"
STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)

_PR_SET_PDEATHSIG: Final = 1
_PR_GET_PDEATHSIG: Final = 2
_TERMINAL_S: Final = 10.0
"""How often a process that was started in a terminal looks whether it still has one."""
_GC_THRESHOLDS: Final = (50_000, 20, 100)
"""Requests make few cycles; collecting after every 700 allocations, the default, costs a tenth of the throughput."""


class Stop:
    """The wish that the process end: an event for tasks to wait for."""

    def __init__(self, read_settings: Callable[[], object] = lambda: None) -> None:
        self._event = trio.Event()
        self.read_settings = read_settings
        """The service's settings as its file has them now. Raises ConfigError."""
        self.on_hangup: Callable[[], None] | None = None
        """What SIGHUP is for, in a service that can read files again. None: it asks for the end. See `run_until_stopped`."""

    def set(self) -> None:
        self._event.set()

    @property
    def asked(self) -> bool:
        return self._event.is_set()

    async def wait(self) -> None:
        """Wait until the end is asked for."""
        await self._event.wait()


def tie_to_supervisor() -> None:
    """End this process with the supervisor that started it, if one did. Call it before anything else is opened."""
    parent = os.environ.pop(PARENT_VARIABLE, "")
    if not parent:
        return
    die_with_parent(int(parent))


def is_supervised() -> bool:
    """Whether this process is tied to a supervisor, which starts it again if it ends. For the main thread."""
    number = ctypes.c_int()
    ctypes.CDLL(None).prctl(_PR_GET_PDEATHSIG, ctypes.byref(number), 0, 0, 0)
    return number.value == signal.SIGKILL


def die_with_parent(parent: int) -> None:
    """Have the kernel kill this process when its parent, which ought to be `parent`, ends. Raises OSError."""
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0) != 0:
        raise OSError(ctypes.get_errno(), "prctl(PR_SET_PDEATHSIG)")
    if os.getppid() != parent:
        sys.exit(0)


def take_ready_pipe() -> Callable[[], None]:
    """The function that tells the supervisor, once, that this process is ready; does nothing without one."""
    number = os.environ.pop(READY_VARIABLE, "")
    if not number:
        return lambda: None
    pipe = os.fdopen(int(number), "wb", buffering=0)
    os.set_inheritable(pipe.fileno(), False)

    def announce() -> None:
        with contextlib.suppress(OSError):  # a supervisor that has gone needs no telling
            pipe.write(READY_LINE)
        pipe.close()

    return announce


def settle() -> None:
    """Exempt all present objects from garbage collection.

    Call it once everything is loaded: what is there then lives for good.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(*_GC_THRESHOLDS)


def has_terminal() -> bool:
    """Whether the process can be reached from a terminal; a closed one is none."""
    try:
        os.close(os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY | os.O_CLOEXEC))
    except OSError:
        return False
    return True


def run_until_stopped(
    main: Callable[[Stop], Awaitable[None]], read_settings: Callable[[], object] = lambda: None
) -> None:
    """Run a service; SIGTERM, SIGINT and SIGHUP ask it to stop in order, a second one breaks it off.

    Where `Stop.on_hangup` is set, SIGHUP calls that instead, unless it comes because the terminal was closed in which the
    process was started: that ends a program that runs in the foreground, as it always did.
    """

    async def outer() -> None:
        poll_in_step(os.getppid() if is_supervised() else os.getpid(), time.monotonic())
        stop = Stop(read_settings)
        in_terminal = signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN and has_terminal()
        with trio.open_signal_receiver(*STOP_SIGNALS) as signals:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)  # a restart in place has blocked them
            async with trio.open_nursery() as nursery:

                async def listen() -> None:
                    async for number in signals:
                        terminal_closed = in_terminal and not has_terminal()
                        if number == signal.SIGHUP and stop.on_hangup is not None and not terminal_closed:
                            stop.on_hangup()
                            continue
                        if stop.asked:
                            nursery.cancel_scope.cancel()
                        stop.set()

                async def follow_terminal() -> None:
                    """A process that outlived its terminal gets SIGHUP for one reason only: to read its files again."""
                    nonlocal in_terminal
                    while in_terminal:
                        await trio.sleep(_TERMINAL_S)
                        in_terminal = has_terminal()

                nursery.start_soon(listen)
                nursery.start_soon(follow_terminal)
                nursery.start_soon(manage_heap)
                await main(stop)
                nursery.cancel_scope.cancel()

    trio.run(outer)


@contextlib.contextmanager
def one_failure() -> Iterator[None]:
    """Out of an exception group that holds one failure, raise that failure: it is the one to explain."""
    try:
        yield
    except BaseExceptionGroup as group:
        leaf: BaseException = group
        while isinstance(leaf, BaseExceptionGroup) and len(leaf.exceptions) == 1:
            leaf = leaf.exceptions[0]
        if leaf is group:
            raise
        raise leaf from None

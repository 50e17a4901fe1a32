"""Lets pure work on a template give way to the controller's event loop.

Problem: most evaluations take microseconds and some take seconds, and the text does not tell which. A thread alone is no
remedy: each time the loop gives up the GIL, as for every row that it reads, it waits milliseconds to get it back.

Idea: the work calls `pace` as it goes. Under `briefly`, in the loop, that ends it once it has proved expensive, and the
caller starts it again elsewhere. Under `with_rests`, in a thread, it rests for half of the time, so that the loop runs
at half its speed or better. Anywhere else `pace` does nothing.

Invariant: paced work can be stopped at any `pace` and started again, with the same result.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Final, Protocol, TypeVar

from scheduler.errors import RequestError

T = TypeVar("T")

BRIEF_S: Final = 0.03
BRIEF_BYTES: Final = 2 << 20
"""Work is announced before it is done. More than this may not end within `BRIEF_S`."""
SLICE_S: Final = 0.01
"""A thread works for about this long. Then it rests for as long as it has worked."""
CPU_S_MAX: Final = 30.0
"""The largest stacks that the limits allow take a few seconds."""


class Overrun(BaseException):
    """Nobody's: the work has used up its time. No `except Exception` inside the work may stop it."""


class Compute(Protocol):
    """Runs one project's paced work where it holds up nobody else."""

    async def __call__(self, work: Callable[[], T], /) -> T: ...


class _Brief:
    """The pacer of work in the event loop. A call raises Overrun once the work has proved expensive."""

    def __init__(self) -> None:
        self._left_bytes = BRIEF_BYTES
        self._end_s = time.monotonic() + BRIEF_S
        self._end_cpu_s = time.thread_time() + BRIEF_S

    def __call__(self, size_bytes: int) -> None:
        self._left_bytes -= size_bytes
        if self._left_bytes < 0:
            raise Overrun
        # The first clock is cheaper to read. The second does not count the time that other processes take.
        if time.monotonic() > self._end_s and time.thread_time() > self._end_cpu_s:
            raise Overrun


class _Resting:
    """The pacer of work in a thread. A call rests after each slice, and raises Overrun beyond `CPU_S_MAX`."""

    def __init__(self, rest: Callable[[float], None]) -> None:
        self._rest = rest
        self._rest_at_s = time.monotonic() + SLICE_S
        self._rested_cpu_s = time.thread_time()
        self._end_cpu_s = self._rested_cpu_s + CPU_S_MAX

    def __call__(self, size_bytes: int) -> None:
        if time.monotonic() < self._rest_at_s:
            return
        cpu_s = time.thread_time()
        if cpu_s > self._end_cpu_s:
            raise Overrun
        self._rest(cpu_s - self._rested_cpu_s)
        self._rested_cpu_s = cpu_s
        self._rest_at_s = time.monotonic() + SLICE_S


class _Current(threading.local):
    """Each thread's pacer, or None while it runs no paced work."""

    pacer: Callable[[int], None] | None = None


_current: Final = _Current()


def pace(size_bytes: int = 0) -> None:
    """Let the current pacer pause or stop this work if it is time. It may raise Overrun.

    `size_bytes` announces work that can't be interrupted, in the meter's measure.
    """
    if pacer := _current.pacer:
        pacer(size_bytes)


def paced(items: Iterable[T]) -> Iterator[T]:
    """Yield the items, and call `pace` before each."""
    for item in items:
        pace()
        yield item


def briefly(work: Callable[[], T]) -> T:
    """Run work in the event loop. Raises Overrun if it is too expensive for that."""
    return _run(work, _Brief())


def with_rests(work: Callable[[], T], rest: Callable[[float], None]) -> T:
    """Run work in a worker thread, which `rest` pauses for some seconds. Raises RequestError if it takes too long."""
    try:
        return _run(work, _Resting(rest))
    except Overrun:
        raise RequestError(f"the stack's values take more than {CPU_S_MAX:g} s to compute; split the stack") from None


def _run(work: Callable[[], T], pacer: Callable[[int], None]) -> T:
    """Run work with `pacer` as what `pace` calls in this thread."""
    _current.pacer = pacer
    try:
        return work()
    finally:
        _current.pacer = None

"""Bursts: a transfer stays in one thread for as long as its peers keep up.

Problem: a turn of the event loop and a hand-over to a thread for each piece of a body cost as much as moving its bytes. But
a thread that blocks on a socket belongs to whoever is at the other end, and needs timeouts and cancellation of its own.

Idea: a transfer is made of steps that never wait for a socket. The event loop collects the bytes of one step, and hands
that step to a thread. The thread goes on with further steps, and waits for sockets in between, as long as each step takes
less than `PATIENCE_S`. Then it returns, and the event loop waits under its usual timeouts. So a thread decides nothing:
whatever is slow, fails or ends is the event loop's business.

Rejected: blocking sockets that are shut down to cancel a thread (docs/decisions/transfers-run-in-bursts.md).

Invariants:
- At most `PATIENT_COUNT_MAX` threads of an event loop do more than one step, or wait for a socket.
- A burst notices cancellation within `PATIENCE_S`, unless a disk holds it up. `run` never leaves its thread behind.
- The event loop's own thread never waits here. The simulator runs bursts in that thread.
"""

from __future__ import annotations

import select
from collections.abc import Callable, Iterable
from math import inf
from threading import get_ident
from time import monotonic
from typing import Final, TypeVar

import trio

Result = TypeVar("Result")

PATIENCE_S: Final = 0.2
"""For one step of about 2 MiB: peers that are slower than 10 MB/s cost the event loop little."""
PATIENT_COUNT_MAX: Final = 16
"""Leaves most of trio's 40 threads to reads and single steps."""

_patient_count: Final = trio.lowlevel.RunVar[int]("patient bursts", 0)


class Burst:
    """What the work in a thread asks before it waits or goes on."""

    __slots__ = ("_deadline_s", "_loop_thread", "_patient")

    def __init__(self, patient: bool) -> None:
        self._patient = patient
        self._loop_thread = get_ident()
        self._deadline_s = inf

    def next_step(self) -> bool:
        """A step is done: whether another may begin. Raises trio.Cancelled."""
        self._deadline_s = monotonic() + PATIENCE_S
        return self.goes_on()

    def goes_on(self) -> bool:
        """Whether this step still has time. Raises trio.Cancelled."""
        if get_ident() == self._loop_thread:
            return self._patient
        trio.from_thread.check_cancelled()
        return self._patient and monotonic() < self._deadline_s

    def wait_readable(self, fd: int) -> bool:
        """Wait for a socket. False: return to the event loop. Raises trio.Cancelled."""
        return self._wait((fd,), select.POLLIN)

    def wait_writable(self, fds: Iterable[int]) -> bool:
        """Wait for one of these sockets. False: return to the event loop. Raises trio.Cancelled."""
        return self._wait(fds, select.POLLOUT)

    def _wait(self, fds: Iterable[int], event: int) -> bool:
        if get_ident() == self._loop_thread or not self.goes_on():
            return False
        poll = select.poll()
        for fd in fds:
            poll.register(fd, event)
        return bool(poll.poll(1000 * max(0.0, min(PATIENCE_S, self._deadline_s - monotonic()))))


class Bursts:
    """The bursts of one transfer."""

    __slots__ = ("_since_s",)

    def __init__(self) -> None:
        self._since_s = trio.current_time()
        """When the event loop began to collect the next step."""

    async def run(self, work: Callable[[Burst], Result]) -> Result:
        """Run `work` in a thread. It gets one step only if the event loop had to wait long for that step."""
        patient = trio.current_time() - self._since_s < PATIENCE_S and _patient_count.get() < PATIENT_COUNT_MAX
        _patient_count.set(_patient_count.get() + patient)
        try:
            return await trio.to_thread.run_sync(work, Burst(patient))
        finally:
            _patient_count.set(_patient_count.get() - patient)
            self._since_s = trio.current_time()

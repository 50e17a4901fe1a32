"""Runs parsers on what users and other sites send, outside the controller's process.

Problem: the loop that answers requests also renews the controller's lease. A few kilobytes of YAML, XML or a regular
expression can take minutes and gigabytes.

Idea: `run_parser` sends the call to one of two worker processes, where the kernel limits its memory and CPU time. A
project uses one worker at a time, so it can't keep another project waiting. If several projects wait, the one that has
had the least time goes first.

Rejected: threads, because C parsers keep the GIL and nothing limits a thread's memory. A fork for each call, because
the controller has threads and is large. `concurrent.futures`, because one killed worker fails all waiting calls.

Invariant: a call that exceeds a limit, or is cancelled, ends its own worker and affects no other call.
"""

from __future__ import annotations

import os
import pickle
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from typing import Final, TypeVar, cast

import trio

from scheduler.errors import ErrorKind, ServiceError
from scheduler.parsing import parser_worker
from scheduler.parsing.parser_worker import Call, Outcome, write_message

Result = TypeVar("Result")

WORKER_COUNT: Final = 2
CPU_S_MAX: Final = 30.0
"""The largest files that the limits allow take a few seconds."""
WAIT_S_MAX: Final = 300.0
"""Ends a worker that is stopped or swapped out, and so uses no CPU time."""
IDLE_S: Final = 120.0
"""Idle workers end after one or two of these. Starting one takes about half a second."""
IN_LOOP_BYTES_MAX: Final = 64 << 10
"""A parser whose cost is linear may read this much in the loop. Routine messages then start no worker."""

_POOL: Final = trio.lowlevel.RunVar["ParserPool | None"]("parser pool", None)


async def run_parser(
    function: Callable[..., Result],
    *arguments: object,
    project: str,
    what: str,
    cpu_s_max: float = CPU_S_MAX,
    result_bytes_max: int = parser_worker.RESULT_BYTES_MAX,
) -> Result:
    """Call a module-level function in a worker process, in the project's turn. Arguments and result are pickled.

    Raises what the function raises. Raises ServiceError, naming `what`: INVALID beyond a limit, and UNAVAILABLE if the
    worker fails for another reason. Without an open pool, as in the simulator, the function runs in this process.
    """
    pool = _POOL.get()
    if pool is None:
        return function(*arguments)
    return cast(Result, await pool.run(Call(function, arguments, cpu_s_max, result_bytes_max), project, what))


def has_parser_pool() -> bool:
    """Tell whether this event loop has an open pool. A controller's has one; a simulation's has none."""
    return _POOL.get() is not None


async def run_linear_parser(
    function: Callable[..., Result], *arguments: object, size_bytes: int, project: str, what: str
) -> Result:
    """Call a parser whose cost is linear in the size of its input: here if that is small, else as `run_parser` does."""
    if size_bytes <= IN_LOOP_BYTES_MAX:
        return function(*arguments)
    return await run_parser(function, *arguments, project=project, what=what)


@asynccontextmanager
async def open_parser_pool() -> AsyncIterator[ParserPool]:
    """Serve all `run_parser` calls of this event loop. Workers start when they are needed."""
    pool = ParserPool()
    token = _POOL.set(pool)
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(pool.end_idle_workers)
            yield pool
            nursery.cancel_scope.cancel()
    finally:
        _POOL.reset(token)
        await pool.close()


@dataclass(eq=False)
class _Waiter:
    project: str
    admitted: trio.Event = field(default_factory=trio.Event)


class FairTurns:
    """Shares some places between projects by the time that they have used. A project holds one place at most."""

    def __init__(self, place_count: int) -> None:
        self._place_count = place_count
        self._waiting: list[_Waiter] = []
        self._running: set[str] = set()
        self._used_s: dict[str, float] = {}

    def is_awaited(self, project: str) -> bool:
        """Tell whether a waiter could take this project's place. One whose own project holds another place can't."""
        others = self._running - {project}
        return any(waiter.project not in others for waiter in self._waiting)

    @asynccontextmanager
    async def turn(self, project: str) -> AsyncIterator[None]:
        """Wait for a place, and hold it."""
        waiter = _Waiter(project)
        self._waiting.append(waiter)
        self._admit()
        start_s = None
        try:
            await waiter.admitted.wait()
            start_s = trio.current_time()
            yield
        finally:
            if start_s is not None:
                self._used_s[project] = self._used_s.get(project, 0.0) + trio.current_time() - start_s
            self._leave(waiter)

    def _leave(self, waiter: _Waiter) -> None:
        if waiter.admitted.is_set():
            self._running.remove(waiter.project)
        else:
            self._waiting.remove(waiter)
        if not self._waiting and not self._running:
            # Time counts only against those who had to wait for it.
            self._used_s.clear()
        self._admit()

    def _admit(self) -> None:
        while len(self._running) < self._place_count:
            ready = (waiter for waiter in self._waiting if waiter.project not in self._running)
            waiter = min(ready, key=lambda each: self._used_s.get(each.project, 0.0), default=None)
            if waiter is None:
                return
            self._waiting.remove(waiter)
            self._running.add(waiter.project)
            waiter.admitted.set()


class _Worker:
    """One worker process. Starting it, `exchange` and `reap` block."""

    def __init__(self) -> None:
        isolation = "-I" if sys.flags.isolated else "-P"
        command = [sys.executable, isolation, "-c", f"from {parser_worker.__name__} import main; main()"]
        # Each thread of glibc and OpenBLAS reserves address space. A session of its own keeps Ctrl-C away.
        environment = os.environ | {"MALLOC_ARENA_MAX": "1", "OPENBLAS_NUM_THREADS": "1"}
        self.process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment, start_new_session=True
        )
        self.was_used = True

    def exchange(self, call: Call) -> Outcome | None:
        """Send a call and wait for its outcome. Returns None if the process has ended."""
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        try:
            write_message(self.process.stdin, call)
            outcome: Outcome = pickle.load(self.process.stdout)
        except (BrokenPipeError, EOFError, pickle.UnpicklingError):
            return None
        return outcome

    def reap(self) -> None:
        """Wait for the killed process, and close its pipes."""
        self.process.wait()
        for pipe in filter(None, (self.process.stdin, self.process.stdout)):
            with suppress(BrokenPipeError):
                pipe.close()

    async def end(self) -> None:
        """Kill the process and wait for it, also when cancelled."""
        self.process.kill()
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(self.reap)


class ParserPool:
    """The workers, and the calls that wait for them."""

    def __init__(self) -> None:
        self._turns = FairTurns(WORKER_COUNT)
        self._idle: list[_Worker] = []
        self._is_closed = False

    async def run(self, call: Call, project: str, what: str) -> object:
        """Run a call as `run_parser` describes it."""
        async with self._turns.turn(project):
            worker = await self._take_worker(what)
            outcome = None
            try:
                # Pickling is done in the thread too. It gives up the GIL at each frame.
                with trio.move_on_after(WAIT_S_MAX):
                    outcome = await trio.to_thread.run_sync(worker.exchange, call, abandon_on_cancel=True)
            finally:
                if outcome is None or outcome.is_worn or self._is_closed:
                    await worker.end()
                else:
                    self._idle.append(worker)
        if outcome is None:
            raise _failure(worker.process.returncode, call, what)
        if outcome.is_too_large:
            raise ServiceError(ErrorKind.INVALID, f"{what} needs too much memory; make it smaller or simpler")
        if outcome.error is not None:
            raise outcome.error
        return outcome.result

    async def _take_worker(self, what: str) -> _Worker:
        while self._idle:
            worker = self._idle.pop()
            if worker.process.poll() is None:
                worker.was_used = True
                return worker
            await worker.end()
        try:
            return await trio.to_thread.run_sync(_Worker)
        except OSError as error:
            message = f"the controller can't start a process to read {what}: {error.strerror}; try again"
            raise ServiceError(ErrorKind.UNAVAILABLE, message) from error

    async def end_idle_workers(self) -> None:
        """Give the memory of unused workers back, until cancelled."""
        while True:
            await trio.sleep(IDLE_S)
            unused = [worker for worker in self._idle if not worker.was_used]
            self._idle = [worker for worker in self._idle if worker.was_used]
            for worker in self._idle:
                worker.was_used = False
            for worker in unused:
                await worker.end()

    async def close(self) -> None:
        """End the idle workers. The others end with their calls."""
        self._is_closed = True
        while self._idle:
            await self._idle.pop().end()


def _failure(exit_code: int, call: Call, what: str) -> ServiceError:
    """Explain why a worker ended without an outcome."""
    if exit_code == -signal.SIGPROF:
        message = f"{what} takes more than {call.cpu_s_max:g} s to process; make it smaller or simpler"
        return ServiceError(ErrorKind.INVALID, message)
    return ServiceError(ErrorKind.UNAVAILABLE, f"the controller's process that read {what} has ended; try again")

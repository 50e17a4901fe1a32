"""The host's backup worker as the agent sees it: started when it is needed, and called.

Problem: the object store's code would double the agent's memory, and hashing a disk would delay its answers. But most hosts
move no backup data for most of the day.

Idea: socket activation. The agent keeps the worker's socket open. When a connection waits there, it starts a worker that
inherits the socket. An idle worker ends, and a connection that arrives meanwhile starts the next one.

Invariants:
- At most one worker runs, and it ends with the agent.
- A worker that fails is a TryAgain that says so. It never looks like a silent host.
- A worker that hangs is killed, also if only a disk service waits for it.
"""

from __future__ import annotations

import math
import os
import socket
import subprocess
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, TypeVar

import structlog
import trio

from ringstead_common.trio_waiting import polls
from scheduler.drivers.hypervisor import Progress, Refused, TryAgain, Unreachable
from scheduler.libvirt.agent.settings import WorkerCommand
from scheduler.libvirt.agent.sockets import listen_at
from scheduler.libvirt.calls.backup_worker import NO_WORKER, PING, READY, SOCKET, worker_address
from scheduler.libvirt.wire import BROKEN, NO_ANSWER, SILENCE_S, Access, Agent, Call, FrameKind, Frames, pack_error

A = TypeVar("A")

START_S_MAX: Final = 60.0
RESTART_S: Final = 1.0
"""The pause after a worker that did not start."""
PING_EVERY_S: Final = 5.0
_REFUSE_S_MAX: Final = 1.0
_WORD_BYTES_MAX: Final = 1000

log = structlog.get_logger("scheduler.agent")


class _Start:
    """One attempt to start a worker."""

    def __init__(self) -> None:
        self.wanted = trio.Event()
        self.ended = trio.Event()
        self.problem = ""


class BackupWorker:
    """Starts and calls the worker. Without a `command`, the host has none."""

    def __init__(self, name: str, folder: Path, access: Access, command: WorkerCommand | None) -> None:
        self.address = worker_address(folder)
        self._agent = Agent(name, self.address, access)
        self._path = folder / SOCKET
        self._command = command
        self._start = _Start()
        self._process: subprocess.Popen[bytes] | None = None

    async def require_running(self) -> None:
        """Start the worker unless it runs. Raises Refused with the code NO_WORKER, and TryAgain."""
        if self._command is None:
            raise Refused(f"host {self._agent.name} has no settings for the object store", NO_WORKER)
        start = self._start
        start.wanted.set()
        await start.ended.wait()
        if start.problem:
            raise TryAgain(start.problem)

    async def call(
        self,
        call: Call[A],
        progress: Progress = lambda done: None,
        send: Callable[[trio.abc.Stream], Awaitable[None]] | None = None,
    ) -> A:
        """Return the worker's answer. For `send`, see `Agent.call_with`. Raises HypervisorError."""
        await self.require_running()
        process = self._process
        try:
            return await self._agent.call_with(call, send, progress)
        except Unreachable as error:
            if error.code != NO_ANSWER:
                raise
            hangs = isinstance(error.__cause__, trio.TooSlowError)
            if hangs and process is not None:
                process.kill()
            what = "did not answer, and was ended" if hangs else "has ended; see its log"
            raise TryAgain(f"the backup worker of host {self._agent.name} {what}") from error

    async def run(self) -> None:
        """Run a worker whenever one is needed, until cancelled. Raises nothing."""
        while self._command is not None:
            try:
                listener = await listen_at(self._path)
            except OSError as error:  # on a full disk the agent must still start
                await self._start.wanted.wait()
                self._fail(f"{self._path}: {error.strerror}")
                continue
            async with listener:
                while True:
                    await self._until_needed(listener)
                    if reason := await self._run_worker(self._command, listener):
                        await self._refuse_callers(listener, self._fail(reason))

    async def _until_needed(self, listener: trio.SocketListener) -> None:
        """Wait until the agent wants a worker, or a connection waits for one."""

        async def notice_connection() -> None:
            await trio.lowlevel.wait_readable(listener.socket)
            self._start.wanted.set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(notice_connection)
            await self._start.wanted.wait()
            nursery.cancel_scope.cancel()

    async def _run_worker(self, command: WorkerCommand, listener: trio.SocketListener) -> str:
        """Run one worker until it ends. Return why it did not start, or nothing if it did."""
        try:
            process, control = _spawn(command, listener.socket.fileno())
        except OSError as error:
            return error.strerror or str(error)
        self._process = process
        try:
            with control:
                word = await _first_word(control)
                if word == READY:
                    self._start.ended.set()
                    await _watch(process, control)
                    self._start = _Start()
        finally:
            process.kill()
        await _exit_of(process)
        if word != READY:
            return word.decode(errors="replace") or "see its log"
        if process.returncode:
            log.warning("the backup worker has failed", exit_status=process.returncode)
        return ""

    def _fail(self, reason: str) -> TryAgain:
        """Tell those who wait for the worker that it did not start, and return their error."""
        start, self._start = self._start, _Start()
        start.problem = f"the backup worker of host {self._agent.name} does not start: {reason}"
        start.ended.set()
        log.error("the backup worker does not start", reason=reason)
        return TryAgain(start.problem)

    async def _refuse_callers(self, listener: trio.SocketListener, error: TryAgain) -> None:
        """Answer the connections that wait, and those of the next RESTART_S, with the error."""

        async def refuse(stream: trio.SocketStream) -> None:
            async with stream:
                frames = Frames(stream)
                with suppress(*BROKEN, Refused), trio.move_on_after(_REFUSE_S_MAX):
                    await frames.prove_key(self._agent.access.key, as_agent=True)
                    await frames.receive()
                    await frames.send(FrameKind.ERROR, pack_error(error))

        async with trio.open_nursery() as nursery:
            with trio.move_on_after(RESTART_S), suppress(OSError):
                while True:
                    nursery.start_soon(refuse, await listener.accept())


def _spawn(command: WorkerCommand, listener_fd: int) -> tuple[subprocess.Popen[bytes], socket.socket]:
    """Start a worker, and return it with the socket on which it says that it is ready. Raises OSError.

    Only the main thread may, since the process dies with that thread.
    """
    ours, theirs = socket.socketpair()
    with theirs:
        try:
            process = subprocess.Popen(
                [*command.arguments, str(listener_fd), str(theirs.fileno())],
                stdin=subprocess.DEVNULL,
                env={**os.environ, **command.environment},
                pass_fds=(listener_fd, theirs.fileno()),
                process_group=0,
            )
        except OSError:
            ours.close()
            raise
    return process, ours


async def _first_word(control: socket.socket) -> bytes:
    """Wait until a new worker says READY, or why it cannot start. Return nothing if it ends without a word."""
    with trio.move_on_after(START_S_MAX):
        await trio.lowlevel.wait_readable(control)
        return control.recv(_WORD_BYTES_MAX)
    return f"it is not ready after {START_S_MAX:.0f} s".encode()


async def _watch(process: subprocess.Popen[bytes], control: socket.socket) -> None:
    """Ping a worker until it has ended, or has been silent for SILENCE_S. A call would keep it from becoming idle."""

    async def ping() -> None:
        async for _ in polls(math.inf, PING_EVERY_S):
            if not await _answers_ping(control):
                break
        log.warning("the backup worker does not answer, and is ended")
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ping)
        await _exit_of(process)
        nursery.cancel_scope.cancel()


async def _answers_ping(control: socket.socket) -> bool:
    """Tell whether a worker answers in SILENCE_S. One that has closed the socket gets that long to end."""
    with trio.move_on_after(SILENCE_S):
        with suppress(OSError):
            control.send(PING)
            await trio.lowlevel.wait_readable(control)
            if control.recv(_WORD_BYTES_MAX):
                return True
        await trio.sleep_forever()
    return False


async def _exit_of(process: subprocess.Popen[bytes]) -> None:
    """Wait until the process has ended, and collect it."""
    await trio.to_thread.run_sync(process.wait, abandon_on_cancel=True)

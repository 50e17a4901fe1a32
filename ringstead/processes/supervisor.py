"""The supervisor: starts services as processes, watches them, starts them again, stops them in order.

Problem: services die (that is what they are made for); someone must start them again soon, but not in a mad loop, and
whatever happens to that someone, nothing may be left running.

Idea: one task a service: start, wait for its ready line, wait for its end, wait as `RestartPolicy` says. A process's end
is its pidfd becoming readable, so there are no SIGCHLD handlers and no polls. Children die with the supervisor because
they asked the kernel for it (`life.py`). An operator, or a test, may have one service held down and released
again through the control socket.

Order: the kinds start one after the other (devices before who needs them) and stop in the reverse order, so that proxies
finish their requests while the devices are still there.

Invariants:
- Every process is started by the main thread, since its life is tied to that thread's.
- `run` returns, or raises, only when no child is left, but for one that it keeps or has inherited.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from enum import Enum
from pathlib import Path
from typing import Final

import structlog
import trio

from ringstead.errors import ServiceFailed
from ringstead.processes.fork_server import PASSED_FD, ForkedProcess, ForkServer, ForkServerGone
from ringstead.processes.held_socket import LISTENER_VARIABLE, HeldSocket
from ringstead.processes.life import PARENT_VARIABLE, READY_LINE, READY_VARIABLE, Stop
from ringstead.processes.liveness import is_suspended
from ringstead.processes.pidfd import pidfd_open
from ringstead.processes.restart import HOPELESS_DEATHS, RestartPolicy

STOP_S: Final = 20.0
"""How long a service may take to stop after SIGTERM before it is killed."""
REPLACE_S: Final = 2.0
"""How long a service may take to make way for its successor before it is killed. Its clients wait meanwhile."""
BACKLOG_DELAY_S_MAX: Final = 2.0
"""A service that keeps dying, and is started again later than this, loses its socket. Its clients are then refused."""
RETRY_S: Final = 10.0
"""How soon a service that came while the others ran, and does not start, is tried again."""
ERROR_FILE_BYTES_MAX: Final = 1024**2

log = structlog.get_logger("ringstead.supervisor")


class State(Enum):
    DOWN = "down"
    """Not started, or waiting to be started again."""
    STARTING = "starting"
    READY = "ready"
    STOPPING = "stopping"
    """Told to end, or killed; its end has not been seen yet."""
    HELD = "held"
    """Down because it was told to stay so."""


@dataclass(frozen=True)
class ServiceSpec:
    name: str
    kind: str
    command: tuple[str, ...]
    error_file: Path
    """Takes what the process writes to standard output and error: next to nothing, but what a dying interpreter says."""
    optional: bool = False
    """The rest is up and usable without it: nothing waits for it, and it may fail to start for ever."""
    stop_s: float = 0.0
    """How much longer than others it may take to stop."""
    within: Callable[[], AbstractContextManager[Sequence[str]]] | None = field(default=None, compare=False)
    """Puts it into another PID namespace. Entered around each start, it gives words to put before the command."""
    before_stop: Callable[[], Awaitable[None]] | None = field(default=None, compare=False)
    """When everything stops, this is awaited before the services of its kind do. It raises nothing."""
    listens_at: Path | None = None
    """A Unix socket that the supervisor holds, and passes to each of its processes."""


@dataclass(frozen=True)
class Handover:
    """A service that runs on while this process executes another supervisor."""

    name: str
    pid: int
    listener: int
    """The descriptor of its held socket."""


@dataclass(frozen=True)
class ServiceStatus:
    name: str
    kind: str
    state: str
    pid: int
    """0 while there is no process."""
    deaths: int
    """Ends that nobody asked for, since the supervisor started."""
    last_words: str = ""
    """Why it ended last, as it said itself; empty if it has not ended or said nothing."""
    suspended: bool = False
    """Its process is there, and a signal such as SIGSTOP keeps it from running."""


class Supervised:
    def __init__(
        self, spec: ServiceSpec, fork_server: ForkServer | None = None, handover: Handover | None = None
    ) -> None:
        self.spec = spec
        self._fork_server = fork_server
        self.state = State.DOWN
        self.pid = 0
        self.deaths = 0
        self.last_words = ""
        self._policy = RestartPolicy()
        listener = handover.listener if handover else None
        self._socket = HeldSocket(spec.listens_at, listener) if spec.listens_at else None
        self._inherited = ForkedProcess(handover.pid) if handover else None
        """The process that an earlier supervisor has started, until it ends."""
        self._is_replaced = False
        self._is_handed_over = False
        self._hold = False
        self._stop = False
        self._ready_since: float | None = None
        self._changed = trio.Event()

    @property
    def is_inherited(self) -> bool:
        """Whether an earlier supervisor has started its process."""
        return self._inherited is not None

    def status(self) -> ServiceStatus:
        spec, suspended = self.spec, is_suspended(self.pid)
        return ServiceStatus(spec.name, spec.kind, self.state.value, self.pid, self.deaths, self.last_words, suspended)

    async def run(self) -> None:
        """Keep the process running until `stop`. Raises ServiceFailed if it dies again and again before its first ready."""
        was_ready = False
        while not self._stop:
            if self._hold:
                self._close_socket()
                self._set(State.HELD)
                await self._wait_for_change()
                continue
            await self._live()
            was_ready = was_ready or self._ready_since is not None
            is_planned = not self._wanted()
            self._is_replaced = False
            if is_planned:
                continue
            ready_for_s = 0.0 if self._ready_since is None else trio.current_time() - self._ready_since
            delay_s = self._policy.delay_s(ready_for_s)
            if not was_ready and self._policy.deaths >= HOPELESS_DEATHS and not self.spec.optional:
                raise ServiceFailed(f"{self.spec.name} does not start: {self.last_words or 'it said nothing'}")
            self._set(State.DOWN)
            log.warning("service will be started again", name=self.spec.name, delay_s=delay_s)
            if delay_s > BACKLOG_DELAY_S_MAX:
                self._close_socket()
            with trio.move_on_after(delay_s):
                await self._wait_for_change()
        self._close_socket()
        self._set(State.DOWN)

    async def until_ready(self) -> None:
        """Wait until it is ready, held or stopping for good."""
        while self.state not in (State.READY, State.HELD) and not self._stop:
            await self._wait_for_change()

    async def until_ready_or_dead(self) -> None:
        """Wait as `until_ready` does, but only until its first death."""
        while self.state not in (State.READY, State.HELD) and not self._stop and not self.deaths:
            await self._wait_for_change()

    async def until_down(self) -> None:
        """Wait until there is no process."""
        while self.pid:
            await self._wait_for_change()

    def send(self, number: int) -> None:
        """Send its process a signal; one that ends it counts as its state at once."""
        if self.pid:
            if number in (signal.SIGKILL, signal.SIGTERM):
                self._set(State.STOPPING)
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def hold(self, number: int = signal.SIGTERM) -> None:
        """End its process with this signal and leave it down until `release`."""
        self._hold = True
        self.send(number)
        self._wake()

    def release(self) -> None:
        self._hold = False
        if self.state is State.HELD:
            self._set(State.DOWN)

    def stop(self) -> None:
        """End it for good, in order."""
        self._stop = True
        self.send(signal.SIGTERM)
        self._wake()

    def hand_over(self) -> Handover | None:
        """Let its process outlive `run`, which the caller cancels next. None unless it is ready and has a socket."""
        listener = self._socket.listener if self._socket else None
        if self.state is not State.READY or listener is None:
            return None
        self._is_handed_over = True
        return Handover(self.spec.name, self.pid, listener.detach())

    async def replace_inherited(self) -> None:
        """If an earlier supervisor has started its process, end that with SIGHUP. The next one starts at once."""
        if self._inherited is None or self.state is not State.READY:
            return
        self._is_replaced = True
        self.send(signal.SIGHUP)
        self._set(State.STOPPING)
        with trio.move_on_after(REPLACE_S):
            while self._inherited is not None:
                await self._wait_for_change()
        if self._inherited is not None:
            log.warning("service does not make way and is killed", name=self.spec.name)
            self.send(signal.SIGKILL)

    def _close_socket(self) -> None:
        if self._socket is not None:
            self._socket.close()

    def _wanted(self) -> bool:
        return not (self._stop or self._hold or self._is_replaced)

    async def _live(self) -> None:
        """One process from its start to its end."""
        if self._inherited is not None:
            log.info("service inherited", name=self.spec.name, child=self._inherited.pid)
            self._ready_since = trio.current_time()
            self._set(State.READY)
            await self._follow(self._inherited)
            self._inherited = None
            return
        self._ready_since = None
        self._set(State.STARTING)
        ready_read, ready_write = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
        try:
            process = self._start(ready_write)
        except OSError as error:
            os.close(ready_read)
            self.last_words = str(error)
            return
        finally:
            os.close(ready_write)
        log.info("service started", name=self.spec.name, child=process.pid)
        try:
            await self._follow(process, ready_read)
        finally:
            os.close(ready_read)

    async def _follow(self, process: subprocess.Popen[bytes] | ForkedProcess, ready_read: int | None = None) -> None:
        """Wait for the end of a process, and meanwhile for its ready line."""
        self.pid = process.pid
        ended = pidfd_open(process.pid)
        try:
            async with trio.open_nursery() as nursery:
                if ready_read is not None:
                    nursery.start_soon(self._watch_ready, ready_read)
                await trio.lowlevel.wait_readable(ended)
                nursery.cancel_scope.cancel()
        finally:
            os.close(ended)
            runs_on = self._is_handed_over or process is self._inherited
            if not runs_on and process.poll() is None:  # cancelled: the supervisor is ending in disorder
                process.kill()
                process.wait()
            self.pid = 0
        self._note_end(process.wait())

    def _start(self, ready_write: int) -> subprocess.Popen[bytes] | ForkedProcess:
        """Start the process, from this very thread."""
        error_file = self.spec.error_file
        too_long = error_file.exists() and error_file.stat().st_size > ERROR_FILE_BYTES_MAX
        os.set_blocking(ready_write, True)
        within = self.spec.within
        parent = {PARENT_VARIABLE: "0" if within else str(os.getpid())}  # 0 is a parent outside the namespace
        passed = {READY_VARIABLE: ready_write}
        listener = self._socket.listen() if self._socket else None
        if listener is not None:
            passed[LISTENER_VARIABLE] = listener
        with (
            error_file.open("wb" if too_long else "ab") as errors,
            within() if within else contextlib.nullcontext(()) as prefix,
        ):
            if self._fork_server is not None:
                environment = parent | {name: str(number) for number, name in enumerate(passed, PASSED_FD)}
                try:
                    return self._fork_server.spawn(self.spec.command, errors.fileno(), [*passed.values()], environment)
                except ForkServerGone:
                    log.warning("started as a program of its own: there is no fork server", name=self.spec.name)
            return subprocess.Popen(
                (*prefix, *self.spec.command),
                stdin=subprocess.DEVNULL,
                stdout=errors,
                stderr=errors,
                pass_fds=tuple(passed.values()),
                process_group=0,
                env={**os.environ, **parent, **{name: str(number) for name, number in passed.items()}},
            )

    async def _watch_ready(self, ready_read: int) -> None:
        received = b""
        while READY_LINE not in received:
            await trio.lowlevel.wait_readable(ready_read)
            piece = os.read(ready_read, 64)
            if not piece:
                return
            received += piece
        self._ready_since = trio.current_time()
        if self.state is State.STARTING:
            self._set(State.READY)

    def _note_end(self, return_code: int) -> None:
        self.last_words = _last_line(self.spec.error_file)
        if not self._wanted():
            log.info("service ended", name=self.spec.name, return_code=return_code)
        else:
            self.deaths += 1
            log.warning("service died", name=self.spec.name, return_code=return_code, last_words=self.last_words)
        self._set(State.DOWN)

    def _set(self, state: State) -> None:
        self.state = state
        self._wake()

    def _wake(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    async def _wait_for_change(self) -> None:
        await self._changed.wait()


class Supervisor:
    """Services of several kinds, in the order in which they start."""

    def __init__(
        self,
        specs: Sequence[ServiceSpec],
        fork_servers: Mapping[str, ForkServer] = {},
        inherited: Handover | None = None,
    ) -> None:
        """Services of a kind that has a fork server share the memory of their program. Who made the servers closes them."""
        self._fork_servers = fork_servers
        self.services = {spec.name: self._supervised(spec, inherited) for spec in specs}
        if inherited is not None and inherited.name not in self.services:
            _end_unwanted(inherited)
        self.keeps = ""
        """The name of a service of the first kind that is to run on after `run`, if it is ready then."""
        self.handover: Handover | None = None
        """What `run` has kept."""
        self.started = trio.Event()
        """Everything was ready once."""
        self._kinds = list(dict.fromkeys(spec.kind for spec in specs))
        self._nursery: trio.Nursery | None = None

    async def run(self, stop: Stop) -> None:
        """Start everything (`started` is set once all is ready), and stop it in order when asked to.

        Leaves no process behind. Raises ServiceFailed when one does not come up; then, and when cancelled, the processes
        are killed.
        """
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            nursery.start_soon(self._start_all, nursery, stop)
            await stop.wait()
            self._nursery = None
            await self._stop_all()
            nursery.cancel_scope.cancel()

    async def adopt(self, specs: Sequence[ServiceSpec]) -> None:
        """Let these be the services from now on: start those that are new, end those that are not among them.

        Returns when those that go have gone. Does nothing before everything has been started, nor once it is being stopped.
        """
        if self._nursery is None or not self.started.is_set():
            return
        wanted = {spec.name: spec for spec in specs}
        self._kinds = list(dict.fromkeys([*(spec.kind for spec in specs), *self._kinds]))
        for name, spec in wanted.items():
            if name not in self.services:
                self.services[name] = service = self._supervised(spec)
                self._nursery.start_soon(self._run_later, service)
        gone = [service for name, service in self.services.items() if name not in wanted]
        for service in gone:
            service.stop()
        for service in gone:
            await service.until_down()
            self.services.pop(service.spec.name, None)

    async def restart(self, name: str) -> None:
        """Stop one service in order, and start it again. One that is held stays down."""
        service = self.services[name]
        if service.state is State.HELD:
            return
        service.hold()
        with trio.move_on_after(STOP_S):
            await service.until_down()
        service.send(signal.SIGKILL)
        await service.until_down()
        service.release()

    def _supervised(self, spec: ServiceSpec, inherited: Handover | None = None) -> Supervised:
        is_inherited = inherited is not None and inherited.name == spec.name
        return Supervised(spec, self._fork_servers.get(spec.kind), inherited if is_inherited else None)

    async def _run_later(self, service: Supervised) -> None:
        """Run a service that came while the others ran: one that does not come up does not bring them down."""
        while True:
            try:
                await service.run()
                return
            except ServiceFailed as error:
                log.error("a new service does not start; it is tried again", reason=str(error))
                await trio.sleep(RETRY_S)

    async def _start_all(self, nursery: trio.Nursery, stop: Stop) -> None:
        for kind in self._kinds:
            if stop.asked:
                return
            members = self._of_kind(kind)
            for service in members:
                nursery.start_soon(service.run)
            for service in members:
                if not service.spec.optional:
                    await service.until_ready()
        self.started.set()

    def reload(self, kind: str) -> None:
        """Have the services of a kind read their files again (SIGHUP); one that is just starting, once it is ready."""
        if self._nursery is not None:
            for service in self._of_kind(kind):
                self._nursery.start_soon(self._reload, service)

    async def _reload(self, service: Supervised) -> None:
        await service.until_ready()
        if service.state is State.READY:
            service.send(signal.SIGHUP)

    async def until_ready(self) -> None:
        """Wait until every service that is not held is ready."""
        for service in list(self.services.values()):
            await service.until_ready()

    async def _stop_all(self) -> None:
        for kind in reversed(self._kinds):
            members = self._of_kind(kind)
            kept = self.services.get(self.keeps)
            if kept is not None and kept in members:
                self.handover = kept.hand_over()
                if self.handover is not None:
                    members.remove(kept)
            for service in members:
                if service.spec.before_stop is not None:
                    await service.spec.before_stop()
            for service in members:
                service.stop()
            with trio.move_on_after(STOP_S + max((each.spec.stop_s for each in members), default=0)) as scope:
                for service in members:
                    await service.until_down()
            if scope.cancelled_caught:
                for service in members:
                    if service.pid:
                        log.warning("service does not stop and is killed", name=service.spec.name)
                        service.send(signal.SIGKILL)
                for service in members:
                    await service.until_down()

    def _of_kind(self, kind: str) -> list[Supervised]:
        return [service for service in self.services.values() if service.spec.kind == kind]


def _end_unwanted(inherited: Handover) -> None:
    """Kill an inherited service that the settings no longer have, and close its socket."""
    os.close(inherited.listener)
    process = ForkedProcess(inherited.pid)
    process.kill()
    process.wait()


def _last_line(path: Path) -> str:
    """The last line that is not empty: the reason, where a process gave one."""
    try:
        with path.open("rb") as file:
            file.seek(max(0, os.fstat(file.fileno()).st_size - 4096))
            lines = file.read().decode("utf-8", "replace").split("\n")
    except OSError:
        return ""
    return next((line.strip().removeprefix("ringstead: ") for line in reversed(lines) if line.strip()), "")

"""The local libvirt under trio: calls in threads, events on the event loop, errors in the driver's terms.

libvirt's error codes do not tell a dead daemon from a refusal, so a failed call asks whether the connection is alive.

Invariant: a call that has begun is waited for, even when its task is cancelled. Locks then outlast the work that they guard.
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from typing import Any, Final, TypeAlias
from xml.etree.ElementTree import fromstring

import libvirt
import structlog
import trio

from scheduler.drivers.hypervisor import Gone, HypervisorError, Refused, TryAgain, Unreachable, WrongState
from scheduler.drivers.stalls import Ending
from scheduler.libvirt.agent.connection_pool import ConnectionPool, Disconnected, connect
from scheduler.libvirt.agent.runs import Runs
from scheduler.libvirt.agent.workers import GUEST_ANSWER_S, Workers
from scheduler.libvirt.locks import Locks

Domain: TypeAlias = Any
"""A `libvirt.virDomain`. Its methods block: pass them to `Libvirt.call`."""

NO_LIBVIRT: Final = "NO_LIBVIRT"
"""The code of an Unreachable that means: the agent answers, and its libvirt does not."""
IO_ERROR: Final = (libvirt.VIR_DOMAIN_PAUSED, libvirt.VIR_DOMAIN_PAUSED_IOERROR)
"""State and reason of a domain that QEMU has paused because a request to a disk failed."""
RECONNECT_S: Final = 1.0
THREADS_MAX: Final = 200
_STALL_MARK: Final = "urn:ringstead:stall"
"""The namespace of an element in the metadata of a domain that this host has paused for its disks."""
_CRASHES: Final = (libvirt.VIR_DOMAIN_EVENT_STOPPED_FAILED, libvirt.VIR_DOMAIN_EVENT_STOPPED_CRASHED)
_ERRORS: Final[dict[int, type[HypervisorError]]] = {
    libvirt.VIR_ERR_NO_DOMAIN: Gone,
    libvirt.VIR_ERR_OPERATION_INVALID: WrongState,
    libvirt.VIR_ERR_OPERATION_TIMEOUT: TryAgain,
    libvirt.VIR_ERR_RESOURCE_BUSY: TryAgain,
    libvirt.VIR_ERR_BLOCK_COPY_ACTIVE: TryAgain,
    libvirt.VIR_ERR_AGENT_UNRESPONSIVE: TryAgain,
}

log = structlog.get_logger("scheduler.agent")


@cache
def _start_events() -> None:
    """Start the thread of libvirt's event loop.

    Call it once in a process, after its fork and before its first connection.
    """

    def run() -> None:
        while True:
            libvirt.virEventRunDefaultImpl()

    libvirt.registerErrorHandler(lambda *_: None, None)  # or the library prints each error
    libvirt.virEventRegisterDefaultImpl()
    threading.Thread(target=run, name="libvirt events", daemon=True).start()


def is_stalled(domain: Domain) -> bool:
    """Whether QEMU or this host has paused it for a disk: see `scheduler.libvirt.agent.servers.stalls`. Blocks."""
    state = tuple(domain.state())
    is_asked = state == (libvirt.VIR_DOMAIN_PAUSED, libvirt.VIR_DOMAIN_PAUSED_USER)
    return state == IO_ERROR or (is_asked and _is_marked(domain))


def _is_marked(domain: Domain) -> bool:
    return fromstring(domain.XMLDesc(0)).find(f"metadata/{{{_STALL_MARK}}}stalled") is not None


def mark_stalled(domain: Domain, marked: bool) -> None:
    """The mark ends with the domain, outlasts the agent, and needs no room on a disk. Blocks."""
    if marked != _is_marked(domain):
        element, live = "<stalled/>" if marked else None, libvirt.VIR_DOMAIN_AFFECT_LIVE
        domain.setMetadata(libvirt.VIR_DOMAIN_METADATA_ELEMENT, element, "stall", _STALL_MARK, live)


class Libvirt:
    """The daemon, connected again whenever it restarts."""

    def __init__(self, uri: str, host_name: str, changed: Callable[[], None], runs: Runs | None = None) -> None:
        """Prepare the connection; `run` makes it.

        `changed` is called after each event in a domain's life, and when the connection comes or goes.
        """
        self.uri = uri
        self._host_name = host_name
        self._changed = changed
        self._runs = runs
        self._signalled: set[str] = set()
        """The uuids of the domains whose process has got a signal to end."""
        self._pausing = Locks()
        self.workers = Workers()
        self._pool: ConnectionPool | None = None
        self._problem = "not connected yet"
        self._threads = trio.CapacityLimiter(THREADS_MAX)
        self.reboots: Counter[str] = Counter()
        """By uuid: how often each domain was seen to reboot."""

    @property
    def connection(self) -> Any:
        """The `libvirt.virConnect`. Raises Unreachable."""
        return self._connected().current

    def _connected(self) -> ConnectionPool:
        if (pool := self._pool) is None:
            raise self._silent(self._problem)
        return pool

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Stay connected until cancelled. Started after the first attempt, whatever came of it."""
        _start_events()
        while True:
            closed = trio.Event()
            try:
                self._pool = await trio.to_thread.run_sync(
                    self._open, trio.lowlevel.current_trio_token(), closed, abandon_on_cancel=True
                )
            except libvirt.libvirtError as error:
                if str(error) != self._problem:
                    log.warning("libvirt does not answer", uri=self.uri, reason=str(error))
                self._problem = str(error)
            task_status.started()
            task_status = trio.TASK_STATUS_IGNORED
            if self._pool is not None:
                self._changed()
                await closed.wait()
                self._pool = None
                self._problem = "the connection was closed"
                self._changed()
            await trio.sleep(RECONNECT_S)

    def _open(self, token: trio.lowlevel.TrioToken, closed: trio.Event) -> ConnectionPool:
        def soon(function: Callable[[], None]) -> None:
            with suppress(trio.RunFinishedError):
                token.run_sync_soon(function)

        def rebooted(uuid: str) -> None:
            self.reboots[uuid] += 1
            self._changed()

        def lived(_: Any, domain: Domain, event: int, detail: int, __: Any) -> None:
            soon(partial(self._on_lifecycle, domain.UUIDString(), event, detail))

        connection = connect(self.uri)
        connection.registerCloseCallback(lambda *_: soon(closed.set), None)
        for event, callback in (
            (libvirt.VIR_DOMAIN_EVENT_ID_LIFECYCLE, lived),
            (libvirt.VIR_DOMAIN_EVENT_ID_DEVICE_REMOVED, lambda *_: soon(self._changed)),
            (libvirt.VIR_DOMAIN_EVENT_ID_REBOOT, lambda _, domain, __: soon(partial(rebooted, domain.UUIDString()))),
        ):
            try:
                connection.domainEventRegisterAny(None, event, callback, None)
            except libvirt.libvirtError as error:
                log.warning("libvirt does not report one kind of event", event_id=event, reason=str(error))
        if self._runs is not None:
            active = connection.listAllDomains(libvirt.VIR_CONNECT_LIST_DOMAINS_ACTIVE)
            soon(partial(self._runs.catch_up, {domain.UUIDString() for domain in active}))
        return ConnectionPool(self.uri, connection)

    def _on_lifecycle(self, uuid: str, event: int, detail: int) -> None:
        if event == libvirt.VIR_DOMAIN_EVENT_STOPPED:
            self.workers.stalled.discard(uuid)
        if self._runs is not None:
            self._note_run(self._runs, uuid, event, detail)
        self._changed()

    def _note_run(self, runs: Runs, uuid: str, event: int, detail: int) -> None:
        if event == libvirt.VIR_DOMAIN_EVENT_STARTED:
            self._signalled.discard(uuid)
            runs.note(uuid, None)
        elif (event, detail) == (libvirt.VIR_DOMAIN_EVENT_SHUTDOWN, libvirt.VIR_DOMAIN_EVENT_SHUTDOWN_HOST):
            self._signalled.add(uuid)
        elif (event, detail) == (libvirt.VIR_DOMAIN_EVENT_STOPPED, libvirt.VIR_DOMAIN_EVENT_STOPPED_MIGRATED):
            runs.note_interrupted(uuid)
        elif event == libvirt.VIR_DOMAIN_EVENT_STOPPED:
            was_killed = uuid in self._signalled and detail == libvirt.VIR_DOMAIN_EVENT_STOPPED_SHUTDOWN
            self._signalled.discard(uuid)
            runs.note(uuid, Ending.FAILURE if was_killed or detail in _CRASHES else Ending.ORDERLY)

    async def call(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Run a function that uses libvirt. Raises HypervisorError, whose `code` is libvirt's number."""
        pool = self._connected()
        try:
            return await trio.to_thread.run_sync(pool.run, function, *arguments, limiter=self._threads)
        except Disconnected as error:
            raise self._silent(str(error)) from error
        except libvirt.libvirtError as error:
            if pool is not self._pool or not pool.first.isAlive():
                raise self._silent(str(error)) from error
            code = error.get_error_code()
            raise _ERRORS.get(code, Refused)(
                f"host {self._host_name}: {' '.join(str(error).split())}", str(code)
            ) from error

    async def call_guest(
        self, domain: Domain, function: Callable[..., Any], *arguments: Any, answer_s: int = GUEST_ANSWER_S
    ) -> Any:
        """Run, like `call`, a function that waits for the domain's guest agent. That has `answer_s` for each command."""
        uuid = domain.UUIDString()
        async with self.workers.guest_agent(uuid):
            await self.call(domain.agentSetResponseTimeout, answer_s)
            with self.workers.timed(uuid, answer_s):
                return await self.call(function, *arguments)

    async def domain(self, uuid: str) -> Domain | None:
        try:
            return await self.call(self.connection.lookupByUUIDString, uuid)
        except Gone:
            return None

    async def pause(self, domain: Domain) -> None:
        """Pause the domain.

        Raises TryAgain if the domain is stalled: libvirt keeps that reason, and such a pause is ended.
        """
        async with self._pausing[domain.UUIDString()]:
            if not await self.call(is_stalled, domain):
                await self.call(mark_stalled, domain, False)  # an agent that has died may have left the mark
                await self.call(domain.suspend)
            if (await self.call(domain.state))[0] != libvirt.VIR_DOMAIN_PAUSED or await self.call(is_stalled, domain):
                raise TryAgain(f"a guest on host {self._host_name} waits for one of its disks")

    async def stall(self, domain: Domain) -> None:
        """Pause a running domain for its disks."""
        async with self._pausing[domain.UUIDString()], self.workers.pauses:
            if (await self.call(domain.state))[0] == libvirt.VIR_DOMAIN_RUNNING:
                await self.call(mark_stalled, domain, True)
                await self.call(domain.suspend)

    async def end_stall(self, domain: Domain) -> None:
        async with self._pausing[domain.UUIDString()]:
            if await self.call(is_stalled, domain):
                await self.call(domain.resume)
                await self.call(mark_stalled, domain, False)

    def _silent(self, reason: str) -> Unreachable:
        return Unreachable(f"libvirt on host {self._host_name} does not answer: {reason}", NO_LIBVIRT)

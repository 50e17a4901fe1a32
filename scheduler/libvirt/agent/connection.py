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

import libvirt
import structlog
import trio

from scheduler.drivers.hypervisor import Gone, HypervisorError, Refused, TryAgain, Unreachable, WrongState

Domain: TypeAlias = Any
"""A `libvirt.virDomain`. Its methods block: pass them to `Libvirt.call`."""

NO_LIBVIRT: Final = "NO_LIBVIRT"
"""The code of an Unreachable that means: the agent answers, and its libvirt does not."""
IO_ERROR: Final = (libvirt.VIR_DOMAIN_PAUSED, libvirt.VIR_DOMAIN_PAUSED_IOERROR)
"""State and reason of a domain that QEMU has paused because a request to a disk failed."""
RECONNECT_S: Final = 1.0
THREADS_MAX: Final = 200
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
    """Once in a process, after its fork and before its first connection."""

    def run() -> None:
        while True:
            libvirt.virEventRunDefaultImpl()

    libvirt.registerErrorHandler(lambda *_: None, None)  # or the library prints each error
    libvirt.virEventRegisterDefaultImpl()
    threading.Thread(target=run, name="libvirt events", daemon=True).start()


class Libvirt:
    """One connection, opened again whenever the daemon restarts."""

    def __init__(self, uri: str, host_name: str, changed: Callable[[], None]) -> None:
        """`changed` is called after each event in a domain's life, and when the connection comes or goes."""
        self.uri = uri
        self._host_name = host_name
        self._changed = changed
        self._connection: Any = None
        self._problem = "not connected yet"
        self._threads = trio.CapacityLimiter(THREADS_MAX)
        self.reboots: Counter[str] = Counter()
        """By uuid: how often each domain was seen to reboot."""

    @property
    def connection(self) -> Any:
        """The `libvirt.virConnect`. Raises Unreachable."""
        if self._connection is None:
            raise self._silent(self._problem)
        return self._connection

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Stay connected until cancelled. Started after the first attempt, whatever came of it."""
        _start_events()
        while True:
            closed = trio.Event()
            try:
                self._connection = await trio.to_thread.run_sync(
                    self._open, trio.lowlevel.current_trio_token(), closed, abandon_on_cancel=True
                )
            except libvirt.libvirtError as error:
                if str(error) != self._problem:
                    log.warning("libvirt does not answer", uri=self.uri, reason=str(error))
                self._problem = str(error)
            task_status.started()
            task_status = trio.TASK_STATUS_IGNORED
            if self._connection is not None:
                self._changed()
                await closed.wait()
                self._connection, self._problem = None, "the connection was closed"
                self._changed()
            await trio.sleep(RECONNECT_S)

    def _open(self, token: trio.lowlevel.TrioToken, closed: trio.Event) -> Any:
        def soon(function: Callable[[], None]) -> None:
            with suppress(trio.RunFinishedError):
                token.run_sync_soon(function)

        def rebooted(uuid: str) -> None:
            self.reboots[uuid] += 1
            self._changed()

        connection = libvirt.open(self.uri)
        connection.setKeepAlive(10, 6)
        connection.registerCloseCallback(lambda *_: soon(closed.set), None)
        for event, callback in (
            (libvirt.VIR_DOMAIN_EVENT_ID_LIFECYCLE, lambda *_: soon(self._changed)),
            (libvirt.VIR_DOMAIN_EVENT_ID_DEVICE_REMOVED, lambda *_: soon(self._changed)),
            (libvirt.VIR_DOMAIN_EVENT_ID_REBOOT, lambda _, domain, __: soon(partial(rebooted, domain.UUIDString()))),
        ):
            try:
                connection.domainEventRegisterAny(None, event, callback, None)
            except libvirt.libvirtError as error:
                log.warning("libvirt does not report one kind of event", event_id=event, reason=str(error))
        return connection

    async def call(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Run a function that uses libvirt. Raises HypervisorError, whose `code` is libvirt's number."""
        connection = self.connection
        try:
            return await trio.to_thread.run_sync(function, *arguments, limiter=self._threads)
        except libvirt.libvirtError as error:
            if connection is not self._connection or not connection.isAlive():
                raise self._silent(str(error)) from error
            code = error.get_error_code()
            raise _ERRORS.get(code, Refused)(
                f"host {self._host_name}: {' '.join(str(error).split())}", str(code)
            ) from error

    async def domain(self, uuid: str) -> Domain | None:
        """The domain with that uuid."""
        try:
            return await self.call(self.connection.lookupByUUIDString, uuid)
        except Gone:
            return None

    async def has_io_error(self, domain: Domain) -> bool:
        """Whether the domain is paused for one."""
        return tuple(await self.call(domain.state)) == IO_ERROR

    async def pause(self, domain: Domain) -> None:
        """Raises TryAgain if the domain is paused for an I/O error: libvirt keeps that reason, and such a pause is ended."""
        await self.call(domain.suspend)
        state, reason = await self.call(domain.state)
        if state != libvirt.VIR_DOMAIN_PAUSED or (state, reason) == IO_ERROR:
            raise TryAgain(f"a guest on host {self._host_name} waits for one of its disks")

    def _silent(self, reason: str) -> Unreachable:
        return Unreachable(f"libvirt on host {self._host_name} does not answer: {reason}", NO_LIBVIRT)

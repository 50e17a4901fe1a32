"""The backup worker's loop: it answers calls until it has been idle for a while.

Invariant: it ends for idleness only while it has no connection. One that waits to be accepted goes to its successor.
"""

from __future__ import annotations

import socket
from contextlib import suppress
from functools import partial
from typing import Any, Final

import trio

from scheduler.backups.store import BackupStore
from scheduler.drivers.hypervisor import Refused
from scheduler.errors import SchedulerError
from scheduler.libvirt.agent.channel import Channel, Handler, answer
from scheduler.libvirt.backup_worker import file_readers, origins, transfers
from scheduler.libvirt.backup_worker.worker import Worker, WorkerHandlers
from scheduler.libvirt.calls.backup_worker import PING
from scheduler.libvirt.wire import Access, Call, first_error

IDLE_S: Final = 600.0
"""Longer than the pause between frequent backups, which would otherwise pay for a start each time."""

HANDLERS: Final[WorkerHandlers] = {
    **origins.HANDLERS,
    **file_readers.HANDLERS,
    **transfers.HANDLERS,
}


async def serve(
    name: str,
    access: Access,
    store: BackupStore,
    listening: socket.socket,
    *,
    handlers: WorkerHandlers = HANDLERS,
    idle_s: float = IDLE_S,
    task_status: trio.TaskStatus[Worker] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Answer the calls that arrive at the socket, and close it at the end. `name` is the host's."""

    async def answer_connection(stream: trio.SocketStream) -> None:
        with worker.busy():
            await answer(worker, reporting, stream)

    worker = Worker(name, access, store)
    reporting = {kind: partial(_handle, handler) for kind, handler in handlers.items()}
    listener = trio.SocketListener(trio.socket.from_stdlib_socket(listening))
    async with trio.open_nursery() as nursery:
        await nursery.start(trio.serve_listeners, answer_connection, [listener])
        task_status.started(worker)
        await worker.until_idle(idle_s)
        nursery.cancel_scope.cancel()


async def answer_pings(agent: socket.socket) -> None:
    """Show the agent that this process does not hang, until the agent has gone."""
    with suppress(OSError):
        while True:
            await trio.lowlevel.wait_readable(agent)
            if not agent.recv(len(PING)):
                return
            agent.send(PING)


async def _handle(handler: Handler[Worker], worker: Worker, call: Call[Any], channel: Channel) -> Any:
    """Run a handler. An error of a backup, such as `Damaged`, travels as a Refused whose code is the name of its class."""
    try:
        with first_error():
            return await handler(worker, call, channel)
    except SchedulerError as error:
        raise Refused(str(error), type(error).__name__) from error

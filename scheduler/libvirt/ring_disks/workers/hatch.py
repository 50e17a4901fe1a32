"""The socket pair through which a service and its worker pass each other connections."""

from __future__ import annotations

import socket
from collections.abc import AsyncGenerator
from contextlib import suppress
from typing import Final

import trio

from scheduler.libvirt.ring_disks.nbd import ClientState
from scheduler.libvirt.wire import pack, unpack

_MESSAGE_BYTES_MAX: Final = 16 << 10


class Hatch:
    """One end. A connection comes with the state of an NBD client, or with None if it is a writer's."""

    def __init__(self, end: socket.socket) -> None:
        end.setblocking(False)
        self._end = end
        self._sending = trio.Lock()

    async def send(self, connection: socket.socket, state: ClientState | None) -> None:
        """Pass a connection on. The caller still closes it, so it breaks if the other process has gone."""
        message = pack(state, ClientState | None)
        async with self._sending:
            with suppress(OSError, trio.ClosedResourceError):
                while not self._try_to_send(message, connection):
                    await trio.lowlevel.wait_writable(self._end)

    def _try_to_send(self, message: bytes, connection: socket.socket) -> bool:
        """Send a message with a descriptor. Return False if there is no room for it now. Raises OSError."""
        try:
            socket.send_fds(self._end, [message], [connection.fileno()])
        except BlockingIOError:
            return False
        return True

    async def arrivals(self) -> AsyncGenerator[tuple[socket.socket, ClientState | None], None]:
        """Yield the connections that the other process passes on, until it has gone or has called `finish`."""
        while True:
            await trio.lowlevel.wait_readable(self._end)
            try:
                message, descriptors, _, _ = socket.recv_fds(self._end, _MESSAGE_BYTES_MAX, 1)
            except BlockingIOError:
                continue
            except OSError:
                return
            if not message:
                return
            for descriptor in descriptors:  # none if this process has too many open files
                connection = socket.socket(fileno=descriptor)
                connection.set_inheritable(False)
                yield connection, unpack(message, ClientState | None)

    def finish(self) -> None:
        """Tell the other process that nothing more comes."""
        with suppress(OSError):
            self._end.shutdown(socket.SHUT_WR)

    def close(self) -> None:
        """Close this end, and with it the connections that nobody has received."""
        trio.lowlevel.notify_closing(self._end)
        self._end.close()

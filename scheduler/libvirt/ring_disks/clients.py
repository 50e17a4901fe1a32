"""The NBD clients of one process, and their way to the process that has their disk.

Problem: QEMU under an old libvirt pauses its guest when the connection breaks, and tools do not connect again at all.

Idea: a client of a set that is moving stops between two requests, and waits. Then its socket goes to the process that has
the set by then, which may be this one.

Invariants:
- Only one process reads a client's socket at a time. It passes that on only when it has answered all that it read.
- A tool whose writes may have been lost is disconnected instead.
"""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable
from typing import TypeAlias

import structlog
import trio

from scheduler.drivers.hypervisor import Refused
from scheduler.libvirt.calls import ring
from scheduler.libvirt.ring_disks.exports import Export
from scheduler.libvirt.ring_disks.nbd import ClientState, Connection
from scheduler.libvirt.ring_disks.node import Node
from scheduler.libvirt.ring_disks.pipes import SocketPipe

PassOn: TypeAlias = Callable[[socket.socket, ClientState], Awaitable[None]]
"""Gives a client's socket to the process that has its set. Raises nothing."""

log = structlog.get_logger("scheduler.disks")


async def _no_export(name: str) -> Export:
    """Refuse every name. A client that comes from another process has had its handshake."""
    raise Refused("there is no such export")


class Clients:
    """Serves NBD clients, and passes those of lent sets on."""

    def __init__(self, node: Node, pass_on: PassOn) -> None:
        self._node = node
        self._pass_on = pass_on
        self._scopes: dict[Connection, trio.CancelScope] = {}
        self._stopped: set[Connection] = set()
        """Those that wait between two requests for their set to arrive."""

    def __len__(self) -> int:
        return len(self._scopes)

    def exports(self) -> list[Export]:
        """Return what the clients have open."""
        return [client.export for client in self._scopes if client.export is not None]

    def _of(self, group: str) -> list[Connection]:
        """Return the clients of a set's disks."""
        return [client for client in self._scopes if client.export is not None and client.export.opening.group == group]

    def have_stopped(self, group: str) -> bool:
        """Tell whether all clients of a set wait between two requests. The node's `changed` announces that."""
        return self._stopped.issuperset(self._of(group))

    def wake(self, group: str) -> None:
        """Have the clients of a set notice that it has begun or ended to move."""
        for client in self._of(group):
            client.wake()

    async def serve(self, connection: socket.socket, find: Callable[[str], Awaitable[Export]]) -> None:
        """Serve a new client until it leaves. `find` opens an export by its name."""
        pipe = SocketPipe(connection)
        await self._serve(Connection(pipe, find), pipe)

    async def resume(self, connection: socket.socket, state: ClientState) -> None:
        """Go on with a client that another process has passed on."""
        pipe = SocketPipe(connection)
        client = Connection(pipe, _no_export)
        client.resume(Export(self._node, state.opening), state)
        await self._serve(client, pipe)

    async def _serve(self, client: Connection, pipe: SocketPipe) -> None:
        """Serve a client until it disconnects, or has been passed on. An error in it is only logged."""
        node = self._node
        try:
            with trio.CancelScope() as self._scopes[client]:
                while await client.run():
                    group = client.state().opening.group
                    self._stopped.add(client)
                    node.changed.notify()
                    await node.borrower_of(group)
                    self._stopped.remove(client)
                    if group in node.lent:
                        if client.export is not None and not client.export.needs_its_volume:
                            await self._pass_on(pipe.socket, client.state())
                        return
        except Exception:  # one client must not end the others
            log.exception("an NBD connection has failed")
        finally:
            pipe.close()
            self._stopped.discard(client)
            del self._scopes[client]
            node.changed.notify()

    async def reconnect(self, node: Node, call: ring.Reconnect) -> None:
        """Disconnect the clients that know another size of a disk, so that they connect again and learn the new one."""
        _, entry = await node.get(call.disk_id)
        for client, scope in self._scopes.items():
            export = client.export
            if export is None or export.opening.uuid != entry.disk.uuid:
                continue
            if export.size_bytes != entry.disk.size_bytes:
                scope.cancel()

    async def fail_requests(self, node: Node, call: ring.FailRequests) -> None:
        """Fail the requests that one server's guest has in flight on its disks, and its new ones for a while."""
        for client in self._scopes:
            if client.export is not None and client.export.opening.server_id == call.server_id:
                client.fail_requests(call.for_s)

"""The disk service's process: its three sockets, its stored configuration, and its start and end.

Problem: it can be killed at any moment. Its guests then wait, and go on when it is back. But a planned stop should cost
no full backup, no comparison of copies, and no restart of its servers elsewhere.

Idea: it starts from its stored configuration, without the agent. The writers run in a shielded nursery, so that they
outlast the cancellation. An orderly end releases the write locks, tells the peers, gives their writers a moment to leave,
closes the copies' connections, and stores the stamps. Each of these steps has a time limit.

Invariants:
- Only one disk service runs in a folder.
- An NBD client opens a disk only by a name that the service has signed (export_names.py).
"""

from __future__ import annotations

import fcntl
import os
import socket
import stat
import sys
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any, Final

import structlog
import trio

from scheduler.drivers.hypervisor import HypervisorError, Refused
from scheduler.libvirt.agent.channel import Channel, answer
from scheduler.libvirt.agent.files import read_record, write_record
from scheduler.libvirt.agent.machine import boot_id
from scheduler.libvirt.agent.sockets import listen_at
from scheduler.libvirt.calls import ring
from scheduler.libvirt.ring_disks import handlers, nbd
from scheduler.libvirt.ring_disks.calls import Opening, Stopping
from scheduler.libvirt.ring_disks.export_names import ExportNames
from scheduler.libvirt.ring_disks.exports import Export
from scheduler.libvirt.ring_disks.folder import StoreFolder
from scheduler.libvirt.ring_disks.keys import DiskKeys
from scheduler.libvirt.ring_disks.network import Sockets, enlarge_buffers
from scheduler.libvirt.ring_disks.node import Machine, Node
from scheduler.libvirt.ring_disks.peers import Peer
from scheduler.libvirt.ring_disks.pipes import SocketPipe
from scheduler.libvirt.ring_disks.settings import DiskServiceSettings
from scheduler.libvirt.ring_disks.upkeep import Upkeep
from scheduler.libvirt.wire import Access, Call, split_address

STOP_S_MAX: Final = 2.0
"""The timeout for each step of an orderly end: the writers, the announcement, the copies' connections, the stamps."""
PEERS_STOP_S: Final = 1.0
"""How long the copies stay for other hosts' writers. Hosts that stop together need them to release their locks."""
LOAD_S_MAX: Final = 1.5
"""How long guests wait at a start for this host's copies to be read. After that they begin with the other hosts' copies."""
SWITCH_S: Final = 0.0005
"""How long one thread keeps the interpreter from another. A copy's thread needs it after each system call."""

log = structlog.get_logger("scheduler.disks")


@dataclass(frozen=True)
class StoppedHosts:
    """The stored form of `Witness.stopped`."""

    runs: dict[str, int]


class Service:
    """Answers the agent, the other hosts and NBD clients with one `Node`. It is an `Answering`."""

    def __init__(self, settings: DiskServiceSettings, access: Access, nursery: trio.Nursery) -> None:
        self.name = settings.name
        self.access = access
        self._settings = settings
        self._config_file = settings.folder / ring.FOLDER / ring.CONFIG_FILE
        self._configuring = trio.Lock()
        self._clients: dict[nbd.Connection, trio.CancelScope] = {}
        self.sockets = Sockets(access, lambda sr: self.node.stores.get(sr))
        boot = boot_id()
        if settings.boot_file:
            boot += settings.boot_file.read_text()
        blocking = partial(trio.to_thread.run_sync, abandon_on_cancel=True)
        soon = partial(_call_soon, trio.lowlevel.current_trio_token())
        folder = partial(StoreFolder, settings.folder / ring.FOLDER)
        keys = DiskKeys(partial(blocking, settings.load_master_keys))
        machine = Machine(self.sockets, folder, blocking, soon, boot, Random(), time.time, keys)
        self.node: Node = Node(self.name, machine, nursery)
        self._names = ExportNames(settings.folder / ring.FOLDER / "export-secret", access.key, boot)
        self._stopped_file = settings.folder / ring.FOLDER / "stopped"
        with suppress(HypervisorError, OSError):
            stored = read_record(self._stopped_file, StoppedHosts)
            if stored is not None:
                self.node.witness.stopped = stored.runs
        own = {
            ring.Configure: self._configure,
            ring.ExportRingDisk: self._export,
            ring.Reconnect: self._reconnect,
            ring.FailRequests: self._fail_requests,
        }
        self.answer_agent = partial(answer, self, _for_channels({**handlers.FOR_AGENT, **own}))  # type: ignore[dict-item]
        self.answer_peer = partial(self.sockets.accept, partial(answer, self, _for_channels(handlers.FOR_PEERS)))

    def error_of(self, error: OSError) -> HypervisorError:
        """Return the error that a caller gets for an OSError of this service."""
        return Refused(f"the disk service of host {self.name}: {error.strerror or error}")

    def changed(self) -> None:
        """Do nothing after a call that has changed something. The node notices its own changes."""

    async def _configure(self, node: Node, call: ring.Configure) -> None:
        """Apply the agent's configuration, and store it for the next start."""
        async with self._configuring:
            await handlers.configure(node, call)
            await trio.to_thread.run_sync(self._store_config, call)

    def _store_config(self, call: ring.Configure) -> None:
        """Write the configuration to its file, unless it is there already. Blocks."""
        if read_record(self._config_file, ring.Configure) != call:
            write_record(self._config_file, call)

    async def _export(self, node: Node, call: ring.ExportRingDisk) -> ring.Export:
        """Return the NBD socket and the signed name by which a guest or a tool opens a disk."""
        group, entry = await node.get(call.disk_id)
        await node.machine.keys.ciphers(group.record.layout)  # QEMU would not say which master key is missing
        name = self._names.name_of(Opening(group.id, entry.disk.uuid, call.server_id))
        return ring.Export(str(self._settings.nbd_socket), name)

    async def _reconnect(self, node: Node, call: ring.Reconnect) -> None:
        """Disconnect the NBD clients that know another size of a disk, so that they connect again and learn the new one."""
        _, entry = await node.get(call.disk_id)
        for client, scope in self._clients.items():
            export = client.export
            if export is None or export.opening.uuid != entry.disk.uuid:
                continue
            if export.size_bytes != entry.disk.size_bytes:
                scope.cancel()

    async def _fail_requests(self, node: Node, call: ring.FailRequests) -> None:
        """Fail the requests that one server's guest has in flight on its disks, and its new ones for a while."""
        for client in self._clients:
            if client.export is not None and client.export.opening.server_id == call.server_id:
                client.fail_requests(call.for_s)

    async def _open(self, name: str) -> Export:
        """Return the export that an NBD client has named. Raises Refused unless the name is signed, and HypervisorError."""
        opening = self._names.opening_of(name)
        if opening is None:
            raise Refused("there is no such export")
        export = Export(self.node, opening)
        await export.begin()
        return export

    async def answer_nbd(self, stream: trio.SocketStream) -> None:
        """Serve one NBD client until it leaves. An error in it is only logged."""
        connection = socket.socket(fileno=stream.socket.detach())
        enlarge_buffers(connection)
        client = nbd.Connection(SocketPipe(connection), self._open)
        try:
            with trio.CancelScope() as self._clients[client]:
                await client.run()
        except Exception:  # one client must not end the others
            log.exception("an NBD connection has failed")
        finally:
            del self._clients[client]

    async def change_export_secret(self) -> None:
        """See `ExportNames.change_secret`. A host that is no node keeps the wire key."""

        def connected() -> list[Opening]:
            return [client.export.opening for client in self._clients if client.export is not None]

        if self._settings.node_list_file is not None:
            await self._names.change_secret(self._settings.node_list_file, self.node, connected)

    async def keep_stopped_hosts_stored(self) -> None:
        """Store which hosts have stopped in order, whenever that changes. Runs until cancelled."""
        while True:
            stored = await self._store_stopped_hosts()
            await self.node.changed.until(lambda: self.node.witness.stopped != stored)  # noqa: B023

    async def _store_stopped_hosts(self) -> dict[str, int]:
        """Write to a file which hosts have stopped in order, and return them.

        Errors are ignored: a full disk must not end the service, and the other hosts know of the stops too.
        """
        runs = dict(self.node.witness.stopped)
        with suppress(HypervisorError, OSError):
            await self.node.machine.blocking(partial(write_record, self._stopped_file, StoppedHosts(runs)))
        return runs

    async def _announce_stop(self) -> None:
        """Tell all peers that this service stops in order, so that this host's servers are not restarted elsewhere."""

        async def tell(peer: Peer) -> None:
            """Announce the stop to one peer. A failure is ignored."""
            with suppress(HypervisorError, trio.TooSlowError):
                await peer.call(Stopping(self.node.host, self.node.run))

        self.node.witness.stop(trio.current_time())
        with trio.move_on_after(STOP_S_MAX):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._store_stopped_hosts)
                for peer in self.node.peers.values():
                    nursery.start_soon(tell, peer)

    def close_writers_soon(self) -> None:
        """Have all writers closed in STOP_S_MAX, so that the service's end cannot hang.

        A change that waits for its copies cannot be cancelled. Only the end of its writer ends it.
        """

        async def close() -> None:
            await trio.sleep(STOP_S_MAX)
            for opened in list(self.node.opened.values()):
                self.node.close(opened)

        self.node.nursery.start_soon(close)

    async def end(self) -> None:
        """Stop the service in order, and tell the other hosts.

        It releases the write locks, so that backups stay incremental. It stores the stamps, so that the next start
        compares nothing.
        """
        async with trio.open_nursery() as nursery:
            for opened in self.node.opened.values():
                nursery.start_soon(self.node.release, opened)
        await self._announce_stop()
        self.node.nursery.cancel_scope.cancel()
        if not self._settings.is_replaced():
            await self.node.machine.blocking(partial(self.sockets.await_writers, PEERS_STOP_S))
        with trio.move_on_after(2 * STOP_S_MAX):
            await self.node.machine.blocking(partial(self.sockets.close, STOP_S_MAX))
            for store in list(self.node.stores.values()):
                await self.node.machine.blocking(partial(store.clean_regions, everything=True))


def _call_soon(token: trio.lowlevel.TrioToken, function: Callable[[], None]) -> None:
    """Have the event loop run a function, from any thread. After the loop's end, nothing happens."""
    with suppress(trio.RunFinishedError):
        token.run_sync_soon(function)


def _for_channels(
    table: handlers.Handlers,
) -> Mapping[type[Call[Any]], Callable[[Service, Any, Channel], Awaitable[Any]]]:
    """Adapt handlers that take a node to the form that `answer` calls, with a service and a channel."""

    async def handle(service: Service, call: Call[Any], channel: Channel) -> Any:
        channel.progress(0.0)  # so that heartbeats reach the caller
        return await table[type(call)](service.node, call)

    return dict.fromkeys(table, handle)


@contextmanager
def _locked_folder(settings: DiskServiceSettings) -> Iterator[None]:
    """Create the service's folder, and lock it for the block. Raises Refused if another disk service has it."""
    folder = settings.folder / ring.FOLDER
    folder.mkdir(0o700, parents=True, exist_ok=True)
    with (folder / "lock").open("a") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Refused(f"another disk service runs in {settings.folder}") from None
        yield


async def _listen_for_qemu(settings: DiskServiceSettings) -> trio.SocketListener:
    """Listen at the NBD socket, and return the listener.

    Where the host's folder has QEMU's group, only that may connect. An export's name is a secret in any case.
    """
    if settings.nbd_listener is None:
        settings.nbd_socket.parent.mkdir(parents=True, exist_ok=True)
        listener = await listen_at(settings.nbd_socket)
    else:
        listener = trio.SocketListener(trio.socket.from_stdlib_socket(settings.nbd_listener))
    about = settings.folder.stat()
    has_group = about.st_mode & stat.S_ISGID
    if has_group:
        os.chown(settings.nbd_socket, -1, about.st_gid)
    settings.nbd_socket.chmod(0o660 if has_group else 0o666)
    return listener


async def serve(
    settings: DiskServiceSettings, access: Access, *, task_status: trio.TaskStatus[Service] = trio.TASK_STATUS_IGNORED
) -> None:
    """Run the disk service until cancelled. It is started once it listens. Raises OSError and Refused if it cannot begin."""
    sys.setswitchinterval(SWITCH_S)
    with _locked_folder(settings):
        host, port = split_address(settings.listen)
        for_peers = await trio.open_tcp_listeners(port, host=host)
        for_agent = await listen_at(settings.folder / ring.FOLDER / ring.CONTROL_SOCKET)
        for_qemu = await _listen_for_qemu(settings)
        stored = read_record(settings.folder / ring.FOLDER / ring.CONFIG_FILE, ring.Configure)
        async with trio.open_nursery() as nursery:
            core = await nursery.start(_run_shielded)
            try:
                service = Service(settings, access, core)
                core.start_soon(trio.serve_listeners, service.answer_peer, for_peers)
                if stored is not None:
                    with trio.move_on_after(LOAD_S_MAX):
                        await handlers.configure(service.node, stored)
                await _run(service, for_agent, for_qemu, task_status)
            finally:
                core.cancel_scope.cancel()


async def _run_shielded(*, task_status: trio.TaskStatus[trio.Nursery]) -> None:
    """Provide a shielded nursery for the writers, which must outlast the service's cancellation in order to end properly."""
    async with trio.open_nursery() as nursery:
        nursery.cancel_scope.shield = True
        task_status.started(nursery)
        await trio.sleep_forever()


async def _run(
    service: Service,
    for_agent: trio.SocketListener,
    for_qemu: trio.SocketListener,
    task_status: trio.TaskStatus[Service],
) -> None:
    """Answer the agent and NBD clients, and do the upkeep, until cancelled. Then end the service in order."""
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(service.keep_stopped_hosts_stored)
            nursery.start_soon(service.change_export_secret)
            nursery.start_soon(Upkeep(service.node).run)
            nursery.start_soon(trio.serve_listeners, service.answer_agent, [for_agent])
            nursery.start_soon(trio.serve_listeners, service.answer_nbd, [for_qemu])
            task_status.started(service)
            try:
                await trio.sleep_forever()
            finally:
                service.close_writers_soon()
    finally:
        with trio.CancelScope(shield=True):
            await service.end()

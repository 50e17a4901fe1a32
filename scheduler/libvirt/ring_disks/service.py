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
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

import trio

from scheduler.drivers.hypervisor import HypervisorError, Refused
from scheduler.libvirt.agent.files import read_record, write_record
from scheduler.libvirt.agent.machine import boot_id
from scheduler.libvirt.agent.sockets import listen_at
from scheduler.libvirt.calls import ring
from scheduler.libvirt.ring_disks import handlers
from scheduler.libvirt.ring_disks.calls import Opening, PauseWriter, Stopping
from scheduler.libvirt.ring_disks.export_names import ExportNames
from scheduler.libvirt.ring_disks.exports import Export
from scheduler.libvirt.ring_disks.folder import StoreFolder
from scheduler.libvirt.ring_disks.nbd import ClientState
from scheduler.libvirt.ring_disks.network import enlarge_buffers
from scheduler.libvirt.ring_disks.node import Node
from scheduler.libvirt.ring_disks.origins import WorkerOrigins
from scheduler.libvirt.ring_disks.peers import Peer
from scheduler.libvirt.ring_disks.serving import STOP_S_MAX, Serving, Surroundings, run_shielded
from scheduler.libvirt.ring_disks.settings import DiskServiceSettings
from scheduler.libvirt.ring_disks.upkeep import Upkeep
from scheduler.libvirt.ring_disks.workers.handover import pause_writer
from scheduler.libvirt.ring_disks.workers.lender import Lender
from scheduler.libvirt.wire import Access, split_address

PEERS_STOP_S: Final = 1.0
"""How long the copies stay for other hosts' writers. Hosts that stop together need them to release their locks."""
LOAD_S_MAX: Final = 1.5
"""How long guests wait at a start for this host's copies to be read. After that they begin with the other hosts' copies."""


@dataclass(frozen=True)
class StoppedHosts:
    """The stored form of `Witness.stopped`."""

    runs: dict[str, int]


class Service(Serving):
    """Answers the agent, the other hosts and NBD clients with one `Node`, and lends busy sets to workers."""

    def __init__(self, settings: DiskServiceSettings, access: Access, nursery: trio.Nursery) -> None:
        boot = boot_id()
        if settings.boot_file:
            boot += settings.boot_file.read_text()
        folder = partial(StoreFolder, settings.folder / ring.FOLDER)
        origins = WorkerOrigins(settings.name, settings.folder, access)
        host = Surroundings(settings.name, access, boot, folder, settings.load_master_keys, origins)
        super().__init__(host, partial(Node, settings.name, nursery=nursery), self._pass_client)
        self._settings = settings
        self._config_file = settings.folder / ring.FOLDER / ring.CONFIG_FILE
        self._configuring = trio.Lock()
        self.lender = Lender(self, settings.folder / ring.FOLDER, settings.workers)
        self._names = ExportNames(settings.folder / ring.FOLDER / "export-secret", access.key, boot)
        self._stopped_file = settings.folder / ring.FOLDER / "stopped"
        with suppress(HypervisorError, OSError):
            stored = read_record(self._stopped_file, StoppedHosts)
            if stored is not None:
                self.node.witness.stopped = stored.runs
        own: handlers.Handlers = {
            ring.Configure: self._configure,
            ring.ExportRingDisk: self._export,
            ring.Reconnect: self._reconnect,
            ring.FailRequests: self._fail_requests,
        }
        self.answer_agent = self.answering({**handlers.FOR_AGENT, **self.lender.handlers, **own})
        answer_call = self.answering({**handlers.FOR_PEERS, PauseWriter: pause_writer})
        self.answer_peer = partial(self.sockets.accept, answer_call, self.lender.route)

    async def _pass_client(self, connection: socket.socket, state: ClientState) -> None:
        await self.lender.pass_client(connection, state)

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
        """Have the NBD clients of a disk learn its new size, in whichever process they are."""
        group, _ = await node.get(call.disk_id)
        await node.borrower_of(group.id)
        await self.clients.reconnect(node, call)
        if group.id in node.borrowers:
            with suppress(trio.TooSlowError):  # it is killed, which disconnects them too
                await node.borrowers[group.id].peer.call(call)

    async def _fail_requests(self, node: Node, call: ring.FailRequests) -> None:
        """Fail the requests of one server's guest, in all processes."""
        await self.clients.fail_requests(node, call)
        await self.lender.tell_workers(call)

    async def _open(self, name: str) -> Export:
        """Return the export that an NBD client has named. Raises Refused unless the name is signed, and HypervisorError."""
        opening = self._names.opening_of(name)
        if opening is None:
            raise Refused("there is no such export")
        export = Export(self.node, opening)
        await export.begin()
        return export

    async def answer_nbd(self, stream: trio.SocketStream) -> None:
        """Serve one NBD client until it leaves, or goes to a worker."""
        connection = socket.socket(fileno=stream.socket.detach())
        enlarge_buffers(connection)
        await self.clients.serve(connection, self._open)

    async def change_export_secret(self) -> None:
        """See `ExportNames.change_secret`. A host that is no node keeps the wire key."""

        def connected() -> list[Opening]:
            return [*(export.opening for export in self.clients.exports()), *self.lender.openings()]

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

    async def end(self) -> None:
        """Stop the service in order, and tell the other hosts.

        It releases the write locks, so that backups stay incremental. It stores the stamps, so that the next start
        compares nothing.
        """
        for_peers_s = 0.0 if self._settings.is_replaced() else PEERS_STOP_S
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.lender.end, for_peers_s)
            await self.release_writers()
            await self._announce_stop()
            await self.close_copies(for_peers_s)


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
    with _locked_folder(settings):
        host, port = split_address(settings.listen)
        for_peers = await trio.open_tcp_listeners(port, host=host)
        for_agent = await listen_at(settings.folder / ring.FOLDER / ring.CONTROL_SOCKET)
        for_qemu = await _listen_for_qemu(settings)
        stored = read_record(settings.folder / ring.FOLDER / ring.CONFIG_FILE, ring.Configure)
        async with trio.open_nursery() as nursery:
            core = await nursery.start(run_shielded)
            try:
                service = Service(settings, access, core)
                core.start_soon(trio.serve_listeners, service.answer_peer, for_peers)
                if stored is not None:
                    with trio.move_on_after(LOAD_S_MAX):
                        await handlers.configure(service.node, stored)
                await _run(service, for_agent, for_qemu, task_status)
            finally:
                core.cancel_scope.cancel()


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
            nursery.start_soon(service.lender.run)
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

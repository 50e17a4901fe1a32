"""A worker: the process that has one busy set for its host's disk service.

Problem: it needs to know the set's copies on the other hosts. If each worker followed all hosts, a large ring would be busy
with heartbeats.

Idea: it runs the service's own `Node`, `Upkeep` and handlers. But its folders show only its set, and it gets the other
hosts' listings from the service, cut down to that set.

Invariants:
- It touches the set only between `Adopt` and `GiveBack`, and no other set at all.
- A listing that it takes as fresh was read by the service after it has asked.
"""

from __future__ import annotations

import errno
import os
import socket
from collections.abc import Callable
from contextlib import aclosing, suppress
from functools import partial
from pathlib import Path
from typing import Final

import trio

from scheduler.drivers.hypervisor import HypervisorError
from scheduler.libvirt.calls import ring
from scheduler.libvirt.master_keys import LoadMasterKeys
from scheduler.libvirt.ring_disks import handlers
from scheduler.libvirt.ring_disks.calls import PauseWriter
from scheduler.libvirt.ring_disks.catalog import Catalog, Listing
from scheduler.libvirt.ring_disks.folder import Drive, StoreFolder
from scheduler.libvirt.ring_disks.node import Machine, Node
from scheduler.libvirt.ring_disks.origins import WorkerOrigins
from scheduler.libvirt.ring_disks.pace import Pace
from scheduler.libvirt.ring_disks.peers import Peer
from scheduler.libvirt.ring_disks.serving import STOP_S_MAX, Serving, Surroundings, run_shielded
from scheduler.libvirt.ring_disks.upkeep import Upkeep, maintain_store
from scheduler.libvirt.ring_disks.workers import calls, handover
from scheduler.libvirt.ring_disks.workers.hatch import Hatch
from scheduler.libvirt.wire import UNIX, Access, Agent

_RETRY_S: Final = 0.5


class _OneSetFolder(StoreFolder):
    """A storage directory with only one set's copy. What concerns the whole directory is left to the service."""

    def __init__(self, group: str, own: Path, sr: str, path: str) -> None:
        super().__init__(own, sr, path)
        self._group = group

    def groups(self) -> list[str]:
        """Return the set's id if it has a copy here."""
        self._recognize_drive()
        return [name for name in self._names() if name == self._group]

    def _note_drive(self, drive: Drive, *, is_other: bool) -> None:
        """Refuse to work on another drive until the service has taken the vote from its copies."""
        if is_other:
            raise OSError(errno.ESTALE, "another drive has taken its place")

    def keep_ballast(self, size_bytes: int) -> None:
        """Do nothing: the service keeps the ballast."""


class _SharedPace(Pace):
    """A worker's background work, which counts against the rate of the whole host."""

    def __init__(self, guest_requests: Callable[[], int], service: Agent) -> None:
        super().__init__(guest_requests)
        self._service = service

    async def wait_for_turn(self, size_bytes: int) -> None:
        """Wait for this process's guests, and then for the host's rate."""
        await super().wait_for_turn(size_bytes)
        if self.bytes_per_s:
            with suppress(HypervisorError):  # the service is ending
                await self._service.call(calls.TakeTurn(size_bytes))


class _OneSetNode(Node):
    """A node that learns of the other hosts through the service."""

    def __init__(self, group: str, service: Agent, nursery: trio.Nursery, machine: Machine) -> None:
        super().__init__(service.name, machine, nursery)
        self._group = group
        self._service = service
        self._view_generation = 0
        self.pace = _SharedPace(lambda: self.guest_requests, service)
        self.lent.add(group)
        self.lent_copies.add(group)

    def _follow(self, peer: Peer) -> None:
        """Do nothing: the service follows the peers."""

    def apply(self, view: calls.View) -> None:
        """Take the configuration and the peers' listings from a view, unless a newer one has arrived."""
        if view.generation < self._view_generation:
            return
        self._view_generation = view.generation
        if view.configuration != self.configuration:
            for store in self.configure(view.configuration):
                self.nursery.start_soon(maintain_store, self, store)
        for listing in view.listings:
            self.peers[listing.host].note(listing)
        for host in view.silent:
            self.peers[host].note(None)

    async def refresh(self, *, silent_too: bool = False, hurries: bool = False) -> Catalog:
        """Have the service read the peers' listings now, and return the catalog. It waits for a service that is away."""
        while True:
            with suppress(HypervisorError):
                self.apply(await self._service.call(calls.ShowSet(self._group, silent_too, hurries)))
                return self.catalog
            await trio.sleep(_RETRY_S)


class _Worker:
    """Answers the service, and serves the connections that it passes on."""

    def __init__(self, assignment: calls.Assignment, host: Surroundings, service: Agent, core: trio.Nursery) -> None:
        self._group = assignment.group
        self._hatch = Hatch(socket.socket(fileno=assignment.hatch_fd))
        self.serving = Serving(host, partial(_OneSetNode, self._group, service, core), self._hatch.send)
        self.serving.node.process_count = assignment.process_count
        self.scope = trio.CancelScope()
        """Its cancellation ends the worker in order."""
        self.for_peers_s = 0.0
        clients = self.serving.clients
        own: handlers.Handlers = {
            ring.CheckRingDisks: handlers.check_disks,
            ring.Reconnect: clients.reconnect,
            ring.FailRequests: clients.fail_requests,
            PauseWriter: handover.pause_writer,
            calls.Follow: self._follow,
            calls.Adopt: self._adopt,
            calls.SyncCopies: self._sync_copies,
            calls.GiveBack: self._give_back,
            calls.ShowWork: self._show_work,
            calls.End: self._end,
        }
        self.answer_service = self.serving.answering({**handlers.FOR_PEERS, **own})

    async def _follow(self, node: Node, call: calls.Follow) -> None:
        """Apply a view. The first one returns when the stores have been read."""
        assert isinstance(node, _OneSetNode)
        node.apply(call.view)
        if self._group in node.lent:
            with trio.move_on_after(handover.HOLD_S_MAX):
                await node.changed.until(lambda: all(store.was_checked for store in node.stores.values()))

    async def _adopt(self, node: Node, call: calls.Adopt) -> Listing:
        """Load the set, and return the first listing with it."""
        assert isinstance(node, _OneSetNode)
        node.apply(call.view)
        with handover.moving(self.serving, self._group):
            await handover.take(node, self._group)
        return node.listing

    async def _sync_copies(self, node: Node, call: calls.SyncCopies) -> None:
        await handover.sync_copies(node, self._group)

    async def _give_back(self, node: Node, call: calls.GiveBack) -> Listing:
        """Give the set up, and return the last listing. Its clients then go to the service. Raises TryAgain."""
        handover.require_no_steps(self.serving, self._group)
        with handover.moving(self.serving, self._group):
            await handover.give_up(self.serving, self._group)
        return node.listing

    async def _show_work(self, node: Node, call: calls.ShowWork) -> calls.ProcessWork:
        return calls.ProcessWork(os.getpid(), self._group, node.guest_requests, self.serving.work())

    async def _end(self, node: Node, call: calls.End) -> None:
        self.for_peers_s = call.for_peers_s
        self.scope.cancel()

    async def serve_arrivals(self) -> None:
        """Serve the connections that the service passes on. When no more come, wait until the clients have gone back."""
        serving = self.serving
        async with trio.open_nursery() as nursery, aclosing(self._hatch.arrivals()) as arrivals:
            async for connection, state in arrivals:
                if state is None:
                    serving.node.nursery.start_soon(serving.sockets.accept_for_copy, connection, self._group)
                else:
                    nursery.start_soon(serving.clients.resume, connection, state)
            nursery.cancel_scope.relative_deadline = STOP_S_MAX
        self.scope.cancel()


async def work(
    assignment: calls.Assignment, name: str, folder: Path, access: Access, load_master_keys: LoadMasterKeys
) -> None:
    """Run a worker of the host with that name and folder, until the service ends it or this is cancelled."""
    own = folder / ring.FOLDER
    one_set = partial(_OneSetFolder, assignment.group, own)
    host = Surroundings(name, access, assignment.boot, one_set, load_master_keys, WorkerOrigins(name, folder, access))
    service = Agent(name, f"{UNIX}{own / ring.CONTROL_SOCKET}", access)
    listener = trio.SocketListener(trio.socket.from_stdlib_socket(socket.socket(fileno=assignment.listener_fd)))
    async with trio.open_nursery() as outer:
        core = await outer.start(run_shielded)
        try:
            worker = _Worker(assignment, host, service, core)
            core.start_soon(trio.serve_listeners, worker.answer_service, [listener])
            await _run(worker)
        finally:
            core.cancel_scope.cancel()


async def _run(worker: _Worker) -> None:
    """Serve clients and do the set's upkeep, until the worker is to end. Then end it in order."""
    serving = worker.serving
    try:
        with worker.scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(Upkeep(serving.node).run)
                nursery.start_soon(worker.serve_arrivals)
                try:
                    await trio.sleep_forever()
                finally:
                    serving.close_writers_soon()
    finally:
        with trio.CancelScope(shield=True):
            await serving.release_writers()
            await serving.close_copies(worker.for_peers_s)

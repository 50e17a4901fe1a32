"""One host among the others: its stores, the catalog as it sees it, and the writers that it runs.

The machine is an argument, so the simulator runs this and everything above it but the sockets.
"""

from __future__ import annotations

import errno
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from itertools import chain
from random import Random
from typing import Any, Final

import structlog
import trio

from scheduler.drivers.differences import differing
from scheduler.drivers.hypervisor import Gone, HypervisorError, NextSr, TryAgain, Unreachable
from scheduler.libvirt.calls.ring import Configure, RingConfig
from scheduler.libvirt.change_log import ChangeLog
from scheduler.libvirt.locks import Locks
from scheduler.libvirt.ring_disks.catalog import (
    Catalog,
    Group,
    Listing,
    RunningWriter,
    catalog_of,
    copy_key,
    without_tracking,
)
from scheduler.libvirt.ring_disks.disk_list import DiskList
from scheduler.libvirt.ring_disks.files import Folder
from scheduler.libvirt.ring_disks.geometry import Geometry
from scheduler.libvirt.ring_disks.layout import Layout, LayoutEntry
from scheduler.libvirt.ring_disks.link import Pipe, Signal
from scheduler.libvirt.ring_disks.pace import Pace
from scheduler.libvirt.ring_disks.peers import Network, Peer
from scheduler.libvirt.ring_disks.record import Record, Status
from scheduler.libvirt.ring_disks.store import LocalStore
from scheduler.libvirt.ring_disks.volume import Volume
from scheduler.libvirt.ring_disks.witness import Witness
from scheduler.libvirt.ring_disks.writer import Writer, WriterContext

ELECTION_S_MAX: Final = 30.0
"""How long a call waits for a writer that has no epoch and repairs nothing."""

log = structlog.get_logger("scheduler.disks")


@dataclass(frozen=True)
class Machine:
    network: Network
    folder: Callable[[str, str], Folder]
    """From a store's uuid and path. Does no I/O."""
    blocking: Callable[[Callable[[], Any]], Awaitable[Any]]
    """Runs a function that waits for a disk."""
    soon: Callable[[Callable[[], None]], None]
    """From any thread: has the event loop run a function."""
    boot: str
    random: Random
    now_s: Callable[[], float]
    geometry: Geometry = field(default_factory=Geometry)


@dataclass
class OpenSet:
    """A replica set whose writer runs here."""

    writer: Writer
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    volume: Volume | None = None
    claiming: trio.Lock = field(default_factory=trio.Lock)
    user_count: int = 0
    used_s: float = 0.0
    """When it was last used, or last worked."""
    is_busy: bool = False
    """Whether a merge, or the release of its write lock, is under way."""


class Node:
    """Its tasks run in `nursery`."""

    def __init__(self, name: str, machine: Machine, nursery: trio.Nursery) -> None:
        self.name, self.machine, self.nursery = name, machine, nursery
        self.host, self.config = "", RingConfig()
        self.stores: dict[str, LocalStore] = {}
        self.store_locks = Locks()
        self.peers: dict[str, Peer] = {}
        self.witness = Witness()
        self.opened: dict[str, OpenSet] = {}
        self.changed = Signal()
        """When the listing or the catalog has."""
        self.pace = Pace(lambda: self.guest_requests)
        self.guest_requests = 0
        self.run, self.generation, self.catalog_generation = machine.random.getrandbits(63), 1, 1
        self._listing: Listing | None = None
        self._catalog, self._is_catalog_current = Catalog(), False
        self.disk_list = DiskList(self.run)
        self._paths: dict[str, str] = {}
        self._statuses: list[Status] = []
        self._listed = ChangeLog[str, Status]()
        """What the listing has of `_statuses`, by `copy_key`. Its versions are generations."""
        self._listed_silent: set[str] = set()

    def configure(self, call: Configure) -> list[LocalStore]:
        """Returns the new stores, which the caller must have checked."""
        machine, new = self.machine, []
        self.host, self.config, self.pace.bytes_per_s = call.host, call.config, call.config.repair_bytes_per_s
        self.stores = {sr: self.stores[sr] for sr, path in call.folders if self._paths.get(sr) == path}
        self._paths = dict(call.folders)
        for sr, path in call.folders:
            if sr not in self.stores:
                folder, changed = machine.folder(sr, path), lambda: machine.soon(self.listing_changed)
                self.stores[sr] = LocalStore(sr, folder, machine.boot, machine.random, machine.geometry, changed)
                new.append(self.stores[sr])
        wanted = {store.host: store for store in (*call.config.watched, *call.config.stores) if store.host != call.host}
        for host, peer in list(self.peers.items()):
            if host not in wanted or wanted[host].address != peer.address:
                self.peers.pop(host).scope.cancel()
        for host, store in wanted.items():
            if host not in self.peers:
                self.peers[host] = Peer(host, store.host_name, store.address, machine.network, self._peer_changed)
                self.nursery.start_soon(self.peers[host].follow)
        self._update_witness()
        self.listing_changed()
        return new

    # -------------------------------------------------------------------------------------------------------- catalog

    def listing_changed(self) -> None:
        """A copy, a store or a writer of this host has changed."""
        self.generation += 1
        self._listing = None
        self._catalog_changed()

    def _catalog_changed(self) -> None:
        self.catalog_generation += 1
        self._is_catalog_current = False
        self.changed.notify()

    def _update_witness(self) -> None:
        heard = {host: peer.listing.run for host, peer in self.peers.items() if peer.listing}
        self.witness.update(self.config, {self.host: self.run, **heard}, trio.current_time())

    def _peer_changed(self) -> None:
        self._update_witness()
        if self._silent_hosts() != self._listed_silent:
            self.listing_changed()
        self._catalog_changed()

    def _silent_hosts(self) -> set[str]:
        return {host for host, peer in self.peers.items() if peer.is_silent}

    @property
    def listing(self) -> Listing:
        """A connection from a silent host does not count as a writer."""
        if self._listing is None:
            readable = [store for store in self.stores.values() if not store.problem]
            self._note_statuses(list(chain.from_iterable(store.statuses for store in readable)))
            writers = (each.writer for each in self.opened.values())
            self._listing = Listing(
                self.host,
                self.run,
                self.generation,
                tuple(store.sr for store in readable),
                tuple((store.sr, store.problem) for store in self.stores.values() if store.problem),
                tuple(self._listed.values.values()),
                tuple(
                    RunningWriter(each.group, tuple(each.progress.items()), each.problem, each.slow) for each in writers
                ),
                full=tuple(store.sr for store in readable if store.room.is_full),
            )
        return self._listing

    def _note_statuses(self, statuses: list[Status]) -> None:
        """Enter the copies that have changed since the last listing, under a new generation."""
        log, silent = self._listed, self._silent_hosts()
        gone, come = differing(self._statuses, statuses)
        if silent != self._listed_silent:
            come = statuses
        self._statuses, self._listed_silent, log.version = statuses, silent, self.generation
        for key in sorted({*map(copy_key, gone)} - {*map(copy_key, come)}):
            log.remove(key)
        for status in come:
            listed = without_tracking(replace(status, writer="") if status.writer in silent else status)
            if listed != log.values.get(copy_key(status)):
                log.put(copy_key(status), listed)
        self.generation = log.version

    def listing_since(self, generation: int, *, with_removals: bool) -> Listing:
        """Return the changes since that listing of this run. Earlier releases need the unchanged copies named."""
        listing = self.listing
        if not self._listed.knows(generation):
            return listing
        changed, removed = self._listed.since(generation)
        if with_removals:
            return replace(listing, copies=tuple(changed), is_change=True, removed=tuple(removed))
        keys = set(map(copy_key, changed))
        return replace(listing, copies=tuple(changed), unchanged=tuple(k for k in self._listed.values if k not in keys))

    @property
    def catalog(self) -> Catalog:
        """The catalog from the last listings."""
        if not self._is_catalog_current and self.host:
            listings = [self.listing, *(peer.listing for peer in self.peers.values() if peer.listing)]
            self._catalog, self._is_catalog_current = catalog_of(self.config, listings, self._catalog), True
        return self._catalog

    async def refresh(self, *, silent_too: bool = False) -> Catalog:
        """The catalog from listings that are read now."""
        async with trio.open_nursery() as nursery:
            for peer in self.peers.values():
                if silent_too or not peer.is_silent:
                    nursery.start_soon(peer.refresh)
        return self.catalog

    async def find(self, disk_id: str) -> tuple[Group, LayoutEntry] | None:
        """Read now. Raises NextSr."""
        try:
            return (await self.refresh()).find(disk_id)
        except NextSr:
            return (await self.refresh(silent_too=True)).find(disk_id)

    async def get(self, disk_id: str) -> tuple[Group, LayoutEntry]:
        """Raises Gone too."""
        if (found := await self.find(disk_id)) is None:
            raise Gone(f"storage ring has no disk {disk_id}")
        return found

    def home(self, group: Group) -> str:
        """The host that is to change a set's data: its holder, or any that has its writer already."""
        is_reachable = group.writer in self.peers and not self.peers[group.writer].is_silent
        return group.record.layout.holder or (group.writer if is_reachable else self.host)

    def peer(self, host: str) -> Peer:
        """Raises Unreachable."""
        if host not in self.peers:
            raise Unreachable("the disk is held by a host that has left the ring")
        return self.peers[host]

    # -------------------------------------------------------------------------------------------------------- writers

    async def _connect(self, sr: str) -> Pipe:
        if sr in self.stores:
            return await self.machine.network.connect("")
        peer = next((self.peers.get(store.host) for store in self.config.stores if store.sr == sr), None)
        if peer is None or peer.is_silent:
            raise OSError(errno.EHOSTUNREACH, "its host does not answer")
        return await peer.connect()

    def open(self, group: str, known: Record, *, founds: bool = False) -> OpenSet:
        """The set's writer on this host. If there is none, one starts."""
        if (opened := self.opened.get(group)) is None or opened.writer.stream.is_ended:
            machine = self.machine
            context = WriterContext(
                self.host,
                self._connect,
                lambda sr: sr in self.stores,
                self.pace.turn,
                machine.random,
                machine.now_s,
                self.listing_changed,
                lambda: self.config.checksums,
                machine.geometry,
            )
            opened = self.opened[group] = OpenSet(Writer(group, known, context, founds=founds))
            self.nursery.start_soon(self._run, opened)
            self.listing_changed()
        opened.used_s = trio.current_time()
        return opened

    async def _run(self, opened: OpenSet) -> None:
        try:
            with opened.scope:
                await opened.writer.run()
        except Exception:  # one disk must not end the others
            log.exception("a disk's writer has failed", group=opened.writer.group)
        finally:
            self.close(opened)

    def close(self, opened: OpenSet) -> None:
        """End a writer at once. Requests in flight fail."""
        opened.scope.cancel()
        if self.opened.get(opened.writer.group) is opened:
            del self.opened[opened.writer.group]
            self.listing_changed()

    @asynccontextmanager
    async def using(self, opened: OpenSet) -> AsyncIterator[OpenSet]:
        """Keep a writer open for a call. Raises Unreachable if it is without copies for long."""

        async def watch() -> None:
            waited_s = 0.0
            while waited_s < ELECTION_S_MAX:
                await trio.sleep(1.0)
                waited_s = 0.0 if opened.writer.is_serving or opened.writer.is_equalizing else waited_s + 1.0
            scope.cancel()

        opened.user_count += 1
        watching = trio.CancelScope()
        try:
            with trio.CancelScope() as scope:
                self.nursery.start_soon(_within, watching, watch)
                yield opened
            if scope.cancelled_caught:
                raise Unreachable(
                    f"a disk on the ring does not answer: {opened.writer.problem or 'its copies are silent'}"
                )
        finally:
            watching.cancel()
            opened.user_count -= 1
            opened.used_s = trio.current_time()

    async def claim(self, opened: OpenSet, check: Callable[[Layout], object] | None = None) -> Volume:
        """The set's volume. Raises TryAgain if another host holds it, unless `check` decides instead."""

        def is_ours(layout: Layout) -> None:
            if not layout.entries:
                raise Gone("the disk has just been deleted")
            if layout.holder not in ("", self.host):
                raise TryAgain(f"disk {layout.entries[-1].disk.name} is in use on another host")

        async with opened.claiming:
            if opened.volume is None or opened.volume.is_over:
                opened.volume = await Volume.claim(opened.writer, self.machine.geometry, check or is_ours)
            else:
                (check or is_ours)(opened.volume.layout)
            return opened.volume

    async def release(self, opened: OpenSet) -> None:
        """Release the set's write lock in order, if this host has it. Raises nothing."""
        try:
            if opened.volume is not None and not opened.volume.is_over:
                async with self.using(opened):
                    await opened.volume.change(lambda layout: layout, releases=True)
        except HypervisorError as error:
            log.info("a disk was not closed in order", group=opened.writer.group, reason=str(error))
            if not opened.user_count:
                self.close(opened)


async def _within(scope: trio.CancelScope, work: Callable[[], Awaitable[None]]) -> None:
    with scope:
        await work()

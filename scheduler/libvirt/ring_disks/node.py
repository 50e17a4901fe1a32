"""One host among the others: its stores, the catalog as it sees it, and the writers that it runs.

Problem: each host must know the copies of all hosts. They change often, and few of them at a time.

Idea: a change only marks the listing and the catalog as out of date; they are made when next read. Listings have
generations, so a peer gets just the copies that have changed. The machine is an argument, so the simulator runs this and
everything above it but the sockets.

Invariants:
- `opened` has at most one writer for each set, and none for one that is `lent`. An error in one writer ends no other.
- Within one `run`, a listing that has changed has a higher generation.
- The listing names no silent host as a copy's writer.
"""

from __future__ import annotations

import errno
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import chain
from random import Random
from typing import Any, Final, Protocol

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
from scheduler.libvirt.ring_disks.fetching import Fetcher, Origins
from scheduler.libvirt.ring_disks.files import Folder
from scheduler.libvirt.ring_disks.geometry import Geometry
from scheduler.libvirt.ring_disks.keys import DiskKeys
from scheduler.libvirt.ring_disks.layout import Layout, LayoutEntry
from scheduler.libvirt.ring_disks.link import Pipe, Signal
from scheduler.libvirt.ring_disks.pace import Pace
from scheduler.libvirt.ring_disks.peers import Network, Peer
from scheduler.libvirt.ring_disks.record import Record, Status
from scheduler.libvirt.ring_disks.store import LocalStore
from scheduler.libvirt.ring_disks.stream import Superseded
from scheduler.libvirt.ring_disks.volume import Volume
from scheduler.libvirt.ring_disks.witness import Witness
from scheduler.libvirt.ring_disks.writer import Writer, WriterContext

ELECTION_S_MAX: Final = 30.0
"""How long a call waits for a writer that has no epoch and repairs nothing."""

log = structlog.get_logger("scheduler.disks")


@dataclass(frozen=True)
class Machine:
    """What a node needs of the outside world: the network, folders, threads, a clock, random numbers, keys, origins."""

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
    keys: DiskKeys
    origins: Origins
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
    converted: float | None = None
    """How much of the layer that is being encrypted is done, in whole percents."""

    @property
    def listed(self) -> RunningWriter:
        """What the host's listing says of it."""
        writer = self.writer
        return RunningWriter(writer.group, tuple(writer.progress.items()), writer.problem, writer.slow, self.converted)


class Borrower(Protocol):
    """The process of this host to which a set is lent. It answers what the service of another host would."""

    peer: Peer

    async def recall(self) -> None:
        """Return once the set is back in this process."""
        ...


class Node:
    """The state of one host's disk service. Its tasks run in `nursery`."""

    def __init__(self, name: str, machine: Machine, nursery: trio.Nursery) -> None:
        self.name = name
        self.machine = machine
        self.nursery = nursery
        self.host = ""
        """This host's uuid, once it is configured."""
        self.config = RingConfig()
        self.configuration: Configure | None = None
        self.stores: dict[str, LocalStore] = {}
        self.store_locks = Locks()
        self.peers: dict[str, Peer] = {}
        self.witness = Witness()
        self.opened: dict[str, OpenSet] = {}
        self.moving: set[str] = set()
        """The sets that are on their way to another process of this host. Clients, steps and connections wait."""
        self.lent: set[str] = set()
        """The sets whose writer only another process of this host may run."""
        self.lent_copies: set[str] = set()
        """The sets whose copies another process may have loaded. One that has died keeps them until it is gone."""
        self.borrowers: dict[str, Borrower] = {}
        self.process_count = 1
        """How many processes of this host may write to its stores."""
        self._paused_until_s: dict[str, float] = {}
        """By set: until when its writer connects to no copy."""
        self.changed = Signal()
        """Notified when the listing or the catalog has changed."""
        self.pace = Pace(lambda: self.guest_requests)
        self.guest_requests = 0
        self.run = machine.random.getrandbits(63)
        """Tells this start of the service from others."""
        self.generation = 1
        self.catalog_generation = 1
        self._listing: Listing | None = None
        self._catalog = Catalog()
        self._is_catalog_current = False
        self.disk_list = DiskList(self.run)
        self._paths: dict[str, str] = {}
        self._statuses: list[Status] = []
        self._listed = ChangeLog[str, Status]()
        """What the listing has of `_statuses`, by `copy_key`. Its versions are generations."""
        self._listed_silent: set[str] = set()

    def configure(self, call: Configure) -> list[LocalStore]:
        """Apply the agent's configuration of stores and peers. Return the new stores, which the caller must have checked."""
        self.configuration = call
        self.host = call.host
        self.config = call.config
        self.pace.bytes_per_s = call.config.repair_bytes_per_s
        new_stores = self._configure_stores(call)
        self._configure_peers(call)
        self._update_witness()
        self.listing_changed()
        return new_stores

    def _configure_stores(self, call: Configure) -> list[LocalStore]:
        """Keep the stores whose path is unchanged, and make the others anew. Return those."""
        machine = self.machine

        def changed() -> None:
            machine.soon(self.listing_changed)

        self.stores = {sr: self.stores[sr] for sr, path in call.folders if self._paths.get(sr) == path}
        self._paths = dict(call.folders)
        new_stores = []
        for sr, path in call.folders:
            if sr not in self.stores:
                folder = machine.folder(sr, path)
                store = LocalStore(
                    sr, folder, machine.boot, machine.random, machine.geometry, changed, self.lent_copies
                )
                store.room.process_count = self.process_count
                self.stores[sr] = store
                new_stores.append(store)
        return new_stores

    def _configure_peers(self, call: Configure) -> None:
        """Begin to follow new hosts, and stop following those that have left or have another address."""
        stores = (*call.config.watched, *call.config.stores)
        wanted = {store.host: store for store in stores if store.host != call.host}
        for host, peer in list(self.peers.items()):
            if host not in wanted or wanted[host].address != peer.address:
                self.peers.pop(host).scope.cancel()
        for host, store in wanted.items():
            if host not in self.peers:
                self.peers[host] = Peer(host, store.host_name, store.address, self.machine.network, self._peer_changed)
                self._follow(self.peers[host])

    def _follow(self, peer: Peer) -> None:
        """Begin to keep a new peer's listing up to date."""
        self.nursery.start_soon(peer.follow)

    # -------------------------------------------------------------------------------------------------------- catalog

    def listing_changed(self) -> None:
        """Mark the listing and the catalog as out of date, after a copy, a store or a writer of this host has changed."""
        self.generation += 1
        self._listing = None
        self._catalog_changed()

    def _catalog_changed(self) -> None:
        """Mark the catalog as out of date, and wake those who wait for `changed`."""
        self.catalog_generation += 1
        self._is_catalog_current = False
        self.changed.notify()

    def _update_witness(self) -> None:
        """Tell the witness which hosts answer now, each with the run of its service."""
        heard = {host: peer.listing.run for host, peer in self.peers.items() if peer.listing}
        self.witness.update(self.config, {self.host: self.run, **heard}, trio.current_time())

    def _peer_changed(self) -> None:
        """Update the witness and the catalog after a peer's listing has changed, or it has fallen silent."""
        self._update_witness()
        if self._silent_hosts() != self._listed_silent:
            self.listing_changed()
        self._catalog_changed()

    def _silent_hosts(self) -> set[str]:
        """Return the uuids of the peers that did not answer the last call."""
        return {host for host, peer in self.peers.items() if peer.is_silent}

    @property
    def listing(self) -> Listing:
        """All that this host has: its stores, copies and writers. A silent host's connection counts as no writer."""
        if self._listing is None:
            readable = [store for store in self.stores.values() if not store.problem]
            self._note_statuses(list(chain.from_iterable(store.statuses for store in readable)))
            borrowed = [each.peer.listing for each in self.borrowers.values() if each.peer.listing]
            full = {sr for listing in borrowed for sr in listing.full}
            writers = [each.listed for each in self.opened.values()]
            writers += [writer for listing in borrowed for writer in listing.writers]
            self._listing = Listing(
                self.host,
                self.run,
                self.generation,
                tuple(store.sr for store in readable),
                tuple((store.sr, store.problem) for store in self.stores.values() if store.problem),
                tuple(self._listed.values.values()),
                tuple(writers),
                full=tuple(store.sr for store in readable if store.room.is_full or store.sr in full),
            )
        return self._listing

    def _note_statuses(self, statuses: list[Status]) -> None:
        """Enter the copies that have changed since the last listing, under a new generation."""
        log = self._listed
        silent = self._silent_hosts()
        gone, come = differing(self._statuses, statuses)
        if silent != self._listed_silent:
            come = statuses
        self._statuses = statuses
        self._listed_silent = silent
        log.version = self.generation
        removed = set(map(copy_key, gone)) - set(map(copy_key, come))
        for key in sorted(removed):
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
        changed_keys = set(map(copy_key, changed))
        unchanged = tuple(key for key in self._listed.values if key not in changed_keys)
        return replace(listing, copies=tuple(changed), unchanged=unchanged)

    @property
    def catalog(self) -> Catalog:
        """The catalog from the last listings."""
        if not self._is_catalog_current and self.host:
            listings = [self.listing, *(peer.listing for peer in self.peers.values() if peer.listing)]
            self._catalog = catalog_of(self.config, listings, self._catalog)
            self._is_catalog_current = True
        return self._catalog

    async def refresh(self, *, silent_too: bool = False, hurries: bool = False) -> Catalog:
        """Read the peers' listings now, and return the catalog. Silent peers are asked only with `silent_too`.

        `hurries` is for guests that wait: see `Peer.refresh_in_a_hurry`.
        """
        async with trio.open_nursery() as nursery:
            if self.borrowers:
                nursery.start_soon(self.refresh_borrowers)
            await self.refresh_peers(silent_too=silent_too, hurries=hurries)
        return self.catalog

    async def refresh_peers(self, *, silent_too: bool, hurries: bool) -> None:
        """Ask the other hosts what they have now."""
        async with trio.open_nursery() as nursery:
            for peer in self.peers.values():
                if silent_too or not peer.is_silent:
                    nursery.start_soon(peer.refresh_in_a_hurry if hurries else peer.refresh)

    async def refresh_borrowers(self) -> None:
        """Ask this host's other processes what they have now, so that `listing` is fresh."""
        async with trio.open_nursery() as nursery:
            for borrower in self.borrowers.values():
                if not borrower.peer.is_silent:
                    nursery.start_soon(borrower.peer.refresh)

    async def borrower_of(self, group: str) -> Borrower | None:
        """Wait while a set is moving, and return the process to which it is lent, if any."""
        await self.changed.until(lambda: group not in self.moving)
        return self.borrowers.get(group)

    async def find(self, disk_id: str) -> tuple[Group, LayoutEntry] | None:
        """Return a disk's set and entry from fresh listings, or None. Raises NextSr if too few hosts answer to tell."""
        try:
            catalog = await self.refresh()
            return catalog.find(disk_id)
        except NextSr:
            catalog = await self.refresh(silent_too=True)
            return catalog.find(disk_id)

    async def get(self, disk_id: str) -> tuple[Group, LayoutEntry]:
        """Return a disk's set and entry from fresh listings. Raises Gone if there is no such disk, and NextSr."""
        found = await self.find(disk_id)
        if found is None:
            raise Gone(f"storage ring has no disk {disk_id}")
        return found

    def home(self, group: Group) -> str:
        """Return the host that is to change a set's data: its holder, or else one that has its writer, or else this one."""
        holder = group.record.layout.holder
        if holder:
            return holder
        is_reachable = group.writer in self.peers and not self.peers[group.writer].is_silent
        return group.writer if is_reachable else self.host

    def peer(self, host: str) -> Peer:
        """Return the peer with that uuid. Raises Unreachable if that host has left the ring."""
        if host not in self.peers:
            raise Unreachable("the disk is held by a host that has left the ring")
        return self.peers[host]

    # -------------------------------------------------------------------------------------------------------- writers

    def pause(self, opened: OpenSet, for_s: float) -> None:
        """End a writer's epoch in order, and delay its next election until `resume`, or for that long."""
        self._paused_until_s[opened.writer.group] = trio.current_time() + for_s
        opened.writer.reconnect()

    def resume(self, group: str) -> None:
        """End the pause of a set's writer, if it has one."""
        if self._paused_until_s.pop(group, None) is not None:
            self.changed.notify()

    async def _connect(self, group: str, has_format_5: bool, sr: str) -> Pipe:
        """Return a pipe to the host of a store, which may be this one. Raises OSError, at once if that host is silent."""
        if group in self._paused_until_s:
            with trio.move_on_at(self._paused_until_s[group]):
                await self.changed.until(lambda: group not in self._paused_until_s)
            self.resume(group)
        named = group if has_format_5 or self.config.checksums else ""
        if sr in self.stores:
            return await self.machine.network.connect("", named)
        peer = next((self.peers.get(store.host) for store in self.config.stores if store.sr == sr), None)
        if peer is None or peer.is_silent:
            raise OSError(errno.EHOSTUNREACH, "its host does not answer")
        return await peer.connect(named)

    def open(self, group: str, known: Record, *, founds: bool = False) -> OpenSet:
        """Return the set's writer on this host. If there is none, one starts; see `Writer` for `known` and `founds`.

        Raises TryAgain if the set is lent.
        """
        self._require_here(group)
        opened = self.opened.get(group)
        if opened is None or opened.writer.stream.is_ended:
            machine = self.machine
            context = WriterContext(
                host=self.host,
                connect=partial(self._connect, group, known.checksums),
                is_local=lambda sr: sr in self.stores,
                turn=self.pace.turn,
                random=machine.random,
                now_s=machine.now_s,
                changed=self.listing_changed,
                wants_checksums=lambda: self.config.checksums,
                geometry=machine.geometry,
            )
            opened = OpenSet(Writer(group, known, context, founds=founds))
            self.opened[group] = opened
            self.nursery.start_soon(self._run, opened)
            self.listing_changed()
        opened.used_s = trio.current_time()
        return opened

    def _require_here(self, group: str) -> None:
        """Raise TryAgain if a set is lent, so that a step is routed again."""
        if group in self.lent:
            raise Superseded("another process has just got the disk")

    async def _run(self, opened: OpenSet) -> None:
        """Run a set's writer until it ends, and then close the set. An error in it is only logged."""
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
        """Keep a writer open within the block.

        If the writer is without a majority for ELECTION_S_MAX, the block is cancelled, and Unreachable is raised.
        """

        async def watch() -> None:
            """Cancel the block once the writer has been without a majority for ELECTION_S_MAX."""
            waited_s = 0.0
            while waited_s < ELECTION_S_MAX:
                await trio.sleep(1.0)
                has_majority = opened.writer.is_serving or opened.writer.is_equalizing
                waited_s = 0.0 if has_majority else waited_s + 1.0
            scope.cancel()

        opened.user_count += 1
        watching = trio.CancelScope()
        try:
            with trio.CancelScope() as scope:
                self.nursery.start_soon(_within, watching, watch)
                yield opened
            if scope.cancelled_caught:
                problem = opened.writer.problem or "its copies are silent"
                raise Unreachable(f"a disk on the ring does not answer: {problem}")
        finally:
            watching.cancel()
            opened.user_count -= 1
            opened.used_s = trio.current_time()
            if opened.writer.group in self.moving:
                self.changed.notify()

    async def claim(self, opened: OpenSet, check: Callable[[Layout], object] | None = None) -> Volume:
        """Return the set's volume, after taking its write lock if this host does not have that yet.

        Raises Gone if the disk is deleted, and TryAgain if another host holds it. A given `check` decides instead.
        """

        def is_ours(layout: Layout) -> None:
            """Raise Gone if the layout has no disk, and TryAgain if another host holds it."""
            if not layout.entries:
                raise Gone("the disk has just been deleted")
            if layout.holder not in ("", self.host):
                raise TryAgain(f"disk {layout.entries[-1].disk.name} is in use on another host")

        check = check or is_ours
        async with opened.claiming:
            self._require_here(opened.writer.group)
            if opened.volume is None or opened.volume.is_over:
                opened.volume = await Volume.claim(opened.writer, self.machine.geometry, self.machine.keys, check)
                self._begin_fetching(opened, opened.volume)
            else:
                check(opened.volume.layout)
            return opened.volume

    def _begin_fetching(self, opened: OpenSet, volume: Volume) -> None:
        """Give a new volume its fetcher, if it has a lazy layer. An error in that ends only this set's writer."""
        lazy = volume.layout.lazy
        if lazy is None:
            return
        fetcher = Fetcher(volume, lazy, self.machine.origins, self.pace.turn, lambda: self.config.pauses_fetches)
        volume.unfetched = fetcher

        async def run() -> None:
            try:
                await fetcher.run()
            except Exception:
                log.exception("a disk's fetch has failed", group=opened.writer.group)
                self.close(opened)

        self.nursery.start_soon(run)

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
    """Run `work` until it ends, or until the scope is cancelled."""
    with scope:
        await work()

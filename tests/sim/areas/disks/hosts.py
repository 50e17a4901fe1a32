"""Hosts and their disk services: what `service.py` and `network.py` of the product do, without sockets and threads."""

from __future__ import annotations

import errno
from collections import Counter, defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from random import Random
from typing import Any, cast

import trio

from scheduler.drivers.hypervisor import HypervisorError, Progress, Unreachable
from scheduler.drivers.replication import COPIES, Replication
from scheduler.libvirt import wire
from scheduler.libvirt.calls import ring
from scheduler.libvirt.ring_disks import handlers, messages, nbd, session
from scheduler.libvirt.ring_disks.calls import ListCopies, Opening
from scheduler.libvirt.ring_disks.catalog import Catalog, catalog_of
from scheduler.libvirt.ring_disks.copy import Copy
from scheduler.libvirt.ring_disks.exports import Export
from scheduler.libvirt.ring_disks.geometry import Geometry
from scheduler.libvirt.ring_disks.keys import DiskKeys
from scheduler.libvirt.ring_disks.node import Machine, Node
from scheduler.libvirt.ring_disks.quorum import newest
from scheduler.libvirt.ring_disks.record import Record, Status
from scheduler.libvirt.ring_disks.upkeep import Upkeep
from tests.sim.areas.disks.audit import Audit, check_encrypted, check_stamps
from tests.sim.areas.disks.damage import Damage
from tests.sim.areas.disks.folder import SimFiles, SimFolder
from tests.sim.areas.disks.network import OUTSIDE, End, Wires
from tests.sim.areas.disks.origins import Origins
from tests.sim.areas.disks.storage import Drive, failure
from tests.sim.timeline import GRID_S
from tests.sim.world import BASE_US, Killed, Process, World

GEOMETRY = Geometry(grain_bytes=512, block_bytes=1024, page_bytes=4096, region_bytes=8192)
"""Some runs have a grain of two sectors instead."""
ZONES = {"a": 0, "b": 1, "c": 2, "d": 2, "e": 0}
HEARTBEAT_S = 1.0
FIRST_MASTER = "master 1"
_COMPARING = (messages.DIGESTS, messages.CHECK)


class Ring:
    """All hosts. A host's name is also its uuid, its address and the uuid of its store."""

    def __init__(
        self, world: World, nursery: trio.Nursery, names: str, settings: ring.RingConfig, geometry: Geometry = GEOMETRY
    ) -> None:
        """`nursery` is for guests and controllers. `settings` lacks the stores."""
        self.world, self.nursery, self.wires = world, nursery, Wires(world)
        self.geometry = geometry
        self.damage = Damage(world, geometry)
        self._began_with_checksums = settings.checksums
        stores = tuple(ring.Store(name, name, name, (1, ZONES[name]), name) for name in names)
        self.config = replace(settings, stores=stores)
        self.cache_losses: list[str] = []
        """The host, for each time that one may have lost writes that were not synced."""
        self.troubled: Counter[str] = Counter()
        """By host: how many faults now affect its process or its network."""
        self.ailing: Counter[str] = Counter()
        """The same for its storage."""
        self.slow: Counter[str] = Counter()
        """The same for faults that let it answer late. A write is as slow as the slowest current copy."""
        self.comparisons: Counter[str] = Counter()
        """By replica set: how often a copy was asked to read its data for a comparison."""
        self.has_gone_on_without_a_block = False
        """Whether a repair has marked a block as lost on a copy that was behind."""
        self.master_keys = {FIRST_MASTER: bytes(32)}
        self.audit = Audit()
        self.origins = Origins(world, geometry)
        self.hosts = {name: Host(self, name) for name in names}

    async def begin_checksums(self, at_s: float) -> None:
        """Finish the upgrade at that time. The hosts learn of it one after the other."""
        await trio.sleep_until(at_s)
        self.world.note("checksums are switched on")
        self.config = replace(self.config, checksums=True, master_id=FIRST_MASTER)
        await self._tell_hosts(self.world.stream("upgrade"))

    async def rotate_master_key(self) -> None:
        """Give all hosts a new master key. Then they learn one after the other that it is in force."""
        if not self.config.master_id:
            return
        master_id = f"master {len(self.master_keys) + 1}"
        random = self.world.stream(master_id)
        self.world.note(f"{master_id} is in force")
        self.world.counts["keys: a master key is rotated"] += 1
        self.master_keys[master_id] = random.randbytes(32)
        for host in self.hosts.values():
            host.master_keys[master_id] = self.master_keys[master_id]
        self.config = replace(self.config, master_id=master_id)
        await self._tell_hosts(random)

    async def pause_fetches(self, *, is_paused: bool) -> None:
        """Pause the background fetches, or let them go on. The hosts learn of it one after the other."""
        self.world.note(f"fetches {'pause' if is_paused else 'go on'}")
        self.config = replace(self.config, pauses_fetches=is_paused)
        await self._tell_hosts(self.origins.random)

    async def _tell_hosts(self, random: Random) -> None:
        for host in random.sample(list(self.hosts.values()), len(self.hosts)):
            await trio.sleep(random.choice((0.0, 0.1, 1.0)))
            host.service.reconfigure()

    def statuses(self, group: str) -> list[Status]:
        """Of the copies that running services have read."""
        stores = (host.service.node.stores.get(name) for name, host in self.hosts.items() if host.service.alive)
        return [store.status(group) for store in stores if store is not None and not store.problem]

    def current(self, group: str) -> tuple[Record | None, list[str]]:
        """The newest record that running services have, and the copies that have joined its epoch."""
        statuses = [each for each in self.statuses(group) if each.votes]
        if (best := newest(statuses)) is None:
            return None, []
        return best.record, [each.store for each in statuses if each.joined == best.joined and not each.problem]

    def catalog(self) -> Catalog:
        """Return the catalog of all running services."""
        listings = [host.service.node.listing for host in self.hosts.values() if host.service.alive]
        return catalog_of(self.config, listings)

    def reports(self) -> dict[str, Replication]:
        """Return what `status` would say now about the copies of each disk and snapshot, by its id."""
        catalog = self.catalog()
        disks = [catalog.disk(*pair) for pair in catalog.entries.values()]
        return {disk.disk_id: disk.replication for disk in disks if disk.replication is not None}

    def has_checksums(self, group: str) -> bool:
        """Whether rot in any copy of that set must be caught from now on."""
        if self._began_with_checksums:
            return True
        reports = [each for each in self.reports().values() if each.group == group]
        return any(each.has_checksums and len(each.current) == COPIES and not each.incoming for each in reports)

    async def watch_stamps(self) -> None:
        """Until cancelled. Raises Violation."""
        while True:
            await trio.sleep(0.5)
            by_group = defaultdict(list)
            for host in self.hosts.values():
                if host.service.alive and host.drive.is_mounted and not host.drive.is_unchecked:
                    for group, copy in host.service.copies.items():
                        if group in host.drive.copies:
                            by_group[group].append((copy, host.drive.copies[group]))
            for group, copies in by_group.items():
                newest_status = self.audit.newest.get(group)
                check_stamps(copies, newest_status, self.damage)
                for copy, folder in copies:
                    # The numbers of layers in a record that has lost an election may be used again.
                    if newest_status is not None and copy.status.record == newest_status.record:
                        check_encrypted(copy.status, folder)

    async def connect(self, source: str, target: str) -> tuple[End, End, Service]:
        """Both ends, and the service at the second. Raises OSError."""
        wires = self.wires

        def passes() -> bool:
            return wires.passes(source, target) and wires.passes(target, source)

        if not passes():
            with trio.move_on_after(wire.CONNECT_S):
                await wires.changed.until(passes)
            if not passes():
                raise failure(errno.ETIMEDOUT)
        await trio.sleep(wires.delay_s(source, target))
        if not (service := self.hosts[target].service).is_listening:
            raise failure(errno.ECONNREFUSED)
        return *wires.pair(source, target), service

    async def call(
        self, source: str, target: str, call: wire.Call[Any], heartbeat: Progress = lambda done: None
    ) -> Any:
        """As `wire.Agent.call`. Listings are most of all calls, so they are not encoded."""
        kind, table = type(call), handlers.FOR_AGENT if source == OUTSIDE else handlers.FOR_PEERS
        try:
            ours, theirs, service = await self.connect(source, target)
            try:
                service.node.nursery.start_soon(service.answer, theirs, kind, table[kind])
                ours.send(call if kind is ListCopies else wire.pack(call))
                message = await self._answer_on(ours, heartbeat)
            finally:
                ours.close()
        except (OSError, trio.TooSlowError) as error:
            raise Unreachable(f"host {target} does not answer: {error}", wire.NO_ANSWER) from error
        is_answer, body = message
        if not is_answer:
            raise wire._unpack_error(body)
        return body if kind is ListCopies else wire.unpack(body, wire.answer_type(kind))

    async def _answer_on(self, end: End, heartbeat: Progress) -> Any:
        """Return the first message that is no heartbeat. Heartbeats wake no task, which would cost a tenth of a run."""
        wake = end.on_arrival

        def arrived() -> None:
            while end.inbox and end.inbox[0] == "heartbeat":
                del end.inbox[0]
                scope.relative_deadline = wire.SILENCE_S
                heartbeat(0.0)
            if end.inbox or end.has_ended:
                wake()

        end.on_arrival = arrived
        with trio.fail_after(wire.SILENCE_S) as scope:
            return await end.next()


class Host:
    """One machine. Its guests outlive its disk service, but not its power."""

    def __init__(self, ring_: Ring, name: str) -> None:
        self.ring, self.name, self.world = ring_, name, ring_.world
        random = self.world.stream(f"storage {name}")
        self.drive = Drive(random, lambda: self.world.now_s, partial(ring_.cache_losses.append, name))
        self.drive.got_rot = self._got_rot
        self.master_keys = dict(ring_.master_keys)
        self.boot = 0
        self.has_power = True
        self.clock_error_s = self.disk_delay_s = self.frozen_until_s = 0.0
        self.fuse: tuple[int, Callable[[], None]] | None = None
        """After so many steps of file operations, this function is called."""
        self.service = Service(self)

    def _got_rot(self, name: str, sector: int) -> None:
        damage = self.ring.damage
        damage.is_wrong(
            min(damage.reach(name, [sector])), f"rot is written to sector {sector} of {name} on {self.name}"
        )

    def start(self) -> None:
        """Whatever is not running."""
        if not self.has_power:
            self.has_power = True
            self.ring.wires.stopped.remove(self.name)
            self.ring.wires.resume()
        if not self.service.alive:
            self.service = Service(self)

    def kill(self, *, power_too: bool = False) -> None:
        """The disk service dies at once."""
        wires = self.ring.wires
        self.service.alive = False
        self.service.scope.cancel()
        for end in [each for each in wires.ends if each.host == self.name]:
            end.lose() if power_too else end.close()
        if power_too and self.has_power:
            self.has_power = False
            self.boot += 1
            wires.stopped.append(self.name)
            self.drive.lose_power()


class Service(Process):
    """One run of a host's disk service. It is also that node's `Network`."""

    def __init__(self, host: Host) -> None:
        super().__init__(host.world, host.name, host)
        self.host, self._ring = host, host.ring
        self._nursery: trio.Nursery | None = None
        self.clients: dict[nbd.Connection, trio.CancelScope] = {}
        machine = Machine(
            self,
            lambda sr, path: SimFolder(host.drive, self._step),
            self._blocking,
            lambda function: self.world.timeline.soon(partial(self._unless_dead, function)),
            f"boot {host.boot}",
            self.random,
            lambda: BASE_US / 1e6 + self.world.now_s + host.clock_error_s,
            DiskKeys(self._load_master_keys, self.random_bytes),
            host.ring.origins,
            host.ring.geometry,
        )
        self.node = Node(host.name, machine, self.world.nursery)
        self.world.start(self, self._run)

    @property
    def is_listening(self) -> bool:
        """Whether it takes connections."""
        return self.alive and self._nursery is not None

    @property
    def copies(self) -> dict[str, Copy]:
        """The copies that it has loaded, by replica set."""
        store = self.node.stores.get(self.name)
        return {} if store is None else store._copies

    def check_store(self) -> None:
        """Have it check its store now, if it runs."""
        if (store := self.node.stores.get(self.name)) is not None:
            self._unless_dead(store.check)

    async def _run(self) -> None:
        async with trio.open_nursery() as self._nursery:
            self.node.nursery = self._nursery
            await self._configure()
            await Upkeep(self.node).run()

    async def _configure(self) -> None:
        await handlers.configure(self.node, ring.Configure(self.name, self._ring.config, ((self.name, ""),)))

    def reconfigure(self) -> None:
        """Give it the ring's present settings. A service that starts later reads them by itself."""
        if self.is_listening:
            self.node.nursery.start_soon(self._configure)

    async def _load_master_keys(self) -> dict[str, bytes]:
        await trio.lowlevel.checkpoint()
        return dict(self.host.master_keys)

    def _step(self) -> None:
        self.check_alive()
        if (fuse := self.host.fuse) is not None:
            self.host.fuse = (fuse[0] - 1, fuse[1]) if fuse[0] else None
            if not fuse[0]:
                fuse[1]()
                self.check_alive()

    def _unless_dead(self, function: Callable[[], None]) -> None:
        if self.alive:
            with suppress(Killed):
                function()

    def _disk_due_s(self) -> float:
        wait_s = self.random.random() * self.host.disk_delay_s + GRID_S * (self.random.random() < 0.2)
        return max(self.world.now_s + wait_s, self.host.frozen_until_s, self.host.drive.busy_until_s)

    async def _blocking(self, function: Callable[[], Any]) -> Any:
        await trio.sleep_until(self._disk_due_s())
        self.check_alive()
        return function()

    # ---------------------------------------------------------------------------------------------------------- calls

    async def call(self, name: str, address: str, call: wire.Call[Any], heartbeat: Progress) -> Any:
        self.check_alive()
        return await self._ring.call(self.name, address, call, heartbeat)

    async def answer(self, end: End, kind: type[wire.Call[Any]], handler: Callable[[Node, Any], Any]) -> None:
        """Any error but a HypervisorError ends the run."""

        def beat() -> None:
            if not end.is_closed:
                end.send("heartbeat")
                self.world.timeline.at(self.world.now_s + HEARTBEAT_S, beat)

        with suppress(OSError), trio.CancelScope() as scope:
            message = await end.next()
            call = message if kind is ListCopies else wire.unpack(message, kind)
            if kind.cancellable:
                end.on_arrival = scope.cancel
            self.world.timeline.at(self.world.now_s + HEARTBEAT_S, beat)
            try:
                with wire.first_error():
                    result = await handler(self.node, call)
                if kind is not ListCopies:
                    result = wire.pack(result, None if result is None else wire.answer_type(kind))
                end.send((True, result))
            except HypervisorError as error:
                end.send((False, wire.pack_error(error)))
        end.finish()

    # --------------------------------------------------------------------------------------------------------- copies

    async def connect(self, address: str, group: str = "") -> End:
        self.check_alive()
        ours, theirs, service = await self._ring.connect(self.name, address or self.name)
        service._serve_copy(theirs)
        return ours

    def _serve_copy(self, end: End) -> None:
        rest, is_due = b"", False
        waiting: deque[Callable[[], None]] = deque()

        def after_syncs(action: Callable[[], None]) -> None:
            """Act when the drive has done what it was given so far."""
            if not waiting and self.host.drive.busy_until_s <= self.world.now_s:
                action()
                return
            waiting.append(action)
            self.world.timeline.at(self.host.drive.busy_until_s, self._unless_dead, lambda: waiting.popleft()())

        served = session.Session(lambda sr: self.node.stores.get(sr), lambda data: after_syncs(partial(end.send, data)))

        def arrived() -> None:
            nonlocal is_due
            if not is_due:
                is_due = True
                self.world.timeline.at(self._disk_due_s(), self._unless_dead, feed)

        def feed() -> None:
            nonlocal rest, is_due
            data, end.inbox, is_due = b"".join([rest, *end.inbox]), [], False
            count = self.random.randint(0, len(data)) if self.random.random() < 0.1 else len(data)
            requests, used, _ = session.parse(memoryview(data)[:count])
            rest = data[used:]
            self._ring.comparisons[served._hello.group] += sum(each[0] in _COMPARING for each in requests)
            self._audit(served._hello.group)
            if any(each[0] == messages.LOSE for each in requests) and self._is_behind(served._hello.group):
                self._ring.has_gone_on_without_a_block = True
            goes_on = served.handle(requests)
            self._audit(served._hello.group)
            if goes_on and count < len(data):
                arrived()
            elif not goes_on or end.has_ended:
                end.on_arrival = lambda: None
                served.close()
                after_syncs(end.finish)

        end.on_arrival = arrived

    def _is_behind(self, group: str) -> bool:
        copy = self.copies.get(group)
        return copy is not None and copy.status.joined < copy.status.promised

    def _audit(self, group: str) -> None:
        if (copy := self.copies.get(group)) is not None and copy.status.promised:
            self._ring.audit.see(cast("SimFiles", copy.files).folder.life, copy.status)

    # --------------------------------------------------------------------------------------------------------- guests

    async def serve_nbd(self, end: End, opening: Opening, ended: Callable[[], None]) -> None:
        """Serve one client."""

        async def find(name: str) -> Export:
            export = Export(self.node, opening)
            await export.begin()
            return export

        client = nbd.Connection(end, find)  # type: ignore[arg-type]
        try:
            with trio.CancelScope() as self.clients[client]:
                await client.run()
        finally:
            del self.clients[client]
            ended()

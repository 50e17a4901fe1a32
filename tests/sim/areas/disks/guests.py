"""NBD clients. A guest has several requests in flight. As QEMU does, it sends them again after a reconnect or an error.

A read that fails on damaged sectors is given up instead, as if an operator had resumed the guest.
"""

from __future__ import annotations

import errno
import math
import struct
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count

import trio

from scheduler.libvirt.ring_disks import nbd
from scheduler.libvirt.ring_disks.calls import Opening
from scheduler.libvirt.ring_disks.geometry import SECTOR_BYTES
from scheduler.libvirt.ring_disks.link import Signal
from scheduler.libvirt.ring_disks.quorum import has_quorum
from scheduler.libvirt.ring_disks.record import Record
from tests.sim.areas.disks.hosts import Host, Service
from tests.sim.areas.disks.model import Content, Reading, Write, now, sector_data
from tests.sim.areas.disks.network import End
from tests.sim.world import Violation

WAIT_S_MAX = 5.0
DEPTH_MAX = 8
_POLL_S = 0.5
_NAMES = {nbd._READ: "read", nbd._WRITE: "write", nbd._TRIM: "trim", nbd._FLUSH: "flush"}


@dataclass(eq=False)
class Request:
    """The last three fields belong to its latest attempt."""

    kind: int
    sectors: range
    made_s: float
    value: int = 0
    syncs: bool = False
    write: Write | None = None
    reading: Reading | None = None
    covered: list[Write] = field(default_factory=list)

    def __str__(self) -> str:
        sectors = f" {self.sectors.start}-{self.sectors[-1]}" if self.sectors else ""
        return f"{_NAMES[self.kind]}{sectors}{f' = {self.value}' if self.value else ''}{' FUA' * self.syncs}"


class Client:
    """A guest's QEMU, or a tool. It runs until `stop`, or until its host loses power."""

    def __init__(self, host: Host, opening: Opening, content: Content) -> None:
        self.host, self.opening, self.content = host, opening, content
        self._world, self._ring, self._boot = host.world, host.ring, host.boot
        self.name = f"{'guest' if opening.server_id else 'tool'} {self._world.next_number()} on {host.name}"
        self._random = self._world.stream(self.name)
        self.sector_count = 0
        self.is_paused = True
        """Whether it makes no requests by itself."""
        self.is_checked = True
        """False once the disk may be gone, or another host's."""
        self.unreadable: set[int] = set()
        """The sectors of the reads that it has given up."""
        self.waited_s_max = 0.0
        """The longest time that one of its requests has taken."""
        self._replaced = math.inf
        self._move_count = 0
        self._cookies = count(1)
        self._unsent: list[Request] = []
        self._sent: dict[int, Request] = {}
        self._writes: list[Write] = []
        self._unflushed: list[Write] = []
        self._with_spare: set[Write] = set()
        """Those that three copies have acknowledged, so that one may lose its cache."""
        self._end: End | None = None
        self._service: Service = host.service
        self._changed, self._scope = Signal(), trio.CancelScope()
        self._ring.nursery.start_soon(self._run)

    @property
    def is_running(self) -> bool:
        """Whether it has neither been stopped nor lost power."""
        return not self._scope.cancel_called and self.host.boot == self._boot

    def stop(self) -> None:
        """As a kill does."""
        self._scope.cancel()
        if self._end is not None:
            self._end.close()
        self._changed.notify()

    def expect_move(self) -> None:
        """Another host may take the disk from now on. The old writer may then still read from its own copy."""
        self._move_count += 1
        self.is_checked = False

    def replaced(self) -> None:
        """Another host has taken the disk."""
        self._replaced = now()
        for write in self._writes:
            write.end()

    def resumed(self) -> None:
        """The disk has come back."""
        self._replaced, self.is_checked, self.is_paused = math.inf, True, False

    async def _until(self, condition: Callable[[], object]) -> bool:
        await self._changed.until(lambda: condition() or not self.is_running)
        return self.is_running

    async def _drain(self) -> bool:
        return await self._until(lambda: self.sector_count and not self._sent and not self._unsent)

    async def flush(self) -> bool:
        """Pause, finish all requests, and flush. False if it has stopped instead."""
        self.is_paused = True
        if await self._drain():
            self._make(nbd._FLUSH, range(0))
        return await self._drain()

    async def write(self, sectors: range, *, trims: bool = False) -> bool:
        """Pause, write or trim these sectors, and flush. False if it has stopped instead."""
        self.is_paused = True
        if await self._drain():
            self._make(nbd._TRIM if trims else nbd._WRITE, sectors)
        return await self.flush()

    def begin_write(self, sectors: range) -> None:
        """Send a write, and wait for nothing."""
        self._make(nbd._WRITE, sectors)

    async def scatter(self, count: int) -> bool:
        """Pause, write so many random sectors as fast as it can, and flush. False if it has stopped instead."""
        self.is_paused = True
        for _ in range(count // DEPTH_MAX):
            if not await self._drain():
                return False
            for sector in self._random.sample(range(self.sector_count), DEPTH_MAX):
                self._make(nbd._WRITE, range(sector, sector + 1))
        return await self.flush()

    async def read(self, sectors: range) -> bool:
        """Read these sectors with one request, and wait for all requests. False if it has stopped instead."""
        if await self._until(lambda: self.sector_count):
            self._make(nbd._READ, sectors)
        return await self._drain()

    async def read_all(self, step: int = 24) -> bool:
        """Read everything, so many sectors at a time. Writes may still wait afterwards. False if it has stopped instead."""
        if await self._until(lambda: self.sector_count):
            for start in range(0, self.sector_count, step):
                self._make(nbd._READ, range(start, min(start + step, self.sector_count)))
        return await self._until(lambda: all(each.kind != nbd._READ for each in (*self._sent.values(), *self._unsent)))

    # ------------------------------------------------------------------------------------------------------- requests

    async def _run(self) -> None:
        with self._scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._watch)
                if self.opening.server_id:
                    nursery.start_soon(self._work)
                while self.is_running:
                    with suppress(OSError):
                        await self._converse()
                    await trio.sleep(0.5)
                self.stop()

    async def _work(self) -> None:
        random = self._random
        flushes = self._world.choice("flushes", random.choice((0, 1, 3)))
        gap_s = self._world.choice("request gap", random.choice((0.05, 0.2, 0.6)))
        while True:
            await trio.sleep(random.expovariate(1 / gap_s) if random.random() < 0.98 else 5.0)
            if self.is_paused or not self.sector_count:
                continue
            if self._unsent and self._end is not None and not self._end.is_closed:  # an error has paused it
                continue
            near = random.randrange(self.sector_count)
            for _ in range(min(random.choice((1, 1, 2, 4, 6)), DEPTH_MAX - len(self._sent) - len(self._unsent))):
                start = random.choice((near, random.randrange(self.sector_count)))
                (kind,) = random.choices((nbd._READ, nbd._WRITE, nbd._TRIM, nbd._FLUSH), (5, 6, 1, flushes))
                end = min(start + random.choice((8, 20) if kind == nbd._READ else (1, 2, 3, 9, 18)), self.sector_count)
                self._make(kind, range(0) if kind == nbd._FLUSH else range(start, end), random.random() < flushes / 10)

    def _make(self, kind: int, sectors: range, syncs: bool = False) -> None:
        value = self._world.next_number() if kind == nbd._WRITE else 0
        self._unsent.append(Request(kind, sectors, self._world.now_s, value, syncs and kind in (nbd._WRITE, nbd._TRIM)))
        self._send()

    def _send(self) -> None:
        if (end := self._end) is None or end.is_closed or not self.is_running:
            return
        unsent, self._unsent = self._unsent, []
        for request in unsent:
            kind, sectors = request.kind, request.sectors
            self._world.note(f"{self.name}: {request}")
            if kind == nbd._READ:
                request.reading = Reading(self.content, sectors)
            elif kind == nbd._FLUSH:
                request.covered = list(self._unflushed)
            else:
                request.write = self._begin_write(request)
            self._sent[cookie := next(self._cookies)] = request
            offset, length = sectors.start * SECTOR_BYTES, len(sectors) * SECTOR_BYTES
            end.send(nbd._REQUEST.pack(nbd._REQUEST_MAGIC, request.syncs, kind, cookie, offset, length))
            if kind == nbd._WRITE:
                end.send(b"".join(sector_data(request.value, sector) for sector in sectors))

    def _begin_write(self, request: Request) -> Write:
        service, losses, move_count = self._service, self._ring.cache_losses, self._move_count
        loss_count, was_checked, write = len(losses), self.is_checked, Write(request.value, request.sectors)
        had_spare = len(self._ring.current(self.opening.group)[1]) > 2

        def may_be_lost() -> bool:
            has_writer = service.alive and self.is_running and was_checked and move_count == self._move_count
            return not has_writer and len(set(losses[loss_count:])) > (had_spare and write in self._with_spare)

        write.may_be_lost = may_be_lost
        write.is_decided = lambda: not service.alive or self._replaced < math.inf
        if self._replaced == math.inf:
            self.content.begin(write)
            self._writes.append(write)
        return write

    async def _converse(self) -> None:
        """One connection. Raises OSError."""
        service, writes = self.host.service, list[Write]()
        if not service.is_listening:
            return
        end, theirs = self._ring.wires.pair(self.host.name, self.host.name)

        def ended() -> None:
            for write in writes:
                write.end()

        service.node.nursery.start_soon(service.serve_nbd, theirs, self.opening, ended)
        try:
            end.send(struct.pack(">I8sII", nbd._FIXED_NEWSTYLE | nbd._NO_ZEROES, b"IHAVEOPT", nbd._EXPORT_NAME, 0))
            self.sector_count = struct.unpack(">18xQ2x", await end.receive_exactly(28))[0] // SECTOR_BYTES
            for write in self._writes:
                write.end()
            self._end, self._service, self._writes = end, service, writes
            self._changed.notify()
            self._send()
            while True:
                _, error, cookie = nbd._REPLY.unpack(await end.receive_exactly(nbd._REPLY.size))
                request = self._sent[cookie]
                has_data = request.kind == nbd._READ and not error
                data = await end.receive_exactly(len(request.sectors) * SECTOR_BYTES) if has_data else b""
                self._answered(self._sent.pop(cookie), error, data)
                self._changed.notify()
        finally:
            end.close()
            self._unsent, self._sent = [*self._sent.values(), *self._unsent], {}

    def _answered(self, request: Request, error: int, data: bytes) -> None:
        world, write = self._world, request.write
        world.note(f"{self.name}: {request}: {errno.errorcode.get(error, 'done')}")
        world.counts[f"guests: {_NAMES[request.kind]}{' fails' * bool(error)}"] += 1
        if write is not None:
            write.end()
        self.waited_s_max = max(self.waited_s_max, world.now_s - request.made_s)
        if (
            error == errno.EIO
            and request.kind == nbd._READ
            and not self._ring.damage.touched.isdisjoint(request.sectors)
        ):
            self.unreadable.update(request.sectors)
        elif error:
            self._unsent.append(request)
            world.timeline.at(world.now_s + 2.0, self._send)
        elif write is not None:
            if not write.begun:
                raise Violation(f"{self.name} gets a {request} acknowledged after a takeover")
            if self._replaced == math.inf:
                write.acknowledged = now()
                self._unflushed.append(write)
                if len(self._ring.current(self.opening.group)[1]) > 2:
                    self._with_spare.add(write)
                self.content.flushed([write] * request.syncs)
        elif request.reading is not None:
            if self.is_checked:
                request.reading.check(data, self.name, self._ring.damage.is_wrong)
        elif self._replaced == math.inf:
            self.content.flushed(request.covered)
            self._unflushed = [each for each in self._unflushed if each not in request.covered]

    def _may_wait_for_outsider(self, record: Record | None) -> bool:
        """Opening a disk lists all hosts, so one without a copy that has just fallen silent delays that too."""
        opened = self.host.service.node.opened.get(self.opening.group)
        if record is None or (opened is not None and opened.volume is not None and not opened.volume.is_over):
            return False
        return any(self._ring.troubled[name] for name in self._ring.hosts if name not in record.stores)

    def _may_wait_for_block(self, record: Record | None, current: list[str]) -> bool:
        """An election waits for a member that is away, and no other current copy can vouch for a damaged block.

        A copy vouches if it has no damage, and no region that a crash has left unchecked.
        """
        ring, group = self._ring, self.opening.group
        opened = self.host.service.node.opened.get(group)
        if record is None or opened is None or not opened.writer.waits_for_member:
            return False
        folders = {store: ring.hosts[store].drive.copies.get(group) for store in current}
        damaged = {store for store, folder in folders.items() if folder is not None and ring.damage.harm_in(folder)}
        unchecked = {each.store for each in ring.statuses(group) if not each.has_checksums}
        away = {store for store in record.members if ring.troubled[store] or ring.ailing[store]}
        vouching = set(current) - damaged - unchecked - away
        return bool(damaged) and bool(away) and not vouching

    async def _watch(self) -> None:
        """No request may wait long while a majority of the copies is current and free of faults."""
        ring, fine_since_s = self._ring, dict[str, float]()
        while self.is_running:
            services = {name: host.service for name, host in ring.hosts.items()}
            await trio.sleep(_POLL_S)
            restarted = {name for name, host in ring.hosts.items() if host.service is not services[name]}
            now_s, (record, current) = self._world.now_s, ring.current(self.opening.group)
            is_served = self.is_checked and not self.is_paused and not ring.troubled[self.host.name]
            is_served &= self.host.name not in restarted  # a crash can begin and end between two looks
            is_served &= not any(ring.slow[each] for each in current)
            is_served &= not ring.origins.may_delay_reads
            is_served &= not self._may_wait_for_outsider(record)
            is_served &= not self._may_wait_for_block(record, current)
            fine = [each for each in current if is_served and not ring.troubled[each] and not ring.ailing[each]]
            fine_since_s = {store: fine_since_s.get(store, now_s) for store in fine if store not in restarted}
            steady = [store for store, since_s in fine_since_s.items() if since_s < now_s - WAIT_S_MAX]
            for request in (*self._sent.values(), *self._unsent):
                if request.made_s < now_s - WAIT_S_MAX and record is not None and has_quorum(steady, record):
                    raise Violation(f"{self.name} has waited {WAIT_S_MAX} s for a {request}, though {steady} are fine")
        self.stop()

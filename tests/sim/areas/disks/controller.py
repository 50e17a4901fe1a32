"""What a controller does with a disk, one step at a time. Any call may go to any host, and may be repeated late.

It raises the disk's epoch with each change of the record, so that a repeated call cannot meet the same record again.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

import trio

from scheduler.drivers.capabilities import BACKUP_DISK
from scheduler.drivers.hypervisor import HypervisorError, WrongState
from scheduler.drivers.replication import Replication
from scheduler.libvirt.calls import ring
from scheduler.libvirt.model import Disk
from scheduler.libvirt.ring_disks.calls import Opening
from scheduler.libvirt.ring_disks.geometry import SECTOR_BYTES
from scheduler.libvirt.tracking import NO_BITMAP, unpacked
from scheduler.libvirt.wire import Call
from scheduler.placement.copies import MAJORITY
from tests.sim.areas.disks.guests import Client
from tests.sim.areas.disks.hosts import GEOMETRY, ZONES, Host, Ring
from tests.sim.areas.disks.model import SECTORS_MAX, Content, Reading
from tests.sim.areas.disks.network import OUTSIDE
from tests.sim.world import Violation

SERVER = "web"
BASES_MAX = 4
"""A snapshot is compared with so many earlier ones, as after failed backups."""
BACKUP_S_MAX = 20.0
STEPS = {
    "snapshot": 5,
    "delete_snapshot": 4,
    "back_up": 4,
    "revert": 1,
    "grow": 1,
    "replace": 1,
    "migrate": 2,
    "take_over": 2,
    "restart": 1,
    "export": 2,
    "replace_copy": 2,
    "scrub": 1,
    "find": 1,
}
"""The methods of `Managed` that a run takes at random, with their weights."""
KEY_STEPS = {"encrypt": 3, "rotate_master_key": 1}
"""Further ones, in runs with encryption."""


class Controller:
    """Sends calls."""

    def __init__(self, ring_: Ring, repeats: float) -> None:
        self.ring, self.world, self.random = ring_, ring_.world, ring_.world.stream("controller")
        self.repeats = repeats
        """The share of calls that a stale controller sends again."""
        self.stale_count = 0
        self.disks: list[Managed] = []

    def any_host(self, but: str = "") -> Host:
        """One that runs, if there is any."""
        hosts = [host for name, host in self.ring.hosts.items() if name != but]
        return self.random.choice([host for host in hosts if host.service.alive] or hosts)

    async def once(self, call: Call[Any], who: str = "controller") -> Any:
        """Raises HypervisorError."""
        host, name = self.any_host().name, type(call).__name__
        about = getattr(call, "snapshot", None) or getattr(call, "disk", None) or getattr(call, "seen", None)
        text = f"{who}: {name} {f'{about.disk_id} {about.holder} {about.epoch}' if about else vars(call)} at {host}"
        if call.changes and who == "controller" and self.random.random() < self.repeats:
            self.stale_count += 1
            self.ring.nursery.start_soon(self._repeat, call)
        self.world.note(text)
        try:
            answer = await self.ring.call(OUTSIDE, host, call)
        except HypervisorError as error:
            self.world.note(f"{text}: {error!r}")
            raise
        self.world.note(f"{text}: done")
        self.world.counts[f"{who}: {name}"] += 1
        return answer

    async def _repeat(self, call: Call[Any]) -> None:
        await trio.sleep(self.random.choice((0.0, 0.1, 2.0, 15.0)) * self.random.random())
        with suppress(HypervisorError):
            await self.once(call, "stale controller")
        self.stale_count -= 1

    async def insist(self, call: Call[Any]) -> Any:
        """Until it succeeds."""
        return await self.retry(lambda: self.once(call))

    async def retry(self, attempt: Callable[[], Awaitable[Any]]) -> Any:
        """The same, for several calls."""
        while True:
            with suppress(HypervisorError):
                return await attempt()
            await trio.sleep(self.random.uniform(0.2, 1.5))

    async def recover(self, disk_id: str, report: Replication) -> None:
        """Go on from a disk's best copy, if fewer than two are current. The service refuses if a majority is left."""
        if len(report.current) >= MAJORITY:
            return
        current = {copy.sr for copy in report.current}
        stores = sorted(report.stores, key=lambda store: store not in current)

        async def attempt() -> None:
            with suppress(WrongState):
                await self.once(ring.RecoverRingDisk(disk_id, tuple(stores)))

        self.ring.audit.recovering.add(report.group)
        await self.retry(attempt)
        self.ring.audit.recovering.remove(report.group)

    async def work(self, steps: dict[str, int], gap_s: float, until_s: float) -> None:
        """Create a disk, and take random steps with it."""
        self.disks.append(disk := await self.create())
        while trio.current_time() < until_s:
            await trio.sleep(self.random.expovariate(1 / gap_s))
            (step,) = self.random.choices(list(steps), list(steps.values()))
            await (getattr(disk, step) if disk.guest.is_running else disk.take_over)()

    async def use_briefly(self, steps: dict[str, int], until_s: float) -> None:
        """Create, use and delete one disk after another. Only a young disk lacks much of its origin."""
        while trio.current_time() < until_s:
            disk = await self.create()
            for step in self.random.choices(list(steps), list(steps.values()), k=self.random.randint(1, 4)):
                await trio.sleep(self.random.random())
                await (getattr(disk, step) if disk.guest.is_running else disk.take_over)()
            await disk.guest.read_all()
            await disk.delete(as_seen=False)

    async def create(self) -> Managed:
        """A disk with a running guest. A failed attempt may leave an unfinished disk."""
        origins = self.ring.origins

        async def attempt() -> tuple[Disk, Content]:
            name, size_bytes = f"disk-{self.world.next_number()}", self.random.choice((20, 32, 48)) * SECTOR_BYTES
            by_zone = {ZONES[each]: each for each in self.random.sample(list(self.ring.hosts), len(self.ring.hosts))}
            copies = self.random.choice(((), tuple(by_zone.values())))
            disk = Disk(name, "owner", name, ring.RING_SR, name, size_bytes, unfinished=True, copies=copies)
            if not self.ring.config.checksums or origins.random.random() >= origins.share:
                await self.once(ring.CreateRingDisk(disk))
                return disk, Content(name)
            origin, content = origins.add(name, size_bytes)
            await self.once(ring.CreateLazyRingDisk(disk, origin=origin))
            origins.stored[name].may_go = True
            return disk, content

        disk = Managed(self, *await self.retry(attempt))
        await disk.start()
        return disk


@dataclass
class Snapshot:
    """`readers` are the tools that have it open."""

    disk: Disk
    content: Content
    readers: list[Client]


class Managed:
    """One disk, its guest and its snapshots."""

    def __init__(self, controller: Controller, disk: Disk, content: Content) -> None:
        self._controller, self._random, self._ring = controller, controller.random, controller.ring
        self.disk, self.content = disk, content
        self.group = ""
        self.is_encrypted = self._ring.config.encrypts
        """Whether it must have a key."""
        self.snapshots: list[Snapshot] = []
        self._bases: list[Snapshot] = []
        """The last few snapshots, which may be deleted by now."""
        self.guest: Client
        self._old_guests: list[Client] = []

    async def _change(self, **fields: Any) -> None:
        wanted = replace(self.disk, epoch=self.disk.epoch + 1, **fields)
        await self._controller.insist(ring.ChangeRingDisk(self.disk, wanted))
        self.disk = wanted

    async def find(self) -> None:
        """The record is the one that was last acknowledged."""
        if (found := await self._controller.insist(ring.FindRingDisk(self.disk.disk_id))) != self.disk:
            raise Violation(f"found {found} instead of {self.disk}")

    # --------------------------------------------------------------------------------------------------------- guests

    def _open(self, host: Host) -> Client:
        for guest in self._old_guests:
            if guest.host is host:
                guest.stop()
        return Client(host, Opening(self.group, self.disk.uuid, SERVER), self.content)

    async def start(self, but: str = "") -> None:
        """Give the disk to a new guest."""
        host = self._controller.any_host(but)
        await self._change(unfinished=False, holder=host.name, attached_to=SERVER)
        while not self.group:
            listed = await self._controller.insist(ring.ListRingDisks())
            self.group = next((each.replication.group for each in listed.disks if each == self.disk), "")
        self.guest = self._open(host)
        self.guest.resumed()

    async def stop(self) -> None:
        """End the guest, in order or not, and take the disk from its host."""
        if self._random.random() < 0.5:
            with trio.move_on_after(3.0):
                await self.guest.flush()
        for guest in (self.guest, *self._old_guests):
            guest.stop()
        await self._change(holder="", attached_to="")
        self.guest.replaced()

    async def restart(self) -> None:
        """On any host."""
        await self.stop()
        await self.start()

    async def export(self) -> None:
        """A tool has the free disk open, a guest elsewhere writes to it, and a second tool beside the first reads that."""
        host = self._controller.any_host()
        await self.stop()
        first = await self.tool_on(host)
        await self.start(but=host.name)
        await trio.sleep(self._random.uniform(0.1, 0.6))
        if await self.guest.flush():
            (await self.tool_on(host)).stop()
            self.guest.resumed()
        first.stop()

    async def tool_on(self, host: Host) -> Client:
        """Open the disk on that host and try to read it. The caller stops the tool."""
        tool = Client(host, Opening(self.group, self.disk.uuid), self.content)
        with trio.move_on_after(8.0):
            await tool.read_all()
        return tool

    async def take_over(self) -> None:
        """The old guest goes on for a while."""
        old, host = self.guest, self._controller.any_host(but=self.disk.holder)
        for guest in (each for each in self._old_guests if each.host is host):
            guest.stop()
        old.expect_move()
        await self._change(holder=host.name)
        old.replaced()
        self._old_guests.append(old)
        world = self._controller.world
        world.timeline.at(world.now_s + self._random.uniform(1.0, 15.0), old.stop)
        self.guest = self._open(host)
        self.guest.resumed()

    async def migrate(self) -> None:
        """Live. The move may be aborted before or after the target has got the disk."""
        source, target = self.guest, self._open(self._controller.any_host(but=self.disk.holder))
        is_ready = False
        with trio.move_on_after(8.0):
            is_ready = await target.read_all() and await source.flush()
        if is_ready:
            source.expect_move()
            await self._change(holder=target.host.name)
            source.replaced()
            if self._random.random() < 0.75:
                source, target = target, source
            else:
                await self._change(holder=source.host.name)
        target.stop()
        self.guest = source
        source.resumed()

    async def grow(self) -> None:
        """The guest learns the size by a reconnect."""
        size_bytes = min(self.disk.size_bytes + self._random.randint(1, 20) * SECTOR_BYTES, SECTORS_MAX * SECTOR_BYTES)
        await self._controller.insist(ring.GrowRingDisk(self.disk, size_bytes))
        self.disk = replace(self.disk, size_bytes=size_bytes)
        for client, scope in self.guest.host.service.clients.items():
            if client.export is not None and client.export.opening.uuid == self.disk.uuid:
                scope.cancel()

    # ------------------------------------------------------------------------------------------------------ snapshots

    async def snapshot(self, *, is_read: bool = True) -> None:
        """Take a snapshot. With `is_read`, go on as a backup does: read it, and ask what has changed since the last one."""
        controller, name = self._controller, f"{BACKUP_DISK}{self._controller.world.next_number()}"
        made = Disk(name, "owner", name, ring.RING_SR, name, self.disk.size_bytes, snapshot_of=self.disk.disk_id)
        await controller.insist(ring.TrackRingDisk(self.disk))
        reading = Reading(self.content)
        await controller.insist(ring.SnapshotRingDisk(self.disk, made))
        bases, newer = self._bases, Snapshot(made, Content(name, reading.values()), [])
        self.snapshots.append(newer)
        self._bases = [*bases[-BASES_MAX + 1 :], newer]
        if is_read:
            controller.ring.nursery.start_soon(self._compare, bases, newer)

    async def back_up(self) -> set[int] | None:
        """Take a snapshot, compare it with the last ones, and delete it. Return the sectors that count as changed."""
        bases = self._bases
        await self.snapshot(is_read=False)
        changed = None
        with trio.move_on_after(BACKUP_S_MAX):
            changed = await self._compare(bases, self.snapshots[-1])
        await self.delete_snapshot(-1)
        return changed

    async def read(self, snapshot: Snapshot) -> bool:
        """Through any host. False if the tool was stopped."""
        tool = Client(self._controller.any_host(), Opening(self.group, snapshot.disk.uuid), snapshot.content)
        snapshot.readers.append(tool)
        is_read = await tool.read_all()
        tool.stop()
        return is_read

    async def _compare(self, bases: list[Snapshot], newer: Snapshot) -> set[int] | None:
        """Read a snapshot, and check its changes since each of the bases. Return those since the last, if known."""
        if newer not in self.snapshots or not await self.read(newer):
            return None
        changed = None
        for older in bases:
            changed = await self._changed_sectors(older, newer)
            if changed is None or newer not in self.snapshots:
                continue
            pairs = zip(Reading(older.content).values(), Reading(newer.content).values(), strict=True)
            for sector, (old, new) in enumerate(pairs):
                has_rotted = sector in self._ring.damage.unprotected  # it may then look like an overlapping trim
                if old.isdisjoint(new) and sector not in changed and not has_rotted:
                    raise Violation(f"sector {sector} has changed from {old} to {new}, but is not in {sorted(changed)}")
        return changed

    async def _changed_sectors(self, older: Snapshot, newer: Snapshot) -> set[int] | None:
        counts = self._controller.world.counts
        try:
            mark = await self._controller.once(ring.RingMark(older.disk.disk_id, newer.disk.disk_id))
        except HypervisorError as error:
            counts["backups: the changes are lost"] += str(error) == NO_BITMAP
            return None
        counts["backups: the changes are known"] += 1
        size = (GEOMETRY.slice_bytes if mark.is_in_slices else GEOMETRY.page_bytes) // SECTOR_BYTES
        return {index * size + at for index in unpacked(mark.blocks) for at in range(size)}

    def _forget(self, snapshot: Snapshot) -> None:
        self.snapshots.remove(snapshot)
        for tool in snapshot.readers:
            tool.stop()

    async def delete_snapshot(self, index: int | None = None) -> None:
        """Delete that snapshot, or any. A merge follows."""
        if self.snapshots:
            snapshot = self._random.choice(self.snapshots) if index is None else self.snapshots[index]
            self._forget(snapshot)
            await self._controller.insist(ring.DeleteRingDisk(snapshot.disk.disk_id))

    async def revert(self) -> None:
        """To any snapshot."""
        if not self.snapshots:
            return
        controller, snapshot = self._controller, self._random.choice(self.snapshots)
        await self.stop()

        async def attempt() -> None:
            if (seen := await controller.once(ring.FindRingDisk(self.disk.disk_id))) is None:
                raise Violation(f"{self.disk.disk_id} is not found")
            await controller.once(ring.RevertRingDisk(seen, snapshot.disk))

        await controller.retry(attempt)
        self.disk = replace(self.disk, size_bytes=snapshot.disk.size_bytes)
        self.content = Content(self.disk.disk_id, Reading(snapshot.content).values())
        await self.start()

    async def replace(self) -> None:
        """By the content of a new disk."""
        other = await self._controller.create()
        await trio.sleep(1.0)
        await other.stop()
        await self.stop()
        reading = Reading(other.content)
        await self._controller.insist(ring.ReplaceRingDisk(self.disk.disk_id, other.disk.disk_id, self.disk))
        self.disk = replace(self.disk, uuid=other.disk.uuid, size_bytes=other.disk.size_bytes)
        self.content = Content(self.disk.disk_id, reading.values())
        await self.start()

    async def begin_anew(self) -> None:
        """Delete the snapshots, and have the guest write the whole disk."""
        while self.snapshots:
            await self.delete_snapshot()
        await self.guest.write(range(self.disk.size_bytes // SECTOR_BYTES))

    async def delete(self, *, as_seen: bool = True) -> None:
        """With its snapshots. While calls are repeated, a late creation can put another disk in its place."""
        await self.stop()
        while self.snapshots:
            await self.delete_snapshot()
        if (record := self._ring.current(self.group)[0]) is not None:
            self._ring.damage.deleted_unverified_count += record.unverified_count
        await self._controller.insist(ring.DeleteRingDisk(self.disk.disk_id, self.disk if as_seen else None))

    # ----------------------------------------------------------------------------------------------------------- keys

    async def encrypt(self) -> bool:
        """Give the disk a key, or another one. False if that has failed, as before the upgrade or during a conversion."""
        try:
            await self._controller.once(ring.EncryptRingDisk(self.disk.disk_id, new_key=True))
        except HypervisorError:
            return False
        self.is_encrypted = True
        return True

    async def rotate_master_key(self) -> None:
        """The keys of all disks are then wrapped anew."""
        await self._ring.rotate_master_key()

    # --------------------------------------------------------------------------------------------------------- copies

    async def replace_copy(self) -> None:
        """Move a copy within its zone, or cancel that."""
        record, hosts = self._ring.current(self.group)[0], self._ring.hosts
        members = record.members if record else ()
        if pairs := [(old, new) for old in members for new in hosts if ZONES[old] == ZONES[new] and new != old]:
            old, new = self._random.choice(pairs)
            with suppress(HypervisorError):
                await self._controller.once(
                    ring.ReplaceCopy(self.disk.disk_id, old, self._random.choice((*new * 4, old)))
                )

    async def scrub(self) -> None:
        """Begin one."""
        with suppress(HypervisorError):
            await self._controller.once(ring.ScrubRingDisk(self.disk.disk_id))

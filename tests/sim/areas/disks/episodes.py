"""What an operator meets on a calm ring. A run has one episode, after its random faults.

Nothing else is wrong meanwhile, so each episode can demand its whole promise.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from random import Random

import trio

from scheduler.drivers.replication import COPIES, CopyFacts, Replication
from scheduler.libvirt.calls import ring
from scheduler.libvirt.ring_disks.checked_files import file_name
from scheduler.libvirt.ring_disks.geometry import SECTOR_BYTES
from scheduler.libvirt.ring_disks.layout import data_file
from tests.sim.areas.disks import directories
from tests.sim.areas.disks.calm import Calm, until, within
from tests.sim.areas.disks.controller import Managed
from tests.sim.areas.disks.damage import WAYS
from tests.sim.areas.disks.hosts import Host
from tests.sim.areas.disks.model import Write, now, sector_data
from tests.sim.areas.disks.storage import RESERVE_BYTES
from tests.sim.world import Violation

WAIT_S_MAX = 10.0
"""How long a request may take on slow disks, or on a full ring."""
CRASHES_MAX = 6
BOOKKEEPING_BYTES = 8 << 10
"""How much of the reserve the maps, checksums and stamps of one disk can take."""


class Episode:
    """Each method of `EPISODES` is one. It begins with equal copies and a paused guest, and raises Violation."""

    def __init__(self, calm: Calm, disk: Managed, random: Random) -> None:
        self._calm = calm
        self._ring = calm.ring
        self._world = calm.world
        self._controller = calm.controller
        self._disk = disk
        self._random = random
        self._members = random.sample(calm.members(disk), COPIES)
        self._sectors = range(disk.disk.size_bytes // SECTOR_BYTES)
        self._has_checksums = self._ring.config.checksums

    def _draw(self, name: str, *options: str) -> str:
        drawn = self._world.choice(name, self._random.choice(options))
        self._world.note(f"     {name}: {drawn}")
        return drawn

    def _report(self) -> Replication:
        return self._ring.reports()[self._disk.disk.disk_id]

    def _facts(self, host: Host) -> CopyFacts:
        return next(each for each in self._report().copies if each.sr == host.name)

    def _top_file(self) -> str:
        record = self._ring.current(self._disk.group)[0]
        assert record is not None
        return file_name(data_file(record.layout.get(self._disk.disk.disk_id).layer))

    def _strike(self, host: Host, name: str, sector: int, way: str) -> None:
        self._world.note(f"     at {host.name}:")
        self._ring.damage.strike(host.drive.copies[self._disk.group], name, sector, way, is_protected=True)

    async def _delete_snapshots(self) -> None:
        while self._disk.snapshots:
            await self._disk.delete_snapshot()

    async def _take_over(self) -> None:
        """Move the disk to a new guest, which is paused."""
        old = self._disk.guest
        await self._disk.take_over()
        self._disk.guest.is_paused = True
        old.stop()

    async def _read_all(self) -> None:
        """Read the whole disk, of which nothing may be lost."""
        self._disk.guest.unreadable.clear()
        await self._disk.guest.read_all()
        if self._disk.guest.unreadable or self._report().lost:
            raise Violation(f"sectors {sorted(self._disk.guest.unreadable)} fail, and {self._report().lost} is lost")

    # -------------------------------------------------------------------------------------------------------- backups

    async def back_up_through_crashes(self) -> None:
        """The changes between two backups stay known through any crash. Unless all lose power, they also stay exact."""
        disk = self._disk
        if self._draw("a user's snapshot", "none", "none", "stays") == "none":
            await self._delete_snapshots()
        await disk.back_up()
        for _ in range(3):
            await self._calm.settle()
            await self._calm.hear_all()
            write_count = len(disk.content.writes)
            await self._write_somewhere()
            if self._draw("before the crash", "writes go on", "writes go on", "all is idle") == "all is idle":
                await self._calm.wait_until_clean(disk)
            await self._write_somewhere(waits=False)
            crash = await self._crash_between_backups()
            changed = await disk.back_up()
            if not self._has_checksums:
                continue
            if changed is None:
                raise Violation(f"the changed blocks are not known after this crash: {crash}")
            size = self._ring.geometry.grain_bytes // SECTOR_BYTES
            written = {sector // size for write in disk.content.writes[write_count:] for sector in write.sectors}
            is_exact = crash != "all lose power" and not disk.snapshots  # a repair of a map lists all that it covers
            if is_exact and not written.issuperset(sector // size for sector in changed):
                raise Violation(f"the sectors {sorted(changed)} count as changed, but most were not written")

    async def _write_somewhere(self, *, waits: bool = True) -> None:
        """Write or trim a few sectors. Without `waits`, the writes may still be on their way."""
        for start in self._random.sample(self._sectors, 3):
            if waits:
                await self._disk.guest.write(range(start, start + 1), trims=self._random.random() < 0.4)
            else:
                self._disk.guest.begin_write(range(start, start + 1))
                await trio.sleep(self._random.choice((0.0, 0.002, 0.02)))

    async def _crash_between_backups(self) -> str:
        """Kill the writer, alone or with all hosts, and go on with a guest that has finished its requests."""
        crash = self._draw("the crash", "the writer", "all services", "the writer's host", "all lose power")
        hosts = list(self._ring.hosts.values()) if crash.startswith("all") else [self._disk.guest.host]
        for host in hosts:
            host.kill(power_too=crash in ("the writer's host", "all lose power"))
        if crash == "the writer's host":
            await self._take_over()
        for host in hosts:
            host.start()
        await self._calm.settle()
        await self._calm.hear_all()
        return crash

    # --------------------------------------------------------------------------------------------------------- damage

    async def rot_in_turn(self) -> None:
        """One copy after another rots, with a scrub in between. No merge, repair or scrub spreads it.

        Without checksums the guest does not read meanwhile, and the three copies must outvote the rot.
        """
        disk = self._disk
        for host in self._members[:2]:
            then = self._draw("after the rot", "scrub", "merge", "repair", "conversion")
            if then == "repair" and not self._has_checksums:
                await self._take_over()  # the old writer may leave out a copy that has failed, and two cannot vote
            if then == "merge":
                await disk.snapshot(is_read=False)
            await disk.guest.write(self._sectors)
            await self._calm.wait_until_clean(disk)
            away = self._random.choice([each for each in self._members if each not in (host, disk.guest.host)])
            if then == "repair":
                away.kill()
                await disk.guest.write(range(2))
            if self._draw("the damage", "sectors", "sectors", "truncation") == "truncation":
                self._truncate(host)
            else:
                for sector in self._random.sample(self._sectors[2:16], 2):
                    self._strike(host, self._top_file(), sector, self._draw("a sector", *WAYS))
            if self._has_checksums:
                disk.guest.resumed()
            away.start()
            if then == "merge":
                await self._delete_snapshots()
            elif then == "conversion":
                await disk.encrypt()
            await self._calm.scrub(disk)
            await self._calm.settle()
            await self._read_all()

    def _truncate(self, host: Host) -> None:
        """Empty the top layer's file and its checksums. Only a check of the store can notice that, so one follows."""
        folder = host.drive.copies[self._disk.group]
        for name in [each for each in folder.files if each.startswith(self._top_file())]:
            self._ring.damage.truncate(folder, name, 0, is_protected=True)
        host.service.check_store()

    async def lose_a_block(self) -> None:
        """A block is damaged in every copy. Only it fails, it is listed, and the operator writes it anew."""
        if not self._has_checksums:  # only they can mark a block as lost
            return
        disk = self._disk
        await disk.snapshot(is_read=False)
        await disk.guest.write(self._sectors)
        await self._calm.wait_until_clean(disk)
        sector = self._random.choice(self._sectors)
        name = self._top_file()
        if self._draw("a snapshot has it", "yes", "no") == "yes":
            await disk.snapshot(is_read=False)
        for host in self._members:
            self._strike(host, name, sector, self._random.choice(WAYS))
        block = self._ring.damage.reach(name, [sector])
        if self._draw("found by", "a scrub", "the guest") == "a scrub":
            await self._calm.scrub(disk)
        else:
            await self._require_lost(sector, block)
        await trio.sleep(1.0)  # one copy lists the loss before the others have synced their marks
        then = self._draw("after the loss", "merge", "takeover", "new drive", "power cut", "conversion")
        if then == "merge":
            await self._delete_snapshots()
        elif then == "conversion":
            await self._begin_conversion()
        elif then == "takeover":
            await self._take_over()
        elif then == "new drive":
            directories.replace(self._members[0], {})
            await self._calm.wait_until_safe()
        else:
            await self._cut_power()
        await self._calm.settle(equal=False)
        await self._rewrite(await self._require_lost(sector, block))
        await until(WAIT_S_MAX, lambda: f"{self._report().lost} stays lost" if self._report().lost else "")
        await self._read_all()
        await self._delete_snapshots()

    async def lose_a_map(self) -> None:
        """The top layer's map is damaged in every copy. No sector is read from the wrong layer, and a rewrite helps."""
        if not self._has_checksums:
            return
        disk = self._disk
        await disk.snapshot(is_read=False)
        await disk.guest.write(self._sectors[3:12])
        await self._calm.wait_until_clean(disk)
        for host in self._members:
            self._strike(host, self._top_file().replace(".data", ".map"), 0, self._random.choice(WAYS))
        if self._draw("found by", "a scrub", "the guest") == "a scrub":
            await self._calm.scrub(disk)  # the writer still has the map in memory
        else:
            await self._take_over()
            await self._rewrite(await self._require_lost(3, set(self._sectors)))
        await until(WAIT_S_MAX, lambda: f"{self._report().lost} stays lost" if self._report().lost else "")
        await self._take_over()
        await self._read_all()

    async def _cut_power(self) -> None:
        for host in self._ring.hosts.values():
            host.kill(power_too=True)
        for host in self._ring.hosts.values():
            host.start()
        await self._take_over()

    def _listed_as_lost(self) -> set[int]:
        starts = (range(each.offset, each.offset + each.length, SECTOR_BYTES) for each in self._report().lost)
        return {start // SECTOR_BYTES for each in starts for start in each}

    async def _require_lost(self, sector: int, block: set[int]) -> set[int]:
        """That sector fails, none outside its block does, and the disk lists its block. Returns the listed sectors."""
        guest = self._disk.guest
        guest.unreadable.clear()
        with within(WAIT_S_MAX, "a disk with a lost block cannot be read"):
            await guest.read_all(1)
        if sector not in guest.unreadable or not guest.unreadable <= block:
            raise Violation(f"sector {sector} is damaged everywhere, but {sorted(guest.unreadable)} fail")

        def problem() -> str:
            if guest.unreadable <= (listed := self._listed_as_lost()) <= block:
                return ""
            return f"sectors {sorted(guest.unreadable)} fail, but {sorted(listed)} are listed as lost"

        await until(WAIT_S_MAX, problem)
        return self._listed_as_lost()

    async def _rewrite(self, lost: set[int]) -> None:
        """Offer new data for the lost sectors and their neighbours. Only the lost ones may take it."""
        sectors = self._sectors[max(min(lost) - 2, 0) : max(lost) + 3]
        value = self._random.choice((0, self._world.next_number()))
        data = b"".join(sector_data(value, sector) for sector in sectors) if value else None
        write = Write(value, range(min(lost), min(max(lost) + 1, len(self._sectors))))
        self._disk.content.begin(write)
        offset, length = sectors.start * SECTOR_BYTES, len(sectors) * SECTOR_BYTES
        await self._controller.insist(ring.RewriteLostSectors(self._disk.disk.disk_id, offset, length, data))
        write.end()
        write.acknowledged = now()
        self._disk.content.flushed([write])

    # ----------------------------------------------------------------------------------------------------------- keys

    async def _begin_conversion(self) -> None:
        await self._controller.insist(ring.EncryptRingDisk(self._disk.disk.disk_id, new_key=True))
        self._disk.is_encrypted = True

    def _is_converted(self) -> bool:
        record = self._ring.current(self._disk.group)[0]
        return record is not None and not record.layout.unconverted_count

    async def interrupt_a_conversion(self) -> None:
        """Hosts crash at random file operations of a conversion, again and again. It ends, and nothing reads otherwise."""
        if not self._has_checksums:
            return
        disk = self._disk
        for _ in range(self._random.choice((0, 1, 2))):
            await disk.guest.scatter(8)
            await disk.snapshot(is_read=False)
        await disk.guest.scatter(8)
        await self._calm.settle()
        await self._begin_conversion()
        is_working = self._draw("the guest", "works", "is idle") == "works"
        for _ in range(CRASHES_MAX):
            if self._is_converted():
                break
            disk.guest.is_paused = not is_working
            await self._crash_soon()
            await disk.guest.read_all()
        await self._calm.settle()
        await self._read_all()
        encryption = self._report().encryption
        if encryption is None or encryption.has_plain_data or encryption.layers_left:
            raise Violation(f"a converted disk is reported as {encryption}")

    async def _crash_soon(self) -> None:
        """Crash the holder, another host or all of them, after some file operations. Then bring the guest back."""
        who = self._draw("crashes", "the holder", "a copy", "all")
        power_too = self._draw("power", "stays", "fails") == "fails"
        victims = {"the holder": [self._disk.guest.host], "a copy": self._members[:1]}.get(who)
        victims = victims or list(self._ring.hosts.values())
        struck = trio.Event()

        def strike() -> None:
            self._world.counts["keys: a conversion is interrupted"] += not self._is_converted()
            for host in victims:
                host.kill(power_too=power_too)
            struck.set()

        self._members[0].fuse = self._random.randrange(self._random.choice((10, 60))), strike
        with trio.move_on_after(WAIT_S_MAX):
            await struck.wait()
        self._members[0].fuse = None
        names = [host.name for host in victims]
        self._ring.troubled.update(names)
        for host in victims:
            host.start()
        await self._calm.hear_all()
        self._ring.troubled.subtract(names)
        if not self._disk.guest.is_running:
            await self._take_over()

    async def convert_on_a_full_ring(self) -> None:
        """A conversion meets a full ring. The disk stays readable, and deleting its snapshot makes room for the rest."""
        if not self._has_checksums:
            return
        disk = self._disk
        await self._delete_snapshots()
        await disk.guest.write(self._sectors)
        await disk.snapshot(is_read=False)
        await disk.guest.write(self._sectors[4:])
        await self._calm.settle()
        with ExitStack() as stack:
            for host in self._members:
                stack.enter_context(host.drive.filled(RESERVE_BYTES + self._random.choice((0, 2048))))
            await self._begin_conversion()
            await trio.sleep(3.0)
            with within(3 * WAIT_S_MAX, "a full ring serves no reads during a conversion"):
                await self._read_all()
            with within(3 * WAIT_S_MAX, "a full ring deletes no snapshot during a conversion"):
                await self._delete_snapshots()
            await self._calm.wait(lambda: "" if self._is_converted() else "a deletion frees nothing for a conversion")
        await self._calm.settle()
        await self._read_all()

    async def lack_the_master_key(self) -> None:
        """A host without the master key fills a new drive, but serves no guest until it gets the key."""
        if not self._has_checksums:
            return
        disk = self._disk
        await self._begin_conversion()
        await self._calm.settle()
        holders = {each.guest.host for each in self._controller.disks}
        host = next(each for each in self._members if each not in holders)
        host.master_keys = {}
        self._lose(host)
        host.start()
        await self._calm.wait_until_safe()
        await self._calm.scrub(disk)
        await disk.stop()
        tool = await disk.tool_on(host)
        if tool.sector_count:
            raise Violation("a host without the master key has opened an encrypted disk")
        host.master_keys = dict(self._ring.master_keys)
        with within(WAIT_S_MAX, "a host that has got the master key does not use it"):
            await tool.read_all()
        tool.stop()
        await disk.start()

    # ---------------------------------------------------------------------------------------------------------- space

    async def fill_the_ring(self) -> None:
        """A snapshot fills all stores. They keep the reserve and serve reads. Deleting it ends, and the guest goes on."""
        disk = self._disk
        await self._delete_snapshots()
        await disk.guest.write(self._sectors, trims=True)
        for _ in range(2):  # the first snapshot is empty, so its deletion frees nothing and has to move everything
            await disk.snapshot(is_read=False)
            await self._calm.settle()
            if len(disk.snapshots) == 1:
                await disk.guest.write(self._sectors)
        drives = [host.drive for host in self._members]
        with ExitStack() as stack:
            for drive in drives:
                stack.enter_context(drive.filled(RESERVE_BYTES + self._random.choice((0, 2048, 4096))))
            for start in self._sectors[::4]:
                disk.guest.begin_write(self._sectors[start : start + 4])
            await trio.sleep(3.0)
            if (free_bytes := min(drive.free_bytes for drive in drives)) < RESERVE_BYTES - BOOKKEEPING_BYTES:
                raise Violation(f"a guest has taken {RESERVE_BYTES - free_bytes} bytes of the reserve")
            await self._delete_on_a_full_ring()
            with within(3 * WAIT_S_MAX, "a guest does not go on after the deletion"):
                await disk.guest.write(self._sectors)

    async def _delete_on_a_full_ring(self) -> None:
        disk = self._disk
        with ExitStack() as stack:
            if self._draw("the reserve", "is free", "is taken") == "is taken":
                for host in self._members:
                    stack.enter_context(host.drive.filled(0))
            disk.guest.begin_write(self._sectors[-2:])
            await trio.sleep(1.0)
            then = self._draw("when it is full", "nothing", "takeover", "power cut")
            with within(6 * WAIT_S_MAX, f"a full ring does not get over a {then}"):
                if then == "takeover":
                    await self._take_over()
                elif then == "power cut":
                    await self._cut_power()
            with within(WAIT_S_MAX, "a full ring serves no reads"):
                await disk.guest.read_all()
                await disk.read(disk.snapshots[-1])
            with within(self._calm.heal_s, "a full ring cannot delete a snapshot"):
                is_oldest_first = self._draw("deleted first", "the oldest", "the newest") == "the oldest"
                while disk.snapshots:
                    await disk.delete_snapshot(0 if is_oldest_first else -1)
                    await self._calm.wait(self._unmerged)

    def _unmerged(self) -> str:
        record = self._ring.current(self._disk.group)[0]
        return "a full ring cannot merge" if record is None or record.layout.merges() else ""

    # ---------------------------------------------------------------------------------------------------------- speed

    async def use_hard_disks(self) -> None:
        """A guest writes scattered sectors to hard disks. No request waits long, and no copy is left out."""
        await self._take_over()  # the new writer has not seen these drives fast
        await self._calm.settle()
        guest = self._disk.guest
        epochs = {each.joined for each in self._ring.statuses(self._disk.group)}
        for host in self._members:
            host.drive.sync_s = 0.01
            host.drive.seek_s = self._random.uniform(0.04, 0.05)
        guest.waited_s_max = 0.0
        with self._slowed():
            await guest.scatter(280)
        if guest.waited_s_max >= WAIT_S_MAX:
            raise Violation(f"a request has waited {guest.waited_s_max:.0f} s for hard disks")
        if {each.joined for each in self._ring.statuses(self._disk.group)} != epochs:
            raise Violation("a copy on a hard disk was left out")

    def _slowed(self) -> ExitStack:
        """Suspend the guests' limit on waiting. At the end, make all drives fast again."""
        names = list(self._ring.hosts)
        self._ring.slow.update(names)
        stack = ExitStack()
        stack.callback(self._ring.slow.subtract, names)
        for host in self._members:
            stack.callback(setattr, host.drive, "sync_s", 0.0)
            stack.callback(setattr, host.drive, "seek_s", 0.0)
        return stack

    async def slow_one_copy(self) -> None:
        """One copy syncs slowly. It is left out and reported, the guest is fast again, and the copy returns later."""
        slow = self._members[0]
        slow.drive.sync_s = self._random.choice((0.4, 1.0))
        with self._slowed():
            if self._draw("the writer", "stays", "is new") == "is new":
                await self._take_over()
            guest = self._disk.guest
            with within(3 * WAIT_S_MAX, "a slow copy is not left out"):
                while not self._facts(slow).is_slow:
                    await guest.write(range(2))
            began_s = trio.current_time()
            for _ in range(20):
                await guest.write(range(2))
            if (took_s := trio.current_time() - began_s) > 3.0 + 5 * slow.drive.sync_s:
                raise Violation(f"20 flushes take {took_s:.0f} s, although the slow copy is left out")
            if len(self._report().current) < 2:
                raise Violation(f"slowness has left only {self._report().current}")
        await self._calm.wait(lambda: "a copy stays slow" if self._facts(slow).is_slow else "")

    # ------------------------------------------------------------------------------------------------------ takeovers

    async def hand_over(self) -> None:
        """A guest migrates while it works. That compares nothing."""
        disk = self._disk
        disk.guest.resumed()
        await trio.sleep(1.0)
        before = self._ring.comparisons[disk.group]
        await disk.migrate()
        await trio.sleep(1.0)
        if self._ring.comparisons[disk.group] != before:
            raise Violation("a clean handover has compared blocks")

    async def miss_a_takeover(self) -> None:
        """A tool's host is cut off while a guest elsewhere takes the disk. A second tool there reads nothing old."""
        disk, wires = self._disk, self._ring.wires
        host = self._members[0].name
        await disk.stop()
        first = await disk.tool_on(self._members[0])
        others = [name for name in self._ring.hosts if name != host]
        wires.cuts = [pair for other in others for pair in ((host, other), (other, host))]
        self._ring.troubled[host] += 1
        await disk.start(but=host)
        await disk.guest.write(self._sectors)
        (await disk.tool_on(self._members[0])).stop()
        first.stop()
        wires.cuts = []
        wires.resume()
        self._ring.troubled[host] -= 1

    # ---------------------------------------------------------------------------------------------------- directories

    async def chown(self) -> None:
        """A host's files get a new owner. That costs no comparison of data, and under a running service no vote."""
        disk = self._disk
        await self._calm.wait_until_clean(disk)
        before = self._ring.comparisons[disk.group]
        host = next(each for each in self._members if each is not disk.guest.host)
        is_running = self._draw("the service", "runs", "is stopped") == "runs" or not self._has_checksums
        directories.chown(host)
        if is_running:
            await self._calm.wait_until_safe()
        host.kill()
        host.start()
        await self._calm.wait(lambda: "" if disk.group in host.service.copies else "a copy is not loaded")
        if is_running and not host.service.copies[disk.group].status.votes:
            raise Violation("a chown under a running service has cost a copy its vote")
        await self._calm.settle()
        if self._ring.comparisons[disk.group] != before:
            raise Violation("a chown has caused a comparison of data")

    async def change_drives_in_turn(self) -> None:
        """Each host gets a new drive as soon as all is safe, while the guest works. Then one host is lost."""
        disk = self._disk
        disk.guest.resumed()
        for host in self._members:
            backup = self._random.choice(({}, host.drive.backup(), host.drive.backup()))
            await trio.sleep(self._random.choice((0.0, 1.0)))
            self._world.note(f"     {host.name} gets a new drive with {len(backup)} copies")
            directories.replace(host, backup)
            self._ring.ailing[host.name] += 1
            await self._calm.wait_until_safe()
            self._ring.ailing[host.name] -= 1
        lost = self._random.choice(self._members)
        self._lose(lost)
        with within(3 * WAIT_S_MAX, f"a disk that was safe cannot be used without {lost.name}"):
            await self._take_over()
            await self._read_all()
            await disk.guest.write(range(2))
        lost.start()

    def _lose(self, host: Host) -> None:
        self._world.note(f"     {host.name} is lost with its drive")
        host.kill(power_too=True)
        directories.replace(host, {})

    async def recover(self) -> None:
        """Two drives are lost. The operator recovers from the third, which has every flushed write and snapshot."""
        for disk in self._controller.disks:
            disk.guest.stop()
        lost = self._members[1:]
        for host in lost:
            self._lose(host)
        for host in lost:
            host.start()
        await self._calm.hear_all()
        await self._calm.wait(lambda: "a store is not checked" * any(host.drive.is_unchecked for host in lost))
        for disk_id in self._ring.reports():
            await self._controller.recover(disk_id, self._ring.reports()[disk_id])


EPISODES: dict[str, Callable[[Episode], Awaitable[None]]] = {
    "copies rot in turn": Episode.rot_in_turn,
    "a block is lost": Episode.lose_a_block,
    "a map is lost": Episode.lose_a_map,
    "a conversion is interrupted": Episode.interrupt_a_conversion,
    "a conversion meets a full ring": Episode.convert_on_a_full_ring,
    "a host lacks the master key": Episode.lack_the_master_key,
    "the ring fills up": Episode.fill_the_ring,
    "hard disks": Episode.use_hard_disks,
    "one copy is slow": Episode.slow_one_copy,
    "a guest migrates": Episode.hand_over,
    "a host misses a takeover": Episode.miss_a_takeover,
    "backups meet crashes": Episode.back_up_through_crashes,
    "chown": Episode.chown,
    "drives are changed in turn": Episode.change_drives_in_turn,
    "two drives are lost": Episode.recover,
}

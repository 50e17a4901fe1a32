"""What breaks at random times. Faults overlap, and each ends by itself.

A fault that destroys data strikes only where the disk can afford it: its other copies vote, and have these sectors intact.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial

import trio

from scheduler.libvirt.ring_disks import header
from scheduler.libvirt.ring_disks.geometry import SECTOR_BYTES
from scheduler.libvirt.ring_disks.quorum import newest
from tests.sim.areas.disks import directories
from tests.sim.areas.disks.damage import EVERY_SECTOR
from tests.sim.areas.disks.hosts import Host, Ring
from tests.sim.areas.disks.model import SECTORS_MAX
from tests.sim.areas.disks.storage import RESERVE_BYTES, CopyFolder


@contextmanager
def _counted(counter: Counter[str], names: Iterable[str]) -> Iterator[None]:
    counter.update(names := list(names))
    try:
        yield
    finally:
        counter.subtract(names)


class Faults:
    """Each method of `KINDS` is one fault, from its beginning to its end."""

    def __init__(self, ring: Ring) -> None:
        self._ring, self._wires, self._world = ring, ring.wires, ring.world
        self._random = ring.world.stream("faults")
        self._down: Counter[str] = Counter()
        self._backups: dict[str, dict[str, CopyFolder]] = {}

    async def run(self, kinds: list[str], gap_s: float, until_s: float) -> None:
        """Returns when all faults have ended."""
        hosts = list(self._ring.hosts.values())
        async with trio.open_nursery() as nursery:
            while (due_s := trio.current_time() + self._random.expovariate(1 / gap_s)) < until_s:
                await trio.sleep_until(due_s)
                host = self._random.choice(hosts)
                if host.name not in self._backups:
                    self._backups[host.name] = host.drive.backup()
                nursery.start_soon(self._strike, self._random.choice(kinds), self._random.choice(hosts))

    async def _strike(self, kind: str, host: Host) -> None:
        self._world.note(f"FAULT at {host.name}: {kind}")
        self._world.counts[f"fault: {kind}"] += 1
        await KINDS[kind](self, host)
        self._world.note(f"over at {host.name}: {kind}")

    def _length_s(self) -> float:
        return self._random.choice((0.3, 2.0, 6.0, 14.0)) * self._random.uniform(0.3, 1.0)

    async def _last(self) -> None:
        await trio.sleep(self._length_s())

    async def _stay_down(self, *hosts: Host) -> None:
        with _counted(self._ring.troubled, (host.name for host in hosts)):
            with _counted(self._down, (host.name for host in hosts)):
                await self._last()
            for host in hosts:
                if not self._down[host.name]:
                    host.start()
                await trio.sleep(self._random.random())

    async def crash(self, host: Host, *, power_too: bool = False, everywhere: bool = False) -> None:
        """Now, or within one of the host's next file operations."""
        struck, hosts = trio.Event(), list(self._ring.hosts.values()) if everywhere else [host]

        def strike() -> None:
            if not struck.is_set():
                self._world.note(f"     {', '.join(each.name for each in hosts)}: down")
                for each in hosts:
                    each.kill(power_too=power_too)
                struck.set()

        host.fuse = self._random.randrange(self._random.choice((8, 40, 150))), strike
        with trio.move_on_after(self._random.choice((0.0, 3.0, 3.0))):
            await struck.wait()
        strike()
        await self._stay_down(*hosts)

    async def _cut(self, pairs: list[tuple[str, str]], troubled: Iterable[str]) -> None:
        with _counted(self._ring.troubled, troubled):
            self._wires.cuts += pairs
            await self._last()
            for pair in pairs:
                self._wires.cuts.remove(pair)
            self._wires.resume()

    async def cut_off(self, host: Host, count: int = 1) -> None:
        """So many hosts from all others."""
        others = [name for name in self._ring.hosts if name != host.name]
        side = [host.name, *self._random.sample(others, count - 1)]
        pairs = [(inner, outer) for inner in side for outer in others if outer not in side]
        await self._cut([*pairs, *((outer, inner) for inner, outer in pairs)], side)

    async def cut_link(self, host: Host) -> None:
        """Between two hosts, one way or both."""
        pair = host.name, self._random.choice([name for name in self._ring.hosts if name != host.name])
        await self._cut([pair, pair[::-1]][: self._random.randint(1, 2)], pair)

    async def reset(self, host: Host) -> None:
        """Some of its connections to other hosts."""
        with _counted(self._ring.troubled, [host.name]):
            for end in [each for each in self._wires.ends if each.host == host.name != each.other.host]:
                if self._random.random() < 0.7:
                    end.reset()
                    end.other.reset()
            await trio.sleep(1.0)

    async def slow_network(self, host: Host) -> None:
        with _counted(self._ring.troubled, [host.name]), _counted(self._ring.slow, [host.name]):
            self._wires.slow_s[host.name] = delay_s = self._random.choice((0.1, 0.5, 2.0))
            await self._last()
            self._wires.slow_s[host.name] = 0.0
            await trio.sleep(delay_s)

    async def slow_disk(self, host: Host) -> None:
        with _counted(self._ring.ailing, [host.name]), _counted(self._ring.slow, [host.name]):
            host.disk_delay_s = delay_s = self._random.choice((0.1, 1.0, 12.0))
            await self._last()
            host.disk_delay_s = 0.0
            await trio.sleep(delay_s)

    async def freeze(self, host: Host) -> None:
        """Its sleeps, its disk and its connections all wait."""
        with _counted(self._ring.troubled, [host.name]):
            host.frozen_until_s = max(host.frozen_until_s, trio.current_time() + self._length_s())
            self._wires.stopped.append(host.name)
            await trio.sleep_until(host.frozen_until_s)
            self._wires.stopped.remove(host.name)
            self._wires.resume()

    async def wrong_clock(self, host: Host) -> None:
        host.clock_error_s = self._random.choice((-1, 1)) * self._random.choice((300.0, 1e8))
        await self._last()
        host.clock_error_s = 0.0

    async def fill(self, host: Host) -> None:
        """Other services take all the room that is left on its drive. What the disk service frees is room again."""
        with _counted(self._ring.ailing, [host.name]), host.drive.filled(0):
            await self._last()

    async def fill_up(self, host: Host) -> None:
        """Its drive, or every drive, has little more than the reserve left. The guests use that up."""
        hosts = self._random.choice(([host], list(self._ring.hosts.values())))
        with _counted(self._ring.ailing, (each.name for each in hosts)), ExitStack() as stack:
            for each in hosts:
                stack.enter_context(each.drive.filled(RESERVE_BYTES + self._random.choice((0, 1024, 4096))))
            await self._last()

    async def fail_syncs(self, host: Host) -> None:
        with _counted(self._ring.ailing, [host.name]):
            host.drive.failing_share = 0.5
            await self._last()
            host.drive.failing_share = 0.0

    async def slow_syncs(self, host: Host) -> None:
        """Its drive, or every drive, needs time for each sync or for each write in it."""
        hosts = self._random.choice(([host], [host], list(self._ring.hosts.values())))
        names = [each.name for each in hosts]
        times_s = self._random.choice(((0.01, 0.04), (0.3, 0.0)))
        with _counted(self._ring.ailing, names), _counted(self._ring.slow, names):
            for each in hosts:
                each.drive.sync_s, each.drive.seek_s = times_s
            await self._last()
            for each in hosts:
                each.drive.sync_s = each.drive.seek_s = 0.0
            await trio.sleep_until(max(each.drive.busy_until_s for each in hosts))

    # ---------------------------------------------------------------------------------------------------- directories

    async def unmount(self, host: Host) -> None:
        """Its directory is away for a while. The service may start without it."""
        with _counted(self._ring.ailing, [host.name]):
            host.drive.is_mounted = False
            await self._restart_or_not(host)
            await self._last()
            host.drive.is_mounted = True

    async def _restart_or_not(self, host: Host) -> None:
        if self._world.choice("service", self._random.choice(("runs", "runs", "stops"))) == "stops":
            self._world.note(f"     {host.name}: down")
            host.kill()
            await self._stay_down(host)

    async def change_directory(self, host: Host, way: str) -> None:
        """Its directory is emptied, copied to a new drive, restored or chowned."""
        if not self._may_destroy(host):
            return
        self._world.note(f"     the directory of {host.name} is {way}")
        self._world.counts[f"operator: a directory is {way}"] += 1
        with _counted(self._ring.ailing, [host.name]):
            if way == "chowned":
                directories.chown(host)
            elif way == "restored in place":
                directories.restore_in_place(host, self._backups.pop(host.name, {}))
            elif way == "restored":
                directories.replace(host, self._backups.pop(host.name, {}))
            else:
                directories.replace(host, host.drive.backup() if way == "copied" else {})
            await self._restart_or_not(host)
            while host.drive.is_unchecked:
                await trio.sleep(0.5)

    # --------------------------------------------------------------------------------------------------------- damage

    def _harm_elsewhere(self, host: Host, group: str) -> set[int]:
        """Return the sectors of a disk that the other hosts cannot be relied on for."""
        others = [each.drive for each in self._ring.hosts.values() if each is not host]
        statuses = self._ring.statuses(group)
        voters = {host.name, *(each.store for each in statuses if each.votes)}
        best = newest(statuses)
        if best is None or best.record is None or not voters.issuperset(best.record.members):
            return set(EVERY_SECTOR)
        if any(drive.is_unchecked for drive in others):
            return set(EVERY_SECTOR)
        folders = [drive.copies[group] for drive in others if group in drive.copies]
        return {sector for folder in folders for sector in self._ring.damage.harm_in(folder)}

    def _may_destroy(self, host: Host) -> bool:
        groups = {*host.drive.copies, *self._backups.get(host.name, {})}
        living = [group for group in groups if any(group in each.drive.copies for each in self._ring.hosts.values())]
        return not any(self._harm_elsewhere(host, group) for group in living)

    async def damage(self, host: Host, ways: tuple[str, ...]) -> None:
        """Some sectors of its copies are damaged in one of these ways, or a file is truncated."""
        random, damage = self._random, self._ring.damage
        for group, folder in host.drive.copies.items():
            harm = self._harm_elsewhere(host, group)
            is_protected = self._ring.has_checksums(group)
            kind = self._world.choice("damaged file", random.choice(_FILE_KINDS if is_protected else _PLAIN_KINDS))
            names = [name for name, file in folder.files.items() if name.endswith(kind) and file.cached]
            if not names:
                continue
            name, way = random.choice(names), random.choice(ways)
            if _spoils_last_header(folder, name, way):
                continue
            file = folder.files[name]
            count = min(-(-file.size // SECTOR_BYTES), SECTORS_MAX)
            if way == "truncated":
                if not harm:  # it costs the copy its vote, also if only holes are cut off
                    damage.truncate(folder, name, random.randrange(count), is_protected=is_protected)
                    host.drive.is_unchecked = True
                continue
            places = range(count if kind == ".data" else min(count, 2))  # the other files have nothing further on
            for sector in random.sample(places, min(len(places), random.choice((1, 2, 5)))):
                if harm.isdisjoint(damage.reach(name, [sector])):
                    damage.strike(folder, name, sector, way, is_protected=is_protected)


def _spoils_last_header(folder: CopyFolder, name: str, way: str) -> bool:
    """Tell whether a copy would have no good header, and an unreadable one. It then stays failed until it is replaced."""
    others = [folder.files[each] for each in header.NAMES if name in header.NAMES and each != name]
    return any(other.bad or (other.damaged and way == "is unreadable") for other in others)


_PLAIN_KINDS = (".data", ".data", ".data", "stamps", "header.0", "header.1")
"""The endings of the files that may be damaged. Nothing protects a map before it has checksums."""
_FILE_KINDS = (
    *_PLAIN_KINDS,
    ".data",
    ".data",
    ".data",
    ".map",
    ".map",
    ".data.sums",
    ".data.sums",
    ".map.sums",
    "written",
)
KINDS: dict[str, Callable[[Faults, Host], Awaitable[None]]] = {
    "a process is killed": Faults.crash,
    "a machine loses power": partial(Faults.crash, power_too=True),
    "all machines lose power": partial(Faults.crash, power_too=True, everywhere=True),
    "a machine is cut off": Faults.cut_off,
    "the network is cut in two": partial(Faults.cut_off, count=2),
    "a link is cut": Faults.cut_link,
    "connections are reset": Faults.reset,
    "a machine's network is slow": Faults.slow_network,
    "a disk is slow": Faults.slow_disk,
    "a machine is frozen": Faults.freeze,
    "a clock jumps": Faults.wrong_clock,
    "a disk is full": Faults.fill,
    "stores fill up": Faults.fill_up,
    "syncs fail": Faults.fail_syncs,
    "syncs are slow": Faults.slow_syncs,
    "sectors become unreadable": partial(Faults.damage, ways=("is unreadable",)),
    "sectors rot": partial(Faults.damage, ways=("rots", "rots", "vanishes")),
    "a file is truncated": partial(Faults.damage, ways=("truncated",)),
    "a directory is not mounted": Faults.unmount,
    "a directory is emptied": partial(Faults.change_directory, way="emptied"),
    "a directory is copied": partial(Faults.change_directory, way="copied"),
    "a directory is restored": partial(Faults.change_directory, way="restored"),
    "a directory is restored in place": partial(Faults.change_directory, way="restored in place"),
    "a directory is chowned": partial(Faults.change_directory, way="chowned"),
}

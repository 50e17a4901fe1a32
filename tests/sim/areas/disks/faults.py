"""What breaks at random times. Faults overlap, and each ends by itself.

A fault that destroys data strikes only while every disk can afford it: its other copies vote, and have no bad sectors.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial

import trio

from scheduler.libvirt.ring_disks.quorum import newest
from tests.sim.areas.disks.hosts import Host, Ring
from tests.sim.areas.disks.storage import CopyFolder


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
                self._backups.setdefault(host.name, host.drive.backup())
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
        with _counted(self._ring.ailing, [host.name]):
            taken_bytes = host.drive.free_bytes
            host.drive.others_bytes += taken_bytes
            await self._last()
            host.drive.others_bytes -= taken_bytes

    async def fail_syncs(self, host: Host) -> None:
        with _counted(self._ring.ailing, [host.name]):
            host.drive.failing_share = 0.5
            await self._last()
            host.drive.failing_share = 0.0

    async def unmount(self, host: Host) -> None:
        """It starts without its directory."""
        with _counted(self._ring.ailing, [host.name]):
            host.kill()
            host.drive.is_mounted = False
            await self._stay_down(host)
            await self._last()
            host.drive.is_mounted = True

    def _may_destroy(self, host: Host) -> bool:
        others = [each for each in self._ring.hosts.values() if each is not host]
        files = (file for each in others for copy in each.drive.copies.values() for file in copy.files.values())
        if any(file.bad for file in files):
            return False
        for group in host.drive.copies:
            statuses = self._ring.statuses(group)
            voters = {host.name, *(each.store for each in statuses if each.votes)}
            best = newest(statuses)
            if best is None or best.record is None or not voters.issuperset(best.record.members):
                return False
        return True

    async def bad_sectors(self, host: Host) -> None:
        if self._may_destroy(host):
            for copy in host.drive.copies.values():
                for file in copy.layers.values():
                    file.bad.update(
                        each for each in file.cached if each not in file.dirty and self._random.random() < 0.1
                    )

    async def swap(self, host: Host, *, restores: bool) -> None:
        """For an empty directory or a backup. A backup lacks deleted disks, whose copies only an operator could remove."""
        if not self._may_destroy(host):
            return
        self._world.counts["operator: empties or restores a directory"] += 1
        backup = self._backups.pop(host.name, {}) if restores else {}
        records = {group: self._ring.current(group)[0] for group in backup}
        host.kill()
        host.drive.copies = {group: backup[group] for group, each in records.items() if each and not each.is_deleted}
        host.drive.lost_cache()
        await self._stay_down(host)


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
    "syncs fail": Faults.fail_syncs,
    "sectors become unreadable": Faults.bad_sectors,
    "a directory is not mounted": Faults.unmount,
    "a directory is emptied": partial(Faults.swap, restores=False),
    "a directory is restored": partial(Faults.swap, restores=True),
}

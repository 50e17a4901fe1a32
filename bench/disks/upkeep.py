"""What repairs and idle disks cost. Each figure comes from the kernel or from fio, not from the disk service."""

from __future__ import annotations

import os
import statistics
import time
from collections.abc import Iterator
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trio

from bench.disks.hosts import MIB, WAIT_S, Host, Hosts, all_current
from bench.disks.rates import LARGE_WRITES, SMALL_WRITES, fio
from bench.disks.stores import ring_store
from bench.measure import say
from bench.systems.base import POLL_S, SystemFailed, wait_s
from bench.systems.usage import activity_of, usage_of
from scheduler.drivers.replication import RingSettings

_GIB: Final = 1 << 30
_MISSED_COUNT: Final = 100
_DATA_MIB: Final = 16
"""Around each missed write."""
_GUEST_BYTES: Final = 256 * MIB
_IDLE_COUNT, _AT_ONCE = 100, 4
_SETTLE_S, _IDLE_S = 5.0, 10.0


@dataclass(frozen=True)
class Figure:
    """A result, and its target if it has one."""

    title: str
    value: float
    unit: str
    at_most: float | None = None
    at_least: float | None = None

    @property
    def is_met(self) -> bool:
        """True without a target."""
        return (self.at_least or 0.0) <= self.value <= (self.at_most or self.value)

    def __str__(self) -> str:
        line = f"{self.title}: {self.value:,.2f} {self.unit}"
        if not (target := self.at_most or self.at_least):
            return line
        return f"{line} (target: at {'most' if self.at_most else 'least'} {target:g}; {'met' if self.is_met else 'MISSED'})"


def catch_up(folder: Path, rounds: int, seconds: float) -> Iterator[Figure]:
    """A host is killed, misses one write in each GiB, and returns. One round is enough to count bytes."""
    with ring_store(folder, tls=False, apart=True) as store:
        store.create("disk", _MISSED_COUNT * _GIB)
        sent_bytes, took_s = trio.run(_catch_up, store.hosts)
    yield Figure("catching up after 100 missed writes of 1 MiB, sent", sent_bytes / MIB, "MiB", at_most=200)
    yield Figure("catching up, from the host's start", took_s, "s")


async def _catch_up(hosts: Hosts) -> tuple[int, float]:
    holder, _, away = hosts.all
    async with holder.open() as guest:
        data = os.urandom(MIB)
        for number in range(_MISSED_COUNT):
            for index in range(_DATA_MIB):
                await guest.write(number * _GIB + index * MIB, data)
        await guest.flush()
        await holder.until(all_current)
        away.kill()
        for number in range(_MISSED_COUNT):
            await guest.write(number * _GIB + 5 * MIB + 4096, os.urandom(MIB))
        await guest.flush()
        before, began_s = hosts.sent_bytes(), trio.current_time()
        await away.start()
        await holder.until(all_current)
        return hosts.sent_bytes() - before, trio.current_time() - began_s


def _used_bytes(host: Host) -> int:
    return sum(path.stat().st_blocks * 512 for path in host.files())


def _await_growth(host: Host, used_bytes: int) -> None:
    deadline_s = time.monotonic() + WAIT_S
    while _used_bytes(host) < used_bytes:
        if time.monotonic() > deadline_s:
            raise SystemFailed(f"the copy on host {host.name} is not repaired")
        wait_s(POLL_S / 5)


def repair(folder: Path, rounds: int, seconds: float) -> Iterator[Figure]:
    """A host misses first writes, so the growth of its files shows the repair. The guest overwrites another part."""
    missed_bytes = int(seconds + 3) * RingSettings().repair_bytes_per_s
    guest = (*SMALL_WRITES, f"--size={_GUEST_BYTES}", "--time_based")
    results = []
    with ring_store(folder, tls=False) as store:
        holder, _, away = store.hosts.all
        store.create("disk", _GUEST_BYTES + rounds * missed_bytes)
        fio(uri := store.uri("disk"), *LARGE_WRITES, f"--size={_GUEST_BYTES}")
        for number in range(rounds):
            trio.run(holder.until, all_current)
            os.sync()
            usual, at_kill = fio(uri, *guest, seconds=seconds), _used_bytes(away)
            away.kill()
            fio(uri, *LARGE_WRITES, f"--offset={_GUEST_BYTES + number * missed_bytes}", f"--size={missed_bytes}")
            trio.run(away.start)
            _await_growth(away, at_kill + MIB)
            first = _used_bytes(away), time.monotonic()
            during = fio(uri, *guest, seconds=seconds)
            second = _used_bytes(away), time.monotonic()
            if second[0] >= at_kill + missed_bytes:
                raise SystemFailed("the repair has ended before the guest's run")
            _await_growth(away, at_kill + missed_bytes)
            third = _used_bytes(away), time.monotonic()
            speeds = ((b[0] - a[0]) / (b[1] - a[1]) / MIB for a, b in ((first, second), (second, third)))
            results.append((100 * during / usual, *speeds))
            say(f"repair, round {number + 1}: the guest has {during:,.0f} of {usual:,.0f} writes a second")
    share, beside_guest, alone = map(statistics.median, zip(*results, strict=True))
    yield Figure("the guest's rate during a repair", share, "%", at_least=70)
    yield Figure("the repair's rate beside that guest", beside_guest, "MiB/s")
    yield Figure("the repair's rate without a guest", alone, "MiB/s")


def idle(folder: Path, rounds: int, seconds: float) -> Iterator[Figure]:
    """Host `a` holds all disks, and each has been written to. The hosts use TLS, which takes more memory."""
    with ring_store(folder, tls=True) as store:
        yield from trio.run(_idle, store.hosts)


async def _idle(hosts: Hosts) -> list[Figure]:
    holder, figures = hosts.all[0], []
    empty = [usage_of([host.pid]).pss_bytes for host in hosts.all]
    async with AsyncExitStack() as stack:

        async def add(name: str) -> None:
            await holder.create(name, 10 * _GIB)
            guest = await stack.enter_async_context(holder.open(name))
            await guest.write(0, os.urandom(MIB))
            await guest.flush()

        for first in range(0, _IDLE_COUNT, _AT_ONCE):
            async with trio.open_nursery() as nursery:
                for number in range(first, first + _AT_ONCE):
                    nursery.start_soon(add, f"disk-{number}")
            if (count := first + _AT_ONCE) % 20 == 0:
                say(f"{count} disks are connected")
        await trio.sleep(_SETTLE_S)
        before = [activity_of(host.pid).cpu_s for host in hosts.all]
        await trio.sleep(_IDLE_S)
        for host, cpu_s, empty_bytes in zip(hosts.all, before, empty, strict=True):
            title = f"{_IDLE_COUNT} idle disks, host {host.name}"
            share = 100 * (activity_of(host.pid).cpu_s - cpu_s) / _IDLE_S
            each_mb = (usage_of([host.pid]).pss_bytes - empty_bytes) / _IDLE_COUNT / 1e6
            figures += Figure(title, each_mb, "MB each", at_most=15), Figure(title, share, "% of a core", at_most=2)
    return figures


CASES: Final = {"catch-up": catch_up, "repair": repair, "idle": idle}
"""Each starts hosts of its own in a new folder."""

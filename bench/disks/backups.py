"""What a backup costs the ring: the snapshot, the list of changes, their reading, the deletion and the merge.

Nothing is stored, so these figures leave out the backup's worker, the agents and the controller.
"""

from __future__ import annotations

import json
import os
import statistics
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Final

import trio

from bench.disks.hosts import MIB, WAIT_S, Host
from bench.disks.rates import fio
from bench.disks.stores import Ring, ring_store
from bench.disks.upkeep import Figure
from bench.measure import say
from bench.systems.base import SystemFailed, program
from ringstead_common.trio_waiting import polls
from scheduler.drivers.capabilities import BACKUP_DISK
from scheduler.libvirt.calls import ring
from scheduler.libvirt.ring_disks.geometry import Geometry
from scheduler.libvirt.tracking import unpacked

LATENCY_TARGET: Final = 1.25
LOADS: Final = {
    "64 KiB in order": ("--rw=write", "--bs=64k"),
    "4 KiB at random": ("--rw=randwrite", "--bs=4k", "--norandommap"),
}
_GIB: Final = 1 << 30
_USED_BYTES: Final = 256 * MIB
"""The part of its disk that the guest writes."""
_PERIOD_S: Final = 60.0
_UNCHANGED_COUNT: Final = 10


class _Backups:
    """The backups of one disk, without a store."""

    def __init__(self, holder: Host, disk_id: str) -> None:
        self._holder = holder
        self._disk_id = disk_id
        self._last = ""

    async def take(self) -> None:
        """Take a snapshot, read what has changed since the last one, and delete it."""
        holder = self._holder
        snapshot_id = f"{BACKUP_DISK}{os.urandom(8).hex()}"
        await holder.call(ring.TrackRingDisk(await holder.find(self._disk_id)))
        await holder.snapshot(snapshot_id, self._disk_id)
        if self._last:
            mark = await holder.call(ring.RingMark(self._last, snapshot_id))
            size = Geometry().slice_bytes if mark.is_in_slices else Geometry().page_bytes
            async with holder.open(snapshot_id, "") as snapshot:
                for index in unpacked(mark.blocks):
                    await snapshot.read(index * size, size)
        await holder.call(ring.DeleteRingDisk(snapshot_id))
        self._last = snapshot_id

    async def take_and_merge(self) -> float:
        """Take a backup, and return how long the guest has written above a snapshot."""
        began_s = trio.current_time()
        await self.take()
        async for _ in polls(WAIT_S, 0.1):
            if not any(path.suffix == ".map" for path in self._holder.files()):
                return trio.current_time() - began_s
        raise SystemFailed("a backup's layer is not merged")


async def _latencies_ms(uri: str, load: str, period_s: float, backups: _Backups | None) -> tuple[float, float]:
    """Write 5 MB/s for one period, with a backup in it or not. Return the median and the 99th percentile."""
    command = [program("fio"), "--name=disk", "--ioengine=nbd", f"--uri={uri}", "--randrepeat=0", *LOADS[load]]
    command += [f"--size={_USED_BYTES}", "--rate=5000000", "--time_based", f"--runtime={period_s:.0f}"]

    async def back_up(backups: _Backups) -> None:
        await trio.sleep(1.0)
        say(f"  the backup and its merge took {await backups.take_and_merge():.1f} s")

    async with trio.open_nursery() as nursery:
        if backups is not None:
            nursery.start_soon(back_up, backups)
        run = partial(trio.run_process, capture_stdout=True, stderr=subprocess.STDOUT, check=False)
        done = await run([*command, "--output-format=json"])
    output = done.stdout.decode()
    if done.returncode:
        raise SystemFailed(f"fio has failed: {output.strip()}")
    percentiles = json.loads(output[output.index("{") :])["jobs"][0]["write"]["clat_ns"]["percentile"]
    return percentiles["50.000000"] / 1e6, percentiles["99.000000"] / 1e6


def _latency(store: Ring, rounds: int, period_s: float) -> Iterator[Figure]:
    """Compare a disk that is never backed up with one that is, in turns."""
    backups = _Backups(store.hosts.all[0], "saved")
    for name in ("plain", "saved"):
        store.create(name, 5 * _GIB)
    trio.run(backups.take)
    for name in ("plain", "saved"):  # the first backup then reads as much as the later ones
        fio(store.uri(name), "--rw=write", "--bs=1m", "--rate=32m", f"--size={_USED_BYTES}")
    for load in LOADS:
        ratios = []
        for _ in range(rounds):
            plain = trio.run(_latencies_ms, store.uri("plain"), load, period_s, None)
            saved = trio.run(_latencies_ms, store.uri("saved"), load, period_s, backups)
            say(f"{load}: median {plain[0]:.2f} and {saved[0]:.2f} ms, 99 % {plain[1]:.1f} and {saved[1]:.1f} ms")
            ratios.append(saved[0] / plain[0])
        title = f"median latency of {load}, with a backup every {period_s:.0f} s"
        yield Figure(title, statistics.median(ratios), "times that without", at_most=LATENCY_TARGET)


async def _unchanged_cpu_s(store: Ring, disk_id: str) -> float:
    """Return the CPU time of all disk services for one backup of a disk that a guest has open, and does not write."""
    holder = store.hosts.all[0]
    backups = _Backups(holder, disk_id)
    async with holder.open(disk_id) as guest:
        for offset in range(0, guest.size_bytes, 64 * MIB):  # every region has data, and so a stamp
            await guest.write(offset, os.urandom(4096))
        await guest.flush()
        await backups.take_and_merge()
        before_s = sum(store.cpu_s())
        for _ in range(_UNCHANGED_COUNT):
            await backups.take_and_merge()
        return (sum(store.cpu_s()) - before_s) / _UNCHANGED_COUNT


def backups(folder: Path, rounds: int, seconds: float) -> Iterator[Figure]:
    """Host `a` holds the disks, with TLS and encryption. Each run lasts one minute, whatever `seconds` says."""
    with ring_store(folder, tls=True, encrypts=True) as store:
        for size_gib in (1, 100):
            store.create("unchanged", size_gib * _GIB)
            cpu_s = trio.run(_unchanged_cpu_s, store, "unchanged")
            yield Figure(f"a backup of an unchanged disk of {size_gib} GiB", cpu_s * 1000, "ms of CPU")
            store.delete("unchanged")
        yield from _latency(store, rounds, _PERIOD_S)


CASES: Final = {"backups": backups}

"""What one guest's flood costs another guest of the same hosts: the 99th percentile of a light load, alone and beside it."""

from __future__ import annotations

import json
import os
import statistics
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import trio

from bench.disks.hosts import MIB, WAIT_S, Hosts
from bench.disks.rates import LARGE_WRITES, SMALL_WRITES, fio
from bench.disks.stores import ring_store
from bench.disks.upkeep import Figure
from bench.measure import say
from bench.systems.base import POLL_S, SystemFailed, program
from ringstead_common.trio_waiting import polls

TARGET: Final = 3.0
_DISK_BYTES: Final = 256 * MIB
_SECONDS_AT_LEAST: Final = 4.0
"""So that the last percent of a run has several requests."""
_LIGHT: Final = ("--bs=4k", "--rate_iops=200", "--time_based")
VICTIMS: Final = {
    "reads": ("--rw=randread",),
    "writes": ("--rw=randwrite",),
    "flushes": ("--rw=randwrite", "--fsync=1"),
}
FLOODS: Final = {
    "4 KiB reads": ("--rw=randread", "--bs=4k", "--iodepth=32"),
    "4 KiB writes": SMALL_WRITES,
    "1 MiB writes": LARGE_WRITES,
}


def _command(uri: str, *options: str) -> list[str]:
    return [program("fio"), "--name=disk", "--ioengine=nbd", f"--uri={uri}", "--randrepeat=0", *options]


def _p99_ms(uri: str, victim: str, seconds: float) -> float:
    """Run a light load, and return the 99th percentile of its requests' times."""
    command = _command(uri, *VICTIMS[victim], *_LIGHT, f"--runtime={seconds * 1000:.0f}ms", "--output-format=json")
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise SystemFailed(f"fio has failed: {done.stderr.strip()}")
    job = json.loads(done.stdout[done.stdout.index("{") :])["jobs"][0]
    times = job["sync"]["lat_ns"] if victim == "flushes" else job[victim.removesuffix("s")]["clat_ns"]
    return float(times["percentile"]["99.000000"]) / 1e6


@contextmanager
def _flooding(uri: str, options: tuple[str, ...]) -> Iterator[None]:
    """Flood a disk within the block."""
    command = _command(uri, *options, "--thread", "--time_based", "--runtime=1h")
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as flood:
        try:
            yield
            if flood.poll() is not None:
                raise SystemFailed("the flood has ended by itself")
        finally:
            flood.kill()


async def _await_workers(hosts: Hosts) -> None:
    """Wait until the flooded disk has a worker on each host."""
    for host in hosts.all:
        async for _ in polls(WAIT_S, POLL_S):
            if await host.workers():
                break
        else:
            raise SystemFailed(f"the flooded disk has got no worker on host {host.name}")


def neighbours(folder: Path, rounds: int, seconds: float) -> Iterator[Figure]:
    """Host `a` holds both disks, with TLS and encryption. The first seconds of a flood, without workers, are left out."""
    seconds = max(seconds, _SECONDS_AT_LEAST)
    found: dict[tuple[str, str], list[float]] = {(victim, flood): [] for victim in VICTIMS for flood in ("", *FLOODS)}
    with ring_store(folder, tls=True, encrypts=True) as store:
        for name in ("victim", "flood"):
            store.create(name, _DISK_BYTES)
        victim_uri = store.uri("victim")
        flood_uri = store.uri("flood")
        fio(victim_uri, "--rw=write", "--bs=1m", "--rate=32m")  # slowly, so that it gets no worker
        fio(flood_uri, *LARGE_WRITES)

        def measure(flood: str) -> None:
            for victim in VICTIMS:
                found[victim, flood].append(_p99_ms(victim_uri, victim, seconds))
            times = ", ".join(f"{victim} {found[victim, flood][-1]:.2f}" for victim in VICTIMS)
            say(f"99th percentile in ms beside {flood or 'nothing'}: {times}")

        for _ in range(rounds):
            with _flooding(flood_uri, SMALL_WRITES):
                trio.run(_await_workers, store.hosts)
            os.sync()
            measure("")
            for flood, options in FLOODS.items():
                with _flooding(flood_uri, options):
                    measure(flood)
    for victim in VICTIMS:
        alone_ms = statistics.median(found[victim, ""])
        yield Figure(f"99th percentile of light {victim}, alone", alone_ms, "ms")
        for flood in FLOODS:
            ratio = statistics.median(found[victim, flood]) / alone_ms
            yield Figure(f"99th percentile of light {victim}, beside {flood}", ratio, "times that", at_most=TARGET)


CASES: Final = {"neighbours": neighbours}

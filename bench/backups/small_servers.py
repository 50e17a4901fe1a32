"""The cases that make servers of their own."""

from __future__ import annotations

import random
import statistics
import time
from collections.abc import Iterator
from itertools import islice, pairwise
from typing import Final

import trio

from bench.backups.cloud import Cloud
from bench.backups.raw_disk import MIB, sample_data
from bench.disks.upkeep import Figure
from bench.measure import say
from bench.systems.base import SystemFailed, wait_s

GIB: Final = 1 << 30
ROUNDS: Final = 3
SETTLE_S: Final = 2.0
"""So that a backup's cost includes what follows it, such as merging its snapshot."""
WRITE_BYTES: Final = 64 << 10
WRITE_BYTES_PER_S: Final = 5_000_000
INTERVAL_S: Final = 60
_LEAF_BYTES: Final = 64 * MIB


def _add_full_server(cloud: Cloud, name: str, size_bytes: int) -> None:
    cloud.add_server(name, size_bytes)
    cloud.write(name, zip(range(0, size_bytes, MIB), sample_data(random.Random(name)), strict=False))


def unchanged(cloud: Cloud, size_bytes: int) -> Iterator[Figure]:
    """Back up a full disk again, and one that is a hundred times as large and has data in each leaf of its tree."""
    say("filling two disks that will not change")
    _add_full_server(cloud, "full", size_bytes)
    cloud.add_server("wide", 100 * size_bytes)
    pieces = (piece[:WRITE_BYTES] for piece in sample_data(random.Random("wide")))
    cloud.write("wide", zip(range(0, 100 * size_bytes, _LEAF_BYTES), pieces, strict=False))
    for server, disk_bytes in (("full", size_bytes), ("wide", 100 * size_bytes)):
        title = f"an unchanged disk of {disk_bytes / GIB:.3g} GiB"
        say(title)
        cloud(f"backup create {server} --wait")
        wait_s(SETTLE_S)
        before_bytes = cloud.stored_bytes()
        cpu_s = statistics.median(_cpu_of_backup(cloud, server) for _ in range(ROUNDS))
        yield Figure(f"{title}, stored", (cloud.stored_bytes() - before_bytes) / ROUNDS / 1024, "KiB", at_most=100)
        yield Figure(title, cpu_s, "CPU s", at_most=0.5)
    cloud("server delete full wide --wait")


def _cpu_of_backup(cloud: Cloud, server: str) -> float:
    """Return the processor time of the whole cluster during a backup, less that of as long a time without one."""
    began_s, first = time.monotonic(), cloud.cpu_s()
    cloud(f"backup create {server} --name {server}-{time.time_ns()} --wait")
    wait_s(SETTLE_S)
    took_s, second = time.monotonic() - began_s, cloud.cpu_s()
    wait_s(took_s)
    third = cloud.cpu_s()
    costs = {kind: (second[kind] - first[kind]) - (third[kind] - second[kind]) for kind in first}
    say("  CPU s: " + ", ".join(f"{kind} {cost_s:.2f}" for kind, cost_s in costs.items()))
    return sum(costs.values())


def each_minute(cloud: Cloud, size_bytes: int, minutes: int) -> Iterator[Figure]:
    """Compare a writer's latency before the server's first backup, and under a schedule."""
    say("a guest writes 5 MB/s without backups")
    _add_full_server(cloud, "busy", size_bytes)
    alone = trio.run(_latencies, cloud, size_bytes, INTERVAL_S / 4)
    cloud("backup create busy --name busy --wait")
    say(f"the same for {minutes} min under a schedule")
    cloud(f"backup schedule create minutely --server busy --every {INTERVAL_S}s --keep-last 100 --test-every never")
    began_s = time.time()
    scheduled = trio.run(_latencies, cloud, size_bytes, minutes * INTERVAL_S)
    ended_s = time.time()
    moments = _moments_of_schedule(cloud)
    gap_s = max(later - earlier for earlier, later in pairwise(sorted([began_s, *moments, ended_s])))
    title = f"longest time without a backup, among {len(moments)} under a schedule of one minute"
    yield Figure(title, gap_s, "s", at_most=1.5 * INTERVAL_S)
    for title, latencies in (("without backups", alone), ("under the schedule", scheduled)):
        tail_ms = 1000 * statistics.quantiles(latencies, n=100)[-1]
        median_ms = 1000 * statistics.median(latencies)
        yield Figure(f"median latency {title}", median_ms, f"ms; 99th percentile {tail_ms:.1f} ms")
    growth = statistics.median(scheduled) / statistics.median(alone)
    yield Figure("median latency under the schedule", growth, "times that without", at_most=1.25)
    cloud("backup schedule delete minutely")
    cloud("server delete busy --wait")


def _moments_of_schedule(cloud: Cloud) -> list[float]:
    """Return when the schedule's available backups were taken. One that is being made gets a minute to end."""
    deadline_s = time.monotonic() + INTERVAL_S
    while True:
        backups = [each for each in cloud.json("backup list busy") if each["name"] != "busy"]
        if all(each["state"] != "creating" for each in backups) or time.monotonic() > deadline_s:
            return [each["created_s"] for each in backups if each["state"] == "available"]
        wait_s(1.0)


async def _latencies(cloud: Cloud, size_bytes: int, seconds: float) -> list[float]:
    """Write and flush at random places at the steady rate. Return the seconds from when each write was due to its end."""
    chance, latencies = random.Random(seconds), []
    pieces = (piece[at : at + WRITE_BYTES] for piece in sample_data(chance) for at in range(0, MIB, WRITE_BYTES))
    gap_s = WRITE_BYTES / WRITE_BYTES_PER_S
    async with cloud.open_disk("busy") as disk:
        ended_s = began_s = trio.current_time()
        for number, data in enumerate(islice(pieces, int(seconds / gap_s)), 1):
            due_s = began_s + number * gap_s
            late_s = max(0.0, ended_s - due_s)
            await trio.sleep_until(due_s)
            sent_s = trio.current_time()
            await disk.write(chance.randrange(size_bytes // WRITE_BYTES) * WRITE_BYTES, data)
            await disk.flush()
            ended_s = trio.current_time()
            latencies.append(late_s + ended_s - sent_s)
            if ended_s > began_s + seconds + SETTLE_S:
                say(f"  the disk has taken only {number * WRITE_BYTES / seconds / 1e6:.1f} MB/s")
                break
    return latencies


def controller_share(cloud: Cloud, size_bytes: int) -> Iterator[Figure]:
    """Count all that the controller reads and writes while a disk is backed up, verified and restored."""
    say("tracing the controller")
    _add_full_server(cloud, "traced", size_bytes)
    with cloud.controller_traffic() as sizes:
        cloud("backup create traced --name traced --wait")
        cloud("backup verify traced --wait")
        cloud("backup restore traced --new-volume traced --wait")
    if not sizes:
        raise SystemFailed("strace has seen nothing of the controller")
    yield Figure("bytes that pass the controller", 100 * sum(sizes) / (3 * size_bytes), "%", at_most=1)
    cloud("volume delete traced --wait")
    cloud("server delete traced --wait")

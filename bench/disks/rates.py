"""fio's cases, and their rounds on all systems."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from bench.disks.hosts import MIB
from bench.disks.stores import DiskStore
from bench.measure import say
from bench.systems.base import SystemFailed, program

FULL_BYTES: Final = 512 * MIB
THIN_BYTES: Final = 4096 * MIB
SMALL_WRITES: Final = ("--rw=randwrite", "--bs=4k", "--iodepth=32", "--fsync=64")
LARGE_WRITES: Final = ("--rw=write", "--bs=1m", "--iodepth=4", "--fsync=32")
_READS: Final = ("--rw=randread", "--bs=4k", "--iodepth=32")


class Start(Enum):
    """The state of the disk when a run begins."""

    FULL = auto()
    COLD = auto()
    WARM = auto()
    THIN = auto()
    SNAPSHOT = auto()


@dataclass(frozen=True)
class Case:
    """The targets are multiples of Ceph's rate."""

    title: str
    options: tuple[str, ...]
    start: Start
    target: float | None
    encrypted_target: float | None = 1.0


CASES: Final = {
    "flush": Case("4 KiB write + flush, depth 1", ("--rw=randwrite", "--bs=4k", "--fsync=1"), Start.FULL, 2.0),
    "write": Case("4 KiB write, depth 32", SMALL_WRITES, Start.FULL, 2.0),
    "read-cold": Case("4 KiB read, depth 32, cold", _READS, Start.COLD, 3.0),
    "read-warm": Case("4 KiB read, depth 32, warm", _READS, Start.WARM, 3.0),
    "large": Case("1 MiB write, depth 4", LARGE_WRITES, Start.FULL, 1.2),
    "thin": Case("first 4 KiB write, thin disk", SMALL_WRITES, Start.THIN, 1.2),
    "thin-large": Case("first 1 MiB write, thin disk", LARGE_WRITES, Start.THIN, 1.2),
    "snapshot": Case("first 4 KiB write, snapshot", SMALL_WRITES, Start.SNAPSHOT, None, None),
}
"""`snapshot` is last, because its snapshots stay."""


def fio(uri: str, *options: str, seconds: float = 0.0) -> float:
    """Requests a second, counting the time of a last flush. Without `--time_based`, no block is used twice."""
    command = [program("fio"), "--name=disk", "--ioengine=nbd", f"--uri={uri}", "--output-format=json", "--end_fsync=1"]
    command += ["--randrepeat=0", f"--runtime={seconds * 1000:.0f}ms", *options]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise SystemFailed(f"fio has failed: {done.stderr.strip()}")
    job = json.loads(done.stdout[done.stdout.index("{") :])["jobs"][0]
    return float(job["read"]["iops"] + job["write"]["iops"])


def add_full_disk(store: DiskStore) -> None:
    """The disk `full`, which all cases but those of thin disks use."""
    store.create("full", FULL_BYTES)
    fio(store.uri("full"), *LARGE_WRITES)


def _run(store: DiskStore, case: Case, seconds: float) -> float:
    name = "thin" if case.start is Start.THIN else "full"
    match case.start:
        case Start.THIN:
            store.create(name, THIN_BYTES)
        case Start.COLD:
            store.drop_caches()
        case Start.WARM:
            fio(store.uri(name), "--rw=read", "--bs=1m", "--iodepth=4")
        case Start.SNAPSHOT:
            store.snapshot(name)
    os.sync()
    repeats = ("--time_based",) if case.start in (Start.FULL, Start.WARM) else ()
    rate = fio(store.uri(name), *case.options, *repeats, seconds=seconds)
    if case.start is Start.THIN:
        store.delete(name)
    return rate


def measure(stores: Mapping[str, DiskStore], case: Case, rounds: int, seconds: float) -> dict[str, list[float]]:
    """Each system's rate in each round. The order of the systems is reversed in every other round."""
    rates: dict[str, list[float]] = {name: [] for name in stores}
    for number in range(rounds):
        for name in reversed(rates) if number % 2 else rates:
            rates[name].append(_run(stores[name], case, seconds))
        say(f"{case.title}, round {number + 1}: " + ", ".join(f"{name} {rates[name][-1]:,.0f}" for name in rates))
    return rates

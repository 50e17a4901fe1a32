"""fio's cases, and their rounds on all systems."""

from __future__ import annotations

import json
import os
import re
import statistics
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path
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
_WARM_UP_S: Final = 3.0
_WARM_UP_COUNT: Final = 3
_PROTOTYPE_ROW: Final = re.compile(r"^\| (.+) \| ([\d,]+) \| ([\d,]+) us, ([\d,]+) us \|$", re.MULTILINE)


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
    cpu_target: float | None = None
    """The most CPU time for a request on any host, with encryption and TLS, as a multiple of the prototype's."""


@dataclass(frozen=True)
class Result:
    """What one run has measured."""

    rate: float
    cpu_us: tuple[float, ...]
    """For each request: on the writer's host, and the mean of the others. Empty for a system that is not the ring."""


CASES: Final = {
    "flush": Case("4 KiB write + flush, depth 1", ("--rw=randwrite", "--bs=4k", "--fsync=1"), Start.FULL, 2.0, 2.2),
    "write": Case("4 KiB write, depth 32", SMALL_WRITES, Start.FULL, 2.0, 4.0, cpu_target=2.0),
    "read-cold": Case("4 KiB read, depth 32, cold", _READS, Start.COLD, 3.0),
    "read-warm": Case("4 KiB read, depth 32, warm", _READS, Start.WARM, 3.0, 7.0),
    "large": Case("1 MiB write, depth 4", LARGE_WRITES, Start.FULL, 1.2, 1.2),
    "thin": Case("first 4 KiB write, thin disk", SMALL_WRITES, Start.THIN, 1.2),
    "thin-large": Case("first 1 MiB write, thin disk", LARGE_WRITES, Start.THIN, 1.2),
    "snapshot": Case("first 4 KiB write, snapshot", SMALL_WRITES, Start.SNAPSHOT, None, None),
}
"""`snapshot` is last, because its snapshots stay."""


def fio(uri: str, *options: str, seconds: float = 0.0) -> float:
    """Requests a second, counting the time of a last flush. Without `--time_based`, no block is used twice."""
    rate, _ = _rate_and_count(uri, *options, seconds=seconds)
    return rate


def _rate_and_count(uri: str, *options: str, seconds: float) -> tuple[float, int]:
    """Run fio, and return its reads and writes a second, and their number. Raises SystemFailed."""
    command = [program("fio"), "--name=disk", "--ioengine=nbd", f"--uri={uri}", "--output-format=json", "--end_fsync=1"]
    command += ["--randrepeat=0", f"--runtime={seconds * 1000:.0f}ms", *options]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise SystemFailed(f"fio has failed: {done.stderr.strip()}")
    job = json.loads(done.stdout[done.stdout.index("{") :])["jobs"][0]
    reads = job["read"]
    writes = job["write"]
    return reads["iops"] + writes["iops"], reads["total_ios"] + writes["total_ios"]


def add_full_disk(store: DiskStore) -> None:
    """The disk `full`, which all cases but those of thin disks use."""
    store.create("full", FULL_BYTES)
    fio(store.uri("full"), *LARGE_WRITES)


def _start_workers(store: DiskStore) -> None:
    """Keep the full disk busy until it has its worker processes, so that their start falls into no run."""
    for _ in range(_WARM_UP_COUNT):
        if not store.lacks_workers():
            return
        fio(store.uri("full"), *SMALL_WRITES, "--time_based", seconds=_WARM_UP_S)


def _run(store: DiskStore, case: Case, seconds: float) -> Result:
    name = "thin" if case.start is Start.THIN else "full"
    if name == "full":
        _start_workers(store)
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
    uri = store.uri(name)
    before_s = store.cpu_s()
    rate, count = _rate_and_count(uri, *case.options, *repeats, seconds=seconds)
    spent_us = [(end - start) * 1e6 / max(count, 1) for start, end in zip(before_s, store.cpu_s(), strict=True)]
    if case.start is Start.THIN:
        store.delete(name)
    return Result(rate, (spent_us[0], statistics.mean(spent_us[1:])) if spent_us else ())


def measure(stores: Mapping[str, DiskStore], case: Case, rounds: int, seconds: float) -> dict[str, Result]:
    """Return each system's medians over the rounds. The order of the systems is reversed in every other round."""
    runs: dict[str, list[Result]] = {name: [] for name in stores}
    for number in range(rounds):
        for name in reversed(runs) if number % 2 else runs:
            runs[name].append(_run(stores[name], case, seconds))
        say(f"{case.title}, round {number + 1}: " + ", ".join(f"{name} {runs[name][-1].rate:,.0f}" for name in runs))
    return {name: _medians(results) for name, results in runs.items()}


def _medians(results: list[Result]) -> Result:
    by_host = zip(*(each.cpu_us for each in results), strict=True)
    return Result(statistics.median(each.rate for each in results), tuple(map(statistics.median, by_host)))


def measure_prototype(script: Path, folder: Path, seconds: float) -> dict[Case, Result]:
    """Run a prototype, which measures itself, and return its results. Raises SystemFailed.

    It gets a folder and the seconds of a run, and prints rows like `| 4 KiB write, depth 32 | 10,043 | 48 us, 21 us |`.
    Its reads are warm.
    """
    command = [sys.executable, str(script), str(folder), f"{seconds * 1000:.0f}ms"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    by_title = {case.title.removesuffix(", warm"): case for case in CASES.values()}
    results = {}
    for title, *numbers in _PROTOTYPE_ROW.findall(done.stdout):
        rate, *cpu_us = (float(number.replace(",", "")) for number in numbers)
        if title in by_title:
            results[by_title[title]] = Result(rate, tuple(cpu_us))
    if done.returncode or not results:
        last_line = done.stderr.strip().rpartition("\n")[2]
        raise SystemFailed(f"the prototype {script} has failed: {last_line or 'it has printed no result'}")
    return results

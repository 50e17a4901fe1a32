"""Refilling a wiped disk, beside MinIO's healing and `cp`, and what clients keep meanwhile.

    python -m bench.repair [--size-mb 5000] [--only coded-1m,clients] [--against CHECKOUT]

Prints every figure, then each target with its verdict. Exits with 1 if one is missed. The method is in README.md.
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, NamedTuple

from bench.endings import unwind_on_signals
from bench.load import WrongAnswerError
from bench.measure import Subject, say
from bench.report import machine
from bench.systems.base import NotInstalled, System, SystemFailed, wait_s
from bench.systems.coded_ringstead import CodedRingstead
from bench.systems.minio import CodedMinio, Minio
from bench.systems.ringstead import Ringstead, checkout_path
from bench.workloads import KIB, MIB, SMALL, Names, Workload, in_s3, of_size
from storage_node.device.reads.reader import LocalReader
from storage_node.wire.operations import FoundStatistics, GetStatistics, Space

TIMES_MINIO_MIN: Final = 1.5
CLIENT_SHARE_MIN: Final = 0.7
SETTLE_S: Final = 5.0
"""Repair leaves younger objects to their writers."""
STALL_S: Final = 60.0
POLL_S: Final = 0.05
POLL_SHARE: Final = 0.02
"""Watching a refill takes at most this share of a core."""


class Case(NamedTuple):
    """What is stored before a disk is wiped."""

    coded: bool
    object_bytes: int


CASES: Final = {
    "coded-1m": Case(True, MIB),
    "coded-64m": Case(True, 64 * MIB),
    "replicated-4k": Case(False, 4 * KIB),
    "replicated-1m": Case(False, MIB),
    "replicated-64m": Case(False, 64 * MIB),
}
CLIENTS: Final = {"clients": "coded-1m", "clients-replicated": "replicated-1m"}
"""Each wipes the disk of that case once more."""


class Refill(NamedTuple):
    """One disk that was filled again."""

    size_bytes: int
    began_s: float
    """From the wipe to the first object."""
    took_s: float
    """From the first object to the last."""
    cpu_s: float

    @property
    def bytes_per_s(self) -> float:
        return self.size_bytes / self.took_s


@dataclass
class Findings:
    """The two tables."""

    figures: list[str] = field(default_factory=list)
    targets: list[str] = field(default_factory=list)
    missed: bool = False

    def note(self, case: str, system: str, refill: Refill) -> None:
        """A row of the figures."""
        size_mb = refill.size_bytes / 1e6
        cells = f"{size_mb:,.0f} | {refill.began_s:.1f} | {refill.took_s:.1f} | {refill.bytes_per_s / 1e6:,.1f}"
        self.figures.append(f"| {case} | {system} | {cells} | {refill.cpu_s / size_mb * 1e3:.1f} |")
        say(self.figures[-1])

    def judge(self, case: str, found: str, target: str = "", *, reached: bool = True) -> None:
        """A row of the comparisons."""
        self.missed |= not reached
        self.targets.append(f"| {case} | {found} | {target} | {'reached' * bool(target) if reached else 'MISSED'} |")
        say(self.targets[-1])

    def markdown(self) -> str:
        """Both tables."""
        heading = "| case | system | MB | begins after s | takes s | MB/s | CPU ms a MB |"
        figures = [heading, "| --- | --- |" + " ---: |" * 5, *self.figures]
        return "\n".join([*figures, "", "| case | found | target | |", "| --- | --- | --- | --- |", *self.targets])


class OurDisk:
    """The last device of a cluster of ours."""

    def __init__(self, system: Ringstead) -> None:
        self._system, self._name = system, system.devices[-1]
        self.path = system.devices_dir / self._name
        self._held = self._entries()
        self.size_bytes = sum(size_bytes for _, _, size_bytes in self._held)

    def wipe(self) -> None:
        self._system.wipe(self._name)

    def count(self) -> int:
        """The objects and fragments on it."""
        with closing(LocalReader(self.path)) as reader:
            answer = reader.read(GetStatistics())
        return answer.statistics.object_count if isinstance(answer, FoundStatistics) and answer.statistics else 0

    def is_whole(self) -> bool:
        """Whether it has all that it had."""
        return self._held <= self._entries()

    def _entries(self) -> set[tuple[bytes, int, int]]:
        return {
            (hash_, entry.timestamp, entry.size_bytes)
            for space in (Space.OBJECT, Space.FRAGMENT)
            for hash_, key, entry in self._system.entries(self._name, space)
            if b"/stored/" in key
        }


class MinioDisk:
    """The last drive of a MinIO, which heals it by itself when it finds it empty."""

    def __init__(self, system: Minio) -> None:
        self.path = system.folder / f"drive{system.drive_count}"
        self._held = self._files()
        self.size_bytes = sum(size_bytes for _, size_bytes in self._held)

    def wipe(self) -> None:
        self.path.rename(self.path.with_name("gone"))  # deleting would take long enough for healing to begin
        self.path.mkdir(exist_ok=True)

    def count(self) -> int:
        """The objects on it."""
        try:
            return len(os.listdir(self.path / "stored"))
        except FileNotFoundError:
            return 0

    def is_whole(self) -> bool:
        """Whether it has all files that it had."""
        return {path for path, _ in self._held} <= {path for path, _ in self._files()}

    def _files(self) -> set[tuple[Path, int]]:
        return {(path, path.stat().st_size) for path in _files_in(self.path / "stored")}


def _files_in(folder: Path) -> Iterator[Path]:
    return (Path(parent, name) for parent, _, names in os.walk(folder) for name in names)


def _evict(folder: Path) -> None:
    """Drop files from the page cache. A real disk's data does not fit into memory."""
    os.sync()
    for path in _files_in(folder):
        with suppress(OSError), path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def _await_count(disk: OurDisk | MinioDisk, wanted: int) -> float:
    """When the disk had so many objects. Raises SystemFailed."""
    count, grown_s = 0, time.monotonic()
    while True:
        began_s, cpu_s = time.monotonic(), time.process_time()
        if (found := disk.count()) >= wanted:
            return began_s
        if found > count:
            count, grown_s = found, began_s
        elif began_s - grown_s > STALL_S:
            raise SystemFailed(f"{disk.path} stays at {count:,} of {wanted:,} objects")
        wait_s(max(POLL_S, (time.process_time() - cpu_s) / POLL_SHARE))


def _refill(system: System, disk: OurDisk | MinioDisk) -> Refill:
    count = disk.count()
    _evict(system.folder)
    disk.wipe()
    wiped_s = time.monotonic()
    first_s, cpu_s = _await_count(disk, 1), system.cpu_s()
    last_s, cpu_s = _await_count(disk, count), system.cpu_s() - cpu_s
    if not disk.is_whole():
        raise SystemFailed(f"{disk.path} has as many objects as before, but not the same")
    return Refill(disk.size_bytes, first_s - wiped_s, max(last_s - first_s, POLL_S), cpu_s)


def _copy(disk: OurDisk, target: Path) -> Refill:
    """The device's files, by `cp` and `sync`. It counts the same bytes as the refill."""
    _evict(disk.path)
    began_s, cpu_s = time.monotonic(), sum(os.times()[2:4])
    subprocess.run(["cp", "-r", "--reflink=never", disk.path, target], check=False)  # a file may go meanwhile
    subprocess.run(["sync", "-f", target], check=True)
    copied = Refill(disk.size_bytes, 0.0, time.monotonic() - began_s, sum(os.times()[2:4]) - cpu_s)
    shutil.rmtree(target)
    return copied


class Benchmark:
    """The cases. One system runs at a time, so that the disk holds the data only once."""

    def __init__(self, folder: Path, findings: Findings, arguments: argparse.Namespace) -> None:
        self._folder, self._findings, self._arguments = folder, findings, arguments

    def run(self, name: str) -> None:
        """One case on all systems."""
        case, chosen, note = CASES[name], self._arguments.only, self._findings.note
        count = min(self._arguments.objects_max, -(-self._arguments.size_mb * 10**6 // case.object_bytes))
        reading = replace(in_s3(of_size("GET", "1 MiB", 8)), names=Names("stored", count, case.object_bytes))
        make = CodedRingstead if case.coded else Ringstead
        refills: dict[str, Refill] = {}
        with self._filled(make, reading) as subject:
            assert isinstance(subject.system, Ringstead)
            disk = OurDisk(subject.system)
            if name in chosen:
                note(name, subject.name, ours := _refill(subject.system, disk))
                note(name, "cp", refills.setdefault("cp", _copy(disk, self._folder / "copy")))
            if any(CLIENTS.get(part) == name for part in chosen):
                self._clients(name, subject, disk, reading)
        if name not in chosen:
            return
        if self._arguments.against is not None:
            with self._filled(make, reading, self._arguments.against) as subject:
                assert isinstance(subject.system, Ringstead)
                note(name, "before", refills.setdefault("before", _refill(subject.system, OurDisk(subject.system))))
        try:
            with self._filled(CodedMinio if case.coded else Minio, reading) as subject:
                assert isinstance(subject.system, Minio)
                healed = refills["MinIO"] = _refill(subject.system, MinioDisk(subject.system))
                note(name, subject.name, healed)
        except NotInstalled as error:
            say(f"MinIO takes no part: {error}")
        for other, refill in refills.items():
            times, judged = ours.bytes_per_s / refill.bytes_per_s, case.coded and other == "MinIO"
            target = f"at least {TIMES_MINIO_MIN:g} x" * judged
            self._findings.judge(name, f"{times:.2f} x {other}", target, reached=not judged or times >= TIMES_MINIO_MIN)

    @contextmanager
    def _filled(
        self, make: Callable[[Path], System], reading: Workload, checkout: Path | None = None
    ) -> Iterator[Subject]:
        with tempfile.TemporaryDirectory(dir=self._folder) as place:
            system = make(Path(place))
            if isinstance(system, Ringstead) and checkout is not None:
                system.checkout = checkout
            with system:
                subject = Subject(system)
                subject.prepare(reading)
                wait_s(SETTLE_S * isinstance(system, Ringstead))
                yield subject

    def _clients(self, name: str, subject: Subject, disk: OurDisk, reading: Workload) -> None:
        """Each workload before a disk is wiped, then with repair paused, and then during repair."""
        system, seconds = subject.system, self._arguments.seconds
        assert isinstance(system, Ringstead)
        healthy_rates: dict[Workload, float] = {}
        for workload in (reading, SMALL[2], SMALL[1], in_s3(of_size("PUT", "1 MiB", 8))):
            subject.prepare(workload)
            subject.warm_up(workload, 1)
            healthy_rates[workload] = _rate(subject, workload, seconds)
        for number, (workload, healthy) in enumerate(healthy_rates.items()):
            with system.repair_paused():
                if not number:
                    disk.wipe()
                subject.warm_up(workload, 1)
                paused = _rate(subject, workload, seconds)
            subject.warm_up(workload, 2)
            before_bytes, began_s = system.repaired_bytes(), time.monotonic()
            during = _rate(subject, workload, seconds)
            repair_mb_per_s = (system.repaired_bytes() - before_bytes) / (time.monotonic() - began_s) / 1e6
            case, target = f"{workload.title} during {name}", f"at least {CLIENT_SHARE_MIN:.0%}"
            if disk.is_whole():
                self._findings.judge(case, "the repair ended first; raise --size-mb", target, reached=False)
                continue
            shares = f"{during / paused:.0%} of the rate while repair is paused, {during / healthy:.0%} of before"
            found = f"{shares}; repair makes {repair_mb_per_s:.0f} MB/s"
            self._findings.judge(case, found, target, reached=during / paused >= CLIENT_SHARE_MIN)


def _rate(subject: Subject, workload: Workload, seconds: int) -> float:
    result = subject.run(workload, seconds).result
    if result.errors:
        raise WrongAnswerError(f"{workload.title}: {result.errors} errors")
    return result.rate


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m bench.repair", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parts = [*CASES, *CLIENTS]
    parser.add_argument("--only", default=",".join(parts), metavar="CASES", help=f"with commas: {', '.join(parts)}")
    parser.add_argument("--size-mb", type=int, default=5000, help="of the objects of each case")
    parser.add_argument("--objects-max", type=int, default=20_000, help="limits the case of small objects")
    parser.add_argument("--seconds", type=int, default=3, help="of each run of clients")
    parser.add_argument("--against", type=checkout_path, metavar="CHECKOUT", help="another version's source")
    parser.add_argument("--folder", type=Path, help="where the systems keep their data (the disk that is measured)")
    arguments = parser.parse_args()
    arguments.only = arguments.only.split(",")
    if unknown := [part for part in arguments.only if part not in parts]:
        parser.error(f"no such case: {unknown[0]!r}; there are {', '.join(parts)}")
    if min(arguments.size_mb, arguments.objects_max, arguments.seconds) < 1:
        parser.error("--size-mb, --objects-max and --seconds are at least 1")
    if arguments.folder is not None and not arguments.folder.is_dir():
        parser.error(f"{arguments.folder} is no folder")
    if CLIENTS.keys() & arguments.only and shutil.which("wrk") is None:
        parser.error("wrk is not installed: apt-get install wrk")
    return arguments


def main() -> int:
    """Measure, and print the tables. A case that fails costs the others nothing."""
    arguments, findings = _arguments(), Findings()
    unwind_on_signals()
    with tempfile.TemporaryDirectory(prefix="ringstead-repair-", dir=arguments.folder) as folder:
        print(", ".join(f"{name}: {value}" for name, value in machine(Path(folder)).items()), end="\n\n")
        benchmark, wanted = Benchmark(Path(folder), findings, arguments), {CLIENTS.get(p, p) for p in arguments.only}
        try:
            for name in (name for name in CASES if name in wanted):
                try:
                    benchmark.run(name)
                except (SystemFailed, WrongAnswerError) as error:
                    findings.judge(name, f"failed: {error}", reached=False)
        finally:
            print(findings.markdown(), flush=True)
    return int(findings.missed)


if __name__ == "__main__":
    sys.exit(main())

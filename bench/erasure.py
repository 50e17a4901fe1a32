"""Erasure coding beside the peers: disk use, large uploads and downloads, and small objects.

    python -m bench.erasure [--against CHECKOUT] [--floor] [--only disk,get,put,small]

Prints every figure, then each target with its verdict. Exits with 1 if one is missed. The method is in README.md.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from bench.bodies import draw_bodies
from bench.dialects import dialect_of
from bench.endings import unwind_on_signals
from bench.load import WrongAnswerError, send_each
from bench.measure import Subject, container_of, say
from bench.plan import object_name
from bench.report import machine
from bench.systems.base import NotInstalled, System, SystemFailed
from bench.systems.coded_ringstead import DATA_COUNT, WIDTH, CodedRingstead
from bench.systems.minio import CodedMinio, Minio
from bench.systems.ringstead import Ringstead
from bench.systems.swift import CodedSwift
from bench.systems.usage import disk_use
from bench.verify import ask
from bench.workloads import MIB, SMALL, Names, Workload, in_s3, of_size

OURS, REPLICATED, BEFORE, MINIO = CodedRingstead.name, Ringstead.name, "before", Minio.name
PARTS: Final = ("disk", "get", "put", "small")
"""In the order in which they run."""
PUT_1: Final = in_s3(of_size("PUT", "1 MiB", 8))
PUT_64: Final = in_s3(of_size("PUT", "64 MiB", 2))
GET_64: Final = in_s3(of_size("GET", "64 MiB", 2))
LARGE_UPLOAD_COUNT: Final = 6
"""In one run of PUT 64 MiB."""
PLACING_TRIES_MAX: Final = 30
SMALL_SHARE_MIN: Final = 0.95
"""What counts as no slower: two clusters of one version differ by as much."""


class Sample(NamedTuple):
    """One run."""

    rate: float
    cpu_ms: float
    """The CPU time of all processes, for one request."""


Samples = dict[str, list[Sample]]
"""System -> one for each round."""


@dataclass
class Findings:
    """The two tables."""

    figures: list[str] = field(default_factory=list)
    targets: list[str] = field(default_factory=list)
    missed: bool = False

    def note(self, title: str, size_bytes: int, samples: Samples) -> None:
        """A row for each system. Processor time is for a MiB, or for a request that is smaller."""
        mib, unit = (size_bytes / MIB, "a MiB") if size_bytes >= MIB else (1, "each")
        for name, runs in samples.items():
            rates, cpu_ms = [run.rate for run in runs], median(run.cpu_ms for run in runs) / mib
            spread = f"{min(rates):,.2f} to {max(rates):,.2f}"
            self.figures.append(f"| {title} | {name} | {median(rates):,.2f}/s | {spread} | {cpu_ms:.2f} ms {unit} |")

    def judge(self, case: str, found: str, target: str, *, reached: bool) -> None:
        """A row of the targets."""
        self.missed |= not reached
        self.targets.append(f"| {case} | {found} | {target} | {'reached' if reached else 'MISSED'} |")
        say(self.targets[-1])

    def compare(self, case: str, samples: Samples, ours: str, other: str, least: float) -> None:
        """Judge by the median of the rounds' ratios, if the other system takes part."""
        if other in samples:
            ratios = [one.rate / its.rate for one, its in zip(samples[ours], samples[other], strict=True)]
            found = f"{median(ratios):.2f} x {other} ({min(ratios):.2f} to {max(ratios):.2f})"
            self.judge(case, found, f"at least {least:g} x", reached=median(ratios) >= least)

    def markdown(self) -> str:
        """Both tables."""
        figures = ["| case | system | rate | range | CPU |", "| --- | --- | ---: | --- | ---: |", *self.figures]
        targets = ["| case | found | target | |", "| --- | --- | --- | --- |", *self.targets]
        return "\n".join([*figures, "", *targets])


class Benchmark:
    """The parts, on systems that run."""

    def __init__(self, subjects: dict[str, Subject], findings: Findings, arguments: argparse.Namespace) -> None:
        ours = subjects[OURS].system
        assert isinstance(ours, CodedRingstead)
        self._ours = ours
        self._subjects = subjects
        self._large = [name for name in subjects if name != BEFORE]
        self._findings = findings
        self._seconds: int = arguments.seconds
        self._rounds: int = arguments.rounds
        self._floor: Path | None = arguments.floor
        stored = Names("stored", arguments.objects, MIB)
        self._read_stored = replace(in_s3(of_size("GET", "1 MiB", 8)), names=stored)
        self._stored = stored
        self._uploads: Counter[str] = Counter()

    def disk(self) -> None:
        """What objects of 1 MiB add to the devices' directories, with records, listings and indexes.

        The logs count whole, because they take their blocks before the objects come.
        """
        devices = self._ours.devices_dir
        logs = sum(sum(disk_use(log).values()) for log in devices.glob("*/log"))
        before = sum(disk_use(devices).values()) - logs
        self._subjects[OURS].prepare(self._read_stored)
        overhead = (sum(disk_use(devices).values()) - before) / (self._stored.count * MIB)
        case = f"disk used for {self._stored.count:,} objects of 1 MiB, 4+2"
        self._findings.judge(case, f"{overhead:.3f} x their size", "at most 1.6 x", reached=overhead <= 1.6)

    def get(self) -> None:
        """With all devices, and then without one zone, which holds two data fragments of each object."""
        zone = self._ours.devices[:2]
        self._subjects[OURS].prepare(GET_64)
        expected = self._place_data_fragments(zone)
        healthy = self._measure(GET_64, self._large)
        self._findings.compare("GET 64 MiB, 4+2", healthy, OURS, MINIO, 1)
        with self._ours.without(zone):
            for request, body in expected:
                if ask(self._ours.port, request).body != body:
                    raise WrongAnswerError("an object came back as other bytes while two fragments were missing")
            workload = replace(GET_64, title=f"{GET_64.title}, ours without two data fragments")
            degraded = self._measure(workload, [name for name in (OURS, MINIO) if name in self._subjects])
        self._findings.compare("GET 64 MiB, 4+2, two data fragments missing", degraded, OURS, MINIO, 0.5)

    def put(self) -> None:
        """Large uploads, and the floor of their processor time in the same rounds."""
        samples = self._measure(PUT_1, self._large)
        self._findings.compare("PUT 1 MiB (8), 4+2", samples, OURS, MINIO, 1.2)
        floor_ms: dict[str, list[float]] = {OURS: [], REPLICATED: []}
        for name in self._large:
            self._subjects[name].prepare(PUT_64)
            self._upload(name, PUT_64.connections)
        samples = {name: [] for name in self._large}
        for _ in range(self._rounds):
            for name, runs in samples.items():
                runs.append(self._upload(name, LARGE_UPLOAD_COUNT))
                if self._floor is not None and name in floor_ms:
                    floor_ms[name].append(_floor_ms(self._floor, self._ours.folder, coded=name == OURS))
        self._findings.note(PUT_64.title, PUT_64.size_bytes, samples)
        self._findings.compare("PUT 64 MiB (2), 4+2", samples, OURS, MINIO, 1.2)
        for name, floors in floor_ms.items():
            if floors:
                cpu_ms = [run.cpu_ms * MIB / PUT_64.size_bytes for run in samples[name]]
                times = median(one / floor for one, floor in zip(cpu_ms, floors, strict=True))
                found = f"{times:.2f} x the floor ({median(cpu_ms):.1f} and {median(floors):.1f} ms a MiB)"
                self._findings.judge(f"CPU for PUT 64 MiB, {name}", found, "at most 1.3 x", reached=times <= 1.3)
        self._judge_coded()

    def small(self) -> None:
        """Objects of 4 KiB on three devices, beside another checkout."""
        for workload in SMALL:
            samples = self._measure(workload, [name for name in (REPLICATED, BEFORE) if name in self._subjects])
            self._findings.compare(workload.title, samples, REPLICATED, BEFORE, SMALL_SHARE_MIN)

    def _measure(self, workload: Workload, names: Sequence[str]) -> Samples:
        """The systems take turns, in the opposite order in every other round."""
        for name in names:
            self._subjects[name].prepare(workload)
            self._subjects[name].warm_up(workload, 1)
        samples: Samples = {name: [] for name in names}
        for number in range(self._rounds):
            for name in names[:: -1 if number % 2 else 1]:
                samples[name].append(_run(self._subjects[name], workload, self._seconds))
        self._findings.note(workload.title, workload.size_bytes, samples)
        return samples

    def _upload(self, name: str, count: int) -> Sample:
        """A fixed number of uploads. A timed run would charge those that it cuts off to the few that it counts."""
        system, bodies = self._subjects[name].system, draw_bodies(PUT_64.size_bytes)
        head, first = dialect_of(system, "s3").head, self._uploads[name]
        self._uploads[name] += count
        requests = [
            head("PUT", container_of(PUT_64), object_name(number), body_bytes=bodies.size_bytes) + bodies.body(number)
            for number in range(first, first + count)
        ]
        os.sync()
        began_s, cpu_s = time.monotonic(), system.cpu_s()
        send_each(system.port, requests, PUT_64.connections)
        sample = Sample(count / (time.monotonic() - began_s), (system.cpu_s() - cpu_s) / count * 1e3)
        say(f"  {PUT_64.title:40} {name:13} {sample.rate:10,.2f}/s {sample.cpu_ms:9,.2f} ms of CPU each")
        return sample

    def _place_data_fragments(self, devices: Sequence[str]) -> list[tuple[bytes, bytes]]:
        """Write each object of GET 64 MiB again until these devices hold data fragments of it; -> its GET and its bytes."""
        names, head = GET_64.names, dialect_of(self._ours, "s3").head
        assert names is not None
        bodies, expected = draw_bodies(names.size_bytes), []
        for number in range(names.count):
            name, body = object_name(number), bodies.body(number)
            for _ in range(PLACING_TRIES_MAX):
                send_each(self._ours.port, [head("PUT", names.container, name, body_bytes=len(body)) + body], 1)
                if all(self._holds_data(device, names.container, name) for device in devices):
                    break
            else:
                raise SystemFailed(f"{' and '.join(devices)} never held two data fragments of one object")
            expected.append((head("GET", names.container, name), body))
        return expected

    def _holds_data(self, device: str, container: str, name: str) -> bool:
        held = [
            one
            for one in self._ours.fragments(device)
            if _is_of(one.key, container) and one.key.endswith(name.encode())
        ]
        return bool(held) and max(held, key=lambda one: one.timestamp).number < DATA_COUNT

    def _judge_coded(self) -> None:
        """A busy cluster may store an upload replicated, which would be another measurement."""
        counts = Counter(
            (one.key, one.timestamp) for device in self._ours.devices for one in self._ours.fragments(device)
        )
        dialect = dialect_of(self._ours, "swift")
        for workload in (PUT_1, PUT_64):
            container = container_of(workload)
            answer = ask(self._ours.port, dialect.head("HEAD", container), bodiless=True)
            stored = int(answer.headers["x-container-object-count"])
            coded = sum(count == WIDTH for (key, _), count in counts.items() if _is_of(key, container))
            case = f"objects of {workload.title} with six fragments"
            self._findings.judge(case, f"{coded:,} of {stored:,}", "all", reached=coded >= stored > 0)


def _is_of(key: bytes, container: str) -> bool:
    return f"/{container}/".encode() in key


def _run(subject: Subject, workload: Workload, seconds: int) -> Sample:
    run = subject.run(workload, seconds)
    if run.result.errors:
        raise WrongAnswerError(f"{workload.title} on {subject.name}: {run.result.errors} errors")
    say(f"  {workload.title:40} {subject.name:13} {run.result.rate:10,.2f}/s {run.cpu_us / 1e3:9,.2f} ms of CPU each")
    return Sample(run.result.rate, run.cpu_us / 1e3)


def _floor_ms(program: Path, parent: Path, *, coded: bool) -> float:
    """Processor time for a MiB, as the program of `--floor` reports it."""
    with tempfile.TemporaryDirectory(dir=parent) as folder:
        words = [folder, "ec" if coded else "copies", str(PUT_64.size_bytes // MIB), str(LARGE_UPLOAD_COUNT)]
        done = subprocess.run([sys.executable, program, *words], capture_output=True, text=True, check=False)
    found = re.search(r"([\d.]+) ms a MiB", done.stdout)
    if found is None:
        raise SystemFailed(f"{program} did not print 'N ms a MiB': {(done.stdout + done.stderr)[-200:]}")
    return float(found[1])


def _start(stack: ExitStack, folder: Path, arguments: argparse.Namespace) -> dict[str, Subject]:
    """The systems that the chosen parts need, verified. A peer that is not installed is left out."""

    def earlier(place: Path) -> Ringstead:
        system = Ringstead(place)
        system.name, system.checkout = BEFORE, arguments.against.resolve()
        return system

    parts = set(arguments.only)
    makers: dict[str, Callable[[Path], System]] = {OURS: CodedRingstead, REPLICATED: Ringstead}
    if parts & {"get", "put"}:
        makers |= {peer.name: peer for peer in (Minio, CodedMinio, CodedSwift)}
    if "small" in parts and arguments.against is not None:
        makers[BEFORE] = earlier
    subjects = {}
    for name, make in makers.items():
        (folder / name).mkdir()
        try:
            subject = Subject(stack.enter_context(make(folder / name)))
        except NotInstalled as error:
            say(f"{name} takes no part: {error}")
            continue
        say(f"{name} {subject.system.version} runs; does it answer right?")
        subject.check(())
        subjects[name] = subject
    return subjects


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m bench.erasure", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--against", type=Path, metavar="CHECKOUT", help="another version's source, for small objects")
    parser.add_argument(
        "--floor",
        type=Path,
        nargs="?",
        const=Path(__file__).with_name("upload_floor.py"),
        metavar="PROGRAM",
        help="compare with the least CPU time, as upload_floor.py or this program measures it",
    )
    parser.add_argument("--only", default=",".join(PARTS), metavar="PARTS", help="which, with commas")
    parser.add_argument("--objects", type=int, default=1024, help="of 1 MiB, for disk use")
    parser.add_argument("--seconds", type=int, default=2, help="of each timed run")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--folder", type=Path, help="where the systems keep their data (the disk that is measured)")
    arguments = parser.parse_args()
    arguments.only = arguments.only.split(",")
    if unknown := [part for part in arguments.only if part not in PARTS]:
        parser.error(f"no such part: {unknown[0]!r}; there are {', '.join(PARTS)}")
    if min(arguments.objects, arguments.seconds, arguments.rounds) < 1:
        parser.error("--objects, --seconds and --rounds are at least 1")
    if arguments.against is not None and not (arguments.against / "ringstead").is_dir():
        parser.error(f"{arguments.against} is no checkout of Ringstead")
    for path in (arguments.floor, arguments.folder):
        if path is not None and not path.exists():
            parser.error(f"{path} does not exist")
    if shutil.which("wrk") is None:
        parser.error("wrk is not installed: apt-get install wrk")
    return arguments


def main() -> int:
    """Measure, and print the tables. A part that fails costs the others nothing."""
    arguments, findings = _arguments(), Findings()
    unwind_on_signals()
    with ExitStack() as stack:
        folder = Path(
            stack.enter_context(tempfile.TemporaryDirectory(prefix="ringstead-erasure-", dir=arguments.folder))
        )
        print(", ".join(f"{name}: {value}" for name, value in machine(folder).items()), end="\n\n")
        try:
            benchmark = Benchmark(_start(stack, folder, arguments), findings, arguments)
        except (SystemFailed, WrongAnswerError) as error:
            sys.exit(str(error))
        try:
            for part in (part for part in PARTS if part in arguments.only):
                try:
                    getattr(benchmark, part)()
                except (SystemFailed, WrongAnswerError) as error:
                    findings.judge(part, f"failed: {error}", "", reached=False)
        finally:
            print(findings.markdown(), flush=True)
    return int(findings.missed)


if __name__ == "__main__":
    sys.exit(main())

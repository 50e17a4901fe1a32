"""Medium, large and multipart uploads under 4+2, beside MinIO.

    python -m bench.uploads [--against CHECKOUT] [--only TEXT] [--rounds 5]

A run is a fixed number of uploads, timed to the last answer. Exits with 1 if a target is missed.
"""

from __future__ import annotations

import argparse
import hashlib
import os
import re
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from bench.bodies import draw_bodies
from bench.dialects import Dialect, dialect_of
from bench.endings import unwind_on_signals
from bench.erasure import MINIO, OURS, Findings, Sample, Samples
from bench.load import WrongAnswerError, send_each
from bench.measure import Subject, say
from bench.report import machine
from bench.systems.base import NotInstalled, System, SystemFailed
from bench.systems.registry import make_system
from bench.systems.ringstead import checkout_path
from bench.verify import ask
from bench.workloads import KIB, MIB

BUCKET: Final = "uploads"


class Case(NamedTuple):
    """One kind of upload, and its target."""

    title: str
    size_bytes: int
    connections: int
    upload_count: int
    """In one run."""
    times_minio: float
    cpu_times_minio: float | None = None
    part_bytes: int = 0


CASES: Final = (
    Case("PUT 256 KiB (16)", 256 * KIB, 16, 400, 1),
    Case("PUT 1 MiB (8)", MIB, 8, 200, 1.3, cpu_times_minio=1.3),
    Case("PUT 4 MiB (4)", 4 * MIB, 4, 64, 1),
    Case("64 MiB in parts of 8 MiB (8)", 64 * MIB, 8, 4, 1, part_bytes=8 * MIB),
    Case("PUT 64 MiB (2)", 64 * MIB, 2, 6, 1.4),
)


def _whole(system: System, dialect: Dialect, case: Case, names: list[str]) -> Callable[[], object]:
    """Build the requests of a run; what sends them."""
    bodies = draw_bodies(case.size_bytes)
    requests = [
        dialect.head("PUT", BUCKET, name, body_bytes=case.size_bytes) + bodies.body(number)
        for number, name in enumerate(names)
    ]
    return lambda: send_each(system.port, requests, case.connections)


def _in_parts(system: System, dialect: Dialect, case: Case, names: list[str]) -> Callable[[], object]:
    """Like `_whole`. Two uploads run at a time, each with half of the connections, so that their steps overlap."""
    bodies, part_count = draw_bodies(case.part_bytes), case.size_bytes // case.part_bytes
    parts = {name: [bodies.body(index * part_count + n) for n in range(part_count)] for index, name in enumerate(names)}
    completions = {name: _completion(parts[name]) for name in names}

    def post(name: str, query: str, body: bytes, expected: bytes) -> str:
        answer = ask(system.port, dialect.head("POST", BUCKET, name, query, len(body)) + body)
        if (found := re.search(b"<%b>([^<]+)<" % expected, answer.body)) is None:
            raise WrongAnswerError(f"{system.name}: POST ?{query}: {answer.status} {answer.body[:200]!r}")
        return found[1].decode()

    def upload(name: str) -> None:
        query = "uploadId=" + post(name, "uploads=", b"", b"UploadId")
        requests = (
            dialect.head("PUT", BUCKET, name, f"partNumber={number}&{query}", len(part)) + part
            for number, part in enumerate(parts[name], 1)
        )
        send_each(system.port, requests, case.connections // 2)
        post(name, query, completions[name], b"ETag")

    def send() -> None:
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(upload, names))

    return send


def _completion(parts: list[bytes]) -> bytes:
    etags = (hashlib.md5(part, usedforsecurity=False).hexdigest() for part in parts)
    listed = (f"<Part><PartNumber>{n}</PartNumber><ETag>{etag}</ETag></Part>" for n, etag in enumerate(etags, 1))
    return f"<CompleteMultipartUpload>{''.join(listed)}</CompleteMultipartUpload>".encode()


def _run(system: System, case: Case) -> Sample:
    names = [os.urandom(8).hex() for _ in range(case.upload_count)]
    send = (_in_parts if case.part_bytes else _whole)(system, dialect_of(system, "s3"), case, names)
    os.sync()
    began_s, cpu_s = time.monotonic(), system.cpu_s()
    send()
    sample = Sample(len(names) / (time.monotonic() - began_s), (system.cpu_s() - cpu_s) / len(names) * 1e3)
    say(f"  {case.title:30} {system.name:13} {sample.rate:8,.2f}/s {sample.cpu_ms:8,.2f} ms of CPU each")
    return sample


def _measure(systems: list[System], case: Case, rounds: int, findings: Findings) -> None:
    """The systems take turns, in the opposite order in every other round."""
    for system in systems:
        _run(system, case._replace(upload_count=max(2, case.upload_count // 4)))
    samples: Samples = {system.name: [] for system in systems}
    for number in range(rounds):
        for system in systems[:: -1 if number % 2 else 1]:
            samples[system.name].append(_run(system, case))
    findings.note(case.title, case.size_bytes, samples)
    findings.compare(case.title, samples, OURS, MINIO, case.times_minio)
    if case.cpu_times_minio is not None:
        times = median(ours.cpu_ms / its.cpu_ms for ours, its in zip(samples[OURS], samples[MINIO], strict=True))
        target = f"at most {case.cpu_times_minio:g} x"
        findings.judge(f"{case.title}, CPU", f"{times:.2f} x {MINIO}", target, reached=times <= case.cpu_times_minio)


def main() -> int:
    """Measure, and print the tables."""
    parser = argparse.ArgumentParser(
        prog="python -m bench.uploads", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--against", type=checkout_path, metavar="CHECKOUT", help="runs as the system other-4+2")
    parser.add_argument("--only", default="", metavar="TEXT", help="the cases whose title holds this text")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--folder", type=Path, help="where the systems keep their data (the disk that is measured)")
    arguments, findings = parser.parse_args(), Findings()
    if not (cases := [case for case in CASES if arguments.only in case.title]):
        parser.error(f"no case has {arguments.only!r} in its title")
    if arguments.rounds < 1:
        parser.error("--rounds is at least 1")
    unwind_on_signals()
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ringstead-", dir=arguments.folder)))
        print(", ".join(f"{name}: {value}" for name, value in machine(folder).items()), end="\n\n")
        try:
            systems = []
            for name in (OURS, MINIO, "minio-4+2", *(["other-4+2"] if arguments.against else [])):
                (folder / name).mkdir()
                system = stack.enter_context(make_system(name, folder / name, arguments.against))
                Subject(system).check(())
                send_each(system.port, [dialect_of(system, "s3").head("PUT", BUCKET)], 1)
                systems.append(system)
            for case in cases:
                _measure(systems, case, arguments.rounds, findings)
        except (NotInstalled, SystemFailed, WrongAnswerError) as error:
            sys.exit(str(error))
    print(findings.markdown())
    return int(findings.missed)


if __name__ == "__main__":
    sys.exit(main())

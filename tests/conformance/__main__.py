"""Runs ceph/s3-tests against new clusters. Exits with 1 if an outcome is not the one in the manual.

Some tests sleep through days of ten seconds, and others check dates in real days, so two clusters run side by side.
Each test runs once, and the suite is not changed.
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
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from tests.conformance import clusters
from tests.conformance.outcomes import MANUAL, differences
from tests.support.cluster import TestCluster
from tests.support.guest import built


class Part(NamedTuple):
    """Tests that have one total in the manual."""

    selection: tuple[str, ...]
    classes: bool = False
    iam_user: bool = False


PARTS = {
    "s3": Part(("test_s3.py", "test_headers.py", "-k", "not bucket_logging")),
    "iam": Part(("test_iam.py",), iam_user=True),
    "sts": Part(("test_sts.py",), iam_user=True),
    "logging": Part(("test_s3.py", "-k", "bucket_logging and not fails_on_aws")),
    "classes": Part(("test_s3.py", "-k", "transition_encrypted or (test_copy_enc and 1048576)"), classes=True),
}
DEFAULT_PARTS = ("s3", "iam", "sts")
TIMED = "(lifecycle_expiration or transition) and not (expiration_header or cloud or restore or NOTSET)"
"""Tests that need short days or storage classes. NOTSET stands for a test without any parameters, which is skipped."""
TIMED_JOBS = 12
PROGRESS_S = 10
_OUTCOME = re.compile(r"^(\S+::\S+) (PASSED|FAILED|ERROR|SKIPPED)", re.MULTILINE)
Outcomes = dict[str, str]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.conformance", description=__doc__)
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=DEFAULT_PARTS, help="[s3 iam sts]")
    parser.add_argument("--only", default="", metavar="TEXT", help="only tests whose names contain this")
    parser.add_argument("--jobs", type=int, default=4, help="processes for the S3 tests in real days [4]")
    options = parser.parse_args()
    if not built("s3-tests/bin/pytest").exists():
        parser.error("the suite is missing: run `make s3-tests`")
    if subprocess.run(["git", "diff", "--quiet", "HEAD"], cwd=built("s3-tests/suite"), check=False).returncode:
        parser.error("the suite was changed: remove build/s3-tests and run `make s3-tests`")

    folder = Path(tempfile.mkdtemp(prefix="ringstead-s3-tests-"))
    listed = {part: _collect(folder, PARTS[part]) for part in options.parts}
    tests = {part: chosen for part in listed if (chosen := [test for test in listed[part] if options.only in test])}
    if not tests:
        shutil.rmtree(folder)
        parser.error(f"no test's name contains {options.only}")
    print(f"Starting clusters for {sum(map(len, tests.values()))} tests in {folder}", flush=True)
    _run(folder, tests, max(options.jobs, 1))

    found: list[str] = []
    for part, names in tests.items():
        outcomes = dict.fromkeys(names, "not run") | _outcomes(folder, part)
        print(f"{part}: {len(outcomes)} tests, {_counts(outcomes)}")
        found += differences(MANUAL.read_text(), part, outcomes, complete=not options.only)
    if found:
        print(*found, f"{len(found)} differences from docs/reference/{MANUAL.name}. The logs are in {folder}", sep="\n")
        return 1
    print(f"All outcomes are those in docs/reference/{MANUAL.name}.")
    shutil.rmtree(folder)
    return 0


def _pytest(configuration: Path, log: Path, *arguments: str) -> subprocess.Popen[bytes]:
    own = {"PATH": os.environ["PATH"], "HOME": str(log.parent), "TZ": "UTC", "S3TEST_CONF": str(configuration)}
    with log.open("w") as output:
        return subprocess.Popen(
            [built("s3-tests/bin/python"), "-m", "pytest", "-p", "no:cacheprovider", "--disable-warnings", *arguments],
            cwd=built("s3-tests/suite/s3tests/functional"),
            env=own | {"AWS_EC2_METADATA_DISABLED": "true", "PYTHONSAFEPATH": "1"},
            stdout=output,
            stderr=subprocess.STDOUT,
        )


def _collect(folder: Path, part: Part) -> list[str]:
    configuration = clusters.write_configuration(folder / "collect.conf", 0, clusters.NOBODY, classes=part.classes)
    log = folder / "collect.txt"
    if _pytest(configuration, log, "--collect-only", "--quiet", *part.selection).wait():
        sys.exit(f"The suite's tests can't be listed; see {log}")
    return re.findall(r"^s3tests/functional/(\S+::\S+)$", log.read_text(), re.MULTILINE)


def _run(folder: Path, tests: dict[str, list[str]], jobs: int) -> None:
    began_s = time.monotonic()
    with ExitStack() as stack:
        running = []
        for configuration, names in _batches(stack, folder, tests, jobs):
            process = _pytest(configuration, configuration.with_suffix(".log"), "-v", "--tb=short", *names)
            stack.callback(stack.enter_context(process).kill)
            running.append(process)
            print(f"[{time.monotonic() - began_s:.0f} s] started {configuration.stem}: {len(names)} tests", flush=True)
        while running:
            try:
                running[-1].wait(PROGRESS_S)
                running.pop()
            except subprocess.TimeoutExpired:
                done = ", ".join(f"{part} {len(_outcomes(folder, part))}/{len(tests[part])}" for part in tests)
                print(f"[{time.monotonic() - began_s:.0f} s] {done}", flush=True)


def _batches(
    stack: ExitStack, folder: Path, tests: dict[str, list[str]], jobs: int
) -> Iterator[tuple[Path, list[str]]]:
    """The configuration and the tests of each process, as soon as its cluster and its users exist."""
    timed = _collect(folder, Part(("test_s3.py", "-k", TIMED), classes=True))
    cluster = _start(stack, folder / "real-days", short_days=False)
    for part, names in tests.items():
        shares = _split([test for test in names if test not in timed], jobs if part == "s3" else 1)
        for index, share in enumerate(shares):
            users = clusters.add_users(cluster, f"{part}-{index}")  # some tests count all buckets of a project
            if PARTS[part].iam_user:
                users = clusters.with_iam_user(cluster, users)
            path = folder / f"{part}-{index}.conf"
            yield clusters.write_configuration(path, cluster.port, users, classes=PARTS[part].classes), share
    if not any(test in timed for names in tests.values() for test in names):
        return
    cluster = _start(stack, folder / "short-days", short_days=True)
    users = clusters.add_users(cluster, "timed")
    for part, names in tests.items():
        for index, share in enumerate(_split([test for test in names if test in timed], TIMED_JOBS)):
            path = folder / f"{part}-timed-{index}.conf"
            yield clusters.write_configuration(path, cluster.port, users, classes=True), share


def _start(stack: ExitStack, data: Path, *, short_days: bool) -> TestCluster:
    cluster = TestCluster(data, "--devices-per-zone", "1", "--workers", "1")
    stack.callback(cluster.kill_all)
    clusters.prepare(cluster, short_days=short_days)
    return cluster


def _split(tests: list[str], count: int) -> list[list[str]]:
    return [tests[index::count] for index in range(min(count, len(tests)))]


def _outcomes(folder: Path, part: str) -> Outcomes:
    """What the logs say so far. An error while cleaning up comes last, and so fails a test that had passed."""
    lines = (line for log in folder.glob(f"{part}-*.log") for line in _OUTCOME.findall(log.read_text(errors="replace")))
    return {test: "failed" if word == "ERROR" else word.lower() for test, word in lines}


def _counts(outcomes: Outcomes) -> str:
    return ", ".join(f"{count} {outcome}" for outcome, count in Counter(outcomes.values()).most_common())


if __name__ == "__main__":
    sys.exit(main())

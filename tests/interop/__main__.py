"""Runs the OpenStack Powered lists against a new cluster. Exits with 1 if an outcome is not the one in the manual."""

from __future__ import annotations

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from itertools import groupby
from pathlib import Path
from queue import Empty, SimpleQueue

from tests.interop import cloud
from tests.interop.outcomes import HYPERVISORS, LISTS, expected, explained
from tests.support.cluster import GuestCluster, TestCluster
from tests.support.guest import built

OWN_NETWORK = ("unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh")
Outcomes = dict[str, tuple[str, str]]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.interop", description=__doc__)
    parser.add_argument("hypervisor", choices=HYPERVISORS)
    parser.add_argument("--only", default="", metavar="REGEX", help="only the listed tests whose names match")
    parser.add_argument("--jobs", type=int, default=3, help="classes that run at the same time [3]")
    parser.add_argument("--in-own-network", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not built("tempest/installed").exists():
        parser.error("Tempest is missing: run `make build/tempest/installed`")
    if options.hypervisor == "libvirt" and not options.in_own_network:
        if os.geteuid():
            parser.error("libvirt hosts with networks need root")
        os.execvp("unshare", [*OWN_NETWORK, sys.executable, "-m", __package__, *sys.argv[1:], "--in-own-network"])
    tests = sorted({test for names in LISTS.values() for test in names if re.search(options.only, test)})
    if not tests:
        parser.error(f"no listed test matches {options.only}")

    folder = Path(tempfile.mkdtemp(prefix="ringstead-interop-"))
    folder.chmod(0o755)  # QEMU runs as another user
    outcomes = _run(options.hypervisor, tests, options.jobs, folder)
    table = explained(options.hypervisor)
    unexpected = [test for test in tests if outcomes[test][0] != expected(test, table)]
    for test in unexpected:
        print(f"\n{test} {outcomes[test][0]}, which the manual does not say:\n{outcomes[test][1][-1500:]}")
    for name, listed in LISTS.items():
        counts = Counter(outcomes[test][0] for test in listed if test in outcomes)
        print(f"{name}: {counts['passed']} passed, {counts['failed']} failed, {counts['skipped']} skipped")
    if unexpected:
        print(f"{len(unexpected)} outcomes differ from the manual. The logs are in {folder}")
        return 1
    shutil.rmtree(folder)
    return 0


def _run(hypervisor: str, tests: list[str], jobs: int, folder: Path) -> Outcomes:
    if hypervisor == "libvirt":
        cluster: TestCluster = GuestCluster(folder / "data", api=True)
    else:
        cluster = TestCluster(folder / "data", "--devices-per-zone", "1", "--workers", "1", xen=True, api=True)
    classes: SimpleQueue[list[str]] = SimpleQueue()
    for _, names in groupby(tests, lambda test: test.rpartition(".")[0]):
        classes.put(list(names))
    outcomes: Outcomes = {}
    try:
        cluster.start()
        cloud.prepare(cluster, folder)
        if isinstance(cluster, GuestCluster):
            cloud.join_switch(cluster)
        with ThreadPoolExecutor(jobs) as pool:
            for worker in [pool.submit(_work, classes, outcomes, len(tests), folder) for _ in range(jobs)]:
                worker.result()
    finally:
        cluster.kill_all()
        (folder / "outcomes.json").write_text(json.dumps(outcomes, indent=1))
    return outcomes


def _work(classes: SimpleQueue[list[str]], outcomes: Outcomes, test_count: int, folder: Path) -> None:
    """Feed one process of Tempest until no class is left."""
    command = [built("tempest/bin/python"), "-W", "ignore", "-I", Path(__file__).with_name("worker.py")]
    own = {"PATH": os.environ["PATH"], "HOME": str(folder), "TEMPEST_CONFIG_DIR": str(folder)}
    with (
        (folder / "workers.log").open("a") as log,
        subprocess.Popen(command, env=own, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True) as run,
    ):
        while True:
            try:
                names = classes.get_nowait()
            except Empty:
                return
            print(json.dumps(names), file=run.stdin, flush=True)
            outcomes |= (found := json.loads(run.stdout.readline()))
            counts = ", ".join(f"{count} {kind}" for kind, count in Counter(each[0] for each in found.values()).items())
            print(f"[{len(outcomes)}/{test_count}] {names[0].rpartition('.')[0]}: {counts}", flush=True)


if __name__ == "__main__":
    sys.exit(main())

"""Runs the Tempest plugins against a new cluster. Exits with 1 if an outcome is not the one in the manual."""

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
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.interop.__main__ import OWN_NETWORK, Outcomes
from tests.interop.cloud import join_switch
from tests.interop.outcomes import HYPERVISORS, expected
from tests.orchestration import cloud
from tests.orchestration.modules import MODULES, Module, explained
from tests.support.cluster import GuestCluster, TestCluster
from tests.support.guest import built


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.orchestration", description=__doc__)
    parser.add_argument("hypervisor", choices=HYPERVISORS, nargs="?", default="simulator")
    parser.add_argument("--only", default="", metavar="REGEX", help="only the modules whose names match")
    parser.add_argument("--jobs", type=int, default=3, help="modules that run at the same time [3]")
    parser.add_argument("--in-own-network", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not built("orchestration/installed").exists():
        parser.error("the plugins are missing: run `make build/orchestration/installed`")
    if options.hypervisor == "libvirt" and os.geteuid():
        parser.error("libvirt hosts with networks need root")
    if not options.in_own_network and not os.geteuid():
        os.execvp("unshare", [*OWN_NETWORK, sys.executable, "-m", __package__, *sys.argv[1:], "--in-own-network"])
    modules = [each for each in MODULES if each.hypervisor == options.hypervisor and re.search(options.only, each.name)]
    if not modules:
        parser.error(f"no module for {options.hypervisor} matches {options.only}")

    folder = Path(tempfile.mkdtemp(prefix="ringstead-plugins-"))
    folder.chmod(0o755)  # QEMU runs as another user
    outcomes, table = _run(options.hypervisor, modules, options.jobs, folder), explained()
    unexpected = [test for test, found in outcomes.items() if found[0] != expected(test.partition("[")[0], table)]
    for test in unexpected:
        print(f"\n{test} {outcomes[test][0]}, which the manual does not say:\n{outcomes[test][1][-1500:]}")
    print(f"in all: {_counts(outcomes)}")
    if unexpected:
        print(f"{len(unexpected)} outcomes differ from the manual. The logs are in {folder}")
        return 1
    shutil.rmtree(folder)
    return 0


def _run(hypervisor: str, modules: list[Module], jobs: int, folder: Path) -> Outcomes:
    if hypervisor == "libvirt":
        cluster: TestCluster = GuestCluster(folder / "data", api=True)
    else:
        cluster = TestCluster(folder / "data", "--devices-per-zone", "1", "--workers", "1", xen=True, api=True)
    waiting, outcomes = iter(modules), {}
    try:
        cluster.start()
        cloud.prepare(cluster, folder)
        if isinstance(cluster, GuestCluster):
            join_switch(cluster)
        with ThreadPoolExecutor(jobs) as pool:
            for worker in [pool.submit(_work, waiting, outcomes, folder) for _ in range(jobs)]:
                worker.result()
    finally:
        cluster.kill_all()
        (folder / "outcomes.json").write_text(json.dumps(outcomes, indent=1))
    return outcomes


def _work(modules: Iterator[Module], outcomes: Outcomes, folder: Path) -> None:
    """Feed one process of Tempest until no module is left."""
    command = [built("orchestration/bin/python"), "-W", "ignore", "-I", Path(__file__).with_name("worker.py")]
    own = {"PATH": os.environ["PATH"], "HOME": str(folder), "TEMPEST_CONFIG_DIR": str(folder)}
    with (
        (folder / "workers.log").open("a") as log,
        subprocess.Popen(command, env=own, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True) as run,
    ):
        for module in modules:
            print(json.dumps([module.name, module.pattern]), file=run.stdin, flush=True)
            outcomes |= (found := json.loads(run.stdout.readline() or "{}"))
            if len(found) != module.test_count:
                outcomes[module.name] = ("failed", f"{len(found)} tests ran, not {module.test_count}; see workers.log")
            print(f"{module.name}: {_counts(found)}", flush=True)


def _counts(outcomes: Outcomes) -> str:
    return ", ".join(f"{count} {kind}" for kind, count in Counter(each[0] for each in outcomes.values()).items())


if __name__ == "__main__":
    sys.exit(main())

"""Runs the OpenStack Powered lists against a new cluster. Exits with 1 if an outcome is not the one in the manual."""

from __future__ import annotations

import argparse
import re
import shutil
import sys
import tempfile
from collections import Counter
from pathlib import Path

from tests.interop import cloud
from tests.interop.outcomes import HYPERVISORS, LISTS, expected, explained
from tests.interop.running import OWN_NETWORK as OWN_NETWORK  # other runners import it from here
from tests.interop.running import Outcomes, Suite, enter_own_network
from tests.support.cluster import GuestCluster, TestCluster
from tests.support.guest import built


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.interop", description=__doc__)
    parser.add_argument("hypervisor", choices=HYPERVISORS)
    parser.add_argument("--only", default="", metavar="REGEX", help="only the listed tests whose names match")
    parser.add_argument("--jobs", type=int, default=3, help="classes that run at the same time [3]")
    options = parser.parse_args()
    if not built("tempest/installed").exists():
        parser.error("Tempest is missing: run `make build/tempest/installed`")
    if options.hypervisor == "libvirt":
        enter_own_network(__package__)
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
    try:
        cluster.start()
        cloud.prepare(cluster, folder)
        if isinstance(cluster, GuestCluster):
            cloud.join_switch(cluster)
        tempest = Suite(built("tempest/bin/python"), "tempest.api", folder, {"TEMPEST_CONFIG_DIR": str(folder)})
        return tempest.run(tests, jobs)
    finally:
        cluster.kill_all()


if __name__ == "__main__":
    sys.exit(main())

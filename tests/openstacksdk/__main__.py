"""Runs openstacksdk's functional tests on libvirt hosts. Exits with 1 unless the manual explains every failure."""

from __future__ import annotations

import argparse
import random
import re
import shutil
import sys
import tempfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.interop.running import Outcomes, Suite, enter_own_network
from tests.openstacksdk import cloud
from tests.support.cluster import GuestCluster
from tests.support.guest import built

MANUAL = Path(__file__).parents[2] / "docs/reference/openstack-sdk.md"
QUEUES = (
    ("cloud", "network", "load_balancer", "orchestration"),
    ("baremetal", "block_storage", "compute", "identity", "image", "key_manager", "object_store", "placement"),
)
"""The packages for the services that we have. Those of one queue use each other's networks, so they run in turn."""


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.openstacksdk", description=__doc__)
    parser.add_argument("--only", default="", metavar="REGEX", help="only the tests whose names match")
    only = parser.parse_args().only
    if not built("openstacksdk/installed").exists():
        parser.error("run `make build/openstacksdk/installed` first")
    enter_own_network(__package__)
    folder = Path(tempfile.mkdtemp(prefix="ringstead-openstacksdk-"))
    folder.chmod(0o755)  # QEMU runs as another user
    outcomes = _run(only, folder)

    manual = MANUAL.read_text()
    explained = [name for row in re.findall(r"^\| (`.*?) \|", manual, re.MULTILINE) for name in row.split("`")[1::2]]
    failed = [test for test, (outcome, _) in outcomes.items() if outcome == "failed"]
    problems = [
        f"{test} failed, which the manual does not say:\n{outcomes[test][1][-1500:]}"
        for test in failed
        if not any(_names(name, test) for name in explained)
    ]
    counts = Counter(outcome for outcome, _ in outcomes.values())
    figures = f"{counts['passed']} pass, {counts['skipped']} are skipped and {counts['failed']} fail"
    if not only:
        stale = [name for name in explained if not any(_names(name, test) for test in failed)]
        problems += [f"{name} passes now" for name in stale]
        if counts["passed"] < int(re.findall(r"(\d+) pass,", manual)[0]):
            problems.append("fewer tests pass than the manual says")
    print(*problems, figures, sep="\n\n")
    if problems:
        print(f"The logs are in {folder}")
        return 1
    shutil.rmtree(folder)
    return 0


def _names(name: str, test: str) -> bool:
    """Whether this is the test's name or a part of it, such as its module or class. A `*` is the rest of a word."""
    return bool(re.search(rf"\b{re.escape(name)}\b".replace(r"\*", r"\w*"), test))


def _run(only: str, folder: Path) -> Outcomes:
    variables = {"OS_CLIENT_CONFIG_FILE": str(folder / "clouds.yaml"), "OS_TEST_TIMEOUT": "600"}
    suite = Suite(built("openstacksdk/bin/python"), "openstack.tests.functional", folder, variables)
    # The tests upload this file of their checkout as a raw image. The wheel lacks it, and text is no disk.
    (folder / "CONTRIBUTING.rst").write_bytes(random.Random(0).randbytes(4096))
    (folder / "openstack").symlink_to(next(built("openstacksdk").glob("lib/*/site-packages/openstack")))  # a template

    def run(packages: tuple[str, ...]) -> Outcomes:
        tests = [test for test in suite.tests(*packages) if not test.startswith("cloud.test_meta.")]
        return suite.run([test for test in tests if re.search(only, test)], jobs=1)

    cluster = GuestCluster(folder / "data", api=True)
    try:
        cloud.prepare(cluster.start(), folder)
        with ThreadPoolExecutor(len(QUEUES)) as pool:
            return {test: outcome for found in pool.map(run, QUEUES) for test, outcome in found.items()}
    finally:
        cluster.kill_all()


if __name__ == "__main__":
    sys.exit(main())

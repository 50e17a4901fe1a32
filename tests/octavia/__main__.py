"""Runs the API tests of Octavia's Tempest plugin on libvirt hosts. Exits with 1 if an outcome is not in the manual."""

from __future__ import annotations

import argparse
import configparser
import re
import shutil
import sys
import tempfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.interop import cloud
from tests.interop.running import Outcomes, Suite, enter_own_network
from tests.support.cluster import GuestCluster
from tests.support.guest import built

MANUAL = Path(__file__).parents[2] / "docs/how-to/load-balancers.md"
_ROW = re.compile(r"^\| (failed|skipped) \| (`.+?`) \|", re.MULTILINE)
"""An outcome, and words from the refusal or the test's name."""
IPV4_MEMBERS = re.compile(r"test_member\.\w+\.test_(?!ipv6)")
"""With IPv6 on, the plugin would give these members to an IPv6 load balancer, which is refused."""
SETTINGS = {
    **dict.fromkeys(("build_interval", "check_interval", "lb_build_interval"), 0.2),
    **dict.fromkeys(("build_timeout", "check_timeout", "lb_build_timeout"), 60),
    "enabled_provider_drivers": "amphora:HAProxy and nftables on the hosts,octavia:HAProxy and nftables on the hosts",
    # Its checks of rights expect 403 for another project's resources.
    "RBAC_test_type": "none",
    "admin_role": "admin",
    "member_role": "member",
    **dict.fromkeys(("observer_role", "global_observer_role"), "reader"),
    "log_user_roles": False,
}


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.octavia", description=__doc__)
    parser.add_argument("--only", default="", metavar="REGEX", help="only the tests whose names match")
    parser.add_argument(
        "--jobs", type=int, default=3, help="classes that run at the same time, for each IP version [3]"
    )
    options = parser.parse_args()
    if not built("octavia/installed").exists():
        parser.error("the plugin is missing: run `make build/octavia/installed`")
    enter_own_network(__package__)

    folder = Path(tempfile.mkdtemp(prefix="ringstead-octavia-"))
    folder.chmod(0o755)
    outcomes = _run(options.only, options.jobs, folder)
    problems = _unexplained(outcomes)
    counts = Counter(outcome for outcome, _ in outcomes.values())
    print(*problems, f"{counts['passed']} passed, {counts['failed']} failed, {counts['skipped']} skipped", sep="\n\n")
    if problems or not outcomes:
        print(f"The logs are in {folder}")
        return 1
    shutil.rmtree(folder)
    return 0


def _run(only: str, jobs: int, folder: Path) -> Outcomes:
    cluster = GuestCluster(folder / "data", api=True)
    try:
        cluster.start()
        ipv4, ipv6 = (_suite(cluster, folder, with_ipv6=each) for each in (False, True))
        tests = [test for test in ipv6.tests("v2") if re.search(only, test)]
        with ThreadPoolExecutor(1) as pool:
            members = pool.submit(ipv4.run, [test for test in tests if IPV4_MEMBERS.search(test)], jobs)
            return ipv6.run([test for test in tests if not IPV4_MEMBERS.search(test)], jobs) | members.result()
    finally:
        cluster.kill_all()


def _suite(cluster: GuestCluster, folder: Path, *, with_ipv6: bool) -> Suite:
    (own := folder / ("ipv6" if with_ipv6 else "ipv4")).mkdir()
    login, settings = cluster.credentials, configparser.RawConfigParser()
    settings.optionxform = str  # one name has capitals
    settings.read(cloud.SETTINGS)
    settings.read_dict(
        {
            "DEFAULT": {"log_dir": own},
            "oslo_concurrency": {"lock_path": own / "locks"},
            "auth": {f"admin_{key}": login[f"OS_{key.upper()}"] for key in ("username", "password", "project_name")},
            "identity": {"uri_v3": f"{cluster.api_url}/identity/v3"},
            "network": {"project_networks_reachable": True},  # or all would skip; none connects to an address
            "load_balancer": SETTINGS | {"test_with_ipv6": with_ipv6},
        }
    )
    with (own / "tempest.conf").open("w") as file:
        settings.write(file)
    return Suite(built("octavia/bin/python"), "octavia_tempest_plugin.tests.api", own, {"TEMPEST_CONFIG_DIR": str(own)})


def _unexplained(outcomes: Outcomes) -> list[str]:
    """Tests that did not pass and fit no row of the manual."""
    rows = _ROW.findall(MANUAL.read_text())
    known = [(outcome, words) for outcome, cell in rows for words in re.findall("`(.+?)`", cell)]

    def is_explained(test: str, outcome: str, why: str) -> bool:
        said = f"{test} {why.rpartition('Traceback')[2]}"
        return outcome == "passed" or any(outcome == listed and words in said for listed, words in known)

    return [
        f"{test} {outcome}, which the manual does not say:\n{why[-1500:]}"
        for test, (outcome, why) in outcomes.items()
        if not is_explained(test, outcome, why)
    ]


if __name__ == "__main__":
    sys.exit(main())

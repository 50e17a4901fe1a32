"""The manual's autoscaling example, with real guests.

The switch stands for the outside world. The metadata address is one of the example's own subnet.
"""

from __future__ import annotations

import re
import subprocess
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster import GuestCluster
from tests.support.first_hour import lines_of
from tests.support.hosts import needs_hosts
from tests.support.operator import Operator
from tests.support.sizes import full_size_only
from tests.support.stacks import files_of
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(2400), needs_hosts, full_size_only]

PAGE = "docs/how-to/autoscaling.md"
LIGHT = "--parameter flavor=demo --parameter busy_percent=6 --parameter idle_percent=5"
"""Emulated guests share the test machine's few cores."""


@pytest.fixture
def ringstead(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Operator]:
    """In a folder with the page's files."""
    with GuestCluster(tmp_path / "data") as cluster:
        with (cluster.data / "config/controller.toml").open("a") as settings:
            settings.write('metadata_address = "10.0.0.254"\n')
        cluster.kill("controller", hold=True, with_signal="SIGTERM")
        cluster.release("controller")
        cluster.add_demo_image()
        operator = Operator(cluster)
        operator(lines_of("docs/start/first-server.md", "A private network")[0].removeprefix("ringstead "))
        for name, text in files_of(PAGE).items():
            (tmp_path / name).write_text(text)
        monkeypatch.chdir(tmp_path)
        yield operator
        operator.attempt("stack events web")  # shown if the test has failed


def test_web_servers_follow_their_load_without_a_failed_request(ringstead: Operator) -> None:
    """The first server reports to its wait condition before its network has a router."""
    ringstead(f"{lines_of(PAGE)[0].removeprefix('ringstead ')} {LIGHT}")
    events = ringstead("stack events web")
    assert events.index("status:SUCCESS") < events.index("router")
    address = re.findall(r"10\.231\.\d+\.\d+", ringstead("stack show web"))[0]
    answers: Counter[str] = Counter()

    def fetch(path: str, count: int, *options: str) -> list[str]:
        """The names of the servers that have answered."""
        usual = ("--no-progress-meter", "--fail", "--noproxy", "*", "--max-time", "45")
        curl = ringstead.cluster.host_command(0, "curl", *usual, *options, f"http://{address}/{path}?[1-{count}]")
        return subprocess.run(curl, stdout=subprocess.PIPE, text=True, check=False).stdout.split()

    def serving(path: str, *options: str) -> int:
        names = fetch(path, 12, *options)
        assert len(names) == 12, f"a request has failed after {answers}"
        answers.update(names)
        return len(set(names))

    def is_at_rest() -> bool:
        return serving("", "--rate", "1/s") == 1 and len(ringstead.domains()) == 1

    until(lambda: fetch("", 1), "the router and the load balancer run")
    until(lambda: "stays 1" in ringstead("stack events web --limit 1"), "it is idle", poll_s=5, timeout_s=600)
    until(lambda: serving("cgi-bin/work", "--parallel", "--parallel-max", "3") == 3, "three serve", timeout_s=600)
    assert len({each["zone"] for each in ringstead.json("server list")}) == 3
    until(is_at_rest, "one server is left", timeout_s=600)
    print(answers)
    ringstead("stack events web --limit 0")
    ringstead("stack delete web --yes")
    assert ringstead.domains() == {}

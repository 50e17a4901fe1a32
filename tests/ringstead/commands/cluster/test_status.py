"""`ringstead status`: what it says of services that cannot do their work."""

from __future__ import annotations

import tomllib
from collections.abc import Callable

import requests

from ringstead.commands.cluster.status import _controller_line
from tests.support.cluster import TestCluster
from tests.support.waiting import until


def test_a_controller_without_its_database_is_told_in_one_line() -> None:
    """The controller's own words stand where its figures would."""
    reason = "the controller's database does not answer: connection refused [5432]"
    assert _controller_line({"error": reason, "code": 1}) == f"controller [red]{reason}[/]"


def test_troubles_of_a_pool_are_shown(make_cluster: Callable[..., TestCluster]) -> None:
    """Refused marks are a remark. A pool that does not answer is in the first line, and fails `--strict`."""
    cluster = make_cluster("--zones", "1", "--devices-per-zone", "1", "--workers", "1", xen=True)

    def status(*options: str) -> tuple[int, str]:
        done = cluster.ringstead("status", *options, check=False)
        return done.returncode, done.stdout

    def simulator(path: str, **wish: object) -> None:
        port = tomllib.loads((cluster.data / "cluster.toml").read_text())["xen_port"]
        requests.post(f"http://127.0.0.1:{port}/_sim/{path}", json=wish, timeout=20).raise_for_status()

    until(lambda: " up " in cluster.ringstead("pool", "list", check=False).stdout, "no pool is up")
    simulator("faults", method="pool.add_to_other_config", error=["RBAC_PERMISSION_DENIED", "add", "no role"])
    cluster.ringstead("volume", "create", "data", "--size", "1M", "--wait")
    until(lambda: status("--strict")[0] == 0, status)
    assert "pool pool1 keeps no marks of tasks (" in status()[1]
    simulator("hosts/pool1-h1/kill")
    until(lambda: status("--strict")[0] == 3, status)
    code, text = status()
    assert code == 0
    assert text.startswith("all data has 1 copy, but pool pool1 does not answer (")
    assert text.splitlines()[0].endswith("see `ringstead pool list`")

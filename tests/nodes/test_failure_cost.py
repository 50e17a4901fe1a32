"""Every node says what is down, and what the loss of another would cost."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.nodes.cloud_site import open_cloud_site
from tests.nodes.site import QUICK, open_site, until
from tests.support.hosts import needs_hosts
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, pytest.mark.slow, full_size_only]


def test_nodes_say_when_the_only_controller_stops(tmp_path: Path) -> None:
    """Without hosts there is one controller, and nobody is urged to add more."""
    with open_site(tmp_path, 3) as site:
        one, two, three = site.hosts
        for host, token, zone in zip((two, three), one.init(one.disk(), *QUICK), ("z2", "z3"), strict=True):
            host.join(token, zone, host.disk())
        one.run("node", "apply", "--yes", "--wait")
        assert "n1 has the only controller" in one.run("node", "may-stop", "--wait", "300")
        assert "only controller" not in two.run("status")
        one.run("node", "stop")
        assert "no controller is active" in two.run("status")


@needs_hosts
def test_the_predicted_failover_happens_and_is_reported() -> None:
    """A real guest's node may stop its services, but may not lose power."""
    with open_cloud_site() as site:
        site.add_guest()
        (home,) = (node for node in site.nodes if node.guests())
        other = site.nodes[home.number % 3]
        other(f"node may-stop {home.name} --wait 120")
        assert "1 running; the other hosts have room" in other("status")
        assert "1 server runs there" in other(f"node may-stop {home.name} --power-off", 3)
        assert "server app would restart on" in other(f"zone lose z{home.number}")
        other("node may-stop --power-off --wait 60")
        home.power_cut()
        until(lambda: f"server app failed over from {home.name}" in other("status", None), 5)
        assert f"host {home.name} is down" in other("status --strict", 3)

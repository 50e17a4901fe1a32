"""Three nodes with automatic failover, whose packets vanish and whose power fails."""

from __future__ import annotations

import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from ringstead.errors import ClusterDown
from ringstead.processes.control import ask, control_path
from tests.nodes.site import QUICK, Host, open_site, until
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, pytest.mark.slow, full_size_only]


def own_controller(host: Host, operation: str, **arguments: Any) -> dict[str, Any]:
    with suppress(ClusterDown):
        return ask(control_path(host.state / "run", "controller"), operation, 30.0, **arguments)
    return {}


def controller_pid(host: Host) -> int:
    services = ask(control_path(host.state / "run", "supervisor"), "status")["services"]
    return next(one["pid"] for one in services if one["name"] == "controller")


def test_answered_changes_survive_cuts_and_a_power_cut(tmp_path: Path) -> None:
    """A standby's outage does not cost the active controller its lease. The nodes that return lack the last holder."""
    answered: set[str] = set()

    def add(host: Host, count: int = 20) -> None:
        for _ in range(count):
            fields = {"name": f"f{len(answered)}", "memory_mib": 1024, "vcpus": 1, "disk_bytes": 1 << 30}
            answered.add(own_controller(host, "request", type="CreateFlavor", fields=fields)["flavor"]["name"])

    def flavors(host: Host) -> set[str]:
        return {
            one["name"] for one in own_controller(host, "request", type="ListFlavors", fields={}).get("flavors", ())
        }

    def successor(event: str, *hosts: Host) -> Host:
        began_s = time.monotonic()
        until(lambda: any(map(flavors, hosts)), 0.2)
        print(f"a controller answered {time.monotonic() - began_s:.1f} s after {event}")
        (active,) = filter(flavors, hosts)
        assert flavors(active) >= answered
        add(active)
        return active

    def others(host: Host) -> list[Host]:
        return [each for each in site.hosts if each is not host]

    def until_standing_by(host: Host) -> None:
        until(lambda: own_controller(host, "controller.role").get("holder_alive"))

    with open_site(tmp_path, 3) as site:
        one, two, three = site.hosts
        tokens = one.init(*QUICK, one.disk())
        two.join(tokens[0], "z2", two.disk())
        three.join(tokens[1], "z3", three.disk())
        one.run("node", "apply", "--yes", "--wait")
        add(one)
        one.run("controller", "failover", "automatic")
        active = successor("the change to automatic", *site.hosts)

        pid, standby = controller_pid(active), others(active)[0]
        with site.partition(standby):
            until(lambda: add(active, 5) or len(answered) > 120)  # for longer than a lease
        assert controller_pid(active) == pid
        until_standing_by(standby)

        with site.partition(old := active):
            active = successor("the cut", *others(old))
            assert controller_pid(old) != pid
        until_standing_by(old)

        own_controller(active, "controller.step_down")
        active = successor("stepping down", *others(active))

        for host in site.hosts:
            host.kill()
        for host in others(active):
            host.run("node", "start", code=None)
        successor("two nodes had started", *others(active))

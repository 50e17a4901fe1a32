"""Machines get other IP addresses and keep their data."""

from __future__ import annotations

import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.nodes.checker import Checker
from tests.nodes.site import QUICK, Host, open_site, until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def renumber(host: Host) -> str:
    """Take its address away and give it another; -> OLD=NEW."""
    old = host.address
    network, _, last = old.rpartition(".")
    host.address = f"{network}.{int(last) + 50}"
    host.endpoint = host.endpoint.replace(old, host.address)
    for verb, address in (("del", old), ("add", host.address)):
        subprocess.run(["ip", "-n", host.namespace, "addr", verb, f"{address}/24", "dev", "eth0"], check=True)
    return f"{old}={host.address}"


def until_all_reach_all(hosts: list[Host]) -> None:
    """Until every node sees every disk at its machine's present address."""
    wanted = [(host.address, True) for host in hosts]
    for host in hosts:
        until(lambda h=host: [(one["node"], one["up"]) for one in h.json("status")["devices"]] == wanted)


def test_a_single_node_finishes_an_interrupted_change(tmp_path: Path) -> None:
    """Objects, the controller's records and the credentials are all there at the new address."""
    with open_site(tmp_path, 1) as site:
        (one,) = site.hosts
        one.init(one.disk(), "--listen", one.address, *QUICK)
        checker = Checker(site.client, one.credentials(), [one.endpoint])
        checker.store_first()
        one.run("flavor", "create", "kept", "--memory", "1G", "--vcpus", "1", "--disk", "1G")
        assert "does not have the address" in one.run("node", "set-address", "10.213.0.99", code=2)
        renumber(one)
        assert "node set-address NEW" in one.run("node", "restart", code=1)

        member = (one.state / "node.json").read_bytes()
        one.run("node", "set-address", one.address, "--no-start")
        (one.state / "node.json").write_bytes(member)  # as after a crash before the last step
        assert f"node set-address {one.address}` to finish" in one.run("node", "start", code=1)
        one.run("node", "set-address", one.address)

        checker.verify(one.endpoint)
        assert one.credentials()["AWS_ENDPOINT_URL"] == one.endpoint
        assert "kept" in one.run("flavor", "list")
        assert one.json("controller", "status")["holder"] == f"controller on {one.address}"
        assert one.json("status")["epoch"] == 2


def test_one_node_and_then_all_change_their_addresses(tmp_path: Path) -> None:
    """The others follow without a restart. On the way, `status` shows unapproved nodes and a frozen proxy."""
    with open_site(tmp_path, 3) as site:
        one, two, three = site.hosts
        tokens = one.init(one.disk(), "--no-controller", *QUICK)
        checker = Checker(site.client, one.credentials(), [one.endpoint])
        checker.store_first()
        two.join(tokens[0], "z2", two.disk())
        three.join(tokens[1], "z3", three.disk())
        assert "run `ringstead node apply`" in one.run("status", "--strict", code=3)
        two.run("node", "apply", "--yes", "--wait")

        proxy = next(service["pid"] for service in two.json("status")["services"] if service["kind"] == "proxy")
        os.kill(proxy, signal.SIGSTOP)
        assert f"proxy-1 (process {proxy}) on n2 ({two.address}) does not answer" in one.run("status", code=4)
        os.kill(proxy, signal.SIGCONT)

        renumber(one)
        one.run("node", "set-address", one.address)
        until_all_reach_all(site.hosts)
        checker.verify(one.endpoint)

        pairs = [renumber(host) for host in site.hosts]
        assert "run the same command there" in one.run("node", "set-address", *pairs, "--wait", "0", code=1)
        with ThreadPoolExecutor(3) as pool:
            list(pool.map(lambda host: host.run("node", "set-address", *pairs), site.hosts))
        until_all_reach_all(site.hosts)
        checker.verify(three.endpoint)
        assert "Nothing to change" in two.run("node", "plan")

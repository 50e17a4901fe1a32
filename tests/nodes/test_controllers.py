"""Every node manages servers, and one command gives a cluster three controllers that take over from each other."""

from __future__ import annotations

import os
import signal
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest
import urllib3

from ringstead.processes.control import ask, control_path
from ringstead.processes.sockets import free_port_range
from tests.nodes.cloud_site import open_cloud_site
from tests.nodes.site import QUICK, Host, tokens_in, until
from tests.support.guest import idle_disk
from tests.support.hosts import BRIDGE, needs_hosts
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, pytest.mark.slow]
GREETING = """
import sys, trio, trio_websocket
async def main():
    async with trio_websocket.open_websocket_url(sys.argv[1]) as console:
        print(await console.get_message())
trio.run(main)
"""


def pids(host: Host) -> dict[str, int]:
    """Those of its services, by name."""
    return {
        one["name"]: one["pid"] for one in ask(control_path(host.state / "run", "supervisor"), "status")["services"]
    }


def states(host: Host) -> dict[str, str]:
    """Those of all controllers, by node."""
    return {one["node"]: one["state"] for one in host.json("controller", "status")["controllers"]}


@full_size_only
def test_any_node_serves_the_cloud_before_and_after_a_failover(tmp_path: Path) -> None:
    """Commands and APIs are relayed; adding and promoting controllers restarts no other service."""
    with ExitStack() as stack:
        one, two, three = hosts = [Host(tmp_path / f"n{n}", f"127.0.0.1{n}", "", stack) for n in (1, 2, 3)]
        port = free_port_range("", 21600, 6)
        options = (f"--port={port}", f"--node-port={port + 2}", "--allow-folders", "disk")
        for host in hosts:
            (host.folder / "disk").mkdir(parents=True)
        tokens = one.init(*options, *QUICK)
        assert "Warning: this restart" in one.run("node", "restart")
        two.join(tokens[0], "z2", *options)
        two.run("flavor", "create", "kept", "--memory", "1G", "--vcpus", "1", "--disk", "1G")
        three.join(tokens[1], "z3", *options)
        one.run("node", "apply", "--yes", "--wait")

        keys, url = one.credentials(), f"https://{two.address}:{port + 1}"
        http = stack.enter_context(urllib3.PoolManager(ca_certs=keys["OS_CACERT"], retries=False, timeout=120))

        def log_in() -> dict[str, str]:
            user = {"name": keys["OS_USERNAME"], "password": keys["OS_PASSWORD"], "domain": {"id": "default"}}
            scope = {"project": {"name": keys["OS_PROJECT_NAME"], "domain": {"id": "default"}}}
            auth = {"identity": {"methods": ["password"], "password": {"user": user}}, "scope": scope}
            answer = http.request("POST", f"{url}/identity/v3/auth/tokens", json={"auth": auth})
            assert f"{url}/compute/v2.1" in answer.data.decode()
            assert one.address not in answer.data.decode()
            return {"x-auth-token": answer.headers["x-subject-token"]}

        def flavors() -> bytes:
            return http.request("GET", f"{url}/compute/v2.1/flavors", headers=token).data

        token = log_in()
        assert b"kept" in flavors()
        assert states(three) == {"n1": "active"}

        supervisor = control_path(one.state / "run", "supervisor")
        ask(supervisor, "hold", 60, name="controller")
        assert "no controller is active" in two.run("flavor", "list", code=1)
        assert b"No controller is active" in flavors()
        log_in()
        assert http.request("GET", f"{url}/console/sign-in").status == 200
        assert http.request("GET", f"{url}/console/servers").status == 503
        ask(supervisor, "release", 60, name="controller")

        before = [pids(host) | {"controller": 0} for host in hosts]
        file = two.folder / "node.toml"
        file.write_text(file.read_text().replace("run_controller = false", "run_controller = true"))
        assert "runs a controller" in two.run("node", "restart", "--controller")
        assert three.run("controller", "failover", "automatic").count("automatic") == 3
        assert states(two) == {"n1": "active", "n2": "standby", "n3": "standby"}
        assert [pids(host) | {"controller": 0} for host in hosts] == before

        for pid in pids(one).values():
            os.kill(pid, signal.SIGSTOP)
        began_s = time.monotonic()
        assert "kept" in three.run("flavor", "list")
        until(lambda: b"kept" in flavors())
        print(f"the API answered {time.monotonic() - began_s:.0f} s after the freeze")
        one.kill()
        assert sorted(states(two).values()) == ["active", "down", "standby"]
        assert [pids(host) | {"controller": 0} for host in hosts[1:]] == before[1:]

        new = one.reinstalled()
        (new.folder / "disk").mkdir()
        new.join(*tokens_in(two.run("node", "replace", "n1")), "z1", *options)
        until(lambda: states(new).get("n4") == "standby", 3.0)
        assert "kept" in new.run("flavor", "list")
        assert new.run("controller", "failover", "manual").count("manual") == 3


@full_size_only
@needs_hosts
@pytest.mark.timeout(1800)
def test_a_new_cluster_with_hosts_needs_only_the_printed_commands() -> None:
    """It has three controllers and project networks, and a standby's node takes images and opens consoles."""
    with open_cloud_site() as site:
        two = site.nodes[1]
        shown = [(one["zone"], one["state"], one["failover"]) for one in two.json("controller status")["controllers"]]
        assert shown == [("z1", "active", "automatic"), ("z2", "standby", "automatic"), ("z3", "standby", "automatic")]
        assert f"--compute --bridge {BRIDGE} DISK" in two("node token")
        (disk := site.hosts.folder / "idle.raw").write_bytes(idle_disk())
        two(f"image create idle {disk} --format raw")
        two("flavor create idle --memory 64M --vcpus 1 --disk 16M")
        two("network create lan --subnet 10.0.0.0/24")
        two("server create web --flavor idle --image idle --network lan --wait")
        two("server log web")
        tunnelled, second = (two("server console web --url").strip() for _ in range(2))
        for url in (tunnelled, f"ws://127.0.0.1:8081/console/vnc?{second.partition('?')[2]}"):
            assert "RFB 003" in two.host.run(sys.executable, "-c", GREETING, url).stdout

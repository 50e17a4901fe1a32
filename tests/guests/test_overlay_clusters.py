"""Overlays with two controllers on PostgreSQL, and beside a simulated XCP-ng pool. The guests are idle."""

from __future__ import annotations

import dataclasses
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from ringstead.settings.cloud_config import ControllerConfig
from ringstead.settings.config_file import load, render
from scheduler.libvirt.network.sites import namespace_of
from tests.guests.test_overlay_operations import cards_of, on_host
from tests.support.cluster import GuestCluster
from tests.support.hosts import needs_hosts
from tests.support.operator import Operator
from tests.support.postgresql import run_postgresql
from tests.support.sizes import full_size_only
from tests.support.waiting import until
from tests.support.xensim import running_xensim

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, full_size_only]

IDLE = "--flavor idle --image idle"


@contextmanager
def second_controller(cluster: GuestCluster, database: str) -> Iterator[Path]:
    """Move the cluster's controller to an empty database, and run another one on it. Gives that one's settings."""
    first, second = cluster.data / "config/controller.toml", cluster.data / "config/second.toml"
    cluster.kill("controller", hold=True, with_signal="SIGTERM")
    config = dataclasses.replace(load(ControllerConfig, first), database=database)
    first.write_text(render(config))
    log = cluster.data / "logs/second.log"
    second.write_text(render(dataclasses.replace(config, name="second", writer=config.writer + 1, log_file=log)))
    cluster.release("controller")
    with subprocess.Popen([sys.executable, "-m", "ringstead", "serve", "controller", "--config", second]) as process:
        try:
            for path in (first, second):
                listing = ("host", "list", "--config", str(path))
                until(lambda: cluster.command(*listing, check=False).stdout.count(" up ") == 3, cluster.logs)  # noqa: B023
            yield second
        finally:
            process.kill()


def test_rules_of_two_controllers_all_stay_in_force(tmp_path: Path) -> None:
    """Each request finds its rule and all earlier ones on the hosts, also while the other controller changes the group."""
    with (
        run_postgresql() as postgresql,
        GuestCluster(tmp_path / "data") as cluster,
        second_controller(cluster, postgresql.new_url()) as second,
    ):
        ringstead = Operator(cluster)
        configs = (cluster.data / "config/controller.toml", second)

        def through(index: int, line: str) -> str:
            done = cluster.command(*line.split(), "--config", str(configs[index]), check=False)
            assert done.returncode == 0, done.stderr
            return done.stdout

        ringstead.add_idle_image()
        through(0, "network create lan --subnet 10.0.0.0/24 --no-dhcp")
        through(1, "security-group create site")
        for index in (0, 1):
            through(
                index, f"server create s{index} {IDLE} --network lan --security-group site --zone z{index + 1} --wait"
            )
        namespace = namespace_of("network", cards_of(ringstead, "s0")[0]["network_id"]).name
        ports = range(20011, 20131, 10)

        def open_ports() -> list[set[int]]:
            rules = (on_host(ringstead, number, f"ip netns exec {namespace} nft list ruleset") for number in (1, 2))
            return [{port for port in ports if f" {port}" in each} for each in rules]

        def allow(index: int) -> None:
            seen = set[int]()
            for port in ports[index::2]:
                through(index, f"security-group allow site tcp {port}")
                found = set.intersection(*open_ports())
                assert found >= seen | {port}
                seen = found

        with ThreadPoolExecutor() as threads:
            list(threads.map(allow, (0, 1)))
        rules = {each["port_min"]: each["id"] for each in ringstead.json("security-group show site")["rules"]}
        for count, port in enumerate(ports, 1):
            through(count % 2, f"security-group revoke site {rules[port]}")
            assert open_ports() == [set(ports[count:])] * 2


def test_an_overlay_server_stays_on_libvirt_hosts_beside_an_xcp_pool(tmp_path: Path) -> None:
    """A network that names no kind is the pools' own again, and placement says why the pool is left out."""
    with GuestCluster(tmp_path / "data") as cluster, running_xensim("--hosts", "2", "--latency", "0") as simulator:
        ringstead = Operator(cluster)
        ringstead.add_idle_image()
        (password := tmp_path / "password").write_text("root")
        ringstead(f"pool add rack {simulator.urls[0]} --zone z4 --password-file {password}")
        until(lambda: len(ringstead.json("host list")) == 5, "the pool's hosts are found")
        ringstead("network create br0 --subnet 10.231.0.0/16")
        ringstead("network create lan --overlay --subnet 10.0.0.0/24 --no-dhcp")
        usual = ringstead.json("network show br0")
        assert (usual["pool_network"], usual["protection"]) == ("br0", "anti-spoofing")
        reason = "is an overlay, which only libvirt hosts carry"
        assert ringstead(f"server place {IDLE} --network lan --explain").count(reason) == 2
        assert reason in ringstead.refusal(f"server create web {IDLE} --network lan --zone z4")
        ringstead.do(*(f"server create web{number} {IDLE} --network lan" for number in range(4)))
        assert {each["pool"] for each in ringstead.json("server list")} == {"hosts"}
        assert "another kind of pool" in ringstead.refusal("server migrate web0 --zone z4")
        ringstead.do(f"server create plain {IDLE} --zone z4", "backup create web0 --name monday")
        assert reason in ringstead.refusal("server nic add plain lan")
        assert reason in ringstead.refusal("backup restore monday --new-server copy --zone z4")

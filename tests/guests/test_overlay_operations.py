"""Operations on a server whose only NIC is on an overlay, checked from a second real guest.

The tests share one cluster, and each leaves `web` and `peer` running. The metadata address is one of their subnet.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator

import pytest

from scheduler.libvirt.calls.networks import tap_name
from scheduler.libvirt.network.sites import namespace_of
from tests.support.cluster import GuestCluster
from tests.support.hosts import needs_hosts
from tests.support.operator import Operator
from tests.support.sizes import full_size_only
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, full_size_only]

WEB, PEER = "10.0.0.10", "10.0.0.20"
SERVE = (
    "mkdir -p /run/www; hostname >/run/www/index.html; pidof httpd || { httpd -h /run/www; httpd -h /run/www -p 81; }"
)
"""No security group opens port 81."""


@pytest.fixture(scope="module")
def ringstead(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Operator]:
    """`peer` stays on the third host."""
    with GuestCluster(tmp_path_factory.mktemp("overlay") / "data") as cluster:
        with (cluster.data / "config/controller.toml").open("a") as settings:
            settings.write('metadata_address = "10.0.0.254"\n')
        cluster.kill("controller", hold=True, with_signal="SIGTERM")
        cluster.release("controller")
        cluster.add_demo_image()
        operator = Operator(cluster)
        operator("flavor create larger --memory 160M --vcpus 1 --disk 160M")
        add_network(operator)
        create = "--flavor demo --image demo --security-group site --network lan"
        operator.do(f"server create peer {create}={PEER} --zone z3")
        operator.do(f"server create web {create}={WEB} --different-host peer")
        yield operator


def add_network(ringstead: Operator) -> None:
    ringstead("network create lan --subnet 10.0.0.0/24")
    ringstead("security-group create site")
    ringstead("security-group allow site tcp 22")
    ringstead("security-group allow site tcp 80 --remote-group site")


def cards_of(ringstead: Operator, server: str) -> list[dict[str, str]]:
    return list(ringstead.server(server)["cards"])


def assert_hosts_are_tidy(ringstead: Operator) -> None:
    """Soon each host has the taps and namespaces of its running servers, and no others."""
    wanted = {
        (int(server["host"][-1]), name)
        for server in ringstead.json("server list")
        if server["state"] == "active"
        for card in cards_of(ringstead, server["id"])
        for name in (tap_name(card["mac"]), namespace_of("network", card["network_id"]).name)
    }

    def found() -> set[tuple[int, str]]:
        return {
            (number, line.split()[0].rstrip(":"))
            for number in ringstead.cluster.folder.numbers
            for line in on_host(ringstead, number, "ip tuntap; ip netns").splitlines()
        }

    until(lambda: found() == wanted, lambda: found() ^ wanted, poll_s=0.5)


def on_host(ringstead: Operator, number: int, script: str) -> str:
    command = ringstead.cluster.host_command(number, "sh", "-c", script)
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


def assert_serves(ringstead: Operator, server: str = "web", address: str = WEB) -> None:
    """The guest has its address and its name in DNS, and `peer` reaches only the port that its group opens."""
    with ringstead.session(server) as guest:
        assert f" {address}/24 " in guest("ip -o address show eth0")
        assert f"lease of {address} obtained" in guest("udhcpc -n -q -s /bin/true")
        guest(SERVE)
        name = guest("wget -qO- http://127.0.0.1:81/")
    with ringstead.session("peer") as peer:
        assert peer(f"timeout 20 wget -qO- http://{address}/") == peer(f"wget -qO- http://{name}/") == name
        assert name not in peer(f"timeout 2 wget -qO- http://{address}:81/; true")


def assert_works(ringstead: Operator) -> None:
    assert_serves(ringstead)
    assert_hosts_are_tidy(ringstead)


def test_a_server_restarts_elsewhere_after_its_host_fails(ringstead: Operator) -> None:
    """Its peer had learnt where it was. The host returns without anything of it."""
    assert_serves(ringstead)
    host = ringstead.server("web")["host"]
    ringstead.cluster.ssh("web", "sync")
    ringstead.cluster.set_power(host, on=False)
    until(lambda: "silent" in ringstead("host list"), "the host is silent", poll_s=1)
    ringstead.do(f"host fence {host} --is-off")
    assert ringstead.server("web")["host"] != host
    assert_serves(ringstead)
    ringstead.cluster.set_power(host, on=True)
    until(lambda: "fenced" not in ringstead("host list"), "the host is back", poll_s=1)
    ringstead(f"host enable {host}")
    ringstead.do(f"server migrate web --host {host}")
    assert_works(ringstead)
    ringstead.assert_consistent()


def test_a_revert_keeps_the_present_nics(ringstead: Operator) -> None:
    """A NIC that the snapshot had does not return, and a later one stays."""
    for name, number in (("old", 1), ("new", 2)):
        ringstead(f"network create {name} --subnet 10.0.{number}.0/24 --gateway none")
    with ringstead.session("web") as guest:
        ringstead.do("server nic add web old")
        guest.await_true("ip address | grep -q 10.0.1.; sync")
        ringstead.do("server snapshot web first", "server nic remove web old", "server nic add web new")
    ringstead.do("server revert web first", "server snapshot web first --delete")
    with ringstead.session("web") as guest:
        guest.await_true("ip address | grep -q 10.0.2.")
        assert "10.0.1." not in guest("ip address")
    ringstead.do("server nic remove web new")
    assert_works(ringstead)


def test_a_backup_is_restored_beside_the_original(ringstead: Operator) -> None:
    """A copy has its own MAC and address. A test restore has no NIC, and a restore into the server keeps its own."""
    ringstead.cluster.ssh("web", "sync")
    ringstead.do("backup create web --name monday", "backup restore monday --new-server copy")
    ((original,), (copy,)) = (cards_of(ringstead, each) for each in ("web", "copy"))
    assert copy["mac"] != original["mac"]
    assert_serves(ringstead, "copy", copy["addresses"][0].partition("/")[0])
    assert_works(ringstead)
    ringstead.do("server delete copy")

    before = ringstead.domains().keys()
    ringstead("backup verify monday --restore")
    until(lambda: ringstead.domains().keys() - before, "the test server runs")
    host, server_id = min(ringstead.domains().keys() - before).split("/")
    assert ringstead.cluster.virsh(int(host[-1]), "domiflist", f"ringstead-{server_id}") == ""
    ringstead.assert_consistent()
    assert "booted without a network" in " ".join(ringstead("backup show monday").split())

    ringstead.do("backup restore monday --into-server web")
    assert_works(ringstead)
    ringstead.do("server delete web", "backup restore monday --new-server web")
    assert cards_of(ringstead, "web")[0]["mac"] == original["mac"]
    assert_works(ringstead)


@pytest.mark.parametrize(
    "lines",
    [
        ("server rebuild web --image demo",),
        ("server resize web --flavor larger",),
        ("server stop web", "server migrate web", "server start web"),
        ("server suspend web", "server resume web"),
    ],
    ids=["rebuild", "resize", "cold-migration", "suspension"],
)
def test_a_changed_server_keeps_its_network(ringstead: Operator, lines: tuple[str, ...]) -> None:
    """While it is off, no host has a tap for it."""
    for line in lines:
        ringstead.do(line)
        assert_hosts_are_tidy(ringstead)
    assert_serves(ringstead)


def test_a_rescue_system_has_the_servers_network(ringstead: Operator) -> None:
    """So has the server's own system afterwards."""
    for line in ("server rescue web --image demo", "server unrescue web"):
        ringstead.do(line)
        assert_works(ringstead)


def test_running_servers_are_adopted_after_the_database_is_lost(ringstead: Operator) -> None:
    """They are on the network that is created anew, without a restart. One guest's address is as it reports."""
    cluster, before = ringstead.cluster, ringstead.domains()
    cluster.kill("controller", hold=True, with_signal="SIGTERM")
    for path in (cluster.data / "scheduler").glob("controller.db*"):
        path.unlink()
    with (cluster.data / "config/controller.toml").open("a") as settings:
        settings.write('failover = "off"\n')  # or it fetches its copy from the store
    cluster.release("controller")
    until(lambda: ringstead.attempt("host list").out.count(" up ") == 3, "the hosts are found", poll_s=1)
    assert ringstead.json("server list") == []
    add_network(ringstead)
    ringstead.do(f"server adopt hosts peer --address {PEER} --security-group site")
    ringstead.do("server adopt hosts web --security-group site")
    assert ringstead.domains() == before
    assert_works(ringstead)
    ringstead.do("server stop web", "server start web")
    assert_works(ringstead)

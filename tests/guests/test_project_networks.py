"""Real guests on an overlay behind a router and a load balancer, through the command line.

The tests share one cluster and two guests, and each leaves them working. The switch stands for the outside world. The
metadata address is one of the guests' subnet, and the DNS forwarder is the switch's dnsmasq.
"""

from __future__ import annotations

import json
import re
import subprocess
import time
from collections.abc import Iterator

import pytest

from ringstead.one_machine.hosts import switch
from tests.support.cluster import GuestCluster
from tests.support.first_hour import lines_of
from tests.support.hosts import needs_hosts
from tests.support.operator import Operator
from tests.support.sizes import full_size_only
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts]

METADATA = "10.0.0.254"
APP, BALANCER = "10.231.200.1", "10.231.200.2"
"""Floating addresses."""
SERVERS = {"app", "web"}
HOSTS = {"host-1", "host-2", "host-3"}
FAILOVER_S_MAX = 15
SERVE = "mkdir -p /run/www; hostname >/run/www/index.html; httpd -h /run/www; httpd -h /run/www -p 81"
"""No security group opens port 81."""


@pytest.fixture(scope="module")
def ringstead(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Operator]:
    """The manual's network and server, a second server on another host, and a load balancer for both."""
    cluster = GuestCluster(tmp_path_factory.mktemp("networks") / "data")
    cluster.folder.switch.mkdir(parents=True)
    (cluster.folder.switch / "dnsmasq.conf").write_text("host-record=far.test,192.0.2.7\n")
    with cluster:
        with (cluster.data / "config/controller.toml").open("a") as settings:
            settings.write(f'metadata_address = "{METADATA}"\ndns_forwarders = ["{switch.ADDRESS}"]\n')
        cluster.kill("controller", hold=True, with_signal="SIGTERM")
        cluster.release("controller")
        cluster.add_demo_image()
        operator = Operator(cluster)
        for line in lines_of("docs/start/first-server.md", "A private network")[:-1]:
            operator(line.removeprefix("ringstead ").replace("--flavor tiny", "--flavor demo"))
        operator.do(
            "server create web --flavor demo --image demo --network lan --security-group ssh --different-host app"
        )
        operator("security-group allow ssh tcp 80 --remote 10.0.0.0/24")
        operator(f"floating-ip create outside --address {BALANCER}")
        for server in sorted(SERVERS):
            cluster.ssh(server, SERVE)
        members = "--member app --member web --check / --check-every 1"
        operator.do(
            f"load-balancer create site --subnet lan --port 80 --protocol http {members} --floating-ip {BALANCER}"
        )
        await_both(operator)
        yield operator


def fetch(ringstead: Operator, address: str = BALANCER, port: int = 80) -> str:
    """The page as the outside world gets it within a second; empty if it gets none."""
    curl = ("curl", "--silent", "--fail", "--noproxy", "*", "--max-time", "1", f"http://{address}:{port}/")
    done = subprocess.run(ringstead.cluster.host_command(0, *curl), capture_output=True, text=True, check=False)
    return done.stdout.strip()


def await_both(ringstead: Operator) -> None:
    until(lambda: {fetch(ringstead) for _ in range(4)} == SERVERS, "the load balancer answers from both servers")


def host_of(ringstead: Operator, server: str) -> str:
    return str(ringstead.server(server)["host"])


def address_of(ringstead: Operator, server: str) -> str:
    return re.findall(r"10\.0\.0\.\d+", ringstead(f"server show {server}"))[0]


def routers_host(ringstead: Operator) -> str:
    until(lambda: "host-" in ringstead("router show gateway"), "the router runs")
    return re.findall(r"host-\d", ringstead("router show gateway"))[0]


def leave_host(ringstead: Operator, host: str) -> None:
    """Move the servers away from it, and keep them apart."""
    for server in sorted(SERVERS):
        if host_of(ringstead, server) == host:
            (free,) = HOSTS - {host_of(ringstead, each) for each in SERVERS}
            ringstead.do(f"server migrate {server} --host {free}")


def test_a_guest_gets_its_address_names_and_metadata(ringstead: Operator) -> None:
    """The session comes from the outside, through the floating address."""
    with ringstead.session("app") as guest:
        assert guest("echo $SSH_CLIENT").split()[0] == switch.ADDRESS
        assert f"lease of {address_of(ringstead, 'app')} obtained" in guest("udhcpc -n -q -s /bin/true")
        assert guest("cat /sys/class/net/eth0/mtu") == "1450"
        assert guest("wget -qO- http://web/") == "web"
        assert "192.0.2.7" in guest("nslookup -type=a far.test.")
        about = json.loads(guest(f"wget -qO- http://{METADATA}/openstack/latest/meta_data.json"))
        assert about["uuid"] == ringstead.server("app")["id"]
        assert guest(f"wget -qO- http://{METADATA}/latest/meta-data/local-ipv4") == address_of(ringstead, "app")
        guest(f"ping -c 1 -W 30 -s 1422 {switch.ADDRESS}")
    assert fetch(ringstead, APP) == ""  # port 80 is open only to the subnet


def test_open_connections_outlive_a_live_migration(ringstead: Operator) -> None:
    """One comes in through the router. The guest has opened another, and on it the other end speaks first afterwards."""
    (free,) = HOSTS - {host_of(ringstead, each) for each in SERVERS}
    ringstead("security-group allow ssh tcp 7000 --remote-group ssh")
    with ringstead.session("app") as app, ringstead.session("web") as web:
        web("mkfifo /run/say; exec 3<>/run/say; nc -l -p 7000 <&3 >/run/heard & true")
        web.await_true("netstat -ltn | grep -q :7000")
        app("mkfifo /run/say; exec 3<>/run/say; nc web 7000 <&3 >/run/heard & echo before >&3")
        web.await_true("grep -q before /run/heard")
        ringstead.do(f"server migrate app --host {free}")
        web("echo after >&3")
        app.await_true("grep -q after /run/heard")
    await_both(ringstead)


def test_the_service_returns_after_a_power_cut_without_the_controller(ringstead: Operator) -> None:
    """Traffic goes on when the controller stops, and the other hosts take the router over by themselves."""
    cluster, host = ringstead.cluster, routers_host(ringstead)
    leave_host(ringstead, host)
    assert routers_host(ringstead) == host
    cluster.kill("controller", hold=True)
    try:
        await_both(ringstead)
        began_s = time.monotonic()
        cluster.set_power(host, on=False)
        until(lambda: fetch(ringstead), "the service is back")
        print(f"the service was away for {(away_s := time.monotonic() - began_s):.1f} s")
        await_both(ringstead)
    finally:
        cluster.set_power(host, on=True)
        cluster.release("controller")
    until(lambda: {each["state"] for each in ringstead.json("host list")} == {"up"}, "all hosts are up")
    assert away_s < FAILOVER_S_MAX
    assert routers_host(ringstead) != host


@full_size_only
def test_rules_are_in_force_after_a_hosts_reboot(ringstead: Operator) -> None:
    """The server starts again by itself, and only the ports of its group are open."""
    host, address = host_of(ringstead, "web"), address_of(ringstead, "web")
    ringstead.cluster.ssh("web", "sync")
    ringstead.cluster.set_power(host, on=False)
    ringstead.cluster.set_power(host, on=True)
    assert ringstead.cluster.ssh("web", f"ls /run/www 2>/dev/null; {SERVE}; wget -qO- http://127.0.0.1:81/") == "web\n"
    with ringstead.session("app") as guest:
        assert guest(f"wget -qO- http://{address}/") == "web"
        assert guest(f"timeout 3 wget -qO- http://{address}:81/ 2>/dev/null; true") in ("", "Terminated")
    await_both(ringstead)


@full_size_only
def test_a_nic_comes_and_goes_and_the_server_is_not_given_away(ringstead: Operator) -> None:
    """The guest gets an address on the second overlay. Its host then has nothing of that network."""
    ringstead("network create back --overlay --subnet 10.0.1.0/24 --gateway none")
    number = int(host_of(ringstead, "app")[-1])
    namespaces = ringstead.cluster.host_command(number, "ip", "netns")
    before = subprocess.run(namespaces, capture_output=True, text=True, check=True).stdout
    with ringstead.session("app") as guest:
        ringstead.do("server nic add app back")
        guest.await_true("ip address | grep -q 10.0.1.")
        ringstead.do("server nic remove app back")
    until(lambda: subprocess.run(namespaces, capture_output=True, text=True, check=True).stdout == before, "it is gone")
    assert "would be cut off" in ringstead.attempt("server disown app --release-addresses").error
    assert "packets of 1450 bytes pass between 3 hosts" in " ".join(ringstead.attempt("pool check hosts").out.split())

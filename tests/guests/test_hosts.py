"""Hosts in namespaces, with their agents."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from ringstead.one_machine.hosts.mounts import QEMU_ID
from scheduler.libvirt.calls.host import Describe
from tests.support.hosts import SWITCH_ADDRESS, TestHost, TestHosts, needs_hosts
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, needs_hosts]

DOMAIN = """<domain type='qemu'><name>idle</name><memory unit='MiB'>16</memory><os><type arch='x86_64'>hvm</type></os>
<devices><interface type='bridge'><source bridge='br0'/><model type='virtio'/></interface></devices></domain>"""


@pytest.fixture(scope="module")
def hosts() -> Iterator[TestHosts]:
    with TestHosts(2) as made:
        yield made


def start_domain(host: TestHost) -> None:
    (path := host.folder / "idle.xml").write_text(DOMAIN)
    host.virsh("create", "--paused", path)


async def test_each_host_reports_its_name_and_zone(hosts: TestHosts) -> None:
    """A pool reaches all agents, and each agent its own libvirt."""
    async with hosts.running_pool() as pool:
        found = sorted((host.name, host.zone, host.live) for host in (await pool.inventory()).hosts)
    assert found == [("host-1", (1, 1), True), ("host-2", (1, 2), True)]


def test_hosts_reach_the_switch_and_have_no_route_out(hosts: TestHosts) -> None:
    """The switch's DNS server answers a host, and the only route anywhere is that of the guests' network."""
    connect = f"import socket; socket.create_connection(('{SWITCH_ADDRESS}', 53), 60)"
    until(lambda: hosts[1].run(sys.executable, "-c", connect, check=False).returncode == 0, "dnsmasq answers")
    for run in (hosts[0].run, hosts.run_in_switch):
        assert [line.split()[0] for line in run("ip", "route").stdout.splitlines()] == ["10.231.0.0/16"]


def test_a_guest_outlives_agent_and_libvirt_but_not_a_power_cut(hosts: TestHosts) -> None:
    """QEMU is unprivileged and belongs to one host, and the host has a new boot id afterwards."""
    host = hosts[0]
    boot = trio.run(host.agent.call, Describe()).boot
    start_domain(host)
    assert host.run("sh", "-c", "stat -c %u /proc/$(cat /run/libvirt/qemu/idle.pid)/").stdout == f"{QEMU_ID}\n"
    assert hosts[1].virsh("list", "--name") == ""
    host.kill_agent()
    host.kill_libvirt()
    host.start_libvirt()
    host.start_agent()
    report = trio.run(host.agent.call, Describe())
    assert ([vm.name for vm in report.foreign], report.boot) == (["idle"], boot)
    host.power_cut()
    host.power_on()
    report = trio.run(host.agent.call, Describe())
    assert not report.foreign
    assert report.boot != boot


def test_nothing_outlives_a_killed_owner(tmp_path: Path) -> None:
    """Process 1 ends when its owner is killed, and with it the namespaces."""
    program = (
        "import sys, pathlib; from ringstead.one_machine.hosts.switch import Switch; "
        "switch = Switch(folder := pathlib.Path(sys.argv[1]), folder / 'log'); "
        "print(switch.namespaces.pid, flush=True); input()"
    )
    with subprocess.Popen(
        [sys.executable, "-c", program, tmp_path], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as owner:
        assert owner.stdout is not None
        first = Path(f"/proc/{int(owner.stdout.readline())}")
        assert first.exists()
        owner.kill()
    until(lambda: not first.exists(), "process 1 ends")

"""The README and the first steps, and a cluster of `up` through restarts. They run as root and as an ordinary user."""

import json
import os
import re
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from ringstead.one_machine.hosts.folder import HostsFolder
from ringstead.one_machine.hosts.host import CAPABILITIES_CACHE
from ringstead.one_machine.hosts.namespaces import Namespaces
from ringstead.one_machine.hosts.requirements import missing_packages
from ringstead.processes.sockets import is_port_free
from tests.support import first_hour
from tests.support.capabilities import seed_capabilities
from tests.support.cluster import UP_LINE, GuestCluster, TestCluster
from tests.support.first_hour import lines_of
from tests.support.guest import idle_disk
from tests.support.hosts import missing, needs_hosts
from tests.support.sizes import full_size_only
from tests.support.waiting import TIMEOUT_S, until

IS_ROOT = os.geteuid() == 0
MISSING = missing() if IS_ROOT else missing_packages(as_root=False)
pytestmark = [pytest.mark.cluster, pytest.mark.skipif(bool(MISSING), reason=f"real guests: {MISSING}")]

BOOT_ID = "cat /proc/sys/kernel/random/boot_id"


def descendants(pid: int) -> dict[int, str]:
    """Their command lines by pid."""
    found = {}
    for children in Path(f"/proc/{pid}/task").glob("*/children"):
        with suppress(OSError):
            for child in map(int, children.read_text().split()):
                found |= {child: Path(f"/proc/{child}/cmdline").read_text(), **descendants(child)}
    return found


def await_ends(pids: dict[int, str]) -> None:
    until(lambda: not any(Path(f"/proc/{pid}/exe").exists() for pid in pids), lambda: pids)


@pytest.fixture
def own_network(tmp_path: Path) -> Iterator[list[str]]:
    """Words to put before a command, so that the default ports are free and the machine's network is out of reach."""
    with ExitStack() as stack:
        if not IS_ROOT:
            if not is_port_free("127.0.0.1", 8080):
                pytest.skip("port 8080 is in use")
            yield []
            return
        namespaces = Namespaces(tmp_path / "namespaces.log")
        stack.callback(namespaces.close)
        namespaces.ip("link set lo up")
        yield ["nsenter", f"--target={namespaces.pid}", "--net"]


@contextmanager
def cluster_of(line: str, folder: Path, inside: list[str]) -> Iterator[int]:
    """Runs a `make run` line, gives its pid, and ends it with Ctrl-C."""
    with subprocess.Popen(
        [*inside, "env", "--default-signal=INT", "sh", "-c", f"exec {line}"],
        cwd=folder,
        env=first_hour.environment(folder),
        stdout=subprocess.PIPE,
        text=True,
        process_group=0,
    ) as make:
        try:
            assert any(said.startswith(UP_LINE) for said in make.stdout)
            yield make.pid
            os.killpg(make.pid, signal.SIGINT)
            make.wait(TIMEOUT_S)
        except BaseException:
            print(TestCluster(folder / "data").logs())
            with suppress(ProcessLookupError):
                os.killpg(make.pid, signal.SIGKILL)
            raise


@pytest.mark.timeout(900)
def test_the_readme_and_the_first_steps_work_word_for_word(tmp_path: Path, own_network: list[str]) -> None:
    """Each line succeeds, everything ends up in one project, and Ctrl-C shuts the guest down."""
    first_hour.link_checkout(tmp_path)
    simulated, *with_objects = lines_of("README.md", "Ringstead")
    real, *with_servers = lines_of("README.md", "A first server")
    shell = first_hour.Shell(tmp_path, own_network)
    with cluster_of(simulated, tmp_path, own_network):
        shell.follow(with_objects)
    for number in (1, 2, 3) * IS_ROOT:
        seed_capabilities(HostsFolder(tmp_path / "data").host(number) / "system" / CAPABILITIES_CACHE)
    with cluster_of(real, tmp_path, own_network) as pid:
        shell.follow([*with_servers, *lines_of(first_hour.FIRST_STEPS)])
        first_hour.check_outcome(shell)
        assert re.search(
            r"10\.231\.\d+\.\d+" if IS_ROOT else r"ssh 127\.0\.0\.1:\d+", shell.run("ringstead server list")
        )
        assert shell.run("ringstead server ssh web -- 'exit 7' || echo $?") == "7\n"  # with the cluster's own key
        zones = [host["zone"] for host in json.loads(shell.run("ringstead host list --json"))]
        assert sorted(zones) == (["r1z1", "r1z2", "r1z3"] if IS_ROOT else ["r1z1"])
        running = descendants(pid)
        (qemu,) = (pid for pid, command in running.items() if "guest=ringstead-" in command)
        assert Path(f"/proc/{qemu}/status").read_text().partition("Uid:")[2].split()[0] != "0"
    await_ends(running)
    (console,) = tmp_path.glob("data/hosts/host-*/compute/vms/*/console.log")
    assert b"Power down" in console.read_bytes()


@full_size_only
@pytest.mark.parametrize("options", ["", "--storage ring"] if IS_ROOT else [""])
def test_a_guest_survives_restarts_and_returns_with_the_cluster(tmp_path: Path, options: str) -> None:
    """It outlives the services and libvirt. It boots again after a stop or a kill, also in a moved folder."""
    with GuestCluster(tmp_path / "data") as cluster:
        cluster.add_demo_image()
        cluster.run("server", "create", "web", "--flavor", "demo", "--image", "demo", *options.split())
        boot = cluster.ssh("web", BOOT_ID)
        assert cluster.supervisor is not None
        for pid, command in descendants(cluster.supervisor.pid).items():
            if command.split("\0")[0].endswith("libvirtd"):
                os.kill(pid, signal.SIGKILL)
        for index in range(len(cluster.folder.numbers)):
            cluster.kill("compute", index)
        for index in range(len(cluster.processes("ring-disks"))):
            cluster.kill("ring-disks", index)
        cluster.kill("controller")
        cluster.wait_ready()
        cluster.run("server", "suspend", "web", "--wait")
        assert "run `ringstead server resume web`" in cluster.run("server", "ssh", "web", check=False).stderr
        cluster.run("server", "resume", "web", "--wait")
        assert cluster.ssh("web", f"echo kept >file; {BOOT_ID}") == boot
        assert cluster.stop() == 0
    with GuestCluster((tmp_path / "data").rename(tmp_path / "a 100% new place")) as cluster:
        assert cluster.ssh("web", "cat file") == "kept\n"
        assert cluster.supervisor is not None
        running = descendants(cluster.supervisor.pid)
        cluster.kill_supervisor()
        await_ends(running)
        cluster.start()
        assert cluster.ssh("web", "cat file") == "kept\n"
        cluster.run("server", "rebuild", "web", "--image", "demo", "--wait")
        assert cluster.ssh("web", "ls") == ""  # and its new host key is accepted


@full_size_only
@pytest.mark.skipif(IS_ROOT, reason="needs an ordinary user: `make suite NAME=guests-as-user`")
def test_a_users_guest_has_no_route_out_until_it_is_given_one(tmp_path: Path) -> None:
    """With `user_mode_outbound`, and only then, it reaches the cluster's own port."""
    with GuestCluster(tmp_path / "data") as cluster:
        cluster.add_demo_image()
        cluster.run("server", "create", "web", "--flavor", "demo", "--image", "demo")
        fetch = f"timeout 10 wget -qO- http://10.0.2.2:{cluster.port}/healthcheck >/dev/null; echo $?"
        assert cluster.ssh("web", fetch) != "0\n"
        cluster.stop()
        with (cluster.data / "config/compute-1.toml").open("a") as settings:
            settings.write("user_mode_outbound = true\n")
        cluster.start()
        assert cluster.ssh("web", fetch) == "0\n"


@full_size_only
@needs_hosts
def test_the_manuals_route_out_works_and_a_guest_returns_after_a_power_cut(
    tmp_path: Path, own_network: list[str]
) -> None:
    """A network namespace stands for the machine. The guest reaches it only after the manual's lines."""
    with GuestCluster(tmp_path / "data") as cluster:
        cluster.add_demo_image()
        host = cluster.json("server", "create", "web", "--flavor", "demo", "--image", "demo", "--wait")["server"][
            "host"
        ]
        ping = "ping -c 1 -W 5 10.232.0.1 >/dev/null; echo $?"
        assert cluster.ssh("web", ping) != "0\n"
        script = "\n".join(lines_of("docs/start/first-server.md", "A route out"))
        subprocess.run([*own_network, "sh", "-ec", script], cwd=tmp_path, check=True)
        assert cluster.ssh("web", ping) == "0\n"
        boot = cluster.ssh("web", f"sync; {BOOT_ID}")
        cluster.set_power(host, on=False)
        cluster.set_power(host, on=True)
        assert cluster.ssh("web", BOOT_ID) != boot


@full_size_only
def test_a_cluster_switches_from_the_simulator_and_remembers_it(tmp_path: Path) -> None:
    """A simulated pool with a server stays, disabled, until it is empty. Then the simulator no longer runs."""
    cluster = TestCluster(tmp_path / "data", "--devices-per-zone", "1", "--workers", "1", xen=True).start()
    try:
        until(lambda: "z3" in cluster.ringstead("host", "list").stdout.split(), "the simulated hosts are there")
        (tmp_path / "disk.raw").write_bytes(idle_disk())
        cluster.ringstead("image", "create", "idle", str(tmp_path / "disk.raw"))
        made = cluster.ringstead(
            "server", "create", "old", "--flavor", "tiny", "--image", "idle", "--wait", check=False
        )
        assert made.returncode == 0, made.stderr
        assert "is simulated" in cluster.ringstead("server", "ssh", "old", check=False).stderr
        cluster.stop()
        assert "run no guests" in cluster.output
        with GuestCluster(cluster.data, port=cluster.port) as real:
            states = {(host["pool"] == "hosts", host["state"]) for host in real.json("host", "list")}
            assert states == {(True, "up"), (False, "disabled")}
            real.run("server", "delete", "old", "--wait")
        cluster.start()
        assert [pool["name"] for pool in json.loads(cluster.ringstead("pool", "list", "--json").stdout)] == ["hosts"]
        cluster.stop()
        cluster.start()
        assert cluster.processes("compute")
        assert not cluster.processes("xensim")
    finally:
        cluster.kill_all()

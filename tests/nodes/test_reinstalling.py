"""A node loses its system, and comes back with its data disks."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from replicator.memory import Memory
from storage_node.device.device import Device
from tests.nodes.checker import Checker
from tests.nodes.cloud_site import SMALL, open_cloud_site
from tests.nodes.site import QUICK, Host, open_site, tokens_in, until
from tests.support.guest import IDLE_READY, idle_disk
from tests.support.hosts import needs_hosts
from tests.support.namespaces import Machine
from tests.support.service_user import add_service_user
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, pytest.mark.slow, full_size_only, pytest.mark.timeout(1800)]

UP = {(name, "up") for name in ("n1", "n2", "n3")}


def test_a_reinstalled_node_is_the_same_node(tmp_path: Path) -> None:
    """Wrong disks and places use no token up. The right disks count in any order and place, and the ring stays."""
    with open_site(tmp_path, 3) as site:
        one, two, three = site.hosts
        tokens = one.init(one.disk(), "--no-controller", *QUICK)
        checker = Checker(site.client, one.credentials(), [one.endpoint])
        others = two.disk()
        two.join(tokens[0], "z2", others)
        disks = [three.folder / name for name in ("a", "b", "c")]
        for disk in disks:
            disk.mkdir()
        three.join(tokens[1], "z3", "--allow-folders", *disks)
        one.run("node", "apply", "--yes", "--wait")
        checker.store_first()
        one.until_well()
        ring = (one.state / "cluster.ring").read_bytes()
        assert "is running; stop it first" in one.run("node", "replace", "n3", "--keep-disks", code=1)

        three.run("node", "stop")
        advice = one.run("node", "replace", "n3", "--keep-disks")
        assert f"--address {three.address} --zone z3 DISK..." in advice
        (token,), new = tokens_in(advice), three.reinstalled()
        three.run("node", "start")
        with twin_of(three, site.client) as twin:
            assert "is still running" in twin.join(token, "z3", twin.disk(), code=1)
        three.run("node", "stop")
        a, b, c = (disk.rename(new.folder / name) for disk, name in zip(disks, "zyx", strict=True))
        foreign = new.folder / "foreign"
        Device.create(foreign, "a-2")
        until(lambda: remembers(one.state, 4))
        for zone, given, why in (
            ("z2", [a], "keeps its place: --address"),
            ("z3", [a, others], "sdb-1, which is no disk of n3"),
            ("z3", [foreign], "belongs to another cluster"),
            ("z3", [a, foreign], "both hold a device a-2"),
        ):
            assert why in new.join(token, zone, "--allow-folders", *given, code=1)
        plain = one.json("node", "token")["token"]
        assert "holds a Ringstead device" in new.join(plain, "z3", "--allow-folders", a, code=2)

        said = new.join(token, "z3", "--allow-folders", b, a)
        assert (f"{a} is the disk a-2 again" in said, "c-4 is missing" in said, "apply" in said) == (True, True, False)
        until(lambda: [d["state"] for d in one.json("node", "list")["nodes"][2]["disks"]] == ["in use"] * 2 + ["down"])
        (new.state / "devices/c-4").symlink_to(c)
        one.until_well()
        assert one.json("node", "list")["pending"] is False
        assert (one.state / "cluster.ring").read_bytes() == (new.state / "cluster.ring").read_bytes() == ring
        new.run("node", "may-stop", "n1", "--wait", "300")
        one.kill()
        checker.verify(new.endpoint)


@contextmanager
def twin_of(host: Host, machine: Machine) -> Iterator[Host]:
    """Another machine has the host's address too, and keeps that to itself."""
    inside = ("ip", "netns", "exec", machine.namespace)
    subprocess.run([*inside, "sh", "-c", "echo 1 >/proc/sys/net/ipv4/conf/all/arp_ignore"], check=True)
    subprocess.run([*inside, "ip", "address", "add", f"{host.address}/32", "dev", "lo"], check=True)
    with ExitStack() as stack:
        yield Host(machine.folder, host.address, machine.namespace, stack)
    subprocess.run([*inside, "ip", "address", "del", f"{host.address}/32", "dev", "lo"], check=True)


def remembers(state: Path, device: int) -> bool:
    """Whether the node's replicator has written down that it has seen a device."""
    return bool(Memory(state / "daemons-memory.json").of(device).uuids)


@needs_hosts
def test_a_reinstalled_host_runs_servers_again() -> None:
    """The first node comes back with another user id. It gets a copy of the disk on the ring, and can run its server."""
    with open_cloud_site() as site:
        one, two, _ = site.nodes
        (idle := site.hosts.folder / "idle.raw").write_bytes(idle_disk())
        two(f"image create idle {idle} --format raw --wait")
        two("volume ring set --replace-after 10s")
        two("flavor create idle --memory 64M --vcpus 1 --disk 16M")
        two("server create web --flavor idle --image idle --storage ring --zone z2 --wait")
        until(lambda: IDLE_READY.decode().strip() in two("server log web"))
        until(lambda: remembers(two.state, 0))

        one.power_cut()
        shutil.rmtree(one.host.local.folder / "lib")
        one.host.power_on(agent=False)
        add_service_user(one.host, 64999)
        advice: list[str] = []
        until(lambda: advice.extend(re.findall(r"node join .*", two("node replace n1 --keep-disks", None))) or advice)
        disk = site.hosts.folder / "disk1"
        one(advice[0].replace("DISK...", f"{SMALL} {disk}"))
        assert {os.lstat(path).st_uid for path in disk.rglob("*")} == {64999}

        until(lambda: {(h["name"], h["state"]) for h in two.json("host list") or ()} == UP, 3.0)
        until(lambda: "may stop" in two("node may-stop n3", None), 3.0)
        two("server migrate web --host n1 --wait")
        assert len(one.guests()) == 1
        two("volume type create near --sr n1-local")

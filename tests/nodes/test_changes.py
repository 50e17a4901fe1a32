"""Nodes and disks come and go under load, also with latency, a partition and full disks."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from tests.conftest import ClusterFactory
from tests.nodes.checker import BUCKET, Checker
from tests.nodes.site import QUICK, Host, Site, open_site, tokens_in, until
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(3600), full_size_only]
APPLY = ("node", "apply", "--yes", "--wait")


def disk_of(host: Host, size: str) -> tuple[str | Path, ...]:
    """The words that give a host its disk."""
    return (host.disk(size=size), "--allow-folders") if size else (host.disk(),)


def three_nodes(site: Site, size: str = "") -> Checker:
    """Make a cluster of the first three hosts."""
    one, *others = site.hosts[:3]
    tokens = one.init(*disk_of(one, size), "--no-controller", *QUICK)
    for host, token, zone in zip(others, tokens, ("z2", "z3"), strict=True):
        host.join(token, zone, *disk_of(host, size))
    one.run(*APPLY)
    checker = Checker(site.client, one.credentials(), [host.endpoint for host in site.hosts[:3]])
    checker.store_first()
    return checker


@contextmanager
def filled(host: Host, left_share: float = 0.0) -> Iterator[None]:
    """Another program fills the host's disk, and deletes its file afterwards."""
    ballast = host.folder / "sdb" / "ballast"
    usage = shutil.disk_usage(ballast.parent)
    with ballast.open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, usage.free - max(4 << 20, int(left_share * usage.total)))
    until(lambda: any(d["full"] for d in host.json("status")["devices"] if d["node"] == host.address))
    yield
    ballast.unlink()


@pytest.mark.parametrize("trouble", ["none", "latency", "partition", "full_disk"])
def test_add_replace_restart_and_remove_under_load(trouble: str, tmp_path: Path) -> None:
    """Every acknowledged write is there after a node was added, the first one replaced, all restarted and one removed."""
    if trouble == "latency" and not (shutil.which("wirefilter") and Path("/dev/net/tun").exists()):
        pytest.skip("needs wirefilter (Debian's package vde2) and /dev/net/tun")
    size = "1g" if trouble == "full_disk" else ""
    with open_site(tmp_path, 5) as site:
        one, two, three, four, five = site.hosts
        if trouble == "latency":
            site.delay(300)

        def approve(*words: str) -> None:
            """The third node is cut off or full while the change is approved and data starts to move."""
            with site.partition(three) if trouble == "partition" else filled(three) if size else nullcontext():
                checker.until_written()
                four.run(*words, "--yes")
                checker.until_written()
            four.run(*words, "--yes", "--wait")
            four.until_well()

        checker = three_nodes(site, size)
        with checker.load():
            four.join(two.json("node", "token")["token"], "z4", *disk_of(four, size))
            approve("node", "apply")

            one.kill()
            checker.endpoints = [two.endpoint, three.endpoint, four.endpoint]
            checker.until_written()
            assert "without it" in two.run("node", "may-stop", code=3)
            new = one.reinstalled() if trouble in ("none", "partition") else five
            new.join(*tokens_in(two.run("node", "replace", "n1")), "z1", *disk_of(new, size))
            two.run(*APPLY)

            for host in (two, three, four, new):
                host.run("node", "may-stop", "--wait", "300")
                checker.endpoints = [other.endpoint for other in (two, three, four, new) if other is not host]
                host.run("node", "restart")
            four.until_well()

            assert "still holds data" in four.run("node", "leave", "n2", "--yes", code=1)
            approve("node", "drain", "n2")
            checker.endpoints = [three.endpoint, four.endpoint, new.endpoint]
            two.run("node", "leave", "n2", "--yes")
            until(lambda: not two.pid())
            four.run(*APPLY)
        assert "has left its cluster" in two.run("node", "run", code=2)
        assert [node["node"] for node in new.json("node", "list")["nodes"]] == ["n3", "n4", "n5"]
        new.run("node", "may-stop", "n3", "--wait", "300")
        three.kill()  # none of the first three machines is left
        checker.verify(new.endpoint)


def test_a_full_cluster_can_grow(tmp_path: Path) -> None:
    """The list of nodes can be changed while every disk refuses clients' data."""
    with open_site(tmp_path, 4) as site:
        one, two, three, four = site.hosts
        checker = three_nodes(site, "1g")
        with filled(one, 0.08), filled(two, 0.08), filled(three, 0.08):
            with pytest.raises(ClientError):
                checker.call(one.endpoint, lambda s3: s3.put_object(Bucket=BUCKET, Key="more", Body=b"x"))
            four.join(two.json("node", "token")["token"], "z4", *disk_of(four, "1g"))
            four.run(*APPLY)
        checker.verify(four.endpoint)


def test_disks_come_and_go_and_a_node_dies_during_a_move(tmp_path: Path) -> None:
    """Disks are added, replaced and removed; a node that dies in a move can be given up, and stops if it comes back."""
    with open_site(tmp_path, 4) as site:
        one, two, three, four = site.hosts
        checker = three_nodes(site)
        with checker.load():
            two.run("node", "add-disk", two.disk("sdc"), "--allow-folders")
            two.run(*APPLY)
            one.run("node", "drain", "n2", "--disk", "sdb-1", "--yes", "--wait")
            one.run("node", "leave", "n2", "--disk", "sdb-1", "--yes", "--wait")

            three.kill()
            shutil.rmtree(three.folder / "sdb", ignore_errors=True)
            three.run("node", "start")
            assert not any((three.folder / "sdb").iterdir())
            three.run("node", "replace-disk", "sdb-2", three.disk("sdd"))
            three.until_well()

            four.join(two.json("node", "token")["token"], "z4", four.disk())
            one.run("node", "apply", "--yes", "--rate", "1kB/s")
            four.kill()
            assert "--dead" in one.run("node", "leave", "n4", "--yes", code=1)
            one.run("node", "leave", "n4", "--dead", "--yes", "--wait", "--rate", "100MB/s")
            assert "has left its cluster" in four.run("node", "run") + four.run("node", "run", code=2)
        one.run("node", "may-stop", "--wait", "300")
        one.kill()
        checker.verify(three.endpoint)


def test_a_one_machine_cluster_becomes_three_machines(make_cluster: ClusterFactory, tmp_path: Path) -> None:
    """Its objects, users and edited settings are on the new machines after one approval."""
    with open_site(tmp_path, 3) as site:
        one, two, three = site.hosts
        cluster = make_cluster("--devices-per-zone", "1", "--workers", "1", xen=True)
        before = Checker(None, cluster.credentials, [cluster.endpoint])
        before.store_first()
        place = ("--address", one.address, "--zone", "z1")
        assert "is in use" in one.run("node", "init", *place, "--from", cluster.data, code=1)
        cluster.stop()
        one.state = cluster.data
        with (one.state / "config" / "daemons.toml").open("a") as file:
            file.write("replicator_move_s = 3\nreplicator_interval_s = 2\n")
        tokens = one.init("--from", one.state, "--port", "8080")
        assert "belongs to a node" in one.run("up", "--data", one.state, code=1)
        until(lambda: one.json("pool", "list"))
        two.join(tokens[0], "z2", two.disk())
        three.join(tokens[1], "z3", three.disk())
        assert "replicator_move_s = 3" in (three.folder / "node.toml").read_text()
        assert "in 2 steps" in one.run(*APPLY)
        one.run("node", "may-stop", "--wait", "300")
        one.run("node", "stop")
        after = Checker(site.client, one.credentials(), [])
        after.acknowledged = before.acknowledged
        after.verify(two.endpoint)

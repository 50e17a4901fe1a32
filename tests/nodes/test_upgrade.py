"""Earlier releases and this version in one cluster, under load: forward, back, and forward for good."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from ringstead.processes.life import READY_LINE, READY_VARIABLE
from ringstead.settings.cluster_key import write_private
from storage_node.device.reads.reader import LocalReader
from storage_node.wire.operations import ListEntries, Space
from tests.nodes.checker import BUCKET, Checker
from tests.nodes.features import Features
from tests.nodes.site import QUICK, Host, open_site, until
from tests.support.releases import FIRST_RELEASE, LAST_RELEASE, SECOND_RELEASE, THIRD_RELEASE, source_of
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(3600)]
NEW = Path(__file__).parents[2]
CONFIG = ("--config", "proxy.toml")
CREATE_POLICY = ("storage-policy", "create", "coded", "--ec", "2+1", "--default")


def formats(host: Host) -> list[tuple[str, int]]:
    """The state and the format of each device."""
    return [(device["state"], device["format"]) for device in host.json("upgrade", "status")["devices"]]


def holds_fragments(disk: Path) -> bool:
    with closing(LocalReader(disk)) as reader:
        return bool(reader.read(ListEntries(Space.FRAGMENT, b"", None, 1)).entries)


def test_joined_nodes_are_upgraded_from_the_last_release(tmp_path: Path) -> None:
    """While nodes go forward and back, each reads what the others wrote and changed, and loses nothing."""
    upgrade_joined_nodes(tmp_path, LAST_RELEASE, 4)


@full_size_only
def test_joined_nodes_are_upgraded_from_release_0_3(tmp_path: Path) -> None:
    """They skip a release."""
    upgrade_joined_nodes(tmp_path, THIRD_RELEASE, 3)


@full_size_only
def test_joined_nodes_are_upgraded_from_release_0_2(tmp_path: Path) -> None:
    """They skip two releases, and policies wait for `finish`."""
    upgrade_joined_nodes(tmp_path, SECOND_RELEASE, 2)


def upgrade_joined_nodes(tmp_path: Path, release: str, old_format: int) -> None:
    """Upgrade three nodes of a release under load, take one of them back and forward again, and finish."""
    old = source_of(release, tmp_path / "old")
    with open_site(tmp_path, 3) as site:
        one, two, three = hosts = site.hosts
        for host in hosts:
            host.source = old
        tokens = one.init(one.disk(), *QUICK)
        two.join(tokens[0], "z2", two.disk())
        three.join(tokens[1], "z3", three.disk())
        one.run("node", "apply", "--yes", "--wait")
        assert list((old / "proxy" / "__pycache__").glob("server.*")), "the proxies do not run the release"
        one.run("flavor", "create", "kept", "--memory", "1G", "--vcpus", "1", "--disk", "1G")
        checker = Checker(site.client, one.credentials(), [host.endpoint for host in hosts])
        checker.store_first()
        features = Features(checker, site)
        features.write(one, two, three)

        def restart(host: Host, source: Path | None, *, new_disk: bool = False) -> None:
            """As the manual says."""
            host.run("node", "may-stop", "--wait", "300")
            checker.endpoints = [other.endpoint for other in hosts if other is not host]
            host.run("node", "stop")
            checker.until_written(3)
            if source is not None:
                host.run("upgrade", "rollback")
            if new_disk:
                (host.folder / "sdb" / "device.json").unlink()
            host.source = source
            if new_disk:
                host.run("node", "replace-disk", "sdb-1", host.disk("sdc"))
            host.run("node", "start")
            checker.endpoints = [other.endpoint for other in hosts]
            checker.until_written(6)

        with checker.load():
            restart(three, None)
            features.change(three, one)
            features.write(one, three, two)
            restart(two, None, new_disk=True)
            assert formats(two) == [(state, old_format) for state in ("not upgraded", "upgraded", "upgraded")]
            assert f"first upgrade {one.address}" in two.run("upgrade", "finish", code=1)
            features.write(two, one, three)
            restart(three, old)  # not the first node: its controller's database does not go back
            features.verify()
            restart(one, None)
            restart(three, None)
            assert "upgrade finish" in one.run("key", "cluster", "rotate", code=1)
            assert not any((host.state / "tls" / "nodes.json").exists() for host in hosts)
            for host in hosts:
                if old_format == 2:
                    assert "ringstead upgrade finish" in host.run(*CREATE_POLICY, code=1)
                host.run("upgrade", "finish")
                checker.until_written(3)
            until(lambda: all(host.json("key", "cluster", "status")["has_own_keys"] for host in hosts))
            checker.until_written(3)
        assert formats(one) == [("upgraded", 5)] * 3
        one.until_well()
        one.run(*CREATE_POLICY)
        features.write_coded(two)
        features.change(*hosts)
        assert all(map(holds_fragments, (one.folder / "sdb", two.folder / "sdc", three.folder / "sdb")))
        features.verify()
        assert "kept" in one.run("flavor", "list")
        checker.verify(three.endpoint)


def documented_files() -> Iterator[tuple[str, str]]:
    """The settings files of the manual, by name."""
    page = (NEW / "docs/operation/services.md").read_text()
    for name, text in re.findall(r"^    # (\w+\.toml)\n((?:    .+\n)+)", page, re.MULTILINE):
        yield name, textwrap.dedent(text)


def command(host: Host, tree: Path, *words: str) -> list[str]:
    """`ringstead WORDS` of the version in `tree`."""
    inside = ["nsenter", f"--net=/run/netns/{host.namespace}", "env", "-C", str(host.folder), f"PYTHONPATH={tree}"]
    return [*inside, sys.executable, "-m", "ringstead", *words]


def serve(host: Host, tree: Path, stack: ExitStack) -> None:
    """Start a machine's three services; closing the stack stops them."""
    for service in ("storage", "daemons", "proxy"):
        ready, passed = os.pipe()
        with (host.folder / f"{service}.log").open("ab") as log, os.fdopen(ready, "rb") as pipe:
            words = command(host, tree, "serve", service, "--config", f"{service}.toml")
            process = subprocess.Popen(
                words, pass_fds=[passed], env={**os.environ, READY_VARIABLE: str(passed)}, stderr=log
            )
            stack.enter_context(process)
            stack.callback(process.terminate)
            os.close(passed)
            assert pipe.readline() == READY_LINE, Path(log.name).read_text()


def set_up(hosts: list[Host], old: Path) -> None:
    """Key, ring and settings, as the manual has them."""
    devices = [word for zone, host in enumerate(hosts, 1) for word in (f"r1z{zone}-{host.address}:6200/sdb", "100")]
    for words in (["create", "8", "3", "1"], ["add", *devices], ["rebalance"]):
        subprocess.run(command(hosts[0], old, "ring", "--file", "ring.toml", *words), check=True)
    for number, host in enumerate(hosts, 1):
        write_private(host.folder / "cluster.key", "5a" * 32)
        (host.folder / "cluster.ring").write_bytes((hosts[0].folder / "ring.ring").read_bytes())
        for name, text in documented_files():
            own = text.replace("192.0.2.11", host.address).replace("/srv/ringstead", "devices")
            (host.folder / name).write_text(re.sub(r"(writer = \d*)1\n", rf"\g<1>{number}\n", own))


@full_size_only
def test_rolling_upgrade_and_downgrade_under_load(tmp_path: Path) -> None:
    """From release 0.1, no acknowledged write is lost in either direction, and versioning waits for `upgrade finish`."""
    old = source_of(FIRST_RELEASE, tmp_path / "old")
    with open_site(tmp_path, 3) as site, ExitStack() as stack:
        hosts, first = site.hosts, site.hosts[0]
        set_up(hosts, old)
        running = {host: stack.enter_context(ExitStack()) for host in hosts}
        for host in hosts:
            serve(host, old, running[host])
        keys = {"AWS_ACCESS_KEY_ID": "A" * 20, "AWS_SECRET_ACCESS_KEY": "s" * 40}
        add = command(first, old, "user", "add", "photos:alice", "--access-key", "A" * 20, *CONFIG)
        first.run("node", "may-stop", "--wait", "300", *CONFIG)
        subprocess.run(add, env={**os.environ, "RINGSTEAD_SECRET_KEY": "s" * 40}, check=True)
        endpoints = {host: f"http://{host.address}:8080" for host in hosts}
        checker = Checker(site.client, keys, list(endpoints.values()))
        checker.store_first()

        def enable_versioning() -> None:
            wanted = {"Bucket": BUCKET, "VersioningConfiguration": {"Status": "Enabled"}}
            checker.call(endpoints[first], lambda s3: s3.put_bucket_versioning(**wanted))

        def roll(tree: Path, some: list[Host]) -> None:
            for host in some:
                host.run("node", "may-stop", "--wait", "300", *CONFIG)
                checker.endpoints = [endpoints[other] for other in hosts if other is not host]
                checker.until_written(10)
                running[host].close()
                if tree == old:
                    host.run("upgrade", "rollback", *CONFIG)
                serve(host, tree, running[host])
                checker.endpoints = list(endpoints.values())
                checker.until_written()
            states = {device["state"] for device in first.json("upgrade", "status", *CONFIG)["devices"]}
            assert states == {"upgraded", "not upgraded" if tree == old else "upgraded"}

        with checker.load():
            roll(NEW, hosts)
            with pytest.raises(ClientError, match="ringstead upgrade finish"):
                enable_versioning()
            roll(old, [first])
            assert "first upgrade" in first.run("upgrade", "finish", *CONFIG, code=1)
            roll(NEW, [first])
            for host in hosts:
                host.run("upgrade", "finish", *CONFIG)
            enable_versioning()
            checker.until_written()
        running[first].close()
        assert "has format 5" in first.run("upgrade", "rollback", *CONFIG, code=1)
        checker.verify(endpoints[hosts[1]])

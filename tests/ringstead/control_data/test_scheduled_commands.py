"""`ringstead backup control` and `ringstead key recovery`, on real clusters."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Iterator
from contextlib import aclosing
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest
import requests

from proxy.migration.sources import SourceBucket
from proxy.sites.client import RemoteClient
from proxy.sites.transport import HttpTransport
from ringstead.commands.access import with_store
from ringstead.commands.backup_source import KEY_VARIABLE
from ringstead.commands.remote_server import ACCESS_KEY_VARIABLE, SECRET_KEY_VARIABLE
from ringstead.control_data import destinations
from ringstead.control_data.scheduled import machine
from ringstead.control_data.scheduled.records import BackupRecords
from ringstead.errors import RingsteadError, UsageError
from storage_node.timestamp import wall_clock_us
from tests.conftest import ClusterFactory
from tests.ringstead.control_data.test_restore import attempt, run, s3_of
from tests.support.cluster import TestCluster
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

SMALL = ("--zones", "1", "--devices-per-zone", "1", "--workers", "1")


@pytest.fixture(scope="module")
def vault(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestCluster]:
    cluster = TestCluster(tmp_path_factory.mktemp("vault") / "data", *SMALL)
    yield cluster.start()
    cluster.stop()


def control(cluster: TestCluster, *words: object) -> str:
    return run(cluster.data, "backup", "control", *words)


def states(cluster: TestCluster) -> dict[int, str]:
    return {one["number"]: one["state"] for one in json.loads(control(cluster, "list", "--json"))}


def key_in(output: str) -> str:
    return re.search(r"RK1\S+", output)[0]


def test_a_cluster_backs_itself_up_to_a_folder(
    make_cluster: ClusterFactory, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It needs no controller. A missing mount is reported, and only a schedule changes the exit code of `status`."""
    cluster, folder = make_cluster(*SMALL), tmp_path / "backups é"
    until(lambda: "control data: none is scheduled" in attempt(cluster.data, "status", "--strict"), "health")
    for words in (
        ("--to", "backups"),
        ("--to", cluster.data / "in"),
        ("--to", "a/../b"),
        ("--to", "nobody/bucket"),
        (),
    ):
        with pytest.raises(RingsteadError):
            control(cluster, "set", *words)
    for words in (("--every", "0"), ("--every", "6"), ("--keep", -1), ("--keep", 1001), ()):
        with pytest.raises(RingsteadError):
            control(cluster, "set", "--to", folder, *words)
    folder.mkdir()
    key = key_in(control(cluster, "set", "--to", f"{folder}/", "--every", "1h"))
    assert "RK1" not in control(cluster, "set", "--keep", 1)

    def age(ledger):
        return replace(ledger, entries=tuple(replace(one, time_s=one.time_s - 3600) for one in ledger.entries))

    with_store(cluster.data, None, lambda store: BackupRecords(store).change_ledger(age))
    until(lambda: states(cluster) == {2: "good"}, "a scheduled backup")
    assert "1 kept; every 1 h" in run(cluster.data, "status", "--strict")
    until(
        lambda: "ringstead_control_backup_scheduled 1.0" in requests.get(f"{cluster.endpoint}/metrics").text, "metrics"
    )

    folder.rename(tmp_path / "away")
    folder.mkdir()
    with pytest.raises(RingsteadError, match="not mounted"):
        control(cluster, "run")
    assert "backups of control data fail" in run(cluster.data, "status", "--strict", code=3)
    assert not list(folder.iterdir())
    (tmp_path / "away").rename(folder)
    control(cluster, "run")

    monkeypatch.setenv(KEY_VARIABLE, key)
    assert "in force" in run(cluster.data, "key", "recovery", "check")
    with pytest.raises(UsageError, match="--replace"):
        run(cluster.data, "key", "recovery", "create")
    new_key = key_in(run(cluster.data, "key", "recovery", "create", "--replace"))
    with pytest.raises(RingsteadError, match="new backups need"):
        run(cluster.data, "key", "recovery", "check")
    run(cluster.data, "backup", "cluster", tmp_path / "by-hand", "--encrypt")
    run(cluster.data, "restore", folder, "--dry-run")
    monkeypatch.setenv(KEY_VARIABLE, new_key)
    run(cluster.data, "restore", tmp_path / "by-hand", "--dry-run")

    cluster.stop()
    shutil.copytree(cluster.data, tmp_path / "copy", ignore=shutil.ignore_patterns("run"))
    copy = TestCluster(tmp_path / "copy").start()
    try:
        with pytest.raises(UsageError, match="is a copy"):
            control(copy, "run")
        assert "control data" not in run(copy.data, "status")
    finally:
        copy.stop()
    cluster.start()
    assert "stay" in control(cluster, "remove")
    until(lambda: "none is scheduled" in attempt(cluster.data, "status", "--strict"), "health")
    small = [path for path in cluster.data.rglob("*") if path.is_file() and path.stat().st_size < 2**24]
    assert not [path for path in small if key.encode() in path.read_bytes()]


def test_a_bucket_and_the_recovery_key_bring_a_cluster_back(
    make_cluster: ClusterFactory, vault: TestCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its schedule then waits for the operator, and never deletes the earlier backups."""
    cluster = make_cluster(*SMALL, xen=True)
    monkeypatch.setenv(ACCESS_KEY_VARIABLE, vault.credentials["AWS_ACCESS_KEY_ID"])
    monkeypatch.setenv(SECRET_KEY_VARIABLE, vault.credentials["AWS_SECRET_ACCESS_KEY"])
    monkeypatch.setattr(destinations, "RANGE_BYTES", 4096)
    run(cluster.data, "user", "add", "ann")
    run(cluster.data, "server", "list")  # starts the controller
    run(cluster.data, "remote", "add", "vault", vault.endpoint)
    with pytest.raises(UsageError, match="--create"):
        control(cluster, "set", "--to", "vault/safe/site-a")
    said = control(cluster, "set", "--to", "vault/safe/site-a", "--create", "--keep", 1)
    assert "without scheduler" not in said
    control(cluster, "run")
    assert states(cluster) == {2: "good"}
    with pytest.raises(UsageError, match="is backed up to vault"):
        run(cluster.data, "remote", "remove", "vault")
    cluster.kill_all()
    shutil.rmtree(cluster.data)

    monkeypatch.setenv(KEY_VARIABLE, key_in(said))
    source = f"{vault.endpoint}/safe/site-a/"
    run(cluster.data, "restore", source, "--yes", "--only", "files", "--only", "scheduler")
    cluster.start()
    run(cluster.data, "restore", source, "--yes", "--only", "users")
    assert "ann" in run(cluster.data, "user", "list")
    assert "paused after a restore" in control(cluster, "show")
    with pytest.raises(UsageError, match="paused"):
        control(cluster, "run")
    assert "paused" in control(cluster, "set", "--to", "vault/safe/site-a")
    control(cluster, "resume")
    control(cluster, "run")
    assert states(cluster) == {2: "earlier", 4: "good"}
    run(cluster.data, "restore", source, "--dry-run")


def test_a_backup_does_not_fill_the_disk_of_the_controller(
    make_cluster: ClusterFactory, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It fails before it copies the database, and before it writes the archive."""
    cluster, folder = make_cluster(*SMALL, xen=True), tmp_path / "backups"
    folder.mkdir()
    run(cluster.data, "server", "list")  # starts the controller
    control(cluster, "set", "--to", folder)
    usage = shutil.disk_usage(folder)
    for free_bytes in ([machine.SPARE_BYTES], [2**40, machine.SPARE_BYTES]):
        answers = Mock(side_effect=[usage._replace(free=one) for one in free_bytes])
        with monkeypatch.context() as patch:
            patch.setattr(shutil, "disk_usage", answers)
            with pytest.raises(RingsteadError, match=r"has 64.* free, and the backup needs"):
                control(cluster, "run")
        assert answers.call_count == len(free_bytes)


async def test_a_large_backup_goes_to_a_bucket_in_parts(vault: TestCluster, tmp_path: Path) -> None:
    """It is read back in ranges. A dead remote is named."""
    s3_of(vault).create_bucket(Bucket="large")
    keys = vault.credentials["AWS_ACCESS_KEY_ID"], vault.credentials["AWS_SECRET_ACCESS_KEY"]
    server = SourceBucket(vault.endpoint, "large", *keys)
    content = bytes(range(251)) * (destinations.PART_BYTES // 200)
    (source := tmp_path / "source").write_bytes(content)
    async with aclosing(RemoteClient(server, HttpTransport(server), wall_clock_us)) as client:
        bucket = destinations.Bucket(client, "", "vault/large")
        await bucket.put("name", source)
        await bucket.get("name", tmp_path / "copy")
        assert (tmp_path / "copy").read_bytes() == content
        assert await bucket.holds("name", source)
        source.write_bytes(content + b"more")
        assert not await bucket.holds("name", source)
        vault.stop()
        with pytest.raises(destinations.DestinationFailed, match="vault/large: the remote does not answer"):
            await bucket.backups()
        vault.start()

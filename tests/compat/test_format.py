"""Data of an earlier release keeps its format until the operator enables the new one."""

from __future__ import annotations

import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from subprocess import PIPE

import boto3
import pytest
from botocore.exceptions import ClientError

from ring.generations import install
from ring.ring import Ring
from ringstead.cli import cli
from ringstead.one_machine.layout import NODE
from ringstead.services.storage.service import open_device
from ringstead.settings.config import StorageConfig
from ringstead.settings.known_devices import KnownDevices
from scheduler.records.schema import open_database
from storage_node.device.files.old_format import enable_format, enable_format_2, format_of, is_format_1
from storage_node.wire.operations import PutObject
from tests.compat.changes import TAGS, check_changes
from tests.compat.make_sample import CHANGED, Sample
from tests.support.cluster import TestCluster
from tests.support.command_line import call
from tests.support.releases import LAST_RELEASE, SECOND_RELEASE, THIRD_RELEASE, source_of
from tests.support.sizes import full_size_only


def sample(number: int, folder: Path) -> Path:
    """The data directory that a release made."""
    folder.mkdir(exist_ok=True)
    subprocess.run(["tar", "-xf", Path(__file__).parent / str(number) / "data.tar.xz", "-C", folder], check=True)
    subprocess.run(["chmod", "-R", "u+rwX", folder], check=True)
    return next(folder.glob("*/*/cluster.toml")).parent


@pytest.mark.medium
def test_rollback_works_until_the_new_format_is_enabled(tmp_path: Path) -> None:
    """It needs stopped devices, loses no object, and changes nothing once one device has format 2."""
    data = sample(1, tmp_path)
    config, rollback = StorageConfig(devices_dir=data / "devices"), ["upgrade", "rollback", "--data", str(data)]
    first, *_, last = sorted(config.devices_dir.iterdir())
    with closing(open_device(config, first.name)) as device:
        count = device.statistics().object_count
        assert is_format_1(first)
        assert "stop this machine's services" in call(cli, rollback).error
    assert call(cli, rollback).code == 0
    assert not (first / "index").exists()
    with closing(open_device(config, first.name)) as device:
        assert device.statistics().object_count == count > 0
    enable_format_2(last)
    assert "has format 2" in call(cli, rollback).error
    assert (first / "index").exists()


@pytest.mark.medium
def test_rollback_to_release_0_2_works_until_format_3_is_enabled(tmp_path: Path) -> None:
    """Formats 1 and 2 can go back to 0.2 with their index, and only format 1 to 0.1."""
    first, second = sample(1, tmp_path), sample(2, tmp_path / "second")
    assert call(cli, ["upgrade", "rollback", "--data", str(first), "--to", "0.2"]).code == 0
    assert (first / "devices" / "z1d1" / "index").exists()
    rollback = ["upgrade", "rollback", "--data", str(second)]
    assert call(cli, rollback).out.count("is ready for release 0.2") == 3
    assert "has format 2, which release 0.1 can't read" in call(cli, [*rollback, "--to", "0.1"]).error
    enable_format(second / "devices" / "z3d1", 3)
    assert "has format 3, which release 0.2 can't read" in call(cli, rollback).error


@pytest.mark.medium
def test_rollback_is_refused_under_a_balanced_ring(tmp_path: Path) -> None:
    """Disks restored from old copies have format 3 again, but release 0.3 could not load the ring."""
    data = sample(3, tmp_path)
    rollback, ring = ["upgrade", "rollback", "--data", str(data)], Ring.load(data / "cluster.ring")
    assert call(cli, rollback).code == 0
    install(data / "cluster.ring", ring.changed(epoch=ring.epoch + 1, balanced_groups=True))
    assert "version 2 of the ring file, which release 0.3 can't read" in call(cli, rollback).error
    assert call(cli, [*rollback, "--to", "0.4"]).code == 0


@pytest.mark.medium
def test_a_device_of_format_2_keeps_it_without_its_list_of_openings(tmp_path: Path) -> None:
    """It is taken neither for one of release 0.1 nor for a new one."""
    config = StorageConfig(devices_dir=sample(2, tmp_path) / "devices")
    (config.devices_dir / "z1d1" / "openings.json").unlink(missing_ok=True)
    with closing(open_device(config, "z1d1")) as device:
        assert device.format == 2


@pytest.mark.medium
@pytest.mark.parametrize(
    ("number", "finished", "expected"),
    [(1, 0, 2), (2, 0, 2), (2, 1, 5), (2, 2, 5), (3, 0, 3), (3, 2, 3), (3, 3, 5), (4, 2, 4), (4, 3, 5)],
)
def test_an_emptied_disk_follows_the_other_devices(number: int, finished: int, expected: int, tmp_path: Path) -> None:
    """It serves the earlier release as long as most others do."""
    config = StorageConfig(devices_dir=sample(number, tmp_path) / "devices")
    emptied, *others = sorted(config.devices_dir.iterdir())
    shutil.rmtree(emptied)
    for path in others[:finished]:
        enable_format(path)
    open_device(config, emptied.name).close()
    assert format_of(emptied) == expected


@pytest.mark.medium
def test_a_new_cluster_has_format_5(tmp_path: Path) -> None:
    """Its first device has nobody to ask."""
    for name in ("first", "second"):
        with closing(open_device(StorageConfig(devices_dir=tmp_path), name)) as device:
            assert device.format == 5


@pytest.mark.slow
@pytest.mark.parametrize(("release", "number"), [(SECOND_RELEASE, 2), (THIRD_RELEASE, 3), (LAST_RELEASE, 4)])
def test_a_release_opens_a_device_until_it_has_a_newer_format(release: str, number: int, tmp_path: Path) -> None:
    """Its check finds nothing wrong with a new device or an old one that this release has written to. Then it refuses."""
    old, config = source_of(release, tmp_path / "old"), StorageConfig(devices_dir=sample(number, tmp_path) / "devices")
    paths = [config.devices_dir / "z1d1", config.devices_dir / "new"]
    for path in paths:
        with closing(open_device(config, path.name)) as device:
            device.apply([PutObject(bytes(16), b"key", 1, b"", b"data")])
    script = "import sys, storage_node.device.device as d; print([d.Device.open(p).check() for p in sys.argv[1:]])"

    def check() -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [sys.executable, "-c", script, *paths], cwd=old, capture_output=True, text=True, check=False
        )

    assert check().stdout == "[[], []]\n"
    enable_format(paths[0])
    assert "is of format ringstead-device 5" in check().stderr


@pytest.mark.medium
def test_a_format_is_never_lowered(tmp_path: Path) -> None:
    """The `upgrade finish` of an earlier release asks for that release's format."""
    open_device(StorageConfig(devices_dir=tmp_path), "new").close()
    for number in (2, 3, 4):
        enable_format(tmp_path / "new", number)
        assert format_of(tmp_path / "new") == 5


@pytest.mark.medium
def test_the_database_is_copied_before_its_schema_changes(tmp_path: Path) -> None:
    """One private copy with the old schema and the old records stays beside it."""
    path = sample(1, tmp_path) / "scheduler" / "controller.db"
    for _ in range(2):
        open_database(f"sqlite:///{path}").dispose()
    (copy,) = path.parent.glob("*.schema-*")
    assert (copy.name, copy.stat().st_mode & 0o777) == ("controller.db.schema-0003", 0o600)
    with closing(sqlite3.connect(copy)) as old:
        assert old.execute("SELECT version_num, (SELECT count(*) FROM servers) FROM alembic_version").fetchall() == [
            ("0003", 1)
        ]


@full_size_only
@pytest.mark.cluster
def test_finish_enables_the_new_format_in_a_running_cluster(tmp_path: Path) -> None:
    """From format 1, versioning and policies are refused until it was run, and work without a restart afterwards."""
    data = sample(1, tmp_path)
    (data / "cluster.copy").touch()  # a copy takes no ports for its devices; another test may run the same sample
    cluster = TestCluster(data, "--workers", "1").start()
    try:
        keys = cluster.credentials
        session = boto3.Session(keys["AWS_ACCESS_KEY_ID"], keys["AWS_SECRET_ACCESS_KEY"], region_name="us-east-1")
        s3 = session.client("s3", endpoint_url=cluster.endpoint)
        s3.create_bucket(Bucket="later")
        with pytest.raises(ClientError, match="ringstead upgrade finish"):
            s3.put_bucket_versioning(Bucket="later", VersioningConfiguration={"Status": "Enabled"})
        create = ["storage-policy", "create", "pair", "--ec", "2+1", "--data", str(cluster.data)]
        assert "ringstead upgrade finish" in call(cli, create).error
        assert call(cli, ["upgrade", "finish", "--data", str(cluster.data)]).out.count("has format 5") >= 3
        s3.put_bucket_versioning(Bucket="later", VersioningConfiguration={"Status": "Enabled"})
        assert call(cli, create).code == 0
    finally:
        cluster.stop()


@pytest.mark.cluster
def test_the_sample_of_format_4_keeps_its_changes_and_knows_its_devices(tmp_path: Path) -> None:
    """Tags, locks and versions are as they were and can change again. An emptied disk does not become a new device."""
    data = sample(4, tmp_path)
    (data / "cluster.copy").touch()
    known = KnownDevices(data / "cluster.ring", NODE)
    assert [path.name in known for path in (data / "devices").iterdir()] == [True] * 6
    emptied = data / "devices" / "z1d1"
    shutil.rmtree(emptied)
    emptied.mkdir()
    cluster = TestCluster(data, "--workers", "1").start()
    try:
        ask, held = Sample(cluster, 4).ask, {"Bucket": CHANGED, "Key": "held"}
        check_changes(ask, CHANGED)
        assert ask("get_object_tagging", **held)["TagSet"] == TAGS
        ask("put_object_legal_hold", **held, LegalHold={"Status": "OFF"})
        ask("delete_object", **held, VersionId=ask("head_object", **held)["VersionId"])
        assert "Versions" not in ask("list_object_versions", Bucket=CHANGED, Prefix="held")
    finally:
        cluster.stop()
    assert list(emptied.iterdir()) == []


@pytest.mark.cluster
def test_the_last_release_has_the_cluster_back_until_finish(tmp_path: Path) -> None:
    """It reads what this release changed. `finish` waits for its services; then they and its rollback are refused."""
    old, data = source_of(LAST_RELEASE, tmp_path / "old"), tmp_path / "data"
    cluster = TestCluster(data, "--zones", "3", "--devices-per-zone", "1", "--workers", "1")
    rollback, finish = (["upgrade", word, "--data", str(data)] for word in ("rollback", "finish"))
    script = """if True:
        import pathlib, sys, trio
        from ringstead.commands.access import cluster_settings, open_cluster
        async def stay():
            async with open_cluster(cluster_settings(pathlib.Path(sys.argv[1]), None)) as cluster:
                print(sum(replica.client.connected for replica in cluster.replicas.values()), flush=True)
                await trio.to_thread.run_sync(sys.stdin.read)
        trio.run(stay)"""
    old_service = [sys.executable, "-c", script, data]
    try:
        cluster.source = old
        cluster.start().stop()

        cluster.source = None
        cluster.start().ringstead("storage-policy", "create", "narrow", "--ec", "2+1")
        Sample(cluster, 4).fill_changes()
        cluster.stop()
        assert call(cli, rollback).out.count("is ready for release 0.4") == 3

        cluster.source = old
        check_changes(Sample(cluster.start(), 4).ask, CHANGED)
        assert list((old / "proxy" / "__pycache__").glob("server.*")), "the proxy does not run the release"
        cluster.stop()

        cluster.source = None
        cluster.start()
        with subprocess.Popen(old_service, cwd=old, stdin=PIPE, stdout=PIPE) as service:
            assert service.stdout.readline() == b"3\n"
            assert "earlier release" in call(cli, finish).error
            assert {format_of(path) for path in (data / "devices").iterdir()} == {4}
        assert "all devices have format 5" in call(cli, finish).out
        check_changes(Sample(cluster, 5).ask, CHANGED)
        refused = subprocess.run(old_service, cwd=old, input="", capture_output=True, text=True, check=False)
        assert "the server speaks versions 7 to" in refused.stdout + refused.stderr
    finally:
        cluster.stop()
    assert "has format 5, which release 0.4 can't read" in call(cli, rollback).error

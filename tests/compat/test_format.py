"""Data of release 0.1 keeps its format until the operator enables the new one."""

from __future__ import annotations

import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path

import boto3
import pytest
from botocore.exceptions import ClientError

from ringstead.cli import cli
from ringstead.services.storage.service import open_device
from ringstead.settings.config import StorageConfig
from scheduler.records.schema import open_database
from storage_node.device.files.old_format import enable_format_2, is_format_1
from tests.nodes.site import long
from tests.support.cluster import TestCluster
from tests.support.command_line import call


def sample(number: int, folder: Path) -> Path:
    """The data directory that a release made."""
    subprocess.run(["tar", "-xf", Path(__file__).parent / str(number) / "data.tar.xz", "-C", folder], check=True)
    subprocess.run(["chmod", "-R", "u+rwX", folder], check=True)
    return next(folder.glob("*/*/cluster.toml")).parent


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


@pytest.mark.parametrize("name", ["z1d1", "new"])
def test_newer_devices_are_not_held_back(name: str, tmp_path: Path) -> None:
    """Neither a new device nor one of format 2 gets the marker, even without its list of openings."""
    config = StorageConfig(devices_dir=sample(2, tmp_path) / "devices")
    (config.devices_dir / name / "openings.json").unlink(missing_ok=True)
    open_device(config, name).close()
    assert not is_format_1(config.devices_dir / name)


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


@long
@pytest.mark.cluster
def test_finish_enables_the_new_format_in_a_running_cluster(tmp_path: Path) -> None:
    """Versioning is refused with the command's name until it was run, and works without a restart afterwards."""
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
        assert call(cli, ["upgrade", "finish", "--data", str(cluster.data)]).out.count("has format 2") >= 3
        s3.put_bucket_versioning(Bucket="later", VersioningConfiguration={"Status": "Enabled"})
    finally:
        cluster.stop()

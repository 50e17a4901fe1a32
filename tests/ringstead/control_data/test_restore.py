"""`ringstead backup cluster` and `ringstead restore`, on real clusters and databases."""

from __future__ import annotations

import contextlib
import io
import json
import shutil
import sqlite3
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import boto3
import pytest
import requests
import trio
from sqlalchemy import text

from proxy.s3.buckets.inventory import SCHEDULE
from proxy.store.bucket_settings.settings import SWIFT_VERSIONING
from proxy.store.listings.row_table import RowTable
from ringstead.cli import cli
from ringstead.commands.access import Target, open_store
from ringstead.control_data import archive, postgresql
from ringstead.control_data.store_records import read_records
from ringstead.errors import RingsteadError, UsageError
from ringstead.settings.cluster_key import make_cluster_key
from scheduler.sql.database import open_engine
from tests.conftest import ClusterFactory
from tests.support.cluster import TestCluster
from tests.support.postgresql import find_binaries, run_postgresql
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

TAGS = {"TagSet": [{"Key": "team", "Value": "café"}]}
LOCK = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}}
PUBLIC = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::vault/*"}
INVENTORY = {
    "Id": "daily",
    "IsEnabled": True,
    "IncludedObjectVersions": "Current",
    "Schedule": {"Frequency": "Daily"},
    "Destination": {"S3BucketDestination": {"Bucket": "arn:aws:s3:::plain", "Format": "CSV"}},
}


def run(data: Path, *words: object, code: int = 0) -> str:
    with contextlib.redirect_stdout(io.StringIO()) as out:
        assert (cli.main([*map(str, words), "--data", str(data)], standalone_mode=False) or 0) == code, out.getvalue()
    return out.getvalue()


def attempt(data: Path, *words: object) -> str:
    """Empty while the cluster is not ready for it."""
    try:
        return run(data, *words)
    except (RingsteadError, AssertionError, SystemExit):
        return ""


def s3_of(cluster: TestCluster):
    keys = {name.lower(): cluster.credentials[name] for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")}
    return boto3.client("s3", "us-east-1", endpoint_url=cluster.endpoint, **keys)


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestCluster]:
    folder = tmp_path_factory.mktemp("restore")
    cluster = TestCluster(folder / "data", "--zones", "1", "--devices-per-zone", "1", "--workers", "1", xen=True)
    yield cluster.start()
    cluster.stop()


@pytest.fixture(scope="module")
def file(source: TestCluster) -> Path:
    return fill_and_back_up(source)


def fill_and_back_up(source: TestCluster, *, has_inventory: bool = True) -> Path:
    """A backup with a user, quotas, keys, an event target, a storage policy, buckets, a service account and a server."""
    data = source.data
    run(data, "user", "add", "alice", "--project", "photos")
    run(data, "bucket", "quota", "--project", "photos", "--objects", "777")
    run(data, "key", "master", "add")
    run(data, "key", "create", "payroll")
    run(data, "notify", "add", "hook", f"{source.endpoint}/hook")
    run(data, "notify", "alerts", "add", "pager", f"{source.endpoint}/pager", "--no-test")
    run(data, "storage-policy", "create", "single", "--replicas", "1", "--force")
    account, token = source.log_in()
    for address, headers in (
        (f"{account}/kept", {"X-Versions-Enabled": "true"}),
        (account.replace("AUTH_", "SERVICE_"), {"X-Account-Quota-Bytes": "5"}),
        (account.replace("AUTH_", "SERVICE_") + "/images", {}),
    ):
        requests.put(address, headers={"X-Auth-Token": token, **headers}).raise_for_status()
    s3 = s3_of(source)
    s3.create_bucket(Bucket="plain")
    s3.put_bucket_tagging(Bucket="plain", Tagging=TAGS)
    s3.create_bucket(Bucket="vault", ObjectLockEnabledForBucket=True)
    s3.put_object_lock_configuration(Bucket="vault", ObjectLockConfiguration=LOCK)
    s3.put_bucket_policy(Bucket="vault", Policy=json.dumps({"Version": "2012-10-17", "Statement": [PUBLIC]}))
    if has_inventory:  # a daemon writes its reports into `plain` at any time, also after a restore
        s3.put_bucket_inventory_configuration(Bucket="vault", Id="daily", InventoryConfiguration=INVENTORY)
    until(lambda: '"up"' in attempt(data, "host", "list", "--json"), source.logs)  # a pool is up before its hosts
    run(data, "server", "create", "web", "--flavor", "tiny", "--template", "Debian Bookworm 12", "--wait")
    assert "2 users and the scheduler's records" in run(data, "backup", "cluster", data.parent / "backup.tgz")
    return data.parent / "backup.tgz"


def test_a_running_cluster_gets_only_what_it_lacks(source: TestCluster, file: Path) -> None:
    """A removed user returns; newer users, keys and settings stay; nothing happens without consent."""
    data, settings = source.data, source.data / "config" / "proxy-1.toml"
    run(data, "user", "remove", "photos:alice")
    run(data, "user", "add", "bob", "--project", "photos")
    run(data, "key", "create", "newer")
    run(data, "storage-policy", "delete", "single")
    run(data, "storage-policy", "create", "later", "--replicas", "1", "--force")
    run(data, "key", "master", "add")
    master_keys, before = (data / "master.keys").read_text(), settings.read_text()
    settings.write_text(f"{before}access_log = true\n")
    assert "add     users/photos:alice" in run(data, "restore", file, "--dry-run")
    with pytest.raises(UsageError, match="add --yes"):
        run(data, "restore", file)
    with pytest.raises(UsageError, match="stop the controller"):
        run(data, "restore", file, "--replace", "--yes")
    assert "alice" not in run(data, "user", "list")
    assert f"keep    {settings}" in run(data, "restore", file, "--yes")
    assert settings.read_text() != before
    run(data, "restore", file, "--yes", "--replace", "--only", "files", "--only", "users")
    assert (settings.read_text(), (data / "master.keys").read_text()) == (before, master_keys)
    assert all(name in run(data, "user", "list") for name in ("alice", "bob"))
    assert "newer" in run(data, "key", "list")
    assert all(name in run(data, "storage-policy", "list") for name in ("single", "later"))


def test_bucket_settings_are_reset_but_locks_stay(source: TestCluster, file: Path) -> None:
    """--replace brings tags back and removes newer CORS rules, but does not shorten a default retention."""
    data, s3 = source.data, s3_of(source)
    longer = LOCK | {"Rule": {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 9}}}
    s3.delete_bucket_tagging(Bucket="plain")
    s3.put_object_lock_configuration(Bucket="vault", ObjectLockConfiguration=longer)
    s3.put_bucket_cors(
        Bucket="vault", CORSConfiguration={"CORSRules": [{"AllowedOrigins": ["*"], "AllowedMethods": ["GET"]}]}
    )
    assert "buckets/" not in run(data, "restore", file, "--only", "users", "--dry-run")
    assert run(data, "restore", file, "--only", "buckets", "--yes").count("keep    buckets/") == 2
    assert "Restored 2 items" in run(data, "restore", file, "--only", "buckets", "--replace", "--yes")
    assert s3.get_bucket_tagging(Bucket="plain")["TagSet"] == TAGS["TagSet"]
    assert s3.get_object_lock_configuration(Bucket="vault")["ObjectLockConfiguration"] == longer
    with pytest.raises(s3.exceptions.ClientError, match="NoSuchCORSConfiguration"):
        s3.get_bucket_cors(Bucket="vault")
    assert "Nothing is missing" in run(data, "restore", file, "--only", "buckets", "--replace")


def test_one_command_finishes_the_restore_of_one_machine(make_cluster: ClusterFactory) -> None:
    """It brings users and buckets back, and names the bucket that has lost its object."""
    source = make_cluster("--zones", "1", "--devices-per-zone", "1", "--workers", "1", xen=True)
    s3_of(source).create_bucket(Bucket="notes")
    s3_of(source).put_object(Bucket="notes", Key="a", Body=b"lost")
    data, file = source.data, fill_and_back_up(source, has_inventory=False)
    source.stop()
    pool = (data / "xensim").rename(data.parent / "pool")
    shutil.rmtree(data)
    run(data, "restore", file, "--yes", code=3)
    pool.rename(data / "xensim")
    source.start()
    assert "The next step is: Restore them?" in run(data, "finish-restore", file, "--dry-run")
    said = run(data, "finish-restore", file, "--yes")
    listed = [line.split()[:2] for line in said.splitlines() if line.startswith(("bucket", "server"))]
    assert listed == [["bucket", "notes"]]
    assert "Nothing is missing" in run(data, "restore", file)


def test_a_lost_machine_is_rebuilt(make_cluster: ClusterFactory) -> None:
    """From the backup alone: the old password works, all records are back, and they agree with the pool."""
    source = make_cluster("--zones", "1", "--devices-per-zone", "1", "--workers", "1", xen=True)
    data, file = source.data, fill_and_back_up(source)
    source.stop()
    pool = (data / "xensim").rename(data.parent / "pool")
    shutil.rmtree(data)
    assert "Run this again" in run(data, "restore", file, "--yes", code=3)
    pool.rename(data / "xensim")
    source.start()
    until(lambda: attempt(data, "restore", file, "--yes"), source.logs)
    assert "Nothing is missing" in run(data, "restore", file)
    account, token = source.log_in()
    assert requests.put(f"{account}/vault/a", b"back", headers={"X-Auth-Token": token}).status_code == 201
    assert requests.get(f"{source.endpoint}/vault/a").content == b"back"
    assert s3_of(source).head_object(Bucket="vault", Key="a")["ObjectLockMode"] == "GOVERNANCE"
    service = requests.get(account.replace("AUTH_", "SERVICE_"), headers={"X-Auth-Token": token})
    assert (service.text, service.headers["X-Account-Quota-Bytes"]) == ("images\n", "5")
    assert "single" in run(data, "storage-policy", "list")
    assert "payroll" in run(data, "key", "list")
    assert "777" in run(data, "bucket", "quota", "--project", "photos")
    assert "hook" in run(data, "notify", "list")
    assert "pager" in run(data, "notify", "alerts", "list")
    until(lambda: attempt(data, "reconcile"), source.logs)
    assert [one["name"] for one in json.loads(run(data, "server", "list", "--json"))] == ["web"]

    async def names() -> set[str]:
        async with open_store(Target(data).settings()) as store:
            assert SWIFT_VERSIONING in await store.account_metadata(account.rpartition("/")[2])
            assert await RowTable(store.containers, SCHEDULE).count() == 1
            return {one.name for one in await read_records(store)}

    assert trio.run(names) == {one.name for one in archive.loads(file.read_bytes()).records}


def test_bad_backups_change_nothing(source: TestCluster, file: Path, tmp_path: Path) -> None:
    """Damage, odd paths and another cluster's key are refused, and no backup is overwritten or readable by others."""
    good = file.read_bytes()
    backup = archive.loads(good)
    odd = archive.dumps(replace(backup, files=(replace(backup.files[0], path=tmp_path / "a/../b"),)))
    for bad in (b"", b"text", good[:-1], good[:999] + bytes([good[999] ^ 255]) + good[1000:], odd):
        (tmp_path / "bad").write_bytes(bad)
        with pytest.raises(UsageError, match="damaged, cut off"):
            run(tmp_path, "restore", tmp_path / "bad", "--yes")
    make_cluster_key(tmp_path / "cluster.key")
    with pytest.raises(UsageError, match="not the key of the backup's cluster"):
        run(tmp_path, "restore", file, "--yes", "--replace")
    assert {path.name for path in tmp_path.iterdir()} == {"bad", "cluster.key"}
    with pytest.raises(UsageError, match="exists"):
        run(source.data, "backup", "cluster", file)
    assert file.stat().st_mode & 0o777 == 0o600


@pytest.mark.skipif(find_binaries() is None, reason="needs PostgreSQL")
def test_records_move_to_postgresql_and_back(file: Path, tmp_path: Path) -> None:
    """Every row is the same afterwards, and new tasks get new numbers."""

    def rows(image: bytes) -> set[str]:
        (tmp_path / "db").write_bytes(image)
        with contextlib.closing(sqlite3.connect(tmp_path / "db")) as connection:
            return {line for line in connection.iterdump() if line.startswith("INSERT")}

    run(tmp_path, "restore", file, "--yes", "--only", "files")
    with run_postgresql() as server:
        url = server.new_url()
        with (tmp_path / "config" / "controller.toml").open("a") as settings:
            settings.write(f'database = "{url}"\n')
        for options, verb in (((), "add"), ((), "keep"), (("--replace",), "replace")):
            assert f"  {verb} " in run(tmp_path, "restore", file, "--yes", "--only", "scheduler", *options)
        assert rows(postgresql.dump(url)) == rows(archive.loads(file.read_bytes()).scheduler)
        engine = open_engine(url)
        with engine.begin() as connection:
            assert connection.scalar(text("SELECT nextval(pg_get_serial_sequence('tasks', 'id')) > max(id) FROM tasks"))
        engine.dispose()

"""The sample of format 3: its parity, policies, locks and Swift's features mean today what they meant when it was made."""

from __future__ import annotations

import hashlib
import json
import shutil
from contextlib import closing
from pathlib import Path

import boto3
import pytest
import swiftclient
from botocore.exceptions import ClientError

from ring.ring import Ring
from ringstead.cli import cli
from ringstead.one_machine.layout import DataDirectory
from ringstead.services.storage.service import open_device
from ringstead.settings.config import StorageConfig
from storage_node.wire.operations import LIST_ROWS_MAX, ListEntries, Space
from tests.compat.changes import LOCKED_UNTIL
from tests.compat.make_sample import ACCOUNT_ACL
from tests.compat.test_format import sample
from tests.support.cluster import TestCluster
from tests.support.command_line import call


def break_device(path: Path) -> int:
    """Leave a directory that holds no device and is not filled again; -> how many data fragments of 4+2 are lost."""
    with closing(open_device(StorageConfig(devices_dir=path.parent), path.name)) as device:
        hashes = [entry.hash for entry in device.read(ListEntries(Space.FRAGMENT, b"", None, LIST_ROWS_MAX)).entries]
    shutil.rmtree(path)
    path.mkdir()
    (path / "something-else").touch()
    return sum(hash_[2] == 4 and hash_[-1] < 4 for hash_ in hashes)


def check_objects(swift: swiftclient.Connection, data: Path) -> None:
    """Every object of the sample has the bytes that its manifest says."""
    for stored in json.loads((data.parent / "manifest.json").read_text())["objects"]:
        body = swift.get_object(stored["container"], stored["name"])[1]
        assert hashlib.sha256(body).hexdigest() == stored["sha256"], stored["name"]


def check_swift_features(swift: swiftclient.Connection) -> None:
    """Rows, settings and versions, which the objects' bytes don't show."""
    dynamic, inline, static = swift.get_container("links")[1]
    assert dynamic["symlink_path"].endswith("/links/inline")
    assert (static["symlink_etag"], static["symlink_bytes"]) == (inline["hash"], inline["bytes"])
    assert swift.head_container("archived")["x-versions-location"] == "archive"
    versions = swift.get_container("versioned", query_string="versions")[1]
    latest = [(row["name"], row["is_latest"]) for row in versions]
    assert latest == [("restored", False), ("restored", True), ("unlinked", False)]
    assert swift.head_account()["x-account-access-control"] == ACCOUNT_ACL


@pytest.mark.slow
@pytest.mark.cluster
def test_the_sample_gets_balanced_groups_only_after_the_upgrade(tmp_path: Path) -> None:
    """Until then its ring stays one that release 0.3 loads. Every object is whole before, during and after the move."""
    data = sample(3, tmp_path)
    (data / "cluster.copy").touch()  # a copy takes no ports for its devices; another test may run the same sample
    cluster = TestCluster(data, "--workers", "1").start()

    def run(*words: str) -> str:
        answer = call(cli, [*words, "--data", str(data)])
        return answer.out + answer.error

    try:
        url, token = cluster.log_in()
        with closing(swiftclient.Connection(preauthurl=url, preauthtoken=token)) as swift:
            run("rebalance", "start")  # enters the sample's hosts
            assert "nothing moves" in run("rebalance", "watch", "--timeout", "120")
            assert "nothing moves" in run("rebalance", "start")
            assert Ring.load(DataDirectory(data).ring_file).file_version == 1
            assert "`ringstead rebalance start`" in run("upgrade", "finish")
            said = run("rebalance", "start")
            assert "balances the placement groups" in said
            assert "is in force" in said, said
            check_objects(swift, data)
            assert "nothing moves" in run("rebalance", "watch", "--timeout", "120")
            check_objects(swift, data)
        assert Ring.load(DataDirectory(data).ring_file).balanced_groups
        assert "nothing moves" in run("rebalance", "start")
    finally:
        cluster.stop()


@pytest.mark.cluster
def test_the_sample_is_whole_without_two_devices(tmp_path: Path) -> None:
    """Every object is decoded from what is left, and policies, storage classes and the lock are as they were."""
    data = sample(3, tmp_path)
    (data / "cluster.copy").touch()  # a copy takes no ports for its devices; another test may run the same sample
    assert sum(break_device(data / "devices" / name) for name in ("z1d1", "z1d2")) >= 8
    cluster = TestCluster(data, "--workers", "1").start()
    try:
        keys = cluster.credentials
        session = boto3.Session(keys["AWS_ACCESS_KEY_ID"], keys["AWS_SECRET_ACCESS_KEY"], region_name="us-east-1")
        s3 = session.client("s3", endpoint_url=cluster.endpoint)
        url, token = cluster.log_in()
        with closing(swiftclient.Connection(preauthurl=url, preauthtoken=token)) as swift:
            check_objects(swift, data)
            assert swift.head_container("coded")["x-storage-policy"] == "wide"
            check_swift_features(swift)
        assert s3.head_object(Bucket="coded", Key="encrypted")["ServerSideEncryption"] == "AES256"
        classes = {row["Key"]: row["StorageClass"] for row in s3.list_objects_v2(Bucket="coded")["Contents"]}
        assert (classes["narrow"], classes["padded"]) == ("STANDARD_IA", "STANDARD")
        locked = s3.head_object(Bucket="locked", Key="kept")
        assert locked["ObjectLockRetainUntilDate"] == LOCKED_UNTIL
        with pytest.raises(ClientError, match="AccessDenied"):
            s3.delete_object(Bucket="locked", Key="kept", VersionId=locked["VersionId"])
        policies = json.loads(call(cli, ["storage-policy", "list", "--json", "--data", str(data)]).out)
        layouts = {policy["name"]: policy["layout"] for policy in policies}
        assert layouts == {"default": "3 replicas", "narrow": "2+1", "triple": "3 replicas", "wide": "4+2"}
        assert [policy["name"] for policy in policies if policy["default"]] == ["wide"]
    finally:
        cluster.stop()

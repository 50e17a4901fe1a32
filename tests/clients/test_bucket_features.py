"""Versions, locks, lifecycle rules, policies and encryption, through the clients that people use.

These clients are slow to start, so most tests run only at full size.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import requests

from tests.clients.conftest import digest_tree, program
from tests.support.cluster import TestCluster
from tests.support.minio import s3_client
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900)]
Run = Callable[..., str]
HERE = Path(__file__).parent
LOCK = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}}
ENCRYPTION = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}
LIFECYCLE = {"Rules": [{"ID": "month", "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 30}}]}


@pytest.fixture
def s3(cluster: TestCluster) -> Any:
    keys = cluster.credentials
    return s3_client(cluster.endpoint, keys["AWS_ACCESS_KEY_ID"], keys["AWS_SECRET_ACCESS_KEY"])


@pytest.fixture
def files(tmp_path: Path) -> Path:
    """A folder with the files `small` and `large`, which most clients upload in parts."""
    (folder := tmp_path / "files").mkdir()
    (folder / "small").write_text("first")
    (folder / "large").write_bytes(os.urandom(17 * 1024**2))
    return folder


@pytest.fixture
def mc(run: Run, cluster: TestCluster, monkeypatch: pytest.MonkeyPatch) -> Run:
    """MinIO's client, which knows the cluster as `rs`."""
    for name in ("MC_UPDATE", "MINIO_UPDATE"):
        monkeypatch.setenv(name, "off")
    found = shutil.which("mc")
    if found is None or b"MinIO" not in subprocess.run([found, "--version"], capture_output=True, check=False).stdout:
        pytest.skip("MinIO's mc is not installed (conda-forge has it as minio-client)")
    keys = "{AWS_ACCESS_KEY_ID}:{AWS_SECRET_ACCESS_KEY}".format_map(cluster.credentials)
    monkeypatch.setenv("MC_HOST_rs", cluster.endpoint.replace("://", f"://{keys}@"))
    return partial(run, found)


def anonymous(cluster: TestCluster, path: str) -> requests.Response:
    return requests.get(f"{cluster.endpoint}/{path}", timeout=60)


def policy(bucket: str, effect: str, action: str) -> str:
    statement = {"Effect": effect, "Principal": "*", "Action": action, "Resource": f"arn:aws:s3:::{bucket}/*"}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def test_mc_ready(mc: Run) -> None:
    """`mc ready` reports the cluster as ready, for writes and for reads."""
    assert "is ready" in mc("ready", "rs")
    assert "is ready" in mc("ready", "--cluster-read", "rs")


def test_mc_extensions(mc: Run, s3: Any, bucket_name: str, tmp_path: Path) -> None:
    """mc finds objects by metadata and tags and removes a full bucket; its other extensions fail and change nothing."""
    bucket, folder = f"rs/{bucket_name}", tmp_path / "folder"
    folder.mkdir()
    (folder / "a.zip").write_text("text")
    mc("mb", "--with-versioning", bucket)
    for _ in range(2):
        mc("mirror", "--preserve", "--overwrite", str(folder), bucket)
    mc("cp", "--attr", "shade_2x=dark red", "--tags", "team=a b", str(folder / "a.zip"), f"{bucket}/marked")
    for wanted in (("--metadata", "shade_2x=dark red"), ("--tags", "team=a b"), ("--versions", "--tags", "team=a")):
        assert [line.split()[0] for line in mc("find", bucket, *wanted).splitlines()] == [f"{bucket}/marked"]
    for words, named in (
        (("rm", "--force", "--purge", f"{bucket}/marked"), "x-minio-force-delete"),
        (("version", "enable", "--excluded-prefixes", "tmp/", bucket), "ExcludedPrefixes"),
        (("version", "enable", "--exclude-folders", bucket), "ExcludeFolders"),
        (("ls", "--zip", f"{bucket}/a.zip/"), "x-minio-extract"),
        (("cat", "--zip", f"{bucket}/a.zip/inner"), "x-minio-extract"),
        (("cp", "--attr", "snowball-auto-extract=true", str(folder / "a.zip"), f"{bucket}/tar"), "auto-extract"),
        (("ilm", "rule", "add", "--expire-days", "1", "--expire-all-object-versions", bucket), "AllVersions"),
        (("quota", "set", "--size", "1G", bucket), "admin API"),
    ):
        with pytest.raises(AssertionError, match=f"{named} .*is not implemented"):
            mc(*words)
    assert "not supported" in mc("watch", "--json", bucket)
    assert len(mc("ls", "--versions", bucket).splitlines()) == 2
    mc("rm", "--versions", "--force", f"{bucket}/marked")
    assert [one["Key"] for one in s3.list_object_versions(Bucket=bucket_name)["Versions"]] == ["a.zip"]
    mc("rb", "--force", bucket)
    assert bucket_name not in mc("ls", "rs")


@full_size_only
def test_mc(mc: Run, cluster: TestCluster, bucket_name: str, files: Path, tmp_path: Path) -> None:
    """mc sets and shows each feature, undoes a deletion, and is stopped by locks."""
    bucket = f"rs/{bucket_name}"
    small = f"{bucket}/small"
    mc("mb", "--with-lock", bucket)
    mc("version", "enable", bucket)
    mc("ilm", "rule", "add", "--expire-days", "30", "--prefix", "s", bucket)
    mc("ilm", "rule", "add", "--noncurrent-expire-days", "7", "--expire-delete-marker", bucket)
    mc("anonymous", "set", "download", bucket)
    mc("encrypt", "set", "sse-s3", bucket)
    mc("retention", "set", "--default", "governance", "1d", bucket)
    assert len(json.loads(mc("ilm", "rule", "export", bucket))["Rules"]) == 2
    assert "download" in mc("anonymous", "get", bucket)
    assert "sse-s3" in mc("encrypt", "info", bucket)
    assert "Enabled" in mc("stat", bucket)
    mc("mirror", str(files), bucket)
    mc("mirror", bucket, str(tmp_path / "back"))
    assert digest_tree(tmp_path / "back") == digest_tree(files)
    shown = json.loads(mc("stat", "--json", small))
    assert shown["metadata"]["X-Amz-Server-Side-Encryption"] == "AES256"
    assert shown["expiration"]
    mc("rm", small)
    assert len(mc("ls", "--versions", small).splitlines()) == 2
    mc("undo", small)
    assert anonymous(cluster, f"{bucket_name}/small").text == "first"
    mc("tag", "set", small, "a=b")
    mc("retention", "set", "governance", "2d", small)
    assert "GOVERNANCE" in mc("retention", "info", small)
    mc("legalhold", "set", small)
    with pytest.raises(AssertionError, match="legal hold"):
        mc("rm", "--bypass", "--version-id", shown["versionID"], small)
    mc("legalhold", "clear", small)
    mc("retention", "clear", small)
    secret = ("--enc-c", f"{bucket}/secret={'ab' * 32}")
    mc("cp", *secret, str(files / "large"), f"{bucket}/secret")
    mc("cp", *secret, f"{bucket}/secret", str(tmp_path / "secret"))
    assert (tmp_path / "secret").read_bytes() == (files / "large").read_bytes()
    mc("rm", "--recursive", "--force", "--versions", "--bypass", bucket)
    mc("rb", bucket)


@full_size_only
def test_awscli(run: Run, cluster: TestCluster, bucket_name: str, files: Path, tmp_path: Path) -> None:
    """The AWS command line sets each feature, and its uploads follow them."""
    aws = program("aws")

    def api(operation: str, *words: str) -> Any:
        return json.loads(run(aws, "s3api", operation, "--bucket", bucket_name, *words) or "{}")

    api("create-bucket", "--object-lock-enabled-for-bucket")
    api("put-bucket-lifecycle-configuration", "--lifecycle-configuration", json.dumps(LIFECYCLE))
    api("put-bucket-policy", "--policy", policy(bucket_name, "Allow", "s3:GetObject"))
    api("put-object-lock-configuration", "--object-lock-configuration", json.dumps(LOCK))
    api("put-bucket-encryption", "--server-side-encryption-configuration", json.dumps(ENCRYPTION))
    run(aws, "s3", "sync", str(files), f"s3://{bucket_name}")
    assert anonymous(cluster, f"{bucket_name}/small").text == "first"
    head = api("head-object", "--key", "large")
    assert (head["ServerSideEncryption"], "month" in head["Expiration"]) == ("AES256", True)
    run(aws, "s3", "rm", "--recursive", f"s3://{bucket_name}")
    version = ("--key", "large", "--version-id", head["VersionId"])
    with pytest.raises(AssertionError, match="AccessDenied"):
        api("delete-object", *version)
    api("get-object", *version, str(tmp_path / "back"))
    assert (tmp_path / "back").read_bytes() == (files / "large").read_bytes()


@full_size_only
def test_rclone(run: Run, s3: Any, cluster: TestCluster, bucket_name: str, files: Path) -> None:
    """rclone enables versioning, uploads with encryption, reads old versions, and removes all but a held one."""
    rclone = partial(run, program("rclone"), "--retries=1", "--s3-upload-cutoff=5M")
    remote = f":s3,provider=Other,env_auth=true,endpoint='{cluster.endpoint}',region=us-east-1:{bucket_name}"
    rclone("mkdir", remote)
    assert "Enabled" in rclone("backend", "versioning", remote, "Enabled")
    s3.put_object_lock_configuration(Bucket=bucket_name, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"})
    s3.put_bucket_lifecycle_configuration(Bucket=bucket_name, LifecycleConfiguration=LIFECYCLE)
    s3.put_bucket_policy(Bucket=bucket_name, Policy=policy(bucket_name, "Allow", "s3:GetObject"))
    for text in ("first", "second"):
        (files / "small").write_text(text)
        rclone("sync", "--s3-server-side-encryption=AES256", str(files), remote)
    rclone("check", str(files), remote)
    assert s3.head_object(Bucket=bucket_name, Key="large")["ServerSideEncryption"] == "AES256"
    assert rclone("cat", "--s3-versions", "--include", "small-v*", remote) == "first"
    s3.put_object_legal_hold(Bucket=bucket_name, Key="small", LegalHold={"Status": "ON"})
    rclone("delete", remote)
    with pytest.raises(AssertionError, match="legal hold"):
        rclone("backend", "cleanup-hidden", remote)
    assert [row["Size"] for row in s3.list_object_versions(Bucket=bucket_name)["Versions"]] == [len("second")]


@full_size_only
def test_restic(
    run: Run,
    s3: Any,
    cluster: TestCluster,
    bucket_name: str,
    files: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """restic backs up, prunes, checks and restores in a locked, encrypted bucket with rules and a policy."""
    restic = partial(run, program("restic"), "--no-cache", "--repo", f"s3:{cluster.endpoint}/{bucket_name}")
    monkeypatch.setenv("RESTIC_PASSWORD", "password")
    s3.create_bucket(Bucket=bucket_name, ObjectLockEnabledForBucket=True)
    s3.put_bucket_lifecycle_configuration(Bucket=bucket_name, LifecycleConfiguration=LIFECYCLE)
    s3.put_bucket_policy(Bucket=bucket_name, Policy=policy(bucket_name, "Deny", "s3:DeleteObjectVersion"))
    s3.put_object_lock_configuration(Bucket=bucket_name, ObjectLockConfiguration=LOCK)
    s3.put_bucket_encryption(Bucket=bucket_name, ServerSideEncryptionConfiguration=ENCRYPTION)
    restic("init")
    for text in ("first", "second"):
        (files / "small").write_text(text)
        restic("backup", ".", cwd=files)
    restic("forget", "--keep-last", "1", "--prune")
    restic("check", "--read-data")
    restic("restore", "latest", "--target", str(tmp_path / "back"))
    assert digest_tree(tmp_path / "back") == digest_tree(files)
    snapshots = s3.list_object_versions(Bucket=bucket_name, Prefix="snapshots/")
    assert (len(snapshots["Versions"]), len(snapshots["DeleteMarkers"])) == (2, 1)


@full_size_only
def test_aws_sdk_for_javascript(run: Run, bucket_name: str) -> None:
    """The assertions in `aws_js/session.mjs` hold."""
    if not (HERE / "aws_js/node_modules").exists():
        pytest.skip("the SDK is not installed (`npm ci` in tests/clients/aws_js)")
    assert run(program("node"), str(HERE / "aws_js/session.mjs"), bucket_name).endswith("done\n")


@full_size_only
def test_aws_sdk_for_java(run: Run, bucket_name: str) -> None:
    """The assertions in `aws_java/Session.java` hold."""
    jars = HERE / "aws_java/target/dependency"
    if not jars.exists():
        pytest.skip("the SDK is not installed (`mvn dependency:copy-dependencies` in tests/clients/aws_java)")
    java = (program("java"), "-XX:TieredStopAtLevel=1", "-cp", f"{jars}/*")
    assert run(*java, str(HERE / "aws_java/Session.java"), bucket_name).endswith("done\n")

"""Where a real MinIO differs from Ringstead: hidden keys, odd parts, policies, rules and quotas."""

from __future__ import annotations

import json
import os
import subprocess
import threading
from pathlib import Path
from typing import Any

import pytest
import requests

from ringstead.commands.imports.endpoints import Endpoint, Keys, Retries
from ringstead.commands.imports.minio.admin import refuses_like_minio
from tests.ringstead.commands.imports.conftest import Move, refusal
from tests.ringstead.commands.imports.workload import LAYOUTS, put_parts, served
from tests.support.cluster import TestCluster
from tests.support.minio import KEYS, Minio
from tests.support.sizes import full_size_only
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


def topics(result: dict[str, Any]) -> set[str]:
    return {warning["accept"] for warning in result["warnings"]}


def mc(minio: Minio, *words: str) -> None:
    settings = {"MC_HOST_old": f"http://{':'.join(KEYS.values())}@127.0.0.1:{minio.port}", "PATH": os.environ["PATH"]}
    subprocess.run(["mc", "-C", minio.keys_file.with_name("mc"), *words], env=settings, check=True, capture_output=True)


@pytest.mark.parametrize("versioned", [False, pytest.param(True, marks=full_size_only)])
def test_hidden_keys_without_the_admin_api(move: Move, minio: Minio, tmp_path: Path, versioned: bool) -> None:
    """The import warns, keeps copies that became hidden, and takes keys from a list or a drive."""
    move.old.create_bucket(Bucket=move.bucket)
    if versioned:
        move.old.put_bucket_versioning(Bucket=move.bucket, VersioningConfiguration={"Status": "Enabled"})
    move.line.harm = lambda method, path, body: 403 if "inspect-data" in path else body
    move.old.put_object(**move.at("a/early"), Body=b"early")
    move.result()
    for key in ("a", "a/nämed", "a/nämed", "a/b\\c/d"):
        move.old.put_object(**move.at(key), Body=key.encode())
    (tmp_path / "keys").write_text(f"{move.bucket}/a/nämed\r\n\r\n{move.bucket}/typo", encoding="utf-16")
    listed = move.result("--delete", "--key-list", str(tmp_path / "keys"))
    assert (listed["copied"], listed["deleted"], "hidden-keys" in topics(listed)) == (2, 0, True)
    assert "'typo': named in --key-list" in str(listed["warnings"])
    assert "name a drive of MinIO" in move.run("--from-drive", str(tmp_path)).error
    searched = move.result("--from-drive", str(minio.keys_file.with_name("drive")))
    assert (searched["same"], "hidden-keys" in topics(searched)) == (4 + versioned, False)
    assert (move.read("a/early"), move.read("a/b\\c/d")) == (b"early", b"a/b\\c/d")


@pytest.mark.parametrize(
    "more",
    [{"ChecksumAlgorithm": "CRC32"}, pytest.param({"ServerSideEncryption": "AES256"}, marks=full_size_only)],
    ids=["checksums", "encrypted"],
)
def test_odd_parts(move: Move, more: dict[str, str]) -> None:
    """Objects with empty parts or skipped numbers keep their bytes, checksum and ETag."""
    move.old.create_bucket(Bucket=move.bucket)
    places = [move.at(str(index)) for index in range(len(LAYOUTS))]
    for place, sizes in zip(places, LAYOUTS, strict=True):
        put_parts(move.old, place, {number: os.urandom(size) for number, size in sizes.items()}, **more)
    assert topics(move.result()) == {"cors", "users"}
    for place in places:
        there, here = (client.get_object(**place, ChecksumMode="ENABLED") for client in (move.old, move.new))
        assert (here["Body"].read() == there["Body"].read(), here.get("ChecksumCRC32")) == (
            True,
            there.get("ChecksumCRC32"),
        )
        assert here["ETag"] == there["ETag"]


def test_odd_parts_are_read_through(move: Move) -> None:
    """A read stores such an object, with its ETag."""
    move.old.create_bucket(Bucket=move.bucket)
    places = [move.at(str(index)) for index in range(len(LAYOUTS))]
    for place, sizes in zip(places, LAYOUTS, strict=True):
        put_parts(move.old, place, {number: os.urandom(size) for number, size in sizes.items()})
    move.result("--read-through", "--no-copy")
    for place in places:
        move.new.delete_object_tagging(**place)  # waits for the copy
    move.line.harm = lambda method, path, body: None
    assert [served(move.new, **place) for place in places] == [served(move.old, **place) for place in places]


def test_settings_keep_their_meaning(move: Move, minio: Minio, cluster: TestCluster) -> None:
    """A Deny binds only anonymous callers; Id, a rule without days and the quota arrive; CORS is reported until set."""
    old, new, bucket = move.old, move.new, move.bucket
    old.create_bucket(Bucket=bucket)
    old.put_object(**move.at("public"), Body=b"x")
    everybody = {"Principal": "*", "Action": ["s3:GetObject", "s3:PutObject"]}
    statements = [
        {**everybody, "Effect": "Allow", "Resource": f"arn:aws:s3:::{bucket}/*"},
        {**everybody, "Effect": "Deny", "Resource": f"arn:aws:s3:::{bucket}/secret"},
        {**everybody, "Effect": "Deny", "Resource": f"arn:aws:s3:::{bucket}/*", "Principal": {"AWS": "alice"}},
    ]
    old.put_bucket_policy(
        Bucket=bucket, Policy=json.dumps({"Id": "x", "Version": "2012-10-17", "Statement": statements})
    )
    rule = {"ID": "three", "Status": "Enabled", "NoncurrentVersionExpiration": {"NewerNoncurrentVersions": 3}}
    old.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [rule]})
    mc(minio, "quota", "set", f"old/{bucket}", "--size", "1KiB")
    result = move.result()
    assert (topics(result), result["will_fail"]) == ({"users", "cors"}, [])
    new.put_object(**move.at("secret"), Body=b"x")
    for key, status in (("public", 200), ("secret", 403)):
        assert requests.get(f"{cluster.endpoint}/{bucket}/{key}", timeout=60).status_code == status
    assert json.loads(new.get_bucket_policy(Bucket=bucket)["Policy"])["Id"] == "x"
    (copied,) = new.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]
    assert copied["NoncurrentVersionExpiration"] == {"NoncurrentDays": 1, "NewerNoncurrentVersions": 3}
    assert refusal(new.put_object, **move.at("large"), Body=bytes(2000)) == "QuotaExceeded"

    mc(minio, "quota", "clear", f"old/{bucket}")
    cors = {"AllowedMethods": ["PUT"], "AllowedOrigins": ["https://app.example"]}
    new.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": [cors]})
    assert "warning" not in move.run("--accept", "users").out
    new.put_object(**move.at("large"), Body=bytes(2000))


@full_size_only
@pytest.mark.parametrize("access", ["download", "upload", "public"])
def test_the_policies_of_mc(move: Move, minio: Minio, cluster: TestCluster, access: str) -> None:
    """After `mc anonymous set`, both servers allow the same anonymous requests."""
    move.old.create_bucket(Bucket=move.bucket)
    move.old.put_object(**move.at("open/a"), Body=b"x")
    mc(minio, "anonymous", "set", access, f"old/{move.bucket}/open")
    move.result()
    for method, path in (("GET", "/open/a"), ("GET", "?prefix=open"), ("GET", ""), ("PUT", "/open/b"), ("PUT", "/b")):
        urls = (f"http://127.0.0.1:{minio.port}", cluster.endpoint)
        assert len({requests.request(method, f"{url}/{move.bucket}{path}", timeout=60).ok for url in urls}) == 1, path


def test_a_dry_run_names_what_will_fail(move: Move) -> None:
    """It names the settings that the import then fails at, and creates nothing."""
    old, bucket = move.old, move.bucket
    old.create_bucket(Bucket=bucket)
    rule = {"ID": "many", "Status": "Enabled", "NoncurrentVersionExpiration": {"NewerNoncurrentVersions": 500}}
    old.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [rule]})
    listen = {"Effect": "Allow", "Principal": "*", "Action": "s3:ListenBucketNotification"}
    policy = {"Version": "2012-10-17", "Statement": [{**listen, "Resource": f"arn:aws:s3:::{bucket}"}]}
    old.put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy))
    announced = [remark["what"].partition(":")[0] for remark in move.result("--dry-run")["will_fail"]]
    assert refusal(move.new.head_bucket, Bucket=bucket) == "404"
    failed = [failure["reason"].partition(":")[0] for failure in move.result(code=1)["failed"]]
    assert announced == failed == ["lifecycle", "policy"]


@full_size_only
@pytest.mark.parametrize("last", [("--delete", "--tags"), ("--read-through", "--no-copy")], ids=["copy", "through"])
@pytest.mark.parametrize("versioned", [False, True])
def test_a_rule_meets_an_outdated_tag(move: Move, versioned: bool, last: tuple[str, ...]) -> None:
    """The run that sets the rule warns. The next one serves the object again, but not one that a client deleted."""
    old, new = move.old, move.new
    old.create_bucket(Bucket=move.bucket)
    if versioned:
        old.put_bucket_versioning(Bucket=move.bucket, VersioningConfiguration={"Status": "Enabled"})
    for key in ("by-rule", "by-client"):
        old.put_object(**move.at(key), Body=b"x", Tagging="state=draft")
    move.result()
    new.delete_object(**move.at("by-client"))
    for key in ("by-rule", "by-client"):
        old.delete_object_tagging(**move.at(key))
    rule = {
        "Status": "Enabled",
        "Filter": {"Tag": {"Key": "state", "Value": "draft"}},
        "Expiration": {"Date": "2020-01-01"},
    }
    old.put_bucket_lifecycle_configuration(Bucket=move.bucket, LifecycleConfiguration={"Rules": [rule]})
    assert "run with --tags" in move.run().out
    until(lambda: served(new, **move.at("by-rule")) == 404, "the rule acts")
    move.result(*last)
    assert (move.read("by-rule"), served(new, **move.at("by-client"))) == (b"x", 404)


def test_minio_is_known_without_its_name(minio: Minio, cluster: TestCluster) -> None:
    """Its errors tell it from Ringstead, which also answers MinIO's health checks."""
    for url, expected in ((f"http://127.0.0.1:{minio.port}", True), (cluster.endpoint, False)):
        assert refuses_like_minio(Endpoint("", url, Keys(*KEYS.values()), Retries(threading.Event()))) == expected


def test_a_quota_that_cannot_be_set_is_a_warning(move: Move, minio: Minio, monkeypatch: pytest.MonkeyPatch) -> None:
    """The import succeeds through a proxy that answers no query about quotas."""
    move.old.create_bucket(Bucket=move.bucket)
    mc(minio, "quota", "set", f"old/{move.bucket}", "--size", "1KiB")
    monkeypatch.setattr("ringstead.commands.imports.settings.query", lambda *_, **__: None)
    assert any(warning["what"].startswith("quota:") for warning in move.result()["warnings"])

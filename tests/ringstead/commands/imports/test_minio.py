"""`ringstead import s3` from a real MinIO: versions, locks, encryption and settings."""

from __future__ import annotations

import json
import subprocess
import sys
import threading
import urllib.request
from datetime import UTC, datetime

import pytest

from ringstead.cli import cli
from tests.ringstead.commands.imports.conftest import Move, refusal
from tests.support.cluster import TestCluster
from tests.support.command_line import call
from tests.support.minio import KMS_KEY
from tests.support.sizes import full_size_only

pytestmark = pytest.mark.cluster
UNTIL, LATER = datetime(2090, 1, 1, tzinfo=UTC), datetime(2091, 1, 1, tzinfo=UTC)


def test_versions_and_locks_arrive(move: Move) -> None:
    """Order, times, delete markers and locks are MinIO's, and a second run follows what changed there."""
    old, new, at = move.old, move.new, move.at
    old.create_bucket(Bucket=move.bucket, ObjectLockEnabledForBucket=True)
    for body in (b"1", b"22"):
        old.put_object(**at("a +%ü"), Body=body, Tagging=f"n={len(body)}", Metadata={"colour": "blue"})
        marker = old.delete_object(**at("a +%ü"))["VersionId"]
    old.put_object(**at("held"), Body=b"x", ObjectLockLegalHoldStatus="ON")
    body = move.put_parts("parts", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=UNTIL)
    lock = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 3}}}
    old.put_object_lock_configuration(Bucket=move.bucket, ObjectLockConfiguration=lock)

    assert "with versioning, object-lock" in move.run("--dry-run").out
    assert move.result("--latest-only")["copied"] == 2
    assert move.result()["copied"] == 4
    assert move.history(new) == move.history(old)
    assert move.read("parts") == body
    assert new.get_object_lock_configuration(Bucket=move.bucket)["ObjectLockConfiguration"] == lock
    assert "ObjectLockMode" not in new.head_object(**at("held"))
    for key in ("held", "parts"):
        version = new.head_object(**at(key))["VersionId"]
        assert (
            refusal(new.delete_object, **at(key), VersionId=version, BypassGovernanceRetention=True) == "AccessDenied"
        )
    oldest = new.list_object_versions(Bucket=move.bucket)["Versions"][1]["VersionId"]
    assert new.get_object_tagging(**at("a +%ü"), VersionId=oldest)["TagSet"] == [{"Key": "n", "Value": "1"}]

    new.delete_object(**at("a +%ü"), VersionId=oldest)
    old.delete_object(**at("a +%ü"), VersionId=marker)
    old.put_object_legal_hold(**at("held"), LegalHold={"Status": "OFF"})
    old.put_object_retention(**at("parts"), Retention={"Mode": "COMPLIANCE", "RetainUntilDate": LATER})
    second = move.result("--delete", "--tags")
    assert [second[name] for name in ("copied", "kept", "deleted")] == [0, 1, 1]
    assert move.read("a +%ü") == b"22"
    assert new.head_object(**at("held"))["ObjectLockLegalHoldStatus"] == "OFF"
    assert new.head_object(**at("parts"))["ObjectLockRetainUntilDate"] == LATER


@full_size_only
def test_a_killed_import_makes_no_duplicates(move: Move) -> None:
    """After kill -9 amid a key's equal versions, and the loss of the state file, each version is there once."""
    move.old.create_bucket(Bucket=move.bucket)
    move.old.put_object(**move.at("key"), Body=b"before versioning")
    move.old.put_bucket_versioning(Bucket=move.bucket, VersioningConfiguration={"Status": "Enabled"})
    ids = [move.old.put_object(**move.at("key"), Body=body)["VersionId"] for body in [b"same"] * 5 + [b"newest"]]
    move.old.put_bucket_versioning(Bucket=move.bucket, VersioningConfiguration={"Status": "Suspended"})
    reached, go_on = threading.Event(), threading.Event()

    def harm(method: str, path: str, body: bytes) -> bytes:
        if ids[2] in path:
            reached.set()
            go_on.wait(60)
        return body

    move.line.harm = harm
    with subprocess.Popen([sys.executable, "-m", "ringstead", *move.words], stdout=subprocess.DEVNULL) as first:
        reached.wait(100)
        first.kill()
    go_on.set()
    assert (len(move.history(move.new)), move.read("key")) == (3, b"newest")
    assert move.result()["copied"] == 4
    move.state.unlink()
    assert move.result()["copied"] == 0
    assert move.history(move.new) == move.history(move.old)
    assert move.new.get_bucket_versioning(Bucket=move.bucket)["Status"] == "Suspended"


def test_settings_arrive(move: Move, cluster: TestCluster) -> None:
    """Policy, lifecycle, tags and encryption work under the bucket's new name; a missing KMS key is named."""
    old, new, name = move.old, move.new, f"{move.bucket}-new"
    old.create_bucket(Bucket=move.bucket)
    statement = {"Effect": "Allow", "Principal": "*", "Action": ["s3:GetObject", "s3:GetObjectTagging"]}
    policy = {"Version": "2012-10-17", "Statement": [{**statement, "Resource": f"arn:aws:s3:::{move.bucket}/*"}]}
    old.put_bucket_policy(Bucket=move.bucket, Policy=json.dumps(policy))
    rules = [
        {"ID": "logs", "Status": "Enabled", "Filter": {"Prefix": "logs/"}, "Expiration": {"Days": 30}},
        {"ID": "old", "Status": "Enabled", "Filter": {}, "NoncurrentVersionExpiration": {"NoncurrentDays": 3}},
    ]
    old.put_bucket_lifecycle_configuration(Bucket=move.bucket, LifecycleConfiguration={"Rules": rules})
    old.put_bucket_tagging(Bucket=move.bucket, Tagging={"TagSet": [{"Key": "team", "Value": "a"}]})
    default = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}
    old.put_bucket_encryption(Bucket=move.bucket, ServerSideEncryptionConfiguration=default)
    old.put_object(**move.at("logs/a"), Body=b"public")
    old.put_object(**move.at("kms"), Body=b"x", ServerSideEncryption="aws:kms", SSEKMSKeyId=KMS_KEY)
    body = move.put_parts("parts")

    rename = ("--rename", f"{move.bucket}={name}")
    assert f"ringstead key create {KMS_KEY}" in move.run(*rename, "--dry-run").out
    (failure,) = move.result(*rename, code=1)["failed"]
    assert (failure["key"], KMS_KEY in failure["reason"]) == ("kms", True)
    assert call(cli, ("key", "create", KMS_KEY, "--data", str(cluster.data))).code == 0
    assert move.result(*rename)["same"] == 3
    assert new.head_object(Bucket=name, Key="kms")["SSEKMSKeyId"] == KMS_KEY
    assert new.get_object(Bucket=name, Key="parts")["Body"].read() == body
    with urllib.request.urlopen(f"{cluster.endpoint}/{name}/logs/a", timeout=60) as answer:
        assert (answer.read(), answer.headers["x-amz-server-side-encryption"]) == (b"public", "AES256")
    assert [rule["ID"] for rule in new.get_bucket_lifecycle_configuration(Bucket=name)["Rules"]] == ["logs", "old"]

    old.delete_bucket_policy(Bucket=move.bucket)
    new.delete_bucket_lifecycle(Bucket=name)
    for client, bucket in ((old, move.bucket), (new, name)):
        client.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": [{"Key": "team", "Value": bucket}]})
    (conflict,) = move.result(*rename, code=1)["failed"]
    assert "--skip-setting tags" in conflict["reason"]
    assert refusal(new.get_bucket_policy, Bucket=name) == "NoSuchBucketPolicy"
    assert refusal(new.get_bucket_lifecycle_configuration, Bucket=name) == "NoSuchLifecycleConfiguration"


def test_what_ringstead_lacks_is_refused_by_name(move: Move) -> None:
    """A lifecycle rule with an extension of MinIO stops the import before it creates anything."""
    move.old.create_bucket(Bucket=move.bucket)
    rule = {"ID": "all", "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 30}}
    move.old.put_bucket_lifecycle_configuration(Bucket=move.bucket, LifecycleConfiguration={"Rules": [rule]})
    extension = b"</Days><ExpiredObjectAllVersions>true</ExpiredObjectAllVersions>"  # boto3 cannot send it
    move.line.harm = lambda method, path, body: body.replace(b"</Days>", extension)
    refused = move.run()
    assert (refused.code, "add --skip-setting lifecycle" in refused.error) == (2, True)
    assert "ExpiredObjectAllVersions" in refused.out
    assert refusal(move.new.head_bucket, Bucket=move.bucket) == "404"
    assert "choose from" in move.run("--skip-setting", "rules").error
    assert move.run("--skip-setting", "Lifecycle").code == 0

"""`ringstead import s3` between buckets of a real cluster, through a connection that can be made to fail.

One cluster is source and target: the import sees two servers, since it reaches the first through `Line`.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import threading
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import boto3
import pytest
from botocore.config import Config

from ringstead.cli import cli
from ringstead.commands.imports import transfer
from tests.support.cluster import TestCluster
from tests.support.command_line import Answer, call
from tests.support.line import Line

pytestmark = pytest.mark.cluster
MIB = 1024**2


class Old(NamedTuple):
    """The old server: a bucket there, and the import from it."""

    client: Any
    line: Line
    bucket: str
    words: tuple[str, ...]

    @property
    def new(self) -> str:
        """The bucket in Ringstead."""
        return f"{self.bucket}-new"

    def run(self, *words: str) -> Answer:
        return call(cli, (*self.words, *words))

    def result(self, *words: str, code: int = 0) -> dict[str, Any]:
        done = self.run("--json", *words)
        assert done.code == code, done
        found: dict[str, Any] = json.loads(done.out)
        return found

    def put(self, key: str, body: bytes, bucket: str = "", **more: Any) -> None:
        self.client.put_object(Bucket=bucket or self.bucket, Key=key, Body=body, **more)

    def keys(self) -> dict[str, str]:
        """Names and etags in Ringstead."""
        return {row["Key"]: row["ETag"] for row in self.client.list_objects_v2(Bucket=self.new).get("Contents", ())}


@pytest.fixture
def old(cluster: TestCluster, tmp_path: Path) -> Iterator[Old]:
    keys = cluster.credentials
    client = boto3.client(
        "s3",
        endpoint_url=cluster.endpoint,
        region_name="us-east-1",
        aws_access_key_id=keys["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=keys["AWS_SECRET_ACCESS_KEY"],
        config=Config(s3={"addressing_style": "path"}),
    )
    line = Line("127.0.0.1", cluster.port)
    bucket = f"old-{uuid.uuid4().hex[:8]}"
    client.create_bucket(Bucket=bucket)
    words = (
        "import",
        "s3",
        "--from",
        line.url,
        "--from-keys",
        str(cluster.data / "credentials.env"),
        "--bucket",
        bucket,
    )
    more = ("--data", str(cluster.data), "--rename", f"{bucket}={bucket}-new", "--state", str(tmp_path / "state.db"))
    yield Old(client, line, bucket, (*words, *more))
    line.close()


def test_objects_arrive_as_they_are(old: Old) -> None:
    """Bytes, etags, headers, metadata, tags, checksums and the parts of large objects are the same."""
    old.put("a//b +%&ü", b"x", CacheControl="no-cache", Metadata={"colour": "blue"}, Tagging="a=b%20c&d=%C3%A4")
    old.put("large", os.urandom(2 * MIB), ContentEncoding="gzip", ChecksumAlgorithm="SHA256")
    upload = old.client.create_multipart_upload(Bucket=old.bucket, Key="parts", ChecksumAlgorithm="CRC32")["UploadId"]
    parts = []
    for number, size_bytes in enumerate((5 * MIB, 6 * MIB, 7), 1):
        asked = {"Bucket": old.bucket, "Key": "parts", "UploadId": upload, "PartNumber": number}
        made = old.client.upload_part(**asked, Body=os.urandom(size_bytes), ChecksumAlgorithm="CRC32")
        parts.append({"PartNumber": number, "ETag": made["ETag"], "ChecksumCRC32": made["ChecksumCRC32"]})
    old.client.complete_multipart_upload(
        Bucket=old.bucket, Key="parts", UploadId=upload, MultipartUpload={"Parts": parts}
    )
    assert old.result()["copied"] == 3
    for key in ("a//b +%&ü", "large", "parts"):
        there, here = (
            old.client.get_object(Bucket=name, Key=key, ChecksumMode="ENABLED") for name in (old.bucket, old.new)
        )
        assert there["Body"].read() == here["Body"].read()
        changing = {"date", "last-modified", "x-amz-request-id", "x-trans-id", "x-amz-id-2"}
        headers = [
            {name: value for name, value in answer["ResponseMetadata"]["HTTPHeaders"].items() if name not in changing}
            for answer in (there, here)
        ]
        assert headers[0] == headers[1]
    tags = old.client.get_object_tagging(Bucket=old.new, Key="a//b +%&ü")["TagSet"]
    assert tags == [{"Key": "a", "Value": "b c"}, {"Key": "d", "Value": "ä"}]


def test_settings_that_minio_lacks_arrive(old: Old) -> None:
    """CORS, website, ACL, ownership and the public access block are the same; logs and reports follow the new name."""
    client, bucket = old.client, old.bucket
    rule = {"AllowedMethods": ["GET", "PUT"], "AllowedOrigins": ["https://app.example"], "MaxAgeSeconds": 60}
    client.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": [rule]})
    client.put_bucket_acl(Bucket=bucket, ACL="public-read")
    client.put_bucket_ownership_controls(
        Bucket=bucket, OwnershipControls={"Rules": [{"ObjectOwnership": "ObjectWriter"}]}
    )
    client.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration={"BlockPublicPolicy": True})
    client.put_bucket_website(Bucket=bucket, WebsiteConfiguration={"IndexDocument": {"Suffix": "index.html"}})
    logging = {"TargetBucket": bucket, "TargetPrefix": "log/"}
    client.put_bucket_logging(Bucket=bucket, BucketLoggingStatus={"LoggingEnabled": logging})
    place = {"S3BucketDestination": {"Bucket": f"arn:aws:s3:::{bucket}", "Format": "CSV"}}
    report = {"Id": "all", "IsEnabled": False, "IncludedObjectVersions": "All", "Schedule": {"Frequency": "Daily"}}
    client.put_bucket_inventory_configuration(
        Bucket=bucket, Id="all", InventoryConfiguration={**report, "Destination": place}
    )
    old.result()
    assert client.get_bucket_logging(Bucket=old.new)["LoggingEnabled"]["TargetBucket"] == old.new
    copied = client.get_bucket_inventory_configuration(Bucket=old.new, Id="all")["InventoryConfiguration"]
    assert copied["Destination"]["S3BucketDestination"]["Bucket"].endswith(old.new)
    for subject in ("bucket_cors", "bucket_website", "bucket_acl", "bucket_ownership_controls", "public_access_block"):
        there, here = (
            getattr(client, f"get_{subject}")(Bucket=name) | {"ResponseMetadata": 0} for name in (bucket, old.new)
        )
        assert there == here


def test_object_acls_arrive(old: Old) -> None:
    """Grants to groups are copied and followed; a client's change stays; what the source ignores is not copied."""

    def public() -> list[str]:
        return [
            key for key in list(old.keys()) if "AllUsers" in str(old.client.get_object_acl(Bucket=old.new, Key=key))
        ]

    for key in "abc":
        old.put(key, b"1", ACL="public-read")
    old.put("private", b"1")
    old.result()
    assert public() == ["a", "b", "c"]
    old.client.put_object_acl(Bucket=old.bucket, Key="a", ACL="private")
    old.client.put_object_acl(Bucket=old.new, Key="b", ACL="private")
    old.put("c", b"2", ACL="public-read")
    old.result("--tags")
    assert public() == ["c"]
    old.client.put_public_access_block(Bucket=old.bucket, PublicAccessBlockConfiguration={"IgnorePublicAcls": True})
    old.result("--tags", "--skip-setting", "public-access-block")
    assert public() == []


def test_a_second_run_copies_what_changed(old: Old) -> None:
    """And neither replaces nor brings back what clients changed in Ringstead."""
    for key in ("changed", "deleted", "ours", "same"):
        old.put(key, b"1")
    assert old.result()["copied"] == 4
    old.put("changed", b"2")
    old.put("ours", b"3", old.new)
    old.put("new", b"4", old.new)
    old.client.delete_object(Bucket=old.bucket, Key="deleted")
    before = old.keys()
    second = old.result()
    assert [second[name] for name in ("copied", "kept", "gone", "failed")] == [1, 1, 1, []]
    after = old.keys()
    assert {key for key in before if before[key] != after[key]} == {"changed"}
    old.client.put_object_tagging(Bucket=old.bucket, Key="same", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    assert old.result("--delete", "--tags")["deleted"] == 1
    assert old.client.get_object_tagging(Bucket=old.new, Key="same")["TagSet"] == [{"Key": "a", "Value": "b"}]
    assert set(old.keys()) == {"changed", "new", "ours", "same"}


def test_a_bucket_with_other_objects_is_not_mixed_up(old: Old) -> None:
    """Nothing is copied into it without --merge, and nothing in it is replaced without --overwrite."""
    old.put("a", b"1")
    old.put("b", b"1")
    old.client.create_bucket(Bucket=old.new)
    old.put("a", b"other", old.new)
    refused = old.run()
    assert (refused.code, "--merge" in refused.error, len(old.keys())) == (2, True, 1)
    assert [failure["key"] for failure in old.result("--merge", code=1)["failed"]] == ["a"]
    assert old.result("--overwrite")["same"] == 2


def test_an_object_too_large_for_one_request_becomes_parts(old: Old, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its etag is another one then, and a second run knows it."""
    monkeypatch.setattr(transfer, "PUT_BYTES_MAX", 10 * MIB)
    monkeypatch.setattr(transfer, "PART_BYTES_MIN", 5 * MIB)
    body = os.urandom(12 * MIB)
    old.put("large", body)
    assert old.result()["copied"] == 1
    assert old.keys()["large"].endswith('-3"')
    assert old.client.get_object(Bucket=old.new, Key="large")["Body"].read() == body
    assert old.result()["copied"] == 0


def test_damage_on_the_way_is_noticed(old: Old) -> None:
    """Throttled, cut off and changed answers are asked for again; only the right bytes are stored."""
    bodies = {"small": os.urandom(1000), "large": os.urandom(3 * MIB)}
    for key, body in bodies.items():
        old.put(key, body)
    harms: dict[str, list[Callable[[bytes], bytes | None]]] = {
        key: [lambda _: None, lambda body: bytes([body[0] ^ 1]) + body[1:]] for key in bodies
    }

    def harm(method: str, path: str, body: bytes) -> bytes | None:
        key = path.rpartition("/")[2]
        return harms[key].pop()(body) if method == "GET" and harms.get(key) else body

    old.line.harm = harm
    assert old.result()["copied"] == 2
    assert harms == {"small": [], "large": []}
    for key, body in bodies.items():
        assert old.client.get_object(Bucket=old.new, Key=key)["Body"].read() == body


def test_a_killed_import_goes_on(old: Old) -> None:
    """What was copied is not copied again, also after `kill -9`."""
    for number in range(12):
        old.put(f"{number:02}", b"x")
    reached = threading.Event()
    go_on = threading.Event()

    def harm(method: str, path: str, body: bytes) -> bytes:
        if path.endswith("/06"):
            reached.set()
            go_on.wait(60)
        return body

    old.line.harm = harm
    first = subprocess.Popen([sys.executable, "-m", "ringstead", *old.words, "--parallel", "1"], stdout=subprocess.PIPE)
    assert reached.wait(60)
    first.kill()
    first.communicate()
    go_on.set()
    assert len(old.keys()) == 6
    assert old.result()["copied"] == 6


def test_what_makes_no_sense_is_one_line(old: Old) -> None:
    """And nothing is copied."""
    for words, complaint in (
        (("--bucket", "nowhere"), "no bucket 'nowhere'"),
        (("--rename", f"{old.bucket}=No"), "refuses the bucket names No"),
        (("--from", "old:9000"), "not the address"),
        (("--limit", "fast"), "not a rate"),
    ):
        done = old.run(*words)
        assert (done.code, complaint in done.error) == (2, True), done
    assert "no keys for the old server" in call(cli, ("import", "s3", *old.words[2:4], *old.words[8:])).error


def test_a_copy_from_before_versioning_is_not_lost(old: Old) -> None:
    """It stays if it cannot be replaced, is the last one, or has a client's changes. --latest-only copies it again."""
    client, staying = old.client, {"unreadable", "last", "tags", "acl", "metadata"}

    def null_versions() -> set[str]:
        rows = client.list_object_versions(Bucket=old.new)["Versions"]
        return {row["Key"] for row in rows if row["VersionId"] == "null"}

    for key in (*staying, "plain"):
        old.put(key, b"1")
    old.result()
    client.put_object_tagging(Bucket=old.new, Key="tags", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    client.put_object_acl(Bucket=old.new, Key="acl", ACL="public-read")
    old.put("metadata", b"1", old.new, Metadata={"a": "b"})
    client.put_bucket_versioning(Bucket=old.bucket, VersioningConfiguration={"Status": "Enabled"})
    for key in (*staying, "plain"):
        old.put(key, key.encode())
    client.delete_object(Bucket=old.bucket, Key="last", VersionId="null")
    old.line.harm = lambda method, path, body: 403 if body == b"unreadable" else body
    assert len(old.result("--dry-run")["will_fail"]) == 4
    assert {failure["key"] for failure in old.result("--latest-only", code=1)["failed"]} == staying
    assert null_versions() == staying
    assert [row["Size"] for row in client.list_object_versions(Bucket=old.new, Prefix="plain")["Versions"]] == [5, 1]
    old.result("--delete", "--overwrite", "--skip-unreadable")
    assert null_versions() == {"unreadable"}


def test_private_objects_are_not_published(old: Old) -> None:
    """Neither a copy under --skip-setting acl, nor what a client writes over it after the listing."""

    def overwrite(method: str, path: str, body: bytes) -> bytes:
        if path.endswith("/key?acl"):
            old.put("key", b"private", old.new)
        return body

    old.put("key", b"1", ACL="public-read")
    old.result("--skip-setting", "acl")
    assert "AllUsers" not in str(old.client.get_object_acl(Bucket=old.new, Key="key"))
    old.line.harm = overwrite
    old.result()
    assert "AllUsers" not in str(old.client.get_object_acl(Bucket=old.new, Key="key"))

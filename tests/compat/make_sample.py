"""Makes a sample of what this version stores: a cluster's folder with a manifest of all that is in it.

    .venv/bin/python -m tests.compat.make_sample tests/compat/N

It fills a new cluster through S3, Swift and the command line, stops it and packs its folder as N/data.tar.xz. check.py,
which compares a running cluster with the manifest, comes from the sample of format 1. It also records the interfaces in
N/interfaces.json.
"""

from __future__ import annotations

import base64
import hashlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import boto3
import swiftclient

from tests.compat.changes import LOCKED_UNTIL, TAGS, body, make_changes
from tests.support.cluster import BLOCK_PORTS, TestCluster

HERE = Path(__file__).parent
ACCENTS = "čeština"
BUCKET = "made-by-s3"
MIB = 1024**2
CHANGED = "changed"
"""The bucket of `make_changes`."""
INTERFACES_SHAPE = ("--zones", "3", "--devices-per-zone", "1", "--workers", "1")
"""Metrics are recorded and checked on clusters of one shape, because some depend on it."""
ACCOUNT_ACL = '{"read-only":["other"]}'


def pattern(size_bytes: int) -> bytes:
    """Bytes that compress well and differ by size."""
    return (hashlib.sha256(str(size_bytes).encode()).digest() * (size_bytes // 32 + 1))[:size_bytes]


class Sample:
    """What was stored, as the manifest has it."""

    def __init__(self, cluster: TestCluster, number: int) -> None:
        url, token = cluster.log_in()
        keys = cluster.credentials
        self.cluster = cluster
        self.swift = swiftclient.Connection(preauthurl=url, preauthtoken=token)
        self.s3 = boto3.client(
            "s3",
            endpoint_url=cluster.endpoint,
            aws_access_key_id=keys["AWS_ACCESS_KEY_ID"],
            aws_secret_access_key=keys["AWS_SECRET_ACCESS_KEY"],
            region_name=keys["AWS_DEFAULT_REGION"],
        )
        self.manifest: dict[str, Any] = {"format": number, "objects": [], "gone": [], "users": [], "cloud": {}}

    def ask(self, operation: str, **arguments: object) -> Any:
        """Send one S3 request."""
        return getattr(self.s3, operation)(**arguments)

    def note(self, container: str, name: str, data: bytes, **more: Any) -> None:
        """An object that must be there as it is now."""
        digest = hashlib.sha256(data).hexdigest()
        item = {"container": container, "name": name, "size": len(data), "sha256": digest, "meta": {}, **more}
        self.manifest["objects"].append(item)

    def put(self, container: str, name: str, data: bytes, headers: dict[str, str] | None = None, **more: Any) -> None:
        """Store an object through Swift."""
        self.swift.put_object(container, name, data, headers=headers or {})
        self.note(container, name, data, **more)

    def fill_swift(self) -> None:
        """Objects of each size class, large ones, changed ones, deleted ones."""
        swift = self.swift
        for container in ("small", "large", "segments", ACCENTS, "gone"):
            swift.put_container(container, {"X-Container-Meta-Note": "kept"})
        for size_bytes in (0, 1, 4096, 131_072, 131_073):
            self.put("small", f"bytes-{size_bytes:06d}", pattern(size_bytes))
        self.put("large", "one-mib", pattern(MIB))
        self.put(
            ACCENTS, "žluťoučký kůň/日本語 😀.txt", b"text", {"Content-Type": "text/plain"}, content_type="text/plain"
        )
        self.put("small", "expires-2099", b"later", {"X-Delete-At": "4070908800"}, delete_at="4070908800")
        self.put("small", "changed", b"c", {"X-Object-Meta-A": "1"}, meta={"b": "2"})
        swift.post_object("small", "changed", {"X-Object-Meta-B": "2"})
        pieces = [pattern(200_000 + index) for index in range(3)]
        segments = []
        for index, piece in enumerate(pieces):
            self.put("segments", f"part/{index}", piece)
            segments.append({"path": f"/segments/part/{index}", "size_bytes": len(piece)})
        swift.put_object("large", "static", json.dumps(segments), query_string="multipart-manifest=put")
        self.note("large", "static", b"".join(pieces))
        swift.put_object("large", "dynamic", b"", headers={"X-Object-Manifest": "segments/part/"})
        self.note("large", "dynamic", b"".join(pieces))
        for index in range(5):
            swift.put_object("small", f"deleted-{index}", b"gone")
            swift.delete_object("small", f"deleted-{index}")
            self.manifest["gone"].append(["small", f"deleted-{index}"])
        swift.delete_container("gone")
        self.manifest["gone"].append(["gone", ""])

    def fill_swift_features(self) -> None:
        """What needs format 3 in Swift: links, inline data, an archive, versions that are not current, an account's ACL."""
        swift = self.swift
        swift.put_container("links")
        inline = [{"data": base64.b64encode(b"inline").decode()}, {"path": "/segments/part/0", "range": "10-19"}]
        swift.put_object("links", "inline", json.dumps(inline), query_string="multipart-manifest=put")
        content = b"inline" + pattern(200_000)[10:20]
        self.note("links", "inline", content)
        pinned = {"X-Symlink-Target-Etag": swift.head_object("links", "inline")["x-manifest-etag"]}
        for name, headers in (("dynamic", {}), ("static", pinned)):
            swift.put_object("links", name, b"", headers={"X-Symlink-Target": "links/inline", **headers})
            self.note("links", name, content)
        swift.put_container("archive")
        swift.put_container("archived", {"X-Versions-Location": "archive"})
        swift.put_object("archived", "twice", b"first")
        self.put("archived", "twice", b"second")
        self.note("archive", swift.get_container("archive")[1][0]["name"], b"first")
        swift.put_container("versioned", {"X-Versions-Enabled": "true"})
        swift.put_object("versioned", "restored", b"first")
        first = swift.head_object("versioned", "restored")["x-object-version-id"]
        swift.put_object("versioned", "restored", b"second")
        swift.put_object("versioned", "restored", b"", query_string=f"version-id={first}")
        self.note("versioned", "restored", b"first")
        swift.put_object("versioned", "unlinked", b"kept")
        swift.delete_object("versioned", "unlinked", query_string="version-id=null")
        self.manifest["gone"].append(["versioned", "unlinked"])
        swift.post_account({"X-Account-Access-Control": ACCOUNT_ACL})

    def fill_s3(self) -> None:
        """A multipart object, a tagged one, an unfinished upload."""
        s3 = self.s3
        s3.create_bucket(Bucket=BUCKET)
        self.put_multipart(BUCKET, [pattern(5 * MIB), pattern(70_000)])
        s3.put_object(Bucket=BUCKET, Key="tagged", Body=b"t", Tagging="a=1")
        self.note(BUCKET, "tagged", b"t")
        unfinished = s3.create_multipart_upload(Bucket=BUCKET, Key="unfinished")["UploadId"]
        s3.upload_part(Bucket=BUCKET, Key="unfinished", UploadId=unfinished, PartNumber=1, Body=b"part")

    def put_multipart(self, bucket: str, pieces: list[bytes]) -> None:
        """Store the object `multipart`."""
        s3, at = self.s3, {"Bucket": bucket, "Key": "multipart"}
        upload = {**at, "UploadId": s3.create_multipart_upload(**at, Metadata={"colour": "blue"})["UploadId"]}
        parts = [
            {"PartNumber": number, "ETag": s3.upload_part(**upload, PartNumber=number, Body=piece)["ETag"]}
            for number, piece in enumerate(pieces, 1)
        ]
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
        self.note(bucket, "multipart", b"".join(pieces), meta={"colour": "blue"})

    def fill_policies(self) -> None:
        """Three policies, and under them objects of each kind. The default changes, so this comes last."""
        run, s3 = self.cluster.ringstead, self.s3
        run("storage-policy", "create", "narrow", "--ec", "2+1", "--storage-class", "STANDARD_IA")
        run("storage-policy", "create", "triple", "--replicas", "3", "--storage-class", "REDUCED_REDUNDANCY")
        run("storage-policy", "create", "wide", "--ec", "4+2", "--default")
        s3.create_bucket(Bucket="coded")
        s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)

        def put(bucket: str, key: str, size_bytes: int, **options: Any) -> None:
            s3.put_object(Bucket=bucket, Key=key, Body=pattern(size_bytes), **options)
            self.note(bucket, key, pattern(size_bytes))

        put("coded", "small", 4096)
        put("coded", "one-stripe", MIB)
        put("coded", "padded", 2 * MIB + 12_345)
        put("coded", "encrypted", 140_001, ServerSideEncryption="AES256")
        put("coded", "narrow", 700_001, StorageClass="STANDARD_IA")
        put("coded", "triple", 300_001, StorageClass="REDUCED_REDUNDANCY")
        self.put("coded", "changed", pattern(400_001), {"X-Object-Meta-A": "1"}, meta={"b": "2"})
        self.swift.post_object("coded", "changed", {"X-Object-Meta-B": "2"})
        self.put_multipart("coded", [pattern(5 * MIB + 1), pattern(270_000)])
        s3.put_object(Bucket="coded", Key="deleted", Body=pattern(500_001))
        s3.delete_object(Bucket="coded", Key="deleted")
        self.manifest["gone"].append(["coded", "deleted"])
        put("locked", "kept", 600_001, ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=LOCKED_UNTIL)
        s3.create_bucket(Bucket="converted")
        put("converted", "once-wide", 800_001)
        run("bucket", "convert", "converted", "--policy", "narrow", "--wait")

    def fill_changes(self) -> None:
        """Objects whose tags, locks and versions changed, and that then moved to the policy `narrow`."""
        make_changes(self.ask, CHANGED)
        self.cluster.ringstead("bucket", "convert", CHANGED, "--policy", "narrow", "--wait")
        self.s3.put_object_tagging(Bucket=CHANGED, Key="held", Tagging={"TagSet": TAGS})
        self.swift.post_object(CHANGED, "conditional", {"X-Object-Meta-B": "2"})
        self.note(CHANGED, "conditional", body("conditional"), meta={"b": "2"})
        for key in ("held", "pruned", "retained", "tagged"):
            self.note(CHANGED, key, body(key))
        self.manifest["gone"] += [[CHANGED, "hidden"], [CHANGED, "released"]]

    def fill_cloud(self, folder: Path) -> None:
        """A user, an image, a volume, a server."""
        run = self.cluster.ringstead
        self.manifest["users"].append(json.loads(run("user", "add", "eva", "--project", "other", "--json").stdout))
        (folder / "image.raw").write_bytes(bytes(MIB))
        run("image", "create", "tiny", str(folder / "image.raw"))
        run("volume", "create", "vol1", "--size", "1GiB", "--wait")
        run("server", "create", "web1", "--flavor", "small", "--image", "tiny", "--zone", "z2", "--wait")
        for kind in ("server", "volume", "image"):
            self.manifest["cloud"][kind] = json.loads(run(kind, "list", "--json").stdout)


def make_sample(target: Path) -> None:
    """Fill a cluster and pack its folder."""
    with tempfile.TemporaryDirectory() as scratch:
        name = f"data-format-{target.name}"
        folder = Path(scratch) / name
        port = 6000 + BLOCK_PORTS * int(target.name)  # its devices keep their ports, which no test's cluster may take
        cluster = TestCluster(folder / "data", "--zones", "3", "--devices-per-zone", "2", port=port, xen=True).start()
        try:
            sample = Sample(cluster, int(target.name))
            sample.fill_swift()
            sample.fill_swift_features()
            sample.fill_s3()
            sample.fill_cloud(Path(scratch))
            sample.fill_policies()
            sample.fill_changes()
        finally:
            cluster.stop()
        for name_left in ("logs", "run"):
            shutil.rmtree(folder / "data" / name_left)
        (folder / "data" / "cluster.home").unlink()  # opened elsewhere it would be a copy, where no controller runs
        (folder / "manifest.json").write_text(json.dumps(sample.manifest, indent=1, ensure_ascii=False))
        subprocess.run(["tar", "-xf", HERE / "1" / "data.tar.xz", "-C", scratch, "data-format-1/check.py"], check=True)
        shutil.copy(Path(scratch) / "data-format-1" / "check.py", folder)
        target.mkdir(exist_ok=True)
        subprocess.run(["tar", "--sparse", "-cJf", target / "data.tar.xz", "-C", scratch, name], check=True)


def check_interfaces(cluster: TestCluster, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run check_interfaces.py on a cluster that has INTERFACES_SHAPE."""
    command = [sys.executable, str(HERE / "check_interfaces.py"), *arguments]
    environment = {**os.environ, "METRICS_URL": f"{cluster.endpoint}/metrics"}
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def record_interfaces(target: Path) -> None:
    """Write interfaces.json anew."""
    (target / "interfaces.json").unlink(missing_ok=True)
    with tempfile.TemporaryDirectory() as scratch:
        cluster = TestCluster(Path(scratch) / "data", *INTERFACES_SHAPE, xen=True).start()
        try:
            done = check_interfaces(cluster, "--write", str(target / "interfaces.json"))
        finally:
            cluster.stop()
    assert done.returncode == 0, done.stdout + done.stderr


if __name__ == "__main__":
    make_sample(Path(sys.argv[1]))
    record_interfaces(Path(sys.argv[1]))

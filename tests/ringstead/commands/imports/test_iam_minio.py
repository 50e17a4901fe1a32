"""`ringstead import iam` from a real MinIO: each key sends the same requests to both servers."""

from __future__ import annotations

import base64
import hashlib
import http.client
import json
import os
import random
import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from tests.proxy.iam.client import allow, deny, policy
from tests.support.cluster import TestCluster
from tests.support.minio import KEYS, Minio, s3_client
from tests.support.sizes import FULL_SIZE

pytestmark = pytest.mark.cluster
SECRET = "the same secret/+ü"
ROOT = KEYS["MINIO_ROOT_USER"]
OBJECTS = ("photos/a", "photos/ann@example.com/a", "photos/Bob/a", "papers/a")
TAGGING = "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"
LISTS = ["s3:ListBucket", "s3:ListBucketVersions"]
POLICIES = {
    "home": [
        allow("s3:*", "photos/${aws:userid}/*"),
        allow("s3:ListBucket", "photos", Condition={"StringLike": {"s3:prefix": "${aws:username}/*"}}),
    ],
    "whole-bucket": [allow("s3:*", "photos/*")],
    "only-bucket": [allow("s3:*", "photos")],
    "versions": [allow(["s3:GetObjectVersion", "s3:DeleteObjectVersion", "s3:GetObjectVersionTagging"], "p*")],
    "denials": [
        allow("s3:*", "arn:aws:s3:::*"),
        deny(["s3:GetObject", "s3:GetBucketPolicy", "s3:PutObjectTagging", *LISTS], "papers/*"),
        deny("s3:DeleteObjectVersion", "photos/*"),
    ],
    "network": [
        allow("s3:Get*", "photos/*", Condition={"IpAddress": {"aws:SourceIp": "127.0.0.0/8"}}),
        allow("s3:Get*", "papers/*", Condition={"Bool": {"aws:SecureTransport": True}}),
    ],
}


class Admin:
    """Sets a MinIO up with mc."""

    def __init__(self, minio: Minio, folder: Path) -> None:
        self.folder = folder
        self.keys: list[str] = []
        self._url = f"http://{':'.join(KEYS.values())}@127.0.0.1:{minio.port}"

    def __call__(self, command: str, *arguments: str) -> None:
        own = {"PATH": os.environ["PATH"], "HOME": str(self.folder), "MC_HOST_old": self._url}
        subprocess.run(["mc", "admin", *command.split(), "old", *arguments], env=own, cwd=self.folder, check=True)

    def file(self, *statements: dict) -> str:
        (self.folder / "policy.json").write_text(policy(*statements))
        return "policy.json"

    def user(self, name: str, *policies: str) -> None:
        self("user add", name, SECRET)
        if policies:
            self("policy attach", *policies, "--user", name)
        self.keys.append(name)

    def service_account(self, user: str, key: str, *options: str) -> None:
        self("user svcacct add", user, "--access-key", key, "--secret-key", SECRET, *options)
        self.keys.append(key)


def random_policy(seed: int) -> list[dict]:
    choose = random.Random(seed)
    actions = ["*", "Get*", "Put*", "Delete*", "List*", "GetObject", "GetObjectVersion", "PutObject", "DeleteObject"]
    actions += ["DeleteObjectVersion", "GetObjectTagging", "GetObjectVersionTagging", "GetBucketPolicy"]
    resources = ["*", "*/*", "p*", "p*s", "p*s/*", "photos/*", "photos/", "photos/a", "photos/B*", "pa?ers/*", "*/a"]
    return [
        effect([f"s3:{name}" for name in choose.sample(actions, count)], f"arn:aws:s3:::{choose.choice(resources)}")
        for effect, count in ((allow, 4), (allow, 3), (deny, 1))
    ]


def populate(admin: Admin, expiry: datetime) -> None:
    seeds = range(60 if FULL_SIZE else 0)
    for name, statements in (POLICIES | {f"seed-{seed}": random_policy(seed) for seed in seeds}).items():
        admin("policy create", name, admin.file(*statements))
        admin.user(name, name)
    for name in ("readonly", "writeonly", "consoleAdmin"):
        admin.user(f"app:{name}!", name)
    for name in ("ann@example.com", "Bob", "bob"):
        admin.user(name)
    for name in ("disabled", "in-disabled-group"):
        admin.user(name, "readwrite")
    admin("group add", "staff", "ann@example.com", "Bob", "bob")
    admin("policy attach", "home", "--group", "staff")
    admin("group add", "former", "in-disabled-group")
    admin("group disable", "former")
    embedded = ("--policy", admin.file(allow(["s3:GetObject", "s3:ListBucket"], "photos/*")))
    for user in ("Bob", ROOT):
        admin.service_account(user, f"{user}-implied")
        admin.service_account(user, f"{user}-embedded", *embedded)
    admin.service_account("Bob", "expiring", "--expiry", expiry.strftime("%Y-%m-%dT%H:%M:%SZ"))
    admin.service_account("Bob", "switched-off")
    admin.service_account("disabled", "of-disabled")
    admin("user svcacct disable", "switched-off")
    admin("user disable", "disabled")


def fill(client: Any) -> dict[str, tuple[str, str]]:
    """Create the objects. Returns the ids of a stored and of a deleted version of each."""
    for bucket in ("photos", "papers"):
        client.create_bucket(Bucket=bucket)
        client.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    versions = {}
    for path in OBJECTS:
        at = dict(zip(("Bucket", "Key"), path.split("/", 1), strict=True))
        versions[path] = (client.put_object(**at)["VersionId"], client.put_object(**at)["VersionId"])
        client.delete_object(**at, VersionId=versions[path][1])
    return versions


def requests() -> Iterator[tuple[str, str, str]]:
    yield from (("GET", "", ""), ("PUT", "photos", ""), ("DELETE", "photos", ""))
    for bucket in ("photos", "papers"):
        for query in ("list-type=2", "prefix=Bob%2F", "versions", "uploads", "location", "policy", "acl", "versioning"):
            yield "GET", bucket, query
        yield from (("PUT", bucket, "tagging"), ("DELETE", bucket, "lifecycle"))
    for path in OBJECTS:
        for query in ("", "versionId={0}", "tagging", "tagging&versionId={0}", "acl"):
            yield "GET", path, query
        yield from (("PUT", path, ""), ("PUT", path, "tagging&versionId={0}"), ("POST", path, "uploads"))
        yield from (("DELETE", f"{path}-other", ""), ("DELETE", path, "versionId={1}"))


def rights(port: int, versions: dict[str, tuple[str, str]], key: str) -> set[str]:
    """The requests that a server does not refuse."""
    allowed = set()
    for method, path, query in requests():
        target = f"/{path.replace('@', '%40')}?{query.format(*versions.get(path, ()))}".rstrip("?")
        body = TAGGING.encode() if method == "PUT" and query else b""
        headers = {"Content-MD5": base64.b64encode(hashlib.md5(body).digest()).decode()} if body else {}
        request = AWSRequest(method, f"http://127.0.0.1:{port}{target}", headers, body)
        S3SigV4Auth(Credentials(key, SECRET), "s3", "us-east-1").add_auth(request)
        with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
            connection.request(method, target, body, dict(request.headers))
            answer = connection.getresponse()
            assert answer.status in (200, 204, 403, 404, 409), (key, method, target, answer.read())
        if answer.status != 403:
            allowed.add(f"{method} /{path}?{query}".rstrip("?"))
    return allowed


def test_each_key_has_the_same_rights(minio: Minio, make_cluster: Callable[..., TestCluster], tmp_path: Path) -> None:
    """Both servers allow the same requests, but for a filtered list of buckets, which the import warns about."""
    cluster, admin = make_cluster("--devices-per-zone", "1", "--workers", "1"), Admin(minio, tmp_path)
    expiry = datetime.now(UTC).replace(microsecond=0) + timedelta(days=2)
    populate(admin, expiry)
    owner = s3_client(cluster.endpoint, *map(cluster.credentials.get, ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")))
    old, new = fill(minio.client), fill(owner)
    admin("cluster iam export")
    words = ("import", "iam", str(tmp_path / "old-iam-info.zip"))

    trial = cluster.ringstead(*words, "--dry-run", check=False)
    assert (trial.returncode, f"add --root-user {ROOT}" in trial.stdout, SECRET in trial.stdout) == (1, True, False)
    report = json.loads(cluster.ringstead(*words, "--root-user", ROOT, "--json").stdout)
    assert {change["outcome"] for change in report["changes"]} == {"new"}
    warned = next(one["names"] for one in report["warnings"] if "ListBuckets" in one["reason"])

    there = {key: rights(minio.port, old, key) for key in admin.keys}
    assert (len(there["disabled"]), len(there[f"{ROOT}-implied"])) == (0, len(list(requests())))
    differences = []
    for key in admin.keys:
        here = rights(cluster.port, new, key)
        announced = {"GET /"} if {f"user {key}", f"key {key}"} & set(warned) else set()
        differences += [f"{key} gains {one}" for one in here - there[key]]
        differences += [f"{key} loses {one}" for one in there[key] - here - announced]
    assert not differences, "\n".join(sorted(differences))
    listed = {one["access_key"]: one for one in json.loads(cluster.ringstead("user", "key", "list", "--json").stdout)}
    assert datetime.fromisoformat(listed["expiring"]["expires"]) == expiry
    assert "policy" in listed["Bob-embedded"]

    admin("user remove", "home")
    admin("cluster iam export")
    again = json.loads(cluster.ringstead(*words, "--root-user", ROOT, "--delete", "--json").stdout)
    changed = [one for one in again["changes"] if one["outcome"] != "unchanged"]
    assert changed == [{"outcome": "deleted", "kind": "user", "name": "home"}]

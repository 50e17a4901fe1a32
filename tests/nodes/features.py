"""Stored things other than plain objects, made through several nodes and read through all of them.

Buckets, multipart uploads, versions, encryption keys and users each have records of their own. During an upgrade, one
version begins what the other continues, so every step of `write` goes to another node than the step before.
"""

from __future__ import annotations

import itertools
import random
from typing import Any

from botocore.exceptions import BotoCoreError, ClientError

from tests.compat.changes import Ask, check_changes, make_changes
from tests.nodes.checker import Checker
from tests.nodes.site import Host, Site, until

PART_BYTES = 5 << 20
"""The least that S3 allows."""


class Features:
    """Remembers what was written."""

    def __init__(self, checker: Checker, site: Site) -> None:
        self._checker = checker
        self._site = site
        self._users: list[Checker] = []
        self._versions: list[tuple[dict[str, str], bytes]] = []
        self._buckets: list[str] = []
        self._changed_buckets: list[str] = []

    def write(self, first: Host, second: Host, third: Host) -> None:
        """Add a bucket with an encrypted multipart object under two more versions, a key and a user; then verify all."""
        name = f"round-{len(self._buckets)}"
        self._buckets.append(name)
        first.run("node", "may-stop", "--wait", "300")  # no node is still catching up
        first.run("key", "create", name)
        second.run("key", "rotate", name)
        user = third.json("user", "add", f"{name}:ada")
        keys = {"AWS_ACCESS_KEY_ID": user["access_key"], "AWS_SECRET_ACCESS_KEY": user["secret_key"]}
        self._users.append(Checker(self._site.client, self._site.hosts[0].credentials() | keys, []))

        self._ask(first, "create_bucket", Bucket=name)
        self._ask(second, "put_bucket_versioning", Bucket=name, VersioningConfiguration={"Status": "Enabled"})
        place = {"Bucket": name, "Key": "file"}
        encrypted = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": f"alias/{name}"}
        upload = place | {"UploadId": self._ask(third, "create_multipart_upload", **place, **encrypted)["UploadId"]}
        bodies = random.Random(name).randbytes(PART_BYTES), b"the last part"
        parts = [
            {
                "PartNumber": number,
                "ETag": self._ask(host, "upload_part", **upload, PartNumber=number, Body=body)["ETag"],
            }
            for number, host, body in zip((1, 2), (first, second), bodies, strict=True)
        ]
        done = self._ask(first, "complete_multipart_upload", **upload, MultipartUpload={"Parts": parts})
        self._versions.append((place | {"VersionId": done["VersionId"]}, b"".join(bodies)))
        for host in (second, third):
            done = self._ask(host, "put_object", **place, Body=host.address.encode())
            self._versions.append((place | {"VersionId": done["VersionId"]}, host.address.encode()))
        self._ask(first, "delete_object", **place)
        self.verify()

    def change(self, *hosts: Host) -> None:
        """Add a bucket whose objects get new tags and locks and lose versions, through the nodes in turn."""
        self._changed_buckets.append(f"changed-{len(self._changed_buckets)}")
        make_changes(self._in_turn(*hosts), self._changed_buckets[-1])

    def write_coded(self, host: Host) -> None:
        """Add a large object in a new bucket, which gets the cluster's default policy."""
        place, body = {"Bucket": "coded", "Key": "file"}, random.Random(0).randbytes(PART_BYTES)
        self._ask(host, "create_bucket", Bucket="coded")
        self._ask(host, "put_object", **place, Body=body)
        self._versions.append((place, body))

    def verify(self) -> None:
        """Every node lists and returns every version, and accepts every user."""
        for host in self._site.hosts:
            for version, body in self._versions:
                assert self._ask(host, "get_object", **version)["Body"].read() == body, (host.address, version)
            for bucket in self._buckets:
                listing = self._ask(host, "list_object_versions", Bucket=bucket)
                stored = {version["VersionId"] for version, _ in self._versions if version["Bucket"] == bucket}
                assert {version["VersionId"] for version in listing["Versions"]} == stored
                assert [marker["IsLatest"] for marker in listing["DeleteMarkers"]] == [True]
            for bucket in self._changed_buckets:
                check_changes(self._in_turn(host), bucket)
            for user in self._users:
                assert self._ask(host, "list_buckets", user)["Buckets"] == []

    def _in_turn(self, *hosts: Host) -> Ask:
        turns = itertools.cycle(hosts)
        return lambda operation, **arguments: self._ask(next(turns), operation, **arguments)

    def _ask(self, host: Host, operation: str, user: Checker | None = None, **arguments: object) -> Any:
        """One S3 request. A read is repeated after 503 or a broken connection: a node may just have been restarted."""
        answers = []

        def answered() -> bool:
            try:
                answers.append(
                    (user or self._checker).call(host.endpoint, lambda s3: getattr(s3, operation)(**arguments))
                )
            except (BotoCoreError, ClientError) as error:
                status = error.response["ResponseMetadata"]["HTTPStatusCode"] if isinstance(error, ClientError) else 503
                if status != 503 or not operation.startswith(("get_", "list_")):
                    raise
            return bool(answers)

        until(answered)
        return answers[0]

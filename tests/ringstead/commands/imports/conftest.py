"""An old server for the tests of migrations: a real MinIO, behind a connection that can be made to fail."""

from __future__ import annotations

import json
import os
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from botocore.exceptions import ClientError

from ringstead.cli import cli
from tests.support.cluster import TestCluster
from tests.support.command_line import Answer, call
from tests.support.line import Line
from tests.support.minio import Minio, running_minio, s3_client


@dataclass
class Move:
    """A bucket in MinIO (`old`), and its import into a cluster (`new`)."""

    old: Any
    new: Any
    line: Line
    bucket: str
    state: Path
    words: tuple[str, ...]

    def at(self, key: str) -> dict[str, str]:
        """The parameters that name an object on either server."""
        return {"Bucket": self.bucket, "Key": key}

    def run(self, *words: str) -> Answer:
        return call(cli, (*self.words, *words))

    def result(self, *words: str, code: int = 0) -> dict[str, Any]:
        done = self.run("--json", *words)
        assert done.code == code, f"{done.out} {done.error}"
        found: dict[str, Any] = json.loads(done.out)
        return found

    def read(self, key: str, **more: Any) -> bytes:
        """An object in the cluster."""
        return bytes(self.new.get_object(**self.at(key), **more)["Body"].read())

    def put_parts(self, key: str, **more: Any) -> bytes:
        """Upload 10 MiB in three parts to MinIO."""
        upload = {**self.at(key), "UploadId": self.old.create_multipart_upload(**self.at(key), **more)["UploadId"]}
        bodies = [os.urandom(size_bytes) for size_bytes in (5 * 1024**2 + 1, 5 * 1024**2, 7)]
        parts = [
            {"PartNumber": number, "ETag": self.old.upload_part(**upload, PartNumber=number, Body=body)["ETag"]}
            for number, body in enumerate(bodies, 1)
        ]
        self.old.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
        return b"".join(bodies)

    def history(self, client: Any) -> list[tuple[Any, ...]]:
        """Key, ETag, time and IsLatest of all versions and delete markers. One a page, since boto3 loses their order."""
        pages = client.get_paginator("list_object_versions").paginate(Bucket=self.bucket, MaxKeys=1)
        rows = [row for page in pages for name in ("Versions", "DeleteMarkers") for row in page.get(name, ())]
        return [(row["Key"], row.get("ETag"), int(row["LastModified"].timestamp()), row["IsLatest"]) for row in rows]


def refusal(request: Callable[..., Any], *arguments: Any, **parameters: Any) -> str:
    """The code of the error that a request gets."""
    with pytest.raises(ClientError) as raised:
        request(*arguments, **parameters)
    return str(raised.value.response["Error"]["Code"])


@pytest.fixture(scope="module")
def minio(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Minio]:
    with running_minio(tmp_path_factory.mktemp("minio")) as server:
        yield server


@pytest.fixture
def move(minio: Minio, cluster: TestCluster, tmp_path: Path) -> Iterator[Move]:
    """The test creates the bucket."""
    keys = cluster.credentials
    new = s3_client(cluster.endpoint, keys["AWS_ACCESS_KEY_ID"], keys["AWS_SECRET_ACCESS_KEY"])
    line, bucket, state = Line("127.0.0.1", minio.port), f"moved-{uuid.uuid4().hex[:8]}", tmp_path / "state.db"
    words = ("import", "s3", "--from", line.url, "--from-keys", str(minio.keys_file), "--bucket", bucket)
    yield Move(minio.client, new, line, bucket, state, (*words, "--data", str(cluster.data), "--state", str(state)))
    line.close()

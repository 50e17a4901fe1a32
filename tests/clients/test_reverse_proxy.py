"""The nginx configuration of docs/operation/reverse-proxy.md, run unchanged, with S3 and Swift clients through TLS."""

from __future__ import annotations

import hashlib
import json
import re
import ssl
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import boto3
import botocore.config
import pytest
import swiftclient
import trustme
from boto3.s3.transfer import TransferConfig

from tests.clients.conftest import program
from tests.support.cluster import TestCluster, free_port

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900)]

PAGE = Path(__file__).parents[2] / "docs/operation/reverse-proxy.md"
MIB = 1024 * 1024
DATA = b"".join(hashlib.sha256(b"%d" % number).digest() * 32768 for number in range(65))
"""65 MiB."""


class Front(NamedTuple):
    """An nginx in front of a cluster."""

    url: str
    ca_file: str


@pytest.fixture(scope="module")
def front(cluster: TestCluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Front]:
    """nginx with the page's configuration; only addresses and the certificate's place are this test's."""
    nginx = program("nginx")
    folder = tmp_path_factory.mktemp("nginx")
    port = free_port()
    authority = trustme.CA()
    authority.cert_pem.write_to_path(folder / "ca.pem")
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(folder / "server.pem")
    block = re.search(r"```nginx\n(.*?)```", PAGE.read_text(), re.DOTALL)
    assert block is not None
    text = block[1]
    for given, ours in (
        ("127.0.0.1:8080", f"127.0.0.1:{cluster.port}"),
        ("listen 443 ssl", f"listen 127.0.0.1:{port} ssl"),
        ("/etc/ssl/store.example.com.pem", str(folder / "server.pem")),
        ("/etc/ssl/store.example.com.key", str(folder / "server.pem")),
    ):
        assert given in text
        text = text.replace(given, ours)
    temporary = "\n".join(
        f"{kind}_temp_path {folder / kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    )
    file = folder / "nginx.conf"
    file.write_text(
        f"pid {folder / 'pid'};\nerror_log {folder / 'error.log'} info;\nevents {{}}\n"
        f"http {{\naccess_log off;\n{temporary}\n{text}\n}}\n"
    )
    command = [nginx, "-p", str(folder), "-e", str(folder / "error.log"), "-c", str(file)]
    subprocess.run(command, check=True, timeout=60)  # returns once it listens
    try:
        yield Front(f"https://127.0.0.1:{port}", str(folder / "ca.pem"))
    finally:
        subprocess.run([*command, "-s", "quit"], check=True, timeout=60)


@pytest.fixture
def s3(cluster: TestCluster, front: Front) -> Any:
    """boto3 as it comes, through nginx."""
    values = cluster.credentials
    return boto3.client(
        "s3",
        endpoint_url=front.url,
        verify=front.ca_file,
        aws_access_key_id=values["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=values["AWS_SECRET_ACCESS_KEY"],
        region_name=values["AWS_DEFAULT_REGION"],
        config=botocore.config.Config(signature_version="s3v4", retries={"total_max_attempts": 1}),
    )


def test_s3_through_tls(s3: Any, front: Front, bucket_name: str, tmp_path: Path) -> None:
    """Whole and in parts, with Expect: 100-continue as botocore sends it; any name, any metadata; signed URLs."""
    s3.create_bucket(Bucket=bucket_name)
    key = "a//b/../ü +%.bin"
    metadata = {"with_underscore": "1", "with.dot": "2"}
    s3.put_object(Bucket=bucket_name, Key=key, Body=DATA, Metadata=metadata)
    answer = s3.get_object(Bucket=bucket_name, Key=key)
    assert answer["Metadata"] == metadata
    assert answer["Body"].read() == DATA
    (tmp_path / "file").write_bytes(DATA)
    s3.upload_file(str(tmp_path / "file"), bucket_name, "parts", Config=TransferConfig(multipart_threshold=16 * MIB))
    assert s3.head_object(Bucket=bucket_name, Key="parts")["ContentLength"] == len(DATA)
    url = s3.generate_presigned_url("get_object", {"Bucket": bucket_name, "Key": key})
    assert url.startswith(front.url)
    with urllib.request.urlopen(url, context=ssl.create_default_context(cafile=front.ca_file), timeout=60) as signed:
        assert signed.read() == DATA


def test_swift_through_tls(cluster: TestCluster, front: Front, bucket_name: str) -> None:
    """The account's address is nginx's; a long body of unknown length arrives whole."""
    values = cluster.credentials
    connection = swiftclient.Connection(
        f"{front.url}/auth/v1.0", values["ST_USER"], values["ST_KEY"], auth_version="1", cacert=front.ca_file, retries=0
    )
    assert connection.get_auth()[0].startswith(f"{front.url}/v1/")
    connection.put_container(bucket_name)
    pieces = iter([DATA[start : start + MIB] for start in range(0, len(DATA), MIB)])
    etag = connection.put_object(bucket_name, "long", pieces, headers={"X-Object-Meta-A_b": "1"})
    assert etag == hashlib.md5(DATA, usedforsecurity=False).hexdigest()
    headers, body = connection.get_object(bucket_name, "long")
    assert body == DATA
    assert headers["x-object-meta-a_b"] == "1"


def test_the_log_names_client_and_reason(cluster: TestCluster, s3: Any, bucket_name: str) -> None:
    """What was turned down is found by the id that the client got."""
    with pytest.raises(s3.exceptions.NoSuchBucket) as caught:
        s3.list_objects_v2(Bucket=bucket_name)
    request_id = caught.value.response["ResponseMetadata"]["RequestId"]
    logged = "".join(file.read_text() for file in cluster.data.glob("logs/proxy-*.log"))
    [found] = [line for line in logged.splitlines() if request_id in line]
    line = json.loads(found)
    assert (line["client"], line["status"], line["path"]) == ("127.0.0.1", 404, f"/{bucket_name}")
    assert line["reason"].startswith("NoSuchBucket: ")

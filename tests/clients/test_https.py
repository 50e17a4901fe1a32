"""HTTPS from the proxies themselves, with S3 and Swift clients; certificates that come and change while they run."""

from __future__ import annotations

import hashlib
import http.client
import json
import signal
import ssl
import urllib.request
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from time import monotonic
from typing import Any, NamedTuple

import boto3
import botocore.config
import pytest
import swiftclient
import trustme
from boto3.s3.transfer import TransferConfig

from tests.support.cluster import TestCluster

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900)]

MIB = 1024 * 1024
DATA = b"".join(hashlib.sha256(b"%d" % number).digest() * 32768 for number in range(20))
"""20 MiB."""
SMALL = ("--zones", "1", "--devices-per-zone", "1", "--workers", "1")


class Secure(NamedTuple):
    """A cluster whose proxy got a certificate while it ran."""

    cluster: TestCluster
    authority: trustme.CA
    certificate_file: Path
    ca_file: str

    @property
    def port(self) -> int:
        """For HTTP and HTTPS."""
        return self.cluster.port

    @property
    def url(self) -> str:
        """Its address for clients."""
        return f"https://127.0.0.1:{self.port}"

    def reload(self, said: str) -> None:
        """Send the supervisor SIGHUP; returns once the proxy has logged what it made of it, once more than before."""
        log = self.cluster.data / "logs" / "proxy-1.log"
        before = log.read_text().count(said)
        assert self.cluster.supervisor is not None
        self.cluster.supervisor.send_signal(signal.SIGHUP)
        deadline = monotonic() + 60
        while log.read_text().count(said) == before:
            assert monotonic() < deadline, log.read_text()[-2000:]


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Secure]:
    """Started without HTTPS; then told of a certificate."""
    folder = tmp_path_factory.mktemp("https")
    authority = trustme.CA()
    authority.cert_pem.write_to_path(folder / "ca.pem")
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(folder / "server.pem")
    cluster = TestCluster(folder / "data", *SMALL)
    cluster.start()
    try:
        with (cluster.data / "config" / "proxy-1.toml").open("a") as settings:
            settings.write(f'\ntls_certificate_file = "{folder / "server.pem"}"\n')
        found = Secure(cluster, authority, folder / "server.pem", str(folder / "ca.pem"))
        found.reload("certificate in use")
        yield found
    finally:
        assert cluster.stop() == 0


def test_a_policy_sees_the_tls_version(secure: Secure, bucket_name: str) -> None:
    """s3:TlsVersion is what the handshake agreed on."""
    values = secure.cluster.credentials
    keys = {name.lower(): values[name] for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")}
    s3: Any = boto3.client("s3", "us-east-1", endpoint_url=secure.url, verify=secure.ca_file, **keys)
    s3.create_bucket(Bucket=bucket_name)
    condition = {"NumericGreaterThan": {"s3:TlsVersion": 1.2}}
    statement = {
        "Effect": "Allow",
        "Principal": "*",
        "Action": "s3:ListBucket",
        "Resource": "*",
        "Condition": condition,
    }
    s3.put_bucket_policy(Bucket=bucket_name, Policy=json.dumps({"Statement": statement}))
    for version, status in ((ssl.TLSVersion.TLSv1_2, 403), (ssl.TLSVersion.TLSv1_3, 200)):
        context = ssl.create_default_context(cafile=secure.ca_file)
        context.maximum_version = version
        with closing(http.client.HTTPSConnection("127.0.0.1", secure.port, context=context)) as connection:
            connection.request("GET", f"/{bucket_name}")
            assert connection.getresponse().status == status


def test_s3_over_https(secure: Secure, bucket_name: str, tmp_path: Path) -> None:
    """Whole and in parts, with Expect: 100-continue as botocore sends it; links and signed URLs say https."""
    values = secure.cluster.credentials
    s3: Any = boto3.client(
        "s3",
        endpoint_url=secure.url,
        verify=secure.ca_file,
        aws_access_key_id=values["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=values["AWS_SECRET_ACCESS_KEY"],
        region_name=values["AWS_DEFAULT_REGION"],
        config=botocore.config.Config(signature_version="s3v4", retries={"total_max_attempts": 1}),
    )
    s3.create_bucket(Bucket=bucket_name)
    s3.put_object(Bucket=bucket_name, Key="whole", Body=DATA)
    assert s3.get_object(Bucket=bucket_name, Key="whole")["Body"].read() == DATA
    (tmp_path / "file").write_bytes(DATA)
    s3.upload_file(str(tmp_path / "file"), bucket_name, "parts", Config=TransferConfig(multipart_threshold=8 * MIB))
    assert s3.head_object(Bucket=bucket_name, Key="parts")["ContentLength"] == len(DATA)
    upload = s3.create_multipart_upload(Bucket=bucket_name, Key="one")["UploadId"]
    part = s3.upload_part(Bucket=bucket_name, Key="one", UploadId=upload, PartNumber=1, Body=b"1")["ETag"]
    parts = {"Parts": [{"PartNumber": 1, "ETag": part}]}
    done = s3.complete_multipart_upload(Bucket=bucket_name, Key="one", UploadId=upload, MultipartUpload=parts)
    assert done["Location"].startswith(secure.url)
    url = s3.generate_presigned_url("get_object", {"Bucket": bucket_name, "Key": "whole"})
    with urllib.request.urlopen(url, context=ssl.create_default_context(cafile=secure.ca_file), timeout=60) as signed:
        assert signed.read() == DATA


def test_swift_over_https(secure: Secure, bucket_name: str) -> None:
    """The account's address is https; a long body of unknown length arrives whole."""
    values = secure.cluster.credentials
    connection = swiftclient.Connection(
        f"{secure.url}/auth/v1.0",
        values["ST_USER"],
        values["ST_KEY"],
        auth_version="1",
        cacert=secure.ca_file,
        retries=0,
    )
    assert connection.get_auth()[0].startswith(f"{secure.url}/v1/")
    connection.put_container(bucket_name)
    connection.put_object(bucket_name, "long", iter([DATA[start : start + MIB] for start in range(0, len(DATA), MIB)]))
    assert connection.get_object(bucket_name, "long")[1] == DATA


def test_http_goes_on_at_the_same_port(secure: Secure) -> None:
    """For clients on this machine; the metrics say when the certificate expires."""
    with urllib.request.urlopen(f"{secure.cluster.endpoint}/metrics", timeout=60) as answer:
        assert b"\nringstead_proxy_certificate_expiry_time_seconds{" in answer.read()


def test_a_certificate_is_replaced_while_clients_are_connected(secure: Secure) -> None:
    """New connections get the new one, a connection that is open goes on, and a broken file changes nothing."""
    context = ssl.create_default_context(cafile=secure.ca_file)

    def connect() -> tuple[http.client.HTTPSConnection, int]:
        connection = http.client.HTTPSConnection("127.0.0.1", secure.port, context=context, timeout=60)
        connection.connect()
        certificate = connection.sock.getpeercert()  # type: ignore[union-attr]
        return connection, int(certificate["serialNumber"], 16)

    def works(connection: http.client.HTTPSConnection) -> bool:
        connection.request("GET", "/healthcheck")
        answer = connection.getresponse()
        answer.read()
        return answer.status == 200

    old, old_serial = connect()
    assert works(old)
    [proxy] = secure.cluster.processes("proxy")
    secure.authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(secure.certificate_file)
    secure.reload("certificate in use")
    new, new_serial = connect()
    assert new_serial != old_serial
    secure.certificate_file.write_text("no certificate")
    secure.reload("SIGHUP changes nothing")
    newest, newest_serial = connect()
    assert newest_serial == new_serial
    assert all(works(connection) for connection in (old, new, newest))
    assert secure.cluster.processes("proxy") == [proxy]
    log = (secure.cluster.data / "logs" / "proxy-1.log").read_text().splitlines()
    [line] = [line for line in map(json.loads, log) if line["event"].startswith("SIGHUP changes nothing")]
    assert line["reason"].startswith(f"{secure.certificate_file}: there is no certificate")

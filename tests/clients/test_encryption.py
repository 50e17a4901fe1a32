"""Encryption in a cluster of real processes: boto3, Swift, forms, Terraform, `ringstead key`, and what is on the disks."""

from __future__ import annotations

import base64
import hashlib
import io
import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import boto3
import pytest
import requests
from botocore.config import Config
from botocore.exceptions import ClientError

from tests.conftest import ClusterFactory
from tests.support.cluster import TestCluster

SECRET = b"the plaintext of an encrypted object "
OWN_KEY = b"the customer's own key, 32 bytes"
OWN = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": OWN_KEY}
KMS = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "alias/payroll"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, real_processes: None) -> Iterator[TestCluster]:
    """For the tests that kill no process and change no key."""
    made = TestCluster(tmp_path_factory.mktemp("encrypted") / "data", "--devices-per-zone", "1").start()
    try:
        made.ringstead("key", "create", "payroll")
        yield made
    finally:
        made.stop()


@pytest.fixture
def own_cluster(make_cluster: ClusterFactory) -> TestCluster:
    made = make_cluster("--devices-per-zone", "1")
    made.ringstead("key", "create", "payroll")
    return made


@pytest.fixture
def s3(cluster: TestCluster, bucket_name: str) -> Any:
    return client_with_bucket(cluster, bucket_name)


def client_with_bucket(cluster: TestCluster, bucket_name: str) -> Any:
    client = boto3.client(
        "s3",
        "us-east-1",
        endpoint_url=cluster.endpoint,
        aws_access_key_id=cluster.credentials["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=cluster.credentials["AWS_SECRET_ACCESS_KEY"],
        config=Config(retries={"total_max_attempts": 1}),
    )
    client.create_bucket(Bucket=bucket_name)
    return client


def test_no_plaintext_reaches_a_disk(own_cluster: TestCluster, bucket_name: str) -> None:
    """Whichever way an object comes, no file of the cluster holds it or its key, and it is readable after kill -9."""
    cluster, s3 = own_cluster, client_with_bucket(own_cluster, bucket_name)
    s3.put_object(Bucket=bucket_name, Key="plain", Body=b"written before the default")
    rules = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}
    s3.put_bucket_encryption(Bucket=bucket_name, ServerSideEncryptionConfiguration=rules)
    counts = {"form": 1, "swift": 30_000, "swift-copy": 30_000}
    for name, mode in (("default", {}), ("kms", KMS), ("own", OWN)):
        for count in (1, 30_000, 240_000):  # in the log, in a file, in parts
            s3.upload_fileobj(io.BytesIO(SECRET * count), bucket_name, f"{name}-{count}", dict(mode))
            counts[f"{name}-{count}"] = count
    own_sha256 = s3.put_object(Bucket=bucket_name, Key="pin", Body=b"1234", ChecksumAlgorithm="SHA256", **OWN)
    fields = {"x-amz-server-side-encryption": "aws:kms", "x-amz-server-side-encryption-aws-kms-key-id": "payroll"}
    form = s3.generate_presigned_post(bucket_name, "form", dict(fields), [{name: fields[name]} for name in fields])
    posted = requests.post(form["url"], form["fields"], files={"file": SECRET}, timeout=60)
    assert posted.headers["x-amz-server-side-encryption"] == "aws:kms"
    url, token = cluster.log_in()

    def swift(method: str, name: str, data: bytes = b"", **headers: str) -> requests.Response:
        headers["X-Auth-Token"] = token
        return requests.request(method, f"{url}/{bucket_name}/{name}", data=data, headers=headers, timeout=60)

    assert swift("PUT", "swift", SECRET * 30_000).headers["etag"] == hashlib.md5(SECRET * 30_000).hexdigest()
    assert swift("POST", "swift").status_code == 202
    assert swift("COPY", "kms-30000", destination=f"{bucket_name}/swift-copy").status_code == 201
    cluster.kill_all()
    try:
        files = [path.read_bytes() for path in cluster.data.rglob("*") if path.is_file()]
        cluster.command("fsck", "--deep", str(cluster.data / "devices" / "z1d1"))
    finally:
        cluster.start()
    assert any(b"written before the default" in content for content in files)
    digests = (own_sha256["ChecksumSHA256"].encode(), hashlib.md5(b"1234").hexdigest().encode())
    for hidden in (SECRET, OWN_KEY, base64.b64encode(OWN_KEY), *digests):
        assert not any(hidden in content for content in files), hidden
    for name, count in counts.items():
        own = OWN if name.startswith("own") else {}
        assert s3.get_object(Bucket=bucket_name, Key=name, **own)["Body"].read() == SECRET * count
        answer = swift("GET", name)
        assert answer.status_code == 403 if own else answer.content == SECRET * count
    assert swift("GET", "kms-30000", range="bytes=0-36,370000-370036").content.count(SECRET) == 2


def test_the_operators_commands(own_cluster: TestCluster, bucket_name: str, tmp_path: Path) -> None:
    """Running proxies follow rotations and a new master key; mistakes get one line."""
    cluster, s3 = own_cluster, client_with_bucket(own_cluster, bucket_name)
    s3.put_object(Bucket=bucket_name, Key="old", Body=SECRET, **KMS)
    backup = tmp_path / "keyring"
    assert "master add" in cluster.ringstead("key", "master", "rotate", check=False).stderr
    for line in ("rotate payroll", "master add", "master rotate", "create off", "disable off", f"backup {backup}"):
        cluster.ringstead("key", *line.split())
    with pytest.raises(ClientError, match=r"KMS\.DisabledException"):
        s3.put_object(Bucket=bucket_name, Key="new", **KMS | {"SSEKMSKeyId": "off"})
    assert s3.get_object(Bucket=bucket_name, Key="old")["Body"].read() == SECRET
    listed = json.loads(cluster.ringstead("key", "list", "--json").stdout)
    assert [(key["state"], key["versions"]) for key in listed] == [("disabled", 1), ("enabled", 3), ("enabled", 2)]
    assert cluster.ringstead("key", "master", "list").stdout.endswith("master.keys  (in use)\n")
    backup.write_text(backup.read_text(), "utf-16", newline="\r\n")
    assert "Restored 0" in cluster.ringstead("key", "restore", str(backup)).stdout
    for line, says in (("create off", "exists already"), ("create x --project nobody", "no project")):
        (said,) = cluster.ringstead("key", *line.split(), check=False).stderr.splitlines()
        assert says in said


@pytest.mark.parametrize("program", ["terraform", "tofu"])
@pytest.mark.parametrize("mode", ["AES256", "aws:kms", None], ids=["SSE-S3", "SSE-KMS", "SSE-C"])
def test_terraform_state(
    cluster: TestCluster, s3: Any, bucket_name: str, tmp_path: Path, program: str, mode: str | None
) -> None:
    """The S3 backend writes, locks and reads its state with SSE-S3, SSE-KMS and SSE-C."""
    if shutil.which(program) is None:
        pytest.skip(f"{program} is not installed")
    skipped = ("credentials_validation", "requesting_account_id", "metadata_api_check")
    backend = {
        "bucket": bucket_name,
        "key": "state",
        "region": "us-east-1",
        "endpoints": dict.fromkeys(("s3", "sts", "iam", "dynamodb"), cluster.endpoint),
        **dict.fromkeys(("encrypt", "use_path_style", "use_lockfile", *(f"skip_{name}" for name in skipped)), True),
        **({"kms_key_id": "alias/payroll"} if mode == "aws:kms" else {}),
        **({} if mode else {"sse_customer_key": base64.b64encode(OWN_KEY).decode()}),
    }
    main = {"terraform": {"backend": {"s3": backend}}, "output": {"text": {"value": "kept"}}}
    (tmp_path / "main.tf.json").write_text(json.dumps(main))
    environment = {
        **cluster.credentials,
        "PATH": os.environ["PATH"],
        "HOME": str(tmp_path),
        "CHECKPOINT_DISABLE": "1",
        "AWS_EC2_METADATA_DISABLED": "true",
    }
    for line in ("init -input=false", "apply -auto-approve", "output -raw text"):
        command = [program, *line.split()]
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
    assert done.stdout == "kept"
    assert s3.head_object(Bucket=bucket_name, Key="state", **({} if mode else OWN)).get("ServerSideEncryption") == mode

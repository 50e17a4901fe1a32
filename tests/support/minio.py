"""A real MinIO for tests, and boto3 clients for it and for a cluster."""

from __future__ import annotations

import base64
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import boto3
import pytest
from botocore.config import Config

from tests.support.cluster import free_port

KEYS = {"MINIO_ROOT_USER": "operator", "MINIO_ROOT_PASSWORD": "a-long-secret-of-the-old-server"}
KMS_KEY = "old-key"


class Minio(NamedTuple):
    """A running server."""

    port: int
    keys_file: Path
    client: Any


def s3_client(url: str, access_key: str, secret_key: str) -> Any:
    """A client that does not retry."""
    return boto3.client(
        "s3",
        endpoint_url=url,
        region_name="us-east-1",
        aws_access_key_id=access_key,
        aws_secret_access_key=secret_key,
        config=Config(s3={"addressing_style": "path"}, retries={"total_max_attempts": 1}),
    )


@contextmanager
def running_minio(folder: Path) -> Iterator[Minio]:
    """A MinIO with a key for encryption; skips the test where none is installed."""
    program = shutil.which("minio")
    if program is None:
        pytest.skip("minio is not installed (conda-forge has it as minio-server)")
    # As PowerShell would save it.
    (folder / "keys").write_text("".join(f"{name}={value}\r\n" for name, value in KEYS.items()), encoding="utf-16")
    port = free_port()
    settings = {
        "HOME": str(folder),
        "MINIO_CI_CD": "1",  # accepts a drive on the root disk
        "MINIO_UPDATE": "off",
        "MINIO_BROWSER": "off",
        "MINIO_KMS_SECRET_KEY": f"{KMS_KEY}:{base64.b64encode(os.urandom(32)).decode()}",
    }
    command = [program, "server", "--address", f"127.0.0.1:{port}", str(folder / "drive")]
    with subprocess.Popen(command, env=KEYS | settings, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as server:
        try:
            assert server.stdout is not None
            said = b""
            while b"API:" not in said:
                line = server.stdout.readline()
                assert line, said.decode()
                said += line
            yield Minio(port, folder / "keys", s3_client(f"http://127.0.0.1:{port}", *KEYS.values()))
        finally:
            server.kill()

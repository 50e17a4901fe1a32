"""docs/how-to/restic.md and xen-orchestra.md, with the commands and values that the pages show."""

from __future__ import annotations

import json
import random
import re
import shlex
import shutil
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from tests.clients.conftest import digest_tree, npm_install, program
from tests.clients.recipes import Reader, section_of
from tests.support.cluster import TestCluster
from tests.support.minio import s3_client

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

LIBRARY = Path(__file__).with_name("xen_orchestra_fs")


def keys_in(text: str) -> tuple[str, str]:
    """The access key and secret that `ringstead user key add` has printed."""
    exported = dict(shlex.split(line)[1].split("=", 1) for line in text.splitlines() if line.startswith("export "))
    return exported["AWS_ACCESS_KEY_ID"], exported["AWS_SECRET_ACCESS_KEY"]


def test_restic(cluster: TestCluster, tmp_path: Path, tree: Path, tree_digests: dict[str, str]) -> None:
    """A folder is restored unchanged, with only the private settings file, whose key is limited to the bucket."""
    program("restic")
    shutil.copytree(tree, tmp_path / "documents")
    reader = Reader("restic", cluster, tmp_path)
    reader.follow("Create a bucket and a key")
    settings = tmp_path / "restic.env"
    assert settings.stat().st_mode & 0o777 == 0o600
    with pytest.raises(ClientError, match="AccessDenied"):
        s3_client(cluster.endpoint, *keys_in(settings.read_text())).create_bucket(Bucket="not-for-restic")

    for name in cluster.credentials:
        del reader.environment[name]
    reader.follow("Back up", "Delete old backups", "Restore and compare")
    assert digest_tree(tmp_path / "restored/documents") == tree_digests


def test_xen_orchestra(cluster: TestCluster, tmp_path: Path) -> None:
    """Its storage library restores what it wrote, also encrypted in a locked bucket, where the key destroys nothing."""
    npm_install(LIBRARY)
    reader = Reader("xen-orchestra", cluster, tmp_path)
    access_key, secret = keys_in(reader.follow("Create a bucket and a key"))
    table = reader.localized(section_of("xen-orchestra", "Add the remote"))
    form = dict(re.findall(r"^\| ([^|]+) \| `(.+?)` \|", table, re.MULTILINE))
    bucket = form["AWS S3 bucket name"]
    remote = {
        "type": "s3",
        "protocol": {"off": "http", "on": "https"}[form["Use HTTPS"]],
        "host": form["AWS S3 endpoint"],
        "region": form["Region"],
        "path": f"/{bucket}/{form['Directory']}",
        "username": access_key,
        "password": secret,
    }
    disk = random.Random(1).randbytes(11 << 20)  # three parts
    (tmp_path / "disk").write_bytes(disk)

    def round_trip(target: str, **changes: str) -> bytes:
        reader.run(shlex.join(["node", str(LIBRARY / "round_trip.mjs"), json.dumps(remote | changes), "disk", target]))
        return (tmp_path / target).read_bytes()

    assert round_trip("plain") == disk
    assert "full.xva" in reader.follow("Back up and restore")

    reader.follow("Lock the backups")
    assert round_trip("decrypted", path=f"/{bucket}/locked", encryptionKey="k" * 32) == disk
    s3 = s3_client(cluster.endpoint, access_key, secret)
    assert disk[:64] not in s3.get_object(Bucket=bucket, Key="locked/vm/full.xva")["Body"].read()
    deleted = s3.list_object_versions(Bucket=bucket, Prefix="locked/vm/blocks/")["Versions"][0]
    with pytest.raises(ClientError, match="AccessDenied"):
        s3.delete_object(
            Bucket=bucket, Key=deleted["Key"], VersionId=deleted["VersionId"], BypassGovernanceRetention=True
        )

"""The manual's Terraform recipe, and the AWS provider with every file in `terraform/`.

That provider unpacks to 1.3 GB and waits for minutes, so this runs in `make terraform` and `make long`.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from pathlib import Path
from unittest.mock import patch

import pytest
import requests

from tests.clients.recipes import Reader, files_of
from tests.conftest import ClusterFactory
from tests.support.cluster import TestCluster
from tests.support.guest import built
from tests.support.minio import s3_client
from tests.support.sizes import full_size_only

INSTALLED = built("terraform")
"""A conda environment with OpenTofu and both providers."""
HERE = Path(__file__).parent
pytestmark = [
    pytest.mark.timeout(900),
    full_size_only,
    pytest.mark.skipif(not INSTALLED.exists(), reason="OpenTofu and its providers are missing: `make terraform`"),
]


class Workspace:
    """A folder in which OpenTofu acts as a user of a new project."""

    def __init__(self, cluster: TestCluster, folder: Path, project: str) -> None:
        self.folder = folder
        user = json.loads(cluster.ringstead("user", "add", f"{project}:terraform", "--json").stdout)
        self.keys = {
            "RINGSTEAD_REMOTE_ACCESS_KEY": user["access_key"],
            "RINGSTEAD_REMOTE_SECRET_KEY": user["secret_key"],
        }
        self.s3 = s3_client(cluster.endpoint, user["access_key"], user["secret_key"])
        self._environment = {
            "HOME": str(folder),
            "AWS_ACCESS_KEY_ID": user["access_key"],
            "AWS_SECRET_ACCESS_KEY": user["secret_key"],
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_MAX_ATTEMPTS": "2",
            "TF_CLI_ARGS": "-no-color",
            # With the cluster as its proxy, the provider reaches no other host, whichever name it derives.
            **dict.fromkeys(("AWS_ENDPOINT_URL", "HTTP_PROXY", "HTTPS_PROXY"), cluster.endpoint),
        }
        block = files_of("terraform", "Create a bucket")["provider.tf"]
        (folder / "provider.tf").write_text(block.replace("http://127.0.0.1:8080", cluster.endpoint))
        source = {"aws": {"source": "registry.terraform.io/hashicorp/aws"}}
        (folder / "source.tf.json").write_text(json.dumps({"terraform": {"required_providers": source}}))
        self.run("init", f"-plugin-dir={INSTALLED}/plugins")

    def run(self, *words: str) -> None:
        command = [f"{INSTALLED}/bin/tofu", *words]
        done = subprocess.run(
            command,
            env=self._environment,
            cwd=self.folder,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, f"{words[0]}: {done.stdout[-4000:]}\n{done.stderr[-4000:]}"

    def apply(self, **variables: object) -> None:
        """Apply, and check that the next plan is empty."""
        (self.folder / "terraform.tfvars.json").write_text(json.dumps(variables))
        self.run("apply", "-auto-approve")
        self.run("plan", "-detailed-exitcode")


def reader_of(cluster: TestCluster, folder: Path) -> Reader:
    """A reader whose `terraform` is OpenTofu, which uses the installed providers and asks no questions."""
    reader = Reader("terraform", cluster, folder)
    (folder / "terraform").symlink_to(f"{INSTALLED}/bin/tofu")
    reader.environment |= {
        "PATH": f"{folder}:{reader.environment['PATH']}",
        "TF_CLI_ARGS_init": f"-plugin-dir={INSTALLED}/plugins",
        "TF_CLI_ARGS_apply": "-auto-approve",
        "TF_CLI_ARGS_destroy": "-auto-approve",
    }
    return reader


def test_the_recipe_for_a_bucket(cluster: TestCluster, tmp_path: Path) -> None:
    """The page's bucket returns a deleted file, shows no drift, and is destroyed."""
    reader = reader_of(cluster, tmp_path)
    reader.follow("Create a bucket", "Check and clean up")
    assert (tmp_path / "restored.txt").read_text() == (tmp_path / "main.tf").read_text()
    assert "reports" not in reader.run("aws s3 ls").split()


def test_the_recipe_for_a_server(make_cluster: ClusterFactory, tmp_path: Path) -> None:
    """The page's server runs in the first user's project, shows no drift, and is destroyed."""
    cluster = make_cluster("--zones", "1", "--devices-per-zone", "1", "--workers", "1", xen=True, api=True)
    reader = reader_of(cluster, tmp_path)
    (tmp_path / "disk.raw").write_bytes(bytes(range(256)) * 8192)
    reader.run("ringstead image create demo disk.raw; mkdir .ssh; ssh-keygen -t ed25519 -N '' -f .ssh/id_ed25519")
    while not reader.run("openstack hypervisor list -f value").strip():  # the controller adds the pool after it is up
        cluster.wait_ready()
    servers = "openstack server list -f value -c Name -c Status"
    reader.follow("Create a server")
    assert reader.run(servers).split() == ["shop", "ACTIVE"]
    reader.follow("Check and clean up")
    assert reader.run(servers).split() == []


def test_every_bucket_resource(make_cluster: ClusterFactory, tmp_path: Path) -> None:
    """The provider creates and changes them, plans no change afterwards, and destroys them."""
    cluster = make_cluster("--zones", "3", "--devices-per-zone", "1", "--workers", "1")
    cluster.ringstead("storage-policy", "create", "cold", "--replicas", "3", "--storage-class", "STANDARD_IA")
    cluster.ringstead("key", "create", "default")
    cluster.ringstead("notify", "add", "hook", f"{cluster.endpoint}/unused")
    workspace = Workspace(cluster, shutil.copytree(HERE / "terraform", tmp_path / "plan"), "000000000001")
    with patch.dict(os.environ, workspace.keys):
        cluster.ringstead("remote", "add", "site-b", cluster.endpoint, "--project", "000000000001")
    for tags in ({"team": "storage", "old": "yes"}, {"team": "web"}):
        workspace.apply(bucket="managed", tags=tags)
    answer = requests.get(f"{cluster.endpoint}/managed/key", timeout=60)
    assert (answer.text, answer.headers["x-amz-server-side-encryption"]) == ("from terraform", "AES256")
    workspace.run("destroy", "-auto-approve")
    assert workspace.s3.list_buckets()["Buckets"] == []


def test_tags_when_the_provider_knows_the_account(cluster: TestCluster, tmp_path: Path, bucket_name: str) -> None:
    """It tries S3 Control first, and still sets, changes and removes a bucket's tags."""
    workspace = Workspace(cluster, tmp_path, "tagged")
    provider = tmp_path / "provider.tf"
    provider.write_text(re.sub(r"skip_(credentials|requesting).*", "", provider.read_text()))
    for tags in ({"a": "1", "b": "2"}, {"a": "3", "c": "4"}):
        resource = {"aws_s3_bucket": {"this": {"bucket": bucket_name, "tags": tags}}}
        (tmp_path / "main.tf.json").write_text(json.dumps({"resource": resource}))
        workspace.apply()
        assert {
            tag["Key"]: tag["Value"] for tag in workspace.s3.get_bucket_tagging(Bucket=bucket_name)["TagSet"]
        } == tags
    workspace.run("destroy", "-auto-approve")

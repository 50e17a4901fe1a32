"""Imports into a cluster with storage policies. As in test_s3, one real cluster is also the old server."""

from __future__ import annotations

import os
from io import BytesIO

import pytest
from boto3.s3.transfer import TransferConfig

from ringstead.cli import cli
from tests.ringstead.commands.imports.conftest import refusal
from tests.ringstead.commands.imports.test_s3 import MIB, Old, old  # noqa: F401 (a fixture)
from tests.support.cluster import TestCluster
from tests.support.command_line import call
from tests.support.waiting import until

pytestmark = pytest.mark.cluster
VARIES = "varies_by_storage_class"


@pytest.fixture
def cluster(make_cluster) -> TestCluster:
    """One of its own: policies would change the shared one."""
    return make_cluster("--workers", "1")


def test_an_import_keeps_the_classes_that_have_a_policy(old: Old, cluster: TestCluster) -> None:  # noqa: F811
    """By a read or by the command, whole or in parts. Other objects get the bucket's policy. Rules need their classes."""

    def policy(*words: str) -> None:
        done = call(cli, ("storage-policy", *words, "--data", str(cluster.data)))
        assert done.code == 0, done

    policy("create", "cold", "--ec", "4+2", "--storage-class", "STANDARD_IA")
    policy("create", "gone", "--ec", "2+1", "--storage-class", "ONEZONE_IA")
    data = os.urandom(MIB)
    sent = {"whole": "STANDARD_IA", "parts": "STANDARD_IA", "unknown": "ONEZONE_IA"}
    for way in ("read", "copied"):
        for kind, name in sent.items():
            in_parts = TransferConfig(multipart_threshold=1 if kind == "parts" else 2 * MIB)
            old.client.upload_fileobj(
                BytesIO(data), old.bucket, f"{way}-{kind}", {"StorageClass": name}, Config=in_parts
            )
    steps = [{"Days": 30, "StorageClass": "STANDARD_IA"}, {"Days": 60, "StorageClass": "ONEZONE_IA"}]

    def set_transitions(transitions: list[dict]) -> list[dict]:
        rules = [{"ID": "cool", "Status": "Enabled", "Filter": {"Prefix": "x"}, "Transitions": transitions}]
        old.client.put_bucket_lifecycle_configuration(
            Bucket=old.bucket, LifecycleConfiguration={"Rules": rules}, TransitionDefaultMinimumObjectSize=VARIES
        )
        return rules

    set_transitions(steps)
    policy("delete", "gone")
    until(lambda: refused(old, "ONEZONE_IA"), "the proxy to refuse the class")
    stopped = old.run()
    assert (stopped.code, "add --skip-setting lifecycle" in stopped.error) == (2, True)
    assert "has the class ONEZONE_IA" in stopped.out + stopped.error
    rules = set_transitions(steps[:1])
    old.result("--read-through", "--no-copy")
    for kind in sent:
        assert old.client.get_object(Bucket=old.new, Key=f"read-{kind}")["Body"].read() == data
    assert old.result()["copied"] == 3
    copied = old.client.get_bucket_lifecycle_configuration(Bucket=old.new)
    assert (copied["Rules"], copied["TransitionDefaultMinimumObjectSize"]) == (rules, VARIES)
    for way in ("read", "copied"):
        for kind, name in (sent | {"unknown": None}).items():
            got = old.client.get_object(Bucket=old.new, Key=f"{way}-{kind}")
            assert (got.get("StorageClass"), "-" in got["ETag"]) == (name, kind == "parts")
            assert got["Body"].read() == data


def refused(old: Old, storage_class: str) -> bool:  # noqa: F811
    """Whether the proxy has heard that no policy has the class. It looks at the class before the source of a copy."""
    place = {"Bucket": old.bucket, "Key": "missing"}
    return (
        refusal(old.client.copy_object, **place, CopySource=place, StorageClass=storage_class) == "InvalidStorageClass"
    )

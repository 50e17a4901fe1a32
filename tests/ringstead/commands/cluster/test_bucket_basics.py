"""`ringstead bucket list`, `create`, `show` and `delete` on a running cluster."""

from __future__ import annotations

import json

import pytest

from proxy.store.bucket_settings.settings import SOURCE
from ringstead.cli import cli
from ringstead.commands.access import with_store
from tests.support.cluster import TestCluster
from tests.support.command_line import call
from tests.support.minio import s3_client

pytestmark = pytest.mark.cluster


@pytest.fixture
def run(cluster: TestCluster, monkeypatch):
    monkeypatch.delenv("RINGSTEAD_PROJECT", raising=False)
    return lambda words, *more: call(cli, [*words.split(), *more, "--data", str(cluster.data)])


def test_a_bucket_is_the_same_for_s3(cluster: TestCluster, run, monkeypatch) -> None:
    """S3 uses what the command created; objects and versions prevent its deletion, which frees the name."""
    monkeypatch.setenv("RINGSTEAD_PROJECT", "admin")
    keys = (cluster.credentials[name] for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"))
    s3, place = s3_client(cluster.endpoint, *keys), {"Bucket": "basics", "Key": "a"}
    assert run("bucket create basics").out.startswith("Created basics in project admin")
    assert "basics" in run("bucket list").out.split()
    s3.put_bucket_versioning(Bucket="basics", VersioningConfiguration={"Status": "Enabled"})
    s3.put_bucket_acl(Bucket="basics", ACL="public-read-write")
    versions = [s3.put_object(**place, Body=b"abc")["VersionId"]]
    shown = json.loads(run("bucket show basics --json").out)
    assert (shown["size_bytes"], shown["versioning"], shown["public"]) == (3, "enabled", ["list", "write", "delete"])
    assert "Anyone can list, write and delete all objects" in run("bucket show basics").out
    assert "project admin has the bucket" in run("bucket create basics --project default").error
    assert "still has objects" in run("bucket delete basics").error
    versions.append(s3.delete_object(**place)["VersionId"])
    assert "older versions" in run("bucket delete basics").error
    for version in versions:
        s3.delete_object(**place, VersionId=version)
    assert run("bucket delete basics").out == "Deleted basics from project admin.\n"
    assert run("bucket create basics --project default").code == run("bucket delete basics --project default").code == 0


def test_a_bucket_in_another_project_is_named(run, monkeypatch) -> None:
    """The new commands stay in $RINGSTEAD_PROJECT and point to the bucket; the others ignore the variable."""
    assert "in project default" in run("bucket create elsewhere").out
    run("user add basics:ada")
    monkeypatch.setenv("RINGSTEAD_PROJECT", "basics")
    assert "Other projects do" in run("bucket list").out
    for verb in ("show", "delete"):
        assert run(f"bucket {verb} elsewhere").error.endswith("it is in project default: add --project default")
    assert (run("bucket quota elsewhere").code, run("bucket quota --size 1G").code) == (0, 2)
    run("bucket create orphan")
    run("user remove basics:ada")
    monkeypatch.delenv("RINGSTEAD_PROJECT")
    listed = {(one["project"], one["bucket"]) for one in json.loads(run("bucket list --json").out)}
    assert {("basics", "orphan"), ("default", "elsewhere")} <= listed
    assert run("bucket delete elsewhere").code == run("bucket delete orphan").code == 0


def test_a_bucket_that_reads_from_another_server_stays(cluster: TestCluster, run) -> None:
    """It looks empty here, but has the source's objects."""
    place = "AUTH_admin", b"Moving in"
    with_store(cluster.data, None, lambda store: store.create_container(*place, {SOURCE: "old"}))
    assert "Swift container; it is in project admin" in run("bucket delete", "Moving in").error
    assert "another server" in run("bucket delete --project admin", "Moving in").error
    with_store(cluster.data, None, lambda store: store.update_container(*place, {SOURCE: ""}))
    assert run("bucket delete --project admin", "Moving in").code == 0


@pytest.mark.parametrize("name", ["a/b", "x" * 5000, "\udcff"], ids=["slash", "long", "bytes"])
def test_impossible_names_get_one_short_line(run, name: str) -> None:
    """As a bucket's name and as a project's."""
    for words in ("create", "delete", "list --project", "show abc --project"):
        answer = run(f"bucket {words}", name)
        assert (answer.code, len(answer.error) < 300) == (2, True), answer

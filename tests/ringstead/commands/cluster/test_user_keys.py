"""`ringstead user key` on a running cluster."""

from __future__ import annotations

import json

import pytest

from ringstead.commands.cluster.buckets import bucket
from ringstead.commands.cluster.users import user
from tests.support.cluster import TestCluster
from tests.support.command_line import call


@pytest.mark.cluster
def test_a_key_comes_and_goes(cluster: TestCluster) -> None:
    """The secret is printed when the key is made, and at no other time; the user stays when the key is removed."""
    data = ("--data", str(cluster.data))
    call(user, ("add", "keys:ada", *data))
    options = ("--bucket", "b1", "--bucket", "b2", "--prefix", "a/", "--read-only", "--expires", "30d", "--note", "web")
    made = call(user, ("key", "add", "keys:ada", *options, *data)).out
    access_key, secret = (line.partition("=")[2] for line in made.splitlines()[-2:])
    assert made.splitlines()[1:3] == [f"access key   {access_key}", f"secret key   {secret}"]
    listed = call(user, ("key", "list", "ada", "--project", "keys", *data)).out
    assert "read-only; buckets b1 b2; prefixes a/" in listed
    assert secret not in listed

    def state() -> str:
        shown = json.loads(call(user, ("key", "list", "--json", *data)).out)
        return next((one["state"] for one in shown if one["access_key"] == access_key), "gone")

    assert state() == "active"
    assert call(user, ("key", "disable", access_key, *data)).out.startswith(f"disabled {access_key} of keys:ada")
    assert state() == "disabled"
    call(user, ("key", "enable", access_key, *data))
    assert state() == "active"
    call(user, ("key", "remove", access_key, *data))
    assert state() == "gone"
    assert call(user, ("key", "remove", access_key, *data)) == (1, "", f"no user has the access key {access_key}")
    assert "keys:ada" in call(user, ("list", *data)).out
    call(user, ("remove", "keys:ada", *data))


@pytest.mark.cluster
def test_a_user_of_another_project_is_named_but_not_chosen(cluster: TestCluster) -> None:
    """A bare name means the project of that name."""
    data = ("--data", str(cluster.data))
    call(user, ("add", "team:cleo", *data))
    for words in (("key", "add"), ("key", "list"), ("reset-second-factor",), ("remove",)):
        answer = call(user, (*words, "cleo", *data))
        assert (answer.code, "did you mean team:cleo?" in answer.error) == (1, True)
    assert call(user, ("remove", "team:cleo", *data)).code == 0


def test_a_key_for_a_bucket_out_of_reach_gets_a_warning(cluster: TestCluster) -> None:
    """The warning names the bucket's project, and stays out of the JSON."""
    data = ("--data", str(cluster.data))
    call(user, ("add", "reach:ada", *data))
    for name, project in (("reach-own", "reach"), ("reach-other", "admin")):
        call(bucket, ("create", name, "--project", project, *data))
    options = [f"--bucket=reach-{name}" for name in ("own", "other", "none")]
    answer = call(user, ("key", "add", "reach:ada", *options, "--prefix", "a/", "--json", *data))
    other, missing = answer.error.splitlines()
    assert "'reach-other'. The bucket is in project admin, and the key is for project reach." in other
    assert "'reach-none'. It does not exist yet." in missing
    assert json.loads(answer.out)["secret_key"]
    for name in ("reach-own", "reach-other"):
        call(bucket, ("delete", name, *data))
    call(user, ("remove", "reach:ada", *data))


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (("--bucket", "s3://photos"), "'s3://photos' is not a bucket name"),
        (("--prefix", ""), "a prefix has 1 to 1024 bytes"),
        (("--expires", "2020-01-31"), "'2020-01-31' has passed already"),
        (("--expires", "later"), "write 30d, 12h or 2027-01-31"),
        (("--project", "other"), "names the project keys, and --project says other"),
    ],
)
def test_what_no_key_can_be_is_refused(options, message) -> None:
    """In one line, before the cluster is asked."""
    answer = call(user, ("key", "add", "keys:ada", *options, "--data", "/nowhere"))
    assert answer.code == 2
    assert message in answer.error

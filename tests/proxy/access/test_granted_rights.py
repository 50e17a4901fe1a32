"""The summary of the rights that a bucket grants."""

from __future__ import annotations

import json

import pytest

from proxy.access.authorization import Action, Resource, Who, may
from proxy.access.granted_rights import summarize_rights
from proxy.identity.users import User
from proxy.store.bucket_settings.grants import EVERYBODY, FULL_CONTROL, READ, USERS, WRITE, Grant
from proxy.store.bucket_settings.settings import ContainerSettings

PRIVATE = "Only project demo and administrators have access."


def policy(**changes: object) -> dict[str, str]:
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::b/*"}
    return {"policy": json.dumps({"Version": "2012-10-17", "Statement": [statement | changes]})}


@pytest.mark.parametrize(
    ("settings", "text", "public"),
    [
        ({"read_acl": "demo:*,.rlistings"}, PRIVATE, ""),
        ({"read_acl": ".r:*,art:ada"}, "without signing in. User art:ada can list all objects.", "read"),
        ({"read_acl": ".r:a.example,.rlistings"}, "by sending a.example as the referrer", "read, list"),
        ({"read_acl": "a,b,c,d,*:*"}, "this cluster, project a, project b and 2 more can read and list", "read, list"),
        ({"write_acl": "*:*"}, "Every user of this cluster can write and delete all objects.", "write, delete"),
        ({"grants": (Grant(EVERYBODY, READ),)}, "Anyone can list all objects", "list"),
        ({"grants": (Grant(EVERYBODY, WRITE),)}, "Anyone can write and delete all objects", "write, delete"),
        (
            {"grants": (Grant(USERS, FULL_CONTROL),)},
            "change the ACL",
            "list, write, delete, read settings, share bucket",
        ),
        (
            policy(Principal={"AWS": "arn:aws:iam::art:root"}, Resource="arn:aws:s3:::b/x/*"),
            "Project art can read x/*.",
            "",
        ),
        (policy(Effect="Deny"), f"{PRIVATE} The policy denies some requests.", ""),
        (policy(Action="s3:PutObject"), "Anyone can write all objects, without signing in.", "write"),
        (policy(Action="s3:*"), "cluster can change the locks", "read, write, delete, change locks, share objects"),
        (policy(Action="s3:*") | {"restrict_public_policy": True}, PRIVATE, ""),
        (policy(Condition={"Bool": {"aws:SecureTransport": "true"}}), "if the policy's conditions hold", "read"),
    ],
)
def test_each_setting_is_described(settings, text, public):
    """The text names who gets which rights, and the public ones are listed."""
    summary = summarize_rights(ContainerSettings("AUTH_demo", b"b", **settings), {})
    assert text in summary.text
    assert ", ".join(right.label for right in summary.public) == public


def test_the_summary_agrees_with_the_decision():
    """For a policy that allows one action to all, the bucket is called public exactly if a stranger may do it."""
    for action in set(Action) - {Action.DELETE_OBJECTS, Action.GET_BUCKET_LOCATION}:
        settings = ContainerSettings("AUTH_demo", b"b", **policy(Action=f"s3:{action.value}", Resource="*"))
        summary, resource = summarize_rights(settings, {}), Resource(settings, b"a")
        assert bool(summary.public) == may(Who(User("other", "eve")), action, resource).allowed, action
        assert ("Anyone" in summary.text) == may(Who(None), action, resource).allowed, action

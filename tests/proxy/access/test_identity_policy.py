"""All kinds of policies together, against a naive model of AWS's evaluation logic.

The model follows the steps of "Policy evaluation logic" and "Variables and tags" in the IAM User Guide. It reads the JSON
anew for each request and uses no code of the product; its operators are those of the model of bucket policies.
"""

from __future__ import annotations

import json
import random
import re
from collections import Counter
from dataclasses import dataclass
from types import SimpleNamespace

import pytest

from proxy.access.authorization import Action, RequestFacts, Resource, Who, may, owned
from proxy.identity.directory import Directory, Group, IamUser, ManagedPolicy, PolicyVersion, Role
from proxy.identity.principals import record_of, role_session
from proxy.identity.sessions import Origin, Session
from proxy.identity.users import User
from proxy.store.bucket_settings.grants import EVERYBODY, USERS, Grant
from proxy.store.bucket_settings.settings import ContainerSettings
from tests.proxy.access.test_bucket_policy import like, model_condition
from tests.support.sizes import FULL_SIZE

CASES = 20_000 if FULL_SIZE else 1000
ACTIONS = ("GetObject", "PutObject", "DeleteObject", "ListBucket", "PutBucketPolicy", "CreateBucket")


@dataclass
class Case:
    """A caller, and the bucket `photos` of the project `main`. Policies are lists of statements; [] is none."""

    kind: str
    project: str
    team: str | None
    inline: list[dict]
    attached: list[dict]
    boundary: list[dict]
    session: list[dict]
    bucket: list[dict]
    restricts_public: bool
    grantee: str | None
    """Has full control of the bucket and its objects by ACL."""
    address: str = ""


# ------------------------------------------------------------------------------------------------------------- the model


def filled(texts: list[str], keys: dict) -> list[str]:
    """Variables replaced; a text with one that has no value matches nothing."""
    usable = [text for text in texts if all(keys[name] for name in re.findall(r"\$\{(.*?)\}", text))]
    return [re.sub(r"\$\{(.*?)\}", lambda found: keys[found[1]], text) for text in usable]


def matching(statements: list[dict], effect: str, case: Case, action: str, key: str) -> list[dict]:
    """The statements of an effect whose action, resource and conditions fit."""
    keys = {
        "aws:username": "ann" if case.kind in ("owner", "user") else None,
        "aws:PrincipalTag/team": case.team,
        "aws:SourceIp": case.address,
        "s3:prefix": key if action == "ListBucket" else None,
    }
    arn = "arn:aws:s3:::photos" + (f"/{key}" if action.endswith("Object") else "")
    return [
        one
        for one in statements
        if one["Effect"] == effect
        and any(like(name, f"s3:{action}") for name in one.get("Action") or one["NotAction"]) == ("Action" in one)
        and any(like(name, arn) for name in filled(one.get("Resource") or one["NotResource"], keys))
        == ("Resource" in one)
        and all(
            model_condition(operator, filled([value], keys), keys[name])
            for operator, block in one["Condition"].items()
            for name, value in block.items()
        )
    ]


def named_as(case: Case, statements: list[dict]) -> set[str]:
    """How statements name the caller: as account, as role, directly."""
    ways = {"*": "directly"}
    if case.kind != "anonymous":
        ways[f"arn:aws:iam::{case.project}:root"] = "account"
    if case.kind in ("owner", "user"):
        ways[f"arn:aws:iam::{case.project}:user/ann"] = "directly"
    if case.kind == "role":
        ways[f"arn:aws:iam::{case.project}:role/ann"] = "role"
        ways[f"arn:aws:sts::{case.project}:assumed-role/ann/job"] = "directly"
    return {ways[name] for one in statements for name in one["Principal"]["AWS"] if name in ways}


def model(case: Case, action: str, key: str) -> tuple[bool, str]:
    """AWS's decision, and the step that made it."""

    def says(effect: str, statements: list[dict]) -> list[dict]:
        return matching(statements, effect, case, action, key)

    bucket = [] if action == "CreateBucket" else case.bucket
    if named_as(case, says("Deny", bucket)) or says("Deny", case.inline + case.attached + case.boundary + case.session):
        return False, "explicit deny"
    named = named_as(case, says("Allow", bucket))
    grantee = None if action in ("PutBucketPolicy", "CreateBucket") else case.grantee
    public_acl = grantee == EVERYBODY or (grantee == USERS and case.kind != "anonymous")
    if case.project != "main":
        is_public = any(
            one["Effect"] == "Allow" and "*" in one["Principal"]["AWS"] and "IpAddress" not in one["Condition"]
            for one in bucket
        )
        by_policy = named and action != "PutBucketPolicy" and not (case.restricts_public and is_public)
        if not (by_policy or public_acl or grantee == case.project):
            return False, "the bucket's account"
    elif "directly" in named or public_acl:
        return True, "resource"
    if case.kind in ("owner", "anonymous"):
        return True, case.kind
    by_identity = says("Allow", case.inline + case.attached)
    if not by_identity and not (case.project == "main" and "role" in named):
        return False, "identity"
    if case.boundary and not says("Allow", case.boundary):
        return False, "boundary"
    if case.session and not says("Allow", case.session):
        return False, "session"
    return True, f"identity in {case.project}" if by_identity else "role named"


# -------------------------------------------------------------------------------------------------------- the comparison

PATTERNS = ["*", "s3:*", "s3:Get*", "s3:*Object", "s3:Put*", "s3:ListBucket", "s3:Delete?bject"]
RESOURCES = [
    f"arn:aws:s3:::{rest}"
    for rest in (
        "*",
        "photos*",
        "photos",
        "photos/*",
        "photos/${aws:username}/*",
        "*/${aws:PrincipalTag/team}/?",
        "other/*",
    )
]
PRINCIPALS = ["*"] + [
    arn.format(project)
    for project in ("main", "art")
    for arn in (
        "arn:aws:iam::{}:root",
        "arn:aws:iam::{}:user/ann",
        "arn:aws:iam::{}:role/ann",
        "arn:aws:sts::{}:assumed-role/ann/job",
    )
]
CONDITIONS = [
    {"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}},
    {"StringLike": {"s3:prefix": "${aws:username}/*"}},
    {"StringNotLikeIfExists": {"s3:prefix": "${aws:PrincipalTag/team}/*"}},
    {"StringNotEquals": {"aws:PrincipalTag/team": "red"}, "Null": {"aws:username": "false"}},
]


def generate(chance: random.Random) -> Case:
    """Weighted so that every step of the model decides often, which Hypothesis's small examples don't achieve."""

    def statements(counts: list[int], *, principals: bool = False) -> list[dict]:
        return [
            {
                "Effect": "Deny" if chance.random() < 0.15 else "Allow",
                "NotAction" if chance.random() < 0.2 else "Action": chance.sample(PATTERNS, 2),
                "NotResource" if chance.random() < 0.2 else "Resource": chance.sample(RESOURCES, 2),
                "Condition": chance.choice(CONDITIONS) if chance.random() < 0.4 else {},
                **({"Principal": {"AWS": chance.sample(PRINCIPALS, 2)}} if principals else {}),
            }
            for _ in range(chance.choice(counts))
        ]

    kind = chance.choice(["anonymous", "owner", "user", "user", "role", "role", "role"])
    is_iam = kind in ("user", "role")
    return Case(
        kind=kind,
        project="" if kind == "anonymous" else chance.choice(["main", "art"]),
        team=chance.choice([None, "red", "blue"]) if is_iam else None,
        inline=statements([0, 1, 2] if is_iam else [0]),
        attached=statements([0, 1, 2] if is_iam else [0]),
        boundary=statements([0, 0, 2] if is_iam else [0]),
        session=statements([0, 2] if kind == "role" else [0]),
        bucket=statements([0, 2, 4], principals=True),
        restricts_public=chance.random() < 0.3,
        grantee=chance.choice([None, None, None, "main", "art", USERS, EVERYBODY]),
    )


def text(statements: list[dict]) -> str:
    """A document; "" for none."""
    return json.dumps({"Version": "2012-10-17", "Statement": statements}) if statements else ""


def caller(case: Case) -> User | None:
    """The case's caller, collected from a directory. A user has the attached policy through a group."""
    if case.kind in ("anonymous", "owner"):
        return User(case.project, "ann") if case.project else None
    directory, arns = Directory(case.project), {}
    for name, statements in (("attached", case.attached), ("boundary", case.boundary)):
        managed = ManagedPolicy(name=name, id=name, versions={"v1": PolicyVersion(text(statements))})
        directory, arns[name] = directory.with_(managed), directory.arn(managed) if statements else ""
    attached = [arns["attached"]] if case.attached else []
    fields = {
        "name": "ann",
        "id": "ann",
        "inline": {"own": text(case.inline)} if case.inline else {},
        "boundary": arns["boundary"],
        "tags": {"Team": case.team} if case.team else {},
    }
    if case.kind == "user":
        return record_of(
            directory.with_(Group(name="g", id="g", attached=attached)), IamUser(groups=["g"], **fields)
        ).user
    session = Session(Origin(), 0, 1, case.project, "ann", "job", text(case.session))
    return role_session(directory.with_(Role(attached=attached, **fields)), session)


@pytest.mark.slow
def test_decisions_are_those_of_aws() -> None:
    """`may` agrees with the model, the shortcut `owned` lets in nobody else, and every step of the model was met."""
    steps = Counter()
    for seed in range(CASES):
        chance = random.Random(seed)
        case = generate(chance)
        user = caller(case)
        grants = (Grant(case.grantee, "FULL_CONTROL"),) if case.grantee else ()
        of = ContainerSettings(
            "AUTH_main",
            b"photos",
            policy=text(case.bucket),
            restrict_public_policy=case.restricts_public,
            grants=grants,
        )
        cache = SimpleNamespace(live_settings=lambda *_, of=of: of, now_us=lambda: 0)
        for action in ACTIONS:
            for key, case.address in (("ann/1", "10.0.0.1"), ("red/1", "10.0.0.1"), ("ann/1", "192.0.2.1")):
                who = Who(user, facts=RequestFacts(case.address, parameters={"prefix": key}))
                expected, step = model(case, action, key)
                decision = may(who, Action(action), Resource(of, key.encode(), grants=grants))
                assert decision.allowed == expected, (seed, action, key, step, decision, case)
                call = SimpleNamespace(facts=who.facts, request=SimpleNamespace(client=case.address, scheme="http"))
                if user and owned(cache, user, of.account, of.container, Action(action), key.encode(), call):
                    assert expected, (seed, action, key, step, case)
                steps[step] += 1
    assert len(steps) == 11, steps


def test_swift_acls_and_iam_users() -> None:
    """An IAM user is let in by name, but not as one of the project, nor by a name that any project could take."""
    for project, acl, policies, allowed in (
        ("main", "main:ann", {}, True),
        ("main", "main,main:*,AUTH_main", {}, False),
        ("art", "art:ann", {}, False),
        ("art", "art", {"attached": ["arn:aws:iam::aws:policy/AmazonS3FullAccess"]}, True),
        ("art", "*:ann", {"attached": ["arn:aws:iam::aws:policy/AmazonS3FullAccess"]}, False),
    ):
        who = Who(record_of(Directory(project), IamUser(name="ann", id="1", **policies)).user)
        resource = Resource(ContainerSettings("AUTH_main", b"photos", read_acl=acl), b"a")
        assert may(who, Action.GET_OBJECT, resource).allowed is allowed, acl

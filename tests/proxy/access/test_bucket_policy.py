"""Bucket policies, against a naive model of AWS's evaluation logic.

The model reads the JSON anew for each request, one rule after the other as "Policy evaluation logic", "Condition operators"
and "NotPrincipal" in the IAM User Guide and "Blocking public access" in the S3 User Guide state them:
https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_policies_evaluation-logic.html
"""

from __future__ import annotations

import json
from dataclasses import replace
from ipaddress import ip_address, ip_network

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from proxy.access.actions import LISTS, ON_OBJECTS, POLICY_UPKEEP, Action
from proxy.access.authorization import RequestFacts, Resource, Who, may
from proxy.access.bucket_policy import MalformedPolicy, compiled, parse
from proxy.access.conditions import Patterns
from proxy.identity.users import User
from proxy.store.bucket_settings.settings import ContainerSettings

OWNER = User("main", "ada")
OTHER = User("art", "bob")
THIRD = User("art", "eve")
ADMIN = User("ops", "root", admin=True)
USERS = (OWNER, OTHER, THIRD, ADMIN, None)
BUCKET = "photos"


# ------------------------------------------------------------------------------------------------------------- the model


def as_list(value) -> list:
    """AWS takes one value for a list of one."""
    return value if isinstance(value, list) else [value]


def like(pattern: str, text: str) -> bool:
    """Wildcards, by trying everything."""
    if not pattern:
        return not text
    if pattern[0] == "*":
        return any(like(pattern[1:], text[start:]) for start in range(len(text) + 1))
    return bool(text) and pattern[0] in ("?", text[0]) and like(pattern[1:], text[1:])


def model_names(user: User | None) -> set[str]:
    """All ways to write somebody as a principal."""
    if user is None:
        return {"*"}
    arn = f"arn:aws:iam::{user.project}"
    return {"*", user.project, f"{arn}:root", f"{arn}:user/{user.name}"}


def model_value(key: str, action: Action, user: User | None, facts: RequestFacts) -> str | None:
    """What a request has of a condition key; None: it has none."""
    return {
        "aws:SourceIp": facts.client,
        "aws:username": user.name if user else None,
        "aws:SecureTransport": str(facts.secure).lower(),
        "s3:prefix": facts.parameters.get("prefix") if action in LISTS - {Action.GET_BUCKET_LOCATION} else None,
        "s3:max-keys": facts.parameters.get("max-keys") if action in LISTS - {Action.GET_BUCKET_LOCATION} else None,
    }[key]


def model_condition(operator: str, wanted: list, value: str | None) -> bool:
    """One operator."""
    if operator == "Null":
        return str(value is None).lower() in [str(one).lower() for one in wanted]
    if operator.endswith("IfExists"):
        return value is None or model_condition(operator.removesuffix("IfExists"), wanted, value)
    if "Not" in operator:
        return value is None or not model_condition(operator.replace("Not", ""), wanted, value)
    if value is None:
        return False
    tests = {
        "StringEquals": lambda one: value == one,
        "StringLike": lambda one: like(one, value),
        "Bool": lambda one: value == str(one).lower(),
        "IpAddress": lambda one: ip_address(value) in ip_network(one),
        "NumericLessThanEquals": lambda one: float(value) <= float(one),
    }
    return any(tests[operator](one) for one in wanted)


def model_applies(statement: dict, user: User | None, action: Action, key: str, facts: RequestFacts) -> bool:
    """Whether a statement is about a request."""
    if "Principal" in statement:
        principal = statement["Principal"]
        named = ["*"] if principal == "*" else as_list(principal["AWS"])
        if not model_names(user) & set(named):
            return False
    elif user is not None and f"arn:aws:iam::{user.project}:user/{user.name}" in as_list(
        statement["NotPrincipal"]["AWS"]
    ):
        return False
    actions = as_list(statement.get("Action", statement.get("NotAction")))
    if any(like(one.lower(), f"s3:{action.value}".lower()) for one in actions) != ("Action" in statement):
        return False
    place = f"arn:aws:s3:::{BUCKET}" + (f"/{key}" if action in ON_OBJECTS else "")
    places = as_list(statement.get("Resource", statement.get("NotResource")))
    if any(like(one, place) for one in places) != ("Resource" in statement):
        return False
    return all(
        model_condition(operator, as_list(wanted), model_value(name, action, user, facts))
        for operator, keys in statement.get("Condition", {}).items()
        for name, wanted in keys.items()
    )


def model_is_public(policy: dict) -> bool:
    """Whether a statement lets in everybody, without a fixed network."""
    return any(
        statement["Effect"] == "Allow"
        and (statement["Principal"] == "*" or "*" in as_list(statement["Principal"]["AWS"]))
        and "aws:SourceIp" not in statement.get("Condition", {}).get("IpAddress", {})
        for statement in policy["Statement"]
    )


def model(policy: dict, who: Who, action: Action, key: str, of: ContainerSettings) -> bool:
    """AWS's decision: an explicit deny, else an allow by identity, by policy, or by ACL."""
    user = who.user
    applying = [
        statement["Effect"]
        for statement in policy["Statement"]
        if model_applies(statement, user, action, key, who.facts)
    ]
    if "Deny" in applying and not (action in POLICY_UPKEEP and user is ADMIN):
        return False
    if user in (OWNER, ADMIN):
        return True
    if user is None and action in (Action.GET_BUCKET_ACL, Action.DELETE_BUCKET):
        return False  # ours: nobody in particular has to do with objects and listings only
    if (
        "Allow" in applying
        and action not in POLICY_UPKEEP
        and not (of.restrict_public_policy and model_is_public(policy))
    ):
        return True
    return may(who, action, Resource(replace(of, policy=""), key.encode())).allowed


# ---------------------------------------------------------------------------------------------------------- the comparison


def one_or_some(values: list[str]) -> st.SearchStrategy:
    """A value as AWS has it: alone or in a list."""
    return st.one_of(st.sampled_from(values), st.lists(st.sampled_from(values), min_size=1, max_size=3))


PRINCIPALS = st.one_of(
    st.just("*"),
    st.fixed_dictionaries(
        {"AWS": one_or_some(["*", "art", "main", "arn:aws:iam::art:root", "arn:aws:iam::art:user/bob"])}
    ),
)
EXEMPT = st.fixed_dictionaries({"AWS": one_or_some(["arn:aws:iam::art:user/bob", "arn:aws:iam::main:user/ada"])})
ACTIONS = one_or_some(
    ["s3:*", "*", "s3:Get*", "s3:getobject", "s3:PutObject", "s3:List*", "s3:*Policy", "s3:?etObject"]
)
PLACES = one_or_some(
    [f"arn:aws:s3:::{BUCKET}{rest}" for rest in ("", "*", "/*", "/a*", "/a/1", "/*1", "/?/*")] + ["*", "arn:aws:s3:::*"]
)
CONDITIONS = st.dictionaries(
    st.sampled_from(["StringEquals", "StringNotLike", "StringLikeIfExists", "StringLike"]),
    st.dictionaries(st.sampled_from(["aws:username", "s3:prefix"]), one_or_some(["bob", "a*", "", "b?b"]), min_size=1),
    max_size=2,
).flatmap(
    lambda found: st.fixed_dictionaries(
        {},
        optional={
            "IpAddress": st.just({"aws:SourceIp": ["10.0.0.0/8", "2001:db8::/32"]}),
            "NotIpAddress": st.just({"aws:SourceIp": "10.1.0.0/16"}),
            "Bool": st.sampled_from([{"aws:SecureTransport": "false"}, {"aws:SecureTransport": True}]),
            "Null": st.sampled_from([{"aws:username": "true"}, {"s3:max-keys": "false"}]),
            "NumericLessThanEquals": st.just({"s3:max-keys": "10"}),
        },
    ).map(lambda more: found | more)
)


@st.composite
def statements(draw) -> dict:
    """A statement that AWS would accept."""
    effect = draw(st.sampled_from(["Allow", "Deny"]))
    exempting = effect == "Deny" and draw(st.booleans())
    return {
        "Effect": effect,
        "NotPrincipal" if exempting else "Principal": draw(EXEMPT if exempting else PRINCIPALS),
        draw(st.sampled_from(["Action", "Action", "NotAction"])): draw(ACTIONS),
        draw(st.sampled_from(["Resource", "Resource", "NotResource"])): draw(PLACES),
        "Condition": draw(CONDITIONS),
    }


REQUESTS = st.builds(
    RequestFacts,
    st.sampled_from(["10.0.0.1", "10.1.2.3", "192.0.2.1", "2001:db8::1"]),
    st.booleans(),
    parameters=st.fixed_dictionaries(
        {}, optional={"prefix": st.sampled_from(["", "a/", "b"]), "max-keys": st.sampled_from(["5", "1000"])}
    ),
)
SETTINGS = st.builds(
    ContainerSettings,
    st.just("AUTH_main"),
    st.just(BUCKET.encode()),
    read_acl=st.sampled_from(["", ".r:*", "art:eve"]),
    write_acl=st.sampled_from(["", "art"]),
    restrict_public_policy=st.booleans(),
)
COMPARED = [
    Action.GET_OBJECT,
    Action.PUT_OBJECT,
    Action.DELETE_OBJECT,
    Action.LIST_BUCKET,
    Action.GET_BUCKET_LOCATION,
    Action.GET_BUCKET_ACL,
    Action.PUT_BUCKET_POLICY,
    Action.DELETE_BUCKET,
]


@pytest.mark.slow
@settings(max_examples=150, deadline=None)
@given(st.lists(statements(), min_size=1, max_size=4), REQUESTS, SETTINGS, st.sampled_from(["a/1", "b", ""]))
def test_decisions_are_those_of_aws(written, facts, of, key) -> None:
    """For every user and action, whatever policy, ACL and public access block say together."""
    policy = {"Version": "2012-10-17", "Statement": written}
    of = replace(of, policy=json.dumps(policy))
    for user in USERS:
        who = Who(user, facts=facts)
        for action in COMPARED:
            decision = may(who, action, Resource(of, key.encode()))
            assert decision.allowed == model(policy, who, action, key, of), (user, action, decision)


@given(st.text("ab*?\n", max_size=8), st.text("ab\n", max_size=8))
@example("*a*b*", "aabb")
def test_wildcards(pattern, text) -> None:
    """The whole text must match."""
    assert Patterns([pattern]).match(text) == like(pattern, text)


def test_wildcards_take_bounded_time() -> None:
    """A pattern that a naive search would try in more ways than there are atoms."""
    assert not Patterns(["a*" * 500 + "b"]).match("a" * 1024)


# ------------------------------------------------------------------------------------------------------- what is refused


def document(**changes) -> str:
    """A policy of one statement, some elements of it changed; None: left out."""
    statement = {
        "Effect": "Allow",
        "Principal": "*",
        "Action": "s3:GetObject",
        "Resource": f"arn:aws:s3:::{BUCKET}/*",
    } | changes
    return json.dumps({"Version": "2012-10-17", "Statement": [{k: v for k, v in statement.items() if v is not None}]})


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "valid JSON"),
        ("[" * 20_000, "valid JSON"),
        ("[]", "valid JSON"),
        ('{"Statement": []}', "Statement"),
        ('{"Version": "2020-01-01", "Statement": [{}]}', "2012-10-17"),
        ('{"Statement": [{"Effect": "Deny", "Effect": "Allow"}]}', "twice"),
        (document(Effect="allow"), "effect"),
        (document(Principals="*"), "Principals"),
        (document(Principal=None), "Principal"),
        (document(Principal={"Service": "x"}), "principal"),
        (document(Principal={"AWS": "arn:aws:iam::art:group/x"}), "arn:aws:iam::PROJECT:user/NAME"),
        (document(Principal=None, NotPrincipal={"AWS": "arn:aws:iam::art:user/bob"}), "Deny"),
        (document(Effect="Deny", Principal=None, NotPrincipal={"AWS": "art"}), "exempts users"),
        (document(Action="s3:GetObjekt"), "s3:GetObjekt"),
        (document(Action="iam:*"), "iam:*"),
        (document(NotAction="s3:GetObject"), "either Action or NotAction"),
        (document(Resource="arn:aws:s3:::other/*"), "not in the bucket photos"),
        (document(Resource=f"{BUCKET}/*"), "invalid resource"),
        (document(Resource=f"arn:aws:s3:::{BUCKET}"), "does not apply"),
        (document(Action="s3:ListBucket"), "does not apply"),
        (document(Resource=f"arn:aws:s3:::{BUCKET}/${{aws:username/*"), "variable"),
        (document(Resource=f"arn:aws:s3:::{BUCKET}/${{aws:UserAgent}}/*"), "can't be a policy variable"),
        (document(Sid="\ud800"), "valid JSON"),
        (document(Condition={"StringMatches": {"aws:username": "x"}}), "StringMatches"),
        (document(Condition={"StringEquals": {"aws:SourceVpc": "x"}}), "aws:SourceVpc"),
        (document(Condition={"StringEquals": {"aws:SourceIp": "10.0.0.1"}}), "address"),
        (document(Condition={"IpAddress": {"aws:SourceIp": "10.0.0.300"}}), "10.0.0.300"),
        (document(Condition={"NumericEquals": {"s3:max-keys": "many"}}), "do not apply|many"),
        (document(Condition={"StringEquals": {"s3:prefix": "a/"}}), "do not apply"),
        (document(Condition={"Bool": {"aws:SecureTransport": "maybe"}}), "true or false"),
        (document(Condition={"DateLessThan": {"aws:CurrentTime": "tomorrow"}}), "tomorrow"),
        (document(Condition={"ArnLike": {"aws:PrincipalArn": "bob"}}), "ARN"),
        (document(Condition={"StringEquals": {"aws:username": []}}), "value"),
    ],
)
def test_what_is_not_understood_is_refused(text: str, message: str) -> None:
    """With a message that names it; a policy is never kept in part."""
    with pytest.raises(MalformedPolicy, match=message.replace("*", r"\*")):
        parse(text, BUCKET)


def test_a_stored_policy_that_cannot_be_read_denies() -> None:
    """Another version may have written it. Administrators can replace it."""
    of = ContainerSettings("AUTH_main", BUCKET.encode(), read_acl=".r:*", policy='{"Version": "2030-01-01"}')
    assert not any(may(Who(user), Action.GET_OBJECT, Resource(of, b"a")).allowed for user in USERS)
    assert may(Who(ADMIN), Action.DELETE_BUCKET_POLICY, Resource(of)).allowed


# ------------------------------------------------------------------------------------------------------------ conditions


@pytest.mark.parametrize(
    ("condition", "holds"),
    [
        ({"DateLessThan": {"aws:CurrentTime": "2030-01-01T00:00:00Z"}}, True),
        ({"DateGreaterThan": {"aws:CurrentTime": "2030-01-01"}}, False),
        ({"DateEquals": {"aws:EpochTime": "1000"}}, True),
        ({"StringLike": {"aws:Referer": ["http://www.example.org/*", "http://example.org/*"]}}, True),
        ({"StringNotLike": {"aws:Referer": "http://www.example.org/*"}}, False),
        ({"StringEqualsIgnoreCase": {"aws:UserAgent": "CURL"}}, True),
        ({"ArnLike": {"aws:PrincipalArn": "arn:aws:iam::art:user/*"}}, True),
        ({"ArnLike": {"aws:PrincipalArn": "arn:*:user/bob"}}, None),
        ({"ArnNotEquals": {"aws:PrincipalArn": "arn:aws:iam::art:user/bob"}}, False),
        ({"StringEquals": {"aws:PrincipalAccount": "art", "aws:userid": OTHER.id}}, True),
        ({"StringEquals": {"s3:ExistingObjectTag/Class": "open"}}, True),
        ({"StringEquals": {"s3:ExistingObjectTag/class": "open"}}, False),
        ({"StringEquals": {"s3:x-amz-acl": "private"}}, None),
        ({"ForAnyValue:StringEquals": {"aws:username": ["eve", "bob"]}}, True),
        ({"ForAllValues:StringEquals": {"s3:ExistingObjectTag/none": "x"}}, True),
        ({"ForAnyValue:StringNotEquals": {"s3:ExistingObjectTag/none": "x"}}, False),
        ({"IpAddressIfExists": {"aws:SourceIp": "203.0.113.0/24"}}, False),
    ],
)
def test_conditions(condition: dict, holds: bool | None) -> None:
    """Each kind of key; None: the statement is refused."""
    text = document(Condition=condition)
    if holds is None:
        with pytest.raises(MalformedPolicy):
            parse(text, BUCKET)
        return
    parse(text, BUCKET)
    headers = {b"referer": b"http://www.example.org/x", b"user-agent": b"curl", b"x-amz-acl": b"private"}
    who = Who(OTHER, facts=RequestFacts("198.51.100.7:4711", False, headers))
    resource = Resource(ContainerSettings("AUTH_main", BUCKET.encode(), policy=text), b"a", tags={"Class": "open"})
    assert may(who, Action.GET_OBJECT, resource, 1000.0).allowed is holds


def test_a_request_cannot_claim_what_its_action_does_not_have() -> None:
    """A prefix in the URL of an object satisfies nothing."""
    text = document(
        Action=["s3:GetObject", "s3:ListBucket"], Resource="*", Condition={"StringEquals": {"s3:prefix": "a/"}}
    )
    of = ContainerSettings("AUTH_main", BUCKET.encode(), policy=text)
    who = Who(None, facts=RequestFacts(parameters={"prefix": "a/"}))
    assert may(who, Action.LIST_BUCKET, Resource(of)).allowed
    assert not may(who, Action.GET_OBJECT, Resource(of, b"a/1")).allowed


@pytest.mark.parametrize(
    ("changes", "is_public"),
    [
        ({}, True),
        ({"Principal": {"AWS": "art"}}, False),
        ({"Effect": "Deny"}, False),
        ({"Condition": {"IpAddress": {"aws:SourceIp": "192.0.2.0/24"}}}, False),
        ({"Condition": {"IpAddress": {"aws:SourceIp": "0.0.0.0/1"}}}, True),
        ({"Condition": {"NotIpAddress": {"aws:SourceIp": "192.0.2.0/24"}}}, True),
        ({"Condition": {"StringEquals": {"aws:PrincipalAccount": "art"}}}, False),
        ({"Condition": {"StringLike": {"aws:PrincipalAccount": "a*"}}}, True),
        ({"Condition": {"StringLike": {"aws:Referer": "http://example.org/*"}}}, True),
    ],
)
def test_what_is_public(changes: dict, is_public: bool) -> None:
    """As AWS defines it: whoever is let in is not among fixed values."""
    assert compiled(document(**changes)).is_public is is_public


@pytest.mark.parametrize("name", ["", "-aws-kms-key-id", "-customer-algorithm"])
def test_a_policy_can_require_encryption_headers(name: str) -> None:
    """An upload is refused unless it has the header with the required value."""
    header = f"x-amz-server-side-encryption{name}"
    text = document(Effect="Deny", Action="s3:PutObject", Condition={"StringNotEquals": {f"s3:{header}": "right"}})
    resource = Resource(ContainerSettings("AUTH_main", BUCKET.encode(), policy=text), b"a")
    for value in (b"right", b"wrong", None):
        who = Who(OWNER, facts=RequestFacts(headers={header.encode(): value} if value else {}))
        assert may(who, Action.PUT_OBJECT, resource).allowed is (value == b"right")

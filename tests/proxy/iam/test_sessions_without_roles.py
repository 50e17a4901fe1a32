"""GetFederationToken, and AssumeRole as MinIO's clients call it."""

from __future__ import annotations

import time

import pytest

from proxy.identity.access_keys import KeyLimits
from tests.proxy.iam.client import AWS, Caller, allow, deny, policy, trusting

FEDERATION = {"name": "GetFederationToken", "Name": "phone"}
MINIO = {"name": "AssumeRole", "RoleArn": "arn:xxx:xxx:xxx:xxxx", "RoleSessionName": "any"}
EVERYTHING = policy(allow("*"))
both_ways = pytest.mark.parametrize("way", [FEDERATION, MINIO], ids=["federation", "minio"])


async def set_bucket_policy(owner: Caller, *statements: dict) -> None:
    assert await owner.can("PUT", "/bucket", query="policy", body=policy(*statements).encode())


@both_ways
async def test_nothing_lifts_the_session_policy(owner: Caller, way: dict) -> None:
    """Neither a bucket policy nor further credentials give a session more than its policy allows."""
    role = await owner.role("r", trusting("*"), allow("*"))
    await set_bucket_policy(owner, allow("s3:PutObject", "bucket/*", Principal="*"))
    narrow = policy(allow("s3:PutObject", "bucket/mine/*"), allow(["sts:*", "iam:*"]))
    for parent in (owner, await owner.user("ann", allow("*"))):
        session = await parent.session(**way, Policy=narrow)
        assert [await session.can("PUT", path) for path in ("/bucket/mine/a", "/bucket/b", "/new")] == [
            True,
            False,
            False,
        ]
        for header in ({"x-amz-copy-source": "/bucket/a"}, {"x-amz-acl": "public-read"}, {"x-amz-tagging": "a=b"}):
            assert not await session.can("PUT", "/bucket/mine/a", headers=header)
        for request in (FEDERATION, MINIO, MINIO | role, {"name": "GetSessionToken"}, {"name": "CreateAccessKey"}):
            assert await session.error(**request) == "AccessDenied"


@both_ways
async def test_a_session_follows_its_user(owner: Caller, way: dict) -> None:
    """It has no right that the user lacks, loses those that the user loses, and ends with the key."""
    ann = await owner.user("ann", allow(["s3:GetObject", "sts:GetFederationToken"]))
    session = await ann.session(**way, PolicyArns=[{"arn": AWS + "AdministratorAccess"}])
    assert [await session.can(method, "/bucket/a") for method in ("GET", "PUT")] == [True, False]
    await owner("PutUserPolicy", UserName="ann", PolicyName="own", PolicyDocument=policy(allow("s3:PutObject")))
    assert [await session.can(method, "/bucket/a") for method in ("GET", "PUT")] == [False, True]
    await owner("UpdateAccessKey", UserName="ann", AccessKeyId=ann.key, Status="Inactive")
    assert not await session.can("PUT", "/bucket/a")


@both_ways
async def test_what_binds_an_owner_binds_the_session(owner: Caller, way: dict) -> None:
    """The key's limits hold, and so does a Deny that describes only the owner."""
    key = await owner.proxy.identity.add_access_key("main:owner", limits=KeyLimits(read_only=True))
    session = await Caller(owner.proxy, *key).session(**way, Policy=EVERYTHING)
    assert [await session.can(method, "/bucket/a") for method in ("GET", "PUT")] == [True, False]
    root = {"ArnEquals": {"aws:PrincipalArn": "arn:aws:iam::main:root"}}
    await set_bucket_policy(owner, deny("s3:GetObject", "bucket/*", Principal="*", Condition=root))
    assert not await (await owner.session(**way, Policy=EVERYTHING)).can("GET", "/bucket/a")


async def test_a_federated_user(owner: Caller) -> None:
    """It needs a right and a policy, has a name of its own, and an owner's lasts an hour."""
    assert await (await owner.user("ann", allow("s3:*"))).error(**FEDERATION) == "AccessDenied"
    assert not await (await owner.session(**FEDERATION)).can("GET", "/bucket/a")
    assert (await owner(**FEDERATION))["Credentials"]["Expiration"].timestamp() <= time.time() + 3600
    arn = "arn:aws:sts::main:federated-user/phone"
    keys = {"aws:userid": "main:phone", "aws:PrincipalType": "FederatedUser", "aws:PrincipalArn": arn}
    session = await owner.session(**FEDERATION, Policy=policy(allow("s3:*", Condition={"StringEquals": keys})))
    assert await session.can("GET", "/bucket/a")
    assert (await session("GetCallerIdentity"))["Arn"] == arn


async def test_placeholders_for_a_role(owner: Caller) -> None:
    """The session keeps the user's name. A misspelled role is no placeholder, and a Deny holds."""
    ann = await owner.user("ann", allow("s3:*", "bucket/${aws:username}/*"))
    for given in ({}, {"RoleArn": "arn:minio:iam:::role/any", "Policy": EVERYTHING}):
        assert await (await ann.session(**given)).can("PUT", "/bucket/ann/a")
    for arn in ("reader", "arn:aws:iam::main:rol/reader", "arn:asw:iam::main:role/reader"):
        assert await ann.error(**MINIO | {"RoleArn": arn}) == "ValidationError"
    assert await (await owner.user("bob", deny("sts:*"))).error(**MINIO) == "AccessDenied"

"""Session tags, and the condition keys about tags."""

from __future__ import annotations

from tests.proxy.iam.client import Caller, allow, deny, policy, trusting
from tests.proxy.iam.test_sts import PROVIDER, WEB, token, web_role

OWN_FOLDER = allow("s3:*", "bucket/${aws:PrincipalTag/team}/*")
CLAIM = "https://aws.amazon.com/tags"


def tags(**values: str) -> list[dict]:
    return [{"Key": key, "Value": value} for key, value in values.items()]


async def folders(caller: Caller) -> list[str]:
    return [team for team in ("blue", "red") if await caller.can("PUT", f"/bucket/{team}/a")]


async def test_the_trust_policy_decides_on_tags(owner: Caller) -> None:
    """Tags need sts:TagSession, meet its conditions, and replace the role's own."""
    role = await owner.role("r", trusting("main"), OWN_FOLDER)
    await owner("TagRole", RoleName="r", Tags=tags(TEAM="red"))
    assert await folders(await owner.session(**role)) == ["red"]
    assert await owner.error("AssumeRole", **role, Tags=tags(team="blue")) == "AccessDenied"
    condition = {
        "StringEquals": {"aws:RequestTag/Team": "blue", "aws:ResourceTag/team": "red"},
        "ForAllValues:StringEquals": {"aws:TagKeys": "team"},
        "Null": {"sts:TransitiveTagKeys": True},
    }
    trust = trusting("main", Action="sts:*", Condition=condition)
    await owner("UpdateAssumeRolePolicy", RoleName="r", PolicyDocument=trust)
    assert await folders(await owner.session(**role, Tags=tags(team="blue"))) == ["blue"]
    for given, transitive, code in (
        (tags(team="red"), [], "AccessDenied"),
        (tags(team="blue", more="x"), [], "AccessDenied"),
        (tags(team="blue"), ["team"], "AccessDenied"),
        (tags(team="blue"), ["other"], "InvalidParameterValue"),
        (tags(team="blue", Team="red"), [], "InvalidParameterValue"),
        (tags(team="*"), [], "ValidationError"),
        (tags(**{f"k{index}": "" for index in range(51)}), [], "ValidationError"),
    ):
        assert await owner.error("AssumeRole", **role, Tags=given, TransitiveTagKeys=transitive) == code


async def test_only_transitive_tags_pass_along_a_chain(owner: Caller) -> None:
    """They reach every later session, can't be replaced, and need each role's consent."""
    role = await owner.role("r", trusting("*", Action="sts:*"), OWN_FOLDER)
    assert await folders(await (await owner.session(**role, Tags=tags(team="blue"))).session(**role)) == []
    second = await (await owner.session(**role, Tags=tags(team="blue"), TransitiveTagKeys=["Team"])).session(**role)
    assert await folders(await second.session(**role)) == ["blue"]
    assert await second.error("AssumeRole", **role, Tags=tags(TEAM="red")) == "InvalidParameterValue"
    assert await second.error("AssumeRole", **await owner.role("plain", trusting("*"), OWN_FOLDER)) == "AccessDenied"


async def test_tags_in_a_token(owner: Caller) -> None:
    """Both forms of the claim count, if the role allows tags."""
    plain = await web_role(owner)
    role = await owner.role("r", trusting(PROVIDER, Action="sts:*"), OWN_FOLDER)
    later = await owner.role("later", trusting("*", Action="sts:*"), OWN_FOLDER)
    for claims in (
        {CLAIM: {"principal_tags": {"team": ["blue"]}, "transitive_tag_keys": ["team"]}},
        {f"{CLAIM}/principal_tags/team": "blue", f"{CLAIM}/transitive_tag_keys": ["team"]},
    ):
        session = await owner.session(WEB, WebIdentityToken=token(**claims), **role)
        assert await folders(session) == await folders(await session.session(**later)) == ["blue"]
        assert await owner.error(WEB, WebIdentityToken=token(**claims), **plain) == "AccessDenied"
    for claim in ("text", {"principal_tags": {"team": ["blue", "red"]}}, {"transitive_tag_keys": 1}):
        assert await owner.error(WEB, WebIdentityToken=token(**{CLAIM: claim}), **role) == "InvalidIdentityToken"


async def test_tags_only_narrow_a_federated_user(owner: Caller) -> None:
    """A tag opens no folder that is closed to the user who passed it."""
    request = {"name": "GetFederationToken", "Name": "phone", "Tags": tags(team="blue"), "Policy": policy(OWN_FOLDER)}
    assert await folders(await owner.session(**request)) == ["blue"]
    ann = await owner.user("ann", OWN_FOLDER, allow("sts:*"), Tags=tags(team="red"))
    assert await folders(await ann.session(**request)) == []
    assert await (await owner.user("bob", allow("sts:GetFederationToken"))).error(**request) == "AccessDenied"


async def test_iam_has_the_keys_too(owner: Caller) -> None:
    """A Deny on a tag holds when it is set, when it is removed, and for the entity that has it."""
    on_key = deny("iam:*", Condition={"ForAnyValue:StringEquals": {"aws:TagKeys": "team"}})
    on_entity = deny("iam:*", Condition={"StringEquals": {"iam:ResourceTag/level": "top"}})
    ann = await owner.user("ann", allow("iam:*"), on_key, on_entity)
    assert await ann.error("CreateUser", UserName="bob", Tags=tags(team="red")) == "AccessDenied"
    assert await ann.error("UntagUser", UserName="ann", TagKeys=["team"]) == "AccessDenied"
    await ann("CreateUser", UserName="bob", Tags=tags(level="top"))
    assert await ann.error("DeleteUser", UserName="bob") == "AccessDenied"

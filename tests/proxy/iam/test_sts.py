"""Temporary credentials: who gets them, what they can do, and when they end."""

from __future__ import annotations

import time

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from proxy.iam.issuers import FRESH_S, RETRY_S, STALE_S
from proxy.identity.access_keys import KeyLimits
from proxy.identity.identity import KNOWN_S
from tests.proxy.iam.client import ISSUER, Caller, Proxy, allow, deny, policy, trusting

WEB = "AssumeRoleWithWebIdentity"
PROVIDER = "arn:aws:iam::main:oidc-provider/issuer.test/realm"
DISCOVERY = f"{ISSUER}/.well-known/openid-configuration"
KEYS = {name: ec.derive_private_key(number, ec.SECP256R1()) for name, number in (("old", 1234), ("new", 5678))}


@pytest.mark.slow
async def test_who_may_assume_a_role(owner: Caller) -> None:
    """Being named is enough in the role's project; otherwise the caller needs sts:AssumeRole too."""
    other = await owner.proxy.owner("other")
    callers = [await one.user(*user) for one in (owner, other) for user in (("ann",), ("bob", allow("sts:AssumeRole")))]
    role = await owner.role("r", trusting("main"), allow("s3:*"))
    for principal, expected in (
        ("main", [False, True, False, False]),
        ("arn:aws:iam::main:user/ann", [True, False, False, False]),
        ("arn:aws:iam::other:user/ann", [False, False, False, False]),
        ("arn:aws:iam::other:root", [False, False, False, True]),
        ("*", [True, True, False, True]),
    ):
        trust = trusting(principal, Condition={"StringEquals": {"sts:ExternalId": "42"}})
        await owner("UpdateAssumeRolePolicy", RoleName="r", PolicyDocument=trust)
        assert [await one.error("AssumeRole", ExternalId="42", **role) is None for one in callers] == expected
        assert {await one.error("AssumeRole", **role) for one in callers} == {"AccessDenied"}
    session = await callers[3].session(ExternalId="42", **role)
    assert (await session("GetCallerIdentity"))["Arn"] == "arn:aws:sts::main:assumed-role/r/job"
    assert await session.can("GET", "/bucket/a")
    assert await owner.error("AssumeRole", ExternalId="42", DurationSeconds=3601, **role) == "ValidationError"


async def test_session_policies_only_narrow(owner: Caller) -> None:
    """A session does what both allow, can't trade itself for a wider one, and ends with its managed policy."""
    role = await owner.role("r", trusting("*"), allow(["s3:GetObject", "s3:PutObject", "iam:*", "sts:*"]))
    narrow = policy(allow(["s3:GetObject", "s3:DeleteObject", "iam:*", "sts:*"]))
    arn = (await owner("CreatePolicy", PolicyName="p", PolicyDocument=narrow))["Policy"]["Arn"]
    for given in ({"Policy": narrow}, {"PolicyArns": [{"arn": arn}]}):
        session = await owner.session(**role, **given)
        assert [await session.can(method, "/bucket/a") for method in ("GET", "PUT", "DELETE")] == [True, False, False]
        for name, parameters in (("AssumeRole", role), ("GetSessionToken", {}), ("CreateUser", {"UserName": "x"})):
            assert await session.error(name, **parameters) == "AccessDenied"
    await (await owner.session(**role))("DeletePolicy", PolicyArn=arn)
    assert not await session.can("GET", "/bucket/a")


async def test_restricted_keys_stay_restricted(owner: Caller) -> None:
    """Neither IAM nor STS gives a read-only or expiring key more rights or more time."""
    proxy, end_s = owner.proxy, int(time.time()) + 600
    role = await owner.role("r", trusting("main"), allow("*"))
    reader = Caller(proxy, *await proxy.identity.add_access_key("main:owner", limits=KeyLimits(read_only=True)))
    brief = Caller(proxy, *await proxy.identity.add_access_key("main:owner", expires_us=end_s * 1_000_000))
    reading, assumed = await reader.session("GetSessionToken"), await brief.session(**role)
    assert [await reading.can(method, "/bucket/a") for method in ("GET", "PUT")] == [True, False]
    assert {await one.error("AssumeRole", **role) for one in (reader, reading)} == {"AccessDenied"}
    assert (await assumed("AssumeRole", **role))["Credentials"]["Expiration"].timestamp() == end_s
    for one in (reader, brief, reading, assumed, await owner.session("GetSessionToken")):
        assert await one.error("CreateUser", UserName="x") == "AccessDenied"
        assert await one.error("CreateAccessKey") == "AccessDenied"


async def test_how_sessions_end(owner: Caller) -> None:
    """With their time, with the key that asked for them, by aws:TokenIssueTime, and for good with their role."""
    second = Proxy(owner.proxy.store)
    ann = await owner.user("ann", allow("*"))
    role = await owner.role("r", trusting("main"), allow("*"))
    made = (
        await owner.session(DurationSeconds=900, **role),
        await ann.session("GetSessionToken"),
        await (await ann.session(**role)).session(**role),
        await owner.session(**role),
    )

    async def outcomes(wait_s: float) -> list[str]:
        second.ahead_s += wait_s
        answers = [await one.at(second).s3("GET", "/bucket/a") for one in made]
        return ["" if answer.status == 200 else answer.code for answer in answers]

    assert await outcomes(0) == ["", "", "", ""]
    assert await outcomes(900) == ["ExpiredToken", "", "", ""]
    await owner("DeleteAccessKey", UserName="ann", AccessKeyId=ann.key)
    assert (await outcomes(KNOWN_S))[1:] == ["InvalidAccessKeyId", "InvalidAccessKeyId", ""]
    older = deny("*", Condition={"DateLessThanEquals": {"aws:TokenIssueTime": int(time.time())}})
    await owner("PutRolePolicy", RoleName="r", PolicyName="own", PolicyDocument=policy(allow("*"), older))
    assert (await outcomes(KNOWN_S))[3] == "AccessDenied"
    await owner("DeleteRolePolicy", RoleName="r", PolicyName="own")
    await owner("DeleteRole", RoleName="r")
    await owner.role("r", trusting("main"), allow("*"))
    assert (await outcomes(KNOWN_S))[3] == "InvalidAccessKeyId"


async def test_a_token_belongs_to_its_key(owner: Caller) -> None:
    """A temporary key works with no other token, nor without one."""
    mine, other = [(await owner.session("GetSessionToken")).credentials for _ in range(2)]
    for token in (other.token, mine.token[:-4], "?", None):
        answer = await Caller(owner.proxy, mine.access_key, mine.secret_key, token).s3("GET", "/bucket/a")
        assert answer.code == ("InvalidToken" if token else "InvalidAccessKeyId")


# -------------------------------------------------------------------------------------------------------- web identities


def publish(proxy: Proxy, key: str, url: str = f"{ISSUER}/keys") -> None:
    """Let the issuer have one key."""
    jwk = jwt.algorithms.ECAlgorithm.to_jwk(KEYS[key].public_key(), as_dict=True)
    proxy.documents = {DISCOVERY: {"issuer": ISSUER, "jwks_uri": url}, url: {"keys": [jwk | {"kid": key}]}}


def token(key: str = "old", key_id: str = "", algorithm: str = "ES256", **changes) -> str:
    """A token of the issuer; a claim that is None is left out."""
    claims = {"iss": ISSUER, "sub": "ann", "aud": "app", "exp": time.time() + 600, "groups": ["a", "staff"]} | changes
    given = {name: value for name, value in claims.items() if value is not None}
    return jwt.encode(given, KEYS.get(key, key), algorithm, {"kid": key_id or key})


async def web_role(owner: Caller) -> dict:
    """A role that gives each member of the issuer's group `staff` a folder."""
    publish(owner.proxy, "old")
    await owner("CreateOpenIDConnectProvider", Url=ISSUER, ClientIDList=["app"])
    trust = trusting(PROVIDER, Condition={"ForAnyValue:StringEquals": {"issuer.test/realm:groups": "staff"}})
    return await owner.role("web", trust, allow("s3:*", "bucket/${issuer.test/realm:sub}/*"))


async def test_which_tokens_are_accepted(owner: Caller) -> None:
    """Only a current one that the provider signed for its client, with the claims that the role asks for."""
    role, anybody = await web_role(owner), Caller(owner.proxy, "", "")
    invalid = (
        "no token",
        token("new", "old"),
        token("", "old", "none"),
        token("a shared secret of thirty-two bytes", "old", "HS256"),
        token(iss="https://unlisted.test"),
        token(aud="another"),
        token(exp=None),
        token(sub=None),
        token(nbf=time.time() + 600),
    )
    assert {await anybody.error(WEB, WebIdentityToken=one, **role) for one in invalid} == {"InvalidIdentityToken"}
    assert await anybody.error(WEB, WebIdentityToken=token(exp=1), **role) == "ExpiredTokenException"
    assert await anybody.error(WEB, WebIdentityToken=token(groups=["a"]), **role) == "AccessDenied"
    for_users = await owner.role("users", trusting("*"), allow("*"))
    assert await anybody.error(WEB, WebIdentityToken=token(), **for_users) == "AccessDenied"
    session = await anybody.session(WEB, WebIdentityToken=f"\ufeff{token()}\r\n", **role)
    assert [await session.can("PUT", f"/bucket/{name}/x") for name in ("ann", "bob")] == [True, False]
    assert owner.proxy.fetched == [DISCOVERY, f"{ISSUER}/keys"]
    await owner("DeleteOpenIDConnectProvider", OpenIDConnectProviderArn=PROVIDER)
    assert not await session.can("PUT", "/bucket/ann/x")


async def test_keys_of_an_issuer(owner: Caller) -> None:
    """They follow a rotation, outlast a short outage, and are fetched seldom and only from listed hosts."""
    role, proxy = await web_role(owner), owner.proxy

    async def outcome(key: str, wait_s: float = 0) -> str | None:
        proxy.ahead_s += wait_s
        return await owner.error(WEB, WebIdentityToken=token(key), **role)

    assert await outcome("old") is None
    publish(proxy, "new")
    assert (await outcome("new"), len(proxy.fetched)) == ("InvalidIdentityToken", 2)
    assert (await outcome("new", RETRY_S), await outcome("old")) == (None, "InvalidIdentityToken")
    proxy.documents.clear()
    assert (await outcome("new", FRESH_S), await outcome("new", STALE_S)) == (None, "IDPCommunicationError")
    publish(proxy, "new", "https://issuer.test.unlisted.test/keys")
    assert await outcome("new", RETRY_S) == "IDPCommunicationError"
    assert all(url.startswith(ISSUER) for url in proxy.fetched)

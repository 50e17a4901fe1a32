"""The IAM API, and what its users can then do in S3 and Swift."""

from __future__ import annotations

import base64
import hashlib
from urllib.parse import unquote

import pytest
import trio

from proxy.iam.call import parameter_of
from proxy.identity import directory_store
from proxy.identity.access_keys import KeyLimits
from proxy.identity.directory import decode_directory, encode_directory
from proxy.identity.identity import KNOWN_S
from proxy.identity.user_store import ACCESS_KEYS, ACCOUNT, UserStore
from proxy.identity.users import AccessKeyTaken, CorruptRecord, UserExists
from proxy.store.streams import BytesBody
from tests.proxy.iam.client import AWS, ISSUER, Caller, Proxy, allow, deny, model, policy, trusting

READ = policy(allow("s3:GetObject"))


async def test_a_new_user_may_do_nothing(owner: Caller) -> None:
    """Every operation of IAM is refused, and so are the project's buckets."""
    ann = await owner.user("ann")
    for method, path in (("GET", "/"), ("GET", "/bucket"), ("GET", "/bucket/a"), ("PUT", "/bucket/a"), ("PUT", "/new")):
        assert not await ann.can(method, path)
    for name, operation in owner.proxy.iam.operations.items():
        shape = model("iam").operation_model(name).input_shape
        assert set(operation.parameters.split()) <= set(shape.members if shape else ()), name
        parameters = {}
        if operation.about:
            parameters[operation.parameters.split()[0] if operation.creates else parameter_of(operation.about)] = "ann"
        assert await ann.error(name, **parameters) == "AccessDenied", name


async def test_groups_and_variables(owner: Caller) -> None:
    """One policy gives each member a folder, follows renames, and takes a tag's value literally."""
    ann = await owner.user("ann", Tags=[{"Key": "Team", "Value": "*"}])
    home = policy(allow("s3:*", "bucket/${aws:username}/*"), allow("s3:*", "bucket/${aws:PrincipalTag/team}/*"))
    await owner("CreateGroup", GroupName="staff")
    await owner("PutGroupPolicy", GroupName="staff", PolicyName="home", PolicyDocument="\ufeff" + home)
    assert unquote((await owner("GetGroupPolicy", GroupName="staff", PolicyName="HOME"))["PolicyDocument"]) == home
    await owner("AddUserToGroup", GroupName="staff", UserName="ANN")
    assert [await ann.can("PUT", f"/bucket/{name}/x") for name in ("ann", "bob", "*")] == [True, False, True]
    await owner("UpdateUser", UserName="ann", NewUserName="bob")
    await owner("UpdateGroup", GroupName="staff", NewGroupName="all")
    await owner("UntagUser", UserName="bob", TagKeys=["TEAM"])
    assert [await ann.can("PUT", f"/bucket/{name}/x") for name in ("ann", "bob", "*")] == [False, True, False]
    assert [one["UserName"] for one in (await owner("GetGroup", GroupName="all"))["Users"]] == ["bob"]
    assert await owner.error("DeleteGroup", GroupName="all") == "DeleteConflict"
    await owner("RemoveUserFromGroup", GroupName="all", UserName="bob")
    assert not await ann.can("PUT", "/bucket/bob/x")


async def test_a_missing_object_is_reported_to_who_may_list_it(owner: Caller) -> None:
    """Its key counts as the listing's prefix."""
    ann = await owner.user("ann", allow("s3:ListBucket", Condition={"StringLike": {"s3:prefix": "ann/*"}}))
    assert [(await ann.s3("HEAD", f"/bucket/{name}/x")).status for name in ("ann", "bob")] == [404, 403]


async def test_versions_of_a_managed_policy(owner: Caller) -> None:
    """The default version is in force, and nothing that is in use can be deleted."""
    ann = await owner.user("ann")
    it = {"PolicyArn": (await owner("CreatePolicy", PolicyName="p", Path="/x/", PolicyDocument=READ))["Policy"]["Arn"]}
    await owner("AttachUserPolicy", UserName="ann", **it)
    await owner("CreatePolicyVersion", PolicyDocument=policy(allow("s3:PutObject")), **it)
    assert [await ann.can(method, "/bucket/a") for method in ("GET", "PUT")] == [True, False]
    await owner("SetDefaultPolicyVersion", VersionId="v2", **it)
    assert [await ann.can(method, "/bucket/a") for method in ("GET", "PUT")] == [False, True]
    assert [one["VersionId"] for one in (await owner("ListPolicyVersions", **it))["Versions"]] == ["v2", "v1"]
    assert unquote((await owner("GetPolicyVersion", VersionId="v1", **it))["PolicyVersion"]["Document"]) == READ
    assert [one["AttachmentCount"] for one in (await owner("ListPolicies", OnlyAttached=True))["Policies"]] == [1]
    assert (await owner("ListEntitiesForPolicy", **it))["PolicyUsers"][0]["UserName"] == "ann"
    assert await owner.error("DeletePolicyVersion", VersionId="v2", **it) == "DeleteConflict"
    await owner("DeletePolicyVersion", VersionId="v1", **it)
    assert await owner.error("DeletePolicy", **it) == "DeleteConflict"
    await owner("DetachUserPolicy", UserName="ann", **it)
    await owner("DeletePolicy", **it)
    assert await owner.error("GetPolicy", **it) == "NoSuchEntity"


async def test_changes_reach_other_proxies(owner: Caller) -> None:
    """A new right holds there at once, and a revoked right or key ends when their cache does."""
    second = Proxy(owner.proxy.store)
    ann = (await owner.user("ann")).at(second)
    reading = {"UserName": "ann", "PolicyArn": AWS + "AmazonS3ReadOnlyAccess"}
    assert not await ann.can("GET", "/bucket/a")
    for name, parameters in (
        ("DetachUserPolicy", reading),
        ("UpdateAccessKey", {"UserName": "ann", "AccessKeyId": ann.key, "Status": "Inactive"}),
    ):
        await owner("AttachUserPolicy", **reading)
        for wait_s in (0, KNOWN_S):
            second.ahead_s += wait_s
            assert await ann.can("GET", "/bucket/a")
        await owner(name, **parameters)
        second.ahead_s += KNOWN_S
        assert not await ann.can("GET", "/bucket/a")


async def test_racing_changes_and_paging(owner: Caller) -> None:
    """Of changes at three proxies none is lost, each name is given once, and pages survive deletions."""
    names, outcomes = [f"u{number}" for number in range(7)], []

    async def create(caller: Caller, name: str) -> None:
        outcomes.append(await caller.error("CreateUser", UserName=name))

    async with trio.open_nursery() as nursery:
        for caller in [owner.at(Proxy(owner.proxy.store)) for _ in range(3)]:
            for name in names:
                nursery.start_soon(create, caller, name)
    assert (outcomes.count(None), outcomes.count("EntityAlreadyExists")) == (7, 14)
    seen, page = [], {"IsTruncated": True, "Marker": ""}
    while page["IsTruncated"]:
        page = await owner("ListUsers", MaxItems=3, Marker=page["Marker"])
        seen += [one["UserName"] for one in page["Users"]]
        await owner("DeleteUser", UserName=seen[-1])
    assert seen == names
    assert (await owner("GetAccountSummary"))["SummaryMap"]["Users"] == 4


async def test_each_thing_that_a_request_does_needs_its_right(owner: Caller) -> None:
    """Copies, deletions of many keys, ACLs and tags don't get around a policy."""
    ann = await owner.user("ann", allow(["s3:PutObject", "s3:DeleteObject"], "bucket/in/*"), allow("s3:CreateBucket"))
    assert await ann.can("PUT", "/bucket/in/x", headers={"x-amz-acl": "private"})
    for name, value in (("acl", "public-read"), ("tagging", "a=b"), ("copy-source", "bucket/a")):
        assert not await ann.can("PUT", "/bucket/in/x", headers={f"x-amz-{name}": value})
    for name, value in (("acl", "public-read"), ("bucket-object-lock-enabled", "true")):
        assert not await ann.can("PUT", "/new", headers={f"x-amz-{name}": value})
    assert await ann.can("PUT", "/new")
    assert not await ann.can("GET", "/new")
    body = b"<Delete><Object><Key>a</Key></Object><Object><Key>in/x</Key></Object></Delete>"
    answer = await ann.s3(
        "POST", "/bucket", body, {"content-md5": base64.b64encode(hashlib.md5(body).digest()).decode()}, "delete"
    )
    assert (answer.texts("Error/Key"), answer.texts("Deleted/Key")) == (["a"], ["in/x"])


async def test_another_projects_bucket_needs_both_policies(owner: Caller) -> None:
    """The bucket must let the user in, and the user's own policy must allow it, here by the object's tag."""
    other = await owner.proxy.owner("other")
    tagged = allow("s3:GetObject", Condition={"StringEquals": {"s3:ExistingObjectTag/open": "yes"}})
    bob = await other.user("bob", tagged, Path="/guests/")
    assert await owner.can("PUT", "/bucket/b", headers={"x-amz-tagging": "open=yes"})
    assert not await bob.can("GET", "/bucket/b")
    opening = policy(allow("s3:GetObject", "bucket/*", Principal={"AWS": "arn:aws:iam::other:user/guests/bob"}))
    assert await owner.can("PUT", "/bucket", body=opening.encode(), query="policy")
    assert [await bob.can("GET", f"/bucket/{key}") for key in "ab"] == [False, True]
    assert await owner.error("GetUser", UserName="bob") == "NoSuchEntity"


async def test_delegation_with_a_boundary(owner: Caller) -> None:
    """Who may manage only users with a boundary can't make one who does more, nor touch an owner."""
    boundary = AWS + "AmazonS3ReadOnlyAccess"
    bounded = {"ArnEquals": {"iam:PermissionsBoundary": boundary}}
    lead = await owner.user(
        "lead", allow(["iam:CreateUser", "iam:PutUserPolicy"], Condition=bounded), allow("iam:*AccessKey")
    )
    assert await lead.error("CreateUser", UserName="ann") == "AccessDenied"
    assert await lead.error("PutUserPolicy", UserName="lead", PolicyName="p", PolicyDocument=READ) == "AccessDenied"
    ann = await lead.user("ann", allow("*"), PermissionsBoundary=boundary)
    assert [await ann.can(method, "/bucket/a") for method in ("GET", "PUT")] == [True, False]
    assert await ann.error("DeleteUserPermissionsBoundary", UserName="ann") == "AccessDenied"
    assert await lead.error("CreateAccessKey", UserName="owner") == "NoSuchEntity"
    assert await lead.error("DeleteAccessKey", AccessKeyId=owner.key) == "NoSuchEntity"


async def test_swift_gets_the_same_decisions(owner: Caller) -> None:
    """A login profile opens Swift under the user's policies, without the keys that sign URLs."""
    proxy, account = owner.proxy, "/v1/AUTH_main"
    await owner.user("ann", allow("s3:*"), deny("s3:*", "bucket/a"))
    login = {"x-auth-user": "main:ann", "x-auth-key": "correct horse"}
    assert (await proxy.swift("GET", "/auth/v1.0", login)).status == 401
    await owner("CreateLoginProfile", UserName="ann", Password="correct horse")
    token = {"x-auth-token": (await proxy.swift("GET", "/auth/v1.0", login)).headers["x-auth-token"]}
    assert [(await proxy.swift("PUT", f"{account}/bucket/{key}", token)).status for key in "ab"] == [403, 201]
    await proxy.swift("PUT", f"{account}/bucket/large", token | {"x-object-manifest": "bucket/a"})
    assert (await proxy.swift("GET", f"{account}/bucket/large", token)).status == 403
    await proxy.swift("POST", f"{account}?bulk-delete", token | {"content-type": "text/plain"}, b"bucket/a\nbucket/b\n")
    assert [(await owner.s3("GET", f"/bucket/{key}")).status for key in "ab"] == [200, 404]
    await proxy.store.update_account("AUTH_main", {"meta:temp-url-key": "secret"})
    await proxy.store.update_container("AUTH_main", b"bucket", {"meta:temp-url-key": "secret"})
    for path in (account, f"{account}/bucket"):
        answer = await proxy.swift("GET", path, token)
        assert (answer.status, "secret" in answer.headers.values()) == (200, False)
    for method, path, kind in (("POST", "", "account"), ("POST", "/bucket", "container"), ("PUT", "/new", "container")):
        assert (await proxy.swift(method, account + path, token | {f"x-{kind}-meta-temp-url-key": "k"})).status == 403
    await owner("DeleteLoginProfile", UserName="ann")
    assert (await proxy.swift("GET", account, token)).status == 401


async def test_operators_manage_iam_users_too(owner: Caller) -> None:
    """They see them, give them chosen or restricted keys, and revoke keys and users."""
    identity = owner.proxy.identity
    ann = await owner.user("ann", allow("*"))
    assert [user.full_name for user in await identity.list_users()] == ["main:ann", "main:owner"]
    with pytest.raises(UserExists):
        await identity.add_user("main", "ann")
    with pytest.raises(AccessKeyTaken):
        await identity.add_access_key("main:owner", ann.key, "a secret key")
    kept = Caller(owner.proxy, *await identity.add_access_key("main:ann", "old", "old secret", limits=KeyLimits(True)))
    await identity.switch_access_key(await identity.owner_of_access_key(ann.key), ann.key, disabled=True)
    assert not await ann.can("GET", "/bucket/a")
    assert [await kept.can(method, "/bucket/a") for method in ("GET", "PUT")] == [True, False]
    await identity.remove_user("main:ann")
    assert not await kept.can("GET", "/bucket/a")


async def test_the_stored_directory(owner: Caller) -> None:
    """It reads back whole, has no secret in clear, and leaves no user where version 0.1 looks for one."""
    store = owner.proxy.store
    ann = await owner.user("ann", allow("*"))
    await owner.role("r", trusting("main"), allow("*"))
    await owner("CreateGroup", GroupName="g")
    await owner("CreatePolicy", PolicyName="p", PolicyDocument=READ)
    await owner("CreateOpenIDConnectProvider", Url=ISSUER, ClientIDList=["app"])
    _, data = await store.read_object(ACCOUNT, directory_store.DIRECTORIES, b"main")
    assert encode_directory(decode_directory("main", data, "")) == data
    assert ann.credentials.secret_key.encode() not in data
    with pytest.raises(CorruptRecord):
        decode_directory("main", data.replace(b'"boundary"', b'"later_restriction"'), "")
    assert [record.user.name for record in await UserStore(store).all()] == ["owner"]
    assert b":" not in (await store.read_object(ACCOUNT, ACCESS_KEYS, ann.key.encode()))[1]


async def test_a_full_directory_still_revokes(owner: Caller, monkeypatch) -> None:
    """Nothing can be added, but a key can be disabled, which makes the document longer."""
    ann = await owner.user("ann", allow("*"))
    monkeypatch.setattr(directory_store, "DIRECTORY_BYTES_MAX", 100)
    assert await owner.error("CreateAccessKey", UserName="ann") == "LimitExceeded"
    await owner("UpdateAccessKey", UserName="ann", AccessKeyId=ann.key, Status="Inactive")
    assert not await ann.can("GET", "/bucket/a")


async def test_bad_requests_change_nothing(owner: Caller) -> None:
    """Each is refused with the code that AWS's clients know."""
    for code, name, parameters in (
        ("ValidationError", "CreateUser", {"UserName": "a b"}),
        ("ValidationError", "CreateUser", {"UserName": "a,b"}),
        ("ValidationError", "CreateUser", {"UserName": "a", "Path": "x"}),
        ("ValidationError", "ListUsers", {"MaxItems": 0}),
        ("ValidationError", "DeletePolicy", {"PolicyArn": AWS + "AWSDenyAll"}),
        ("EntityAlreadyExists", "CreateUser", {"UserName": "owner"}),
        ("NoSuchEntity", "CreateUser", {"UserName": "a", "PermissionsBoundary": AWS + "None"}),
        ("InvalidInput", "CreateOpenIDConnectProvider", {"Url": "https://unlisted.test"}),
        ("NotImplemented", "CreateInstanceProfile", {}),
        ("NotImplemented", "GetSessionToken", {"SerialNumber": "1"}),
        ("MalformedPolicyDocument", "CreateRole", {"RoleName": "r", "AssumeRolePolicyDocument": trusting("nobody")}),
        *(
            ("MalformedPolicyDocument", "CreatePolicy", {"PolicyName": "p", "PolicyDocument": text})
            for text in (
                "",
                "[" * 9000,
                "1" * 9000,
                policy(deny("s3:GetObjekt")),
                policy(deny("kms:Decrypt")),
                policy(allow("*", Principal="*")),
            )
        ),
    ):
        assert await owner.error(name, **parameters) == code, parameters
    handle, create = owner.proxy.iam.handle, b"Action=CreateUser&UserName=a"
    for rest in (b"%ff", b"%00", b"&UserName=b", b"&Tags.member.x=1", b"&x=1" * 300, b"a" * 200_000):
        assert (await handle(owner.request(create + rest))).status == 400
    altered = owner.request(b"Action=ListUsers")
    altered.body = BytesBody(create)
    assert b"SignatureDoesNotMatch" in (await handle(altered)).body
    assert b"IncompleteSignature" in (await handle(owner.request(create, "s3"))).body
    assert await Caller(owner.proxy, "", "").error("ListUsers") == "MissingAuthenticationToken"
    assert not (await directory_store.read_directory(owner.proxy.store, "main")).entities

"""Policies that people write, against requests that could slip past them or be refused by mistake."""

from __future__ import annotations

from dataclasses import replace

import pytest
from botocore.auth import HmacV1QueryAuth
from botocore.awsrequest import AWSRequest

from proxy.access.authorization import Action, Resource, Who, may
from proxy.access.conditions import Context, with_bucket_tags
from proxy.access.facts import IN_QUERY, VERSION_4, RequestFacts, Signature
from proxy.identity.users import User
from proxy.store.bucket_settings.settings import ContainerSettings
from tests.proxy.access import routes
from tests.proxy.access.routes import ETAG, LOCK, Site, Wish, in_days, is_denied, swift
from tests.proxy.iam.client import allow, deny, policy

EVERYBODY = 'URI="http://acs.amazonaws.com/groups/global/AllUsers"'


async def works(site: Site, request) -> bool:
    """Whether a request succeeds. It must not fail for another reason than access."""
    answer = await site.send(request)
    assert answer.status < 300 or is_denied(answer), answer
    return not is_denied(answer)


def retention(until: str) -> dict[str, str]:
    """The headers for the mode GOVERNANCE."""
    return {LOCK + "mode": "GOVERNANCE", LOCK + "retain-until-date": until}


async def test_writes_that_never_overwrite(site: Site) -> None:
    """Only an If-None-Match that protects the object meets the condition, and uploads in parts still work."""
    owner, once = site.owner, {"if-none-match": "*"}
    condition = {"Null": {"s3:if-none-match": True}, "Bool": {"s3:ObjectCreationOperation": True}}
    await site.bucket_policy(deny("s3:PutObject", Condition=condition))
    assert await owner.can("PUT", "/bucket/new", headers=once)
    assert not await owner.can("PUT", "/bucket/new")
    assert not await owner.can("PUT", "/bucket/new", headers={"if-none-match": '"made-up"'})
    assert not await works(site, routes.by_form(owner, Wish("PostObject", once, key="new")))
    assert not await works(site, swift(owner, "POST", "/bucket/new", once))
    upload = (await owner.s3("POST", "/bucket/parts", query="uploads")).text("UploadId")
    assert await owner.can("PUT", "/bucket/parts", body=b"data", query=f"partNumber=1&uploadId={upload}")
    wish = Wish("CompleteMultipartUpload", key="parts", query={"uploadId": upload}, part_etag=ETAG)
    assert not await works(site, routes.by_headers(owner, wish))
    assert await works(site, routes.by_headers(owner, replace(wish, headers=once)))


async def test_what_has_no_effect_meets_no_condition(site: Site) -> None:
    """A header or parameter that the operation ignores does not satisfy an Allow."""
    ann, tag = site.ann, {"x-amz-tagging": "team=blue"}
    part = await site.prepare(Wish("UploadPart"))
    await site.user_policy(
        allow("s3:Get*"),
        allow("s3:Put*", Condition={"StringEquals": {"s3:RequestObjectTag/team": "blue"}}),
        allow("s3:ListBucket", Condition={"NumericLessThan": {"s3:max-keys": 5}}),
    )
    assert await ann.can("PUT", "/bucket/new", headers=tag)
    assert not await ann.can("PUT", "/bucket/new", headers=tag, query="tagging", body=routes.tagging("a=b").encode())
    assert not await ann.can("PUT", "/bucket/new", headers=tag | {"x-amz-copy-source": "bucket/source"})
    assert not await works(site, routes.by_headers(ann, replace(part, headers=tag)))
    assert not await works(site, swift(ann, "PUT", "/bucket/new", tag))
    assert [await ann.can("GET", "/bucket", query=query) for query in ("max-keys=1", "max-uploads=1")] == [True, False]


async def test_allowed_tag_keys(site: Site) -> None:
    """Tags with any characters have the same value in a document as in a header."""
    condition = {"ForAllValues:StringEquals": {"s3:RequestObjectTagKeys": ["ü +", "b"]}}
    await site.user_policy(allow("s3:Put*", Condition=condition))
    for operation in ("PutObject", "PutObjectTagging"):
        for tags, expected in (("%C3%BC+%2B=1&b=2", True), ("b=2&c=3", False), ("", True)):
            assert (
                await works(site, routes.by_headers(site.ann, Wish(operation, {"x-amz-tagging": tags}, key="source")))
                is expected
            )


@pytest.mark.parametrize("operation", ["PutObject", "PutObjectRetention"])
async def test_a_limit_for_retentions(site: Site, operation: str) -> None:
    """Thirty days pass. A later date is refused in each spelling."""
    condition = {"NumericGreaterThan": {"s3:object-lock-remaining-retention-days": 30}}
    await site.bucket_policy(deny("s3:PutObjectRetention", Condition=condition))
    dates = (in_days(30), in_days(30.1), "29990101", "9999-12-31T23:59:59.9-10:00")
    wishes = [Wish(operation, retention(until), key="source") for until in dates]
    assert [await works(site, routes.by_headers(site.owner, wish)) for wish in wishes] == [True, False, False, False]


async def test_a_denied_public_acl_is_denied_as_a_grant(site: Site) -> None:
    """A header, a document and Swift's ACL cannot give what the canned ACL may not. Other grants pass."""
    owner = site.owner
    await site.bucket_policy(deny("s3:Put*", Condition={"StringEquals": {"s3:x-amz-acl": "public-read"}}))
    for grantee, element, expected in ((EVERYBODY, ".referrer : *", False), ("id=other", "other", True)):
        for operation in ("PutObject", "PostObject", "PutObjectAcl", "PutBucketAcl"):
            wish = Wish(operation, {"x-amz-grant-read": grantee}, key="source")
            for request in filter(None, (route(owner, wish) for route in routes.S3_ROUTES)):
                assert await works(site, request) is expected, wish
        for method in ("PUT", "POST"):
            assert await works(site, swift(owner, method, "/bucket", {"x-container-read": element})) is expected


async def test_a_new_key_needs_the_right_to_its_acl(site: Site) -> None:
    """The right to list does not replace it, and the error names it. ACLs for the bucket's owner need none."""
    await site.bucket_policy(allow(["s3:PutObject", "s3:ListBucket"]))
    for caller in (site.ann, site.other):
        answer = await caller.s3("PUT", "/bucket/new", headers={"x-amz-acl": "public-read"})
        assert (answer.status, b"s3:PutObjectAcl" in answer.body) == (403, True)
        for headers in ({"x-amz-acl": "private"}, {"x-amz-grant-full-control": "id=main"}):
            assert await caller.can("PUT", "/bucket/own", headers=headers)


async def test_an_acl_for_writers_covers_tags_and_acls_but_no_locks(site: Site) -> None:
    """A policy about something else does not change that."""
    assert await site.owner.can("PUT", "/bucket", headers={"x-amz-grant-write": "id=other"}, query="acl")
    for statements in ((), (deny("s3:DeleteBucket"),)):
        await site.bucket_policy(*statements)
        assert await site.other.can("PUT", "/bucket/new", headers={"x-amz-acl": "public-read", "x-amz-tagging": "a=b"})
        assert not await site.other.can("PUT", "/bucket/new", headers=retention(in_days(1)))


async def test_a_completion_can_be_repeated_under_a_required_acl(site: Site) -> None:
    """The object remembers the canned ACL that its upload began with."""
    wish = await site.prepare(Wish("CompleteMultipartUpload", {"x-amz-acl": "bucket-owner-full-control"}))
    await site.bucket_policy(
        allow("s3:PutObject", Condition={"StringEquals": {"s3:x-amz-acl": "bucket-owner-full-control"}})
    )
    assert [await works(site, routes.by_headers(site.other, wish)) for _ in range(2)] == [True, True]


@pytest.mark.parametrize("method", ["GET", "HEAD"])
async def test_tags_and_locks_are_shown_with_their_permissions(site: Site, method: str) -> None:
    """Each permission reveals its own headers, and a 304 has none of them."""
    headers = retention(in_days(1)) | {LOCK + "legal-hold": "ON", "x-amz-tagging": "a=b"}
    version = (await site.owner.s3("PUT", "/bucket/kept", b"data", headers)).headers["x-amz-version-id"]
    shown = {"Tagging": {"x-amz-tagging-count"}, "Retention": set(retention("")), "LegalHold": {LOCK + "legal-hold"}}
    guarded = set().union(*shown.values())
    for subject, names in shown.items():
        await site.bucket_policy(
            allow(["s3:GetObject", "s3:GetObjectVersion", f"s3:GetObject*{subject}"]),
            deny(f"s3:GetObject*{subject}", Principal={"AWS": "main"}),
        )
        for query in ("", f"versionId={version}"):
            assert guarded & set((await site.other.s3(method, "/bucket/kept", query=query)).headers) == names
            assert guarded - set((await site.owner.s3(method, "/bucket/kept", query=query)).headers) == names
    answer = await site.other.s3(method, "/bucket/kept", headers={"if-none-match": ETAG})
    assert (answer.status, guarded & set(answer.headers)) == (304, set())


async def test_a_backup_user_locks_and_cannot_unlock(site: Site) -> None:
    """A locked version can be written over. Shortening or deleting it needs s3:BypassGovernanceRetention."""
    ann, bypass = site.ann, {"x-amz-bypass-governance-retention": "true"}
    rights = ["s3:PutObject", "s3:PutObjectRetention", "s3:DeleteObjectVersion"]
    for route, operation, more in (
        (routes.by_headers, "PutObjectRetention", retention(in_days(1))),
        (routes.by_presigned_url, "DeleteObject", {}),
        (routes.by_delete_objects, "DeleteObject", {}),
    ):
        await site.user_policy(allow(rights))
        wish = await site.prepare(Wish("PutObjectRetention", retention(in_days(2)), by_version=True))
        assert await works(site, routes.by_headers(ann, wish))
        assert await ann.can("PUT", f"/bucket/{wish.key}")
        wish = replace(wish, operation=operation, headers=bypass | more)
        assert not await works(site, route(ann, wish))
        await site.user_policy(allow([*rights, "s3:BypassGovernanceRetention"]))
        assert await works(site, route(ann, wish))


async def test_the_source_of_a_copy_is_decided_as_a_read(site: Site) -> None:
    """Its version id counts, and so do the tags behind a link. A copy that replaces the tags reads none."""
    owner, version = site.owner, (await site.owner.s3("HEAD", "/bucket/source")).headers["x-amz-version-id"]
    assert await works(site, swift(owner, "PUT", "/bucket/link", {"x-symlink-target": "bucket/tagged"}))
    await site.bucket_policy(
        deny("s3:GetObjectVersion", Condition={"StringEquals": {"s3:versionid": version}}),
        deny("s3:GetObjectTagging", "bucket/tagged"),
    )
    for source in (f"bucket/source?versionId={version}", "bucket/link"):
        assert not await owner.can("PUT", "/bucket/new", headers={"x-amz-copy-source": source})
    assert not await works(site, swift(owner, "COPY", "/bucket/link", {"destination": "bucket/new"}))
    assert await owner.can(
        "PUT", "/bucket/new", headers={"x-amz-copy-source": "bucket/link", "x-amz-tagging-directive": "REPLACE"}
    )


async def test_swift_cannot_expire_or_restore_what_is_denied(site: Site) -> None:
    """An expiry is a deletion, and restoring a version sets its tags."""
    owner, old = site.owner, await site.prepare(Wish("GetObject", by_version=True))
    assert await owner.can("PUT", f"/bucket/{old.key}")
    assert await owner.can("PUT", "/unlocked")
    assert await owner.can("PUT", "/unlocked/key")
    for denied, expected in ((["s3:DeleteObject", "s3:PutObjectTagging"], False), ("s3:DeleteBucket", True)):
        await site.user_policy(allow("s3:*"), deny(denied))
        assert (
            await works(site, swift(site.ann, "PUT", f"/bucket/{old.key}?version-id={old.swift_version}")) is expected
        )
        for method in ("POST", "PUT"):
            assert await works(site, swift(site.ann, method, "/unlocked/key", {"x-delete-after": "600"})) is expected


def test_the_tags_of_a_new_bucket() -> None:
    """Of two names that differ in case, neither hides the other's value."""
    context = Context(Action.CREATE_BUCKET, None, RequestFacts(headers={b"x-amz-tagging": b"Team=a&team=b"}), 0.0)
    assert with_bucket_tags(context).given == {"aws:tagkeys": ("Team", "team"), "aws:requesttag/team": ("a", "b")}


def test_a_presigned_url_ages() -> None:
    """It works for ten minutes, and no longer."""
    text = policy(deny("s3:*", Principal="*", Condition={"NumericGreaterThan": {"s3:signatureAge": 600_000}}))
    who = Who(User("main", "owner"), facts=RequestFacts(signature=Signature(IN_QUERY, VERSION_4, 1000)))
    resource = Resource(ContainerSettings("AUTH_main", b"bucket", policy=text), b"key")
    assert [may(who, Action.GET_OBJECT, resource, now_s).allowed for now_s in (1600, 1600.1)] == [True, False]


async def test_a_signature_of_version_2(site: Site) -> None:
    """It has its own version, and the age 0 as at AWS."""
    signed = AWSRequest("GET", "http://localhost/bucket/source")
    HmacV1QueryAuth(site.ann.credentials).add_auth(signed)
    texts = {"s3:signatureversion": "AWS", "s3:authType": "REST-QUERY-STRING"}
    await site.user_policy(allow("s3:*", Condition={"StringEquals": texts, "NumericEquals": {"s3:signatureAge": 0}}))
    assert await works(site, routes.request("GET", signed.url.removeprefix("http://localhost"), {}))
    assert not await site.ann.can("GET", "/bucket/source")


async def test_new_keys_wait_for_the_end_of_an_upgrade(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """A node of release 0.2 would deny everything under such a policy."""
    statement = deny("s3:GetObject", Condition={"NumericLessThan": {"s3:TlsVersion": 1.2}})
    text = policy(statement | {"Principal": "*"}).encode()
    assert await site.owner.can("PUT", "/bucket", body=text, query="policy")
    monkeypatch.setattr("proxy.store.data_format.PROTOCOL_OF_FRAGMENTS", 1000)
    assert b"upgrade finish" in (await site.owner.s3("PUT", "/bucket", text, query="policy")).body
    assert (
        await site.owner.error("CreatePolicy", PolicyName="new", PolicyDocument=policy(statement))
        == "MalformedPolicyDocument"
    )

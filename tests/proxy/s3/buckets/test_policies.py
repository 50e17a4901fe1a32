"""Bucket policies as clients set them, and as requests of both dialects meet them."""

from __future__ import annotations

import base64
import hashlib
import json

from proxy.http.message import Refusal, Request
from proxy.store.bucket_settings.settings import READ_ACL
from proxy.store.streams import BytesBody
from proxy.swift.app import SwiftApp
from tests.proxy.s3.client import Answer, S3Client, S3World


def policy(*statements: dict) -> bytes:
    """A policy for `bucket`; each statement allows everybody to read objects but for what it says."""
    usual = {
        "Effect": "Allow",
        "Principal": "*",
        "Action": "s3:GetObject",
        "Resource": "arn:aws:s3:::bucket/*",
    }
    return json.dumps({"Version": "2012-10-17", "Statement": [usual | one for one in statements]}).encode()


async def put_policy(client: S3Client, text: bytes, **headers: str) -> Answer:
    """PutBucketPolicy."""
    given = {name.replace("_", "-"): value for name, value in headers.items()}
    return await client("PUT", "/bucket", text, given, "policy")


def block(*flags: str) -> bytes:
    """A public access block with these flags set."""
    content = "".join(f"<{flag}>true</{flag}>" for flag in flags)
    return f"<PublicAccessBlockConfiguration>{content}</PublicAccessBlockConfiguration>".encode()


async def test_a_policy_is_kept_as_it_was_set(world: S3World) -> None:
    """Set, shown byte for byte, judged, deleted; a bad one changes nothing."""
    main = world.main
    assert (await main("GET", "/bucket", query="policy")).code == "NoSuchBucketPolicy"
    text = b" " + policy({"Sid": "ä"}) + b"\n"
    assert (await put_policy(main, text)).status == 204
    assert (await main("GET", "/bucket", query="policy")).body == text
    assert (await main("GET", "/bucket", query="policyStatus")).text("IsPublic") == "true"
    refused = await put_policy(main, policy({"Action": "s3:GetEverything"}))
    assert (refused.status, refused.code) == (400, "MalformedPolicy")
    assert "s3:GetEverything" in (refused.xml.findtext("Message") or "")
    assert (await put_policy(main, policy({"Sid": "x" * 21_000}))).code == "MalformedPolicy"
    assert (await put_policy(main, b'{"Version": "\xff"}')).code == "MalformedPolicy"
    assert (await main("GET", "/bucket", query="policy")).body == text
    assert (await world.other("GET", "/bucket", query="policy")).code == "AccessDenied"
    assert (await main("DELETE", "/bucket", query="policy")).status == 204
    assert (await main("GET", "/bucket", query="policyStatus")).code == "NoSuchBucketPolicy"


async def test_a_policy_from_an_editor_on_windows(world: S3World) -> None:
    """The byte-order mark before the text is no part of it, and UTF-16 becomes UTF-8."""
    text = policy({"Sid": "ä"})
    for saved in (b"\xef\xbb\xbf" + text, text.decode().encode("utf-16")):
        assert (await put_policy(world.main, saved)).status == 204
        assert (await world.main("GET", "/bucket", query="policy")).body == text


async def test_a_policy_names_users_that_there_are(world: S3World) -> None:
    """In each of AWS's spellings; a misspelt name would open or close nothing, and nobody would notice."""
    main, other = world.main, world.other
    await main("PUT", "/bucket/key", b"data")
    for principal in ("other", "arn:aws:iam::other:root", "arn:aws:iam::other:user/tester"):
        assert (await put_policy(main, policy({"Principal": {"AWS": principal}}))).status == 204
        assert (await other("GET", "/bucket/key")).body == b"data"
        assert (await main("GET", "/bucket/key", sign=False)).code == "AccessDenied"
    for principal in ("nobody", "arn:aws:iam::other:user/nobody"):
        refused = await put_policy(main, policy({"Principal": {"AWS": ["other", principal]}}))
        assert (refused.code, "nobody" in (refused.xml.findtext("Message") or "")) == ("MalformedPolicy", True)


async def test_everybody_does_what_a_policy_lets_them(world: S3World) -> None:
    """Without a signature: read, list, upload in one request and in parts, delete; and nothing that is not named."""
    main = world.main

    async def anyone(method: str, path: str, body: bytes = b"", query: str = "", **headers: str) -> Answer:
        return await main(method, path, body, headers, query, sign=False)

    await main("PUT", "/bucket/key", b"data")
    await put_policy(main, policy({}, {"Action": "s3:ListBucket", "Resource": "arn:aws:s3:::bucket"}))
    assert (await anyone("GET", "/bucket/key")).body == b"data"
    assert (await anyone("GET", "/bucket", query="list-type=2")).texts("Contents/Key") == ["key"]
    for method, path in (("PUT", "/bucket/mine"), ("DELETE", "/bucket/key"), ("DELETE", "/bucket"), ("PUT", "/new")):
        assert (await anyone(method, path)).code == "AccessDenied"
    assert (await anyone("GET", "/bucket", query="policy")).code == "AccessDenied"
    incoming = {"Action": ["s3:PutObject", "s3:DeleteObject"], "Resource": "arn:aws:s3:::bucket/in/*"}
    await put_policy(main, policy(incoming))
    assert (await anyone("PUT", "/bucket/in/a", b"x" * 300_000)).status == 200
    assert (await anyone("PUT", "/bucket/in/a", b"new", **{"content-md5": "x"})).code == "InvalidDigest"
    assert (await anyone("PUT", "/bucket/in/a", b"new", **{"x-amz-tagging": "a=1"})).code == "AccessDenied"
    assert (await anyone("PUT", "/bucket/key", b"new")).code == "AccessDenied"
    upload = (await anyone("POST", "/bucket/in/b", query="uploads")).text("UploadId")
    part = await anyone("PUT", "/bucket/in/b", b"part", f"partNumber=1&uploadId={upload}")
    done = f"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{part.headers['etag']}</ETag></Part>"
    complete = f"{done}</CompleteMultipartUpload>".encode()
    assert (await anyone("POST", "/bucket/in/b", complete, f"uploadId={upload}")).status == 200
    assert (await main("GET", "/bucket/in/b")).body == b"part"
    assert (await main("GET", "/bucket/in/a")).length == 300_000
    assert (await anyone("DELETE", "/bucket/in/a")).status == 204


async def test_what_a_policy_denies_nobody_may(world: S3World) -> None:
    """The owner's users too, by S3 and by Swift; an administrator can repair it, and the log says which statement it was."""
    main = world.main
    root = await world.identity.add_user("ops", "root", admin=True)
    administrator = S3Client(world.app, root.user, root.secret_key)
    swift = SwiftApp(world.store, world.identity)

    async def by_swift(method: str, path: str, **headers: bytes) -> int:
        sent = {b"x-auth-token": world.identity.issue_token(main.user)[0].encode(), b"content-length": b"0"}
        sent |= {name.replace("_", "-").encode(): value for name, value in headers.items()}
        target = f"/v1/AUTH_main/bucket{path}".encode()
        return (await swift.handle(Request(method, target, sent, BytesBody(b""), "test", "tx"))).status

    await main("PUT", "/bucket/kept/a", b"data")
    await main("PUT", "/bucket/b", b"data")
    kept = {"Sid": "Kept", "Effect": "Deny", "Action": "s3:DeleteObject", "Resource": "arn:aws:s3:::bucket/kept/*"}
    acl = {"Effect": "Deny", "Action": "s3:PutBucketAcl", "Resource": "arn:aws:s3:::bucket"}
    assert (await put_policy(main, policy(kept, acl))).status == 204
    for client in (main, administrator):
        assert (await client("DELETE", "/bucket/kept/a")).code == "AccessDenied"
    assert await by_swift("DELETE", "/kept/a") == 403
    assert await by_swift("POST", "", x_container_meta_color=b"red") == 204
    for method in ("POST", "PUT"):
        assert await by_swift(method, "", x_container_read=b".r:*") == 403
    refusal = await world.app.handle(main.request("DELETE", "/bucket/kept/a", b"", {}))
    assert isinstance(refusal, Refusal)
    assert "main:tester may not DeleteObject in AUTH_main/bucket: denied by Kept" in refusal.reason
    keys = b"<Delete><Object><Key>kept/a</Key></Object><Object><Key>b</Key></Object></Delete>"
    md5 = base64.b64encode(hashlib.md5(keys).digest()).decode()
    deleted = await main("POST", "/bucket", keys, {"content-md5": md5}, "delete")
    assert (deleted.texts("Error/Key"), deleted.texts("Deleted/Key")) == (["kept/a"], ["b"])

    everything = policy(
        {"Effect": "Deny", "Action": "s3:*", "Resource": ["arn:aws:s3:::bucket", "arn:aws:s3:::bucket/*"]}
    )
    assert (await put_policy(main, everything)).code == "InvalidRequest"
    assert (await put_policy(main, everything, x_amz_confirm_remove_self_bucket_access="true")).status == 204
    assert (await main("DELETE", "/bucket", query="policy")).code == "AccessDenied"
    assert await by_swift("GET", "/kept/a") == 403
    assert (await administrator("GET", "/bucket/kept/a")).code == "AccessDenied"
    assert (await administrator("DELETE", "/bucket", query="policy")).status == 204
    assert (await main("GET", "/bucket/kept/a")).body == b"data"


async def test_blocked_public_policies(world: S3World) -> None:
    """A public one cannot be set; one that is there lets in nobody from outside, not even those whom it names."""
    main, other = world.main, world.other
    await main("PUT", "/bucket/key", b"data")
    await put_policy(main, policy({}, {"Principal": {"AWS": "other"}}))
    await main("PUT", "/bucket", block("BlockPublicPolicy"), query="publicAccessBlock")
    assert (await put_policy(main, policy({}))).code == "AccessDenied"
    assert (await main("GET", "/bucket/key", sign=False)).body == b"data"
    await main("PUT", "/bucket", block("RestrictPublicBuckets"), query="publicAccessBlock")
    assert (await main("GET", "/bucket/key", sign=False)).code == "AccessDenied"
    assert (await other("GET", "/bucket/key")).code == "AccessDenied"
    await put_policy(main, policy({"Principal": {"AWS": "other"}}))
    assert (await other("GET", "/bucket/key")).body == b"data"
    assert (await main("GET", "/bucket", query="policyStatus")).text("IsPublic") == "false"


async def test_a_policy_by_tags(world: S3World) -> None:
    """Those of the object as it is."""
    main = world.main
    await main("PUT", "/bucket/open", b"data", {"x-amz-tagging": "class=open&a=1"})
    await main("PUT", "/bucket/closed", b"data")
    await put_policy(main, policy({"Condition": {"StringEquals": {"s3:ExistingObjectTag/class": "open"}}}))
    assert (await main("GET", "/bucket/open", sign=False)).body == b"data"
    for key in ("closed", "gone"):
        assert (await main("GET", f"/bucket/{key}", sign=False)).code == "AccessDenied"


async def test_a_copy_reads_its_source_by_the_policy(world: S3World) -> None:
    """Of the source's bucket; and conditions on the source see it however the client writes it."""
    main, other = world.main, world.other
    await main("PUT", "/bucket/a b/secret", b"data")
    await main("PUT", "/bucket/open", b"data")
    await other("PUT", "/mine")
    deny = {"Effect": "Deny", "Resource": "arn:aws:s3:::bucket/a b/*"}
    from_open = {"StringLike": {"s3:x-amz-copy-source": "/bucket/o*"}}
    copies = {"Action": "s3:PutObject", "Resource": "arn:aws:s3:::bucket/copies/*", "Condition": from_open}
    await put_policy(main, policy({}, deny, copies))
    for client, target in ((other, "/mine/x"), (main, "/bucket/x")):
        for source, code in (("bucket/a%20b/secret", 403), ("/bucket/open", 200)):
            assert (await client("PUT", target, headers={"x-amz-copy-source": source})).status == code
    assert (await other("PUT", "/bucket/copies/x", headers={"x-amz-copy-source": "bucket/%6Fpen"})).status == 200
    assert (await other("PUT", "/bucket/copies/x", b"own data")).code == "AccessDenied"


async def test_acls_go_on_beside_a_policy(world: S3World) -> None:
    """A policy that says nothing of a request leaves it to the ACL."""
    main, other = world.main, world.other
    await main("PUT", "/bucket/key", b"data")
    await world.store.update_container("AUTH_main", b"bucket", {READ_ACL: "other"})
    await put_policy(main, policy({"Resource": "arn:aws:s3:::bucket/public/*"}))
    assert (await other("GET", "/bucket/key")).body == b"data"
    assert (await main("GET", "/bucket/key", sign=False)).code == "AccessDenied"

"""Restricted access keys in every kind of S3 request."""

from __future__ import annotations

import base64
import hmac

import pytest
from botocore.auth import S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest

from proxy.http.message import Request
from proxy.identity.access_keys import KeyLimits
from proxy.store.bucket_settings.settings import READ_ACL
from proxy.store.streams import BytesBody
from proxy.swift.app import SwiftApp
from tests.proxy.access.test_key_limits import client_with, delete_many
from tests.proxy.s3.client import S3Client, S3World
from tests.proxy.s3.objects.test_post import policy, post, sign_v2, sign_v4

ONE_BUCKET = KeyLimits(buckets=(b"bucket",))
ONE_FOLDER = KeyLimits(buckets=(b"bucket",), prefixes=(b"a/",))


async def by_url(client: S3Client, method: str, path: str) -> int:
    """The status of a presigned URL."""
    request = AWSRequest(method, f"http://localhost{path}")
    S3SigV4QueryAuth(client.credentials, "s3", "us-east-1", expires=60).add_auth(request)
    target = request.url.removeprefix("http://localhost")
    return (await client.raw(method, target, b"", {}, sign=False)).status


async def by_version_2(client: S3Client, method: str, path: str) -> int:
    """The status of a request with a version 2 signature."""
    date = "Fri, 18 Dec 2026 12:00:00 GMT"
    text = f"{method}\n\n\n4102444800\n{path}"
    signature = base64.b64encode(hmac.digest(client.credentials.secret_key.encode(), text.encode(), "sha1")).decode()
    query = f"AWSAccessKeyId={client.credentials.access_key}&Expires=4102444800&Signature="
    target = f"{path}?{query}{signature.replace('+', '%2B').replace('/', '%2F').replace('=', '%3D')}"
    return (await client.raw(method, target, b"", {"date": date}, sign=False)).status


async def test_however_a_request_is_signed(world: S3World) -> None:
    """In headers, in a URL, by version 2 or in a form: a key for one bucket is for no other."""
    assert (await world.main("PUT", "/second")).status == 200
    client = await client_with(world, ONE_BUCKET)
    for bucket, refused in (("bucket", False), ("second", True)):
        await world.main("PUT", f"/{bucket}/key", b"data")
        statuses = [
            (await client("GET", f"/{bucket}/key")).status,
            await by_url(client, "GET", f"/{bucket}/key"),
            await by_version_2(client, "GET", f"/{bucket}/key"),
            *[
                (await post(client, {"key": "form", **sign(client, document)}, b"data", bucket)).status
                for sign in (sign_v2, sign_v4)
                for document in [{**policy(), "conditions": [{"bucket": bucket}, ["starts-with", "$key", ""]]}]
            ],
        ]
        assert statuses == ([403] * 5 if refused else [200, 200, 200, 204, 204])


async def test_what_clients_ask_before_they_begin(world: S3World) -> None:
    """A key for a folder of one bucket finds the bucket, learns its place, and may make it, which changes nothing."""
    client = await client_with(world, ONE_FOLDER)
    for method, query in (("HEAD", ""), ("GET", "location="), ("GET", "versioning="), ("PUT", "")):
        assert (await client(method, "/bucket", query=query)).status == 200
        assert (await client(method, "/other", query=query)).status == 403
    for method, query in (("DELETE", ""), ("GET", "acl="), ("DELETE", "tagging=")):
        assert (await client(method, "/bucket", query=query)).status == 403
    reader = await client_with(world, KeyLimits(read_only=True))
    assert (await reader("GET", "/bucket", query="versioning=")).status == 200
    assert (await reader("PUT", "/third")).code == "AccessDenied"


async def test_the_list_of_buckets_has_those_of_the_key(world: S3World) -> None:
    """No other name is told, not by a page's token either; buckets that are not there are left out."""
    for name in ("b1", "b2", "b3", "b4"):
        await world.main("PUT", f"/{name}000")
    client = await client_with(world, KeyLimits(buckets=(b"b4000", b"b1000", b"b2000", b"b2", b"gone")))
    names = "Buckets/Bucket/Name"
    assert (await client("GET", "/")).texts(names) == ["b1000", "b2000", "b4000"]
    first = await client("GET", "/", query="max-buckets=2")
    assert first.texts(names) == ["b1000", "b2000"]
    token = first.text("ContinuationToken")
    second = await client("GET", "/", query=f"max-buckets=2&continuation-token={token}")
    assert (second.texts(names), second.text("ContinuationToken")) == (["b4000"], None)
    assert (await client("GET", "/", query="prefix=b2")).texts(names) == ["b2000"]
    assert (await client("GET", "/", query="max-buckets=0")).texts(names) == []


async def test_each_key_of_a_deletion_is_asked_about(world: S3World) -> None:
    """One request deletes what the access key is for, and names what it is not."""
    client = await client_with(world, ONE_FOLDER)
    for name in ("a/1", "b/1"):
        await world.main("PUT", f"/bucket/{name}", b"data")
    answer = await delete_many(client, "bucket", ["a/1", "b/1"])
    assert answer.texts("Deleted/Key") == ["a/1"]
    assert (answer.texts("Error/Key"), answer.texts("Error/Code")) == (["b/1"], ["AccessDenied"])
    assert (await world.main("GET", "/bucket")).texts("Contents/Key") == ["b/1"]


async def test_multipart_uploads(world: S3World) -> None:
    """Begun, filled from a part and from a copy, listed and completed inside; a part is not copied from outside."""
    client = await client_with(world, ONE_FOLDER)
    await world.main("PUT", "/bucket/outside", b"data")
    assert (await client("POST", "/bucket/b/1", query="uploads=")).status == 403
    upload = (await client("POST", "/bucket/a/1", query="uploads=")).text("UploadId")
    part = f"uploadId={upload}&partNumber=1"
    stolen = await client("PUT", "/bucket/a/1", headers={"x-amz-copy-source": "bucket/outside"}, query=part)
    assert stolen.status == 403
    etag = (await client("PUT", "/bucket/a/1", b"part", query=part)).headers["etag"]
    assert (await client("GET", "/bucket/a/1", query=f"uploadId={upload}")).texts("Part/PartNumber") == ["1"]
    assert (await client("GET", "/bucket", query="uploads=")).status == 403
    assert (await client("GET", "/bucket", query="uploads=&prefix=a%2F")).texts("Upload/Key") == ["a/1"]
    parts = (
        f"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part></CompleteMultipartUpload>"
    )
    assert (await client("POST", "/bucket/a/1", parts.encode(), query=f"uploadId={upload}")).status == 200
    assert (await client("GET", "/bucket/a/1")).body == b"part"


async def test_large_objects_whose_segments_are_elsewhere(world: S3World) -> None:
    """What Swift has put together is read where all of it may be read."""
    client = await client_with(world, ONE_FOLDER)
    swift = SwiftApp(world.store, world.identity)
    token = world.identity.issue_token(world.main.user)[0].encode()
    for folder, status in (("a", 200), ("b", 403)):
        await world.main("PUT", f"/bucket/{folder}/parts/1", b"data")
        headers = {b"host": b"h", b"x-auth-token": token, b"x-object-manifest": f"bucket/{folder}/parts/".encode()}
        path = f"/v1/AUTH_main/bucket/a/whole-{folder}".encode()
        request = Request("PUT", path, headers | {b"content-length": b"0"}, BytesBody(b""), "test", "tx")
        assert (await swift.handle(request)).status == 201
        assert (await client("GET", f"/bucket/a/whole-{folder}")).status == status
        assert (await world.main("GET", f"/bucket/a/whole-{folder}")).body == b"data"


async def test_a_bucket_that_another_project_shares(world: S3World) -> None:
    """The restriction is by name, whoever's the bucket is, and the ACL still decides."""
    await world.other("PUT", "/shared")
    await world.other("PUT", "/shared/key", b"data")
    client = await client_with(world, KeyLimits(buckets=(b"shared",)))
    assert (await client("GET", "/shared/key")).status == 403
    await world.store.update_container("AUTH_other", b"shared", {READ_ACL: "main"})
    assert (await client("GET", "/shared/key")).body == b"data"
    elsewhere = await client_with(world, ONE_BUCKET)
    assert (await world.main("GET", "/shared/key")).status == 200
    assert (await elsewhere("GET", "/shared/key")).status == 403


@pytest.mark.parametrize("end", ["disabled", "removed"])
async def test_a_revoked_key_is_unknown(world: S3World, end: str) -> None:
    """With the answer that a key gets that never was; the user's other keys work on."""
    client = await client_with(world, None)
    key = client.credentials.access_key
    assert (await client("GET", "/bucket")).status == 200
    if end == "disabled":
        await world.identity.switch_access_key("main:tester", key, disabled=True)
    else:
        await world.identity.remove_access_key("main:tester", key)
    assert (await client("GET", "/bucket")).code == "InvalidAccessKeyId"
    assert (await world.main("GET", "/bucket")).status == 200


async def test_a_key_is_no_password(world: S3World) -> None:
    """Swift's v1 auth, whose tokens have no restrictions, takes no access key."""
    client = await client_with(world, ONE_BUCKET)
    credentials = client.credentials
    for name in (b"main:tester", credentials.access_key.encode()):
        headers = {b"host": b"h", b"x-auth-user": name, b"x-auth-key": credentials.secret_key.encode()}
        request = Request("GET", b"/auth/v1.0", headers, BytesBody(b""), "test", "tx")
        assert (await SwiftApp(world.store, world.identity).handle(request)).status == 401

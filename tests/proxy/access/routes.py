"""Every way to ask for the same thing. A `Wish` says it in S3's headers; each route carries it in its own way."""

from __future__ import annotations

import base64
import hashlib
import hmac
import time
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from itertools import count
from unittest.mock import AsyncMock, patch
from urllib.parse import parse_qsl, quote, urlencode

from botocore.auth import S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest

from proxy.access.bucket_policy import parse
from proxy.access.operations import NEEDS
from proxy.http.message import Request
from proxy.s3.request import routing
from proxy.store.bucket_settings.settings import POLICY
from proxy.store.streams import BytesBody
from proxy.swift.app import SwiftApp
from proxy.swift.version_ids import current_id
from proxy.website import Websites
from tests.proxy.iam.client import Caller, Proxy, policy
from tests.proxy.s3.client import Answer, S3Client
from tests.proxy.s3.objects import test_post as forms
from tests.support.small_cluster import small_cluster

ETAG = hashlib.md5(b"data").hexdigest()
LOCK = "x-amz-object-lock-"
EVERYTHING = ["arn:aws:s3:::bucket", "arn:aws:s3:::bucket/*"]


def in_days(days: float) -> str:
    """A date so far ahead."""
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + days * 86_400))


def md5(data: bytes) -> str:
    """In base64."""
    return base64.b64encode(hashlib.md5(data).digest()).decode()


@dataclass(frozen=True)
class Wish:
    """An operation with headers. `Site.prepare` fills in the rest."""

    operation: str
    headers: dict[str, str] = field(default_factory=dict)
    by_version: bool = False
    key: str = ""
    query: dict[str, str] = field(default_factory=dict)
    swift_version: str = ""
    part_etag: str = ""


def _addresses() -> dict[str, tuple[str, bool, dict[str, str]]]:
    found = {}
    for on_object, plain, tables in (
        (False, routing._PLAIN_BUCKET, routing._BUCKET),
        (True, routing._PLAIN_OBJECT, routing._OBJECT),
    ):
        found |= {operation: (method, on_object, {}) for method, operation in plain.items()}
        for method, table in tables.items():
            found |= {operation: (method, on_object, {name: ""}) for name, operation in table.items()}
    return found | {
        "CopyObject": found["PutObject"],
        "UploadPartCopy": found["UploadPart"],
        "ListBuckets": found["ListObjects"],
        "ListObjectsV2": ("GET", False, {"list-type": "2"}),
        "PostObject": ("POST", True, {}),
    }


ADDRESSES = _addresses()
"""Each operation's method, whether it is about an object, and its sub-resource."""


class Site:
    """A website bucket with object lock, its owner, the project's IAM user `ann`, and the owner of another project."""

    def __init__(self, owner: Caller, ann: Caller, other: Caller) -> None:
        self.owner, self.ann, self.other = owner, ann, other
        self.store, identity = owner.proxy.store, owner.proxy.identity
        self._apps = {
            b"swift": SwiftApp(self.store, identity),
            b"bucket.web": Websites(self.store, owner.proxy.s3.handle, ["web"]),
        }
        self._numbers = count()
        self._has_policy = False

    async def bucket_policy(self, *statements: dict) -> None:
        """Set statements for everybody, whatever the present ones deny."""
        text = policy(*({"Principal": "*", **one} for one in statements)) if statements else ""
        if text:
            parse(text, "bucket")
        if text or self._has_policy:
            await self.store.update_container("AUTH_main", b"bucket", {POLICY: text})
        self._has_policy = bool(text)

    async def user_policy(self, *statements: dict) -> None:
        """Replace ann's policy."""
        await self.owner("PutUserPolicy", UserName="ann", PolicyName="own", PolicyDocument=policy(*statements))

    async def prepare(self, wish: Wish) -> Wish:
        """Remove the bucket policy, and make the object, source and upload that a wish needs."""
        await self.bucket_policy()
        needs, s3, key = NEEDS[wish.operation], self.owner.s3, f"key{next(self._numbers)}"
        headers, query = dict(wish.headers), {}
        if not ADDRESSES[wish.operation][1]:
            return replace(wish, key=key)
        if "if-none-match" not in headers:
            await s3("PUT", f"/bucket/{key}", b"data", {"x-amz-tagging": "old=yes"})
        if wish.by_version:
            info = await self.store.head_object("AUTH_main", b"bucket", key.encode())
            wish, query = replace(wish, swift_version=current_id(info)), {"versionId": info.version}
        if needs.from_upload or wish.operation in ("AbortMultipartUpload", "ListParts"):
            query["uploadId"] = (await s3("POST", f"/bucket/{key}", b"", headers, "uploads")).text("UploadId")
            secret = {name: value for name, value in headers.items() if "-customer-" in name}
            headers = secret | {name: value for name, value in headers.items() if name.startswith("if-")}
            if wish.operation == "CompleteMultipartUpload":
                part = await s3("PUT", f"/bucket/{key}", b"data", secret, urlencode(query | {"partNumber": 1}))
                wish = replace(wish, part_etag=part.headers["etag"])
            elif needs.from_upload:
                query["partNumber"] = "1"
        if needs.source:
            headers["x-amz-copy-source"] = "/bucket/source"
        return replace(wish, key=key, query=query, headers=headers)

    async def send(self, request: Request) -> Answer:
        """Hand a request to the dialect that its host names, as if it came by TLS 1.3."""
        request.scheme, request.tls_version = "https", "1.3"
        app = self._apps.get(request.headers[b"host"], self.owner.proxy.s3)
        return await S3Client(app, self.owner.s3.user, "").send(request)


@asynccontextmanager
async def open_site() -> AsyncIterator[Site]:
    """A site with the objects `source`, and `tagged`, which has the tag team=blue."""
    async with small_cluster(devices=1) as small:
        proxy = Proxy(small.store)
        with patch.object(proxy.identity, "hash_password", AsyncMock(return_value=(bytes(16), bytes(32)))):
            owner = await proxy.owner("main")
            site = Site(owner, await owner.user("ann"), await proxy.owner("other"))
            await owner("CreateLoginProfile", UserName="ann", Password="correct horse")
        for caller in (owner, site.ann, site.other):
            caller.token = proxy.identity.issue_token((await proxy.identity.by_access_key(caller.key, None))[0])[0]
            caller.s3.send = site.send
        assert await owner.can("PUT", "/bucket", headers={"x-amz-bucket-object-lock-enabled": "true"})
        website = b"<WebsiteConfiguration><IndexDocument><Suffix>i</Suffix></IndexDocument></WebsiteConfiguration>"
        assert await owner.can("PUT", "/bucket", body=website, query="website")
        assert await owner.can("PUT", "/bucket/source", body=b"data")
        assert await owner.can("PUT", "/bucket/tagged", body=b"data", headers={"x-amz-tagging": "team=blue"})
        await small.store.update_account("AUTH_main", {"meta:temp-url-key": "secret"})
        await small.store.keys.create("one")
        yield site


def request(method: str, target: str, headers: dict[str, str], body: bytes = b"", host: str = "localhost") -> Request:
    """An unsigned request."""
    sent = {"host": host, "content-length": str(len(body)), **headers}
    return Request(
        method,
        target.encode(),
        {name.encode(): value.encode() for name, value in sent.items()},
        BytesBody(body),
        "test",
        "tx",
    )


# ---------------------------------------------------------------------------------------------------------------------- S3


def tagging(header: str) -> str:
    """The document for x-amz-tagging."""
    tags = "".join(f"<Tag><Key>{key}</Key><Value>{value}</Value></Tag>" for key, value in parse_qsl(header))
    return f"<Tagging><TagSet>{tags}</TagSet></Tagging>"


def _parts(wish: Wish) -> tuple[str, str, dict[str, str], dict[str, str], bytes]:
    """Method, path, query, headers and body. What the body carries is taken out of the headers."""
    method, on_object, query = ADDRESSES[wish.operation]
    path, headers, body = f"/bucket/{wish.key}" if on_object else "/bucket", dict(wish.headers), ""
    query = (
        query
        | wish.query
        | {name: headers.pop(name) for name in ("prefix", "delimiter", "max-keys") if name in headers}
    )
    match wish.operation:
        case "ListBuckets":
            path = "/"
        case "ListMultipartUploads" if "max-keys" in query:
            query["max-uploads"] = query.pop("max-keys")
        case "CreateBucket":
            location = f"<LocationConstraint>{headers.pop('locationconstraint', '')}</LocationConstraint>"
            tags = tagging(headers.pop("x-amz-tagging", ""))[9:-10].replace("TagSet", "Tags")
            path, body = f"/{wish.key}", f"<CreateBucketConfiguration>{location}{tags}</CreateBucketConfiguration>"
        case "PutObjectTagging":
            body = tagging(headers.pop("x-amz-tagging", ""))
        case "PutObjectRetention":
            mode, until = headers.pop(LOCK + "mode", "COMPLIANCE"), headers.pop(LOCK + "retain-until-date", in_days(1))
            body = f"<Retention><Mode>{mode}</Mode><RetainUntilDate>{until}</RetainUntilDate></Retention>"
        case "PutObjectLegalHold":
            body = f"<LegalHold><Status>{headers.pop(LOCK + 'legal-hold', 'OFF')}</Status></LegalHold>"
        case "CompleteMultipartUpload":
            part = f"<Part><PartNumber>1</PartNumber><ETag>{wish.part_etag}</ETag></Part>"
            body = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>"
        case "PutObjectAcl" | "PutBucketAcl" if not headers:
            headers["x-amz-acl"] = "private"
        case "GetObjectAttributes":
            headers["x-amz-object-attributes"] = "ETag"
        case "CopyObject" if "x-amz-tagging" in headers:
            headers["x-amz-tagging-directive"] = "REPLACE"
    return method, path, query, headers, body.encode()


def by_headers(caller: Caller, wish: Wish) -> Request | None:
    """As an SDK sends it."""
    if wish.operation == "PostObject":
        return None
    method, path, query, headers, body = _parts(wish)
    return caller.s3.request(method, f"{path}?{urlencode(query)}", body, headers)


def by_presigned_url(caller: Caller, wish: Wish) -> Request | None:
    """With all headers in the query."""
    if wish.operation == "PostObject":
        return None
    method, path, query, headers, body = _parts(wish)
    signed = AWSRequest(method, f"http://localhost{path}?{urlencode(query | headers, quote_via=quote)}")
    S3SigV4QueryAuth(caller.credentials, "s3", "us-east-1").add_auth(signed)
    return request(method, signed.url.removeprefix("http://localhost"), {}, body)


def _form(target: str, fields: dict[str, str], host: str) -> Request:
    parts = [f'name="{name}"\r\n\r\n{value}' for name, value in fields.items()] + [
        'name="file"; filename="f"\r\n\r\ndata'
    ]
    body = "".join(f"--cut\r\nContent-Disposition: form-data; {part}\r\n" for part in parts) + "--cut--\r\n"
    return request("POST", target, {"content-type": "multipart/form-data; boundary=cut"}, body.encode(), host)


def by_form(caller: Caller, wish: Wish) -> Request | None:
    """As a browser's form."""
    if wish.operation != "PostObject":
        return None
    fields = {name.replace("x-amz-acl", "acl"): value for name, value in wish.headers.items()}
    if "x-amz-tagging" in fields:
        fields["tagging"] = tagging(fields.pop("x-amz-tagging"))
    signature = forms.sign_v4(caller.s3, forms.policy(*({name: value} for name, value in fields.items())))
    return _form("/bucket", {"key": wish.key, **fields, **signature}, "localhost")


def by_acl_document(caller: Caller, wish: Wish) -> Request | None:
    """With the grant in the body."""
    header, grantee = next(iter(wish.headers.items()), ("", ""))
    if wish.operation not in ("PutObjectAcl", "PutBucketAcl") or "-grant-" not in header:
        return None
    kind, _, name = grantee.replace('"', "").partition("=")
    permission = header.removeprefix("x-amz-grant-").upper().replace("-", "_")
    grant = f"<Grantee><{kind.upper()}>{name}</{kind.upper()}></Grantee><Permission>{permission}</Permission>"
    body = f"<AccessControlPolicy><AccessControlList><Grant>{grant}</Grant></AccessControlList></AccessControlPolicy>"
    method, path, query, _, _ = _parts(wish)
    return caller.s3.request(method, f"{path}?{urlencode(query)}", body.encode(), {})


def by_copied_tags(caller: Caller, wish: Wish) -> Request | None:
    """With the tags on the source, and a header that has no effect."""
    if wish.operation != "CopyObject" or "x-amz-tagging" not in wish.headers:
        return None
    headers = {"x-amz-copy-source": "bucket/tagged", "x-amz-tagging": "ignored=yes"}
    return caller.s3.request("PUT", f"/bucket/{wish.key}", b"", headers)


def by_delete_objects(caller: Caller, wish: Wish) -> Request | None:
    """As an entry of DeleteObjects."""
    if wish.operation != "DeleteObject":
        return None
    values = {"Key": wish.key, "VersionId": wish.query.get("versionId"), "ETag": wish.headers.get("if-match")}
    entry = "".join(f"<{name}>{value}</{name}>" for name, value in values.items() if value)
    body = f"<Delete><Object>{entry}</Object></Delete>".encode()
    headers = {name: value for name, value in wish.headers.items() if name != "if-match"}
    return caller.s3.request("POST", "/bucket?delete", body, headers | {"content-md5": md5(body)})


def by_website(_: Caller, wish: Wish) -> Request | None:
    """As a visitor."""
    if wish.operation not in ("GetObject", "HeadObject") or wish.by_version:
        return None
    return request(ADDRESSES[wish.operation][0], f"/{wish.key}", {}, host="bucket.web")


# ------------------------------------------------------------------------------------------------------------------- Swift

_ON_OBJECTS = ("GetObject", "HeadObject", "PutObject", "DeleteObject")
_ON_BUCKETS = ("ListBuckets", "ListObjects", "ListObjectVersions", "HeadBucket", "CreateBucket", "DeleteBucket")


def swift(caller: Caller, method: str, path: str, headers: Mapping[str, str] = {}, body: bytes = b"") -> Request:
    """A request with a token, to a path below the account."""
    return request(method, "/v1/AUTH_main" + path, {"x-auth-token": caller.token, **headers}, body, "swift")


def by_swift(caller: Caller, wish: Wish) -> Request | None:
    """With a token."""
    if wish.operation not in _ON_OBJECTS + _ON_BUCKETS or any(
        name.startswith(("x-", "location")) for name in wish.headers
    ):
        return None
    method, path, query, headers, _ = _parts(wish)
    query = {"version-id": wish.swift_version} if wish.by_version else query
    return swift(caller, method, f"{path}?{urlencode(query).replace('max-keys', 'limit')}", headers)


def by_swift_copy(caller: Caller, wish: Wish) -> Request | None:
    """With X-Copy-From."""
    known = {"x-amz-copy-source", "x-amz-tagging", "x-amz-metadata-directive", "if-none-match"}
    if wish.operation != "CopyObject" or not known.issuperset(wish.headers):
        return None
    headers = {name: value for name, value in wish.headers.items() if name == "if-none-match"}
    headers["x-copy-from"] = "bucket/tagged" if "x-amz-tagging" in wish.headers else "bucket/source"
    headers["x-fresh-metadata"] = str("x-amz-metadata-directive" in wish.headers)
    return swift(caller, "PUT", f"/bucket/{wish.key}", headers)


def by_temporary_url(caller: Caller, wish: Wish) -> Request | None:
    """With the account's key."""
    if wish.operation not in _ON_OBJECTS or wish.by_version or by_swift(caller, wish) is None:
        return None
    method, path, expires = ADDRESSES[wish.operation][0], f"/v1/AUTH_main/bucket/{wish.key}", int(time.time()) + 600
    signature = hmac.digest(b"secret", f"{method}\n{expires}\n{path}".encode(), "sha256").hex()
    return request(method, f"{path}?temp_url_sig={signature}&temp_url_expires={expires}", wish.headers, host="swift")


def by_swift_form(_: Caller, wish: Wish) -> Request | None:
    """As a form with the account's key."""
    if wish.operation != "PostObject" or wish.headers:
        return None
    path = f"/v1/AUTH_main/bucket/{wish.key}"
    fields = {"redirect": "", "max_file_size": "9", "max_file_count": "1", "expires": str(int(time.time()) + 600)}
    signature = hmac.digest(b"secret", "\n".join((path, *fields.values())).encode(), "sha256").hex()
    return _form(path, fields | {"signature": signature}, "swift")


Route = Callable[[Caller, Wish], Request | None]
"""Gives None for a wish that it cannot carry."""
S3_ROUTES = (by_headers, by_presigned_url, by_form, by_acl_document, by_copied_tags, by_delete_objects)
WITH_THE_ACCOUNTS_KEY = (by_temporary_url, by_swift_form)
WITHOUT_CALLER = (by_website, *WITH_THE_ACCOUNTS_KEY)
ROUTES = (*S3_ROUTES, by_swift, by_swift_copy, *WITHOUT_CALLER)


def is_denied(answer: Answer) -> bool:
    """Whether a route has refused the caller. A website says 404, and DeleteObjects 200."""
    if answer.status == 404:
        return answer.body.startswith(b"<!doctype html>")
    return answer.status in (401, 403) or b"<Code>AccessDenied</Code>" in answer.body

"""Every route of the proxy refuses a caller without rights before it reads the body.

The cases come from the routing tables, so a new operation is covered without a line here. Where only the body can say
who asks or for what, `BOUNDS` names the exception and the most that it may read.
"""

from __future__ import annotations

import re
import tarfile
from collections.abc import Iterator
from itertools import product

import pytest

from proxy.http.message import Request
from proxy.s3.request.routing import OPERATIONS
from proxy.swift import app as swift_app
from proxy.swift.call import Call
from proxy.swift.objects.bulk import bulk_delete
from proxy.swift.paths import Target
from tests.proxy.access import routes
from tests.proxy.access.routes import Site, Wish
from tests.proxy.iam.client import Caller, allow, deny
from tests.support.archives import entry

KIB = 1024
PIECE_BYTES = 4 * KIB
BOUNDS = {
    "IAM and STS": 128 * KIB,  # the action is in the body, and the signature covers it
    "S3 form": 20 * KIB,  # the fields have the credentials
    "Swift form": 1024 * KIB,
    "a user's bulk delete": 64 * KIB,  # the body names the containers, whose ACLs may admit the user
    "a user's archive for an account": 1024 * KIB,
}
FORM = {"content-type": "multipart/form-data; boundary=cut"}
FORM_START = b'--cut\r\nContent-Disposition: form-data; name="long"\r\n\r\n'
DIRECTORY = entry("folder", b"", type=tarfile.DIRTYPE)[0].tobuf(tarfile.GNU_FORMAT)
SWIFT_VARIANTS = {
    "": {},
    "bulk-delete": {},
    "extract-archive=tar": {},
    "multipart-manifest=delete": {},
    "multipart-manifest=put": {},
    "copy": {"x-copy-from": "bucket/source"},
    "form": FORM,
}
"""Queries and headers that choose another operation for a method and a path."""
POLICIES = {
    "no policy": (),
    "a policy for others": (
        allow("s3:*", routes.EVERYTHING[1], Principal={"AWS": "arn:aws:iam::third:root"}),
        deny("s3:*", routes.EVERYTHING[1], Condition={"StringEquals": {"s3:RequestObjectTag/team": "red"}}),
    ),
}


class LongBody:
    """A body that repeats some bytes for 3 MiB, and counts what was read. It does not announce its length."""

    length = None

    def __init__(self, repeated: bytes, start: bytes = b"") -> None:
        self._piece = repeated * (PIECE_BYTES // len(repeated))
        self._start = start and (start + self._piece)[:PIECE_BYTES]
        self.read_bytes = 0

    async def read(self) -> bytes:
        piece = b"" if self.read_bytes > 3 << 20 else self._piece if self.read_bytes else self._start or self._piece
        self.read_bytes += len(piece)
        return piece


def attach(request: Request, repeated: bytes = b" ", start: bytes = b"") -> LongBody:
    """Give a request a long body."""
    request.body = body = LongBody(repeated, start)
    request.headers.pop(b"content-length", None)
    request.headers[b"transfer-encoding"] = b"chunked"
    return body


def is_within(body: LongBody, exception: str = "") -> bool:
    """Whether nothing was read, or no more than an exception's bound and the piece that crossed it."""
    return body.read_bytes <= (BOUNDS[exception] + PIECE_BYTES if exception else 0)


def strangers(site: Site) -> dict[str, Caller]:
    """Callers without any right in the bucket. Requests of `nobody` lose their credentials before they are sent."""
    forger = Caller(site.owner.proxy, site.owner.key, "wrong")
    forger.token = site.owner.token[:-4] + "AAAA"
    return {"nobody": site.other, "forger": forger, "other": site.other, "ann": site.ann}


@pytest.mark.parametrize("policy", POLICIES)
async def test_s3(site: Site, policy: str) -> None:
    """Each operation is refused unread. Users of the project get DeleteObjects' refusals key by key, as at AWS."""
    await site.bucket_policy(*POLICIES[policy])
    upload = (await site.owner.s3("POST", "/bucket/source", query="uploads")).text("UploadId")
    allowed = {("other", "CreateBucket"), ("other", "ListBuckets"), ("ann", "DeleteObjects")}
    assert routes.ADDRESSES.keys() >= OPERATIONS
    wrong = []
    for (who, caller), (operation, (_, _, query)) in product(strangers(site).items(), routes.ADDRESSES.items()):
        if (who, operation) in allowed or operation == "PostObject":
            continue
        headers = {"content-md5": routes.md5(b"")} | (
            {"x-amz-copy-source": "bucket/tagged"} if "Copy" in operation else {}
        )
        query = (
            {"uploadId": upload} | ({"partNumber": "1"} if "UploadPart" in operation else {})
            if "uploadId" in query
            else {}
        )
        request = routes.by_headers(caller, Wish(operation, headers, key="source", query=query))
        if who == "nobody":
            del request.headers[b"authorization"]
        body = attach(request)
        answer = await site.send(request)
        if answer.status not in (403, 501) or not is_within(body):
            wrong.append((who, operation, answer.status, body.read_bytes))
    assert not wrong, "\n".join(map(str, wrong))


def swift_routes() -> Iterator[tuple[str, str, str]]:
    """The method, path and variant of each."""
    for path, table in (
        ("", swift_app._ACCOUNT),
        ("/bucket", swift_app._CONTAINER),
        ("/bucket/source", swift_app._OBJECT),
    ):
        yield from product(table, [path], SWIFT_VARIANTS)


def swift_exception(who: str, method: str, path: str, variant: str) -> str:
    """The entry of `BOUNDS` that applies, if any."""
    if (method, variant) == ("POST", "form"):
        return "Swift form"
    if who in ("other", "ann") and method in ("POST", "DELETE") and variant == "bulk-delete":
        return "a user's bulk delete"
    if who in ("other", "ann") and (method, path, variant) == ("PUT", "", "extract-archive=tar"):
        return "a user's archive for an account"
    return ""


@pytest.mark.parametrize("policy", POLICIES)
async def test_swift(site: Site, policy: str) -> None:
    """Each operation is refused unread, by its status or in its summary. The variants reach every operation."""
    await site.bucket_policy(*POLICIES[policy])
    reached, wrong = set(), []
    for (who, caller), (method, path, variant) in product(strangers(site).items(), swift_routes()):
        request = routes.swift(caller, method, f"{path}?{variant}", SWIFT_VARIANTS[variant])
        request.headers[b"destination"] = b"bucket/copy"
        target = Target("AUTH_main", *[*path.encode().split(b"/"), b"", b""][1:3])
        reached.add(swift_app.operation_of(Call(request, target, None, False)))
        if who == "nobody":
            del request.headers[b"x-auth-token"]
        body = attach(
            request, DIRECTORY if "archive" in variant else b"bucket/source\n", FORM_START * (variant == "form")
        )
        answer = await site.send(request)
        exception = swift_exception(who, method, path, variant)
        in_summary = re.search(rb"Response Status: [45]", answer.body)
        if not (is_within(body, exception) and (answer.status in (401, 403) or in_summary or exception)):
            wrong.append((who, method, path, variant, answer.status, body.read_bytes))
    assert not wrong, "\n".join(map(str, wrong))
    assert reached == {*swift_app._ACTIONS, bulk_delete}


async def test_bodies_that_carry_credentials(site: Site) -> None:
    """An S3 form is read up to the limit of its fields, and a request of IAM or STS up to its own."""
    form = routes.request("POST", "/bucket", FORM)
    body = attach(form, b"x", FORM_START)
    assert ((await site.send(form)).status, is_within(body, "S3 form")) == (400, True)
    query = site.other.request(b"")
    body = attach(query, b"x", b"Action=ListUsers&Marker=")
    assert ((await site.owner.proxy.iam.handle(query)).status, is_within(body, "IAM and STS")) == (400, True)


async def test_a_right_for_some_names_is_enough_for_long_bodies(site: Site) -> None:
    """Another project's user who may write below a prefix extracts and deletes there, past the bounds."""
    await site.bucket_policy(allow("s3:*", "bucket/open/*", Principal={"AWS": "arn:aws:iam::other:root"}))
    file = entry("open/file", b"")[0].tobuf(tarfile.GNU_FORMAT)
    archive = file + DIRECTORY * 2100 + file + bytes(1024)
    answer = await site.send(routes.swift(site.other, "PUT", "/bucket?extract-archive=tar", body=archive))
    assert b"Number Files Created: 2" in answer.body, answer
    names = b"bucket/source\n" + b"bucket/open/file\n" * 5000
    answer = await site.send(routes.swift(site.other, "POST", "?bulk-delete", body=names))
    assert b"Number Deleted: 1" in answer.body, answer
    answer = await site.send(routes.by_delete_objects(site.other, Wish("DeleteObject", key="open/file")))
    assert answer.text("Deleted/Key") == "open/file"

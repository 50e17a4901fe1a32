"""DeleteObjects, on a real store."""

from __future__ import annotations

import base64
import hashlib

import pytest

from proxy.s3.objects.deletes import parse_delete
from proxy.s3.xml import MalformedDocument, parse
from tests.proxy.s3.client import Answer, S3World


async def delete(world: S3World, body: bytes, md5: bool = True) -> Answer:
    """A DeleteObjects request."""
    headers = {"content-md5": base64.b64encode(hashlib.md5(body).digest()).decode()} if md5 else {}
    return await world.main("POST", "/bucket", body, headers, query="delete")


def document(*keys: str, quiet: bool = False) -> bytes:
    """A Delete document."""
    rows = "".join(f"<Object><Key>{key}</Key></Object>" for key in keys)
    return f"<Delete>{'<Quiet>true</Quiet>' if quiet else ''}{rows}</Delete>".encode()


async def test_many_keys_are_deleted_at_once(world: S3World) -> None:
    """In the order asked for, those that were not there too; quiet says nothing of successes."""
    keys = [f"key{i}" for i in range(40)]
    for key in keys:
        await world.main("PUT", "/bucket/" + key, b"x")
    answer = await delete(world, document(*keys, "missing"))
    assert answer.status == 200
    assert answer.texts("Deleted/Key") == [*keys, "missing"]
    assert answer.texts("Error/Key") == []
    assert (await world.main("GET", "/bucket")).texts("Contents/Key") == []
    assert (await delete(world, document(*keys, quiet=True))).texts("Deleted/Key") == []


async def test_each_key_has_its_own_outcome(world: S3World) -> None:
    """A key that cannot be deleted costs the others nothing."""
    main = world.main
    etag = (await main("PUT", "/bucket/a", b"x")).headers["etag"]
    for key in ("b", "c", "d"):
        await main("PUT", "/bucket/" + key, b"x")
    body = (
        "<Delete><Quiet>true</Quiet>"
        f"<Object><Key>a</Key><ETag>{etag.replace(chr(34), '&quot;')}</ETag></Object>"
        "<Object><Key>b</Key><ETag>other</ETag></Object>"
        "<Object><Key>c</Key><VersionId>null</VersionId></Object>"
        "<Object><Key>d</Key><VersionId>v1</VersionId></Object>"
        f"<Object><Key>{'k' * 1025}</Key></Object>"
        "<Object><Key>d</Key><Age>1</Age></Object>"
        "<Object><Key>d</Key><ConditionOfTomorrow>1</ConditionOfTomorrow></Object>"
        "</Delete>"
    ).encode()
    answer = await delete(world, body)
    codes = ["PreconditionFailed", "NoSuchVersion", "KeyTooLongError", "NotImplemented", "NotImplemented"]
    assert answer.texts("Error/Code") == codes
    assert (await main("GET", "/bucket")).texts("Contents/Key") == ["b", "d"]


async def test_an_unknown_element_deletes_nothing(world: S3World) -> None:
    """What concerns all keys and is not understood fails the request."""
    await world.main("PUT", "/bucket/a", b"x")
    answer = await delete(world, b"<Delete><DryRun>true</DryRun><Object><Key>a</Key></Object></Delete>")
    assert (answer.status, answer.code) == (501, "NotImplemented")
    assert (await world.main("GET", "/bucket")).texts("Contents/Key") == ["a"]


async def test_a_digest_is_demanded(world: S3World) -> None:
    """Content-MD5 or a checksum, and it must be right."""
    assert (await delete(world, document("a"), md5=False)).code == "InvalidRequest"
    wrong = await world.main(
        "POST", "/bucket", document("a"), {"content-md5": "rL0Y20xC+Fzt72VPzMSk2A=="}, query="delete"
    )
    assert wrong.code == "BadDigest"
    with_checksum = await world.main(
        "POST", "/bucket", document("a"), {"x-amz-checksum-crc32": "AAAAAA=="}, query="delete"
    )
    assert with_checksum.code == "BadDigest"


async def test_a_missing_bucket_is_said_once(world: S3World) -> None:
    """NoSuchBucket for the whole request."""
    body = document("a")
    headers = {"content-md5": base64.b64encode(hashlib.md5(body).digest()).decode()}
    assert (await world.main("POST", "/nobody", body, headers, query="delete")).code == "NoSuchBucket"


async def test_documents_without_keys_are_malformed(world: S3World) -> None:
    """MalformedXML."""
    for body in (b"<Delete/>", b"<Delete><Object/></Delete>", b"<Delete><Object><Key/></Object></Delete>", b"<Other/>"):
        assert (await delete(world, body)).code == "MalformedXML"


async def test_bodies_have_bounds(world: S3World) -> None:
    """Nothing at all, and more than a document may be."""
    assert (await delete(world, b"")).code == "MissingRequestBodyError"
    assert (await delete(world, b"<Delete>" + b" " * 5 * 1024**2)).code == "MaxMessageLengthExceeded"


def test_a_thousand_keys_are_the_limit() -> None:
    """1,000 are read, 1,001 are malformed."""
    _, deletions = parse_delete(parse(document(*map(str, range(1000))), "Delete"))
    assert len(deletions) == 1000
    with pytest.raises(MalformedDocument):
        parse_delete(parse(document(*map(str, range(1001))), "Delete"))


async def test_conditions_on_size_and_time(world: S3World) -> None:
    """An object is deleted only if its size and time are those that the request names."""
    await world.main("PUT", "/bucket/a", b"abc")
    time = (await world.main("HEAD", "/bucket/a")).headers["last-modified"]
    for size, at, status in (
        ("0", time, 412),
        ("3", "Thu, 01 Jan 2015 00:00:00 GMT", 412),
        ("x", time, 400),
        ("3", "", 400),
        ("3", time, 204),
    ):
        headers = {"x-amz-if-match-size": size, "x-amz-if-match-last-modified-time": at}
        assert (await world.main("DELETE", "/bucket/a", headers=headers)).status == status
        assert (await world.main("HEAD", "/bucket/a")).status == (404 if status == 204 else 200)

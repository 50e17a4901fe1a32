"""Headers in the query of a presigned URL."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Callable, Mapping
from urllib.parse import quote, urlencode

import pytest
from botocore.auth import HmacV1QueryAuth, S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest

from proxy.http.message import Request
from proxy.s3.body.checksums import S3_ALGORITHMS, digest, encode
from proxy.s3.errors import S3Error
from proxy.s3.request.query_headers import split_query
from proxy.store.streams import BytesBody
from tests.proxy.s3.client import Answer, S3Client, S3World

OF_NO_BODY = {"x-amz-checksum-crc32": "AAAAAA==", "x-amz-sdk-checksum-algorithm": "CRC32"}


def version_4(client: S3Client, method: str, path: str, carried: Mapping[str, str]) -> str:
    """A target as the SDK for JavaScript signs it: headers are written into the query, then all of it is signed."""
    query = urlencode(carried, quote_via=quote)
    request = AWSRequest(method, f"http://localhost{path}?{query}" if query else f"http://localhost{path}")
    S3SigV4QueryAuth(client.credentials, "s3", "us-east-1", expires=60).add_auth(request)
    return request.url.removeprefix("http://localhost")


def version_2(client: S3Client, method: str, path: str, carried: Mapping[str, str]) -> str:
    """A target as botocore and the older SDK for JavaScript sign it: headers are signed, then written into the query."""
    request = AWSRequest(method, f"http://localhost{path}", dict(carried))
    request.context["signing"] = {}
    request.auth_path = path
    HmacV1QueryAuth(client.credentials, expires=60).add_auth(request)
    return request.url.removeprefix("http://localhost")


async def send(
    client: S3Client, method: str, target: str, body: bytes = b"", headers: Mapping[str, str] | None = None
) -> Answer:
    """Use a presigned URL, as somebody without keys does."""
    sent = {b"host": b"localhost", b"content-length": b"%d" % len(body)}
    sent |= {name.encode(): value.encode() for name, value in (headers or {}).items()}
    return await client.send(Request(method, target.encode(), sent, BytesBody(body), "test", "tx"))


SIGNERS = pytest.mark.parametrize("signer", [version_4, version_2])
Signer = Callable[[S3Client, str, str, Mapping[str, str]], str]


@SIGNERS
async def test_metadata_and_tags_are_stored(world: S3World, signer: Signer) -> None:
    """What a URL signs is done as if it had been sent in headers."""
    main = world.main
    carried = {"x-amz-meta-owner": "anna", "x-amz-tagging": "album=summer", "x-amz-acl": "private"}
    assert (await send(main, "PUT", signer(main, "PUT", "/bucket/a", carried), b"x")).status == 200
    got = await main("GET", "/bucket/a")
    assert (got.headers["x-amz-meta-owner"], got.headers["x-amz-tagging-count"]) == ("anna", "1")


@SIGNERS
@pytest.mark.parametrize(
    "carried",
    [
        {"x-amz-if-match-initiated-time": "1"},
        {"x-amz-server-side-encryption": "aws:kms:dsse"},
        {"x-amz-something-new": "1"},
    ],
)
async def test_what_does_not_exist_is_refused(world: S3World, signer: Signer, carried: Mapping[str, str]) -> None:
    """Dual-layer encryption or an unknown condition in a URL gets what the same header gets."""
    main = world.main
    refused = await send(main, "PUT", signer(main, "PUT", "/bucket/a", carried), b"x")
    assert (refused.status, refused.code) == (501, "NotImplemented")
    assert (await main("HEAD", "/bucket/a")).status == 404


@SIGNERS
async def test_a_copy_is_a_copy(world: S3World, signer: Signer) -> None:
    """x-amz-copy-source in a URL decides which operation it is."""
    main = world.main
    await main("PUT", "/bucket/source", b"data")
    url = signer(main, "PUT", "/bucket/copy", {"x-amz-copy-source": "bucket/source"})
    assert (await send(main, "PUT", url)).text("ETag")
    assert (await main("GET", "/bucket/copy")).body == b"data"


@SIGNERS
async def test_the_checksum_of_no_body_says_nothing(world: S3World, signer: Signer) -> None:
    """The SDK for JavaScript signs AAAAAA== into every presigned PUT, whatever is uploaded later."""
    main = world.main
    url = signer(main, "PUT", "/bucket/a", OF_NO_BODY)
    assert (await send(main, "PUT", url, b"picture")).status == 200
    assert (await send(main, "PUT", url, b"")).status == 200


@pytest.mark.parametrize("version", [2, 4])
async def test_a_malformed_payload_hash_matters_only_with_a_body(world: S3World, version: int) -> None:
    """A presigned read ignores it, and a write is refused."""
    main, sent = world.main, {"x-amz-content-sha256": "invalid"}

    def target(method: str) -> str:
        if version == 2:
            return version_2(main, method, "/bucket/a", sent)
        request = AWSRequest(method, "http://localhost/bucket/a", sent)
        signer = S3SigV4QueryAuth(main.credentials, "s3", "us-east-1", expires=60)
        signer.payload = lambda _: "invalid"
        signer.add_auth(request)
        return request.url.removeprefix("http://localhost")

    assert (await send(main, "PUT", version_4(main, "PUT", "/bucket/a", {}), b"x")).status == 200
    assert (await send(main, "PUT", target("PUT"), b"y", sent)).code == "InvalidArgument"
    assert (await send(main, "GET", target("GET"), headers=sent)).body == b"x"


async def test_a_signed_checksum_is_checked(world: S3World) -> None:
    """Whoever signs the checksum of a body gets that body or an error, with every algorithm."""
    main = world.main
    for algorithm in S3_ALGORITHMS:
        header, value = f"x-amz-checksum-{algorithm}", encode(digest(algorithm, b"right"))
        carried = {"x-amz-sdk-checksum-algorithm": algorithm.upper(), header: value}
        url = version_4(main, "PUT", "/bucket/a", carried)
        assert (await send(main, "PUT", url, b"wrong")).code == "BadDigest", algorithm
        assert (await send(main, "PUT", url, b"right")).headers[header] == value


@SIGNERS
async def test_headers_of_the_older_sdk(world: S3World, signer: Signer) -> None:
    """Content-MD5 and Content-Type in a URL count; version 4 lets the uploader send another content type."""
    main = world.main
    md5 = base64.b64encode(hashlib.md5(b"right").digest()).decode()
    url = signer(main, "PUT", "/bucket/a", {"Content-MD5": md5, "Content-Type": "text/plain"})
    assert (await send(main, "PUT", url, b"wrong")).code == "BadDigest"
    assert (await send(main, "PUT", url, b"right")).status == 200
    assert (await main("HEAD", "/bucket/a")).headers["content-type"] == "text/plain"
    again = await send(main, "PUT", url, b"right", {"content-type": "text/css"})
    assert again.status == (200 if signer is version_4 else 403)


async def test_a_condition_in_a_url_holds(world: S3World) -> None:
    """If-None-Match that was signed can't be taken away by the uploader."""
    main = world.main
    url = version_4(main, "PUT", "/bucket/a", {"If-None-Match": "*"})
    assert (await send(main, "PUT", url, b"first")).status == 200
    assert (await send(main, "PUT", url, b"second")).status == 412
    assert (await send(main, "PUT", url, b"third", {"if-none-match": '"x"'})).code == "InvalidArgument"
    assert (await main("GET", "/bucket/a")).body == b"first"


async def test_a_parameter_added_later_breaks_the_signature(world: S3World) -> None:
    """Nobody but the signer decides what a URL does."""
    main = world.main
    for signer in (version_4, version_2):
        url = signer(main, "PUT", "/bucket/a", {}) + "&x-amz-meta-a=b"
        assert (await send(main, "PUT", url, b"x")).code == "SignatureDoesNotMatch"


def test_signed_headers_may_stand_in_the_query_alone() -> None:
    """Parameters of the signature go, those of the operation stay, headers join the headers."""
    left, headers = split_query(
        {
            "X-Amz-Signature": "s",
            "X-Amz-Date": "d",
            "X-Amz-Meta-A": " b ",
            "versionId": "null",
            "Cache-Control": "no-store",
        },
        {b"host": b"h"},
    )
    assert left == {"versionId": "null"}
    assert headers == {b"host": b"h", b"x-amz-meta-a": b"b", b"cache-control": b"no-store"}


@pytest.mark.parametrize(
    "parameters",
    [{"x-amz-meta-a": "b\r\nset-cookie: c"}, {"x-amz-meta-a:b\n": "c"}, {"x-amz-meta-a": "1", "X-Amz-Meta-A": "2"}],
)
def test_what_is_no_header_is_refused(parameters: Mapping[str, str]) -> None:
    """Metadata comes back as headers, so nothing gets in that would end one."""
    with pytest.raises(S3Error, match="InvalidArgument"):
        split_query(parameters, {})

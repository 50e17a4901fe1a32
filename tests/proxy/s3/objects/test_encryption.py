"""SSE-S3, SSE-KMS and SSE-C as S3 clients see them."""

from __future__ import annotations

import base64
import hashlib
import itertools
import json
import random
import zlib

import pytest

from proxy.s3.settings import S3Settings
from tests.proxy.s3.client import Answer, S3World, s3_world

SSE = "x-amz-server-side-encryption"
DATA = random.Random(1).randbytes(200_000)
Headers = dict[str, str]


def b64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def crc(data: bytes) -> str:
    return b64(zlib.crc32(data).to_bytes(4))


def customer(key: bytes) -> Headers:
    values = {"algorithm": "AES256", "key": b64(key), "key-md5": b64(hashlib.md5(key).digest())}
    return {f"{SSE}-customer-{name}": value for name, value in values.items()}


S3, KMS, OWN = {SSE: "AES256"}, {SSE: "aws:kms", f"{SSE}-aws-kms-key-id": "k"}, customer(b"a" * 32)
OTHER = customer(b"b" * 32)
CHECKSUMS = {"x-amz-checksum-mode": "ENABLED"}


def key_of(mode: Headers) -> Headers:
    """What a reader has to send."""
    return {} if SSE in mode else mode


def source(path: str, mode: Headers) -> Headers:
    key = {name.replace("x-amz-", "x-amz-copy-source-"): value for name, value in key_of(mode).items()}
    return {"x-amz-copy-source": path, **key}


def says(answer: Answer, mode: Headers) -> bool:
    """Whether it is a success that names this encryption, and not the key itself."""
    shown = {name: value for name, value in answer.headers.items() if name.startswith(SSE)}
    return answer.status < 300 and shown == {name: mode[name] for name in mode if not name.endswith("-key")}


async def ask(
    world: S3World, line: str, headers: Headers | None = None, body: bytes = b"", client: str = "127.0.0.1:1"
) -> Answer:
    method, path = line.split()
    request = world.main.request(method, f"/bucket{path}", body, headers or {})
    request.client = client
    return await world.main.send(request)


async def configure(world: S3World, algorithm: str, key: str = "", more: str = "") -> Answer:
    rule = f"<SSEAlgorithm>{algorithm}</SSEAlgorithm><KMSMasterKeyID>{key}</KMSMasterKeyID>"
    rule = f"<Rule><ApplyServerSideEncryptionByDefault>{rule}</ApplyServerSideEncryptionByDefault>{more}</Rule>"
    body = f"<ServerSideEncryptionConfiguration>{rule}</ServerSideEncryptionConfiguration>"
    return await ask(world, "PUT ?encryption", body=body.encode())


def parts(*etags: str | None) -> bytes:
    rows = "".join(f"<Part><PartNumber>{n}</PartNumber><ETag>{etag}</ETag></Part>" for n, etag in enumerate(etags, 1))
    return f"<CompleteMultipartUpload>{rows}</CompleteMultipartUpload>".encode()


async def test_copies_between_all_modes(world: S3World) -> None:
    """Copies and part copies have the source's bytes and the target's encryption."""
    await world.store.keys.create("k")
    for first, second in itertools.product(({}, S3, KMS, OWN), ({}, S3, KMS, OTHER)):
        assert says(await ask(world, "PUT /a", first | {"x-amz-checksum-crc32": crc(DATA)}, DATA), first)
        assert says(await ask(world, "PUT /b", second | source("bucket/a", first)), second)
        got = await ask(world, "GET /b", key_of(second) | CHECKSUMS)
        assert says(got, second)
        assert (got.body, got.headers["x-amz-checksum-crc32"]) == (DATA, crc(DATA))
        assert (hashlib.md5(DATA).hexdigest() in got.headers["etag"]) is (second is not OTHER)
        upload = f"/c?uploadId={(await ask(world, 'POST /c?uploads', second)).text('UploadId')}"
        ranged = key_of(second) | source("bucket/a", first) | {"x-amz-copy-source-range": "bytes=70000-139999"}
        part = await ask(world, f"PUT {upload}&partNumber=1", ranged)
        assert (await ask(world, f"POST {upload}", {}, parts(part.text("ETag")))).status == 200
        got = await ask(world, "GET /c", key_of(second))
        assert says(got, second)
        assert got.body == DATA[70000:140000]


@pytest.mark.parametrize("mode", [S3, OWN])
async def test_multipart_with_checksums(world: S3World, mode: Headers) -> None:
    """Ranges over parts, part numbers, checksums, attributes and listings are those of the plaintext."""
    key, bodies = key_of(mode), (DATA * 27, b"the end")
    whole = b"".join(bodies)
    begun = await ask(
        world, "POST /o?uploads", mode | {"x-amz-checksum-algorithm": "CRC32", "x-amz-checksum-type": "FULL_OBJECT"}
    )
    upload = f"/o?uploadId={begun.text('UploadId')}"
    assert (await ask(world, f"PUT {upload}&partNumber=1", OTHER, b"x")).status == 400
    sent = [await ask(world, f"PUT {upload}&partNumber={n}", key, body) for n, body in enumerate(bodies, 1)]
    assert (await ask(world, f"GET {upload}", key)).texts("Part/ChecksumCRC32") == list(map(crc, bodies))
    document = parts(*(answer.headers["etag"] for answer in sent))
    assert (await ask(world, f"POST {upload}", OTHER, document)).status == 400
    for _ in range(2):
        done = await ask(world, f"POST {upload}", key, document)
        assert done.text("ChecksumCRC32") == crc(whole)
    assert all(says(answer, mode) for answer in (begun, *sent, done))
    assert (await ask(world, "GET /o", key | {"range": "bytes=-70000"})).body == whole[-70000:]
    second = await ask(world, "GET /o?partNumber=2", key | CHECKSUMS)
    assert (second.body, second.headers["x-amz-checksum-crc32"]) == (bodies[1], crc(bodies[1]))
    attributes = await ask(world, "GET /o?attributes", key | {"x-amz-object-attributes": "ObjectParts"})
    assert attributes.texts("ObjectParts/Part/ChecksumCRC32") == list(map(crc, bodies))
    listing = await ask(world, "GET /")
    assert (listing.text("Contents/Size"), listing.text("Contents/ETag")) == (str(len(whole)), done.text("ETag"))


async def test_versions_keep_their_encryption(world: S3World) -> None:
    """Each version has its own mode, also after its tags and its legal hold have changed without the key."""
    await ask(world, "DELETE /")
    await ask(world, "PUT /", {"x-amz-bucket-object-lock-enabled": "true"})
    written = [(mode, await ask(world, "PUT /o", mode, repr(mode).encode())) for mode in (OWN, {}, S3)]
    for mode, answer in written:
        version = f"/o?versionId={answer.headers['x-amz-version-id']}"
        for name, body in (
            ("tagging", b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"),
            ("legal-hold", b"<LegalHold><Status>ON</Status></LegalHold>"),
        ):
            assert (await ask(world, f"PUT {version}&{name}", {}, body)).status == 200
        got = await ask(world, f"GET {version}", key_of(mode))
        assert says(got, mode)
        assert got.body == repr(mode).encode()


async def test_a_copy_onto_itself(world: S3World) -> None:
    """It encrypts an object or changes its key; new metadata alone leaves it encrypted."""
    await ask(world, "PUT /o", {}, DATA)
    for before, after in itertools.pairwise(({}, OWN, OTHER, S3)):
        assert says(await ask(world, "PUT /o", after | source("bucket/o", before)), after)
    assert says(await ask(world, "PUT /o", source("bucket/o", S3) | {"x-amz-metadata-directive": "REPLACE"}), S3)
    old = await world.store.head_object(world.main.user.account, b"bucket", b"o")
    await world.store.keys.rotate("sse-s3")
    await ask(world, "PUT /o", S3 | source("bucket/o", S3))
    assert (await world.store.head_object(world.main.user.account, b"bucket", b"o")).envelope != old.envelope
    assert (await ask(world, "GET /o")).body == DATA


async def test_the_default_of_a_bucket(world: S3World) -> None:
    """It applies to writes that ask for nothing, until it is deleted, and it can block SSE-C."""
    assert (await configure(world, "aws:kms", "k")).code == "KMS.NotFoundException"
    assert (await configure(world, "AES256", "k")).code == "InvalidArgument"
    assert (await configure(world, "AES256", more="<Other/>")).code == "MalformedXML"
    assert (await ask(world, "GET ?encryption")).status == 404
    await world.store.keys.create("k")
    blocked = "<BlockedEncryptionTypes><EncryptionType>SSE-C</EncryptionType></BlockedEncryptionTypes>"
    assert (await configure(world, "aws:kms", "k", blocked)).status == 200
    shown = await ask(world, "GET ?encryption")
    assert shown.text("Rule/ApplyServerSideEncryptionByDefault/KMSMasterKeyID") == "k"
    assert blocked.encode() in shown.body
    for line in ("PUT /o", "POST /o?uploads"):
        assert says(await ask(world, line, S3), S3)
        assert says(await ask(world, line, {SSE: "aws:kms"}), KMS)
        assert says(await ask(world, line), KMS)
        assert (await ask(world, line, OWN)).code == "AccessDenied"
    assert (await ask(world, "DELETE ?encryption")).status == 204
    assert says(await ask(world, "PUT /p"), {})
    await world.store.keys.set_enabled("k", False)
    assert (await ask(world, "GET /o")).code == "KMS.DisabledException"
    assert says(await ask(world, "HEAD /o"), KMS)


async def test_a_policy_that_requires_encryption(world: S3World) -> None:
    """Parts and completions pass if their upload is encrypted, also another project's, and the default can be protected."""
    plain = (await ask(world, "POST /o?uploads")).text("UploadId")
    puts = {"Principal": "*", "Action": "s3:PutObject", "Resource": "arn:aws:s3:::bucket/*"}
    statements = [
        {**puts, "Effect": "Allow"},
        {**puts, "Effect": "Deny", "Condition": {"StringNotEquals": {f"s3:{SSE}": "AES256"}}},
        {**puts, "Effect": "Deny", "Action": "s3:PutEncryptionConfiguration", "Resource": "arn:aws:s3:::bucket"},
    ]
    await ask(world, "PUT ?policy", {}, json.dumps({"Version": "2012-10-17", "Statement": statements}).encode())
    for line in ("PUT /o", "POST /o?uploads", f"PUT /o?uploadId={plain}&partNumber=1", "DELETE ?encryption"):
        assert (await ask(world, line)).code == "AccessDenied"
    assert (await ask(world, f"PUT /o?uploadId={plain}&partNumber=1", S3)).code == "AccessDenied"
    assert (await ask(world, f"PUT /o?uploadId={'a' * 5000}&partNumber=1")).code == "AccessDenied"
    for client in (world.main, world.other):
        upload = f"uploadId={(await client('POST', '/bucket/o', b'', S3, 'uploads')).text('UploadId')}"
        part = await client("PUT", "/bucket/o", b"data", {}, f"{upload}&partNumber=1")
        assert says(part, S3)
        for _ in range(2):
            assert says(await client("POST", "/bucket/o", parts(part.headers["etag"]), {}, upload), S3)


async def test_bad_requests_store_and_show_nothing(world: S3World) -> None:
    """Wrong, missing and contradicting headers are refused, and so is another project's key."""
    await world.store.keys.create("k", world.other.user.account)
    for headers, code in (
        (KMS, "KMS.NotFoundException"),
        ({SSE: "SSE-C"}, "InvalidArgument"),
        ({SSE: "aws:kms:dsse"}, "NotImplemented"),
        (KMS | S3, "InvalidArgument"),
        (KMS | {f"{SSE}-context": b64(b"[" * 1500)}, "InvalidArgument"),
        (S3 | OWN, "InvalidArgument"),
        (S3 | {"content-md5": b64(bytes(16))}, "BadDigest"),
        (customer(b"short"), "InvalidArgument"),
        (OWN | {f"{SSE}-customer-key-md5": "?"}, "InvalidArgument"),
        (OWN | {f"{SSE}-customer-algorithm": "DES"}, "InvalidEncryptionAlgorithmError"),
    ):
        assert (await ask(world, "PUT /o", headers, DATA)).code == code
    assert (await ask(world, "HEAD /o")).status == 404
    for stored, sent in ((OWN, {}), (OWN, OTHER), (S3, OWN), ({}, OWN), (S3, S3)):
        await ask(world, "PUT /o", stored, b"secret")
        for line in ("GET /o", "HEAD /o", "GET /o?attributes"):
            assert (await ask(world, line, sent | {"x-amz-object-attributes": "ETag"})).status == 400


async def test_customer_keys_need_tls() -> None:
    """Over plain HTTP only the configured networks may send a key, and not for a client that they hide."""
    async with s3_world(S3Settings(customer_key_http_networks=("10.0.0.0/8",))) as world:
        assert says(await ask(world, "PUT /o", OWN, client="10.0.0.1:1"), OWN)
        assert b"must use HTTPS" in (await ask(world, "GET /o", OWN | {"via": "1.1 x"}, client="10.0.0.1:1")).body
        for headers in (OWN, source("bucket/o", OWN)):
            assert b"must use HTTPS" in (await ask(world, "PUT /p", headers, client="192.0.2.1:1")).body
        request = world.main.request("GET", "/bucket/o", b"", OWN)
        request.client, request.scheme = "192.0.2.1:1", "https"
        assert says(await world.main.send(request), OWN)

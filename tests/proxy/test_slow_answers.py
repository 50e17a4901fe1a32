"""Answers that begin before the work is done."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import boto3
import pytest
import trio
from botocore.config import Config
from botocore.exceptions import ClientError

from proxy.http.listeners import open_listeners
from proxy.http.message import Request, Response
from proxy.http.server import HttpServer
from proxy.identity.identity import Identity
from proxy.s3.settings import S3Settings
from proxy.store.model import PutObjectRequest, Unavailable
from proxy.store.streams import BytesBody
from proxy.swift.app import SwiftApp
from proxy.swift.settings import SwiftSettings
from tests.proxy.s3.client import Answer, S3World, s3_world
from tests.proxy.s3.objects.test_multipart import LAST, begin, send
from tests.support.small_cluster import CLUSTER_KEY, small_cluster

QUIET_S = 0.02


class Gate:
    """Holds a method of the store until the test opens it, and may let it fail."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, store: object, method: str) -> None:
        self.opened = trio.Event()
        self.error: Exception | None = None
        real = getattr(store, method)

        async def held(*args: object, **kwargs: object) -> object:
            await self.opened.wait()
            if self.error is not None:
                raise self.error
            return await real(*args, **kwargs)

        monkeypatch.setattr(store, method, held)


@pytest.fixture
async def world() -> AsyncIterator[S3World]:
    """An S3 dialect that is never quiet for long."""
    async with s3_world(S3Settings(quiet_s_max=QUIET_S)) as made:
        yield made


@asynccontextmanager
async def late(response: Response, gate: Gate) -> AsyncIterator[list[bytes]]:
    """The pieces of an answer that had to begin early: three before the gate opens, the others after it."""
    assert response.status == 200
    assert not isinstance(response.body, (bytes, memoryview))
    pieces = [bytes(await response.body.read()) for _ in range(3)]
    gate.opened.set()
    while piece := await response.body.read():
        pieces.append(bytes(piece))
    await response.body.aclose()
    yield pieces


async def copy(world: S3World) -> Request:
    """CopyObject."""
    await world.main("PUT", "/bucket/source", b"body")
    return world.main.request("PUT", "/bucket/key", b"", {"x-amz-copy-source": "bucket/source"})


async def copy_part(world: S3World) -> Request:
    """UploadPartCopy."""
    await world.main("PUT", "/bucket/source", b"body")
    upload_id = await begin(world.main)
    target = f"/bucket/key?partNumber=1&uploadId={upload_id}"
    return world.main.request("PUT", target, b"", {"x-amz-copy-source": "bucket/source"})


async def complete(world: S3World) -> Request:
    """CompleteMultipartUpload."""
    upload_id = await begin(world.main)
    etag = await send(world.main, upload_id, 1, LAST)
    body = (
        f"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part></CompleteMultipartUpload>"
    )
    return world.main.request("POST", f"/bucket/key?uploadId={upload_id}", body.encode(), {})


@pytest.mark.parametrize(
    ("prepare", "held", "root"),
    [
        (copy, "put_object", "CopyObjectResult"),
        (copy_part, "put_object", "CopyPartResult"),
        (complete, "put_manifest", "CompleteMultipartUploadResult"),
    ],
)
@pytest.mark.parametrize("fails", [False, True])
async def test_long_operations_of_s3_keep_the_client(
    world: S3World, monkeypatch: pytest.MonkeyPatch, prepare: Callable, held: str, root: str, fails: bool
) -> None:
    """The XML declaration, white space while the work goes on, then the result or an Error, all with status 200."""
    request = await prepare(world)
    gate = Gate(monkeypatch, world.store, held)
    gate.error = Unavailable("devices are away") if fails else None
    response = await world.app.handle(request)
    async with late(response, gate) as pieces:
        assert pieces[0].startswith(b"<?xml")
        assert pieces[1:3] == [b"\n", b"\n"]
        answer = Answer(response, b"".join(pieces))
        if fails:
            assert answer.code == "SlowDown"
        else:
            assert answer.xml.tag.endswith(root)
            assert answer.text("ETag")


@pytest.mark.parametrize("fails", [False, True])
async def test_boto3_takes_a_late_answer_for_what_it_is(
    world: S3World, monkeypatch: pytest.MonkeyPatch, fails: bool
) -> None:
    """Over HTTP: a result is a result, an Error in the 200 is an exception."""
    await world.main("PUT", "/bucket/source", b"body")
    gate = Gate(monkeypatch, world.store, "put_object")
    gate.error = Unavailable("devices are away") if fails else None
    (listener,) = open_listeners("127.0.0.1", 0)

    def copy() -> str:
        client = boto3.client(
            "s3",
            endpoint_url=f"http://127.0.0.1:{listener.getsockname()[1]}",
            aws_access_key_id=world.main.credentials.access_key,
            aws_secret_access_key=world.main.credentials.secret_key,
            region_name="us-east-1",
            config=Config(s3={"addressing_style": "path"}, retries={"total_max_attempts": 1}),
        )
        try:
            source = {"Bucket": "bucket", "Key": "source"}
            answer = client.copy_object(Bucket="bucket", Key="key", CopySource=source)
        except ClientError as error:
            return error.response["Error"]["Code"]
        return answer["CopyObjectResult"]["ETag"]

    async def open_late() -> None:
        await trio.sleep(4 * QUIET_S)
        gate.opened.set()

    async with trio.open_nursery() as nursery:
        await nursery.start(HttpServer(world.app.handle).serve, [listener])
        nursery.start_soon(open_late)
        told = await trio.to_thread.run_sync(copy)
        nursery.cancel_scope.cancel()
    assert told == ("SlowDown" if fails else '"841a2d689ad86bd1611447453c22c6fc"')


async def test_what_is_refused_at_once_has_its_own_status(world: S3World) -> None:
    """Conditions are checked before the work begins."""
    await world.main("PUT", "/bucket/source", b"body")
    source = {"x-amz-copy-source": "bucket/source"}
    refused = await world.main("PUT", "/bucket/key", headers={**source, "x-amz-copy-source-if-match": '"other"'})
    assert (refused.status, refused.code) == (412, "PreconditionFailed")
    refused = await world.main(
        "PUT", "/bucket/source", headers={**source, "if-none-match": "*", "x-amz-metadata-directive": "REPLACE"}
    )
    assert (refused.status, refused.code) == (412, "PreconditionFailed")


@pytest.mark.parametrize(
    ("accept", "beginning", "told"),
    [
        ("application/json", b" ", b'"Number Deleted": 1'),
        ("text/plain", b" ", b"Number Deleted: 1"),
        ("text/xml", b"<?xml", b"<number_deleted>1</number_deleted>"),
    ],
)
async def test_long_bulk_deletions_of_swift_keep_the_client(
    monkeypatch: pytest.MonkeyPatch, accept: str, beginning: bytes, told: bytes
) -> None:
    """White space before the summary; an XML declaration before that."""
    async with small_cluster(1) as small:
        identity = Identity(small.store, CLUSTER_KEY)
        made = await identity.add_user("test", "tester")
        app = SwiftApp(small.store, identity, SwiftSettings(quiet_s_max=QUIET_S))
        account = made.user.account
        await small.store.create_container(account, b"c", {})
        await small.store.put_object(account, b"c", b"o", BytesBody(b"x"), PutObjectRequest())
        token, _ = identity.issue_token(made.user)
        gate = Gate(monkeypatch, small.store, "delete_object")
        headers = {b"x-auth-token": token.encode(), b"accept": accept.encode()}
        target = f"/v1/{account}?bulk-delete".encode()
        response = await app.handle(Request("POST", target, headers, BytesBody(b"c/o"), "test", "tx"))
        async with late(response, gate) as pieces:
            assert pieces[0].startswith(beginning)
            assert told in pieces[-1]
            assert not pieces[-1].startswith(b"<?xml")

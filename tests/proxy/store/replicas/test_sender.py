"""Uploads from a real socket to real devices, whether a thread or the event loop moves their bytes."""

from __future__ import annotations

import base64
import errno
import hashlib
import ssl
import threading
import zlib
from contextlib import asynccontextmanager

import pytest
import trio
import trustme

from proxy.http.limits import HttpLimits
from proxy.http.message import BodyTimeout, ClientDisconnected, Response
from proxy.http.tls_socket import Tls
from proxy.s3.body.checksums import HashPool
from proxy.s3.body.payload import open_payload
from proxy.s3.errors import S3Error
from proxy.s3.signature.sigv4 import STREAMING_SIGNED_TRAILER, UNSIGNED
from proxy.store.envelope import Encryption, Mode
from proxy.store.model import PutObjectRequest
from proxy.store.replicas import sender, short_write
from storage_node.device.files.disk import RealDisk
from storage_node.wire import bursts
from storage_node.wire.transport import TlsTransport
from tests.proxy.http.serving import serving
from tests.proxy.http.test_tls_socket import client_of, context_of
from tests.proxy.s3.body.test_chunked import SIGNING, sign_chunks
from tests.storage_node.served_devices import until
from tests.support.bodies import ACCOUNT, BUCKET, CODED, MIB, all_fragments, get, make_bucket, put, some_bytes
from tests.support.small_cluster import small_cluster

DATA = some_bytes(13 * MIB + 12_345)
"""Its fragments are longer than a device's buffer."""
POLICIES = pytest.mark.parametrize("policy", [None, CODED], ids=["replicated", "coded"])


class Front:
    """Stores the body of each request as the object "o", and remembers what came of it."""

    def __init__(self, small) -> None:
        self.small = small
        self.pool = HashPool()
        self.request = PutObjectRequest()
        self.scope = trio.CancelScope()
        self.outcome = None
        self.ended = trio.Event()

    async def handle(self, request) -> Response:
        kind = request.headers.get(b"x-amz-content-sha256", UNSIGNED.encode()).decode()
        body = open_payload(request.body, request.headers, kind, SIGNING, "AK", self.pool)
        try:
            with self.scope:
                self.outcome = await self.small.store.put_object(ACCOUNT, BUCKET, b"o", body, self.request)
        except (S3Error, BodyTimeout, ClientDisconnected) as error:
            self.outcome = error
        self.ended.set()
        return Response(200, [], b"")

    async def result(self):
        with trio.fail_after(60):
            await self.ended.wait()
        return self.outcome

    async def assert_stored(self) -> None:
        assert (await self.result()).etag == hashlib.md5(DATA).hexdigest()
        assert await get(self.small, b"o") == DATA

    def files(self, pattern: str = "incoming/*") -> list:
        return [path for node in self.small.nodes.values() for path in node.path.glob(pattern)]

    async def assert_nothing_is_left(self) -> None:
        await until(lambda: not self.files())
        assert not self.files("blobs/*/*")


@asynccontextmanager
async def uploading(policy, *, tls=False, **options):
    """A `Front` and a client that is connected to it."""
    async with small_cluster() as small:
        await make_bucket(small, policy)
        front = Front(small)
        if tls:
            authority, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            authority.issue_cert("127.0.0.1").configure_cert(context)
            options["tls"] = Tls(lambda sock, received: TlsTransport(sock, context, None, received), lambda _: True)
        async with (
            serving(front.handle, **options) as running,
            client_of(running, context_of(authority)) if tls else running.client() as client,
        ):
            yield front, client
        front.pool.close()


def head(*lines: str, length: int | None = len(DATA)) -> bytes:
    framing = "Transfer-Encoding: chunked" if length is None else f"Content-Length: {length}"
    return "\r\n".join(("PUT /o HTTP/1.1", "Host: h", framing, *lines, "", "")).encode()


def cut(data: bytes, size: int) -> list[bytes]:
    return [data[start : start + size] for start in range(0, len(data), size)]


def signed_request(crc: int) -> bytes:
    """Signed aws-chunked with a trailer, inside chunked transfer coding."""
    body = sign_chunks(cut(DATA, 70_000), b"x-amz-checksum-crc32:" + base64.b64encode(crc.to_bytes(4, "big")))
    lines = (
        f"x-amz-content-sha256: {STREAMING_SIGNED_TRAILER}",
        f"x-amz-decoded-content-length: {len(DATA)}",
        "x-amz-trailer: x-amz-checksum-crc32",
    )
    return head(*lines, length=None) + b"".join(b"%x\r\n%b\r\n" % (len(c), c) for c in (*cut(body, 300_001), b""))


@POLICIES
async def test_a_quick_upload_stays_in_its_thread(policy, monkeypatch):
    """The proxy and each device hand it over once, and the proxy up to twice more for its end."""
    monkeypatch.setattr(bursts, "PATIENCE_S", 60)
    runs, run = [], bursts.Bursts.run
    monkeypatch.setattr(bursts.Bursts, "run", lambda self, work: runs.append(work) or run(self, work))
    async with uploading(policy) as (front, client):
        await client.send(head(f"x-amz-content-sha256: {hashlib.sha256(DATA).hexdigest()}") + DATA)
        await front.assert_stored()
    assert len(runs) <= 3 + (6 if policy else 3)


@POLICIES
async def test_an_upload_needs_no_thread_of_its_own(policy, monkeypatch):
    """When all places are taken, the event loop collects each step."""
    monkeypatch.setattr(bursts, "PATIENT_COUNT_MAX", 0)
    async with uploading(policy) as (front, client):
        await client.send(head() + DATA)
        await front.assert_stored()


async def test_a_body_in_tiny_pieces_takes_little_memory():
    """A client chooses the size of its chunks."""
    data = DATA[:200_000]

    class Trickle:
        offset = 0

        async def read(self) -> bytes:
            self.offset += 2
            return data[self.offset - 2 : self.offset]

    collected = sender._Round(Trickle(), [])
    await collected.fill()
    assert len(collected._pieces) <= sender.PIECE_COUNT_MAX
    assert b"".join(collected.take()) == data


@pytest.mark.medium
@pytest.mark.parametrize("tls", [False, True], ids=["plain", "tls"])
async def test_framing_signatures_and_encryption_work_in_a_thread(tls):
    """The connection then serves the next request."""
    async with uploading(CODED, tls=tls) as (front, client):
        front.request = PutObjectRequest(encryption=Encryption(Mode.S3))
        await client.send(signed_request(zlib.crc32(DATA)))
        await front.assert_stored()
        await client.answer()
        front.scope = trio.CancelScope()
        await client.send(head(length=1) + b"x")
        await client.answer()
        assert await get(front.small, b"o") == b"x"


@pytest.mark.parametrize("code", ["BadDigest", "SignatureDoesNotMatch", "XAmzContentSHA256Mismatch"])
async def test_a_payload_that_fails_its_check_leaves_nothing(code):
    """A wrong trailer, a changed chunk in the middle, a wrong SHA-256."""
    if code == "XAmzContentSHA256Mismatch":
        request = head(f"x-amz-content-sha256: {'0' * 64}") + DATA
    elif code == "BadDigest":
        request = signed_request(0)
    else:
        request = signed_request(zlib.crc32(DATA)).replace(DATA[9 * MIB : 9 * MIB + 16], bytes(16))
    async with uploading(CODED) as (front, client):
        await client.send_if_wanted(request)
        assert (await front.result()).code == code
        await front.assert_nothing_is_left()


@pytest.mark.medium
@pytest.mark.parametrize("ending", ["goes on", "disconnects", "stalls", "is cancelled"])
async def test_a_client_that_pauses_holds_no_thread(ending, monkeypatch):
    """The event loop waits for it under the usual timeout, and cleans up if the rest never comes."""
    monkeypatch.setattr(bursts, "PATIENCE_S", 0.05)
    limits = HttpLimits(body_idle_s=0.01) if ending == "stalls" else HttpLimits()
    async with uploading(None, limits=limits) as (front, client):
        await client.send(head() + DATA[: 9 * MIB])
        if ending == "stalls":
            assert isinstance(await front.result(), BodyTimeout)
        else:
            threads = trio.to_thread.current_default_thread_limiter()
            await until(lambda: len(front.files()) == 3 and not threads.borrowed_tokens)
        if ending == "goes on":
            await client.send(DATA[9 * MIB :])
            await front.assert_stored()
            return
        if ending == "disconnects":
            await client.stream.aclose()
            assert isinstance(await front.result(), ClientDisconnected)
        elif ending == "is cancelled":
            front.scope.cancel()
            assert await front.result() is None
        await front.assert_nothing_is_left()


class TroubledDisk(RealDisk):
    """Calls `trouble` when a blob grows beyond its first buffer."""

    def __init__(self, trouble) -> None:
        self._trouble = trouble

    def pwritev(self, fd, buffers, offset):
        if offset == 2 * MIB:
            self._trouble()
        return RealDisk.pwritev(fd, buffers, offset)


@pytest.mark.slow
@pytest.mark.parametrize("trouble", ["fills", "fails", "hangs", "is stopped"])
async def test_an_upload_outlives_one_device(trouble, monkeypatch):
    """The other two replicas get all of it."""
    released = threading.Event()
    if trouble == "hangs":
        monkeypatch.setattr(sender, "STALL_S", 2.0)
    async with uploading(None) as (front, client):
        node = front.small.primaries(b"/AUTH_test/coded/o")[0]

        def strike() -> None:
            if trouble == "hangs":
                released.wait()
            elif trouble == "is stopped":
                trio.from_thread.run_sync(node._scope.cancel)
            else:
                raise OSError(errno.ENOSPC if trouble == "fills" else errno.EIO, trouble)

        await front.small.stop(node)
        node.disk = TroubledDisk(strike)
        await front.small.start(node)
        try:
            await client.send(head() + DATA)
            await front.assert_stored()
        finally:
            released.set()
        await until(lambda: not front.files())
        assert trouble == "is stopped" or len(front.files("blobs/*/*")) == 2


@pytest.mark.parametrize("backlog", [False, True])
async def test_short_fragments_travel_as_requests_unless_a_device_has_a_backlog(backlog, monkeypatch):
    """Either way they end in the devices' logs."""
    if backlog:
        monkeypatch.setattr(short_write, "BACKLOG_BYTES_MAX", -1)
    async with small_cluster() as small:
        await make_bucket(small)
        await put(small, b"o", DATA[: 2 * MIB])
        assert await get(small, b"o") == DATA[: 2 * MIB]
        assert len(all_fragments(small)) == 6
        assert not [path for node in small.nodes.values() for path in node.path.glob("blobs/*/*")]
        transfers = [replica.client.try_open_write() for replica in small.cluster.replicas.values()]
        assert [transfer is not None for transfer in transfers] == [backlog] * 6
        for transfer in filter(None, transfers):
            await transfer.abort()


async def test_a_short_body_is_replicated_if_a_zone_fails_before_its_commit():
    """Nothing was sent when the devices were chosen, so the commit is the first to notice."""
    async with small_cluster() as small:
        await make_bucket(small)

        class Interrupted:
            length = MIB

            def __init__(self):
                self.pieces = cut(DATA[:MIB], MIB // 2)

            async def read(self):
                if len(self.pieces) == 1:
                    await small.stop(small.nodes[0], small.nodes[3])
                return self.pieces.pop(0) if self.pieces else b""

        info = await small.store.put_object(ACCOUNT, BUCKET, b"o", Interrupted(), PutObjectRequest())
        assert info.storage.body is None
        assert await get(small, b"o") == DATA[:MIB]

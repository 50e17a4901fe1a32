"""Sends the bytes of one version to a remote.

As in the import, an object that was uploaded in parts is sent in the same parts, so its ETag and checksum stay. Each
request has the MD5 that was stored with the data, so the remote keeps nothing that differs from it. Ciphertext has no
stored MD5, so it is read twice, each time against the devices' checksums.
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable, Mapping
from contextlib import aclosing, suppress
from functools import partial
from itertools import accumulate
from typing import Final, NamedTuple, Protocol, TypeVar

import trio

from proxy.concurrency import for_each
from proxy.s3.settings import PART_BYTES_MIN, PART_NUMBER_MAX
from proxy.s3.xml import document, element
from proxy.sites.client import RemoteClient, body_headers, field_of
from proxy.sites.errors import RemoteError
from proxy.sites.transport import Reply
from proxy.store.encryption.chunks import stored_bytes
from proxy.store.entry import checksum_algorithm
from proxy.store.model import NO_METADATA, Metadata, NoSuchObject, ObjectInfo, SegmentMissing, Unavailable
from proxy.store.names import ObjectName
from proxy.store.reads.object_reads import OpenObject
from proxy.store.store import ObjectStore
from proxy.store.version_names import NULL

T = TypeVar("T")
PARTS_AT_ONCE: Final = 4
RETRY_DELAYS_S: Final = (0.1, 1.0)
_OWN_PART_BYTES: Final = 64 * 1024**2


class Limit(Protocol):
    """A bandwidth that transfers share."""

    rate_per_s: float

    async def take(self, count: float = 1.0) -> None:
        """Wait until so many bytes may be sent."""


class Stored(NamedTuple):
    """What the remote has made of an upload."""

    version_id: str
    etag: str


class _Piece(NamedTuple):
    start: int
    stop: int
    etag: str = ""
    """Its MD5, if that is known."""


async def retried(attempt: Callable[[], Awaitable[T]]) -> T:
    """What `attempt` gives, which is repeated twice after a passing failure at either site."""
    for delay_s in RETRY_DELAYS_S:
        try:
            return await attempt()
        except (RemoteError, Unavailable) as error:
            if isinstance(error, RemoteError) and not error.transient:
                raise
        await trio.sleep(delay_s)
    return await attempt()


def upload_headers(info: ObjectInfo) -> dict[str, str]:
    """What lets the remote verify an object that is stored whole, and whose ETag is its MD5."""
    checksum = _checksum(info.metadata, checksum_algorithm(info.metadata))
    return checksum | body_headers(info.size_bytes, bytes.fromhex(info.etag))


def stored_by(reply: Reply, etag: str = "") -> Stored:
    """Take the stored version and ETag from the answer to a write or a HEAD."""
    return Stored(reply.headers.get("x-amz-version-id") or NULL, (etag or reply.headers.get("etag", "")).strip('"'))


class Uploader:
    """Uploads to one bucket. `limit` and `back_off`, which each piece waits for, can be replaced at any time."""

    def __init__(self, store: ObjectStore, client: RemoteClient) -> None:
        self._store = store
        self._client = client
        self.limit: Limit | None = None
        self.back_off: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint

    async def upload(
        self, key: bytes, opened: OpenObject, headers: Mapping[str, str], commit: Mapping[str, str]
    ) -> Stored:
        """`commit` are the headers of the request that makes the object. Raises RemoteError, StoreError."""
        info = opened.info
        if info.manifest is not None:
            return await self._upload_parts(key, opened, headers, commit)
        sent = {**commit, **headers, **_checksum(info.metadata, checksum_algorithm(info.metadata))}
        return stored_by(await self._put(key, opened, _Piece(0, info.size_bytes, info.etag), NO_METADATA, sent))

    async def upload_ciphertext(
        self,
        key: bytes,
        opened: OpenObject,
        headers: Mapping[str, str],
        commit: Mapping[str, str],
        headers_of_part: Callable[[ObjectInfo], Mapping[str, str]],
    ) -> Stored:
        """`upload` for what `open_ciphertext` gives. Each part has an envelope of its own."""

        async def put(one: OpenObject, query: Mapping[str, str], sent: Mapping[str, str]) -> Reply:
            return await self._put(key, one, _Piece(0, stored_bytes(one.info.size_bytes)), query, sent)

        if opened.info.manifest is None:
            return stored_by(await put(opened, NO_METADATA, {**commit, **headers}))
        segments = opened.info.manifest.segments

        async def send(index: int, query: Mapping[str, str]) -> str:
            one = segments[index]
            try:
                part = await self._store.reads.open_ciphertext(ObjectName(one.account, one.container, one.name))
            except NoSuchObject as error:
                raise SegmentMissing("a part of this object is gone") from error
            await put(part, query, headers_of_part(part.info))
            return element("ETag", one.etag)

        return await self._in_parts(key, len(segments), send, headers, commit)

    async def _upload_parts(
        self, key: bytes, opened: OpenObject, headers: Mapping[str, str], commit: Mapping[str, str]
    ) -> Stored:
        info = opened.info
        assert info.manifest is not None
        segments, pieces = info.manifest.segments, _pieces(info)
        algorithm = checksum_algorithm(info.metadata) if info.manifest.owned and pieces[0].etag else ""
        if algorithm:
            kind = {"x-amz-checksum-type": info.metadata.get("checksum:type", "COMPOSITE")}
            headers = {**headers, **kind, "x-amz-checksum-algorithm": algorithm}
            commit = {**commit, **kind, **_checksum(info.metadata, algorithm)}

        async def send(index: int, query: Mapping[str, str]) -> str:
            checksum = {}
            if algorithm:
                part = segments[index]
                stored = await self._store.head_object(part.account, part.container, part.name)
                checksum = _checksum(stored.metadata, algorithm)
            reply = await self._put(key, opened, pieces[index], query, checksum)
            checksums = "".join(element(f"Checksum{algorithm}", value) for value in checksum.values())
            return element("ETag", reply.headers.get("etag", "")) + checksums

        return await self._in_parts(key, len(pieces), send, headers, commit)

    async def _in_parts(
        self,
        key: bytes,
        count: int,
        send: Callable[[int, Mapping[str, str]], Awaitable[str]],
        headers: Mapping[str, str],
        commit: Mapping[str, str],
    ) -> Stored:
        """`send` uploads the part of an index with a query, and returns its elements for the completion."""
        client = self._client
        begun = await client.request("POST", key, {"uploads": ""}, headers)
        query = {"uploadId": field_of(begun, "InitiateMultipartUploadResult", "UploadId")}
        parts = [""] * count

        async def send_part(index: int) -> None:
            number = str(index + 1)
            elements = await retried(partial(send, index, {**query, "partNumber": number}))
            parts[index] = f"<Part>{element('PartNumber', number)}{elements}</Part>"

        try:
            await for_each(range(count), send_part, PARTS_AT_ONCE)
            reply = await client.request(
                "POST", key, query, commit, document("CompleteMultipartUpload", "".join(parts))
            )
        except BaseException:
            with trio.move_on_after(2, shield=True), suppress(RemoteError):
                await client.request("DELETE", key, query)
            raise
        return stored_by(reply, field_of(reply, "CompleteMultipartUploadResult", "ETag"))

    async def _put(
        self, key: bytes, opened: OpenObject, piece: _Piece, query: Mapping[str, str], headers: Mapping[str, str]
    ) -> Reply:
        md5 = bytes.fromhex(piece.etag) if len(piece.etag) == 32 else await _md5_of(opened, piece)
        put = partial(
            self._client.request, "PUT", key, query, {**headers, **body_headers(piece.stop - piece.start, md5)}
        )
        if opened.small is not None or piece.start == piece.stop:
            if self.limit is not None:
                await self.limit.take(piece.stop - piece.start)
            return await put(bytes(opened.small or b""))
        async with aclosing(await opened.begin(piece.start, piece.stop)) as stream:
            rest = memoryview(b"")

            async def read() -> memoryview:
                nonlocal rest
                await self.back_off()
                rest, limit = rest or memoryview(await stream.read()), self.limit
                # In small steps, so that none of the transfers that share a low limit looks dead to the remote.
                step = len(rest) if limit is None else max(1, int(limit.rate_per_s) // 16)
                sent, rest = rest[:step], rest[step:]
                if limit is not None:
                    await limit.take(len(sent))
                return sent

            return await put(read)


def _pieces(info: ObjectInfo) -> list[_Piece]:
    """The parts of a manifest. Swift's segments can be too small or too many for S3."""
    assert info.manifest is not None
    segments = info.manifest.segments
    plain = all(segment.whole and not segment.data and len(segment.etag) == 32 for segment in segments)
    large = all(segment.size_bytes >= PART_BYTES_MIN for segment in segments[:-1])
    if plain and large and 0 < len(segments) <= PART_NUMBER_MAX:
        stops = accumulate(segment.size_bytes for segment in segments)
        return [_Piece(stop - one.size_bytes, stop, one.etag) for one, stop in zip(segments, stops, strict=True)]
    step = max(_OWN_PART_BYTES, -(-info.size_bytes // PART_NUMBER_MAX))
    return [_Piece(start, min(start + step, info.size_bytes)) for start in range(0, info.size_bytes or 1, step)]


async def _md5_of(opened: OpenObject, piece: _Piece) -> bytes:
    digest = hashlib.md5(usedforsecurity=False)
    async with aclosing(await opened.begin(piece.start, piece.stop)) as stream:
        while data := await stream.read():
            await trio.to_thread.run_sync(digest.update, data)
    return digest.digest()


def _checksum(metadata: Metadata, algorithm: str) -> dict[str, str]:
    """The header with the checksum of these bytes. A checksum of checksums (`…-3`) is computed by the remote."""
    value = metadata.get(f"checksum:{algorithm.lower()}", "-")
    return {} if "-" in value else {f"x-amz-checksum-{algorithm.lower()}": value}

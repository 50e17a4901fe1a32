"""An object that only the old server has, in the store's own terms, so that both dialects serve it as any other.

Invariant: its bytes are asked for with If-Match, so they belong to the headers that the client got.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import aclosing, suppress
from dataclasses import dataclass

from proxy.http.dates import parse_http_date_us
from proxy.migration.client import DOCUMENT_BYTES_MAX, SourceClient, SourceResponse
from proxy.migration.history import SourceRow
from proxy.migration.parts import ASK_FOR_PARTS, part_spans, told_sizes
from proxy.migration.sources import key_name
from proxy.s3.errors import S3Error
from proxy.s3.request.headers import TAGGING, object_metadata
from proxy.s3.request.locks import HOLD, MODE, UNTIL, moment
from proxy.s3.request.tags import pack_tags, parse_tag_document
from proxy.s3.xml import MalformedDocument
from proxy.store.bucket_settings.object_lock import (
    LEGAL_HOLD,
    MODES,
    ON,
    RETENTION,
    Retention,
    pack_retention,
    without_locks,
)
from proxy.store.envelope import Encryption, Mode
from proxy.store.model import MARKER_TYPE, ObjectInfo, ObjectStream, SourceUnavailable
from proxy.store.names import ObjectName
from proxy.store.reads.object_reads import OpenObject
from storage_node.timestamp import from_microseconds

_CHECKSUMS = ("crc32", "crc32c", "crc64nvme", "sha1", "sha256")


@dataclass(frozen=True, slots=True)
class SourceObject:
    """An object, version or delete marker at the source."""

    client: SourceClient
    target: ObjectName
    info: ObjectInfo
    query: Mapping[str, str]
    """What names its version there."""
    encryption: Encryption | None = None
    """How it is encrypted there."""
    storage_class: str = ""
    """Its class there."""

    async def get(self, *, span: tuple[int, int] | None = None, part: int = 0) -> SourceResponse:
        """Request the object's bytes: all, those from start to before stop, or a part.

        Raises SourceUnavailable, NoSuchObject.
        """
        headers = {"if-match": f'"{self.info.etag}"'}
        start, stop = span or (0, self.info.size_bytes)
        if stop - start != self.info.size_bytes:
            headers["range"] = f"bytes={start}-{stop - 1}"
        query = {**self.query, "partNumber": str(part)} if part else self.query
        response = await self.client.request("GET", self.target.name, query, headers)
        if not part and response.length != stop - start:
            await response.aclose()
            raise SourceUnavailable("the old server sent more or fewer bytes than requested")
        return response

    async def spans(self, count: int) -> list[tuple[int, int]]:
        """Return the byte ranges of the object's parts. Raises SourceUnavailable, NoSuchObject."""
        name, told = self.target.name, []
        with suppress(SourceUnavailable, MalformedDocument):  # not every server has GetObjectAttributes
            answer = await self.client.request("GET", name, {**self.query, "attributes": ""}, ASK_FOR_PARTS)
            async with aclosing(answer):
                document = b""
                while len(document) < DOCUMENT_BYTES_MAX and (piece := await answer.read()):
                    document += piece
            told = told_sizes(document)
        first = await self.client.request("HEAD", name, {**self.query, "partNumber": "1"})
        if spans := part_spans(self.info.size_bytes, count, told, first.length or 0):
            return spans
        raise SourceUnavailable("the old server does not list the object's parts; only the import copies it")


async def describe(client: SourceClient, target: ObjectName, row: SourceRow | None = None) -> SourceObject:
    """Ask the source about an object, or about that version of it. Raises NoSuchObject, SourceUnavailable."""
    query = {"versionId": row.version_id} if row else {}
    if row is not None and row.delete_marker:
        marker = ObjectInfo(row.timestamp, row.timestamp, 0, "", MARKER_TYPE, {}, version=row.new_id)
        return SourceObject(client, target, marker, query)
    response = await client.request("HEAD", target.name, query, {"x-amz-checksum-mode": "ENABLED"})
    headers = response.headers
    modified_us = parse_http_date_us(headers.get("last-modified", "").encode())
    if response.length is None or modified_us is None or "etag" not in headers:
        raise SourceUnavailable("the old server does not report the object's size, time and ETag")
    try:
        content_type, metadata = _metadata(headers)
        if headers.get("x-amz-tagging-count", "0") != "0":
            tags = await client.document(target.name, {**query, "tagging": ""}, parse_tag_document)
            metadata[TAGGING] = pack_tags(tags)
    except S3Error as error:
        raise SourceUnavailable(f"the object's metadata on the old server is not valid here ({error.code})") from error
    if not client.source.keep_locks:
        metadata = dict(without_locks(metadata))
    stamp, version = (row.timestamp, row.new_id) if row else (from_microseconds(modified_us), "")
    info = ObjectInfo(
        stamp, stamp, response.length, headers["etag"].strip('"'), content_type, metadata, version=version
    )
    return SourceObject(client, target, info, query, _encryption(headers), headers.get("x-amz-storage-class", ""))


def _encryption(headers: Mapping[str, str]) -> Encryption | None:
    mode = headers.get("x-amz-server-side-encryption", "")
    if mode.startswith(Mode.KMS):
        return Encryption(Mode.KMS, key_name(headers.get("x-amz-server-side-encryption-aws-kms-key-id", "")))
    return Encryption(Mode.S3) if mode else None


def _metadata(headers: Mapping[str, str]) -> tuple[str, dict[str, str]]:
    raw = {name.encode("latin-1"): value.encode("latin-1") for name, value in headers.items()}
    content_type, metadata = object_metadata(raw)
    mode, until_us = headers.get(MODE.decode(), ""), moment(headers.get(UNTIL.decode(), ""))
    if mode in MODES and until_us:
        metadata[RETENTION] = pack_retention(Retention(mode, until_us))
    if headers.get(HOLD.decode()) == ON:
        metadata[LEGAL_HOLD] = ON
    for algorithm in _CHECKSUMS:
        if (value := headers.get(f"x-amz-checksum-{algorithm}")) and "-" not in headers["etag"]:
            metadata |= {f"checksum:{algorithm}": value, "checksum:type": "FULL_OBJECT"}
    return content_type, metadata


class OpenSourceObject(OpenObject):
    """An object whose bytes are passed on from the source."""

    __slots__ = ("_found",)

    def __init__(self, found: SourceObject) -> None:
        self._found = found
        self.info = found.info
        self.small = None if found.info.size_bytes else b""

    async def begin(self, start: int, stop: int) -> ObjectStream:
        return await self._found.get(span=(start, stop))

    def stream(self, start: int, stop: int) -> _LazyStream:  # type: ignore[override]
        return _LazyStream(self._found, (start, stop))


class _LazyStream:
    """A range that is asked for when it is first read."""

    def __init__(self, found: SourceObject, span: tuple[int, int]) -> None:
        self._found = found
        self._span = span
        self._response: SourceResponse | None = None

    async def read(self) -> bytes:
        if self._response is None:
            self._response = await self._found.get(span=self._span)
        return await self._response.read()

    async def aclose(self) -> None:
        if self._response is not None:
            await self._response.aclose()

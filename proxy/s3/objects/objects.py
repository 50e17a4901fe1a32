"""Objects: get, describe, put, delete. The hot path.

Problem: a 4 KiB GET has some tens of microseconds for everything that S3 is: conditions, ranges, parts, checksums,
overrides.

Idea: what is rare is found by one look into the headers or by "the query is empty", and costs nothing when it is not
there. Small objects come as bytes that go out as they are; larger ones as the store's stream, which the server drains and
closes.

Which bytes a request wants is one pure decision (`select`) for GET and HEAD: all, a range, or a part. Checksums are
shown only with the bytes that they are of: of the whole object with all of it, of a part with that part.

Invariants:
- A body that fails any check it announced (MD5, checksum, signature, length) stores nothing; the store sees to that.
- HEAD says what GET would, without bytes.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

from proxy.access.manifests import segment_links
from proxy.http import stages
from proxy.http.conditions import if_range_holds
from proxy.http.message import HeaderList, Response
from proxy.s3.access import check_segments, may_bypass
from proxy.s3.acls import ACL_HEADERS, Acls
from proxy.s3.body.payload import Payload
from proxy.s3.call import Call
from proxy.s3.errors import S3Error, invalid_argument, no_such_version, not_implemented
from proxy.s3.objects.deletes import delete_key
from proxy.s3.objects.guarded_headers import GUARDED_ITEMS, permitted, without_guarded
from proxy.s3.objects.replicas import status_header
from proxy.s3.objects.symlinks import describe_target, link_headers, open_target
from proxy.s3.request.conditions import READ_CONDITION_HEADERS, read_conditions, write_conditions
from proxy.s3.request.encryption import (
    ENCRYPTION_HEADERS,
    customer_key,
    encryption_headers,
    wanted_encryption,
)
from proxy.s3.request.headers import (
    CHECKSUM_HEADERS,
    STORAGE_CLASS,
    VERSION_ID,
    expiration_header,
    object_headers,
    object_metadata,
    override_headers,
    written_version,
)
from proxy.s3.request.locks import lock_metadata
from proxy.s3.request.ranges import parse_range
from proxy.s3.request.storage_class import requested_storage
from proxy.s3.settings import PART_NUMBER_MAX
from proxy.store.bucket_settings.lifecycle import DAY_US
from proxy.store.encryption.data_keys import unlocked
from proxy.store.model import (
    NO_CONDITIONS,
    OBJECT_SIZE_BYTES_MAX,
    SYMLINK,
    CustomerKeyRequired,
    Metadata,
    NoSuchObject,
    ObjectInfo,
    Overwritten,
    PutObjectRequest,
    Segment,
    StoreError,
)
from proxy.store.store import ObjectStore
from proxy.store.streams import looked_up_again
from proxy.store.upload_names import part_number_of
from proxy.store.version_names import NULL, parse_id

_KEYS_AND_CONDITIONS = ENCRYPTION_HEADERS | READ_CONDITION_HEADERS
PREFETCH_BYTES_MAX = 32 * 1024
DEGRADED = (b"x-ringstead-consistency", b"degraded")
"""Says that fewer than a majority of a name's own devices took part: the answer may be older than the newest write, the
write lies on stand-ins until its devices are back."""


@dataclass(frozen=True, slots=True)
class Selection:
    """The bytes that a GET or HEAD is about."""

    start: int
    stop: int
    partial: bool
    """Answered with 206 and Content-Range."""
    part_index: int | None = None
    """Index of the manifest's segment that was asked for by part number."""


def select(info: ObjectInfo, range_value: bytes | None, part_number: int | None) -> Selection:
    """Which bytes are wanted. Raises InvalidRange, InvalidPart, InvalidRequest."""
    if part_number is None:
        if range_value is None:
            return Selection(0, info.size_bytes, False)
        bounds = parse_range(range_value, info.size_bytes)
        return Selection(0, info.size_bytes, False) if bounds is None else Selection(*bounds, True)
    if range_value is not None:
        raise S3Error("InvalidRequest", "Cannot specify both Range header and partNumber query parameter.")
    if info.manifest is None:
        if part_number != 1:
            raise S3Error("InvalidPart")
        return Selection(0, info.size_bytes, info.size_bytes > 0)
    segments = info.manifest.segments
    index = part_index(segments, part_number)
    start = sum(segment.size_bytes for segment in segments[:index])
    size_bytes = segments[index].size_bytes
    return Selection(start, start + size_bytes, size_bytes > 0, index)


def part_index(segments: Sequence[Segment], part_number: int) -> int:
    """The index of the part that a client means. Raises InvalidPart.

    The parts of a completed object count from 1, whatever numbers they were uploaded under: clients that fetch an object
    part by part ask for 1 to x-amz-mp-parts-count. A number beyond that count can only be one of the upload.
    """
    if part_number <= len(segments):
        return part_number - 1
    for index, segment in enumerate(segments):
        if part_number_of(segment.name, index) == part_number:
            return index
    raise S3Error("InvalidPart")


class Objects:
    """The operations on single objects."""

    def __init__(self, store: ObjectStore, day_us: int = DAY_US) -> None:
        self._store = store
        self._day_us = day_us
        self._acls = Acls(store)

    async def get_object(self, call: Call) -> Response:
        try:
            return await self._get_object(call)
        except Overwritten:
            return await looked_up_again(partial(self._get_object, call))

    async def _get_object(self, call: Call) -> Response:
        """The object as it is now. Raises Overwritten."""
        headers = call.headers
        part_number = _read_parameters(call) if call.parameters else None
        key, conditions = None, NO_CONDITIONS
        if not _KEYS_AND_CONDITIONS.isdisjoint(headers):
            key, conditions = customer_key(headers), read_conditions(headers)
        version = call.version if call.parameters else None
        try:
            opened = await self._store.open_object(
                call.account, call.bucket, call.key, conditions, version=version, customer_key=key
            )
        except CustomerKeyRequired as error:
            select(error.info, None, part_number)  # a part that does not exist is reported first
            raise
        if call.request.in_cohort:
            await stages.enter(stages.DESCRIBE)
        own = info = opened.info
        account = call.account
        if SYMLINK in info.metadata:
            (account, _, _), opened = await open_target(self._store, call, own, key, conditions)
            info = opened.info
        small = opened.small
        range_value = headers.get(b"range")
        if small is not None and range_value is None and not call.parameters and info.envelope is None and own is info:
            plain = _describe(info, b"x-amz-checksum-mode" in headers)
            if call.settings.lifecycle:
                plain += expiration_header(call.settings.lifecycle, call.key, info, self._day_us)
            if call.settings.links:
                plain += await status_header(self._store, call, info)
            if not GUARDED_ITEMS.isdisjoint(info.metadata):
                plain = await permitted(self._store, call, info, plain)
            return Response(200, plain, small)
        try:
            if info.manifest is not None:
                await check_segments(self._store, call, account, info)
                opened.links = segment_links(self._store, call.who)
            selection = select(info, _honoured_range(call, info), part_number)
            answer = await self._headers(call, info, selection, own)
        except (S3Error, StoreError):
            await opened.aclose()
            raise
        status = 206 if selection.partial else 200
        start, stop = selection.start, selection.stop
        if small is not None:
            return Response(status, answer, memoryview(small)[start:stop])
        return Response(status, answer, await opened.begin(start, stop), stop - start)

    async def head_object(self, call: Call) -> Response:
        headers = call.headers
        part_number = _read_parameters(call) if call.parameters else None
        account, conditions = call.account, read_conditions(headers)
        own = info = await self._store.head_object(account, call.bucket, call.key, conditions, version=call.version)
        if call.request.in_cohort:
            await stages.enter(stages.DESCRIBE)
        if SYMLINK in info.metadata:
            account, info = await describe_target(self._store, call, own, conditions)
        info = unlocked(info, customer_key(headers))
        if info.manifest is not None:
            await check_segments(self._store, call, account, info)
        selection = select(info, _honoured_range(call, info), part_number)
        answer = await self._headers(call, info, selection, own)
        answer.append((b"content-length", b"%d" % (selection.stop - selection.start)))
        return Response(206 if selection.partial else 200, answer)

    async def _headers(self, call: Call, info: ObjectInfo, selection: Selection, own: ObjectInfo) -> HeaderList:
        """The headers of a GET or HEAD, but for the length. `own` is the key's object: `info`, or a link to it."""
        wants_checksum = call.headers.get(b"x-amz-checksum-mode") is not None
        whole = selection.stop - selection.start == info.size_bytes and selection.part_index is None
        answer = _describe(info, wants_checksum and whole)
        if SYMLINK in own.metadata:  # tags and locks are not read through links
            answer = without_guarded(answer)
        elif not GUARDED_ITEMS.isdisjoint(info.metadata):
            answer = await permitted(self._store, call, info, answer)
        answer += encryption_headers(info.envelope, call.headers)
        answer += link_headers(own)
        if call.settings.lifecycle:
            answer += expiration_header(call.settings.lifecycle, call.key, own, self._day_us)
        if call.settings.links:
            answer += await status_header(self._store, call, own)
        if selection.partial:
            span = b"bytes %d-%d/%d" % (selection.start, selection.stop - 1, info.size_bytes)
            answer.append((b"content-range", span))
        if selection.part_index is not None and info.manifest is not None:
            answer.append((b"x-amz-mp-parts-count", b"%d" % len(info.manifest.segments)))
            if wants_checksum:
                segment = info.manifest.segments[selection.part_index]
                part = await self._store.head_object(segment.account, segment.container, segment.name)
                answer += checksum_headers(unlocked(part, customer_key(call.headers)).metadata)
                if kind := info.metadata.get("checksum:type"):
                    answer = [pair for pair in answer if pair[0] != b"x-amz-checksum-type"]
                    answer.append((b"x-amz-checksum-type", kind.encode()))
        return override_headers(answer, call.parameters) if call.parameters else answer

    async def put_object(self, call: Call) -> Response:
        headers = call.headers
        if b"content-range" in headers:
            raise not_implemented("Content-Range")  # a piece would replace the whole object (RFC 9110 section 14.5)
        content_type, metadata = object_metadata(headers)
        metadata |= lock_metadata(call.settings, headers, self._store.now_us)
        if call.user.account != call.account or not ACL_HEADERS.isdisjoint(headers):
            metadata |= await self._acls.of_object(call.user, call.settings, headers)
        if call.replica.items:
            metadata.update(call.replica.items)
        check_length(call)
        request = PutObjectRequest(
            content_type,
            metadata,
            write_conditions(headers),
            call.content_md5,
            call.late_metadata,
            wanted_encryption(headers),
            storage=await requested_storage(self._store, call.settings, headers) if STORAGE_CLASS in headers else None,
            ciphertext=call.replica.ciphertext,
        )
        if call.request.in_cohort:
            if b"expect" in headers and isinstance(call.body, Payload) and _is_worth_prefetching(call, request):
                await call.body.prefetch()
            await stages.enter(stages.OPERATE)
        info = await self._store.put_object(call.account, call.bucket, call.key, call.body, request)
        if call.request.in_cohort:
            await stages.enter(stages.DESCRIBE)
        answer: HeaderList = [(b"etag", b'"' + info.etag.encode() + b'"')]
        if info.metadata:
            answer += checksum_headers(info.metadata)
        if call.settings.lifecycle:
            answer += expiration_header(call.settings.lifecycle, call.key, info, self._day_us)
        answer += written_version(info)
        if info.envelope is not None:
            answer += encryption_headers(info.envelope, headers, written=True)
        if info.consistency.degraded:
            answer.append(DEGRADED)
        return Response(200, answer)

    async def delete_object(self, call: Call) -> Response:
        """DeleteObject: succeeds where there is nothing to delete."""
        conditions = write_conditions(call.headers)
        version = call.version
        answer: HeaderList = []
        try:
            bypass = version is not None and await may_bypass(self._store, call, call.key)
            info = await delete_key(self._store, call, call.key, conditions, version, bypass=bypass)
        except NoSuchObject:
            if version is not None and call.settings.versioning:
                answer.append((VERSION_ID, version.encode("utf-8", "replace")))
            return Response(204, answer)
        if info.version and call.settings.versioning:
            answer.append((VERSION_ID, info.version.encode()))
        if info.delete_marker:
            answer.append((b"x-amz-delete-marker", b"true"))
        if info.consistency.degraded:
            answer.append(DEGRADED)
        return Response(204, answer)


def _is_worth_prefetching(call: Call, request: PutObjectRequest) -> bool:
    """The store is unlikely to refuse the write before it reads the body, and little was sent in vain if it does."""
    return 0 < (call.body.length or 0) <= PREFETCH_BYTES_MAX and not request.conditions and call.settings.quota is None


def _describe(info: ObjectInfo, with_checksums: bool) -> HeaderList:
    answer = object_headers(info, with_checksums)
    if info.consistency.degraded:
        answer.append(DEGRADED)
    return answer


def _read_parameters(call: Call) -> int | None:
    """Checks the query of a GET or HEAD; the part number that it asks for."""
    text = call.parameters.get("partNumber")
    return None if text is None else part_number_parameter(text)


def part_number_parameter(text: str) -> int:
    """A part number in a query. Raises InvalidArgument."""
    if not (text.isascii() and text.isdigit() and len(text) <= 5 and 1 <= int(text) <= PART_NUMBER_MAX):
        raise invalid_argument(
            "partNumber",
            text.encode("utf-8", "replace").decode(),
            f"Part number must be an integer between 1 and {PART_NUMBER_MAX}, inclusive",
        )
    return int(text)


def check_version(call: Call) -> None:
    """Check the request's version id. Raises InvalidArgument, or NoSuchVersion for what is the id of no version."""
    version_id = call.version
    if version_id == "":
        raise invalid_argument("versionId", "", "Version id cannot be the empty string")
    if version_id is not None and version_id != NULL and not parse_id(version_id):
        raise no_such_version(call.key_text, version_id.encode("utf-8", "replace").decode())


def _honoured_range(call: Call, info: ObjectInfo) -> bytes | None:
    """The Range header; None where If-Range says that the object has changed."""
    value = call.headers.get(b"range")
    if value is None or not if_range_holds(call.headers.get(b"if-range"), info.etag, info.modified_us):
        return None
    return value


def check_length(call: Call) -> None:
    """Check the announced length before anything of the body is read. Raises MissingContentLength or EntityTooLarge."""
    length = call.body.length
    if not length:
        # To HTTP, a request with neither header has an empty body. Storing that would empty the object.
        sent = call.request.headers
        if b"content-length" not in sent and b"transfer-encoding" not in sent:
            raise S3Error("MissingContentLength", close=True)
    elif length > OBJECT_SIZE_BYTES_MAX and call.replica.ciphertext is None:
        raise S3Error(
            "EntityTooLarge",
            fields=(("ProposedSize", str(length)), ("MaxSizeAllowed", str(OBJECT_SIZE_BYTES_MAX))),
            close=True,
        )


def checksum_headers(metadata: Metadata) -> HeaderList:
    """x-amz-checksum-… of an object's metadata."""
    return [(CHECKSUM_HEADERS[name], metadata[name].encode()) for name in metadata if name in CHECKSUM_HEADERS]

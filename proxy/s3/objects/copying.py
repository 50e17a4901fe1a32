"""CopyObject, and the source side of UploadPartCopy.

Problem: a copy is a GET and a PUT at once, with conditions, owners and names on both sides, metadata that is taken over or
replaced, and checksums that stay right or must be made anew.

Idea: the source is opened once, and everything is decided on that one version: conditions, range, metadata, checksums,
bytes. The bytes stream through this proxy. A copy of an object onto itself with new metadata moves no bytes,
unless its storage class changes.

What a copy takes over with COPY: content type, standard headers, user metadata, tags (unless told otherwise), a
whole-object checksum. A checksum of parts is of parts and is replaced by one over the whole. Not taken over: the redirect
location, expiry, the storage class, what an upload left behind.

A copy is encrypted as its request or its bucket says, whatever its source was. If neither says anything, an object that is
copied onto itself keeps SSE-S3 or SSE-KMS: a change of metadata must not leave plaintext.

Source: API_CopyObject of the Amazon S3 API Reference.

Invariant: source and copy have the same bytes of one version, or the copy fails.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from urllib.parse import unquote_to_bytes

from proxy.access.authorization import Refused
from proxy.access.conditions import copy_source_path
from proxy.access.facts import tags_as_headers
from proxy.access.manifests import segment_links
from proxy.access.operations import NEEDS
from proxy.access.side_permissions import authorize_source_tags, has_policies
from proxy.http.message import Response
from proxy.s3.access import BucketAccess, access_denied, check_segments
from proxy.s3.acls import Acls
from proxy.s3.body.checksums import S3_ALGORITHMS
from proxy.s3.body.digests import DigestingBody
from proxy.s3.call import Call
from proxy.s3.dates import iso_date
from proxy.s3.errors import S3Error, invalid_argument, no_such_version, not_implemented
from proxy.s3.facts import copies_tags
from proxy.s3.objects.objects import DEGRADED
from proxy.s3.objects.symlinks import open_target
from proxy.s3.objects.upload_admission import UPLOAD_HEADERS
from proxy.s3.objects.upload_store import UPLOAD_ID
from proxy.s3.request.conditions import copy_source_conditions, write_conditions
from proxy.s3.request.encryption import (
    COPY_SOURCE,
    customer_key,
    encryption_headers,
    wanted_encryption,
)
from proxy.s3.request.headers import REDIRECT, STORAGE_CLASS, TAGGING, object_metadata, written_version
from proxy.s3.request.locks import lock_metadata
from proxy.s3.request.names import check_bucket, check_key
from proxy.s3.request.storage_class import requested_storage
from proxy.s3.settings import COPY_BYTES_MAX
from proxy.s3.slow import SlowAnswers
from proxy.s3.xml import CONTENT_TYPE, document, element
from proxy.store.bucket_names import BucketNames
from proxy.store.bucket_settings.grants import ACL, OBJECT_OWNER
from proxy.store.bucket_settings.object_lock import LEGAL_HOLD, RETENTION
from proxy.store.envelope import Encryption, Mode
from proxy.store.model import (
    MANIFEST_ETAG,
    SYMLINK,
    BodySource,
    DeleteMarker,
    Metadata,
    NoSuchObject,
    NoSuchVersion,
    ObjectInfo,
    PutObjectRequest,
    StoreError,
    Unavailable,
)
from proxy.store.names import ObjectName
from proxy.store.policies.policy import Storage
from proxy.store.reads.conditions import check_copy_source
from proxy.store.reads.dynamic_large import DLO, DLO_INCLUSIVE
from proxy.store.reads.object_reads import OpenObject
from proxy.store.store import ObjectStore
from proxy.store.streams import StreamBody, looked_up_again

_OF_THE_BYTES = frozenset((UPLOAD_ID, UPLOAD_HEADERS, DLO, DLO_INCLUSIVE, MANIFEST_ETAG))
"""Metadata that says how the object is made: an object that keeps its bytes keeps it, a copy is made anew."""
_NOT_TAKEN_OVER = _OF_THE_BYTES | {REDIRECT, "delete-at", RETENTION, LEGAL_HOLD, ACL, OBJECT_OWNER}


@dataclass(frozen=True, slots=True)
class CopySource:
    """The object that x-amz-copy-source names."""

    bucket: bytes
    key: bytes
    version_id: str | None = None


class Copying:
    def __init__(self, store: ObjectStore, registry: BucketNames, slow: SlowAnswers) -> None:
        self._store = store
        self._access = BucketAccess(store, registry)
        self._slow = slow
        self._acls = Acls(store)

    async def admit(self, call: Call, decide: Callable[[Call], Awaitable[None]]) -> None:
        """Authorize a copy with `decide`. If that refuses, the tags that the copy takes over may still satisfy it."""
        try:
            await decide(call)
        except S3Error as denied:
            if denied.code != "AccessDenied" or not copies_tags(call.headers):
                raise
            try:
                _, opened, _ = await self._open_source(call, parse_copy_source(call.headers[b"x-amz-copy-source"]))
            except Unavailable:
                raise
            except (S3Error, StoreError):
                raise denied from denied.__cause__
            await opened.aclose()
            call.implied = tags_as_headers(opened.info.metadata)
            if not call.implied:
                raise
            await decide(call)

    async def _check_copied_tags(self, call: Call, source: OpenObject) -> None:
        """Decide again if the opened source has other tags than the admission saw. Closes the source if that fails."""
        tags = tags_as_headers(source.info.metadata)
        if tags != call.implied and has_policies(call.user, call.settings):
            call.implied = tags
            try:
                await self._access.admit_operation(call.who, call.operation, call.bucket, call.key)
            except (StoreError, S3Error):
                await source.aclose()
                raise

    async def copy_object(self, call: Call) -> Response:
        if b"x-amz-copy-source-range" in call.headers:
            raise not_implemented(
                "x-amz-copy-source-range", "CopyObject takes no x-amz-copy-source-range: use UploadPartCopy."
            )
        return await self._slow.answer(call, partial(looked_up_again, partial(self._copy_object, call)))

    async def _copy_object(self, call: Call) -> Response:
        """Copy the source as it is now. Raises Overwritten."""
        headers = call.headers
        source = parse_copy_source(headers[b"x-amz-copy-source"])
        replaced = _directive(headers, b"x-amz-metadata-directive")
        replace_tags = _directive(headers, b"x-amz-tagging-directive")
        algorithm = _requested_algorithm(headers)
        content_type, given = object_metadata(headers)
        own = lock_metadata(call.settings, headers, self._store.now_us) | await self._acls.of_object(
            call.user, call.settings, headers
        )
        conditions = write_conditions(headers)
        encryption = wanted_encryption(headers)
        storage = await requested_storage(self._store, call.settings, headers)
        account, opened, is_link = await self._open_source(call, source)
        if not replace_tags:
            await self._check_copied_tags(call, opened)
        info = opened.info
        itself = (account, source.bucket, source.key) == (call.account, call.bucket, call.key)
        itself = itself and source.version_id is None and not is_link
        recrypted = bool(encryption or call.settings.encryption or customer_key(headers, COPY_SOURCE))
        if itself and not recrypted and info.envelope is not None:
            encryption = info.envelope.encryption
        if itself and not (replaced or replace_tags or recrypted or REDIRECT in given or STORAGE_CLASS in headers):
            await opened.aclose()
            raise S3Error(
                "InvalidRequest",
                "This copy request is illegal because it is trying to copy an object to itself without changing the "
                "object's metadata, storage class, website redirect location or encryption attributes.",
            )
        metadata = _merge(info.metadata, given, replaced, replace_tags) | own
        content_type = content_type if replaced else info.content_type
        kept = _kept_checksums(info.metadata, algorithm)
        in_place = itself and _same_class(info.storage, storage) and not conditions and not call.settings.versioning
        if in_place and kept is not None and await self._same_encryption(call, info, encryption):
            await opened.aclose()
            written = await self._rewrite_metadata(call, info, metadata | kept, content_type)
        else:
            request = PutObjectRequest(
                content_type, metadata | (kept or {}), conditions, encryption=encryption, storage=storage
            )
            algorithm = "" if kept is not None else algorithm or _source_algorithm(info.metadata)
            written = await self._copy_bytes(call, opened, request, algorithm)
        response = copy_answer("CopyObjectResult", info, written)
        response.headers += encryption_headers(written.envelope, headers, written=True)
        return response

    async def _same_encryption(self, call: Call, info: ObjectInfo, wanted: Encryption | None) -> bool:
        """Whether the object is encrypted as a copy would be, down to the version of the key.

        Never for an encrypted object in parts that is small enough to be copied: its parts may have older versions.
        """
        key = await self._store.keys.for_write(call.account, wanted, call.settings.encryption)
        old = info.envelope
        if key is None or old is None:
            return key is None and old is None
        if old.encryption.mode is Mode.CUSTOMER or (info.manifest is not None and info.size_bytes <= COPY_BYTES_MAX):
            return False
        return (old.encryption, old.secret_id) == (key.envelope.encryption, key.envelope.secret_id)

    async def _rewrite_metadata(
        self, call: Call, info: ObjectInfo, metadata: dict[str, str], content_type: str
    ) -> ObjectInfo:
        """New metadata for an object that keeps its bytes."""
        metadata |= {name: value for name, value in info.metadata.items() if name in _OF_THE_BYTES}
        return await self._store.update_object(call.account, call.bucket, call.key, metadata, content_type)

    async def _copy_bytes(
        self, call: Call, opened: OpenObject, request: PutObjectRequest, algorithm: str
    ) -> ObjectInfo:
        size_bytes = opened.info.size_bytes
        if size_bytes > COPY_BYTES_MAX:
            await opened.aclose()
            raise S3Error(
                "InvalidRequest",
                "The specified copy source is larger than the maximum allowable size for a copy source: "
                f"{COPY_BYTES_MAX}",
            )
        async with opened_copy(opened, 0, size_bytes, algorithm) as (body, late):
            request = replace(request, late_metadata=late)
            return await self._store.put_object(call.account, call.bucket, call.key, body, request)

    async def open_source(self, call: Call, source: CopySource) -> tuple[str, OpenObject]:
        """The source's account, and the source, which exists and meets its conditions.

        Raises NoSuchKey, NoSuchVersion, NoSuchBucket, AccessDenied, PreconditionFailed, InvalidRequest (too large).
        """
        return (await self._open_source(call, source))[:2]

    async def _open_source(self, call: Call, source: CopySource) -> tuple[str, OpenObject, bool]:
        """Open the source like `open_source`, and tell whether it is a symbolic link. What is opened is then its target."""
        action = NEEDS["GetObject"].action_for(source.version_id)
        settings = await self._access.admit(call.who, action, source.bucket, source.key, version=source.version_id)
        account = settings.account
        key = customer_key(call.headers, COPY_SOURCE)
        try:
            opened = await self._store.open_object(
                account, source.bucket, source.key, version=source.version_id, customer_key=key
            )
            name, is_link = ObjectName(account, source.bucket, source.key), SYMLINK in opened.info.metadata
            if is_link:
                name, opened = await open_target(self._store, call, opened.info, key)
        except NoSuchVersion:
            raise no_such_version(source.key.decode(), source.version_id or "") from None
        except DeleteMarker as marker:
            if marker.by_id:
                raise S3Error(
                    "InvalidRequest", "The source of a copy request may not refer to a delete marker."
                ) from None
            raise S3Error("NoSuchKey", fields=(("Key", source.key.decode()),)) from None
        except NoSuchObject:
            raise S3Error("NoSuchKey", fields=(("Key", source.key.decode()),)) from None
        try:
            expected = call.headers.get(b"x-amz-source-expected-bucket-owner")
            await self._access.check_owner(expected, call.user, account)
            await check_segments(self._store, call, name.account, opened.info)
            if TAGGING in opened.info.metadata and NEEDS[call.operation].from_source and copies_tags(call.headers):
                await authorize_source_tags(self._store, call.who, name, None if is_link else source.version_id)
            opened.links = segment_links(self._store, call.who)
            check_copy_source(copy_source_conditions(call.headers), opened.info)
        except Refused as refused:
            await opened.aclose()
            raise access_denied(refused) from refused
        except (StoreError, S3Error):
            await opened.aclose()
            raise
        return account, opened, is_link


def parse_copy_source(value: bytes) -> CopySource:
    """The bucket, key and version in x-amz-copy-source: `[/]bucket/key[?versionId=…]`, percent-encoded.

    The question mark of the version is not encoded, one in the key is. Raises InvalidArgument and errors of names.
    """
    _, mark, version_id = value.partition(b"?versionId=")
    bucket, slash, key = copy_source_path(value).partition(b"/")
    if not (bucket and slash and key):
        raise invalid_argument(
            "x-amz-copy-source",
            value.decode("latin-1"),
            "Copy Source must mention the source bucket and key: sourcebucket/sourcekey",
        )
    version = unquote_to_bytes(version_id).decode("utf-8", "replace") if mark else None
    return CopySource(check_bucket(bucket), check_key(key), version)


@asynccontextmanager
async def opened_copy(
    opened: OpenObject, start: int, stop: int, algorithm: str
) -> AsyncIterator[tuple[BodySource, Callable[[], Metadata] | None]]:
    """Bytes start..stop of an open object as the body of a write, and their checksum if `algorithm` names one."""
    stream = await opened.begin(start, stop)
    try:
        body: BodySource = StreamBody(stream, stop - start)
        if algorithm:
            digesting = DigestingBody(body, algorithm)
            yield digesting, digesting.checksum_metadata
        else:
            yield body, None
    finally:
        await stream.aclose()
        await opened.aclose()


def copy_answer(root: str, source: ObjectInfo, written: ObjectInfo) -> Response:
    """CopyObjectResult or CopyPartResult. `source`: what was copied."""
    content = f"<ETag>&quot;{written.etag}&quot;</ETag><LastModified>{iso_date(written.modified_us)}</LastModified>"
    content += checksum_elements(written.metadata)
    headers = [CONTENT_TYPE]
    if source.version:
        headers.append((b"x-amz-copy-source-version-id", source.version.encode()))
    headers += written_version(written)
    if written.consistency.degraded:
        headers.append(DEGRADED)
    return Response(200, headers, document(root, content))


def checksum_elements(metadata: Metadata, with_type: bool = True) -> str:
    """The checksums among an object's metadata as elements: ChecksumCRC32, …, ChecksumType."""
    return "".join(
        element("ChecksumType" if name == "checksum:type" else "Checksum" + name[9:].upper(), value)
        for name, value in metadata.items()
        if name[:9] == "checksum:" and (with_type or name != "checksum:type")
    )


def _directive(headers: Mapping[bytes, bytes], name: bytes) -> bool:
    """Whether a directive says REPLACE. Raises InvalidArgument."""
    value = headers.get(name, b"COPY")
    if value not in (b"COPY", b"REPLACE"):
        raise invalid_argument(name.decode(), value.decode("latin-1"), "Unknown metadata directive.")
    return value == b"REPLACE"


def _requested_algorithm(headers: Mapping[bytes, bytes]) -> str:
    """The checksum that the copy is to have: "crc32" and so on; "" where nothing is said."""
    value = headers.get(b"x-amz-checksum-algorithm")
    if value is None:
        return ""
    name = value.decode("latin-1").lower()
    if name not in S3_ALGORITHMS:
        raise invalid_argument(
            "x-amz-checksum-algorithm", value.decode("latin-1"), "Checksum algorithm provided is unsupported."
        )
    return name


def _same_class(present: Storage, wanted: Storage | None) -> bool:
    """Whether an object has the wanted class, and that class has not been given to another policy since."""
    if wanted is None:
        return not present.storage_class
    return (present.storage_class, present.policy) == (wanted.storage_class, wanted.policy)


def _merge(source: Metadata, given: Metadata, replace: bool, replace_tags: bool) -> dict[str, str]:
    """The metadata of the copy, without checksums."""
    if replace:
        merged = dict(given)
    else:
        merged = {
            name: value
            for name, value in source.items()
            if name not in _NOT_TAKEN_OVER and not name.startswith("checksum:")
        }
        if REDIRECT in given:
            merged[REDIRECT] = given[REDIRECT]
    tags = given.get(TAGGING) if replace_tags else source.get(TAGGING)
    merged.pop(TAGGING, None)
    if tags:
        merged[TAGGING] = tags
    return merged


def _kept_checksums(metadata: Metadata, algorithm: str) -> dict[str, str] | None:
    """The source's checksums if they are right for a copy that wants `algorithm` ("": whatever there is); else None."""
    kept = {name: value for name, value in metadata.items() if name.startswith("checksum:")}
    if kept.get("checksum:type") == "COMPOSITE" or (algorithm and f"checksum:{algorithm}" not in kept):
        return None
    return kept


def _source_algorithm(metadata: Metadata) -> str:
    """The algorithm of the source's checksum."""
    return next((name[9:] for name in metadata if name[:9] == "checksum:" and name != "checksum:type"), "")

"""DeleteObjects: up to 1,000 keys in one request.

Each key has its own outcome, in the order asked for; a key that was not there counts as deleted. Only what concerns the
request as a whole (a bad document, a missing bucket, a body without a digest) fails the request. Where the bucket has a
policy, or the access key is restricted to prefixes, each key is asked about.

Source: API_DeleteObjects of the Amazon S3 API Reference.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass
from xml.etree.ElementTree import Element

from proxy.access.authorization import Refused, authorize
from proxy.access.operations import NEEDS
from proxy.access.side_permissions import authorize_sides
from proxy.concurrency import for_each
from proxy.http.message import Response
from proxy.s3.access import access_denied, may_bypass
from proxy.s3.body.payload import Payload
from proxy.s3.call import Call
from proxy.s3.errors import S3Error, from_store_error, no_such_version
from proxy.s3.request.conditions import with_size_and_time
from proxy.s3.request.names import check_key
from proxy.s3.settings import DELETE_KEYS_MAX, XML_LONG_BODY_BYTES_MAX, S3Settings
from proxy.s3.xml import (
    CONTENT_TYPE,
    DocumentTooLong,
    MalformedDocument,
    child_text,
    children,
    document,
    element,
    local_name,
    parse_async,
    read_body,
)
from proxy.store.model import (
    NO_CONDITIONS,
    Conditions,
    DeleteMarker,
    NoSuchObject,
    ObjectInfo,
    PreconditionFailed,
    StoreError,
)
from proxy.store.store import ObjectStore
from proxy.store.version_names import NULL, parse_id

_KNOWN = frozenset(("ETag", "Key", "LastModifiedTime", "Size", "VersionId"))
"""The elements of an Object that are honoured."""


@dataclass(frozen=True, slots=True)
class Deletion:
    """One key to delete, as it was written."""

    key: str
    version_id: str | None = None
    etag: str | None = None
    unsupported: str = ""
    """An element that this store does not know: it may be a condition."""
    size: str | None = None
    modified: str | None = None


class Deletes:
    def __init__(self, store: ObjectStore, settings: S3Settings) -> None:
        self._store = store
        self._settings = settings

    async def delete_objects(self, call: Call) -> Response:
        text = await _verified_body(call)
        try:
            quiet, deletions = parse_delete(await parse_async(text, "Delete"))
        except MalformedDocument as error:
            raise S3Error("MalformedXML") from error
        outcomes: list[S3Error | ObjectInfo | None] = [None] * len(deletions)

        # The versions of a key share one lock on the devices, so they go one at a time.
        by_key: defaultdict[str, list[int]] = defaultdict(list)
        for index, deletion in enumerate(deletions):
            by_key[deletion.key].append(index)

        async def delete(indexes: list[int]) -> None:
            for index in indexes:
                outcomes[index] = await self._delete(call, deletions[index])

        await for_each(by_key.values(), delete, self._settings.delete_concurrency)
        rows = "".join(_row(deletion, outcome, quiet) for deletion, outcome in zip(deletions, outcomes, strict=True))
        return Response(200, [CONTENT_TYPE], document("DeleteResult", rows))

    async def _authorize(self, call: Call, key: bytes, deletion: Deletion) -> None:
        """Decide an entry as the DeleteObject that it stands for. Raises Refused."""
        needs, version = NEEDS["DeleteObject"], deletion.version_id
        who = (
            call.who
            if deletion.etag is None
            else call.who.with_headers({b"if-match": deletion.etag.strip().strip('"').encode()})
        )
        settings = await authorize(
            self._store, who, needs.action_for(version), call.account, call.bucket, key, version=version
        )
        await authorize_sides(self._store, who, needs, settings, key, version)

    async def _delete(self, call: Call, deletion: Deletion) -> S3Error | ObjectInfo | None:
        """Delete one key; what it was, None if nothing, or the error that it met."""
        try:
            if deletion.unsupported:
                return S3Error("NotImplemented", f"{deletion.unsupported} is not implemented.")
            key = check_key(deletion.key.encode())
            if call.user.is_restricted or call.settings.policy:
                await self._authorize(call, key, deletion)
            if deletion.version_id not in (None, NULL) and not parse_id(deletion.version_id or ""):
                return no_such_version(deletion.key, deletion.version_id or "")
            conditions = NO_CONDITIONS
            if deletion.etag is not None:
                conditions = Conditions(if_match=(deletion.etag.strip().strip('"'),))
            size, time = (
                None if text is None else text.strip().encode() for text in (deletion.size, deletion.modified)
            )
            conditions = with_size_and_time(conditions, size, time)
            version = deletion.version_id
            bypass = version is not None and await may_bypass(self._store, call, key)
            return await delete_key(self._store, call, key, conditions, version, bypass=bypass)
        except NoSuchObject:
            return None
        except Refused as refused:
            return access_denied(refused)
        except StoreError as error:
            return from_store_error(error, call.bucket_text, deletion.key)
        except S3Error as error:
            return error


async def delete_key(
    store: ObjectStore, call: Call, key: bytes, conditions: Conditions, version: str | None, *, bypass: bool
) -> ObjectInfo:
    """Delete as the store does, but a condition that meets a delete marker raises PreconditionFailed.

    Source: "How to perform conditional deletes" in the S3 User Guide. AWS has conditions on size and time only in buckets
    without versions; here they behave like If-Match.
    """
    try:
        return await store.delete_object(call.account, call.bucket, key, conditions, version, bypass=bypass)
    except NoSuchObject:
        if conditions and version is None and call.settings.versioning:
            try:
                await store.head_object(call.account, call.bucket, key, raw_manifest=True)
            except DeleteMarker:
                raise PreconditionFailed("the current version is a delete marker", "If-Match") from None
        raise


def parse_delete(root: Element) -> tuple[bool, list[Deletion]]:
    """Whether to be quiet, and what to delete. Raises MalformedDocument, or NotImplemented for what is neither."""
    if len(root) > DELETE_KEYS_MAX + 1:  # one may be Quiet
        raise MalformedDocument(f"{len(root)} elements; 1 to {DELETE_KEYS_MAX} objects are allowed")
    for name in map(local_name, root):
        if name not in ("Object", "Quiet"):
            raise S3Error("NotImplemented", f"{name[:64]} in Delete is not implemented.")
    quiet = (child_text(root, "Quiet") or "").strip().lower() == "true"
    deletions: list[Deletion] = []
    for node in children(root, "Object"):
        key = child_text(node, "Key")
        if not key:
            raise MalformedDocument("an Object has no Key")
        unsupported = next((name[:64] for name in map(local_name, node) if name not in _KNOWN), "")
        deletions.append(
            Deletion(
                key,
                child_text(node, "VersionId"),
                child_text(node, "ETag"),
                unsupported,
                child_text(node, "Size"),
                child_text(node, "LastModifiedTime"),
            )
        )
    if not 1 <= len(deletions) <= DELETE_KEYS_MAX:
        raise MalformedDocument(f"{len(deletions)} objects; 1 to {DELETE_KEYS_MAX} are allowed")
    return quiet, deletions


async def _verified_body(call: Call) -> bytes:
    """The body, which must carry a digest: what it says cannot be undone."""
    if call.content_md5 is None and not _has_checksum(call):
        raise S3Error(
            "InvalidRequest", "Missing required header for this request: Content-MD5 OR x-amz-checksum-*", close=True
        )
    try:
        text = await read_body(call.body, XML_LONG_BODY_BYTES_MAX)
    except DocumentTooLong:
        raise S3Error("MaxMessageLengthExceeded", close=True) from None
    if not text:
        raise S3Error("MissingRequestBodyError")
    return text


def _has_checksum(call: Call) -> bool:
    return isinstance(call.body, Payload) and call.body.announced.algorithm != ""


def _row(deletion: Deletion, outcome: S3Error | ObjectInfo | None, quiet: bool) -> str:
    version = element("VersionId", deletion.version_id) if deletion.version_id else ""
    if isinstance(outcome, S3Error):
        return (
            f"<Error>{element('Key', deletion.key)}{version}<Code>{outcome.code}</Code>"
            f"{element('Message', outcome.message)}</Error>"
        )
    if quiet:
        return ""
    marker = ""
    if outcome is not None and outcome.delete_marker:
        marker = f"<DeleteMarker>true</DeleteMarker>{element('DeleteMarkerVersionId', outcome.version)}"
    return f"<Deleted>{element('Key', deletion.key)}{version}{marker}</Deleted>"

"""The condition keys of a multipart upload's later requests.

Problem: policies require encryption, an ACL, tags or a lock for s3:PutObject. Clients send these only when an upload begins,
so all its parts would be denied. And a Deny must hold for whoever completes the upload.

Idea: the upload records the headers that policies saw when it began, and parts and completion are decided with them. The
upload is looked up only after a refusal, or if a policy has such a condition. The completed object keeps the record, because
a completion may be repeated.

Invariant: the values come from the upload, never from the later request's own headers.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final
from urllib.parse import parse_qsl, urlencode

from proxy.access.facts import tags_as_headers
from proxy.access.operations import NEEDS, NEW_OBJECT, X_TAGGING, Headers, headers_of
from proxy.access.side_permissions import sees_new_objects
from proxy.s3.call import Call
from proxy.s3.errors import S3Error
from proxy.s3.objects.upload_store import UPLOAD_ID, UploadStore
from proxy.s3.request.encryption import headers_for_policies
from proxy.store.bucket_names import BucketNames
from proxy.store.model import NoSuchContainer, NoSuchObject, ObjectInfo
from proxy.store.store import ObjectStore

UPLOAD_HEADERS: Final = "sys:upload-headers"
_RECORDED: Final = headers_of(NEW_OBJECT) - {X_TAGGING}
"""The tags are in the metadata anyway."""


def recorded_headers(headers: Headers) -> dict[str, str]:
    """The metadata in which a new upload keeps its condition keys."""
    pairs = [(name, headers[name]) for name in sorted(_RECORDED.intersection(headers))]
    return {UPLOAD_HEADERS: urlencode(pairs)} if pairs else {}


def _inherited(upload: ObjectInfo) -> dict[bytes, bytes]:
    pairs = parse_qsl(upload.metadata.get(UPLOAD_HEADERS, ""), keep_blank_values=True, encoding="latin-1")
    return {name.encode(): value.encode("latin-1") for name, value in pairs} | tags_as_headers(upload.metadata)


class UploadAdmission:
    """Lets the requests of an upload inherit its condition keys."""

    def __init__(self, store: ObjectStore, registry: BucketNames, uploads: UploadStore) -> None:
        self._store = store
        self._registry = registry
        self._uploads = uploads

    async def admit(self, call: Call, decide: Callable[[Call], Awaitable[None]]) -> None:
        """Authorize the request with `decide`, using the condition keys of its upload. Raises what `decide` raises."""
        try:
            await decide(call)
        except S3Error as error:
            if error.code != "AccessDenied" or not NEEDS[call.operation].from_upload:
                raise
            # As `BucketAccess` finds a bucket: the caller's own, else that of the name's owner.
            upload = await self._upload(call, call.user.account, await self._registry.owner(call.bucket))
            if upload is None:
                raise
        else:
            upload = await self._upload(call, call.account) if sees_new_objects(call.user, call.settings) else None
            if upload is None:
                return
        call.implied = _inherited(upload)
        try:
            await decide(call)
        except S3Error:
            if upload.envelope is None or UPLOAD_HEADERS in upload.metadata:
                raise
            call.implied = _inherited(upload) | headers_for_policies(upload.envelope)  # release 0.2 records no headers
            await decide(call)

    async def _upload(self, call: Call, *accounts: str | None) -> ObjectInfo | None:
        """The upload's marker or its object, in the first of these accounts that has the bucket."""
        upload_id = call.parameters.get("uploadId", "")
        if not (upload_id.isascii() and upload_id.isalnum()):
            return None
        for account in filter(None, accounts):
            with suppress(NoSuchContainer):
                return await self._upload_in(account, call, upload_id)
        return None

    async def _upload_in(self, account: str, call: Call, upload_id: str) -> ObjectInfo | None:
        upload = await self._uploads.find(account, call.bucket, call.key, upload_id.encode())
        if upload is not None:
            return upload.marker
        try:  # a completion may be repeated
            info = await self._store.head_object(account, call.bucket, call.key, raw_manifest=True)
        except NoSuchObject:
            return None
        return info if info.metadata.get(UPLOAD_ID) == upload_id else None

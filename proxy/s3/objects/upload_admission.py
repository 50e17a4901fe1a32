"""Policies that require encryption, and the later requests of a multipart upload.

Problem: a common policy denies s3:PutObject without x-amz-server-side-encryption. Clients can send that header only when an
upload begins, so all its parts would be denied.

Idea: a part or completion that is denied is judged once more, with the headers that describe its upload's encryption.
Requests that are allowed as they are cost no look-up.

Invariant: only the encryption that the upload really has is added.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from proxy.s3.call import Call
from proxy.s3.errors import S3Error
from proxy.s3.objects.upload_store import UPLOAD_ID, UploadStore
from proxy.s3.request.encryption import headers_for_policies
from proxy.store.bucket_names import BucketNames
from proxy.store.envelope import Envelope
from proxy.store.model import NoSuchContainer, NoSuchObject
from proxy.store.store import ObjectStore

_CONTINUING: Final = frozenset(("UploadPart", "UploadPartCopy", "CompleteMultipartUpload"))


class UploadAdmission:
    """Lets the requests of an upload inherit its encryption."""

    def __init__(self, store: ObjectStore, registry: BucketNames, uploads: UploadStore) -> None:
        self._store = store
        self._registry = registry
        self._uploads = uploads

    async def admit(self, call: Call, decide: Callable[[Call], Awaitable[None]]) -> None:
        """Raises as `decide`, unless the upload's encryption satisfies it."""
        try:
            await decide(call)
        except S3Error as error:
            inherits = error.code == "AccessDenied" and call.operation in _CONTINUING
            envelope = await self._envelope(call) if inherits else None
            if envelope is None:
                raise
            sent = call.headers
            call.headers = {**sent, **headers_for_policies(envelope)}
            try:
                await decide(call)
            finally:
                call.headers = sent

    async def _envelope(self, call: Call) -> Envelope | None:
        """That of the upload, in the bucket that `BucketAccess` finds: the caller's own, else the name's owner's."""
        upload_id = call.parameters.get("uploadId", "")
        if not (upload_id.isascii() and upload_id.isalnum()):
            return None
        for account in filter(None, (call.user.account, await self._registry.owner(call.bucket))):
            with suppress(NoSuchContainer):
                return await self._envelope_in(account, call, upload_id)
        return None

    async def _envelope_in(self, account: str, call: Call, upload_id: str) -> Envelope | None:
        upload = await self._uploads.find(account, call.bucket, call.key, upload_id.encode())
        if upload is not None:
            return upload.marker.envelope
        try:  # a completion may be repeated
            info = await self._store.head_object(account, call.bucket, call.key, raw_manifest=True)
        except NoSuchObject:
            return None
        return info.envelope if info.metadata.get(UPLOAD_ID) == upload_id else None

"""Who may import a version, and an early refusal of what would not be stored (see proxy.store.imported)."""

from __future__ import annotations

from typing import Final

from proxy.access.authorization import Action
from proxy.s3.access import BucketAccess
from proxy.s3.call import Call
from proxy.s3.errors import S3Error
from proxy.s3.request.imports import IMPORT, imported_timestamp
from proxy.store.imported import check_import
from proxy.store.names import ObjectName
from proxy.store.store import ObjectStore
from storage_node.timestamp import microseconds

_BEFORE_THE_BYTES: Final = frozenset(("CreateMultipartUpload", "PutObject"))
_MAKE_VERSIONS: Final = _BEFORE_THE_BYTES | {"CompleteMultipartUpload", "DeleteObject"}


async def admit_import(store: ObjectStore, access: BucketAccess, call: Call) -> None:
    """Check a request with the import's header. Raises S3Error, and as `check_import`."""
    timestamp = imported_timestamp(call.headers[IMPORT])
    if call.settings.notifications and call.request.method not in ("GET", "HEAD"):  # an import causes no events
        await access.admit(call.who, Action.PUT_BUCKET_NOTIFICATION, call.bucket)
    if timestamp:
        await access.admit(call.who, Action.PUT_BUCKET_VERSIONING, call.bucket)
        if call.settings.object_lock is not None:  # an imported version gets no default retention
            await access.admit(call.who, Action.PUT_BUCKET_OBJECT_LOCK_CONFIGURATION, call.bucket)
        if call.operation not in _MAKE_VERSIONS or call.version is not None or not call.settings.versioning:
            raise S3Error("InvalidRequest", "Only a new version in a bucket with versioning can be given an id.")
        if microseconds(timestamp) > store.now_us():
            raise S3Error("InvalidRequest", "The version's time is in the future; check the clocks of both servers.")
    if call.operation in _BEFORE_THE_BYTES:
        await check_import(store.containers, ObjectName(call.account, call.bucket, call.key), timestamp)

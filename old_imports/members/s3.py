"""Members of 0.1.0's Buckets and Subresources. Other classes have these operations now, and answer with what is set."""

from __future__ import annotations

from old_imports.members import extension
from proxy.http.message import Response
from proxy.s3.buckets.access_logging import AccessLogging
from proxy.s3.buckets.acls import AclOperations
from proxy.s3.buckets.buckets import Buckets
from proxy.s3.buckets.notifications import Notifications
from proxy.s3.buckets.object_lock import ObjectLocks
from proxy.s3.buckets.subresources import Subresources
from proxy.s3.buckets.versioning import Versioning
from proxy.s3.call import Call
from proxy.store.listings.containers import CACHE_S
from proxy.store.store import ObjectStore


async def _run(store: ObjectStore, operation: str, call: Call) -> Response:
    if not hasattr(call, "settings"):  # a call of 0.1.0 has none
        call.settings = await store.settings(call.account, call.bucket)
    operations = {
        **Subresources(store).operations(),
        **AclOperations(store).operations(),
        **AccessLogging(store).operations(),
        **Notifications(store, CACHE_S).operations(),
        **ObjectLocks(store, CACHE_S, store.now_us).operations(),
        **Versioning(store, CACHE_S).operations(),
    }
    return await operations[operation](call)


@extension
class _Buckets(Buckets):
    async def list_versions(self, call: Call) -> Response:
        """ListObjectVersions."""
        return await _run(self._store, "ListObjectVersions", call)


@extension
class _Subresources(Subresources):
    async def get_empty(self, call: Call) -> Response:
        """The bucket's acceleration, logging, notifications, request payment or versioning, by the call's operation."""
        if not call.operation.startswith("GetBucket"):
            raise KeyError(call.operation)
        return await _run(self._store, call.operation, call)

    async def get_object_lock(self, call: Call) -> Response:
        """GetObjectLegalHold or GetObjectRetention."""
        is_hold = call.operation == "GetObjectLegalHold"
        return await _run(self._store, "GetObjectLegalHold" if is_hold else "GetObjectRetention", call)

    async def get_bucket_acl(self, call: Call) -> Response:
        """GetBucketAcl."""
        return await _run(self._store, "GetBucketAcl", call)

    async def get_object_acl(self, call: Call) -> Response:
        """GetObjectAcl."""
        return await _run(self._store, "GetObjectAcl", call)

    async def put_bucket_acl(self, call: Call) -> Response:
        """PutBucketAcl."""
        return await _run(self._store, "PutBucketAcl", call)

    async def put_object_acl(self, call: Call) -> Response:
        """PutObjectAcl."""
        return await _run(self._store, "PutObjectAcl", call)

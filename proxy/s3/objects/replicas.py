"""The receiving side of replication between Ringstead clusters (see proxy.s3.request.replicas), and a version's status.

Invariant: the other site can do nothing to a locked version that a client with its keys could not.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from proxy.access.authorization import Action
from proxy.http.message import HeaderList, Response
from proxy.s3.access import BucketAccess
from proxy.s3.call import Call, Operation
from proxy.s3.errors import S3Error, not_implemented
from proxy.s3.request.headers import object_metadata
from proxy.s3.request.imports import IMPORT
from proxy.s3.request.locks import lock_metadata
from proxy.s3.request.replicas import REPLICA_HEADER, STATUS_HEADER, ReplicaWrite, TargetState, Verb, pack_state
from proxy.store.data_format import has_format_3
from proxy.store.imported import check_replica
from proxy.store.model import Metadata, NoSuchVersion, ObjectInfo, Unavailable
from proxy.store.names import ObjectName
from proxy.store.replicas.newest import find_certainly
from proxy.store.settings import ENABLED
from proxy.store.sites.ledger import PENDING, replication_status
from proxy.store.sites.marks import REPLICA, bucket_id, data_provenance, description_of, is_outdated, stronger_locks
from proxy.store.store import ObjectStore
from proxy.store.version_names import id_of, version_name
from storage_node.timestamp import microseconds
from storage_node.wire.operations import SMALL_BYTES_MAX

CLOCK_ERROR_US: Final = 15 * 60 * 1_000_000
"""What S3 allows between two clocks."""
_WRITES: Final = frozenset(("PutObject", "CreateMultipartUpload", "CompleteMultipartUpload", "DeleteObject"))


class _Unchanged(Exception):
    """An update brings nothing new."""


class Replicas:
    """Requests with the replica header."""

    def __init__(self, store: ObjectStore, access: BucketAccess) -> None:
        self._store = store
        self._access = access

    async def receive(self, call: Call, run: Operation) -> Response:
        """Answer a request that was admitted as its ordinary operation, `run`."""
        store = self._store
        if not has_format_3(store.cluster):
            raise not_implemented(REPLICA_HEADER.decode(), "Replication needs `ringstead upgrade finish` here.")
        if call.operation == "HeadBucket":
            return await self._describe(call)
        write = ReplicaWrite.parse(call.headers[REPLICA_HEADER])
        updates = write.verb in (Verb.UPDATE, Verb.LOCKS)
        operations = {"PutObject"} if updates else _WRITES
        if call.operation not in operations or call.version is not None or IMPORT in call.headers:
            raise S3Error("InvalidRequest", f"This {call.operation} can't write a replica.")
        action = Action.REPLICATE_DELETE if call.operation == "DeleteObject" else Action.REPLICATE_OBJECT
        await self._access.admit(call.who, action, call.bucket, call.key)
        if call.settings.source:
            raise S3Error("InvalidBucketState", "The bucket can receive replicas when its migration is finished.")
        latest = max(write.data.timestamp, write.description.timestamp)
        if microseconds(latest) > store.now_us() + CLOCK_ERROR_US:
            raise S3Error("InvalidRequest", "The version's time is in the future; check the clocks of both sites.")
        target = ObjectName(call.account, call.bucket, call.key)
        store.cluster.observe(target.key, latest)  # so that a client's next write or change comes above it
        if updates:
            return await self._update(call, target, write)
        if call.settings.versioning != (ENABLED if write.verb is Verb.VERSION else ""):
            raise S3Error("InvalidBucketState", "The versioning of the target bucket has changed.")
        is_long = call.operation == "CreateMultipartUpload" or (call.body.length or 0) > SMALL_BYTES_MAX
        if write.verb is Verb.VERSION and is_long:
            await check_replica(store.containers, target, write.data.timestamp)
        return await run(call)

    async def _describe(self, call: Call) -> Response:
        settings = await self._store.settings(call.account, call.bucket)
        own = bucket_id(call.account, call.bucket, settings.created)
        state = TargetState(own, settings.versioning, settings.object_lock is not None)
        return Response(200, [(REPLICA_HEADER, pack_state(state))])

    async def _update(self, call: Call, target: ObjectName, write: ReplicaWrite) -> Response:
        store, written = self._store, write.data.timestamp
        content_type, description = object_metadata(call.headers)
        locks = lock_metadata(call.settings, call.headers, store.now_us)
        if write.verb is Verb.UPDATE:
            await self._access.admit(call.who, Action.REPLICATE_TAGS, call.bucket, call.key)
        version = id_of(written) if call.settings.versioning else None
        stored = version_name(target, written) if version else target
        found = await find_certainly(store.cluster, stored.key)
        if found.live and not found.placement.suffices(found.sources):
            raise Unavailable("too few devices have this version yet; retry")
        seen = await store.head_object(*target, raw_manifest=True, version=version)
        describes = write.verb is Verb.UPDATE and not is_outdated(write.description, seen)

        def change(info: ObjectInfo, now_us: int) -> Metadata:
            if not version and data_provenance(info).timestamp != written:
                raise NoSuchVersion("another object has replaced this one")
            if info.meta_timestamp != seen.meta_timestamp:
                raise Unavailable("the version is being changed by others; retry")
            grown = stronger_locks(info.metadata, locks, now_us)
            if not describes and not grown:
                raise _Unchanged
            replaced = description_of(info.metadata) if describes else {}
            kept = {name: value for name, value in info.metadata.items() if name not in replaced}
            return kept | (description if describes else {}) | grown

        try:
            if describes:
                touch = content_type != seen.content_type
                await store.change_held(
                    target, version, change, content_type, touch=touch, provenance=write.description
                )
            else:
                await store.change_held(target, version, change)
        except _Unchanged:
            await store.list_again(stored.key)  # the first attempt may have died before its rows
        return Response(200)


async def status_header(store: ObjectStore, call: Call, info: ObjectInfo) -> HeaderList:
    """x-amz-replication-status of a version in a bucket with rules. A replica has it among its own headers."""
    if REPLICA in info.metadata:
        return []
    status = PENDING
    with suppress(Unavailable):
        status = await replication_status(store.containers, call.settings.links, call.key, info)
    return [(STATUS_HEADER, status.encode())] if status else []

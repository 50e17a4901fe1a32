"""The receiving side of replication between Ringstead clusters (see proxy.s3.request.replicas), and a version's status.

Invariant: the other site can do nothing to a locked version that a client with its keys could not.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import Final

from proxy.access.authorization import Action, owned
from proxy.access.operations import NEEDS
from proxy.http.message import HeaderList, Response
from proxy.s3.access import BucketAccess
from proxy.s3.call import Call, Operation
from proxy.s3.errors import S3Error, not_implemented
from proxy.s3.objects.guarded_headers import permitted
from proxy.s3.replica_extras import CUSTOMER_ALGORITHM, Extras, fingerprint, unpack_extras
from proxy.s3.request.encryption import ENCRYPTION_HEADERS, encryption_headers
from proxy.s3.request.headers import object_headers, object_metadata
from proxy.s3.request.imports import IMPORT
from proxy.s3.request.locks import lock_metadata
from proxy.s3.request.replicas import (
    PERMIT,
    REFILL,
    REPLICA_HEADER,
    STATUS_HEADER,
    ReplicaWrite,
    TargetState,
    Verb,
    pack_state,
)
from proxy.store.bucket_settings.settings import ENABLED, parse
from proxy.store.data_format import has_format_3, has_format_4
from proxy.store.encryption.chunks import stored_bytes
from proxy.store.encryption.key_service import chosen
from proxy.store.exemptions import OPEN_EXPIRED, exempt
from proxy.store.imported import check_replica, find_replica
from proxy.store.model import SYMLINK, TAGGING, Metadata, NoSuchVersion, ObjectInfo, Unavailable
from proxy.store.names import ObjectName
from proxy.store.reads.dynamic_large import DLO
from proxy.store.replica_marks import (
    REPLICA,
    bucket_id,
    data_provenance,
    description_of,
    is_outdated,
    locks_of,
    stronger_locks,
)
from proxy.store.sites.ledger import PENDING, replication_status
from proxy.store.sites.refills import refill_permit
from proxy.store.sites.sync_keys import accepts
from proxy.store.store import ObjectStore
from proxy.store.version_names import NULL, id_of, parse_id
from storage_node.timestamp import microseconds
from storage_node.wire.operations import SMALL_BYTES_MAX

CLOCK_ERROR_US: Final = 15 * 60 * 1_000_000
"""What S3 allows between two clocks."""
_WRITES: Final = frozenset(("PutObject", "CreateMultipartUpload", "CompleteMultipartUpload", "DeleteObject"))
_OF_CIPHERTEXT: Final = frozenset(("PutObject", "CreateMultipartUpload", "UploadPart"))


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
        if call.operation == "HeadObject":
            question, _, rest = call.headers[REPLICA_HEADER].decode("latin-1").partition(" ")
            return await (self._permit_refill(call, rest) if question == REFILL else self._describe_object(call))
        write = ReplicaWrite.parse(call.headers[REPLICA_HEADER])
        extras = unpack_extras(write.extras, call.account) if write.extras else call.replica
        updates = write.verb in (Verb.UPDATE, Verb.LOCKS)
        operations = {"PutObject"} if updates else _WRITES if extras.ciphertext is None else _OF_CIPHERTEXT
        if call.operation not in operations or call.version is not None or IMPORT in call.headers:
            raise S3Error("InvalidRequest", f"This {call.operation} can't write a replica.")
        action = Action.REPLICATE_DELETE if call.operation == "DeleteObject" else Action.REPLICATE_OBJECT
        if owned(store, call.user, call.account, call.bucket) is None:
            await self._access.admit(call.who, action, call.bucket, call.key)
        if call.settings.source:
            raise S3Error("InvalidBucketState", "The bucket can receive replicas when its migration is finished.")
        latest = max(write.data.timestamp, write.description.timestamp)
        if microseconds(latest) > store.now_us() + CLOCK_ERROR_US:
            raise S3Error("InvalidRequest", "The version's time is in the future; check the clocks of both sites.")
        target = ObjectName(call.account, call.bucket, call.key)
        store.cluster.observe(target.key, latest)  # so that a client's next write or change comes above it
        if write.extras:
            _admit_extras(call, extras, write.verb)
        if updates:
            return await self._update(call, target, write)
        if call.settings.versioning != (ENABLED if write.verb is Verb.VERSION else ""):
            raise S3Error("InvalidBucketState", "The versioning of the target bucket has changed.")
        is_long = call.operation == "CreateMultipartUpload" or (call.body.length or 0) > SMALL_BYTES_MAX
        if write.verb is Verb.VERSION and is_long:
            await check_replica(store.containers, target, write.data.timestamp)
        return await run(call)

    async def _describe(self, call: Call) -> Response:
        info = await self._store.containers.confirmed_container(call.account, call.bucket)
        settings = parse(call.account, call.bucket, info)
        digest = call.headers[REPLICA_HEADER].partition(b" ")[2]
        accepted = not digest or accepts(info.metadata, digest)
        own = bucket_id(call.account, call.bucket, settings.created)
        state = TargetState(own, settings.versioning, settings.object_lock is not None, call.account, accepted)
        state = state._replace(takes_batches=has_format_4(self._store.cluster))  # then every proxy here knows them
        return Response(200, [(REPLICA_HEADER, pack_state(state))])

    async def _describe_object(self, call: Call) -> Response:
        """A HEAD that follows no link, lists no segments and needs no customer's key.

        The replica header of the answer has the time of the first write, the fingerprint, and the time of arrival here.
        """
        head = exempt(OPEN_EXPIRED, self._store.head_object, granted=call.settings.keeps_expired)
        info = await head(call.account, call.bucket, call.key, raw_manifest=True, version=call.version)
        headers = object_headers(replace(info, metadata=locks_of(info.metadata)), False)
        headers = await permitted(self._store, call, info, headers) + encryption_headers(info.envelope, {})
        headers.append(
            (
                REPLICA_HEADER,
                f"{id_of(data_provenance(info).timestamp)} {fingerprint(info)} {id_of(info.timestamp)}".encode(),
            )
        )
        return Response(200, [*headers, (b"content-length", b"%d" % info.size_bytes)])

    async def _permit_refill(self, call: Call, question: str) -> Response:
        """Answer another site that asks whether it may send a version again.

        Only who may write replicas can ask, because the answer tells when a version was deleted.
        """
        await self._access.admit(call.who, Action.REPLICATE_OBJECT, call.bucket, call.key)
        version, _, kind = question.partition(" ")
        if not (written := parse_id(version)):
            raise S3Error("InvalidRequest", "A refill names the timestamp of a version.")
        containers = self._store.containers
        permit = await refill_permit(containers, call.settings, call.key, written, delete_marker=kind == "marker")
        return Response(200, [(REPLICA_HEADER, f"{PERMIT} {id_of(permit)}".encode())])

    async def _update(self, call: Call, target: ObjectName, write: ReplicaWrite) -> Response:
        store, written = self._store, write.data.timestamp
        if b"if-match" in call.headers or b"if-none-match" in call.headers:  # a policy may have relied on it
            raise S3Error("InvalidRequest", "The update of a replica takes no condition.")
        content_type, description = object_metadata(call.headers)
        description.update(call.replica.items)
        locks = lock_metadata(call.settings, call.headers, store.now_us)
        if write.verb is Verb.UPDATE:
            await self._access.admit(call.who, Action.REPLICATE_TAGS, call.bucket, call.key)
        found, _ = await find_replica(store.containers, target, written)
        version = None if not call.settings.versioning else NULL if found.key == target.key else id_of(written)
        if found.live and not found.placement.suffices(found.sources):
            raise Unavailable("too few devices have this version yet; retry")
        seen = await store.head_object(*target, raw_manifest=True, version=version)
        if DLO in description and "-" in seen.etag:
            raise S3Error("InvalidRequest", "An object of several parts can't become a dynamic large object.")
        describes = write.verb is Verb.UPDATE and not is_outdated(write.description, seen)
        if describes and description.get(TAGGING) != seen.metadata.get(TAGGING):
            needs = NEEDS["PutObjectTagging" if TAGGING in description else "DeleteObjectTagging"]
            await self._access.admit(call.who, needs.action_for(version), call.bucket, call.key, None, version)

        def change(info: ObjectInfo, now_us: int) -> Metadata:
            if version in (None, NULL) and data_provenance(info).timestamp != written:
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
            await store.list_again(found.key)  # the first attempt may have died before its rows
        return Response(200)


def _admit_extras(call: Call, extras: Extras, verb: Verb) -> None:
    """Hand the extras to the operation, if they fit it. Raises InvalidRequest, CustomerKeysBlocked."""
    items, ciphertext = extras
    is_put, creates = call.operation == "PutObject", verb in (Verb.VERSION, Verb.OBJECT)
    if (
        (items and not is_put and (call.operation != "CreateMultipartUpload" or DLO in items))
        or (SYMLINK in items and not (is_put and creates and call.body.length == 0))
        or (ciphertext is not None and not creates)
    ):
        raise S3Error("InvalidRequest", f"The replica's metadata does not fit this {call.operation}.")
    if ciphertext is not None:
        headers = dict(call.headers)
        # Policies have judged these headers, so they must be true of what is stored.
        if headers.pop(CUSTOMER_ALGORITHM, b"") != b"AES256" or not ENCRYPTION_HEADERS.isdisjoint(headers):
            raise S3Error("InvalidRequest", f"Ciphertext comes with {CUSTOMER_ALGORITHM.decode()} alone.")
        fits = call.body.length == stored_bytes(ciphertext.size_bytes) and call.content_md5 is not None
        has_checksum = call.late_metadata is not None or b"x-amz-checksum-algorithm" in headers
        if has_checksum or not (fits or call.operation == "CreateMultipartUpload"):
            raise S3Error("InvalidRequest", "Ciphertext needs its exact length and Content-MD5, and no other checksum.")
        chosen(ciphertext.envelope.encryption, call.settings.encryption)
        call.headers = headers
    call.replica = extras


async def status_header(store: ObjectStore, call: Call, info: ObjectInfo) -> HeaderList:
    """x-amz-replication-status of a version in a bucket with rules. A replica has it among its own headers."""
    if REPLICA in info.metadata:
        return []
    status = PENDING
    with suppress(Unavailable):
        status = await replication_status(store.containers, call.settings.links, call.key, info)
    return [(STATUS_HEADER, status.encode())] if status else []

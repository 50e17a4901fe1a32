"""Copies of an object as it is stored, for the store's own purposes: archiving it, or making it current again.

A client's copy reads through manifests and is encrypted as its request says. This one keeps what the object is: a manifest
or a link stays one, and the encryption and the storage class stay too. Only an S3 multipart upload is copied by its bytes,
because its parts belong to one object.

Invariant: the copy has the bytes and the metadata of the very state that the caller has looked at.
"""

from __future__ import annotations

from typing import Final, Protocol

from proxy.store.model import (
    OBJECT_SIZE_BYTES_MAX,
    BodySource,
    Conditions,
    EntityTooLarge,
    Manifest,
    Metadata,
    NoSuchObject,
    ObjectInfo,
    Overwritten,
    PutObjectRequest,
    SegmentMissing,
)
from proxy.store.names import ObjectName
from proxy.store.policies.policy import Storage
from proxy.store.reads.dynamic_large import DLO
from proxy.store.reads.object_reads import Reads
from proxy.store.streams import StreamBody

_CHANGED: Final = "other requests keep writing this object; retry"


class Writer(Protocol):
    """`Writes`, or the store with its quotas and events."""

    async def put_object(
        self, account: str, container: bytes, name: bytes, body: BodySource, request: PutObjectRequest
    ) -> ObjectInfo:
        """Store an object under this name."""

    async def put_manifest(
        self,
        account: str,
        container: bytes,
        name: bytes,
        manifest: Manifest,
        etag: str,
        size_bytes: int,
        request: PutObjectRequest,
    ) -> ObjectInfo:
        """Store an object that is made of others."""


def state_of(info: ObjectInfo) -> tuple[int, int]:
    """The values that `Conditions.if_state` compares."""
    return info.timestamp, info.meta_timestamp


async def copy_exactly(
    reads: Reads,
    writer: Writer,
    source: ObjectName,
    info: ObjectInfo,
    target: ObjectName,
    metadata: Metadata,
    conditions: Conditions,
) -> ObjectInfo:
    """Copy the object or version that `info` describes (read with `raw_manifest`), with this metadata.

    Raises Overwritten if the source has changed, CustomerKeyRequired, EntityTooLarge, and as `put_object`.
    """
    try:
        opened = await reads.open_object(*source, raw_manifest=DLO in info.metadata, version=info.version or None)
    except NoSuchObject as error:
        raise Overwritten(_CHANGED) from error
    if state_of(opened.info) != state_of(info):
        raise Overwritten(_CHANGED)
    manifest = opened.info.manifest
    if manifest is not None and manifest.owned:
        if info.size_bytes > OBJECT_SIZE_BYTES_MAX:
            raise EntityTooLarge("a multipart upload of more than 5 GiB can't be copied as one object")
        metadata = {name: value for name, value in metadata.items() if not name.startswith("checksum:")}
    storage = Storage(info.storage.policy, info.storage.storage_class) if info.storage.storage_class else None
    encryption = None if info.envelope is None else info.envelope.encryption
    request = PutObjectRequest(info.content_type, metadata, conditions, encryption=encryption, storage=storage)
    if manifest is not None and not manifest.owned:
        return await writer.put_manifest(*target, manifest, info.etag, info.size_bytes, request)
    stream = await opened.begin(0, info.size_bytes)
    try:
        return await writer.put_object(*target, StreamBody(stream, info.size_bytes), request)
    except SegmentMissing as error:  # an upload's parts go only after it was replaced
        raise Overwritten(_CHANGED) from error
    finally:
        await stream.aclose()

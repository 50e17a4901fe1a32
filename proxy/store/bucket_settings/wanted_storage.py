"""Where an object's bytes should be, and whether they are there. Pure."""

from __future__ import annotations

from dataclasses import replace

from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.model import ObjectInfo
from proxy.store.policies.policy import Storage, StoragePolicy
from ring.layouts import Layout
from storage_node.wire.operations import SMALL_BYTES_MAX


def layout_for(info: ObjectInfo, policy: StoragePolicy | None) -> Layout | None:
    """The layout of the body that an object other than a manifest has under a policy. None: its record holds the bytes."""
    return policy.layout if policy is not None and info.size_bytes > SMALL_BYTES_MAX else None


def is_in_place(info: ObjectInfo, policy: StoragePolicy | None) -> bool:
    """Whether the bytes of an object other than a manifest are where this policy puts them."""
    body = info.storage.body
    return (body and body.layout) == layout_for(info, policy)


def follows_bucket(size_bytes: int, storage_class: str) -> bool:
    """Whether a conversion of its bucket concerns an object. Small ones are replicated under every policy."""
    return size_bytes > SMALL_BYTES_MAX and not storage_class


def missing_storage(info: ObjectInfo, bucket: ContainerSettings | None, *, manifest: bool) -> Storage | None:
    """What an object still has to be converted to; None if nothing. Without `bucket` only its own policy counts."""
    own = replace(info.storage, body=None)
    follows = follows_bucket(info.size_bytes, own.storage_class)
    if follows and bucket is not None and bucket.conversion and own.policy != bucket.storage_policy:
        return Storage(bucket.storage_policy)
    return None if manifest or is_in_place(info, own.policy) else own

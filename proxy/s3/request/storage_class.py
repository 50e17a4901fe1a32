"""x-amz-storage-class: a write's choice of a storage policy.

STANDARD is the bucket's policy and needs no look at the registry. REDUCED_REDUNDANCY is the bucket's policy too, unless
a policy has it: AWS and MinIO accept it without setup. Any other class has to belong to a policy. An import passes on
the class that the old server showed, so there an unknown class also means the bucket's policy.

Source: API_PutObject, API_CopyObject and API_CreateMultipartUpload of the Amazon S3 API Reference.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from proxy.s3.errors import S3Error
from proxy.s3.request.headers import STORAGE_CLASS
from proxy.s3.request.imports import IMPORT
from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.data_format import has_format_3
from proxy.store.model import NoSuchPolicy
from proxy.store.policies.policy import STANDARD, Storage
from proxy.store.storage_classes.policy_table import STORAGE_CLASSES
from proxy.store.store import ObjectStore

_REDUCED: Final = "REDUCED_REDUNDANCY"


async def requested_storage(
    store: ObjectStore, bucket: ContainerSettings, headers: Mapping[bytes, bytes]
) -> Storage | None:
    """The policy and class that a write asks for; None for the bucket's. Raises InvalidStorageClass, Unavailable."""
    value = headers.get(STORAGE_CLASS)
    if value is None or (name := value.decode("latin-1")) == STANDARD:
        return None
    if IMPORT in headers:
        return await imported_storage(store, bucket, name)
    if name == _REDUCED and (storage := await imported_storage(store, bucket, name)):
        return storage
    if name in STORAGE_CLASSES:
        with suppress(NoSuchPolicy):
            return Storage(await store.policies.choose(lambda table: table.for_class(name)), name)
    known = ", ".join([STANDARD, *(await store.policies.table_or_empty()).classes])
    message = f"The storage class that you specified is not valid. This cluster has: {known}."
    raise S3Error("InvalidStorageClass", message, fields=(("StorageClassRequested", name),))


async def imported_storage(store: ObjectStore, bucket: ContainerSettings, storage_class: str) -> Storage | None:
    """How to store an object that has this class on another server; None: by the bucket's policy. Raises Unavailable."""
    if storage_class not in STORAGE_CLASSES:
        return None
    table = await store.policies.table()
    if storage_class in table.classes:
        return Storage(table.for_class(storage_class), storage_class)
    return (
        Storage(bucket.storage_policy, _REDUCED) if storage_class == _REDUCED and has_format_3(store.cluster) else None
    )

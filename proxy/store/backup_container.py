"""The container of server backups. The controller fills it; commands replicate it and restore its settings."""

from __future__ import annotations

from typing import Final

from proxy.store.bucket_settings import object_lock
from proxy.store.bucket_settings.settings import ENABLED, VERSIONING
from proxy.store.names import RESERVED_ACCOUNT
from proxy.store.store import ObjectStore

CONTAINER: Final = b"server-backups"
_SETTINGS: Final = {
    VERSIONING: ENABLED,
    object_lock.OBJECT_LOCK: object_lock.pack_bucket_lock(object_lock.BucketLock()),
}


async def create_backup_container(store: ObjectStore) -> None:
    """A container that exists keeps its other settings. Raises StoreError."""
    await store.create_account(RESERVED_ACCOUNT, {})
    await store.create_container(RESERVED_ACCOUNT, CONTAINER, _SETTINGS)

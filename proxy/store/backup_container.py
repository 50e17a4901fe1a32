"""The container of server backups. The controller fills it; commands replicate it and restore its settings."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from proxy.store.bucket_settings import object_lock
from proxy.store.bucket_settings.settings import ENABLED, VERSIONING
from proxy.store.bucket_settings.site_rules import Link
from proxy.store.model import Metadata, NoSuchContainer, ObjectInfo, Unavailable
from proxy.store.names import RESERVED_ACCOUNT, ObjectName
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


async def backup_links(store: ObjectStore) -> tuple[Link, ...]:
    """Return the links by which server backups are replicated. Raises StoreError."""
    with suppress(NoSuchContainer):
        return (await store.settings(RESERVED_ACCOUNT, CONTAINER)).links
    return ()


async def extend_lock(store: ObjectStore, target: ObjectName, until_s: float) -> None:
    """Lock an object in compliance mode at least until then. Raises NoSuchObject, Unavailable."""

    def extended(info: ObjectInfo, _now_us: int) -> Metadata:
        return {**info.metadata, **lock_metadata(info, until_s)}

    require_certain(await store.change_held(target, None, extended))


def lock_metadata(before: ObjectInfo | None, until_s: float) -> Metadata:
    """Return the metadata that locks a new version until then, and for as long as the one before it."""
    present = None if before is None else object_lock.retention_of(before.metadata)
    until_us = max(int(until_s * 1e6), present.until_us if present else 0)
    retention = object_lock.Retention(object_lock.COMPLIANCE, until_us)
    return {object_lock.RETENTION: object_lock.pack_retention(retention)} if until_us else {}


def require_certain(info: ObjectInfo) -> ObjectInfo:
    """Return an answer that a majority of the primaries gave. Raises Unavailable for any other."""
    if info.consistency.degraded:
        raise Unavailable("too few of the devices that hold a part of the backup answer")
    return info

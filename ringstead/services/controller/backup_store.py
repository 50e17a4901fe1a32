"""Backups as objects of the store (`scheduler.backups.store.BackupStore`).

They are in a container of the reserved account, which no client can reach. It keeps versions and has object lock, so the
storage nodes themselves refuse to delete a locked backup, whatever the controller's database says.

Each block gets the storage policy that is the cluster's default when it is written, because the container may be older
than all policies.

Invariants:
- An answer that no majority of the primaries gave is an error. Only restores may read from fewer.
- Each write makes a new version, and each deletion names one. A deletion that failed or stalled, and takes effect later,
  therefore cannot remove what was written after it.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Final

import trio

from proxy.store.backup_container import CONTAINER as CONTAINER
from proxy.store.backup_container import create_backup_container, extend_lock, lock_metadata, require_certain
from proxy.store.backup_encryption import BackupEncryption
from proxy.store.cache import Cache
from proxy.store.model import (
    Conditions,
    ListedObject,
    ListQuery,
    NoSuchContainer,
    NoSuchObject,
    ObjectLocked,
    PutObjectRequest,
    StoreError,
    Unavailable,
)
from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from proxy.store.policies.policy import Storage
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesBody
from scheduler.backups.errors import Missing, MissingKey
from scheduler.backups.sealing import PLAIN, BackupKey
from scheduler.drivers.hypervisor import Refused, TryAgain
from storage_node.wire.codec import ROUTES
from storage_node.wire.operations import GetNewest

COPIES_CHECKED_S: Final = 300.0


class StoreBackups:
    """The backups of one cluster. `settle_default` runs before a key is chosen, and raises StoreError."""

    def __init__(self, store: ObjectStore, settle_default: Callable[[], Awaitable[None]] | None = None) -> None:
        self._store = store
        self._settle_default = settle_default
        self._created = False
        self._encryption = BackupEncryption(store)
        self._keys = {PLAIN.id: PLAIN}
        self._stored_copies = Cache[None](store.cluster.monotonic, COPIES_CHECKED_S)
        self._locked_until_s: dict[str, float] = {}
        self._locking = trio.Lock()

    @asynccontextmanager
    async def _object(self, name: str, *, create: bool = True) -> AsyncIterator[ObjectName]:
        """Give the store's name for a backup's object, creating the container if asked. The store's errors become TryAgain.

        Raises Refused while a node is not upgraded.
        """
        for replica in self._store.cluster.replicas.values():
            if replica.client.connected and replica.client.version < ROUTES[GetNewest].since:
                raise Refused(
                    f"backups work once all nodes are upgraded; {replica.device.node} is not yet (ringstead upgrade finish)"
                )
        with _explained():
            if create and not self._created:
                await create_backup_container(self._store)
                self._created = True
            yield ObjectName(RESERVED_ACCOUNT, CONTAINER, name.encode())

    async def put(self, name: str, data: bytes, *, locked_until_s: float = 0.0, only_new: bool = False) -> None:
        async with self._object(name) as target:
            before = None
            with suppress(NoSuchObject):
                before = require_certain(await self._store.head_object(*target))
            request = PutObjectRequest(
                metadata=lock_metadata(before, locked_until_s),
                conditions=Conditions(if_none_match=("*",) if only_new else ()),
                storage=Storage((await self._store.policies.table_or_empty()).default),
            )
            written = require_certain(await self._store.put_object(*target, BytesBody(data), request))
            if before is not None and before.version != written.version:
                with suppress(StoreError):  # it is locked, or goes together with the new one
                    await self._store.delete_object(*target, version=before.version)

    async def get(self, name: str, *, certain: bool = True) -> bytes | None:
        async with self._object(name, create=certain) as target:
            with suppress(NoSuchObject, NoSuchContainer):
                info, data = await self._store.read_object(*target)
                if certain:
                    require_certain(info)
                return bytes(data)
        return None

    async def lock(self, name: str, until_s: float) -> None:
        async with self._object(name) as target:
            try:
                await extend_lock(self._store, target, until_s)
            except NoSuchObject:
                raise Missing(f"object {name} of the backup is missing") from None

    async def delete(self, name: str, confirm: Callable[[], Awaitable[None]] | None = None) -> bool:
        """See `BackupStore.delete`. All versions go: a repeated write leaves two."""
        async with self._object(name) as target:
            try:
                while True:
                    newest = require_certain(await self._store.head_object(*target))
                    if confirm is not None:
                        await confirm()
                    require_certain(await self._store.delete_object(*target, version=newest.version))
            except ObjectLocked:
                return False
            except NoSuchObject:
                # A deletion that was interrupted may have left the row.
                await self._store.versions.show_current(target)
                return True

    async def names(self, prefix: str) -> list[str]:
        return list(await self.sizes(prefix))

    async def sizes(self, prefix: str) -> dict[str, int]:
        found: dict[str, int] = {}
        marker = b""
        async with self._object(prefix) as target:
            while True:
                page = await self._store.list_objects(
                    RESERVED_ACCOUNT, CONTAINER, ListQuery(target.name, marker=marker)
                )
                if page.container.consistency.degraded:
                    raise Unavailable("too few devices answer for a complete listing")
                found |= {item.name.decode(): item.size_bytes for item in page.items if isinstance(item, ListedObject)}
                if not page.truncated:
                    return found
                marker = page.next_marker

    async def current_key(self) -> BackupKey:
        """See `BackupStore.current_key`. It also repairs the keys' copies for the recovery key, every few minutes."""
        with _explained():
            if self._settle_default is not None:
                await self._settle_default()
            secret = await self._encryption.current()
            if secret is None:
                return PLAIN
            await self._stored_copies.get(secret.id.hex(), lambda _: self._encryption.store_copies())
        return BackupKey(secret.id.hex(), secret.value)

    async def key(self, key_id: str) -> BackupKey:
        if key_id not in self._keys:
            with _explained():
                secret = await self._encryption.find(key_id)
            if secret is None:
                raise MissingKey(
                    f"this cluster lacks the backup key {key_id}; `ringstead key restore` or `backup recover` adds it"
                )
            self._keys[key_id] = BackupKey(key_id, secret.value)
        return self._keys[key_id]

    async def lock_key(self, key_id: str, until_s: float) -> None:
        """See `BackupStore.lock_key`. The public key is not stored."""
        if key_id == PLAIN.id or until_s <= self._locked_until_s.get(key_id, 0.0):
            return
        async with self._locking:  # the backups of a schedule all need the next week at once
            if until_s > self._locked_until_s.get(key_id, 0.0):
                with _explained():
                    self._locked_until_s[key_id] = await self._encryption.lock(key_id, until_s)


@contextmanager
def _explained() -> Iterator[None]:
    """Turn the store's errors into TryAgain."""
    try:
        yield
    except StoreError as error:
        raise TryAgain(f"the object store cannot serve backups: {str(error) or type(error).__name__}") from error

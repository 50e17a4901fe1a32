"""What the store asks when a container has a source: the `Source` of proxy.store.reads.object_reads.

Problem: clients should see the whole bucket from the first minute, while most of it is still on the old server.

Idea: the store asks here only for what it does not have. HEAD is passed on. A small object is stored and then read as any
other. Of a large one the wanted range is passed on, while the whole is copied in the background. A write that depends on
the old object (a condition, new tags) has it copied first. A deletion leaves a whiteout (proxy.store.imported).

Invariants:
- A version is stored only after all newer ones, so the newest that is stored here is the newest there is.
- What is stored here, plain writes and plain deletions work while the source is down.
"""

from __future__ import annotations

from typing import Final

from proxy.migration.client import SourceClient
from proxy.migration.fetching import SMALL_BYTES_MAX, Fetcher
from proxy.migration.history import SourceRow
from proxy.migration.listings import MergedListings
from proxy.migration.source_objects import OpenSourceObject, SourceObject, describe
from proxy.migration.sources import unseal
from proxy.store.bucket_settings.object_lock import check_deletion
from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.cache import remember
from proxy.store.imported import is_stored, whiteout_name
from proxy.store.listings.version_listing import VersionListing
from proxy.store.model import (
    NO_CONDITIONS,
    Conditions,
    DeleteMarker,
    ListQuery,
    NoSuchObject,
    NoSuchVersion,
    ObjectInfo,
    ObjectListing,
    SourceUnavailable,
)
from proxy.store.names import ObjectName
from proxy.store.reads.conditions import check_write
from proxy.store.reads.object_reads import OpenObject
from proxy.store.replicas.locking import hold_object
from proxy.store.store import ObjectStore
from proxy.store.version_names import NULL, is_version, own_name, stored_name, version_id
from ringstead_common.cluster_keys import ClusterKeys

_UNKNOWN: Final = ObjectInfo(0, 0, 0, "", "", {})
"""What was deleted while the source could not say what it has."""


class ReadThrough:
    """The sources of all containers, for one proxy. The methods are described in `Source`."""

    def __init__(self, store: ObjectStore, cluster_key: bytes | ClusterKeys) -> None:
        self._store = store
        self._cluster_key = cluster_key
        self._fetcher = Fetcher(store)
        self._clients: dict[tuple[str, bytes, str], SourceClient] = {}

    async def head(self, target: ObjectName, version: str | None) -> ObjectInfo:
        """Describe what is not stored here."""
        found, _ = await self._find_data(target, version)
        return found.info

    async def open(self, target: ObjectName, version: str | None) -> OpenObject:
        """Open what is not stored here."""
        found, newer = await self._find_data(target, version)
        if newer:
            return OpenSourceObject(found)
        if found.info.size_bytes > SMALL_BYTES_MAX:
            self._fetcher.start(found)
            return OpenSourceObject(found)
        try:
            stored = await self._fetcher.fetch(found)
        except SourceUnavailable:
            stored = False  # the client can have it even if the store cannot take it now
        return await self._store.open_object(*target, version=version) if stored else OpenSourceObject(found)

    async def fetch(self, target: ObjectName, version: str | None, conditions: Conditions) -> None:
        """Store an object here if only the source has it."""
        if await self._is_here(target, version):
            return
        try:
            found, newer = await self._find_data(target, version)
        except NoSuchObject:
            return
        check_write(conditions, found.info)
        for row in newer:
            if not await self._is_here(target, row.new_id):
                await self._fetcher.fetch(await describe(found.client, target, row))
        await self._fetcher.fetch(found)

    async def before_expiry(self, stored: ObjectName) -> None:
        """Hide the source's object. It is copied first, so that it stays if the write that follows fails."""
        if is_version(stored):
            await hide(self._store, own_name(stored), version_id(stored))
        else:
            await self.fetch(stored, None, NO_CONDITIONS)
            await hide(self._store, stored)

    async def delete(
        self, target: ObjectName, version: str | None, conditions: Conditions, bypass: bool
    ) -> ObjectInfo | None:
        """Hide the source's object; what it was, or None if the store has to delete too."""
        versioned = self._settings(target).versioning
        if version not in (None, NULL):
            return await self._delete_version(target, version, conditions, bypass) if versioned else None
        if conditions:
            await self.fetch(target, version, conditions)
        if versioned or conditions or await self._is_here(target, None):
            await hide(self._store, target)
            return None
        try:
            info = await self.head(target, None)
        except SourceUnavailable:
            info = _UNKNOWN
        await hide(self._store, target)
        # A copy that holds the object's lock may have missed the whiteout. Devices order this tombstone after it.
        result, _ = await self._store.commits.delete(target, self._store.cluster.place(target.key))
        await self._store.leftover_segments.after(target.key, None, result)
        return info

    async def list_objects(self, account: str, container: bytes, query: ListQuery) -> ObjectListing:
        """A page of the objects on both servers."""
        return await self.listings(await self._store.settings(account, container)).objects(query)

    async def list_versions(
        self, account: str, container: bytes, query: ListQuery, version_marker: str
    ) -> VersionListing:
        """A page of the versions on both servers."""
        return await self.listings(await self._store.settings(account, container)).versions(query, version_marker)

    def listings(self, settings: ContainerSettings) -> MergedListings:
        """The listings of a container that has a source."""
        return MergedListings(self._store, settings, self._client(settings))

    async def _delete_version(
        self, target: ObjectName, version: str, conditions: Conditions, bypass: bool
    ) -> ObjectInfo | None:
        if await self._is_here(target, version):
            await hide(self._store, target, version)  # without effect if a lock keeps the version
            return None
        found, _ = await self._find(target, version)
        check_write(conditions, found.info)
        check_deletion(found.info.metadata, self._store.now_us(), bypass=bypass)
        await hide(self._store, target, version)
        # Wait for a copy that holds the object's lock: it may have missed the whiteout.
        await (await hold_object(self._store.cluster, target.key, None)).release()
        return None if await self._is_here(target, version) else found.info

    async def _find_data(self, target: ObjectName, version: str | None) -> tuple[SourceObject, list[SourceRow]]:
        found, newer = await self._find(target, version)
        if found.info.delete_marker:
            raise DeleteMarker(found.info, by_id=version is not None)
        return found, newer

    async def _find(self, target: ObjectName, version: str | None) -> tuple[SourceObject, list[SourceRow]]:
        """What the source has and no client deleted, and the versions that are newer. Raises NoSuchObject."""
        settings = self._settings(target)
        client = self._client(settings)
        if settings.versioning:
            history = await self.listings(settings).undeleted(await client.history(target.name))
            for index, row in enumerate(history):
                if version in (None, row.new_id):
                    return await describe(client, target, row), history[:index]
        elif version in (None, NULL) and not await is_stored(self._store.containers, whiteout_name(target)):
            return await describe(client, target), []
        raise NoSuchVersion("the object has no such version") if version else NoSuchObject("the object does not exist")

    async def _is_here(self, target: ObjectName, version: str | None) -> bool:
        if version is None and self._settings(target).versioning:
            return (await self._store.versions.newest(target)).live
        stored = stored_name(target, version or NULL)
        return stored is not None and await is_stored(self._store.containers, stored)

    def _settings(self, target: ObjectName) -> ContainerSettings:
        return self._store.containers.last_settings(target)

    def _client(self, settings: ContainerSettings) -> SourceClient:
        if not settings.source:
            raise SourceUnavailable("the migration has just ended; retry")
        name = settings.account, settings.container, settings.source
        if name not in self._clients:
            source = unseal(settings.source, self._cluster_key, settings.account, settings.container)
            remember(self._clients, name, SourceClient(source, self._store.now_us))
        return self._clients[name]


async def hide(store: ObjectStore, target: ObjectName, version: str = "") -> None:
    """Write the whiteout of an object or a version. The object's comes first: readers look for others only if it exists."""
    await store.commits.put_record(whiteout_name(target), b"")
    if version:
        await store.commits.put_record(whiteout_name(target, version), b"")

"""What surrounds every write of an object: quotas before it, events after it.

Both dialects, the daemons and the services write through here, so none of them can forget either.

A write begins under settings that are confirmed for a few seconds (proxy.store.listings.containers). If they expire or are
recalled meanwhile, it is checked against the present settings before it is acknowledged, and fails if it missed a change.
The client's retry obeys.

Invariants:
- No write is acknowledged that ignores versioning, encryption or retention that was set more than `CACHE_S` earlier, or
  whose recall has returned.
- A container without a quota or notifications pays a few dictionary look-ups.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from functools import partial
from typing import Final

from proxy.store.bucket_settings.quota_limits import Quota
from proxy.store.bucket_settings.settings import ContainerSettings, missed_setting
from proxy.store.cache import remember
from proxy.store.events.publisher import Publisher
from proxy.store.exemptions import BEYOND_PROJECT_QUOTA
from proxy.store.imported import is_stored
from proxy.store.listings.accounts import Accounts
from proxy.store.listings.containers import Containers
from proxy.store.model import (
    NO_CONDITIONS,
    BodySource,
    Conditions,
    Manifest,
    Metadata,
    NoSuchObject,
    NoSuchVersion,
    ObjectInfo,
    PutObjectRequest,
    Unavailable,
)
from proxy.store.names import ObjectName, internal
from proxy.store.quotas.ledger import Ledger
from proxy.store.quotas.reservation import MeteredBody, Reservation
from proxy.store.quotas.usage import Usage
from proxy.store.reads.object_reads import Reads
from proxy.store.storage_classes.policy_table import name_of
from proxy.store.upload_names import parts_container
from proxy.store.version_names import NULL
from proxy.store.writes.archives import Archives
from proxy.store.writes.object_writes import Writes
from storage_node.timestamp import wall_clock_us

_PARTS: Final = parts_container(b"")


class Admission:
    """The methods of `Writes`, which also raise QuotaExceeded."""

    def __init__(
        self,
        accounts: Accounts,
        containers: Containers,
        reads: Reads,
        writes: Writes,
        events: Publisher,
        now_us: Callable[[], int] = wall_clock_us,
    ) -> None:
        self._accounts = accounts
        self._containers = containers
        self._reads = reads
        self._writes = writes
        self._events = events
        self.archives = Archives(containers, reads, writes, events, now_us)
        self._ledgers: dict[tuple[str, bytes, str], Ledger] = {}

    async def put_object(
        self, account: str, container: bytes, name: bytes, body: BodySource, request: PutObjectRequest
    ) -> ObjectInfo:
        """Store an object. A part of an upload counts towards its bucket's bytes."""
        bucket = container.removeprefix(_PARTS)
        if internal(bucket):
            return await self._writes.put_object(account, container, name, body, request)
        settings = self._containers.cached_settings(account, bucket) or await self._settings(account, bucket)
        lease = self._containers.lease(account, bucket)
        if settings.archive is not None and bucket == container and not request.conditions.archived:
            request = self.archives.keeping(ObjectName(account, container, name), settings.archive.container, request)
        if settings.quota is None and account not in self._accounts.quotas:
            info = await self._writes.put_object(account, container, name, body, request)
        else:
            with closing(self._reservation(settings, ObjectName(account, container, name), request)) as reservation:
                await reservation.add(Usage(body.length or 0, int(bucket == container)))
                metered = MeteredBody(body, reservation) if body.length is None else body
                info = await self._writes.put_object(account, container, name, metered, request)
        if container in self._containers.watched and _is_news(request.conditions):
            await self._events.written(ObjectName(account, container, name), info, created=True)
        if self._containers.has_lapsed(lease) and bucket == container:
            await self._check_settings(settings, info)
        return info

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
        """Store an object that is made of others. The bytes of its own parts were admitted before."""
        target = ObjectName(account, container, name)
        settings = await self._settings(account, container)
        lease = self._containers.lease(account, container)
        if settings.archive is not None and not request.conditions.archived:
            request = self.archives.keeping(target, settings.archive.container, request)
        with closing(self._reservation(settings, target, request)) as reservation:
            await reservation.add(Usage(0 if manifest.owned else size_bytes, 1))
            info = await self._writes.put_manifest(*target, manifest, etag, size_bytes, request)
        if _is_news(request.conditions):
            await self._events.written(target, info, created=True)
        if self._containers.has_lapsed(lease):
            await self._check_settings(settings, info)
        return info

    async def update_object(
        self,
        account: str,
        container: bytes,
        name: bytes,
        metadata: Metadata,
        content_type: str | None,
        version: str | None = None,
        *,
        only: str = "",
        if_timestamp: int = 0,
    ) -> ObjectInfo:
        """Replace an object's metadata."""
        info = await self._writes.update_object(
            account, container, name, metadata, content_type, version, only=only, if_timestamp=if_timestamp
        )
        await self._events.written(ObjectName(account, container, name), info, created=False)
        return info

    async def delete_object(
        self,
        account: str,
        container: bytes,
        name: bytes,
        conditions: Conditions = NO_CONDITIONS,
        version: str | None = None,
        *,
        bypass: bool = False,
    ) -> ObjectInfo:
        """Delete an object or a version. A repeated deletion repeats the event, which the first may not have queued."""
        settings = None if internal(container) or version is not None else await self._settings(account, container)
        lease = self._containers.lease(account, container)
        stamp = self._containers.cluster.clock.stamp
        begun = stamp() if container in self._containers.watched else 0
        if version == NULL and not internal(container) and (await self._settings(account, container)).archive:
            conditions = replace(conditions, archived=True)  # for good, as with any version's id
        try:
            if settings is not None and settings.archive is not None and not conditions.archived:
                target = ObjectName(account, container, name)
                info = await self.archives.delete(target, settings.archive.container, conditions)
            else:
                info = await self._writes.delete_object(account, container, name, conditions, version, bypass=bypass)
        except NoSuchObject as gone:
            if begun and (gone.deleted_timestamp or isinstance(gone, NoSuchVersion)):
                target = ObjectName(account, container, name)
                await self._events.removed(target, gone.deleted_timestamp or begun, version or "")
            raise
        if container in self._containers.watched and _is_news(conditions):
            marker = info.delete_marker and version is None
            timestamp = info.timestamp if marker else max(begun or stamp(), info.timestamp + 1)
            await self._events.removed(ObjectName(account, container, name), timestamp, info.version, marker=marker)
        if settings is not None and self._containers.has_lapsed(lease):
            await self._check_settings(settings, info, deletion=True)
        return info

    async def _settings(self, account: str, container: bytes) -> ContainerSettings:
        containers = self._containers
        return containers.cached_settings(account, container) or await containers.settings(account, container)

    async def _check_settings(self, before: ContainerSettings, written: ObjectInfo, *, deletion: bool = False) -> None:
        """Raise Unavailable if a write that began under `before` does not obey the present settings."""
        now = await self._settings(before.account, before.container)
        if self._containers.cached_settings(before.account, before.container) is None:
            raise Unavailable("the container's settings could not be confirmed in time; retry")
        if missed := missed_setting(before, now, written, deletion=deletion):
            raise Unavailable(f"the container's {missed} was changed during this request; retry")

    def _reservation(self, settings: ContainerSettings, target: ObjectName, request: PutObjectRequest) -> Reservation:
        """A write with a storage class must fit the quota of that class's policy as well as that of its bucket's."""
        account = settings.account
        limits = {(account, settings.container, ""): settings.quota}
        if not BEYOND_PROJECT_QUOTA.get():
            limits[account, b"", ""] = self._accounts.quotas.get(account)
            if by_policy := self._accounts.policy_quotas.get(account):
                of_class = request.storage.policy if request.storage is not None else None
                for policy in (settings.storage_policy, of_class or settings.storage_policy):
                    name = name_of(policy).lower()
                    limits[account, b"", name] = by_policy.get(name)
        quotas = []
        for scope, quota in limits.items():
            if quota is not None and quota != Quota():
                if scope not in self._ledgers:
                    remember(self._ledgers, scope, Ledger(self._containers, *scope))
                quotas.append((self._ledgers[scope], quota))
        return Reservation(quotas, partial(self._replaced, settings, target))

    async def _replaced(self, settings: ContainerSettings, target: ObjectName) -> Usage:
        """The room that overwriting an object frees."""
        kept = settings.versioning or settings.archive is not None
        if kept or (settings.source and not await is_stored(self._containers, target)):
            return Usage()
        try:
            return Usage((await self._reads.head_object(*target, raw_manifest=True)).size_bytes, 1)
        except NoSuchObject:
            return Usage()


def _is_news(conditions: Conditions) -> bool:
    """Whether a write causes notifications: a replica does, as at AWS, and an import does not."""
    return conditions.imported is None or conditions.replica is not None

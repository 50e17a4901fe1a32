"""The engine's `Repositories`, on the store.

A repository is a marked bucket as a stack has it (`buckets/lifetime.py`), with the item REPOSITORY from its creation on. A
replica is an ordinary bucket of the project, and is only read.

Invariants:
- Unless an administrator gives it up, a purge begins only if the record and the bucket both say that the instance was
  deleted, and if by a majority's time the retention has passed since that deletion and since the last moment.
- A purge that has begun is noted in the bucket's settings, because the description is among the first things to go.
- A longer lifecycle rule is written before its description, and a shorter one after it. `moments` repairs a short one.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Final, NamedTuple

import trio

from proxy.identity.project_buckets import list_buckets, possible_owners
from proxy.identity.users import RepositoryGrant
from proxy.s3.views import view_path
from proxy.store.bucket_settings.lifecycle import LIFECYCLE, pack, unpack
from proxy.store.bucket_settings.settings import ENABLED, REPOSITORY, VERSIONING
from proxy.store.bucket_settings.site_rules import REPLICATION
from proxy.store.cache import remember
from proxy.store.listings.version_listing import ListedVersion, list_versions
from proxy.store.listings.views import TIME_US_MAX
from proxy.store.model import NO_CONDITIONS, ListQuery, Metadata, NoSuchContainer, NoSuchObject, PutObjectRequest
from proxy.store.names import ObjectName
from proxy.store.replica_marks import bucket_id
from proxy.store.streams import BytesBody
from ringstead.services.controller.buckets import lifetime
from ringstead.services.controller.buckets.client import Client, refusals
from ringstead.services.controller.buckets.service import StoreBuckets
from ringstead.services.controller.repositories.description import (
    DAY_S,
    PURGING,
    Described,
    arrived_name,
    lifecycle_rules,
    merged,
    read_arrived_us,
    read_description,
    read_small,
    write_description,
)
from ringstead.services.controller.repositories.moments import Moments, StillSearching
from scheduler.errors import ErrorKind, ServiceError
from scheduler.managed_databases.guest_protocol import EXPORTS_PATH, PACKED_PIECE_BYTES_MAX, REPOSITORY_PATH
from scheduler.managed_databases.repositories import AccessKey, CheckLease, bucket_of
from scheduler.records.applications.databases import RepositoryRecord
from scheduler.requests.buckets import DeleteBucket, PutBucket

GRACE_S: Final = 3600.0
"""A moment that was shown as the earliest can be restored for so long."""
PIECES_DELETED_AT_ONCE: Final = 100


class StoreRepositories:
    """Keeps the backups of databases in buckets of the store. `Repositories` documents its methods."""

    def __init__(self, buckets: StoreBuckets) -> None:
        self._buckets = buckets
        self._moments: dict[tuple[str, str], Moments] = {}

    @contextmanager
    def _client(self, project: str, check_lease: CheckLease = trio.lowlevel.checkpoint) -> Iterator[Client]:
        """Give a client that acts in the project as an administrator. The store's errors become ServiceError."""
        with refusals():
            yield Client(self._buckets.apis, project, "controller", True, check_lease, program="database")

    async def put(self, repository: RepositoryRecord, check_lease: CheckLease) -> None:
        """Create the repository's bucket unless it exists, and store its description and the rules for its retention."""
        name = repository.bucket
        bucket = name.encode()
        wanted = repository.description
        with self._client(repository.project, check_lease) as client:
            store = client.store
            metadata = await lifetime.find(client, name)
            is_anothers = metadata is not None and not _is_own(repository, metadata)
            if repository.is_replica or is_anothers:
                if wanted.deleted_s:  # an instance can be deleted although it never got its bucket
                    return
                raise ServiceError(
                    ErrorKind.CONFLICT, f"the bucket {name} exists already, and is not for this database"
                )
            initial = {VERSIONING: ENABLED, LIFECYCLE: pack(lifecycle_rules(wanted.retention_days))}
            if lifetime.MARK not in (metadata or {}):
                request = PutBucket(name, repository.project, repository.id)
                await lifetime.put(client, request, {REPOSITORY: repository.id, **initial})
            present = metadata or initial
            stored = await read_description(store, client.account, bucket)
            described = merged(stored, wanted, client.apis.now_s())
            if described != stored:
                await check_lease()
                await _lengthen_rule(client, bucket, present, described)
                await write_description(store, client.account, bucket, described)
            settings = initial | {LIFECYCLE: pack(lifecycle_rules(described.description.retention_days))}
            if not settings.items() <= present.items():
                await check_lease()
                await store.update_container(client.account, bucket, settings)

    async def grant(self, project: str, instance_id: str, bucket: str, source: tuple[str, str] | None) -> AccessKey:
        with self._client(project) as client:
            if source:
                source_bucket, source_view = source
                grant = RepositoryGrant(bucket, f"{REPOSITORY_PATH}/", source_bucket, f"{source_view}/")
            else:
                grant = RepositoryGrant(bucket, f"{REPOSITORY_PATH}/")
            pair = await client.apis.identity.repository_keys.grant(project, instance_id, grant)
            return AccessKey(client.apis.settings.region, *pair)

    async def revoke(self, project: str, instance_id: str) -> None:
        with self._client(project) as client:
            await client.apis.identity.repository_keys.revoke(project, instance_id)

    async def moments(self, repository: RepositoryRecord) -> tuple[float, float]:
        with self._client(repository.project) as client:
            return await self._range(client, repository)

    async def view(self, repository: RepositoryRecord, moment_s: float | None) -> str:
        """Return the path in the bucket from which this moment is restored; with None, that of its present content."""
        if moment_s is None:
            return REPOSITORY_PATH
        with self._client(repository.project) as client:
            time_us = await self._view_time_us(client, repository, moment_s)
        if not time_us:
            raise ServiceError(ErrorKind.NOT_FOUND, f"the backups of {repository.name} do not have that moment")
        return f"{view_path(time_us)}/{REPOSITORY_PATH}"

    async def _view_time_us(self, client: Client, repository: RepositoryRecord, moment_s: float) -> int:
        """Return the time of the bucket's view that restores this moment; 0 if it is not restorable.

        The latest moment stays restorable even after the retention has passed.
        """
        opened = await _open(client, repository)
        if opened is None:
            return 0
        moments = self._moments_of(client, repository)
        first_s = await moments.first(opened.until_us)
        is_kept = first_s and moment_s >= max(first_s, _kept_since_s(client, opened.described) - GRACE_S)
        if not is_kept:
            is_latest = moment_s > 0 and moment_s == await moments.latest(opened.until_us)
            if not is_latest:
                return 0
        return await moments.view_time_us(moment_s, opened.until_us)

    async def put_piece(self, repository: RepositoryRecord, path: str, content: bytes) -> None:
        with self._client(repository.project) as client:
            name = await _piece_name(client, repository, path)
            await client.store.put_object(*name, BytesBody(content), PutObjectRequest("application/gzip"))

    async def read_piece(self, repository: RepositoryRecord, path: str) -> bytes:
        with self._client(repository.project) as client:
            name = await _piece_name(client, repository, path)
            content, _ = await read_small(client.store, name, PACKED_PIECE_BYTES_MAX)
        if not content:
            raise ServiceError(ErrorKind.NOT_FOUND, f"the bucket {repository.bucket} lacks a piece of the export")
        return content

    async def delete_pieces(self, repository: RepositoryRecord, name: str) -> bool:
        with self._client(repository.project) as client:
            account, bucket, prefix = await _piece_name(client, repository, f"{EXPORTS_PATH}/{name}.")
            query = ListQuery(prefix=prefix, limit=PIECES_DELETED_AT_ONCE)
            listing = await list_versions(client.store.containers, account, bucket, query, "")
            versions = [each for each in listing.items if isinstance(each, ListedVersion)]
            for each in versions:
                with suppress(NoSuchObject):
                    await client.store.delete_object(account, bucket, each.name, NO_CONDITIONS, each.version)
        return len(versions) < PIECES_DELETED_AT_ONCE

    async def _range(self, client: Client, repository: RepositoryRecord) -> tuple[float, float]:
        """Return the earliest and the latest restorable moment, or zeros. Also repair a lifecycle rule that is too short."""
        opened = await _open(client, repository)
        if opened is None:
            return 0.0, 0.0
        moments = self._moments_of(client, repository)
        if not repository.is_replica:
            await _lengthen_rule(client, repository.bucket.encode(), opened.metadata, opened.described)
        latest_s = await moments.latest(opened.until_us)
        if not latest_s:
            return 0.0, 0.0
        first_s = await moments.first(opened.until_us) or latest_s
        earliest_s = max(first_s, _kept_since_s(client, opened.described))
        return min(earliest_s, latest_s), latest_s

    def _moments_of(self, client: Client, repository: RepositoryRecord) -> Moments:
        """Return the reader of the repository's moments. It is cached, because it remembers how far it has searched."""
        place = (client.account, repository.bucket)
        if place not in self._moments:
            remember(self._moments, place, Moments(client.store, client.account, repository.bucket.encode()))
        return self._moments[place]

    async def purge(self, repository: RepositoryRecord, check_lease: CheckLease) -> bool:
        name = repository.bucket
        with self._client(repository.project, check_lease) as client:
            metadata = await lifetime.find(client, name)
            if metadata is not None and repository.is_replica:
                raise ServiceError(ErrorKind.CONFLICT, f"the bucket {name} is a replica; delete it yourself")
            if metadata is not None and not _is_own(repository, metadata):
                return True
            if metadata is not None and PURGING not in metadata:
                await self._check_due(client, repository)
                await check_lease()
                await self.give_up(repository)
            self._moments.pop((client.account, name), None)
            return await lifetime.delete(client, DeleteBucket(name, repository.project, repository.id, purge=True))

    async def give_up(self, repository: RepositoryRecord) -> None:
        with self._client(repository.project) as client:
            if _is_own(repository, await lifetime.find(client, repository.bucket) or {}):
                changes = {PURGING: "1", REPLICATION: ""}
                await client.store.update_container(client.account, repository.bucket.encode(), changes)

    async def _check_due(self, client: Client, repository: RepositoryRecord) -> None:
        """Raise ServiceError unless record and bucket both say that the instance was deleted, and the retention is over."""
        ours = repository.description
        stored = await read_description(client.store, client.account, repository.bucket.encode())
        if stored is None or not (ours.deleted_s and stored.description.deleted_s):
            raise ServiceError(
                ErrorKind.CONFLICT, f"the bucket {repository.bucket} does not say that its database was deleted"
            )
        both = merged(stored, ours, 0).description
        used_s = max(both.deleted_s, await self._moments_of(client, repository).latest(TIME_US_MAX))
        reached_us = client.store.reached_us()
        if not reached_us:
            raise ServiceError(ErrorKind.UNAVAILABLE, "too few machines tell the time")
        if reached_us / 1e6 < used_s + both.retention_days * DAY_S:
            raise ServiceError(ErrorKind.CONFLICT, f"the retention of the bucket {repository.bucket} has not ended")

    async def find(self, project: str) -> list[RepositoryRecord]:
        """Return the repositories and replicas that the buckets of a project describe; with an empty name, of all."""
        store = self._buckets.apis.store
        found = []
        with refusals():
            projects = [project] if project else await possible_owners(store)
            for bucket in await list_buckets(store, projects, prefix=bucket_of("").encode()):
                with suppress(NoSuchContainer):
                    settings = await store.settings(f"AUTH_{bucket.project}", bucket.row.name)
                    if not settings.versioning:
                        continue
                    stored = await read_description(store, settings.account, bucket.row.name)
                    if stored is None:
                        continue
                    about = stored.description
                    is_replica = not settings.repository
                    record = RepositoryRecord(
                        about.instance_id, about.name, bucket.project, bucket.name, about, 0, 0, is_replica
                    )
                    with self._client(bucket.project) as client, suppress(StillSearching):
                        earliest_s, latest_s = await self._range(client, record)
                        record = replace(record, earliest_s=earliest_s, latest_s=latest_s)
                    found.append(record)
        return found


def _is_own(repository: RepositoryRecord, metadata: Metadata) -> bool:
    """Return whether the bucket with this metadata was created for this repository."""
    return metadata.get(REPOSITORY) == repository.id


async def _piece_name(client: Client, repository: RepositoryRecord, path: str) -> ObjectName:
    """Return the name of an object below the repository's path, after checking that the bucket is the instance's own."""
    if not _is_own(repository, await lifetime.find(client, repository.bucket) or {}):
        raise ServiceError(ErrorKind.CONFLICT, f"the bucket {repository.bucket} is not this database's")
    return ObjectName(client.account, repository.bucket.encode(), f"{REPOSITORY_PATH}/{path}".encode())


class _Opened(NamedTuple):
    """A repository that can be restored from. Its bucket has all versions up to `until_us`."""

    metadata: Metadata
    described: Described
    until_us: int


async def _open(client: Client, repository: RepositoryRecord) -> _Opened | None:
    """Read a repository's bucket and description. Return None if nothing can be restored from it."""
    bucket = repository.bucket.encode()
    metadata = await lifetime.find(client, repository.bucket)
    if metadata is None or PURGING in metadata:
        return None
    if not repository.is_replica and not _is_own(repository, metadata):
        return None
    until_us = await _arrived_us(client, bucket) if repository.is_replica else TIME_US_MAX
    described = await read_description(client.store, client.account, bucket)
    return _Opened(metadata, described, until_us) if described else None


def _kept_since_s(client: Client, described: Described) -> float:
    """Return the earliest time that the retention still covers."""
    return max(client.apis.now_s() - described.description.retention_days * DAY_S, described.kept_since_s)


async def _lengthen_rule(client: Client, bucket: bytes, metadata: Metadata, described: Described) -> None:
    """Rewrite the bucket's lifecycle rules if they keep old versions for less time than the description needs."""
    rules, stored = lifecycle_rules(described.description.retention_days), unpack(metadata.get(LIFECYCLE, ""))
    if any(one.id == rules[0].id and one.noncurrent_days < rules[0].noncurrent_days for one in stored):
        await client.store.update_container(client.account, bucket, {LIFECYCLE: pack(rules)})


async def _arrived_us(client: Client, bucket: bytes) -> int:
    """Return the time up to which a replica has every version; 0 if that is not known.

    Keys are replicated in any order, so a moment can arrive before its log (see `replication`).
    """
    own_id = bucket_id(client.account, bucket, client.store.container_timestamp(client.account, bucket))
    return await read_arrived_us(client.store, arrived_name(client.account, bucket, own_id))

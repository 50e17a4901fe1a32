"""Starting, showing and finishing read-through. These need the cluster key, so only an operator can do them.

Invariants:
- Whiteouts exist before a bucket gets its source, and are removed only after no proxy uses the source any more.
- Each step can be repeated after a crash.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from typing import Final

import trio

from proxy.concurrency import for_each
from proxy.identity.identity import Identity
from proxy.identity.users import IdentityError
from proxy.migration.client import SourceClient
from proxy.migration.read_through import ReadThrough, hide
from proxy.migration.sources import NONCE_BYTES, SourceBucket, seal, unseal
from proxy.s3.buckets.versioning import check_devices
from proxy.s3.errors import S3Error
from proxy.store.bucket_settings.settings import MIGRATED, SOURCE, ContainerSettings
from proxy.store.imported import whiteouts_container
from proxy.store.listings.containers import CACHE_S
from proxy.store.model import ListedContainer, ListedObject, ListQuery, NoSuchAccount, NoSuchContainer, NoSuchObject
from proxy.store.names import ObjectName
from proxy.store.store import ObjectStore
from ringstead.commands.access import open_cluster
from ringstead.commands.imports.survey import BucketPlan
from ringstead.commands.imports.workers import show
from ringstead.commands.output import count_text
from ringstead.errors import ClusterDown, RingsteadError, UsageError
from ringstead.settings.cluster_key import cluster_keys
from ringstead.settings.config import ProxyConfig
from ringstead_common.cluster_keys import ClusterKeys

_CONCURRENCY: Final = 16
_PROGRESS_NAMES: Final = 1000


class Migrations:
    """The buckets of a cluster that read through. Methods raise RingsteadError, StoreError."""

    def __init__(self, store: ObjectStore, cluster_key: bytes | ClusterKeys) -> None:
        self._store = store
        self._key = cluster_key
        self._identity = Identity(store, cluster_key)

    async def check(self, access_key: str) -> str:
        """The account of whoever imports, if this cluster can read through for them."""
        try:
            check_devices(self._store)
            user, _ = await self._identity.by_access_key(access_key)
        except S3Error as error:
            raise UsageError(
                "--read-through works once all nodes are upgraded (see `ringstead upgrade finish`)"
            ) from error
        except IdentityError as error:
            raise UsageError("the keys in --to do not belong to the cluster in --data or --config") from error
        return user.account

    async def start(self, account: str, server: SourceBucket, plans: Sequence[BucketPlan]) -> None:
        """Give buckets their source on that server, or new keys for it; returns when every proxy uses them."""
        for plan in plans:
            source = replace(server, bucket=plan.pair.source, keep_locks=plan.locked)
            bucket = plan.pair.target.encode()
            await SourceClient(source, self._store.now_us).page({"max-keys": "1"}, versions=plan.versioned)
            await self._store.create_container(account, whiteouts_container(bucket), {})
            for key, version in plan.deleted:
                await hide(self._store, ObjectName(account, bucket, key.encode()), version)
            sealed = seal(source, self._key, account, bucket, os.urandom(NONCE_BYTES))
            await self._store.update_container(account, bucket, {SOURCE: sealed})
        await trio.sleep(CACHE_S)

    async def buckets(self) -> list[ContainerSettings]:
        """All buckets that have a source or had one."""
        found = []
        for account in sorted({user.account for user in await self._identity.list_users()}):
            marker = b""
            with suppress(NoSuchAccount):
                while items := (await self._store.list_containers(account, ListQuery(marker=marker))).items:
                    for item in items:
                        assert isinstance(item, ListedContainer)
                        marker = item.name
                        with suppress(NoSuchContainer):
                            found.append(await self._store.settings(account, item.name))
        return [settings for settings in found if settings.source or settings.migrated]

    def source_url(self, settings: ContainerSettings) -> str:
        """Return the URL that a bucket reads from; empty if its migration is finished."""
        if not settings.source:
            return ""
        source = unseal(settings.source, self._key, settings.account, settings.container)
        return f"{source.url}/{source.bucket}"

    async def finish(self, names: Sequence[str], force: bool) -> None:
        """Take the source from these buckets, if nothing is left there."""
        chosen = [settings for settings in await self.buckets() if settings.container.decode() in names]
        if unknown := sorted(set(names) - {settings.container.decode() for settings in chosen}):
            raise UsageError(f"no bucket {unknown[0]!r} reads through; `ringstead import status` lists those that do")
        for settings in chosen:
            if settings.source and not force and (missing := await self._count_missing(settings)):
                what = count_text(missing, "version" if settings.versioning else "object")
                raise RingsteadError(
                    f"{settings.container.decode()} lacks {what}"
                    " of the old server; run the import again, or give up what is missing with --force"
                )
        for settings in chosen:
            await self._store.update_container(settings.account, settings.container, {SOURCE: "", MIGRATED: "1"})
        await trio.sleep(CACHE_S)
        for settings in chosen:
            with suppress(NoSuchContainer):
                await self._drop(settings.account, whiteouts_container(settings.container))

    async def _count_missing(self, settings: ContainerSettings) -> int:
        def progress(count: int) -> None:
            if not count % _PROGRESS_NAMES:
                show(f"comparing {settings.container.decode()}: {count:,} names")

        try:
            return await ReadThrough(self._store, self._key).listings(settings).count_missing(progress)
        finally:
            show("")

    async def _drop(self, account: str, container: bytes) -> None:
        async def delete(name: bytes) -> None:
            with suppress(NoSuchObject):
                await self._store.delete_object(account, container, name)

        marker = b""
        while (page := await self._store.list_objects(account, container, ListQuery(marker=marker))).items:
            show(f"removing {page.container.object_count:,} records of deletions")
            await for_each([item.name for item in page.items if isinstance(item, ListedObject)], delete, _CONCURRENCY)
            marker = page.next_marker
        show("")
        await self._store.delete_container(account, container)


@asynccontextmanager
async def open_migrations(config: ProxyConfig) -> AsyncIterator[Migrations]:
    """Connect to a running cluster, and yield its read-through migrations. Raises ClusterDown."""
    async with open_cluster(config) as cluster:
        if not any(replica.reachable for replica in cluster.replicas.values()):
            raise ClusterDown("no device answers; is the cluster running? (`ringstead up`)")
        yield Migrations(ObjectStore(cluster), cluster_keys(config.cluster_key_file))

"""Bugs for the area `uploads` to find. Each deletes parts on less evidence than the product asks for."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import Any
from unittest.mock import patch

import trio

from proxy.s3.buckets.buckets import Buckets
from proxy.s3.objects.upload_store import Upload, UploadStore
from proxy.store.listings.containers import Containers
from proxy.store.model import ListQuery, NoSuchContainer, NoSuchObject, Unavailable
from proxy.store.names import ObjectName
from proxy.store.replicas.newest import Version, find_version
from proxy.store.upload_names import parts_container
from proxy.store.version_names import versions_container
from proxy.store.writes import leftover_segments, part_owners
from proxy.store.writes.object_commits import Commits
from proxy.store.writes.part_owners import PartOwners, certain_rows
from storage_node.timestamp import TIMESTAMP_MAX


async def _drop_parts(uploads: UploadStore, account: str, bucket: bytes) -> None:
    with suppress(NoSuchContainer):
        page = await uploads._store.list_objects(account, parts_container(bucket), ListQuery())
        await uploads.drop_parts(account, bucket, [item.name for item in page.items])


@contextmanager
def creation_drops_parts() -> Iterator[None]:
    """A CreateBucket that has created the container ends by deleting all parts under the bucket's name."""
    create_bucket, create_container, created = Buckets.create_bucket, Containers.create_container, set()

    async def note(self: Containers, account: str, container: bytes, metadata: Any) -> bool:
        created.add((trio.lowlevel.current_task(), container))
        return await create_container(self, account, container, metadata)

    async def create(self: Buckets, call: Any) -> Any:
        response = await create_bucket(self, call)
        if (trio.lowlevel.current_task(), call.bucket) in created:
            await _drop_parts(self._uploads, call.account, call.bucket)
        return response

    with patch.object(Buckets, "create_bucket", create), patch.object(Containers, "create_container", note):
        yield


def deletion_drops_parts() -> AbstractContextManager[object]:
    """DeleteBucket ends by deleting all parts under the bucket's name."""
    drop_all = UploadStore.drop_all

    async def drop(self: UploadStore, account: str, bucket: bytes, take: Any) -> None:
        if getattr(take, "__module__", "") == Buckets.__module__:  # not for the aborter
            await _drop_parts(self, account, bucket)
        await drop_all(self, account, bucket, take)

    return patch.object(UploadStore, "drop_all", drop)


def abort_asks_a_majority() -> AbstractContextManager[object]:
    """An abort deletes the parts that a majority's manifests do not name."""

    async def finish(self: UploadStore, claimed: Upload) -> bool:
        attempts, used = await self.attempts(claimed), await self.parts_in_use(claimed)
        ended = await self.end(claimed)
        if ended:
            await self.drop_parts(
                claimed.account, claimed.bucket, [one.name for one in attempts if one.name not in used]
            )
        return ended

    return patch.object(UploadStore, "finish", finish)


def completion_is_not_fenced() -> AbstractContextManager[object]:
    """A completion writes its manifest without a lock, whether or not it still has its claim."""

    async def unchecked(self: Commits, target: Any, manifest: bytes, meta: bytes, conditions: Any, _: Any) -> Any:
        return await self.put_bytes(target, manifest, meta, conditions, manifest=True)

    return patch.object(Commits, "put_confirmed", unchecked)


def late_part_asks_the_newest_version() -> AbstractContextManager[object]:
    """A part whose upload has ended is deleted unless the key's newest version names it."""

    async def settle_part(self: UploadStore, upload: Upload, part: bytes) -> bool:
        if await self.find(upload.account, upload.bucket, upload.key, upload.upload_id):
            return True
        with suppress(NoSuchObject):
            manifest = (await self._store.head_object(*upload.target)).manifest
            if manifest is not None and any(segment.name == part for segment in manifest.segments):
                return True
        await self.drop_parts(upload.account, upload.bucket, (part,))
        return False

    return patch.object(UploadStore, "settle_part", settle_part)


@contextmanager
def one_replica_replaces_an_object() -> Iterator[None]:
    """An object counts as replaced once any replica has a newer write."""

    async def find(cluster: Any, key: bytes, *, everywhere: bool = False) -> Version:
        version = await find_version(cluster, key, data=True, newest=True)
        if version.degraded:
            raise Unavailable("too few devices answer")
        return version

    with patch.object(leftover_segments, "find_settled", find), patch.object(part_owners, "find_settled", find):
        yield


@contextmanager
def degraded_listing_is_trusted() -> Iterator[None]:
    """Where no majority lists the versions, those that a minority lists and the newest are taken for all."""
    stored_versions = PartOwners._stored_versions

    async def rows(containers: Containers, account: str, container: bytes, prefix: bytes) -> Any:
        with suppress(Unavailable):
            return await certain_rows(containers, account, container, prefix)
        with suppress(NoSuchContainer):
            return (await containers.list_objects(account, container, ListQuery(prefix))).items
        return []

    async def versions(self: PartOwners, target: ObjectName, *more: Any) -> dict[bytes, bool]:
        try:
            await certain_rows(self._containers, target.account, versions_container(target.container), target.name)
        except Unavailable:
            return dict.fromkeys(await self._walk(target, TIMESTAMP_MAX, TIMESTAMP_MAX), True)
        return await stored_versions(self, target, *more)

    with patch.object(part_owners, "certain_rows", rows), patch.object(PartOwners, "_stored_versions", versions):
        yield

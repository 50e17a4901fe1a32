"""Creates, shows and deletes marked buckets.

Problem: the store merges two creations of one name, and a request can stall while its bucket is deleted and created again.

Idea: a creation writes only an intent. The mark follows if the bucket is still empty, and the lease still held.

Invariants:
- The mark ends with the bucket's deletion. No client can set or remove it.
- A purge deletes only what it listed before it last checked the mark and the lease.
- Only a majority's answer says that a bucket is missing, empty or ours.
- A purge deletes each version as its user would. It never bypasses a retention or a legal hold.
"""

from __future__ import annotations

import json
from contextlib import suppress
from itertools import groupby
from operator import attrgetter
from typing import Final, NamedTuple

from proxy.concurrency import for_each
from proxy.http.message import HeaderList
from proxy.s3.errors import S3Error
from proxy.s3.request.names import check_new_bucket
from proxy.store.bucket_settings.grants import CREATOR
from proxy.store.bucket_settings.settings import SOURCE, versioning_of
from proxy.store.listings.catalogs import is_live
from proxy.store.listings.row_batches import DELETIONS_AT_ONCE
from proxy.store.listings.version_listing import ListedVersion, list_versions
from proxy.store.model import (
    NO_CONDITIONS,
    NO_METADATA,
    Conditions,
    ContainerNotEmpty,
    ListedObject,
    ListQuery,
    Metadata,
    NoSuchObject,
    PreconditionFailed,
    StoreError,
    Unavailable,
)
from proxy.store.names import CONTAINER, container_key
from proxy.store.quotas.usage import bucket_usage
from proxy.store.replicas.quorum import write
from proxy.store.version_names import NULL, versions_container
from proxy.swift.metadata import add_catalog_headers
from proxy.swift.paths import check_lengths
from proxy.swift.settings import SwiftSettings
from ringstead.services.controller.buckets import settings
from ringstead.services.controller.buckets.client import Client, refusals
from scheduler.answers.buckets import BucketDetails
from scheduler.errors import ErrorKind, ServiceError
from scheduler.requests.buckets import CheckBucket, DeleteBucket, PutBucket, ShowBucket
from storage_node.wire.operations import PutCatalog

MARK: Final = "sys:stack-resource"
INTENT: Final = "sys:stack-intent"
PURGE_BATCH: Final = 256


class _Listed(NamedTuple):
    key: bytes
    version: str | None
    timestamp: int


def _holder(metadata: Metadata) -> str | None:
    """Return the mark of the resource that owns the bucket, or that has begun to create it; None if there is none."""
    return metadata.get(MARK) or metadata.get(INTENT)


async def find(client: Client, name: str) -> Metadata | None:
    """Return the metadata of the project's bucket, as a majority has it; None if there is no such bucket."""
    if not name or "/" in name or not name.isprintable():  # the store's own containers have such names
        raise ServiceError(ErrorKind.INVALID, "a bucket's name can't be empty, or have `/` or control characters")
    check_lengths(name.encode(), b"", SwiftSettings())
    catalog = await client.store.certain_catalog(CONTAINER, container_key(client.account, name.encode()))
    if catalog is None or not is_live(catalog):
        return None
    return (await client.store.containers.confirmed_container(client.account, name.encode())).metadata


async def require(client: Client, name: str) -> Metadata:
    """Return the metadata of the project's bucket. Raises ServiceError if there is no such bucket."""
    if (metadata := await find(client, name)) is None:
        raise ServiceError(ErrorKind.NOT_FOUND, f"project {client.user.project} has no bucket {name}")
    return metadata


async def show(client: Client, request: ShowBucket) -> BucketDetails:
    """Return a bucket's mark, usage, endpoint and headers, and the digests of its settings."""
    metadata = await require(client, request.name)
    bucket = request.name.encode()
    apis = client.apis
    usage = await bucket_usage(client.store.containers, client.account, bucket)
    count = usage.object_count or len(await _contents(client, bucket, metadata))
    headers: HeaderList = []
    add_catalog_headers(headers, metadata, b"X-Container-Meta-", owner=False)
    digests, *earlier_digests = (settings.digests(metadata, key) for key in apis.keys().known)
    return BucketDetails(
        metadata.get(MARK, ""),
        count,
        usage.size_bytes,
        apis.endpoint(request.hostname),
        apis.settings.region,
        digests,
        {name.decode(errors="replace").lower(): value.decode(errors="replace") for name, value in headers},
        tuple(earlier_digests),
    )


async def _own(client: Client, request: CheckBucket | PutBucket) -> Metadata | None:
    """Return the metadata of the bucket if it belongs to the request's mark; None if the name is free in the project.

    Raises ServiceError if the name is invalid or taken.
    """
    if request.for_s3:
        try:
            check_new_bucket(request.name.encode())
        except S3Error:
            problem = "use 3 to 63 lower-case letters, digits, dots and hyphens, and nothing that AWS reserves"
            raise ServiceError(ErrorKind.INVALID, f"S3 does not allow this name: {problem}") from None
    metadata = await find(client, request.name)
    if metadata is not None and _holder(metadata) != request.mark:
        raise _taken(request.name)
    return metadata


def _taken(name: str) -> ServiceError:
    advice = "choose another name, or use it with external_id"
    return ServiceError(ErrorKind.CONFLICT, f"the bucket {name} exists already; {advice}")


def _check_owner(client: Client, name: str, owner: str | None) -> None:
    """Raise ServiceError if another project's account owns this S3 name."""
    if owner not in (None, client.account):
        raise ServiceError(ErrorKind.CONFLICT, f"another project has the bucket {name}; choose another name")


async def check(client: Client, request: CheckBucket) -> dict[str, str]:
    """Return the problems that creating or changing the bucket would meet, by setting, or under `name`. Change nothing."""
    problems = {}
    for name, value in {"name": None, **json.loads(request.settings_json)}.items():
        try:
            with refusals():
                settings.check(request.name, name, value)
                if name == "name" and await _own(client, request) is None and request.for_s3:
                    _check_owner(client, request.name, await client.apis.names.owner(request.name.encode()))
        except ServiceError as error:
            if error.kind is ErrorKind.UNAVAILABLE:
                raise
            problems[name] = str(error)
    return problems


async def put(client: Client, request: PutBucket, items: Metadata = NO_METADATA) -> None:
    """Create and mark the bucket unless that is done, and apply its settings. A new one has `items` from the start."""
    wanted = json.loads(request.settings_json)
    bucket = request.name.encode()
    user = client.user
    for name, value in wanted.items():
        with refusals(f"{name}: "):
            settings.check(request.name, name, value)

    async def claim() -> None:
        if request.for_s3:
            _check_owner(client, request.name, await client.apis.names.claim(bucket, client.account))

    metadata = await _own(client, request) or {}
    if MARK not in metadata:
        await client.store.ensure_account(client.account)
        await claim()
        await client.check_lease()
        with client.audited("S3 CreateBucket" if request.for_s3 else "Swift PUT container", request.name):
            initial = {**items, INTENT: request.mark, CREATOR: f"{user.id} {user.display_name}"}
            await client.store.create_container(client.account, bucket, initial, only_if_new=True)
        await _mark(client, request)
        metadata = await _own(client, request) or {}
        if MARK not in metadata:
            raise Unavailable("the new bucket could not be marked; retry")
    await claim()  # a deletion may have released it meanwhile
    await settings.change(client, request.name, wanted, metadata)


async def _mark(client: Client, request: PutBucket) -> None:
    """Write the mark on a bucket that has this request's intent and is still empty. Raises ServiceError for any other."""
    bucket, cluster = request.name.encode(), client.store.cluster
    info = await client.store.containers.confirmed_container(client.account, bucket)
    if MARK in info.metadata:
        return
    if info.metadata.get(INTENT) != request.mark or await _contents(client, bucket, info.metadata):
        raise _taken(request.name)
    await client.check_lease()
    # It is as old as the items that were seen, so a later creation drops it.
    items = {MARK.encode(): (request.mark.encode(), info.meta_timestamp)}
    placement = cluster.place(container_key(client.account, bucket))
    await write(
        cluster,
        placement,
        PutCatalog(CONTAINER, placement.hash, placement.key, info.timestamp, items, False),
        use_handoffs=False,
    )


async def delete(client: Client, request: DeleteBucket) -> bool:
    """Delete the marked bucket, or with `purge` first one batch of its contents. Return whether nothing is left to do.

    A bucket with another mark stays, and counts as done.
    """
    name, bucket = request.name, request.name.encode()
    if (metadata := await find(client, name)) is not None:
        if _holder(metadata) != request.mark:
            return True
        if SOURCE in metadata:
            raise ServiceError(
                ErrorKind.CONFLICT, f"the bucket {name} still reads from another server; finish its import"
            )
        try:
            if request.purge and MARK in metadata and await _purge(client, request, metadata):
                return False
            with client.audited("S3 DeleteBucket", name):
                await client.authorize_deletion(name)
                await client.store.delete_container(client.account, bucket, lambda: _confirm(client, request))
        except ContainerNotEmpty:
            if request.purge and MARK in metadata:
                raise Unavailable("the bucket is not empty yet") from None
            return MARK not in metadata  # it got objects before its mark, so it is the project's
        with suppress(StoreError):  # the aborter does the rest
            await client.apis.uploads.drop_all(client.account, bucket)
    await client.apis.names.release_deleted(bucket, client.account)
    return True


async def _confirm(client: Client, request: DeleteBucket) -> None:
    """Raise unless the lease is still held, and the bucket still has the request's mark."""
    await client.check_lease()
    if _holder(await find(client, request.name) or {}) != request.mark:
        raise Unavailable("somebody else has just deleted the bucket; retry")


async def _contents(client: Client, bucket: bytes, metadata: Metadata) -> list[_Listed]:
    """Return the bucket's first PURGE_BATCH objects, or versions if it has them. Raises Unavailable without a majority."""
    containers, query = client.store.containers, ListQuery(limit=PURGE_BATCH)
    if versioning_of(metadata):
        await client.store.certain_catalog(CONTAINER, container_key(client.account, versions_container(bucket)))
        versions = await list_versions(containers, client.account, bucket, query, "")
        info = versions.container
        found = [
            _Listed(each.name, each.version, each.row.timestamp)
            for each in versions.items
            if isinstance(each, ListedVersion)
        ]
    else:
        objects = await containers.list_objects(client.account, bucket, query)
        info = objects.container
        found = [_Listed(each.name, None, each.timestamp) for each in objects.items if isinstance(each, ListedObject)]
    if info.consistency.degraded:
        raise Unavailable("too few devices answer for a complete listing")
    return found


async def _purge(client: Client, request: DeleteBucket, metadata: Metadata) -> bool:
    """Delete one batch. False if the bucket is empty."""
    if not (contents := await _contents(client, request.name.encode(), metadata)):
        return False
    await _delete_all(client, request, contents, conditional=True)
    # An object that has lost all its copies meets no condition.
    if left := [each for each in await _contents(client, request.name.encode(), metadata) if each in contents]:
        await _delete_all(client, request, left, conditional=False)
    return True


async def _delete_one(client: Client, name: str, listed: _Listed, conditional: bool) -> None:
    """Delete one object or version, if the user may. With `conditional`, one overwritten since the listing stays."""
    is_reusable = conditional and listed.version in (None, NULL)
    conditions = Conditions(if_written_before=listed.timestamp + 1) if is_reusable else NO_CONDITIONS
    await client.authorize_deletion(name, listed.key, listed.version)
    with suppress(NoSuchObject, PreconditionFailed):
        await client.store.delete_object(client.account, name.encode(), listed.key, conditions, listed.version)


async def _delete_all(client: Client, request: DeleteBucket, contents: list[_Listed], *, conditional: bool) -> None:
    """Check mark and lease, and delete what was listed, several keys at once. Stop at the first failure, and raise it."""
    await _confirm(client, request)
    failures: list[ServiceError] = []

    # The versions of a key share one lock on the devices, so they go one at a time, the oldest first.
    async def delete_key(versions: list[_Listed]) -> None:
        while versions and not failures:
            try:
                with refusals(f"the bucket {request.name} can't be emptied: "):
                    await _delete_one(client, request.name, versions.pop(), conditional)
            except ServiceError as error:
                failures.append(error)

    await for_each([list(same) for _, same in groupby(contents, attrgetter("key"))], delete_key, DELETIONS_AT_ONCE)
    if failures:
        raise failures[0]

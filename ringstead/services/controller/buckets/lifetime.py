"""Creates, shows and deletes marked buckets.

Invariants:
- The mark is written with the bucket's creation, and ends with its deletion. No client can set or remove it.
- Only a majority's answer says that a bucket is missing, empty or ours.
- A purge deletes each version as its user would. It never bypasses a retention or a legal hold.
"""

from __future__ import annotations

import json
from typing import Final

import trio

from proxy.http.message import HeaderList
from proxy.s3.errors import S3Error
from proxy.s3.request.names import check_new_bucket
from proxy.store.bucket_settings.grants import CREATOR
from proxy.store.bucket_settings.settings import SOURCE, versioning_of
from proxy.store.listings.catalogs import is_live
from proxy.store.listings.version_listing import ListedVersion, list_versions
from proxy.store.model import ContainerNotEmpty, ListedObject, ListQuery, Metadata, Unavailable
from proxy.store.names import CONTAINER, container_key
from proxy.store.quotas.usage import bucket_usage
from proxy.store.version_names import versions_container
from proxy.swift.metadata import add_catalog_headers
from proxy.swift.paths import check_lengths
from proxy.swift.settings import SwiftSettings
from ringstead.services.controller.buckets import settings
from ringstead.services.controller.buckets.client import Client, refusals
from scheduler.errors import ErrorKind, ServiceError
from scheduler.requests.answers.buckets import BucketDetails
from scheduler.requests.buckets import CheckBucket, DeleteBucket, PutBucket, ShowBucket

MARK: Final = "sys:stack-resource"
PURGE_BATCH: Final = 256
PURGE_WORKERS: Final = 8


async def find(client: Client, name: str) -> Metadata | None:
    """None if the project has no such bucket."""
    if not name or "/" in name or not name.isprintable():  # the store's own containers have such names
        raise ServiceError(ErrorKind.INVALID, "a bucket's name can't be empty, or have `/` or control characters")
    check_lengths(name.encode(), b"", SwiftSettings())
    catalog = await client.store.certain_catalog(CONTAINER, container_key(client.account, name.encode()))
    if catalog is None or not is_live(catalog):
        return None
    return (await client.store.containers.confirmed_container(client.account, name.encode())).metadata


async def require(client: Client, name: str) -> Metadata:
    if (metadata := await find(client, name)) is None:
        raise ServiceError(ErrorKind.NOT_FOUND, f"project {client.user.project} has no bucket {name}")
    return metadata


async def show(client: Client, request: ShowBucket) -> BucketDetails:
    metadata, bucket, apis = await require(client, request.name), request.name.encode(), client.apis
    usage = await bucket_usage(client.store.containers, client.account, bucket)
    count = usage.object_count or len(await _contents(client, bucket, metadata))
    headers: HeaderList = []
    add_catalog_headers(headers, metadata, b"X-Container-Meta-", owner=False)
    return BucketDetails(
        metadata.get(MARK, ""),
        count,
        usage.size_bytes,
        apis.endpoint(request.hostname),
        apis.settings.region,
        settings.digests(metadata, apis.key),
        {name.decode(errors="replace").lower(): value.decode(errors="replace") for name, value in headers},
    )


async def _own(client: Client, request: CheckBucket | PutBucket) -> Metadata | None:
    """None if the name is free in the project."""
    if request.for_s3:
        try:
            check_new_bucket(request.name.encode())
        except S3Error:
            problem = "use 3 to 63 lower-case letters, digits, dots and hyphens, and nothing that AWS reserves"
            raise ServiceError(ErrorKind.INVALID, f"S3 does not allow this name: {problem}") from None
    metadata = await find(client, request.name)
    if metadata is not None and metadata.get(MARK) != request.mark:
        advice = "choose another name, or use it with external_id"
        raise ServiceError(ErrorKind.CONFLICT, f"the bucket {request.name} exists already; {advice}")
    return metadata


def _check_owner(client: Client, name: str, owner: str | None) -> None:
    if owner not in (None, client.account):
        raise ServiceError(ErrorKind.CONFLICT, f"another project has the bucket {name}; choose another name")


async def check(client: Client, request: CheckBucket) -> dict[str, str]:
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


async def put(client: Client, request: PutBucket) -> None:
    wanted, bucket, user = json.loads(request.settings_json), request.name.encode(), client.user
    for name, value in wanted.items():
        with refusals(f"{name}: "):
            settings.check(request.name, name, value)

    async def claim() -> None:
        if request.for_s3:
            _check_owner(client, request.name, await client.apis.names.claim(bucket, client.account))

    if (metadata := await _own(client, request)) is None:
        await client.store.ensure_account(client.account)
        await claim()
        with client.audited("S3 CreateBucket" if request.for_s3 else "Swift PUT container", request.name):
            initial = {MARK: request.mark, CREATOR: f"{user.id} {user.display_name}"}
            await client.store.create_container(client.account, bucket, initial, only_if_new=True)
        metadata = await _own(client, request)
    else:  # an interrupted creation may not have listed it in the account
        await client.store.create_container(client.account, bucket, {}, only_if_new=True)
    await claim()  # a deletion may have released it meanwhile
    await settings.change(client, request.name, wanted, metadata or {})


async def delete(client: Client, request: DeleteBucket) -> bool:
    name, bucket = request.name, request.name.encode()
    metadata, contents = await find(client, name), []
    if metadata and request.purge and metadata.get(MARK) == request.mark:
        contents = await _contents(client, bucket, metadata)
        metadata = await find(client, name)  # the listing counts only if the bucket is still ours after it
    if metadata is None:
        await client.apis.names.release_deleted(bucket, client.account)
    if metadata is None or metadata.get(MARK) != request.mark:
        return True
    if SOURCE in metadata:
        raise ServiceError(ErrorKind.CONFLICT, f"the bucket {name} still reads from another server; finish its import")
    if contents:
        await _purge(client, name, contents)
        return False
    try:
        await client.s3("DeleteBucket", name)
    except ContainerNotEmpty:
        if request.purge:
            raise Unavailable("the bucket is not empty yet") from None
        return False
    return True


async def _contents(client: Client, bucket: bytes, metadata: Metadata) -> list[tuple[bytes, dict[str, str]]]:
    """The first objects or versions, each with the parameters that delete it."""
    containers, query = client.store.containers, ListQuery(limit=PURGE_BATCH)
    if versioning_of(metadata):
        await client.store.certain_catalog(CONTAINER, container_key(client.account, versions_container(bucket)))
        versions = await list_versions(containers, client.account, bucket, query, "")
        info = versions.container
        found = [(each.name, {"versionId": each.version}) for each in versions.items if isinstance(each, ListedVersion)]
    else:
        objects = await containers.list_objects(client.account, bucket, query)
        info, found = objects.container, [(each.name, {}) for each in objects.items if isinstance(each, ListedObject)]
    if info.consistency.degraded:
        raise Unavailable("too few devices answer for a complete listing")
    return found


async def _purge(client: Client, name: str, contents: list[tuple[bytes, dict[str, str]]]) -> None:
    failures: list[ServiceError] = []

    async def work() -> None:
        while contents and not failures:
            key, parameters = contents.pop()
            try:
                with refusals(f"the bucket {name} can't be emptied: "):
                    await client.s3("DeleteObject", name, b"", key, **parameters)
            except ServiceError as error:
                failures.append(error)

    async with trio.open_nursery() as nursery:
        for _ in range(PURGE_WORKERS):
            nursery.start_soon(work)
    if failures:
        raise failures[0]

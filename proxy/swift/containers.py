"""Accounts and containers: PUT, POST, GET, HEAD and DELETE.

Both are names with metadata and totals that list what is in them. A user's own account comes into being with the first
request for it, so that nobody has to create one.

Invariant: what merges into existing metadata is checked against the limits together with what is there, or a client could
add for ever.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import TypeVar

from proxy.access.authorization import Action
from proxy.access.container_acl import is_own
from proxy.access.operations import NEEDS
from proxy.access.side_permissions import authorize_sides
from proxy.http.dates import SECOND_US, http_date
from proxy.http.message import HeaderList, Response
from proxy.identity.profiles import DEFAULT_DOMAIN
from proxy.store.bucket_settings.cors import swift_changes, swift_metadata
from proxy.store.bucket_settings.settings import READ_ACL, WRITE_ACL, versioning_of
from proxy.store.bucket_settings.websites import WEB_PREFIX, web_header_changes, with_web_headers
from proxy.store.entry import listed_metadata
from proxy.store.model import (
    AccountDeleted,
    AccountInfo,
    ContainerInfo,
    ContainerListing,
    ListedObject,
    ListedPrefix,
    ListQuery,
    Metadata,
    NoSuchAccount,
    NoSuchContainer,
    NoSuchObject,
    Unavailable,
)
from proxy.store.names import project_of
from proxy.store.storage_classes.policy_table import name_of
from proxy.swift.call import Call, Service, authorized
from proxy.swift.callers import account_acl_changes
from proxy.swift.errors import HTML, SwiftError, page
from proxy.swift.listings import JSON, TEXT, Item, chosen_format, format_headers, list_query, rendered
from proxy.swift.metadata import add_catalog_headers, catalog_changes, check_merged
from proxy.swift.objects.reading import DEGRADED
from proxy.swift.policies import check_same_policy, policy_headers, policy_metadata, policy_name, requested_policy
from proxy.swift.quotas import account_quota_headers, authorized_quota_changes
from proxy.swift.sync import requested_sync, sync_headers
from proxy.swift.times import decimal_seconds
from proxy.swift.versions.deleting import delete_versioned_container
from proxy.swift.versions.listing import versions_page, with_version_links
from proxy.swift.versions.switches import requested_switch, versioning_headers
from proxy.swift.versions.totals import containers_with_versions, with_bytes_of_versions
from proxy.swift.web import etags
from storage_node.timestamp import microseconds

T = TypeVar("T")

_TOUCHED = "sys:touched"
"""A metadata item of containers that is always empty: when it was last written is all that counts."""

# -------------------------------------------------------------------------------------------------------------- accounts


async def get_account(service: Service, call: Call) -> Response:
    """GET: 200 with a page of containers, 204 for an empty page of text; 404, 406, 412."""
    media_type = chosen_format(call)
    query = list_query(call, service.settings)

    async def list_containers() -> ContainerListing:
        return await service.store.list_containers(call.account, query)

    listing = await _with_own_account(service, call, list_containers)
    headers = await _account_headers(service, call, listing.account)
    items = (
        listing.items if media_type == TEXT else await containers_with_versions(service.store, call.account, listing)
    )
    return _listed(call, items, media_type, "account", call.account, headers)


async def head_account(service: Service, call: Call) -> Response:
    """Answers 204, or 404."""

    async def head() -> AccountInfo:
        return await service.store.head_account(call.account)

    info = await _with_own_account(service, call, head)
    headers = await _account_headers(service, call, info)
    return Response(204, format_headers(call, chosen_format(call)) + headers)


async def put_account(service: Service, call: Call) -> Response:
    """PUT: 201, 202; 403 while the reaper has not removed what a deleted one held. For administrators."""
    changes = await _account_changes(service, call)
    before = None
    with suppress(NoSuchAccount):
        before = (await service.store.head_account(call.account)).metadata
        check_merged(before, changes, service.settings)
    try:
        new = await service.store.create_account(call.account, changes)
    except AccountDeleted as error:
        message = "Recently deleted: the account's data is still being removed"
        raise SwiftError(403, message, headers=((b"X-Account-Status", b"Deleted"),)) from error
    await etags.settle(service, call, before, changes)
    return Response(201, [HTML]) if new else Response(202, [HTML], page(202))


async def post_account(service: Service, call: Call) -> Response:
    """POST: merge metadata. 204; 400, 403, 404."""
    changes = await _account_changes(service, call)

    async def update() -> None:
        info = await service.store.head_account(call.account)
        if changes:
            check_merged(info.metadata, changes, service.settings)
            await service.store.update_account(call.account, changes)
            await etags.settle(service, call, info.metadata, changes)

    try:
        await update()
    except NoSuchAccount:  # whoever may change it may make it: an administrator sets quotas before the first use
        await service.store.create_account(call.account, {})
        await update()
    return Response(204, [HTML])


async def _account_changes(service: Service, call: Call) -> dict[str, str]:
    quotas = await authorized_quota_changes(service, call)
    return quotas | catalog_changes(call.headers, b"account", service.settings) | account_acl_changes(service, call)


async def delete_account(service: Service, call: Call) -> Response:
    """DELETE: 204; all that the account holds is gone for clients, and removed later. For administrators."""
    if call.request.query:  # a request such as ?bulk-delete with a typing error must not delete everything
        raise SwiftError(400, "an account's DELETE takes no parameters")
    await service.store.delete_account(call.account)
    return Response(204, [HTML])


async def _with_own_account(service: Service, call: Call, ask: Callable[[], Awaitable[T]]) -> T:
    """`ask`, after making the caller's own account if there is none yet."""
    try:
        return await ask()
    except NoSuchAccount:
        if not is_own(call.user, call.account):
            raise
        await service.store.create_account(call.account, {})
        return await ask()


async def _account_headers(service: Service, call: Call, info: AccountInfo) -> HeaderList:
    headers: HeaderList = [
        (b"X-Account-Container-Count", b"%d" % info.container_count),
        (b"X-Account-Object-Count", b"%d" % info.object_count),
        (b"X-Account-Bytes-Used", b"%d" % info.size_bytes),
        (b"X-Timestamp", decimal_seconds(microseconds(info.timestamp))),
        (b"Accept-Ranges", b"bytes"),
    ]
    headers += account_quota_headers(info.metadata)
    add_catalog_headers(headers, info.metadata, b"X-Account-Meta-", owner=call.sees_secrets)
    if info.consistency.degraded:
        headers.append(DEGRADED)
    else:  # in an outage the listing must not wait for the registry
        with suppress(Unavailable):
            domain = (await service.identity.registry()).project(project_of(call.account)).domain
            if domain != DEFAULT_DOMAIN:
                headers.append((b"X-Account-Project-Domain-Id", domain.encode()))
    return headers + await policy_headers(service, call.account, info)


# ------------------------------------------------------------------------------------------------------------ containers


async def get_container(service: Service, call: Call) -> Response:
    """GET: 200 with a page of objects, 204 for an empty page of text; 404, 406, 412."""
    media_type = chosen_format(call)
    query = list_query(call, service.settings)
    if "versions" in call.parameters:
        info, document = await versions_page(service, call, query)
        response = await _with_json(service, call, info, document)
        response.headers[:] = [header for header in response.headers if header[0] != b"Vary"]  # it has one form
        return response
    if "path" in call.parameters:
        info, items = await _directory(service, call, query)
    else:
        listing = await service.store.list_objects(call.account, call.container, query)
        info, items = listing.container, listing.items
    if versioning_of(info.metadata):
        if media_type == JSON:
            return await _with_json(service, call, info, await with_version_links(service.store, call, items))
        info = await with_bytes_of_versions(service.store, call.account, call.container, info)
    name = call.container.decode()
    return _listed(call, items, media_type, "container", name, _container_headers(call, info))


async def _with_json(service: Service, call: Call, info: ContainerInfo, document: bytes) -> Response:
    """The answer for a page that tells of versions."""
    info = await with_bytes_of_versions(service.store, call.account, call.container, info)
    return Response(200, format_headers(call, JSON) + _container_headers(call, info), document)


async def head_container(service: Service, call: Call) -> Response:
    """Answers 204, or 404."""
    info = await service.store.head_container(call.account, call.container)
    info = await with_bytes_of_versions(service.store, call.account, call.container, info)
    return Response(204, format_headers(call, chosen_format(call)) + _container_headers(call, info))


async def put_container(service: Service, call: Call) -> Response:
    """PUT: 201 for a new container, 202 for one that was there; 400, 409 for another storage policy."""
    policy = requested_policy(call)
    changes = catalog_changes(call.headers, b"container", service.settings)
    switch = await requested_switch(service, call)
    changes |= switch.changes
    before = None
    if changes or policy:
        try:
            info = await service.store.head_container(call.account, call.container)
            before = info.metadata
            await check_same_policy(service, policy, info)
            if changes:
                await _check_rights(service, call, changes)
                changes = web_header_changes(info.metadata, swift_changes(info.metadata, changes))
                check_merged(info.metadata, changes, service.settings)
        except (NoSuchContainer, NoSuchAccount):
            if changes and not call.owner:
                await _check_rights(service, call, changes)
            changes = {name: value for name, value in changes.items() if value}
            changes.update(await policy_metadata(service, policy))
    sync = await requested_sync(service, call, changes)
    new = await service.store.create_container(call.account, call.container, changes)
    await sync.store(service, call)
    await switch.settle(service, call, new=new)
    await etags.settle(service, call, before, changes)
    if not new and not changes:
        await _renew_modified(service, call)
    return Response(201, [HTML]) if new else Response(202, [HTML], page(202))


async def _renew_modified(service: Service, call: Call) -> None:
    """Move Last-Modified on. Clients PUT a container before each upload, so this writes at most once a second."""
    with suppress(NoSuchContainer, Unavailable):
        info = await service.store.head_container(call.account, call.container)
        if info.modified_us // SECOND_US < service.store.now_us() // SECOND_US:
            await service.store.update_container(call.account, call.container, {_TOUCHED: ""})


async def post_container(service: Service, call: Call) -> Response:
    """POST: merge metadata and ACLs. 204; 400, 404. Last-Modified becomes now, even if nothing changes, as in Swift."""
    changes = catalog_changes(call.headers, b"container", service.settings)
    switch = await requested_switch(service, call)
    changes |= switch.changes
    info = await service.store.head_container(call.account, call.container)
    await _check_rights(service, call, changes)
    changes = web_header_changes(info.metadata, swift_changes(info.metadata, changes))
    check_merged(info.metadata, changes, service.settings)
    sync = await requested_sync(service, call, changes)
    await sync.store(service, call, changes or {_TOUCHED: ""})
    await switch.settle(service, call)
    await etags.settle(service, call, info.metadata, changes)
    return Response(204, [HTML])


async def _check_rights(service: Service, call: Call, changes: Metadata) -> None:
    """A container's metadata has what S3 sets by operations of their own, which a bucket policy may deny. Raises Refused."""
    if not call.owner and any(name.startswith("meta:temp-url-key") for name in changes):
        raise SwiftError(403, "only a project's owners set keys for temporary URLs: IAM policies don't apply to these")
    actions = [Action.MANAGE_BUCKET]
    if READ_ACL in changes or WRITE_ACL in changes:
        actions.append(Action.PUT_BUCKET_ACL)
    if any(name.startswith("meta:access-control-") for name in changes):
        actions.append(Action.PUT_BUCKET_CORS)
    if any(name.startswith(WEB_PREFIX) for name in changes):
        actions.append(Action.PUT_BUCKET_WEBSITE)
    for action in actions:
        settings = await authorized(service, call, action, call.account, call.container)
        if action is Action.PUT_BUCKET_ACL:
            await authorize_sides(service.store, call.who, NEEDS["PutBucketAcl"], settings)


async def delete_container(service: Service, call: Call) -> Response:
    """DELETE: 204; 404, 409 while there are objects."""
    if call.settings.versioning:
        await delete_versioned_container(service.store, call.account, call.container)
    else:
        await service.store.delete_container(call.account, call.container)
    await service.store.policy_totals.note_deletion(call.account, name_of(call.settings.storage_policy))
    return Response(204, [HTML])


async def _directory(service: Service, call: Call, query: ListQuery) -> tuple[ContainerInfo, Sequence[Item]]:
    """`path=`: the objects directly in a pseudo-directory, those that stand for its subdirectories included.

    A delimiter rolls `photos/` (an object that is a directory's marker) up into a prefix of that name, so prefixes are
    looked up; and pages are fetched until `limit` objects are found, since prefixes are not shown.
    """
    path = call.parameter("path")
    prefix = path.rstrip(b"/") + b"/" if path else b""
    found: list[Item] = []
    marker = query.marker
    while True:
        left = query.limit - len(found)
        page_query = ListQuery(prefix, b"/", marker, query.end_marker, left, query.reverse)
        listing = await service.store.list_objects(call.account, call.container, page_query)
        for item in listing.items:
            if isinstance(item, ListedPrefix):
                listed = await _marker_object(service, call, item.prefix)
                if listed is not None:
                    found.append(listed)
            elif isinstance(item, ListedObject) and item.name != prefix:
                found.append(item)
        if not listing.truncated or len(found) >= query.limit:
            return listing.container, found
        marker = listing.next_marker


async def _marker_object(service: Service, call: Call, name: bytes) -> ListedObject | None:
    try:
        info = await service.store.head_object(call.account, call.container, name, raw_manifest=True)
    except NoSuchObject:
        return None
    timestamp = max(info.timestamp, info.meta_timestamp)
    return ListedObject(name, timestamp, info.size_bytes, info.etag, info.content_type, metadata=listed_metadata(info))


def _container_headers(call: Call, info: ContainerInfo) -> HeaderList:
    created_us = microseconds(info.timestamp)
    headers: HeaderList = [
        (b"X-Container-Object-Count", b"%d" % info.object_count),
        (b"X-Container-Bytes-Used", b"%d" % info.size_bytes),
        (b"X-Timestamp", decimal_seconds(created_us)),
        (b"Last-Modified", http_date(info.modified_us)),
        (b"X-Storage-Policy", policy_name(info).encode()),
        (b"Accept-Ranges", b"bytes"),
    ]
    headers += versioning_headers(info.metadata)
    if call.sees_secrets:
        headers += sync_headers(info.metadata)
    add_catalog_headers(
        headers, with_web_headers(swift_metadata(info.metadata)), b"X-Container-Meta-", owner=call.sees_secrets
    )
    if call.user is not None and call.user.is_reseller:
        headers.append((b"X-Container-Sharding", b"False"))
    if info.consistency.degraded:
        headers.append(DEGRADED)
    return headers


def _listed(call: Call, items: Sequence[Item], media_type: str, root: str, name: str, headers: HeaderList) -> Response:
    headers[:0] = format_headers(call, media_type)
    if not items and media_type == TEXT:
        return Response(204, headers)
    return Response(200, headers, rendered(items, media_type, root, name))

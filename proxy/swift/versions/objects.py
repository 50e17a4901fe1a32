"""Requests for objects in containers that keep versions, and `?version-id=` anywhere.

`choose_version` runs before a request is authorized, because policies tell reading or deleting a version from doing so to
the object. `with_versions` then wraps the operation. It adds the headers that name versions, and takes over the writes that
mean something else here. Copies, bulk deletes and deletions of manifests need nothing: their steps come by as subrequests.

Invariant: a request that names a version never acts on another one.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from functools import partial
from typing import Final

from proxy.access.authorization import Action, authorize
from proxy.access.facts import copy_as_headers
from proxy.access.operations import NEEDS, X_TAGGING
from proxy.access.side_permissions import authorize_sides, authorize_source_tags
from proxy.http.dates import http_date
from proxy.http.message import HeaderList, Response
from proxy.store.bucket_settings.settings import ENABLED, STACK
from proxy.store.exemptions import OPEN_EXPIRED, exempt
from proxy.store.model import (
    MANIFEST_ETAG,
    UNLINKED,
    Conditions,
    DeleteMarker,
    NoSuchContainer,
    NoSuchObject,
    ObjectInfo,
    StoreError,
    Unavailable,
)
from proxy.store.names import ObjectName
from proxy.store.streams import repeated
from proxy.store.unlinking import stored_version
from proxy.store.version_names import NULL, id_of, parse_id
from proxy.store.writes.archives import SWIFT_MARKER_TYPE
from proxy.swift.call import Call, Service
from proxy.swift.errors import HTML, SwiftError, translated
from proxy.swift.imports import IMPORT
from proxy.swift.metadata import expired
from proxy.swift.objects.reading import DEGRADED
from proxy.swift.objects.writing import conditions_of, delete_object, unmatched
from proxy.swift.paths import quote_name
from proxy.swift.version_ids import RESTORED, current_id, origin_of, parse_version
from proxy.swift.versions.current_link import current_link
from proxy.swift.versions.deleting import delete_version, remove_current
from proxy.swift.versions.history import covered_null
from proxy.swift.versions.restoring import keep_covered_null, pass_on_metadata, restore

Operation = Callable[[Service, Call], Awaitable[Response]]

VERSION_ID: Final = b"X-Object-Version-Id"
_OF_A_VERSION: Final = {
    Action.GET_OBJECT: Action.GET_OBJECT_VERSION,
    Action.DELETE_OBJECT: Action.DELETE_OBJECT_VERSION,
}


class _Missing(SwiftError, NoSuchObject):
    """A 404 with headers, which is still a missing object to whoever made the subrequest."""

    def __init__(self, headers: HeaderList) -> None:
        SwiftError.__init__(self, 404, headers=headers)


async def choose_version(service: Service, call: Call, action: Action) -> Action:
    """Set `call.version` from `?version-id=`, and return what the request then does. Raises SwiftError 400.

    `null` names the current object in Swift, so it chooses nothing. An invalid id is refused after the authorization.
    """
    given, method = call.parameters["version-id"], call.request.method
    if not given and method == "DELETE":
        raise SwiftError(400, "version-id is empty; leave it out to delete the current version")
    if given and method == "POST":
        raise SwiftError(400, "POST to a specific version is not allowed")
    if given in ("", NULL) or _is_copy(call):
        return action
    with suppress(ValueError):
        call.version = await _stored_id(service, _target(call), parse_version(given))
    return action if call.version is None else _OF_A_VERSION.get(action, action)


async def _stored_id(service: Service, target: ObjectName, position: int) -> str:
    """The store's id for what Swift's id names."""
    return id_of(position) if await covered_null(service.store, target, position) is None else NULL


async def with_versions(operation: Operation, service: Service, call: Call) -> Response:
    """Run an object's operation in a container with versions or an archive, or with `?version-id=`."""
    method, settings = call.request.method, call.settings
    if _is_copy(call) or (method in ("POST", "DELETE") and "bulk-delete" in call.parameters):
        return await operation(service, call)
    if method == "DELETE" and operation is not delete_object:
        return await operation(service, call)
    given = call.parameters.get("version-id", "")
    if given and given != NULL and not settings.versioning:
        raise SwiftError(400, "version-aware operations require that the container is versioned")
    if given and call.version is None and (given != NULL or method == "PUT"):
        raise SwiftError(400, "Invalid version parameter")
    if method in ("GET", "HEAD"):
        return await (_read_covered_null if given and call.version == NULL else _read)(operation, service, call, given)
    if call.imported is not None:  # it writes the store's versions as they are
        if method == "DELETE" and given:
            if call.version is None:
                await _authorize_as_s3(service, call, Action.DELETE_OBJECT_VERSION, NULL)
            await service.store.delete_object(*_target(call), call.imported, call.version or NULL)
            return Response(204, [HTML])
    elif method == "DELETE" and (settings.versioning or (settings.archive and settings.archive.mode == STACK)):
        return await _delete(service, call, given)
    elif method == "PUT" and call.version is not None:
        return await _restore(service, call, call.version)
    elif method == "PUT" and settings.versioning not in ("", ENABLED):
        await repeated(partial(keep_covered_null, service.store, _target(call)))
    response = await operation(service, call)
    if method == "POST" and settings.versioning:
        await pass_on_metadata(service.store, _target(call))
    return response


# ----------------------------------------------------------------------------------------------------------------- reads


async def _read(operation: Operation, service: Service, call: Call, given: str) -> Response:
    if not given and not call.settings.versioning:
        return await operation(service, call)
    as_link = not given and call.parameters.get("symlink") == "get" and IMPORT not in call.headers
    if as_link and (link := await current_link(service, call)) is not None:
        return link
    if call.version is not None and call.settings.keeps_expired:
        operation = exempt(OPEN_EXPIRED, operation)
    try:
        response = await operation(service, call)
    except DeleteMarker as marker:
        if call.version is None or marker.info.etag == UNLINKED:
            raise _with_headers(marker, [] if given else [(VERSION_ID, b"null")]) from marker
        raise _with_headers(marker, [(b"Content-Type", SWIFT_MARKER_TYPE.encode()), _echoed(given)]) from marker
    except (NoSuchObject, SwiftError) as error:
        if given and "part-number" in call.parameters and isinstance(error, SwiftError) and error.status == 416:
            raise _with_headers(error, [_echoed(given)]) from error
        if given:
            raise
        raise _with_headers(error, _current_headers(call, None if call.location else call.found)) from error
    headers = response.headers
    own = None if call.location else call.found  # else it is a link's target
    if own is not None:
        own = await _as_listed(service, _target(call), own)
    if given == NULL and own is not None and current_id(own) != NULL:
        await response.discard()
        raise SwiftError(404)
    if own is not None and parse_id(own.version):
        _as_a_version(headers, own, call)
    if not given:
        headers += _current_headers(call, own)
    elif response.status < 300:
        headers.append(_echoed(given))
    return response


async def _read_covered_null(operation: Operation, service: Service, call: Call, given: str) -> Response:
    """A write may move it to its id and take its place meanwhile. So the answer counts only if it is still there."""
    still_there = partial(covered_null, service.store, _target(call), _named(call))
    try:
        response = await _read(operation, service, call, given)
    except (StoreError, SwiftError):
        if await still_there() is not None:
            raise
    else:
        async with AsyncExitStack() as unused:
            unused.push_async_callback(response.discard)
            if await still_there() is not None:
                unused.pop_all()
                return response
    call.version = id_of(_named(call))
    call.found = None
    call.location = b""
    return await _read(operation, service, call, given)


def _current_headers(call: Call, info: ObjectInfo | None) -> HeaderList:
    """Which version a read without `?version-id=` has found."""
    version = NULL if info is None else current_id(info)
    if version == NULL:
        return [(VERSION_ID, b"null")]
    path = quote_name(b"/v1/%b/%b/%b" % (call.account.encode(), call.container, call.name))
    return [(VERSION_ID, version.encode()), (b"Content-Location", f"{path}?version-id={version}".encode())]


def _as_a_version(headers: HeaderList, info: ObjectInfo, call: Call) -> None:
    """X-Timestamp is the id until a POST renews it. In Swift the time of expiry is the link's, and is not shown."""
    for index, (name, _) in enumerate(headers):
        if name == b"X-Timestamp" and not info.changed_timestamp:
            headers[index] = name, current_id(info).encode()
    if call.settings.keeps_expired:
        headers[:] = [header for header in headers if header[0] != b"X-Delete-At"]


# ---------------------------------------------------------------------------------------------------------------- writes


async def _restore(service: Service, call: Call, version: str) -> Response:
    """PUT ?version-id=: 201; 400, 404, 411, 412."""
    body = call.request.body
    if body.length == 0 and b"content-length" not in call.headers:
        raise SwiftError(411)
    if body.length or await body.read():
        raise SwiftError(400, "PUT version-id requests require a zero byte body")
    if call.settings.policy or (call.user is not None and call.user.is_restricted):
        # A write ACL is enough, as in Swift. But a policy may keep old versions from a writer.
        await _authorize_as_s3(service, call, Action.GET_OBJECT_VERSION, version)
        await _authorize_as_copy(service, call, version)
    conditions = await conditions_of(service, call)
    try:
        info = await repeated(partial(restore, service.store, _target(call), _named(call), conditions))
    except NoSuchObject as error:
        raise unmatched(conditions) from error
    modified = (b"Last-Modified", http_date(service.store.now_us()))
    shown = (VERSION_ID, current_id(info).encode())
    etag = info.metadata.get(MANIFEST_ETAG, info.etag) if "-" in info.etag else info.etag
    return Response(201, [HTML, (b"Etag", etag.partition("-")[0].encode()), modified, shown])


async def _delete(service: Service, call: Call, given: str) -> Response:
    """DELETE: 204; 403 for a locked version, 404, 412."""
    store, target, settings = service.store, _target(call), call.settings
    conditions = await conditions_of(service, call)
    headers: HeaderList = []
    try:
        if settings.archive is not None:
            await store.archives.pop(target, settings.archive.container, conditions)
        elif call.version is not None:
            current = await _current(service, target)
            stays = current is not None and call.version not in (current.version, origin_of(current))
            remaining = current_id(current) if current is not None and stays else NULL
            headers += _echoed(given), (b"X-Object-Current-Version-Id", remaining.encode())
            if settings.source:  # the old server may be the only one that has it
                await store.delete_object(*target, conditions, call.version)
            else:
                await repeated(partial(delete_version, store, target, _named(call), conditions))
        elif given or (settings.versioning != ENABLED and not settings.source):
            await _remove_current(service, call, conditions, by_id=bool(given))
        else:
            current = await _current(service, target)
            marker = await store.delete_object(*target, conditions)
            if parse_id(marker.version):
                headers.append((VERSION_ID, current_id(marker).encode()))
            if marker.consistency.degraded:
                headers.append(DEGRADED)
            if current is None:
                raise NoSuchObject("the object does not exist")
    except NoSuchObject as missing:
        raise _with_headers(unmatched(conditions) if conditions.if_match else missing, headers) from missing
    return Response(204, [HTML, *headers])


async def _remove_current(service: Service, call: Call, conditions: Conditions, *, by_id: bool) -> None:
    """Remove an object's current version. Raises NoSuchObject, also for what has expired."""
    target = _target(call)
    if by_id:
        await _authorize_as_s3(service, call, Action.DELETE_OBJECT_VERSION, NULL)
    if call.settings.source:
        removed = await service.store.delete_object(*target, conditions, NULL)
    else:
        removed = await repeated(partial(remove_current, service.store, target, conditions))
    if expired(removed.metadata, service.expiry_time_s()):
        raise NoSuchObject("the object has expired")


async def _authorize_as_s3(service: Service, call: Call, action: Action, version: str) -> None:
    """Check what Swift allows by a container's ACL, and a policy can deny. Raises Refused."""
    await authorize(service.store, call.who._replace(swift=False), action, *_target(call), version=version)


async def _authorize_as_copy(service: Service, call: Call, version: str) -> None:
    """Restoring a version brings back its tags and its ACL. Raises Refused."""
    store, target = service.store, _target(call)
    if (info := await stored_version(store, target, version)) is None:
        return
    who = call.who._replace(swift=False).with_headers(copy_as_headers(target, info.metadata))
    await authorize(store, who, Action.PUT_OBJECT, *target)
    await authorize_sides(store, who, NEEDS["CopyObject"], call.settings, call.name)
    if X_TAGGING in who.facts.headers:
        await authorize_source_tags(store, who, target, version)


async def _current(service: Service, target: ObjectName) -> ObjectInfo | None:
    try:
        info = await service.store.head_object(*target, raw_manifest=True)
    except (NoSuchObject, NoSuchContainer):
        return None
    return await _as_listed(service, target, info)


async def _as_listed(service: Service, target: ObjectName, info: ObjectInfo) -> ObjectInfo:
    """A restoring copy whose original is gone stands for itself."""
    with suppress(Unavailable):
        if (origin := origin_of(info)) and await stored_version(service.store, target, origin) is None:
            return replace(info, metadata={name: value for name, value in info.metadata.items() if name != RESTORED})
    return info


def _is_copy(call: Call) -> bool:
    """Whether the version, if one is named, is that of a copy's source, which a subrequest reads."""
    return call.request.method == "COPY" or (call.request.method == "PUT" and bool(call.headers.get(b"x-copy-from")))


def _target(call: Call) -> ObjectName:
    return ObjectName(call.account, call.container, call.name)


def _named(call: Call) -> int:
    """The timestamp that a valid `?version-id=` stands for. Unlike `call.version` it holds when a null version moves."""
    return parse_version(call.parameters["version-id"])


def _echoed(given: str) -> tuple[bytes, bytes]:
    """The id as the client has spelled it. It was parsed as a number, so it has only white space to lose."""
    return VERSION_ID, "".join(given.split()).encode()


def _with_headers(error: Exception, headers: HeaderList) -> SwiftError:
    known = translated(error)
    assert known is not None
    present = {name for name, _ in known.headers}
    added = [header for header in headers if header[0] not in present]
    if isinstance(error, NoSuchObject):
        return _Missing([*known.headers, *added])
    return SwiftError(known.status, known.message, [*known.headers, *added], known.close)

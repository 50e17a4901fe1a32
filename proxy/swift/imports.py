"""The headers by which `ringstead import swift` marks its requests (see proxy.store.imported).

Problem: an import has to keep the old server's times and the order of versions, must not archive what it replaces, and must
lose to a client that writes meanwhile, even one that changes only metadata. Swift's API can say none of this.

Idea: one header turns an ordinary PUT, POST or DELETE into an import, and a second one makes it conditional.

    X-Ringstead-Import: object TIME      a write without versions that shows TIME as Last-Modified
    X-Ringstead-Import: object           the same without a time: reads and deletions
    X-Ringstead-Import: version TIME     PUT and DELETE add this version or delete marker; POST replaces its metadata
    X-Ringstead-Import-State: STATE      only if the object has not changed since HEAD answered with this STATE

TIME is a timestamp in the form of S3's version ids. Every answer repeats the first header, which tells the import that this
server understands it.

Rejected: X-Timestamp, which Swift's own gatekeeper removes, and which some clients therefore send without meaning it.

Invariants: writing needs the rights that S3's import header needs; the header concerns only the object in the path.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from proxy.access.authorization import Action
from proxy.http.message import HeaderList, Response
from proxy.store.imported import check_import
from proxy.store.listings.expiry_queue import delete_at_of
from proxy.store.model import Conditions, Metadata, NoSuchContainer, NoSuchObject, ObjectInfo, Superseded
from proxy.store.names import ObjectName
from proxy.store.reads.conditions import check_write
from proxy.store.version_names import NULL, id_of, parse_id, version_name
from proxy.swift.call import Call, Service, authorized
from proxy.swift.errors import HTML, SwiftError, page
from proxy.swift.facts import IMPORT as IMPORT
from proxy.swift.metadata import kept_metadata
from proxy.swift.objects.preconditions import write_conditions
from proxy.swift.objects.writing import given_content_type, storable_metadata
from storage_node.timestamp import microseconds

STATE: Final = b"x-ringstead-import-state"
_PARAMETERS: Final = frozenset(("multipart-manifest", "version-id"))


async def as_import(
    operation: Callable[[Service, Call], Awaitable[Response]], service: Service, call: Call
) -> Response:
    """Run an operation whose request has the import's header. Raises SwiftError 400 and 409, Refused."""
    conditions = _conditions(call)
    if call.request.method in ("GET", "HEAD"):
        info = await _stored(service, call, conditions) if call.name else None
        response = await operation(service, call)
        if info is not None:
            _add_state(response.headers, info)
    else:
        await _admit(service, call, conditions)
        call.imported = conditions
        try:
            if call.request.method == "PUT":  # before the body is read
                await check_import(service.store.containers, _target(call), conditions.imported or 0)
            response = await (_post if call.request.method == "POST" else operation)(service, call)
        except Superseded as error:
            raise SwiftError(409, f"Not imported: {error}") from error
    response.headers.append((b"X-Ringstead-Import", call.headers[IMPORT]))
    return response


def _conditions(call: Call) -> Conditions:
    """What the two headers and If-None-Match say. Raises SwiftError 400."""
    kind, _, time = call.headers[IMPORT].decode("latin-1").partition(" ")
    timestamp = parse_id(time)
    if kind not in ("object", "version") or not (timestamp or (kind, time) == ("object", "")):
        raise SwiftError(400, "X-Ringstead-Import must be 'object', 'object TIME' or 'version TIME'")
    state = None
    if STATE in call.headers:
        data, _, meta = call.headers[STATE].decode("latin-1").partition("-")
        state = parse_id(data), parse_id(meta)
        if not state[0]:
            raise SwiftError(400, "X-Ringstead-Import-State must be what a HEAD has answered")
    return Conditions(
        if_none_match=write_conditions(call.headers).if_none_match if call.request.method == "PUT" else (),
        if_state=state,
        imported=timestamp if kind == "version" else 0,
        imported_time=timestamp if kind == "object" else 0,
        archived=True,  # the import copies the old server's archive itself
    )


async def _admit(service: Service, call: Call, conditions: Conditions) -> None:
    """Check that an import may make this request. Raises SwiftError 400 and 409, Refused."""
    method, parameters, settings = call.request.method, call.parameters, call.settings
    if (
        not call.name
        or method == "COPY"
        or b"x-copy-from" in call.headers
        or not _PARAMETERS.issuperset(parameters)
        or (method != "PUT" and "multipart-manifest" in parameters)
        or ("version-id" in parameters and (method != "DELETE" or conditions.imported))
    ):
        raise SwiftError(400, "X-Ringstead-Import is for a plain PUT, POST or DELETE of one object")
    actions = [Action.PUT_BUCKET_VERSIONING]  # it writes history, and passes by the container of old versions
    if settings.notifications:  # it causes no events
        actions.append(Action.PUT_BUCKET_NOTIFICATION)
    if settings.object_lock is not None:  # it gets no default retention
        actions.append(Action.PUT_BUCKET_OBJECT_LOCK_CONFIGURATION)
    for action in actions:
        await authorized(service, call, action, call.account, call.container)
    if settings.created and "version-id" not in parameters and bool(settings.versioning) != bool(conditions.imported):
        raise SwiftError(409, f"Not imported: the container keeps {'' if settings.versioning else 'no '}versions")
    if microseconds(conditions.imported or conditions.imported_time) > service.store.now_us():
        raise SwiftError(400, "The object's time is in the future; check the clocks of both servers")


async def _stored(service: Service, call: Call, conditions: Conditions) -> ObjectInfo | None:
    """Return the stored object, or None. It is read first: if the answer describes a later state, a write fails."""
    with suppress(NoSuchObject, NoSuchContainer):
        version = id_of(conditions.imported) if conditions.imported else NULL
        return await service.store.head_object(*_target(call), raw_manifest=True, version=version)
    return None


def _add_state(headers: HeaderList, info: ObjectInfo) -> None:
    """The condition for replacing the object, and its expiry, which Swift does not show of a version."""
    headers.append((b"X-Ringstead-Import-State", f"{id_of(info.timestamp)}-{id_of(info.meta_timestamp)}".encode()))
    if (due_s := delete_at_of(info.metadata)) and all(name != b"X-Delete-At" for name, _ in headers):
        headers.append((b"X-Delete-At", b"%d" % due_s))


async def _post(service: Service, call: Call) -> Response:
    """Replace the metadata of an object, of a symlink itself, or of any version: 202; 404, 412."""
    conditions, target = call.imported, _target(call)
    assert conditions is not None
    metadata = storable_metadata(service, call)

    def change(info: ObjectInfo, _: int) -> Metadata:
        check_write(conditions, info)
        return {**metadata, **kept_metadata(info.metadata)}

    timestamp = conditions.imported
    await service.store.announce_end(version_name(target, timestamp) if timestamp else target, delete_at_of(metadata))
    version, content_type = id_of(timestamp) if timestamp else None, given_content_type(call)
    await service.store.change_held(
        target, version, change, content_type, touch=True, imported_time=conditions.imported_time
    )
    return Response(202, [HTML], page(202))


def _target(call: Call) -> ObjectName:
    return ObjectName(call.account, call.container, call.name)

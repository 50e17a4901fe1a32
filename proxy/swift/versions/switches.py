"""A container's versioning headers: X-Versions-Enabled, X-Versions-Location and X-History-Location.

X-Versions-Enabled is S3's versioning: true is Enabled, and false is Suspended once it has been enabled. The two locations
name an archive (proxy.store.writes.archives). A container has one kind or the other.

Invariants:
- A change is acknowledged only when every proxy obeys it. Until then another proxy could overwrite without keeping.
- Whoever names an archive may read, write and delete there, because the container's writers will do so in their name.
  They may also read the container, whose objects an overwrite then brings into the archive.
  A policy can deny single names, so where either container has one, they must be allowed to change it.
"""

from __future__ import annotations

from typing import Final, NamedTuple
from urllib.parse import unquote_to_bytes

from proxy.access.authorization import Action
from proxy.http.message import HeaderList
from proxy.store.bucket_settings.object_lock import OBJECT_LOCK
from proxy.store.bucket_settings.settings import (
    ARCHIVE,
    ENABLED,
    HISTORY,
    SOURCE,
    STACK,
    SUSPENDED,
    SWIFT_VERSIONING,
    VERSIONING,
    archive_of,
    versioning_of,
)
from proxy.store.data_format import has_format_3
from proxy.store.model import NO_METADATA, Metadata, NoSuchContainer
from proxy.store.names import CONTAINER, container_key
from proxy.store.store import ObjectStore
from proxy.swift.call import Call, Service, authorized
from proxy.swift.errors import SwiftError
from proxy.swift.metadata import header_text, header_value, truthy
from proxy.swift.paths import check_lengths, check_utf8
from proxy.swift.versions.totals import mark_account
from storage_node.timestamp import microseconds
from storage_node.wire.codec import ROUTES
from storage_node.wire.operations import GetNewest

_ENABLED: Final = b"x-versions-enabled"
_LOCATIONS: Final = {b"x-versions-location": STACK, b"x-history-location": HISTORY}
_REMOVALS: Final = (b"x-remove-versions-location", b"x-remove-history-location")
_HEADERS: Final = frozenset((_ENABLED, *_LOCATIONS, *_REMOVALS))
_UPGRADE: Final = "once all nodes are upgraded; see `ringstead upgrade finish`"
_RECENT_US: Final = 15 * 60 * 1_000_000
"""A deletion of this age may have happened a moment ago, by a clock that is behind."""


class Switch(NamedTuple):
    """What a request changes of a container's versioning."""

    changes: Metadata = NO_METADATA
    predecessor: bool = False
    """A container of this name was deleted lately, and proxies may remember its settings."""

    async def settle(self, service: Service, call: Call, *, new: bool = False) -> None:
        """Wait until no proxy has older settings.

        Call it after the changes are stored. `new`: the container was just created.
        """
        if self.changes.get(VERSIONING) == ENABLED:
            await mark_account(service.store, call.account)
        if (VERSIONING in self.changes or ARCHIVE in self.changes) and (self.predecessor or not new):
            await service.store.catalogs.recall(call.account, call.container, service.settings.settle_s)


async def requested_switch(service: Service, call: Call) -> Switch:
    """What a container's PUT or POST says of versioning. Raises SwiftError 400, 409 and 412, Refused, Unavailable."""
    if _HEADERS.isdisjoint(call.headers):
        return Switch()
    store = service.store
    location = _location(service, call)
    predecessor = False
    try:
        metadata = (await store.containers.confirmed_container(call.account, call.container)).metadata
    except NoSuchContainer:
        metadata, predecessor = NO_METADATA, await _was_just_deleted(store, call)
    changes: dict[str, str] = {}
    if _ENABLED in call.headers:
        changes = _versioning_changes(store, metadata, enable=truthy(call.headers[_ENABLED]))
    if location:
        await _check_archive(service, call, {**metadata, **changes}, location)
    if location or (location is not None and ARCHIVE in metadata):
        changes[ARCHIVE] = location
    if VERSIONING in changes or ARCHIVE in changes:
        await authorized(service, call, Action.PUT_BUCKET_VERSIONING, call.account, call.container)
    return Switch(changes, predecessor)


def _location(service: Service, call: Call) -> str | None:
    """The new value of ARCHIVE; "" removes it, and None leaves it. Raises SwiftError 400, 412."""
    headers = call.headers
    given = [header for header in _LOCATIONS if headers.get(header)]
    if len(given) > 1:
        raise SwiftError(400, "Only one of x-versions-location or x-history-location may be specified")
    if not given:
        removed = any(header in headers for header in _LOCATIONS) or any(map(headers.get, _REMOVALS))
        return "" if removed else None
    value = headers[given[0]]
    if b"/" in value:
        raise SwiftError(412, "Container name cannot contain slashes")
    container = unquote_to_bytes(value).partition(b"/")[0]
    if not container:
        raise SwiftError(412, "Container name cannot be empty")
    check_utf8(unquote_to_bytes(value))
    check_lengths(unquote_to_bytes(value), b"", service.settings)
    return f"{_LOCATIONS[given[0]]} {header_text(given[0], value)}"


def _versioning_changes(store: ObjectStore, metadata: Metadata, *, enable: bool) -> dict[str, str]:
    """Return the changes of metadata that enable or suspend versioning. Raises SwiftError 400, 409."""
    if archive_of(metadata) is not None:
        raise SwiftError(
            400,
            "Cannot enable object versioning on a container that is already using the legacy versioned writes feature.",
        )
    if not enable and not versioning_of(metadata):
        return {SWIFT_VERSIONING: SUSPENDED}
    state = ENABLED if enable else SUSPENDED
    if not enable and OBJECT_LOCK in metadata:
        raise SwiftError(409, "Versioning stays enabled in a container with S3's object lock.")
    if state != metadata.get(VERSIONING) and SOURCE in metadata:
        raise SwiftError(409, "Versioning can be changed when the container's migration is finished.")
    clients = [replica.client for replica in store.cluster.replicas.values() if replica.client.connected]
    if enable and any(client.version < ROUTES[GetNewest].since for client in clients):
        raise SwiftError(400, f"X-Versions-Enabled: versions can be kept {_UPGRADE}")
    return {VERSIONING: state, SWIFT_VERSIONING: ENABLED} if enable else {VERSIONING: state}


async def _check_archive(service: Service, call: Call, metadata: Metadata, location: str) -> None:
    """Whether the container can have this archive. Raises SwiftError 400 and 409, Refused."""
    if versioning_of(metadata):
        raise SwiftError(400, "Cannot use legacy versioned writes on a container that has had object versioning.")
    if SOURCE in metadata:
        raise SwiftError(409, "Versioning can be changed when the container's migration is finished.")
    if not has_format_3(service.store.cluster):
        raise SwiftError(400, f"X-Versions-Location and X-History-Location can be set {_UPGRADE}")
    archive = archive_of({ARCHIVE: location})
    assert archive is not None
    own = await authorized(service, call, Action.GET_OBJECT, call.account, call.container)
    for action in (Action.GET_OBJECT, Action.PUT_OBJECT, Action.DELETE_OBJECT):
        there = await authorized(service, call, action, call.account, archive.container)
    for container, settings in ((call.container, own), (archive.container, there)):
        if settings.policy:
            await authorized(service, call, Action.PUT_BUCKET_POLICY, call.account, container)


async def _was_just_deleted(store: ObjectStore, call: Call) -> bool:
    catalog, _ = await store.find_catalog(CONTAINER, container_key(call.account, call.container))
    return catalog is not None and store.now_us() - microseconds(catalog.deleted_timestamp) < _RECENT_US


def versioning_headers(metadata: Metadata) -> HeaderList:
    """What GET and HEAD of a container say of its versioning."""
    headers: HeaderList = []
    state = versioning_of(metadata)
    if state or SWIFT_VERSIONING in metadata:
        headers.append((b"X-Versions-Enabled", b"True" if state == ENABLED else b"False"))
    if ARCHIVE in metadata and not state:
        mode, _, location = metadata[ARCHIVE].partition(" ")
        headers.append((b"X-History-Location" if mode == HISTORY else b"X-Versions-Location", header_value(location)))
    return headers

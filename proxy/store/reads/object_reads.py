"""Reads objects: their metadata, and streams of their bytes.

Problem: a read gives the newest version that was acknowledged, whole or not at all, whatever an object is made of.

Idea: the newest of a majority (proxy.store.replicas.newest) is described from its metadata; one whose metadata names a
prefix instead (a dynamic large object) is read as the manifest of what lies there, and a manifest as its segments one
after the other. A small object's bytes come with its version; all else is a stream, opened when it is read.

Invariants:
- "There is none" is said on a majority's word only.
- An open object gives plaintext, except from `open_ciphertext`. Describing an object needs no key.
- Every error is one of `proxy.store.model`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Protocol, TypeAlias

from proxy.store.bodies.reading import StoredStream
from proxy.store.bucket_settings.settings import SOURCE
from proxy.store.encryption.chunks import DecryptingStream, Decryptor
from proxy.store.encryption.key_service import KeyService
from proxy.store.entry import object_info, unpack_manifest
from proxy.store.exemptions import OPEN_EXPIRED, exempt
from proxy.store.listings.containers import Containers
from proxy.store.listings.expiry_queue import (
    DELETE_AT,
    delete_at_of,
)
from proxy.store.listings.version_listing import VersionListing
from proxy.store.model import (
    CERTAIN,
    DEGRADED,
    NO_CONDITIONS,
    SYMLINK,
    Conditions,
    DeleteMarker,
    ListQuery,
    NoSuchContainer,
    NoSuchObject,
    NoSuchVersion,
    ObjectInfo,
    ObjectListing,
    ObjectStream,
    Overwritten,
    Segment,
    SegmentMissing,
    StoreError,
    Unavailable,
)
from proxy.store.names import ObjectName, internal, split_object_key
from proxy.store.reads.conditions import check_read
from proxy.store.reads.dynamic_large import DLO, assembled
from proxy.store.replicas.newest import Version, find_version
from proxy.store.replicas.newest_version import find_newest
from proxy.store.streams import BytesStream, ManifestStream, VersionStream, looked_up_again, read_all
from proxy.store.version_names import NULL, id_of_hash, stored_name, versions_container
from storage_node.timestamp import wall_clock_us


class OpenObject:
    """An object about to be read: what HEAD says, and streams of its bytes."""

    __slots__ = ("_customer_key", "_decryptor", "_open_expired", "_store", "_version", "info", "links", "small")

    def __init__(
        self,
        store: Reads,
        version: Version,
        info: ObjectInfo,
        small: bytes | None,
        decryptor: Decryptor | None = None,
        customer_key: bytes | None = None,
    ) -> None:
        self._decryptor = decryptor
        self._customer_key = customer_key
        self._open_expired = small is None and OPEN_EXPIRED.get()
        """Segments are opened while the answer is sent, when the exemption has ended."""
        self._store = store
        self._version = version
        self.info = info
        self.small = small
        """All of its bytes, if they are at hand."""
        self.links: FollowLink | None = None
        """Follows segments that are symbolic links, with the reader's rights. Without it they count as missing."""

    async def begin(self, start: int, stop: int) -> ObjectStream:
        """A stream whose first source is open, so that no writer takes its bytes away.

        Raises Overwritten if one was quicker: the object is to be opened anew (`looked_up_again`).
        """
        stream = self.stream(start, stop)
        try:
            await stream.begin()
        except SegmentMissing as error:
            manifest = self.info.manifest
            if manifest is None or not manifest.owned:
                raise
            # An upload's parts go only after its manifest has.
            raise Overwritten("other requests keep overwriting the object; retry") from error
        return stream

    def stream(self, start: int, stop: int) -> BytesStream | DecryptingStream | ManifestStream | StoredStream:
        """Bytes start up to, not including, stop, opened when they are read. May be called again for further ranges."""
        if self.small is not None:
            whole = start == 0 and stop >= len(self.small)
            return BytesStream(self.small if whole else memoryview(self.small)[start:stop])
        if self.info.manifest is not None:
            open_segment = partial(self._store.open_segment, customer_key=self._customer_key, links=self.links)
            opener = exempt(OPEN_EXPIRED, open_segment) if self._open_expired else open_segment
            return ManifestStream(self.info.manifest.segments, start, stop, opener)
        if self._decryptor is not None:
            return DecryptingStream(self._decryptor, start, stop, self._stored)
        return self._stored(start, stop)

    def _stored(self, start: int, stop: int) -> StoredStream:
        return StoredStream(self._store.cluster, self._version, start, stop)

    async def aclose(self) -> None:
        """Let go of it. Streams are closed by whoever reads them."""


FollowLink: TypeAlias = Callable[[ObjectInfo, Callable[[ObjectName], Awaitable[OpenObject]]], Awaitable[OpenObject]]
"""Opens a link's target with the given function. Raises SegmentMissing."""


class Source(Protocol):
    """The old servers of containers that are being migrated. Each method may raise SourceUnavailable."""

    async def head(self, target: ObjectName, version: str | None) -> ObjectInfo:
        """Describe what is not stored here. Raises NoSuchObject."""

    async def open(self, target: ObjectName, version: str | None) -> OpenObject:
        """Open what is not stored here. Raises NoSuchObject."""

    async def fetch(self, target: ObjectName, version: str | None, conditions: Conditions) -> None:
        """Store an object here if only the source has it, before a write that depends on it. Raises PreconditionFailed."""

    async def before_expiry(self, stored: ObjectName) -> None:
        """Make sure that the source's object does not show when this one expires."""

    async def delete(
        self, target: ObjectName, version: str | None, conditions: Conditions, bypass: bool
    ) -> ObjectInfo | None:
        """Hide the source's object; what it was, or None if the store has to delete too. Raises as `delete_object`."""

    async def list_objects(self, account: str, container: bytes, query: ListQuery) -> ObjectListing:
        """A page of the objects on both servers."""

    async def list_versions(
        self, account: str, container: bytes, query: ListQuery, version_marker: str
    ) -> VersionListing:
        """A page of the versions on both servers."""


def ended(info: ObjectInfo) -> StoreError:
    """What is said of an object whose time is over.

    Where only a minority of its devices has answered another may have been put in its place: then nothing is known.
    """
    if info.consistency.degraded:
        return Unavailable("too few devices that should have this object answer; retry")
    return NoSuchObject("the object has expired")


class Reads:
    """Objects of one cluster, to be read. `now_us` is the wall clock, in microseconds."""

    def __init__(self, containers: Containers, now_us: Callable[[], int] = wall_clock_us, *, keys: KeyService) -> None:
        self.keys = keys
        self.cluster = containers.cluster
        self._containers = containers
        self._now_us = now_us
        self.source: Source | None = None
        """Proxies have one. Daemons see only what is stored here."""

    def source_of(self, target: ObjectName) -> Source | None:
        """The source, if the object's container is being migrated."""
        return self.source if self._containers.last_settings(target).source else None

    async def list_objects(self, account: str, container: bytes, query: ListQuery) -> ObjectListing:
        """A page of a container's objects, with those that only its source has. Raises NoSuchContainer."""
        listing = await self._containers.list_objects(account, container, query)
        if self.source is not None and SOURCE in listing.container.metadata:
            return await self.source.list_objects(account, container, query)
        return listing

    async def head_object(
        self,
        account: str,
        container: bytes,
        name: bytes,
        conditions: Conditions = NO_CONDITIONS,
        newest: bool = False,
        raw_manifest: bool = False,
        version: str | None = None,
    ) -> ObjectInfo:
        """What there is: the newest version, or that of an id. A symbolic link is not followed, and meets any condition.

        Raises NoSuchObject, NoSuchContainer, NotModified, PreconditionFailed, Unavailable.
        """
        target = ObjectName(account, container, name)
        try:
            _, info = await self._find(target, version, data=False, newest=newest, raw_manifest=raw_manifest)
        except NoSuchObject as missing:
            if (source := self.source_of(target)) is None or isinstance(missing, DeleteMarker):
                raise
            info = await source.head(target, version)
        if info.metadata:
            self.check_time(info)
        if conditions and SYMLINK not in info.metadata:
            check_read(conditions, info)
        return info

    async def open_object(
        self,
        account: str,
        container: bytes,
        name: bytes,
        conditions: Conditions = NO_CONDITIONS,
        newest: bool = False,
        raw_manifest: bool = False,
        version: str | None = None,
        customer_key: bytes | None = None,
    ) -> OpenObject:
        """An object to be read; with `raw_manifest` the packed manifest itself.

        Raises as `head_object`, EncryptionRefused, Undecryptable.
        """
        target = tuple.__new__(ObjectName, (account, container, name))
        try:
            found, info = await self._find(target, version, data=True, newest=newest, raw_manifest=raw_manifest)
        except NoSuchObject as missing:
            if (source := self.source_of(target)) is None or isinstance(missing, DeleteMarker):
                raise
            opened = await source.open(target, version)
            check_read(conditions, opened.info)
            return opened
        if info.metadata:
            self.check_time(info)
            if SYMLINK in info.metadata and info.manifest is None:
                return OpenObject(self, found, info, b"")
        if info.envelope is not None or customer_key is not None:
            return await self._open_encrypted(found, info, conditions, customer_key)
        if conditions is not NO_CONDITIONS:
            check_read(conditions, info)
        small = found.data if info.manifest is None and info.storage.body is None else None
        return OpenObject(self, found, info, small)

    async def open_ciphertext(self, target: ObjectName, version: str | None = None) -> OpenObject:
        """An encrypted object whose streams give the stored bytes. An upload's parts must be opened one by one."""
        found, info = await self._find(target, version, data=True, newest=False, raw_manifest=True)
        self.check_time(info)
        if found.entry is not None and found.entry.manifest:
            info = replace(info, manifest=unpack_manifest(await self.read_version(found)))
        return OpenObject(
            self, found, info, found.data if info.manifest is None and info.storage.body is None else None
        )

    async def _open_encrypted(
        self, found: Version, info: ObjectInfo, conditions: Conditions, customer_key: bytes | None
    ) -> OpenObject:
        key = await self.keys.for_read(info, customer_key)
        info = key.reveal(info)
        if conditions:
            check_read(conditions, info)
        assert found.entry is not None
        if found.entry.manifest:  # only its parts are encrypted, each with a data key of its own
            return OpenObject(self, found, info, None if info.manifest else found.data, customer_key=customer_key)
        decryptor = key.decryptor(info.size_bytes)
        small = None if found.data is None or info.storage.body is not None else decryptor.whole(found.data)
        return OpenObject(self, found, info, small, decryptor)

    async def _find(
        self, target: ObjectName, version: str | None, *, data: bool, newest: bool, raw_manifest: bool
    ) -> tuple[Version, ObjectInfo]:
        """What is to be read, and what HEAD says of it."""
        try:
            return await self._find_once(target, version, data=data, newest=newest, raw_manifest=raw_manifest)
        except Overwritten:  # the new write may be on handoffs
            return await self._find_once(target, version, data=data, newest=True, raw_manifest=raw_manifest)

    async def _find_once(
        self, target: ObjectName, version: str | None, *, data: bool, newest: bool, raw_manifest: bool
    ) -> tuple[Version, ObjectInfo]:
        if version is None and (created := self._containers.plain_home(target.account, target.container)):
            found = await find_version(self.cluster, target.key, data=data, newest=newest)
            entry = found.entry
            if entry is not None and not (entry.deleted or entry.manifest or found.degraded):
                info = object_info(entry)
                if (info.container_timestamp or entry.timestamp) >= created and DLO not in info.metadata:
                    return found, info
            return found, await self.describe(target.account, target.container, found, raw_manifest)
        settings = self._containers.cached_settings(target.account, target.container)
        if settings is None and not internal(target.container):
            # Where a deletion of the container failed half way, objects are there as long as their rows are.
            with suppress(NoSuchContainer):
                settings = await self._containers.settings(target.account, target.container, stale=True)
        if version is None and (settings is None or not settings.versioning):
            found = await find_version(self.cluster, target.key, data=data, newest=newest)
            return found, await self.describe(target.account, target.container, found, raw_manifest)
        if version is None:
            found = await find_newest(self.cluster, target, data=data, newest=newest)
        else:
            stored = stored_name(target, version)
            if stored is None:
                raise NoSuchVersion("the object has no such version")
            found = await find_version(self.cluster, stored.key, data=data, newest=newest)
        return found, await self.describe_version(target, found, version is not None, raw_manifest)

    async def describe_version(
        self, target: ObjectName, found: Version, by_id: bool, raw_manifest: bool = False
    ) -> ObjectInfo:
        """What HEAD says of a version. Raises NoSuchVersion (`by_id`), DeleteMarker, and as `describe`."""
        null = found.key == target.key
        container = target.container if null else versions_container(target.container)
        version_id = NULL if null else id_of_hash(found.placement.hash)
        try:
            info = await self.describe(target.account, container, found, raw_manifest, version_id)
        except (NoSuchObject, NoSuchContainer) as error:
            await self._containers.head_container(target.account, target.container, totals=False)
            if by_id:
                raise NoSuchVersion("the object has no such version") from error
            raise NoSuchObject("the object does not exist") from error
        if info.delete_marker:
            if found.degraded and not by_id:  # the other devices may have a version above it
                raise Unavailable("too few devices that should have this object answer; retry")
            raise DeleteMarker(info, by_id)
        return info

    def check_time(self, info: ObjectInfo) -> None:
        """Raise NoSuchObject for what has expired: the expirer may not have been there yet."""
        if DELETE_AT in info.metadata and not OPEN_EXPIRED.get() and not self.cluster.is_copy:
            due_s = delete_at_of(info.metadata)
            if due_s is not None and due_s * 1_000_000 <= self._now_us():
                raise ended(info)

    async def read_object(self, account: str, container: bytes, name: bytes) -> tuple[ObjectInfo, bytes]:
        """A small object whole: what HEAD says, and all of its bytes. Raises as `head_object`."""

        async def attempt() -> tuple[ObjectInfo, bytes]:
            opened = await self.open_object(account, container, name)
            return opened.info, await read_all(await opened.begin(0, opened.info.size_bytes))

        return await looked_up_again(attempt)

    async def describe(
        self, account: str, container: bytes, version: Version, raw_manifest: bool, version_id: str = ""
    ) -> ObjectInfo:
        """What HEAD says of a version that was found. Raises NoSuchObject, NoSuchContainer, Unavailable."""
        entry = version.entry
        if entry is None or entry.deleted:
            home_info = await self._containers.head_container(account, container, totals=False)
            # A container that a minority describes may keep versions by now, and the object may be one of them.
            unsure = home_info.consistency.degraded and not version_id
            if version.degraded or (unsure and self._containers.cached_settings(account, container) is None):
                # A client takes "there is none" for the end of the matter: a minority's word is not enough for that.
                raise Unavailable("too few devices that should have this object answer; retry")
            raise NoSuchObject("the object does not exist", entry.timestamp if entry else 0)
        consistency = DEGRADED if version.degraded else CERTAIN
        info = object_info(entry, consistency, None, version_id)
        home = info.container_timestamp or entry.timestamp
        if not self._containers.is_home(account, container, home):
            try:
                if not await self._containers.check_home(
                    ObjectName(*split_object_key(version.key)), entry.timestamp, home
                ):
                    consistency = DEGRADED
                    info = replace(info, consistency=consistency)
            except NoSuchObject as error:
                if version.degraded:
                    raise Unavailable("too few devices that should have this object answer; retry") from error
                raise
        if not entry.manifest or raw_manifest:
            if DLO in info.metadata and not raw_manifest:
                info = await assembled(self._containers, account, version.key, info)
                if info.manifest is not None:  # the envelope is that of its own bytes, not of its segments
                    return replace(info, envelope=None)
            return info
        manifest = unpack_manifest(await self.read_version(version))
        return object_info(entry, consistency, manifest, version_id)

    async def find(self, target: ObjectName) -> Version:
        """The newest version of an object on any device that can be reached, a tombstone perhaps. Raises Unavailable."""
        return await find_version(self.cluster, target.key, data=True, newest=True)

    async def read_version(self, version: Version) -> bytes:
        """All bytes of one version, which is a manifest. Raises Unavailable."""
        if version.data is not None:
            return version.data
        assert version.entry is not None
        stream = VersionStream(
            self.cluster,
            version.placement,
            version.key,
            version.entry.timestamp,
            version.sources,
            0,
            version.entry.size_bytes,
        )
        return await read_all(stream)

    async def open_segment(
        self,
        segment: Segment,
        first: int,
        last: int,
        customer_key: bytes | None = None,
        links: FollowLink | None = None,
    ) -> ObjectStream:
        """A stream of a segment's bytes first..last. Raises SegmentMissing if it is gone or has changed."""

        async def look_up(name: ObjectName, raw: bool) -> OpenObject:
            opened = await self.open_object(*name, raw_manifest=raw, customer_key=None if raw else customer_key)
            opened.links = links
            return opened

        async def find(*, raw: bool) -> OpenObject:
            opened = await look_up(ObjectName(segment.account, segment.container, segment.name), raw)
            if links is not None and SYMLINK in opened.info.metadata:
                return await links(opened.info, partial(look_up, raw=raw))
            return opened

        async def attempt() -> ObjectStream:
            try:
                opened = await find(raw=False)
                if DLO in opened.info.metadata and "-" not in segment.etag:  # listed with its own bytes
                    opened = await find(raw=True)
            except (NoSuchObject, NoSuchContainer) as error:
                raise SegmentMissing("a segment of this object is gone") from error
            info = opened.info
            if info.etag != segment.etag or segment.start + segment.size_bytes > info.size_bytes:
                raise SegmentMissing("a segment of this object has changed since it was put together")
            return await opened.begin(segment.start + first, segment.start + last)

        return await looked_up_again(attempt)

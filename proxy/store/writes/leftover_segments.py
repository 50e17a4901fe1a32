"""Segments that are to go with an object that is about to be deleted or overwritten: written down first, so that a crash
forgets none.

Problem: the parts of a multipart upload are known from its manifest alone. Who deletes the manifest and dies leaves parts
that nothing names; who deletes the parts first and dies leaves an object with holes, which is worse where the object turns
out to have been overwritten or kept after all.

Idea: before the manifest goes its bytes are copied into an object of an internal container, a note, under the key and
version that they belong to. Whoever replaces or deletes the object goes on to delete the segments and then the note; the
expirer, which finds the notes of those who died, does the same. A note whose manifest is still there says that the deletion
never came about, and is thrown away when it is old.

An upload that ends with parts to spare is noted under the key of its marker. That note names no parts: whoever clears it
lists them. Earlier versions delete whatever such a note names, without the proof below.

A writer may come between the look that made the note and the write. The devices say what a write replaced, so that is noted
then, before the client is answered. What no note names is found by the aborter (proxy.s3.objects.stray_parts).

Invariant: a note is only a hint. A segment is deleted only on the proof of `proxy.store.writes.part_owners`, so a note that
is wrong, late or cleared twice loses nothing.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

import trio

from proxy.store.cache import remember
from proxy.store.entry import CorruptEntry, pack_manifest, unpack_manifest
from proxy.store.listings.catalogs import is_live
from proxy.store.listings.containers import CACHE_S, Containers
from proxy.store.listings.expiry_queue import (
    ACCOUNT,
    rank_of,
)
from proxy.store.model import (
    InsufficientStorage,
    ListedObject,
    ListQuery,
    Manifest,
    NoSuchContainer,
    NoSuchObject,
    Segment,
    StoreError,
    Unavailable,
)
from proxy.store.names import CONTAINER, ObjectName, container_key, internal, split_object_key
from proxy.store.reads.object_reads import Reads
from proxy.store.replicas.newest import Version, find_version
from proxy.store.replicas.quorum import WriteResult
from proxy.store.streams import looked_up_again
from proxy.store.upload_names import part_prefix, parts_container, split_marker, uploads_container
from proxy.store.version_names import own_name
from proxy.store.writes.object_commits import Commits
from proxy.store.writes.part_owners import PartOwners, certain_rows, find_settled
from storage_node.timestamp import microseconds

CONTAINER_NAME: Final = b"\x00leavings"
STALE_US: Final = 3_600_000_000
"""A note of this age whose object is still there was made by someone who did not go on."""
_DIGITS: Final = 20
_UPLOADS: Final = uploads_container(b"")

Take = Callable[[], Awaitable[None]]
"""Waited for before each deletion: the pace."""


class Leftover(NamedTuple):
    """A note: the segments of what stood at `key` as written at `timestamp`."""

    key: bytes
    timestamp: int

    @property
    def name(self) -> bytes:
        """What the note is called."""
        return b"%020d" % self.timestamp + self.key


def parse_leftover(name: bytes) -> Leftover | None:
    """A note's name taken apart; None for what is none."""
    digits, key = name[:_DIGITS], name[_DIGITS:]
    return Leftover(key, int(digits)) if digits.isdigit() and key.startswith(b"/") else None


def is_marker(key: bytes) -> bool:
    """Whether a note's key is that of an upload's marker, not of a client's object."""
    return split_object_key(key)[1].startswith(_UPLOADS)


def _stands(leftover: Leftover, version: Version) -> bool:
    """Whether what the note was made for is still there. A marker that was written again is an upload that goes on."""
    entry = version.entry
    return entry is not None and version.live and (entry.timestamp <= leftover.timestamp or is_marker(leftover.key))


class Noted(NamedTuple):
    """A note that was just written, and what it says."""

    leftover: Leftover
    segments: Sequence[Segment]


class NotePage(NamedTuple):
    """Some of the notes, in their order."""

    notes: Sequence[tuple[Leftover, int]]
    """Each with the time at which it was written, in microseconds since 1970."""
    next_marker: bytes
    """Behind which the others are; b"" where there are none."""


class LeftoverSegments:
    """The notes of one cluster."""

    def __init__(self, containers: Containers, reads: Reads, commits: Commits) -> None:
        self._cluster = containers.cluster
        self._containers = containers
        self._reads = reads
        self._commits = commits
        self.owners = PartOwners(containers, reads)
        self._parts_cache: dict[tuple[str, bytes], tuple[float, bool]] = {}
        """Whether a container ever saw a multipart upload, and until when that counts."""

    # ------------------------------------------------------------------------------------------ for whoever writes objects

    async def before_put(self, target: ObjectName) -> Noted | None:
        """`before` for an object that may not be there at all. Raises StoreError: nothing should be written then.

        To look costs as much as a small HEAD, so it is done only in containers that ever saw a multipart upload: the others
        have no container for parts.
        """
        if internal(target.container):
            return None
        place = (target.account, target.container)
        until_s, has_parts = self._parts_cache.get(place, (0.0, True))
        try:
            if self._cluster.monotonic() >= until_s:
                key = container_key(target.account, parts_container(target.container))
                catalog, consistency = await self._containers.catalogs.find_catalog(CONTAINER, key)
                has_parts = consistency.degraded or (catalog is not None and is_live(catalog))
                remember(self._parts_cache, place, (self._cluster.monotonic() + CACHE_S, has_parts))
            if not has_parts:
                return None
            entry = (await find_version(self._cluster, target.key, data=False)).entry
        except Unavailable:
            return None  # handoffs may take the write all the same, and say what it replaced
        if entry is None or entry.deleted or not entry.manifest:
            return None
        return await self.before(target.key)

    async def before(self, key: bytes) -> Noted | None:
        """Note the parts that the object with this key owns, before it is deleted or overwritten.

        None where it owns none. Raises StoreError: nothing should be written then.
        """

        async def attempt() -> Noted | None:
            return await self.note_version(await find_version(self._cluster, key, data=True))

        return await looked_up_again(attempt)

    async def note_version(self, version: Version) -> Noted | None:
        """Note the parts of a version at hand, like `before`. Raises Overwritten where it is gone."""
        entry = version.entry
        if entry is None or entry.deleted or not entry.manifest:
            return None
        data = await self._reads.read_version(version)
        manifest = unpack_manifest(data)
        if not manifest.owned:
            return None
        leftover = Leftover(version.key, entry.timestamp)
        with suppress(InsufficientStorage):  # a full device takes no large note; the aborter finds what a crash leaves
            await self.note(leftover, data)
        return Noted(leftover, manifest.segments)

    async def after(self, key: bytes, noted: Noted | None, result: WriteResult) -> None:
        """Delete what was noted, and what the write replaced besides.

        Call it after that write; it works behind the answer.
        """
        data = result.replaced_manifest
        if data is not None and (noted is None or noted.leftover.timestamp != result.replaced_timestamp):
            manifest = unpack_manifest(data)
            if manifest.owned:
                late = Noted(Leftover(key, result.replaced_timestamp), manifest.segments)
                with suppress(StoreError):  # without a note the parts go all the same, unless this process dies
                    await self.note(late.leftover, data)
                self._cluster.start_soon(self._clear_noted, late)
        if noted is not None:
            self._cluster.start_soon(self._clear_noted, noted)

    async def note_segments(self, leftover: Leftover, segments: Sequence[Segment]) -> Noted:
        """Note segments that are to go once `leftover.key` is no longer what it was. Raises as `put_object`."""
        await self.note(leftover, pack_manifest(Manifest(tuple(segments), owned=True)))
        return Noted(leftover, segments)

    async def _clear_noted(self, noted: Noted) -> None:
        """Delete what a note says, as far as it goes now: the expirer does the rest."""
        with suppress(StoreError, CorruptEntry):
            unused = await self.unused(noted.leftover, noted.segments)
            if unused is not None:
                await self.delete_segments(unused, trio.lowlevel.checkpoint)
                await self.forget(noted.leftover)

    # ------------------------------------------------------------------------------------------- for whoever comes later

    def rank(self) -> int | None:
        """How near the notes are to this machine (see `rank_of`)."""
        return rank_of(self._containers, container_key(ACCOUNT, CONTAINER_NAME))

    async def note(self, leftover: Leftover, manifest: bytes) -> None:
        """Write down a manifest. Raises as `put_object`."""
        target = ObjectName(ACCOUNT, CONTAINER_NAME, leftover.name)
        try:
            await self._commits.put_record(target, manifest)
        except NoSuchContainer:
            await self._containers.create_container(ACCOUNT, CONTAINER_NAME, {})
            await self._commits.put_record(target, manifest)

    async def listed(self, limit: int) -> Sequence[Leftover]:
        """The first notes. Raises Unavailable."""
        return [leftover for leftover, _ in (await self.page(b"", limit)).notes]

    async def page(self, marker: bytes, limit: int) -> NotePage:
        """The notes behind a marker. Raises Unavailable."""
        try:
            page = await self._containers.list_objects(ACCOUNT, CONTAINER_NAME, ListQuery(marker=marker, limit=limit))
        except NoSuchContainer:
            return NotePage((), b"")
        found = [
            (leftover, microseconds(item.timestamp))
            for item in page.items
            if isinstance(item, ListedObject) and (leftover := parse_leftover(item.name)) is not None
        ]
        return NotePage(found, page.next_marker if page.truncated else b"")

    async def clear(self, leftover: Leftover, take: Take, now_us: int) -> bool:
        """Delete what a note names, then the note; False while its object or upload is there. Raises StoreError."""
        unused = await self.unused(leftover)
        if unused is not None:
            await self.delete_segments(unused, take)
            await self.forget(leftover)
        elif now_us - microseconds(await self._noted(leftover)) > STALE_US and _stands(
            leftover, await find_settled(self._cluster, leftover.key)
        ):
            await self.forget(leftover)
        return unused is not None

    async def unused(self, leftover: Leftover, segments: Sequence[Segment] | None = None) -> list[Segment] | None:
        """Which of a note's segments may go; None: it is too early. `segments`: what the note says, if that is known."""
        version = await find_settled(self._cluster, leftover.key)
        if _stands(leftover, version):
            return None
        account, container, name = stored = ObjectName(*split_object_key(leftover.key))
        if is_marker(leftover.key):
            key, upload_id = split_marker(name)
            target = ObjectName(account, container.removeprefix(_UPLOADS), key)
            parts = parts_container(target.container)
            rows = await certain_rows(self._containers, account, parts, part_prefix(key, upload_id))
            segments = [Segment(account, parts, row.name, row.size_bytes, row.etag) for row in rows]
            return await self.owners.unused(target, segments, everywhere=version.entry is None)
        if segments is None:
            segments = await self._segments(leftover)
        replaced = version.entry is not None and version.entry.timestamp > leftover.timestamp
        return await self.owners.unused(own_name(stored), segments, written=leftover.timestamp, everywhere=not replaced)

    async def delete_segments(self, segments: Sequence[Segment], take: Take) -> None:
        """Delete segments that `owners` has found unused. Raises StoreError."""
        for segment in segments:
            await take()
            await self._delete(ObjectName(segment.account, segment.container, segment.name))

    async def forget(self, leftover: Leftover) -> None:
        await self._delete(ObjectName(ACCOUNT, CONTAINER_NAME, leftover.name))

    async def _delete(self, target: ObjectName) -> None:
        """Delete a note, or a segment, which has no segments itself; nothing where it is gone."""
        try:
            version, _ = await self._commits.find_to_delete(target)
            await self._commits.delete(target, version.placement)
        except (NoSuchObject, NoSuchContainer):
            return

    async def _noted(self, leftover: Leftover) -> int:
        try:
            return (await self._reads.head_object(ACCOUNT, CONTAINER_NAME, leftover.name)).timestamp
        except (NoSuchObject, NoSuchContainer):
            return 0

    async def _segments(self, leftover: Leftover) -> Sequence[Segment]:
        try:
            _, data = await self._reads.read_object(ACCOUNT, CONTAINER_NAME, leftover.name)
        except (NoSuchObject, NoSuchContainer):
            return ()
        return unpack_manifest(data).segments


class Leavings(LeftoverSegments):
    """The name and the argument of version 0.1.0. `store` is a whole `ObjectStore`."""

    def __init__(self, store: Any) -> None:
        super().__init__(store.containers, store.reads, store.commits)

"""Versions of objects: what a write becomes in a container that keeps them, and which rows then list it.

Problem: writes that happen at the same time must all become versions, a crash may lose none, and a container that keeps no
versions must not pay for those that do.

Idea: a version is an object of its own, under a name that begins with its object's and ends in its age (version_names), and
is stored, replicated and repaired as any other. It lies on the same devices as its object, which find the newest in one
look-up (ring.versions, replicas.newest_version). So nothing points to the newest version, and nothing has to be changed with
a write. Its row is in the listing of versions; the row in the container's own listing is that of the newest version
(current_rows).

A delete marker is a version without data, of a content type that no client can send.

Where versions are suspended, writes go to the object's own name again: that is the null version, and so is what was stored
before there were versions. Its row in the listing of versions is written with the first version that covers it, and
by every change or deletion of it once the container keeps versions.

Rejected: versions behind an object that points to them, as Swift has it (each write is two, each read too, and writes that
race leave a pointer to the wrong one); versions as a part of the object's entry (the format of the log, recovery,
compaction, audit and replication would all have to know them).

Invariants: no write replaces a version; a version is deleted by its name alone.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from proxy.store.bucket_settings.settings import ENABLED
from proxy.store.entry import object_info, payload_of
from proxy.store.listings.containers import Containers
from proxy.store.listings.current_rows import (
    ensure_version_listing,
    has_later_row,
    is_only_listed_as_null,
    show_current,
    version_payload,
    version_rows,
)
from proxy.store.listings.late_rows import LateRows
from proxy.store.model import IMPORTED, InsufficientStorage, NoSuchContainer, NoSuchVersion, ObjectInfo, Unavailable
from proxy.store.names import ObjectName, split_object_key
from proxy.store.replica_marks import REPLICA
from proxy.store.replicas.newest import Version, find_decided, find_version
from proxy.store.replicas.newest_version import find_newest
from proxy.store.version_names import is_version, null_row, own_name, position, stored_name, version_name
from storage_node.timestamp import from_microseconds
from storage_node.wire.operations import ObjectEntry, Row

_PROMPT: Final = from_microseconds(60_000_000)
_NULL_GAP: Final = from_microseconds(10)
"""The least time between a null version and the version before it. Swift's id for a null version is its time, rounded down
to 10 microseconds, so two that are closer could share an id."""


class Versions:
    def __init__(self, containers: Containers, late_rows: LateRows) -> None:
        self._containers = containers
        self._cluster = containers.cluster
        self._late_rows = late_rows

    async def place(self, target: ObjectName, imported: int | None = None) -> ObjectName:
        """Return the name under which to store the object that is about to be committed. Raises as `put_object`.

        `imported`: as in `Conditions`.
        """
        mode = await self._containers.versioning(target)
        if not mode:
            return target
        newest = await find_newest(self._cluster, target, data=False, to_cover=mode == ENABLED)
        entry = newest.entry
        as_null = mode != ENABLED and not imported
        if entry is not None:
            gap = _NULL_GAP if as_null else 0
            self._cluster.observe(target.key, max(entry.timestamp, entry.meta_timestamp) + gap)
        await ensure_version_listing(self._containers, target)
        if as_null:
            return target
        if entry is not None and newest.live and newest.key == target.key:
            await self._put_row(null_row(target), target, object_info(entry))
        elif newest.degraded and not newest.live and await is_only_listed_as_null(self._containers, target):
            raise Unavailable("too few devices that should have this object's null version answer; retry")
        if entry is not None:  # again: the clock may have stepped back since
            self._cluster.observe(target.key, max(entry.timestamp, entry.meta_timestamp))
        return version_name(target, imported or self._cluster.stamp(target.key))

    async def stored(self, target: ObjectName, version: str | None) -> tuple[ObjectName, bool]:
        """Return the name under which a version is stored, the newest or that of an id, and whether it is the newest.

        Raises NoSuchVersion, Unavailable.
        """
        newest = ObjectName(*split_object_key((await self.newest(target)).key))
        if version is None:
            return newest, True
        stored = stored_name(target, version)
        if stored is None:
            raise NoSuchVersion("the object has no such version")
        return stored, stored == newest

    async def newest(self, target: ObjectName, *, data: bool = False, certain: bool = False) -> Version:
        """The newest version, a delete marker perhaps. `certain`: as `find_certainly`, but the result may be degraded."""
        return await find_newest(
            self._cluster, target, data=data, newest=certain, find=find_decided if certain else find_version
        )

    async def list_written(self, stored: ObjectName, entry: ObjectEntry, *, current: bool = True) -> bool:
        """List what was written under a name that `place` gave; whether handoffs were needed.

        Raises NoSuchContainer, Unavailable. `current`: it may be the newest version.
        """
        info = object_info(entry)
        rows = await version_rows(self._containers, stored)
        target = own_name(stored)
        if not rows:  # the container never kept versions
            row = info.timestamp, info.changed_timestamp, info.size_bytes, payload_of(info)
            return await self._late_rows.write(target, *row, deleted=info.delete_marker)
        at = position(stored, info.timestamp)
        # A replica that arrives promptly is listed like a slow client's write.
        prompt = REPLICA in info.metadata and max(info.container_timestamp, info.timestamp - _PROMPT) < at
        if not current or info.changed_timestamp or (IMPORTED in info.metadata and not prompt):
            degraded = await self._put_row(rows[0], stored, info)
            return (current and await self.show_current(stored)) or degraded
        if prompt and not info.delete_marker:
            listed = Row(rows[0].name, info.timestamp, 0, False, 1, info.size_bytes, payload_of(info))
            both = {rows[0].container: listed, target.container: Row(target.name, at, info.timestamp, *listed[3:])}
            if await self._late_rows.write_batched(target.account, both, contested=target.container):
                return False
        first, second = await self._late_rows.write_two_rows(
            rows[0], target, info.timestamp, at, info.size_bytes, payload_of(info), second_deleted=info.delete_marker
        )
        late = second.replaced_timestamp > at and await self.show_current(stored, second.replaced_timestamp)
        if second.degraded:  # handoffs can't tell whether the row was overtaken
            self._late_rows.add(stored.key)
        return late or first.degraded or second.degraded

    async def unlist(self, stored: ObjectName, timestamp: int, deleted_timestamp: int) -> bool:
        """Take a version that was deleted at `timestamp` out of the listings. Returns whether that is less than certain.

        `deleted_timestamp`: the version's own. Raises NoSuchContainer, Unavailable.
        """
        degraded = False
        for row in await version_rows(self._containers, stored):
            degraded |= await self._late_rows.write(row, timestamp, 0, 0, b"", deleted=True)
        # A newer version's writer may fail before its row, and the old row would then be listed as the null version.
        covered = is_version(stored) or await has_later_row(self._containers, stored, deleted_timestamp)
        return await self.show_current(stored, deleted_timestamp + 1 if covered else 0) or degraded

    async def after_plain_deletion(self, target: ObjectName) -> bool:
        """Correct both listings if versioning was turned on during a deletion; whether that is left for later.

        The deletion then removed a null version that a new version may have listed, and its row may hide that new version.
        """
        try:
            if not await self._containers.versioning(target) or await self._late_rows.list_again(target.key):
                return False
        except NoSuchContainer:
            return False
        except Unavailable:
            pass
        self._late_rows.add(target.key)
        return True

    async def show_current(self, stored: ObjectName, unless_from: int = 0) -> bool:
        """Let the listing show the newest version (current_rows) after this one changed; whether that is left for later."""
        done = False
        try:
            # A full device takes no row for a name whose deleted row it has reclaimed.
            with suppress(InsufficientStorage):
                done = await show_current(self._containers, own_name(stored), unless_from)
        finally:
            if not done:
                self._late_rows.add(stored.key)
        return not done

    async def _put_row(self, row: ObjectName, stored: ObjectName, info: ObjectInfo) -> bool:
        payload = version_payload(stored, info)
        if REPLICA in info.metadata:
            listed = Row(row.name, info.timestamp, info.changed_timestamp, False, 1, info.size_bytes, payload)
            if await self._late_rows.write_batched(row.account, {row.container: listed}):
                return False
        return await self._late_rows.write(row, info.timestamp, info.changed_timestamp, info.size_bytes, payload)

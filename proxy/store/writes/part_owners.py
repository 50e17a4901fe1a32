"""Proves that no manifest names a part, and that none ever will.

Problem: a manifest whose write failed can sit on one replica for days and then win. A completion can stall and write its
manifest long after its upload was aborted. A majority's answer shows neither, so it cannot justify deleting a part.

Idea: a completion locks its object, renews its upload's marker, and writes under that lock (`Commits.put_confirmed`). So
three observations, in this order, are a proof:

1. The marker is gone. A completion that takes the lock from now on stores nothing.
2. Each primary of the object holds no lock. It will refuse every completion that took the lock earlier.
3. No primary has an object or a version that names the part.

Every primary has to answer, and the newest write of each key has to be on a majority: a failed overwrite on one replica has
replaced nothing yet. Otherwise the answer is `Unavailable`, and the parts wait.

Rejected: deciding on a majority (see above); finishing a failed completion on abort (the marker would have to hold the
manifest, and an abort would overwrite the object); waiting for some time (a request can stall for longer).

Invariant: nothing here reads a clock, changes an object, or depends on cached settings.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import trio

from proxy.store.entry import object_info, unpack_manifest
from proxy.store.listings.containers import Containers
from proxy.store.model import ListedObject, ListQuery, NoSuchContainer, Segment, Unavailable
from proxy.store.names import ObjectName, internal
from proxy.store.reads.object_reads import Reads
from proxy.store.replicas.cluster import Cluster, Replica
from proxy.store.replicas.everyone import ANSWERED, UNLOCKED, ask_all, at_hand
from proxy.store.replicas.newest import Version, choose, find_certainly
from proxy.store.upload_names import UPLOAD_ID, etag_of_parts, initiated_us, marker_key, split_part
from proxy.store.version_names import version_name, version_prefix, versions_container, without_null_row
from storage_node.timestamp import TIMESTAMP_MAX, from_microseconds, microseconds
from storage_node.wire.operations import (
    Found,
    FoundNewest,
    GetNewest,
    GetObject,
    LockObject,
    ObjectEntry,
    Status,
)

_PAGE: Final = 1000
_LOCK_WAITS_S: Final = (0.01, 0.04, 0.15, 0.3)
"""Between looks at an object that is locked: a living writer holds it for milliseconds."""


class PartOwners:
    """Finds the manifests that name parts. Every method raises Unavailable where it cannot be sure."""

    def __init__(self, containers: Containers, reads: Reads) -> None:
        self._cluster = containers.cluster
        self._containers = containers
        self._reads = reads

    async def unused(
        self, target: ObjectName, segments: Sequence[Segment], *, written: int = 0, everywhere: bool
    ) -> list[Segment] | None:
        """The segments that neither the object nor its versions can ever name; None while their upload goes on.

        `written`: the timestamp of the manifest that consists of exactly these segments. Then only the versions that a
        repeated completion can have made are read, otherwise all. `everywhere`: see `find_settled`.
        """
        cluster = self._cluster
        part = split_part(segments[0].name) if segments else None
        upload_id = part.upload_id if part is not None else b""
        ended = 0
        if upload_id:
            marker = await find_settled(cluster, marker_key(target, upload_id), everywhere=everywhere)
            if marker.live:
                return None
            ended = marker.entry.timestamp if marker.entry is not None else 0
        await self._until_unlocked(target)
        keys = {target.key}
        if not internal(target.container):
            etag = etag_of_parts([segment.etag for segment in segments]) if written else ""
            # A manifest that is later than its upload's end was stamped in the future, and so may its twins be.
            bounded = written and not 0 < ended < written
            stored = await self._stored_versions(target, upload_id, ended if bounded else None)
            keys |= {key for key in await self._listed_versions(target, etag) if key not in stored}
            keys |= {key for key, possible in stored.items() if possible}
        named: set[bytes] = set()
        for key in sorted(keys):
            named |= await self._named_by(await find_settled(cluster, key, everywhere=everywhere))
        return [segment for segment in segments if segment.name not in named]

    def reaches_every_device(self) -> bool:
        """Whether a proof with `everywhere` has a chance now."""
        return all(at_hand(replica) for replica in self._cluster.replicas.values())

    async def in_use(self, target: ObjectName) -> set[bytes]:
        """The parts that the object and its listed versions name now. It proves nothing about any other part."""
        named: set[bytes] = set()
        for key in sorted({target.key, *await self._listed_versions(target, "")}):
            named |= await self._named_by(await find_certainly(self._cluster, key))
        return named

    async def _named_by(self, version: Version) -> set[bytes]:
        if version.entry is None or version.entry.deleted or not version.entry.manifest:
            return set()
        manifest = unpack_manifest(await self._reads.read_version(version))
        return {segment.name for segment in manifest.segments}

    async def _until_unlocked(self, target: ObjectName) -> None:
        """Wait until each primary was seen without a lock on the object. A lock without a lease holds nobody up."""
        placement = self._cluster.place(target.key)
        probe = LockObject(placement.hash, target.key, timestamp=1, lease_ms=0)
        waiting: Sequence[Replica] = placement.primaries
        for wait_s in _LOCK_WAITS_S:
            answers = await ask_all(waiting, probe, UNLOCKED | {Status.LOCKED})
            waiting = [replica for replica, answer in answers if answer.status == Status.LOCKED]
            if not waiting:
                return
            await trio.sleep(wait_s)
        raise Unavailable("the object is being written; its unused parts are deleted later")

    async def _stored_versions(self, target: ObjectName, upload_id: bytes, ended: int | None) -> dict[bytes, bool]:
        """Keys of versions on any primary, listed or not, and whether each may be made of this upload.

        `ended` None: all versions. Otherwise the newest, and those between the upload's start and that timestamp. It is 0
        once the marker's tombstone is reclaimed; by then the auditor has listed every version.
        """
        if ended is None:
            versions = await self._walk(target, TIMESTAMP_MAX, 0)
        else:
            versions = await self._walk(target, TIMESTAMP_MAX, TIMESTAMP_MAX)
            if ended:
                since_us = initiated_us(upload_id)
                since = from_microseconds(since_us) if since_us <= microseconds(ended) else 0
                versions |= await self._walk(target, ended, since)
        return {
            key: entry.manifest and object_info(entry).metadata.get(UPLOAD_ID, "").encode() in (b"", upload_id)
            for key, entry in versions.items()
        }

    async def _walk(self, target: ObjectName, before: int, since: int) -> dict[bytes, ObjectEntry]:
        """The versions that any primary has with ids below `before`, down to the first one below `since`."""
        placement = self._cluster.place(target.key)
        behind, last = (self._cluster.place(version_name(target, bound).key).hash for bound in (before, since or 1))
        versions: dict[bytes, ObjectEntry] = {}
        while behind <= last:
            question = GetNewest(placement.hash, target.key, version_prefix(target), False, behind)
            found = [
                (answer.hash, -answer.entry.timestamp, answer.key, answer.entry)
                for _, answer in await ask_all(placement.primaries, question, ANSWERED)
                if isinstance(answer, FoundNewest) and answer.entry is not None
            ]
            if not found:
                break
            behind, _, key, entry = min(found)
            versions[key] = entry
        return versions

    async def _listed_versions(self, target: ObjectName, etag: str) -> set[bytes]:
        """The keys of the listed multipart versions; only those with this etag, unless it is empty."""
        beside = versions_container(target.container)
        rows = await certain_rows(self._containers, target.account, beside, target.name + b"\x00")
        return {
            without_null_row(ObjectName(target.account, beside, row.name)).key
            for row in rows
            if (row.etag == etag if etag else "-" in row.etag)
        }


async def find_settled(cluster: Cluster, key: bytes, *, everywhere: bool = False) -> Version:
    """The newest write of a key, if every primary answers and a majority of them has it. Raises Unavailable otherwise.

    The first handoffs that can be reached are asked too. With `everywhere` every device of the cluster has to answer, and
    none may be filling: that is what it takes to conclude anything from a missing record.
    """
    placement = cluster.place(key)
    question = GetObject(placement.hash, key, False)
    handoffs = list(placement.handoffs())
    if not everywhere:
        handoffs = [replica for replica in handoffs if at_hand(replica)][: len(placement.primaries)]
    # Handoffs first: they give a copy up only after the primaries have it.
    answers = await ask_all(handoffs, question, ANSWERED) + await ask_all(placement.primaries, question, ANSWERED)
    filling = [replica for replica, _ in answers if not replica.filled]
    if filling and (everywhere or not placement.informed(placement.primaries, filling)):
        raise Unavailable("a device is being filled; unused parts are deleted later")
    found = [(replica, answer) for replica, answer in answers if isinstance(answer, Found) and answer.entry is not None]
    newest = choose(placement, key, found, degraded=False)
    entries = {replica: answer.entry for replica, answer in found if answer.entry is not None}
    if newest.entry is not None and not all(entry.deleted for entry in entries.values()):
        timestamp = newest.entry.timestamp
        if not placement.suffices(replica for replica, entry in entries.items() if entry.timestamp == timestamp):
            raise Unavailable("the object's replicas differ; unused parts are deleted later")
    return newest


async def certain_rows(containers: Containers, account: str, container: bytes, prefix: bytes) -> list[ListedObject]:
    """All rows with a prefix, as a majority lists them; none if there is no such container. Raises Unavailable."""
    rows: list[ListedObject] = []
    marker, truncated = b"", True
    while truncated:
        try:
            page = await containers.list_objects(account, container, ListQuery(prefix, marker=marker, limit=_PAGE))
        except NoSuchContainer:
            break
        if page.container.consistency.degraded:
            raise Unavailable("too few replicas of the listing answer; retry")
        rows += [item for item in page.items if isinstance(item, ListedObject)]
        marker, truncated = page.next_marker, page.truncated
    return rows

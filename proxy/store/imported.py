"""Writes that copy from another server: they add what is missing and never undo what a client did.

Problem: clients write and delete while an import of days still runs. An old version that arrives late must go below theirs,
must not be stored twice, and must not bring back what they deleted.

Idea: an imported version is named by the time at which the old server stored it, so it sorts into its place whenever it
arrives, and a second attempt finds the first. Its entry still gets a timestamp of the present, so replication sees an
ordinary write. `Conditions.imported` makes the write conditional: `check_import` runs while the object is locked.

While a container reads through to a source, each deletion first leaves a whiteout, as in a union file system: an empty
object in an internal container. Tombstones would not do, since they are reclaimed.

    NAME           the object was deleted; with versions: a delete marker was added or a version deleted
    NAME NUL ID    that version was deleted

Rejected: backdating the entry too. Two attempts would have one timestamp and different parts or ciphertext, and replicas
could not tell them apart.

Invariants: an imported version replaces no version, and never comes above one that a client wrote.
"""

from __future__ import annotations

from functools import partial

from proxy.store.entry import object_info
from proxy.store.listings.containers import Containers
from proxy.store.listings.late_rows import list_again
from proxy.store.model import IMPORTED, Conditions, PreconditionFailed, Superseded, Unavailable
from proxy.store.names import ObjectName
from proxy.store.replica_marks import data_provenance
from proxy.store.replicas.newest import Version, find_decided, find_under_lock, find_version
from proxy.store.replicas.newest_version import find_newest, name_of
from proxy.store.version_names import id_of, version_id, version_name

DELETED_BY_CLIENT = "a client has deleted it"
"""The reason that an import takes as settled, not as a failure."""


def whiteouts_container(container: bytes) -> bytes:
    """Return the internal container for a container's whiteouts."""
    return b"\x00whiteouts\x00" + container


def whiteout_name(target: ObjectName, version: str = "") -> ObjectName:
    """The whiteout of an object, or of one of its versions."""
    name = target.name + b"\x00" + version.encode() if version else target.name
    return ObjectName(target.account, whiteouts_container(target.container), name)


async def is_stored(containers: Containers, name: ObjectName) -> bool:
    """Whether a live entry has exactly this name. Raises Unavailable unless a majority can deny it."""
    return _certain(await find_version(containers.cluster, name.key, data=False)).live


def _certain(found: Version) -> Version:
    if not found.live and found.degraded:
        raise Unavailable("too few devices that should have this object answer; retry")
    return found


async def check_import(containers: Containers, target: ObjectName, timestamp: int) -> None:
    """Whether the version of that timestamp (0: the object, without versions) may be imported.

    Raises Superseded, PreconditionFailed if the version is there already, Unavailable.
    """
    settings = containers.last_settings(target)
    version = id_of(timestamp) if timestamp else ""
    if settings.migrated:
        raise Superseded("the migration of this bucket was finished")
    if timestamp:
        stored = version_name(target, timestamp)
        found = _certain(await find_under_lock(containers.cluster, stored.key))
        if found.live:
            await list_again(containers, stored.key)  # the first attempt may have died before its rows
            raise PreconditionFailed("this version was imported already", "If-None-Match")
        if found.entry is not None:  # a restored version must be stamped later than its tombstone
            containers.cluster.observe(target.key, found.entry.timestamp)
    if settings.source and await is_stored(containers, whiteout_name(target, version)):
        raise Superseded(DELETED_BY_CLIENT)
    if not timestamp:
        return
    # Devices compare a null version with others by the entry's timestamp, so the import would cover it.
    if await is_stored(containers, target):
        raise Superseded("the object has a null version here, and no version can be put below that")
    newest = await find_newest(containers.cluster, target, data=False)
    by_client = newest.live and newest.entry is not None and IMPORTED not in object_info(newest.entry).metadata
    if by_client and version_id(name_of(newest)) < version:
        raise Superseded("it would hide a version that a client wrote here")


async def find_replica(
    containers: Containers, target: ObjectName, timestamp: int, *, locked: bool = False
) -> tuple[Version, Version]:
    """What was first written at that timestamp, and the null version. They are one if it predates versioning here.

    `locked`: the caller holds the object's lock. Raises Unavailable.
    """
    find = partial(find_under_lock if locked else find_decided, containers.cluster, newest=True)
    found, null = await find(version_name(target, timestamp).key), await find(target.key)
    if any(version.degraded or version.undecided for version in (found, null)):
        raise Unavailable("too few devices that should have this object answer or agree; retry")
    is_null = null.entry is not None and null.live and data_provenance(object_info(null.entry)).timestamp == timestamp
    return null if is_null and not found.live else found, null


async def deleted_at(containers: Containers, target: ObjectName, timestamp: int, *, locked: bool = False) -> int:
    """The latest tombstone that may be of the version written at that timestamp, or 0. Raises Unavailable."""
    entries = [version.entry for version in await find_replica(containers, target, timestamp, locked=locked)]
    return max((entry.timestamp for entry in entries if entry is not None and entry.deleted), default=0)


async def check_replica(containers: Containers, target: ObjectName, timestamp: int, *, locked: bool = False) -> None:
    """`check_import` for a version that another site replicates. It may cover what clients wrote earlier."""
    found, null = await find_replica(containers, target, timestamp, locked=locked)
    if found.live:
        await list_again(containers, found.key)
        raise PreconditionFailed("this version was replicated already", "If-None-Match")
    if found.entry is not None:
        containers.cluster.observe(target.key, found.entry.timestamp)
    if null.entry is not None and null.live and null.entry.timestamp > timestamp:
        raise Superseded("the key has a newer null version at the target, and no version can be put below that")


async def check_conditions(containers: Containers, target: ObjectName, conditions: Conditions) -> None:
    """What an import or a replica must meet while the object is locked. Raises as `check_import`."""
    if conditions.imported is not None:
        check = check_import if conditions.replica is None else partial(check_replica, locked=True)
        await check(containers, target, conditions.imported)
    if conditions.replica is not None and conditions.refill_permit:
        written = conditions.replica[0].timestamp
        if await deleted_at(containers, target, written, locked=True) > conditions.refill_permit:
            raise Superseded(DELETED_BY_CLIENT)
